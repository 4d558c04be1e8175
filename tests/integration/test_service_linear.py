# SPDX-License-Identifier: Apache-2.0
"""Threads submit and query on all members of list_engine.c, with short and long deadlines, and beside release 0.9."""
import contextlib
import functools
import random
import socket
import subprocess
from pathlib import Path

from cluster import BIN, PATIENCE, Cluster, ClusterTest, Node, free_port, in_threads, release, until
from linear import KEYS, History, Outcome

ELOST = -20023
SOURCES = "-D_GNU_SOURCE $TREE/tests/integration/front_end.c $TREE/tests/integration/list_engine.c"
LONG = 1000 * PATIENCE // 2  # ms


class Member(Node):
    def __init__(self, test, id):
        super().__init__(id, f"{id}.log")
        self.test, self.port, self.address = test, free_port(), f"127.0.0.1:{free_port()}"
        Path(str(id)).mkdir()

    def start(self, program=None):
        peers = ",".join(node.address for node in self.test.nodes)
        heap = {} if program else {"LD_PRELOAD": str(BIN.parent / "librguard-heap.so")}
        self.spawn([program or BIN / "service-node", self.id, peers, f"dir={self.id}", f"port={self.port}"], heap,
                   stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
        self.test.addCleanup(self.process.stdin.close)

    def ask(self, line):
        with socket.create_connection(("127.0.0.1", self.port), PATIENCE) as sock, sock.makefile() as file:
            sock.sendall(line.encode() + b"\n")
            if not (reply := file.readline()).endswith("\n"):
                raise ConnectionResetError
            return [*map(int, reply.split())]


class Service(ClusterTest):
    def setUp(self):
        super().setUp()
        self.history, self.positions = History(), {}
        self.nodes = self.enterContext(Cluster(Member(self, id) for id in (1, 2, 3))).nodes

    def write(self, node, key, ms, verb="set"):
        """Records one write, and returns its status."""
        def send(value):
            reply[:] = node.ask(f"{verb} {key} {value} {ms}")
            if reply[0] != 0:
                return Outcome.UNKNOWN if reply[0] == ELOST else Outcome.REFUSED
            self.positions[value] = reply[1]
            return Outcome.APPLIED
        reply = []
        self.history.write(node, key, send)
        return reply[0]

    def operate(self, node, ms):
        key = random.randrange(KEYS)
        self.history.read(key, lambda: [] if (reply := node.ask(f"get {key} 0 {ms}"))[0] else [reply[1] or None])
        self.write(node, random.randrange(KEYS), ms)

    @contextlib.contextmanager
    def checked_load(self):
        with in_threads([functools.partial(self.operate, node, ms) for node in self.nodes for ms in (5, 100, LONG)]):
            yield
        self.history.check()
        for node in self.nodes:
            _, *values = until(lambda: (reply := node.ask(f"all 0 0 {LONG}"))[0] == 0 and reply)
            self.history.check_applied(values)
            self.assertEqual([values[at - 1] for at in self.positions.values()], list(self.positions), "the results")

    def serve(self, *nodes):
        self.history.await_writes(nodes or self.nodes, 10)

    def test_deadlines_and_results_through_kills_pauses_and_overruns(self):
        for node in self.nodes:
            node.start()
        with self.checked_load():
            for role in 0, 1:
                self.serve()
                leader = until(lambda: self.nodes[0].ask("info")[1])
                victim = (others := sorted(self.nodes, key=lambda node: node.id != leader)).pop(role)
                with victim.frozen():
                    self.serve(*others)
                self.serve()
                victim.kill()
                self.serve(*others)
                victim.start()
                self.serve()
                with contextlib.suppress(ConnectionError):  # The overrun may restart the node before it replies.
                    others[0].ask("bug")
            self.serve()
            until(lambda: self.write(self.nodes[0], 9, LONG) == 0, "a result with a tolerated overrun")
            self.serve()

    def test_through_a_rolling_upgrade(self):
        old = release("0.9")
        self.shell(f"cc -I{old}/include {SOURCES} {old}/libraftguard.so.0 -Wl,-rpath,{old} -luv -o old")
        first, second, third = self.nodes
        first.start()
        second.start("./old")
        third.start("./old")

        def leads(leader):
            for node in self.nodes:
                node.ask(f"lead {leader.id}")
            return all(node.ask("info")[1] == leader.id for node in self.nodes)
        with self.checked_load():
            for upgraded in second, third:
                for leader in third, first:
                    until(lambda: leads(leader), f"node {leader.id} to lead")
                    self.serve()
                    for node in self.nodes:
                        until(lambda: self.write(node, 0, LONG, "new") == 0, "a command that names a version")
                upgraded.kill()
                upgraded.start()
            self.serve()
