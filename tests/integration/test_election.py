# SPDX-License-Identifier: Apache-2.0
"""Disk writes that should overlap do so in a real cluster. Each test holds one up, and waits for the other."""
import os
from unittest import mock

from cluster import NO_WATCHDOG, LibraryTest, peers, until


class Overlap(LibraryTest):
    def await_pause(self, node, failpoint):
        self.expect(0, "^", f"rguard-fp -s {node.port}.sock wait {failpoint} --paused 1 --timeout 30s")

    def test_a_voter_is_asked_before_the_candidate_has_stored_its_vote(self):
        nodes = leader, candidate, voter = self.settled_cluster(NO_WATCHDOG)
        until(lambda: leader.ask("SET a 1") == "+OK" and leader.ask("MEMBER LIST").count("lag=0") == 3)
        self.arm(candidate, "raftlog/vote", "pause")
        self.arm(voter, "raftlog/vote", "pause")
        leader.socket().sendall(f"MEMBER LEAD {candidate.id}\r\n".encode())
        self.await_pause(candidate, "raftlog/vote")
        self.await_pause(voter, "raftlog/vote")
        self.expect(0, "^", f"rguard-fp -s {voter.port}.sock off-all")
        candidate.kill()
        candidate.start(NO_WATCHDOG, peers(nodes))
        until(lambda: any(node.ask("GET a") == "1" for node in nodes))

    def test_followers_store_an_entry_while_the_leader_does(self):
        with mock.patch.dict(os.environ, RGUARD_WAL_BACKEND="thread"):
            leader, follower, _ = self.settled_cluster(NO_WATCHDOG)
        self.arm(leader, "wal/device", "pause")
        self.arm(follower, "raftlog/appended", "pause")
        leader.socket().sendall(b"SET a 1\r\n")
        self.await_pause(follower, "raftlog/appended")
        for node in leader, follower:
            self.expect(0, "^", f"rguard-fp -s {node.port}.sock off-all")
