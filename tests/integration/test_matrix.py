# SPDX-License-Identifier: Apache-2.0
"""rguard-chaos matrix as a user runs it: its choice of cells, its supervisor, and its reports."""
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

    def test_further_ways_come_only_on_request(self):
        def words(*request):
            return set(self.matrix(0, ["disk"], "--list", *request).replace(":", " ").split())

        further = set("command thread storage eio enospc division stack trap wild below copy free spin huge full late "
                      "down".split())
        basic = words("--every")
        self.assertEqual(words("--all-ways"), basic | further)
        self.assertEqual(basic & further, set())
        self.assertEqual(words("apply:all") & further, set())
        self.assertEqual(words("apply:stack:early:up") & further, {"stack"})

    def test_an_engine_may_be_named_like_a_further_way(self):
        cells = self.matrix(0, [], f"--node=stack={BIN}/matrix-engines", "--list", "stack:apply:null:all:once")
        self.assertEqual(cells, "stack:apply:null:all:once\n")

    def test_the_seed_decides_the_sample(self):
        first, again, other = (self.matrix(0, ["plain"], "--list", "--sample=5", f"--seed={n}") for n in (7, 7, 8))
        self.assertEqual((len(first.split()), first), (5, again))
        self.assertNotEqual(first, other)

    def test_only_the_engine_that_loses_a_write_fails_unless_that_is_known(self):
        (self.out / "known").write_text("# A comment\nLA known:kill\nD lossy:kill\n")
        text = self.matrix(1, ["plain", "lossy"], f"--node=known={BIN}/matrix-engines --kind lossy",
                           "--known", self.out / "known", "apply:kill:follower:once")
        self.assertRegex(text, r"plain:\S+ +passed .* fired 1, restarts 1\n")
        self.assertRegex(text, r"lossy:\S+ +FAILED .* L: member \d has lost")
        self.assertRegex(text, r"known:\S+ +KNOWN .* L: member \d has lost")
        self.assertRegex((self.out / "report.txt").read_text(), r"(?s)\napply( +-){5} +L.*1 passed, 1 failed, 1 known")
        self.assertEqual({log.parent.name for log in self.out.glob("*/*.log")},
                         {"lossy-apply-kill-follower-once", "known-apply-kill-follower-once"})
        junit = ElementTree.parse(self.out / "junit.xml")
        self.assertEqual([len(junit.findall(f"*/{kind}")) for kind in ("failure", "skipped")], [1, 1])

    def test_a_mistake_is_named(self):
        self.assertIn("'aply' is no engine", self.matrix(64, ["plain"], "aply"))
        self.assertIn("no such cell", self.matrix(64, ["plain"], "commit"))
        (self.out / "known").write_text("\napply:null D\n")
        self.assertIn("known:2: expected", self.matrix(64, ["plain"], "--known", self.out / "known"))
        self.assertIn("no such engine", self.matrix(2, ["wrong"]))
