# SPDX-License-Identifier: Apache-2.0
"""Faults that end the process at every try of an entry block real replicas, until the entry is rejected."""
from cluster import until
import test_tolerate
from test_restart import HEAP

REJECT = {"RGUARD_ON_REPEAT": "reject"}


class Rejection(test_tolerate.Buggy):
    def test_each_fatal_fault_is_rejected_on_three_processes(self):
        nodes = self.cluster("impatient", env=HEAP | REJECT)
        for n, bug in enumerate(("wild", "abort", "throw", "spin", "refuse"), 1):
            with self.subTest(bug):
                count = nodes[0].info()["count"]
                self.propose(nodes, bug)
                for node in nodes:
                    node.shows(state="serving", count=count, rejected=n)
                    self.says(node, f"is rejected: its {len(bug) + 1} bytes")
                self.put(nodes, "nothing")

    def test_a_supervised_process_is_blocked_at_its_third_start(self):
        node = self.alone("", env=test_tolerate.TOLERATE)
        node.send("put wild")
        for ready in False, True:
            self.assertNotEqual(node.exit_code(), 0)
            node.start("", env=test_tolerate.TOLERATE, ready=ready)
        node.shows(state="blocked", role="leader", count=1)
        self.assertEqual(node.ask("put nothing"), "RGUARD_EBLOCKED 0")

    def block_both_groups(self, off=""):
        node = self.alone("host", off, env=HEAP)
        node.send("put wild")
        node.shows(state="blocked")
        until(lambda: node.ask("aside nothing").startswith("OK"))
        node.send("aside wild")
        return node

    def test_the_groups_of_a_host_are_blocked_one_by_one(self):
        node = self.block_both_groups()
        node.shows(state="blocked", restarts=4)
        until(lambda: node.info("other")["state"] == "blocked")
        self.says(self.block_both_groups("stays_given_up"), "restart 5,")

    def fail_behind_a_tolerated_entry(self, off=""):
        node = self.alone("durable", off, env=HEAP)
        self.put([node], "behind 40")
        node.send("put wild")
        return node

    def test_a_durable_engine_counts_failures_behind_a_tolerated_entry(self):
        self.fail_behind_a_tolerated_entry().shows(state="blocked", restarts=4)
        self.says(self.fail_behind_a_tolerated_entry("later_failure"), "restart 6,")
