# SPDX-License-Identifier: Apache-2.0
"""Interim snapshots keep a replay short, and leave the way back as it is. The engine is table_engine.c.

Snapshots on request stand for the regular ones, each of which would need 64 MiB of log.
"""
import os
import re
import signal
from pathlib import Path

from cluster import stays, until
from test_links import LinksTest, Tables, flip_a_bit

WORDS = "links_alone no_scrub interim"


class Interim(LinksTest):
    def begin(self, words: str = WORDS) -> tuple[Tables, list[int]]:
        """Returns a sole voter that has no entry to replay, and the indexes of its two regular snapshots."""
        node = self.filled().start("links_alone no_scrub")
        self.request(node)
        node.kill()
        return node.start(words), node.snapshots()

    def request(self, node: Tables) -> None:
        self.write([node], 1)
        self.tool(f"rguard-member {node.peers} snapshot 1")

    def interim(self, node: Tables) -> int:
        """Applies a slow entry, and returns the index of the interim snapshot that then replaces any other."""
        self.write([node], 1, "slow")
        applied = node.info()["applied"]
        until(lambda: len(now := node.snapshots()) == 3 and now[-1] == applied, "an interim snapshot")
        return int(applied)

    def stop(self, node: Tables) -> None:
        """Kills the node at a moment at which it stores no snapshot."""
        def is_at_rest() -> bool:
            node.process.send_signal(signal.SIGSTOP)
            os.waitid(os.P_PID, node.process.pid, os.WSTOPPED)
            if node.is_tidy() and len(node.snapshots()) <= 3:
                return True
            node.process.send_signal(signal.SIGCONT)
            return False
        until(is_at_rest)
        node.kill()

    def way_back(self, node: Tables) -> int:
        Path("backup").unlink(missing_ok=True)
        said = self.tool(f"rguard-backup save {node.data} backup --oldest")
        return int(re.search(r"--to-index may be from (\d+)", said)[1])

    def test_the_regular_snapshots_outlast_interim_ones_and_a_restart(self) -> None:
        node, regular = self.begin()
        for _ in range(2):
            self.assertLess(self.interim(node), self.interim(node))
            self.stop(node)
            self.assertEqual(node.snapshots()[:-1], regular)
            self.assertEqual(self.way_back(node), regular[0])
            node.start(WORDS)

    def test_a_regular_snapshot_replaces_the_interim_one_and_the_oldest(self) -> None:
        # The switch is "interim".
        node, regular = self.begin()
        self.interim(node)
        self.request(node)
        self.stop(node)
        self.assertEqual(node.snapshots()[0], regular[1])
        self.assertEqual(self.way_back(node), regular[1])

    def test_a_request_without_a_new_entry_makes_the_interim_snapshot_a_regular_one(self) -> None:
        node, regular = self.begin()
        promoted = self.interim(node)
        self.tool(f"rguard-member {node.peers} snapshot 1")
        self.assertEqual(node.snapshots(), [regular[1], promoted])
        until(node.is_tidy)
        self.interim(node)
        self.stop(node)
        self.assertEqual(node.snapshots()[:-1], [regular[1], promoted])
        self.assertEqual(self.way_back(node), regular[1])

    def test_a_corrupt_interim_snapshot_costs_only_a_longer_replay(self) -> None:
        node, _ = self.begin()
        self.interim(node)
        self.count = node.info()["count"]
        self.stop(node)
        flip_a_bit(node.shared()[-1])
        self.reloaded(node)

    def test_a_program_with_a_threshold_takes_none(self) -> None:
        node, regular = self.begin(f"{WORDS} snapshot_every=1000")
        self.write([node], 1, "slow")
        stays(lambda: node.snapshots() == regular, "the snapshots", 0.5)
