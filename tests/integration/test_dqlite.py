# SPDX-License-Identifier: Apache-2.0
"""Debian's dqlite on our storage. `make dqlite` is the long form."""
import contextlib
import http.client
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from cluster import BIN, TREE, Cluster, Node, free_port, needs, until
from scripts import ScriptTest

sys.path.append(str(TREE / "tests/system/dqlite"))
from client import Client  # noqa: E402
from nodes import GUARDED, PATIENCE, PRELOAD, guarded, mark, patiently, running  # noqa: E402

if not (BIN / "dqlite-changed").exists():
    raise unittest.SkipTest("needs a build on Debian's libraft")

# These are the bugs of tests/system/dqlite/bug.c, and the violations that they are found as.
BUGS = {"overflow": "canary", "copy": "bounds", "write-after-free": "use_after_free", "double-free": "double_free",
        "wild": "wild", "abort": "signal"}


class Dqlite(ScriptTest):
    def test_a_mixed_cluster_survives_kills(self):
        self.script("tests/system/dqlite", "kills")

    def test_a_flipped_bit_is_repaired(self):
        self.script("tests/system/dqlite", "flip")

    def test_raft_uv_loses_rows_by_a_flipped_bit(self):
        self.script("tests/system/dqlite", "flip-stock")

    def test_data_goes_there_and_back(self):
        self.script("tests/system/dqlite", "move")


class Unattached(unittest.TestCase):
    def said(self, *command):
        env = {"LD_PRELOAD": str(BIN.parent / "librguard-storage.so")}
        return subprocess.run(command, env=env, capture_output=True, text=True).stderr

    def test_a_program_without_libraft_is_warned_of(self):
        self.assertRegex(self.said("/bin/true"), "attached to nothing in true.*dqlite 1.18")
        self.assertNotIn("raftguard", self.said(BIN / "dqlite-node"))

    def test_the_commands_that_it_runs_are_not(self):
        self.assertEqual(re.findall(r"nothing in (\w+)", self.said("/bin/sh", "-c", "/bin/true; :")), ["sh"])


def faults(node):
    return re.findall(r"fatal fault \((\w+)\).*restarts", node.log.read_text())


class Guarded(unittest.TestCase):
    """dqlite is unchanged, and has storage and heap preloaded."""

    def strike(self, c, bug):
        """Plants the bug in the leader, requires that the row that it strikes gets no answer, and returns the node."""
        c.insert()
        leader = patiently(c.leader)
        client = Client(leader.port)
        client.sock.settimeout(PATIENCE)
        leader.bug.symlink_to(bug)
        with self.assertRaises(ConnectionError):
            while leader.bug.is_symlink():
                client.sql(f"INSERT INTO t VALUES ({(row := next(c.numbers))}, '{mark(row)}')")
                c.acknowledged.append(row)
        return leader

    def test_a_bug_in_an_apply_is_found_before_the_answer(self):
        """RGUARD_TEST_OFF=uv_apply turns this red."""
        for bug, kind in BUGS.items():
            with self.subTest(bug), running(GUARDED, snapshots=16) as c:
                c.insert(20)
                node = self.strike(c, bug)
                self.assertEqual(c.missing(node), 0)
                self.assertEqual(faults(node), [kind])
                until(lambda: re.search(r"(?s)entry \d+.*planted_bug", node.log.read_text()), "the report")
                self.assertTrue(node.runs())

    def test_a_cluster_loses_no_row_when_its_leader_restarts(self):
        with running(GUARDED, GUARDED, GUARDED, snapshots=16) as c:
            c.insert(40)
            victim = self.strike(c, "overflow")
            self.assertEqual(c.missing(victim), 0)
            self.assertEqual([faults(node) for node in c.nodes], [["canary"] * (node is victim) for node in c.nodes])
            self.assertTrue(victim.runs())

    def test_no_signal_is_handled_without_the_heap(self):
        for storage in PRELOAD, GUARDED:
            with running(storage) as c:
                caught = int(c.nodes[0].proc("status").read_text().split("SigCgt:")[1].split()[0], 16)
                self.assertEqual(caught >> signal.SIGSEGV - 1 & 1, storage == GUARDED)

    def test_a_program_in_go_restarts_too(self):
        def ask(method, key, value=None):
            with contextlib.closing(http.client.HTTPConnection(api, timeout=30)) as connection:
                connection.request(method, key, value)
                return connection.getresponse().read().decode().strip()

        demo = shutil.which("cowsql-demo") or "dqlite-demo"
        needs(demo)
        folder = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="rguard-dqlite-")))
        self.enterContext(Cluster([node := Node(1, folder / "demo.log")]))
        api = f"127.0.0.1:{free_port()}"
        node.spawn([demo, "--api", api, "--db", f"127.0.0.1:{free_port()}", "--dir", folder],
                   guarded(folder / "bug"))
        for bug in "overflow", "wild":
            patiently(lambda: ask("PUT", f"/{bug}", "before") == "done")
            (folder / "bug").symlink_to(bug)
            self.assertRaises(OSError, ask, "PUT", "/key", bug)
            self.assertEqual(patiently(lambda: ask("GET", f"/{bug}")), "before")
        self.assertEqual(faults(node), ["canary", "wild"])
        # The program serves before it awaits signals. Until then Go drops a SIGPWR, where a SIGTERM would kill it.
        until(lambda: node.process.send_signal(signal.SIGPWR) or node.process.poll() is not None)
        self.assertEqual(node.process.returncode, 0)
