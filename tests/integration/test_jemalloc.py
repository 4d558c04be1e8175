# SPDX-License-Identifier: Apache-2.0
"""jemalloc's own functions on the guarded heap (librguard-jemalloc), with jemalloc_probe.c."""
import functools
import itertools
import os
import re
import resource
import subprocess
import unittest
from pathlib import Path

from cluster import TREE, needs
from test_restart import BUILD, SCRATCH

HEAP, ALLOCX = BUILD / "librguard-heap.so", BUILD / "librguard-jemalloc.so"
if not ALLOCX.exists():
    raise unittest.SkipTest("a build with a sanitizer has no guarded heap")
if not Path("/usr/include/jemalloc/jemalloc.h").exists():
    raise unittest.SkipTest("needs libjemalloc-dev")
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))

# The flags are none, MALLOCX_ZERO and MALLOCX_ALIGN(64).
CALLS = [f"{flags} {way}" for flags in (0, 0x40, 6) for way in ("mallocx", "rallocx")]
# These are flags of guard/mitigation/padding.h.
PADDED, HOLD, ROOM = 0x5, 0x10, 0x4000


@functools.cache
def built(*libraries):
    out = SCRATCH / f"jemalloc{abs(hash(libraries))}"
    subprocess.run(["gcc", "-O0", "-g1", "-Wall", "-Werror", "-D_GNU_SOURCE", "-iquote", TREE,
                    f"-I{BUILD}/include", f"-I{BUILD.parent}/include", TREE / "tests/integration/jemalloc_probe.c",
                    f"-Wl,--no-as-needed,-rpath,{BUILD}", *libraries, "-ljemalloc", "-o", out], check=True)
    return out


def probe(words, preload=(HEAP, ALLOCX), linked=(), **env):
    return subprocess.run([built(*linked), *words.split()], text=True, capture_output=True,
                          env=os.environ | env | {"LD_PRELOAD": " ".join(map(str, preload))})


class Jemalloc(unittest.TestCase):
    def passes(self, *words, **how):
        done = probe(*words, **how)
        self.assertEqual((done.returncode, done.stderr), (0, ""), done.stdout)
        return done.stdout.strip()

    def test_jemalloc_itself_keeps_the_contract(self):
        self.passes("contract 0", preload=())

    def test_sizes_depend_neither_on_the_sample_nor_on_a_mitigation(self):
        modes = {}, {"RGUARD_TEST_OFF": "heap_sample"}, {"RGUARD_HEAP": "thorough"}
        rules = 0, PADDED, HOLD | ROOM
        self.assertEqual(len({self.passes(f"contract {rule}", **env) for rule in rules for env in modes}), 1)

    def test_without_the_heap_they_work_on_another_malloc(self):
        self.passes("contract 0", preload=[ALLOCX])
        self.passes("contract 0", preload=[ALLOCX, "libc.so.6"], MALLOC_PERTURB_="1")
        done = probe("contract 0", preload=[ALLOCX, "libc.so.6", HEAP])
        self.assertEqual(done.returncode, 0, done.stdout)
        self.assertIn("steps aside", done.stderr)

    def test_the_heap_alone_leaves_these_names_to_jemalloc(self):
        self.assertEqual([self.passes("owner", preload=[HEAP]), self.passes("owner")], ["jemalloc", "another"])
        self.assertNotRegex(subprocess.check_output(["nm", "-D", HEAP], text=True), "allocx|mallctl")

    def names_the_program(self, **how):
        for call in CALLS:
            report = probe(f"twice {call}", **how).stderr
            self.assertEqual(re.findall(r"#0 (\S+)", report), ["twice", "twice", "first_site"], report)

    def test_a_report_names_the_calls_of_the_program(self):
        self.names_the_program()
        self.names_the_program(preload=(), linked=(ALLOCX, BUILD / "librguard-heap.a"))

    def test_it_does_so_if_the_library_is_built_for_debugging(self):
        needs("clang-22")
        for compiler in "gcc", "clang-22":
            library = SCRATCH / compiler / ALLOCX.name
            subprocess.run(["make", "-C", TREE, f"BUILD={library.parent}", "VARIANT=", f"CC={compiler}", library,
                            "CFLAGS=-O0 -fno-inline -fno-optimize-sibling-calls -fstack-protector-all"],
                           env={"PATH": os.environ["PATH"]}, stdout=subprocess.DEVNULL, check=True)
            self.names_the_program(preload=[HEAP, library])

    def test_a_mitigation_pads_the_blocks_of_one_call(self):
        for call, off in itertools.product(CALLS, ("", "heap_sample")):
            self.assertRegex(probe(f"padded {call}", RGUARD_TEST_OFF=off).stderr,
                             r"(?s)^survived\nsurvived\nraftguard: .*allocated at:\s+#0 second_site")
