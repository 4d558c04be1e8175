# SPDX-License-Identifier: Apache-2.0
"""An entry that takes several election timeouts to cross the network deposes no leader."""
from cluster import ClusterTest, RaftCluster
from relay import Relay

ELECTION_MS, VALUE, BYTES_PER_SECOND = 1200, 400_000, 100_000


class SlowLink(ClusterTest):
    def test_a_large_entry_costs_no_election(self):
        cluster = RaftCluster(self, f"--election {ELECTION_MS}")
        for node in cluster.nodes:
            cluster.start(node, flags=Relay(node, BYTES_PER_SECOND).bind)
        leader = cluster.found().leader()
        term = leader.info()["term"]
        self.assertEqual(leader.ask(f"SET large {'x' * VALUE}"), "+OK")
        self.assertEqual(leader.info()["term"], term)
