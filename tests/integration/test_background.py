# SPDX-License-Identifier: Apache-2.0
"""Background work that fails on every member, always during an apply (raftlog/background.h).

The oracle of the matrix sees to it that writes and reads are served while the fault lasts, that restarts become rare,
and that no write is lost. A row's fix is a new build."""
import re
import shutil
from pathlib import Path

from cluster import BIN
from rows import Row, Rows, Switched


def beside(member, name):
    return Path(f"{member.dir}.{name}")


async def break_work(member, is_broken):
    if is_broken:
        beside(member, "background").touch()
    else:
        beside(member, "background").unlink()
        beside(member, "worked").unlink(missing_ok=True)


class BrokenWork(Switched):
    def __init__(self):
        super().__init__(break_work, needs_fix=True)


class BrokenWorkWithoutHeap(BrokenWork):
    """Each fault then ends the process, and the supervisor starts the next."""

    def prepare(self, members, cleanup):
        shutil.copy(BIN / "matrix-engines-unguarded", members[0].command[0])


def pauses(member):
    """Returns the longest pause in ms that the member has logged after each of its faults."""
    said = re.findall(r"background work is paused for (\d+) ms after its fault number (\d+)",
                      member.log.read_text(errors="replace"))
    return {int(fault): int(ms) for ms, fault in reversed(said)}


async def faults(trial, number):
    await trial.until(lambda: all(number in pauses(member) for member in trial.members), f"fault {number} on all")


async def first_fault(trial):
    await faults(trial, 1)


async def pause_doubles(trial):
    """Three calls succeed before each fault."""
    await faults(trial, 2)
    first = 60 * trial.times.election_ms
    for member in trial.members:
        assert pauses(member)[1] < 1.5 * first < pauses(member)[2], pauses(member)


async def pause_doubles_without_heap(trial):
    await pause_doubles(trial)
    for member in trial.members:
        assert "guarded heap: none" in member.log.read_text(errors="replace"), member


async def pause_outlasts_stop_and_kill(trial):
    await pause_doubles(trial)
    for member, end in zip(trial.members, ("stop", "kill")):
        await getattr(member, end)()
        logged = member.log.stat().st_size
        member.start()
        await trial.until(lambda m=member, at=logged: b"after its fault number 2" in m.log.read_bytes()[at:],
                          f"the rest of the pause after a {end}")


async def no_entry_is_blamed_and_work_resumes(trial):
    for member in trial.members:
        assert not re.search(r"while (it applied )?entry \d+", member.log.read_text(errors="replace")), member
        # An entry during which a mitigation begins waits for the peers' digests, which blames it for nothing.
        assert member.events("blocked") == member.events("blocked", reason="unconfirmed"), member
        assert not list(member.dir.glob("rejected-*")), member
        assert b"has left a bundle" not in member.log.read_bytes(), member
        # Each fault costs one restart, and every second one may cost another for a rebuild. A fault right before
        # the fix begins no pause.
        most_faults = max(pauses(member), default=0) + 1
        assert member.restarts <= 3 * most_faults // 2, (member.restarts, pauses(member))
        assert beside(member, "worked").exists(), f"the new build of {member} does no background work"
    assert any(b"in background work" in member.history() for member in trial.members)
    status = await trial.status()
    assert "background_paused" not in [trouble["code"] for trouble in status["troubles"]], status


def row(way, name="", during=first_fault, fault=BrokenWork, trouble="background_paused", engine="disk", **more):
    return Row(f"{engine}:background:{way}:all:lasting", name or way, trouble, history="background_paused",
               env={"BACKGROUND": way}, fault=fault, during=during, after=no_entry_is_blamed_and_work_resumes, **more)


class FailingWork(Rows):
    ROWS = [row("null", brief=True, off="background_pause"),
            row("abort", "the pause doubles and outlasts restarts", pause_outlasts_stop_and_kill),
            # Without the heap's word any crash costs a database, so this engine has none.
            row("null", "null without the guarded heap", pause_doubles_without_heap, BrokenWorkWithoutHeap,
                engine="plain"),
            row("hang"),
            row("hang", "hang without the guarded heap", fault=BrokenWorkWithoutHeap),
            # The first member to meet this overrun has the others pad their blocks. No padding helps against the next.
            row("overrun", during=None, trouble="tolerated"),
            row("copy"),
            row("exit"),
            row("throw"),
            row("stack")]
