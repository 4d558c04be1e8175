# SPDX-License-Identifier: Apache-2.0
"""Runs one cell on a new cluster of three members:

    serve and save -> begin the fault -> it passes ----------> serve and save -> read all writes at each member
                                      -> it lasts -> a fix ->

A cluster that does not recover from a passing fault gets the fix too, so that its writes can still be checked. A
member that is down in a cell goes down before the fault, and returns when that ends."""
import asyncio
import contextlib
import itertools
import time
from collections.abc import Callable, Coroutine, Iterable
from pathlib import Path

import faults
import oracle
from cells import Cell
from client import Clients, Writes, info
from faults import Fault, NotTried, until
from member import IDS, MOST_REJECTED, POLL, Member, Times, free_host
from oracle import Finding


async def callbacks_of(command: list[str], folder: Path, times: Times) -> list[str]:
    """Starts the program once, to learn which callbacks its engine has."""
    member = Member(1, command, "raftlog/engine/query=off", folder, free_host(), times)
    member.start()
    end = time.monotonic() + times.patience
    while member.supervisor and not member.supervisor.done() and member.status is None and time.monotonic() < end:
        if member.shared.starts:
            break
        await asyncio.sleep(POLL)
    await member.kill()
    if not member.shared.starts:
        raise NotTried(f"{command[0]} does not start as a program of rguard_main() with the test library\n"
                       + member.log.read_text(errors="replace")[-1000:].rstrip())
    return list(member.callbacks())


class Trial:
    def __init__(self, cell: Cell, command: list[str], folder: Path, times: Times, fault: Fault | None = None) -> None:
        """A fix touches the program's file, so no other cluster may run that."""
        self.cell, self.times, self.program = cell, times, Path(command[0])
        self.fault = fault or faults.of_cell(cell)
        host = free_host()
        self.members = [Member(n, command, self.fault.failpoints, folder, host, times) for n in IDS]
        self.writes = Writes()
        self.clients = [Clients(member, self.writes) for member in self.members]
        self.faulty: list[Member] = []
        self.down: list[Member] = []
        self.with_bad_database: set[Member] = set()  # The trial itself has given these a reason to discard it.
        self.tasks: list[asyncio.Task[None]] = []
        self.findings: list[Finding] = []
        self.first_start = 0.0  # It took so long until all members first served.
        self.slow: list[Finding] = []  # Not every run judges the time of the recovery, so this stands apart.

    async def run(self) -> None:
        with contextlib.ExitStack() as cleanup:
            try:
                self.fault.prepare(self.members, cleanup)
                await self.found()
                await self.strike()
                await self.read_back()
                self.findings += oracle.stale(self.clients)
                self.findings += oracle.discarded(self.members, self.with_bad_database)
                self.findings += await self.settle(lambda: oracle.forgotten(self.cell, self.faulty, self.fault))
                await self.afterwards()
            except NotTried as why:
                self.findings.append(Finding("?", str(why)))
            finally:
                for clients in self.clients:
                    clients.stop()
                for task in self.tasks:
                    task.cancel()
                await asyncio.gather(*(member.kill() for member in self.members))

    async def while_it_lasts(self) -> None:
        """A subclass may look at the cluster here. The fault has struck, and ends only after this."""

    async def afterwards(self) -> None:
        """A subclass may look at the cluster here. It has recovered, and its clients have stopped."""

    def meanwhile(self, work: Coroutine[None, None, None]) -> None:
        """Runs the work beside the trial, at most until that ends."""
        self.tasks.append(asyncio.create_task(work))

    @property
    def stall(self) -> float:
        """The tool itself has once waited so long for a processor."""
        return max(member.longest_poll for member in self.members)

    @property
    def longest_wait(self) -> float:
        """A member may starve while the tool, which needs little, goes on."""
        return max(self.stall, *(member.starved for member in self.members))

    @property
    def has_stalled(self) -> bool:
        """That wait was so long that no time can be judged."""
        return self.longest_wait > self.times.watchdog / 2

    async def found(self) -> None:
        since = time.monotonic()
        for member in self.members:
            member.start()
        if wrong := await self.recover("?"):
            raise NotTried(f"before any fault, {wrong[0].text}")
        self.first_start = self.time_to_serve(since)
        if self.cell.others == "down":
            self.down = [await self.member_in_role("follower")]
            self.down[0].say("it is killed, and stays down")
            await self.down[0].kill()
        up = [member for member in self.members if member not in self.down]
        self.faulty = up if self.cell.who == "all" else [await self.member_in_role(self.cell.who)]

    async def member_in_role(self, role: str) -> Member:
        end = time.monotonic() + self.times.patience
        while time.monotonic() < end:
            for member in self.members:
                if (await info(member)).get("role") == role:
                    return member
            await asyncio.sleep(POLL)
        raise NotTried(f"there is no {role}")

    async def strike(self) -> None:
        began, log_offsets = time.monotonic(), {member: member.log.stat().st_size for member in self.faulty}
        for member in self.faulty:
            member.say("the fault begins")
        await self.fault.begin(self)
        await until(lambda: self.cell.span == "once" and all(self.fired()), self.times.some_seconds)
        if self.cell.span == "seconds":
            await asyncio.sleep(self.times.some_seconds)
        if self.cell.span == "lasting":
            await self.endure(log_offsets)
        await self.while_it_lasts()
        needs_fix = self.cell.span == "lasting" and self.fault.needs_fix
        if not needs_fix:
            needs_fix = not await self.let_pass()
        self.findings += oracle.ended_unjustly(self.cell, self.faulty)
        if needs_fix:
            await self.fix()
            self.findings += await self.recover("F")
        healthy = [c for c in self.clients if c.member not in self.faulty + self.down]
        self.findings += oracle.spread(healthy, began, has_quorum=not self.down)

    async def endure(self, log_offsets: dict[Member, int]) -> None:
        since = time.monotonic()
        await asyncio.sleep(self.times.some_seconds)

        def check() -> Iterable[Finding]:
            return itertools.chain(oracle.restless(self.faulty), oracle.unnamed(self.cell, log_offsets),
                                   oracle.needlessly_down(self.cell, self.clients, since))

        def rejections() -> int:
            indices = {event["index"] for member in self.faulty for event in member.events("rejected")}
            return min(len(indices), MOST_REJECTED)

        # Each entry that is rejected costs restarts. Their number is limited, but not the time that they take.
        seen = rejections()
        while (findings := await self.settle(check)) and seen < rejections():
            seen = rejections()
        self.findings += findings

    async def let_pass(self) -> bool:
        """Ends the fault, and returns True if the cluster then recovers by itself."""
        await self.end_fault(self.faulty)
        self.bring_back()
        since = time.monotonic()
        if wrong := await self.recover("O"):
            self.findings += wrong
            return False
        self.slow += oracle.slow(self.time_to_serve(since), self.time_to_recover())
        return True

    async def fix(self) -> None:
        self.bring_back()
        for member in self.faulty:
            await member.stop()
            await self.end_fault([member])
            self.program.touch()
            member.say("a fixed program is deployed")
            member.start()

    async def end_fault(self, members: list[Member]) -> None:
        await self.fault.end(members)
        for member in members:
            member.say("the fault ends")

    def bring_back(self) -> None:
        for member in self.down:
            if not member.supervisor:
                member.start()

    async def recover(self, rule: str) -> list[Finding]:
        since, snapshots = time.monotonic(), {member: member.snapshots() for member in self.members}

        def check() -> Iterable[Finding]:
            return list(oracle.not_serving(self.clients, since, rule)) or oracle.not_saving(snapshots, rule)

        return await self.settle(check)

    def time_to_serve(self, since: float) -> float:
        """Returns how long it took until each member had served each kind of request that was sent since then."""
        return max(next(answered for sent, answered in served if sent >= since)
                   for clients in self.clients for served in clients.served.values()) - since

    def time_to_recover(self) -> float:
        return oracle.time_to_recover(self.cell, self.times, self.first_start, self.stall)

    async def read_back(self) -> None:
        for clients in self.clients:
            clients.stop()
        is_down = any(finding.rule == "F" for finding in self.findings)

        async def read_at(member: Member) -> None:
            keys = set(self.writes.acknowledged)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self.times.watchdog if is_down else self.times.patience):
                    while keys:
                        self.findings.extend(await oracle.lost(member, keys))
                        await asyncio.sleep(self.times.election)
            if keys and not is_down:
                self.findings.append(Finding("L", f"{member} does not answer reads of {len(keys)} writes"))

        await asyncio.gather(*map(read_at, self.members))

    def fired(self) -> list[int]:
        return [self.fault.fired(member) for member in self.faulty]

    async def settle(self, check: Callable[[], Iterable[Finding]]) -> list[Finding]:
        """Waits until the check finds nothing, and else returns what it still finds."""
        return [] if await until(lambda: not any(check()), self.times.patience) else list(check())
