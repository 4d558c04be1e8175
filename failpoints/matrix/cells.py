# SPDX-License-Identifier: Apache-2.0
"""The cells of the matrix, and the choice of those that cover every pair of values."""
import heapq
import itertools
import random
from typing import NamedTuple

# A write needs these callbacks. In a cell of rollback(), apply() returns an error for as long as the fault lasts.
WRITING = "apply", "digest", "commit", "put_seat", "rollback"
SAVING = ("snapshot", "freeze", "read_frozen", "thaw", "view_prepare", "view_open", "view_write", "view_files",
          "view_close", "digest_snapshot")
LOADING = "restore", "load_begin", "load", "load_end"
STARTING = *LOADING, "durable", "get_seat"
WITHOUT_ERROR = "digest", "rollback", "prefetch", "thaw", "view_prepare", "view_close", "load_end"
# The library does not call the callbacks on the right if the engine has the one on the left.
REPLACES = {"freeze": ["snapshot"], "view_open": ["snapshot", "freeze", "read_frozen", "thaw"], "load": ["restore"]}

WHERE = *WRITING, "prefetch", "query", *SAVING, *STARTING
HOW = "error", "null", "abort", "throw", "exit", "kill", "overrun", "hang", "slow"
WHO = "leader", "follower", "all"
SPAN = "once", "seconds", "lasting"


class Cell(NamedTuple):
    engine: str
    where: str
    how: str
    who: str
    span: str

    def __str__(self) -> str:
        return ":".join(self)

    @property
    def is_right(self) -> bool:
        """True if the callback keeps its contract. By engine.h, an error is an answer of a query and of get_seat()."""
        return self.how == "slow" or (self.how == "error" and self.where in ("query", "get_seat"))


def of_engine(engine: str, callbacks: list[str]) -> list[Cell]:
    unused = {other for name in callbacks for other in REPLACES.get(name, [])}
    return [Cell(engine, where, how, who, span) for where, how, who, span in itertools.product(WHERE, HOW, WHO, SPAN)
            if where in callbacks and where not in unused and not (how == "error" and where in WITHOUT_ERROR)]


def parse(pattern: str, engines: list[str]) -> list[set[str]]:
    """Returns the values that a pattern such as disk:apply:exit,kill allows, for each field of a cell."""
    words = set(pattern.replace(",", ":").split(":"))
    fields = [set(values) for values in (engines, WHERE, HOW, WHO, SPAN)]
    if unknown := words.difference(*fields):
        raise ValueError(f"{pattern}: '{min(unknown)}' is no engine, callback, way, member or duration")
    return [values & words or values for values in fields]


def matches(cell: Cell, allowed: list[set[str]]) -> bool:
    return all(value in values for value, values in zip(cell, allowed))


def cover(cells: list[Cell], seed: int) -> list[Cell]:
    """Returns few cells, in which any two values meet that meet in any of the given ones."""
    pairs = {cell: set(itertools.combinations(cell, 2)) for cell in cells}
    missing = {pair for some in pairs.values() for pair in some}
    dice, chosen = random.Random(seed), []

    def rank(cell: Cell) -> tuple[bool, int]:
        """The pairs of a callback and a way are the most, so a cell that has a new one goes first."""
        return (cell.where, cell.how) not in missing, -len(pairs[cell] & missing)

    # A rank only gets worse, so it is enough to compute that of the first cell anew.
    queue = sorted((rank(cell), dice.random(), cell) for cell in cells)
    while missing:
        before, lot, cell = heapq.heappop(queue)
        if rank(cell) == before:
            chosen.append(cell)
            missing -= pairs[cell]
        else:
            heapq.heappush(queue, (rank(cell), lot, cell))
    return chosen
