# SPDX-License-Identifier: Apache-2.0
"""Nodes of rguard-kv on machines, and clients who remember what they were promised.

Every node has a writer of its own who follows no redirection, so both sides of a partition are written to."""
import atexit
import contextlib
import itertools
import shutil
import signal
import socket
import ssl
import subprocess
import threading
import time

import resp
from cluster import BIN, PATIENCE, Cluster, Node, member_list, until, user_line
from network import run

SERIAL = itertools.count()


class Client(resp.Client, contextlib.AbstractContextManager):
    def __init__(self, host, tls):
        sock = socket.create_connection((host, 7201), PATIENCE)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        super().__init__(tls.wrap_socket(sock, server_hostname=host) if tls else sock)
        if tls:
            assert self("AUTH op secret") == "+OK"

    def __exit__(self, *_):
        self.close()

    def reply(self):
        if not (reply := super().reply()):
            raise ConnectionResetError
        return reply


class LoadedNode(Node):
    def __init__(self, cluster, id):
        super().__init__(id, cluster.network.folder / f"{id}.log")
        self.cluster, self.machine = cluster, cluster.network.machine(id)
        self.dir, self.port, self.acknowledged = self.machine.home / "data", 7101, []

    @property
    def host(self):
        return getattr(self.machine, self.cluster.by)

    @property
    def address(self):
        return f"{self.host}:{self.port}"

    def start(self, *where, **env):
        c = self.cluster
        words = [*self.machine.enter, BIN / "rguard-kv", "--id", self.id, "--dir", "data", "--listen",
                 f"{self.host}:7201", *(where or ["--peers", c.peers()]), *c.secure(self), *c.options]
        self.spawn(words, env)
        atexit.register(self.process.wait)
        atexit.register(self.process.kill)
        self.writer = threading.Thread(target=self.write, daemon=True)
        self.writer.start()

    def join(self, other, *options):
        self.start("--address", self.address, "--join", other.address, *options)

    def ended(self):
        code = self.process.wait(PATIENCE)
        self.writer.join()
        self.process = None
        return code

    def kill(self):
        self.process.kill()
        assert self.ended() == -signal.SIGKILL, f"node {self.id} had ended by itself"

    def client(self):
        return Client(self.host.strip("[]"), self.cluster.tls)

    def info(self, field):
        assert self.runs(), f"node {self.id} has ended"
        with contextlib.suppress(OSError), self.client() as client:
            return dict(line.partition(":")[::2] for line in client.all(["INFO"])[0].splitlines())[field]

    def write(self):
        while self.runs():
            with contextlib.suppress(OSError), self.client() as client:
                while self.runs():
                    self.write_some(client)
            time.sleep(0.02)

    def write_some(self, client):
        keys = [f"key{next(SERIAL)}" for _ in range(8 * self.cluster.writing)]
        replies = client.all(*(["SET", key, value_of(key)] for key in keys))
        self.acknowledged += [key for key, reply in zip(keys, replies) if reply == "+OK"]
        time.sleep(0.003 if "+OK" in replies else 0.03)


def value_of(key):
    return key * 20


def certify(name, *options):
    run("openssl", "req", "-x509", "-newkey", "ed25519", "-noenc", "-subj", f"/CN={name.name}",
        "-keyout", f"{name}.key", "-out", f"{name}.pem", *options)


class LoadedCluster(Cluster):
    """`by`: ipv4, ipv6 or name. `tls`: None, key or certificates."""

    def __init__(self, network, ids, by="ipv4", tls=None, election=300, snapshots=500):
        self.network, self.by, self.form = network, by, tls
        self.options = ["--election", election, "--heartbeat", election // 10, "--snapshot-threshold", snapshots]
        self.tls = tls and self.make_secrets(network.folder)
        super().__init__(LoadedNode(self, id) for id in ids)
        self.everybody = list(self.nodes)
        self.writing = True

    @staticmethod
    def make_secrets(folder):
        (folder / "users").write_text(user_line("op", "operate"))
        (folder / "password").write_text("secret\n")
        run(BIN / "rguard-kv", "keygen", folder / "key")
        certify(folder / "ca", "-addext", "keyUsage=keyCertSign")
        return ssl.create_default_context(cafile=folder / "ca.pem")

    def secure(self, node):
        """Puts the node's secrets on its machine, and returns their options."""
        if not self.tls:
            return []
        folder, m = self.network.folder, node.machine
        for name in "key", "users", "ca.pem":
            shutil.copy(folder / name, m.home)
        names = f"DNS:{m.name},IP:{m.ipv4},IP:{m.ipv6[1:-1]},DNS:raftguard-{node.id}.test"
        certify(m.home / "node", "-CA", folder / "ca.pem", "-CAkey", folder / "ca.key",
                "-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName={names}")
        peers = "--key-file key" if self.form == "key" else "--cert node.pem --cert-key node.key --ca ca.pem"
        return f"{peers} --client-cert node.pem --client-key node.key --users users".split()

    def peers(self):
        return member_list(self.nodes)

    def start(self):
        for node in self.nodes:
            node.start()
        self.goes_on()
        until(lambda: all(node.info("standing") == "member" and int(node.info("cluster"), 16)
                          for node in self.nodes), "all to be members")
        return self

    def newcomer(self, id):
        node = LoadedNode(self, id)
        self.nodes.append(node)
        self.everybody.append(node)
        return node

    def member(self, *words):
        """The operator's command, repeated if an election has come between."""
        folder = self.network.folder
        login = ["--tls-ca", folder / "ca.pem", "--user", "op", "--password-file", folder / "password"]
        at = ",".join(f"{node.host}:7201" for node in self.started())
        command = [*map(str, [BIN / "rguard-kv", "member", "--at", at, *(login if self.tls else []), *words])]
        for _ in range(5):
            done = subprocess.run(command, capture_output=True, text=True)
            if done.returncode == 0 or "already" in done.stderr:
                return done.stdout
            print(done.stderr, end="")
            self.goes_on()
        raise AssertionError(f"member {words}: exit {done.returncode}")

    def goes_on(self, among=None, writes=24):
        """Waits until one of these has acknowledged so many more writes, and returns it: the leader."""
        goals = {node: len(node.acknowledged) + writes for node in among or self.started()}
        return until(lambda: next((n for n, goal in goals.items() if len(n.acknowledged) >= goal), None), "writes")

    def roles(self):
        leader = self.goes_on()
        return leader, *(node for node in self.started() if node is not leader)

    def acknowledged(self):
        return [key for node in self.everybody for key in node.acknowledged]

    def read(self, keys):
        for node in self.started():
            with contextlib.suppress(OSError), node.client() as client:
                if client.all(["DBSIZE"])[0][0] == ":":
                    values = client.all(*(["GET", key] for key in keys))
                    return all(value[0] != "-" for value in values) and values

    def verify(self, inherited=()):
        """It still takes writes, has every one that was acknowledged, and its members hold the same."""
        self.goes_on()
        self.writing = False
        until(lambda: len({node.info("digest") for node in self.started()}) == 1, "one content")
        keys = [*inherited, *self.acknowledged()]
        for some in (keys[at:at + 2000] for at in range(0, len(keys), 2000)):
            values = until(lambda: self.read(some), "reads")
            lost = [key for key, value in zip(some, values) if value != value_of(key)]
            assert not lost, f"acknowledged and lost: {lost[:10]}"
        assert all(node.info("reloads") == "0" for node in self.started()), "members have differed"
        print(f"{len(keys)} acknowledged writes found")
        self.writing = True
