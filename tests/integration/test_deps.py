# SPDX-License-Identifier: Apache-2.0
"""deps.sh, with an apt-get that, like the real one, installs nothing if it does not know one package."""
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
