# SPDX-License-Identifier: Apache-2.0
"""A base class for the tests that run one of our scripts as a user does."""
import subprocess
import sys
import tempfile
import unittest


class ScriptTest(unittest.TestCase):
    def exits(self, code, *command, cwd=None):
        """Requires this exit code, and returns the output. That goes to a file, so a leftover child delays nobody."""
        with tempfile.TemporaryFile("w+", errors="replace") as out:
            got = subprocess.run([*map(str, command)], stdout=out, stderr=out, cwd=cwd).returncode
            out.seek(0)
            said = out.read()
        self.assertEqual(got, code, said)
        return said

    def script(self, *words, code=0, cwd=None):
        return self.exits(code, sys.executable, "-B", *words, cwd=cwd)
