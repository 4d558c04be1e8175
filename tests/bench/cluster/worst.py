# SPDX-License-Identifier: Apache-2.0
"""How long a member takes to catch up after a kill at the worst moment of a cycle of snapshots, and at the best.

Invariant: nothing here knows when a snapshot is due. A failpoint kills the member when it has begun one by itself, and
has stored none of it."""
import contextlib
import itertools
import random
import statistics
import subprocess
import threading
import time
from argparse import Namespace
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

import loads
import pauses
import report
import sqlite
import systems
from loads import HOST, Failure

SHARE = 0.2  # The load is this share of what the cluster can carry.
LEAST_WRITES = 100  # That capacity is measured on at least so many writes of each client, so no single stall sets it.
GOAL_TIMES, GOAL_MORE = 2, 3  # The worst restart may take so many times the best, and so many seconds more.
SQLITE_SHARE = 100 / 267  # SQLite's state is this share of the table's size.
LEVEL = 0.1  # A member has caught up once it is no more than so many seconds behind.
POLL = 0.005  # seconds


class Way(NamedTuple):
    """Each client sends a batch of writes, and waits for all their answers."""
    name: str
    clients: int
    batch: int


WAYS = [Way("batches", 4, 500), Way("lone writes", 1, 1)]
Row = dict[str, Any]


class Members(systems.Kv):
    """Member 0 is the one that is killed."""
    name: str

    def __init__(self, args: Namespace, program: str, options: list[str], keys: int) -> None:
        self.tools, self.keys = args.tools.resolve(), keys
        super().__init__(systems.Site([args.out.resolve()] * 3), self.tools / program, [*options, *args.kv_options])

    def spawn(self, i: int) -> None:
        # The path of a socket must be short, so it is relative to the node's folder.
        self.nodes[i].spawn(self.command(i), {"RGUARD_FAILPOINTS_SOCK": "fp"}, stdout=subprocess.DEVNULL,
                            cwd=self.folders[i])

    def tool(self, name: str, *words: str) -> None:
        subprocess.run([self.tools / name, *words], cwd=self.folders[0], capture_output=True, check=True)

    def applied(self, i: int) -> int:
        return int(sqlite.info(self.ports[i])["applied_index"])

    def infos(self) -> list[dict[str, str]]:
        return [sqlite.info(port) for port in self.ports]

    def any_leader(self) -> int:
        """Returns the leader's port, or 0. Member 0 is asked last, since it may be down or busy."""
        for port in reversed(self.ports):
            with contextlib.suppress(OSError):
                if sqlite.info(port)["role"] == "leader":
                    return int(port)
        return 0

    def snapshot(self) -> None:
        def take() -> bool:
            self.tool("rguard-member", f"{HOST}:{self.peer_ports[0]}", "snapshot", "1")
            return True
        self.wait_for("a snapshot", take)

    def restart(self) -> tuple[float, int]:
        """Kills member 0 unless it has ended, and starts it. Returns the seconds until it has caught up with the
        others, and how many entries those had after its snapshot."""
        self.nodes[0].process.kill()
        self.nodes[0].process.wait()
        goal = max(self.applied(1), self.applied(2))
        entries = goal - int(max(self.dirs[0].glob("snapshot-*[0-9]")).name.split("-")[1])
        began = time.monotonic()
        self.spawn(0)
        reached = self.reach(goal)
        while True:
            goal, asked = max(self.applied(1), self.applied(2)), time.monotonic()
            if (again := self.reach(goal)) - asked < LEVEL:
                return reached - began, entries
            if (reached := again) - began > pauses.PATIENCE:
                raise Failure("the member does not catch up")

    def reach(self, index: int) -> float:
        """Returns the time at which member 0 has applied that entry."""
        self.wait_for("the member to catch up", lambda: self.applied(0) >= index, pauses.PATIENCE, POLL)
        return time.monotonic()

    def dies_at_next_snapshot(self, seconds: float) -> bool:
        self.tool("rguard-fp", "-s", "fp", "set", "raftlog/snapshot.put", "kill")
        try:
            code = self.nodes[0].process.wait(seconds)
        except subprocess.TimeoutExpired:
            return False
        if code != -9:
            raise Failure(f"a node has ended with {code}: {self.nodes[0].log.read_text()[-500:].strip()}")
        return True

    def command_all(self, requests: list[str]) -> None:
        """Each request may be repeated, as it is when the leader changes."""
        for request in requests:
            self.wait_for(request, lambda: pauses.ask(self.leader(), request)[:1] != b"-")


class Table(Members):
    name = "the table"

    def __init__(self, args: Namespace) -> None:
        super().__init__(args, "rguard-bench-table", [], args.size // pauses.KEY_BYTES)

    def fill(self, keys: int) -> None:
        self.command_all(pauses.fills(keys))


class Sqlite(Members):
    name = "SQLite"

    def __init__(self, args: Namespace) -> None:
        super().__init__(args, "example-sqlite", [], int(args.size * SQLITE_SHARE / sqlite.ROW_BYTES))

    def fill(self, keys: int) -> None:
        self.command_all(sqlite.fills(keys))


class Writers:
    """The clients of one way of writing. They follow the leader, and make up for the time that they have lost."""

    def __init__(self, members: Members, way: Way, rate: float) -> None:
        self.members, self.way, self.rate = members, way, rate
        self.acknowledged, self.stop, self.began = [0] * way.clients, threading.Event(), time.monotonic()

    def achieved(self) -> float:
        return sum(self.acknowledged) / (time.monotonic() - self.began)

    def run(self, client: int) -> None:
        while not self.stop.is_set():
            with contextlib.suppress(OSError, Failure):
                if port := self.members.any_leader():
                    self.write(client, port)
            time.sleep(POLL)

    def write(self, client: int, port: int) -> None:
        keys = range(self.members.keys // pauses.HOT_SHARE, self.members.keys)
        with loads.connect(port) as s:
            while not self.stop.wait(self.began + self.acknowledged[client] * self.way.clients / self.rate
                                     - time.monotonic()):
                s.sendall(loads.sets(random.choices(keys, k=self.way.batch), pauses.SMALL))
                missing = self.way.batch * len(loads.OK)
                while missing > 0:
                    missing -= loads.receive_oks(s)
                self.acknowledged[client] += self.way.batch


@contextlib.contextmanager
def writing(members: Members, way: Way, rate: float = float("inf")) -> Iterator[Writers]:
    writers = Writers(members, way, rate)
    with ThreadPoolExecutor(way.clients) as pool:
        runs = [pool.submit(writers.run, client) for client in range(way.clients)]
        try:
            yield writers
        finally:
            writers.stop.set()
        for run in runs:
            run.result()


def measure_row(args: Namespace, members: Members, way: Way, end: float) -> Row:
    """If no snapshot has become due by the time `end`, the member is killed then."""
    report.say(f"measuring restarts of {members.name}, in {way.name}")
    with writing(members, way) as writers:
        time.sleep(args.seconds / 2)
        members.wait_for("enough writes", lambda: min(writers.acknowledged) >= LEAST_WRITES)
        capacity = writers.achieved()
    members.level()
    with writing(members, way, SHARE * capacity) as writers:
        fresh = []
        for _ in range(args.rounds):
            members.snapshot()
            fresh.append(members.restart()[0])
        members.snapshot()  # The first cycle after a start may be shorter than the others.
        began, size = time.monotonic(), max(members.dirs[0].glob("snapshot-*[0-9]")).stat().st_size
        is_whole = members.dies_at_next_snapshot(max(end - began, args.seconds))
        cycle = time.monotonic() - began
        worst, entries = members.restart()
        rate = writers.achieved()
    members.level()
    return {"engine": members.name, "snapshot_bytes": size, "way": way.name, "capacity_per_s": capacity,
            "writes_per_s": rate, "cycle_s": cycle, "is_whole_cycle": is_whole, "entries": entries, "fresh_s": fresh,
            "worst_s": worst, "goal_s": GOAL_TIMES * statistics.median(fresh) + GOAL_MORE}


def measure(args: Namespace) -> list[Row]:
    """Each row may take an equal share of the time that is left. Batches go first, since their cycle is short."""
    rows: list[Row] = []
    end, left = time.monotonic() + args.limit, itertools.count(2 * len(WAYS), -1)
    for engine in Sqlite, Table:
        with engine(args) as members:
            members.start()
            members.fill(members.keys)
            for way in WAYS:
                now = time.monotonic()
                rows.append(measure_row(args, members, way, now + (end - now) / next(left)))
    return rows


def text_of(rows: list[Row]) -> str:
    def cells(row: Row) -> list[str]:
        over = "" if row["is_whole_cycle"] else "over "
        verdict = "missed" if row["worst_s"] > row["goal_s"] else "met" if row["is_whole_cycle"] else "unknown"
        return [f"{row['engine']}, {row['snapshot_bytes'] / 1e6:.0f} MB, {row['way']}",
                f"{report.number(row['writes_per_s'])} of {report.number(row['capacity_per_s'])}",
                f"{over}{row['cycle_s']:.1f} s, {row['entries']:,} entries",
                f"{statistics.median(row['fresh_s']):.2f} s", f"{over}{row['worst_s']:.2f} s",
                f"{row['goal_s']:.2f} s: {verdict}"]

    table = report.markdown([["a member is killed: until it has caught up", "writes a second", "a cycle",
                              "with a fresh snapshot", "at the worst moment", "goal"], *map(cells, rows)])
    is_cut = not all(row["is_whole_cycle"] for row in rows)
    return table + "\nWhere a row says \"over\", no snapshot became due within its share of --limit.\n" * is_cut
