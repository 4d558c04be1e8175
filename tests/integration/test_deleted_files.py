# SPDX-License-Identifier: Apache-2.0
"""Somebody deletes files of a node, or the end of its log, while it runs or before it starts."""
from cluster import PATIENCE, ClusterTest, RaftCluster, lengthy, peers, run, stays, until

ALL_BUT_SNAPSHOTS = "[!s]*"


def delete(node, *patterns):
    for file in node.files(*patterns):
        run(f"rm -rf {file}")


class Deleted(ClusterTest):
    def with_snapshots(self):
        """Returns a cluster whose members all have its first write in a snapshot."""
        cluster = RaftCluster(self).found()
        cluster.write()
        cluster.converge()
        cluster.change("snapshot")
        return cluster

    def test_a_leader_does_not_write_into_a_deleted_log(self):
        # The switch is "deleted".
        cluster = RaftCluster(self).found()
        cluster.write()
        leader = cluster.leader()
        delete(leader, "*.wal")
        until(lambda: not leader.runs(), "the end of the process")
        cluster.found().check()

    def keeps_what_it_acknowledged(self, harm):
        """Only the leader and the victim have the writes, and the victim loses the end of its log."""
        def is_noticed():
            """The high-water mark follows a write after a moment."""
            self.shell(f"rm -rf copy; cp -r {victim.dir} copy; truncate -s {at} copy/{segment.name}")
            return run("rguard-wal verify copy")[0] == 3
        cluster = RaftCluster(self).found()
        leader, victim, absent = cluster.roles()
        while not any(b"second-segment" in file.read_bytes() for file in victim.files("*2.wal")):
            cluster.ask(*["SET filler " + "x" * 100000 + "second-segment"] * 10)
        absent.kill()
        cluster.write(20, 5000)
        segment, = victim.files("*2.wal")
        at = segment.read_bytes().index(b"v0xxx") // 4096 * 4096
        until(is_noticed, pause=0.1)
        leader.kill()
        harm(victim, segment, at)
        self.expect(3, "corrupt: ", f"rguard-wal verify {victim.dir}")
        cluster.start(victim, absent, leader)
        cluster.check()

    @lengthy
    def test_a_node_that_ended_for_a_deleted_segment_misses_it_at_its_next_start(self):
        def harm(victim, segment, _):
            segment.unlink()
            until(lambda: not victim.runs(), "the scrub to reach the segment", 3 * PATIENCE)
        self.keeps_what_it_acknowledged(harm)

    def test_a_zeroed_end_is_healed(self):
        def harm(victim, segment, at):
            victim.kill()
            with segment.open("r+b") as file:
                file.seek(at)
                file.write(bytes(1 << 20))
        self.keeps_what_it_acknowledged(harm)

    def test_a_deleted_snapshot_is_replaced(self):
        node = self.with_snapshots().leader()
        until(lambda: delete(node, "snapshot-*") or [e for e in node.events("damage") if e["in"] == "snapshot"])
        until(lambda: node.files("snapshot-*"))

    def test_a_member_that_has_lost_its_log_heals(self):
        cluster = self.with_snapshots()
        victim = cluster.roles()[1]
        victim.kill()
        delete(victim, "meta", "*.wal")
        cluster.found().check()

    def test_snapshots_alone_found_no_cluster_until_one_is_recovered(self):
        # The switch is "lost_log".
        cluster = self.with_snapshots()
        first = cluster.nodes[0]
        cluster.kill()
        for node in cluster.nodes:
            delete(node, ALL_BUT_SNAPSHOTS)
        self.expect(1, "only snapshots", first.line("--repair off", peers(cluster.nodes)))
        cluster.start()
        stays(lambda: not any(node.files("meta") or node.leads() for node in cluster.nodes), "no cluster", 1)
        cluster.stop()
        first.start().stop()  # Only a sole voter begins a new log after its snapshot.
        self.expect(0, "cluster", f"rguard-recover {first.dir} --new-cluster --accept-data-loss")
        cluster.start(first)
        cluster.check()
