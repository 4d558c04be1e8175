# SPDX-License-Identifier: Apache-2.0
"""A large state, under 1000 writes a second: all take a snapshot, a follower is emptied, and then restarted."""
import concurrent.futures
import contextlib
import json
import mmap
import os
import re
import shutil
import threading
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import loads
import report
import systems
from loads import Figures

ENGINES = ["arena", "lmdb"]
PAIR, VALUE = 1000, 976  # bytes in a snapshot, with key and lengths
RATE = 1000
PATIENCE = 300  # seconds
LEAST_US = 500  # shorter passes of the loop are not logged
LONG_MS = 5  # Longer passes of the loop are counted.

# A stall is the longest iteration of the event loop, in CPU time.
FIGURES = {"quiet_ms": "stall under the writes alone, ms",
           "taking_ms": "stall while all take snapshots, ms",
           "sending_ms": "stall of the leader until an empty follower has loaded, ms",
           "receiving_ms": "stall of that follower, ms",
           "log_ms": "stall of either while the entries after the snapshot are applied, ms",
           "catching_up_ms": "stall while catching up, the worst of these three, ms",
           "long_passes": f"iterations above {LONG_MS} ms while taking, sending and receiving",
           "level_s": "the empty follower has caught up, s",
           "level_p99_ms": "p99 of the writes in the worst second of that, ms",
           "elections": "elections meanwhile",
           "restart_s": "restart until it answers, s",
           "read_s": "reading the snapshot's file, s",
           "restart_to_read": "restart, as a multiple of that reading",
           "state_mib": "memory of a node, MiB",
           "taking_mib": "more at the peak while taking, MiB",
           "sending_mib": "more while sending, MiB",
           "receiving_mib": "more while receiving, MiB"}


def size(text: str) -> int:
    if not re.fullmatch(r"[1-9]\d*[MG]", text):
        raise ValueError(text)
    return int(text[:-1]) * (10**6 if text[-1] == "M" else 10**9)


class Large(systems.Kv):
    def stop(self, i: int) -> None:
        self.nodes[i].end(seconds=PATIENCE)

    def restart_with(self, options: list[str]) -> None:
        for i in range(3):
            self.stop(i)
        self.options = options
        self.start()
        self.wait_for("equal replicas", lambda: all(self.is_level(i) for i in range(3)), PATIENCE)
        time.sleep(2)  # a long replay may cost the first leader its place
        self.find_leader()

    def applied(self, i: int) -> int:
        return int(loads.info(self.ports[i])["applied_index"])

    def is_level(self, i: int) -> bool:
        """To within a tenth of a second's writes."""
        return int(loads.info(self.port)["last_index"]) - self.applied(i) <= RATE / 10

    def snapshot(self, i: int) -> Any:
        return max(self.dirs[i].glob("snapshot-*"), default=None)

    def memory(self) -> list[float]:
        """In MiB, without mapped files: those are the kernel's cache."""
        return [(node.kib("RssAnon") + node.kib("RssShmem")) / 1024 for node in self.nodes]

    def passes(self) -> list[list[float]]:
        return [[int(us) / 1000 for us in re.findall(r"loop took (\d+) us", node.log.read_text())]
                for node in self.nodes]

    def watch(self, what: str, look: Callable[[], object]) -> tuple[list[list[float]], list[float]]:
        """For each node, until then: the passes of its loop, and its most memory."""
        before, samples = self.passes(), []

        def sample_and_look() -> object:
            samples.append(self.memory())
            return look()
        self.wait_for(what, sample_and_look, PATIENCE)
        passes = [now[len(old):] or [LEAST_US / 1000] for old, now in zip(before, self.passes())]
        return passes, [max(node) for node in zip(*samples)]


@contextlib.contextmanager
def writing(cluster: Large, keys: int) -> Iterator[list[float]]:
    """Gives the p99 of each second."""
    over = threading.Event()
    p99s: list[float] = []

    def write() -> None:
        while not over.is_set() or not p99s:
            # Few keys are overwritten, so that the state keeps its size.
            p99s.append(loads.paced(cluster.port, min(keys // 100, 1000), RATE, 1)["p99_ms"])

    with concurrent.futures.ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield p99s
        finally:
            over.set()
            writer.result()


def read_seconds(path: Path) -> float:
    """From the device, as the node reads it."""
    start = time.monotonic()
    with open(os.open(path, os.O_RDONLY | os.O_DIRECT), "rb", 0) as file, mmap.mmap(-1, 1 << 20) as buffer:
        while file.readinto(buffer):
            pass
    return time.monotonic() - start


def take(c: Large, keys: int) -> tuple[list[float], float]:
    since, before = c.applied(0), c.memory()
    with writing(c, keys):
        passes, peak = c.watch("snapshots", lambda: all(
            (s := c.snapshot(i)) and int(s.name.split("-")[1]) > since for i in range(3)))
    return sum(passes, []), max(most - then for most, then in zip(peak, before))


def refill(c: Large, keys: int, leader: int, empty: int) -> tuple[list[float], Figures]:
    term = int(loads.info(c.port)["term"])
    with writing(c, keys) as p99s:
        quiet, before = c.watch("writes", lambda: len(p99s) >= 2)
        c.stop(empty)
        shutil.rmtree(c.dirs[empty])
        start = time.monotonic()
        c.spawn(empty)
        passes, peak = c.watch("the snapshot", lambda: c.applied(empty) > 1)
        rest, _ = c.watch("a level follower", lambda: c.is_level(empty))
        level = time.monotonic() - start
    return passes[leader] + passes[empty], {
        "quiet_ms": max(max(node) for node in quiet), "sending_ms": max(passes[leader]),
        "receiving_ms": max(passes[empty]),
        "log_ms": max(rest[leader] + rest[empty]), "level_s": level, "level_p99_ms": max(p99s[2:] or p99s),
        "elections": int(loads.info(c.port)["term"]) - term, "state_mib": before[leader],
        "sending_mib": peak[leader] - before[leader], "receiving_mib": max(0, peak[empty] - c.memory()[empty])}


def restart(c: Large, i: int) -> Figures:
    c.stop(i)
    read = read_seconds(c.snapshot(i))
    start = time.monotonic()
    c.spawn(i)
    c.wait_for("the restart", lambda: c.applied(i), PATIENCE)
    seconds = time.monotonic() - start
    return {"restart_s": seconds, "read_s": read, "restart_to_read": seconds / read}


def run(args: Namespace, engine: str, program: Path, more: list[str]) -> Figures:
    keys, options = args.size // PAIR, ["--engine", engine, "--image-every", "0", *more]
    patient = ["--election", "3000", "--watch", "off"]  # the filling swamps the disk, and is not measured
    with Large(systems.Site(3 * [args.out]), program, [*options, *patient]) as c:
        c.start()
        loads.fill(c.port, keys, VALUE)
        c.restart_with([*options, "--snapshot-threshold", str(RATE)])
        taking, memory = take(c, keys)
        c.restart_with(options)
        leader = c.ports.index(c.port)
        moving, figures = refill(c, keys, leader, (leader + 1) % 3)
        figures.update(restart(c, (leader + 1) % 3), taking_ms=max(taking), taking_mib=memory,
                       catching_up_ms=max(figures[key] for key in ("sending_ms", "receiving_ms", "log_ms")),
                       long_passes=sum(ms > LONG_MS for ms in taking + moving))
        c.verify(keys)
    return figures


def cell(value: float) -> str:
    return str(value) if isinstance(value, int) else report.number(value)


def main(args: Namespace, machine: dict[str, Any]) -> None:
    os.environ["RGUARD_KV_STRETCH"] = str(LEAST_US)
    engines = {}
    for engine in args.engines:
        report.say(f"{args.size:,} bytes in {engine}")
        engines[engine] = run(args, engine, args.kv, args.kv_options)
        if args.other:
            engines[f"{engine}-other"] = run(args, engine, args.other, [])
    table = report.markdown([[f"{args.size // 10**6} MB, no images", *engines],
                             *([label, *(cell(each[key]) for each in engines.values())]
                               for key, label in FIGURES.items())])
    (args.out / f"large-{args.size}.json").write_text(json.dumps({"machine": machine, "engines": engines}, indent=1))
    (args.out / f"large-{args.size}.txt").write_text(table)
    print(table, end="")
