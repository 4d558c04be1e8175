# SPDX-License-Identifier: Apache-2.0
"""Nodes whose disks fill up. No process ends, nothing is lost, and all go on when there is space again."""
import contextlib
import ctypes
import functools
import http.client
import itertools
import resource
import shutil

from cluster import PLAIN_BIN, KvCluster, LibraryTest, free_port, peers, run, until

NO_SPACE = "-ERR No space left"


class SmallDisks(LibraryTest):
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


class Arena(SmallDisks):
    engine = "arena"

    def leave_free(self, node, free):
        """The kernel refuses a size below what is in use, and the node may write meanwhile."""
        until(lambda: run(f"mount -o remount,size={shutil.disk_usage(node.dir).used + free or 1} {node.dir}")[0] == 0)

    def begin(self):
        self.cluster, self.keys = self.on_disks(KvCluster(self), 128).found(), itertools.cycle("abcdefgh")
        self.cluster.write(20)
        self.cluster.converge()
        return self.cluster

    def write_large(self):
        return self.fits(self.cluster, next(self.keys), 500000)

    def heal(self, cluster):
        for node in cluster.nodes:
            self.leave_free(node, 128 << 20)
        cluster.write(20)
        cluster.check()

    def test_a_leader_hands_over_restarts_and_waits_for_space_for_a_snapshot(self):
        cluster = self.begin()
        full = cluster.leader()
        self.leave_free(full, 0)
        for _ in range(24):
            until(self.write_large)
        until(lambda: any(event["full"] for event in full.events("disk")) and cluster.leader() is not full)
        self.assertTrue(full.runs())
        full.kill()
        self.leave_free(full, 0)
        cluster.start(full)
        # No event or metric tells the leader's snapshot from one of its own.
        until(lambda: self.write_large() and "from the leader not stored: No space" in full.log.read_text(),
              "a snapshot that does not fit", 120)
        self.heal(cluster)

    def test_all_at_once_still_elect_read_and_take_small_writes(self):
        cluster = self.begin()
        for node in cluster.nodes:
            self.leave_free(node, 0)
        self.assertFalse(all(self.write_large() for _ in range(100)))
        old = cluster.leader()
        old.stop()
        self.assertEqual(cluster.ask(*(f"GET {key}" for key in cluster.acknowledged)), [*cluster.acknowledged.values()])
        cluster.start(old)
        cluster.write()
        self.heal(cluster)


class Lmdb(Arena):
    engine = "lmdb"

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
    def test_their_padding_fills_no_disk(self):
        """Each takes a block of the log, so together they take more than the disk has."""
        cluster = self.on_disks(KvCluster(self, "--snapshot-threshold 1000000"), 40).found()
        client = self.enterContext(contextlib.closing(cluster.leader().client()))
        for n in range(14000):
            if client(f"SET key {n}") != "+OK":
                until(lambda: cluster.ask(f"SET key {n}") == ["+OK"], "a write")
                client = self.enterContext(contextlib.closing(cluster.leader().client()))
        cluster.converge()


def failed_snapshots(port):
    connection = http.client.HTTPConnection("127.0.0.1", port)
    connection.request("GET", "/metrics")
    return int(connection.getresponse().read().split(b'\nraftguard_snapshots_total{outcome="failed"}')[1].split()[0])


class FileLimit(LibraryTest):
    def test_a_snapshot_that_was_not_stored_shifts_no_entry(self):
        """libraft 0.15 empties its log before a snapshot is stored, and takes the leader's next attempt for done."""
        def both_snapshots_are_late():
            cluster.write(100)
            return sum(int(file.name.split("-")[1]) > 9000 for file in cluster.leader().files("snapshot-*")) > 1
        cluster, port = KvCluster(self).found(), free_port()
        full = cluster.roles()[1]
        full.kill()
        for _ in range(32):  # The log must cost more than the snapshot, or the leader would send that.
            cluster.ask(["SET", "filler", "x" * 500000])
        cluster.write(2500, 4000)
        cluster.write(6500)
        until(both_snapshots_are_late)
        # The limit allows segments, but not the snapshot. The node inherits that Python ignores SIGXFSZ.
        full.spawn = functools.partial(full.spawn, restore_signals=False,
                                       preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (9 << 20,) * 2))
        cluster.start(full, flags=f"--metrics 127.0.0.1:{port}")
        until(lambda: failed_snapshots(port) >= 2)
        self.assertIn("from the leader not stored", full.log.read_text())
        full.kill()
        del full.spawn
        cluster.start(full)
        cluster.converge()

        leader, third = (node for node in cluster.roles() if node is not full)
        third.kill()
        cluster.write(100)
        leader.kill()
        cluster.start(third)  # It lacks the last hundred, so it can get them only from the node that had no space.
        cluster.check()
        cluster.start(leader)
        cluster.converge()
