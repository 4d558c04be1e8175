# SPDX-License-Identifier: Apache-2.0
"""Snapshots that cannot be saved or loaded, or that are wrong. tests/system/matrix/engines.c explains its faults."""
import asyncio
import contextlib
import itertools
import os
import shutil
import signal
import struct
import subprocess
import time
from pathlib import Path

from rows import Fault, Row, Rows

SHORT_LOG = "--trailing 1"  # The log cannot stand in for a snapshot.
HTTP_PORT = 11300


def snapshots(member):
    return sorted(member.dir.glob("snapshot-*"))


class Running(Fault):
    """The engine has the fault `name`, which has struck when a member has the event `sign`."""

    def __init__(self, name, sign=None, needs_fix=False, **fields):
        self.name, self.sign, self.needs_fix, self.fields = name, sign, needs_fix, fields

    def file(self, member):
        return member.dir.with_name(f"{member.dir.name}.{self.name}")

    def fired(self, member):
        return len(member.events(self.sign, **self.fields)) if self.sign else 1

    async def set_up(self, trial, member):
        self.file(member).touch()

    async def begin(self, trial):
        trial.with_bad_database.update(trial.faulty)
        await asyncio.gather(*(self.set_up(trial, member) for member in trial.faulty))
        await trial.until(lambda: any(trial.fired()), f"the event {self.sign}")

    async def end(self, members):
        for member in members:
            self.file(member).unlink(missing_ok=True)


class AtStart(Running):
    """The member starts with the fault, once its log no longer begins at the first entry."""

    def spoil(self, member):
        (member.dir / "durable").unlink(missing_ok=True)  # A database that stays would need no load.

    async def set_up(self, trial, member):
        await trial.until(lambda: all(m.snapshots() > 2 for m in trial.members if m not in trial.down), "snapshots")
        await member.stop()
        self.spoil(member)
        self.files = snapshots(member)
        self.file(member).touch()
        member.start()


class WithHttpPort(AtStart):
    def spoil(self, member):
        super().spoil(member)
        member.command += ["--metrics", f"{member.address[0]}:{HTTP_PORT}"]


class OnReceipt(AtStart):
    """The member has also lost its directory, so it meets the fault in the leader's snapshot."""

    def spoil(self, member):
        shutil.rmtree(member.dir)


class Rotten(AtStart):
    """A bit has flipped in the last byte of the engine's data, in so many of the newest snapshots."""

    def __init__(self, count):
        super().__init__("rotten")
        self.count = count

    def spoil(self, member):
        for file in snapshots(member)[-self.count:]:
            data = bytearray(file.read_bytes())
            size, _, configuration, version = struct.unpack_from("<QQQI", data, 24)
            data[56 + 8 * version + configuration + size - 1] ^= 1
            file.write_bytes(data)


class SavedWrongly(Running):
    """The member starts from a wrong snapshot, which its engine has no digest_snapshot() to notice."""

    async def set_up(self, trial, member):
        self.file(member).touch()
        before = member.snapshots()  # One more may have begun before the fault.
        await trial.until(lambda: member.snapshots() > before + 1, "a wrong snapshot")
        await member.stop()
        self.file(member).unlink()
        member.start()


class SentWrongly(Running):
    """The member has lost its directory, and all snapshots of the leader are wrong until it serves again."""

    async def set_up(self, trial, member):
        leader = await trial.member_in_role("leader")
        self.file(leader).touch()
        before = leader.snapshots()
        await trial.until(lambda: leader.snapshots() > before + 2, "two wrong snapshots")
        await member.stop()
        shutil.rmtree(member.dir)
        member.start()
        since, clients = time.monotonic(), trial.clients[trial.members.index(member)]
        await trial.until(lambda: clients.is_served("write", since), "a write on the emptied member")
        self.file(leader).unlink()


class LongCall(Fault):
    """Each call of `callback` is right, but only computes for one and a half timeouts."""

    def __init__(self, callback):
        self.callback, self.failpoints = callback, f"raftlog/engine/{callback}=return(slow)"

    def prepare(self, members, cleanup):
        for member in members:
            member.shared.slow_ms = member.shared.apply_timeout_ms * 3 // 2

    async def begin(self, trial):
        member = trial.faulty[0]
        member.callbacks()[self.callback].left = 1000
        await trial.until(lambda: member.restarts, "the end of the first call")
        before = member.snapshots()
        await trial.until(lambda: member.snapshots() > before, "a snapshot")

    async def end(self, members):
        members[0].callbacks()[self.callback].left = 0


class StarvedCall(Fault):
    """A slow snapshot() shares its processor with a busy program, which leaves it a thirtieth."""
    failpoints = "raftlog/engine/snapshot=return(slow)"

    async def begin(self, trial):
        member, processors = trial.faulty[0], os.sched_getaffinity(0)
        member.callbacks()["snapshot"].left = 1
        await trial.until(lambda: member.callbacks()["snapshot"].fired, "a snapshot")
        loop = next(int(name.parent.name) for name in Path(f"/proc/{member.pid}/task").glob("*/comm")
                    if name.read_text() == "rguard-loop\n")
        busy = subprocess.Popen(["sh", "-c", "while :; do :; done"])
        try:
            for pid in loop, busy.pid:
                os.sched_setaffinity(pid, {min(processors)})
            os.setpriority(os.PRIO_PROCESS, loop, os.nice(0) + 15)
            await asyncio.sleep(trial.times.slow)
        finally:
            busy.kill()
            busy.wait()
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.sched_setaffinity(loop, processors)
            os.setpriority(os.PRIO_PROCESS, loop, os.nice(0))

    async def end(self, members):
        pass


async def writes_go_on(trial):
    since = time.monotonic()
    await trial.until(lambda: any(clients.is_served("write", since) for clients in trial.clients), "a write")


async def never_stops_for_a_timeout(trial):
    """Each call hangs for longer than that, so no majority was in one."""
    await trial.until(lambda: sum(trial.fired()) >= 3, "three calls")
    times = sorted(answered for clients in trial.clients for _, answered in clients.served["write"])
    pause = max(after - before for before, after in itertools.pairwise([*times, time.monotonic()]))
    assert pause < trial.times.apply_timeout, f"no member has served a write for {pause:.1f} s"


def status_names(call):
    async def check(trial):
        async def is_named():
            return any(call in str(trouble) for trouble in (await trial.status()).get("troubles", []))

        await trial.until(is_named, f"{call} in the status")

    return check


async def keeps_its_files_and_votes(trial):
    """A member is down, so each write needs the one that has no state."""
    await writes_go_on(trial)
    assert set(trial.fault.files) <= set(snapshots(trial.faulty[0])), "a snapshot is gone"


async def only_a_second_kill_costs_the_snapshot(trial):
    member = trial.faulty[0]
    file = member.dir.with_name(f"{member.dir.name}.loading")

    async def next_load():
        loaded = await trial.until(lambda: file.exists() and file.read_bytes(), "a load")
        file.unlink()
        return loaded

    first = await next_load()
    for _ in range(2):
        await member.stop()
        member.start()
        assert await next_load() == first, "a stop has cost the snapshot"
    os.kill(member.pid, signal.SIGKILL)
    assert await next_load() == first, "one kill has cost the snapshot"
    os.kill(member.pid, signal.SIGKILL)
    assert await next_load() != first, "the snapshot is loaded again"


async def may_be_stopped(trial):
    """A restart with a fixed engine cures the member, and the other two have a majority."""
    async def is_stoppable():
        reader, writer = await asyncio.open_connection(trial.faulty[0].address[0], HTTP_PORT)
        with contextlib.closing(writer):
            writer.write(b"GET /stoppable HTTP/1.0\r\n\r\n")
            return b" 200 " in await reader.readline()
    await trial.until(is_stoppable, "200 from /stoppable")


async def restarts_once(trial):
    assert trial.faulty[0].restarts <= 1, f"it has restarted {trial.faulty[0].restarts} times"


async def nobody_restarts(trial):
    assert not any(member.restarts for member in trial.members)


async def blames_no_snapshot(trial):
    assert not any(member.events("damage") for member in trial.members)


async def keeps_its_log(trial):
    assert not trial.faulty[0].events("resync")


def wrong_save():
    return Running("wrong_save", "damage", **{"in": "snapshot"})


class Saves(Rows):
    ROWS = [
        Row("plain:snapshot:null:follower:lasting", trouble="snapshot_fails", history="snapshot_fails crash bundle"),
        Row("view:view_write:error:leader:lasting", trouble="snapshot_fails", during=nobody_restarts),
        Row("view:view_write:hang:follower:once", off="stuck_worker"),
        Row("plain:snapshot:slow:follower:once", off="busy_callback"),
        Row("plain:save:starved:follower:once", fault=StarvedCall, after=nobody_restarts, off="queued_callback"),
        Row("view:view_write:spin:follower:once", history="crash"),
        # With the switch the call goes on, as one does that still moves data.
        Row("view:view_write:spin:leader:lasting", env={"RGUARD_TEST_OFF": "stuck_worker"}, trouble="slow_call",
            history="slow_call", during=nobody_restarts),
        Row("view:save:long:follower:once", fault=lambda: LongCall("view_write")),
        Row("plain:snapshot:spin:all:lasting", during=never_stops_for_a_timeout, brief=True),
        *(Row(f"fork:snapshot:{how}:follower:once", after=nobody_restarts, brief=how == "throw")
          for how in ("null", "exit", "throw", "overrun", "hang")),
        Row("disk:save:subdirectory:follower:seconds", fault=lambda: Running("subdirectory"), trouble="snapshot_fails"),
        Row("view:save:wrong:leader:once", fault=wrong_save, history="bad_snapshot", off="snapshot_content",
            brief=True),
        Row("disk:save:wrong:follower:seconds", fault=wrong_save, history="bad_snapshot"),
        Row("plain:save:wrong:leader:once", fault=lambda: SavedWrongly("wrong_save", "wrong_load"),
            after=keeps_its_log, brief=True),
    ]


class OwnSnapshots(Rows):
    ROWS = [
        Row("plain:start:wrong:follower:lasting:down", fault=lambda: AtStart("wrong_load", "wrong_load", True),
            flags=SHORT_LOG, trouble="wrong_load", history="wrong_load", during=keeps_its_files_and_votes,
            after=keeps_its_log, off="load_digest", brief=True),
        Row("plain:start:wrong:follower:lasting", fault=lambda: WithHttpPort("wrong_load", "wrong_load", True),
            flags=SHORT_LOG, trouble="wrong_load", during=may_be_stopped),
        Row("disk:start:wrong:all:lasting", fault=lambda: AtStart("wrong_load", "wrong_load", True), flags=SHORT_LOG,
            trouble="wrong_load"),
        Row("view:start:too_new:follower:lasting:down", fault=lambda: AtStart("too_new", "no_state", True),
            flags=SHORT_LOG, trouble="old_engine", during=keeps_its_files_and_votes, after=blames_no_snapshot),
        Row("view:start:refused:follower:seconds", fault=lambda: AtStart("refused", "no_state"), flags=SHORT_LOG,
            trouble="load_fails", after=keeps_its_log),
        *(Row(f"plain:start:crash:{who}:seconds", fault=lambda: AtStart("crash", "restart"), flags=SHORT_LOG,
              history="crash", after=keeps_its_log) for who in ("follower", "all")),
        # The logs begin at the first entry, so the members can do without their snapshots.
        Row("plain:start:exit:all:once", fault=lambda: AtStart("exit"), flags="--trailing 1000000",
            during=writes_go_on, after=keeps_its_log, brief=True),
        *(Row(f"{kind}:start:killed:follower:once", fault=lambda: AtStart("held"), brief=kind == "view",
              during=only_a_second_kill_costs_the_snapshot, after=keeps_its_log) for kind in ("plain", "view")),
        Row("plain:start:no_memory:all:once", fault=lambda: AtStart("no_memory", "no_state"), flags=SHORT_LOG,
            after=blames_no_snapshot, brief=True),
        *(Row(f"{kind}:start:held:follower:once:down", fault=lambda: AtStart("held"), flags=SHORT_LOG,
              trouble="loading", during=writes_go_on, after=nobody_restarts) for kind in ("view", "disk")),
        Row("plain:restore:spin:follower:lasting", during=status_names("restore()")),
        Row("disk:durable:spin:follower:seconds"),
        Row("plain:newest:rotten:leader:once", fault=lambda: Rotten(1), flags=SHORT_LOG, history="bad_snapshot",
            after=keeps_its_log),
        Row("view:both:rotten:follower:once", fault=lambda: Rotten(2), flags=SHORT_LOG, history="bad_snapshot",
            after=keeps_its_log, brief=True),
    ]


class ReceivedSnapshots(Rows):
    ROWS = [
        *(Row(f"{kind}:receipt:wrong:follower:seconds", fault=lambda: OnReceipt("wrong_load", "wrong_load"),
              flags=SHORT_LOG, trouble="wrong_load", brief=kind == "view") for kind in ("plain", "view", "disk")),
        *(Row(f"{kind}:receipt:refused:follower:once", fault=lambda: OnReceipt("refused", "damage"), flags=SHORT_LOG,
              history="ended", brief=kind == "plain") for kind in ("plain", "disk")),
        Row("plain:receipt:wrong_source:follower:once", fault=lambda: SentWrongly("wrong_save"), flags=SHORT_LOG,
            brief=True),
        Row("plain:receipt:too_new:follower:lasting", fault=lambda: OnReceipt("too_new", None, True), flags=SHORT_LOG,
            trouble="old_engine", during=restarts_once, after=blames_no_snapshot, brief=True),
        Row("view:receipt:no_memory:follower:seconds", fault=lambda: OnReceipt("no_memory"), flags=SHORT_LOG,
            after=blames_no_snapshot),
    ]


class CorruptFiles(Rows):
    ROWS = [
        Row("disk:file:corrupt:follower:once", fault=lambda: Running("corrupt", "damage"), trouble="damaged_files",
            history="corruption"),
        Row("disk:file:corrupt:all:lasting", fault=lambda: Running("corrupt", "damage", True), trouble="blocked"),
    ]
