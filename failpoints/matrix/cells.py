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

# These places, ways, members and durations are tried unasked.
BASIC_WHERE = *WRITING, "prefetch", "query", *SAVING, *STARTING
BASIC_HOW = "error", "null", "abort", "throw", "exit", "kill", "overrun", "hang", "slow"
WHO = "leader", "follower", "all"
SPAN = "once", "seconds", "lasting"

WHERE = *BASIC_WHERE, "command", "thread", "storage"
HOW = *BASIC_HOW, "eio", "enospc", "division", "stack", "trap", "wild", "below", "copy", "free", "spin", "huge", "full"
# A name leaves out the first value of these two, which is the basic one.
WHEN = "early", "late"
OTHERS = "up", "down"

ERRORS = "error", "eio", "enospc"
DELAYS = "hang", "spin", "slow"


class Cell(NamedTuple):
    engine: str
    where: str
    how: str
    who: str
    span: str
    when: str = WHEN[0]
    others: str = OTHERS[0]

    @classmethod
    def named(cls, name: str) -> "Cell":
        engine, where, how, who, span, *rest = name.split(":")
        cell = cls(engine, where, how, who, span, WHEN["late" in rest], OTHERS["down" in rest])
        if str(cell) != name or who not in WHO or span not in SPAN:
            raise ValueError(f"{name} is not the name of a cell")
        return cell

    def __str__(self) -> str:
        return ":".join([*self[:5], *(word for word in self[5:] if word not in (WHEN[0], OTHERS[0]))])

    @property
    def is_basic(self) -> bool:
        return self.where in BASIC_WHERE and self.how in BASIC_HOW and self[5:] == (WHEN[0], OTHERS[0])

    @property
    def is_right(self) -> bool:
        """True if the program keeps its contract. By engine.h, an error is an answer of a query and of get_seat()."""
        return self.how in ("slow", "full") or (self.how in ERRORS and self.where in ("query", "get_seat"))

    @property
    def is_possible(self) -> bool:
        if self.where == "storage" or self.how == "full":  # A full disk is a state, and not a call.
            return (self.where, self.how, self.when) == ("storage", "full", WHEN[0]) and self.span != "once"
        if self.where == "thread":  # Nobody waits for that thread, or takes a result from it.
            return self.how not in ERRORS + DELAYS and self.when == WHEN[0]
        return self.how not in ERRORS or self.where not in WITHOUT_ERROR


def of_engine(engine: str, callbacks: list[str]) -> list[Cell]:
    unused = {other for name in callbacks for other in REPLACES.get(name, [])}
    places = [where for where in WHERE if where in (*callbacks, "storage") and where not in unused]
    every = map(Cell._make, itertools.product([engine], places, HOW, WHO, SPAN, WHEN, OTHERS))
    return [cell for cell in every if cell.is_possible]


def parse(pattern: str, engines: list[str]) -> list[set[str]]:
    """Returns the values that a pattern such as disk:apply:exit,kill allows, for each field of a cell."""
    words = words_of(pattern)
    fields = [set(values) for values in (WHERE, HOW, WHO, SPAN, WHEN, OTHERS)]
    if unknown := words.difference(engines, *fields):
        raise ValueError(f"{pattern}: '{min(unknown)}' is no engine, callback, way, member or duration")
    # An engine may be named like a word that is not basic, and the word then means the engine.
    others = words.difference(engines)
    return [words.intersection(engines) or set(engines), *(values & others or values for values in fields)]


def words_of(pattern: str) -> set[str]:
    return set(pattern.replace(",", ":").split(":"))


def is_basic(pattern: str, engines: list[str]) -> bool:
    return words_of(pattern) <= {*engines, *BASIC_WHERE, *BASIC_HOW, *WHO, *SPAN}


def matches(cell: Cell, allowed: list[set[str]]) -> bool:
    return all(value in values for value, values in zip(cell, allowed))


def cover(cells: list[Cell], seed: int) -> list[Cell]:
    """Returns few cells, in which any two values meet that meet in any of the given ones."""
    # A value that all cells have needs no cell of its own.
    varies = any(not cell.is_basic for cell in cells)
    pairs = {cell: set(itertools.combinations(cell if varies else cell[:5], 2)) for cell in cells}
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
