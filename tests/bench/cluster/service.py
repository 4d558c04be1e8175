# SPDX-License-Identifier: Apache-2.0
"""The calls of the section `service`, and the three members of table.c that make them inside their own processes."""
from argparse import Namespace
from typing import NamedTuple

import pauses
from loads import Failure, Figures
from report import say
from systems import Site

STORE_BYTES = 267_000_000
ROUND_TRIP_MS = 26
TRIES = 10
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
        self.site, self.commands = site, 0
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
        self.commands += 0 if calls.way == QUERY else n
        return n, ns / 1e9

    def check(self) -> None:
        """The rates count only if the members are equal, and have an entry for each command that was counted."""
        self.settle()
        if int(self.infos()[0]["applied_index"]) < self.commands:
            raise Failure("fewer commands were applied than counted")

    def short_round(self, calls: Calls, seconds: float) -> Figures:
        """A leader hands over before a slow snapshot. That fails its proposals and swaps the roles, so such a round is
        repeated."""
        def terms() -> list[str]:
            return [i["term"] for i in self.infos()]

        for _ in range(TRIES):
            self.find_leader()
            before = terms()
            try:
                figures = self.rate(calls, seconds)
                if terms() == before:
                    return figures
            except Failure:
                self.settle()
                if terms() == before:
                    raise
            say("the leader has changed, so the round is repeated")
        raise Failure(f"the leader has changed in {TRIES} rounds in a row")

    def rate(self, calls: Calls, seconds: float, whole_cycle: bool = False) -> Figures:
        """A whole cycle lasts from a snapshot of each member until each has taken the next by itself."""
        def cpu_seconds() -> float:
            return float(sum(node.cpu_seconds() for node in self.nodes))

        self.find_leader()
        self.call(calls, seconds / 4)
        snapshots = []
        if whole_cycle:
            for port in self.ports:
                self.snapshot(port)
            snapshots = self.newest_snapshots()
            self.find_leader()
        cpu, parts = cpu_seconds(), [self.call(calls, seconds)]
        while snapshots and set(snapshots) & set(self.newest_snapshots()):
            self.find_leader()
            parts.append(self.call(calls, seconds))
        cpu, n, spent = cpu_seconds() - cpu, sum(n for n, _ in parts), sum(spent for _, spent in parts)
        return {"writes_per_s": n / spent, "mean_ms": 1000 * calls.in_flight * spent / n,
                "cpu_us_per_write": 1e6 * cpu / n, "seconds": spent}
