# SPDX-License-Identifier: Apache-2.0
"""Builds the examples and the tests of an earlier release, unchanged, and runs them on this tree's library.

A program is made in three ways. Each way gets a folder that looks like build/ to the old tests. It has today's
libraries and tools, and the old programs in place of today's:

    old          compiled and linked against its own release
    recompiled   compiled against today's headers, and linked with the flags of pkg-config
    lto          the same with link-time optimisation

The cases of an old test file take turns, so that each runs in one way. With RGUARD_TEST_ALL=1 each runs in all
three, and the files and cases run too for which CI has no time. With RGUARD_TEST_BRIEF=1 only the cases run whose
turn is the old way, and only the small examples are also recompiled.

When a release's programs are added, the release before it keeps only the cases that the newer one has changed or
dropped. A case counts as changed if its example has another source. Some of each release's programs still run in the
old way, because only they have the smaller structs and the archives of that release.
"""
import ast
import fnmatch
import functools
import itertools
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
import unittest
from collections.abc import Iterator, Sequence
from pathlib import Path

from cluster import BIN, PLAIN_BIN, TREE, Cluster, Node, needs, release, until

WAYS = "old", "recompiled", "lto"
# This further way compiles against the release's headers, and links with today's archives. Only then does today's
# rguard_main() get the structs of that release.
RELINKED = "relinked"
ALL = bool(os.environ.get("RGUARD_TEST_ALL"))
BRIEF = bool(os.environ.get("RGUARD_TEST_BRIEF")) and not ALL
BUILT_WAYS = WAYS[:2] if BRIEF else WAYS
LIB = PLAIN_BIN.parent
# Up to 0.7, a case of this file demands a restart for each of two overruns. If the heap happens to sample the first
# block, that is proof enough for a mitigation, which absorbs the second.
UNSAMPLED = {"service_linear": {"RGUARD_TEST_OFF": "heap_sample"}}
HAS_NO_SWITCHES = {
    f"test_node:Alone.test_{name}": "It needs a switch of the test library, and the installed one has none."
    for name in ("a_check_that_cannot_fail_is_found", "a_lost_command_is_a_wrong_answer",
                 "a_wrong_state_that_nobody_reads_is_found_at_the_end")}
LIST_CASES = """import sys, unittest
sys.path[:0] = "tests/integration", "tests/lib"
for group in unittest.TestLoader().loadTestsFromName(sys.argv[1]):
    print(*(case.id().partition(".")[2] for case in group))"""


def shell(line: str, cwd: Path, env: dict[str, str] | None = None) -> str:
    done = subprocess.run(line, shell=True, cwd=cwd, env=os.environ | (env or {}), stdin=subprocess.DEVNULL, text=True,
                          errors="replace", stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    assert done.returncode == 0, f"{line}\nexit {done.returncode}\n{done.stdout}"
    return done.stdout


def mirror(source: Path, to: Path, but: Sequence[str] = ()) -> None:
    to.mkdir(parents=True)
    for file in source.iterdir():
        if file.name not in but:
            (to / file.name).symlink_to(file)


def cases_in(version: str, name: str) -> set[tuple[str, str]]:
    """Returns the name and the syntax tree of each method that the classes of a release's test file define."""
    file = ast.parse((release(version) / f"src/tests/integration/test_{name}.py").read_text())
    return {(f"{group.name}.{case.name}", ast.dump(case))
            for group in file.body if isinstance(group, ast.ClassDef)
            for case in group.body if isinstance(case, ast.FunctionDef)}


class Build:
    """This is the folder of one way. `programs` maps each name to its sources and further libraries, among which the
    words HEAP and TEST_LIBRARY may stand. An archive, such as -lraftguard-main, is that of the release in the old way,
    and today's in any other."""

    def __init__(self, root: Path, old: Path, way: str, programs: dict[str, str], test_library: str) -> None:
        self.root, self.old, self.src, self.way = root, old, old / "src", way
        self.programs, self.test_library = programs, test_library
        mirror(LIB, root, but=["include", "bin", "testing", "path"])
        mirror(BIN.parent, root / "testing", but=["bin"])
        mirror(PLAIN_BIN, root / "bin", but=list(programs))
        mirror(BIN, root / "testing/bin", but=list(programs))
        (root / "include").symlink_to((old if way in ("old", RELINKED) else LIB) / "include")
        (root / "path").mkdir()
        for compiler in filter(shutil.which, ["cc", "c++", "g++", "clang++", "clang++-22"] if way == "lto" else []):
            # The script leaves its own folder out of PATH, or ccache would take it for the compiler.
            (root / "path" / compiler).write_text(
                f'#!/bin/sh\nPATH={shlex.quote(os.environ["PATH"])} exec {shutil.which(compiler)} -flto "$@"\n')
            (root / "path" / compiler).chmod(0o755)
        self.env = {"PATH": f"{root}/path:{os.environ['PATH']}", "PKG_CONFIG_PATH": str(LIB),
                    "RGUARD_BIN": f"{root}/bin", "RGUARD_TESTING_BIN": f"{root}/testing/bin",
                    "RGUARD_RELEASES": str(LIB), "RGUARD_TEST_ONLY": ""}
        if clang := shutil.which("clang"):  # Their bindgen would take the newest libclang, as generate.sh says.
            self.env["LIBCLANG_PATH"] = str(Path(clang).resolve().parents[1] / "lib")

    def compile(self, arguments: str, out: Path) -> None:
        """Makes a program that loads today's shared library with the test switches."""
        is_old = self.way == "old"
        arguments = arguments.replace("HEAP", "-Wl,--push-state,--no-as-needed,-lrguard-heap,--pop-state")
        arguments = arguments.replace("TEST_LIBRARY", self.test_library if is_old else "-lraftguard-test-node")
        libraries = (f"-iquote . -L{self.old} ${{LIBRARY_PATH:+-L$LIBRARY_PATH}} -lraftguard -lraft -luv" if is_old else
                     f"$(pkg-config --define-variable=libdir={LIB} --libs raftguard)")
        shell(f"cc -w {'-O1' if self.way == 'lto' else ''} -D_GNU_SOURCE -I{self.root}/include -Wl,--as-needed "
              f"{arguments} {libraries} -rdynamic -Wl,-rpath,{BIN.parent} -o {out}", self.src, self.env)

    def program(self, name: str) -> Path:
        out = self.root / "testing/bin" / name
        if not out.exists():
            self.compile(self.programs[name], out)
            (self.root / "bin" / name).symlink_to(out)
        return out


class Tests(unittest.TestCase):
    VERSION: str
    # An old program has the release's test library in it. A release before 0.6 names that library's sources here.
    TEST_LIBRARY = "-lraftguard-test-node"
    PROGRAMS: dict[str, str]
    # These files of tests/integration are run, each with the programs that it needs.
    IN_PYTHON: dict[str, list[str]]
    # These cases are left out. Each has the wrong result that it expects, what it uses that is not public, or the later
    # release that runs it.
    LEFT_OUT: dict[str, str]
    # The cases of these files get these variables too.
    ENVIRONMENT: dict[str, dict[str, str]] = {}
    # Unless RGUARD_TEST_ALL is set, the cases that match one of these patterns do not run, and the files of
    # SLOW_TO_COMPILE run only in the old way.
    COSTLY: Sequence[str] = ()
    SLOW_TO_COMPILE: Sequence[str] = ()
    # The release NEXT runs the files of INHERITED too, on programs that are the same or have only gained features. Of
    # those files, only the cases run here whose code NEXT has changed or dropped.
    NEXT: str
    INHERITED: Sequence[str] = ()

    @classmethod
    @functools.cache
    def build(cls, way: str) -> Build:
        needs("cc", "c++", "pkg-config")
        root = Path(cls.enterClassContext(tempfile.TemporaryDirectory(prefix="rguard-old-"))) / way
        return Build(root, release(cls.VERSION), way, cls.PROGRAMS, cls.TEST_LIBRARY)

    def setUp(self) -> None:
        self.src: Path = release(self.VERSION) / "src"
        self.here = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="rguard-old-")))

    def turns(self, cases: Sequence[str], ways: Sequence[str] = WAYS) -> Iterator[tuple[Build, Sequence[str]]]:
        for n, way in enumerate(ways):
            if BRIEF and way != "old":
                continue
            if share := cases if ALL else cases[n::len(ways)]:
                yield self.build(way), share

    def cases(self, name: str) -> list[str]:
        """Returns the cases of an old file in Python that are to run."""
        for program in self.IN_PYTHON[name]:
            self.build("old").program(program)  # A file may look for its programs when it is imported.
        listed = subprocess.check_output([sys.executable, "-Bc", LIST_CASES, f"test_{name}"], cwd=self.src,
                                         env=os.environ | self.build("old").env, text=True).split()
        left_out = {case.partition(":")[2] for case in self.LEFT_OUT if case.startswith(f"{name}:")}
        self.assertLess(left_out, set(listed))
        for pattern in self.COSTLY:
            file, _, costly = pattern.partition(":")
            if file == name and not ALL:
                self.assertTrue(found := fnmatch.filter(listed, costly), pattern)
                left_out.update(found)
        if name in self.INHERITED:
            left_out |= {case for case, _ in cases_in(self.VERSION, name) & cases_in(self.NEXT, name)}
        return [case for case in listed if case not in left_out]

    def run_cases(self, name: str, build: Build, cases: Sequence[str]) -> None:
        with self.subTest(file=name, way=build.way):
            for program in self.IN_PYTHON[name]:
                build.program(program)
            self.pass_skips_on(shell(f"{sys.executable} -Bu tests/lib/suite.py tests/integration/test_{name}.py "
                                     + " ".join(cases), self.src, build.env | self.ENVIRONMENT.get(name, {})))

    def test_its_tests_in_python(self) -> None:
        for name in self.IN_PYTHON:
            # In a brief run the other ways are left out anyway, and their turns with them.
            ways = WAYS[:1] if name in self.SLOW_TO_COMPILE and not ALL and not BRIEF else WAYS
            for build, cases in self.turns(self.cases(name), ways):
                self.run_cases(name, build, cases)

    def pass_skips_on(self, said: str) -> None:
        for why, case in re.findall(r"^# (.*)\nok \d+ # SKIP (.*)", said, re.M):
            with self.subTest(case):
                self.skipTest(why)


class TestsInC(Tests):
    # These tests in C link with the shared library.
    IN_C: list[str]
    # These do too, but their fixture sets private fields. So it needs today's headers, and there is no old way.
    ON_CLUSTERS: list[str]
    # This function of that fixture is left out. It calls private functions, and none of these tests uses it.
    PRIVATE = re.compile(r"^void cluster_snapshot_now\(.*?^}", re.M | re.S)

    def renamed(self, file: str) -> str:
        """Returns the text of a file in tests/, with today's names for the private fields that it uses."""
        text = (self.src / "tests" / file).read_text()
        # A blocked member now keeps trying its entry, so two tries are only the least.
        text = text.replace("assert_int_equal(t.tries[i], 2);", "assert_true(t.tries[i] >= 2);")
        return text.replace("node.seams.", "node.env.").replace("recovery.reloads", "rewind.reloads")

    def test_its_tests_in_c(self) -> None:
        """Their fixtures include private headers, which must be of the same tree as the public ones."""
        cluster = self.here / "cluster.c"
        ports = "tests/lib/ports.c" * (self.src / "tests/lib/ports.c").exists()
        cluster.write_text(self.PRIVATE.sub("", self.renamed("lib/cluster.c")))
        (self.here / "guard/window").mkdir(parents=True)
        (self.here / "guard/window/window.h").write_text('#include "guard/arena/window/window.h"\n')
        for files, ways, fixture in (self.IN_C, WAYS, ""), (self.ON_CLUSTERS, WAYS[1:], str(cluster)):
            for build, share in self.turns(files, ways):
                for file in share:
                    with self.subTest(file=file, way=build.way):
                        out, private = self.here / "test", self.src if build.way == "old" else TREE
                        source = self.src / f"tests/{file}.c"
                        folders = f"-iquote {private} -iquote {source.parent} -iquote {self.here}"
                        if build.way != "old":
                            (source := self.here / "test.c").write_text(self.renamed(f"{file}.c"))
                        build.compile(f"-O0 {folders} -Itests/lib {source} "
                                      f"tests/lib/sh.c {ports} {fixture} -lcmocka -lm", out)
                        shell(str(out), self.src, build.env | {"RGUARD_TEST_TAP": os.devnull})


class Examples(Tests):
    def test_leaders(self) -> None:
        """One member of each way appends its id to the list. The example's ports are fixed."""
        for port in 7101, 7102, 7103:
            until(lambda: socket.create_server(("127.0.0.1", port)), "a free port", ignoring=OSError).close()
        nodes = [Node(id, self.here / f"{id}.log") for id in (1, 2, 3)]
        with Cluster(nodes):
            for node, way in zip(nodes, itertools.cycle(BUILT_WAYS)):
                (data := self.here / str(node.id)).mkdir()
                node.spawn([self.build(way).program("leaders"), node.id, data])
            for node in nodes:
                until(lambda: re.search("list: (?=.*1)(?=.*2)(?=.*3)[123]+\n", node.log.read_text()), "all three ids")
                maps = node.proc("maps").read_text()
                self.assertEqual(set(re.findall(r"(\S+)/lib(?:raftguard|rguard-heap)\.so", maps)), {str(BIN.parent)})
                self.assertIn("librguard-heap", maps)

    def test_its_test_node_under_rguard_converge(self) -> None:
        for way in BUILT_WAYS:
            with self.subTest(way):
                said = shell(f"{PLAIN_BIN}/rguard-converge --node {self.build(way).program('example-node')} "
                             f"--fault oob_write --runs 1 --out {way}", self.here)
                self.assertIn("1/1 raftguard runs correct", said)


class RustExample(Tests):
    @unittest.skipIf(BRIEF, "runs only with .ci/run --all")
    def test_the_rust_example_compiles_with_todays_crate(self) -> None:
        """The old test of the languages runs it with the crate of its release."""
        needs("cargo")
        for tree, folder in (self.src, "examples/rust"), (TREE, "raftlog/bindings/rust"):
            shutil.copytree(tree / folder, self.here / folder, ignore=shutil.ignore_patterns("target", "Cargo.lock"))
        shell(f"mkdir src/bin && cp {self.src}/tests/integration/wrapper.rs src/bin && "
              f"RAFTGUARD_LIB_DIR={LIB} cargo check --offline --target-dir target", self.here / "examples/rust")
