# SPDX-License-Identifier: Apache-2.0
"""Compiled-in checks: in a program by itself (checked_probe.c explains the steps), and under a replica."""
import functools
import os
import re
import resource
import shlex
import shutil
import signal
import subprocess
import unittest

from cluster import TREE, free_port
from observe import await_event
from test_restart import BUILD, HEAP, SCRATCH, Engine, compiled, program
from test_tolerate import Buggy

if not (BUILD / "librguard-checks.so").exists():
    raise unittest.SkipTest("a build with a sanitizer has no guarded heap")
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))

FLAGS = [f"-specs={BUILD}/rguard-checks.specs", f"@{BUILD}/rguard-checks.flags"]
RUNTIME = [f"-L{BUILD}", f"-Wl,-rpath,{BUILD}", "-lrguard-checks"]
LIBS = [*RUNTIME, "-Wl,--no-as-needed", "-lrguard-heap"]
SOURCE = TREE / "tests/integration/checked_probe.c"
LENGTHS = 1, 13, 40, 250, 4096, 30_000, 200_001


@functools.cache
def built(compiler, *words):
    out = SCRATCH / f"checked{abs(hash((compiler, words)))}"
    subprocess.run([compiler, "-std=gnu23", "-O2", "-g1", "-Wall", "-Werror", "-D_GNU_SOURCE", SOURCE, *words,
                    "-o", out], check=True)
    return out


class Gcc(unittest.TestCase):
    compiler = "gcc"

    def setUp(self):
        if not shutil.which(self.compiler):
            self.skipTest(f"needs {self.compiler}")

    def probe(self, steps, off="heap_sample", flags=(*FLAGS, *LIBS), before=(), **env):
        """Without the sample, no guard page finds what a test expects of the checks."""
        return subprocess.run([*before, built(self.compiler, *flags), *steps.split()], text=True, capture_output=True,
                              timeout=300, env=os.environ | {"RGUARD_TEST_OFF": off} | env)

    def passes(self, steps, **how):
        done = self.probe(steps, **how)
        self.assertEqual((done.returncode, done.stderr), (0, ""), steps)
        return done.stdout

    def survives(self, words, steps, **how):
        done = self.probe(steps, **how)
        self.assertEqual(done.returncode, 0, (steps, done.stderr))
        self.assertRegex(done.stderr, f"^raftguard: {words}.*; the program goes on\n", steps)
        self.assertEqual(done.stderr.count("raftguard: "), 1, done.stderr)
        return done.stderr

    def ends(self, words, function, steps, **how):
        done = self.probe(steps, **how)
        self.assertIn(done.returncode, (-signal.SIGABRT, 128 + signal.SIGABRT), (steps, done.stderr))
        self.assertRegex(done.stderr, f"(?m)^raftguard: {words}.*\n.*\n  it happened at:\n    #0 {function}", steps)
        return done.stdout.split()

    def test_a_bad_store_is_refused(self):
        for length in LENGTHS:
            for steps, words in ((f"store={length}", "bounds: store refused: write just past the end"),
                                 ("store=-1", "bounds: store refused: write 1 byte before the start"),
                                 ("free store=0", "use_after_free: store refused: write after free at byte 0")):
                self.ends(f"{words} of a block of {length} byte", "store_byte", f"malloc={length} {steps}")
        self.passes("malloc=13 store=13", off="heap_sample,heap_checks")

    def test_a_bad_load_is_reported_once_and_the_program_goes_on(self):
        for off in "heap_sample", "":
            for length in 13, 48, 200_000:
                report = self.survives("bounds: load: read just past", f"malloc={length} load={length} load={length}",
                                       off=off)
                self.assertIn("#0 load_byte", report)
                self.survives("use_after_free: load: read after free", f"malloc={length} free load=9 load=9", off=off)
        self.survives("bounds: (load|memcpy): read", "malloc=13 copy=14")
        self.ends("bounds: load refused", "load_byte", "malloc=13 load=13", RGUARD_ON_REPEAT="stop")
        self.passes("malloc=13 load=13 free load=0", off="heap_sample,heap_checks")

    def test_a_load_does_not_hide_a_store(self):
        for off in "heap_sample", "":
            for length in 13, 200_001:
                self.ends("use_after_free: update: write after free at byte 9 ", "count_down",
                          f"malloc={length} free update=9", off=off)
                self.ends("canary: update: write just past", "count_down", f"malloc={length} update={length}", off=off)
        steps = self.ends("use_after_free: update", "count_down", "malloc=40 free update=9 load=0 status")
        self.assertEqual(steps[-1], "load=0")
        self.survives("use_after_free: load", "malloc=40 free update=9",
                      off="heap_sample,heap_updates")

    def test_updates_do_not_run_on_through_a_guard_page(self):
        for length in 48, 200_001:
            steps = self.ends("canary: update: write just past", "count_down",
                              f"malloc={length} update={length} update={length + 1} status", off="")
            self.assertEqual(steps[-1], f"update={length + 1}")

    def test_the_shadow_follows_a_resize(self):
        for old, new in (33, 40), (40, 33), (200_001, 230_003), (230_003, 200_001):
            self.passes(f"malloc={old} realloc={new} store={new - 1} store={min(old, new - 1)} free")
            self.ends("bounds: store refused: write just past", "store_byte", f"malloc={old} realloc={new} store={new}")

    def test_an_aligned_word_may_reach_past_its_block(self):
        self.passes(" ".join(f"malloc={length} load8={length - 1} load16={length - 1} load32={length - 1} load32=0"
                             for length in range(1, 100)))
        self.survives("bounds: load", "malloc=16 load8=16")
        self.survives("use_after_free: load", "malloc=40 free load16=0")

    def test_good_accesses_raise_no_alarm(self):
        self.passes("churn", off="")
        self.passes("churn", off="", RGUARD_HEAP="thorough")

    def test_the_child_of_a_fork_is_checked(self):
        self.ends("use_after_free: store refused", "store_byte", "malloc=40 free fork store=0")

    def test_link_time_optimisation_keeps_the_checks(self):
        self.ends("bounds: store refused", "", "malloc=13 store=13", flags=("-flto", *FLAGS, *LIBS))

    def test_a_program_goes_on_after_a_bad_load_whatever_its_flags_say_of_recovery(self):
        self.survives("bounds: load", "malloc=13 load=13", flags=(*FLAGS, "-fno-sanitize-recover=all", *LIBS))

    def test_checked_code_sees_no_sanitizer(self):
        """Abseil asks through a macro of its own. A direct question to clang needs the flags that the manual gives."""
        more = re.search(r"add `(-Wno-builtin.*?)`", (TREE / "docs/guide/heap.md").read_text())[1]
        for question, words in ("HAS", []), ("__has_feature", shlex.split(more) * (self.compiler == "clang-22")):
            source = f"""#include <stdlib.h>
                #ifndef __has_feature
                #define __has_feature(x) 0
                #endif
                #define HAS(x) __has_feature(x)
                #if defined __SANITIZE_ADDRESS__ || {question}(address_sanitizer)
                #error a sanitizer is seen
                #endif"""
            subprocess.run([self.compiler, "-Wall", "-Werror", "-fsyntax-only", "-xc", "-", *FLAGS, *words],
                           input=source, text=True, check=True)

    def test_an_unchecked_constructor_may_call_a_checked_copy_of_an_inline_function(self):
        shared = "inline int first(const char *p) { return *p; }"
        library, out = SCRATCH / f"lib{self.compiler}-early.so", SCRATCH / f"{self.compiler}-early"
        for source, words in (('int early = first("a");', ["-shared", "-fPIC", "-o", library]),
                              ('extern int early; int late = first("a"); int main() { return early - late; }',
                               [*FLAGS, *LIBS, library, "-o", out])):
            subprocess.run([self.compiler, "-xc++", "-", "-xnone", *words], input=shared + source, text=True,
                           check=True)
        self.assertEqual(subprocess.run([out]).returncode, 0)

    def test_a_checked_library_may_be_loaded_late(self):
        how = {"flags": (), "LIBRARY": str(built(self.compiler, "-shared", "-fPIC", *FLAGS, *LIBS)), **HEAP}
        self.survives("bounds: load", "churn-and-open malloc=13 load-in-library=12 load-in-library=13", **how)
        self.survives("use_after_free: load", "malloc=13 churn-and-open free load-in-library=0", **how)
        self.passes("churn-and-open malloc=13 load=13", **how)


class Clang(Gcc):
    compiler = "clang-22"


class Shadow(unittest.TestCase):
    compiler = "cc"
    probe, passes = Gcc.probe, Gcc.passes

    def kib(self, field, steps):
        return int(re.search(rf"{field}:\s+(\d+)", self.passes(f"{steps} status"))[1])

    def test_a_limit_on_addresses_is_named_at_the_start(self):
        done = self.probe("malloc=1", before=["prlimit", f"--as={8 << 30}"])
        self.assertEqual((done.returncode, done.stdout), (os.EX_OSERR, ""))
        self.assertRegex(done.stderr, "^raftguard: .* with checks, and cannot map their shadow: .*ulimit -v\n$")

    def test_a_limit_on_data_does_not_count_it(self):
        self.passes("come-and-go=8", before=["prlimit", f"--data={256 << 20}"])

    def test_without_the_heap_the_program_runs_and_says_so(self):
        done = self.probe("malloc=13 load=13", flags=(*FLAGS, *RUNTIME))
        self.assertEqual(done.returncode, 0)
        self.assertIn("nothing is checked", done.stderr)

    def test_an_unchecked_program_has_none(self):
        self.assertNotRegex(self.passes("malloc=13 maps", flags=(), **HEAP), r"(?m)^7fff\w000-")

    def test_no_core_dump_has_it(self):
        mappings = re.findall(r"(?ms)^(\w+)-\w+ .*?^VmFlags:(.*?)$", self.passes("malloc=13 maps"))
        flags = [flags for start, flags in mappings if 0x7fff0000 <= int(start, 16) < 1 << 44]
        self.assertGreater(len(flags), 1)
        self.assertEqual([each for each in flags if " dd" not in each], [])

    def test_its_memory_goes_back_with_that_of_the_blocks(self):
        self.assertLess(self.kib("RssAnon", "come-and-go=128") - self.kib("RssAnon", "come-and-go=1"), 128 * 1024 / 16)

    def test_a_program_may_lock_its_memory(self):
        self.assertLess(self.kib("VmPTE", "lock come-and-go=1"), 4096)


@functools.cache
def checked_engine():
    libraries = re.findall(r"(?<!\S)-(?:l|L|Wl,)\S+", (BUILD / "link.flags").read_text())
    source, out = TREE / "tests/integration/buggy_engine.c", SCRATCH / "checked-engine"
    subprocess.run(["cc", "-O1", "-g1", "-w", "-D_GNU_SOURCE", *FLAGS, f"-I{BUILD.parent}/include", source,
                    compiled("cc", "front_end.c"), compiled("c++", "buggy_engine_cpp.cpp"), BUILD / "libraftguard.a",
                    *LIBS, *libraries, "-lstdc++", "-o", out], check=True)
    return out


class Replica(Buggy):
    def test_a_checked_node_restarts_and_tolerates_each_bug(self):
        node = self.alone("", "heap_sample", path=checked_engine())
        bugs = (("before 40", "underrun", "store refused.*write_before"),
                ("stale 40", "use_after_free", "store refused.*use_after_free"),
                ("decrement", "use_after_free", r"update: write after free"))
        for n, (command, error, report) in enumerate(bugs, 1):
            self.put([node], command)
            node.shows(mitigations=n)
            await_event(node, "mitigation", error=error)
            self.says(node, report)
        restarts = node.info()["restarts"]
        for command, _, _ in bugs:
            self.put([node], command)
        node.shows(restarts=restarts)

    def test_the_apply_that_hides_a_store_is_not_answered(self):
        for off, answer in ("heap_sample,heap_sweep", "ready"), ("heap_sample,heap_sweep,heap_updates", "OK"):
            node = self.alone("", off, path=checked_engine())
            self.put([node], "forget")
            self.assertRegex(node.once("decrement_old"), f"^{answer}")

    def test_one_checked_node_watches_over_unchecked_ones(self):
        members = ",".join(f"127.0.0.1:{free_port()}" for _ in range(3))
        nodes = [Engine(self, id, members).start("", "heap_sample", path=path, env=HEAP)
                 for id, path in enumerate((checked_engine(), program(), program()), 1)]
        self.put(nodes, "nothing")
        self.put(nodes, "forget")
        self.put(nodes, "load_old")
        self.says(nodes[0], "load: read after free .* in entry .*the program goes on")
        self.assertEqual([node.info()["restarts"] for node in nodes], [0, 0, 0])
        self.assertNotIn("read after free", nodes[1].said())
        self.put(nodes, "before 40")
        nodes[0].shows(mitigations=1)
