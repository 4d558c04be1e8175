# SPDX-License-Identifier: Apache-2.0
"""Snapshots link an engine's immutable files, in real processes. The engine is table_engine.c."""
import ctypes
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

from cluster import BIN, free_port, run, until
from test_restart import Engine, Test

EVERY = "snapshot_every=4"
ALONE = f"links_alone {EVERY}"
REFUSED, KILLED = 3, -signal.SIGKILL
TABLE_BYTES = 20004


class Tables(Engine):
    path = BIN / "table-node"

    def start(self, words: str, failpoints: str = "", off: str = "", **how: object) -> "Tables":
        """Only the word "interim" allows such snapshots, since a busy machine can make one due at any time."""
        off = off if "interim" in words else f"{off},interim".lstrip(",")
        self.data = self.home / ("data/groups/1" if "host" in words else "data")
        super().start(f"failpoints {words}", off, path=self.path, env={"RGUARD_FAILPOINTS": failpoints}, **how)
        return self

    def files(self, pattern: str) -> list[Path]:
        return sorted(self.data.glob(pattern))

    def takes(self, line: str) -> bool:
        try:
            return bool(self.ask(line).startswith("OK"))
        except BrokenPipeError:
            return False

    def snapshots(self) -> list[int]:
        return [int(file.name.split("-")[1]) for file in self.files("snapshot-*")]

    def is_tidy(self) -> bool:
        """Tells whether nothing is unfinished, and each snapshot has one name for each of its tables."""
        owners = [int(file.name.split("-")[1]) for file in self.files("linked-*")]
        return not self.files("tmp-*") and sorted(owners) == [index for index in self.snapshots() for _ in range(12)]

    def shared(self) -> list[Path]:
        """Returns the engine's tables that have another name in the data directory, the newest last."""
        inodes = {entry.inode() for entry in os.scandir(self.data)}
        tables = [Path(entry) for entry in os.scandir(self.home / "db") if entry.inode() in inodes]
        return sorted(tables, key=lambda table: int(table.stem))


def flip_a_bit(file: Path) -> None:
    with file.open("r+b") as opened:
        opened.seek(9000)
        byte, = opened.read(1)
        opened.seek(9000)
        opened.write(bytes([byte ^ 4]))


class LinksTest(Test):
    def write(self, nodes: list[Tables], count: int, command: str = "+") -> None:
        for _ in range(count):
            until(lambda: any(node.takes(f"put {command}") for node in nodes), "a write")

    def renew(self, *nodes: Tables) -> None:
        """Writes until each node has just two snapshots, both newer than any that it had, and of 12 tables."""
        def is_renewed(node: Tables) -> bool:
            return len(now := node.snapshots()) == 2 and now[0] > before and not node.files("tmp-snapshot-*")
        before = max([20, *(index for node in nodes for index in node.snapshots())])
        until(lambda: all(map(is_renewed, nodes)) or self.write(list(nodes), 1), "two new snapshots")

    def filled(self, words: str = ALONE) -> Tables:
        """Returns a sole voter that has two snapshots and has been stopped. Its last write is in `count`."""
        node = Tables(self).start(words)
        self.renew(node)
        self.count = node.info()["count"]
        node.kill()
        return node

    def is_whole(self, node: Tables, count: int) -> None:
        until(lambda: node.info()["count"] >= count and node.takes("read check"), f"{count} good tables")

    def reloaded(self, node: Tables, words: str = "links_alone", **how: str) -> Tables:
        """Starts the node without its database, and with no snapshot due."""
        shutil.rmtree(node.home / "db")
        self.is_whole(node.start(words, **how), self.count)
        return node

    def tool(self, line: str, code: int = 0) -> str:
        got, said = run(line)
        self.assertEqual(got, code, said)
        return str(said)


class Alone(LinksTest):
    def test_snapshots_and_loads_link(self) -> None:
        for words in "links_alone", "links_alone host":
            node = self.reloaded(self.filled(f"{words} {EVERY}"), words)
            self.assertTrue(node.shared())
            self.assertEqual((node.home / "db/CURRENT").stat().st_nlink, 1)
            self.assertLess(node.files("snapshot-*")[-1].stat().st_size, TABLE_BYTES)

    def test_a_full_disk_of_the_engine_costs_no_older_snapshot(self) -> None:
        node = self.filled()
        before = node.start(f"{ALONE} other_disk_full").snapshots()
        until(lambda: node.said().count("engine made no snapshot") > 1 or self.write([node], 1))
        self.assertEqual(node.snapshots(), before)

    def test_a_sole_voter_copies_unless_it_asks(self) -> None:
        self.assertEqual(self.filled(EVERY).files("linked-*"), [])
        self.assertEqual(self.reloaded(self.filled(), "").shared(), [])

    def test_a_link_that_fails_becomes_a_copy(self) -> None:
        self.assertEqual(self.reloaded(self.filled(), failpoints="raftlog/link=errno(EXDEV)").shared(), [])

    def test_links_need_a_declaration(self) -> None:
        node = Tables(self).start("links_alone declares_nothing", ready=False)
        self.assertEqual(node.exit_code(), REFUSED)
        self.assertIn("RGUARD_ENGINE_LINK_ALONE needs immutable_files", node.said())

    def test_a_kill_at_any_step_loses_nothing_and_leaves_nothing(self) -> None:
        node = self.filled()
        saving = "raftlog/link.hash raftlog/link.name raftlog/link.sync wal/file.rename raftlog/link.sweep"
        for site in *saving.split(), "raftlog/link":
            for hits in 1, 2:
                if site == "raftlog/link":
                    shutil.rmtree(node.home / "db")
                node.start(ALONE, f"{site}={hits}*off->kill", ready=False).line()
                while node.runs():
                    self.count += node.takes("put +")
                self.assertEqual(node.exit_code(), KILLED, node.said())
                self.is_whole(node.start("links_alone"), self.count)
                until(node.is_tidy, f"a tidy directory after {site}")
                node.kill()
                # So many kills in a row would make each start pause for up to ten seconds.
                (node.data / "ends").unlink(missing_ok=True)
        self.reloaded(node)

    def test_a_failed_snapshot_leaves_nothing(self) -> None:
        node = self.filled().start(ALONE, "raftlog/link.name=5*off->errno(EIO)")
        until(lambda: "not stored" in node.said() or self.write([node], 1))
        until(node.is_tidy)

    def test_no_damaged_file_is_loaded(self) -> None:
        for off in "", "linked_crc":
            node = self.filled()
            flip_a_bit(node.shared()[0])
            shutil.rmtree(node.home / "db")
            # The log may still begin at its first entry, or else there is nothing to start from.
            if node.start("links_alone no_scrub", off=off, ready=False).line() == "ready":
                until(lambda: node.info()["count"] >= self.count)
                self.assertEqual(node.takes("read check"), not off)
            else:
                self.assertEqual((node.exit_code(), off), (REFUSED, ""))

    def test_the_scrub_reaches_the_last_file_although_snapshots_change(self) -> None:
        node = Tables(self)
        for name in "a.blob", "b.blob":
            (node.home / name).write_bytes(os.urandom(600000))
        self.renew(node.start(f"{ALONE} ballast slow_scrub"))
        flip_a_bit(node.home / "b.blob")
        until(lambda: not node.takes("put +") and "a file that a snapshot links is damaged" in node.said(), pause=0)

    def test_an_engine_that_verifies_no_file_starts_only_without_a_digest_and_is_told(self) -> None:
        node = Tables(self).start(f"{ALONE} verifies_nothing", ready=False)
        self.assertEqual(node.exit_code(), REFUSED)
        self.assertIn("needs digest_snapshot: add that callback", node.said())
        node.start(f"{ALONE} verifies_nothing no_digest")
        self.write([node], 1)
        self.assertIn("has no digest_snapshot() to verify them", node.said())
        self.assertIn("note unverified_files", self.tool(f"rguard-status {node.peers}"))

    def test_new_files_that_stay_unreadable_cost_the_state(self) -> None:
        node = self.filled().start(ALONE, "raftlog/files.read=2*errno(EIO)")
        until(lambda: "the state is damaged" in node.said() or not node.takes("put +") and False)

    def test_a_deleted_link_costs_only_a_snapshot(self) -> None:
        node = self.filled().start("links_alone")
        node.files(f"linked-{node.snapshots()[-1]}-*")[0].unlink()
        until(lambda: "a new one is taken" in node.said())
        self.assertEqual(node.info()["restarts"], 0)

    def test_a_backup_needs_no_link(self) -> None:
        node = self.filled().start(ALONE)
        self.write([node], 1)
        self.tool(f"rguard-backup save {node.data} backup")
        node.kill()
        self.tool(f"rguard-wal verify {node.data}")
        self.assertRegex(self.tool(f"rguard-recover {node.data}"), f"snapshot at {node.snapshots()[-1]}")
        shutil.rmtree(node.data)
        self.tool(f"rguard-backup restore backup {node.data} --id 1 --peers 1={node.peers}")
        self.assertEqual(self.reloaded(node).files("linked-*"), [])

    def on_a_disk_of_its_own(self) -> Tables:
        new_mounts = 0x20000
        if ctypes.CDLL(None).unshare(new_mounts) != 0 or run("mount --make-rprivate /")[0] != 0:
            self.skipTest("this machine allows no mount namespace")
        node = Tables(self)
        self.tool(f"mount -t tmpfs -o size=100m none {node.home}")
        self.addCleanup(run, f"umount --lazy {node.home}")
        (node.home / "data").mkdir()
        self.renew(node.start(ALONE))
        return node

    def test_a_full_disk_frees_the_tables_that_the_engine_has_dropped(self) -> None:
        node = self.on_a_disk_of_its_own()
        node.kill()
        self.write([node.start("links_alone")], 12)
        before = node.snapshots()[-1]
        self.assertEqual(node.shared(), [])
        self.tool(f"mount -o remount,size={shutil.disk_usage(node.home).used + (100 << 10)} {node.home}")
        until(lambda: node.snapshots()[0] > before or node.takes("put +") and False, "a snapshot without those tables")
        self.assertIn("the disk is full", node.said())
        until(node.is_tidy)

    def backup_beside_snapshots(self, free: int) -> tuple[Tables, int, str]:
        """Holds a backup up while the node takes snapshots on a disk with so many free bytes, and lets it end."""
        node = self.on_a_disk_of_its_own()
        backup = self.enterContext(subprocess.Popen(
            [BIN / "rguard-backup", "save", node.data, "backup"], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE,
            text=True, env=os.environ | {"RGUARD_FAILPOINTS": "raftlog/backup=pause", "RGUARD_FAILPOINTS_SOCK": "fp"}))
        self.addCleanup(backup.kill)
        until(lambda: list(Path().glob("backup.part-*")))
        self.tool(f"mount -o remount,size={shutil.disk_usage(node.home).used + free} {node.home}")
        held = node.snapshots()[-1]
        until(lambda: node.snapshots()[-1] > held + 12 or self.write([node], 1), "three more snapshots")
        # Unlike `off`, `set` is answered before it takes effect, and so before the backup can end.
        self.tool("rguard-fp -s fp set raftlog/backup off")
        said = backup.communicate()[1]
        return node, backup.returncode, said

    def test_a_backup_keeps_its_snapshot_on_a_short_disk(self) -> None:
        node, code, said = self.backup_beside_snapshots(8 << 20)
        self.assertEqual(code, 0, said)
        self.tool("rguard-backup check backup")
        until(lambda: len(node.snapshots()) == 1 and node.is_tidy() or self.write([node], 1), "a single snapshot")

    def test_a_backup_that_gives_way_to_the_log_says_so(self) -> None:
        _, code, said = self.backup_beside_snapshots(400 << 10)
        self.assertNotEqual(code, 0)
        self.assertIn("the node has removed the snapshot that was being read", said)
        self.assertEqual(list(Path().glob("backup*")), [])

    def test_a_bundle_links_and_its_export_does_not(self) -> None:
        for words in "links_alone", "links_alone host":
            node = self.filled(f"{words} {EVERY}").start(words)
            node.arm()
            until(lambda: node.ask("put fault") == "ready")
            bundle, = until(lambda: list(node.home.glob("data/bundle-*[0-9]")))
            self.assertLess(bundle.stat().st_size, TABLE_BYTES)
            self.assertEqual({file.stat().st_nlink > 1 for file in Path(f"{bundle}.linked").iterdir()}, {True})
            self.tool(f"rguard-backup export {bundle} {node.home}/exported")
            shutil.copy(bundle, node.home / "copied")
            self.assertIn("rguard-backup export", self.tool(f"rguard-backup check {node.home}/copied", 1))
            for file in bundle, node.home / "exported":
                scratch = Tables(self)
                scratch.arm()
                done = subprocess.run([scratch.path, "1", scratch.peers, *words.split()], cwd=scratch.home, text=True,
                                      env=os.environ | {"RGUARD_REPLAY": str(file)}, capture_output=True)
                self.assertIn("the fault came in entry", done.stderr)
                self.assertEqual(len(list(scratch.home.glob("db/*.sst"))), 12)

    def test_an_engine_can_stop_linking(self) -> None:
        node = self.filled()
        node.start(f"declares_nothing {EVERY}")
        until(lambda: not node.files("linked-*") or self.write([node], 1))
        self.count = node.info()["count"]
        node.kill()
        self.reloaded(node, "declares_nothing")


class Three(LinksTest):
    def damaged(self, words: str = "", off: str = "") -> tuple[Tables, list[Tables]]:
        """Returns a member in whose database a bit has flipped, in a file that both its snapshots link."""
        peers = ",".join(f"127.0.0.1:{free_port()}" for _ in range(3))
        nodes = [Tables(self, id, peers).start(f"{words} {EVERY}", off=off) for id in (1, 2, 3)]
        self.renew(*nodes)
        until(lambda: len({node.info()["applied"] for node in nodes}) == 1 and nodes[0].is_tidy())
        self.count = nodes[0].info()["count"]
        flip_a_bit(nodes[0].shared()[0])
        return nodes[0], nodes

    def test_a_flipped_bit_is_found_and_healed(self) -> None:
        for words in "", "host":
            node, nodes = self.damaged(words)
            until(lambda: re.search("a file that a snapshot links is damaged", node.said()))
            node.shows(restarts=1)
            self.is_whole(node, self.count)
            self.renew(*nodes)
            self.is_whole(node, self.count)
            until(node.is_tidy)

    def test_a_new_snapshot_alone_would_not_heal_it(self) -> None:
        node, _ = self.damaged(off="linked_damage")
        until(lambda: "a new one is taken" in node.said())
        self.assertEqual(node.ask("read check").split()[0], "EBADMSG")
