# SPDX-License-Identifier: Apache-2.0
"""Each rule of the matrix's oracle can fail, and each way to fail is real.

The library keeps the rules. So these rows break them from outside, by doing more to a cluster than their cells say."""
import asyncio
import os
import signal
import time

from rows import Fault, Row, Rows

import oracle


class Mischief(Fault):
    """Calls `act` for each faulty member, and `undo` at the end."""

    def __init__(self, act, undo=None, needs_fix=False):
        self.act, self.undo, self.needs_fix = act, undo, needs_fix

    async def begin(self, trial):
        self.trial = trial
        trial.times.patience = 10  # The oracle will wait in vain.
        for member in trial.faulty:
            await self.act(trial, member)

    async def end(self, members):
        for member in members if self.undo else []:
            await self.undo(self.trial, member)


async def stop(trial, member):
    await member.stop()


async def kill(trial, member):
    os.kill(member.pid, signal.SIGKILL)


async def kill_another(trial, member):
    await kill(trial, next(other for other in trial.members if other is not member))


async def keep_killing(trial, member):
    async def for_ever():
        while True:
            if member.pid:
                await kill(trial, member)
            await asyncio.sleep(1)

    trial.meanwhile(for_ever())


async def break_program(trial, member):
    member.command.append("--no-such-flag")


async def distrust_database(trial, member):
    await member.stop()
    (member.dir / "durable").unlink()
    member.start()


async def start_too_late(trial, member):
    async def later():
        since = time.monotonic()
        while time.monotonic() - since < 2 * trial.time_to_recover():
            await asyncio.sleep(0.1)
        member.start()

    trial.times.patience = 120
    trial.meanwhile(later())


async def lag_until_misread(trial, member):
    """A slow engine would not do, because its member may answer no read at all while it is behind."""
    trial.times.patience = 60
    await trial.arm(member, "wal/write", "sleep(100ms)")
    await trial.until(lambda: any(clients.misread for clients in trial.clients), "a stale read")
    await trial.arm(member, "wal/write", "off")


def breaks(rules, cell, *mischief, **more):
    return Row(cell, f"{rules} can fail", fault=lambda: Mischief(*mischief, **more), breaks=rules, brief=True)


class Rules(Rows):
    ROWS = [
        Row("lossy:apply:kill:follower:once", "L can fail", breaks="L", brief=True),
        Row("plain:disk:slow:follower:once", "A can fail", fault=lambda: Mischief(lag_until_misread),
            env={"RGUARD_TEST_OFF": "read_index"}, breaks="A", brief=True),
        breaks("F", "plain:program:broken:follower:lasting", break_program, needs_fix=True),
        breaks("D", "disk:database:distrusted:all:once", distrust_database),
        breaks("S", "plain:neighbour:killed:follower:once", kill_another),
        breaks("O", "plain:process:stopped:follower:once", stop),
        breaks("K", "plain:apply:slow:follower:once", kill),
        breaks("UNH", "plain:snapshot:abort:all:lasting", stop, needs_fix=True),
        breaks("R", "plain:process:killed:follower:lasting", keep_killing),
        breaks("T", "plain:query:error:follower:once", stop, start_too_late),
    ]

    def test_no_rule_is_left_out(self):
        self.assertEqual(set("".join(row.breaks for row in self.ROWS)), set(oracle.RULES) - {"?"})


def shows(way, sign, where="apply"):
    async def check(trial):
        assert sign in trial.faulty[0].log.read_text(errors="replace"), f"the log lacks '{sign}'"

    return Row(f"plain:{where}:{way}:follower:once", after=check)


class Ways(Rows):
    ROWS = [shows("null", "signo=11"), shows("below", "0xfffffffffffffff0"), shows("wild", "0x12345678"),
            shows("division", "signo=8"), shows("stack", "stack_overflow"), shows("abort", "signo=6"),
            shows("throw", "violation=exception"), shows("huge", "violation=exception"), shows("exit", "with status 1"),
            shows("copy", "violation=bounds"), shows("free", "violation=wrong_arena"), shows("eio", os.strerror(5)),
            shows("enospc", os.strerror(28)), shows("hang", "watchdog timeout", "query"),
            shows("spin", "watchdog timeout", "query")]
