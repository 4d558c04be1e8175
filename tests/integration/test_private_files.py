# SPDX-License-Identifier: Apache-2.0
"""Only its owner can read what a node or a tool creates, under the widest umask and in a directory that is open."""
import contextlib
import os
import shutil
import stat
import unittest
from pathlib import Path

from cluster import BIN, NO_WATCHDOG, TREE, ClusterTest, KvNode, RaftCluster, run, until
from test_links import LinksTest


def open_to_others(folder: Path | str) -> list[Path]:
    """Returns the files and folders to which the group or others have any access. It looks into no closed folder."""
    found = []
    for path in Path(folder).iterdir():
        with contextlib.suppress(FileNotFoundError):
            if path.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO):
                found += [path] + (open_to_others(path) if path.is_dir() else [])
    return found


class Files(LinksTest):
    def setUp(self) -> None:
        super().setUp()  # type: ignore[no-untyped-call]
        os.umask(0)

    def test_linked_files_with_their_backup_and_its_restore(self) -> None:
        for words in "links_alone host", "links_alone":
            node = self.filled(f"{words} snapshot_every=4")
            self.assertTrue(node.files("linked-*"))
            self.assertEqual(open_to_others(node.data) + open_to_others(node.home / "data"), [])
        os.mkdir("out")
        self.tool(f"rguard-backup save {node.data} out/backup")
        self.tool(f"rguard-backup restore out/backup out/restored --id 1 --peers 1={node.peers}")
        node.start("links_alone")
        self.tool(f"sh {TREE}/deploy/backup.sh {node.data} out/series 2")
        self.assertEqual(open_to_others("out"), [])


class Engines(ClusterTest):  # type: ignore[misc]
    def setUp(self) -> None:
        super().setUp()
        os.umask(0)

    def snapshot(self, node: KvNode) -> None:
        until(lambda: run(f"rguard-member {node.address} snapshot {node.id}")[0] == 0, "a snapshot")

    def test_both_engines_of_the_server(self) -> None:
        for engine in "arena", "lmdb":
            self.engine = engine
            node = KvNode(self)
            node.dir.mkdir()
            node.start(NO_WATCHDOG)
            until(lambda: node.ask("SET k v") == "+OK", "a write")
            self.snapshot(node)
            self.assertEqual(open_to_others(node.dir), [])

    @unittest.skipUnless((BIN / "rocksdb-ledger").exists(), "needs librocksdb-dev")
    def test_rocksdb_in_a_new_folder_and_in_one_that_was_open(self) -> None:
        from test_rocksdb_adapter import Ledger
        cluster = RaftCluster(self, NO_WATCHDOG, size=2, kind=Ledger)  # A sole voter links no files.
        node = cluster.nodes[0]
        node.dir.mkdir()
        cluster.found()
        node.answer("W put 0 a 1")
        self.snapshot(node)
        self.assertTrue(node.files("db/*.sst") and node.files("linked-*"))
        self.assertEqual(open_to_others(node.dir), [])
        node.stop()
        (node.dir / "db").chmod(0o755)
        cluster.start(node)
        self.assertEqual(node.answer("R get 0 a -"), "1")
        self.assertEqual(open_to_others(node.dir), [])
        node.stop()

        shutil.copytree(node.dir / "db", "import/db")
        Path("import/db").chmod(0o755)
        heir = Ledger(self).start("--founding from-state", FOLDER=str(Path("import/db").resolve()))
        self.assertEqual(heir.answer("R get 0 a -"), "1")
        self.assertEqual(open_to_others("import"), [])
