# SPDX-License-Identifier: Apache-2.0
"""rguard-chaos matrix itself: its choice of cells, its supervisor, and that its oracle can fail."""
import itertools
import re
import subprocess
import tempfile
import unittest
from pathlib import Path
from xml.etree import ElementTree

from cluster import BIN, TREE

ENGINES = "plain", "slices", "fork", "view", "disk", "concurrent"


class Matrix(unittest.TestCase):
    def setUp(self):
        self.out = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def matrix(self, status, engines, *words):
        nodes = [f"--node={kind}={BIN}/matrix-engines --kind {kind}" for kind in engines]
        done = subprocess.run([TREE / "failpoints/chaos/run.sh", "matrix", "--out", self.out, *nodes, *words],
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        self.assertEqual(done.returncode, status, done.stdout)
        return done.stdout

    def test_the_cover_has_every_callback_of_the_header_and_every_pair(self):
        def pairs(cells):
            return {pair for cell in cells for pair in itertools.combinations(cell.split(":"), 2)}

        cover = self.matrix(0, ENGINES, "--list").split()
        callbacks = re.findall(r"\(\*(\w+)\)\(void \*user", (TREE / "raftlog/engine.h").read_text())
        callbacks.remove("metrics")  # It runs as the body of a read, for which "query" stands.
        self.assertEqual({cell.split(":")[1] for cell in cover}, {*callbacks, "query"})
        self.assertEqual(pairs(cover), pairs(self.matrix(0, ENGINES, "--list", "--every").split()))
        self.assertLess(len(cover), 9 * (len(callbacks) + 1) + 5)

    def test_the_seed_decides_the_sample(self):
        first, again, other = (self.matrix(0, ["plain"], "--list", "--sample=5", f"--seed={n}") for n in (7, 7, 8))
        self.assertEqual((len(first.split()), first), (5, again))
        self.assertNotEqual(first, other)

    def test_only_the_engine_that_loses_a_write_fails_and_keeps_its_logs(self):
        text = self.matrix(1, ["plain", "lossy"], "apply:kill:follower:once")
        self.assertRegex(text, r"plain:\S+ +passed .* fired 1, restarts 1\n")
        self.assertRegex(text, r"lossy:\S+ +FAILED .* L: member \d has lost")
        self.assertRegex((self.out / "report.txt").read_text(), r"\napply( +-){5} +L ")
        self.assertEqual({log.parent.name for log in self.out.glob("*/*.log")}, {"lossy-apply-kill-follower-once"})
        self.assertEqual(len(ElementTree.parse(self.out / "junit.xml").findall("*/failure")), 1)

    def test_the_faults_and_the_watchdog_are_real(self):
        signs = {"apply:null": "signo=11", "apply:throw": "violation=exception", "apply:exit": "with status 1",
                 "query:hang": "watchdog timeout"}
        self.matrix(0, ["plain"], "--keep", *(f"{fault}:follower:once" for fault in signs))
        for fault, sign in signs.items():
            logs = self.out.glob(f"plain-{fault.replace(':', '-')}-*/*.log")
            self.assertEqual(sum(sign in log.read_text() for log in logs), 1, fault)

    def test_a_slow_snapshot_is_spared_and_a_stuck_worker_is_ended(self):
        self.matrix(0, ["plain", "view"], "plain:snapshot:slow:follower:once", "view:view_write:hang:follower:once")

    def test_an_entry_that_is_rejected_leaves_nothing_in_a_kept_database(self):
        self.matrix(0, ["disk"], "commit:abort:all:once")

    def test_a_mistake_is_named(self):
        self.assertIn("'aply' is no engine", self.matrix(64, ["plain"], "aply"))
        self.assertIn("no such cell", self.matrix(64, ["plain"], "commit"))
        self.assertIn("no such engine", self.matrix(2, ["wrong"]))
