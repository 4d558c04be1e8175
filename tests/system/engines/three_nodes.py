# SPDX-License-Identifier: Apache-2.0
"""Three nodes under a supervisor, and such a cluster with a shape of the census."""
import abc
import contextlib
import itertools
import os
import socket
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from census import Shape
from matrix import Broken, environment  # That module puts tests/lib on the path.
from cluster import PATIENCE, Cluster, Node, free_port, in_threads, member_list

WARM_UP = 150  # The store is full after so many commands.
RESTART_DELAY = 0.1  # The supervisor starts a process again after so many seconds, as systemd does.
WRITE_PAUSE = 0.05  # The ordinary client waits for so many seconds between two writes.
Switches = tuple[str, str, str]


class LineNode(Node):  # type: ignore[misc]
    """A node of a program of lines.c. `restarts` counts those in place and those by the supervisor."""

    def __init__(self, id: int, folder: Path) -> None:
        super().__init__(id, folder / f"{id}.log")
        self.port, self.address, self.dir = free_port(), f"127.0.0.1:{free_port()}", folder / str(id)
        self.starts = 0
        self.wrong: list[str] = []  # These requests have got a wrong answer, whether they had the bug or not.

    def said(self) -> str:
        return str(self.log.read_text(errors="replace"))

    def restarts(self) -> int:
        return self.starts - 1 + self.said().count("restarted in place")

    def ask(self, line: str) -> str:
        """Returns the node's answer, which begins with "error" if there is none."""
        try:
            with socket.create_connection(("127.0.0.1", self.port), PATIENCE) as sock, sock.makefile() as answers:
                sock.sendall(f"{line}\n".encode())
                answer = answers.readline().strip() or "error lost"
        except ConnectionRefusedError:
            return "error down"
        except OSError as error:
            return f"error {error}"
        if answer.isdigit() and answer != "0":
            self.wrong.append(line)
        return answer


class Supervised(Cluster):  # type: ignore[misc]
    """Three such nodes. `off` has the test switches of each node."""

    def __init__(self, program: Path, env: dict[str, str], flags: str, off: Switches = ("", "", "")) -> None:
        super().__init__()
        self.program, self.flags, self.off = program, flags.split(), off
        kept = "LD_LIBRARY_PATH", "RGUARD_FOUNDING"
        self.env = {name: value for name, value in os.environ.items() if name in kept} | env
        self.turns = itertools.count()
        self.supervisor_lock = threading.Lock()  # The supervisor starts no process while another thread holds this.

    @abc.abstractmethod
    def write_to(self, node: LineNode) -> bool:
        """Sends an ordinary write, and tells whether it is acknowledged."""

    def start(self, node: LineNode) -> None:
        command = [self.program, "--id", node.id, "--dir", node.dir, "--listen", f"127.0.0.1:{node.port}",
                   "--peers", member_list(self.nodes), *self.flags]
        off = self.off[node.id - 1]
        node.spawn(command, {"RGUARD_TEST_OFF": off} if off else {}, inherited=self.env)
        node.starts += 1

    @contextlib.contextmanager
    def running_in(self, folder: Path) -> Iterator[None]:
        """Starts the nodes, and kills them after the block."""
        self.nodes = [LineNode(id, folder) for id in (1, 2, 3)]
        with self:
            for node in self.nodes:
                self.start(node)
            yield

    def supervise(self) -> None:
        """Starts the nodes that have ended."""
        time.sleep(RESTART_DELAY)
        with self.supervisor_lock:
            for node in self.started():
                if not node.runs():
                    self.start(node)

    def next_node(self) -> LineNode:
        return self.nodes[next(self.turns) % len(self.nodes)]

    def write(self, seconds: float) -> bool:
        """Returns True once an ordinary write is acknowledged, or False after so many seconds."""
        end = time.monotonic() + seconds
        while not self.write_to(self.next_node()):
            if time.monotonic() > end:
                return False
            time.sleep(WRITE_PAUSE)
        return True

    def all_write(self) -> bool:
        """Tells whether each node acknowledges a write. One that still replays its log does so only afterwards."""
        return all(map(self.write_to, self.nodes))

    def restarts(self) -> list[int]:
        return [node.restarts() for node in self.nodes]

    def settle(self, quiet: float, seconds: float = PATIENCE) -> bool:
        """Returns True once all nodes have served for `quiet` seconds without a restart, or False after `seconds`."""
        began = since = time.monotonic()
        restarts = self.restarts()
        while time.monotonic() - since < quiet or not self.all_write() or restarts != self.restarts():
            time.sleep(WRITE_PAUSE)
            if restarts != (restarts := self.restarts()) or any(n.ask("state") != "serving" for n in self.nodes):
                since = time.monotonic()
            if time.monotonic() - began > seconds:
                return False
        return True


class ThreeNodes(Supervised):
    """The nodes are those of census_node.c, and a client keeps writing."""

    def __init__(self, build: Path, shape: Shape, site: str, allocator: str, flags: str = "",
                 off: Switches = ("", "", "")) -> None:
        env = environment(build, allocator) | {"CENSUS_SHAPE": shape.name, "CENSUS_SITE": site}
        super().__init__(build / "bin/census-node", env, flags, off)
        self.acks: list[float] = []  # The ordinary writes were acknowledged at these times.
        self.seeds = itertools.count()

    @contextlib.contextmanager
    def running(self) -> Iterator["ThreeNodes"]:
        """Starts the cluster, and warms up its commands and its queries."""
        with tempfile.TemporaryDirectory(prefix="rguard-detect-") as folder, self.running_in(Path(folder)):
            for _ in range(WARM_UP):
                if not self.write(PATIENCE):
                    raise Broken(f"the cluster takes no writes before its bug\n{self.nodes[0].said()}")
                for node in self.nodes:
                    node.ask(f"query 0 {next(self.seeds)}")
            with in_threads([self.supervise, self.write_to_each], pause=0):
                yield self

    def write_to(self, node: LineNode) -> bool:
        return not node.ask(f"command 0 {next(self.seeds)}").startswith("error")

    def write_to_each(self) -> None:
        """Each write goes to the next node, and none waits for the last one's answer."""
        def write_and_note(node: LineNode) -> None:
            if self.write_to(node):
                self.acks.append(time.monotonic())

        for node in self.nodes:
            time.sleep(WRITE_PAUSE)
            threading.Thread(target=write_and_note, args=[node], daemon=True).start()

    def strike(self, place: str) -> str:
        """Sends the bug as a new command or query to the next node that is up, and returns the answer."""
        for _ in self.nodes:
            if (answer := self.next_node().ask(f"{place} 1 {next(self.seeds)}")) != "error down":
                break
        return answer

    def longest_pause(self, since: float) -> float:
        """Returns the longest time without an acknowledged write, in seconds."""
        times = [since, *sorted(at for at in self.acks if at > since), time.monotonic()]
        return max(later - earlier for earlier, later in itertools.pairwise(times))
