# SPDX-License-Identifier: Apache-2.0
"""The bugs of `make detect` that strike once on a busy call path, and how a run of once.c is judged."""
import random
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from matrix import REPORT, Broken, start

# Each word of once.c has this title. The guarded heap promises to find all of them before the client's answer.
STRIKES = {"overrun": "a store behind a block",
           "underrun": "a store before a block",
           "long_memcpy": "`memcpy()` overflows",
           "long_memcmp": "`memcmp()` reads past the end",
           "stale_write": "a write after free",
           "stale_memcpy": "`memcpy()` from a freed block",
           "stale_memcmp": "`memcmp()` of a freed block",
           "double_free": "a double free"}
HARMLESS = "no_bug"
READS = ("long_memcmp", "stale_memcpy", "stale_memcmp")
# A run draws a length from each of these ranges, and the number of the guilty round from the last.
LENGTHS = (range(8, 33), range(33, 257), range(257, 2049), range(2049, 16385))
MOMENTS = range(40_000, 50_000)


@dataclass(frozen=True)
class Strike:
    """The `bug` strikes in the round number `moment`. A write after free goes to the byte at `offset`."""
    bug: str
    length: int
    offset: int
    moment: int


@dataclass(frozen=True)
class Finding:
    """`outcome` is "before" or "later" than the client's answer, or "never". A crash without a `report` is "never"."""
    strike: Strike
    allocator: str
    outcome: str
    end: str
    report: str


def draw(bugs: Iterable[str], seed: int) -> list[Strike]:
    """A bug gets the same strikes from a seed, whichever other bugs are drawn."""
    def one(bug: str, lengths: range) -> Strike:
        chance = random.Random(f"{seed} {bug} {lengths}")
        length = chance.choice(lengths)
        return Strike(bug, length, chance.randrange(length), chance.choice(MOMENTS))

    return [one(bug, lengths) for bug in bugs for lengths in LENGTHS]


def find(build: Path, strike: Strike, allocator: str) -> Finding:
    stages, end, said = start(build, "once", (strike.bug, strike.length, strike.offset, strike.moment), allocator)
    if "guilty" not in stages:
        raise Broken(f"{strike} on {allocator}: {end} before the bug\n{said}")
    report = REPORT.search(said)
    if not report:
        return Finding(strike, allocator, "never", end, "")
    # After a bad read the process may go on, and another thread prints the report.
    is_in_time = stages[-1] == "guilty" or (strike.bug in READS and end == "exit 0")
    return Finding(strike, allocator, "before" if is_in_time else "later", end, report[0])
