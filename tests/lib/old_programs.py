# SPDX-License-Identifier: Apache-2.0
"""Builds the examples and the tests of an earlier release, unchanged, and runs them on this tree's library.

A program is made in three ways. Each way gets a folder that looks like build/ to the old tests. It has today's
libraries and tools, and the old programs in place of today's:

    old          compiled and linked against its own release
    recompiled   compiled against today's headers, and linked with the flags of pkg-config
    lto          the same with link-time optimisation

The cases of an old test file take turns, so that each runs in one way. With RGUARD_TEST_ALL=1 each runs in all
three, and the files run too for which CI has no time.
"""
import functools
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
ALL = bool(os.environ.get("RGUARD_TEST_ALL"))
LIB = PLAIN_BIN.parent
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


class Build:
    """This is the folder of one way. `programs` maps each name to its sources and further libraries, among which the
    words HEAP and TEST_LIBRARY may stand."""

    def __init__(self, root: Path, old: Path, way: str, programs: dict[str, str], test_library: str) -> None:
        self.root, self.old, self.src, self.way = root, old, old / "src", way
        self.programs, self.test_library = programs, test_library
        mirror(LIB, root, but=["include", "bin", "testing", "path"])
        mirror(BIN.parent, root / "testing", but=["bin"])
        mirror(PLAIN_BIN, root / "bin", but=list(programs))
        mirror(BIN, root / "testing/bin", but=list(programs))
        (root / "include").symlink_to((old if way == "old" else LIB) / "include")
        (root / "path").mkdir()
        for compiler in filter(shutil.which, ["cc", "c++", "g++", "clang++"] if way == "lto" else []):
            # The script leaves its own folder out of PATH, or ccache would take it for the compiler.
            (root / "path" / compiler).write_text(
                f'#!/bin/sh\nPATH={shlex.quote(os.environ["PATH"])} exec {shutil.which(compiler)} -flto "$@"\n')
            (root / "path" / compiler).chmod(0o755)
        self.env = {"PATH": f"{root}/path:{os.environ['PATH']}", "PKG_CONFIG_PATH": str(LIB),
                    "RGUARD_BIN": f"{root}/bin", "RGUARD_TESTING_BIN": f"{root}/testing/bin",
                    "RGUARD_RELEASES": str(LIB), "RGUARD_TEST_ONLY": ""}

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
    # These are the sources of the release's test library, which an old program has in it.
    TEST_LIBRARY: str
    PROGRAMS: dict[str, str]
    # These files of tests/integration are run, each with the programs that it needs.
    IN_PYTHON: dict[str, list[str]]
    # These cases are left out. Each has the wrong result that it expects, or what it uses that is not public.
    LEFT_OUT: dict[str, str]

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
            if share := cases if ALL else cases[n::len(ways)]:
                yield self.build(way), share

    def test_its_tests_in_python(self) -> None:
        for name, programs in self.IN_PYTHON.items():
            for program in programs:
                self.build("old").program(program)  # A file may look for its programs when it is imported.
            listed = subprocess.check_output([sys.executable, "-Bc", LIST_CASES, f"test_{name}"], cwd=self.src,
                                             env=os.environ | self.build("old").env, text=True).split()
            left_out = {case.partition(":")[2] for case in self.LEFT_OUT if case.startswith(f"{name}:")}
            self.assertLess(left_out, set(listed))
            for build, cases in self.turns([case for case in listed if case not in left_out]):
                with self.subTest(file=name, way=build.way):
                    for program in programs:
                        build.program(program)
                    said = shell(f"{sys.executable} -Bu tests/lib/suite.py tests/integration/test_{name}.py "
                                 + " ".join(cases), self.src, build.env)
                    self.pass_skips_on(said)

    def pass_skips_on(self, said: str) -> None:
        for why, case in re.findall(r"^# (.*)\nok \d+ # SKIP (.*)", said, re.M):
            with self.subTest(case):
                self.skipTest(why)


class TestsInC(Tests):
    # These tests in C link with the shared library.
    IN_C: list[str]
    # These do too, but their fixture sets private fields. So it needs today's headers, and there is no old way.
    ON_CLUSTERS: list[str]
    # This line of the old tests is left out. The capacity 0 was refused, and now stands for the default.
    REFUSAL = "assert_int_equal(rguard_trace_open(path, 0), -EINVAL);"

    def test_its_tests_in_c(self) -> None:
        """Their fixtures include private headers, which must be of the same tree as the public ones."""
        for files, ways, fixture in (self.IN_C, WAYS, ""), (self.ON_CLUSTERS, WAYS[1:], "tests/lib/cluster.c"):
            for build, share in self.turns(files, ways):
                for file in share:
                    with self.subTest(file=file, way=build.way):
                        out, private = self.here / "test", self.src if build.way == "old" else TREE
                        source, copy = self.src / f"tests/{file}.c", self.here / "test.c"
                        copy.write_text(source.read_text().replace(self.REFUSAL, ""))
                        build.compile(f"-O0 -iquote {source.parent} -iquote {private} -Itests/lib {copy} "
                                      f"tests/lib/sh.c {fixture} -lcmocka -lm", out)
                        shell(str(out), self.src, build.env | {"RGUARD_TEST_TAP": os.devnull})


class Examples(Tests):
    def test_leaders(self) -> None:
        """One member of each way appends its id to the list. The example's ports are fixed."""
        for port in 7101, 7102, 7103:
            until(lambda: socket.create_server(("127.0.0.1", port)), "a free port", ignoring=OSError).close()
        nodes = [Node(id, self.here / f"{id}.log") for id in (1, 2, 3)]
        with Cluster(nodes):
            for node, way in zip(nodes, WAYS):
                (self.here / way).mkdir()
                node.spawn([self.build(way).program("leaders"), node.id, self.here / way])
            for node in nodes:
                until(lambda: re.search("list: (?=.*1)(?=.*2)(?=.*3)[123]+\n", node.log.read_text()), "all three ids")
                maps = node.proc("maps").read_text()
                self.assertEqual(set(re.findall(r"(\S+)/lib(?:raftguard|rguard-heap)\.so", maps)), {str(BIN.parent)})
                self.assertIn("librguard-heap", maps)

    def test_its_test_node_under_rguard_converge(self) -> None:
        for way in WAYS:
            with self.subTest(way):
                said = shell(f"{PLAIN_BIN}/rguard-converge --node {self.build(way).program('example-node')} "
                             f"--fault oob_write --runs 1 --out {way}", self.here)
                self.assertIn("1/1 raftguard runs correct", said)
