# SPDX-License-Identifier: Apache-2.0
"""Members that return on an old copy of their directory, or of only their log."""
import shutil
import signal
from pathlib import Path

from cluster import RaftCluster, lengthy, until
from status import StatusTest

DATABASE = "sum.mdb"
FOR_GOOD = "--new-cluster --accept-data-loss"


def take_copy(cluster, node):
    node.stop()
    shutil.copytree(node.dir, f"{node.dir}.copy")
    cluster.start(node)


def put_back(node, keeps=None):
    """Returns a node that does not run to its copy, except for the file that it `keeps`."""
    if keeps:
        shutil.copy(node.dir / keeps, f"{node.dir}.copy")
    shutil.rmtree(node.dir)
    Path(f"{node.dir}.copy").rename(node.dir)


class OldDirectory(StatusTest):
    def fork(self):
        """Returns a stopped member with the only copy of ten writes, and two that have gone on without them."""
        cluster = RaftCluster(self).found()
        witness, copied, absent = cluster.roles()
        take_copy(cluster, copied)
        cluster.settle()
        absent.stop()
        cluster.write(10)
        copied.kill()
        witness.stop()
        put_back(copied)
        cluster.start(copied, absent)
        self.assertEqual(cluster.ask("SET other 1"), ["+OK"])
        return cluster, witness, (copied, absent)

    def test_the_witness_halts_for_good_and_its_writes_can_be_recovered(self):
        cluster, witness, others = self.fork()
        cluster.start(witness)
        trouble = self.named("commit_lost", witness, witness.address)
        self.assertIn(f"rguard-recover {witness.dir}", str(trouble).replace(f"{Path.cwd()}/", ""))
        self.assertNotEqual(witness.get("/ready")[0], 200)
        witness.kill()
        for node in others:
            node.stop()
        cluster.start(witness)  # Nobody tells it again.
        self.named("commit_lost", witness, witness.address)
        witness.stop()
        self.shell(f"rguard-recover {witness.dir}", 0, "which a leader has lacked")
        self.shell(f"rguard-recover {witness.dir} {FOR_GOOD}")
        cluster.start(witness)
        cluster.check()

    @lengthy
    def test_the_witness_joins_once_it_is_emptied(self):
        cluster, witness, _ = self.fork()
        cluster.start(witness)
        self.named("commit_lost", witness, witness.address)
        witness.stop()
        shutil.rmtree(witness.dir)
        cluster.start(witness)
        cluster.settle().converge()


class OldLog(StatusTest):
    def lose_logs(self, size, victims):
        """The first so many members keep their databases, and get logs that lack the last ten writes."""
        cluster = RaftCluster(self, "--kind disk", size=size).found()
        for node in cluster.nodes[:victims]:
            take_copy(cluster, node)
            cluster.settle()
        cluster.write(10)
        cluster.converge()
        self.digest = cluster.nodes[0].info()["digest"]
        cluster.stop()
        for node in cluster.nodes[:victims]:
            put_back(node, keeps=DATABASE)
        return cluster

    def refuses(self, cluster, node):
        with self.unchanged(f"cksum {node.dir / DATABASE}"):
            cluster.start(node, NOTIFY_SOCKET=None)
            self.assertNotIn(node.process.wait(30), (0, -signal.SIGABRT))
        self.assertRegex(node.log.read_text(), "--founding from-state.*--drop-database")

    def test_a_member_keeps_its_database_and_waits_for_the_leader(self):
        cluster = self.lose_logs(3, 1)
        node = cluster.nodes[0]
        cluster.start(node)
        self.named("log_behind", node, node.address)
        cluster.start(*cluster.nodes[1:])
        cluster.check()
        self.assertEqual(node.info()["digest"], self.digest)
        self.assertNotIn("is replaced", node.log.read_text())
        self.assertNotIn("log_behind", node.troubles())

    def test_three_members_elect_nobody_and_keep_their_databases(self):
        cluster = self.lose_logs(3, 3)
        with self.unchanged(f"cksum */{DATABASE}"):
            cluster.start()
            cluster.stays_leaderless()
            cluster.stop()

    def test_a_sole_voter_founds_a_cluster_from_its_database(self):
        cluster = self.lose_logs(1, 1)
        node = cluster.nodes[0]
        self.refuses(cluster, node)
        node.dir.rename("aside")
        node.dir.mkdir()
        shutil.copy(Path("aside") / DATABASE, node.dir)
        cluster.start(node, flags="--founding from-state")
        until(lambda: node.info()["digest"] == self.digest, "the database's state")

    def test_a_sole_voter_gives_its_database_up_only_by_a_further_flag(self):
        cluster = self.lose_logs(1, 1)
        node = cluster.nodes[0]
        self.refuses(cluster, node)
        self.shell(f"rguard-recover {node.dir} {FOR_GOOD}")
        self.refuses(cluster, node)
        self.shell(f"rguard-recover {node.dir} --drop-database", 64, "only together with")
        self.shell(f"rguard-recover {node.dir} {FOR_GOOD} --drop-database", 0, "database is given up")
        cluster.start(node)
        cluster.settle()
        self.assertNotEqual(node.info()["digest"], self.digest)
