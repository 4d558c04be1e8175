# SPDX-License-Identifier: Apache-2.0
"""Three nodes of records_node.c, whose writes all go into a model, and what an operator can do to them."""
import contextlib
import itertools
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from matrix import Broken, environment
from model import Cells, Model
from three_nodes import LineNode, Supervised
from cluster import in_threads, member_list

QUIET = 1.2  # A cluster has recovered after so many seconds without a restart, in which the sweep has passed.
# With a threshold, a slow replay causes no snapshot, which would take the faulty entries out of the next one.
FLAGS = "--election 500 --snapshot-threshold 1000000"
BUILD_ID_NOTE = b"\3\0\0\0GNU\0"  # In an ELF file, the build id follows these bytes.


class Unreadable(Exception):
    """The cluster needs an operator, so its writes cannot be judged."""


class RecordsCluster(Supervised):
    """A cluster that does not serve for `patience` seconds is unreadable."""

    def __init__(self, build: Path, program: str, env: dict[str, str], folder: Path, patience: float) -> None:
        super().__init__(build / "bin" / program, environment(build, "ours") | env, FLAGS)
        self.build, self.folder, self.patience, self.model = build, folder, patience, Model()
        self.ordinary_keys = itertools.cycle(range(1000))
        self.uncaught = 0  # So many commands have run the bug's code, with a right answer, before any restart.
        self.asked_snapshot = 0  # The last snapshot that was asked for ends with this entry at the latest.

    @contextlib.contextmanager
    def running(self) -> Iterator["RecordsCluster"]:
        with self.running_in(self.folder), in_threads([self.supervise], pause=0):
            self.await_reads()
            yield self

    def note(self, text: str) -> None:
        """Adds a line to the client's log, and to that of each node."""
        for path in self.folder / "client.log", *(node.log for node in self.nodes):
            with path.open("a") as log:
                print("----", text, file=log)

    # ---- the client

    def submit(self, node: LineNode, verb: str, key: int, n: int = 0, count: int = 1) -> bool:
        write = self.model.new_write(verb, key, n, count)
        answer = node.ask(str(write))
        stored = int(answer.split()[1]) if answer.startswith("ok") else None
        self.model.answered(write, stored)
        if verb not in ("create", "set", "resize", "cache", "move") and stored == write.value:
            self.uncaught += not any(self.restarts())
        with (self.folder / "client.log").open("a") as log:
            print(f"node {node.id}: {write}: {answer}", file=log)
        return stored is not None

    def write_to(self, node: LineNode) -> bool:
        return self.submit(node, "set", next(self.ordinary_keys))

    def send(self, verb: str, key: int, n: int = 0, count: int = 1) -> bool:
        """Sends a command once, to the next node that takes an ordinary write. Tells whether it is acknowledged."""
        end = time.monotonic() + self.patience
        while not self.write_to(node := self.next_node()):
            self.wait_unless_past(end, "no member takes a write")
        return self.submit(node, verb, key, n, count)

    def create(self, key: int, length: int, count: int = 1) -> None:
        if not self.submit(self.next_node(), "create", key, length, count):
            raise Broken(f"the cluster takes no writes before its bug\n{self.nodes[0].said()}")

    def wait_unless_past(self, end: float, trouble: str) -> None:
        if time.monotonic() > end:
            raise Unreadable(trouble)
        time.sleep(0.05)

    def await_reads(self) -> list[Cells]:
        """Returns all cells of each member that runs, from its first linearizable read that succeeds."""
        end, reads = time.monotonic() + self.patience, []
        for node in self.started():
            while not (answer := node.ask("read")).endswith(" end"):
                self.wait_unless_past(end, f"member {node.id} answers a read with: {answer[:100]}")
            numbers = map(int, answer.split()[1:-1])
            reads.append(dict(zip(numbers, numbers)))
        return reads

    def await_recovery(self) -> None:
        if not self.settle(QUIET, self.patience):
            raise Unreadable(f"the members are: {', '.join(node.ask('state') for node in self.nodes)}")

    # ---- the operator

    def tool(self, name: str, *words: object) -> str:
        done = subprocess.run([self.build / "bin" / name, *map(str, words)], capture_output=True, text=True)
        self.note(f"{name}: {done.stdout}{done.stderr}".strip())
        if done.returncode != 0:
            raise Unreadable(" ".join(f"{done.stdout} {done.stderr}".split()))
        return done.stdout

    @contextlib.contextmanager
    def stopped(self, *nodes: LineNode) -> Iterator[None]:
        """Stops these nodes, or all, and starts them afterwards. That does not count as a restart."""
        with self.supervisor_lock:
            processes = [node.process for node in nodes or self.nodes if node.process]
            for node in nodes or self.nodes:
                node.process = None
        for process in processes:
            process.terminate()
        for process in processes:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(5)
            process.kill()
            process.wait()
        try:
            yield
        finally:
            for node in nodes or self.nodes:
                self.start(node)
                node.starts -= 1

    def restart(self, *nodes: LineNode) -> None:
        with self.stopped(*nodes):
            pass

    def snapshot(self) -> None:
        addresses = [node.address for node in self.nodes]
        said = self.tool("rguard-member", "--timeout", round(self.patience), *addresses, "snapshot")
        self.asked_snapshot = max(map(int, re.findall(r"entry (\d+)", said)))

    def fail_snapshot(self) -> None:
        """Asks each member for a snapshot that must crash, and waits until it has put the next one off."""
        addresses = [node.address for node in self.nodes]
        for node in self.nodes:
            with contextlib.suppress(Unreadable):
                self.tool("rguard-member", "--timeout", round(self.patience), *addresses, "snapshot", node.id)
            end = time.monotonic() + self.patience
            while not re.search(r"has ended the process: .* may begin in [1-9]", node.said()):
                self.wait_unless_past(end, f"member {node.id} does not put its snapshot off")
            self.await_reads()

    def delete_mitigations(self) -> None:
        with self.stopped():
            for node in self.nodes:
                (node.dir / "mitigations").unlink(missing_ok=True)

    def change_build(self) -> None:
        """The new build has the same bug, and another build id."""
        code = bytearray(self.program.read_bytes())
        code[code.index(BUILD_ID_NOTE) + len(BUILD_ID_NOTE)] ^= 1
        draft, program = self.folder / "draft", self.folder / self.program.name
        draft.write_bytes(code)
        # Another thread's child may still have the draft open for writing, and then it cannot be executed.
        subprocess.run(["install", draft, program], check=True)
        with self.stopped():
            self.program = program

    def wipe_member(self) -> None:
        with self.stopped(self.nodes[2]):
            shutil.rmtree(self.nodes[2].dir)

    def save_backup(self) -> bool:
        """Tells whether the backup's log has all entries since the last snapshot that was asked for."""
        said = self.tool("rguard-backup", "save", self.nodes[0].dir, self.folder / "backup")
        return int(re.findall(r"snapshot at (\d+)", said)[0]) <= self.asked_snapshot

    def restore_backup(self) -> None:
        with self.stopped():
            cluster: list[str] = []
            for node in self.nodes:
                node.dir = self.folder / f"restored-{node.id}"
                said = self.tool("rguard-backup", "restore", self.folder / "backup", node.dir, "--id", node.id,
                                 "--peers", member_list(self.nodes), *cluster)
                cluster = cluster or ["--cluster", re.findall(r"^cluster (\S+)", said, re.MULTILINE)[0]]
