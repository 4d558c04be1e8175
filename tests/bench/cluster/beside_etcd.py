# SPDX-License-Identifier: Apache-2.0
"""Measures table.c beside etcd, each with its own defaults and the same keys and values.

Invariant: the same loop sends the loads of both systems. Both clusters stay up, and only one gets writes at a time."""
import collections
import contextlib
import json
import os
import random
import shutil
import socket
import statistics
import subprocess
import time
from argparse import Namespace
from collections.abc import Iterator
from typing import Any

import etcd
import loads
import pauses
import report
import sections
import systems
from loads import Failure, Figures, Load

KEY_BYTES, VALUE_BYTES = 16, 200
KILL, HANG = "until writes resume after SIGKILL of the leader, ms", "until writes resume after SIGSTOP of it, ms"
# Each of these rows has its load, and the figure that it shows.
LOADS = {"writes a second, 64 clients with one in flight each": (Load("", 64, 1, VALUE_BYTES), "writes_per_s"),
         "writes a second, 50 clients with 16 in flight each": (Load("", 50, 16, VALUE_BYTES), "writes_per_s"),
         "median latency of a lone write, ms": (Load("", 1, 1, VALUE_BYTES), "p50_ms")}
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
    name = "raftguard"
    resumes_ms = staticmethod(loads.failover_ms)

    def fill(self, keys: int) -> None:
        self.command_all([f"FILL {first} {min(pauses.KEYS_A_FILL, keys - first)} {VALUE_BYTES}"
                          for first in range(0, keys, pauses.KEYS_A_FILL)])

    def send(self, load: Load, keys: int, n: int) -> Figures:
        return etcd.drive(RespClient, self.port, load, random.choices(range(keys), k=n))


class Etcd(systems.Etcd):
    name = "etcd"
    resumes_ms = staticmethod(etcd.failover_ms)

    def fill(self, keys: int) -> None:
        self.revision = 1 + etcd.fill(self.port, keys, VALUE_BYTES)

    def send(self, load: Load, keys: int, n: int) -> Figures:
        self.revision += n
        return etcd.drive(etcd.Client, self.port, load, random.choices(range(keys), k=n))

    def settle(self) -> None:
        """Waits until all have the same leader and revision. A failover has added an unknown number of revisions."""
        def agree() -> bool:
            views = {(s.get("leader"), s["header"]["revision"]) for s in self.states()}
            leader, revision = views.pop()
            return not views and bool(leader) and revision > self.revision
        self.wait_for("equal replicas", agree)
        self.find_leader()


def etcd_version() -> str:
    if missing := [program for program in ("etcd", "etcdctl") if not shutil.which(program)]:
        raise Failure(f"PATH has no {' and no '.join(missing)}: Debian's packages are etcd-server and etcd-client")
    said = subprocess.run(["etcd", "--version"], capture_output=True, text=True).stdout
    if not said.startswith("etcd Version: "):
        raise Failure("`etcd --version` names no version")
    return said.split()[2]


def pause_ms(cluster: Table | Etcd, row: str) -> float:
    """Kills or stops the idle leader. Afterwards it returns, and catches up."""
    victim = cluster.ports.index(cluster.port)
    if row == KILL:
        ms = cluster.kill_leader(cluster.resumes_ms)
        cluster.spawn(victim)
    else:
        with contextlib.ExitStack() as held:
            ms = cluster.resumes_ms(lambda: held.enter_context(cluster.nodes[victim].frozen()),
                                    [port for port in cluster.ports if port != cluster.port])
    cluster.settle()
    return ms


def measure(args: Namespace, keys: int) -> Runs:
    """The faults come last, because the number of etcd's revisions is known only until then."""
    runs: Runs = {row: {Table.name: [], Etcd.name: []} for row in (KILL, HANG, *LOADS)}
    with Table(args, keys) as ours, Etcd(systems.Site([args.out] * 3)) as theirs:
        clusters: list[Table | Etcd] = [ours, theirs]
        for cluster in clusters:
            report.say(f"filling {cluster.name}")
            cluster.start()
            cluster.fill(keys)
            cluster.verify(keys)
        for cluster in sections.in_turns(args, clusters, lambda c: f"loads of {c.name}"):
            for row, (load, _) in LOADS.items():
                cluster.find_leader()
                runs[row][cluster.name].append(cluster.measure(load, keys, args.seconds))
                cluster.verify(keys)
        for cluster in sections.in_turns(args, clusters, lambda c: f"faults of {c.name}"):
            for row in KILL, HANG:
                cluster.find_leader()
                runs[row][cluster.name].append({"pause_ms": pause_ms(cluster, row)})
    return runs


def text_of(runs: Runs, version: str, keys: int) -> str:
    def cell(values: list[float]) -> str:
        spread = f" ({report.number(min(values))} to {report.number(max(values))})" if len(values) > 1 else ""
        return report.number(statistics.median(values)) + spread

    lines = [["figure", "the hash table on raftguard", f"etcd {version}", "raftguard's advantage"]]
    for row, by_system in runs.items():
        figure = LOADS[row][1] if row in LOADS else "pause_ms"
        ours, theirs = ([run[figure] for run in by_system[name]] for name in (Table.name, Etcd.name))
        ratio = statistics.median(ours) / statistics.median(theirs)
        lines.append([row, cell(ours), cell(theirs), report.number(ratio if figure == "writes_per_s" else 1 / ratio)])
    return (f"{report.markdown(lines)}\nEach system has three nodes, and {keys:,} keys with values of {VALUE_BYTES} "
            f"bytes: {keys * (KEY_BYTES + VALUE_BYTES) / 1e6:.0f} MB.\nFigures are medians of the rounds, with the "
            "lowest and the highest in brackets.\nThe advantage is the ratio of the medians; below 1, etcd is ahead.\n")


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
