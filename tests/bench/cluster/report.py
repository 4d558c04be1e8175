# SPDX-License-Identifier: Apache-2.0
"""The rows as Markdown tables and as a picture."""
import itertools
import operator
import sys
from typing import Any

Row = dict[str, Any]

TITLES = {"ceiling": "Three nodes beside one Redis that syncs each write",
          "library": "The library alone",
          "libraft": "The library on two versions of libraft",
          "bulk": "Large commands",
          "guards": "What the guards cost",
          "keys": "What a million keys cost",
          "only": "Chosen systems",
          "restart": "From a memory fault until that member of a service has caught up and serves",
          "service": "A service on the guarded heap",
          "delays": "Delayed disks and links"}
# Each figure has this heading. Those in SPREAD are shown with their lowest and highest round.
HEADINGS = {"load": "load", "label": "system", "delay": "delay", "sync_ms": "sync, ms",
            "round_trip_ms": "round trip, ms", "writes_per_s": "a second", "ratio": "ratio", "p50_ms": "median, ms",
            "p99_ms": "p99, ms", "to_least": "to sync + round trip", "failover_ms": "failover, ms",
            "syncs": "in syncs", "cpu_us_per_write": "CPU, µs", "client_cores": "client, cores",
            "peak_mib": "peak, MiB", "ceiling": "Redis, a second", "call": "call", "mean_ms": "mean, ms",
            "restart_ms": "serves after, ms", "load_ms": "in restore(), ms", "replay_ms": "in apply(), ms",
            "replayed": "entries", "to_engine": "to the engine's time",
            "round_trips": "in round trips", "cpu_ratio": "CPU, ratio"}
SPREAD = {"restart_ms", "to_engine",
          "writes_per_s", "ratio", "to_least", "failover_ms", "syncs", "round_trips", "cpu_ratio"}
COLUMNS = ["load", "label", "ceiling", "writes_per_s", "ratio", "p99_ms", "cpu_us_per_write", "cpu_ratio", "peak_mib"]
PATH = ["delay", "sync_ms", "round_trip_ms", "label"]
LEGEND = """Figures are medians of the rounds, with the lowest and the highest in brackets. A ratio is to Redis,
or to the first row under the same load, or with delays to the same system without them. CPU is the time of all
servers for one command, and peak is the memory of one server. Syncs and round trips are measured in each round.
"""


def say(text: object) -> None:
    print(f"bench-cluster: {text}", file=sys.stderr)


def number(x: float) -> str:
    """Rounds to three digits, or four from a million on, and to two decimals at most."""
    if x >= 99.95:
        return f"{float(f'{x:.4g}' if x >= 999_500 else f'{x:.3g}'):,.0f}"
    return f"{x:.1f}" if x >= 9.995 else f"{x:.2f}"


def cell(row: Row, column: str) -> str:
    value = row.get(column)
    if value is None:
        return ""
    if isinstance(value, str):
        return with_command(value) if column == "load" else value
    rounds = [run[column] for run in row["runs"]]
    spread = f" ({number(min(rounds))} to {number(max(rounds))})" if column in SPREAD and len(rounds) > 1 else ""
    return number(value) + spread


def markdown(lines: list[list[str]]) -> str:
    """The first line has the headings. The columns are padded, so that the table also reads well in a terminal."""
    widths = [max(3, *map(len, column)) for column in zip(*lines)]
    lines = [lines[0], ["-" * width for width in widths], *lines[1:]]
    return "".join("| " + " | ".join(map(str.ljust, line, widths)) + " |\n" for line in lines)


def table(rows: list[Row], columns: list[str]) -> str:
    columns = [column for column in columns if any(row.get(column) is not None for row in rows)]
    return markdown([[HEADINGS[column] for column in columns],
                     *([cell(row, column) for column in columns] for row in rows)])


def by_load(rows: list[Row]) -> list[tuple[str, list[Row]]]:
    return [(load, list(group)) for load, group in itertools.groupby(rows, operator.itemgetter("load"))]


def with_command(load: str) -> str:
    return f"SET, {load}" if "client" in load and not load.startswith("GET") else load


def section(name: str, rows: list[Row]) -> str:
    text = f"## {TITLES[name]}\n\n"
    if name == "ceiling":
        # Redis is a column here, and the system is named only if there are two to tell apart.
        several = len({row["label"] for row in rows}) > 2
        rows = [{**row, "ceiling": cell(group[0], "writes_per_s"), "label": row["label"] if several else None}
                for _, group in by_load(rows) for row in group[1:]]
    if name == "restart":
        return text + table(rows, ["load", "replayed", "restart_ms", "load_ms", "replay_ms", "to_engine"]) + "\n"
    if name == "service":
        columns = ["call", "writes_per_s", "ratio", "mean_ms", "round_trips", "cpu_us_per_write"]
        return text + "".join(f"### {load}\n\n{table([{**row, 'call': row['label']} for row in group], columns)}\n"
                              for load, group in by_load(rows))
    if name != "delays":
        return text + table(rows, COLUMNS) + "\n"
    for load, group in by_load(rows):
        figures = (["p50_ms", "to_least", "p99_ms"] if load.startswith("1 client") else
                   ["writes_per_s", "ratio", "p99_ms", "client_cores", "failover_ms", "syncs"])
        title = "From SIGKILL of the leader to the first acknowledged write" if load == "failover" else load
        text += f"### {title}\n\n{table(group, [*PATH, *figures])}\n"
    return text


def picture(name: str, rows: list[Row]) -> str:
    """Draws a bar for each rate. The bars of one load share a scale."""
    parts, y = [f'<text x="12" y="26" font-size="17">{TITLES[name]}</text>',
                '<text x="12" y="46" fill="#57606a">Commands a second. Each load has its own scale.</text>'], 46
    for load, group in by_load([row for row in rows if "writes_per_s" in row]):
        y += 30
        scale = 290 / max(row["writes_per_s"] for row in group)
        parts.append(f'<text x="12" y="{y}" font-weight="bold">{with_command(load)}</text>')
        for row in group:
            y += 20
            width = scale * row["writes_per_s"]
            label = f"{row['label'].split(',')[0]}, delay {row['delay']}" if "delay" in row else row["label"]
            note = f", ratio {row['ratio']:.2f}" if "ratio" in row else ""
            parts.append(f'<text x="240" y="{y}" text-anchor="end">{label}</text>'
                         f'<rect x="248" y="{y - 12}" width="{width:.1f}" height="15" '
                         f'fill="{"#0b6bcb" if row["ours"] else "#9aa3ad"}"/>')
            parts.append(f'<text x="{255 + width:.0f}" y="{y}">{number(row["writes_per_s"])}{note}</text>')
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" width="760" viewBox="0 0 760 {y + 16}" '
                      'font-family="sans-serif" font-size="13">',
                      '<rect width="100%" height="100%" fill="white"/>', *parts, "</svg>\n"])
