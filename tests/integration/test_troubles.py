# SPDX-License-Identifier: Apache-2.0
"""The status names a member's trouble while it lasts, and the history afterwards."""
import resource
import shutil
from pathlib import Path

from rows import Fault, Row, Rows, Switched

THREAD = {"RGUARD_WAL_BACKEND": "thread"}  # That backend has the failpoint wal/device.


class Armed(Fault):
    """A failpoint of the library is armed, until the fault or the process ends."""

    def __init__(self, failpoint, program):
        self.failpoint, self.program = failpoint, program

    async def begin(self, trial):
        self.trial, self.armed = trial, trial.faulty
        for member in self.armed:
            await trial.arm(member, self.failpoint, self.program)

    async def end(self, members):
        for member in self.armed:
            if not member.restarts:
                await self.trial.arm(member, self.failpoint, "off")


class FatalWrite(Armed):
    async def begin(self, trial):
        await super().begin(trial)
        await trial.until(lambda: trial.faulty[0].restarts, "a restart")


class BadTransfer(Armed):
    """The member has lost its directory, and each chunk of a snapshot for it is damaged."""

    def __init__(self):
        super().__init__("raftlog/snapshot.chunk", "bitflip")

    async def begin(self, trial):
        self.trial, self.armed = trial, [member for member in trial.members if member not in trial.faulty]
        await trial.faulty[0].stop()
        shutil.rmtree(trial.faulty[0].dir)
        for member in self.armed:
            await trial.arm(member, self.failpoint, self.program)
        await trial.until(lambda: all(member.snapshots() > 2 for member in self.armed), "a short log")
        trial.faulty[0].start()


class Kills(Fault):
    """The member is killed again and again, as soon as the status has been asked."""

    async def begin(self, trial):
        async def is_named():
            return "crash_loop" in [trouble["code"] for trouble in (await trial.status()).get("troubles", [])]

        async def is_named_after_a_kill():
            member, = trial.faulty
            await member.kill()
            started = len(member.started_at)
            member.start()
            await trial.until(lambda: len(member.started_at) > started, "a start")
            return await is_named()
        await trial.until(is_named_after_a_kill, "the trouble crash_loop")

    async def end(self, members):
        """The last process has been left alone."""


async def stay_down(member, is_on):
    await member.kill() if is_on else member.start()


async def take_descriptors(member, is_on):
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.prlimit(member.pid, resource.RLIMIT_NOFILE, (3 if is_on else soft, hard))


async def change_an_option(member, is_on):
    await member.stop()
    member.command = member.command + ["--digest-every", "7"] if is_on else member.command[:-2]
    member.start()


def shows(what, holds):
    """Returns a hook that waits until holds(status, report) is true. The report is that of the faulty member."""
    async def hook(trial):
        async def is_shown():
            seen = await trial.status()
            return any(holds(seen, m) for m in seen.get("members", []) if m["id"] == trial.faulty[0].n)
        await trial.until(is_shown, what)
    return hook


def state(name):
    return shows(f"the state {name}", lambda seen, member: member["state"] == name)


def healed(code):
    return shows(f"a healed {code}", lambda seen, member: not seen["troubles"] and any(
        (note["code"], note["member"]) == ("healed", member["id"]) and code in note["text"] for note in seen["notes"]))


def has_backup_command(seen, member):
    """The command has a line of its own, so that it can be pasted."""
    return any(note["code"] == "healed" and " FILE --oldest\n" in note["remedy"] for note in seen["notes"])


class Processes(Rows):
    ROWS = [
        Row("plain:process:down:leader:seconds", fault=lambda: Switched(stay_down), trouble="down",
            history="unreachable unclean_end", after=healed("unclean_end"), brief=True),
        Row("plain:process:killed:follower:once", fault=Kills, history="unclean_end"),
        Row("plain:process:no_descriptors:follower:seconds", fault=lambda: Switched(take_descriptors),
            history="no_descriptors", after=healed("no_descriptors"), brief=True,
            during=shows("writes beside a member that takes no call",
                         lambda seen, member: seen["takes_writes"] and member["state"] == "down")),
        Row("plain:process:other_option:follower:once", fault=lambda: Switched(change_an_option),
            trouble="options_differ"),
        Row("plain:clock:wrong:follower:once", fault=lambda: Armed("raftlog/clock", "return"), trouble="clock"),
    ]


class Engines(Rows):
    ROWS = [
        Row("plain:apply:null:follower:once", history="crash bundle",
            after=shows("the violation and its bundle",
                        lambda seen, m: m["last_violation"] and Path(m["last_bundle"] or "").is_file())),
        Row("plain:command:null:all:lasting", after=shows("the advice after a rejection", has_backup_command)),
        Row("plain:apply:overrun:follower:lasting", flags="--on-repeat stop", trouble="poisoned violation",
            history="poisoned", during=state("poisoned")),
        Row("plain:apply:overrun:all:lasting", trouble="tolerated bundle", history="tolerated",
            during=shows("a mitigation", lambda seen, member: member["mitigations"]), brief=True),
    ]


class Disks(Rows):
    ROWS = [
        Row("plain:log:full:leader:seconds", fault=lambda: Armed("wal/append", "errno(ENOSPC)"), trouble="disk_full",
            history="disk_full", during=state("full"), brief=True),
        Row("plain:log:stalled:follower:seconds", fault=lambda: Armed("wal/device", "hang"), env=THREAD,
            trouble="disk_stalled", history="disk_stalled", during=state("stalled"), brief=True),
        Row("plain:log:lagging:follower:once", fault=lambda: Armed("wal/device", "sleep(70ms)"), env=THREAD,
            trouble="slow_disk"),
        Row("plain:log:failing:follower:once", fault=lambda: FatalWrite("wal/write", "errno(EIO)"),
            history="storage_failed", brief=True,
            after=shows("no blame for the engine", lambda seen, member: member.get("last_violation", 1) is None)),
        Row("plain:save:denied:follower:seconds", fault=lambda: Armed("raftlog/snapshot.put", "errno(EACCES)"),
            trouble="snapshot_fails", history="snapshot_fails", brief=True),
        Row("plain:storage:full:leader:seconds", trouble="disk_low|disk_full"),
    ]


class Networks(Rows):
    ROWS = [
        Row("plain:messages:lost:follower:once", fault=lambda: Armed("raftlog/receive", "30%return"),
            trouble="lost_messages"),
        Row("plain:messages:repeated:follower:once", fault=lambda: Armed("raftlog/duplicate", "return"),
            trouble="repeated_messages"),
        Row("plain:transfer:damaged:follower:once", fault=BadTransfer, flags="--trailing 1",
            trouble="recovering receiving", history="lost_directory",
            during=shows("the size of the transfer", lambda seen, member: member.get("progress_total"))),
    ]
