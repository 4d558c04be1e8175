# SPDX-License-Identifier: Apache-2.0
"""Faults that end the process at every try of an entry block real replicas, until the entry is rejected."""
import shutil
from pathlib import Path

from cluster import KvCluster, LibraryTest, until
from observe import events
import test_tolerate
from test_restart import HEAP, program
from test_tolerate import TOLERATE

REJECT = {"RGUARD_ON_REPEAT": "reject"}


class TornTail(LibraryTest):
    engine = "arena"

    def test_a_member_that_waits_with_its_vote_knows_that_it_has_never_applied_the_entry(self):
        cluster = KvCluster(self, "--on-repeat reject").found()
        *others, late = cluster.nodes
        index = int(late.info()["last_index"]) + 1
        bug = HEAP | {"RGUARD_FAILPOINTS": f"kv/stray=return(wild_pointer)[index>={index}]"}
        cluster.stop()
        cluster.start(*others, **bug)
        until(lambda: any("keeps failing" in node.answers("SET a 1")[0] for node in others))
        cluster.start(late, flags="--torn-tail wait", **bug)
        until(lambda: late.events("rejected"))
        cluster.kill()


class Rejection(test_tolerate.Buggy):
    def test_each_fatal_fault_is_rejected_on_three_processes(self):
        nodes = self.cluster("impatient", env=HEAP | REJECT)
        for n, bug in enumerate(("wild", "abort", "throw", "spin", "refuse"), 1):
            with self.subTest(bug):
                count = nodes[0].info()["count"]
                self.propose(nodes, bug)
                for node in nodes:
                    node.shows(state="serving", count=count, rejected=n)
                    self.assertEqual(events(node, "rejected")[-1]["bytes"], len(bug) + 1)
                self.put(nodes, "nothing")

    def test_a_supervised_process_is_blocked_at_its_third_start(self):
        node = self.alone("", env=TOLERATE)
        node.send("put wild")
        for ready in False, True:
            self.assertNotEqual(node.exit_code(), 0)
            node.start("", env=TOLERATE, ready=ready)
        node.shows(state="blocked", role="leader", count=1)
        self.assertEqual(node.ask("put nothing"), "RGUARD_EBLOCKED 0")

    def test_the_groups_of_a_host_are_blocked_one_by_one(self):
        node = self.alone("host", env=HEAP | TOLERATE)
        node.send("put wild")
        node.shows(state="blocked")
        until(lambda: node.ask("aside nothing").startswith("OK"))
        node.send("aside wild")
        node.shows(state="blocked", restarts=4)
        until(lambda: node.info("other")["state"] == "blocked")

    def test_only_a_fixed_program_unblocks_the_group_of_a_host_that_was_killed(self):
        path = Path(shutil.copy(program(), "engine")).resolve()
        node = self.alone("host", env=HEAP | TOLERATE, path=path)
        node.send("put wild")
        for is_fixed in False, True:
            node.shows(state="blocked", count=1)
            node.process.kill()
            node.exit_code()
            if is_fixed:
                record = max(file.stat().st_mtime_ns for file in node.home.glob("data/groups/1/*"))
                until(lambda: path.touch() or path.stat().st_ctime_ns > record)
            node.start("host immune", env=HEAP | TOLERATE, path=path)
        node.shows(state="serving", count=2)

    def test_a_durable_engine_counts_failures_behind_a_tolerated_entry(self):
        node = self.alone("durable", env=HEAP | TOLERATE)
        self.put([node], "behind 40")
        before = node.info()["restarts"]
        node.send("put wild")
        node.shows(state="blocked", restarts=before + 2)
