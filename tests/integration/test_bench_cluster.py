# SPDX-License-Identifier: Apache-2.0
"""`make bench-cluster` as a user runs it. It gives figures only when all replicas have every key; any figures do."""
import json
import os
import tempfile
from pathlib import Path

from cluster import TREE, needs
from scripts import ScriptTest

KV = Path(os.environ.get("RGUARD_BIN", "build/bin"), "rguard-kv").resolve()
needs("redis-benchmark")


class BenchCluster(ScriptTest):
    def setUp(self):
        self.out = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="rguard-")), "out")

    def bench(self, code, *options):
        return self.script(TREE / "tests/bench/cluster", "--kv", KV, "--out", "out", "--rounds", 1, *options,
                           code=code, cwd=self.out.parent)

    def test_it_measures_every_load(self):
        said = self.bench(0, "--only", "guarded", "--seconds", 0.1, "--kv-options", "--election 2500")
        self.assertIn("writes_per_s>=100000: ", said)
        self.assertEqual(sum("load" in row for row in json.loads((self.out / "cluster.json").read_text())["rows"]), 5)
        self.assertEqual(sorted(os.listdir(self.out)), ["cluster.json", "cluster.svg", "cluster.txt"])

    def test_what_cannot_run_says_why(self):
        self.bench(64, "--seconds", 0)
        self.assertIn("on or off", self.bench(1, "--only", "guarded", "--kv-options", "--guards maybe"))
        self.assertEqual(os.listdir(self.out), [])
