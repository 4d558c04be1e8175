# SPDX-License-Identifier: Apache-2.0
"""usage: rguard-chaos matrix --node [NAME=]CMD... [PATTERN...] [OPTION...]

Has each callback of an engine fail in each way, in clusters of three under a supervisor with a
watchdog, and prints a grid. By default it runs cells in which every two values meet. The page
docs/testing/matrix.md of the manual says what must hold in a cell.

A PATTERN picks cells by words, which colons or commas join, as in apply:exit,kill:all. A word is
an engine's NAME; a callback, or query; one of error, null, abort, throw, exit, kill, overrun, hang
and slow; leader, follower or all; or once, seconds or lasting.

These words are tried only with --all-ways, or by a pattern that has one of them: the places command,
thread and storage; the ways eio, enospc, division, stack, trap, wild, below, copy, free, spin, huge
and full; early or late, for a fault before or after the callback's work; up or down, for the state
of one other member.

  --node [NAME=]CMD  a program of rguard_main() with the test library; give it once for each engine
  --all-ways         pick among all cells, and judge the time of a recovery too
  --known FILE       failures that are reported, but let the run pass; a line has rules and a PATTERN
  --every            run every cell that is picked
  --sample N         run only N of the cells
  --seed N           decides the choice of cells; default: 1
  --list             print the cells, and run none
  --jobs N           the most clusters side by side; default: 8 for each processor, up to 32
  --election MS      the election timeout, with which all other times grow; default: 150
  --dir DIR          where the clusters run; default: /dev/shm if it has 2 GiB free, or else TMPDIR
  --out DIR          for report.txt, junit.xml and the logs of failed cells; default: matrix-reports
  --keep             keep the logs and the data of all cells
  -h, --help         this text

exit: 0 passed, 1 a cell failed, 2 the program could not be run, 64 bad usage, 74 an error of the
      system, 130 interrupted"""
import argparse
import asyncio
import fcntl
import os
import random
import re
import resource
import shlex
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path
from typing import NoReturn

import cells
import disks
import report
import verdict
from admission import Admission
from faults import NotTried
from member import Times
from trial import Trial, callbacks_of


def end(status: int, message: object) -> NoReturn:
    print(f"rguard-chaos matrix: {message}", file=sys.stderr)
    sys.exit(status)


class Parser(argparse.ArgumentParser):
    def format_help(self) -> str:
        return f"{__doc__}\n"

    def error(self, message: str) -> NoReturn:
        end(64, f"{message}; see --help")


def engines_of(nodes: list[str]) -> dict[str, list[str]]:
    engines: dict[str, list[str]] = {}
    for node in nodes:
        named = re.match(r"([\w.-]+)=", node)
        words = shlex.split(node[named.end():] if named else node)
        if not words or not (program := shutil.which(words[0])):
            raise ValueError(f"--node {node}: no such program")
        name = named[1] if named else re.sub(r"[^\w.-]", "_", Path(program).name)
        if name in (*engines, *cells.BASIC_WHERE, *cells.BASIC_HOW, *cells.WHO, *cells.SPAN):
            raise ValueError(f"--node {node}: the name {name} is taken")
        engines[name] = [program, *words[1:]]
    return engines


def parse() -> argparse.Namespace:
    parser = Parser(allow_abbrev=False)
    parser.add_argument("patterns", nargs="*")
    parser.add_argument("--node", action="append", required=True)
    parser.add_argument("--out", type=Path, default=Path("matrix-reports"))
    has_room = os.access("/dev/shm", os.W_OK) and shutil.disk_usage("/dev/shm").free >= 2 << 30
    parser.add_argument("--dir", default="/dev/shm" if has_room else None)
    parser.add_argument("--known", type=Path)
    for flag in "--all-ways", "--every", "--list", "--keep":
        parser.add_argument(flag, action="store_true")
    jobs = min(32, 8 * len(os.sched_getaffinity(0)))
    for flag, default in ("--sample", sys.maxsize), ("--seed", 1), ("--jobs", jobs), ("--election", 150):
        parser.add_argument(flag, type=int, default=default)
    args = parser.parse_intermixed_args()
    if args.sample < 1 or args.jobs < 1 or not 50 <= args.election <= 60000:
        parser.error("--sample and --jobs are at least 1, and --election is from 50 to 60000")
    try:
        args.engines = engines_of(args.node)
        args.allowed = {pattern: cells.parse(pattern, list(args.engines)) for pattern in args.patterns}
        args.known = verdict.read_known(args.known) if args.known else []
    except (ValueError, OSError) as wrong:
        parser.error(str(wrong))
    # The list may be meant for further engines too, so this is no error.
    for word in sorted({word for line in args.known for word in line.engines}.difference(args.engines)):
        print(f"matrix: --known: '{word}' is no engine, callback, way, member or duration of this run", file=sys.stderr)
    return args


async def choose(args: argparse.Namespace) -> tuple[list[cells.Cell], int]:
    """Returns the cells to run, and how many there are in all."""
    every, picked = [], []
    for name, command in args.engines.items():
        with tempfile.TemporaryDirectory(prefix="rguard-matrix.") as folder:
            every += cells.of_engine(name, await callbacks_of(command, Path(folder), Times(args.election)))
    basic = every if args.all_ways else [cell for cell in every if cell.is_basic]
    for pattern, allowed in args.allowed.items():
        among = basic if cells.is_basic(pattern, list(args.engines)) else every
        picked.append([cell for cell in among if cells.matches(cell, allowed)])
        if not picked[-1]:
            end(64, f"{pattern}: the engines have no such cell")
    chosen = {cell for some in picked or [basic] for cell in (some if args.every else cells.cover(some, args.seed))}
    return random.Random(args.seed).sample(sorted(chosen), min(args.sample, len(chosen))), len(chosen.union(basic))


async def run_cell(cell: cells.Cell, args: argparse.Namespace) -> report.Result:
    began, kept = time.monotonic(), args.out / str(cell).replace(":", "-")
    shutil.rmtree(kept, ignore_errors=True)
    kept.mkdir()
    # A fix changes the program's file, which other clusters must not see.
    program, *words = args.engines[cell.engine]
    copy = shutil.copy(program, kept.resolve())
    with tempfile.TemporaryDirectory(prefix="rguard-matrix.", dir=args.dir, ignore_cleanup_errors=True) as folder:
        trial = Trial(cell, [copy, *words], Path(folder).resolve(), Times(args.election))
        try:
            await trial.run()
        finally:
            shutil.rmtree(kept, ignore_errors=True)
        judged = verdict.judge(trial, args.known, is_timed=args.all_ways)
        if args.keep or judged.word != "passed":
            # The test library's table is a sparse file of 1 GiB.
            left_out = shutil.ignore_patterns("*.counts", "test-node.table" if args.keep else "*.data")
            await asyncio.to_thread(shutil.copytree, folder, kept, ignore=left_out)
    return report.Result(judged, time.monotonic() - began, sum(trial.fired()),
                         sum(member.restarts for member in trial.members))


async def main(args: argparse.Namespace) -> int:
    if task := asyncio.current_task():
        for signum in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
            asyncio.get_running_loop().add_signal_handler(signum, task.cancel)
    chosen, total = await choose(args)
    if args.list:
        print(*sorted(chosen), sep="\n")
        return 0
    if any(cell.where == "storage" for cell in chosen):
        disks.enter_namespace()
    args.out.mkdir(parents=True, exist_ok=True)
    try:
        fcntl.flock(os.open(args.out, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        end(74, f"another run writes to {args.out}")
    for name in "report.txt", "junit.xml":
        (args.out / name).unlink(missing_ok=True)
    print(f"matrix: seed {args.seed}, {len(chosen)} of {total} cells, logs in {args.out}", flush=True)
    # The longest cells go first, so that the run does not end by waiting for one of them.
    began, waiting = time.monotonic(), iter(sorted(chosen, key=lambda cell: -cells.SPAN.index(cell.span)))
    results: list[report.Result] = []
    admission = Admission()

    async def work() -> None:
        for cell in waiting:
            async with admission.place():
                results.append(await run_cell(cell, args))
            print(f"{len(results):4}/{len(chosen)} {results[-1]}", flush=True)

    await asyncio.gather(*(work() for _ in range(min(args.jobs, len(chosen)))))
    results.sort()
    verdicts = [result.verdict for result in results]
    words = [judged.word for judged in verdicts]
    failed, known = words.count("FAILED"), f"{words.count('KNOWN')} known, " * bool(args.known)
    summary = (f"\n{report.grid(verdicts)}\n\nmatrix: {words.count('passed')} passed, {failed} failed, {known}"
               f"{time.monotonic() - began:.0f} s; {args.out / 'report.txt'}")
    (args.out / "report.txt").write_text("".join(f"{line}\n" for line in [*results, summary]))
    report.write_junit(results, args.out / "junit.xml")
    print(summary)
    return 1 if failed else 0


resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
try:
    sys.exit(asyncio.run(main(parse())))
except NotTried as error:
    end(2, error)
except OSError as error:
    end(74, error)
except asyncio.CancelledError:
    end(130, "interrupted")
