# SPDX-License-Identifier: Apache-2.0
"""A short form of `make groups`."""
import subprocess
import tempfile

from cluster import BIN, free_port
from scripts import ScriptTest

SHARDS = BIN / "shards"


class Shards(ScriptTest):
    def test_kills_lose_no_write(self):
        said = self.script("tests/system/groups/run.py", "--shards", SHARDS,
                           *"--groups 40 --measure 0 --seconds 2 --snapshot-every 100".split())
        self.assertIn("none lost in any group", said)

    def test_a_bad_line_gets_one_error(self):
        with tempfile.TemporaryDirectory() as folder:
            said = subprocess.check_output([SHARDS, folder, "1", "1", f"127.0.0.1:{free_port()}"], text=True,
                                           input=f"add 1 1,000\n{'x' * 200000}\ninfo\n", stderr=subprocess.DEVNULL)
        self.assertRegex(said, "^error: add .*\nerror: a line must end .*\ninfo 1 .*\n$")

    def test_help_is_no_error(self):
        self.assertIn("usage: shards", self.exits(0, "sh", "-c", '"$0" --help 2>/dev/null', SHARDS))
        self.exits(64, SHARDS, "--wrong")
