# SPDX-License-Identifier: Apache-2.0
"""A recovery changes no acknowledged write, and `make detect-acknowledged` would see it. These are real processes."""
import os
import sys
import tempfile
import unittest
from pathlib import Path

from cluster import BIN, TREE
from scripts import ScriptTest

ENGINES = TREE / "tests/system/engines"
sys.path.insert(1, str(ENGINES))
from detect_acknowledged import Verdict, cell, judge  # noqa: E402
from histories import HISTORIES  # noqa: E402
from records_cluster import RecordsCluster  # noqa: E402

if not (BIN.parent / "librguard-heap.so").exists():
    raise unittest.SkipTest("a build with a sanitizer has no guarded heap")


class Acknowledged(ScriptTest):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="rguard-")))

    def test_the_check_sees_a_lost_write_and_a_cluster_that_cannot_be_read(self):
        verdict = Verdict("no_bug")
        with RecordsCluster(BIN.parent, "records-node", {}, self.folder, 30).running() as cluster:
            cluster.create(0, 200, 1000)
            cluster.await_reads()
            cluster.save_backup()
            self.assertTrue(cluster.submit(cluster.nodes[0], "set", 500))
            judge(cluster, verdict, "backup", RecordsCluster.restore_backup)
            cluster.patience = 0
            with cluster.stopped(*cluster.nodes[1:]):
                judge(cluster, verdict, "restart", lambda _: None)
        self.assertEqual([cell(verdict, stage) for stage in ("backup", "restart", "load")],
                         ["**1**", "**operator**", "-"])
        self.assertEqual(len(verdict.faults()), 2)

    def test_no_recovery_of_a_seeded_sample_changes_a_write(self):
        """The seed draws `kept_small` and `kept_held` first, whose replay runs under a new mitigation."""
        shapes = [h.name for h in HISTORIES if not h.known_limit and h.saves and h.program == "records-node"]
        n = 2 if os.environ.get("RGUARD_TEST_BRIEF") == "1" else 6
        said = self.script(ENGINES / "detect_acknowledged.py", "--build", BIN.parent, "--out", self.folder,
                           "--shapes", *shapes, "--sample", n, "--seed", 103, "--patience", 60)
        self.assertEqual(said.count(" 0 |" * 8 + "\n"), n, said)
