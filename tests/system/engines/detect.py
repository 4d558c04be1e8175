# SPDX-License-Identifier: Apache-2.0
"""Runs bugs in real replicas under six allocators: real engines' bugs, planted accesses, and bugs that strike once.

It writes table.md, sums.md, census.json, detect.json and once.json. The exit code is 1 if a run without a bug goes
wrong, or if a run fails before its bug.
"""
import argparse
import json
import os
import resource
import sys
from collections.abc import Iterable
from dataclasses import asdict
from functools import partial
from pathlib import Path
from statistics import mean

from census import (MISUSES, NO_BUG, PLACES, RECORDS, SHAPES, SITES, Shape, Trial, Verdict, judge, reported,
                    worse_than_glibc)
from matrix import AGES, ALLOCATORS, BUGS, CONTROL, ENGINES, LENGTHS, REPORT, Broken, Case, Result, run, run_all
from once import HARMLESS, MOMENTS, STRIKES, Finding, draw, find

CENSUS_NOTE = """\
Each shape runs up to {:,} times in an apply, in a read and on a background thread, in a store of {:,} lasting
records. The heap was tuned on these shapes. *Right* and *wrong* describe the values that the program got.
*Reported* means that the allocator named a memory error, which a plain crash does not.
The process goes on unless the cell says *stops* or *crashes*. At a *rare* site the block is allocated on the bug's own
call path. At a *busy* site it has the call path and the length of the ordinary traffic."""
SUMS_NOTE = """\
A shape counts in proportion to the places where it was reported. It fares worse than on glibc if it gets a wrong value,
or is stopped for a read, where glibc goes on with right values; a wrong value from past the end is excused if it was
reported. ASan and the thorough mode are meant to stop at a bad read."""
PLANTED_NOTE = """\
Single bad accesses are also planted in an apply, on new and old blocks of {},
in a store of a few dozen keys.
The cells count the runs by when the bug was found: before the client's answer / later / never. Any crash counts as a
finding here. A read that is reported while the process goes on counts with the first number."""
ONCE_NOTE = f"""\
Other bugs strike once, on a call path that has run {MOMENTS.start:,} times or more, in blocks of 8 bytes to 16 KiB.
The cells count the runs by when the bug was reported: before the client's answer / later / never."""
KINDS = {"write": "writes", "copy": "block copies", "read": "reads", "free": "frees"}


def markdown(first: list[str], allocators: list[str], rows: Iterable[list[str]]) -> str:
    head = [*first, *(ALLOCATORS.get(a, a) for a in allocators)]
    return "\n".join(f"| {' | '.join(row)} |" for row in (head, ["---"] * len(head), *rows))


def number(weight: float) -> str:
    return f"{round(weight, 1):g}"


def mean_and_range(counts: list[float]) -> str:
    return number(mean(counts)) + (f" ({number(min(counts))} to {number(max(counts))})" if len(counts) > 1 else "")


def in_words(places: list[Verdict]) -> str:
    """Describes the runs of one shape at one site. It tells the worst that happened in any place."""
    found = sum(bool(v.report) for v in places)
    ends = {"hangs" if v.end == "hang" else "stops" if v.report else "crashes" for v in places if not v.went_on}
    value = "wrong" if not all(v.right for v in places) else "right" if any(v.went_on for v in places) else ""
    report = "reported" if found == len(places) else f"reported in {found} of {len(places)} places" if found else ""
    return ", ".join(filter(None, (value, report or ("" if ends else "unreported"), *sorted(ends))))


def cell(verdicts: list[Verdict]) -> str:
    rare, busy = (in_words([v for v in verdicts if v.trial.site == site]) for site in SITES)
    return rare if rare == busy else f"rare: {rare}; busy: {busy}"


def shapes_of(verdicts: list[Verdict]) -> tuple[Shape, ...]:
    return tuple(dict.fromkeys(v.trial.shape for v in verdicts if v.trial.shape is not NO_BUG))


def census_table(verdicts: list[Verdict], allocators: list[str]) -> str:
    rows = [[shape.title, str(shape.weight),
             *(cell([v for v in verdicts if (v.trial.shape, v.allocator) == (shape, a)]) for a in allocators)]
            for shape in shapes_of(verdicts)]
    note = CENSUS_NOTE.format(verdicts[0].trial.executions, verdicts[0].trial.records)
    return f"{markdown(['the bug', 'real bugs'], allocators, rows)}\n\n{note}"


def sums_table(runs: list[list[Verdict]], allocators: list[str]) -> str:
    shapes = shapes_of(runs[0])
    groups = {"the {} that overflow a block, use it after its free or free it wrongly":
              tuple(shape for shape in shapes if shape in MISUSES), "all {}": shapes}
    sums = [[f"reported at a {site} site, of {title.format(sum(shape.weight for shape in group))}",
             *(mean_and_range([reported(verdicts, a, site, group) for verdicts in runs]) for a in allocators)]
            for title, group in groups.items() for site in SITES]
    if "glibc" in allocators:
        worse = ([{v.trial.shape for v in worse_than_glibc(verdicts, a)} for verdicts in runs] for a in allocators)
        sums.append(["worse than on glibc in some place",
                     *(mean_and_range([sum(s.weight for s in some) for some in by_run]) for by_run in worse)])
    note = f"\nEach count is the mean of {len(runs)} runs, with the lowest and the highest." if len(runs) > 1 else ""
    return f"{markdown(['real bugs'], allocators, sums)}\n\n{SUMS_NOTE}{note}"


def planted_table(results: list[Result], allocators: list[str]) -> str:
    def counts(kind: str, allocator: str) -> str:
        outcomes = [r.outcome for r in results if (r.case.bug.kind, r.allocator) == (kind, allocator)]
        return " / ".join(str(sum(map(outcomes.count, o))) for o in (["before", "reported"], ["later"], ["never"]))

    engines = ", ".join(dict.fromkeys(ENGINES[r.case.engine] for r in results))
    rows = ([title, *(counts(kind, a) for a in allocators)] for kind, title in KINDS.items())
    return f"{PLANTED_NOTE.format(engines)}\n\n{markdown(['planted'], allocators, rows)}"


def once_table(findings: list[Finding], allocators: list[str]) -> str:
    def counts(bug: str, allocator: str) -> str:
        outcomes = [f.outcome for f in findings if (f.strike.bug, f.allocator) == (bug, allocator)]
        return " / ".join(str(outcomes.count(outcome)) for outcome in ("before", "later", "never"))

    bugs = dict.fromkeys(f.strike.bug for f in findings if f.strike.bug != HARMLESS)
    rows = ([STRIKES[bug], *(counts(bug, a) for a in allocators)] for bug in bugs)
    return f"{ONCE_NOTE}\n\n{markdown(['once'], allocators, rows)}"


def write_json(path: Path, records: Iterable[dict[str, object]]) -> None:
    path.write_text("[\n" + ",\n".join(map(json.dumps, records)) + "\n]\n")


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", type=Path, default=Path("build"), help="the folder with bin/ and the heap")
    parser.add_argument("--out", type=Path, default=Path("build/detect"))
    parser.add_argument("--allocators", nargs="+", choices=ALLOCATORS, default=list(ALLOCATORS))
    parser.add_argument("--heap", type=Path, action="append", default=[], metavar="librguard-heap.so",
                        help="the guarded heap of another build, which gets a column of its own; may be repeated")
    names = [shape.name for shape in SHAPES if shape is not NO_BUG]
    parser.add_argument("--shapes", nargs="*", choices=names, default=names, help="with none, the census is left out")
    parser.add_argument("--executions", type=int, default=1000, help="of a shape in one process")
    parser.add_argument("--runs", type=int, default=1,
                        help="of the census and of --once, each with another seed; sums.md has the census's means, "
                             "and table.md its first run")
    parser.add_argument("--records", type=int, default=RECORDS, help="that the store holds before a shape runs")
    parser.add_argument("--engines", nargs="*", choices=ENGINES, default=list(ENGINES),
                        help="with none, the planted bugs are left out")
    parser.add_argument("--lengths", nargs="+", type=int, choices=LENGTHS, default=LENGTHS)
    parser.add_argument("--bugs", default="", metavar="TEXT", help="only the planted bugs whose names contain this")
    parser.add_argument("--once", nargs="*", choices=STRIKES, default=list(STRIKES),
                        help="the bugs that strike once; with none, they are left out")
    parser.add_argument("--jobs", type=int, default=2 * len(os.sched_getaffinity(0)))
    args = parser.parse_args()
    if min(args.jobs, args.executions, args.runs) < 1:
        parser.error("--jobs, --executions and --runs are at least 1")
    if not 0 <= args.records <= 10**8:
        parser.error("--records is from 0 to 100,000,000")
    if not any(args.bugs in bug.name for bug in BUGS):
        parser.error(f"no bug has '{args.bugs}' in its name")
    for heap in args.heap:
        if not heap.is_file():
            parser.error(f"--heap: {heap} is no file")
    args.allocators = [*dict.fromkeys([*args.allocators, *(str(heap.resolve()) for heap in args.heap)])]
    return args


def main() -> str | None:
    args = arguments()
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    trials = [Trial(shape, place, site, args.executions, args.records, seed)
              for seed in range(args.runs) for shape in SHAPES for place in PLACES for site in SITES
              if shape.name in args.shapes or (args.shapes and shape is NO_BUG)]
    cases = [Case(bug, engine, age, length) for bug in BUGS if args.bugs in bug.name or bug is CONTROL
             for engine in args.engines for age in AGES for length in args.lengths]
    strikes = [strike for seed in range(args.runs) for strike in draw(dict.fromkeys(args.once), seed)]
    strikes += draw([HARMLESS], 0) if strikes else []
    processes = (len(trials) + len(cases) + len(strikes)) * len(args.allocators)
    print(f"{processes} processes, {args.jobs} at a time", file=sys.stderr)
    try:
        verdicts = run_all(partial(judge, args.build.resolve()), trials, args.allocators, args.jobs)
        results = run_all(partial(run, args.build.resolve()), cases, args.allocators, args.jobs)
        findings = run_all(partial(find, args.build.resolve()), strikes, args.allocators, args.jobs)
    except (Broken, OSError) as error:
        return f"detect: {error}"
    runs = [[v for v in verdicts if v.trial.seed == seed] for seed in range(args.runs)]
    page = "\n\n".join(([census_table(runs[0], args.allocators)] if verdicts else [])
                       + ([planted_table(results, args.allocators)] if results else [])
                       + ([once_table(findings, args.allocators)] if findings else [])) + "\n"
    sums = sums_table(runs, args.allocators) + "\n" if verdicts else ""
    args.out.mkdir(parents=True, exist_ok=True)
    (args.out / "table.md").write_text(page)
    (args.out / "sums.md").write_text(sums)
    write_json(args.out / "census.json", (
        {"shape": v.trial.shape.name, "place": v.trial.place, "site": v.trial.site, "allocator": v.allocator,
         "seed": v.trial.seed, "right": v.right, "reported_by": v.reported_by, "went_on": v.went_on, "end": v.end,
         "report": v.report}
        for v in verdicts))
    write_json(args.out / "detect.json", (
        {"bug": r.case.bug.name, "engine": r.case.engine, "allocator": r.allocator, "age": r.case.age,
         "length": r.case.length, "outcome": r.outcome, "stage": r.stage, "end": r.end, "report": r.report}
        for r in results))
    write_json(args.out / "once.json", (
        {**asdict(f.strike), "allocator": f.allocator, "outcome": f.outcome, "end": f.end, "report": f.report}
        for f in findings))
    print(f"<!-- detect -->\n{page}<!-- end -->\n\n{sums}", end="")
    alarms = [*(v for v in verdicts if v.trial.shape is NO_BUG and (v.report or not v.right or not v.went_on)),
              *(r for r in results if r.case.bug is CONTROL and (r.end != "exit 0" or REPORT.search(r.said))),
              *(f for f in findings if f.strike.bug == HARMLESS and (f.report or f.end != "exit 0"))]
    return "\n".join(f"detect: a run without a bug went wrong: {alarm}" for alarm in alarms) or None


if __name__ == "__main__":
    sys.exit(main())
