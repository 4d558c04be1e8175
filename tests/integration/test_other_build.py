# SPDX-License-Identifier: Apache-2.0
"""A member that only other builds contradict loses nothing, and serves nobody (docs/concepts/divergence.md)."""
from account import BONUS, AccountTest
from cluster import until
from status import status


class OtherBuildTest(AccountTest):
    def first_is_fixed(self, flags="", off=""):
        """Returns the members, once the first has the fix and has found that the others contradict it."""
        first, *others = self.found(flags, off=off)
        self.deposits(first, 5)
        self.cluster.change("snapshot")
        self.spoil(first)
        self.deposits(first, 5)
        self.switch(first, "fix")
        until(lambda: self.deposit(others[0]) and {e["step"] for e in first.events("outvoted")} - {"reload"}, "a step")
        return first, *others


class OtherBuild(OtherBuildTest):
    def test_it_keeps_its_files(self):
        def keeps_them(off):
            first, *_ = self.first_is_fixed(off=off)
            steps = {event["step"] for event in first.events("outvoted")}
            self.cluster.kill()
            return steps == {"reload", "wait"}
        self.only_with("other_build", keeps_them)

    def test_it_serves_nobody_but_votes_until_a_majority_has_its_build(self):
        first, second, third = self.first_is_fixed()
        trouble = until(lambda: [t for t in status(second.address)["troubles"] if t["code"] == "other_build"])[0]
        self.assertEqual(trouble["member"], first.id)
        for restarts in (False, True):
            if restarts:
                self.switch(first, "fix")
            self.assertFalse(first.is_ready())
            self.assertRegex(first.send("?"), "^ERR")

        # The quorum now needs the member that waits.
        third.stop()
        self.deposits(second, 5)
        self.cluster.start(third)

        self.switch(second, "fix")
        until(lambda: first.is_ready() and second.is_ready(), "the new majority")
        self.deposits(first, 5)
        until(lambda: "other_build" in third.troubles(), "the last old member to wait")
        self.switch(third, "fix")
        self.cluster.settle()
        self.all_have(BONUS)
        self.assertEqual([node.files("quarantine-*") for node in self.cluster.nodes], [[], [], []])

    def test_it_can_go_back(self):
        first, *_ = self.first_is_fixed()
        self.switch(first, "bug")
        self.cluster.settle()
        self.all_have(2 * BONUS)

    def test_its_log_stays_bounded(self):
        first, second, _ = self.first_is_fixed()
        oldest = min(first.files("*.wal"))
        # A withheld snapshot is due after 64 MiB, and the log is kept from before the older of two.
        for _ in range(50):
            self.deposits(second, 100 * oldest.exists(), 60000)
        self.assertFalse(oldest.exists())
        self.assertIn("other_build", first.troubles())
        self.shell(f"rguard-backup save {first.dir} backup --oldest", 1, "the majority contradicts")
        self.switch(first, "bug")
        self.cluster.settle()
        self.all_have(2 * BONUS)


class OnRocksDB(AccountTest):
    store = "rocksdb"

    def test_it_waits_on_if_the_others_keep_the_old_result_in_their_databases(self):
        first, *others = self.found()
        self.switch(first, "fix")
        self.cluster.settle()
        self.spoil(others[0])
        until(lambda: self.deposit(others[0]) and "other_build" in first.troubles(), "the wait")
        for node in *others, first:
            self.switch(node, "fix")
            self.deposits(others[0], 1)
            until(lambda: all(other.is_ready() for other in others), "the majority")
        until(lambda: self.deposit(others[0]) and "other_build" in first.troubles(), "the wait")
        self.assertEqual({event["step"] for event in first.events("outvoted")}, {"reload", "wait"})
