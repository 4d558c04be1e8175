# SPDX-License-Identifier: Apache-2.0
"""A snapshot crashes, or does not fit. Its member serves, and puts the next one off. The node is saving_engine.c."""
import ctypes
import errno
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

import test_forked_snapshot
from cluster import PATIENCE, run, until
from observe import await_event
from test_forked_snapshot import behave, calls, program, put, save, status
from test_restart import Engine


class Crashes(test_forked_snapshot.Test):
    def crashed_twice(self, words):
        node = self.node(words)
        behave(node, "crash")
        node.send("now begin")
        node.shows(restarts=2)
        until(lambda: put(node))
        return node

    def test_it_is_tried_once_more_and_then_reported(self):
        for words, callback in ("hasty", "snapshot()"), ("hasty view", "view_write()"):
            with self.subTest(callback):
                node = self.crashed_twice(words)
                self.assertLess(save(node), 0)
                self.assertEqual(len(calls(node)), 2)
                self.assertIn(f"its snapshots crash in {callback}, 2 in a row", status(node))
                self.assertIn(f"{callback} has ended the process", node.said())
                self.assertIn("raftguard_snapshot_crashes 2;", node.ask("metrics"))

    def test_a_passing_fault_needs_nobody(self):
        node = self.crashed_twice("rash")
        behave(node, "")
        await_event(node, "snapshot", outcome="taken")
        self.assertGreaterEqual(calls(node)[2][3] - calls(node)[1][3], 60 * 60)
        self.assertNotIn("snapshot_fails", status(node))
        node.kill()
        node.start("rash", path=program())
        until(lambda: put(node))
        self.assertIn("raftguard_snapshot_crashes 0;", node.ask("metrics"))

    def test_an_operator_gets_one_attempt_at_once(self):
        node = self.crashed_twice("")
        self.assertNotEqual(run(f"rguard-member {node.peers} snapshot")[0], 0)
        until(lambda: "3 in a row" in status(node))
        self.assertEqual(len(calls(node)), 3)
        behave(node, "")
        self.assertEqual(run(f"rguard-member {node.peers} snapshot")[0], 0)

    def test_exits_and_kills_count_until_there_is_a_new_build(self):
        node = self.node("")
        behave(node, "exit")
        node.send("now begin")
        node.exit_code()
        behave(node, "kill")
        node.start("", path=program(), ready=False).exit_code()
        behave(node, "")
        for _ in range(2):
            node.start("", path=program())
            until(lambda: "2 in a row" in status(node))
            self.assertEqual(calls(node), [])
            node.kill()
        node.start("", path=Path(shutil.copy(program(), "fixed")).resolve())
        self.assertEqual(save(node), 0)

    def test_children_get_the_same_pause(self):
        node = self.node("fork")
        behave(node, "crash")
        self.assertEqual([save(node), save(node)], [-errno.ECHILD] * 2)
        self.says(node, r"snapshot\(\) has failed in its child process: [^\n]* in 60 s")

    def test_an_error_names_its_callback(self):
        for words, callback in ("", "snapshot()"), ("view", "view_write()"):
            node = self.node(f"hasty {words}")
            behave(node, "fail")
            self.assertEqual(save(node), -errno.EDOM)
            self.assertIn(f"{callback} has failed", node.said())
            self.assertIn(f", in {callback}", status(node))

    def replay(self, bundle, words, how):
        folder = Path(tempfile.mkdtemp(dir="."))
        (folder / "snapshot").write_text(how)
        done = subprocess.run([program(), "1", "127.0.0.1:1", *words.split()], cwd=folder, text=True, input="",
                              env=os.environ | {"RGUARD_REPLAY": str(bundle), "TMPDIR": str(folder.resolve())},
                              capture_output=True, timeout=PATIENCE)
        return f"{done.returncode} {done.stderr.splitlines()[-1]}"

    def test_a_replay_ends_with_the_snapshot(self):
        for words, callback in (("", "snapshot"), ("fork", "snapshot"), ("view", "view_write"),
                                ("view files", "view_files"), ("slices", "read_frozen")):
            with self.subTest(words):
                node = self.node(words)
                behave(node, "crash")
                node.send("now begin")
                bundle = await_event(node, "bundle")["file"]
                self.assertRegex(self.replay(bundle, words, "crash"), rf"^1 .* came after entry \d+, in {callback}\(")
                self.assertRegex(self.replay(bundle, words, "fail"), "^1 .* the snapshot has failed")
                self.assertRegex(self.replay(bundle, words, ""), "^0 .* no fault")

    def test_a_replay_ends_with_the_load(self):
        node = self.node("")
        self.assertEqual(save(node), 0)
        node.kill()
        node.start("bad_restore", path=program(), ready=False)
        bundle = await_event(node, "bundle")["file"]
        self.assertRegex(self.replay(bundle, "bad_restore", ""), r"^1 .* in restore\(")
        self.assertRegex(self.replay(bundle, "", ""), "^0 .* no fault")


def written_mib(node):
    return int(re.search(r"wchar: (\d+)", Path(f"/proc/{node.process.pid}/io").read_text())[1]) >> 20


class NoSpace(test_forked_snapshot.Test):
    def mib_of_failure(self, node):
        """Returns how many MiB the next snapshot writes before it fails."""
        until(lambda: put(node))
        before = written_mib(node)
        self.assertIn("No space", run(f"rguard-member {node.peers} snapshot")[1])
        return written_mib(node) - before

    def test_a_stream_is_not_written_again_until_there_is_more_space_or_less_data(self):
        new_mounts = 0x20000
        if ctypes.CDLL(None).unshare(new_mounts) != 0 or run("mount --make-rprivate /")[0] != 0:
            self.skipTest("this machine allows no mount namespace")
        for cure in "space", "data":
            with self.subTest(cure):
                node = Engine(self)
                disk = node.home / "data"
                self.assertEqual(run(f"mount -t tmpfs -o size=32m,mode=700 tmpfs {disk}")[0], 0)
                self.addCleanup(run, f"umount --lazy {disk}")
                node.start("view large", path=program())
                self.assertGreater(self.mib_of_failure(node), 12)
                self.assertLess(self.mib_of_failure(node), 4)
                node.kill()
                node.start("view large", path=program())
                self.assertIn("did not fit", status(node))
                self.assertLess(self.mib_of_failure(node), 4)
                run(f"mount -o remount,size=64m {disk}") if cure == "space" else node.ask("now shrink")
                self.assertEqual(save(node), 0)
                self.assertNotIn("snapshot_fails", status(node))
