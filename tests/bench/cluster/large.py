# SPDX-License-Identifier: Apache-2.0
"""A large state, under 1000 writes a second: all take a snapshot, a follower is emptied, and then restarted."""
import concurrent.futures
import contextlib
import json
import mmap
import os
import re
import shutil
import tempfile
import threading
import time

import loads
import systems

ENGINES = ["arena", "lmdb"]
PAIR, VALUE = 1000, 976  # bytes in a snapshot, with key and lengths
RATE = 1000
PATIENCE = 300  # seconds
LEAST_US = 500  # shorter passes of the loop are not logged
GOAL_MS = 5

FIGURES = {"quiet_ms": "longest pass of a loop, CPU ms: writes alone",
           "taking_ms": "  all take snapshots",
           "sending_ms": "  the leader, until an empty follower has loaded",
           "receiving_ms": "  that follower",
           "log_ms": "  either, until it is level by the log",
           "long_passes": f"passes above {GOAL_MS} ms: taking, sending, receiving",
           "level_s": "empty follower is level, s",
           "level_p99_ms": "  p99 of the writes in the worst second, ms",
           "elections": "  elections",
           "restart_s": "restart until it answers, s",
           "read_s": "  reading the snapshot's file, s",
           "state_mib": "memory of a node, MiB",
           "taking_mib": "  more at the peak: taking",
           "sending_mib": "  sending",
           "receiving_mib": "  receiving"}


def size(text):
    if not re.fullmatch(r"[1-9]\d*[MG]", text):
        raise ValueError(text)
    return int(text[:-1]) * (10**6 if text[-1] == "M" else 10**9)


class Large(systems.Kv):
    def stop(self, i):
        self.nodes[i].end(seconds=PATIENCE)

    def restart_with(self, options):
        for i in range(3):
            self.stop(i)
        self.options = options
        self.start()
        self.wait_for("equal replicas", lambda: all(self.is_level(i) for i in range(3)), PATIENCE)
        time.sleep(2)  # a long replay may cost the first leader its place
        self.port = self.wait_for("a leader", self.leader)

    def applied(self, i):
        return int(loads.info(self.ports[i])["applied_index"])

    def is_level(self, i):
        """To within a tenth of a second's writes."""
        return int(loads.info(self.port)["last_index"]) - self.applied(i) <= RATE / 10

    def snapshot(self, i):
        return max((self.folder / str(i)).glob("snapshot-*"), default=None)

    def memory(self):
        """In MiB, without mapped files: those are the kernel's cache."""
        return [(node.kib("RssAnon") + node.kib("RssShmem")) / 1024 for node in self.nodes]

    def passes(self):
        return [[int(us) / 1000 for us in re.findall(r"loop took (\d+) us", (self.folder / f"{i}.log").read_text())]
                for i in range(3)]

    def watch(self, what, look):
        """For each node, until then: the passes of its loop, and its most memory."""
        before, samples = self.passes(), []
        self.wait_for(what, lambda: samples.append(self.memory()) or look(), PATIENCE)
        passes = [now[len(old):] or [LEAST_US / 1000] for old, now in zip(before, self.passes())]
        return passes, [max(node) for node in zip(*samples)]


@contextlib.contextmanager
def writing(cluster, keys):
    """Gives the p99 of each second."""
    over, p99s = threading.Event(), []

    def write():
        while not over.is_set() or not p99s:
            p99s.append(loads.paced(cluster.port, min(keys // 100, 1000), RATE, 1)[1])  # the state keeps its size

    with concurrent.futures.ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield p99s
        finally:
            over.set()
            writer.result()


def read_seconds(path):
    """From the device, as the node reads it."""
    start = time.monotonic()
    with open(os.open(path, os.O_RDONLY | os.O_DIRECT), "rb", 0) as file, mmap.mmap(-1, 1 << 20) as buffer:
        while file.readinto(buffer):
            pass
    return time.monotonic() - start


def take(c, keys):
    since, before = c.applied(0), c.memory()
    with writing(c, keys):
        passes, peak = c.watch("snapshots", lambda: all(
            (s := c.snapshot(i)) and int(s.name.split("-")[1]) > since for i in range(3)))
    return sum(passes, []), max(most - then for most, then in zip(peak, before))


def refill(c, keys, leader, empty):
    term = int(loads.info(c.port)["term"])
    with writing(c, keys) as p99s:
        quiet, before = c.watch("writes", lambda: len(p99s) >= 2)
        c.stop(empty)
        shutil.rmtree(c.folder / str(empty))
        start = time.monotonic()
        c.spawn(empty)
        passes, peak = c.watch("the snapshot", lambda: c.applied(empty) > 1)
        rest, _ = c.watch("a level follower", lambda: c.is_level(empty))
        level = time.monotonic() - start
    return passes[leader] + passes[empty], {
        "quiet_ms": max(map(max, quiet)), "sending_ms": max(passes[leader]), "receiving_ms": max(passes[empty]),
        "log_ms": max(rest[leader] + rest[empty]), "level_s": level, "level_p99_ms": max(p99s[2:] or p99s),
        "elections": int(loads.info(c.port)["term"]) - term, "state_mib": before[leader],
        "sending_mib": peak[leader] - before[leader], "receiving_mib": max(0, peak[empty] - c.memory()[empty])}


def restart(c, i):
    c.stop(i)
    read = read_seconds(c.snapshot(i))
    start = time.monotonic()
    c.spawn(i)
    c.wait_for("the restart", lambda: c.applied(i), PATIENCE)
    return {"restart_s": time.monotonic() - start, "read_s": read}


def run(args, engine, folder):
    keys, options = args.size // PAIR, ["--engine", engine, "--image-every", "0", *args.kv_options]
    patient = ["--election", "3000", "--watch", "off"]  # the filling swamps the disk, and is not measured
    with Large(folder, args.kv, [*options, *patient]) as c:
        c.start()
        loads.fill(c.port, keys, VALUE)
        c.restart_with([*options, "--snapshot-threshold", str(RATE)])
        taking, memory = take(c, keys)
        c.restart_with(options)
        leader = c.ports.index(c.port)
        moving, figures = refill(c, keys, leader, (leader + 1) % 3)
        figures.update(restart(c, (leader + 1) % 3), taking_ms=max(taking), taking_mib=memory,
                       long_passes=sum(ms > GOAL_MS for ms in taking + moving))
        c.verify(keys)
    return figures


def main(args, machine, say):
    os.environ["RGUARD_KV_STRETCH"] = str(LEAST_US)
    engines = {}
    for engine in args.engines:
        say(f"{args.size:,} bytes in {engine}")
        with tempfile.TemporaryDirectory(dir=args.out) as folder:
            engines[engine] = run(args, engine, folder)
    table = f"{args.size // 10**6} MB, no images".ljust(52) + "".join(f"{name:>10}" for name in engines) + "\n"
    for key, label in FIGURES.items():
        table += f"{label:52}" + "".join(f"{round(each[key], 2):10}" for each in engines.values()) + "\n"
    (args.out / f"large-{args.size}.json").write_text(json.dumps({"machine": machine, "engines": engines}, indent=1))
    (args.out / f"large-{args.size}.txt").write_text(table)
    print(table, end="")
