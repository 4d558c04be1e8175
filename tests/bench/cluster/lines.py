# SPDX-License-Identifier: Apache-2.0
"""Runs examples/rocksdb, and speaks its protocol of lines."""
import collections
import contextlib
import os
import select
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import loads
import systems
from cluster import free_port
from loads import HOST, TIMEOUT, Failure

PAIRS_A_FILL, WRITES_A_FLUSH = 1000, 50000
NOISE = os.urandom(1 << 20).hex().encode()


def pair(key: int, size: int) -> bytes:
    """A value cannot be compressed by more than half, since etcd compresses nothing."""
    at = key * size % (len(NOISE) - size)
    return b"key:%012d %s" % (key, NOISE[at:at + size])


class Client:
    """This does for the example what etcd.Client does for etcd."""

    def __init__(self, s: socket.socket) -> None:
        self.socket, self.unread = s, b""
        self.sent_at: collections.deque[float] = collections.deque()

    def send(self, lines: list[bytes]) -> None:
        self.sent_at.extend([time.monotonic()] * len(lines))
        self.socket.sendall(b"\n".join([*lines, b""]))

    def put(self, keys: list[int], size: int) -> None:
        self.send([b"SET " + pair(key, size) for key in keys])

    def get(self, keys: list[int]) -> None:
        self.send([b"GET key:%012d" % key for key in keys])

    def scan(self) -> None:
        self.send([b"SCAN key: key; 1"])

    def answers(self) -> Iterator[float]:
        *whole, self.unread = (self.unread + loads.receive(self.socket)).split(b"\n")
        for line in whole:
            if not line.startswith(b"OK"):
                raise Failure(line.decode())
            yield time.monotonic() - self.sent_at.popleft()


def ask(port: int, line: bytes) -> bytes:
    with loads.connect(port) as s, s.makefile("rb") as answers:
        s.sendall(line + b"\n")
        return answers.readline().strip()


def failover_ms(fault: Callable[[], object], survivors: list[int]) -> float:
    """Returns the time from the fault until a survivor acknowledges a write. The service repeats it by itself."""
    with contextlib.ExitStack() as held:
        clients = {s: Client(s) for s in (held.enter_context(loads.connect(port)) for port in survivors)}
        start = time.monotonic()
        fault()
        for client in clients.values():
            client.put([0], 64)
        if not any(list(clients[s].answers()) for s in select.select(clients, [], [], TIMEOUT)[0]):
            raise Failure("no survivor acknowledges a write")
        ms = 1000 * (time.monotonic() - start)
    return ms


class Rocksdb(systems.Measured):
    """Three nodes of the example with all its defaults. Only the HTTP port is added, which names the leader."""

    def __init__(self, site: systems.Site, program: Path, n: int = 3) -> None:
        super().__init__(site, n)
        self.program, self.pages = program, [free_port() for _ in range(n)]

    def command(self, i: int) -> list[object]:
        peers = ",".join(f"{k + 1}={HOST}:{port}" for k, port in enumerate(self.peer_ports))
        return [self.program, "--id", i + 1, "--listen", f"{HOST}:{self.ports[i]}", "--peers", peers,
                "--dir", self.dirs[i], "--metrics", f"{HOST}:{self.pages[i]}"]

    def page(self, i: int, path: str) -> bytes:
        with loads.connect(self.pages[i]) as s, s.makefile("rb") as reply:
            s.sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
            return reply.read()

    def leader(self) -> int:
        return next((port for i, port in enumerate(self.ports) if b'role="leader"} 1' in self.page(i, "/metrics")), 0)

    def settle(self) -> None:
        self.wait_for("ready nodes", lambda: all(b" 200 " in self.page(i, "/ready") for i in range(len(self.nodes))))
        self.find_leader()

    def fill_with(self, keys: int, size: int) -> None:
        for first in range(0, keys, PAIRS_A_FILL):
            line = b" ".join([b"SET", *(pair(key, size) for key in range(first, min(first + PAIRS_A_FILL, keys)))])
            if (answer := ask(self.port, line)) != b"OK":
                raise Failure(answer.decode())

    def verify(self, keys: int) -> None:
        """A figure counts only if no replica was healed."""
        if any("violation" in node.log.read_text() for node in self.nodes):
            raise Failure("a node has had a violation")
        if any("UPGRADE" in node.log.read_text() for node in self.nodes):
            raise Failure("the example has kept its older digest")

    def serves(self, port: int) -> bool:
        return ask(port, b"GET key:%012d" % 0).startswith(b"OK ")

    def newest_table(self, i: int) -> int:
        """The number rises with each flush, and with the compactions that follow some."""
        return max((int(file.stem) for file in self.dirs[i].glob("db/*.sst")), default=0)


class Alone(Rocksdb):
    """The same engine and server without raftguard. It syncs RocksDB's own log (tests/bench/disk/bench.cpp)."""

    def __init__(self, site: systems.Site, program: Path) -> None:
        super().__init__(site, program, 1)

    def spawn(self, i: int) -> None:
        self.dirs[i].mkdir(exist_ok=True)
        self.nodes[i].spawn(self.command(i)[:-2], {"ALONE": "1"}, stdout=subprocess.DEVNULL)

    def leader(self) -> int:
        return int(self.ports[0]) if ask(self.ports[0], b"GET a") == b"OK" else 0
