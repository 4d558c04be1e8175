# SPDX-License-Identifier: Apache-2.0
"""Times a follower's way back from a fault that costs its database. Several builds take turns.

Each build's cluster is filled once: in the order of the keys, which is quick, but for a last part under scattered
keys. That part is the bulk load. The follower then has a fault:

    after the bulk load    once, when it has applied the last write
    at the worst moment    while a client pipelines small writes, when its newest snapshot is about as old as any gets
    again at once          as soon as it serves after that, while its linked files are unverified

The writes end with the fault. Its time runs from there until the follower answers a query from its new database.
The fault is a SIGBUS, or with --wild a wild write.
"""
import base64
import contextlib
import os
import random
import socket
import statistics
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from servers import MB, PAIRS, PATIENCE, VALUE, Run, key, running, until

MOST_IN_BULK = 1000 * MB
SMALL_VALUE, SMALL_KEYS = 200, 400_000
BURST = 500  # The client sends this many small writes at a time.
# The log's budget holds 190,000 small writes. This many show how old a snapshot gets.
SURVEY = 230_000
NOISE = base64.b64encode(os.urandom(3 * MB))


def noise(length: int) -> bytes:
    at = random.randrange(len(NOISE) - length)
    return NOISE[at:at + length]


class Trial:
    """One build's cluster, and its faults by name: the seconds that each has cost, and the entries that it replayed."""

    def __init__(self, run: Run, name: str, kind: str = "") -> None:
        self.run, self.name, self.leader, self.follower = run, name, run.servers[0], run.servers[-1]
        self.faults: dict[str, list[tuple[float, int]]] = {}
        self.kind, self.worst_lag = kind, 0

    def store(self, numbers: list[int]) -> None:
        with self.leader.client() as ask:
            for first in range(0, len(numbers), PAIRS):
                pairs = (b" %s %s" % (key(n).encode(), noise(VALUE)) for n in numbers[first:first + PAIRS])
                line = b"SET" + b"".join(pairs)
                until(lambda: ask(line) == b"OK", "a write", PATIENCE, ignoring=())

    def fill(self, size: int) -> None:
        self.run.keys = size // VALUE
        in_order = (size - min(size, MOST_IN_BULK)) // VALUE
        self.leader.await_answer("GET counter")
        self.leader.order("lead")
        self.store(sorted(range(in_order), key=key))
        self.store(list(range(in_order, self.run.keys)))
        self.run.await_state(self.follower)

    def fault(self, name: str) -> None:
        seconds = self.run.seconds_after_fault(self.follower, self.kind)
        self.faults.setdefault(name, []).append((seconds, self.follower.replayed()))
        print(f"{self.name}, {name}: {seconds:.2f} s, {self.follower.replayed():,} entries", file=sys.stderr)

    def newest_snapshot(self) -> int:
        names = [name for name in os.listdir(self.follower.dir) if name.startswith("snapshot-")]
        return max((int(name.split("-")[1]) for name in names), default=0)

    def rest(self) -> None:
        """Gives the follower a new process, because one that has had a fault pauses before it restarts again."""
        until(lambda: not any(self.follower.dir.glob("unverified-*")), "verified files", PATIENCE)
        assert self.follower.node.end() == 0, self.follower.node.log.read_text()
        self.follower.start()
        self.run.await_state(self.follower)
        self.leader.order("lead")

    def lags(self) -> Iterator[int]:
        """Sends bursts of small writes, and yields after each how many of them the follower's snapshots lack."""
        self.leader.await_answer("SET counter 0")
        self.run.await_state(self.follower)
        self.follower.snapshot()
        index = self.newest_snapshot()
        with socket.create_connection(("127.0.0.1", self.leader.port), PATIENCE) as sock, sock.makefile("rb") as got:
            while True:
                sock.sendall(b"".join(b"SET small%07d %s\n" % (random.randrange(SMALL_KEYS), noise(SMALL_VALUE))
                                      for _ in range(BURST)))
                index += sum(got.readline() == b"OK\n" for _ in range(BURST))
                yield index - self.newest_snapshot()

    def survey(self) -> None:
        """Finds the longest lag, and says what the writes cost."""
        def cpu_seconds() -> float:
            return float(sum(server.node.cpu_seconds() for server in self.run.servers))
        began, spent, snapshots = time.monotonic(), cpu_seconds(), self.follower.snapshots()
        self.worst_lag = max(lag for _, lag in zip(range(SURVEY // BURST), self.lags()))
        print(f"{self.name}: {SURVEY / (time.monotonic() - began):,.0f} writes a second, "
              f"{1e6 * (cpu_seconds() - spent) / SURVEY:.1f} µs of CPU for each, "
              f"{self.follower.snapshots() - snapshots} snapshots, which lack up to {self.worst_lag:,} entries",
              file=sys.stderr)

    def await_worst_moment(self) -> None:
        """The longest lag may not recur, so each snapshot lowers the aim a little."""
        aim, before = 0.95 * self.worst_lag, 0
        for lag in self.lags():
            if lag >= aim:
                return
            aim *= 0.97 if lag < before else 1
            before = lag


def faults(programs: list[Path], parent: Path, size: int, voters: int, times: int, kind: str) -> None:
    with contextlib.ExitStack() as stack:
        trials = []
        for program in programs:
            run = stack.enter_context(running(program, parent, voters, samples_disk=False))
            trial = Trial(run, str(program.parents[1]), kind)
            trials.append(trial)
            trial.fill(size)
            trial.fault("after the bulk load")
            trial.rest()
            trial.run.settle()
            trial.survey()
            trial.run.settle()
        for _ in range(times):
            for trial in trials:
                trial.await_worst_moment()
                trial.fault("at the worst moment")
                trial.fault("again at once")
                trial.rest()
    print(f"| a fault at {size // MB} MB | " + " | ".join(trial.name for trial in trials) + " |")
    print("|---" * (len(trials) + 1) + "|")
    for name in trials[0].faults:
        medians = [statistics.median_low(trial.faults[name]) for trial in trials]
        cells = [f"{seconds:.2f} s, {entries:,} entries" for seconds, entries in medians]
        cells[0] += f": {medians[0][0] / medians[1][0]:.2f} times" if len(trials) > 1 else ""
        print(f"| {name} | " + " | ".join(cells) + " |")
