# SPDX-License-Identifier: Apache-2.0
"""The library and hello.c of the heap's guide, built with the flags of distributions. `make hardened` runs this.

The library is built once, with all that dpkg-buildflags offers and with LTO. The program is built in many ways.
"""
import contextlib
import os
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

from cluster import PATIENCE, RELEASES, TREE, free_port, needs

GUIDE = (TREE / "docs/guide/heap.md").read_text()
HARDENED, SIGNED = RELEASES / "hardened", RELEASES / "signed"
LEVEL_3 = "-U_FORTIFY_SOURCE -D_FORTIFY_SOURCE=3 -fstack-clash-protection"


def found(pattern: str) -> str:
    match = re.search(pattern, GUIDE, re.M | re.S)
    assert match is not None, pattern
    return match[1]


def debian(variable: str, options: str = "hardening=+all") -> str:
    return subprocess.check_output(["dpkg-buildflags", "--get", variable], text=True,
                                   env=os.environ | {"DEB_BUILD_MAINT_OPTIONS": options}).strip()


def make(folder: Path, variables: dict[str, str], *files: str) -> None:
    build = os.path.relpath(folder, TREE)
    subprocess.run(["make", "-s", "-C", TREE, f"-j{os.cpu_count()}", f"BUILD={build}",
                    *(f"{name}={value}" for name, value in variables.items()), *(f"{build}/{file}" for file in files)],
                   check=True, stdout=subprocess.DEVNULL, env=os.environ | {"MAKEFLAGS": ""})


class Test(unittest.TestCase):
    def setUp(self) -> None:
        self.enterContext(contextlib.chdir(self.enterContext(tempfile.TemporaryDirectory(prefix="rguard-hardened-"))))

    def shell(self, command: str) -> str:
        done = subprocess.run(command, shell=True, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                              timeout=10 * PATIENCE)
        self.assertEqual(done.returncode, 0, f"{command}\n{done.stdout}")
        return done.stdout


class Hello(Test):
    COMMAND = found(r"^cc (-g hello\.c [^\n]*)")
    FLAGS = " ".join(map(debian, ("CPPFLAGS", "CFLAGS", "LDFLAGS")))

    @classmethod
    def setUpClass(cls) -> None:
        # Machine code beside the objects for LTO, and variables in the debug information, would double the time.
        flags = {name: debian(name, "hardening=+all optimize=+lto").replace("-ffat-lto-objects", "")
                 for name in ("CPPFLAGS", "CFLAGS", "LDFLAGS")}
        flags["CFLAGS"] += f" -g1 {LEVEL_3}"
        make(HARDENED, flags, "libraftguard.so.0", "librguard-heap.so", "librguard-heap.a", "raftguard-heap.pc")

    def setUp(self) -> None:
        super().setUp()
        Path("build").symlink_to(HARDENED)
        Path("hello.c").write_text(found(r"^```c hello\.c\n(.*?)^```").replace(":7101", f":{free_port()}"))

    def tolerates(self, command: str) -> None:
        """The program exits with 0 only if its command has succeeded."""
        self.shell(command)
        self.assertRegex(self.shell("rm -rf data && mkdir data && ./hello"),
                         r"raftguard: bounds: .* a block of 3 bytes.*\n(.*\n)*? +#\d apply at \S*hello\.c", command)

    def linking(self, heap: str) -> str:
        """Returns the guide's command with LTO, and with another way to name the heap."""
        command, n = re.subn(",--no-as-needed -lrguard-heap", f",--as-needed {heap}", self.COMMAND)
        self.assertEqual(n, 1)
        return f"cc {self.FLAGS} -flto {command}"

    def test_with_the_flags_of_debian_and_of_ubuntu(self) -> None:
        for more in "", LEVEL_3, "-flto", f"{LEVEL_3} -flto":
            self.tolerates(f"cc {self.FLAGS} {more} {self.COMMAND}")

    def test_with_clang(self) -> None:
        needs("clang-22", "ld.lld-22")
        self.tolerates(f"clang-22 -O2 {LEVEL_3} -flto -fuse-ld=lld -Wl,--as-needed {self.COMMAND}")

    def test_with_pkg_config(self) -> None:
        self.tolerates(self.linking("$(pkg-config --define-variable=libdir=build --libs build/raftguard-heap.pc)"))

    def test_with_the_archive(self) -> None:
        flags = "-u rguard_heap_interface -l:librguard-heap.a"
        self.assertIn(flags, GUIDE)
        self.tolerates(self.linking(flags))

    def test_with_cgo(self) -> None:
        needs("go")
        line = "#cgo LDFLAGS: -Wl,--no-as-needed -lrguard-heap"
        self.assertIn(line, GUIDE)
        Path("hello.c").unlink()
        Path("main.go").write_text(f'package main\n\n// {line}\nimport "C"\n\nfunc main() {{}}\n')
        self.shell(f"CGO_LDFLAGS='-L{HARDENED} -Wl,-rpath,{HARDENED} -Wl,--as-needed' "
                   "GOCACHE=$PWD/cache go build main.go")
        self.assertIn("the guarded heap serves", self.shell("RGUARD_HEAP=verbose ./main"))


class Arm64(Test):
    def test_return_addresses_may_be_signed(self) -> None:
        needs("clang-22", "aarch64-linux-gnu-gcc", "qemu-aarch64")
        compiler, flags = "clang-22 --target=aarch64-linux-gnu", "-mbranch-protection=standard"
        make(SIGNED, {"CC": compiler, "OPT": "-O1", "CFLAGS": flags}, "librguard-heap.so")
        self.shell(f"{compiler} {flags} -std=c23 -D_GNU_SOURCE -fno-builtin -iquote {TREE} -I{SIGNED}/include "
                   f"{Path(__file__).with_name('signed.c')} {SIGNED}/obj/guard.a {SIGNED}/librguard-heap.so")
        # The emulator takes long to map much address space.
        for processor in "max,pauth-impdef=on", "cortex-a57":
            self.shell("ulimit -v 8000000 && RGUARD_HEAP=thorough "
                       f"qemu-aarch64 -cpu {processor} -L /usr/aarch64-linux-gnu -E LD_LIBRARY_PATH={SIGNED} a.out")
