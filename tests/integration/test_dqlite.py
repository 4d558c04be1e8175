# SPDX-License-Identifier: Apache-2.0
"""Debian's dqlite on our storage. `make dqlite` is the long form."""
import unittest

from cluster import BIN
from scripts import ScriptTest


@unittest.skipUnless((BIN / "dqlite-changed").exists(), "needs a build on Debian's libraft")
class Dqlite(ScriptTest):
    def test_a_mixed_cluster_survives_kills(self):
        self.script("tests/system/dqlite", "kills")

    def test_a_flipped_bit_is_repaired(self):
        self.script("tests/system/dqlite", "flip")

    def test_raft_uv_loses_rows_by_a_flipped_bit(self):
        self.script("tests/system/dqlite", "flip-stock")

    def test_data_goes_there_and_back(self):
        self.script("tests/system/dqlite", "move")
