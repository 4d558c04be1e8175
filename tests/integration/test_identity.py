# SPDX-License-Identifier: Apache-2.0
"""Who is a member of which cluster: directories that are mixed up, emptied, or come too late.

Release 0.1 has no cluster ids, so it makes the directories without them."""
import shutil

from cluster import KvCluster, LibraryTest, libraft, peers, stays, until


class ByMajority(KvCluster):
    """A majority of empty nodes may found this cluster, which is the mode in which a second one arises most easily."""

    def start(self, *nodes, flags="", **how):
        for node in nodes or self.nodes:
            super().start(node, flags=flags if node.version else f"--founding auto {flags}", **how)


class Identity(LibraryTest):
    def log_unchanged(self, node):
        return self.unchanged(f"rguard-wal export {node.dir} | cksum")

    def refuses(self, node, peer):
        until(lambda: f"peer {peer.id} of cluster" in node.log.read_text() and int(node.info()["strangers"]))
        self.assertRegex(node.log.read_text(), f"peer {peer.id} of cluster .* is refused by this node of cluster")


class TwoClusters(Identity):
    def found(self, cluster, pair, value):
        """Two nodes found a cluster whose first leader is of term 2. Logs without ids whose first leaders are of
        different terms look like two ends of one log."""
        def founded():
            for node in pair:
                shutil.rmtree(node.dir, ignore_errors=True)
            cluster.start(*pair)
            self.assertEqual(cluster.ask(f"SET k {value}"), ["+OK"])
            cluster.converge()
            cluster.stop()
            return '"term": 2,' in self.shell(f"rguard-wal export {pair[0].dir} --from 2 --to 2")
        until(founded)

    def keep_apart(self, version):
        """Node 2 was taken from one cluster into another, and node 3 was left with the data of the first."""
        cluster = ByMajority(self, version=version)
        first, second, stranger = cluster.nodes
        self.found(cluster, [second, stranger], "staging")
        self.found(cluster, [first, second], "prod")
        for node in cluster.nodes:
            node.version = None
        with self.log_unchanged(stranger):
            with self.log_unchanged(first):
                cluster.start(stranger)
                cluster.start(first, flags="--election 600")
                self.refuses(first, stranger)
                self.refuses(stranger, first)
                cluster.stays_leaderless()
                self.assertEqual([node.ask("GET k")[0] for node in (first, stranger)], ["-", "-"])
            cluster.start(second)
            self.assertEqual(cluster.ask("GET k"), ["prod"])
            self.refuses(second, stranger)
            self.refuses(stranger, second)
            self.assertRegex(stranger.ask("GET k"), "^-")
            stranger.stop()
            self.shell(f"rguard-wal verify {stranger.dir}")

    def test_a_directory_of_another_cluster(self):
        self.keep_apart(None)

    def test_without_ids_the_records_tell_them_apart(self):
        self.keep_apart("0.1")


class Emptied(Identity):
    def test_one_gets_a_snapshot_and_then_its_vote(self):
        cluster = ByMajority(self).found()
        cluster.write(5000)
        leader, emptied, other = cluster.roles()
        emptied.kill()
        shutil.rmtree(emptied.dir)
        before = len(emptied.events("standing"))
        cluster.start(emptied)
        emptied.shows(standing="member")
        # libraft 0.22 sends the log instead, as long as it has all of it.
        self.assertTrue(emptied.files("snapshot-*") or libraft() == "0.22")
        until(lambda: [e["standing"] for e in emptied.events("standing")[before:]][-2:] == ["learner", "member"])
        other.kill()
        cluster.write(100)
        leader.kill()
        cluster.start(other)
        cluster.write(100)
        cluster.check()

    def test_an_acknowledged_write_is_not_outvoted(self):
        """A node that never had the write must not lead by the vote of one that has forgotten it."""
        cluster = ByMajority(self).found()
        keeps, forgets, never = cluster.roles()
        never.kill()
        cluster.write()
        cluster.kill()
        shutil.rmtree(forgets.dir)
        cluster.start(never, forgets)
        forgets.shows(standing="asking")
        never.shows(standing="member")
        cluster.stays_leaderless()
        cluster.start(keeps)
        forgets.shows(standing="member")
        cluster.check()

    def empty_two(self, version=None):
        cluster = ByMajority(self, version=version).found()
        self.old_id, = until(lambda: len(ids := {node.info()["cluster"] for node in cluster.nodes}) == 1 and ids)
        cluster.stop()
        for node in cluster.nodes[1:]:
            shutil.rmtree(node.dir)
            node.version = None
        return cluster, cluster.nodes[0], cluster.nodes[1:]

    def wait_for_an_operator(self, version):
        cluster, survivor, emptied = self.empty_two(version)
        with self.log_unchanged(survivor):
            cluster.start(survivor)
            cluster.start(*emptied, flags="--election 500")
            cluster.stays_leaderless()
            self.assertEqual([node.info()["standing"] for node in emptied], ["asking"] * 2)

    def test_two_beside_a_survivor(self):
        self.wait_for_an_operator(None)

    def test_two_beside_a_survivor_that_cannot_say_that_it_has_data(self):
        self.wait_for_an_operator("0.1")

    def test_two_found_a_new_cluster_while_the_survivor_is_silent(self):
        cluster, survivor, emptied = self.empty_two()
        cluster.start(*emptied)
        cluster.write(10)
        self.assertEqual(cluster.ask("DBSIZE"), [":10"])
        with self.log_unchanged(survivor):
            cluster.start(survivor)
            for node in emptied:
                self.refuses(survivor, node)
                self.refuses(node, survivor)
                self.assertNotEqual(node.info()["cluster"], self.old_id)
            cluster.write(10)
            survivor.shows(cluster=self.old_id)
            survivor.stop()


class New(Identity):
    def wait_to_be_added(self, count):
        """The new nodes list the members and themselves. They must not found a cluster of that list."""
        def waits(node):
            info = node.info()
            return info["standing"] != "member" and info["last_index"] == "0" and node.ask("GET k0")[:1] == "-"
        cluster = ByMajority(self)
        members, new = cluster.nodes[:-count], cluster.nodes[-count:]
        cluster.start(*members, members=peers(members))
        cluster.write(10)
        for _ in range(2):
            cluster.start(*new)
            stays(lambda: all(map(waits, new)), "the new nodes wait", seconds=1)
            for node in new:
                node.stop()
                self.shell(f"rguard-wal export {node.dir} 2>/dev/null | wc -c", 0, "^0$")
        cluster.write(10)
        cluster.check()

    def test_one_beside_two_members(self):
        self.wait_to_be_added(1)

    def test_two_beside_one_member(self):
        self.wait_to_be_added(2)

    def test_one_that_is_late_for_the_founding_gets_its_vote(self):
        cluster = ByMajority(self)
        *early, late = cluster.nodes
        cluster.start(*early)
        cluster.write(10)
        cluster.start(late)
        late.shows(standing="member")
        cluster.converge()
        cluster.leader().kill()
        cluster.write(10)
        cluster.check()
