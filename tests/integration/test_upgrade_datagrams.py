# SPDX-License-Identifier: Apache-2.0
"""Without a key, release 0.9 and this one accept each other's datagrams, although 0.9 has no secret for them."""
from cluster import ClusterTest, KvCluster, until


class Mixed(ClusterTest):  # type: ignore[misc]
    def test_the_watchdog_of_a_stopped_leader_is_heard_by_both_releases(self) -> None:
        cluster = KvCluster(self, "--election 2000 --watch 300", size=4)
        for node in cluster.nodes[:2]:
            node.version = "0.9"
        cluster.found()
        for leader in cluster.nodes[0], cluster.nodes[2]:
            def is_heard() -> bool:
                cluster.lead(leader)
                cluster.settle()
                before = {node: node.info()["notices_received"] for node in cluster.nodes if node is not leader}
                with leader.frozen():
                    cluster.leader()
                    return all(node.info()["notices_received"] != count for node, count in before.items())
            # A follower that has already voted for the successor does not count the message.
            until(is_heard, f"the message of node {leader.id}", 90)
        self.assertEqual({node.info()["bad_frames"] for node in cluster.nodes}, {"0"})
