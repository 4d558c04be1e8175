# SPDX-License-Identifier: Apache-2.0
"""Builds the programs of the last release's manual, unchanged, for this tree's library.

A program is made in three ways. Each way has a folder that looks like build/ to a page of the manual, and like an
installation to pkg-config. In all of them the program loads today's shared library, and the tools are today's.

    recompiled   compiled against today's headers and bindings, and linked with today's libraries
    binary       compiled and linked against its own release, and run on today's guarded heap
    own_heap     the same binary, on the guarded heap of its release
"""
import os
import re
import shutil
import subprocess
from collections.abc import Collection
from pathlib import Path

from cluster import PLAIN_BIN, TREE, needs

LIB = PLAIN_BIN.parent
# A binary has these files of its release in it, or was linked against them.
LINKED = "include", "libraftguard.so", "libraftguard-main.a"
CRATE = "raftlog/bindings/rust"
# This finds a command in the opening comment of an example.
COMMAND = re.compile(r"^ \* +((?:cc|c\+\+) .* -o )\S+", re.M)


def mirror(source: Path, to: Path, but: Collection[str] = ()) -> None:
    to.mkdir()
    for file in source.iterdir():
        if file.name not in but:
            (to / file.name).symlink_to(file)


class Way:
    """A way with a `builder` runs the programs that were made in that other way."""

    def __init__(self, root: Path, release: Path, taken: Collection[str] = (), builder: "Way | None" = None) -> None:
        """`taken` names the files that come from the release."""
        self.root, self.src, self.builder = root, release / "src", builder or self
        self.crate = (self.src if taken else TREE) / CRATE
        packages = list(LIB.glob("*.pc"))
        mirror(LIB, root, but=["bin", *taken, *(file.name for file in packages)])
        mirror(PLAIN_BIN, root / "bin")
        for name in taken:
            (root / name).symlink_to(release / name)
        folders = {"libdir": root, "includedir": root / "include", "docdir": self.src}
        for file in packages:
            (root / file.name).write_text(re.sub(rf"(?m)^({'|'.join(folders)})=.*",
                                                 lambda line: f"{line[1]}={folders[line[1]]}", file.read_text()))
        self.loads = {"LD_LIBRARY_PATH": f"{root}:{os.environ.get('LD_LIBRARY_PATH', root)}"}
        self.env = self.loads | {"PATH": f"{root}/bin:{os.environ['PATH']}", "PKG_CONFIG_PATH": str(root),
                                 "RGUARD_BIN": f"{root}/bin"}
        (root / "made").mkdir()

    def shell(self, line: str, cwd: Path) -> str:
        done = subprocess.run(line, shell=True, cwd=cwd, env=os.environ | self.env, stdin=subprocess.DEVNULL, text=True,
                              errors="replace", stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        assert done.returncode == 0, f"{line}\nexit {done.returncode}\n{done.stdout}"
        return done.stdout

    def example(self, source: str) -> Path:
        """Builds a file of examples/ in C or C++ by the first command in its comment, but without the optimiser."""
        file, out = self.src / "examples" / source, self.builder.root / "made" / source.replace("/", "-")
        if not out.exists():
            command = COMMAND.findall(file.read_text())[0]
            self.builder.shell(f"{command}{out} -O0 -g0", file.parent)
        return out

    def put_in_bin(self, name: str, source: str) -> None:
        """Replaces one of today's examples by that of the release."""
        (self.root / "bin" / name).unlink()
        (self.root / "bin" / name).symlink_to(self.example(source))

    def package(self, folder: str, command: str) -> Path:
        """Runs the command in a copy of a folder of examples/, and returns that copy."""
        copy = self.builder.root / "made/examples" / folder
        if not copy.exists():
            shutil.copytree(self.src / "examples" / folder, copy)
            self.builder.shell(command, copy)
        return copy

    def rust(self, name: str) -> Path:
        needs("cargo")
        if not (crate := self.builder.root / "made" / CRATE).exists():
            shutil.copytree(self.crate, crate, ignore=shutil.ignore_patterns("target", "Cargo.lock"))
        cargo = "CARGO_PROFILE_DEV_DEBUG=0 CARGO_INCREMENTAL=0 cargo build --offline --target-dir target"
        return self.package("rust", cargo) / "target/debug" / name

    def go(self, folder: str) -> Path:
        """Go's cache stays in the build directory, because this takes a minute without it."""
        needs("go")
        return self.package(folder, f"GOCACHE={LIB}/go-cache go build -o program") / "program"


def ways(folder: Path, release: Path) -> list[Way]:
    """Returns the three ways, in the order of the table above."""
    needs("cc", "c++", "pkg-config")
    own_heap = Way(folder / "own_heap", release, [*LINKED, "librguard-heap.so"])
    return [Way(folder / "recompiled", release), Way(folder / "binary", release, LINKED, own_heap), own_heap]
