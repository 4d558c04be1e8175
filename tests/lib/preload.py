# SPDX-License-Identifier: Apache-2.0
"""Finds the allocators with which the guarded heap is compared, and checks that a process really runs on one."""
import os
import sys
from pathlib import Path

SCUDO, MIMALLOC = "Scudo", "mimalloc, secure"
REMEDIES = {SCUDO: "install libclang-rt-22-dev",
            MIMALLOC: "put the libmimalloc-secure.so of a build with MI_SECURE=ON on LD_LIBRARY_PATH"}


def scudo() -> Path | None:
    pattern = f"llvm-*/lib/clang/*/lib/linux/libclang_rt.scudo_standalone-{os.uname().machine}.so"
    return max(Path("/usr/lib").glob(pattern), default=None)


def secure_mimalloc() -> Path | None:
    """Only that build has this name. Debian's libmimalloc.so is the plain one."""
    folders = [*filter(None, os.environ.get("LD_LIBRARY_PATH", "").split(":")),
               "/usr/local/lib", "/usr/lib64", f"/usr/lib/{os.uname().machine}-linux-gnu"]
    return next((file.resolve() for folder in folders for file in Path(folder).glob("libmimalloc-secure.so*")), None)


def peers() -> tuple[dict[str, Path], dict[str, str]]:
    """Returns the library of each peer that is there, and a sentence for each other one, which it also prints."""
    found = {SCUDO: scudo(), MIMALLOC: secure_mimalloc()}
    missing = {name: f"Missing: {name}; {REMEDIES[name]}." for name, library in found.items() if not library}
    for sentence in missing.values():
        print(sentence, file=sys.stderr)
    return {name: library for name, library in found.items() if library}, missing


def is_in_use(library: Path, pid: int) -> bool:
    """A preload that fails is only a warning, and one that succeeds need not replace malloc(). So the process must
    have mapped the library, and must lack the [heap] that glibc's malloc() makes at its first call."""
    maps = Path(f"/proc/{pid}/maps").read_text()
    return f" {library.resolve()}\n" in maps and " [heap]\n" not in maps
