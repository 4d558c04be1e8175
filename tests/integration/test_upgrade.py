# SPDX-License-Identifier: Apache-2.0
"""From each earlier release to this one, node by node, while a client writes; back to release 0.1, as long as one
member runs it; and back to release 0.4 or a later one at any time. The program is rguard-kv."""
import contextlib
import itertools
import re
import shutil

from cluster import PATIENCE, ClusterTest, KvCluster, libraft, release, until

NO_ID = "0" * 16


class Upgrade(ClusterTest):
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
        """Restarts whoever else leads, because release 0.1 cannot be told to hand over. With equal logs the other two
        can hand over to each other for ever. So after a while one of them misses a write, if all have a vote."""
        def leads():
            if (leader := self.cluster.leader()) is not node:
                if next(tries) >= 4 and all(n.info()["standing"] == "member" for n in self.cluster.nodes):
                    third, = set(self.cluster.nodes) - {leader, node}
                    third.stop()
                    self.cluster.write()
                    leader.stop()
                    self.cluster.start(third)
                    self.cluster.leader()
                else:
                    leader.stop()
                self.cluster.start(leader)
            return leader is node
        tries = itertools.count()
        until(leads, seconds=2 * PATIENCE)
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

    def have_no_id(self):
        self.assertEqual({node.info()["cluster"] for node in self.cluster.nodes if not node.version}, {NO_ID})

    def have_one_id(self):
        id = until(lambda: (id := self.cluster.nodes[0].info()["cluster"]) != NO_ID and id)
        for node in self.cluster.nodes:
            node.shows(cluster=id, standing="member")
        return id


class From01(Upgrade):
    def test_the_id_comes_with_the_last_node(self):
        old, one, other = self.begin("0.1")
        self.replace(one, None)
        self.replace(other, None)
        for leader in old, one:
            self.let_lead(leader)
            self.have_no_id()
        self.replace(old, None)
        self.have_one_id()
        self.goes_on()

    def test_a_node_can_go_back_until_there_is_an_id(self):
        first, second, third = self.begin("0.1")
        for node, version in (first, None), (second, None), (second, "0.1"):
            self.replace(node, version)
        self.let_lead(second)
        self.have_no_id()
        self.replace(second, None)
        self.replace(third, None)
        self.have_one_id()
        first.stop()
        with self.unchanged(f"cksum {first.dir}/* 2>/dev/null || true"):
            self.shell(f"{release('0.1')}/bin/{first.line('--engine arena')}", 1,
                       "the format version of another release.*nothing was changed")
        self.cluster.start(first)
        self.goes_on()

    def test_an_emptied_node_has_no_vote_while_an_old_one_leads(self):
        """A leader of release 0.1 sends it everything, but cannot tell it that it has caught up."""
        _, emptied, _ = self.begin("0.1")
        cluster = self.cluster
        self.replace(emptied, None, emptied=True)
        emptied.shows(standing="learner")

        old, other = (node for node in cluster.roles() if node is not emptied)
        other.kill()
        client = old.client()
        client.sock.settimeout(2)
        with contextlib.suppress(TimeoutError):
            self.assertNotEqual(client("SET from one"), "+OK")
        cluster.start(other)
        self.goes_on()

        old, other = (node for node in cluster.roles() if node is not emptied)
        old.kill()
        cluster.stays_leaderless()
        emptied.shows(standing="learner")
        other.stop()
        other.version = None
        cluster.start(other, old)
        self.let_lead(other)
        emptied.shows(standing="member")
        self.have_no_id()
        old.kill()
        self.goes_on()


class From02(Upgrade):
    engine = "arena"

    def test_the_id_stays(self):
        old, one, other = self.begin("0.2")
        id = self.have_one_id()
        self.replace(one, None)
        self.replace(other, None)
        self.let_lead(old)
        self.let_lead(one)
        self.replace(old, None)
        self.assertEqual(self.have_one_id(), id)

    def empty_a_follower(self, version):
        self.send_a_snapshot(self.cluster.roles()[1], version)
        self.cluster.leader().kill()
        self.goes_on()

    def test_an_emptied_node_under_an_old_leader(self):
        self.begin("0.2")
        self.have_one_id()
        self.empty_a_follower(None)

    def test_an_emptied_old_node_under_a_new_leader(self):
        nodes = self.begin("0.2")
        self.have_one_id()
        for node in nodes:
            self.replace(node, None)
        self.empty_a_follower("0.2")


class From02OnLmdb(From02):
    engine = "lmdb"


class From03(ClusterTest):
    engine = "arena"

    def test_both_releases_tolerate_and_reject_together(self):
        cluster = KvCluster(self, "--on-repeat reject", version="0.3").found()
        for upgraded, overrun in zip(cluster.nodes, (16, 200000, 0)):
            upgraded.stop()
            upgraded.version = None
            cluster.start(upgraded)
            cluster.write()
            cluster.check()
            for node in cluster.nodes:
                self.arm(node, "kv/apply", f"overrun({overrun})" if overrun else "off")
            self.assertRegex(until(lambda: re.search("OK|REJECTED", cluster.ask("SET bug 1")[0]))[0],
                             "REJECTED" if overrun > 65536 else "OK")
            cluster.converge()
            for node in cluster.nodes:
                self.arm(node, "kv/apply", "off")
        cluster.check()


class From04(Upgrade):
    VERSION = "0.4"
    engine = "arena"

    def have_no_alarm(self):
        self.shell(f"rguard-status {self.cluster.leader().address}")
        for node in self.cluster.nodes:
            self.assertNotRegex(node.log.read_text(), "damaged|diverged|re-sync")

    def test_snapshots_travel_between_the_releases(self):
        old, one, other = self.begin(self.VERSION)
        id = self.have_one_id()
        self.replace(one, None)
        self.let_lead(old)
        self.send_a_snapshot(other, None)
        self.let_lead(other)
        self.send_a_snapshot(old, self.VERSION)
        self.let_lead(old)
        self.send_a_snapshot(one, None)
        self.assertEqual(self.have_one_id(), id)
        self.have_no_alarm()

    def test_members_go_back_with_snapshots_that_they_took_and_got(self):
        leader, took, got = self.begin(None)
        self.send_a_snapshot(got, None)
        self.assertTrue(took.files("snapshot-*"))
        self.replace(got, self.VERSION)
        took.kill()
        self.replace(took, self.VERSION)
        self.have_no_alarm()
        self.let_lead(got)
        self.send_a_snapshot(leader, None)
        self.replace(leader, self.VERSION)
        self.replace(took, None)
        self.have_no_alarm()

    def test_both_releases_found_a_cluster(self):
        """The older founders are a minority, and then a majority. Before 0.6 they send no list of peers."""
        for old in 1, 2:
            self.cluster = KvCluster(self, "--founding all-empty")
            for node in self.cluster.nodes[:old]:
                node.version = self.VERSION
            self.cluster.found()
            self.have_one_id()
            self.goes_on()
            self.have_no_alarm()
            self.cluster.stop()


class From04OnLmdb(From04):
    engine = "lmdb"
    test_both_releases_found_a_cluster = None


class From05(From04):
    VERSION = "0.5"


class From05OnLmdb(From04OnLmdb):
    VERSION = "0.5"


class From06(From04):
    VERSION = "0.6"


class From06OnLmdb(From04OnLmdb):
    VERSION = "0.6"


class From07(From04):
    VERSION = "0.7"


class From07OnLmdb(From04OnLmdb):
    VERSION = "0.7"


class From08(From04):
    VERSION = "0.8"


class From08OnLmdb(From04OnLmdb):
    VERSION = "0.8"
