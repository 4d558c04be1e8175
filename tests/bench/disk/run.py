# SPDX-License-Identifier: Apache-2.0
"""What examples/rocksdb writes, keeps and sends, beside RocksDB alone with its synced log and as many checkpoints.

One client stores random values of 4,000 bytes under scattered keys, 50 in each command. A figure of the cluster is
that of its worst node. The disk needs room for three times the size for each voter.

Three further loads stand for long use, on the adapter's defaults. Each is measured after a length, and after ten
times that length.

With `--only faults` it times a follower's way back from faults instead, which faults.py describes.
"""
import argparse
import base64
import os
import re
import resource
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from faults import faults
from servers import EARLY, MB, VALUE, Run, Server, pipelined, running, until


def rising_keys(run: Run, round: int) -> tuple[int, int]:
    """A snapshot after each 2,000 writes stands for a slow load, whose log takes long to fill."""
    keys = range(2000 * round, 2000 * (round + 1))
    pipelined(run.servers[0], [f"SET event{n:015} {os.urandom(40).hex()}" for n in keys])
    with ThreadPoolExecutor() as pool:
        list(pool.map(Server.snapshot, run.servers))
    return len(keys), 100 * keys.stop


def queue(run: Run, round: int) -> tuple[int, int]:
    """The queue never holds more than one job."""
    pipelined(run.servers[0], [f"SET !queue job{n:015}" for n in range(2000 * round, 2000 * (round + 1))])
    return 2000, 0


def fill_and_erase(run: Run, round: int) -> tuple[int, int]:
    """Stores 4 MB, and erases what is ten rounds old: in turns as a range, and key by key."""
    def name(round: int, n: int = 0) -> str:
        return f"day{round:09}-{n:04}"
    lines = [f"SET {name(round, n)} {base64.b64encode(os.urandom(VALUE * 3 // 4)).decode()}" for n in range(1000)]
    if round >= 10 and round % 2:
        lines += [f"DEL {name(round - 10, n)}" for n in range(1000)]
    elif round >= 10:
        lines += [f"SET !cut {name(round - 10)} {name(round - 9)} x"]
    pipelined(run.servers[0], lines)
    return 1000, min(round + 1, 10) * 1000 * VALUE


# Each of these does one round, and returns its writes and the live bytes afterwards.
LASTING = {"rising keys": rising_keys, "a queue": queue, "filling and erasing": fill_and_erase}


def lasting_rows(run: Run, name: str, length: int) -> Iterator[str]:
    """Yields a row after `length` rounds, and after ten times as many. The costs are those of the last `length`."""
    def cpu_seconds() -> float:
        return float(sum(server.node.cpu_seconds() for server in run.servers))

    def megabytes_resident(server: Server) -> float:
        return float(server.node.kib("VmRSS") * 1024 / MB)

    def worst(figure: Callable[[Server], float]) -> str:
        return f"{until(lambda: [max(map(figure, run.servers))], ignoring=FileNotFoundError)[0]:.0f}"

    run.servers[0].await_answer("SET counter 0")
    for tenth in range(10):
        began, spent = time.monotonic(), cpu_seconds()
        rounds = [LASTING[name](run, round) for round in range(tenth * length, (tenth + 1) * length)]
        writes, seconds, spent = sum(n for n, _ in rounds), time.monotonic() - began, cpu_seconds() - spent
        print(f"{name}, tenth {tenth + 1}: {worst(megabytes_resident)} MB of memory, "
              f"{1e6 * spent / writes:.0f} µs of CPU for a write", file=sys.stderr)
        if tenth in (0, 9):
            run.settle()
            yield " | ".join([
                f"| {name}", f"{writes * (tenth + 1):,}", f"{rounds[-1][1] / MB:.0f}",
                worst(lambda s: sum(file.stat().st_size for file in s.dir.glob("db/*.sst")) / MB),
                worst(lambda s: s.peak_disk / MB), worst(lambda s: len(list(s.dir.glob("db/*.sst")))),
                worst(lambda s: len(list(s.node.proc("fd").iterdir()))),
                worst(megabytes_resident),
                f"{1e6 * seconds / writes:.0f}", f"{1e6 * spent / writes:.0f} |"])


def lasting(program: Path, build: Path, voters: int, length: int) -> None:
    print("| load | writes | live MB | MB of tables | peak MB on disk | tables | descriptors | MB of memory "
          f"| µs for a write | µs of CPU for a write |\n{'|---' * 10}|")
    for name in LASTING:
        with running(program, build, voters, NEW_PROGRAM="1") as run:
            for row in lasting_rows(run, name, length):
                print(row, flush=True)


def size_of(text: str) -> int:
    if not (match := re.fullmatch(r"(\d+)([MG])", text)) or int(match[1]) * 1000 ** (match[2] == "G") < 10:
        raise argparse.ArgumentTypeError("give at least 10M, as in 200M or 10G")
    return int(match[1]) * (MB if match[2] == "M" else 1000 * MB)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", type=Path, default=Path("build"), help="has the programs, and gets the data")
    parser.add_argument("--size", type=size_of, default="1G", help="the bytes to store (1G)")
    parser.add_argument("--voters", type=int, choices=(1, 3), default=3, help="a sole voter asks to link (3)")
    parser.add_argument("--length", type=int, default=50, help="the rounds of a lasting load (50)")
    parser.add_argument("--only", choices=("store", "lasting", "faults"), help="leaves the other parts out")
    parser.add_argument("--beside", type=Path, help="the build folder of another commit, whose faults take turns")
    parser.add_argument("--faults", type=int, default=3, help="how often each fault is timed (3)")
    parser.add_argument("--wild", action="store_true", help="those faults are wild writes, which take two restarts")
    args = parser.parse_args()
    if min(args.length, args.faults) < 1:
        parser.error("--length and --faults are at least 1")
    if args.beside and args.only != "faults":
        parser.error("--beside needs --only faults")
    build = args.build.resolve()
    programs = [folder.resolve() / "bin/rguard-bench-disk" for folder in (build, args.beside) if folder]
    for program in programs:
        if not program.exists():
            parser.error(f"{program} is missing")
    # The faults' keys come mostly in order, so that few old tables stay.
    copies = 2 * len(programs) if args.only == "faults" else 3
    if shutil.disk_usage(build).free < (needed := copies * args.size * args.voters):
        parser.error(f"{build} needs {needed // MB} MB of free space")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    if args.only == "faults":
        faults(programs, build, args.size, args.voters, args.faults, "wild" * args.wild)
    if args.only in (None, "store"):
        store(programs[0], build, args)
    if args.only in (None, "lasting"):
        lasting(programs[0], build, args.voters, args.length)


def store(program: Path, build: Path, args: argparse.Namespace) -> None:
    with running(program, build, args.voters) as tenth:
        tenth.servers[0].await_answer("GET counter")
        tenth.fill(args.size // 10)
        small = tenth.rollbacks(args.size // 10, EARLY)
    with running(program, build, args.voters) as guarded:
        guarded.store(args.size)
        # The snapshots that small_snapshot() has asked for are made by RocksDB alone too.
        snapshots = guarded.servers[0].snapshots()
        guarded.fault()
        large = guarded.rollbacks(args.size, EARLY)
        guarded.rows[f"a memory fault {EARLY // MB} MB after a snapshot: until the node serves, "
                     f"at {args.size // 10 // MB} MB and at {args.size // MB} MB"] = \
            f"{small:.2f} s, {large:.2f} s: {large / small:.1f} times"
        if args.voters > 1:
            guarded.absence(min(72 * MB, args.size // 2))
    with running(program, build, 1, int(args.size / (snapshots - 3 + 0.5))) as alone:
        alone.store(args.size)
    voters = "three voters" if args.voters > 1 else "one voter"
    print(f"| at {args.size // MB} MB, with {snapshots} checkpoints | RocksDB alone | {voters} |\n|---|---|---|")
    for name, figure in guarded.rows.items():
        print(f"| {name} | {alone.rows.get(name, '')} | {figure} |")


if __name__ == "__main__":
    main()
