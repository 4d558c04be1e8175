# SPDX-License-Identifier: Apache-2.0
"""`make bench-cluster` as a user runs it. It gives figures only when all replicas have every key; any figures do."""
import json
import os
import tempfile
from pathlib import Path
from unittest import mock

from cluster import TREE, needs
from scripts import ScriptTest

BIN = Path(os.environ.get("RGUARD_BIN", "build/bin")).resolve()
needs("redis-benchmark")

# This runs in a process of its own, because it enters new namespaces. No load can make a delay shorter.
DELAYS = """import sys, pathlib
sys.path[:0] = sys.argv[1:3]
import devices
devices.DISK_BYTES = 16 << 20
try:
    with devices.opened(pathlib.Path(sys.argv[3])) as delayed:
        delayed.delay(5, 3)
        print(devices.sync_ms(delayed.site), devices.round_trip_ms(delayed.site))
except devices.Unavailable as why:
    print("unavailable:", why)
"""


class BenchCluster(ScriptTest):
    def setUp(self):
        self.out = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="rguard-")), "out")

    def bench(self, code, *options):
        return self.script(TREE / "tests/bench/cluster", "--kv", BIN / "rguard-kv", "--tools", BIN, "--out", "out",
                           "--rounds", 1, *options, code=code, cwd=self.out.parent)

    def rows(self):
        return json.loads((self.out / "cluster.json").read_text())["rows"]

    def test_it_measures_every_load(self):
        said = self.bench(0, "--only", "guarded", "--seconds", 0.1, "--kv-options", "--election 2500")
        self.assertIn("| p99, ms |", said)
        self.assertEqual(sum(row["writes_per_s"] > 0 for row in self.rows()), 5)
        self.assertEqual(sorted(os.listdir(self.out)), ["cluster.json", "cluster.svg", "cluster.txt"])

    def test_a_ratio_is_to_redis_in_the_same_run(self):
        needs("redis-server")
        self.bench(0, "--section", "ceiling", "library", "--load", "get50", "--seconds", 0.1,
                   "--kv-options", "--watch off")
        redis, ours, library = self.rows()
        self.assertEqual(ours["ratio"], ours["writes_per_s"] / redis["writes_per_s"])
        self.assertGreater(library["count"], 0)

    def test_a_ratio_is_that_of_the_rates_beside_it(self):
        self.bench(0, "--only", "floor", "guarded", "--load", "set1", "--seconds", 0.05, "--rounds", 2,
                   "--kv-options", "--watch off")
        floor, ours = self.rows()
        self.assertEqual(ours["ratio"], ours["writes_per_s"] / floor["writes_per_s"])

    def test_two_counters_are_compared_by_their_cpu(self):
        self.assertIn("libraft is skipped: no counter", self.bench(0, "--section", "libraft"))
        said = self.bench(0, "--section", "libraft", "--seconds", 0.05,
                          "--second-counter", BIN / "rguard-bench-counter")
        self.assertIn("| CPU, ratio |", said)
        first, second, *_ = self.rows()
        self.assertEqual(second["cpu_ratio"], second["cpu_us_per_write"] / first["cpu_us_per_write"])

    def test_sqlite_is_measured_on_other_allocators(self):
        heap = BIN.parent / "librguard-heap.so"
        options = "--sqlite", BIN / "example-sqlite", "--size", "1M", "--load", "pipelined", "--seconds", 0.01
        said = self.bench(0, *options, "--heap", heap)
        found = json.loads((self.out / "sqlite.json").read_text())
        runs, = found["loads"].values()
        self.assertEqual({label.removeprefix("raftguard, ") for label in runs} | set(found["missing"]),
                         {"guarded heap", "glibc", "Scudo", "mimalloc, secure", str(heap)})
        self.assertEqual({(*run,) for run, in runs.values()}, {("writes_per_s", "cpu_us_per_write")})
        for name in found["missing"]:
            self.assertIn(f"Missing: {name};", (self.out / "sqlite.txt").read_text())
        self.assertIn("ratio to glibc", said)

    def test_an_allocator_that_is_not_in_use_gets_no_figure(self):
        said = self.bench(1, "--sqlite", BIN / "example-sqlite", "--size", "1M",
                          "--heap", BIN.parent / "libraftguard.so")
        self.assertIn("has not replaced malloc()", said)

    def test_deadly_commands_are_rejected_and_other_writes_kept(self):
        said = self.bench(0, "--sqlite", BIN / "example-sqlite", "--deadly", "--seconds", 3,
                          "--kv-options", "--election 500")
        self.assertIn("of the time (median).", said)
        run, = json.loads((self.out / "deadly.json").read_text())["runs"]
        self.assertLessEqual(run["rejected"], run["sent"])
        self.assertLessEqual(run["rejected"], sum(run["restarts"]))

    def test_pauses_are_measured_beside_redis(self):
        needs("redis-server")
        said = self.bench(0, "--pauses", "--rows", "stops", "--size", "1M", "--seconds", 0.2,
                          "--kv-options", "--snapshot-threshold 1000")
        self.assertEqual(said.count("\n| "), 11)
        found = json.loads((self.out / "pauses.json").read_text())
        self.assertAlmostEqual(found["snapshot_bytes"], 1e6, delta=5e4)
        self.assertLess(found["kills"][0]["from_close_ms"], found["kills"][0]["from_kill_ms"])
        self.assertEqual(sorted(os.listdir(self.out)), ["pauses.json", "pauses.txt"])

    def test_the_table_is_measured_beside_etcd(self):
        with mock.patch.dict(os.environ, PATH=str(self.out)):
            self.assertIn("PATH has no etcd", self.bench(1, "--etcd", "--size", "1M"))
        needs("etcd", "etcdctl")
        said = self.bench(0, "--etcd", "--size", "1M", "--seconds", 0.02, "--kv-options", "--election 300")
        found = json.loads((self.out / "etcd.json").read_text())
        self.assertIn(f"| etcd {found['etcd']} ", said)
        self.assertEqual([len(row["etcd"]) for row in found["rows"].values()], [1] * 10)

    def test_the_worst_restart_is_at_the_end_of_a_cycle(self):
        said = self.bench(0, "--pauses", "--rows", "restarts", "--size", "1M", "--seconds", 0.2,
                          "--kv-options", "--snapshot-threshold 100 --election 300")
        self.assertEqual(said.count("\n| "), 6)
        for row in json.loads((self.out / "pauses.json").read_text())["restarts"]:
            self.assertTrue(row["is_whole_cycle"], row)
            if row["way"] == "lone writes":  # The others may not have applied the last batch yet.
                self.assertGreater(row["entries"], 90)
            self.assertEqual(row["goal_s"], 2 * row["fresh_s"][0] + 3)

    def test_a_service_is_measured_filled_and_empty(self):
        said = self.bench(0, "--section", "service", "--store", "1M", "--seconds", 0.02)
        self.assertIn("A store of 1 MB, values of 200 B, over a cycle of snapshots", said)
        _, propose, submit, *others = self.rows()
        self.assertEqual(submit["ratio"], submit["writes_per_s"] / propose["writes_per_s"])
        self.assertEqual(len(others), 8 if "link is left out" in said else 12)

    def test_a_restart_is_compared_with_the_engines_own_time(self):
        self.assertIn("a store of 1 MB", self.bench(0, "--section", "restart", "--store", "1M"))
        row, = self.rows()
        self.assertEqual(row["to_engine"], row["restart_ms"] / (row["load_ms"] + row["replay_ms"]))
        self.assertGreater(row["replayed"], 1000)

    def test_disks_and_links_are_delayed(self):
        said = self.script("-c", DELAYS, TREE / "tests/bench/cluster", TREE / "tests/lib", BIN / "rguard-bench-delay")
        if "unavailable:" in said:
            self.skipTest(said.strip())
        sync_ms, round_trip_ms = map(float, said.split()[-2:])
        self.assertGreaterEqual(sync_ms, 5)
        self.assertGreaterEqual(round_trip_ms, 3)

    def test_what_cannot_run_says_why(self):
        self.bench(64, "--seconds", 0)
        self.bench(64, "--deadly")
        self.bench(64, "--pauses")
        self.bench(64, "--section", "ceiling", "--store", "1M")
        self.bench(64, "--section", "ceiling", "--delays", "1/1")
        self.assertIn("on or off", self.bench(1, "--only", "guarded", "--kv-options", "--guards maybe"))
        self.assertEqual(os.listdir(self.out), [])
