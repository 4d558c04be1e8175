# SPDX-License-Identifier: Apache-2.0
"""A bit flips while the leader serialises its state, before any checksum is computed."""
import shutil

from cluster import PATIENCE, ClusterTest, peers, until
from observe import EVENTS, await_event, events

FLAGS = "--snapshot-threshold 30 --digest-every 5 --engine arena" + EVENTS
VALUE = "x" * 100_000  # Nearly every bit of a snapshot belongs to this value.
UNCHECKED = "snapshot_content"  # The engine is like one without digest_snapshot().
UNNOTICED = UNCHECKED + ",snapshot_crc"  # And its load() takes any content.
IN_SNAPSHOT = {"in": "snapshot"}
PROBATION_ENDS = {"from": "probation", "to": "serving"}


def newest(node):
    return max((int(file.name.split("-")[1]) for file in node.files("snapshot-*")), default=0)


class BadSnapshot(ClusterTest):
    nodes = ()

    def write(self):
        return any(node.ask("INCR n").startswith(":") for node in self.nodes if node.process.poll() is None)

    def next_snapshot(self, node):
        before = newest(node)
        until(lambda: self.write() and newest(node) > before)

    def flip(self, off, good=1):
        """Starts a cluster whose leader makes some good snapshots, and then a bad one."""
        for node in self.nodes:
            node.kill()
        self.off = off
        self.nodes = self.settled_cluster(FLAGS, off)
        # libraft 0.22 sends an empty follower the log while it has all of it, so that must outgrow what is kept.
        for value in [10 * VALUE] * 9 * good + [VALUE]:
            # On a busy machine, these large writes can outlast the short election timeout.
            leader = until(lambda: next((n for n in self.nodes if n.ask(f"SET large {value}") == "+OK"), None))
        self.nodes = sorted(self.nodes, key=lambda node: node is not leader)
        for _ in range(good):
            self.next_snapshot(leader)
        self.arm(leader, "kv/snapshot", "1*bitflip")
        self.next_snapshot(leader)
        return self.nodes

    def restart(self, node, empty=False):
        node.kill()
        if empty:
            shutil.rmtree(str(node.port))
        node.start(FLAGS, peers(self.nodes), self.off)

    def is_right(self, node):
        """INFO computes the digest from memory. It has no ladder while the node has closed its replica."""
        return "ladder:serving" in node.ask("INFO") and len({n.client().info("digest") for n in self.nodes}) == 1

    def test_a_snapshot_with_other_content_is_not_kept(self):
        leader, follower, _ = self.flip("")
        self.assertTrue(events(leader, "damage", **IN_SNAPSHOT))
        self.assertEqual(leader.client().info("violations"), "0")
        self.restart(follower, empty=True)
        until(lambda: self.is_right(follower))
        await_event(follower, "snapshot", outcome="installed")
        self.restart(leader)
        self.assertFalse(events(leader, "damage"))

    def test_a_start_takes_the_older_snapshot_or_the_log(self):
        for good in 1, 0:
            leader, *_ = self.flip(UNCHECKED, good)
            leader.kill()
            # On a busy machine the founding alone can write enough entries for a snapshot.
            has_older = len(leader.files("snapshot-*")) > 1
            self.assertTrue(has_older or not good)
            instead = "an older snapshot is used" if has_older else "the whole log is replayed"
            self.restart(leader)
            self.assertIn(instead, leader.log.read_text())
            until(lambda: self.is_right(leader))

    def test_a_follower_tells_the_sender(self):
        leader, follower, _ = self.flip(UNCHECKED)
        self.restart(follower, empty=True)
        self.assertNotEqual(follower.process.wait(PATIENCE), 0)
        self.assertTrue(events(follower, "damage", **IN_SNAPSHOT))
        self.assertEqual(follower.files("snapshot-*"), [])
        # The next transfer finds the bad snapshot, and opens it only when the new one has been stored.
        self.arm(leader, "raftlog/snapshot.put", "sleep(200ms)")
        self.arm(leader, "raftlog/snapshot.get", "sleep(400ms)")
        self.restart(follower)
        until(lambda: follower.process.poll() is not None or events(leader, "damage", **IN_SNAPSHOT))
        self.assertIsNone(follower.process.poll())
        until(lambda: self.is_right(follower))

    def test_a_leader_whose_snapshots_are_all_bad_hands_over(self):
        leader, follower, _ = self.flip(UNCHECKED)
        self.arm(leader, "kv/snapshot", "bitflip")
        for empty in True, False:
            self.restart(follower, empty)
            self.assertNotEqual(follower.process.wait(PATIENCE), 0)
        self.restart(follower)
        await_event(leader, "handover", notice="sent")
        until(lambda: self.is_right(follower))
        self.assertIn("this leader hands over", leader.log.read_text())

    def outvote_a_follower(self):
        """It loads the bad snapshot, is outvoted, and ends for the re-sync."""
        leader, follower, _ = self.flip(UNNOTICED)
        bad = newest(leader)
        self.restart(follower, empty=True)
        until(lambda: newest(follower) == bad)
        for _ in range(5):
            self.assertTrue(self.write())
        follower.process.wait(PATIENCE)
        self.assertTrue(events(follower, "outvoted", step="resync"))
        self.assertEqual(newest(leader), bad)
        self.restart(follower)
        return leader, follower

    def test_a_replica_that_differs_after_a_load_takes_another_members_snapshot(self):
        _, follower = self.outvote_a_follower()
        until(lambda: events(follower, "outvoted", step="stop") or events(follower, "ladder", **PROBATION_ENDS))
        self.assertFalse(events(follower, "outvoted", step="stop"))
        until(lambda: self.is_right(follower))

    def test_the_sender_of_a_wrong_snapshot_reloads(self):
        leader, _ = self.outvote_a_follower()
        until(lambda: leader.client().info("reloads") != "0" and self.is_right(leader))
        self.assertIn("got a wrong state from this replica's snapshot", leader.log.read_text())
