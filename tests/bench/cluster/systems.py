# SPDX-License-Identifier: Apache-2.0
"""Three nodes on loopback, of rguard-kv or of etcd, and what the kernel says they have used."""
import json
import subprocess
from pathlib import Path

import loads
from cluster import Cluster, Node, free_port, until
from loads import HOST, Failure

PATIENCE = 60  # seconds


class Measured(Cluster):
    """Nodes are numbered from 0. `port` is the leader's client port."""

    def __init__(self, folder):
        self.folder = Path(folder)
        self.ports, self.peer_ports = ([free_port() for _ in range(3)] for _ in range(2))
        super().__init__(Node(i, self.folder / f"{i}.log") for i in range(3))

    def spawn(self, i):
        self.nodes[i].spawn(self.command(i), stdout=subprocess.DEVNULL)

    def start(self):
        for i in range(3):
            self.spawn(i)
        self.port = self.wait_for("a leader", self.leader)

    def wait_for(self, what, look, patience=PATIENCE):
        def look_at_running_nodes():
            for node in self.nodes:
                if not node.runs():
                    raise Failure(f"a node has ended: {node.log.read_text()[-500:].strip()}")
            return look()
        return until(look_at_running_nodes, what, patience, (OSError, subprocess.CalledProcessError), pause=0.02)

    def cpu_seconds(self):
        return sum(node.cpu_seconds() for node in self.nodes)

    def peak_mib(self):
        """The most that one node has had resident since its start."""
        return max(node.kib("VmHWM") for node in self.nodes) / 1024


class Kv(Measured):
    def __init__(self, folder, program, options):
        super().__init__(folder)
        self.program, self.options = program, options

    def use_key(self):
        subprocess.run([self.program, "keygen", self.folder / "key"], stdout=subprocess.DEVNULL)
        self.options = [*self.options, "--key-file", self.folder / "key"]

    def command(self, i):
        peers = ",".join(f"{k + 1}={HOST}:{port}" for k, port in enumerate(self.peer_ports))
        return [self.program, "--id", str(i + 1), "--listen", f"{HOST}:{self.ports[i]}",
                "--peers", peers, "--dir", self.folder / str(i), *self.options]

    def infos(self):
        return [loads.info(port) for port in self.ports]

    def leader(self):
        return next((port for port, i in zip(self.ports, self.infos()) if i["role"] == "leader"), 0)

    def fill(self, keys):
        loads.fill(self.port, keys)

    def write(self, load, keys, n):
        before = int(loads.info(self.port)["writes_acknowledged"])
        result = loads.redis_benchmark(self.port, load, keys, n)
        if int(loads.info(self.port)["writes_acknowledged"]) - before < n:
            raise Failure("fewer writes were acknowledged than counted")
        return result

    def verify(self, keys):
        """A figure counts only if every replica has all that was written, and none was healed."""
        self.wait_for("equal replicas",
                      lambda: len({(i["applied_index"], i["digest"]) for i in self.infos()}) == 1)
        for i in self.infos():
            if int(i["keys"]) != keys or i.get("violations", "0") != "0":
                raise Failure(f"{i['keys']} of {keys} keys, {i.get('violations', 0)} violations")


class Etcd(Measured):
    def command(self, i):
        peers = [f"http://{HOST}:{port}" for port in self.peer_ports]
        client = f"http://{HOST}:{self.ports[i]}"
        return ["etcd", "--name", str(i), "--data-dir", self.folder / str(i),
                "--listen-client-urls", client, "--advertise-client-urls", client,
                "--listen-peer-urls", peers[i], "--initial-advertise-peer-urls", peers[i],
                "--initial-cluster", ",".join(f"{k}={url}" for k, url in enumerate(peers))]

    def states(self):
        endpoints = ",".join(f"{HOST}:{port}" for port in self.ports)
        said = subprocess.run(["etcdctl", "--endpoints", endpoints, "endpoint", "status", "-w", "json"],
                              capture_output=True, check=True).stdout
        return [node["Status"] for node in json.loads(said)]

    def leader(self):
        return next((port for port, s in zip(self.ports, self.states())
                     if s.get("leader") == s["header"]["member_id"]), 0)

    def fill(self, keys):
        self.revision = 1
        self.write(loads.PIPELINED, keys, keys)

    def write(self, load, keys, n):
        self.revision += n
        return loads.etcd_puts(self.port, load, keys, n)

    def verify(self, keys):
        self.wait_for("a revision for each write",
                      lambda: all(s["header"]["revision"] == self.revision for s in self.states()))
