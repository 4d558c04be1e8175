# SPDX-License-Identifier: Apache-2.0
"""Archives of running nodes, as the timer's script fills them. tests/unit/test_archive.c has the rules."""
import ctypes
import json
import re
import shutil
import signal
import time
from datetime import datetime
from pathlib import Path

from cluster import PLAIN_BIN, ClusterTest, MainNode, RaftCluster, run, until
from test_links import ALONE, TABLE_BYTES, LinksTest, Tables, flip_a_bit


class Timer(ClusterTest):
    def timer(self, node, code=0, pattern="^", folder="'the backups'"):
        return self.shell(f"$TREE/deploy/backup.sh {node.dir} {folder} 3", code, pattern)

    def restored(self, words):
        """Returns the sum that a node has after a restore of these files."""
        node = MainNode(self)
        self.shell(f"rguard-backup restore {words} {node.dir} --id 1 --peers 1={node.address}")
        return node.start().send("?")

    def test_the_installed_script_needs_no_path(self):
        node = MainNode(self).start()
        self.assertEqual(node.send("5"), "5")
        self.shell(f"install -Dt prefix/bin {PLAIN_BIN}/rguard-backup")
        self.shell("install -Dt prefix/share/raftguard $TREE/deploy/backup.sh")
        self.shell(f"env -i PATH=/usr/bin:/bin prefix/share/raftguard/backup.sh {node.dir} backups 12", 0, "last index")

    def test_it_is_read_as_a_file_beside_the_backups_of_the_old_script(self):
        node = MainNode(self).start()
        old = "'the backups'/00000001-2027-01-09T101010Z.backup"
        self.assertEqual(node.send("1"), "1")
        self.shell(f"mkdir 'the backups'; rguard-backup save {node.dir} {old} --oldest")
        self.shell("rguard-backup check 'the backups'", 1, "not an archive; if it has backups, name those")
        for number in "2", "4":
            node.send(number)
            self.timer(node)
        spans = json.loads(self.shell("rguard-backup check 'the backups' --json"))["spans"]
        self.assertEqual([span["earliest_index"] for span in spans], [1])
        last = int(self.shell("rguard-backup list 'the backups' | grep -F 'command \\x04'").split()[0])
        self.assertEqual(self.restored("'the backups'"), "7")
        self.assertEqual(self.restored(f"'the backups' --to-index {last - 1}"), "3")
        self.assertEqual(self.restored(old), "1")
        self.assertEqual(self.restored(f"{old} 'the backups'"), "7")
        # Entries stay in the tail until the node's directory shows that they are committed.
        until(lambda: self.timer(node) and any(Path("the backups").glob("cluster-*/log-*")), "a complete log file")
        node.send("8")
        self.timer(node)
        self.shell("truncate -s -1 'the backups'/cluster-*/tail; rguard-backup check 'the backups'", 1,
                   r"(?s)(?=.*tail: damaged)(?=.*may be from 1 to)")
        self.shell("cd 'the backups'/cluster-*; mv tail tail.1.damaged; rguard-backup check .", 0, "may lack entries")

    def test_bad_usage_changes_nothing(self):
        for line in ("$TREE/deploy/backup.sh d f 1", "rguard-backup archive d f --keep 1", "rguard-backup archive d",
                     "rguard-backup save d f --keep 2", "rguard-backup archive d f --oldest"):
            self.shell(f"{line}; code=$?; [ ! -e f ] && exit $code", 64)

    def test_a_mistaken_folder_is_left_alone(self):
        node = MainNode(self).start()
        self.assertEqual(node.send("5"), "5")
        self.timer(node, folder="backups")
        self.shell(f"rguard-backup archive backups {node.dir}", 1, "there is no log")
        self.timer(node, 1, "name the folder above it", "backups/cluster-*/")
        self.assertEqual([*Path(node.dir).glob("archive*"), *Path("backups").glob("*/cluster-*")], [])
        self.shell("rguard-backup restore backups --id 1 --peers 1=127.0.0.1:1", 64, r"restore FILE\.\.\. DIR")

    def test_a_node_is_seen_to_run_from_another_container(self):
        apart = "unshare --pid --fork --mount-proc"
        if run(f"{apart} true")[0] != 0:
            self.skipTest("this machine allows no pid namespace")
        node = MainNode(self).start()
        self.assertEqual(node.send("5"), "5")
        self.shell(f"{apart} rguard-backup archive {node.dir} backups")

    def test_an_emptied_node_costs_no_backup(self):
        node = MainNode(self).start()
        self.assertEqual(node.send("5"), "5")
        self.timer(node)
        first, = Path("the backups").glob("cluster-*")
        node.stop()
        shutil.rmtree(node.dir)
        self.assertEqual(node.start().send("1"), "1")
        cluster = re.search(r"--cluster (\w+)", self.timer(node, 1))[1]
        self.shell("rguard-backup metrics 'the backups'", 1, "name one of its folders")
        self.shell(f"rguard-backup archive {node.dir} 'the backups' --cluster {cluster}")
        self.timer(node)
        self.assertEqual((self.restored(f"'{first}'"), self.restored("'the backups'")), ("5", "1"))

    def test_a_member_without_a_quorum_fails_and_is_dated_by_its_last_contact(self):
        began, cluster = int(time.time()), RaftCluster(self, kind=MainNode).found()
        leader, follower, _ = cluster.roles()
        self.assertEqual(leader.send("5"), "5")
        for node, folder in (follower, "other"), (leader, "own"):
            until(lambda: run(f"rguard-backup archive {node.dir} {folder}")[0] == 0, "a current archive")
        for node in cluster.nodes:
            if node is not leader:
                node.kill()
        until(lambda: "no_leader" in leader.troubles())
        lost = time.time()
        until(lambda: "hears no quorum" in run(f"rguard-backup archive {leader.dir} own")[1], "a failure")
        self.timer(follower, 1, "does not run", "other")
        self.shell(f"rguard-backup save {leader.dir} cut", 1, "is written, but its node had no contact with a quorum")
        self.shell(f"rguard-backup save {follower.dir} stopped")
        for file in "cut", "stopped":
            said = json.loads(self.shell(f"rguard-backup check {file} --json 2>/dev/null"))
            self.assertEqual(said.get("cut_off", False), file == "cut")
            self.assertTrue(began <= datetime.fromisoformat(said["taken_at"]).timestamp() <= lost)
        date = self.shell("rguard-backup metrics own", 0, r"\nraftguard_archive_time_seconds{").split()[-1]
        self.assertTrue(began <= int(date) <= lost)
        self.assertEqual((self.restored("own"), self.restored("cut")), ("5", "5"))

    def test_the_node_keeps_its_space(self):
        new_mounts = 0x20000
        if ctypes.CDLL(None).unshare(new_mounts) != 0 or run("mount --make-rprivate /")[0] != 0:
            self.skipTest("this machine allows no mount namespace")
        node = MainNode(self)
        self.shell("mkdir disk && mount -t tmpfs -o size=80m none disk")
        self.addCleanup(run, "umount --lazy disk")
        self.shell(f"mkdir disk/node && ln -s disk/node {node.port}")
        self.assertEqual(node.start().send("5"), "5")
        self.timer(node, folder="disk/backups")
        self.shell("head -c 44M /dev/zero >disk/other")
        self.assertEqual(node.send("1"), "6")
        self.timer(node, 1, r"the node needs \d+ MiB free", "disk/backups")
        self.timer(node)
        self.assertEqual((node.send("1"), self.restored("disk/backups")), ("7", "5"))


class Linked(LinksTest):
    def archive(self, node, failpoint="off"):
        armed = f"env RGUARD_FAILPOINTS=raftlog/backup.name={failpoint}"
        return run(f"{armed} rguard-backup archive {node.data} a --keep 2")

    def files(self, pattern):
        return sorted(Path("a").glob(f"cluster-*/{pattern}"))

    def restore(self, node):
        self.count = node.info()["count"]
        node.kill()
        shutil.rmtree(node.data)
        self.tool(f"rguard-backup restore a {node.data} --id 1 --peers 1={node.peers}")
        self.reloaded(node)

    def snapshots(self):
        return [int(file.name.split("-")[1]) for file in self.files("snapshot-*[0-9]")]

    def pass_by(self, node):
        """Writes until the node has compacted entries that the archive lacks, so that this needs a snapshot."""
        self.renew(node)
        self.renew(node)

    def test_a_table_is_stored_once_and_while_a_snapshot_links_it(self):
        node = self.filled().start(ALONE)
        self.assertEqual(self.archive(node)[0], 0)
        first = self.files("linked-*")
        for step in range(0, 24, 4):
            self.pass_by(node)
            self.assertIn(self.archive(node, f"{step + 1}*off->kill")[0], (0, -signal.SIGKILL))
            self.tool("rguard-backup check a")
            code, said = self.archive(node)
            self.assertEqual(code, 0, said)
        oldest, *_, newest = self.snapshots()
        self.assertLessEqual(len(self.files("linked-*")), 12 + newest - oldest)
        self.assertFalse(any(file.exists() for file in first) or self.files("*.part-*"))
        self.assertLess(self.files("snapshot-*")[-1].stat().st_size, TABLE_BYTES)
        self.restore(node)

    def test_a_damaged_table_is_found_and_copied_again(self):
        node = self.filled().start("links_alone")
        self.assertEqual(self.archive(node)[0], 0)
        tables = {file: file.stat().st_ino for file in self.files("linked-*")}
        flip_a_bit(damaged := min(tables))
        self.assertIn("linked-* beside it is damaged", self.tool("rguard-backup check a", 1))
        self.files("snapshot-*")[0].unlink()
        self.assertEqual(self.archive(node)[0], 0)
        self.assertEqual([file for file, inode in tables.items() if file.stat().st_ino != inode], [damaged])
        self.restore(node)

    def test_a_group_of_a_host(self):
        node = self.filled(f"{ALONE} host").start("links_alone host")
        self.write([node], 1)
        self.assertEqual(self.archive(node)[0], 0)
        self.count = node.info()["count"]
        node.kill()
        self.assertIn("does not run", self.archive(node)[1])
        node = Tables(self)
        self.tool(f"rguard-backup restore a {node.home}/data --id 1 --peers 1={node.peers}")
        self.is_whole(node.start("links_alone"), self.count)
