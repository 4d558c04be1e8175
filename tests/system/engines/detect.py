# SPDX-License-Identifier: Apache-2.0
"""Plants bugs in real replicas, and prints which allocator finds them before the answer, later, or never.

It writes table.md and detect.json. A missed goal is printed, and is no error. The exit code is 1 if a run without a
bug does not come to its end, or if a run fails before its bug.
"""
import argparse
import json
import os
import resource
import sys
import textwrap
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path

from matrix import AGES, ALLOCATORS, BUGS, CONTROL, ENGINES, LENGTHS, OUTCOMES, SIZES, Broken, Case, Result, run_all

LEGEND = f"""`B`: found before the client was answered. `L`: found later, at the latest when the engine was closed.
`-`: never found. The four letters are for a new small block, a new large one, an old small one and an old large one.
Each stands for two runs, with {SIZES["small"][0]} and {SIZES["small"][1]} bytes or with {SIZES["large"][0]} and
{SIZES["large"][1]}, and shows the later finding. It is in lower case if the other run found nothing. A new block is
allocated in the guilty entry. An old one was allocated 30 entries earlier, and also freed then if the bug is a use
after free or a double free. The 300 more frees are of blocks of the same length, and stop at one that gets the freed
address, which then stays live. Where the engines differ, there is a group for each: %s.
Any crash counts as a finding, and a hang does not."""


def paragraph(text: str, indent: str = "") -> str:
    return textwrap.fill(" ".join(text.split()), 120, subsequent_indent=indent)


def listed(words: Iterable[object]) -> str:
    *others, last = map(str, words)
    return f"{', '.join(others)} and {last}" if others else last


# ---- the table

def letter(results: list[Result], engine: str, age: str, lengths: tuple[int, ...]) -> str:
    outcomes = [r.outcome for r in results if (r.case.engine, r.case.age) == (engine, age) and r.case.length in lengths]
    found = [outcome for outcome in outcomes if outcome != "never"]
    if not found:
        return "-" if outcomes else "?"
    latest = "L" if "later" in found else "B"
    return latest if found == outcomes else latest.lower()


def cell(results: list[Result], engines: list[str]) -> str:
    groups = ["".join(letter(results, engine, age, lengths) for age in AGES for lengths in SIZES.values())
              for engine in engines]
    return f"`{' '.join(groups) if len(set(groups)) > 1 else groups[0]}`"


def table(results: list[Result]) -> str:
    allocators = list(dict.fromkeys(r.allocator for r in results))
    engines = list(dict.fromkeys(r.case.engine for r in results))
    rows = [["bug", *(ALLOCATORS[a] for a in allocators)], ["---"] * (1 + len(allocators))]
    for bug in dict.fromkeys(r.case.bug for r in results):
        rows.append([bug.name, *(cell([r for r in results if r.case.bug is bug and r.allocator == a], engines)
                                 for a in allocators)])
    planted = [[r.outcome for r in results if r.allocator == a and r.case.bug is not CONTROL] for a in allocators]
    rows.append([f"**{len(planted[0])} runs: before, later, never**",
                 *(", ".join(str(column.count(outcome)) for outcome in OUTCOMES) for column in planted)])
    lines = "\n".join(f"| {' | '.join(row)} |" for row in rows)
    return f"{lines}\n\n{paragraph(LEGEND % listed(ENGINES[e] for e in engines))}"


# ---- the goals

def default_goal(results: list[Result]) -> tuple[list[Result], list[Result]]:
    """Returns the runs that the goal for the default mode covers, and those of them that miss it."""
    covered = [r for r in results if r.allocator == "ours" and r.case.in_default_goal()]
    return covered, [r for r in covered if r.outcome != "before"]


def thorough_goal(results: list[Result]) -> tuple[list[Result], list[Result]]:
    """Returns the thorough runs whose bug ASan has found, and those of them that found it later than ASan or never."""
    asan = {r.case: OUTCOMES.index(r.outcome) for r in results if r.allocator == "asan" and r.outcome != "never"}
    covered = [r for r in results if r.allocator == "thorough" and r.case in asan]
    return covered, [r for r in covered if OUTCOMES.index(r.outcome) > asan[r.case]]


def where(cases: list[Case], among: list[Case]) -> str:
    """Describes exactly these cases of one bug. It leaves out engine, age or length where all of them are meant."""
    lengths: dict[tuple[str, str], list[int]] = defaultdict(list)
    for case in cases:
        lengths[case.engine, case.age].append(case.length)
    ages: dict[tuple[str, tuple[int, ...]], list[str]] = defaultdict(list)
    for (engine, age), some in lengths.items():
        ages[engine, tuple(some)].append(age)
    engines: dict[tuple[tuple[str, ...], tuple[int, ...]], list[str]] = defaultdict(list)
    for (engine, these), some_ages in ages.items():
        engines[tuple(some_ages), these].append(ENGINES[engine])
    return "; ".join(
        f"{'all' if len(age) == len(AGES) else age[0]} blocks"
        + (f" of {listed(these)} bytes" if set(these) != {c.length for c in among} else "")
        + (f" in {listed(names)}" if len(names) < len({c.engine for c in among}) else "")
        for (age, these), names in engines.items())


def goal(title: str, covered: list[Result], missed: list[Result]) -> str:
    lines = [paragraph(f"{title} It is met in {len(covered) - len(missed)} of {len(covered)} runs."
                       + (" These miss it:" if missed else ""))] + [""] * bool(missed)
    groups: dict[tuple[str, str], list[Case]] = defaultdict(list)
    for r in missed:
        why = "never, as it stays within what malloc gave" if r.case.within_malloc() and r.outcome == "never" else ""
        groups[r.case.bug.name, why or r.outcome].append(r.case)
    for (bug, outcome), cases in groups.items():
        lines.append(paragraph(f"- {bug} ({outcome}): {where(cases, [r.case for r in covered])}.", "  "))
    return "\n".join(lines)


def page(results: list[Result]) -> str:
    goals = [("**The goal by default** is to find, before the answer, every bad write and free of a block that the "
              "batch has handled, and every bad block copy.", *default_goal(results)),
             ("**The goal of the thorough mode** is to find all that ASan finds, and as early.",
              *thorough_goal(results))]
    return "\n\n".join([table(results), *(goal(*each) for each in goals if each[1])]) + "\n"


def as_json(results: list[Result]) -> str:
    missed = {*default_goal(results)[1], *thorough_goal(results)[1]}
    runs = [{"bug": r.case.bug.name, "engine": r.case.engine, "allocator": r.allocator, "age": r.case.age,
             "length": r.case.length, "outcome": r.outcome, "misses_goal": r in missed, "stage": r.stage,
             "end": r.end, "report": r.report} for r in results]
    return "[\n" + ",\n".join(map(json.dumps, runs)) + "\n]\n"


# ---- the command

def main() -> str | None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", type=Path, default=Path("build"), help="the folder with bin/ and the heap")
    parser.add_argument("--out", type=Path, default=Path("build/detect"))
    parser.add_argument("--engines", nargs="+", choices=ENGINES, default=list(ENGINES))
    parser.add_argument("--allocators", nargs="+", choices=ALLOCATORS, default=list(ALLOCATORS))
    parser.add_argument("--lengths", nargs="+", type=int, choices=LENGTHS, default=LENGTHS)
    parser.add_argument("--bugs", default="", metavar="TEXT", help="only the bugs whose names contain this")
    parser.add_argument("--jobs", type=int, default=2 * len(os.sched_getaffinity(0)))
    args = parser.parse_args()
    if not any(args.bugs in bug.name for bug in BUGS) or args.jobs < 1:
        parser.error("--jobs is at least 1" if args.jobs < 1 else f"no bug has '{args.bugs}' in its name")
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    cases = [Case(bug, engine, age, length) for bug in BUGS if args.bugs in bug.name or bug is CONTROL
             for engine in args.engines for age in AGES for length in args.lengths]
    print(f"{len(cases) * len(args.allocators)} processes, {args.jobs} at a time", file=sys.stderr)
    try:
        results = run_all(args.build.resolve(), cases, args.allocators, args.jobs)
    except (Broken, OSError) as error:
        return f"detect: {error}"
    args.out.mkdir(parents=True, exist_ok=True)
    (args.out / "table.md").write_text(page(results))
    (args.out / "detect.json").write_text(as_json(results))
    print(f"<!-- detect -->\n{page(results)}<!-- end -->")
    alarms = [r for r in results if r.case.bug is CONTROL and r.end != "exit 0"]
    return "\n".join(f"detect: {r.end} without a bug: {r.case.engine} on {r.allocator}, {r.case.age} block of "
                     f"{r.case.length} bytes\n{r.said}" for r in alarms) or None


if __name__ == "__main__":
    sys.exit(main())
