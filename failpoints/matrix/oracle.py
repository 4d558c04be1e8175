# SPDX-License-Identifier: Apache-2.0
"""What must hold in every cell. Each function yields what is wrong now, and trial.py says when it is asked."""
import re
import time
from collections.abc import Iterator
from typing import NamedTuple

from cells import BASIC_WHERE, DELAYS, STARTING, WRITING, Cell
from client import Clients, ask
from faults import Fault
from member import LONGEST_BACKOFF, Member, Times

# The grid shows a broken rule by its letter. The worst comes first.
RULES = {
    "L": "an acknowledged write is lost",
    "A": "a read has missed an acknowledged write",
    "F": "the cluster has not recovered after a fix",
    "D": "a majority has discarded intact logs or databases",
    "S": "the fault of one member has stopped another",
    "O": "a passing fault needs an operator",
    "K": "a member was ended for a callback that is right",
    "U": "requests fail that do not need the callback",
    "R": "restarts do not become rare",
    "T": "the recovery from a passing fault is slow",
    "N": "no log names the callback",
    "H": "no history names the fault",
    "?": "the cluster did not start, the fault never fired, or the machine was overloaded",
}
DATABASES = "have given up their databases"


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


def name_of(cell: Cell) -> str | None:
    """Returns the call that the member must name, if the fault lies in one."""
    if cell.is_right or cell.where not in (*BASIC_WHERE, "command"):
        return None
    return {"query": "a query", "command": "apply()"}.get(cell.where, f"{cell.where}()")


def unnamed(cell: Cell, log_offsets: dict[Member, int]) -> Iterator[Finding]:
    if name := name_of(cell):
        pattern = re.compile(rb"\b" + re.escape(name.encode()))
        if not any(pattern.search(m.log.read_bytes(), at) for m, at in log_offsets.items()):
            yield Finding("N", f"no log says '{name}'")


def forgotten(cell: Cell, faulty: list[Member], fault: Fault) -> Iterator[Finding]:
    signs = [name] if (name := name_of(cell)) else []
    # A healthy process does not write its calls down, so the callback of a single kill may not be known.
    if name and cell.how == "kill" and all(fault.fired(member) < 2 for member in faulty):
        signs.append("unclean_end")
    signs += {"thread": ["crash", "unclean_end"], "storage": ["disk_full", "snapshot_fails"]}.get(cell.where, [])
    histories = b"".join(member.history() for member in faulty)
    if signs and not any(re.search(rb"\b" + re.escape(sign.encode()), histories) for sign in signs):
        yield Finding("H", f"no history says '{signs[0]}'")


def needlessly_down(cell: Cell, clients: list[Clients], since: float) -> Iterator[Finding]:
    if cell.where == "query":
        kinds = ["write"]
    elif cell.where == "storage":
        kinds = ["read"]
    # A read waits for the writes before it, and a member that starts needs its state for both.
    elif cell.where in WRITING + STARTING or cell.where not in (*BASIC_WHERE, "command"):
        kinds = []
    else:
        kinds = ["write", "read"]
    for kind in kinds:
        if not any(c.is_served(kind, since) for c in clients):
            yield Finding("U", f"no member serves a {kind}")


def spread(healthy: list[Clients], since: float, has_quorum: bool) -> Iterator[Finding]:
    """Healthy members can serve without the faulty one only if they are a quorum."""
    for c in healthy:
        pause, kind = max((c.longest_pause(kind, since), kind) for kind in c.served)
        if c.member.restarts:
            yield Finding("S", f"the healthy {c.member} has restarted")
        elif has_quorum and pause > c.member.times.some_seconds:
            yield Finding("S", f"the healthy {c.member} served no {kind} for {pause:.0f} s")


def ended_unjustly(cell: Cell, faulty: list[Member]) -> Iterator[Finding]:
    for member in faulty if cell.is_right else []:
        if member.timeouts:
            yield Finding("K", f"the supervisor has ended {member}")
        elif member.restarts and cell.where != "rollback":  # The error of apply() before it is a reason to restart.
            yield Finding("K", f"{member} has restarted")


def time_to_recover(cell: Cell, times: Times, first_start: float, stall: float) -> float:
    """The cluster's first start and the tool's own stall show how fast the machine is just now."""
    allowed = times.watchdog + 2 * first_start + 4 * stall
    if cell.how in DELAYS:  # The last call still has to be ended. One that computes gets twice the timeout.
        allowed += 2 * times.apply_timeout + times.watchdog
    if cell.span != "once":  # The start that is under way may pause, and so may one that ends it.
        allowed += 2 * LONGEST_BACKOFF
    return allowed


def slow(seconds: float, allowed: float) -> Iterator[Finding]:
    if seconds > allowed:
        yield Finding("T", f"all members served again after {seconds:.1f} s, of at most {allowed:.1f} s")


def discarded(members: list[Member], with_bad_database: set[Member]) -> Iterator[Finding]:
    """The engine counts the databases that it has lost. A rebuild for which a member has asked its peers does not
    count, and its event says so."""
    def unasked(member: Member) -> int:
        asked = sum("kept over two faults" in event["reason"] for event in member.events("fatal"))
        return int(member.shared.discards) - asked

    if (n := sum(bool(member.events("resync")) for member in members)) > 1:
        yield Finding("D", f"{n} members have given up their logs")
    if (n := sum(unasked(member) > 0 for member in members if member not in with_bad_database)) > 1:
        yield Finding("D", f"{n} members {DATABASES}")


def stale(clients: list[Clients]) -> Iterator[Finding]:
    for c in clients:
        for key, reply in list(c.misread.items())[:1]:
            yield Finding("A", f"{c.member} has read {key} as {'missing' if reply == '$-1' else reply[1:]}")


async def lost(member: Member, keys: set[str]) -> list[Finding]:
    """Reads the keys at the member, and takes those out of the set that it has answered."""
    asked = sorted(keys)
    replies = await ask(member, [f"GET {key}" for key in asked])
    values = {key: reply[1:] for key, reply in zip(asked, replies) if reply.startswith("$")}
    keys.difference_update(values)
    return [Finding("L", f"{member} has lost {key}: {'it is missing' if value == '-1' else value}")
            for key, value in values.items() if value != key][:1]
