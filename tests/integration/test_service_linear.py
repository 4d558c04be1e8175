# SPDX-License-Identifier: Apache-2.0
"""Threads submit and query on all members of list_engine.c, through kills, partitions, restarts and an upgrade."""
import contextlib
import itertools
import math
import random
import socket
import struct
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import BIN, PATIENCE, Cluster, ClusterTest, Node, free_port, release, until
from test_linear import Op, is_linearizable
from test_restart import HEAP

ELOST, EOLDMEMBER = -20023, -20027
SOURCES = "-D_GNU_SOURCE $TREE/tests/integration/front_end.c $TREE/tests/integration/list_engine.c"
LONG = 1000 * PATIENCE // 2  # ms


class Member(Node):
    """Peers reach a member through a relay, which holds back the bytes of a link (from, to) while that is in `cut`."""

    def __init__(self, test, id):
        super().__init__(id, f"{id}.log")
        self.test, self.port, self.bind, self.served = test, free_port(), free_port(), 0
        self.relay = test.enterContext(socket.create_server(("127.0.0.1", free_port())))
        test.addCleanup(self.relay.shutdown, socket.SHUT_RDWR)
        Path(str(id)).mkdir()
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.connect, args=self.relay.accept()[:1], daemon=True).start()

    def connect(self, peer):
        with contextlib.suppress(OSError, struct.error), peer, \
                socket.create_connection(("127.0.0.1", self.bind)) as own:
            sender, = struct.unpack_from("<Q", peer.recv(24, socket.MSG_PEEK | socket.MSG_WAITALL), 16)
            back = threading.Thread(target=self.carry, args=(own, peer, (self.id, sender)), daemon=True)
            back.start()
            self.carry(peer, own, (sender, self.id))
            back.join()

    def carry(self, source, sink, link):
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65536):
                if link in self.test.cut:
                    until(lambda: link not in self.test.cut)
                    if random.random() < 0.5:  # The bytes are lost, or else they come late.
                        break
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def start(self, program=None):
        peers = ",".join("%s:%d" % node.relay.getsockname() for node in self.test.nodes)
        words = f"dir={self.id}", f"bind=127.0.0.1:{self.bind}", f"port={self.port}"
        self.spawn([program or BIN / "service-node", self.id, peers, *words], {} if program else HEAP,
                   stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
        self.test.addCleanup(self.process.stdin.close)

    @contextlib.contextmanager
    def client(self):
        def ask(line):
            sock.sendall(line.encode() + b"\n")
            if not (reply := file.readline()).endswith("\n"):
                raise ConnectionResetError
            return [*map(int, reply.split())]
        with socket.create_connection(("127.0.0.1", self.port), PATIENCE) as sock, sock.makefile() as file:
            yield ask

    def ask(self, line):
        with self.client() as ask:
            return ask(line)


class Service(ClusterTest):
    def setUp(self):
        super().setUp()
        self.cut, self.clock, self.registers, self.outcomes = set(), itertools.count(1), {}, {}
        self.nodes = self.enterContext(Cluster(Member(self, id) for id in (1, 2, 3))).nodes

    def write(self, ask, key, ms, verb="set"):
        """Records one write, whose value is its time, and returns its status."""
        began, reply = next(self.clock), [ELOST]
        try:
            reply = ask(f"{verb} {key} {began} {ms}")
        finally:
            self.outcomes[began] = reply
            if reply[0] in (0, ELOST):
                ended = math.inf if reply[0] else next(self.clock)
                self.registers.setdefault(key, []).append(Op(began, ended, True, began))
        return reply[0]

    def read(self, ask, key, ms):
        began = next(self.clock)
        status, *value = ask(f"get {key} 0 {ms}")
        if status == 0:
            self.registers.setdefault(key, []).append(Op(began, next(self.clock), False, value[0] or None))
        return status

    def client(self, node, ms, done):
        while not done.wait(0.02):
            with contextlib.suppress(ConnectionError), node.client() as ask:
                while not done.wait(random.random() * 0.03):
                    self.read(ask, random.randrange(4), ms)
                    if self.write(ask, random.randrange(4), ms) == 0:
                        node.served += 1

    @contextlib.contextmanager
    def checked_load(self):
        done = threading.Event()
        with ThreadPoolExecutor(12) as pool, contextlib.ExitStack() as stack:
            stack.callback(done.set)
            clients = [pool.submit(self.client, node, ms, done) for node in self.nodes for ms in (5, 100, LONG, LONG)]
            yield
        for client in clients:
            client.result()
        self.assertTrue(all(map(is_linearizable, self.registers.values())))
        for node in self.nodes:
            status, *values = until(lambda: node.ask(f"all 0 0 {LONG}"))
            positions = {value: at for at, value in enumerate(values, 1)}
            self.assertEqual((status, len(positions)), (0, len(values)), "a write is applied twice")
            for value, (status, *position) in self.outcomes.items():
                if status != ELOST:
                    self.assertEqual(positions.get(value), None if status else position[0], (value, status))

    def serve(self, *nodes, writes=10):
        """Waits until these nodes, or all, have acknowledged further writes."""
        goals = {node: node.served + writes for node in nodes or self.nodes}
        until(lambda: all(node.served >= goal for node, goal in goals.items()), "writes on each node")

    def roles(self):
        """Returns the nodes, the leader first."""
        leader = until(lambda: self.nodes[0].ask("info")[1])
        return sorted(self.nodes, key=lambda node: node.id != leader)

    def test_through_kills_partitions_and_restarts_in_place(self):
        for node in self.nodes:
            node.start()
        with self.checked_load():
            for role in 0, 1:
                self.serve()
                victim = (others := self.roles()).pop(role)
                victim.kill()
                self.serve(*others)
                victim.start()

                # A follower is only made deaf, so its commands are applied, and come back in a snapshot.
                self.serve()
                victim = (others := self.roles()).pop(role)
                self.cut = {(n.id, victim.id) for n in others} | {(victim.id, n.id) for n in others if role == 0}
                self.serve(*others, writes=50)
                self.cut = set()

                self.serve()
                victim = self.roles()[role]
                restarts = until(lambda: victim.ask("info"))[2]
                with contextlib.suppress(ConnectionError):
                    victim.ask("bug")
                # If the heap had sampled the first block, that one overrun was proof enough for a mitigation.
                is_padded = role == 1 and any("slot_guard" in node.log.read_text() for node in self.nodes)
                until(lambda: is_padded or victim.ask("info")[2] > restarts, "a restart in place")
            until(lambda: self.write(self.roles()[1].ask, 9, LONG) == 0, "a result with a tolerated overrun")
            self.serve()

    def test_a_command_that_names_a_version_is_not_forwarded_to_0_4(self):
        old = release("0.4")
        self.shell(f"cc -DRELEASE_0_4 -I{old}/include {SOURCES} "
                   f"{old}/libraftguard.so.0 -Wl,-rpath,{old} -luv -o old")
        first, second, third = self.nodes
        first.start()
        second.start()
        third.start("./old")

        def status_under(leader):
            for node in self.nodes:
                node.ask(f"lead {leader.id}")
            return first.ask("info")[1] == leader.id and [self.write(first.ask, 0, LONG, "new")]
        with self.checked_load():
            until(lambda: status_under(third) == [EOLDMEMBER])
            self.serve()
            until(lambda: status_under(second) == [0])
            self.serve()

    def test_through_a_rolling_upgrade(self):
        old = release("0.3")
        self.shell(f"cc -I{old}/include {SOURCES} "
                   f"{old}/libraftguard.so.0 -Wl,-rpath,{old} -luv -o old")
        first, second, third = self.nodes
        first.start()
        second.start("./old")
        third.start("./old")

        def is_told_why():
            first.ask("lead 2")
            return self.write(first.ask, 0, 50) == EOLDMEMBER

        def a_new_member_leads():
            if (leader := first.ask("info")[1]) == third.id:
                with third.frozen():
                    self.serve(first, second)
            return leader in (first.id, second.id)
        with self.checked_load():
            until(is_told_why)
            self.assertEqual(self.read(first.ask, 0, LONG), 0)
            second.kill()
            second.start()
            until(a_new_member_leads)

            def old_member_catches_up():
                return a_new_member_leads() and any(Path(str(third.id)).glob("snapshot-*"))
            until(old_member_catches_up)
            third.kill()
            third.start()
            self.serve()
