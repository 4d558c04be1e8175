# SPDX-License-Identifier: Apache-2.0
"""rguard-doctor as a user runs it: exit codes, output, and that it finds a trap that does not work."""
import json
import os
import shlex
import subprocess
import tempfile
import unittest

from cluster import BIN, PLAIN_BIN

# No x86-64 kernel has larger pages, so this library gives the answer of a kernel that has.
LARGER_PAGES = """#include <unistd.h>
long __sysconf(int name);
long sysconf(int name) { return name == _SC_PAGESIZE ? BYTES : __sysconf(name); }
"""


class Doctor(unittest.TestCase):
    def doctor(self, words="", env="", codes=(0, 1), folder=PLAIN_BIN):
        """Returns the output. By default it accepts a degraded machine, such as one with an older kernel."""
        self.code, said = subprocess.getstatusoutput(f"{env} {shlex.quote(str(folder))}/rguard-doctor {words}")
        self.assertIn(self.code, codes, said)
        return said

    def test_healthy_machine(self):
        said = self.doctor()
        self.assertIn("was trapped, attributed and rolled back", said)
        self.assertIn("verdict: degraded" if self.code else "verdict: all that is needed works", said)

    def test_json(self):
        report = json.loads(self.doctor("--json"))
        self.assertLessEqual({"version", "verdict", "own_segv", "madv_guard", "huge_pages", "userfaultfd_wp",
                              "pagemap_scan", "io_uring", "pkeys", "crc32c"}, set(report))
        self.assertIs(report["selftest"], True)
        self.assertEqual(self.doctor("--json | wc -l"), "1")

    def test_forced_fallbacks_are_degraded_and_still_trap(self):
        for forced, key in [("no-madv-guard", "madv_guard"), ("no-uffd", "userfaultfd_wp"), ("no-memfd", "memfd"),
                            ("no-vm-readv", "vm_readv"), ("no-pagemap-scan,no-huge-pages", "huge_pages")]:
            report = json.loads(self.doctor("--json 2>/dev/null", f"RGUARD_FORCE={forced}", [1]))
            self.assertEqual((report[key], report["verdict"], report["selftest"]), (False, "degraded", True))
        self.assertIn("without it: audit seals do not audit: undeclared writes are not found",
                      self.doctor(env="RGUARD_FORCE=no-uffd"))

    def test_traps_are_off_with_pages_of_64_kib(self):
        self.assertIs(json.loads(self.doctor("--json"))["heap_traps"], os.sysconf("SC_PAGESIZE") < 65536)
        with tempfile.TemporaryDirectory() as folder:
            for size, line in (32768, "heap_traps +yes"), (65536, "heap_traps +no .*traps are off"):
                subprocess.run(["cc", "-shared", "-fPIC", f"-DBYTES={size}", "-xc", "-", "-o", f"{folder}/pages.so"],
                               input=LARGER_PAGES, text=True, check=True)
                self.assertRegex(self.doctor(env=f"LD_PRELOAD={folder}/pages.so"), line)
        self.assertEqual(self.code, 1)

    def test_misspellings_are_named(self):
        said = self.doctor("--json", "RGUARD_FORCE=no-uffd,no-ufd")
        self.assertIn("'no-ufd' is unknown and ignored; there are: no-huge-pages", said)
        self.assertNotIn("'no-uffd'", said)
        said = self.doctor("--json", "RGUARD_HAEP=1 RGUARD_FAILPOINT=1 rguard_strict=1")
        for wrong, right in ("RGUARD_HAEP", "HEAP"), ("RGUARD_FAILPOINT", "FAILPOINTS"), ("rguard_strict", "STRICT"):
            self.assertIn(f"{wrong} is unknown and ignored; did you mean RGUARD_{right}?", said)
        self.assertNotIn("did you mean", self.doctor(env="RGUARD_STRICT=0 RGUARD_KV_PORT=1 RGUARD_FAILPOINTS_NODE=n"))

    def test_a_trap_that_does_not_work_is_found(self):
        for off, why in [("guard_pages", "a store into a guard page was not noticed"),
                         ("trap", "the fault was not trapped: killed by signal 11"),
                         ("undo", "the window was not rolled back")]:
            self.assertRegex(self.doctor("", f"RGUARD_TEST_OFF={off}", [2], BIN), f"(?s){why}.*verdict: unusable")
            self.assertIn('"selftest":false', self.doctor("--json", f"RGUARD_TEST_OFF={off}", [2], BIN))

    def test_product_build_has_no_switches(self):
        self.doctor(env="RGUARD_TEST_OFF=guard_pages,trap,undo")

    def test_usage(self):
        for word in "--help", "-h":
            self.assertRegex(self.doctor(word, codes=[0]),
                             "(?s)^usage: rguard-doctor.*0 all that.*1 degraded.*2 unusable.*64 .*74 ")
        self.assertRegex(self.doctor("--version", codes=[0]), r"^rguard-doctor 0\.")
        self.assertEqual(self.doctor("--nonsense", codes=[64]),
                         "rguard-doctor: --nonsense: no such option (see rguard-doctor --help)")
        self.doctor("extra", codes=[64])

    def test_what_cannot_be_written_is_no_verdict(self):
        self.assertIn("rguard-doctor: standard output: No space left on device", self.doctor(">/dev/full", codes=[74]))
        self.doctor("--help >/dev/full", codes=[74])
