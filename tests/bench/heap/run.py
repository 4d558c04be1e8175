# SPDX-License-Identifier: Apache-2.0
"""make bench-heap: the time and the memory of workloads on several allocators, as ratios to glibc's.

Each round runs every allocator once, and a figure is the median of the rounds' ratios.
Exit codes: 0 measured, 1 could not."""
import argparse
import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

DB_BENCH = "db_bench --benchmarks=fillrandom,readrandom --value_size=200000 --num=3000 --compression_type=none --db=db"
# Each load has its command, and says whether it runs long enough for its CPU time to be compared.
PATTERNS = {"a buffer of 128 KiB for each request": ("buffer 100000 131072", True),
            "`aligned_alloc(4096, 4096)` for each request": ("aligned 2000000 4096", True),
            "RocksDB with values of 200 KB": (DB_BENCH, True),
            "500 idle threads": ("threads 500 65536", False),
            "5,000 barely used buffers of 64 KiB": ("barely 5000 65536", False),
            "a buffer of 3 MiB for each request, under `mlockall()`": ("locked 2000 3145728", False)}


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
            Allocator("compiled-in checks", build / "bin/heap-workloads-checked", {}),
            *[Allocator("thorough", plain, heap | {"RGUARD_HEAP": "thorough"})] * thorough]


def run(allocator: Allocator, *words: str) -> Run:
    with subprocess.Popen([allocator.program, *words], env=allocator.env, stdout=subprocess.PIPE, text=True) as child:
        assert child.stdout is not None
        said = child.stdout.read().split()
        _, child.returncode, usage = os.wait4(child.pid, 0)
    if child.returncode != 0:
        sys.exit(f"bench-heap: {words[0]} has failed on {allocator.name}")
    return Run(float(said[0]), usage.ru_maxrss / 1024, said[1])


def row(label: str, rounds: list[list[Run]]) -> str:
    """Returns a row of the table. Each round has a run for each allocator."""
    if len({each.checksum for runs in rounds for each in runs}) != 1:
        sys.exit(f"bench-heap: {label}: the allocators have computed different states")
    columns = range(1, len(rounds[0]))
    times = [statistics.median(runs[i].seconds / runs[0].seconds for runs in rounds) for i in columns]
    peaks = [statistics.median(runs[i].peak_mib / runs[0].peak_mib for runs in rounds) for i in columns]
    cells = [f"{statistics.median(runs[0].seconds for runs in rounds):.2f} s, {rounds[0][0].peak_mib:.0f} MiB",
             *(f"{time:.2f}, {peak:.2f}" for time, peak in zip(times, peaks))]
    return f"| {label} | {' | '.join(cells)} |"


def usage_of(allocator: Allocator, command: str) -> tuple[float, float]:
    """Returns the CPU seconds and the peak MiB of a whole process, as time(1) gets them."""
    words = command.split() if command == DB_BENCH else [str(allocator.program.resolve()), *command.split()]
    with tempfile.TemporaryDirectory() as folder:
        done = subprocess.run(["/usr/bin/time", "-f", "%U %S %M", "env", *map("=".join, allocator.env.items()), *words],
                              cwd=folder, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
    if done.returncode != 0 or "raftguard:" in done.stderr:
        sys.exit(f"bench-heap: {command} has failed on {allocator.name}\n{done.stderr}")
    user, system, kib = map(float, done.stderr.split()[-3:])
    return user + system, kib / 1024


def patterns(glibc: Allocator, ours: Allocator, rounds: int) -> None:
    """Prints the table of loads that are hard on a guarded heap."""
    print("\n| load | CPU time, as a ratio to glibc's | MiB on glibc | MiB on the guarded heap |\n|---|---|---|---|")
    for label, (command, is_timed) in PATTERNS.items():
        pairs = [(usage_of(glibc, command), usage_of(ours, command)) for _ in range(rounds)]
        time = statistics.median(b[0] / a[0] for a, b in pairs) if is_timed else 0
        theirs, mib = (statistics.median(pair[i][1] for pair in pairs) for i in (0, 1))
        print(f"| {label} | {f'{time:.1f}' if time else ''} | {theirs:.0f} | {mib:.0f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("build", type=Path)
    parser.add_argument("--rounds", type=int, default=5, help="(%(default)s)")
    parser.add_argument("--scale", type=float, default=1, help="of the number of operations (%(default)s)")
    parser.add_argument("--thorough", action="store_true", help="add RGUARD_HEAP=thorough; use --scale 0.3")
    args = parser.parse_args()
    if args.rounds < 1 or args.scale < 0.001:
        parser.error("--rounds is at least 1, and --scale at least 0.001")
    chosen = allocators(args.build, args.thorough)
    print(f"| time, memory | {' | '.join(each.name for each in chosen)} |\n|---|{'---|' * len(chosen)}")
    for label, workload in ("std::map", "map"), ("SQLite", "sqlite"):
        for threads in 1, 4:
            rounds = [[run(each, workload, str(threads), str(args.scale)) for each in chosen]
                      for _ in range(args.rounds)]
            print(row(f"{label}, {threads} thread{'s' * (threads > 1)}", rounds), flush=True)
    if args.thorough:
        for blocks in 1000, 100000:
            micros = run(chosen[-1], "applies", str(blocks), "100").seconds * 1e6
            print(f"an empty apply on a thorough heap of {blocks:,} blocks takes {micros:.2f} µs")
    else:
        patterns(chosen[0], chosen[1], args.rounds)
    print(f"verifying a GiB of 100-byte blocks takes {run(chosen[1], 'sweep', '1', str(args.scale)).seconds:.2f} s")


if __name__ == "__main__":
    main()
