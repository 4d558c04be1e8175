# SPDX-License-Identifier: Apache-2.0
"""The guarded heap under a replica, on a slice of `make detect`: std::map and SQLite, with two lengths each."""
import sys
import unittest

from cluster import BIN, TREE

sys.path.insert(1, str(TREE / "tests/system/engines"))
from detect import default_goal, page  # noqa: E402
from matrix import AGES, BUGS, CONTROL, Case, run, run_all  # noqa: E402

BUILD = BIN.parent
if not (BUILD / "librguard-heap.so").exists():
    raise unittest.SkipTest("a build with a sanitizer has no guarded heap")

OFF_BY_ONE, = (bug for bug in BUGS if bug.name == "overflow by 1, a NUL")
BLOCKS = ("map", 53), ("map", 30000), ("sqlite", 1024), ("sqlite", 200005)


def is_known_miss(case):
    """The manual lists these misses of the goal. Whether some of them are found depends on where blocks lie."""
    return (case.within_malloc()  # No allocator can tell this from a good access.
            or case.bug.source == "reused" or (case.bug.source, case.age) == ("freed", "old")  # It may be in use again.
            or case.bug.name == "a store 24 bytes past the end"  # It may land in the next block.
            or case.bug.name == "new[] with free")  # It does no harm, and only the thorough mode refuses it.


class Detect(unittest.TestCase):
    def outcome(self, age, allocator, off=""):
        return run(BUILD, Case(OFF_BY_ONE, "map", age, 53), allocator, off).outcome

    def test_the_default_goal_is_met(self):
        cases = [Case(bug, engine, age, length) for bug in BUGS for engine, length in BLOCKS for age in AGES]
        results = run_all(BUILD, [c for c in cases if c.in_default_goal() and not is_known_miss(c)], ["ours"], 4)
        covered, missed = default_goal(results)
        self.assertGreater(len(covered), 60)
        self.assertFalse(missed, page(results))
        for result in covered:
            self.assertRegex(result.report, r"^raftguard: (?!wild).* in entry \d+", result.case)

    def test_no_bug_is_no_finding(self):
        for result in run_all(BUILD, [Case(CONTROL, engine, "new", length) for engine, length in BLOCKS], ["ours"], 4):
            self.assertEqual(result.end, "exit 0", result.said)

    def test_a_new_block_is_checked_before_the_answer(self):
        self.assertEqual(self.outcome("new", "glibc"), "never")
        self.assertEqual(self.outcome("new", "ours"), "before")
        self.assertEqual(self.outcome("new", "ours", off="heap_noted,heap_sweep"), "later")

    def test_an_old_block_is_checked_before_a_snapshot_is_kept(self):
        case = Case(OFF_BY_ONE, "map", "old", 200005)
        self.assertIn(run(BUILD, case, "ours").stage, ("guilty", "answered", "worked"))
        self.assertEqual(run(BUILD, case, "ours", off="heap_sweep").stage, "snapshot")

    def test_a_thorough_heap_checks_an_old_block_before_the_answer(self):
        self.assertEqual(self.outcome("old", "thorough"), "before")
        self.assertEqual(self.outcome("old", "thorough", off="heap_written,heap_sweep"), "later")
