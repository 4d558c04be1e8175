# SPDX-License-Identifier: Apache-2.0
"""make bench-heap: the time and the memory of four workloads on several allocators, as ratios to glibc's.

Each round runs every allocator once, and a figure is the median of the rounds' ratios. A missed goal is printed.
Exit codes: 0 measured, 1 could not."""
import argparse
import os
import statistics
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

TIME_GOAL, MEMORY_GOAL = 1.15, 1.3


class Allocator(NamedTuple):
    name: str
    program: Path
    env: dict[str, str]


class Run(NamedTuple):
    seconds: float
    peak_mib: float
    checksum: str


def allocators(build: Path, thorough: bool) -> list[Allocator]:
    plain, heap = build / "bin/heap-workloads", {"LD_PRELOAD": str(build.resolve() / "librguard-heap.so")}
    scudo = sorted(Path("/usr/lib").glob(f"llvm-*/lib/clang/*/lib/linux/*scudo_standalone-{os.uname().machine}.so"))
    if not scudo:
        sys.exit("bench-heap: Scudo is missing: apt-get install libclang-rt-dev")
    return [Allocator("glibc", plain, {}),
            Allocator("guarded heap", plain, heap),
            Allocator("Scudo", plain, {"LD_PRELOAD": str(scudo[-1])}),
            Allocator("ASan", build / "bin/heap-workloads-asan", {}),
            *[Allocator("thorough", plain, heap | {"RGUARD_HEAP": "thorough"})] * thorough]


def run(allocator: Allocator, *words: str) -> Run:
    with subprocess.Popen([allocator.program, *words], env=allocator.env, stdout=subprocess.PIPE, text=True) as child:
        assert child.stdout is not None
        said = child.stdout.read().split()
        _, child.returncode, usage = os.wait4(child.pid, 0)
    if child.returncode != 0:
        sys.exit(f"bench-heap: {words[0]} has failed on {allocator.name}")
    return Run(float(said[0]), usage.ru_maxrss / 1024, said[1])


def row(label: str, rounds: list[list[Run]]) -> tuple[str, list[str]]:
    """Returns a row of the table and the goals that it misses. Each round has a run for each allocator."""
    if len({each.checksum for runs in rounds for each in runs}) != 1:
        sys.exit(f"bench-heap: {label}: the allocators have computed different states")
    columns = range(1, len(rounds[0]))
    times = [statistics.median(runs[i].seconds / runs[0].seconds for runs in rounds) for i in columns]
    peaks = [statistics.median(runs[i].peak_mib / runs[0].peak_mib for runs in rounds) for i in columns]
    cells = [f"{statistics.median(runs[0].seconds for runs in rounds):.2f} s, {rounds[0][0].peak_mib:.0f} MiB",
             *(f"{time:.2f}, {peak:.2f}" for time, peak in zip(times, peaks))]
    goals = {f"time at most {TIME_GOAL}": times[0] <= TIME_GOAL, "faster than Scudo": times[0] < times[1],
             f"memory at most {MEMORY_GOAL}": peaks[0] <= MEMORY_GOAL}
    return f"| {label} | {' | '.join(cells)} |", [f"{label}: {goal}" for goal, met in goals.items() if not met]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("build", type=Path)
    parser.add_argument("--rounds", type=int, default=5, help="(%(default)s)")
    parser.add_argument("--scale", type=float, default=1, help="of the number of operations (%(default)s)")
    parser.add_argument("--thorough", action="store_true", help="add RGUARD_HEAP=thorough; use --scale 0.02")
    args = parser.parse_args()
    if args.rounds < 1 or args.scale < 0.001:
        parser.error("--rounds is at least 1, and --scale at least 0.001")
    chosen, missed = allocators(args.build, args.thorough), []
    print(f"| time, memory | {' | '.join(each.name for each in chosen)} |\n|---|{'---|' * len(chosen)}")
    for label, workload in ("std::map", "map"), ("SQLite", "sqlite"):
        for threads in 1, 4:
            line, misses = row(f"{label}, {threads} thread{'s' * (threads > 1)}",
                               [[run(each, workload, str(threads), str(args.scale)) for each in chosen]
                                for _ in range(args.rounds)])
            print(line, flush=True)
            missed += misses
    print(f"verifying a GiB of 100-byte blocks takes {run(chosen[1], 'sweep', '1', str(args.scale)).seconds:.2f} s")
    print(*(f"goal missed: {goal}" for goal in missed) if missed else ["all goals met"], sep="\n")


if __name__ == "__main__":
    main()
