# SPDX-License-Identifier: Apache-2.0
"""Keeps <raftguard/raftguard.h> small. usage: main_header.py INCLUDE-FOLDER

It must reach neither libraft, the arenas nor the low-level replica, and each of its parts must compile alone as C99 and
as C++. The manual promises that the C++ headers compile as C++17, so that must work too.
The exit code is 1, with a line for each finding, where that is not so.
"""
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

PARTS = "raftguard.h", "engine.h", "request.h", "options.h"
WRAPPERS = "raftguard.hpp", "rocksdb.hpp", "rocksdb_db.hpp"
FORBIDDEN = "raft.h", "guard.h", "raftlog.h"
LINE_LIMIT = 1900


def findings(folder: Path) -> Iterator[str]:
    rule = subprocess.check_output(["cc", "-M", "-MG", f"-I{folder}", "examples/tally.c"], text=True)
    included = {Path(word) for word in rule.split()}
    yield from (f"examples/tally.c: includes {path.name}, which raftguard.h must do without"
                for path in sorted(included) if path.name in FORBIDDEN)
    lines = sum(path.read_text().count("\n") for path in included if path.parent == folder / "raftguard")
    if lines >= LINE_LIMIT:
        yield f"examples/tally.c: includes {lines} lines of our headers, and must stay under {LINE_LIMIT}"
    for compiler, language, standard in ("cc", "c", "c99"), ("g++", "c++", "c++11"):
        if not shutil.which(compiler):
            print(f"     skipped: {compiler}: it is not installed")
            continue
        command = [compiler, f"-std={standard}", "-Wall", "-Wextra", "-Wpedantic", "-Werror", "-fsyntax-only",
                   f"-I{folder}", "-x", language, "-"]
        for name in PARTS:
            if subprocess.run(command, input=f"#include <raftguard/{name}>\n", text=True).returncode != 0:
                yield f"{name}: does not compile alone as {standard}"
    wrappers = "".join(f"#include <raftguard/{name}>\n" for name in WRAPPERS)
    command = ["g++", "-std=c++17", "-Werror", "-fsyntax-only", f"-I{folder}", "-x", "c++", "-"]
    if shutil.which("g++") and subprocess.run(command, input=wrappers, text=True).returncode != 0:
        yield "the C++ headers do not compile as C++17"


if __name__ == "__main__":
    sys.exit("\n".join(f"lint: {line}" for line in findings(Path(sys.argv[1]))) or None)
