# SPDX-License-Identifier: Apache-2.0
"""A program for raft_uv that has the guarded heap linked (uv_guarded.c), on any version of libraft.

It runs two clusters of one member, "good" and "bad". The second has the bug.
"""
import contextlib
import re
import signal
import tempfile
import unittest
from pathlib import Path

from cluster import BIN, PATIENCE, Node, free_port, until


class Guarded(unittest.TestCase):
    def start(self, bug, how_often, names=("good", "bad"), **env):
        self.enterContext(contextlib.chdir(self.enterContext(tempfile.TemporaryDirectory(prefix="rguard-uv-"))))
        Path(how_often).touch()
        self.node, command = Node(1, "program.log"), [BIN / "uv-guarded", bug]
        for name in names:
            Path(name).mkdir()
            command += name, f"127.0.0.1:{free_port()}"
        with self.node.log.open("a") as log:
            self.node.spawn(command, env, stdout=log)
        self.addCleanup(self.node.kill)

    def said(self, pattern=""):
        """Waits until the log has the pattern, and returns the log."""
        return until(lambda: re.search(pattern, text := self.node.log.read_text()) and text, pattern)

    def images(self):
        """Waits for the end of the process, and returns what each of its images has printed."""
        self.assertEqual(self.node.process.wait(PATIENCE), 0, self.said())
        return self.said().split(f"process {self.node.process.pid}\n")[1:]

    def test_a_bad_apply_is_not_acknowledged(self):
        self.start("apply", "once")
        first, second = self.images()
        self.assertIn("bad: acknowledged 11\n", first)
        self.assertNotIn("bad: acknowledged 12\n", first)
        self.assertRegex(first, r"entry 12\b")
        for name in "good", "bad":
            self.assertRegex(second, rf"{name}: acknowledged 2\d\n")
        self.assertTrue(Path("bad/crash").exists())

        self.start("apply", "once", RGUARD_TEST_OFF="uv_apply")
        self.said("bad: acknowledged 12\n")

    def test_a_snapshot_of_a_damaged_heap_is_not_kept(self):
        """RGUARD_TEST_OFF=uv_snapshot_check turns this red, unless the sweep comes in between."""
        self.start("snapshot", "once")
        first, second = self.images()
        self.assertIn("bad: bug", first)
        self.assertEqual([f for f in Path("bad").glob("snapshot-*") if b"damaged" in f.read_bytes()], [])
        self.assertNotIn("restored damaged", second)

    def test_a_snapshot_may_take_any_time_but_an_apply_may_not(self):
        """There is no other cluster, because the time would run as fast for its applies."""
        self.start("slow_snapshot", "once", ["bad"])
        only, = self.images()
        self.assertRegex(only, r"(?s)bad: bug\n.*bad: acknowledged 20\n")
        self.assertNotIn("has not returned", only)
        self.assertTrue(list(Path("bad").glob("snapshot-*")))

        self.start("slow_apply", "once", ["bad"])
        first, second = self.images()
        self.assertIn("the apply of entry 12 has not returned", first)
        self.assertRegex(second, r"bad: acknowledged 2\d\n")

    def test_an_entry_that_always_fails_is_retried_ever_more_slowly(self):
        self.start("apply", "always")
        self.said("waits 400 ms")
        Path("always").unlink()
        images = self.images()
        pauses = [re.findall(r"waits (\d+) ms", image) for image in images]
        self.assertEqual(pauses[:5], [[], [], ["100"], ["200"], ["400"]])
        for image in images[:-1]:
            self.assertRegex(image, r"entry 12\b")
            self.assertNotRegex(image, r"bad: acknowledged 1[2-9]")

    def test_an_overrun_that_keeps_reaching_other_blocks_fails_the_start(self) -> None:
        self.start("spread", "always", RGUARD_TEST_OFF="heap_sample")
        until(lambda: self.node.process.poll() is not None or self.said().count("bad: bug") > 5, "five findings")
        self.assertEqual((self.said().count("bad: bug"), self.node.process.poll()), (5, 1), self.said())
        self.said("raft_start.*an overrun of a block of 72 bytes keeps damaging other blocks")

    def test_a_replay_is_refused(self):
        self.start("apply", "once", RGUARD_REPLAY="bundle-1")
        self.assertEqual(self.node.process.wait(PATIENCE), 2)
        self.said("RGUARD_REPLAY is set, but")

    def test_a_failed_write_still_ends_the_process(self):
        self.start("none", "once", RGUARD_FAILPOINTS="wal/write=@after(16)errno(EIO)")
        self.assertEqual(self.node.process.wait(PATIENCE), -signal.SIGABRT, self.said())
        self.assertRegex(self.said(), "(?s)acknowledged.*cannot write the log")
        self.assertEqual(self.said().count("process "), 1)
