# SPDX-License-Identifier: Apache-2.0
"""Sends the shapes of real bugs to three nodes of rguard_main(), on the guarded heap and on glibc under a supervisor.

Each goes as a command and as a query, once and then again and again. It writes table.md and cluster.json, and names
the bugs that miss a goal. The exit code is 1 if a cluster fails before its bug.
"""
import argparse
import dataclasses
import random
import resource
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from census import COSTLY, NO_BUG, SHAPES, SITES, Shape
from detect import write_json
from matrix import Broken, run_all
from three_nodes import ThreeNodes

PLACES = ("command", "query")
# Each column has a place and an allocator. Only a command can be rejected.
COLUMNS = {("command", "ours"): "command, guarded heap", ("command", "glibc"): "command, glibc",
           ("command", "rejecting"): "command, glibc with rejection",
           ("query", "ours"): "query, guarded heap", ("query", "glibc"): "query, glibc"}
QUIET = 1.5  # A cluster has recovered after so many seconds without a restart, in which the sweep has passed.
GIVE_UP = 15  # One that has not by then needs an operator.
# These shapes need a first round that leaves their block behind, and those that write damage an older block.
TWO_PARTS = ("late_pointer", "stale_send", "late_write", "old_snprintf")
# Every execution of these crashes the process.
DEADLY = ("null", "stack_overrun")
NOTE = """\
Each bug is sent once, and then up to {} times within {} s, with an ordinary write after each. It uses the {} site of
the census. A cell has the restarts of the three members after the first time, then after all times, and the longest
pause of a client that writes every 50 ms. *Wrong* means that a client got a wrong answer, and *operator* that the
cluster had not recovered {} s after the last bug. An error is no wrong answer."""


@dataclass(frozen=True)
class Trial:
    shape: Shape
    place: str
    site: str = "busy"
    executions: int = 300
    seconds: float = 6


@dataclass(frozen=True)
class Cost:
    """The restarts are those of each member. `sent` counts the commands or queries that have had the bug."""
    trial: Trial
    allocator: str
    first_restarts: list[int]
    restarts: list[int]
    sent: int
    wrong: int
    pause: float
    needs_operator: bool

    def is_unharmed(self) -> bool:
        return not any(self.restarts) and not self.needs_operator


def measure(build: Path, trial: Trial, allocator: str) -> Cost:
    with ThreeNodes(build, trial.shape, trial.site, allocator).running() as cluster:
        began = time.monotonic()
        # Both parts of a query have to reach one member.
        rounds = 1 if trial.shape.name not in TWO_PARTS else 2 if trial.place == "command" else 4
        answers = [cluster.strike(trial.place) for _ in range(rounds)]
        has_recovered = cluster.settle(QUIET, GIVE_UP)
        first_restarts, end = cluster.restarts(), time.monotonic() + trial.seconds
        while has_recovered and len(answers) < trial.executions and time.monotonic() < end:
            answers.append(cluster.strike(trial.place))
            cluster.write(end - time.monotonic())
        has_recovered = has_recovered and cluster.settle(QUIET, GIVE_UP)
        wrong = sum(len(node.wrong) for node in cluster.nodes)
        return Cost(trial, allocator, first_restarts, cluster.restarts(), len(answers), wrong,
                    cluster.longest_pause(began), not has_recovered)


def missed_goals(ours: Cost, glibc: Cost) -> list[str]:
    shape, restarted = ours.trial.shape, sum(map(bool, ours.restarts))
    damages_older_block = shape.name in TWO_PARTS and not shape.only_reads
    is_deadly_command = shape.name in DEADLY and ours.trial.place == "command"
    goals = {"it needs an operator": ours.needs_operator,
             f"glibc survives it, and it restarts {restarted} members":
                 glibc.is_unharmed() and restarted > 1 and not damages_older_block,
             "a deadly command costs more than two restarts":
                 is_deadly_command and (sum(ours.first_restarts) > 2 or sum(ours.restarts) > 2 * ours.sent)}
    return [f"{shape.name} in a {ours.trial.place}: {goal}" for goal, is_missed in goals.items() if is_missed]


def all_missed(costs: list[Cost]) -> list[str]:
    of = {(cost.trial, cost.allocator): cost for cost in costs}
    return [miss for (trial, allocator), cost in of.items() if allocator == "ours"
            for miss in missed_goals(cost, of[trial, "glibc"])]


def cell(cost: Cost) -> str:
    words = [f"{sum(cost.first_restarts)}, {'+'.join(map(str, sorted(cost.restarts, reverse=True)))} in {cost.sent}"
             if any(cost.restarts) else "0"]
    words += ["**operator**"] if cost.needs_operator else [f"{cost.pause:.1f} s"]
    return "; ".join(words + ["**wrong**"] * bool(cost.wrong))


def table(costs: list[Cost], shapes: list[Shape], title: str) -> str:
    of = {(c.trial.shape, c.trial.place, c.allocator): c for c in costs}
    rows = [[title, "real bugs", *COLUMNS.values()], ["---"] * (2 + len(COLUMNS))]
    rows += [[shape.title, str(shape.weight), *(cell(of[shape, *column]) for column in COLUMNS)] for shape in shapes]
    sums: dict[str, Callable[[Cost], bool]] = {"need an operator": lambda c: c.needs_operator,
                                               "restart a majority": lambda c: sorted(c.restarts)[1] > 0,
                                               "give a wrong answer": lambda c: c.wrong > 0}
    rows += [[f"**bugs that {what}**", f"of {sum(shape.weight for shape in shapes)}",
              *(str(sum(shape.weight for shape in shapes if counts(of[shape, *column]))) for column in COLUMNS)]
             for what, counts in sums.items()]
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def arguments() -> argparse.Namespace:
    names = [shape.name for shape in SHAPES + COSTLY if shape is not NO_BUG]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", type=Path, default=Path("build"), help="the folder with bin/ and the heap")
    parser.add_argument("--out", type=Path, default=Path("build/detect-cluster"))
    parser.add_argument("--shapes", nargs="+", choices=names, default=names)
    parser.add_argument("--sample", type=int, metavar="N", help="only so many of the shapes, which --seed draws")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--site", choices=SITES, default=Trial.site)
    parser.add_argument("--executions", type=int, default=Trial.executions, help="of a shape, at most")
    parser.add_argument("--seconds", type=float, default=Trial.seconds, help="for which a shape is sent, at most")
    parser.add_argument("--jobs", type=int, default=4, help="clusters at a time")
    args = parser.parse_args()
    if min(args.jobs, args.executions) < 1 or args.seconds <= 0:
        parser.error("--jobs, --executions and --seconds are above 0")
    if args.sample is not None and not 0 < args.sample <= len(args.shapes):
        parser.error(f"--sample is from 1 to {len(args.shapes)}")
    return args


def main() -> str | None:
    args = arguments()
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    names = random.Random(args.seed).sample(args.shapes, args.sample) if args.sample else args.shapes
    groups = {title: [shape for shape in shapes if shape.name in names]
              for title, shapes in {"the bug": SHAPES, "a bug of SQLite or Janet": COSTLY}.items()}
    chosen = [shape for shapes in groups.values() for shape in shapes]
    print(f"{len(chosen) * len(COLUMNS)} clusters, {args.jobs} at a time", file=sys.stderr)
    costs: list[Cost] = []
    try:
        for place in PLACES:
            trials = [Trial(shape, place, args.site, args.executions, args.seconds) for shape in chosen]
            allocators = [allocator for of, allocator in COLUMNS if of == place]
            costs += run_all(partial(measure, args.build.resolve()), trials, allocators, args.jobs)
    except (Broken, OSError) as error:
        return f"detect-cluster: {error}"
    page = "\n\n".join([*(table(costs, shapes, title) for title, shapes in groups.items() if shapes),
                        NOTE.format(args.executions, args.seconds, args.site, GIVE_UP)]) + "\n"
    args.out.mkdir(parents=True, exist_ok=True)
    (args.out / "table.md").write_text(page)
    write_json(args.out / "cluster.json", (
        dataclasses.asdict(cost) | {"trial": f"{cost.trial.shape.name} {cost.trial.place}"} for cost in costs))
    print(f"<!-- detect-cluster -->\n{page}<!-- end -->\n")
    print("\n".join(f"missed: {miss}" for miss in all_missed(costs)) or "No bug misses a goal.")
    return None


if __name__ == "__main__":
    sys.exit(main())
