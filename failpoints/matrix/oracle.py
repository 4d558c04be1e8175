# SPDX-License-Identifier: Apache-2.0
"""What must hold in every cell. Each function yields what is wrong now, and trial.py says when it is asked."""
import re
import time
from collections.abc import Iterator
from typing import NamedTuple

from cells import STARTING, WRITING, Cell
from client import Clients, ask
from member import LONGEST_BACKOFF, Member

# The grid shows a broken rule by its letter. The worst comes first.
RULES = {
    "L": "an acknowledged write is lost",
    "F": "the cluster has not recovered after a fix",
    "D": "a majority has discarded intact logs or databases",
    "S": "the fault of one member has stopped another",
    "O": "a passing fault needs an operator",
    "K": "a member was ended for a callback that is right",
    "U": "requests fail that do not need the callback",
    "R": "restarts do not become rare",
    "N": "no log names the callback",
    "H": "no history names the fault",
    "?": "the cluster did not start, the fault never fired, or the machine was overloaded",
}


class Finding(NamedTuple):
    rule: str
    text: str


def not_serving(clients: list[Clients], since: float, rule: str) -> Iterator[Finding]:
    for c in clients:
        if kinds := [kind for kind in c.served if not c.is_served(kind, since)]:
            yield Finding(rule, f"{c.member} serves no {' or '.join(kinds)}")


def not_saving(before: dict[Member, int], rule: str) -> Iterator[Finding]:
    for member, snapshots in before.items():
        if member.snapshots() == snapshots and member.callbacks().keys() & {"snapshot", "view_open"}:
            yield Finding(rule, f"{member} takes no snapshot")


def restless(faulty: list[Member]) -> Iterator[Finding]:
    """Restarts are rare if there is at most one within the library's longest backoff."""
    for member in faulty:
        if sum(at > time.monotonic() - LONGEST_BACKOFF for at in member.started_at) > 1:
            yield Finding("R", f"{member} has restarted {member.restarts} times")


def unnamed(cell: Cell, log_offsets: dict[Member, int]) -> Iterator[Finding]:
    name = "a query" if cell.where == "query" else f"{cell.where}()"
    pattern = re.compile(rb"\b" + re.escape(name.encode()))
    if not cell.is_right and not any(pattern.search(m.log.read_bytes(), at) for m, at in log_offsets.items()):
        yield Finding("N", f"no log says '{name}'")


def forgotten(cell: Cell, faulty: list[Member]) -> Iterator[Finding]:
    """A healthy process does not write its calls down, so the callback of a single kill may not be known."""
    name = "a query" if cell.where == "query" else f"{cell.where}()"
    is_single_kill = cell.how == "kill" and all(m.callbacks()[cell.where].fired < 2 for m in faulty)
    pattern = rb"\b" + re.escape(name.encode()) + (b"|unclean_end" if is_single_kill else b"")
    histories = b"".join(file.read_bytes() for m in faulty for file in m.dir.glob("kept-history"))
    if not cell.is_right and not re.search(pattern, histories):
        yield Finding("H", f"no history says '{name}'")


def needlessly_down(cell: Cell, clients: list[Clients], since: float) -> Iterator[Finding]:
    """A read waits for the writes before it, and a member that starts needs its state for both."""
    if cell.where not in WRITING + STARTING:
        for kind in ["write"] if cell.where == "query" else ["write", "read"]:
            if not any(c.is_served(kind, since) for c in clients):
                yield Finding("U", f"no member serves a {kind}")


def spread(healthy: list[Clients], since: float) -> Iterator[Finding]:
    for c in healthy:
        pause, kind = max((c.longest_pause(kind, since), kind) for kind in c.served)
        if c.member.restarts:
            yield Finding("S", f"the healthy {c.member} has restarted")
        elif pause > c.member.times.some_seconds:
            yield Finding("S", f"the healthy {c.member} served no {kind} for {pause:.0f} s")


def ended_unjustly(cell: Cell, faulty: list[Member]) -> Iterator[Finding]:
    for member in faulty if cell.is_right else []:
        if member.timeouts:
            yield Finding("K", f"the supervisor has ended {member}")
        elif member.restarts and cell.where != "rollback":  # The error of apply() before it is a reason to restart.
            yield Finding("K", f"{member} has restarted")


def discarded(cell: Cell, members: list[Member], with_intact_database: list[Member]) -> Iterator[Finding]:
    """A rebuild does not count if the member has asked its peers whether they can spare it."""
    if (n := sum(b'"event":"resync"' in m.events.read_bytes() for m in members)) > 1:
        yield Finding("D", f"{n} members have given up their logs")
    replaced = re.compile(rb"state at entry \d+ is replaced: (?!the snapshot is newer)")
    n = sum(len(replaced.findall(m.log.read_bytes())) > m.events.read_bytes().count(b"kept over two faults")
            for m in with_intact_database)
    if n > 1 and cell.how != "overrun":
        yield Finding("D", f"{n} members have given up their databases")


async def lost(member: Member, keys: set[str]) -> list[Finding]:
    """Reads the keys at the member, and takes those out of the set that it has answered."""
    asked = sorted(keys)
    replies = await ask(member, [f"GET {key}" for key in asked])
    values = {key: reply[1:] for key, reply in zip(asked, replies) if reply.startswith("$")}
    keys.difference_update(values)
    return [Finding("L", f"{member} has lost {key}: {'it is missing' if value == '-1' else value}")
            for key, value in values.items() if value != key][:1]
