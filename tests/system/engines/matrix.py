# SPDX-License-Identifier: Apache-2.0
"""The planted bugs of `make detect`, with their engines and blocks, and how a program is run under an allocator."""
import os
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

sys.path.append(str(Path(__file__).resolve().parents[2] / "lib"))
from cluster import free_port as free_port  # noqa: E402
from preload import scudo  # noqa: E402

ENGINES = {"map": "std::map", "sqlite": "SQLite", "rocksdb": "RocksDB"}
ALLOCATORS = {"glibc": "glibc", "scudo": "Scudo", "asan": "ASan", "ours": "guarded heap", "thorough": "thorough",
              "checked": "compiled-in checks"}
AGES = ("new", "old")
# Of the two small lengths and of the two large ones, one is a multiple of 16 and the other is odd.
LENGTHS = (53, 1024, 30000, 200005)
PATIENCE = 60  # seconds
# This matches the line in which the guarded heap, ASan, Scudo or glibc names a memory error, but no plain crash.
REPORT = re.compile(r"raftguard: (use_after_free|slot_guard|bounds|canary|double_free|wrong_arena|io): .*"
                    r"|AddressSanitizer: (?!SEGV|DEADLYSIGNAL|BUS|ILL|nested|stack-overflow).*"
                    r"|Scudo ERROR: .*|GWP-ASan detected a memory error"
                    r"|^((free|malloc|munmap_chunk|malloc_consolidate)\(\): |corrupted |double free ).*", re.MULTILINE)
C = TypeVar("C")
R = TypeVar("R")


@dataclass(frozen=True)
class Bug:
    """`source` and `access` are words of detect.c. `span` gives the first byte and the count for a block's length."""
    name: str
    kind: str
    source: str
    access: str
    span: Callable[[int], tuple[int, int]]


CONTROL = Bug("no bug", "control", "live", "control", lambda n: (0, n))
BUGS = (
    Bug("overflow by 1, a NUL", "write", "live", "zero", lambda n: (n, 1)),
    Bug("overflow by 16", "write", "live", "store", lambda n: (n, 16)),
    Bug("overflow by 4096", "write", "live", "store", lambda n: (n, 4096)),
    Bug("a store 24 bytes past the end", "write", "live", "store", lambda n: (n + 24, 1)),
    Bug("underflow by 1", "write", "live", "store", lambda n: (-1, 1)),
    Bug("underflow by 16", "write", "live", "store", lambda n: (-16, 16)),
    Bug("write after free", "write", "freed", "store", lambda n: (n // 2, 8)),
    Bug("write after free and 300 more frees", "write", "reused", "store", lambda n: (n // 2, 8)),
    Bug("stray write into a live value", "write", "live", "store", lambda n: (n // 2, 8)),
    Bug("memcpy overflows by 1", "copy", "live", "memcpy", lambda n: (0, n + 1)),
    Bug("memset overflows by 16", "copy", "live", "memset", lambda n: (0, n + 16)),
    Bug("strcpy overflows by 1", "copy", "live", "strcpy", lambda n: (0, n + 1)),
    Bug("memcpy over-reads by 16", "copy", "live", "memcpy-from", lambda n: (0, n + 16)),
    Bug("memcpy under-reads by 16", "copy", "live", "memcpy-from", lambda n: (-16, n)),
    Bug("memcpy reads after free", "copy", "freed", "memcpy-from", lambda n: (0, n)),
    Bug("over-read by 1", "read", "live", "load", lambda n: (n, 1)),
    Bug("over-read by 16", "read", "live", "load", lambda n: (n, 16)),
    Bug("under-read by 16", "read", "live", "load", lambda n: (-16, 16)),
    Bug("read after free", "read", "freed", "load", lambda n: (n // 2, 8)),
    Bug("double free", "free", "freed", "engine-free", lambda n: (0, 1)),
    Bug("double free after 300 more frees", "free", "reused", "engine-free", lambda n: (0, 1)),
    Bug("free of an interior pointer", "free", "live", "engine-free", lambda n: (16, 1)),
    Bug("free of a foreign pointer", "free", "mapped", "engine-free", lambda n: (32, 1)),
    Bug("new[] with free", "free", "array", "free", lambda n: (0, 1)),
    CONTROL,
)


@dataclass(frozen=True)
class Case:
    bug: Bug
    engine: str
    age: str
    length: int

    def is_checked_before_the_answer(self) -> bool:
        """True for a bad write or free of a block that the guilty batch handles, and for any bad block copy."""
        return self.bug.kind in ("free", "copy") or (self.bug.kind == "write" and self.age == "new")

    def within_malloc(self) -> bool:
        """True if the access stays within what malloc() has handed out. SQLite adds a header and padding."""
        first, count = self.bug.span(self.length)
        start, end = (-8, (self.length + 7) // 8 * 8) if self.engine == "sqlite" else (0, self.length)
        return self.bug.source == "live" and self.bug.kind != "free" and start <= first and first + count <= end


@dataclass(frozen=True)
class Result:
    """`stage` is the last line of detect.c, `end` says how the process ended, and `said` is its standard error."""
    case: Case
    allocator: str
    stage: str
    end: str
    said: str

    @property
    def outcome(self) -> str:
        """Returns "before" or "later" than the answer if the process was ended, even by a crash that names no bug.
        Otherwise it returns "reported" for a bad read that was, and else "never"."""
        if self.end == "exit 0" and self.case.bug.access in ("load", "memcpy-from") and REPORT.search(self.said):
            return "reported"
        if self.end in ("exit 0", "hang"):
            return "never"
        return "before" if self.stage == "guilty" else "later"

    @property
    def report(self) -> str:
        """Returns the first line with words in it. The guard's first line is only a summary of the next. So is the
        replica's line about a survived read, which may overtake the report, because another thread prints that."""
        lines = (line for line in self.said.splitlines()
                 if re.search("[a-z]{3}", line) and not re.search("fatal fault|a bad read is survived", line))
        return next(lines, "")


class Broken(Exception):
    """A run has gone wrong for another reason than its bug."""


def environment(build: Path, allocator: str) -> dict[str, str]:
    """Every allocator has its default settings. To save time, nothing looks for leaks or for source lines.
    An absolute path stands for the guarded heap of another build."""
    if allocator == "glibc":
        return {}
    if allocator == "rejecting":  # This is glibc's heap too.
        return {"RGUARD_ON_REPEAT": "reject"}
    if allocator == "scudo":
        if not (library := scudo()):
            raise Broken("Scudo is missing: install libclang-rt-22-dev")
        return {"LD_PRELOAD": str(library)}
    if allocator == "asan":
        return {"ASAN_OPTIONS": "detect_leaks=0:symbolize=0"}
    heap = allocator if os.path.isabs(allocator) else str(build / "librguard-heap.so")
    return {"LD_PRELOAD": heap, "PATH": "/nonexistent",  # There is no addr2line.
            "RGUARD_HEAP": "thorough" if allocator == "thorough" else "default"}


def execute(command: list[str], env: dict[str, str]) -> tuple[list[str], str, str]:
    """Runs the command in an empty folder, in memory if it can. Returns its lines, its end and its standard error."""
    memory = "/dev/shm" if "TMPDIR" not in os.environ and os.access("/dev/shm", os.W_OK) else None
    with tempfile.TemporaryDirectory(prefix="rguard-detect-", dir=memory) as folder, \
            subprocess.Popen(command, cwd=folder, env=env, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                             text=True, errors="replace") as process:
        try:
            out, said = process.communicate(timeout=PATIENCE)
            code = process.returncode
            end = "hang" if code == -signal.SIGXCPU else signal.Signals(-code).name if code < 0 else f"exit {code}"
        except subprocess.TimeoutExpired:
            process.kill()
            (out, said), end = process.communicate(), "hang"
    return out.splitlines(), end, said


def start(build: Path, program: str, words: Iterable[object], allocator: str,
          off: str = "") -> tuple[list[str], str, str]:
    """Runs a program on solo.c under the allocator, with the test switches `off`. Returns what execute() does."""
    env = {name: value for name, value in os.environ.items() if name.startswith(("RGUARD_TEST_", "LD_LIBRARY_PATH"))}
    env["RGUARD_FOUNDING"] = "all-empty"
    env |= environment(build, allocator) | ({"RGUARD_TEST_OFF": off} if off else {})
    suffix = f"-{allocator}" if allocator in ("asan", "checked") else ""
    command = [f"{build}/bin/{program}{suffix}", f"127.0.0.1:{free_port()}", *map(str, words)]
    lines, end, said = execute(command, env)
    malloc, *stages = lines or [""]
    expected = env.get("LD_PRELOAD", "asan" if allocator == "asan" else "libc.so")
    if expected not in malloc or end == "SIGKILL" or (end == "exit 0" and "closed" not in stages):
        raise Broken(f"{env} {' '.join(command)}: {end} after {lines}\n{said}")
    return stages, end, said


def run(build: Path, case: Case, allocator: str, off: str = "") -> Result:
    words = (case.length, case.age, case.bug.source, case.bug.access, *case.bug.span(case.length))
    stages, end, said = start(build, f"detect-{case.engine}", words, allocator, off)
    if not stages:
        raise Broken(f"{case} on {allocator}: {end} before the bug\n{said}")
    return Result(case, allocator, stages[-1], end, said)


def run_all(one: Callable[[C, str], R], cases: Iterable[C], allocators: Iterable[str], jobs: int) -> list[R]:
    """Calls one(case, allocator) for every pair, `jobs` at a time."""
    pool = ThreadPoolExecutor(jobs)
    try:
        futures = [pool.submit(one, case, allocator) for case in cases for allocator in allocators]
        return [future.result() for future in futures]
    finally:
        pool.shutdown(cancel_futures=True)
