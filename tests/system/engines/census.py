# SPDX-License-Identifier: Apache-2.0
"""The shapes of the memory bugs that storage engines have had, and how a run of census.c is judged."""
import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from statistics import mean

from matrix import REPORT, Broken, start

PLACES = ("apply", "read", "background")
SITES = ("rare", "busy")
# The store holds this many lasting records, unless a trial says otherwise.
RECORDS = 10_000


@dataclass(frozen=True)
class Shape:
    """`name` is a word of shapes.c. `weight` is the number of real bugs that had this shape."""
    name: str
    weight: int
    kind: str
    only_reads: bool
    title: str


# The weights are from the 68 fix commits in real_bugs.tsv, and are model-labelled.
NO_BUG = Shape("no_bug", 0, "none", True, "no bug")
SHAPES = (
    Shape("late_pointer", 9, "use after free", True, "follows a pointer in a block freed long ago"),
    Shape("stale_slice", 4, "use after free", True, "reads a block just freed"),
    Shape("stale_next", 4, "use after free", True, "follows the link of a node just freed"),
    Shape("stale_memcpy", 2, "use after free", True, "`memcpy()` from a block just freed"),
    Shape("stale_memcmp", 1, "use after free", True, "`memcmp()` of a block just freed"),
    Shape("stale_send", 1, "use after free", True, "`write()` from a block freed long ago"),
    Shape("late_write", 3, "use after free", False, "writes to a block freed long ago"),
    Shape("stale_write", 4, "use after free", False, "writes to a block just freed"),
    Shape("double_free", 6, "bad free", False, "frees a block twice"),
    Shape("long_index", 2, "overflow", True, "a loop reads past the end"),
    Shape("long_memcmp", 1, "overflow", True, "`memcmp()` reads past the end"),
    Shape("short_strcpy", 1, "overflow", False, "`strcpy()` has no room for the NUL"),
    Shape("short_read", 1, "overflow", False, "`pread()` overflows its buffer"),
    Shape("old_snprintf", 1, "overflow", False, "`snprintf()` overflows an old buffer"),
    Shape("unset_field", 5, "unset", True, "reads a field that was never set"),
    Shape("unset_pointer", 1, "unset", True, "follows a pointer that was never set"),
    Shape("pool_stale", 4, "own pool", True, "uses a block returned to the engine's own pool"),
    Shape("null", 12, "null pointer", True, "follows a null pointer"),
    Shape("stack_unset", 3, "stack", True, "reads a local variable that was never set"),
    Shape("stack_stale", 2, "stack", True, "reads a local variable that is gone"),
    Shape("stack_overrun", 1, "stack", False, "overflows a local array"),
    NO_BUG,
)
# These have cost real clusters of SQLite and Janet most. Only `make detect-cluster` runs them, apart from the 68.
COSTLY = (
    Shape("idle_write", 1, "use after free", False, "writes to a block just freed, and changes no byte"),
    Shape("extra_unref", 1, "use after free", False, "drops one reference too many"),
    Shape("skip_index", 1, "overflow", False, "an index skips the canary"),
    Shape("moved_write", 1, "use after free", False, "writes through a pointer kept across `realloc()`"),
)
# These are the 40 bugs that overflow a block, use it after its free or free it wrongly.
MISUSES = tuple(shape for shape in SHAPES if shape.kind in ("overflow", "use after free", "bad free"))


@dataclass(frozen=True)
class Trial:
    """`seed` draws the lengths of the blocks, and the amount of traffic between the executions."""
    shape: Shape
    place: str
    site: str
    executions: int
    records: int = RECORDS
    seed: int = 0


@dataclass(frozen=True)
class Verdict:
    """`right` says that no value was wrong. `report` is the first line that names a memory error, or is empty.
    It came at execution `reported_by`, or earlier if it was printed with a delay and names no entry."""
    trial: Trial
    allocator: str
    right: bool
    report: str
    reported_by: int | None
    end: str

    @property
    def went_on(self) -> bool:
        return self.end == "exit 0"


def judge(build: Path, trial: Trial, allocator: str) -> Verdict:
    words = trial.shape.name, trial.place, trial.site, trial.executions, trial.records, trial.seed
    _, end, said = start(build, "census", words, allocator)
    report = REPORT.search(said)
    begun = re.findall(r"execution (\d+) at (\d+)", said[:report.start()] if report else said)
    if not begun:
        raise Broken(f"{trial} on {allocator}: {report[0] if report else end} before the bug\n{said}")
    entries = re.findall(r"in entry (\d+)", report[0]) if report else []
    named = [number for number, index in begun if index in entries]
    return Verdict(trial, allocator, "wrong value" not in said, report[0] if report else "",
                   int(named[0] if named else begun[-1][0]) if report else None, end)


def weighted(verdicts: list[Verdict], counts: Callable[[Verdict], bool]) -> float:
    """Sums the weights of the shapes, each in proportion to those of its verdicts that count."""
    return sum(shape.weight * mean(counts(v) for v in verdicts if v.trial.shape is shape)
               for shape in {v.trial.shape for v in verdicts})


def reported(verdicts: list[Verdict], allocator: str, site: str, shapes: tuple[Shape, ...]) -> float:
    return weighted([v for v in verdicts if (v.allocator, v.trial.site) == (allocator, site)
                     and v.trial.shape in shapes], lambda v: bool(v.report))


def worse_than_glibc(verdicts: list[Verdict], allocator: str) -> list[Verdict]:
    """Returns the runs that glibc gets through with right values, while the allocator gives a wrong value or ends a
    process that only reads. A wrong value is excused if it comes from a read past the end that was reported."""
    def harms(v: Verdict) -> bool:
        excused = v.trial.shape.kind == "overflow" and v.trial.shape.only_reads and bool(v.report)
        return (not v.right and not excused) or (not v.went_on and v.trial.shape.only_reads)

    harmless = {v.trial for v in verdicts if v.allocator == "glibc" and v.right and v.went_on}
    return [v for v in verdicts if v.allocator == allocator and v.trial in harmless and harms(v)]
