# SPDX-License-Identifier: Apache-2.0
"""Measures rguard-backup on examples/rocksdb: an archive that follows a loaded cluster, and a save and a restore."""
import contextlib
import os
import shutil
import statistics
import subprocess
import tempfile
import threading
import time
from argparse import Namespace
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import lines
import report
import systems
from beside_etcd import KEY_BYTES, PIPELINED, VALUE_BYTES, WRITES, Example
from cluster import Node
from loads import HOST, TIMEOUT, Failure, Load

FOLLOWED_BYTES, LARGE_VALUE_BYTES = 100_000_000, 4000
LOADS = {"64 clients": WRITES, "50 clients that pipeline 16": PIPELINED}
# A load lasts so many times --seconds.
SUSTAINED = 5
Table = list[list[str]]


def addresses(cluster: Example) -> list[str]:
    return [f"{HOST}:{port}" for port in cluster.peer_ports]


# ---- following


def lag_of_a_write(port: int, folder: Path) -> float:
    """Returns the seconds from the acknowledgement of a write until a file that a restore reads has it."""
    def files() -> Iterator[Path]:
        return (file for file in folder.glob("cluster-*/*") if file.name.startswith(("log-", "tail"))
                and ".part-" not in file.name)

    def has_it(file: Path) -> bool:
        with contextlib.suppress(FileNotFoundError), file.open("rb") as f:
            inode = os.fstat(f.fileno()).st_ino
            f.seek(max(read.get(inode, 0) - len(word), 0))
            found, read[inode] = word in f.read(), f.tell()
            return found
        return False

    word = os.urandom(16).hex().encode()
    read: dict[int, int] = {}
    for file in files():
        with contextlib.suppress(FileNotFoundError):
            status = file.stat()
            # A tail may be replaced by a file with the same inode.
            read[status.st_ino] = status.st_size if file.name.startswith("log-") else 0
    if lines.ask(port, b"SET probe " + word) != b"OK":
        raise Failure("a write has failed")
    start = time.monotonic()
    while not any(map(has_it, files())):
        if time.monotonic() - start > TIMEOUT:
            raise Failure("the archive lacks a write")
        time.sleep(0.02)
    return time.monotonic() - start


def lags_under(cluster: Example, load: Load, keys: int, seconds: float, folder: Path) -> list[float]:
    def probe() -> list[float]:
        found = []
        while not done.wait(0.33):
            found.append(lag_of_a_write(cluster.port, folder))
        return found

    done = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        lags = pool.submit(probe)
        try:
            cluster.measure(load, keys, seconds)
        finally:
            done.set()
    return lags.result()


def follow(args: Namespace, cluster: Example, keys: int, load: Load, folder: Path) -> list[float]:
    """Returns the share of the rate that is left, without and with the tool's processor time, and the lags."""
    seconds, tool = SUSTAINED * args.seconds, Node(0, folder.with_suffix(".log"))
    alone = cluster.measure(load, keys, seconds)["writes_per_s"]
    tool.spawn([args.tools / "rguard-backup", "archive", *addresses(cluster), folder, "--follow"],
               stdout=subprocess.DEVNULL)
    try:
        lag_of_a_write(cluster.port, folder)
        used, start = tool.cpu_seconds(), time.monotonic()
        share = cluster.measure(load, keys, seconds)["writes_per_s"] / alone
        of_machine = (tool.cpu_seconds() - used) / (time.monotonic() - start) / (os.cpu_count() or 1)
        return [share / (1 - of_machine), share, *lags_under(cluster, load, keys, seconds, folder)]
    finally:
        tool.kill()


def of_following(args: Namespace, scratch: Path) -> Table:
    keys = FOLLOWED_BYTES // (KEY_BYTES + VALUE_BYTES)
    table = [["load", "share of the rate, without the tool's processor time", "with it", "median lag, s",
              "longest lag, s"]]
    with Example(systems.Site([args.out] * 3), args.tools / "example-rocksdb") as cluster:
        cluster.start()
        cluster.fill(keys)
        for name, load in LOADS.items():
            report.say(f"following {name}")
            rounds = [follow(args, cluster, keys, load, scratch / "archive") for _ in range(args.rounds)]
            cluster.verify(keys)
            lags = [lag for figures in rounds for lag in figures[2:]]
            shares = [statistics.median(figures[i] for figures in rounds) for i in (0, 1)]
            table.append([name, *map(report.number, [*shares, statistics.median(lags), max(lags)])])
    return table


# ---- saving and restoring


def timed(*command: object) -> tuple[float, float]:
    """Returns the seconds until the command has ended and its files are synced, and its peak memory in MiB."""
    os.sync()
    start = time.monotonic()
    # A child's peak includes that of the process from which it is forked, so a small one starts it.
    done = subprocess.run(["time", "-f", "%M", *map(str, command)], capture_output=True, text=True)
    if done.returncode != 0:
        raise Failure(done.stderr.strip())
    os.sync()
    return time.monotonic() - start, int(done.stderr.split()[-1]) / 1024


def of_copies(args: Namespace, scratch: Path) -> Table:
    tool, backup, copy = args.tools / "rguard-backup", scratch / "backup", scratch / "copy"
    rounds: dict[str, list[tuple[float, float, float]]] = {}
    with Example(systems.Site([args.out]), args.tools / "example-rocksdb", 1) as cluster:
        report.say("filling one node")
        cluster.start()
        cluster.fill_with(args.size // (KEY_BYTES + LARGE_VALUE_BYTES), LARGE_VALUE_BYTES)
        timed(args.tools / "rguard-member", *addresses(cluster), "snapshot", "--timeout", 600)
        for _ in range(args.rounds):
            found = {}
            for name, source in ("save from a directory", cluster.dirs[0]), ("save from a node", *addresses(cluster)):
                backup.unlink(missing_ok=True)
                found[name] = timed(tool, "save", source, backup)
            found["restore"] = timed(tool, "restore", backup, copy, "--id", 1, "--peers", f"1={HOST}:1")
            shutil.rmtree(copy)
            plain, _ = timed("cp", "--reflink=never", backup, copy)
            copy.unlink()
            for name, (seconds, mib) in found.items():
                rounds.setdefault(name, []).append((seconds, seconds / plain, mib))
    return [[f"a backup of {backup.stat().st_size / 1e6:,.0f} MB", "s", "times cp and sync", "peak memory, MiB"],
            *([name, *(report.number(statistics.median(column)) for column in zip(*figures))]
              for name, figures in rounds.items())]


def main(args: Namespace) -> None:
    with tempfile.TemporaryDirectory(dir=args.out) as scratch, (args.out / "backup.txt").open("w") as out:
        for measure in of_following, of_copies:
            text = report.markdown(measure(args, Path(scratch)))
            print(text, flush=True)
            print(text, file=out, flush=True)
