# SPDX-License-Identifier: Apache-2.0
"""Damage to the directories of real multi-Raft hosts (examples/shards.c); their backup and recovery.

Every answer to a write is checked against all that its group has acknowledged (tests/system/groups/run.py).
"""
import json
import os
import shutil
import signal
import sys
from pathlib import Path

from cluster import BIN, PATIENCE, TREE, ClusterTest, run

sys.path.insert(1, str(TREE / "tests/system/groups"))
from run import Failure, ShardsCluster  # noqa: E402

GROUPS = 4
FAST = {"SHARDS_ELECTION_MS": "200", "SHARDS_SNAPSHOT_EVERY": "20"}


def flip(path, at):
    with path.open("r+b") as file:
        byte = os.pread(file.fileno(), 1, at)[0]
        os.pwrite(file.fileno(), bytes([byte ^ 4]), at)
        os.fsync(file.fileno())


def segment(node):
    return node.folder / "log" / f"{1:020}.wal"


def place_of(node, n):
    """Returns where the write of n lies in the node's shared log."""
    return segment(node).read_bytes().index(n.to_bytes(8, "little"))


def snapshots(node, group):
    return sorted(node.folder.glob(f"groups/{group}/snapshot-*"))


class HostTest(ClusterTest):
    hosts = 3

    def setUp(self):
        super().setUp()
        self.folder = Path.cwd()
        self.c = self.enterContext(ShardsCluster(BIN / "shards", self.folder, GROUPS, self.hosts))
        self.start(*self.c.nodes)
        self.c.check_all()

    def start(self, *nodes, **env):
        for node in nodes:
            node.log.write_text("")
            node.start(**FAST, **env)

    def stop(self, *nodes):
        for node in nodes:
            self.c.end(node, None)

    def write(self, number, times=1):
        """Returns the number that was added last."""
        group = self.c.groups[number - 1]
        for _ in range(times):
            self.c.write(group)
            self.c.until("a write", lambda: not self.c.wanted)
        return group.last

    def await_line(self, node, line):
        """A host of the example writes no events, and has no metrics."""
        try:
            self.c.until(line, lambda: line in node.log.read_text(), PATIENCE)
        except Failure as failure:
            self.fail("\n".join([str(failure), *(other.log.read_text() for other in self.c.nodes)]))

    def groups_in_log(self, node):
        return {int(line.split()[1][:-1]) for line in node.log.read_text().splitlines() if "damaged" in line} - {0}

    def ends_at_start(self, node, **env):
        self.start(node, **env)
        process, node.process = node.process, None
        process.communicate(timeout=PATIENCE)
        return process.returncode


class Repair(HostTest):
    def test_two_hosts_fetch_each_others_entries_and_a_killed_salvage_is_finished(self):
        """Without the "checkpoint" at the close, the idle groups would be in doubt on both."""
        one, two, three = self.c.nodes
        first, second, _ = self.write(2), self.write(2), self.write(2)
        self.c.come_to_rest()
        self.stop(*self.c.nodes)
        flip(segment(one), place_of(one, first))
        flip(segment(two), place_of(two, second))
        damaged = segment(one).read_bytes()
        for step in "copied", "moved":
            self.assertEqual(self.ends_at_start(one, RGUARD_FAILPOINTS=f"raftlog/salvage.{step}=kill"), -signal.SIGKILL)
        self.start(one, two)
        self.await_line(two, "log: salvaged")
        self.await_line(two, "are recovering members now: 0")
        for node in one, two:
            self.await_line(node, "group 2: log: intact again")
            self.c.check_all()
            self.assertEqual(self.groups_in_log(node), {2})
        self.assertEqual((one.folder / "quarantine-1" / segment(one).name).read_bytes(), damaged)

    def test_a_group_halts_if_an_old_copy_has_elected_a_leader_that_lacks_its_write(self):
        one, two, three = self.c.nodes
        self.c.come_to_rest()
        self.stop(one, three)
        shutil.copytree(one.folder, "copy")
        self.start(one)
        n = self.write(1)
        self.write(1)  # With this entry, each member hears that the other is committed.
        self.stop(two, one)
        shutil.rmtree(one.folder)
        os.rename("copy", one.folder)
        # Split votes may have raised the term of host 2. With the higher one it would lead, and have no reason to halt.
        for left in reversed(range(8)):
            self.start(one, three)
            self.c.until("leaders", lambda: sum(info.led for info in self.c.infos()) == GROUPS)
            if left:
                self.stop(one, three)
        self.start(two)
        self.await_line(two, "group 1: poisoned: entry")
        self.stop(two)
        self.shell(f"rguard-backup save {two.folder}/groups/1 saved")
        self.assertIn(n.to_bytes(8, "little"), Path("saved").read_bytes())

    def lose_a_write_and_the_votes(self, off):
        """Host 1 forgets a write that only host 2 has too. Returns whether hosts 1 and 3 then take another."""
        one, two, three = self.c.nodes
        self.c.come_to_rest()
        self.stop(three)
        n = self.write(1)
        self.stop(two, one)
        os.truncate(segment(one), place_of(one, n) // 4096 * 4096)
        self.start(one, three, RGUARD_TEST_OFF=off)
        self.await_line(one, f"are recovering members now: {GROUPS}")
        self.c.write(self.c.groups[0])
        self.c.until("an answer", lambda: not self.c.wanted) if off else self.c.run(1)
        return not self.c.wanted

    def test_a_cut_segment_elects_nobody_who_lacks_a_write(self):
        self.assertFalse(self.lose_a_write_and_the_votes(off=""))
        self.start(self.c.nodes[1])
        self.c.check_all()
        self.c.come_to_rest()

    def test_without_the_doubt_that_write_is_lost(self):
        with self.assertRaisesRegex(Failure, "does not follow"):
            self.lose_a_write_and_the_votes(off="salvage_doubt")

    def test_snapshots_and_then_the_whole_log_are_lost(self):
        one, two, _ = self.c.nodes
        self.write(3, 45)
        self.c.come_to_rest()
        self.stop(one)
        names = [path.name for path in snapshots(one, 3)]
        for path in snapshots(one, 3):
            flip(path, 20)
        self.start(one, RGUARD_FAILPOINTS="raftlog/group_discard=kill")
        self.assertEqual(one.process.wait(PATIENCE), -signal.SIGKILL)
        self.start(one)
        self.c.come_to_rest()
        self.await_line(one, "group 3: re-sync: log and snapshots are given up")
        self.assertEqual(self.groups_in_log(one), {3})
        kept = one.folder / "groups/3/quarantine-1"
        self.assertEqual(sorted(path.name for path in kept.glob("snapshot-*")), names)
        self.expect(0, "clean_end", f"rguard-wal verify {kept}")

        self.stop(one)
        shutil.rmtree(one.folder / "log")
        self.start(one)
        self.await_line(one, f"are recovering members now: {GROUPS}")
        self.c.come_to_rest()
        self.stop(two)
        self.c.check_all()

    def test_an_entry_that_no_peer_has_any_more_is_given_up(self):
        one, two, three = self.c.nodes
        n = self.write(4)
        self.c.come_to_rest()
        self.stop(one, two, three)  # A leader keeps its log for a follower from which it has heard lately.
        self.start(two, three)
        self.write(4, 70)
        flip(segment(one), place_of(one, n))
        self.start(one)
        self.c.come_to_rest()
        self.await_line(one, "group 4: re-sync: the end of the log is given up")
        self.assertEqual(self.groups_in_log(one), {4})
        self.stop(two)
        self.c.check_all()

    def test_a_host_whose_current_segment_is_deleted_ends_and_is_repaired(self):
        one, two, _ = self.c.nodes
        segment(one).unlink()
        self.assertEqual(one.process.wait(PATIENCE), -signal.SIGABRT)
        self.c.end(one, signal.SIGKILL)
        self.start(one)
        self.await_line(one, f"are recovering members now: {GROUPS}")
        self.c.come_to_rest()
        self.stop(two)
        self.c.check_all()


class Alone(HostTest):
    hosts = 1

    def test_a_salvage_on_a_full_disk_changes_nothing(self):
        def files():
            return {path: path.is_file() and path.read_bytes() for path in node.folder.rglob("*")
                    if path.name != "lock"}

        node, = self.c.nodes
        n = self.write(1, 15)
        self.write(1, 8)
        self.stop(node)
        flip(segment(node), place_of(node, n))
        floor = node.folder / "groups/9/owed"  # No record of this group is left, so a salvage removes its vote floor.
        floor.parent.mkdir()
        floor.touch()
        before = files()
        for point in "segment.create", "append":
            self.assertEqual(self.ends_at_start(node, RGUARD_FAILPOINTS=f"wal/{point}=errno(ENOSPC)"), 1)
            self.assertIn("cannot be salvaged: No space left", node.log.read_text())
            self.assertTrue(files() == before, point)
        self.start(node)
        self.c.check_all()
        self.assertFalse(floor.exists())

    def test_the_scrub_reaches_quiesced_groups(self):
        node, = self.c.nodes
        self.write(1, 25)
        n = self.write(2)
        self.stop(node)
        for off in "host_scrub", "":
            self.start(node, RGUARD_TEST_OFF=off)
            self.c.come_to_rest()
            at, snapshot = place_of(node, n), snapshots(node, 1)[-1]
            flip(segment(node), at)
            flip(snapshot, 20)
            if off:
                self.c.run(1)
                self.assertNotIn("scrub", node.log.read_text())
                self.stop(node)
                flip(segment(node), at)
                flip(snapshot, 20)
        self.await_line(node, "group 2: log: intact again")
        self.c.until("an intact log", lambda: self.c.run(0.1) and run(f"rguard-wal verify {node.folder}/log")[0] == 0)
        self.c.until("a new snapshot", lambda: snapshots(node, 1)[-1] != snapshot)
        self.await_line(node, "group 1: scrub: the snapshot is damaged")
        self.stop(node)
        self.start(node)
        self.c.check_all()
        self.assertEqual(self.groups_in_log(node), set())

    def test_a_group_without_peers_refuses_until_it_is_recovered(self):
        node, = self.c.nodes
        covered = self.write(1, 15)
        self.write(1, 8)
        group = self.c.groups[1]
        before = group.count, group.sum
        lost = self.write(2)
        self.stop(node)
        for n in covered, lost:
            flip(segment(node), place_of(node, n))
        self.expect(1, "start the host", f"rguard-recover {node.folder}/groups/2")
        self.start(node)
        self.await_line(node, "run rguard-recover on this folder")
        for number in 1, 3, 4:
            self.write(number)
        self.await_line(node, "group 1: log: 1 damaged extent repaired")
        self.expect(1, "lacks entries", f"rguard-backup save {node.folder}/groups/2 {self.folder}/b")
        recover = f"rguard-recover {node.folder}/groups/2 --new-cluster --accept-data-loss"
        self.expect(1, "^", recover)  # The host is running.
        self.stop(node)
        self.expect(0, "records may be missing", f"rguard-recover {node.folder}/groups/2")
        self.expect(0, "^", recover)
        group.count, group.sum = before
        self.start(node)
        self.c.check_all()

    def test_groups_without_peers_do_not_start_empty_after_losing_their_log(self):
        """Only from its snapshot does group 1 still know its cluster, and a term to go on from."""
        node, = self.c.nodes
        self.write(1, 25)
        self.stop(node)
        look = f"rguard-recover {node.folder}/groups/1 --json"
        before = json.loads(self.expect(0, "^", look))
        segment(node).unlink()
        self.assertEqual(self.ends_at_start(node), 1)
        for number in range(1, GROUPS + 1):
            self.assertIn(f"groups/{number}: this group may have lost its last entries", node.log.read_text())
        after = json.loads(self.expect(0, "^", look))
        self.assertEqual((after["cluster"], after["last_index"]), (before["cluster"], before["snapshot_index"]))
        self.expect(0, "^", f"rguard-recover {node.folder}/groups/1 --new-cluster --accept-data-loss")
        self.assertEqual(self.ends_at_start(node), 0)
        self.assertNotIn("groups/1: this group", node.log.read_text())


class Backup(HostTest):
    def test_running_groups_are_saved_and_restored_on_new_hosts(self):
        self.write(1, 25)
        self.c.come_to_rest()
        source, file = self.c.nodes[0].folder, self.folder / "backup"
        self.expect(1, "name one of its folders", f"rguard-backup save {source} {file}")
        for number in range(1, GROUPS + 1):
            self.expect(0, "^", f"rguard-backup save {source}/groups/{number} {file}{number}")
        self.stop(*self.c.nodes)
        peers = ",".join(f"{i + 1}={address}" for i, address in enumerate(self.c.nodes[0].command[4:]))

        def restore(node, number):
            return f"rguard-backup restore {file}{number} {node.folder}/groups/{number} --id {node.id} --peers {peers}"

        self.expect(1, "has this group already", restore(self.c.nodes[0], 2))
        for node in self.c.nodes:
            shutil.rmtree(node.folder)
            for name in "log", "groups":
                (node.folder / name).mkdir(parents=True)
        first, *others = self.c.nodes
        self.expect(-signal.SIGKILL, "^", f"env RGUARD_FAILPOINTS=raftlog/restore=kill {restore(first, 1)}")
        self.assertEqual(self.ends_at_start(first), 1)
        shutil.rmtree(first.folder / "groups/1")
        for number in range(1, GROUPS + 1):
            cluster = json.loads(self.expect(0, "^", restore(first, number) + " --json"))["cluster"]
            for node in others:
                self.expect(0, "^", f"{restore(node, number)} --cluster {cluster}")
        self.start(*self.c.nodes)
        self.c.check_all()

        self.c.come_to_rest()  # Now a majority is lost for good.
        self.stop(*self.c.nodes)
        for number in range(1, GROUPS + 1):
            self.expect(0, "^", f"rguard-recover {first.folder}/groups/{number} --new-cluster --accept-data-loss")
        self.start(first)
        self.c.check_all()
