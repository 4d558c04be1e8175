# SPDX-License-Identifier: Apache-2.0
"""Nodes of Debian's dqlite on loopback, each on one of three storages, and the rows that they have acknowledged."""
import contextlib
import itertools
import os
import random
import signal
import socket
import subprocess
import tempfile
import time
from pathlib import Path

from client import ADD, ASSIGN, TRANSFER, VOTER, Client, Refused

BIN = Path(os.environ.get("RGUARD_TESTING_BIN", "build/testing/bin")).resolve()
STOCK, PRELOAD, LINE = "raft_uv", "preload", "changed line"
PATIENCE = 90  # libraft waits 30 s for the answer to a snapshot that was lost
PORTS = iter(random.sample(range(20000, 30000), 10000))


def free_port():
    for port in PORTS:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port


def until(condition, seconds=PATIENCE):
    end, error = time.monotonic() + seconds, None
    while time.monotonic() < end:
        try:
            if result := condition():
                return result
        except OSError as e:
            error = e
        time.sleep(0.01)
    raise TimeoutError(error)


def mark(row):
    return f"<row {row}>"


class Node:
    def __init__(self, folder, number, storage, snapshots):
        self.id, self.storage, self.snapshots, self.port = number, storage, snapshots, free_port()
        self.address = f"127.0.0.1:{self.port}"
        self.dir, self.log = folder / str(number), folder / f"{number}.log"
        self.dir.mkdir()
        self.start()

    def start(self, off=""):
        env = {**os.environ, "RGUARD_TEST_OFF": off}
        env["ASAN_OPTIONS"] = env.get("ASAN_OPTIONS", "") + ":verify_asan_link_order=0"
        if self.storage == PRELOAD:
            env["LD_PRELOAD"] = str(BIN.parent / "librguard-storage.so")
        program = BIN / ("dqlite-changed" if self.storage == LINE else "dqlite-node")
        with open(self.log, "a") as log:
            self.process = subprocess.Popen([program, str(self.id), self.address, self.dir, str(self.snapshots)],
                                            env=env, stderr=log)

    def stop(self, how=signal.SIGKILL):
        self.process.send_signal(how)
        code = self.process.wait(PATIENCE)
        assert code == (-how if how == signal.SIGKILL else 0), f"node {self.id} has ended with {code}"

    def flip(self, row):
        """One bit, in the first entry that has the row."""
        for file in sorted([*self.dir.glob("0*"), *self.dir.glob("open-*")]):
            if (at := file.read_bytes().find(mark(row).encode())) >= 0:
                with open(file, "r+b") as f:
                    return os.pwrite(f.fileno(), bytes([ord("<") ^ 1]), at)
        raise AssertionError(f"node {self.id} has no row {row}")


class Cluster:
    def __init__(self, nodes):
        self.nodes, self.acknowledged, self.numbers = nodes, [], itertools.count(1)
        self.client = None

    def leader(self):
        for node in self.nodes:
            with contextlib.suppress(OSError):
                if Client(node.port).leader() == node.id:
                    return node
        raise ConnectionError("nobody leads")

    def on_leader(self, action):
        def attempt():
            client, self.client = self.client or Client(self.leader().port), None
            result = action(client)
            self.client = client
            return result
        return until(attempt)

    def admit(self, node):
        def attempt(client):
            with contextlib.suppress(Refused):
                client.call(ADD, node.id, node.address)
            return client.votes(node.address) or client.call(ASSIGN, node.id, VOTER)
        until(lambda: Client(node.port))
        self.on_leader(attempt)

    def insert(self, rows=1):
        def attempt(client):
            row = next(self.numbers)
            return client.sql(f"INSERT INTO t VALUES ({row}, '{mark(row)}')") and row
        for _ in range(rows):
            self.acknowledged.append(self.on_leader(attempt))

    def missing(self, node):
        """Acknowledged rows that it does not have when it leads."""
        def attempt():
            self.insert()
            if (leader := self.leader()) is not node:
                Client(leader.port).call(TRANSFER, node.id)
            return Client(node.port).value("group_concat(mark)", "t")
        marks = set(until(attempt).split(","))
        return sum(mark(row) not in marks for row in self.acknowledged)


@contextlib.contextmanager
def cluster(*storages, snapshots=1024):
    with tempfile.TemporaryDirectory(prefix="rguard-dqlite-") as folder:
        c = Cluster([])
        try:
            c.nodes.extend(Node(Path(folder), i, storage, snapshots) for i, storage in enumerate(storages, 1))
            for node in c.nodes[1:]:
                c.admit(node)
            c.on_leader(lambda client: client.sql("CREATE TABLE IF NOT EXISTS t (n INTEGER PRIMARY KEY, mark TEXT)"))
            yield c
        except Exception:
            for node in c.nodes:
                print(f"node {node.id}, {node.storage}, exit {node.process.poll()}:\n{node.log.read_text()}")
            raise
        finally:
            for node in c.nodes:
                node.process.kill()
                node.process.wait()
