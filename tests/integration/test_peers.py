# SPDX-License-Identifier: Apache-2.0
"""Troubles between members: blocked UDP, a wrong clock, and two processes with one id."""
import shutil

from cluster import NO_TIMEOUT, ClusterTest, EngineNode, RaftCluster, until
from relay import Relay


def about(node, name, member):
    """Returns a node's metric about a member, or None if there is no such sample."""
    return node.metrics().get(f'member_{name}{{member="{member.id}"}}')


def events(node, member):
    return [event for event in node.events("peer") if event["member"] == member.id]


class Udp(ClusterTest):
    def blocked(self):
        """Starts two nodes, of which the second gets no datagrams."""
        self.cluster = RaftCluster(self, NO_TIMEOUT, size=1).found()
        second = self.cluster.new_node()
        self.firewall = Relay(second)
        self.cluster.change(f"promote {self.cluster.join(second, self.firewall.bind).id}")
        return self.cluster.settle().nodes

    def test_it_is_told_and_planned_handovers_do_without(self):
        first, second = self.blocked()
        self.cluster.lead(second)
        self.cluster.lead(first)
        until(lambda: [about(first, "udp_ok", second), about(second, "udp_ok", first)] == [0, 1])
        until(lambda: "udp_blocked" in first.troubles())
        self.assertNotIn("udp_blocked", second.troubles())
        self.firewall.passes_udp = True
        until(lambda: [event["udp_blocked"] for event in events(first, second)][-2:] == [True, False])
        self.assertEqual(about(first, "udp_ok", second), 1)
        self.firewall.passes_udp = False
        before = second.metrics()['handovers_total{notice="received"}']
        first.process.terminate()
        until(lambda: second.metrics()['handovers_total{notice="received"}'] > before)
        first.kill()


class Clock(ClusterTest):
    def test_a_leader_that_is_an_hour_ahead(self):
        def is_about(seconds, offset):
            return offset is not None and abs(offset - seconds) < 60
        cluster = RaftCluster(self, NO_TIMEOUT, size=1).found().add(2)
        leader, *others = cluster.nodes
        until(lambda: all(is_about(0, about(leader, "clock_offset_seconds", node)) for node in others))
        self.arm(leader, "raftlog/clock", "return")
        until(lambda: is_about(3600, leader.metrics()["clock_offset_seconds"]) and events(leader, leader))
        until(lambda: is_about(-3600, about(leader, "clock_offset_seconds", others[0])))
        self.assertTrue(is_about(3600, until(lambda: events(others[0], leader))[0]["clock_offset_ms"] / 1000))
        self.assertEqual(others[0].metrics()["clock_offset_seconds"], 0)  # One wrong clock is no majority.
        until(lambda: "clock" in leader.troubles())


class OneId(ClusterTest):
    def test_the_configured_address_wins(self):
        self.expect(0, "^", "matrix-engines keygen key")
        cluster = RaftCluster(self, NO_TIMEOUT + "--key-file key", size=1).found().add()
        leader, member = cluster.nodes
        clone = EngineNode(self, member.id)
        with member.frozen():
            shutil.copytree(member.dir, clone.dir)
        until(lambda: about(leader, "udp_ok", member))
        cluster.start(clone, flags=f"--bind {clone.address}")
        for node in leader, member, clone:
            until(lambda: about(node, "duplicate", member) == 1 and "duplicate_id" in node.troubles())
        self.assertTrue(until(lambda: events(leader, member))[0]["duplicate"])
        cluster.write()
        member.kill()  # A new process at the address gets in, although the clone is quicker.
        cluster.start(member)
        cluster.write()
        cluster.check()
