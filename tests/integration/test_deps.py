# SPDX-License-Identifier: Apache-2.0
"""Which targets install packages, and how deps.sh finds them. apt-get and sudo are stand-ins that only take notes."""
import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from cluster import TREE, needs

PATH = f"{Path(shutil.which('cc')).parent}:/usr/bin:/bin"
# Like the real one, this apt-get installs nothing if it does not know one package. Nothing is installed, says dpkg.
FAKES = {"id": 'echo "${FAKE_UID:-0}"', "dpkg-query": "exit 1",
         "sudo": '[ -z "$FAKE_PASSWORD" ] || exit 1; [ "$1" != -n ] || exit 0; echo sudo >>"$NOTES"; exec "$@"',
         "apt-get": 'case "$*" in *absent*) exit 100;; esac; echo "$*" >>"$NOTES"'}


class Machine(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="rguard-deps-")))
        self.notes = self.folder / "notes"
        for name, text in FAKES.items():
            (self.folder / name).write_text(f"#!/bin/sh\n{text}\n")
            (self.folder / name).chmod(0o700)

    def call(self, *command, **env):
        """Returns the exit code, what was printed, and the words that apt-get was given."""
        self.notes.write_text("")
        done = subprocess.run(command, cwd=TREE, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                              env={"PATH": f"{self.folder}:{PATH}", "NOTES": str(self.notes), **env})
        return done.returncode, done.stdout, set(self.notes.read_text().split())

    def deps(self, *arguments, **env):
        return self.call("sh", "tests/lib/deps.sh", *arguments, **env)


class Installing(Machine):
    def test_an_optional_package_that_is_missing_is_named_and_the_others_are_installed(self):
        code, said, asked = self.deps("install", "job", "one", "two absent three")
        self.assertEqual(code, 0)
        self.assertIn("absent cannot be installed", said)
        self.assertLessEqual({"one", "two", "three"}, asked)

    def test_a_needed_package_that_is_missing_is_a_failure(self):
        self.assertEqual(self.deps("install", "job", "absent", "two")[0], 100)

    def test_a_user_is_told_before_sudo_runs(self):
        code, said, asked = self.deps("install", "job", "one", FAKE_UID="1000")
        self.assertEqual(code, 0)
        self.assertRegex(said, "about to run: sudo apt-get install one\n.*INSTALL_DEPS=0")
        self.assertLessEqual({"sudo", "one"}, asked)

    def test_nobody_is_asked_for_a_password_without_a_terminal(self):
        code, said, asked = self.deps("install", "job", "one", FAKE_UID="1000", FAKE_PASSWORD="1")
        self.assertEqual((code, asked), (1, set()))
        self.assertIn("as root: apt-get install one", said)


class Targets(Machine):
    """Neither the compiler nor pkg-config finds anything, so every target ends before it compiles."""

    def make(self, *arguments):
        return self.call("make", f"BUILD={self.folder}/build", "CC=cc -nostdinc", *arguments, PKG_CONFIG="false")

    def test_other_targets_print_the_command(self):
        for goal in "all", "lib", "wal", "check", "install", "install-wal", "static", "lint", "deb", "bench", "chaos":
            with self.subTest(goal):
                code, said, asked = self.make(goal, f"DESTDIR={self.folder}/root")
                self.assertEqual((code, asked), (2, set()))
                self.assertRegex(said, "missing packages; as root: apt-get install .*libc6-dev")

    def test_the_library_and_its_parts_ask_only_for_what_they_link(self):
        for goal, packages in [("lib", "liburing-dev libraft-dev libuv1-dev libssl-dev"), ("wal", "liburing-dev")]:
            self.assertIn(f"missing packages; as root: apt-get install libc6-dev {packages}, or", self.make(goal)[1])
        for goal in "guard", "fp":
            self.assertIn("missing packages; as root: apt-get install libc6-dev, or", self.make(goal)[1])

    def test_three_targets_install_unless_they_are_told_not_to(self):
        for goal in "deps", "converge", "test":
            with self.subTest(goal):
                self.assertIn("libraft-dev", self.make(goal)[2])
                self.assertEqual(self.make(goal, "INSTALL_DEPS=0")[::2], (2, set()))
        self.assertEqual(self.make("-n", "converge")[::2], (0, set()))
        self.assertIn("INSTALL_DEPS is 0 or 1", self.make("deps", "INSTALL_DEPS=no")[1])
        self.assertIn("FOR has 'lnit'", self.make("deps", "FOR=lnit")[1])

    def test_an_older_compiler_is_refused_before_anything_is_installed(self):
        for versions, is_old in [("-D__GNUC__=15", True), ("-D__GNUC__=16", False),
                                 ("-D__GNUC__=4 -D__clang_major__=21", True),
                                 ("-D__GNUC__=4 -D__clang_major__=22", False)]:
            with self.subTest(versions):
                _, said, asked = self.make("converge", f"CC=cc -nostdinc -undef {versions}")
                self.assertEqual(("needs GCC 16 or clang 22" in said, not asked), (is_old, is_old))

    def test_the_quick_tests_ask_for_little(self):
        self.assertEqual(self.make("test")[2] - self.make("converge")[2], {"libcmocka-dev"})

    def test_no_job_asks_for_the_daemon_of_redis(self):
        self.assertNotIn("redis-server", self.make("deps", "FOR=ci")[2])


class Finding(Machine):
    def test_what_the_compiler_finds_is_enough(self):
        self.assertEqual(self.deps("check", "job", "gcc libc6-dev libuv1-dev libssl-dev"), (0, "", set()))

    def test_flags_are_taken_from_pkg_config_only_for_what_the_compiler_does_not_find(self):
        needs("pkg-config")
        (self.folder / "libuv.pc").write_text("Name: uv\nDescription: uv\nVersion: 1\n"
                                              "Cflags: -I/opt/i\nLibs: -L/opt/l -luv\n")
        env = {"PKG_CONFIG_LIBDIR": str(self.folder)}
        self.assertEqual(self.deps("find", "libuv1-dev", **env)[1].splitlines(),
                         ["FOUND_CPPFLAGS :=", "FOUND_LDFLAGS :=", "NOT_FOUND :="])
        self.assertEqual(self.deps("find", "libuv1-dev libssl-dev", CC="cc -nostdinc", **env)[1].splitlines(),
                         ["FOUND_CPPFLAGS := -isystem/opt/i", "FOUND_LDFLAGS := -L/opt/l -Wl,-rpath,/opt/l",
                          "NOT_FOUND := libssl-dev"])

    def test_without_apt_what_is_missing_is_named_for_dnf(self):
        tools = self.folder / "tools"
        tools.mkdir()
        for name in "sh", "cc", "grep", "id":
            (tools / name).symlink_to(shutil.which(name, path=os.defpath) or self.skipTest(f"needs {name}"))
        for mode in "check", "install":
            code, said, _ = self.deps(mode, "job", "gcc g++ libuv1-dev", PATH=str(tools), CC="cc -nostdinc")
            self.assertEqual(code, 1)
            self.assertIn("dnf install gcc-c++ libuv-devel\n", said)
