# SPDX-License-Identifier: Apache-2.0
"""The guarded heap has every function and operator that allocates or frees, so none comes from another allocator."""
import functools
import itertools
import os
import re
import resource
import shutil
import subprocess
import sys
import unittest
from pathlib import Path

from cluster import TREE, needs
from test_restart import BUILD, SCRATCH

HEAP, ARCHIVE = BUILD / "librguard-heap.so", BUILD / "librguard-heap.a"
if not (BUILD / "librguard-jemalloc.so").exists():
    raise unittest.SkipTest("a build with a sanitizer has no guarded heap")
if not shutil.which("g++"):
    raise unittest.SkipTest("needs g++")
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))

SHARED = f"-Wl,--no-as-needed,-rpath,{BUILD}", HEAP
# These are the places of the probe's forms of new and delete. Each family's blocks are its own.
PLAIN, ARRAY, ALIGNED = range(0, 3), range(3, 6), range(6, 12)
# An allocator's own interface replaces nothing. librguard-jemalloc has the part of jemalloc's that handles blocks.
OWN_INTERFACE = r"_?mi_\w+|_ZN\w+|je_\w+|mallctl\w*|malloc_(conf\w*|message|stats_print)|[mrxsdn]allocx|sdallocx"
# mimalloc has these of other systems too. No header on Linux declares them, so a library may use them for its own ends.
UNRESERVED = "_aligned_malloc", "malloc_good_size", "malloc_size", "vfree"
STANDARD = {"malloc", "calloc", "realloc", "aligned_alloc", "free", "free_sized", "free_aligned_sized", "strdup",
            "strndup", "posix_memalign", "reallocarray"}


def library(name):
    path = Path(subprocess.check_output(["g++", f"-print-file-name={name}"], text=True).strip())
    if not path.is_absolute():
        raise unittest.SkipTest(f"needs {name}")
    return path


def exports(file):
    lines = subprocess.check_output(["nm", "--defined-only", "-g" if file.suffix == ".a" else "-D", file], text=True)
    return set(re.findall(r"^\w+ [TWi] (\w+)(?:@@?(?!@|GLIBC_PRIVATE)\S+)?$", lines, re.M))


@functools.cache
def compiled(*flags):
    out = SCRATCH / f"allocators{abs(hash(flags))}.o"
    subprocess.run(["g++", "-std=c++23", "-g1", "-w", "-fno-builtin", "-fPIC", *flags, "-c",
                    TREE / "tests/integration/allocators_probe.cpp", "-o", out], check=True)
    return out


@functools.cache
def built(*flags):
    out = SCRATCH / f"allocators{abs(hash(flags))}"
    defines = [flag for flag in flags if str(flag).startswith("-D")]
    subprocess.run(["g++", compiled(*defines), "-rdynamic", *flags, "-o", out], check=True)
    return out


def run(*command, preload=(), **env):
    return subprocess.run([*map(str, command)], text=True, capture_output=True, timeout=300,
                          env=os.environ | env | {"LD_PRELOAD": " ".join(map(str, preload))})


class Names(unittest.TestCase):
    def has(self, names):
        self.assertGreater(len(names), 10)
        for heap in HEAP, ARCHIVE:
            self.assertEqual(sorted(names - exports(heap)), [], heap)

    def replaced_by(self, name):
        return {one for one in exports(library(name)) if not re.fullmatch(OWN_INTERFACE, one)}

    def test_it_has_what_jemalloc_replaces(self):
        self.has(self.replaced_by("libjemalloc.so"))

    def test_it_has_what_mimalloc_replaces(self):
        self.has(self.replaced_by("libmimalloc.so") - set(UNRESERVED))

    def test_it_has_the_operators_of_the_cpp_library(self):
        self.has({name for name in exports(library("libstdc++.so")) if re.match("_Z(n[wa]|d[la])", name)})

    def test_it_has_the_functions_of_c_and_glibc(self):
        family = r"(__libc_)?((m|c|re|p?v)alloc|reallocarray|memalign|c?free\b|free_\w*sized)"
        self.has(STANDARD | {name for name in exports(library("libc.so.6")) if re.fullmatch(family, name)})

    def test_it_leaves_unreserved_names_to_the_program(self):
        self.assertEqual(exports(HEAP) & set(UNRESERVED), set())


class Behaviour(unittest.TestCase):
    def passes(self, program, *steps, says="", **how):
        for step, mode in itertools.product(steps, ("default", "thorough")):
            done = run(program, step, RGUARD_HEAP=mode, **how)
            self.assertEqual(done.returncode, 0, (step, mode, done.stderr))
            self.assertRegex(done.stderr, rf"\A{says}\Z")

    def test_the_cpp_library_itself_keeps_the_contract(self):
        for replaces in 0, 1, 2, 4:
            self.passes(built(f"-DREPLACES={replaces}"), "operators", "shortage")

    def test_the_heap_keeps_it_however_it_is_linked(self):
        steps = "operators", "shortage", "everything", "thread", "functions"
        self.passes(built(), *steps, preload=[HEAP])
        for heap, runtime in itertools.product((SHARED, (ARCHIVE,)), ((), ("-static-libstdc++", "-static-libgcc"))):
            self.passes(built(*heap, *runtime), *(step for step in steps if not runtime or step != "thread"))

    def beside(self, name):
        steps = "operators", "shortage", "functions"
        self.passes(built(*SHARED, library(name)), *steps)
        self.passes(built(ARCHIVE, "-Wl,--no-as-needed", library(name)), *steps)
        self.passes(built(), *steps, preload=[HEAP, library(name)])
        self.passes(built(), "operators", preload=[library(name), HEAP], says=".*steps aside.*\n")

    def test_no_block_comes_from_jemalloc(self):
        self.beside("libjemalloc.so")

    def test_no_block_comes_from_mimalloc(self):
        self.beside("libmimalloc.so")

    def test_the_other_forms_call_those_that_the_program_has_replaced(self):
        for replaces, heap in itertools.product((1, 2, 4), (SHARED, (ARCHIVE,), (ARCHIVE, "-static-libstdc++"))):
            self.passes(built(f"-DREPLACES={replaces}", *heap), "operators", "shortage")

    def test_a_malloc_that_is_built_on_that_of_glibc_still_serves_all(self):
        self.passes(built("-DWRAPS"), "operators", "shortage", preload=[HEAP], says=".*steps aside.*\n")

    def test_a_library_that_is_loaded_later_keeps_it_with_the_heap_and_without(self):
        script = "import ctypes as c, sys; c.CDLL(sys.argv[1]).main(2, (c.c_char_p * 2)(b'', sys.argv[2].encode()))"
        for step, preload in itertools.product(("operators", "shortage"), ([HEAP], [])):
            done = run(sys.executable, "-c", script, built("-shared", *SHARED), step, preload=preload)
            self.assertEqual(done.returncode, 0, done.stderr)

    def test_a_report_names_the_calls_of_the_program(self):
        needs("addr2line")
        for form in *PLAIN, *ARRAY, *ALIGNED:
            report = run(built(*SHARED), form, form, form).stderr
            self.assertRegex(report, "^raftguard: double_free")
            self.assertEqual(len(re.findall(r"#0 .*allocators_probe.cpp", report)), 3, report)

    def test_a_thorough_heap_finds_a_delete_of_another_family(self):
        for made, deleted in itertools.permutations((PLAIN, ARRAY, ALIGNED), 2):
            for new, delete in zip(itertools.cycle(made), deleted):
                self.assertRegex(run(built(*SHARED), new, delete, RGUARD_HEAP="thorough").stderr, "wrong_arena")
                self.assertEqual(run(built(*SHARED), new, delete).returncode, 0)
