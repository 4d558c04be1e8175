# SPDX-License-Identifier: Apache-2.0
"""Three nodes of Debian's RocksDB on the guarded heap, under writes that keep flushes and compactions running.

Each scenario has a new cluster, and runs with the heap's default mode and with the thorough one. At its end every node
must have every acknowledged write, and must close cleanly. The exit code is 1 if a scenario fails.
"""
import argparse
import contextlib
import functools
import itertools
import json
import os
import random
import re
import resource
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

sys.path.append(str(Path(__file__).resolve().parents[2] / "lib"))
from cluster import free_port  # noqa: E402

T = TypeVar("T")
PATIENCE = 60  # seconds
WRITERS = 4
# A node takes a snapshot every 400 entries and keeps 200 of them, so this many leave an absent follower behind the log.
BEYOND_THE_LOG = 1000
# These are the bugs of rocksdb_node.c, each with the kind of violation that it is.
KINDS = {"overflow": "canary", "memcpy": "bounds", "after-free": "use_after_free", "wild": "wild"}


def until(condition: Callable[[], T | None], what: str) -> T:
    end = time.monotonic() + PATIENCE
    while time.monotonic() < end:
        with contextlib.suppress(ConnectionError, TimeoutError):
            if result := condition():
                return result
        time.sleep(0.01)
    raise AssertionError(f"waited {PATIENCE} s for {what}")


class Node:
    """Nobody starts a node again but a scenario, so a restart in place is the node's own work."""

    def __init__(self, program: Path, folder: Path, id: int, peers: list[str], mode: str) -> None:
        self.id, self.mode, self.port, self.dir = id, mode, free_port(), folder / str(id)
        self.command = [str(program), str(id), str(self.port), *peers]
        self.env = {**os.environ, "RGUARD_HEAP": f"{mode},verbose"}
        # The scenario has started this many processes, and has planted this many bugs.
        self.processes = self.bugs = 0
        (self.dir / "raft").mkdir(parents=True)
        self.start()

    def start(self) -> None:
        self.processes += 1
        with (self.dir / "log").open("a") as log:
            self.process = subprocess.Popen(self.command, cwd=self.dir, env=self.env, stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def log(self) -> str:
        return (self.dir / "log").read_text(errors="replace")

    def images(self) -> int:
        """Returns how many process images the node has had, with the guarded heap in the right mode."""
        return len(re.findall(rf"the guarded heap serves malloc in process \d+ \({self.mode}\)", self.log()))

    def ask(self, request: str, seconds: float = 1) -> str:
        """Each request has a socket of its own, so a late reply is not taken for that of the next."""
        with socket.socket(type=socket.SOCK_DGRAM) as sock:
            sock.settimeout(seconds)
            sock.connect(("127.0.0.1", self.port))
            sock.send(request.encode())
            return sock.recv(4096).decode()

    def info(self) -> dict[str, int]:
        def attempt() -> dict[str, int]:
            assert self.process.poll() is None, f"node {self.id} has ended with {self.process.returncode}"
            return dict(json.loads(self.ask("INFO")))
        return until(attempt, f"an answer from node {self.id}")

    def pairs(self) -> dict[str, str]:
        until(lambda: self.ask("DUMP", PATIENCE) == "OK", f"the pairs of node {self.id}")
        return dict(line.split(" ") for line in (self.dir / "dump").read_text().splitlines())


class Cluster:
    def __init__(self) -> None:
        self.nodes: list[Node] = []
        self.acknowledged: dict[str, str] = {}
        self.numbers = itertools.count()
        self.stopping = threading.Event()

    def write(self) -> None:
        """Each write has a new key, so no later one can hide its loss. Keys are in no order, so that files overlap."""
        nodes = itertools.cycle(self.nodes)
        node = next(nodes)
        while not self.stopping.is_set():
            key = f"{random.getrandbits(32):08x}-{next(self.numbers)}"
            value = random.randbytes(random.randint(1, 1000)).hex()
            with contextlib.suppress(ConnectionError, TimeoutError):
                if node.ask(f"SET {key} {value}") == "OK":
                    self.acknowledged[key] = value
                    continue
            node = next(nodes)
            time.sleep(0.005)

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        self.stopping.clear()
        with ThreadPoolExecutor(WRITERS) as pool:
            writers = [pool.submit(self.write) for _ in range(WRITERS)]
            try:
                yield
            finally:
                self.stopping.set()
            for writer in writers:
                writer.result()

    def await_writes(self, count: int) -> None:
        """Only a cluster that stands still is an error, and not one that is slow."""
        goal = len(self.acknowledged) + count
        while (seen := len(self.acknowledged)) < goal:
            until(lambda: len(self.acknowledged) > seen, "the next write")

    def leader(self) -> Node:
        return until(lambda: next((node for node in self.nodes if node.info()["leads"]), None), "a leader")

    def warm_up(self) -> None:
        """Waits until every node has taken a checkpoint of its own and has run a compaction."""
        for node in self.nodes:
            until(lambda: node.info()["compacted"] and '"outcome":"taken"' in node.log(), "a compaction and a snapshot")

    def verify(self) -> None:
        def level() -> bool:
            infos = [node.info() for node in self.nodes]
            return any(info["leads"] for info in infos) and len({(i["applied"], i["digest"]) for i in infos}) == 1
        until(level, "equal states")
        for node in self.nodes:
            pairs = node.pairs()
            lost = [key for key, value in self.acknowledged.items() if pairs.get(key) != value]
            assert not lost, f"node {node.id} lacks {len(lost)} acknowledged writes, such as {lost[0]}"
            info = node.info()
            assert info["violations"] == info["restarts"] == node.bugs and not info["reloads"], f"{node.id}: {info}"
        for node in self.nodes:
            node.process.terminate()
            assert node.process.wait(PATIENCE) == 0, f"node {node.id} has closed with {node.process.returncode}"
            assert node.images() == node.processes + node.bugs, f"node {node.id} has had {node.images()} images"


# ---- the scenarios, which begin with a warm cluster under writes

def no_bug(c: Cluster) -> None:
    c.await_writes(2000)


def bug(place: str, name: str, c: Cluster) -> None:
    victim = c.leader()
    before = victim.info()
    assert victim.ask(f"PLANT {place} {name}", PATIENCE) == "OK"
    victim.bugs += 1
    until(lambda: victim.info()["restarts"], "the restart")
    assert victim.info()["pid"] == before["pid"]
    c.await_writes(300)
    until(lambda: victim.info()["compacted"], "a compaction in the new image")
    report = re.findall(rf"^raftguard: {KINDS[name]}: .*", victim.log(), re.MULTILINE)
    assert len(report) == 1 and (place != "apply" or "in entry" in report[0]), f"the report is {report}"
    assert re.search(r"state at entry \d+ is replaced", victim.log()), "the database was trusted after the fault"


def kill_after_load(inside: bool, c: Cluster) -> None:
    """The follower's database is the leader's checkpoint, with the leader's applied position, when it is killed."""
    leader = c.leader()
    follower = next(node for node in c.nodes if node is not leader)
    follower.kill()
    time.sleep(2)  # The leader keeps the entries of a follower that it has heard from lately.
    c.await_writes(BEYOND_THE_LOG)
    if inside:
        (follower.dir / "die-after-load").touch()
        follower.start()
        assert follower.process.wait(PATIENCE) == -signal.SIGKILL
        (follower.dir / "die-after-load").unlink()
    else:
        seen = len(follower.log())
        follower.start()
        until(lambda: '"outcome":"installed"' in follower.log()[seen:], "the leader's checkpoint")
        follower.kill()
    follower.start()
    c.await_writes(300)


SCENARIOS: dict[str, Callable[[Cluster], None]] = {
    "no bug": no_bug,
    **{f"{name} in the leader's {place}": functools.partial(bug, place, name)
       for place in ("apply", "compaction") for name in KINDS},
    "a follower is killed at the end of a load": functools.partial(kill_after_load, True),
    "a follower is killed after a load": functools.partial(kill_after_load, False),
}


def play(program: Path, name: str, mode: str) -> bool:
    c = Cluster()
    with tempfile.TemporaryDirectory(prefix="rguard-rocksdb-") as folder:
        try:
            peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
            c.nodes.extend(Node(program, Path(folder), id, peers, mode) for id in (1, 2, 3))
            with c.writing():
                c.warm_up()
                SCENARIOS[name](c)
            c.verify()
            print(f"ok   {name} ({mode}): {len(c.acknowledged)} writes acknowledged, none lost")
            return True
        except (AssertionError, OSError, subprocess.TimeoutExpired):
            print(*(f"-- node {node.id}\n{node.log()}" for node in c.nodes), traceback.format_exc(), sep="\n")
            print(f"FAIL {name} ({mode})")
            return False
        finally:
            for node in c.nodes:
                node.kill()


def main() -> int:
    modes = ["default", "thorough"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", type=Path, default=Path("build"), help="the folder with bin/rocksdb-node")
    parser.add_argument("--modes", nargs="+", choices=modes, default=modes)
    parser.add_argument("--only", default="", metavar="TEXT", help="only the scenarios whose names contain this")
    args = parser.parse_args()
    names = [name for name in SCENARIOS if args.only in name]
    if not names:
        parser.error(f"no scenario has '{args.only}' in its name; there are: {', '.join(SCENARIOS)}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    passed = [play(args.build.resolve() / "bin/rocksdb-node", name, mode) for mode in args.modes for name in names]
    print(f"{sum(passed)} passed, {len(passed) - sum(passed)} failed")
    return int(not all(passed))


if __name__ == "__main__":
    sys.exit(main())
