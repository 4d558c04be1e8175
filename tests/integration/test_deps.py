# SPDX-License-Identifier: Apache-2.0
"""deps.sh, with an apt-get that, like the real one, installs nothing if it does not know one package."""
import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from cluster import TREE

FAKES = {"id": "echo 0", "dpkg-query": "exit 1", "apt-get": 'case "$*" in *absent*) exit 100;; esac; echo "$*" >>done'}


class Deps(unittest.TestCase):
    def deps(self, needed, wanted):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="rguard-deps-")))
        for name, text in FAKES.items():
            (self.folder / name).write_text(f"#!/bin/sh\n{text}\n")
            (self.folder / name).chmod(0o700)
        return subprocess.run(["sh", TREE / "tests/lib/deps.sh", needed, wanted], cwd=self.folder, text=True,
                              env={"PATH": f"{self.folder}:/usr/bin:/bin"}, capture_output=True)

    def test_an_optional_package_that_is_missing_is_named_and_the_others_are_installed(self):
        done = self.deps("one", "two absent three")
        self.assertEqual(done.returncode, 0)
        self.assertIn("absent cannot be installed", done.stderr)
        self.assertLessEqual({"one", "two", "three"}, set((self.folder / "done").read_text().split()))

    def test_a_needed_package_that_is_missing_is_a_failure(self):
        self.assertEqual(self.deps("absent", "two").returncode, 100)


class WithoutApt(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="rguard-deps-")))
        for name in "sh", "cc", "grep", "pkg-config":
            (self.folder / name).symlink_to(shutil.which(name, path=os.defpath) or self.skipTest(f"needs {name}"))

    def deps(self, needed, wanted="", **env):
        done = subprocess.run(["sh", TREE / "tests/lib/deps.sh", needed, wanted], text=True, capture_output=True,
                              env={"PATH": str(self.folder), **env})
        return done.returncode, done.stderr

    def test_what_the_compiler_finds_is_enough(self):
        self.assertEqual(self.deps("gcc libc6-dev libuv1-dev libssl-dev"), (0, ""))
        self.assertEqual(self.deps("gcc", "python3")[0], 0)

    def test_what_is_missing_is_named_for_dnf(self):
        code, said = self.deps("gcc g++ libuv1-dev", CC="cc -nostdinc")
        self.assertEqual(code, 1)
        self.assertIn("dnf install gcc-c++ libuv-devel\n", said)
        self.assertIn("pkg-config finds libuv", said)
