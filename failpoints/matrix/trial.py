# SPDX-License-Identifier: Apache-2.0
"""Runs one cell on a new cluster of three members:

    serve and save -> provoke the fault -> it passes ----------> serve and save -> read all writes at each member
                                        -> it lasts -> a fix ->

A cluster that does not recover from a passing fault gets the fix too, so that its writes can still be checked."""
import asyncio
import contextlib
import itertools
import time
from collections.abc import Callable, Iterable
from pathlib import Path

import oracle
from cells import LOADING, STARTING, Cell
from client import Clients, info
from member import IDS, POLL, Member, Times, free_host
from oracle import Finding

FOR_EVER = 1 << 62


class NotTried(Exception):
    pass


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
    def __init__(self, cell: Cell, command: list[str], folder: Path, times: Times) -> None:
        self.cell, self.times, self.program = cell, times, Path(command[0])
        self.faults = {cell.where: cell.how} | ({"apply": "error"} if cell.where == "rollback" else {})
        failpoints = ";".join(f"raftlog/engine/{where}=return({how})" for where, how in self.faults.items())
        host = free_host()
        self.members = [Member(n, command, failpoints, folder, host, times) for n in IDS]
        self.clients = [Clients(member) for member in self.members]
        self.faulty: list[Member] = []
        self.with_intact_database = self.members
        self.findings: list[Finding] = []

    async def run(self) -> None:
        try:
            await self.begin()
            await self.strike()
            await self.read_back()
            self.findings += oracle.discarded(self.cell, self.members, self.with_intact_database)
            self.findings += await self.settle(lambda: oracle.forgotten(self.cell, self.faulty))
        except NotTried as why:
            self.findings.append(Finding("?", str(why)))
        finally:
            for clients in self.clients:
                clients.stop()
            await asyncio.gather(*(member.kill() for member in self.members))
        stall = max(member.longest_poll for member in self.members)
        if self.findings and stall > self.times.watchdog / 2:
            self.findings.append(Finding("?", f"the tool itself stalled for {stall:.1f} s, so try fewer --jobs"))

    async def begin(self) -> None:
        for member in self.members:
            member.start()
        if wrong := await self.recover("?"):
            raise NotTried(f"before any fault, {wrong[0].text}")
        end = time.monotonic() + self.times.patience
        while not self.faulty:
            if time.monotonic() > end:
                raise NotTried(f"there is no {self.cell.who}")
            await asyncio.sleep(POLL)
            in_role = [m for m in self.members if (await info(m)).get("role") == self.cell.who]
            self.faulty = self.members if self.cell.who == "all" else in_role[:1]

    async def strike(self) -> None:
        began, log_offsets = time.monotonic(), {member: member.log.stat().st_size for member in self.faulty}
        await self.provoke()
        is_once = self.cell.span == "once"
        await self.until(lambda: is_once and all(self.fired()), self.times.some_seconds)
        if self.cell.span == "seconds":
            await asyncio.sleep(self.times.some_seconds)
        if self.cell.span == "lasting":
            await self.endure(log_offsets)
        else:
            self.set_faults(self.faulty, 0)
            self.findings += await self.recover("O")
        needs_fix = self.cell.span == "lasting" or bool(self.findings)
        self.findings += oracle.ended_unjustly(self.cell, self.faulty)
        if needs_fix:
            await self.fix()
            self.findings += await self.recover("F")
        self.findings += oracle.spread([c for c in self.clients if c.member not in self.faulty], began)

    async def provoke(self) -> None:
        """The load reaches most callbacks. prefetch() needs entries in a row, and some callbacks need a start."""
        where, count = self.cell.where, 1 if self.cell.span == "once" else FOR_EVER
        for clients in self.clients:
            clients.batch = 16 if where == "prefetch" else 1
        # A start calls get_seat() only if a write has followed the last snapshot, so it may take several.
        tries = 4 if where == "get_seat" else 1
        for _ in range(tries):
            stopped = self.faulty if where in STARTING else []
            await asyncio.gather(*(member.stop() for member in stopped))
            self.set_faults(self.faulty, count)
            for member in stopped:
                if where in LOADING:  # Without this file, a start replaces a database by a snapshot.
                    (member.dir / "durable").unlink(missing_ok=True)
                    self.with_intact_database = [m for m in self.members if m not in stopped]
                member.start()
            if await self.until(lambda: any(self.fired()), self.times.patience / tries):
                return
        raise NotTried("the fault has never fired")

    async def endure(self, log_offsets: dict[Member, int]) -> None:
        since = time.monotonic()
        await asyncio.sleep(self.times.some_seconds)

        def check() -> Iterable[Finding]:
            return itertools.chain(oracle.restless(self.faulty), oracle.unnamed(self.cell, log_offsets),
                                   oracle.needlessly_down(self.cell, self.clients, since))

        self.findings += await self.settle(check)

    async def fix(self) -> None:
        for member in self.faulty:
            await member.stop()
            self.set_faults([member], 0)
            self.program.touch()
            member.say("a fixed program is deployed")
            member.start()

    async def recover(self, rule: str) -> list[Finding]:
        since, snapshots = time.monotonic(), {member: member.snapshots() for member in self.members}

        def check() -> Iterable[Finding]:
            return list(oracle.not_serving(self.clients, since, rule)) or oracle.not_saving(snapshots, rule)

        return await self.settle(check)

    async def read_back(self) -> None:
        for clients in self.clients:
            clients.stop()
        is_down = any(finding.rule == "F" for finding in self.findings)

        async def read_at(member: Member) -> None:
            keys = {key for clients in self.clients for key in clients.acknowledged}
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self.times.watchdog if is_down else self.times.patience):
                    while keys:
                        self.findings.extend(await oracle.lost(member, keys))
                        await asyncio.sleep(self.times.election)
            if keys and not is_down:
                self.findings.append(Finding("L", f"{member} does not answer reads of {len(keys)} writes"))

        await asyncio.gather(*map(read_at, self.members))

    def set_faults(self, members: list[Member], count: int) -> None:
        for member in members:
            member.say("the fault begins" if count else "the fault ends")
            for where in self.faults:
                member.callbacks()[where].left = count

    def fired(self) -> list[int]:
        return [member.callbacks()[self.cell.where].fired for member in self.faulty]

    async def until(self, condition: Callable[[], bool], seconds: float) -> bool:
        end = time.monotonic() + seconds
        while not (holds := condition()) and time.monotonic() < end:
            await asyncio.sleep(4 * POLL)
        return holds

    async def settle(self, check: Callable[[], Iterable[Finding]]) -> list[Finding]:
        """Waits until the check finds nothing, and else returns what it still finds."""
        return [] if await self.until(lambda: not any(check()), self.times.patience) else list(check())
