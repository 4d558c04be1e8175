# SPDX-License-Identifier: Apache-2.0
"""make bench-heap: the CPU time and the memory of workloads on several allocators, beside glibc's.

In each round every allocator has a new process. These take turns of about 20 ms, so that the machine's drift hits all
alike. A ratio is the median of the rounds, with the lowest and the highest.
Exit codes: 0 measured, 1 could not."""
import argparse
import contextlib
import os
import random
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path
from statistics import median
from typing import NamedTuple

sys.path.insert(1, str(Path(__file__).resolve().parents[2] / "lib"))
import preload  # noqa: E402

# A process has this many turns to fill its state, and then this many that count.
WARM_TURNS, TURNS = 10, 30
# Each load has its workload and its number of threads.
HEADLINES = {"SQLite": ("sqlite", 1), "std::map": ("map", 1)}
ENGINES = HEADLINES | {"SQLite, 4 threads": ("sqlite", 4), "std::map, 4 threads": ("map", 4)}
BUFFERS = {"a buffer of 128 KiB for each request": ("buffer", 1),
           "`aligned_alloc(4096, 4096)` for each request": ("aligned", 1)}
DB_BENCH = "db_bench --benchmarks=fillrandom,readrandom --value_size=200000 --num=3000 --compression_type=none --db=db"
# These loads run as whole processes. Each has its command, and says whether its CPU time is long enough to be compared.
PATTERNS = {"RocksDB with values of 200 KB": (DB_BENCH, True),
            "500 idle threads": ("threads 500 65536", False),
            "5,000 barely used buffers of 64 KiB": ("barely 5000 65536", False),
            "a buffer of 3 MiB for each request, under `mlockall()`": ("locked 2000 3145728", False)}


class Allocator(NamedTuple):
    name: str
    program: Path
    library: Path | None = None
    mode: str = "default"

    @property
    def env(self) -> dict[str, str]:
        return {"LD_PRELOAD": str(self.library.resolve()), "RGUARD_HEAP": self.mode} if self.library else {}


class Run(NamedTuple):
    seconds: float
    peak_mib: float


# For each round, this has a run of each allocator. The first is glibc.
Rounds = list[list[Run]]


class Player(subprocess.Popen[bytes]):
    """A process of workloads.cpp that takes turns."""

    def __init__(self, allocator: Allocator, workload: str, threads: int, cores: set[int]) -> None:
        super().__init__([allocator.program, workload, str(threads)], env=allocator.env, bufsize=0,
                         stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                         preexec_fn=lambda: os.sched_setaffinity(0, cores))
        self.allocator, self.seconds, self.checksum = allocator, 0.0, b""

    def take_turn(self) -> float:
        """Returns the CPU seconds of the turn."""
        assert self.stdin is not None and self.stdout is not None
        with contextlib.suppress(BrokenPipeError):
            self.stdin.write(b"t")
        if not (said := self.stdout.read(64)):
            sys.exit(f"bench-heap: a workload has failed on {self.allocator.name}")
        seconds, self.checksum = said.split()
        return float(seconds)

    def result(self) -> Run:
        if self.allocator.library and not preload.is_in_use(self.allocator.library, self.pid):
            sys.exit(f"bench-heap: {self.allocator.library} has not replaced malloc()")
        return Run(self.seconds, int(Path(f"/proc/{self.pid}/status").read_text().split("VmHWM:")[1].split()[0]) / 1024)


def in_turns(chosen: list[Allocator], workload: str, threads: int, turns: int, number: int) -> list[Run]:
    """Runs the round with this number. Processes of one thread share a core, since cores may differ in speed."""
    cores = sorted(os.sched_getaffinity(0))
    allowed = {cores[number % len(cores)]} if threads == 1 else set(cores)
    with contextlib.ExitStack() as held:
        players = [held.enter_context(Player(each, workload, threads, allowed)) for each in chosen]
        for turn in range(-WARM_TURNS, turns):
            for player in random.sample(players, len(players)):
                player.seconds += player.take_turn() * (turn >= 0)
        if len({player.checksum for player in players}) != 1:
            sys.exit(f"bench-heap: {workload}: the allocators have computed different states")
        runs = [player.result() for player in players]
    return runs


def as_a_whole(allocator: Allocator, command: str) -> Run:
    """Returns the figures of a whole process, as time(1) gets them."""
    words = command.split() if command == DB_BENCH else [str(allocator.program.resolve()), *command.split()]
    with tempfile.TemporaryDirectory() as folder:
        done = subprocess.run(["/usr/bin/time", "-f", "%U %S %M", "env", *map("=".join, allocator.env.items()), *words],
                              cwd=folder, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
    if done.returncode != 0 or "raftguard:" in done.stderr:
        sys.exit(f"bench-heap: {command} has failed on {allocator.name}\n{done.stderr}")
    user, system, kib = map(float, done.stderr.split()[-3:])
    return Run(user + system, kib / 1024)


def seconds_of(allocator: Allocator, *words: object) -> float:
    """Returns the figure of a workload that times itself."""
    done = subprocess.run([allocator.program, *map(str, words)], env=allocator.env, stdout=subprocess.PIPE)
    if done.returncode != 0:
        sys.exit(f"bench-heap: {words[0]} has failed on {allocator.name}")
    return float(done.stdout.split()[0])


def row(label: str, cells: Iterable[str]) -> None:
    print(f"| {label} | {' | '.join(cells)} |", flush=True)


def heading(title: str, chosen: list[Allocator]) -> None:
    row(title, (each.name for each in chosen))
    row("---", ["---"] * len(chosen))


def times(rounds: Rounds) -> list[str]:
    ratios = [[runs[i].seconds / runs[0].seconds for runs in rounds] for i in range(1, len(rounds[0]))]
    return [f"{median(runs[0].seconds for runs in rounds):.2f} s",
            *(f"{median(some):.2f} ({min(some):.2f} to {max(some):.2f})" for some in ratios)]


def measure(chosen: list[Allocator], loads: dict[str, tuple[str, int]], patterns: dict[str, tuple[str, bool]],
            args: argparse.Namespace) -> None:
    """Prints a table of CPU time, row by row, and then one of memory."""
    found: dict[str, Rounds] = {}
    heading("CPU time, as a ratio to glibc's", chosen)
    for label, (workload, threads) in loads.items():
        found[label] = [in_turns(chosen, workload, threads, max(1, round(TURNS * args.scale)), number)
                        for number in range(args.rounds)]
        row(label, times(found[label]))
    for label, (command, is_timed) in patterns.items():
        found[label] = [[as_a_whole(each, command) for each in chosen] for _ in range(args.rounds)]
        if is_timed:
            row(label, times(found[label]))
    print()
    heading("peak memory, MiB", chosen)
    for label, rounds in found.items():
        row(label, (f"{median(run.peak_mib for run in runs):.1f}" for runs in zip(*rounds)))
    print()


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("build", type=Path)
    parser.add_argument("--rounds", type=int, default=5, help="(%(default)s)")
    parser.add_argument("--scale", type=float, default=1, help="of the number of operations (%(default)s)")
    parser.add_argument("--thorough", action="store_true", help="add RGUARD_HEAP=thorough; use --scale 0.3")
    parser.add_argument("--quick", action="store_true",
                        help="only SQLite and std::map in one thread, without ASan and compiled-in checks")
    parser.add_argument("--heap", type=Path, action="append", default=[], metavar="librguard-heap.so",
                        help="the guarded heap of another build, which gets a column of its own; may be repeated")
    args = parser.parse_args()
    if args.rounds < 1 or args.scale < 0.001:
        parser.error("--rounds is at least 1, and --scale at least 0.001")
    for heap in args.heap:
        if not heap.is_file():
            parser.error(f"--heap: {heap} is no file")
    return args


def main() -> None:
    args = arguments()
    plain = args.build / "bin/heap-workloads"
    ours = Allocator("guarded heap", plain, args.build / "librguard-heap.so")
    thorough = ours._replace(name="thorough", mode="thorough")
    heaps = [Allocator("glibc", plain), ours, *(Allocator(str(heap), plain, heap) for heap in args.heap)]
    peers, missing = preload.peers()
    chosen = [*heaps, *(Allocator(name, plain, library) for name, library in peers.items())]
    if not args.quick:
        chosen += [Allocator("ASan", args.build / "bin/heap-workloads-asan"),
                   Allocator("compiled-in checks", args.build / "bin/heap-workloads-checked")]
    measure(chosen + [thorough] * args.thorough, HEADLINES if args.quick else ENGINES, {}, args)
    for sentence in missing.values():
        print(sentence)
    if args.quick:
        return
    if args.thorough:
        for blocks in 1000, 100000:
            micros = seconds_of(thorough, "applies", blocks, 100) * 1e6
            print(f"an empty apply on a thorough heap of {blocks:,} blocks takes {micros:.2f} µs")
    else:
        measure(heaps, BUFFERS, PATTERNS, args)
    print(f"verifying a GiB of 100-byte blocks takes {seconds_of(ours, 'sweep', 1, args.scale):.2f} s")


if __name__ == "__main__":
    main()
