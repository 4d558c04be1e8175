# SPDX-License-Identifier: Apache-2.0
"""Each read returns the value that was written last, or nothing, while bits of stored values flip on every node."""
import collections
import contextlib
import itertools
import math
import random
import re
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

from cluster import KvCluster, LibraryTest, run, until
from resp import TypedClient

# An operation on one register. A write whose outcome is unknown never ends. The first value is None.
Op = collections.namedtuple("Op", "began ended writes value")


def is_linearizable(ops):
    """Every value is written once, so a write and its reads are adjacent in any linearization. There is one exactly
    if no read ends before its write begins, and no two such groups each have an operation before one of the other.
    See P. Gibbons, E. Korach: Testing Shared Memories. SIAM Journal on Computing 26(4), 1997."""
    ops = [Op(-1, -1, True, None), *ops]
    written, groups = {op.value: op.began for op in ops if op.writes}, collections.defaultdict(list)
    for op in ops:
        groups[op.value].append(op)
    spans = [(min(op.ended for op in group), max(op.began for op in group)) for group in groups.values()]
    return (all(op.ended >= written.get(op.value, math.inf) for op in ops)
            and not any(a[0] < b[1] and b[0] < a[1] for a, b in itertools.combinations(spans, 2)))


class Checker(unittest.TestCase):
    def test_against_trying_every_order(self):
        def any_order(left, held):
            first_end = min((op.ended for op in left), default=math.inf)
            return first_end == math.inf or any(any_order(left - {op}, op.value) for op in left
                                                if op.began < first_end and (op.writes or op.value == held))
        dice, verdicts = random.Random(1), collections.Counter()
        for _ in range(10000):
            times = dice.sample(range(12), 12)
            ops = [Op(began, dice.choice((ended, ended, math.inf)), True, i) if dice.random() < 0.6
                   else Op(began, ended, False, dice.choice((None, 0, 1, 2)))
                   for i, (began, ended) in enumerate(map(sorted, zip(times[:6], times[6:])))]
            self.assertEqual(verdict := is_linearizable(ops), any_order(set(ops), None), ops)
            verdicts[verdict] += 1
        self.assertGreater(min(verdicts[True], verdicts[False]), 1000)


class Clients(LibraryTest):
    def client(self, done):
        while not done.wait(0.005):
            with contextlib.suppress(OSError), random.choice(self.cluster.nodes).socket() as sock, \
                    contextlib.closing(TypedClient(sock)) as client:
                while not done.wait(0.002) and self.operate(client):
                    pass

    def operate(self, client):
        """Records one operation, and returns whether it has succeeded."""
        key, writes, began, reply = random.randrange(4), random.random() < 0.25, next(self.clock), "-UNKNOWN"
        value = b"w.%d.%d" % (began, began)  # A node may always flip the same bit, so a flip must show anywhere.
        with contextlib.suppress(OSError):
            reply = client(["SET", key, value] if writes else ["GET", key])
        if not (failed := isinstance(reply, str) and reply[0] == "-"):
            value = value if writes else None if reply == "$-1" else reply
            self.registers[key].append(Op(began, next(self.clock), writes, value))
        elif writes and reply.startswith("-UNKNOWN"):
            self.registers[key].append(Op(began, math.inf, True, value))
        return not failed

    def revive(self):
        """Two nodes that are wrong at the same time can end. One that is hit again while it rebuilds its state rightly
        takes its engine for not deterministic, and is poisoned. Both need a new start."""
        for node in self.cluster.nodes:
            if node.runs() and node.info()["ladder"] == "poisoned":
                node.kill()
            if not node.runs():
                self.cluster.start(node)

    def hurt(self, off, enough):
        """Flips a bit of the next value that a node stores, again and again."""
        def flip():
            node = random.choice([n for n in cluster.nodes if n.info()["role"] == "leader"] * 3 + cluster.nodes)
            run(f"rguard-fp -s {node.port}.sock set kv/apply 1*bitflip(1)")
            self.revive()
            return enough()
        cluster = self.cluster = KvCluster(self, "--watch on", off).found()
        self.registers, self.clock, done = [[] for _ in range(4)], itertools.count(), threading.Event()
        self.arm(cluster.leader(), "kv/node", "1*bitflip(1)")
        with ThreadPoolExecutor(6) as pool, contextlib.ExitStack() as stack:
            stack.callback(done.set)
            clients = [pool.submit(self.client, done) for _ in range(6)]
            until(flip, seconds=90, pause=0.1)
        for client in clients:
            client.result()
        return all(map(is_linearizable, self.registers))

    def test_no_client_sees_the_damage(self):
        def enough():
            met = any(e["violation"]["kind"] == "value" for n in self.cluster.nodes for e in n.events("violation"))
            return met and sum(map(len, self.registers)) > 500 and time.monotonic() > end
        end = time.monotonic() + 7
        self.assertTrue(self.hurt("", enough))
        until(lambda: self.revive() or len(self.cluster.states()) == 1, "one state")
        self.cluster.converge()
        self.cluster.kill()

    def test_without_the_check_of_reads_they_do(self):
        self.engine = "arena"  # LMDB has another check, which test_kv_lmdb.py switches off.
        self.assertFalse(self.hurt("expect", lambda: any(
            op.value and not re.fullmatch(rb"w\.(\d+)\.\1", op.value) for ops in self.registers for op in ops)))
        self.cluster.kill()
