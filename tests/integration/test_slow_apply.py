# SPDX-License-Identifier: Apache-2.0
"""Slow applies in real nodes depose no leader, unless it is the only one that is slow."""
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from cluster import NO_WATCHDOG, ClusterTest, free_port, peers, run, until


class Slow(ClusterTest):
    def setUp(self):
        super().setUp()
        run("rguard-kv keygen key")
        self.nodes = self.three()
        for node in self.nodes:
            node.metrics = f"127.0.0.1:{free_port()}"
            node.start(f"{NO_WATCHDOG} --key-file key --election 1200 --metrics {node.metrics}", peers(self.nodes),
                       RGUARD_WAL_BACKEND="thread")
        self.leader, = until(lambda: [n for n in self.nodes if n.ask("MEMBER LIST").count("alive=1 learns=0") == 3
                                      and n.ask("SET a 1") == "+OK"])
        self.settle()

    def metrics(self, name):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        return {float(opener.open(f"http://{node.metrics}/metrics").read().decode()
                      .split(f"\nraftguard_{name} ")[1].split()[0]) for node in self.nodes}

    def settle(self):
        until(lambda: len(self.metrics("applied_index") | self.metrics("last_index")) == 1)

    def slow_down(self, program):
        for node in self.nodes:
            self.arm(node, "raftlog/apply", program)

    def test_entries_that_are_slow_everywhere_cost_no_election(self):
        term = self.metrics("term")
        self.slow_down("sleep(40)")
        self.assertEqual(self.leader.client().all(*["SET k v"] * 70), ["+OK"] * 70)
        self.settle()
        self.slow_down("sleep(3000)")
        self.assertEqual(self.leader.ask("INCR a"), ":2")
        self.assertEqual(self.leader.ask("MEMBER LIST").count("alive=1"), 3)
        self.settle()
        self.assertEqual(self.metrics("term"), term)
        index, = self.metrics("slow_entry_index") | self.metrics("applied_index")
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
        until(lambda: self.leader.ask("SET late v") == "+OK")

    def hand_over_with_a_backlog(self, hand_over):
        self.slow_down("sleep(120)")
        with ThreadPoolExecutor() as pool:
            replies = pool.submit(self.leader.client().all, *["SET k v"] * 25)
            until(lambda: min(self.metrics("slow_entries_total")) >= 3)
            hand_over(next(node for node in self.nodes if node is not self.leader))
            self.assertEqual(replies.result(), ["+OK"] * 25)

    def test_a_transfer_waits_for_the_backlog(self):
        self.hand_over_with_a_backlog(lambda to: self.assertEqual(self.leader.ask(f"MEMBER LEAD {to.id}"), "+OK"))

    def test_a_deposed_leader_answers_what_it_has_committed(self):
        def stall(_):
            with self.leader.frozen():
                until(lambda: any("role:leader" in n.ask("INFO") for n in self.nodes if n is not self.leader))
        self.hand_over_with_a_backlog(stall)

    def test_a_leader_that_hangs_alone_is_replaced(self):
        self.arm(self.leader, "raftlog/apply", "sleep(50000)")
        self.addCleanup(self.leader.kill)
        self.leader.socket().sendall(b"INCR a\r\n")
        until(lambda: any(n.ask("GET a") == "2" for n in self.nodes if n is not self.leader))
