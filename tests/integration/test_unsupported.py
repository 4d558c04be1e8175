# SPDX-License-Identifier: Apache-2.0
"""Loads that fail through no fault of their snapshot, in real processes of buggy_engine.c."""
import test_loads
from cluster import stays, until
from observe import await_event, events
from test_loads import WORDS, snapshots


class Unsupported(test_loads.Test):
    def test_an_old_member_restarts_once_and_blames_nobody(self):
        *others, old = nodes = self.three(WORDS)
        (old.home / "unsupported").write_bytes(bytes(self.fill(nodes)))
        old.kill()
        for _ in range(3):
            self.fill(others)
        for node in others:  # A running leader may still hold the entries that the old member lacks.
            self.again(node, WORDS)
        count = self.fill(others)
        self.again(old, WORDS)
        until(lambda: "does not know the format" in self.status(others[0])[1], "the trouble")
        stays(lambda: old.info()["restarts"] == 1, "one restart")
        self.assertIn("survives no further failure", self.status(others[0])[1])
        self.assertIn("from restore()", old.said())
        self.assertFalse(any(events(node, "damage") for node in nodes))
        (old.home / "unsupported").unlink()
        self.again(old, WORDS).shows(count=count, state="serving")

    def test_an_engine_that_is_rolled_back_takes_the_older_snapshot(self):
        node = self.alone(WORDS)
        count = self.fill([node])
        self.again(node, WORDS, "newest_is_unsupported").shows(count=count, state="serving", restarts=0)
        self.assertIn("too new for this engine", node.said())
        self.assertFalse(events(node, "damage"))

    def test_a_member_that_knows_no_snapshot_keeps_its_files_and_votes(self):
        leader, other, old = nodes = self.three(WORDS + "load")
        self.fill(nodes)
        old.kill()
        files = snapshots(old)
        await_event(self.again(old, WORDS + "load", "unsupported"), "no_state")
        other.kill()
        self.put([leader])
        self.assertEqual(snapshots(old), files)
        self.assertFalse(events(old, "damage"))


class Shortage(test_loads.Test):
    def test_members_that_all_lack_memory_at_their_start_try_again(self):
        nodes = self.three(WORDS)
        count = self.fill(nodes)
        for node in nodes:
            node.kill()
        for node in nodes:
            await_event(self.again(node, WORDS, "load_runs_short"), "no_state")
        for node in nodes:
            node.shows(count=count, state="serving", restarts=0)
            self.assertFalse(events(node, "damage"))
