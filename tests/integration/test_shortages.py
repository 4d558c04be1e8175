# SPDX-License-Identifier: Apache-2.0
"""An engine that lacks space, or is busy. The oracle of the fault matrix judges each row."""
import itertools

from rows import Row, Rows, Switched, tool

# rows.py has put the matrix on the path.
from cells import Cell
from client import ask
from faults import FailingCall

# The undoing of an entry is tested apart from the restart that a long wait brings.
NO_RESTART = {"RGUARD_TEST_OFF": "shortage_with_room"}


async def full_until_reopened(member, is_on):
    file = member.dir.with_name(f"{member.dir.name}.full")
    file.touch() if is_on else file.unlink(missing_ok=True)


def busy(where):
    return lambda: FailingCall(Cell("", where, "notnow", "all", "seconds"))


async def loses_nothing(trial):
    for member in trial.members:
        assert not member.events("rejected"), f"{member} has rejected an entry"
        assert not member.events("resync"), f"{member} has given up its log"
        assert not member.shared.discards or member in trial.with_bad_database, f"{member} has lost its database"


async def ends_nobody(trial):
    await loses_nothing(trial)
    for member in trial.members:
        assert not member.restarts, f"{member} has restarted"


async def restarts_only_for_the_wait(trial):
    """Ten election timeouts pass before the first restart, and twice as many before each further one."""
    await loses_nothing(trial)
    for member in trial.members:
        for number, (before, after) in enumerate(itertools.pairwise(member.started_at[1:]), 1):
            assert after - before > 5 * 2 ** number * trial.times.election, f"{member} has restarted too soon"


async def operator_rejects(trial):
    """The status names the entry, and its rejection needs no force."""
    async def entry():
        found = [t for t in (await trial.status()).get("troubles", []) if t["code"] == "shortage"]
        return found and found[0]["remedy"].split("--index ")[1].split()[0]

    async def is_done():
        await tool("rguard-reject", "--index", index, *(member.peer_address for member in trial.members))
        return any(member.events("rejected") for member in trial.members)

    async def takes_writes():
        return await ask(trial.members[0], ["SET after after"]) == ["+OK"]

    index = await trial.until(entry, "a shortage")
    assert not any(member.events("rejected") for member in trial.members), "nobody has asked for a rejection"
    await trial.until(is_done, "a rejection")
    await trial.until(takes_writes, "a write")


class Shortages(Rows):
    ROWS = [
        # The engine undoes the entry.
        Row("plain:apply:busy:all:seconds", fault=busy("apply"), trouble="shortage", history="shortage",
            after=ends_nobody, flags="--on-repeat reject"),
        Row("plain:apply:busy:leader:seconds", fault=busy("apply"), trouble="shortage", after=ends_nobody),
        Row("concurrent:apply:enospc:all:seconds:late", trouble="shortage", after=ends_nobody, env=NO_RESTART),
        Row("concurrent:commit:enospc:all:seconds", trouble="shortage", after=restarts_only_for_the_wait,
            off="sessions_undo", brief=True),
        # The engine lacks space until it is opened anew.
        Row("concurrent:commit:stuck:all:seconds", fault=lambda: Switched(full_until_reopened), trouble="shortage",
            after=restarts_only_for_the_wait, off="shortage_with_room", brief=True),
        # Only the end of the process does.
        Row("plain:apply:enospc:all:seconds:late", trouble="shortage", after=loses_nothing),
        Row("disk:commit:enospc:all:seconds", trouble="shortage", after=loses_nothing, brief=True),
        Row("bare:commit:busy:all:seconds", fault=busy("commit"), trouble="shortage", after=loses_nothing, brief=True),
        Row("concurrent:commit:enospc:follower:seconds:late", after=loses_nothing, off="shortage_digest"),
        # One command can never be applied.
        Row("concurrent:command:enospc:all:lasting", during=operator_rejects),
        Row("disk:command:enospc:all:lasting", during=operator_rejects),
        # A start cannot load its snapshot.
        Row("disk:load:enospc:follower:seconds", trouble="shortage", after=loses_nothing),
        Row("plain:restore:enospc:all:lasting", trouble="shortage", after=loses_nothing),
    ]
