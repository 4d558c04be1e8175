# SPDX-License-Identifier: Apache-2.0
"""Who replaces a leader, and when: early elections, members that replay their log, priorities, and slow disks."""
import json
import subprocess

from cluster import BIN, NO_TIMEOUT, ClusterTest, EngineNode, KvCluster, RaftCluster, run, stays, until
from relay import Relay


class EarlyElection(ClusterTest):
    def behind_proxies(self):
        """Returns three nodes without an election timeout, the leader first."""
        c = self.c = RaftCluster(self, NO_TIMEOUT, size=1)
        self.proxies = {c.nodes[0]: Relay(c.nodes[0])}
        c.start(flags=self.proxies[c.nodes[0]].bind)
        for _ in range(2):
            node = c.new_node()
            self.proxies[node] = Relay(node)
            c.change(f"promote {c.join(node, self.proxies[node].bind).id}")
        self.settle()
        return c.nodes

    def settle(self):
        for node in self.c.nodes:
            node.shows(peers_connected="2", standing="member")
        self.c.write()
        self.c.converge()

    def terms(self):
        return {node.info()["term"] for node in self.c.up()}

    def test_a_killed_leader_of_release_0_9_is_replaced(self):
        c = self.enterContext(KvCluster(self, NO_TIMEOUT, version="0.9", size=1)).found().add(2)
        c.nodes[0].kill()
        c.write()
        c.check()
        c.kill()

    def test_behind_a_proxy_only_a_new_boot_proves_the_end(self):
        leader = self.behind_proxies()[0]
        terms = self.terms()
        leader.kill()
        stays(lambda: self.terms() == terms, "no election", 0.3)
        self.c.start(leader, flags=self.proxies[leader].bind)
        self.c.write()
        self.c.check()

    def test_resets_and_one_rejected_link_cause_no_election(self):
        leader, *followers = self.behind_proxies()
        terms = self.terms()
        for node in followers:
            self.proxies[leader].reset(node.id)
            self.proxies[node].reset(leader.id)
        self.settle()
        for node in followers:
            self.reject(leader, node)
            node.shows(peers_connected="1")
            self.c.write()
            stays(lambda: self.terms() == terms, "no election", 0.3)
            self.proxies[leader].listen()
            self.proxies[node].barred = None
            self.settle()
        self.assertEqual(self.terms(), terms)
        # The same rule on both links leaves the leader without a majority, and is not told from its end.
        for node in followers:
            self.reject(leader, node)
        until(lambda: any(node.leads() for node in followers), "an early election")

    def reject(self, leader, follower):
        self.proxies[leader].refuse()
        self.proxies[follower].barred = leader.id
        self.proxies[leader].reset(follower.id)
        self.proxies[follower].reset(leader.id)

    def test_without_handover_messages_the_followers_time_out(self):
        c = RaftCluster(self, "--handover timeout").found()
        c.leader().kill()
        c.write()
        self.assertEqual({event["cause"] for node in c.nodes for event in node.events("election")}, {"timeout"})


class Replay(ClusterTest):
    def lags(self, node):
        members = json.loads(run(f"rguard-status --json {node.address}")[1])["members"]
        return next((m["lag"], m["apply_lag"] or 0) for m in members if m["id"] == node.id)

    def test_a_member_that_replays_is_shown_and_refused_and_gives_way(self):
        c = RaftCluster(self, "--snapshot-threshold 100000").found()
        c.write(3000)
        slow = c.roles()[1]
        slow.stop()
        # It must not skip the backlog with a peer's snapshot.
        for node in c.up():
            self.arm(node, "raftlog/engine/snapshot", "return(error)")
        c.start(slow, RGUARD_FAILPOINTS="raftlog/apply=sleep(20ms)")
        until(lambda: (lags := self.lags(slow))[0] == 0 and lags[1] > 1000, "both lags")
        until(lambda: "has yet to apply" in c.member_tool(f"--timeout 1 lead {slow.id}")[1], "a refusal")

        # Only the member that replays gets the last entry, so it has to win the election.
        leader, ready = (node for node in c.roles() if node is not slow)
        self.arm(ready, "raftlog/receive", "return(1)")
        c.write()
        leader.kill()
        self.arm(ready, "raftlog/receive", "off")
        until(ready.leads, "the member that is ready to lead")
        c.write()
        self.assertGreater(self.lags(slow)[1], 0)


class Priority(ClusterTest):
    def test_the_highest_priority_comes_to_lead_and_the_lowest_is_no_veto(self):
        c = RaftCluster(self, "--election 100")
        low, middle, high = c.nodes
        c.start(low, flags="--priority -100")
        c.start(high, flags="--priority 7")
        c.found()
        until(high.leads, "the highest priority to lead")
        middle.stop()
        c.write()
        high.kill()
        c.start(middle)
        c.write()
        self.assertTrue(low.events("election"))
        until(middle.leads, "the next priority to lead")
        c.check()

    def test_a_wrong_priority_is_refused(self):
        for wrong in "101", "-101", "high", "--1", "1 --handover timeout":
            self.expect(64, "--priority", EngineNode(self).line(f"--priority {wrong}"))


class Overlap(ClusterTest):
    """Disk writes that should overlap do so. Each test holds one up, and waits for the other."""

    def test_a_voter_is_asked_before_the_candidate_has_stored_its_vote(self):
        c = RaftCluster(self, NO_TIMEOUT, size=1).found().add(2)
        leader, candidate, voter = c.nodes
        for node in candidate, voter:
            self.arm(node, "raftlog/vote", "pause")
        tool = self.enterContext(subprocess.Popen([BIN / "rguard-member", leader.address, "lead", str(candidate.id)]))
        self.addCleanup(tool.kill)
        for node in candidate, voter:
            self.await_pause(node, "raftlog/vote")

    def test_followers_store_an_entry_while_the_leader_does(self):
        c = RaftCluster(self, NO_TIMEOUT, size=1).found(RGUARD_WAL_BACKEND="thread").add()
        leader, follower = c.nodes
        c.write()
        c.converge()
        self.arm(leader, "wal/device", "pause")
        self.arm(follower, "raftlog/appended", "pause")
        leader.socket().sendall(b"SET a 1\r\n")
        self.await_pause(follower, "raftlog/appended")
