# SPDX-License-Identifier: Apache-2.0
"""Builds the examples in C++, Rust and Go by pkg-config, whose files name the build as the installation."""
import os
import re
import shutil
import tempfile
import unittest
from pathlib import Path

from cluster import PLAIN_BIN, TREE, ClusterTest, needs

LIB = PLAIN_BIN.parent
WORK = Path(unittest.enterModuleContext(tempfile.TemporaryDirectory(prefix="rguard-languages-")))
ENV = {"LD_LIBRARY_PATH": f"{LIB}:{os.environ.get('LD_LIBRARY_PATH', LIB)}", "RUST_BACKTRACE": "0"}
SETTINGS = (f"export PKG_CONFIG_PATH={WORK} LD_LIBRARY_PATH={ENV['LD_LIBRARY_PATH']} RUSTFLAGS=-Dwarnings "
            f"CARGO_TARGET_DIR={WORK}/target CARGO_PROFILE_DEV_DEBUG=0 CARGO_INCREMENTAL=0 GOCACHE={WORK}/cache; ")


def install() -> None:
    """Fills WORK with the files for pkg-config, and with copies of the packages. It is a module's setUpModule()."""
    needs("pkg-config")
    for pc in LIB.glob("*.pc"):
        text = re.sub(r"(?m)^libdir=.*", f"libdir={LIB}", pc.read_text())
        text = text.replace("-l:libraftguard-asan.a", f"-L{LIB}/asan -l:libraftguard-asan.a")
        (WORK / pc.name).write_text(re.sub(r"(?m)^includedir=.*", f"includedir={LIB}/include", text))
    for folder in "examples/rust", "examples/go", "raftlog/bindings/rust":
        shutil.copytree(TREE / folder, WORK / folder, ignore=shutil.ignore_patterns("target", "Cargo.lock"))
    (WORK / "examples/rust/src/bin").mkdir()
    for source in (TREE / "tests/integration").glob("*.rs"):
        shutil.copy(source, WORK / "examples/rust/src/bin")


class Built(ClusterTest):  # type: ignore[misc]
    """Each program is built once, by the first test that needs it. Its `kind` is "main", "test-node" or "asan"."""

    def build(self, program: Path, command: str) -> Path:
        if not program.exists():
            self.shell(f"{SETTINGS} {command}")
        return program

    def cpp(self, kind: str) -> Path:
        needs("g++")
        program, heap = WORK / f"locks-{kind}", "" if kind == "asan" else "raftguard-heap"
        return self.build(program, f"g++ -std=c++23 -g1 {TREE}/examples/locks/server.cpp -o {program} "
                                   f"$(pkg-config --cflags --libs raftguard-{kind} {heap} libmicrohttpd)")

    def rust(self, name: str, kind: str = "main") -> Path:
        needs("cargo")
        program = WORK / f"{name}-rust-{kind}"
        cargo = {"main": "cargo build", "test-node": "cargo build --features raftguard/test-node",
                 "asan": f"sh {WORK}/raftlog/bindings/rust/asan.sh"}[kind]
        folder = "asan/*/debug" if kind == "asan" else "debug"
        return self.build(program, f"cd {WORK}/examples/rust && {cargo} --offline --bin {name} && "
                                   f"cp {WORK}/target/{folder}/{name} {program}")

    def go(self, kind: str = "main") -> Path:
        needs("go")
        program, flags = WORK / f"tally-go-{kind}", {"main": "", "test-node": "-tags testnode", "asan": "-asan"}[kind]
        # For -asan, Go must recognise the compiler, and it knows no GCC whose name begins with its target.
        compiler = "CC=clang-22" if kind == "asan" else ""
        return self.build(program, f"cd {WORK}/examples/go && {compiler} go build {flags} -o {program}")
