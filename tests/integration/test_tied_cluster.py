# SPDX-License-Identifier: Apache-2.0
"""Two members differ while the third is down. They answer nobody, and rebuild (docs/concepts/divergence.md)."""
import contextlib
from pathlib import Path

from account import BONUS, AccountTest
from cluster import stays, until
from status import status


class TieTest(AccountTest):
    def two_of_three(self):
        """Returns the members by their ids, of which the last is down."""
        first, second, away = sorted(self.found(), key=lambda node: node.id)
        self.deposits(first, 3)
        self.cluster.change("snapshot")
        away.stop()
        self.deposits(first, 3)
        return first, second, away

    def send_last(self, node, line):
        """Sends the command that makes the tie. Its own answer may be held back already."""
        with contextlib.suppress(OSError):
            node.send(line, 0.2)

    def slip(self, wrong):
        Path(f"slip-{wrong.process.pid}").touch()
        self.send_last(wrong, "slip")

    def heals(self, wrong, *both):
        until(lambda: all(node.events("tie") for node in both), "the tie")
        # The first answer after the tie is right already.
        self.assertEqual([node.balance() % 1000 for node in both], [0, 0])
        self.deposits(wrong, 1)
        self.assertEqual({node.balance() for node in both}, {self.acknowledged})
        until(lambda: not any(node.files("tied-*", "rebuilt-*", "doubted-*") for node in both), "no markers")

    def rebuilds(self, node):
        return node.log.read_text().count("this replica reloads: its state is in a tie")


class InMemory(TieTest):
    def test_the_member_that_rebuilds_first_was_wrong(self):
        first, second, _ = self.two_of_three()
        self.slip(first)
        self.heals(first, first, second)
        self.assertEqual([self.rebuilds(first), self.rebuilds(second)], [1, 0])
        self.assertRegex(first.log.read_text(), r"the first entry that differs is \d+\n")

    def test_a_rebuild_that_crashes_returns_to_the_saved_state(self):
        first, second, _ = self.two_of_three()
        self.slip(second)
        until(lambda: first.events("tie"), "the tie")
        Path(f"trap-{first.process.pid}").touch()
        until(lambda: "returns to the state that it has saved" in first.log.read_text(), "the return")
        self.heals(second, first, second)

    def test_two_builds_answer_nobody_until_the_third_member_decides(self):
        old, fixed, away = self.two_of_three()
        self.switch(fixed, "fix")
        self.deposits(old, 1)
        self.send_last(old, f"bonus {BONUS}")
        trouble = until(lambda: [t for t in status(old.address)["troubles"] if "one build" in t["text"]])[0]
        self.assertRegex(trouble["remedy"], "^Start the members that are down")
        # The restart computes the same state, and must not forget the evidence against it.
        until(lambda: fixed.files("tied-*"), "the marker")
        old.stop()
        self.switch(fixed, "fix")
        until(lambda: "tie" in fixed.troubles(), "the tie")
        self.cluster.start(old)
        stays(lambda: not old.is_ready() and not fixed.is_ready(), "the refusal", 1.5)
        self.assertEqual([self.rebuilds(old), self.rebuilds(fixed)], [0, 0])
        self.cluster.start(away)
        self.assertEqual(old.balance() % 1000, 2 * BONUS)
        until(lambda: "other_build" in fixed.troubles(), "the verdict")

    def test_the_removal_of_the_other_voter_decides(self):
        old, fixed = self.found(size=2)
        self.switch(fixed, "fix")
        self.deposits(old, 1)
        self.send_last(old, f"bonus {BONUS}")
        until(lambda: "tie" in old.troubles() & fixed.troubles(), "the tie")
        self.cluster.change(f"remove {old.id}")
        self.assertEqual(fixed.balance() % 1000, BONUS)


class OnRocksDB(TieTest):
    store = "rocksdb"

    def test_each_member_rebuilds_its_database_once(self):
        first, second, away = self.two_of_three()
        self.slip(second)
        self.heals(second, first, second)
        self.assertEqual([self.rebuilds(first), self.rebuilds(second)], [1, 1])
        # No snapshot of the wrong state is left to come back.
        self.cluster.kill()
        self.cluster.start(first, second, away)
        self.all_have(0)
