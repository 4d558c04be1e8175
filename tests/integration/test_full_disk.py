# SPDX-License-Identifier: Apache-2.0
"""The disks of rguard-kv fill up. No process ends, nothing is lost, and all go on when there is space again."""
import contextlib
import ctypes
import shutil

from cluster import PLAIN_BIN, ClusterTest, KvCluster, peers, run, until
from status import lengthy

NO_SPACE = "-ERR No space left"


class SmallDisks(ClusterTest):
    def on_disks(self, cluster, mib):
        """Gives each node a file system of its own, in a mount namespace that this process does not leave again."""
        new_mounts = 0x20000
        if ctypes.CDLL(None).unshare(new_mounts) != 0 or run("mount --make-rprivate /")[0] != 0:
            self.skipTest("this machine allows no mount namespace")
        for node in cluster.nodes:
            self.shell(f"mkdir {node.dir} && mount -t tmpfs -o size={mib}m,mode=700 tmpfs {node.dir}")
            self.addCleanup(self.shell, f"umount --lazy {node.dir}")
        return cluster

    def fits(self, cluster, key, size):
        """Writes a large value. Returns False if that is refused for lack of space."""
        reply, = cluster.ask(["SET", key, b"x" * size])
        self.assertRegex(reply, f"^(.OK|{NO_SPACE})")
        return reply == "+OK"


class Lmdb(SmallDisks):
    engine = "lmdb"

    def leave_free(self, node, free):
        """The kernel refuses a size below what is in use, and the node may write meanwhile."""
        until(lambda: run(f"mount -o remount,size={shutil.disk_usage(node.dir).used + free or 1} {node.dir}")[0] == 0)

    def heal(self, cluster):
        for node in cluster.nodes:
            self.leave_free(node, 128 << 20)
        cluster.write(20)
        cluster.check()

    def test_all_at_once_still_elect_read_and_take_small_writes(self):
        cluster = self.on_disks(KvCluster(self), 128).found()
        cluster.write(20)
        cluster.converge()
        for node in cluster.nodes:
            self.leave_free(node, 0)
        self.assertFalse(all(self.fits(cluster, f"large-{n % 8}", 500000) for n in range(100)))
        old = cluster.leader()
        old.stop()
        self.assertEqual(cluster.ask(*(f"GET {key}" for key in cluster.acknowledged)), [*cluster.acknowledged.values()])
        cluster.start(old)
        cluster.write()
        self.heal(cluster)

    def test_the_first_start_waits_for_space(self):
        cluster = self.on_disks(KvCluster(self), 128)
        full, *others = cluster.nodes
        self.leave_free(full, 0)
        full.flags = ""
        full.spawn(f"{PLAIN_BIN}/{full.line('', peers(cluster.nodes))}".split())
        self.addCleanup(full.stop)
        cluster.start(*others)
        until(lambda: "waiting for room" in full.log.read_text())
        self.heal(cluster)


class LoneWrites(SmallDisks):
    @lengthy
    def test_their_padding_fills_no_disk(self):
        """Each takes a block of the log, so together they take more than the disk has."""
        cluster = self.on_disks(KvCluster(self, "--snapshot-threshold 1000000"), 40).found()
        client = self.enterContext(contextlib.closing(cluster.leader().client()))
        for n in range(14000):
            if client(f"SET key {n}") != "+OK":
                until(lambda: cluster.ask(f"SET key {n}") == ["+OK"], "a write")
                client = self.enterContext(contextlib.closing(cluster.leader().client()))
        cluster.converge()
