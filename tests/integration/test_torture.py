# SPDX-License-Identifier: Apache-2.0
"""Three nodes under load are killed, frozen, stopped, and hurt in memory and on disk, several at a time.

Afterwards every acknowledged write is there, the nodes are equal, and no process has ended for a reason that it was not
given. RGUARD_TEST_SEED chooses the faults and their order; the machine decides what they meet.

One known limit is excused and counted: a node that has rolled back ends if nobody leads, and no peer can confirm its
state. That needs a memory fault in this process, and a peer that has been away since."""
import os
import random
import signal
import time
from collections import Counter

from cluster import KvCluster, LibraryTest, run, until

SEED = int(os.environ.get("RGUARD_TEST_SEED", "20260101"), 0)
SITES = [("kv/apply", "overrun(16)"), ("kv/apply", "double_free"), ("raftlog/reelect", "return(1)"),
         ("raftlog/rollback", "return(1)")] * 2 + [("wal/write", "errno(EIO)")]
FAULTS = [signal.SIGKILL, signal.SIGSTOP] * 4 + [signal.SIGTERM] * 2 + SITES
UNCONFIRMED = "nobody leads, and a peer"


def unconfirmed_ends(node):
    return sum(UNCONFIRMED in event["reason"] for event in node.events("fatal")) if node.event_file.exists() else 0


class Torture(LibraryTest):
    def start(self, node):
        self.cluster.start(node, RGUARD_ON_REPEAT="stop")
        node.may_exit, node.away_until = set(), None
        node.was_hurt = node.missed_a_peer = False

    def strike(self, node, fault):
        if node.away_until or (fault == signal.SIGTERM and 0 in node.may_exit):  # A second SIGTERM ends it at once.
            return
        print(f"# node {node.id}: {fault!r}")
        self.faults += 1
        if fault in SITES:
            node.may_exit |= {-signal.SIGABRT} if fault[0] == "wal/write" else set()
            node.was_hurt |= fault[0] == "kv/apply"
            run(f"rguard-fp -s {node.port}.sock set {fault[0]} 1*{fault[1]}")  # The node may be on its way out.
            return
        node.process.send_signal(fault)
        if fault == signal.SIGSTOP:
            node.away_until = time.monotonic() + self.dice.uniform(0.05, 1)
        else:
            node.may_exit.add(0 if fault == signal.SIGTERM else -fault)

    def supervise(self):
        """Brings nodes back when their time is over. Two faults can meet in one entry, which poisons a node."""
        for node in self.cluster.nodes:
            node.missed_a_peer |= node.was_hurt and any(n.away_until for n in self.cluster.nodes if n is not node)
            if node.away_until and time.monotonic() < node.away_until:
                continue
            if not node.runs() and node.may_exit is not None:
                if node.missed_a_peer and unconfirmed_ends(node) > self.excused[node.id]:
                    self.excused[node.id] += 1
                    node.may_exit.add(-signal.SIGABRT)
                self.assertIn(node.process.returncode, node.may_exit, node.log.read_text())
                self.deaths += 1
                node.may_exit, node.away_until = None, time.monotonic() + self.dice.uniform(0, 0.8)
            elif node.may_exit is None:
                self.start(node)
            elif node.away_until:
                node.process.send_signal(signal.SIGCONT)
                node.away_until = None
            elif node.info()["ladder"] == "poisoned":
                self.strike(node, signal.SIGTERM)

    def supervise_until(self, condition):
        until(lambda: self.supervise() or condition())

    def all_serve(self):
        return all(not node.away_until and node.info()["ladder"] == "serving" for node in self.cluster.nodes)

    def test_torture(self):
        print(f"# RGUARD_TEST_SEED={SEED}")
        self.dice, self.faults, self.deaths, self.excused = random.Random(SEED), 0, 0, Counter()
        cluster = self.cluster = KvCluster(self, "--watch on")
        for node in cluster.nodes:
            self.start(node)
        with cluster.load():
            while self.faults < 50 or self.deaths < 5 or len(cluster.acknowledged) < 1000:
                due = time.monotonic() + self.dice.choice((0.02, 0.1, 0.25, 0.6))
                self.supervise_until(lambda: time.monotonic() > due)
                leaders = [node for node in cluster.nodes if not node.away_until and node.info()["role"] == "leader"]
                self.strike(self.dice.choice(cluster.nodes + 3 * leaders), self.dice.choice(FAULTS))
            self.supervise_until(self.all_serve)
        for node in cluster.nodes:
            for site in dict(SITES):
                run(f"rguard-fp -s {node.port}.sock set {site} off")
        self.supervise_until(lambda: self.all_serve() and len(cluster.states()) == 1)
        cluster.check()
        print(f"# ends that a known limit excuses: {self.excused.total()}")
        for node in cluster.nodes:
            info = node.info()
            self.assertEqual((info["digest_source"], info["digest"]), ("memory", info["digest_incremental"]))
            self.assertEqual(unconfirmed_ends(node), self.excused[node.id])
            for event in node.events("fatal"):
                self.assertRegex(event["reason"], f"its storage failed|could not be stored|{UNCONFIRMED}")
