# SPDX-License-Identifier: Apache-2.0
"""Clients write and read on all members, which are killed, frozen, cut off, and hurt in memory and on disk.

The history is linearizable, each write is applied as often as its client was told, and no process ends for a reason
that it was not given. RGUARD_TEST_SEED chooses the order of the faults; the machine decides what they meet."""
import collections
import contextlib
import functools
import math
import os
import random
import signal
import unittest

from cluster import ClusterTest, RaftCluster, in_threads, lengthy, until
from linear import VALUE, History, Op, Outcome, is_linearizable

SEED = int(os.environ.get("RGUARD_TEST_SEED", "20260101"), 0)


class Checker(unittest.TestCase):
    def test_against_trying_every_order(self):
        def any_order(left, held):
            first_end = min((op.ended for op in left), default=math.inf)
            return first_end == math.inf or any(any_order(left - {op}, op.value) for op in left
                                                if op.began < first_end and (op.writes or op.value == held))
        dice, verdicts = random.Random(1), collections.Counter()
        for _ in range(3000):
            times = dice.sample(range(12), 12)
            ops = [Op(began, dice.choice((ended, ended, math.inf)), True, i) if dice.random() < 0.6
                   else Op(began, ended, False, dice.choice((None, 0, 1, 2)))
                   for i, (began, ended) in enumerate(map(sorted, zip(times[:6], times[6:])))]
            self.assertEqual(verdict := is_linearizable(ops), any_order(set(ops), None), ops)
            verdicts[verdict] += 1
        self.assertGreater(min(verdicts[True], verdicts[False]), 300)

    def test_a_stale_read_and_a_lost_repeated_or_refused_write_are_noticed(self):
        history = History()
        for outcome in Outcome:
            history.write(None, 0, lambda _: outcome)
        applied, refused, unknown = history.outcomes
        history.check_applied([applied, unknown])
        for wrong in [], [applied, applied], [applied, refused], [applied, unknown, unknown]:
            self.assertRaises(AssertionError, history.check_applied, wrong)
        history.check()
        history.read(0, lambda: [None])
        self.assertRaises(AssertionError, history.check)


class InMemory(ClusterTest):
    """Each fault is a context manager. The other members have to serve while it lasts."""
    KIND = "plain"

    @contextlib.contextmanager
    def killed(self, node):
        self.assertEqual(node.kill(), -signal.SIGKILL)
        yield
        self.cluster.start(node)

    @contextlib.contextmanager
    def stopped(self, node):
        node.stop()
        yield
        self.cluster.start(node)

    def frozen(self, node):
        return node.frozen()

    @contextlib.contextmanager
    def deaf(self, node):
        """The commands of a deaf follower are applied, and come back in a snapshot."""
        self.arm(node, "raftlog/receive", "return(1)")
        yield
        self.arm(node, "raftlog/receive", "off")

    @contextlib.contextmanager
    def with_failed_disk(self, node):
        self.arm(node, "wal/write", "errno(EIO)")
        until(lambda: not node.runs(), "the end of the process")
        yield
        self.cluster.start(node)

    @contextlib.contextmanager
    def with_overrun(self, node):
        def noticed():
            return sum(int(count or 0) for count in map(node.info().get, ("violations", "tolerated")))
        before = noticed()
        self.arm(node, "kv/apply", "1*overrun(16)")
        until(lambda: noticed() > before, "the overrun to be noticed")
        yield

    @contextlib.contextmanager
    def killed_with_all(self, node):
        self.cluster.kill()
        self.cluster.start(*(other for other in self.cluster.nodes if other is not node))
        yield
        self.cluster.start(node)

    def applied_by(self, node):
        """Returns the values in a new snapshot, which has the test library's table of all writes."""
        self.cluster.change(f"snapshot {node.id}")
        newest = max(node.files("snapshot-*"), key=lambda path: int(path.name.split("-")[1]))
        files = [file for file in (newest, *newest.rglob("*")) if file.is_file()]
        return [int(value) for file in files for value in VALUE.findall(file.read_text("latin-1"))]

    def test_each_fault_of_the_leader_and_of_a_follower(self):
        print(f"# RGUARD_TEST_SEED={SEED}")
        cluster = self.cluster = RaftCluster(self, f"--kind {self.KIND} --watch on --snapshot-threshold 40").found()
        history = History()
        faults = [(fault, role) for role in (0, 1) for fault in (
            self.killed, self.stopped, self.frozen, self.deaf, self.with_failed_disk, self.with_overrun,
            self.killed_with_all)]
        random.Random(SEED).shuffle(faults)
        with in_threads([functools.partial(history.operate, node) for node in 2 * cluster.nodes]):
            for fault, role in faults:
                victim = (others := cluster.roles()).pop(role)
                print(f"# node {victim.id} is {fault.__name__}")
                with fault(victim):
                    history.await_writes(others, 10)
                history.await_writes(cluster.nodes)
                cluster.settle()
        history.check()
        cluster.converge()
        for node in cluster.nodes:
            history.check_applied(self.applied_by(node))


@lengthy
class OnDisk(InMemory):
    KIND = "concurrent"
