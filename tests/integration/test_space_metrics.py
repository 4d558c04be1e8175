# SPDX-License-Identifier: Apache-2.0
"""The metrics of a node's disk, and of the size of its snapshot."""
import ctypes
import shutil
from pathlib import Path

from cluster import ClusterTest, MainNode, free_port, run, until
from test_links import ALONE, EVERY, TABLE_BYTES, LinksTest, Tables
from test_links_transfer import logged
from test_main_monitor import metrics

MIB = 1 << 20


def metric(node: Tables, name: str) -> int:
    return int(node.ask("metrics").split(f";raftguard_{name} ")[1].split(";")[0])


class Disk(ClusterTest):
    def mount(self, folder: object) -> None:
        """Mounts 128 MiB, in a mount namespace that this process does not leave again."""
        new_mounts = 0x20000
        if ctypes.CDLL(None).unshare(new_mounts) != 0 or run("mount --make-rprivate /")[0] != 0:
            self.skipTest("this machine allows no mount namespace")
        self.shell(f"mkdir -p {folder} && mount -t tmpfs -o size=128m,mode=700 tmpfs {folder}")
        self.addCleanup(self.shell, f"umount --lazy {folder}")

    def test_a_host_measures_while_all_its_groups_are_quiesced(self) -> None:
        node = Tables(self)
        self.mount(node.home / "data")
        node.start("host not_durable")  # A first start would save a database, which fails across file systems.
        for mib in range(129, 133):  # Each step takes a second, and the groups quiesce after an election timeout.
            self.shell(f"mount -o remount,size={mib}m {node.home}/data")
            until(lambda: metric(node, "disk_size_bytes") == mib * MIB)

    def test_the_metrics_follow_the_file_system(self) -> None:
        node = MainNode(self)
        self.mount(node.port)
        self.assertEqual(metrics(node.start())["disk_size_bytes"], 128 * MIB)
        Path(f"{node.port}/ballast").write_bytes(bytes(30 * MIB))
        until(lambda: metrics(node)["disk_free_bytes"] == shutil.disk_usage(str(node.port)).free)
        self.shell(f"mount -o remount,size=256m {node.port}")
        until(lambda: metrics(node)["disk_size_bytes"] == 256 * MIB and metrics(node)["disk_free_bytes"] > 128 * MIB)

    def test_a_measurement_that_hangs_holds_up_neither_a_scrape_nor_a_write(self) -> None:
        self.shell("cc -shared -fPIC $TREE/tests/integration/stalling_libc.c -o stalling.so")
        node = MainNode(self).start(LD_PRELOAD="./stalling.so", ASAN_OPTIONS="verify_asan_link_order=0")
        stall = Path(f"{node.port}/stall")
        stall.touch()
        until(Path(f"{node.port}/stalled").exists)
        self.assertGreater(metrics(node)["disk_free_bytes"], 0)
        self.assertEqual(node.send("5"), "5")
        stall.unlink()


class Snapshot(LinksTest):
    def shows_whole_size(self, node: Tables) -> None:
        until(lambda: 12 * TABLE_BYTES < metric(node, "snapshot_state_bytes") < 13 * TABLE_BYTES, "12 tables")

    def test_linked_files_count_also_after_a_restart(self) -> None:
        node = Tables(self).start(ALONE)
        self.assertEqual(metric(node, "snapshot_state_bytes"), 0)
        self.renew(node)
        self.shows_whole_size(node)
        self.assertLess(metric(node, "snapshot_bytes"), TABLE_BYTES)
        self.count = node.info()["count"]
        node.kill()
        self.shows_whole_size(node.start("links_alone"))
        node.kill()
        self.shows_whole_size(self.reloaded(node))

    def test_linked_files_count_in_a_received_snapshot(self) -> None:
        peers = ",".join(f"127.0.0.1:{free_port()}" for _ in range(3))
        node, *others = [Tables(self, id, peers).start(EVERY if id > 1 else "") for id in (1, 2, 3)]
        self.write([node, *others], 1)
        until(lambda: node.info()["count"] > 0)
        self.assertEqual(metric(node, "snapshot_state_bytes"), 0)
        node.kill()
        last = until(lambda: logged(node, "last_index"))
        until(lambda: self.renew(*others) or all(logged(other, "first_index") > last + 1 for other in others))
        self.shows_whole_size(node.start(""))
        self.assertIn("receiving the snapshot", node.said())
