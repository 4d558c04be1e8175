# SPDX-License-Identifier: Apache-2.0
"""The guarded heap under a replica, on a slice of each part of `make detect`."""
import csv
import json
import shutil
import sys
import tempfile
import unittest
from collections import Counter
from functools import partial
from pathlib import Path

from cluster import BIN, TREE
from scripts import ScriptTest

sys.path.insert(1, str(TREE / "tests/system/engines"))
from census import MISUSES, NO_BUG, PLACES, SHAPES, Trial, judge, reported, worse_than_glibc  # noqa: E402
from matrix import AGES, BUGS, CONTROL, REPORT, Case, run, run_all  # noqa: E402
from once import HARMLESS, STRIKES, draw, find  # noqa: E402

BUILD = BIN.parent
if not (BUILD / "librguard-heap.so").exists():
    raise unittest.SkipTest("a build with a sanitizer has no guarded heap")

OFF_BY_ONE, = (bug for bug in BUGS if bug.name == "overflow by 1, a NUL")
BLOCKS = ("map", 53), ("map", 30000), ("sqlite", 1024), ("sqlite", 200005)


def is_known_miss(case):
    """The default mode may miss these. Whether some of them are found depends on where blocks lie."""
    return (case.within_malloc()  # No allocator can tell this from a good access.
            or case.bug.source == "reused" or (case.bug.source, case.age) == ("freed", "old")  # It may be in use again.
            or case.bug.name == "a store 24 bytes past the end"  # It may land in the next block.
            or case.bug.name == "new[] with free")  # It does no harm, and only the thorough mode refuses it.


class Census(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        trials = [Trial(shape, place, "rare", 20) for shape in SHAPES for place in PLACES
                  if shape in MISUSES or place == "apply"]
        # At a busy site only chance reports a read past the end, and so excuses its wrong value.
        trials += [Trial(shape, "apply", "busy", 300) for shape in SHAPES
                   if shape.kind in ("use after free", "unset", "none") and shape.only_reads]
        cls.verdicts = run_all(partial(judge, BUILD), trials, ["glibc", "ours"], 4)

    def test_the_weights_are_those_of_the_census(self):
        self.assertEqual([sum(shape.weight for shape in shapes) for shapes in (SHAPES, MISUSES)], [68, 40])
        with open(TREE / "tests/system/engines/real_bugs.tsv") as commits:
            self.assertEqual(Counter(row["shape"] for row in csv.DictReader(commits, delimiter="\t")),
                             {shape.name: shape.weight for shape in SHAPES if shape is not NO_BUG})

    def test_no_shape_fares_worse_than_on_glibc(self):
        self.assertEqual(worse_than_glibc(self.verdicts, "ours"), [])

    def test_most_misuses_of_a_block_are_reported_at_a_rare_site(self):
        missed = [v for v in self.verdicts if v.allocator == "ours" and v.trial.site == "rare"
                  and v.trial.shape in MISUSES and not v.report]
        self.assertGreaterEqual(reported(self.verdicts, "ours", "rare", MISUSES), 36, missed)

    def test_no_bug_is_no_finding(self):
        self.assertEqual({(v.right, v.report, v.end) for v in self.verdicts if v.trial.shape is NO_BUG},
                         {(True, "", "exit 0")})


class Command(ScriptTest):
    def test_several_runs_give_a_mean_and_a_range(self):
        out = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="rguard-")))
        said = self.script(TREE / "tests/system/engines/detect.py", "--build", BUILD, "--out", out, "--runs", 2,
                           *"--allocators ours --shapes double_free --executions 1 --records 0 --engines".split(),
                           "--once")
        self.assertIn("| reported at a busy site, of all 6 | 6 (6 to 6) |", said)
        self.assertEqual(Counter(v["seed"] for v in json.loads((out / "census.json").read_text())), {0: 12, 1: 12})

    def test_the_heap_of_another_build_meets_the_same_bugs(self):
        out = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="rguard-"))).resolve()
        other = shutil.copy(BUILD / "librguard-heap.so", out)
        said = self.script(TREE / "tests/system/engines/detect.py", "--build", BUILD, "--out", out, "--heap", other,
                           *"--allocators glibc --once long_memcmp --shapes --engines".split())
        self.assertIn(f"| once | glibc | {other} |", said)
        self.assertIn("| `memcmp()` reads past the end | 0 / 0 / 4 | 4 / 0 / 0 |", said)


class Once(unittest.TestCase):
    def test_a_bug_on_a_busy_path_is_found_before_the_answer(self):
        for finding in run_all(partial(find, BUILD), draw([*STRIKES, HARMLESS], 0), ["ours"], 4):
            self.assertEqual(finding.outcome, "never" if finding.strike.bug == HARMLESS else "before", finding)


class Planted(unittest.TestCase):
    def outcome(self, age, allocator, off=""):
        return run(BUILD, Case(OFF_BY_ONE, "map", age, 53), allocator, off).outcome

    def check_what_is_found_before_the_answer(self, off):
        cases = [Case(bug, engine, age, length) for bug in BUGS for engine, length in BLOCKS for age in AGES]
        covered = [c for c in cases if c.is_checked_before_the_answer() and not is_known_miss(c)]
        self.assertGreater(len(covered), 60)
        for result in run_all(partial(run, BUILD, off=off), covered, ["ours"], 4):
            self.assertIn(result.outcome, ("before", "reported"), result)
            self.assertRegex(result.report, r"^raftguard: (?!wild).* in entry \d+", result.case)

    def test_bad_writes_copies_and_frees_are_found_before_the_answer(self):
        self.check_what_is_found_before_the_answer(off="")

    def test_they_are_found_without_sampling(self):
        self.check_what_is_found_before_the_answer(off="heap_sample")

    def test_no_bug_is_no_finding(self):
        cases = [Case(CONTROL, engine, "new", length) for engine, length in BLOCKS]
        for result in run_all(partial(run, BUILD), cases, ["ours"], 4):
            self.assertEqual(result.end, "exit 0", result.said)
            self.assertNotRegex(result.said, REPORT)

    def test_a_new_block_is_checked_before_the_answer(self):
        self.assertEqual(self.outcome("new", "glibc"), "never")
        self.assertEqual(self.outcome("new", "ours"), "before")
        self.assertEqual(self.outcome("new", "ours", off="heap_noted,heap_sweep,heap_sample"), "later")

    def test_an_old_block_is_checked_before_a_snapshot_is_kept(self):
        case = Case(OFF_BY_ONE, "map", "old", 200005)
        self.assertIn(run(BUILD, case, "ours").stage, ("guilty", "answered", "worked"))
        self.assertEqual(run(BUILD, case, "ours", off="heap_sweep").stage, "snapshot")

    def test_a_thorough_heap_checks_an_old_block_before_the_answer(self):
        self.assertEqual(self.outcome("old", "thorough"), "before")
        self.assertEqual(self.outcome("old", "thorough", off="heap_written,heap_sweep"), "later")
