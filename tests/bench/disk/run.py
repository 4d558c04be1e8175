# SPDX-License-Identifier: Apache-2.0
"""What examples/rocksdb writes, keeps and sends, beside RocksDB alone with its synced log and as many checkpoints.

One client stores random values of 4,000 bytes under scattered keys, 50 in each command. A figure of the cluster is
that of its worst node. The disk needs room for three times the size for each voter.

Three further loads stand for long use, on the adapter's defaults. Each is measured after a length, and after ten
times that length.
"""
import argparse
import base64
import contextlib
import itertools
import os
import re
import resource
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "lib"))
from cluster import Node, free_port, until  # noqa: E402

MB = 10**6
VALUE, PAIRS = 4000, 50
# rollback() stores one of these amounts between the snapshot and the fault. The next snapshot is due
# at 64 MiB of log, with its padding.
EARLY, LATE = 5 * MB, 60 * MB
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
        """Returns about how many bytes of log lay behind the snapshot at the last start."""
        snapshot, last = re.findall(r"snapshot at (\d+), log \d+\.\.(\d+)", self.node.log.read_text())[-1]
        return (int(last) - int(snapshot)) * VALUE * PAIRS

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

    def seconds_after_fault(self, server: Server) -> float:
        """Each fault has a query of its own, because one that has ended a process is refused for a while."""
        began, rebuilds = time.monotonic(), server.rebuilds()
        with contextlib.suppress(ConnectionError):
            assert not server.ask(f"GET fault{began}"), "the node has survived its fault"
        self.await_state(server)
        seconds = time.monotonic() - began
        assert server.rebuilds() > rebuilds, "the node has kept its database"
        return seconds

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
        self.rows["the log that it has replayed"] = f"{server.replayed() / MB:.0f} MB"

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
def running(program: Path, parent: Path, voters: int, interval: int = 0, **more: str) -> Iterator[Run]:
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


def rising_keys(run: Run, round: int) -> tuple[int, int]:
    """A snapshot after each 2,000 writes stands for a slow load, whose log takes long to fill."""
    keys = range(2000 * round, 2000 * (round + 1))
    pipelined(run.servers[0], [f"SET event{n:015} {os.urandom(40).hex()}" for n in keys])
    with ThreadPoolExecutor() as pool:
        list(pool.map(Server.snapshot, run.servers))
    return len(keys), 100 * keys.stop


def queue(run: Run, round: int) -> tuple[int, int]:
    """The queue never holds more than one job."""
    pipelined(run.servers[0], [f"SET !queue job{n:015}" for n in range(2000 * round, 2000 * (round + 1))])
    return 2000, 0


def fill_and_erase(run: Run, round: int) -> tuple[int, int]:
    """Stores 4 MB, and erases what is ten rounds old: in turns as a range, and key by key."""
    def name(round: int, n: int = 0) -> str:
        return f"day{round:09}-{n:04}"
    lines = [f"SET {name(round, n)} {base64.b64encode(os.urandom(VALUE * 3 // 4)).decode()}" for n in range(1000)]
    if round >= 10 and round % 2:
        lines += [f"DEL {name(round - 10, n)}" for n in range(1000)]
    elif round >= 10:
        lines += [f"SET !cut {name(round - 10)} {name(round - 9)} x"]
    pipelined(run.servers[0], lines)
    return 1000, min(round + 1, 10) * 1000 * VALUE


# Each of these does one round, and returns its writes and the live bytes afterwards.
LASTING = {"rising keys": rising_keys, "a queue": queue, "filling and erasing": fill_and_erase}


def lasting_rows(run: Run, name: str, length: int) -> Iterator[str]:
    """Yields a row after `length` rounds, and after ten times as many. The costs are those of the last `length`."""
    def cpu_seconds() -> float:
        return float(sum(server.node.cpu_seconds() for server in run.servers))

    def megabytes_resident(server: Server) -> float:
        return float(server.node.kib("VmRSS") * 1024 / MB)

    def worst(figure: Callable[[Server], float]) -> str:
        return f"{until(lambda: [max(map(figure, run.servers))], ignoring=FileNotFoundError)[0]:.0f}"

    run.servers[0].await_answer("SET counter 0")
    for tenth in range(10):
        began, spent = time.monotonic(), cpu_seconds()
        rounds = [LASTING[name](run, round) for round in range(tenth * length, (tenth + 1) * length)]
        writes, seconds, spent = sum(n for n, _ in rounds), time.monotonic() - began, cpu_seconds() - spent
        print(f"{name}, tenth {tenth + 1}: {worst(megabytes_resident)} MB of memory, "
              f"{1e6 * spent / writes:.0f} µs of CPU for a write", file=sys.stderr)
        if tenth in (0, 9):
            run.settle()
            yield " | ".join([
                f"| {name}", f"{writes * (tenth + 1):,}", f"{rounds[-1][1] / MB:.0f}",
                worst(lambda s: sum(file.stat().st_size for file in s.dir.glob("db/*.sst")) / MB),
                worst(lambda s: s.peak_disk / MB), worst(lambda s: len(list(s.dir.glob("db/*.sst")))),
                worst(lambda s: len(list(s.node.proc("fd").iterdir()))),
                worst(megabytes_resident),
                f"{1e6 * seconds / writes:.0f}", f"{1e6 * spent / writes:.0f} |"])


def lasting(program: Path, build: Path, voters: int, length: int) -> None:
    print("| load | writes | live MB | MB of tables | peak MB on disk | tables | descriptors | MB of memory "
          f"| µs for a write | µs of CPU for a write |\n{'|---' * 10}|")
    for name in LASTING:
        with running(program, build, voters, NEW_PROGRAM="1") as run:
            for row in lasting_rows(run, name, length):
                print(row, flush=True)


def size_of(text: str) -> int:
    if not (match := re.fullmatch(r"(\d+)([MG])", text)) or int(match[1]) * 1000 ** (match[2] == "G") < 10:
        raise argparse.ArgumentTypeError("give at least 10M, as in 200M or 10G")
    return int(match[1]) * (MB if match[2] == "M" else 1000 * MB)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", type=Path, default=Path("build"), help="has the programs, and gets the data")
    parser.add_argument("--size", type=size_of, default="1G", help="the bytes to store (1G)")
    parser.add_argument("--voters", type=int, choices=(1, 3), default=3, help="a sole voter asks to link (3)")
    parser.add_argument("--length", type=int, default=50, help="the rounds of a lasting load (50)")
    parser.add_argument("--only", choices=("store", "lasting"), help="leaves the other part out")
    args = parser.parse_args()
    if args.length < 1:
        parser.error("--length is at least 1")
    build = args.build.resolve()
    if shutil.disk_usage(build).free < (needed := 3 * args.size * args.voters):
        parser.error(f"{build} needs {needed // MB} MB of free space")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    program = build / "bin/rguard-bench-disk"
    if args.only != "lasting":
        store(program, build, args)
    if args.only != "store":
        lasting(program, build, args.voters, args.length)


def store(program: Path, build: Path, args: argparse.Namespace) -> None:
    with running(program, build, args.voters) as tenth:
        tenth.servers[0].await_answer("GET counter")
        tenth.fill(args.size // 10)
        small = tenth.rollbacks(args.size // 10, EARLY)
    with running(program, build, args.voters) as guarded:
        guarded.store(args.size)
        # The snapshots that small_snapshot() has asked for are made by RocksDB alone too.
        snapshots = guarded.servers[0].snapshots()
        guarded.fault()
        large = guarded.rollbacks(args.size, EARLY)
        guarded.rows[f"a memory fault {EARLY // MB} MB after a snapshot: until the node serves, "
                     f"at {args.size // 10 // MB} MB and at {args.size // MB} MB"] = \
            f"{small:.2f} s, {large:.2f} s: {large / small:.1f} times"
        guarded.rows["another fault at once, while the files are unverified: until the node serves"] = \
            f"{guarded.seconds_after_fault(guarded.servers[-1]):.1f} s"
        guarded.rows[f"a memory fault {LATE // MB} MB after a snapshot: until the node serves"] = \
            f"{guarded.rollbacks(args.size, LATE):.2f} s"
        if args.voters > 1:
            guarded.absence(min(72 * MB, args.size // 2))
    with running(program, build, 1, int(args.size / (snapshots - 3 + 0.5))) as alone:
        alone.store(args.size)
    voters = "three voters" if args.voters > 1 else "one voter"
    print(f"| at {args.size // MB} MB, with {snapshots} checkpoints | RocksDB alone | {voters} |\n|---|---|---|")
    for name, figure in guarded.rows.items():
        print(f"| {name} | {alone.rows.get(name, '')} | {figure} |")


if __name__ == "__main__":
    main()
