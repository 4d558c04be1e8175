# SPDX-License-Identifier: Apache-2.0
"""Callbacks fail in ways that are no cell of the fault matrix. The node is failing_program.c."""
import contextlib
from pathlib import Path

from cluster import PATIENCE, ClusterTest, MainNode, run, until


class Failing(MainNode):
    program = "failing-program"

    @contextlib.contextmanager
    def told(self, how):
        Path(f"{how}-{self.id}").touch()
        yield
        Path(f"{how}-{self.id}").unlink()

    def restarts(self):
        return self.log.read_text().count("the process restarts")


class Callbacks(ClusterTest):
    def exit_status(self, node, how):
        with node.told(how), node.socket() as client:
            client.sendall(b"1\n")
            return node.process.wait(PATIENCE)

    def test_no_status_of_the_engine_tells_the_supervisor_to_give_up(self):
        node = Failing(self).start()
        self.assertEqual(self.exit_status(node, "exits"), 1)
        self.assertIn("exit(70) was called in apply()", node.log.read_text())
        self.assertEqual(self.exit_status(Failing(self).start(OLDER="1"), "exits"), 70)

    def test_an_exit_on_another_thread_counts_against_the_entry(self):
        node = Failing(self).start()
        self.exit_status(node, "thread-exits")
        self.assertEqual(node.start().send("?"), "1")
        self.assertIn("the last run has ended in apply()", node.log.read_text())

    def test_a_snapshot_that_has_needed_more_time_keeps_it(self):
        node = Failing(self)
        with node.told("save-sleeps"):
            node.start()
            for _ in range(2):
                until(lambda: node.send("1").isdigit())
                until(lambda: run(f"rguard-member {node.address} snapshot")[0] == 0, "a snapshot")
        self.assertLessEqual(node.restarts(), 1)

    def test_a_requested_snapshot_ends_only_one_member(self):
        first, second, third = sorted(self.main_cluster(kind=Failing), key=lambda node: node.id)
        self.assertEqual(first.send("1"), "1")
        with first.told("save-aborts"), second.told("save-aborts"), third.told("save-aborts"):
            self.assertIn("no further member is asked", run(f"rguard-member {third.address} snapshot")[1])
        self.assertEqual([second.restarts(), third.restarts()], [0, 0])

    def test_an_entry_is_tried_again_if_no_state_comes(self):
        leader, other, faulty = self.main_cluster(kind=Failing)
        with leader.told("save-refuses"), other.told("save-refuses"):
            with faulty.told("refuses"):
                self.assertEqual(leader.send("5"), "5")
                until(lambda: "keeps failing" in faulty.log.read_text(), "the block")
            until(lambda: faulty.send("?") == "5", "another try")
