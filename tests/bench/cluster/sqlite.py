# SPDX-License-Identifier: Apache-2.0
"""What the guarded heap costs a whole cluster of examples/sqlite, beside the same program on other allocators.

The clusters stay up, and take short turns of equally many writes, so that the machine's drift hits all alike. A round
has several turns of each. A figure is that of all rounds together, because a median would leave out the snapshots."""
import argparse
import contextlib
import json
import random
import statistics
import subprocess
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import loads
import pauses
import preload
import report
import systems
from resp import Client

KEYS = 10_000
TURN_SECONDS = 0.25
LEAST_WRITES = 4000  # The kernel counts CPU time in ticks of 10 ms, so a turn has at least so many writes.
REPEATS = 5  # A turn in which the leader changes is repeated so many times at most.
ROW_BYTES = 258  # A row of a filled store takes so much of the database, on average.
# Each suffix of the program's name has this label.
PROGRAMS = {"": "raftguard, guarded heap", "-glibc": "raftguard, glibc", "-libraft": "stock libraft, glibc"}
LOADS = {name: loads.LOADS[name] for name in ("pipelined", "set50")}
# These loads keep a filled store at its size.
FILLED_LOADS = {"pipelined": loads.Load(f"50 clients, 16 in a pipeline, {pauses.SMALL} B", 50, 16, pauses.SMALL),
                "set50": loads.Load(f"50 clients, {pauses.SMALL} B", 50, 1, pauses.SMALL)}
# Of runs with equally many writes, these means are the figures of all together.
MEANS: dict[str, Callable[[Iterable[float]], float]] = {"writes_per_s": statistics.harmonic_mean,
                                                        "cpu_us_per_write": statistics.fmean}
# This has the figures of each round, by the label of the cluster.
Runs = dict[str, list[loads.Figures]]


def info(port: int) -> dict[str, str]:
    """Unlike loads.info(), this needs no QUIT."""
    with contextlib.closing(Client(loads.connect(port))) as client:
        if not (text := client("INFO")):
            raise ConnectionResetError("the node has closed the connection")
        return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)


def fills(keys: int) -> list[str]:
    script = ("WITH RECURSIVE n(i) AS (SELECT {} UNION ALL SELECT i + 1 FROM n WHERE i + 1 < {}) "
              f"REPLACE INTO kv SELECT printf('key:%012d', i), printf('%.{pauses.SMALL}c', 'v') FROM n")
    return [f'EXECUTE "{script.format(first, min(first + pauses.KEYS_A_FILL, keys))}"'
            for first in range(0, keys, pauses.KEYS_A_FILL)]


class Sqlite(systems.Kv):
    keys = KEYS
    library: Path | None = None  # This allocator is preloaded.

    def spawn(self, i: int) -> None:
        env = {"LD_PRELOAD": str(self.library.resolve())} if self.library else {}
        self.nodes[i].spawn(self.command(i), env, stdout=subprocess.DEVNULL)

    def start(self) -> None:
        super().start()
        if self.library and not all(preload.is_in_use(self.library, node.process.pid) for node in self.nodes):
            raise loads.Failure(f"{self.library} has not replaced malloc()")

    def fill_store(self, size: int) -> None:
        """Each request may be repeated, as it is when the leader changes."""
        self.keys = size // ROW_BYTES
        for request in fills(self.keys):
            self.wait_for(request, lambda: pauses.ask(self.leader(), request)[:1] != b"-")
        self.level()
        self.find_leader()

    def infos(self) -> list[dict[str, str]]:
        return [info(port) for port in self.ports]

    def applied(self) -> int:
        return int(self.infos()[self.ports.index(self.port)]["applied_index"])

    def count(self, load: loads.Load, n: int) -> dict[str, float]:
        """The leader of a filled store hands over before its snapshot, and redis-benchmark does not follow it.
        Such a turn is repeated, so only the snapshots of followers count."""
        for _ in range(REPEATS):
            try:
                return self.count_once(load, n)
            except loads.Failure as failure:
                if "MOVED" not in str(failure) and "CLUSTERDOWN" not in str(failure):
                    raise
                self.level()
                self.find_leader()
        return self.count_once(load, n)

    def count_once(self, load: loads.Load, n: int) -> dict[str, float]:
        """A figure counts only if every replica has applied all that was written."""
        def write() -> loads.Figures:
            figures = loads.redis_benchmark(self.port, load, self.keys, n)
            self.level()
            return figures
        index, figures = self.applied(), self.with_costs(n, write)
        if self.applied() - index < n:
            raise loads.Failure("fewer writes were applied than counted")
        return {figure: figures[figure] for figure in MEANS}


def together(runs: list[loads.Figures]) -> loads.Figures:
    return {figure: mean(run[figure] for run in runs) for figure, mean in MEANS.items()}


def in_turns(clusters: dict[str, Sqlite], load: loads.Load, rounds: int, seconds: float) -> Runs:
    # This warms each cluster up, and tells how many writes fill a turn.
    rates = {label: cluster.count(load, LEAST_WRITES)["writes_per_s"] for label, cluster in clusters.items()}
    n = max(LEAST_WRITES, int(rates[PROGRAMS[""]] * TURN_SECONDS))
    n_turns = max(1, round(rates[PROGRAMS[""]] * seconds / n))
    runs: Runs = {label: [] for label in clusters}
    for _ in range(rounds):
        turns: Runs = {label: [] for label in clusters}
        for _ in range(n_turns):
            for label in random.sample([*clusters], len(clusters)):
                turns[label].append(clusters[label].count(load, n))
        for label in clusters:
            runs[label].append(together(turns[label]))
    return runs


def table(runs: dict[str, Runs]) -> str:
    lines = [["load", "program", "writes/s", "ratio to glibc", "CPU, us", "ratio to glibc"]]
    for load, by_label in runs.items():
        glibc = by_label[PROGRAMS["-glibc"]]
        for label, rounds in by_label.items():
            lines.append([load, label])
            for figure, total in together(rounds).items():
                ratios = [this[figure] / anchor[figure] for this, anchor in zip(rounds, glibc)]
                lines[-1] += [report.number(total), "" if rounds is glibc else
                              f"{total / together(glibc)[figure]:.2f} ({min(ratios):.2f} to {max(ratios):.2f})"]
    return (f"{report.markdown(lines)}\nFigures are of all rounds together, with the lowest and the highest round in "
            "brackets. CPU: of three nodes, a write.\n")


def main(args: argparse.Namespace, machine: dict[str, Any]) -> None:
    peers, missing = preload.peers()
    libraries = {f"raftguard, {name}": library for name, library in [*peers.items(), *zip(args.heap, args.heap)]}
    programs = {label: f"{args.sqlite}{suffix}" for suffix, label in PROGRAMS.items()
                if not args.size or suffix != "-libraft"}
    programs |= dict.fromkeys(libraries, programs[PROGRAMS["-glibc"]])
    if args.other:
        programs[f"{PROGRAMS['']} (other)"] = str(args.other.with_name(args.sqlite.name))
    with contextlib.ExitStack() as held:
        clusters = {}
        for label, path in programs.items():
            cluster = clusters[label] = held.enter_context(Sqlite(systems.Site(3 * [args.out]), path, []))
            cluster.library = libraries.get(label)
            cluster.start()
            if args.size:
                cluster.fill_store(args.size)
            else:
                cluster.fill(KEYS)
        runs = {load.name: in_turns(clusters, load, args.rounds, args.seconds)
                for name, load in (FILLED_LOADS if args.size else LOADS).items() if name in (args.load or LOADS)}
    text = table(runs) + "".join(f"{sentence}\n" for sentence in missing.values())
    text += f"The store has {args.size / 1e6:.0f} MB in {args.size // ROW_BYTES:,} keys.\n" if args.size else ""
    found = {"machine": machine, "size": args.size, "loads": runs, "missing": [*missing]}
    (args.out / "sqlite.json").write_text(json.dumps(found, indent=1))
    (args.out / "sqlite.txt").write_text(text)
    print(text, end="")
