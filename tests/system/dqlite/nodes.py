# SPDX-License-Identifier: Apache-2.0
"""Nodes of Debian's dqlite on loopback, each on one of several storages, and the rows that they have acknowledged."""
import contextlib
import functools
import itertools
import os
import signal
import tempfile
from pathlib import Path

from client import ADD, ASSIGN, TRANSFER, VOTER, Client, Refused
from cluster import BIN, Cluster, Node, free_port, until

STOCK, PRELOAD, LINE = "raft_uv", "preload", "changed line"
GUARDED = "preload with the heap"
PATIENCE = 90  # libraft waits 30 s for the answer to a snapshot that was lost
patiently = functools.partial(until, seconds=PATIENCE, ignoring=OSError)


def guarded(bug):
    """The environment for storage and heap, and for a bug that strikes when the link `bug` appears (bug.c)."""
    libraries = "librguard-storage.so", "librguard-heap.so", "dqlite-bug.so"
    return {"LD_PRELOAD": " ".join(str(BIN.parent / name) for name in libraries), "DQLITE_BUG": str(bug)}


def mark(row):
    return f"<row {row}>"


class DqliteNode(Node):
    def __init__(self, folder, id, storage, snapshots):
        super().__init__(id, folder / f"{id}.log")
        self.storage, self.snapshots, self.port = storage, snapshots, free_port()
        self.address, self.dir = f"127.0.0.1:{self.port}", folder / str(id)
        self.bug = folder / f"{id}.bug"
        self.dir.mkdir()
        self.start()

    def start(self, off=""):
        env = {"RGUARD_TEST_OFF": off or os.environ.get("RGUARD_TEST_OFF", ""),
               "ASAN_OPTIONS": os.environ.get("ASAN_OPTIONS", "") + ":verify_asan_link_order=0"}
        if self.storage == PRELOAD:
            env["LD_PRELOAD"] = str(BIN.parent / "librguard-storage.so")
        if self.storage == GUARDED:
            env |= guarded(self.bug)
        program = BIN / ("dqlite-changed" if self.storage == LINE else "dqlite-node")
        self.spawn([program, self.id, self.address, self.dir, self.snapshots], env)

    def stop(self, how=signal.SIGKILL):
        code = self.end(how, PATIENCE)
        assert code == (-how if how == signal.SIGKILL else 0), f"node {self.id} has ended with {code}"

    def flip(self, row):
        """One bit, in the first entry that has the row."""
        for file in sorted([*self.dir.glob("0*"), *self.dir.glob("open-*")]):
            if (at := file.read_bytes().find(mark(row).encode())) >= 0:
                with open(file, "r+b") as f:
                    return os.pwrite(f.fileno(), bytes([ord("<") ^ 1]), at)
        raise AssertionError(f"node {self.id} has no row {row}")


class DqliteCluster(Cluster):
    def __init__(self):
        super().__init__()
        self.acknowledged, self.numbers, self.client = [], itertools.count(1), None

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
        return patiently(attempt)

    def admit(self, node):
        def attempt(client):
            with contextlib.suppress(Refused):
                client.call(ADD, node.id, node.address)
            return client.votes(node.address) or client.call(ASSIGN, node.id, VOTER)
        patiently(lambda: Client(node.port))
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
        marks = set(patiently(attempt).split(","))
        return sum(mark(row) not in marks for row in self.acknowledged)


@contextlib.contextmanager
def running(*storages, snapshots=1024):
    with tempfile.TemporaryDirectory(prefix="rguard-dqlite-") as folder, DqliteCluster() as c:
        try:
            c.nodes.extend(DqliteNode(Path(folder), i, storage, snapshots) for i, storage in enumerate(storages, 1))
            for node in c.nodes[1:]:
                c.admit(node)
            c.on_leader(lambda client: client.sql("CREATE TABLE IF NOT EXISTS t (n INTEGER PRIMARY KEY, mark TEXT)"))
            yield c
        except Exception:
            for node in c.nodes:
                print(f"node {node.id}, {node.storage}, exit {node.process.poll()}:\n{node.log.read_text()}")
            raise
