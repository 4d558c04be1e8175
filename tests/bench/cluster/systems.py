# SPDX-License-Identifier: Apache-2.0
"""The servers that are measured: three nodes of rguard-kv, of floor.c or of etcd, or one Redis."""
import contextlib
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import etcd
import loads
from cluster import Cluster, Node, free_port, until
from loads import HOST, Failure, Figures, Load

PATIENCE = 60  # seconds


class Site(NamedTuple):
    """Says on which disk each node keeps its files, where it listens for its peers, and where those send to."""
    disks: list[Path]
    bind: str = HOST
    address: str = HOST


class Measured(Cluster):  # type: ignore[misc]
    """Nodes are numbered from 0. `port` is the leader's client port. Their files end with the `with` block."""

    def __init__(self, site: Site, n: int = 3) -> None:
        self.site, self.held = site, contextlib.ExitStack()
        self.folders = [Path(self.held.enter_context(tempfile.TemporaryDirectory(dir=disk))) for disk in site.disks[:n]]
        self.dirs = [folder / "data" for folder in self.folders]
        self.ports, self.peer_ports = ([free_port() for _ in range(n)] for _ in range(2))
        super().__init__(Node(i, folder / "log") for i, folder in enumerate(self.folders))

    def __exit__(self, *exception: object) -> None:
        with self.held:
            self.kill()

    def spawn(self, i: int) -> None:
        self.nodes[i].spawn(self.command(i), stdout=subprocess.DEVNULL)

    def start(self) -> None:
        for i in range(len(self.nodes)):
            self.spawn(i)
        self.find_leader()

    def find_leader(self) -> None:
        self.port: int = self.wait_for("a leader", self.leader)

    def wait_for(self, what: str, look: Callable[[], Any], patience: float = PATIENCE, pause: float = 0.02) -> Any:
        def look_at_running_nodes() -> Any:
            for node in self.nodes:
                if not node.runs():
                    raise Failure(f"a node has ended: {node.log.read_text()[-500:].strip()}")
            return look()
        return until(look_at_running_nodes, what, patience, (OSError, subprocess.CalledProcessError), pause=pause)

    def fill(self, keys: int) -> None:
        loads.fill(self.port, keys)

    def send(self, load: Load, keys: int, n: int) -> Figures:
        return loads.redis_benchmark(self.port, load, keys, n)

    def measure(self, load: Load, keys: int, seconds: float) -> Figures:
        """Short trials warm the servers up, and tell how many commands fill the time."""
        n = least = max(20, 2 * load.clients * load.pipeline)
        while (rate := self.send(load, keys, n)["writes_per_s"]) > n / (seconds / 20):
            n *= 4
        n = max(least, int(rate * seconds))
        return self.with_costs(n, lambda: self.send(load, keys, n))

    def with_costs(self, n: float, client: Callable[[], Figures]) -> Figures:
        """Adds the servers' CPU time for each of n commands, the largest one's memory, and the client's CPU share."""
        def clocks() -> list[float]:
            return [sum(node.cpu_seconds() for node in self.nodes), sum(os.times()[:4]), time.monotonic()]
        before, figures = clocks(), client()
        servers, ours, wall = (now - then for now, then in zip(clocks(), before))
        return {**figures, "cpu_us_per_write": 1e6 * servers / n, "client_cores": ours / wall,
                "peak_mib": max(node.kib("VmHWM") for node in self.nodes) / 1024}

    def kill_leader(self, timed: Callable[[Callable[[], object], list[int]], float]) -> float:
        leader = self.nodes[self.ports.index(self.port)].process
        ms = timed(leader.kill, [port for port in self.ports if port != self.port])
        leader.wait()
        return ms


class Kv(Measured):
    def __init__(self, site: Site, program: object, options: list[Any]) -> None:
        super().__init__(site)
        self.program, self.options = str(program), options

    def use_key(self) -> None:
        subprocess.run([self.program, "keygen", self.folders[0] / "key"], stdout=subprocess.DEVNULL)
        self.options = [*self.options, "--key-file", self.folders[0] / "key"]

    def command(self, i: int) -> list[object]:
        peers = ",".join(f"{k + 1}={self.site.address}:{port}" for k, port in enumerate(self.peer_ports))
        bind = ["--bind", f"{self.site.bind}:{self.peer_ports[i]}"] if self.site.bind != self.site.address else []
        return [self.program, "--id", i + 1, "--listen", f"{HOST}:{self.ports[i]}",
                "--peers", peers, "--dir", self.dirs[i], *bind, *self.options]

    def infos(self) -> list[dict[str, str]]:
        return [loads.info(port) for port in self.ports]

    def leader(self) -> int:
        return next((port for port, i in zip(self.ports, self.infos()) if i["role"] == "leader"), 0)

    def send(self, load: Load, keys: int, n: int) -> Figures:
        before = int(loads.info(self.port)["writes_acknowledged"])
        figures = super().send(load, keys, n)
        if load.command == "set" and int(loads.info(self.port)["writes_acknowledged"]) - before < n:
            raise Failure("fewer writes were acknowledged than counted")
        return figures

    def level(self) -> None:
        self.wait_for("equal replicas", lambda: len({(i["applied_index"], i["digest"]) for i in self.infos()}) == 1)

    def verify(self, keys: int) -> None:
        """A figure counts only if every replica has all that was written, and none was healed."""
        self.level()
        for i in self.infos():
            if int(i["keys"]) != keys or i.get("violations", "0") != "0":
                raise Failure(f"{i['keys']} of {keys} keys, {i.get('violations', 0)} violations")

    def failover_ms(self, keys: int) -> float:
        """Returns the median of three kills. After each, the victim starts again and catches up."""
        times = []
        for _ in range(3):
            times.append(self.kill_leader(loads.failover_ms))
            self.spawn(self.ports.index(self.port))
            self.wait_for("the victim's return", lambda: all(
                i["peers_connected"] == "2" and i["standing"] == "member" for i in self.infos()))
            self.find_leader()
            self.fill(1)
            self.verify(keys)
        return statistics.median(times)


class Redis(Measured):
    """One server that syncs each write before it answers, and replicates nothing."""

    def __init__(self, site: Site) -> None:
        super().__init__(site, 1)

    def command(self, i: int) -> list[object]:
        return ["redis-server", "--bind", HOST, "--port", self.ports[i], "--dir", self.folders[i], "--save", "",
                "--appendonly", "yes", "--appendfsync", "always", "--logfile", "log"]

    def leader(self) -> int:
        return int(self.ports[0]) if loads.info(self.ports[0]).get("loading") == "0" else 0

    def verify(self, keys: int) -> None:
        """It also waits for the child that rewrites the append-only file, which must not outlive the server."""
        self.wait_for("the rewrite", lambda: loads.info(self.port)["aof_rewrite_in_progress"] == "0")
        info = loads.info(self.port)
        if not info["db0"].startswith(f"keys={keys},") or info["aof_enabled"] != "1":
            raise Failure(f"Redis has {info['db0']} and aof_enabled:{info['aof_enabled']}")


class Floor(Measured):
    """Three nodes that only forward and sync. They take nothing but SET, and keep no keys."""

    def __init__(self, site: Site, program: Path) -> None:
        super().__init__(site)
        self.program = program

    def command(self, i: int) -> list[object]:
        return [self.program, self.dirs[i], *(self.ports if i == 0 else [self.ports[i]])]

    def leader(self) -> int:
        loads.connect(self.ports[0]).close()
        return int(self.ports[0])

    def fill(self, keys: int) -> None:
        super().fill(1)

    def verify(self, keys: int) -> None:
        self.find_leader()  # This fails if a node has ended.


class Etcd(Measured):
    def command(self, i: int) -> list[object]:
        peers = [f"http://{self.site.address}:{port}" for port in self.peer_ports]
        client = f"http://{HOST}:{self.ports[i]}"
        return ["etcd", "--name", i, "--data-dir", self.dirs[i],
                "--listen-client-urls", client, "--advertise-client-urls", client,
                "--listen-peer-urls", f"http://{self.site.bind}:{self.peer_ports[i]}",
                "--initial-advertise-peer-urls", peers[i],
                "--initial-cluster", ",".join(f"{k}={url}" for k, url in enumerate(peers))]

    def states(self) -> list[dict[str, Any]]:
        endpoints = ",".join(f"{HOST}:{port}" for port in self.ports)
        for port in self.ports:
            loads.connect(port).close()  # etcdctl would wait a second before it tried a closed port again.
        said = subprocess.run(["etcdctl", "--endpoints", endpoints, "endpoint", "status", "-w", "json"],
                              capture_output=True, check=True).stdout
        return [node["Status"] for node in json.loads(said)]

    def leader(self) -> int:
        return next((port for port, s in zip(self.ports, self.states())
                     if s.get("leader") == s["header"]["member_id"]), 0)

    def fill(self, keys: int) -> None:
        self.revision = 1
        self.send(loads.PIPELINED, keys, keys)

    def send(self, load: Load, keys: int, n: int) -> Figures:
        self.revision += n
        return etcd.puts(self.port, load, keys, n)

    def verify(self, keys: int) -> None:
        self.wait_for("a revision for each write",
                      lambda: all(s["header"]["revision"] == self.revision for s in self.states()))

    def failover_ms(self, keys: int) -> float:
        """There is one kill, because each takes more than a second. The victim stays down."""
        return self.kill_leader(etcd.failover_ms)
