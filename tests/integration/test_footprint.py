# SPDX-License-Identifier: Apache-2.0
"""The memory and the disk of a node follow what it holds, not what it once held."""
import re

from cluster import KvCluster, until
from test_full_disk import SmallDisks

MB = 1000000
LARGE = ["SET", "large", b"x" * MB]
MOST_MIB = 90


class Footprint(SmallDisks):
    def overwrite(self, cluster, times, keys=1):
        for i in range(times):
            self.assertTrue(self.fits(cluster, f"large{i % keys}", MB))
        cluster.converge()
        return cluster

    def mib(self, cluster):
        """Returns what each node has on its disk, and in memory."""
        return [mib for node in cluster.nodes
                for mib in (int(self.shell(f"du -sm {node.dir} 2>/dev/null | cut -f1")), node.kib("VmRSS") >> 10)]

    def alone(self, mib, off=""):
        cluster = self.on_disks(KvCluster(self, off=off, size=1), mib).found()
        return cluster, cluster.leader()

    def test_overwritten_values_are_forgotten(self):
        # The switch is "log_room".
        cluster = self.overwrite(KvCluster(self).found(), 120)
        self.assertLessEqual(max(self.mib(cluster)), MOST_MIB)
        cluster.kill()
        cluster.start()
        cluster.check()
        self.assertLessEqual(max(self.mib(cluster)), MOST_MIB)

    def test_overwriting_goes_on_on_a_small_disk(self):
        self.overwrite(self.alone(48)[0], 120, keys=5)

    def test_snapshots_leave_no_memory_with_the_workers(self):
        """Each worker thread has an arena of its own in glibc. The log lies in [heap], which is left out here."""
        cluster, node = self.alone(96)
        self.overwrite(cluster, 1200)
        maps = re.findall(r"(?ms)^[0-9a-f]+-([^\n]*)\n.*?^Anonymous: *(\d+)", node.proc("smaps").read_text())
        self.assertIn(sum(int(kib) for name, kib in maps if "[heap]" not in name) >> 10, range(1, 36))

    def test_a_write_waits_for_the_next_segment(self):
        """The disk has space for three segments, and the third is held back. No snapshot may free one here."""
        cluster, node = self.alone(32, off="log_room")
        self.arm(node, "wal/segment.sync", "1*off->pause")
        self.overwrite(cluster, 12)
        # Until the file has all its blocks, their space still counts as free.
        until(lambda: any(file.stat().st_blocks * 512 >= 8 << 20 for file in node.files("*03.wal")))
        self.assertFalse(all(node.ask(LARGE) == "+OK" for _ in range(6)))
        for _ in range(20):
            self.assertRegex(node.ask(LARGE), "^-BUSY")
        self.arm(node, "wal/segment.sync", "off")
        self.overwrite(cluster, 1)

    def test_a_full_disk_refuses_writes_until_keys_are_deleted(self):
        cluster, node = self.alone(48)
        keys = next(n for n in range(60) if not self.fits(cluster, f"large{n}", MB))
        node.kill()
        cluster.start()
        self.assertEqual(cluster.ask("DBSIZE"), [f":{keys + 1}"])
        self.assertEqual({node.ask(f"DEL large{n}") for n in range(keys)}, {":1"})
        until(lambda: self.fits(cluster, "large", MB))
