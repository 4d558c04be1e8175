# SPDX-License-Identifier: Apache-2.0
"""A selection of the cases in tests/system/hosts. `make hosts` runs them all."""
import subprocess
import sys
import unittest

SKIPPED = 77
CASES = ["address_of_a_lone_member", "backup_refusals", "restored_clusters_are_new", "addresses_of_a_latecomer",
         "addresses_with_unequal_logs", "addresses_and_an_emptied_member", "backup_under_load",
         "3-name-key-1ms-one_way-changes-renumbering", "5-ipv6-certificates-10ms-partition-partial-replacement",
         "3-ipv4-key-50ms-loss", "manual"]
processes = {}


class Case(unittest.TestCase):
    def __init__(self, case="runTest"):
        super().__init__()
        self.case = case

    def id(self):
        return self.case

    def runTest(self):
        """The cases mostly wait, so the next one runs beside this one."""
        for case in CASES[CASES.index(self.case):][:2]:
            if case not in processes:
                processes[case] = subprocess.Popen([sys.executable, "-B", "tests/system/hosts", case], text=True,
                                                   errors="replace", stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        said, code = processes[self.case].communicate()[0], processes[self.case].returncode
        if code == SKIPPED:
            self.skipTest(said)
        self.assertEqual(code, 0, said)


def load_tests(*_):
    return unittest.TestSuite(map(Case, CASES))
