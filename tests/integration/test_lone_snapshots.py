# SPDX-License-Identifier: Apache-2.0
"""A cluster of one cannot save or load a snapshot: how often it tries, what an operator can do, and what a replay says.

test_failing_snapshots.py has the clusters of three.
"""
import ctypes
import errno
import os
import re
import shutil
from pathlib import Path

import test_forked_snapshot
from cluster import BIN, EngineNode, run, until
from status import StatusTest, status
from test_forked_snapshot import program, put, save
from test_restart import Engine


class Lone(EngineNode):
    def begin(self, flags="", failing="", **env):
        """Starts the node and writes. `failing` is a callback and its way to fail, as in snapshot=null."""
        self.start(flags, RGUARD_FAILPOINTS=failpoint(failing), **env)
        return self.write()

    def write(self):
        until(lambda: self.ask("SET a 1") == "+OK", "a write")
        return self

    def save(self):
        """Writes, and asks for a snapshot. Returns the tool's exit code and output."""
        return run(f"rguard-member {self.write().address} snapshot")

    def bundle(self):
        """Waits for a bundle, and returns a copy that no later one displaces."""
        return shutil.copy(until(lambda: self.events("bundle"))[0]["file"], f"{self.port}.bundle")

    def outcome(self, flags="", failing="", env=""):
        """Runs the node to its end, and returns its exit code and output."""
        return run(f"env {env} RGUARD_FAILPOINTS={failpoint(failing)} {self.line(flags)}")


def failpoint(failing):
    return failing and "raftlog/engine/{}=return({})".format(*failing.split("="))


class Saves(StatusTest):
    def test_a_crash_is_tried_once_more_and_then_only_when_an_operator_asks(self):
        for kind, callback in ("plain", "snapshot"), ("view", "view_write"):
            node = Lone(self).begin(f"--kind {kind} --election 2000", f"{callback}=null")
            for crashes in 2, 3:
                self.assertNotEqual(node.save()[0], 0)
                self.named("snapshot_fails", node, node.address, text=f"{callback}(), {crashes} in a row")
                self.assertEqual(node.write().metrics()["snapshot_crashes"], crashes)
            self.arm(node, f"raftlog/engine/{callback}", "off")
            self.assertEqual(node.save()[0], 0)
            self.healthy([node])
            node.kill()
            self.assertEqual(node.begin(f"--kind {kind}").metrics()["snapshot_crashes"], 0)

    def test_exits_and_kills_count_until_there_is_a_new_build(self):
        # The switch is "writes_ahead".
        node = Lone(self).begin("--election 2000", "snapshot=exit")
        until(lambda: run(f"rguard-member --timeout 1 {node.address} snapshot") and not node.runs(), "an exit")
        node.outcome("--election 2000", "snapshot=kill")
        for _ in range(2):
            node.begin("--election 2000", "snapshot=kill")
            self.named("snapshot_fails", node, node.address, text="2 in a row")
            node.kill()
        node.program = os.path.abspath(shutil.copy(BIN / node.program, "fixed"))
        self.assertEqual(node.begin().metrics()["snapshot_crashes"], 0)

    def test_an_error_is_counted_and_reaches_the_operator(self):
        node = Lone(self).begin("--kind view --election 2000", "view_write=error")
        for _ in range(2):
            code, said = node.save()
            self.assertEqual((code, os.strerror(errno.ENOMEM) in said), (2, True), said)
        self.named("snapshot_fails", node, node.address, text="view_write()")
        self.assertGreaterEqual(node.metrics()['snapshots_total{outcome="failed"}'], 2)

    def test_a_replay_ends_with_the_snapshot(self):
        for kind, callback in (("plain", "snapshot"), ("fork", "snapshot"), ("slices", "read_frozen"),
                               ("view", "view_write"), ("disk", "view_files")):
            with self.subTest(kind):
                node = Lone(self).begin(f"--kind {kind}", f"{callback}=null")
                node.save()
                bundle = node.bundle()
                node.kill()
                for failing, outcome in ((f"{callback}=null", rf"^1 .*came after entry \d+, in {callback}\("),
                                         (f"{callback}=error", "^1 .*the snapshot has failed"), ("", "^0 .*no fault")):
                    code, said = Lone(self).outcome(f"--kind {kind}", failing, f"RGUARD_REPLAY={bundle}")
                    self.assertRegex(f"{code} {said}", f"(?s){outcome}")


class Loads(StatusTest):
    def saved(self):
        """Returns a node that has stopped after its snapshots have replaced its log."""
        node = Lone(self).begin("--trailing 1")
        for _ in range(3):
            self.assertEqual(node.save()[0], 0)
        node.stop()
        return node

    def refuses(self, node, **how):
        """Only a node that does not serve comes to an end."""
        Path(f"{node.port}.wrong_load").touch()
        _, said = node.outcome(**how)
        self.assertIn("the engine's load or its save is wrong", said)
        return said

    def test_a_wrong_state_is_not_served_until_it_is_accepted(self):
        # The switch is "load_digest".
        node = self.saved()
        self.assertIn("accept that state with digest_every", self.refuses(node))
        self.assertEqual(node.begin(UNCOMPARED="1").save()[0], 0)
        node.kill()  # At a stop, the test library would find the state wrong.
        refusals = node.events("wrong_load")
        Path(f"{node.port}.wrong_load").unlink()
        self.assertEqual(node.begin().events("wrong_load"), refusals)

    def test_another_version_serves_it_only_without_comparisons(self):
        node = self.saved()
        self.assertIn("computes another digest on purpose, set digest_every", self.refuses(node, env="VERSION=2"))
        self.assertEqual(node.begin(VERSION="2", UNCOMPARED="1").save()[0], 0)
        node.kill()  # At a stop, the test library would find the state wrong.

    def test_a_restored_backup_is_compared(self):
        node, restored = self.saved(), Lone(self)
        self.expect(0, "^", f"rguard-backup save {node.port} file")
        self.expect(0, "^", f"rguard-backup restore file {restored.port} --id 1 --peers 1={restored.address}")
        self.refuses(restored)

    def test_a_replay_ends_with_the_load_and_compares_it(self):
        node = Lone(self).begin()  # Its log is whole, so the start succeeds in the end.
        self.assertEqual(node.save()[0], 0)
        node.stop()
        Path(f"{node.port}.crash").touch()
        node.start(NOTIFY_SOCKET=None)
        replay = f"RGUARD_REPLAY={node.bundle()}"
        node.kill()
        self.assertRegex("%d %s" % node.outcome(env=replay), r"(?s)^1 .* in restore\(")
        Path(f"{node.port}.crash").unlink()
        self.assertRegex("%d %s" % node.outcome(env=replay), "(?s)^0 .* no fault")
        self.refuses(node, env=replay)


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
                self.assertIn("did not fit", str(status(node.peers)))
                self.assertLess(self.mib_of_failure(node), 4)
                run(f"mount -o remount,size=64m {disk}") if cure == "space" else node.ask("now shrink")
                self.assertEqual(save(node), 0)
                self.assertNotIn("snapshot_fails", str(status(node.peers)["troubles"]))
