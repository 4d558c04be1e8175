# SPDX-License-Identifier: Apache-2.0
"""Measures examples/rocksdb and table.c beside etcd, each with its own defaults and the same keys.

Invariant: the same loop sends the loads of all systems. All clusters stay up, and only one gets requests at a time."""
import collections
import contextlib
import json
import os
import random
import shutil
import socket
import statistics
import subprocess
import threading
import time
from argparse import Namespace
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import etcd
import lines
import loads
import pauses
import report
import sections
import systems
from loads import Failure, Figures, Load

KEY_BYTES, VALUE_BYTES = 16, 200
KILL, HANG = "until writes resume after SIGKILL of the leader, ms", "until writes resume after SIGSTOP of it, ms"
BACK = "until the killed node answers a read, ms"
WRITES, READS = Load("", 64, 1, VALUE_BYTES), Load("", 64, 1, VALUE_BYTES, "get")
BESIDE_SCANS = Load("beside scans", 64, 1, VALUE_BYTES)
PIPELINED = Load("", 50, 16, VALUE_BYTES)
# On the example and etcd these loads last so many times --seconds, to include compactions and snapshots.
SUSTAINED = {WRITES: 15, PIPELINED: 7}
# Each of these rows has its load, and the figure that it shows.
LOADS = {"writes a second, 64 clients with one in flight each": (WRITES, "writes_per_s"),
         "p99 of those writes, ms": (WRITES, "p99_ms"),
         "the slowest of those writes, ms": (WRITES, "max_ms"),
         "p99 of those writes beside a client that scans all keys, ms": (BESIDE_SCANS, "p99_ms"),
         "writes a second, 50 clients with 16 in flight each": (PIPELINED, "writes_per_s"),
         "median latency of a lone write, ms": (Load("", 1, 1, VALUE_BYTES), "p50_ms"),
         "linearizable reads a second, 64 clients": (READS, "writes_per_s")}
# A kill comes after about this share of the writes between two flushes of the example.
FULL = 0.95
# Each row has the rounds of each system.
Runs = dict[str, dict[str, list[Figures]]]


class RespClient:
    """This does for table.c what etcd.Client does for etcd."""

    def __init__(self, s: socket.socket) -> None:
        self.socket, self.unread = s, 0
        self.sent_at: collections.deque[float] = collections.deque()

    def put(self, keys: list[int], size: int) -> None:
        self.sent_at.extend([time.monotonic()] * len(keys))
        self.socket.sendall(loads.sets(keys, size))

    def answers(self) -> Iterator[float]:
        whole, self.unread = divmod(self.unread + loads.receive_oks(self.socket), len(loads.OK))
        for _ in range(whole):
            yield time.monotonic() - self.sent_at.popleft()


class Table(pauses.Table):
    name = "a hash table on raftguard"
    resumes_ms = staticmethod(loads.failover_ms)

    def fill(self, keys: int) -> None:
        self.command_all([f"FILL {first} {min(pauses.KEYS_A_FILL, keys - first)} {VALUE_BYTES}"
                          for first in range(0, keys, pauses.KEYS_A_FILL)])

    def send(self, load: Load, keys: int, n: int) -> Figures:
        return etcd.drive(RespClient, self.port, load, random.choices(range(keys), k=n))


class Example(lines.Rocksdb):
    name, client = "RocksDB on raftguard", lines.Client
    resumes_ms = staticmethod(lines.failover_ms)

    def fill(self, keys: int) -> None:
        self.fill_with(keys, VALUE_BYTES)

    def send(self, load: Load, keys: int, n: int) -> Figures:
        return etcd.drive(lines.Client, self.port, load, random.choices(range(keys), k=n))

    def fill_memtable(self, keys: int) -> None:
        """Writes until just before a flush. Snapshots flush long before the memtable is full, and at no fixed count.
        So each flush lowers the aim, until one of the longest runs of writes reaches it."""
        leader = self.ports.index(self.port)
        first = last = self.newest_table(leader)
        aim, written = float(lines.WRITES_A_FLUSH), 0
        while last == first or written < aim:
            self.send(PIPELINED, keys, 1000)
            written += 1000
            if (now := self.newest_table(leader)) != last:
                last, written, aim = now, 0, aim * FULL


class Alone(lines.Alone, Example):
    name = "RocksDB alone"


class Etcd(systems.Etcd):
    name, client = "etcd", etcd.Client
    resumes_ms = staticmethod(etcd.failover_ms)

    def fill(self, keys: int) -> None:
        self.revision = 1 + etcd.fill(self.port, keys, VALUE_BYTES)

    def send(self, load: Load, keys: int, n: int) -> Figures:
        self.revision += n if load.command == "set" else 0
        return etcd.drive(etcd.Client, self.port, load, random.choices(range(keys), k=n))

    def serves(self, port: int) -> bool:
        """A call that fails has no answer."""
        with loads.connect(port) as s:
            client = etcd.Client(s)
            client.get([0])
            s.settimeout(1)
            while not list(client.answers()):
                pass
        return True

    def settle(self) -> None:
        """Waits until all have the same leader and revision. A failover has added an unknown number of revisions."""
        def agree() -> bool:
            views = {(s.get("leader"), s["header"]["revision"]) for s in self.states()}
            leader, revision = views.pop()
            return not views and bool(leader) and revision > self.revision
        self.wait_for("equal replicas", agree)
        self.find_leader()


System = Table | Example | Etcd


def etcd_version() -> str:
    if missing := [program for program in ("etcd", "etcdctl") if not shutil.which(program)]:
        raise Failure(f"PATH has no {' and no '.join(missing)}: Debian's packages are etcd-server and etcd-client")
    said = subprocess.run(["etcd", "--version"], capture_output=True, text=True).stdout
    if not said.startswith("etcd Version: "):
        raise Failure("`etcd --version` names no version")
    return said.split()[2]


def beside_scans(cluster: Example | Etcd, keys: int, seconds: float) -> Figures:
    """Measures the writes while one more client scans without a pause."""
    def scan() -> float:
        with loads.connect(cluster.port) as s:
            client = cluster.client(s)
            taken: list[float] = []
            while not done.is_set():
                client.scan()
                while client.sent_at:
                    taken.extend(client.answers())
            return 1000 * statistics.median(taken or [0])

    done, leader = threading.Event(), cluster.port
    with ThreadPoolExecutor(1) as pool:
        scans = pool.submit(scan)
        try:
            figures = cluster.measure(WRITES, keys, seconds)
        finally:
            done.set()
    cluster.find_leader()
    return {**figures, "scan_ms": scans.result(), "lost_lead": cluster.port != leader}


def measure_loads(cluster: System, keys: int, seconds: float, runs: Runs) -> None:
    found: dict[Load, Figures] = {}
    for row, (load, _) in LOADS.items():
        if load in SUSTAINED:
            continue
        cluster.find_leader()
        if load == BESIDE_SCANS and not isinstance(cluster, Table):
            found[load] = beside_scans(cluster, keys, seconds)
        elif load not in found and not (isinstance(cluster, Table) and load in (READS, BESIDE_SCANS)):
            found[load] = cluster.measure(load, keys, seconds)
        cluster.verify(keys)
        if load in found:
            runs[row].setdefault(cluster.name, []).append(found[load])


def measure_sustained(cluster: System, keys: int, seconds: float, runs: Runs) -> None:
    for load, times in SUSTAINED.items():
        cluster.find_leader()
        found = cluster.measure(load, keys, seconds * (1 if isinstance(cluster, (Table, Alone)) else times))
        if isinstance(cluster, Etcd):
            cluster.settle()
        else:
            cluster.verify(keys)
        for row in (row for row in LOADS if LOADS[row][0] == load):
            runs[row].setdefault(cluster.name, []).append(found)


def measure_faults(cluster: System, runs: Runs) -> None:
    """Kills the idle leader, and stops the next. Each returns, and catches up."""
    def note(row: str, ms: float) -> None:
        runs[row].setdefault(cluster.name, []).append({"pause_ms": ms})

    cluster.find_leader()
    port = cluster.port
    note(KILL, cluster.kill_leader(cluster.resumes_ms))
    start = time.monotonic()
    cluster.spawn(cluster.ports.index(port))
    if not isinstance(cluster, Table):
        cluster.wait_for("the killed node", lambda: cluster.serves(port))
        note(BACK, 1000 * (time.monotonic() - start))
    cluster.settle()
    with contextlib.ExitStack() as held:
        victim = cluster.nodes[cluster.ports.index(cluster.port)]
        note(HANG, cluster.resumes_ms(lambda: held.enter_context(victim.frozen()),
                                      [port for port in cluster.ports if port != cluster.port]))
    cluster.settle()


def measure(args: Namespace, keys: int) -> Runs:
    """The sustained loads come last, because the revisions that they add would slow etcd's restarts."""
    runs: Runs = {row: {} for row in (KILL, HANG, BACK, *LOADS)}
    site = systems.Site([args.out] * 3)
    with contextlib.ExitStack() as held:
        clusters: list[System] = [Table(args, keys), Etcd(site)]
        if (args.tools / "rguard-bench-disk").exists() and (args.tools / "example-rocksdb").exists():
            clusters += [Example(site, args.tools / "example-rocksdb"), Alone(site, args.tools / "rguard-bench-disk")]
        for cluster in clusters:
            report.say(f"filling {cluster.name}")
            held.enter_context(cluster).start()
            cluster.fill(keys)
            cluster.verify(keys)
        for cluster in sections.in_turns(args, clusters, lambda c: f"loads of {c.name}"):
            measure_loads(cluster, keys, args.seconds, runs)
        for cluster in sections.in_turns(args, clusters[:3], lambda c: f"faults of {c.name}"):
            if isinstance(cluster, Example) and keys > lines.WRITES_A_FLUSH:
                cluster.find_leader()
                cluster.fill_memtable(keys)
            measure_faults(cluster, runs)
        for cluster in sections.in_turns(args, clusters, lambda c: f"sustained loads of {c.name}"):
            measure_sustained(cluster, keys, args.seconds, runs)
    return runs


def text_of(runs: Runs, version: str, keys: int) -> str:
    def cell(values: list[float]) -> str:
        spread = f" ({report.number(min(values))} to {report.number(max(values))})" if len(values) > 1 else ""
        return report.number(statistics.median(values)) + spread if values else ""

    names = Example.name, Etcd.name, Alone.name, Table.name
    table = [["figure", Example.name, f"etcd {version}", "the advantage", *names[2:]]]
    for row, by_system in runs.items():
        figure = LOADS[row][1] if row in LOADS else "pause_ms"
        ours, theirs, *others = ([run[figure] for run in by_system.get(name, [])] for name in names)
        ratios = [a / b if figure == "writes_per_s" else b / a for a, b in zip(ours, theirs)]
        table.append([row, *map(cell, (ours, theirs, ratios, *others))])
    longest = [[max(run["pause_ms"] for run in runs[KILL][name])] if name in runs[KILL] else [] for name in names]
    longest.insert(2, [b / a for a, b in zip(longest[0], longest[1])])
    table.insert(2, ["the longest of those pauses, ms", *map(cell, longest)])
    return (f"{report.markdown(table)}\nEach system has {keys:,} keys with values of {VALUE_BYTES} bytes: "
            f"{keys * (KEY_BYTES + VALUE_BYTES) / 1e6:.0f} MB. All but RocksDB alone have three nodes.\n"
            "Figures are medians of the rounds, with the lowest and the highest in brackets.\n"
            "The advantage is the ratio of the first two columns in each round; below 1, etcd is ahead.\n")


def main(args: Namespace, machine: dict[str, Any]) -> None:
    for name in [name for name in os.environ if name.startswith(("ETCD_", "ETCDCTL_"))]:
        del os.environ[name]  # Such a variable would change etcd's defaults.
    version, keys = etcd_version(), args.size // (KEY_BYTES + VALUE_BYTES)
    runs = measure(args, keys)
    text = text_of(runs, version, keys)
    found = {"machine": machine, "etcd": version, "keys": keys, "rows": runs}
    (args.out / "etcd.json").write_text(json.dumps(found, indent=1))
    (args.out / "etcd.txt").write_text(text)
    print(text, end="")
