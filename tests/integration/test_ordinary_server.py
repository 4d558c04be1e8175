# SPDX-License-Identifier: Apache-2.0
"""The restart in place of a program that does what servers do. ordinary_server.c says what that is."""
import contextlib
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import unittest
from pathlib import Path

from cluster import BIN, PATIENCE, TREE, free_port, needs, run, until
from observe import needs_to_run

needs("cc", "addr2line")
BUILD = BIN.parent
SOURCE_LINE = r"free_twice at \S*ordinary_server.c:\d+"


def build(folder, release):
    """Builds a program and a library that work only with each other."""
    libraries = re.findall(r"(?<!\S)-(?:l|L|Wl,)\S+", (BUILD / "link.flags").read_text())
    folder.mkdir()
    shutil.copy(BUILD / "librguard-heap.so", folder)
    subprocess.run(["cc", "-shared", "-xc", "-", "-o", folder / "librelease.so"], check=True, text=True,
                   input=f"int release{release}(void) {{ return {release}; }}")
    subprocess.run(["cc", "-g1", "-D_GNU_SOURCE", f"-Drelease=release{release}", f"-I{BUILD.parent}/include",
                    TREE / "tests/integration/ordinary_server.c", BUILD / "libraftguard.a", f"-L{folder}",
                    "-Wl,-rpath,$ORIGIN", "-lrguard-heap", "-lrelease", *libraries, "-o", folder / "server"],
                   check=True)


class Server(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.top = Path(cls.enterClassContext(tempfile.TemporaryDirectory(prefix="rguard-server-")))
        cls.top.chmod(0o755)
        build(cls.top / "1", 1)

    def setUp(self):
        self.home = Path(tempfile.mkdtemp(dir=self.top))
        self.bin = shutil.copytree(self.top / "1", self.home / "bin", copy_function=os.link)
        (self.home / "database").touch()
        for name in "data", "start":
            (self.home / name).mkdir()
        for path in self.home, *self.home.rglob("*"):
            path.chmod(0o777)

    def start(self, habits="", loader=(), **env):
        """Starts the server, which ends when its socket does."""
        self.address = f"127.0.0.1:{free_port()}"
        self.control, theirs = socket.socketpair()
        self.control.settimeout(PATIENCE)
        with theirs, open(self.home / "log", "a") as log:
            self.process = subprocess.Popen(
                [*loader, self.bin / "server", self.home, self.address, str(theirs.fileno()), habits],
                pass_fds=[theirs.fileno()], stdout=log, stderr=log, cwd=self.home / "start", env=os.environ | env)
        self.lines = self.control.makefile()
        self.addCleanup(self.stop)
        self.expect("main")
        self.go_on()

    def stop(self):
        with self.process, self.control, self.lines, contextlib.suppress(ConnectionError):
            self.process.kill()
            self.control.shutdown(socket.SHUT_WR)
            self.lines.read()

    def said(self):
        return (self.home / "log").read_text()

    def expect(self, word, after=b""):
        if after:
            self.control.send(after)
        words = self.lines.readline().split()
        self.assertEqual(words[:1], word.split(), self.said())
        return words[1:]

    def go_on(self):
        self.pid, self.release = map(int, self.expect("ready", b"g"))

    def restart(self, how=b"f"):
        self.expect("main", how)
        self.go_on()

    def doubts(self):
        """Returns what rguard-status has to say about restarts."""
        seen = until(lambda: (got := run(f"rguard-status --json {self.address}"))[0] != 1 and json.loads(got[1]))
        return "".join(note["text"] for note in seen["notes"] if note["code"] == "restart_in_doubt")

    def warns(self, reason):
        self.assertIn(reason, self.said())
        self.assertIn(reason, self.doubts())

    def priority(self):
        return os.sched_getscheduler(self.pid), os.getpriority(os.PRIO_PROCESS, self.pid)

    def test_a_daemon_that_has_dropped_its_privileges(self):
        needs_to_run(f"setpriv --reuid 65534 env {self.bin}/server")
        self.start("daemon nobody")
        self.warns("dropped privileges")
        before = self.priority()
        for how in b"i", b"f":
            self.restart(how)
            self.assertEqual((self.priority(), self.doubts()), (before, ""))
        until(lambda: len(re.findall(f"happened at:\n.*{SOURCE_LINE}", self.said())) == 2, "both reports")

    def test_a_background_thread_does_not_hand_its_priority_on(self):
        self.start()
        before = self.pid, self.priority(), ""
        self.restart(b"i")
        self.assertEqual((self.pid, self.priority(), self.doubts()), before)

    def test_a_slow_report_holds_neither_the_lock_nor_the_memory(self):
        tool, reporter = self.bin / "addr2line", self.home / "reporter"
        tool.write_text(f"#!/bin/sh\n[ -e go ] || echo $PPID >{reporter}\nuntil [ -e go ]; do sleep 0.01; done\n"
                        f'exec {shutil.which("addr2line")} "$@"\n')
        tool.chmod(0o755)
        self.start("large", PATH=str(self.bin))
        self.expect("main", b"f")
        pid = int(until(lambda: reporter.exists() and reporter.read_text()))
        kib = int(re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1])
        (self.home / "go").touch()
        self.assertLess(kib, 32 << 10)
        until(lambda: re.search(SOURCE_LINE, self.said()), "the report")

    def test_the_first_directory_may_be_gone(self):
        self.start()
        (self.home / "start").rmdir()
        self.restart()
        self.restart()

    def test_sighup_does_not_end_the_new_image_but_sigterm_does(self):
        self.start()
        self.expect("main", b"f")
        os.kill(self.pid, signal.SIGHUP)
        self.go_on()
        os.kill(self.pid, signal.SIGHUP)
        self.expect("reloaded")
        self.expect("main", b"f")
        self.process.terminate()
        self.assertEqual(self.process.wait(PATIENCE), -signal.SIGTERM)

    def test_a_forked_worker_is_left_to_its_parent(self):
        self.start("worker")
        self.warns("was forked")
        self.expect("", b"f")
        self.assertEqual(self.process.wait(PATIENCE), signal.SIGABRT)

    def test_another_root_is_noticed_before_the_first_fault(self):
        needs_to_run("chroot / true")
        self.start("chroot")
        self.warns("root directory")
        self.expect("", b"f")
        self.assertEqual(self.process.wait(PATIENCE), -signal.SIGABRT)

    def test_new_libraries_get_the_new_program(self):
        build(self.home / "2", 2)
        self.start()
        for name, release in ("server", 1), ("librelease.so", 2):
            (self.home / "2" / name).rename(self.bin / name)
            self.restart()
            self.assertEqual((self.release, self.doubts()), (release, ""))
        (self.bin / "librelease.so").unlink()
        self.assertIn("has been removed", self.doubts())

    def test_a_start_through_the_loader_changes_no_name(self):
        self.start(loader=[re.search(rb"/lib[\w/-]*/ld-[\w.-]+", (self.bin / "server").read_bytes())[0]])
        self.restart()
        self.assertIn("in free_twice < work", self.said())
        until(lambda: re.search(SOURCE_LINE, self.said()), "the report")

    def test_the_counts_of_failpoints_go_on(self):
        self.start(RGUARD_FAILPOINTS="server/work=1*off->1*return->@per(index)1*return")
        for _ in range(2):
            self.expect("passed", b"p")
            self.expect("fired", b"p")
            self.restart()
        for _ in range(3):
            self.expect("passed", b"p")
