# SPDX-License-Identifier: Apache-2.0
"""How each kind of fault is begun and ended on a running cluster."""
import asyncio
import contextlib
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

import disks
from cells import LOADING, STARTING, Cell
from member import POLL, Member

if TYPE_CHECKING:
    from trial import Trial

FOR_EVER = 1 << 62


class NotTried(Exception):
    pass


async def until(condition: Callable[[], object], seconds: float) -> bool:
    end = time.monotonic() + seconds
    while not (holds := condition()) and time.monotonic() < end:
        await asyncio.sleep(4 * POLL)
    return bool(holds)


class Fault:
    """A fault of the machine. It has struck once it has begun, and a member needs no restart after it."""
    needs_fix = False
    failpoints = ""  # Each process of each member starts with these.

    def prepare(self, members: list[Member], cleanup: contextlib.ExitStack) -> None:
        """Is called before the members first start."""

    async def begin(self, trial: "Trial") -> None:
        """Returns when the fault has struck at least one of trial.faulty."""
        raise NotImplementedError

    async def end(self, members: list[Member]) -> None:
        raise NotImplementedError

    def fired(self, member: Member) -> int:
        return 1


class FailingCall(Fault):
    """A failpoint of the test library fails a callback, one command, or a thread of the engine."""
    needs_fix = True

    def __init__(self, cell: Cell) -> None:
        self.cell = cell
        way = f"late_{cell.how}" if cell.when == "late" else cell.how
        self.ways = {cell.where: way} | ({"apply": "error"} if cell.where == "rollback" else {})
        self.failpoints = ";".join(f"raftlog/engine/{where}=return({how})" for where, how in self.ways.items())
        self.replies: list[str] = []  # The client of the guilty command has got these.

    async def begin(self, trial: "Trial") -> None:
        """The load reaches most callbacks. prefetch() needs entries in a row, and some callbacks need a start."""
        where, count = self.cell.where, 1 if self.cell.span == "once" else FOR_EVER
        for clients in trial.clients:
            clients.batch = 16 if where == "prefetch" else 1
        # A start calls get_seat() only if a write has followed the last snapshot, so it may take several.
        tries = 4 if where == "get_seat" else 1
        for _ in range(tries):
            stopped = trial.faulty if where in STARTING else []
            await asyncio.gather(*(member.stop() for member in stopped))
            self.allow(trial.faulty, count)
            for member in stopped:
                if where in LOADING:  # Without this file, a start replaces a database by a snapshot.
                    (member.dir / "durable").unlink(missing_ok=True)
                    trial.with_bad_database.add(member)
                member.start()
            if where == "command":
                trial.meanwhile(self.send_guilty_command(trial))
            if await until(lambda: any(map(self.fired, trial.faulty)), trial.times.patience / tries):
                return
        raise NotTried("the fault has never fired")

    async def send_guilty_command(self, trial: "Trial") -> None:
        """A request may fail before it has reached the log. It is repeated only then."""
        while not any(map(self.fired, trial.faulty)):
            self.replies = await trial.writes.send(trial.faulty[0], ["guilty"])
            await asyncio.sleep(trial.times.watchdog)

    async def end(self, members: list[Member]) -> None:
        self.allow(members, 0)

    def allow(self, members: list[Member], count: int) -> None:
        for member in members:
            for where in self.ways:
                member.callbacks()[where].left = count

    def fired(self, member: Member) -> int:
        return int(member.callbacks()[self.cell.where].fired)


class FullDisk(Fault):
    """Each member has a file system of its own. A full one shrinks whenever its member frees some space."""

    def __init__(self) -> None:
        self.full: set[Member] = set()

    def prepare(self, members: list[Member], cleanup: contextlib.ExitStack) -> None:
        for member in members:
            cleanup.enter_context(disks.own_disk(member.dir))

    async def begin(self, trial: "Trial") -> None:
        for member in trial.faulty:
            disks.back_table(member.dir)
            self.full.add(member)
            trial.meanwhile(self.keep_full(member))
        await asyncio.sleep(trial.times.watchdog)

    async def keep_full(self, member: Member) -> None:
        while member in self.full:
            disks.shrink(member.dir)
            await asyncio.sleep(POLL)

    async def end(self, members: list[Member]) -> None:
        self.full.difference_update(members)
        for member in members:
            disks.grow(member.dir)


def of_cell(cell: Cell) -> Fault:
    return FullDisk() if cell.where == "storage" else FailingCall(cell)
