# SPDX-License-Identifier: Apache-2.0
"""What the store of records.c must hold. Each write has a cell of its own, so none hides the loss of another."""
from dataclasses import dataclass

CELLS, STRAY = 40, 0xbb  # These are the numbers of records.h.
Cells = dict[int, int]  # This maps the places of records_node.c to their values.


@dataclass(frozen=True)
class Write:
    """One command stores `value` in the same cell of `count` records."""
    verb: str
    key: int
    cell: int
    value: int
    n: int
    count: int

    def __str__(self) -> str:
        return f"{self.verb} {self.key} {self.cell} {self.value} {self.n} {self.count}"

    def cells(self) -> Cells:
        keys = range(self.key, self.key + self.count)
        texts = {key * (CELLS + 1) + CELLS: ord("a") + key % 26 for key in keys if self.verb == "create"}
        return texts | {key * (CELLS + 1) + self.cell: self.value for key in keys}


def is_overwritten(right: int, found: int) -> bool:
    return all(got in (byte, STRAY) for byte, got in zip(right.to_bytes(4, "big"), found.to_bytes(4, "big")))


class Model:
    def __init__(self) -> None:
        self.writes: dict[int, Write] = {}  # This has the write of each place.
        self.right: Cells = {}  # A client has been shown these values.
        self.unknown: Cells = {}  # The writes of these have not been acknowledged.
        self.spoilt: set[int] = set()  # The bug itself has spoilt these places.
        self.used: dict[int, int] = {}  # So many cells of each key are taken.

    def new_write(self, verb: str, key: int, n: int = 0, count: int = 1) -> Write:
        keys = range(key, key + count)
        write = Write(verb, key, max(self.used.get(k, 0) for k in keys), len(self.writes) + 1, n, count)
        assert write.cell < CELLS, f"the record has no cell left for {write}"
        self.used |= dict.fromkeys(keys, write.cell + 1)
        self.writes |= dict.fromkeys(write.cells(), write)
        return write

    def answered(self, write: Write, stored: int | None) -> None:
        """`stored` is what the cell held at the end of the command, or None without an acknowledgement."""
        if stored is None:
            self.unknown |= write.cells()
        elif stored == write.value:
            self.right |= write.cells()
        else:
            self.spoilt |= write.cells().keys()

    def overwritten(self, found: Cells) -> set[int]:
        """Returns the places that differ from the model only by the bug's stray bytes."""
        return {place for place in self.changed(found) if is_overwritten(self.right[place], found.get(place, 0))}

    def changed(self, found: Cells) -> set[int]:
        """Returns the places that were right, and are not in this read. A write that a read has shown must stay too."""
        self.right |= self.unknown.items() & found.items()
        return {place for place, value in self.right.items() if found.get(place) != value}
