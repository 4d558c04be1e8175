# SPDX-License-Identifier: Apache-2.0
"""Who is a member of which cluster: directories that are mixed up or emptied."""
import shutil

from cluster import ClusterTest, KvCluster, RaftCluster, until


class Identity(ClusterTest):
    def new_cluster(self):
        """A majority of empty nodes may found it, which is the mode in which a second one arises most easily."""
        return RaftCluster(self, "--founding majority")

    def strangers(self, node):
        return node.metrics()["strangers_total"]

    def log_unchanged(self, node):
        return self.unchanged(f"rguard-wal export {node.dir} | cksum")


class MixedUp(Identity):
    def found_by(self, cluster, nodes, value):
        """Leaves these nodes stopped, with the directories of a new cluster that has the value."""
        for node in nodes:
            shutil.rmtree(node.dir, ignore_errors=True)
        cluster.start(*nodes)
        self.assertEqual(cluster.ask(f"SET k {value}"), ["+OK"])
        until(lambda: all(node.info()["standing"] in ("member", "") for node in nodes), "full members")
        cluster.converge()
        cluster.stop()

    def test_a_directory_of_another_cluster_is_refused(self):
        """Node 2 was taken from one cluster into another, and node 3 was left with the data of the first."""
        cluster = self.new_cluster()
        first, second, stranger = cluster.nodes
        self.found_by(cluster, [second, stranger], "staging")
        self.found_by(cluster, [first, second], "prod")
        with self.log_unchanged(stranger):
            with self.log_unchanged(first):
                cluster.start(stranger)
                cluster.start(first, flags="--election 600")
                until(lambda: self.strangers(first) and self.strangers(stranger), "refusals")
                cluster.stays_leaderless()
            cluster.start(second)
            self.assertEqual(cluster.ask("GET k"), ["prod"])
            until(lambda: self.strangers(second), "a refusal")
            self.assertEqual(stranger.info()["leader_id"], "0")
            stranger.stop()
            self.shell(f"rguard-wal verify {stranger.dir}")

    def test_two_emptied_members_beside_a_survivor_wait_for_an_operator(self):
        cluster = self.new_cluster()
        survivor, *emptied = cluster.nodes
        self.found_by(cluster, cluster.nodes, "prod")
        for node in emptied:
            shutil.rmtree(node.dir)
        with self.log_unchanged(survivor):
            cluster.start(survivor)
            cluster.start(*emptied, flags="--election 500 --founding majority")
            cluster.stays_leaderless()
            self.assertEqual([node.info()["standing"] for node in emptied], ["asking"] * 2)


class WithoutIds(MixedUp):
    """Directories of release 0.1, and those imported from raft_uv, have no cluster id. Only their records tell
    clusters apart."""

    def new_cluster(self):
        return KvCluster(self, "--founding majority")

    def strangers(self, node):
        return int(node.info()["strangers"])

    def found_by(self, cluster, nodes, value):
        """Logs without ids whose first leaders are of different terms look like two ends of one log."""
        def has_first_leader_in_term_2():
            MixedUp.found_by(self, bare, nodes, value)
            for node in nodes:
                self.shell(f"mv {node.dir} bare && rguard-wal import {node.dir} --raft-uv bare --id {node.id} "
                           "--replica && rm -r bare")
            return '"term": 2,' in self.shell(f"rguard-wal export {nodes[0].dir} --from 2 --to 2")
        bare = KvCluster(self, "--raft bare")
        bare.nodes = cluster.nodes
        until(has_first_leader_in_term_2)


class Emptied(Identity):
    def test_an_acknowledged_write_is_not_outvoted(self):
        """A node that never had the write must not lead by the vote of one that has forgotten it."""
        cluster = self.new_cluster().found()
        keeps, forgets, never = cluster.roles()
        never.kill()
        cluster.write()
        cluster.kill()
        shutil.rmtree(forgets.dir)
        cluster.start(never, forgets)
        forgets.shows(standing="asking")
        never.shows(standing="member")
        cluster.stays_leaderless()
        cluster.found().check()
