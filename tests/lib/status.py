# SPDX-License-Identifier: Apache-2.0
"""What the tests of rguard-status share: its reports as data, a node that can have troubles, and a network that can."""
import contextlib
import json
import os
import re
import socket
import subprocess
import threading
import unittest
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from cluster import BIN, NO_WATCHDOG, ClusterTest, MainNode, RaftCluster, peers, run, until
from relay import Relay

Network = Callable[[int, int, bytes], bytes]
lengthy = unittest.skipIf(os.environ.get("RGUARD_TEST_BRIEF"), "runs only with .ci/run --all")


def ask(*words: object) -> Any:
    """Returns the JSON of the tool, with its exit code under "exit"."""
    done = subprocess.run([BIN / "rguard-status", "--json", *map(str, words)], capture_output=True, text=True)
    return json.loads(done.stdout or "{}") | {"exit": done.returncode}


def status(*words: str) -> Any:
    """Like ask(), but with the members by id. A word may be several, with blanks between them."""
    seen = {"troubles": [], "notes": [], "members": []} | ask(*" ".join(words).split())
    return seen | {"members": {member["id"]: member for member in seen["members"]}}


def records(*sources: object, **fields: object) -> list[Any]:
    """Returns the records that have these fields, from the histories of these addresses and directories."""
    return [record for record in ask("--history", *sources)["records"] if fields.items() <= record.items()]


class Troubled(MainNode):  # type: ignore[misc]
    """A node of tests/integration/troubled_program.c."""
    program = "troubled-program"


class Filter(Relay):
    """Passes each piece of a connection through `network`, with the ids of its sender and receiver. A tool has 0."""

    def __init__(self, node: Troubled, network: Network) -> None:
        self.id, self.network = node.id, network
        super().__init__(node)

    def copy(self, source: socket.socket, target: socket.socket) -> None:
        sender, receiver = (self.callers.get(end, self.id) for end in (source, target))
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65536):
                target.sendall(self.network(sender, receiver, data))
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RD)


class StatusTest(ClusterTest):  # type: ignore[misc]
    def start(self, flags: str = "", **env: str) -> list[Troubled]:
        """Starts three nodes, and does not wait for them to agree."""
        nodes = [Troubled(self, id) for id in (1, 2, 3)]
        return [node.start(NO_WATCHDOG + flags, peers(nodes), **env) for node in nodes]

    def cluster(self, flags: str = "", **env: str) -> list[Troubled]:
        """Returns three nodes, the leader first, once any of them can be spared."""
        return list(RaftCluster(self, NO_WATCHDOG + flags, kind=Troubled).found(**env).roles())

    def relayed(self, network: Network) -> list[Troubled]:
        """Starts three nodes behind relays, which pass no datagrams."""
        nodes = [Troubled(self, id) for id in (1, 2, 3)]
        return [node.start(NO_WATCHDOG + Filter(node, network).bind, peers(nodes)) for node in nodes]

    def named(self, code: str, member: Troubled | None, *words: str, text: str = "") -> Any:
        """Waits until the status has this trouble or note for the node `member`, or for any if that is None.
        `self.seen` is then the whole status."""
        def found() -> list[Any]:
            self.seen = status(*words)
            return [f for f in self.seen["troubles"] + self.seen["notes"]
                    if f["code"] == code and (member is None or f["member"] == member.id) and text in f["text"]]
        try:
            return until(found, code)[0]
        except TimeoutError as error:
            raise AssertionError(self.seen) from error

    def prints(self, code: int, pattern: str, line: str) -> None:
        """Waits until a command has this exit code and output. An election can change both for a moment."""
        until(lambda: (got := run(line))[0] == code and re.search(pattern, got[1]), f"{line} to print {pattern}")

    def healthy(self, nodes: list[Troubled], *words: str) -> list[Troubled]:
        """Waits until there is no trouble, and returns the nodes with the leader first."""
        seen = until(lambda: (s := status(nodes[0].address, *words))["exit"] == 0 and s, "health")
        return sorted(nodes, key=lambda node: bool(node.id != seen["leader"]))

    @contextlib.contextmanager
    def load(self, node: Troubled, line: str, clients: int, pause: float = 0) -> Iterator[None]:
        """During the block, so many threads send the line again and again."""
        def client() -> None:
            while not done.wait(pause):
                node.send(line)
        done = threading.Event()
        with ThreadPoolExecutor(clients) as pool, contextlib.ExitStack() as stack:
            stack.callback(done.set)
            for _ in range(clients):
                pool.submit(client)
            yield
