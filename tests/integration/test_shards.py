# SPDX-License-Identifier: Apache-2.0
"""A short form of `make groups`."""
from cluster import BIN
from scripts import ScriptTest

SHARDS = BIN / "shards"


class Shards(ScriptTest):
    def test_kills_lose_no_write(self):
        said = self.script("tests/system/groups/run.py", "--shards", SHARDS,
                           *"--groups 40 --measure 0 --seconds 2 --snapshot-every 100".split())
        self.assertIn("none lost in any group", said)

    def test_help_is_no_error(self):
        self.assertIn("usage: shards", self.exits(0, "sh", "-c", '"$0" --help 2>/dev/null', SHARDS))
        self.exits(64, SHARDS, "--wrong")
