# SPDX-License-Identifier: Apache-2.0
"""The comparison of seven faults. Our log must never be silent, and must name what is damaged. Of libraft's log the
tests require only that it was run, because it may change for the better."""
import json
import os
import tempfile

from cluster import BIN, PLAIN_BIN
from scripts import ScriptTest


class Compare(ScriptTest):
    def compare(self, word, code=0, off=""):
        """Returns the output of the tool, which must leave no file behind."""
        folder = self.enterContext(tempfile.TemporaryDirectory())
        tool = (BIN if off else PLAIN_BIN) / "rguard-wal-compare"
        said = self.exits(code, "env", f"TMPDIR={folder}", f"RGUARD_TEST_OFF={off}", tool, word)
        self.assertEqual(os.listdir(folder), [])
        return said

    def report(self, off=""):
        """Returns the JSON object. A libraft that aborts prints a line before it."""
        said = self.compare("--json", off=off)
        return json.loads(said[said.index('{"'):])

    def test_all_seven(self):
        report = self.report()
        self.assertEqual((report["raftguard_silent"], report["of"]), (0, 7))
        rows = {row["fault"]: (row["libraft"], row["raftguard"]) for row in report["faults"]}
        for fault, *damaged in [("bit", 101, 101), ("block", 101, 101), ("count", 101, 101), ("swap", 101, 102),
                                ("closed", 101, 101), ("meta_bits", 0, 0), ("meta_cut", 0, 0)]:
            theirs, ours = rows[fault]
            self.assertTrue(theirs["ran"] and ours["ran"] and ours["told"], rows[fault])
            self.assertEqual(ours["verdict"], "corrupt", fault)
            self.assertEqual([ours["damage_first_index"], ours["damage_last_index"]], damaged, fault)
        theirs, ours = rows["none"]
        self.assertEqual((theirs["last_after"], ours["told"], ours["serves"]), (201, False, True))

    def test_a_silent_loss_of_ours_would_be_seen(self):
        self.assertGreater(self.report(off="wal_crc")["raftguard_silent"], 0)

    def test_usage(self):
        self.assertIn("usage: rguard-wal-compare", self.compare("--help"))
        for word, code in ("--version", 0), ("--frobnicate", 64), ("more", 64):
            self.compare(word, code)
