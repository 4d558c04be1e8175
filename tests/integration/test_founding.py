# SPDX-License-Identifier: Apache-2.0
"""When nodes with empty directories found a cluster, and when they must not."""
from cluster import ClusterTest, EngineNode, RaftCluster, peers, run, stays, until

# A majority of empty nodes may found a cluster, which is the mode in which a second one arises most easily.
BY_MAJORITY = "--founding majority --election 200"


def keep_asking(*nodes):
    """A majority would found its cluster after two election timeouts of silence."""
    stays(lambda: all(node.info()["standing"] == "asking" for node in nodes), "nodes that found nothing", 1)


class Founding(ClusterTest):
    def test_by_default_all_first_members_are_needed(self):
        for flags in "", "--founding auto":
            with RaftCluster(self, f"--election 200 {flags}") as cluster:
                cluster.start(*cluster.nodes[:2])
                keep_asking(*cluster.nodes[:2])
                cluster.found().write()

    def test_a_member_that_is_late_for_the_founding_by_a_majority_gets_its_vote(self):
        cluster = RaftCluster(self, BY_MAJORITY)
        cluster.start(*cluster.nodes[:2])
        cluster.write(10)
        cluster.found().leader().kill()
        cluster.write(10)
        cluster.check()

    def test_a_peer_that_hangs_or_refuses_the_handshake_is_not_silent(self):
        for key in "key", "other":
            self.expect(0, "^$", f"matrix-engines keygen {key}")
        cluster = RaftCluster(self, f"{BY_MAJORITY} --key-file key")
        first, *empty = cluster.nodes
        with first.start("--key-file other").frozen():
            cluster.start(*empty)
            keep_asking(*empty)
        until(lambda: empty[0].events("network"), "a warning")
        keep_asking(*empty)
        first.kill()
        cluster.write()

    def test_never(self):
        alone, cluster = EngineNode(self).start("--founding never"), RaftCluster(self, "--founding never")
        cluster.start()
        keep_asking(alone, *cluster.nodes)
        for node in cluster.nodes[:2]:
            node.stop()
            cluster.start(node, flags="--founding majority")
        cluster.settle()
        self.expect(64, "majority, never or from-state", alone.line("--founding perhaps"))

    def test_new_nodes_that_list_the_members_and_themselves_wait_to_be_added(self):
        for count in 1, 2:
            cluster = RaftCluster(self, BY_MAJORITY)
            members, new = cluster.nodes[:-count], cluster.nodes[-count:]
            cluster.start(*members, members=peers(members))
            cluster.write(10)
            cluster.start(*new)
            stays(lambda: all(node.info()["last_index"] == "0" for node in new), "the new nodes wait", 1)
            for node in new:
                node.stop()
                self.shell(f"rguard-wal export {node.dir} 2>/dev/null | wc -c", 0, "^0$")
            cluster.check()


class Lists(ClusterTest):
    def test_repeated_peers_add_up(self):
        cluster = RaftCluster(self)
        for node in cluster.nodes:
            cluster.start(node, members=" ".join(peers([n]) for n in (*cluster.nodes, node)))
        cluster.found()
        self.expect(64, "twice", cluster.nodes[0].line(f"--peers 1={cluster.nodes[1].address}"))

    def test_another_list_is_refused_until_it_is_corrected(self):
        cluster = RaftCluster(self, BY_MAJORITY)
        wrong, second, third = cluster.nodes
        cluster.start(wrong, members=peers([wrong, second]))
        cluster.start(second)
        wrong.shows(standing="member")
        cluster.start(third)
        for node in wrong, second:
            until(lambda: "other_peers" in node.troubles(), "the trouble")
            self.assertNotIn("firewall", run(f"rguard-status {node.address}")[1])
        self.assertFalse(wrong.leads())
        wrong.stop()
        cluster.found().write()
        cluster.check()

    def test_another_port_only_causes_a_warning(self):
        cluster = RaftCluster(self, BY_MAJORITY)
        wrong, second, third = cluster.nodes
        cluster.start(wrong, members=peers([wrong, second, EngineNode(self, third.id)]))
        cluster.start(second)
        until(lambda: "other_addresses" in second.troubles(), "the trouble")
        cluster.write()
