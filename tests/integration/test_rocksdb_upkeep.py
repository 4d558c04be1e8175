# SPDX-License-Identifier: Apache-2.0
"""The adapter for RocksDB runs unattended: its tables, descriptors and space follow the live data, and it says so."""
import json
import re
import resource
import shutil
from pathlib import Path

from cluster import ClusterTest, run, until
from test_rocksdb_adapter import QuietLedger

ONE = {"FAMILIES": "1"}
UNCOMPACTED = ONE | {"OPTIONS": "disable_auto_compactions=true"}


def figure(node, name):
    found = re.search(rf"(?m)^raftguard_rocksdb_{name} (\d+)$", node.get("/metrics")[1])
    return found and int(found[1])


def megabytes(node):
    return sum(file.stat().st_size for file in node.files("db/*.sst")) / 1e6


def shrinks(node, most):
    until(lambda: megabytes(node) < most, "a compaction", ignoring=FileNotFoundError)


class Upkeep(ClusterTest):
    def filled(self, **env):
        """Returns a node with 4 MB in one table, and the keys 1000000 to 1003999."""
        node = QuietLedger(self).start(**env)
        node.answer("W fill 0 0 4000")
        node.snapshot()
        self.assertGreater(megabytes(node), 3)
        return node

    def append(self, node, rounds):
        for number in range(rounds):
            node.answer(f"W fill 0 {number} 1")
            node.snapshot()

    def test_the_small_tables_of_rising_keys_are_merged(self):
        node = QuietLedger(self).start(OPTIONS="level0_file_num_compaction_trigger=2", **ONE)
        self.append(node, 30)
        until(lambda: figure(node, "tables") < 15, "fewer tables")
        self.assertEqual(node.answer("R count 0 - -"), "30")

    def test_frequent_snapshots_do_not_rewrite_the_database(self):
        """Each flushes a small table whose keys lie on both sides of all others."""
        node = self.filled(**ONE)
        flushed = set(node.files("db/*.sst"))
        node.answer("W compact 0 - -")
        until(lambda: not flushed & set(node.files("db/*.sst")), "a compaction")
        table = max(node.files("db/*.sst"), key=lambda file: file.stat().st_size)
        for number in range(25):
            node.answer(f"W put 0 0 {number} put 0 zebra {number} erase 0 {1000000 + number} -")
            node.snapshot()
            until(lambda: sum(b"zebra" in file.read_bytes() for file in node.files("db/*.sst")) < 10, "fewer tables",
                  ignoring=FileNotFoundError)
        self.assertTrue(table.exists())
        self.assertEqual([node.answer(f"R {query}") for query in ("get 0 0 -", "get 0 zebra -", "count 0 - -")],
                         ["24", "24", "3977"])

    def test_more_tables_than_descriptors_are_served(self):
        """The limit is lowered for the first process, and the second one starts with it."""
        node = QuietLedger(self)
        for has_limit in False, True:
            node.program = "/usr/bin/prlimit --nofile=120 " * has_limit + QuietLedger.program
            node.start(**UNCOMPACTED)
            resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, (120, 120))
            if not has_limit:
                self.append(node, 100)
            self.assertEqual([node.answer(f"R get 0 {1000000 + n} -") != "-" for n in range(100)], [True] * 100)
            self.assertGreater(figure(node, "tables"), 100)
            self.assertNotIn("Too many open files", node.log.read_text())
            node.kill()

    def test_erased_data_gives_its_space_back(self):
        for verb in "cut", "clear":
            node = self.filled(**ONE)
            node.answer(f"W {verb} 0 1000100 1003900")
            node.snapshot()
            shrinks(node, 1)
            self.assertEqual(node.answer("R count 0 - -"), "200")

    def test_no_compaction_rewrites_a_large_database_at_once(self):
        """The erasures are spread over 12 MB in the last level. Dynamic levels put those there in one compaction."""
        small = "target_file_size_base=200000;max_compaction_bytes=800000;level_compaction_dynamic_level_bytes="
        node = QuietLedger(self).start(OPTIONS=small + "true", **ONE)
        node.answer("W fill 0 0 12000")
        node.answer("W put 0 1 1 put 0 2 2 compact 0 - -")
        until(lambda: figure(node, "tables") > 40, "many tables")
        node.stop()
        node.start(OPTIONS=small + "false", DB_OPTIONS=f"db_log_dir={Path.cwd()}/logs", **ONE)
        node.answer("W" + "".join(f" clear 0 {first} {first + 80}" for first in range(1000000, 1012000, 100)))
        node.snapshot()
        shrinks(node, 5)
        self.assertEqual(node.answer("R count 0 - -"), "2402")
        node.stop()
        sizes = re.findall(r'"input_data_size": (\d+)', next(Path("logs").iterdir()).read_text(errors="replace"))
        self.assertLess(max(map(int, sizes)), 3e6)

    def test_loaded_tables_that_erase_are_compacted_too(self):
        node = self.filled(**UNCOMPACTED)
        node.answer("W cut 0 1000100 1003900")
        node.snapshot()
        node.kill()
        shutil.rmtree(f"{node.port}/db")
        node.start(**ONE).answer("W put 0 a 1")
        node.snapshot()
        shrinks(node, 1)

    def test_a_small_erasure_rewrites_nothing(self):
        """The compaction of the second family shows that the first has been looked at."""
        node = self.filled(FAMILIES="2")
        table = max(node.files("db/*.sst"), key=lambda file: file.stat().st_size)
        node.answer("W fill 1 0 4000")
        node.snapshot()
        node.answer("W cut 0 1000100 1000110 erase 0 1003000 - cut 1 0 99999999")
        node.snapshot()
        shrinks(node, 5)
        self.assertTrue(table.exists())

    def test_a_program_asks_for_a_compaction(self):
        for line in "W compact 0 - -", "R compact 0 - -":
            node = self.filled(**UNCOMPACTED)
            node.answer("W cut 0 1000100 1003900")
            node.answer(line)
            shrinks(node, 1)
            self.assertEqual(node.answer("R count 0 - -"), "200")

    def test_a_queue_leaves_few_tombstones_in_its_way(self):
        """It lies between other keys, which a compaction must rewrite."""
        node = QuietLedger(self).start(**ONE)
        # On a busy machine, one command for all keys would take longer than its client waits.
        for first in range(0, 20000, 2000):
            node.answer(f"W fill 0 {first} 2000 put 0 z 1")
        node.snapshot()
        for first in range(100000, 104000, 10):
            node.answer("W" + "".join(f" put 0 job{n} 1 pop 0 job joc" for n in range(first, first + 10)))
        until(lambda: int(node.answer("R skips 0 job joc")) < 2000, "fewer tombstones")

    def test_a_stall_shows_in_the_metrics_the_log_and_the_report(self):
        stalling = "level0_file_num_compaction_trigger=1;level0_slowdown_writes_trigger=1"
        node = self.filled(OPTIONS=stalling, **ONE)
        until(lambda: figure(node, "write_stalls_total") > 0, "a stall")
        until(lambda: re.search(r"warning: RocksDB: .*Stalling writes", node.log.read_text()), "its warning")
        report = json.loads(run(f"rguard-status --collect {node.address}")[1])
        self.assertIn("Stalling writes", json.dumps(report["history"]))
        self.assertAlmostEqual(figure(node, "size_bytes") / 1e6, 4, delta=1)
        until(lambda: [figure(node, name) for name in ("write_stalled", "pending_compaction_bytes")] == [0, 0])
        self.assertFalse(Path(f"{node.port}/db/LOG").exists())
