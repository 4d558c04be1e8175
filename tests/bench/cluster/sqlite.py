# SPDX-License-Identifier: Apache-2.0
"""What the guard costs a whole cluster of examples/sqlite, beside the same program on glibc's heap.

The clusters stay up, and take turns in an order that rotates. A ratio is that of two medians, and its spread is that
of the ratios within each round."""
import contextlib
import json
import statistics
from pathlib import Path
from typing import Any

import loads
import systems
from resp import Client

KEYS = 10_000
# Each suffix of the program's name has this label.
PROGRAMS = {"": "raftguard, guarded heap", "-glibc": "raftguard, glibc", "-libraft": "stock libraft, glibc"}
LOADS = [loads.PIPELINED, loads.LOADS["set50"]]


def info(port: int) -> dict[str, str]:
    """Unlike loads.info(), this needs no QUIT."""
    with contextlib.closing(Client(loads.connect(port))) as client:
        if not (text := client("INFO")):
            raise ConnectionResetError("the node has closed the connection")
        return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)


class Sqlite(systems.Kv):
    def infos(self) -> list[dict[str, str]]:
        return [info(port) for port in self.ports]

    def applied(self) -> int:
        return int(self.infos()[self.ports.index(self.port)]["applied_index"])

    def count(self, load: loads.Load, n: int) -> dict[str, float]:
        """A figure counts only if every replica has applied all that was written."""
        def write() -> loads.Figures:
            figures = loads.redis_benchmark(self.port, load, KEYS, n)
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


def main(program: Path, other: Path | None, out: Path, rounds: int, seconds: float, machine: dict[str, Any]) -> None:
    runs: dict[str, dict[str, list[dict[str, float]]]] = {}
    programs = {label: f"{program}{suffix}" for suffix, label in PROGRAMS.items()}
    if other:
        programs[f"{PROGRAMS['']} (other)"] = str(other.with_name(program.name))
    options = [] if other else ["--defaults", "library"]  # The example of a release up to 0.4 lacks that flag.
    with contextlib.ExitStack() as held:
        clusters = []
        for label, path in programs.items():
            cluster = held.enter_context(Sqlite(systems.Site(3 * [out]), path, options))
            cluster.start()
            cluster.fill(KEYS)
            clusters.append((label, cluster))
        for load in LOADS:
            runs[load.name] = {label: [] for label in programs}
            # This warms each cluster up, and tells how many writes fill the time.
            n = {label: max(1000, int(cluster.count(load, 3000)["writes_per_s"] * seconds))
                 for label, cluster in clusters}
            for _ in range(rounds):
                for label, cluster in clusters:
                    runs[load.name][label].append(cluster.count(load, n[label]))
                clusters.append(clusters.pop(0))
    text = "".join(table(*pair) for pair in runs.items()) + "CPU: of three nodes, a write.\n"
    (out / "sqlite.json").write_text(json.dumps({"machine": machine, "loads": runs}, indent=1))
    (out / "sqlite.txt").write_text(text)
    print(text, end="")
