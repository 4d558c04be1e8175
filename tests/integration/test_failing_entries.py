# SPDX-License-Identifier: Apache-2.0
"""Entries, queries and threads that fail, on the default path. The oracle of the fault matrix judges each row.

The fault of a row whose place is `command` lies in the one write of the key "guilty"."""
from rows import Row, Rows, tool

# rows.py has put the matrix on the path.
from cells import Cell
from client import ask
from faults import FOR_EVER, FailingCall

TOLERATE, REJECT, STOP = (f"--on-repeat {mode}" for mode in ("tolerate", "reject", "stop"))


def failing(where, way, span):
    """Returns a fault of all members, in a way of raftlog/test_node/ways.c that the matrix does not try."""
    return lambda: FailingCall(Cell("", where, way, "all", span))


async def command_on(trial, member):
    """Waits until the member serves reads, and returns True if its state has the guilty write."""
    async def reply():
        return [reply for reply in await ask(member, ["GET guilty"]) if reply.startswith("$")]

    return await trial.until(reply, f"{member} to serve") == ["$guilty"]


async def is_applied(trial):
    for member in trial.members:
        assert await command_on(trial, member), f"{member} lacks the command"
        assert not member.events("rejected"), f"{member} has rejected an entry"


async def is_rejected(trial):
    """A member keeps the bytes of a rejected command in a file. After the fix, a replay still obeys the rejection."""
    for member in trial.members:
        if member.pid or member not in trial.down:
            assert not await command_on(trial, member), f"{member} has the command"
    assert trial.fault.replies != ["+OK"], "the command was acknowledged"
    indexes = {event["index"] for member in trial.members for event in member.events("rejected")}
    assert len(indexes) == 1, f"the rejected entries are {indexes}"
    kept = [file.read_bytes() for member in trial.members for file in member.dir.glob("rejected-*")]
    assert kept and all(b"guilty" in command for command in kept), f"the rejected commands are {kept}"


async def reject(trial, *flags, earlier=0):
    """Runs rguard-reject on the entry that has blocked a member, or on an earlier one. Returns its exit code."""
    blocks = await trial.until(lambda: [event for member in trial.members
                                        for event in member.events("blocked", reason="failed")], "a block")
    addresses = [member.peer_address for member in trial.faulty]
    return (await tool("rguard-reject", *flags, "--index", blocks[0]["index"] - earlier, *addresses))[0]


async def operator_rejects(trial, *flags):
    """The tool fails while a member restarts or tries the entry, so the operator insists."""
    async def is_done():
        return await reject(trial, *flags) == 0 or any(member.events("rejected") for member in trial.members)

    await reject(trial, "--force", earlier=1)  # This entry blocks nobody, so it must stay.
    await trial.until(is_done, "a rejection")
    await is_rejected(trial)


async def operator_needs_force(trial):
    async def is_refused():
        code = await reject(trial)
        assert code != 0, "the entry was rejected without force"
        return code == 2

    await trial.until(is_refused, "a refusal")
    await operator_rejects(trial, "--force")


async def absent_member_returns(trial):
    trial.fault.allow(trial.down, FOR_EVER)
    trial.bring_back()
    await is_rejected(trial)


class CommandWhileOneIsStopped(FailingCall):
    def __init__(self):
        super().__init__(Cell.named("plain:command:null:all:seconds"))

    async def begin(self, trial):
        await trial.faulty[-1].stop()
        await super().begin(trial)


async def stopped_member_returns_and_waits_with_its_vote(trial):
    trial.faulty[-1].command += ["--torn-tail", "wait"]
    trial.faulty[-1].start()
    await is_rejected(trial)


async def keeps_database(trial):
    for member in trial.faulty:
        assert member.restarts and not member.shared.discards, f"{member} has given up its database"


async def all_have_databases(trial):
    assert not any(member.shared.discards for member in trial.members), "a database was given up"


async def gives_database_up(trial):
    for member in trial.faulty:
        assert member.shared.discards or member.events("snapshot", outcome="installed"), f"{member} has its database"


class DeadlyCommands(Rows):
    ROWS = [Row("plain:command:null:all:lasting", history="crash rejected", during=is_rejected, after=is_rejected,
                brief=True),
            Row("disk:command:abort:all:lasting:late", history="crash rejected", during=is_rejected, after=is_rejected,
                brief=True),
            Row("view:command:throw:all:lasting", history="crash rejected", during=is_rejected),
            Row("slices:command:copy:all:lasting", history="rejected", during=is_rejected),
            Row("concurrent:command:error:all:lasting:late", flags=REJECT, history="rejected", during=is_rejected,
                after=is_rejected, brief=True),
            Row("plain:command:spin:all:lasting", flags=REJECT, history="rejected", during=is_rejected)]


class CommandsThatFailWithoutCrash(Rows):
    ROWS = [Row("plain:command:exit:all:lasting", history="rejected", during=is_rejected, after=is_rejected,
                brief=True),
            Row("disk:command:exit:all:lasting:late", history="rejected", during=keeps_database, after=is_rejected),
            Row("view:command:hang:all:lasting", history="rejected", during=is_rejected, after=is_rejected, brief=True),
            Row("disk:command:error:all:lasting", history="rejected", during=is_rejected, after=is_rejected),
            Row("plain:command:error:all:seconds", trouble="blocked", after=is_applied),
            Row("plain:command:exit:all:seconds", name="exit_on_worker", trouble="blocked",
                fault=failing("command", "worker_exit", "seconds"), during=operator_needs_force, after=is_rejected)]


class BlockedEntries(Rows):
    ROWS = [Row("plain:command:null:all:seconds", flags=TOLERATE, trouble="blocked", history="rejected",
                during=operator_rejects, after=is_rejected, brief=True),
            Row("plain:command:hang:all:seconds", flags=TOLERATE, trouble="blocked", history="rejected",
                during=operator_rejects, after=is_rejected),
            Row("disk:command:null:all:seconds:down", trouble="blocked", history="rejected",
                during=operator_needs_force, after=is_rejected, brief=True),
            Row("plain:command:null:all:seconds:down", trouble="blocked", history="rejected",
                during=absent_member_returns, after=is_rejected),
            Row("plain:command:null:all:seconds", name="torn_tail", fault=CommandWhileOneIsStopped, trouble="blocked",
                during=stopped_member_returns_and_waits_with_its_vote, after=is_rejected),
            Row("disk:command:kill:all:seconds", flags=REJECT, trouble="blocked", history="unclean_end rejected",
                during=operator_needs_force, after=is_rejected),
            Row("plain:command:kill:all:seconds", flags=STOP, history="unclean_end", after=is_applied),
            Row("view:command:error:all:seconds", flags=TOLERATE, trouble="blocked", after=is_applied, brief=True),
            Row("disk:command:abort:all:seconds:late", flags=TOLERATE, trouble="blocked", after=is_applied),
            Row("plain:apply:null:all:lasting", flags=STOP, trouble="poisoned", brief=True)]


class EntriesThatGetThrough(Rows):
    ROWS = [Row("plain:command:overrun:all:lasting", trouble="tolerated", during=is_applied, brief=True),
            Row("disk:command:overrun:all:lasting:late", trouble="tolerated", during=is_applied),
            Row("plain:command:null:follower:lasting", history="crash", during=is_applied, brief=True),
            Row("disk:command:error:leader:lasting", flags=REJECT, during=is_applied),
            Row("plain:command:null:all:once", flags=TOLERATE, history="crash", after=is_applied),
            Row("plain:command:kill:all:once", flags=REJECT, history="unclean_end", after=is_applied),
            Row("plain:command:exit70:all:once", fault=failing("command", "exit70", "once"), flags=TOLERATE,
                after=is_applied, brief=True),
            Row("view:apply:error:follower:lasting", trouble="blocked"),
            Row("disk:commit:copy:all:once", brief=True),
            Row("view:digest:spin:follower:seconds"),
            Row("disk:apply:null:follower:lasting:down", trouble="blocked")]


class Workers(Rows):
    """The engine hands a command to a thread of its own, which fails."""
    ROWS = [Row("plain:thread:null:all:seconds", fault=failing("command", "worker_null", "seconds"), flags=REJECT,
                trouble="blocked", history="rejected", during=operator_needs_force, after=is_rejected, brief=True),
            Row("view:thread:exit:all:seconds", fault=failing("command", "worker_exit", "seconds"), flags=TOLERATE,
                trouble="blocked", after=is_applied),
            Row("plain:thread:null:all:lasting", fault=failing("command", "worker_null", "lasting"), flags=STOP,
                trouble="poisoned")]


class Databases(Rows):
    ROWS = [Row("disk:thread:throw:all:once", history="crash", after=keeps_database, brief=True),
            Row("disk:thread:null:follower:once", history="crash", after=keeps_database),
            Row("disk:thread:abort:follower:seconds:down", during=keeps_database),
            Row("concurrent:query:abort:leader:once", history="crash", after=keeps_database),
            Row("disk:apply:error:leader:once", after=keeps_database, brief=True),
            Row("disk:command:division:all:lasting", history="crash rejected", during=is_rejected,
                after=all_have_databases, brief=True),
            Row("disk:command:copy:all:lasting", history="crash rejected", during=is_rejected,
                after=all_have_databases),
            Row("disk:apply:overrun:follower:once", after=gives_database_up, brief=True),
            Row("disk:thread:overrun:leader:once", after=gives_database_up),
            Row("disk:durable:abort:follower:once", history="crash", after=keeps_database),
            Row("disk:durable:abort:follower:lasting", history="crash start_failed")]


class DeadlyQueries(Rows):
    ROWS = [Row("plain:query:null:all:lasting", trouble="deadly_queries", brief=True),
            Row("concurrent:query:abort:follower:lasting", trouble="deadly_queries")]
