# SPDX-License-Identifier: Apache-2.0
"""The calls of the section `service`, and the three members of table.c that make them inside their own processes."""
from argparse import Namespace
from typing import NamedTuple

import pauses
from loads import Failure, Figures
from systems import Site

STORE_BYTES = 267_000_000
ROUND_TRIP_MS = 26
# These are in the order of `enum way` in submit.h.
WAYS = PROPOSE, SUBMIT_ASYNC, SUBMIT, QUERY = "rguard_propose", "rguard_submit_async", "rguard_submit", "rguard_query"


class Calls(NamedTuple):
    way: str
    in_flight: int
    on_leader: bool = True

    def label(self) -> str:
        how = "in flight" if self.way in (PROPOSE, SUBMIT_ASYNC) else "threads" if self.in_flight > 1 else "thread"
        return f"`{self.way}()`, {'leader' if self.on_leader else 'follower'}, {self.in_flight:,} {how}"


LEADER, FOLLOWER = Calls(SUBMIT_ASYNC, 4000), Calls(SUBMIT_ASYNC, 4000, False)
FILLED = [Calls(PROPOSE, 4000), LEADER, FOLLOWER, Calls(SUBMIT, 64)]
EMPTY = [*FILLED, Calls(SUBMIT, 1), Calls(SUBMIT, 1, False)]
DISTANT = [LEADER, FOLLOWER, Calls(QUERY, 64), Calls(QUERY, 64, False)]


class Members(pauses.Table):
    """With keys, each command sets the value of a random one. Without, it has 16 bytes and changes nothing."""

    def __init__(self, args: Namespace, keys: int, site: Site) -> None:
        super().__init__(args, keys)
        self.site = site
        self.options = args.kv_options if args.section == ["service"] else []  # Otherwise they are for rguard-kv.

    def call(self, calls: Calls, seconds: float) -> tuple[int, float]:
        """Returns how many calls have succeeded, and the seconds until the last of them had."""
        port = self.port if calls.on_leader else next(port for port in self.ports if port != self.port)
        first = self.keys // pauses.HOT_SHARE
        answer = pauses.ask(port, f"LOAD {WAYS.index(calls.way)} {calls.in_flight} {round(1000 * seconds)} "
                                  f"{first} {self.keys - first} {pauses.SMALL}").decode()
        if not answer.startswith("+"):
            raise Failure(f"{calls.label()}: {answer.strip()}")
        n, ns = map(int, answer.split())
        return n, ns / 1e9

    def rate(self, calls: Calls, seconds: float, whole_cycle: bool = False) -> Figures:
        """A whole cycle lasts from a snapshot of each member until each has taken the next by itself."""
        def applied() -> int:
            self.settle()
            return int(self.infos()[0]["applied_index"])

        def cpu_seconds() -> float:
            return float(sum(node.cpu_seconds() for node in self.nodes))

        self.find_leader()
        self.call(calls, seconds / 4)
        index, snapshots = applied(), []
        if whole_cycle:
            for port in self.ports:
                self.snapshot(port)
            snapshots = self.newest_snapshots()
        cpu, parts = cpu_seconds(), [self.call(calls, seconds)]
        while snapshots and set(snapshots) & set(self.newest_snapshots()):
            parts.append(self.call(calls, seconds))
        cpu, n, spent = cpu_seconds() - cpu, sum(n for n, _ in parts), sum(spent for _, spent in parts)
        if calls.way != QUERY and applied() - index < n:
            raise Failure("fewer commands were applied than counted")
        return {"writes_per_s": n / spent, "mean_ms": 1000 * calls.in_flight * spent / n,
                "cpu_us_per_write": 1e6 * cpu / n, "seconds": spent}
