# SPDX-License-Identifier: Apache-2.0
"""What the guard costs a whole cluster of examples/sqlite, beside the same program on glibc's heap.

The clusters stay up, and take turns in an order that rotates. A ratio is that of two medians, and its spread is that
of the ratios within each round. In a filled store all rounds are summed instead, because a median would leave out the
rounds that have a snapshot."""
import contextlib
import json
import statistics
from collections.abc import Callable
from pathlib import Path
from typing import Any

import loads
import pauses
import report
import systems
from resp import Client

KEYS = 10_000
REPEATS = 5  # A round in which the leader changes is repeated so many times at most.
ROW_BYTES = 258  # A row of a filled store takes so much of the database, on average.
# Each suffix of the program's name has this label.
PROGRAMS = {"": "raftguard, guarded heap", "-glibc": "raftguard, glibc", "-libraft": "stock libraft, glibc"}
# With these flags the example has only the options of rguard_main().
AS_IT_SHIPS = ["--defaults", "library", "--watch", "on"]
LOADS = [loads.PIPELINED, loads.LOADS["set50"]]
# These loads keep a filled store at its size.
FILLED_LOADS = [loads.Load(f"50 clients, 16 in a pipeline, {pauses.SMALL} B", 50, 16, pauses.SMALL),
                loads.Load(f"50 clients, {pauses.SMALL} B", 50, 1, pauses.SMALL)]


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
        Such a round is repeated, so only the snapshots of followers count."""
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
        return {figure: figures[figure] for figure in ("writes_per_s", "cpu_us_per_write")}


def table(load: str, runs: dict[str, list[dict[str, float]]]) -> str:
    """The ratios are those of the guarded cluster to the one of each line."""
    lines = [f"{load:36} writes/s  CPU us  guarded to this (lowest to highest)"]
    for label, rounds in runs.items():
        ratios = [ours["writes_per_s"] / theirs["writes_per_s"] for ours, theirs in zip(runs[PROGRAMS[""]], rounds)]
        rate, cpu = (statistics.median(run[figure] for run in rounds) for figure in rounds[0])
        lines.append(f"  {label:34}{rate:9,.0f}{cpu:8.1f}")
        if label != PROGRAMS[""]:
            ratio = statistics.median(run["writes_per_s"] for run in runs[PROGRAMS[""]]) / rate
            lines[-1] += f"{ratio:7.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
    return "\n".join(lines) + "\n\n"


def filled_table(runs: dict[str, dict[str, list[dict[str, float]]]], size: int) -> str:
    """The rounds of a cluster have equally many writes, so these means are the figures of all rounds together."""
    ours = PROGRAMS[""]
    means: dict[str, Callable[[list[float]], float]] = {"writes_per_s": statistics.harmonic_mean,
                                                        "cpu_us_per_write": statistics.fmean}
    lines = [["load", "program", "writes/s", "guarded to this", "CPU, us", "guarded to this"]]
    for load, by_label in runs.items():
        for label in by_label:
            lines.append([load, label])
            for figure, mean in means.items():
                guarded, this = ([run[figure] for run in by_label[name]] for name in (ours, label))
                ratios = [a / b for a, b in zip(guarded, this)]
                lines[-1] += [report.number(mean(this)), "" if label == ours else
                              f"{mean(guarded) / mean(this):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"]
    return (f"{report.markdown(lines)}\nThe store has {size / 1e6:.0f} MB in {size // ROW_BYTES:,} keys. Figures are "
            "of all rounds together, with the lowest and the highest round in brackets.\n")


def main(program: Path, other: Path | None, out: Path, rounds: int, seconds: float, size: int | None,
         machine: dict[str, Any]) -> None:
    runs: dict[str, dict[str, list[dict[str, float]]]] = {}
    programs = {label: f"{program}{suffix}" for suffix, label in PROGRAMS.items() if not size or suffix != "-libraft"}
    if other:
        programs[f"{PROGRAMS['']} (other)"] = str(other.with_name(program.name))
    options = [] if other else AS_IT_SHIPS  # The example of a release up to 0.4 lacks those flags.
    with contextlib.ExitStack() as held:
        clusters = []
        for label, path in programs.items():
            cluster = held.enter_context(Sqlite(systems.Site(3 * [out]), path, options))
            cluster.start()
            if size:
                cluster.fill_store(size)
            else:
                cluster.fill(KEYS)
            clusters.append((label, cluster))
        for load in FILLED_LOADS if size else LOADS:
            runs[load.name] = {label: [] for label in programs}
            # This warms each cluster up, and tells how many writes fill the time.
            n = {label: max(1000, int(cluster.count(load, 3000)["writes_per_s"] * seconds))
                 for label, cluster in clusters}
            for _ in range(rounds):
                for label, cluster in clusters:
                    runs[load.name][label].append(cluster.count(load, n[label]))
                clusters.append(clusters.pop(0))
    text = filled_table(runs, size) if size else "".join(table(*pair) for pair in runs.items())
    text += "CPU: of three nodes, a write.\n"
    (out / "sqlite.json").write_text(json.dumps({"machine": machine, "size": size, "loads": runs}, indent=1))
    (out / "sqlite.txt").write_text(text)
    print(text, end="")
