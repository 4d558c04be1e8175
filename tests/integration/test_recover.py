# SPDX-License-Identifier: Apache-2.0
"""rguard-recover, as it is used when a majority is gone and one member is left."""
import re
import shutil

from cluster import PLAIN_BIN, ClusterTest, RaftCluster, free_port, lengthy, run, until

FOR_GOOD = "--new-cluster --accept-data-loss"
SEGMENT = "00000000000000000001.wal"


def cluster_id(node):
    return re.search(r'cluster_id="(\w+)"', node.get("/metrics")[1])[1]


class Recover(ClusterTest):
    def begin(self, size=3):
        """Leaves stopped members. Each write has a block of its own, so the log is longer than the metadata."""
        self.cluster = RaftCluster(self, size=size).found()
        for _ in range(50):
            self.cluster.write()
        self.cluster.converge()
        self.node = self.cluster.nodes[0]
        self.cluster_id = cluster_id(self.node)
        self.cluster.stop()
        return self.node.dir

    def refuses(self, code, why, words):
        """An error is one line, after what was found out before it."""
        said = self.shell(f"rguard-recover {words}", code, why)
        self.assertRegex(said[said.index("rguard-recover: "):], r"\A.*\n\Z")

    def refuses_member(self, why, folder):
        with self.unchanged(f"find {folder} -type f -exec cksum {{}} + 2>&1; ls -A {folder} 2>&1 || true"):
            self.refuses(1, why, folder)
            self.refuses(1, why, f"{folder} {FOR_GOOD}")

    def recover(self):
        """The node goes on alone, with all that it had, and with the new id that the tool has named."""
        said = self.shell(f"rguard-recover {self.node.dir} {FOR_GOOD}")
        self.cluster.start(self.node)
        self.cluster.write(10)
        self.cluster.check()
        self.assertNotEqual(cluster_id(self.node), self.cluster_id)
        self.cluster_id = cluster_id(self.node)
        self.assertIn(f"now cluster {self.cluster_id}", said)

    def test_it_shows_what_a_member_has(self):
        folder = self.begin()
        with self.unchanged(f"find {folder} -type f -exec cksum {{}} +"):
            said = self.shell(f"rguard-recover {folder}; rguard-recover {folder} --json")
            self.refuses(2, "nothing was done", f"{folder} --new-cluster")
        for text in (f"cluster {self.cluster_id}", "member 3 at 127.0.0.1:", f'"cluster": "{self.cluster_id}"',
                     '{"id": 3, "address": "127.0.0.1:'):
            self.assertIn(text, said)

    def test_bad_usage(self):
        for why, words in [("one directory", ""), ("one directory", "1 2"), ("--bogus: no such option", "1 --bogus"),
                           ("not together", f"1 --json {FOR_GOOD}"), ("only together", "1 --accept-data-loss")]:
            self.refuses(64, why, words)
        self.shell("rguard-recover --help", 0, "usage: rguard-recover")

    def test_what_is_no_intact_member_is_left_alone(self):
        folder = self.begin()
        damaged = self.cluster.nodes[1].dir
        self.shell(f"mkdir empty; rguard-wal fill filled; printf x | dd of={damaged}/{SEGMENT} bs=1 seek=4700 "
                   "conv=notrunc")
        self.shell(f"rguard-wal verify {damaged}", 3, "a log on its own")
        self.shell(f"rguard-wal verify {damaged} --json", 3, "what_to_do")
        for why, other in [("No such file", "nowhere"), ("^", "empty"), ("nothing was changed", damaged),
                           ("not the directory of a cluster's member", "filled")]:
            self.refuses_member(why, other)
        self.cluster.start(self.node)
        self.refuses(1, f"{folder}: directory is in use", f"{folder} {FOR_GOOD}")

    def test_one_survivor_goes_on(self):
        self.begin()
        self.recover()
        _, second, third = self.cluster.nodes
        with self.unchanged(f"rguard-wal export {third.dir} | cksum"):
            self.cluster.start(third)
            until(lambda: all(node.metrics()["strangers_total"] for node in (self.node, third)))
            self.cluster.write(10)
            third.stop()
        for node in second, third:
            shutil.rmtree(node.dir)
        self.cluster.start(second, third, flags="--election 1000 --founding majority")
        for node in second, third:
            node.shows(standing="asking")
        self.cluster.write(10)
        self.cluster.stop()
        self.recover()

    def test_lost_metadata(self):
        folder = self.begin()
        (folder / "meta").unlink()
        with self.unchanged(f"find {folder} -type f -exec cksum {{}} +"):
            self.shell(f"rguard-recover {folder}", 0, "term and vote are lost")
            self.shell(f"rguard-wal verify {folder}", 3, "goes on as a new cluster")
        self.recover()

    def test_a_node_has_no_vote_until_an_interrupted_run_is_finished(self):
        """A limit on the size of files stops the tool in the metadata, or in the log, which it writes next."""
        folder = self.begin()
        for blocks, shown in (8, "node 1 at"), (64, "begun here and not finished"):
            self.shell(f"ulimit -f {blocks}; rguard-recover {folder} {FOR_GOOD}", 1, "File too large")
            self.shell(f"rguard-recover {folder}", 0, shown)
        self.cluster.start(self.node)
        self.node.shows(standing="learner")
        self.cluster.stays_leaderless()
        self.node.stop()
        self.recover()

    @lengthy
    def test_twice_between_two_snapshots(self):
        """The first keys are only in a snapshot, which the first of three clusters has made."""
        def snapshot_is_fresh():
            self.cluster.write(20, 2000)
            said = run(f"{PLAIN_BIN}/rguard-recover {self.node.dir}")[1]
            found = re.search(r"last index (\d+); snapshot at (\d+)", said)
            return found and int(found[1]) - int(found[2]) <= 150 and not self.node.files(SEGMENT)
        self.cluster, self.cluster_id = RaftCluster(self, "--snapshot-threshold 300", size=1).found(), None
        self.node, = self.cluster.nodes
        self.cluster.write(2100, 4000)
        self.cluster.write(11100, 2000)
        until(snapshot_is_fresh)
        for _ in range(2):
            self.node.stop()
            self.recover()

    def test_a_removed_member_as_the_last_copy(self):
        self.cluster = RaftCluster(self, size=2).found()
        gone, other = self.cluster.nodes
        self.cluster.lead(gone)
        self.cluster.write()
        self.cluster.change("remove 1")
        self.cluster.kill()
        shutil.rmtree(other.dir)
        recover = f"rguard-recover {gone.dir}"
        self.expect(0, f"(?s)node 1 at {gone.address}.*this node was removed", recover)
        self.expect(0, '"removed": true', f"{recover} --json")
        self.expect(1, "no longer a member", f"{recover} --addresses 1={gone.address},2={other.address}")
        self.expect(0, "now cluster", f"{recover} {FOR_GOOD}")
        self.cluster.start()
        advice = f"node 1 leads a cluster of which this node is no member: add it there as member 2 at {other.address}"
        until(lambda: advice in other.log.read_text(), advice)
        self.cluster.change(f"add 2 {other.address}")
        self.cluster.check()

    def test_a_new_cluster_at_another_address(self):
        recover = f"rguard-recover {self.begin(size=1)} {FOR_GOOD} --addresses"
        address = self.node.address = f"127.0.0.1:{free_port()}"
        self.expect(64, "one ID=HOST:PORT", f"{recover} 1={address},2=127.0.0.1:1")
        self.expect(1, "own id 1 is not among", f"{recover} 2={address}")
        self.expect(0, "now cluster", f"{recover} 1={address}")
        self.cluster.found().check()
