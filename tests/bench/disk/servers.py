# SPDX-License-Identifier: Apache-2.0
"""Runs the servers of `make bench-disk`, fills them, and reads what they have cost."""
import base64
import contextlib
import itertools
import os
import re
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "lib"))
from cluster import Node, free_port  # noqa: E402
from cluster import until as until  # noqa: E402

MB = 10**6
VALUE, PAIRS = 4000, 50
EARLY = 5 * MB  # rollback() stores this much between the snapshot and the fault.
FAULTS = 5  # The time of a rollback is the median of this many.
PATIENCE = 600  # seconds
SILENCE = 11  # A leader keeps its log in memory for a follower that it has heard within ten seconds.


def key(number: int) -> str:
    return f"key{number * 2654435761 % 2**32:010d}"


class Server:
    def __init__(self, program: Path, folder: Path, id: int, peers: list[str], env: dict[str, str]) -> None:
        self.node, self.dir, self.port = Node(id, folder / f"{id}.log"), folder / str(id), free_port()
        self.command, self.env = [program, self.dir, id, self.port, *peers], env
        self.address, self.peak_disk = peers[id - 1], 0
        self.dir.mkdir()

    def start(self) -> None:
        self.node.spawn(self.command, self.env)

    @contextlib.contextmanager
    def client(self) -> Iterator[Callable[[bytes], bytes]]:
        with socket.create_connection(("127.0.0.1", self.port), PATIENCE) as sock, sock.makefile("rb") as replies:
            def ask(line: bytes) -> bytes:
                sock.sendall(line + b"\n")
                return replies.readline().strip()
            yield ask

    def ask(self, line: str) -> bytes:
        assert self.node.runs(), f"a node has ended:\n{self.node.log.read_text()}"
        with self.client() as ask:
            return ask(line.encode())

    def await_answer(self, line: str, answer: bytes = b"OK") -> None:
        until(lambda: self.ask(line).startswith(answer), f"an answer to {line}", PATIENCE)

    def written(self) -> int:
        return int(self.node.proc("io").read_text().split("\nwrite_bytes:")[1].split()[0])

    def read(self) -> int:
        """Returns the bytes that the node has read, also from the page cache."""
        return int(self.node.proc("io").read_text().split()[1])

    def received(self) -> int:
        """Returns the bytes that the node's open TCP connections have brought."""
        lines = subprocess.run(["ss", "-tinpHO"], capture_output=True, text=True, check=True).stdout
        return sum(map(int, re.findall(rf"pid={self.node.process.pid},.* bytes_received:(\d+)", lines)))

    def in_tables(self) -> int:
        """Returns the bytes that RocksDB has flushed and compacted since it has opened the database."""
        log = (self.dir / "db/LOG").read_text(errors="replace")
        return sum(map(int, re.findall(r'"table_file_creation".*?"file_size": (\d+)', log)))

    def snapshots(self) -> int:
        return int(self.node.log.read_text().count('"outcome":"taken"'))

    def rebuilds(self) -> int:
        return len(re.findall(r"the engine's state at entry \d+ is replaced", self.node.log.read_text()))

    def replayed(self) -> int:
        """Returns how many entries lay behind the snapshot at the last start."""
        snapshot, last = re.findall(r"snapshot at (\d+), log \d+\.\.(\d+)", self.node.log.read_text())[-1]
        return int(last) - int(snapshot)

    def order(self, verb: str) -> None:
        command = [self.command[0].with_name("rguard-member"), self.address, verb, str(self.node.id)]

        def is_done() -> bool:
            done = subprocess.run(command, capture_output=True)
            return done.returncode == 0 or b"leads already" in done.stdout + done.stderr
        until(is_done, verb, PATIENCE)

    def snapshot(self) -> None:
        if "ALONE" in self.env:
            return self.await_answer("GET checkpoint")
        self.order("snapshot")

    def sample_disk(self) -> None:
        """A file with several names counts once."""
        files = {}
        for folder, _, names in os.walk(self.dir):
            for name in names:
                with contextlib.suppress(FileNotFoundError):
                    found = os.lstat(f"{folder}/{name}")
                    files[found.st_ino] = found.st_blocks * 512
        self.peak_disk = max(self.peak_disk, sum(files.values()))


class Run:
    """One cluster, or RocksDB alone. The latter makes a checkpoint whenever `interval` more bytes are stored."""

    def __init__(self, servers: list[Server], interval: int) -> None:
        self.servers, self.interval = servers, interval
        self.keys, self.longest_wait = 0, 0.0
        self.rows: dict[str, str] = {}

    def fill(self, size: int) -> None:
        checkpoint = threading.Thread()
        with self.servers[0].client() as ask:
            for _ in range(size // (VALUE * PAIRS)):
                noise = base64.b64encode(os.urandom(VALUE * PAIRS * 3 // 4))
                line = b"SET" + b"".join(b" %s %s" % (key(self.keys + n).encode(), noise[n * VALUE:(n + 1) * VALUE])
                                         for n in range(PAIRS))
                began = time.monotonic()
                until(lambda: ask(line) == b"OK", "a write", PATIENCE, ignoring=())
                self.longest_wait = max(self.longest_wait, time.monotonic() - began)
                self.keys += PAIRS
                if self.interval and self.keys * VALUE % self.interval < VALUE * PAIRS and not checkpoint.is_alive():
                    checkpoint = threading.Thread(target=self.servers[0].snapshot)
                    checkpoint.start()
        until(lambda: not checkpoint.is_alive(), "the checkpoint", PATIENCE)

    def await_state(self, server: Server) -> None:
        server.await_answer(f"GET {key(self.keys - 1)}", b"OK ")

    def settle(self) -> None:
        """Waits until no node has written more than a few pages for a second."""
        before = -MB
        while (now := sum(s.written() for s in self.servers if s.node.runs())) - before > MB // 4:
            before = now
            time.sleep(1)

    def small_snapshot(self) -> str:
        """Says what it writes and reads. A compaction may follow any flush, so the lesser of two counts."""
        server, writes, reads = self.servers[0], [], []
        for number in range(3):
            server.await_answer(f"SET counter {number}")
            written, read = server.written(), server.read()
            server.snapshot()
            reads.append(server.read() - read)
            self.settle()
            writes.append(server.written() - written)
        return f"{min(writes[1:]) / MB:.2f} MB, {min(reads[1:]) / MB:.2f} MB"

    def store(self, size: int) -> None:
        first = min(size // 2, 100 * MB)
        for server in self.servers:
            server.await_answer("GET counter")
        self.fill(first)
        self.rows[f"a snapshot of {first // MB} MB after one write: written, read"] = self.small_snapshot()
        self.fill(size - first)
        for server in self.servers:
            self.await_state(server)
        self.settle()
        self.rows |= {
            "bytes written for each byte stored": f"{max(s.written() for s in self.servers) / size:.2f}",
            "of these, outside RocksDB's tables":
                f"{max(s.written() - s.in_tables() for s in self.servers) / size:.2f}",
            "peak memory": f"{max(s.node.kib('VmHWM') for s in self.servers) * 1024 / MB:.0f} MB",
            "peak disk": f"{max(s.peak_disk for s in self.servers) / MB:.0f} MB",
            "the longest wait for a write": f"{self.longest_wait:.2f} s"}

    def seconds_after_fault(self, server: Server, kind: str = "") -> float:
        """Each fault has a query of its own, because one that has ended a process is refused for a while."""
        began, rebuilds = time.monotonic(), server.rebuilds()
        with contextlib.suppress(ConnectionError):
            assert not server.ask(f"GET fault-{kind}{began}"), "the node has survived its fault"
        # The node may serve from its old database until the cluster can spare it.
        until(lambda: server.rebuilds() > rebuilds, "a rebuild of the database", PATIENCE)
        self.await_state(server)
        return time.monotonic() - began

    def rollback(self, replayed: int) -> float:
        """Times a follower's fault with as much log to replay at any size, so that only the size differs.

        The process is new, because one that has just had a fault pauses before it restarts again."""
        server = self.servers[-1]
        assert server.node.end() == 0, server.node.log.read_text()
        server.start()
        self.await_state(server)
        self.servers[0].order("lead")
        self.fill(VALUE * PAIRS)
        self.await_state(server)
        server.snapshot()
        snapshots = server.snapshots()
        self.fill(replayed)
        self.await_state(server)
        self.settle()
        assert server.snapshots() == snapshots, f"a snapshot has come within {replayed // MB} MB"
        return self.seconds_after_fault(server)

    def rollbacks(self, size: int, replayed: int) -> float:
        seconds = [self.rollback(replayed) for _ in range(FAULTS)]
        print(f"seconds after each fault at {size // MB} MB, {replayed // MB} MB after a snapshot:",
              *(f"{each:.2f}" for each in seconds), file=sys.stderr)
        return statistics.median(seconds)

    def fault(self) -> None:
        server = self.servers[-1]
        before = server.written()
        seconds = self.seconds_after_fault(server)
        self.settle()
        self.rows["a memory fault: written, and time until the node serves"] = \
            f"{(server.written() - before) / MB:.0f} MB, {seconds:.1f} s"
        self.rows["of that, outside RocksDB's tables"] = \
            f"{(server.written() - before - server.in_tables()) / MB:.0f} MB"
        self.rows["the log that it has replayed"] = f"{server.replayed() * VALUE * PAIRS / MB:.0f} MB"

    def absence(self, missed: int) -> None:
        *others, away = self.servers
        away.node.kill()
        time.sleep(SILENCE)
        self.fill(missed)
        for server in others:
            server.snapshot()
        away.start()
        self.await_state(away)
        self.rows[f"a follower that has missed {missed // MB} MB is sent"] = f"{away.received() / MB:.0f} MB"


@contextlib.contextmanager
def running(program: Path, parent: Path, voters: int, interval: int = 0, samples_disk: bool = True,
            **more: str) -> Iterator[Run]:
    done = threading.Event()

    def sample() -> None:
        for server in itertools.cycle(servers):
            server.sample_disk()
            if done.wait(0.1):
                return
    with tempfile.TemporaryDirectory(prefix="bench-disk-", dir=parent) as folder, contextlib.ExitStack() as stack:
        stack.enter_context(contextlib.chdir(folder))
        # The heap's shared library is preloaded, so that RocksDB alone runs on glibc.
        env = {"ALONE": "1"} if interval else {"LD_PRELOAD": str(program.parents[1] / "librguard-heap.so")}
        peers = [f"127.0.0.1:{free_port()}" for _ in range(voters)]
        servers = [Server(program, Path(folder), id + 1, peers, env | more) for id in range(voters)]
        for server in servers:
            server.start()
            stack.callback(server.node.kill)
        stack.callback(done.set)
        if samples_disk:
            threading.Thread(target=sample).start()
        yield Run(servers, interval)


def pipelined(server: Server, lines: list[str]) -> None:
    """Sends 64 lines at a time, and repeats those that are refused."""
    with socket.create_connection(("127.0.0.1", server.port), PATIENCE) as sock, sock.makefile("rb") as replies:
        for first in range(0, len(lines), 64):
            left = lines[first:first + 64]
            while left:
                sock.sendall("".join(line + "\n" for line in left).encode())
                left = [line for line in left if replies.readline() != b"OK\n"]
