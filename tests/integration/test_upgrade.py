# SPDX-License-Identifier: Apache-2.0
"""rguard-kv goes from release 0.9 to this one and back, node by node, while a client writes."""
import re
import shutil

from cluster import ClusterTest, KvCluster, libraft, peers, run, until

OLD = "0.9"
NO_ID = "0" * 16


class InMemory(ClusterTest):
    engine = "arena"

    def begin(self, version):
        self.cluster = KvCluster(self, version=version).found()
        self.goes_on()
        return self.cluster.roles()

    def goes_on(self):
        self.cluster.write(100, size=50)
        self.cluster.check()

    def replace(self, node, version, emptied=False):
        with self.cluster.load():
            node.stop()
            if emptied:
                shutil.rmtree(node.dir)
            node.version = version
            self.cluster.start(node)
            enough = len(self.cluster.acknowledged) + 50
            until(lambda: len(self.cluster.acknowledged) > enough, "writes")
        self.cluster.check()

    def let_lead(self, node):
        self.cluster.lead(node)
        self.goes_on()

    def send_a_snapshot(self, node, version):
        """The node is emptied, returns with this version, is sent a snapshot, and regains its vote."""
        # libraft 0.22 sends the log as long as it has all of it, and 8 MiB of the log outlast a snapshot.
        for _ in range(20 if libraft() == "0.22" else 0):
            self.cluster.ask(*10 * [["SET", "filler", 50000 * "x"]])
        self.cluster.write(400)
        self.replace(node, version, emptied=True)
        self.have_one_id()
        self.assertIn("receiving the snapshot", node.log.read_text())

    def have_one_id(self):
        id = until(lambda: (id := self.cluster.nodes[0].info()["cluster"]) != NO_ID and id)
        for node in self.cluster.nodes:
            node.shows(cluster=id, standing="member")
        return id

    def have_no_alarm(self):
        self.shell(f"rguard-status {self.cluster.leader().address}")
        for node in self.cluster.nodes:
            self.assertNotRegex(node.log.read_text(), "damaged|diverged|re-sync")

    def test_a_rolling_upgrade_and_the_way_back_lose_nothing(self):
        nodes = self.begin(OLD)
        id = self.have_one_id()
        for version in None, OLD:
            for node in nodes:
                self.replace(node, version)
            self.assertEqual(self.have_one_id(), id)
        self.have_no_alarm()

    def test_snapshots_travel_between_the_releases(self):
        old, one, other = self.begin(OLD)
        id = self.have_one_id()
        self.replace(one, None)
        self.let_lead(old)
        self.send_a_snapshot(other, None)
        self.let_lead(other)
        self.send_a_snapshot(old, OLD)
        self.let_lead(old)
        self.send_a_snapshot(one, None)
        self.assertEqual(self.have_one_id(), id)
        self.have_no_alarm()

    def test_members_go_back_with_snapshots_that_they_took_and_got(self):
        leader, took, got = self.begin(None)
        self.send_a_snapshot(got, None)
        self.assertTrue(took.files("snapshot-*"))
        self.replace(got, OLD)
        took.kill()
        self.replace(took, OLD)
        self.have_no_alarm()
        self.let_lead(got)
        self.send_a_snapshot(leader, None)
        self.replace(leader, OLD)
        self.replace(took, None)
        self.have_no_alarm()

    def test_both_releases_found_a_cluster(self):
        """The older founders are a minority, and then a majority."""
        for old in 1, 2:
            self.cluster = KvCluster(self, "--founding all-empty")
            for node in self.cluster.nodes[:old]:
                node.version = OLD
            self.cluster.found()
            self.have_one_id()
            self.goes_on()
            self.have_no_alarm()
            self.cluster.stop()

    def test_both_releases_tolerate_and_reject_together(self):
        cluster = KvCluster(self, "--on-repeat reject", version=OLD).found()
        for upgraded, overrun in zip(cluster.nodes, (16, 200000, 0)):
            upgraded.stop()
            upgraded.version = None
            cluster.start(upgraded)
            cluster.write()
            cluster.check()
            for node in cluster.nodes:
                self.arm(node, "kv/apply", f"overrun({overrun})" if overrun else "off")
            # The commands differ, because a leader refuses the bytes of one that it has just rejected.
            self.assertRegex(until(lambda: re.search("OK|REJECTED", cluster.ask(f"SET bug {overrun}")[0]))[0],
                             "REJECTED" if overrun > 65536 else "OK")
            cluster.converge()
            for node in cluster.nodes:
                self.arm(node, "kv/apply", "off")
        cluster.check()


class TwoClusters(ClusterTest):
    def test_a_successor_on_the_old_release_stops_the_lost_members(self):
        """The third runs 0.9 too. That knows of no successor, but finds no majority."""
        cluster = KvCluster(self, version=OLD).found()
        survivor, upgraded, old = cluster.nodes
        cluster.kill()
        self.shell(f"rguard-recover {survivor.dir} --new-cluster --accept-data-loss")
        cluster.start(survivor, members=peers([survivor]))
        upgraded.version = None
        cluster.start(upgraded, old)
        until(lambda: "replaced" in run(f"rguard-status {upgraded.address}")[1], "the trouble")
        until(lambda: not old.leads(), "the old cluster to stop")
        self.assertEqual(old.info()["standing"], "member")
        survivor.kill()
        upgraded.stop()
        self.assertTrue(upgraded.files("replaced-*"))
        upgraded.version = OLD
        cluster.start(upgraded)
        cluster.write()
        cluster.check()

    def test_the_old_release_sees_the_cluster_of_a_stranger(self):
        cluster = KvCluster(self).found()
        cluster.nodes[0].kill()
        alone = KvCluster(self, version=OLD, size=1)
        node, = alone.nodes
        node.address = cluster.nodes[0].address
        alone.start()
        until(lambda: "has a cluster and calls this node" in node.log.read_text(), "the stranger's handshake")


class OnLmdb(InMemory):
    engine = "lmdb"
    test_both_releases_found_a_cluster = test_both_releases_tolerate_and_reject_together = None
