# SPDX-License-Identifier: Apache-2.0
"""Nodes of rguard-kv on machines, and clients who remember what they were promised.

Every node has a writer of its own who follows no redirection, so both sides of a partition are written to."""
import atexit
import contextlib
import hashlib
import itertools
import os
import shutil
import signal
import socket
import ssl
import subprocess
import threading
import time
from pathlib import Path

from network import PATIENCE, run, until

BIN = Path(os.environ.get("RGUARD_TESTING_BIN", "build/testing/bin")).resolve()
SERIAL = itertools.count()


class Client(contextlib.AbstractContextManager):
    def __init__(self, host, tls):
        with socket.create_connection((host, 7201), PATIENCE) as plain:
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with tls.wrap_socket(plain, server_hostname=host) if tls else plain as link:
                self.stream = link.makefile("rwb")
        if tls:
            assert self.ask(["AUTH", "op", "secret"]) == ["+OK"]

    def __exit__(self, *_):
        self.stream.close()

    def ask(self, *commands):
        for words in commands:
            self.stream.write((f"*{len(words)}\r\n" + "".join(f"${len(w)}\r\n{w}\r\n" for w in words)).encode())
        self.stream.flush()
        return [self.reply() for _ in commands]

    def reply(self):
        line = self.stream.readline().decode().strip()
        if not line:
            raise ConnectionResetError
        return self.stream.read(int(line[1:]) + 2)[:-2].decode() if line[0] == "$" and line != "$-1" else line


class Node:
    def __init__(self, cluster, id):
        self.cluster, self.id, self.machine = cluster, id, cluster.network.machine(id)
        self.dir, self.log = self.machine.home / "data", cluster.network.folder / f"{id}.log"
        self.port, self.process, self.acknowledged = 7101, None, []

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
        with open(self.log, "a") as log:
            self.process = subprocess.Popen(map(str, words), stderr=log, env=os.environ | env)
        atexit.register(self.process.wait)
        atexit.register(self.process.kill)
        self.writer = threading.Thread(target=self.write, daemon=True)
        self.writer.start()

    def join(self, other, *options):
        self.start("--address", self.address, "--join", other.address, *options)

    def runs(self):
        return self.process is not None and self.process.poll() is None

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
            return dict(line.partition(":")[::2] for line in client.ask(["INFO"])[0].splitlines())[field]

    def write(self):
        while self.runs():
            with contextlib.suppress(OSError), self.client() as client:
                while self.runs():
                    self.write_some(client)
            time.sleep(0.02)

    def write_some(self, client):
        keys = [f"key{next(SERIAL)}" for _ in range(8 * self.cluster.writing)]
        replies = client.ask(*(["SET", key, value_of(key)] for key in keys))
        self.acknowledged += [key for key, reply in zip(keys, replies) if reply == "+OK"]
        time.sleep(0.003 if "+OK" in replies else 0.03)


def value_of(key):
    return key * 20


def certify(name, *options):
    run("openssl", "req", "-x509", "-newkey", "ed25519", "-noenc", "-subj", f"/CN={name.name}",
        "-keyout", f"{name}.key", "-out", f"{name}.pem", *options)


class Cluster:
    """`by`: ipv4, ipv6 or name. `tls`: None, key or certificates."""

    def __init__(self, network, ids, by="ipv4", tls=None, election=300, snapshots=500):
        self.network, self.by, self.form = network, by, tls
        self.options = ["--election", election, "--heartbeat", election // 10, "--snapshot-threshold", snapshots]
        self.tls = tls and self.make_secrets(network.folder)
        self.members = [Node(self, id) for id in ids]
        self.everybody = list(self.members)
        self.writing = True

    @staticmethod
    def make_secrets(folder):
        salt = os.urandom(16)
        cheap = hashlib.pbkdf2_hmac("sha256", b"secret", salt, 1000)
        (folder / "users").write_text(f"op operate pbkdf2-sha256 1000 {salt.hex()} {cheap.hex()}\n")
        (folder / "password").write_text("secret\n")
        run(BIN / "rguard-kv", "keygen", folder / "key")
        certify(folder / "ca")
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
        return ",".join(f"{node.id}={node.address}" for node in self.members)

    def running(self):
        return [node for node in self.members if node.process]

    def start(self):
        for node in self.members:
            node.start()
        self.goes_on()
        until("all to be members", lambda: all(node.info("standing") == "member" and int(node.info("cluster"), 16)
                                               for node in self.members))
        return self

    def kill(self):
        for node in self.running():
            node.kill()

    def newcomer(self, id):
        node = Node(self, id)
        self.members.append(node)
        self.everybody.append(node)
        return node

    def member(self, *words):
        """The operator's command, repeated if an election has come between."""
        folder = self.network.folder
        login = ["--tls-ca", folder / "ca.pem", "--user", "op", "--password-file", folder / "password"]
        at = ",".join(f"{node.host}:7201" for node in self.running())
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
        goals = {node: len(node.acknowledged) + writes for node in among or self.running()}
        return until("writes", lambda: next((n for n, goal in goals.items() if len(n.acknowledged) >= goal), None))

    def roles(self):
        leader = self.goes_on()
        return leader, *(node for node in self.running() if node is not leader)

    def acknowledged(self):
        return [key for node in self.everybody for key in node.acknowledged]

    def read(self, keys):
        for node in self.running():
            with contextlib.suppress(OSError), node.client() as client:
                if client.ask(["DBSIZE"])[0][0] == ":":
                    values = client.ask(*(["GET", key] for key in keys))
                    return all(value[0] != "-" for value in values) and values

    def verify(self, inherited=()):
        """It still takes writes, has every one that was acknowledged, and its members hold the same."""
        self.goes_on()
        self.writing = False
        until("one content", lambda: len({node.info("digest") for node in self.running()}) == 1)
        keys = [*inherited, *self.acknowledged()]
        for some in (keys[at:at + 2000] for at in range(0, len(keys), 2000)):
            values = until("reads", lambda: self.read(some))
            lost = [key for key, value in zip(some, values) if value != value_of(key)]
            assert not lost, f"acknowledged and lost: {lost[:10]}"
        assert all(node.info("reloads") == "0" for node in self.running()), "members have differed"
        print(f"{len(keys)} acknowledged writes found")
        self.writing = True
