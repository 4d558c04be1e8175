# SPDX-License-Identifier: Apache-2.0
"""Replicated, synced writes a second: three nodes and their client on this machine.

Each round starts every system anew, fills it, and gives it every load; a row is the median of the rounds.
A missed goal is printed. Exit codes: 0 measured, 1 could not, 64 bad usage."""
import argparse
import collections
import json
import os
import shlex
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[2] / "lib"))
import large  # noqa: E402
import loads  # noqa: E402
import report  # noqa: E402
import sqlite  # noqa: E402
import systems  # noqa: E402

SMALL = 10_000
PACED = "half the pipelined rate, offered"
P99_GOAL = 10  # ms

# options: of rguard-kv, None for etcd. longer: so many times, for several snapshots in each run.
System = collections.namedtuple("System", "label keys options longer tls", defaults=[False])
SYSTEMS = {"guarded": System("raftguard, 10,000 keys", SMALL, [], 1),
           "off": System("the same, guards off", SMALL, ["--guards", "off"], 1),
           "tls": System("raftguard with TLS, 10,000 keys", SMALL, [], 1, tls=True),
           "1m": System("raftguard, 1,000,000 keys", 1_000_000, [], 2),
           "10m": System("raftguard, 10,000,000 keys", 10_000_000, [], 5),
           "bare": System("libraft and raft_uv, 10,000 keys", SMALL, ["--raft", "bare"], 1),
           "etcd": System("etcd, 10,000 keys", SMALL, None, 1)}


def say(text):
    print(f"bench-cluster: {text}", file=sys.stderr)


class Parser(argparse.ArgumentParser):
    def error(self, message):
        say(message)
        sys.exit(64)


def arguments():
    parser = Parser(prog="python3 tests/bench/cluster", description=__doc__)
    parser.add_argument("--kv", default="build/bin/rguard-kv", help="the server (%(default)s)")
    parser.add_argument("--kv-options", type=shlex.split, default="", metavar="TEXT",
                        help="more options for it, such as '--image-every 0'")
    parser.add_argument("--out", type=Path, default="build/bench-cluster",
                        help="for cluster.{json,txt,svg}; its disk is the one measured (%(default)s)")
    parser.add_argument("--only", nargs="+", choices=SYSTEMS, default=list(SYSTEMS))
    parser.add_argument("--rounds", type=int, default=3, help="(%(default)s)")
    parser.add_argument("--seconds", type=float, default=3, help="of a load at 10,000 keys (%(default)s)")
    parser.add_argument("--size", type=large.size, metavar="100M|1G",
                        help="measure snapshots of such a state instead, into large-BYTES.{json,txt}")
    parser.add_argument("--engines", nargs="+", choices=large.ENGINES, default=large.ENGINES, help="for --size")
    parser.add_argument("--sqlite", type=Path, metavar="build/bin/example-sqlite",
                        help="measure this program beside its two baselines instead, into sqlite.{json,txt}")
    args = parser.parse_args()
    if args.rounds < 1 or not 0 < args.seconds <= 30:
        parser.error("--rounds is at least 1, --seconds above 0 and at most 30")
    has_etcd = shutil.which("etcd") and shutil.which("etcdctl")
    if not args.size and not args.sqlite and "etcd" in args.only and not has_etcd:
        say("etcd is left out: apt-get install etcd-server etcd-client")
        args.only = [name for name in args.only if name != "etcd"] or sys.exit(1)
    return args


def measure(cluster, n, client, *args):
    before = cluster.cpu_seconds()
    rate, p99 = client(*args)
    return {"writes_per_s": rate, "p99_ms": p99, "peak_mib": cluster.peak_mib(),
            "cpu_us_per_write": 1e6 * (cluster.cpu_seconds() - before) / n}


def run(system, args, folder):
    """The name of each load, and its figures."""
    keys, seconds = system.keys, args.seconds * system.longer
    with (systems.Etcd(folder) if system.options is None
          else systems.Kv(folder, args.kv, system.options + args.kv_options)) as cluster:
        if system.tls:
            cluster.use_key()
        cluster.start()
        cluster.fill(keys)
        for load in loads.LOADS if keys == SMALL else [loads.PIPELINED]:
            trial = load.goal // 5  # warms up, and tells how many writes fill the time
            n = max(trial, int(cluster.write(load, keys, trial)[0] * seconds))
            figures = measure(cluster, n, cluster.write, load, keys, n)
            yield load.name, figures
            if load is loads.PIPELINED and system.options == []:
                rate = figures["writes_per_s"] / 2
                yield PACED, measure(cluster, rate * seconds, loads.paced, cluster.port, keys, rate, seconds)
        cluster.verify(keys)


def conclude(load, name, runs):
    system = SYSTEMS[name]
    row = {"load": load, "system": name, "label": system.label, "keys": system.keys, "goal": None, "ok": None,
           **{figure: statistics.median(run[figure] for run in runs) for figure in runs[0]}, "runs": runs}
    if load == PACED:
        row.update(goal=f"p99_ms<{P99_GOAL}", ok=row["p99_ms"] < P99_GOAL)
    elif system.options == []:
        goal = next(known.goal for known in loads.LOADS if known.name == load)
        row.update(goal=f"writes_per_s>={goal}", ok=row["writes_per_s"] >= goal)
    return row


def main():
    args = arguments()
    machine = {"processors": os.cpu_count(), "kernel": os.uname().release, "load_before": os.getloadavg()[0]}
    runs = {load: {} for load in [*(load.name for load in loads.LOADS), PACED]}
    args.out.mkdir(parents=True, exist_ok=True)
    if args.size:
        return large.main(args, machine, say)
    if args.sqlite:
        return sqlite.main(args.sqlite, args.out, args.rounds, args.seconds, machine)
    for turn in range(args.rounds):
        for name in args.only:
            say(f"round {turn + 1} of {args.rounds}: {SYSTEMS[name].label}")
            with tempfile.TemporaryDirectory(dir=args.out) as folder:
                for load, figures in run(SYSTEMS[name], args, folder):
                    runs[load].setdefault(name, []).append(figures)
    rows = [conclude(load, name, runs[load][name]) for load in runs for name in runs[load]]
    (args.out / "cluster.json").write_text(json.dumps({"machine": machine, "rows": rows}, indent=1))
    (args.out / "cluster.svg").write_text(report.picture([row for row in rows if row["load"] != PACED]))
    (args.out / "cluster.txt").write_text(report.table(rows))
    print(report.table(rows), end="")


signal.signal(signal.SIGTERM, signal.default_int_handler)  # no node outlives us
try:
    main()
except KeyboardInterrupt:
    sys.exit(130)
except (loads.Failure, OSError, subprocess.TimeoutExpired) as why:
    say(why)
    sys.exit(1)
