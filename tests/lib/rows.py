# SPDX-License-Identifier: Apache-2.0
"""Tests of faults, as rows of a table. The oracle of the fault matrix judges each row (docs/testing/matrix.md).

    class FailingEntries(Rows):
        ROWS = [Row("disk:apply:error:all:lasting", trouble="blocked", brief=True),
                Row("plain:command:null:all:lasting", history="crash rejected", off="reject_wait")]

Each row gets a cluster of three processes of tests/system/matrix/engines.c. Rows mostly wait, so all rows of a
program run side by side, when the first is asked for its result. A row is a test case, whose name is that of its cell
unless it has one of its own. A row that fails while this process itself is starved runs once more, and says so, unless
it has lost a write or a database, or has served a stale read.
"""
import asyncio
import dataclasses
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
import unittest
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from cluster import BIN, TREE

sys.path.append(str(TREE / "failpoints/matrix"))
import disks  # noqa: E402
import verdict  # noqa: E402
from cells import DELAYS, HOW, Cell  # noqa: E402
from faults import Fault  # noqa: E402
from member import Member, Times  # noqa: E402
from trial import Trial  # noqa: E402

KNOWN = verdict.read_known(TREE / "tests/system/matrix/known-failures.txt")
# An engine that is not named here is a kind of matrix-engines.
PROGRAMS = {"rocksdb": "rocksdb-ledger-node"}
# One process drives all rows. So many may run at once, and another begins only while that process keeps up:
# a sleep of PAUSE seconds must not take twice as long.
AT_ONCE = 16
PAUSE = 0.25
LOG_LINES = 60

__all__ = "Fault", "Row", "RowTrial", "Rows", "Switched", "tool"

Hook = Callable[["RowTrial"], Awaitable[None]]


@dataclasses.dataclass(frozen=True)
class Row:
    cell: str  # It is written as in a report of the matrix: engine:where:how:who:span[:late][:down].
    name: str = ""
    trouble: str = ""  # The status must name each of these codes while the fault lasts. "a|b" allows either.
    history: str = ""  # In the end, the members' histories must have each of these.
    flags: str = ""  # The members get these further flags, and these variables.
    env: dict[str, str] = dataclasses.field(default_factory=dict)
    # This makes a fault that is no cell of the matrix. The cell's where and how are then free words, and the
    # rules that ask for a callback or a way do not apply.
    fault: Callable[[], Fault] | None = None
    during: Hook | None = None  # These two may act as an operator does, and assert.
    after: Hook | None = None
    off: str = ""  # For each of these test switches the row is run once more, and must then fail.
    breaks: str = ""  # The row tests the oracle, which must find these rules broken.
    brief: bool = False  # A brief run has the row too.


class Switched(Fault):
    """A fault that one function turns on and off for a member: `fault=lambda: Switched(freeze)`."""

    def __init__(self, turn: Callable[[Member, bool], Awaitable[None]], needs_fix: bool = False) -> None:
        self.turn, self.needs_fix = turn, needs_fix

    async def begin(self, trial: Trial) -> None:
        await asyncio.gather(*(self.turn(member, True) for member in trial.faulty))

    async def end(self, members: list[Member]) -> None:
        await asyncio.gather(*(self.turn(member, False) for member in members))


async def tool(*words: object) -> tuple[int, str]:
    """Runs one of our tools, and returns its exit code and its standard output."""
    process = await asyncio.create_subprocess_exec(BIN / str(words[0]), *map(str, words[1:]),
                                                   stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
    said, _ = await process.communicate()
    return await process.wait(), said.decode(errors="replace")


class RowTrial(Trial):
    def __init__(self, row: Row, folder: Path) -> None:
        cell = Cell.named(row.cell)
        program = shutil.copy(BIN / PROGRAMS.get(cell.engine, "matrix-engines"), folder)
        kind = [] if cell.engine in PROGRAMS else ["--kind", cell.engine]
        assert row.fault or cell.is_possible, f"the matrix has no cell {cell}"
        times = Times(300 if cell.engine in PROGRAMS else 150)
        # RocksDB's first write makes its families, which can take 20 s on a busy machine. Only a row that
        # waits for the timeout needs a short one.
        if cell.engine in PROGRAMS and cell.how not in DELAYS:
            times.apply_timeout = times.patience
        super().__init__(cell, [str(program), *kind], folder, times, row.fault() if row.fault else None)
        self.row = row
        for member in self.members:
            member.command += shlex.split(row.flags)
            member.env |= {"RGUARD_FAILPOINTS_SOCK": str(folder / f"{member.n}.sock")} | row.env

    async def until(self, condition: Callable[[], Any], what: str) -> Any:
        """Returns the first true result of the condition, which may be a coroutine function."""
        end = time.monotonic() + self.times.patience
        while time.monotonic() < end:
            result = condition()
            if result := await result if asyncio.iscoroutine(result) else result:
                return result
            await asyncio.sleep(0.25)
        raise AssertionError(f"waited {self.times.patience} s for {what}")

    async def status(self, *words: object) -> dict[str, Any]:
        _, said = await tool("rguard-status", "--json", *words, *(member.peer_address for member in self.members))
        return dict(json.loads(said or "{}"))

    async def arm(self, member: Member, failpoint: str, program: str) -> None:
        """Arms a failpoint in the member's present process."""
        code, _ = await tool("rguard-fp", "-s", member.env["RGUARD_FAILPOINTS_SOCK"], "set", failpoint, program)
        assert code == 0, f"{member} has not armed {failpoint}"

    async def names(self, codes: str, keys: tuple[str, ...], *words: str) -> None:
        """Waits until rguard-status has shown each of the codes under one of the keys."""
        seen: set[str] = set()

        async def has_all() -> bool:
            status = await self.status(*words)
            seen.update(item["code"] for key in keys for item in status.get(key, []))
            return all(seen.intersection(choice.split("|")) for choice in codes.split())

        try:
            await self.until(has_all, f"{codes} among the {keys[0]} of rguard-status")
        except AssertionError as error:
            raise AssertionError(f"{error}, which were {sorted(seen)}") from None

    async def while_it_lasts(self) -> None:
        if self.row.trouble:
            await self.names(self.row.trouble, ("troubles", "notes"))
        if self.row.during:
            await self.row.during(self)

    async def afterwards(self) -> None:
        if self.row.history:
            await self.names(self.row.history, ("records",), "--history")
        if self.row.after:
            await self.row.after(self)


@dataclasses.dataclass
class Outcome:
    broken: str  # These are the letters of the rules that were broken. A failed hook or column has "!".
    remark: str  # This has the time, and names known failures and excuses.
    story: str
    is_void: bool  # The row has failed while the harness or a member had no processor, and by no rule about data.


async def run(row: Row) -> Outcome:
    has_room = os.access("/dev/shm", os.W_OK) and shutil.disk_usage("/dev/shm").free >= 2 << 30
    with tempfile.TemporaryDirectory(prefix="rguard-row.", dir="/dev/shm" if has_room else None,
                                     ignore_cleanup_errors=True) as folder:
        trial, failure, began = RowTrial(row, Path(folder)), "", time.monotonic()
        try:
            await trial.run()
        except Exception:
            failure = traceback.format_exc()
        judged = verdict.judge(trial, [] if row.breaks else KNOWN, is_timed=trial.cell.how in HOW)
        logs = [f"-- {member}\n" + "\n".join(member.log.read_text(errors="replace").splitlines()[-LOG_LINES:])
                for member in trial.members if member.log.exists()]
    broken = "".join(finding.rule for finding in judged.findings) + "!" * bool(failure)
    return Outcome(broken, f"{time.monotonic() - began:.0f} s {judged.reasons()}".rstrip(),
                   "\n".join([failure + judged.reasons(), *logs]),
                   bool(broken) and trial.has_stalled and not set(broken) & set("LAD"))


async def run_all(rows: dict[str, Row]) -> dict[str, Outcome]:
    tasks: dict[str, asyncio.Task[Outcome]] = {}
    for name, row in rows.items():
        await wait_for_room(list(tasks.values()))
        tasks[name] = asyncio.create_task(run(row))
    outcomes = {name: await task for name, task in tasks.items()}
    # A harness that has stalled cannot judge times. Such a row runs once more, alone, and that run counts.
    for name, first in outcomes.items():
        if first.is_void and not rows[name].breaks:
            outcomes[name] = await run(rows[name])
            outcomes[name].remark += f" (a first run was void: {first.remark})"
    return outcomes


async def wait_for_room(tasks: list[asyncio.Task[Outcome]]) -> None:
    """Starts cost the most, so they are spread. After a late wake-up, four in a row must be on time."""
    wanted = 1
    while running := sum(not task.done() for task in tasks):
        began = time.monotonic()
        await asyncio.sleep(PAUSE)
        wanted = wanted - 1 if time.monotonic() - began < 2 * PAUSE else 4
        if wanted <= 0 and running < AT_ONCE:
            return


def lack_of(row: Row) -> str | None:
    """Returns what this run lacks for the row."""
    cell = Cell.named(row.cell)
    if cell.engine in PROGRAMS and not (BIN / PROGRAMS[cell.engine]).exists():
        return f"needs {PROGRAMS[cell.engine]}"
    try:
        if cell.where == "storage":
            disks.enter_namespace()
    except OSError as error:
        return str(error)
    return None


class Rows(unittest.TestCase):
    ROWS: list[Row] = []
    cases: dict[str, Row]
    # All classes of a program share these. The loader makes an instance for each case that is picked.
    waiting: dict[str, Row] = {}
    outcomes: dict[str, Outcome] = {}

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        is_brief, cls.cases = bool(os.environ.get("RGUARD_TEST_BRIEF")), {}
        for row in cls.ROWS:
            name = "test_" + re.sub(r"\W+", "_", row.name or row.cell)
            assert name not in cls.cases, f"two rows are named {name}"
            if row.brief or not is_brief:
                cls.cases[name] = row
            # mutants.py asks for the row of one switch by this name.
            if (focus := os.environ.get("RGUARD_TEST_FOCUS")) in row.off.split():
                cls.cases[f"test_row_of_{focus}"] = row
            # A row that fails mostly waits until its patience ends.
            for switch in [] if is_brief else row.off.split():
                cls.cases[f"{name}_fails_without_{switch}"] = dataclasses.replace(
                    row, env=row.env | {"RGUARD_TEST_OFF": switch}, breaks="*")
        for name in cls.cases:
            setattr(cls, name, Rows.judge_row)

    def __init__(self, methodName: str = "runTest") -> None:
        super().__init__(methodName)
        self.row = getattr(self, "cases", {}).get(methodName)
        if self.row and not lack_of(self.row):
            self.waiting[self.id()] = self.row

    def judge_row(self) -> None:
        assert self.row
        if lack := lack_of(self.row):
            self.skipTest(lack)
        if self.waiting:
            self.outcomes.update(asyncio.run(run_all(self.waiting)))
            self.waiting.clear()
        outcome = self.outcomes[self.id()]
        print(f"# {self.row.cell}: {outcome.remark}")
        if self.row.breaks == "*":
            self.assertTrue(outcome.broken.strip("?"), outcome.story)
        elif self.row.breaks:
            self.assertLessEqual(set(self.row.breaks), set(outcome.broken), outcome.story)
        elif outcome.broken:
            self.fail(outcome.story)
