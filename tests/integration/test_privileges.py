# SPDX-License-Identifier: Apache-2.0
"""Copies of privileged.c that are set-user-ID, set-group-ID or have a file capability, run by another user."""
import os
import re
import shutil
import struct
import subprocess
import unittest
from collections.abc import Callable
from pathlib import Path

from cluster import PATIENCE, PLAIN_BIN, ClusterTest, free_port, needs

needs("cc")
if os.geteuid() != 0:
    raise unittest.SkipTest("needs root")
LIB = PLAIN_BIN.parent
# These ids are nobody's, so no other user can enter the folder with the copies.
CALLER, OWNER = 61234, 61235
KINDS = "setuid root", "setuid", "setgid", "capability"
# Each of these ends an ordinary program, or keeps its replica from opening.
HARMFUL = {"RGUARD_HEAP": "unknown", "RGUARD_WAL_BACKEND": "unknown", "RGUARD_ON_REPEAT": "unknown",
           "RGUARD_REPLAY": "missing", "RGUARD_BUNDLE_MIB": "many"}


class Privileges(ClusterTest):  # type: ignore[misc]
    def setUp(self) -> None:
        super().setUp()
        if os.statvfs(".").f_flag & os.ST_NOSUID or "NoNewPrivs:\t1" in Path("/proc/self/status").read_text():
            self.skipTest("needs set-user-ID programs to work")
        libraries = " ".join(re.findall(r"(?<!\S)-(?:l|L|Wl,-rpath)\S+", (LIB / "link.flags").read_text()))
        self.shell(f"cc -I{LIB}/include $TREE/tests/integration/privileged.c -o built -Wl,--whole-archive "
                   f"{LIB}/librguard-heap.a -Wl,--no-whole-archive {LIB}/libraftguard.a {libraries}")
        os.chown(".", OWNER, CALLER)
        os.chmod(".", 0o750)

    def install(self, kind: str) -> None:
        for folder in "data", "bugs":
            shutil.rmtree(folder, ignore_errors=True)
            Path(folder).mkdir()
            os.chmod(folder, 0o777)
        Path("program").unlink(missing_ok=True)
        shutil.copy("built", "program")
        os.chown("program", OWNER if kind == "setuid" else 0, OWNER)
        os.chmod("program", {"setuid": 0o4755, "setgid": 0o2755}.get(kind.split()[0], 0o755))
        if kind == "capability":  # This is CAP_NET_BIND_SERVICE, permitted and effective.
            try:
                os.setxattr("program", "security.capability", struct.pack("<5I", 0x2000001, 1 << 10, 0, 0, 0))
            except OSError:
                self.skipTest("needs file capabilities")
        self.address = f"127.0.0.1:{free_port()}"

    def call(self, *words: str, env: dict[str, str] = {}, before: Callable[[], None] | None = None) -> tuple[int, str]:
        done = subprocess.run(["./program", self.address, *words], env=env, user=CALLER, group=CALLER, text=True,
                              extra_groups=[CALLER], stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                              timeout=2 * PATIENCE, preexec_fn=before, close_fds=False)
        return done.returncode, done.stdout

    def test_the_variables_are_ignored_aloud(self) -> None:
        for name, value in HARMFUL.items():
            self.install("plain")
            self.assertRegex(self.call(env={name: value})[1], f"{name}|{value}")
        for kind in KINDS:
            self.install(kind)
            code, said = self.call(env=HARMFUL | {"RGUARD_FAILPOINTS": "raftlog/apply=exit(9)", "RGUARD_FORCE": "x"})
            self.assertEqual(code, 0, said)
            self.assertIn("privileged: 1", said)
            about_variables = re.findall(r"RGUARD_\w+.*", said)
            self.assertCountEqual(about_variables, [f"{name} is ignored, because the program has raised privileges"
                                                    for name in [*HARMFUL, "RGUARD_FAILPOINTS", "RGUARD_FORCE"]])

    def test_a_history_from_the_caller_is_not_read(self) -> None:
        """The history that is made here only gives the process another name. It lists no child or descriptor."""
        def leave_history() -> None:
            record = struct.pack("16si16s", b"process 1", os.getpid(), b"from-the-caller").ljust(4408, b"\0")
            os.write(os.memfd_create("raftguard-history", 0), record + 4096 * b"\xff")
        for kind in "plain", *KINDS:
            self.install(kind)
            code, said = self.call(before=leave_history)
            self.assertEqual(code, 0, said)
            self.assertIn("name: from-the-caller" if kind == "plain" else "name: program", said)

    def test_a_fault_restarts_the_program_as_its_caller_started_it(self) -> None:
        for kind, words in [(kind, "") for kind in KINDS] + [("setuid root", "root")]:
            self.install(kind)
            Path("bugs/one").touch()
            code, said = self.call(*words.split(), env=HARMFUL)
            self.assertEqual(code, 0, said)
            self.assertEqual(re.findall("privileged: .*", said), 2 * [f"privileged: 1, real user: {CALLER}"], said)
            self.assertIn("restarts: 1" if "setuid" in kind else "restarts: 0", said)

    def test_an_apply_that_is_only_slow_succeeds_in_the_end(self) -> None:
        for kind in "setuid", "setgid":
            self.install(kind)
            Path("bugs/slow").touch()
            code, said = self.call()
            self.assertEqual(code, 0, said)
            self.assertIn("has not returned for", said)
