# SPDX-License-Identifier: Apache-2.0
"""Slow applies in real nodes depose no leader, unless it is the only one that is slow."""
from concurrent.futures import ThreadPoolExecutor

from cluster import ClusterTest, RaftCluster, until


class Slow(ClusterTest):
    def setUp(self):
        super().setUp()
        self.expect(0, "^", "matrix-engines keygen key")
        self.cluster = RaftCluster(self, "--key-file key --election 1200").found(RGUARD_WAL_BACKEND="thread")
        self.cluster.write()
        self.cluster.converge()
        self.leader, *self.others = self.cluster.roles()

    def metrics(self, name):
        return {node.metrics()[name] for node in self.cluster.nodes}

    def slow_down(self, program):
        for node in self.cluster.nodes:
            self.arm(node, "raftlog/apply", program)

    def test_entries_that_are_slow_everywhere_cost_no_election(self):
        term = self.metrics("term")
        self.slow_down("sleep(40)")
        self.cluster.write(70)
        self.cluster.converge()
        self.slow_down("1*sleep(3000)")
        self.cluster.write()
        self.cluster.converge()
        self.assertEqual(self.metrics("term"), term)
        index, = self.metrics("slow_entry_index")
        self.assertGreaterEqual(min(self.metrics("slow_entry_seconds")), 3)
        self.expect(0, f"ms in entry {index:.0f},", f"rguard-status --key-file key {self.leader.address}")

    def test_a_backlog_of_minutes_is_not_added_to(self):
        self.arm(self.leader, "wal/device", "sleep(50)")  # The leader's own write commits the batch.
        self.slow_down("sleep(300)")
        self.leader.socket().sendall(b"SET k v\r\n" * 200)
        until(lambda: min(self.metrics("slow_entries_total")) >= 4)
        last = self.metrics("last_index")
        self.leader.socket().sendall(b"SET late v\r\n")
        until(lambda: min(self.metrics("slow_entries_total")) >= 8)
        self.assertEqual(self.metrics("last_index"), last)
        self.slow_down("off")
        self.cluster.write()

    def hand_over_with_a_backlog(self, hand_over):
        self.slow_down("sleep(120)")
        with ThreadPoolExecutor() as pool:
            replies = pool.submit(self.leader.answers, *["SET k v"] * 25)
            until(lambda: min(self.metrics("slow_entries_total")) >= 3)
            hand_over()
            self.assertEqual(replies.result(), ["+OK"] * 25)

    def test_a_transfer_waits_for_the_backlog(self):
        self.hand_over_with_a_backlog(lambda: self.cluster.lead(self.others[0]))

    def test_a_deposed_leader_answers_what_it_has_committed(self):
        def stall():
            with self.leader.frozen():
                self.cluster.leader()
        self.hand_over_with_a_backlog(stall)

    def test_a_leader_that_hangs_alone_is_replaced(self):
        self.arm(self.leader, "raftlog/apply", "sleep(50000)")
        self.leader.socket().sendall(b"SET a 2\r\n")
        until(lambda: any(node.leads() and node.ask("GET a") == "2" for node in self.others))
