# SPDX-License-Identifier: Apache-2.0
"""Sends bugs in stored data to three nodes of rguard_main(), and compares all acknowledged writes with a model.

It writes table.md and acknowledged.json. The exit code is 1 if a write that was right has changed, or if a cluster
cannot be read and that is no known limit.
"""
import argparse
import dataclasses
import random
import resource
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from detect import write_json
from histories import HISTORIES, History, fill
from matrix import Broken
from records_cluster import RecordsCluster, Unreadable

BY_NAME = {history.name: history for history in HISTORIES}
# A snapshot hides what a replay does, so it comes after all that replays the faulty entries.
OPERATIONS: dict[str, Callable[[RecordsCluster], None]] = {
    "restart": RecordsCluster.restart,
    "new member": RecordsCluster.wipe_member,
    "no mitigations": RecordsCluster.delete_mitigations,
    "new build": RecordsCluster.change_build,
    "snapshot": RecordsCluster.snapshot,
    "load": RecordsCluster.restart,
}
STAGES = ("recovery", *OPERATIONS, "backup")
NOTE = """\
*Uncaught* commands have run the bug's code, with a right answer, before the first restart. *Restarts* are those of all
members up to the end of the recovery. *Spoilt* writes were wrong when they were acknowledged, or overwritten by the
bug. Each further cell counts the writes that had been right, and that a member has wrong at that stage. *Operator*
means that the stage failed, or that a member did not serve within {} s. A dash is a stage that was then not reached."""


@dataclass
class Verdict:
    """`changed` and `unreadable` have stages as keys. The first lists writes, and the second gives a reason."""
    name: str
    uncaught: int = 0
    restarts: int = 0
    spoilt: int = 0
    is_log_whole: bool = True
    changed: dict[str, list[str]] = field(default_factory=dict)
    unreadable: dict[str, str] = field(default_factory=dict)

    def all_changed(self) -> set[str]:
        return {write for writes in self.changed.values() for write in writes}

    def faults(self) -> list[str]:
        unreadable = {} if BY_NAME[self.name].known_limit else self.unreadable
        changes = [f"{stage}: {len(writes)} writes have changed, such as {writes[0]}"
                   for stage, writes in self.changed.items() if writes]
        return changes[:1] + [f"{stage}: {why}" for stage, why in unreadable.items()]


def judge(cluster: RecordsCluster, verdict: Verdict, stage: str, action: Callable[[RecordsCluster], None]) -> bool:
    """Reads all members as soon as they answer, and again once they have recovered. Tells whether they have.

    A replay runs the bug again, whose stray bytes can be read until the heap finds them. If they stay, they count as a
    change, unless they have also outlasted the first recovery."""
    model, places = cluster.model, set[int]()

    def read() -> set[int]:
        stray = set()
        for found in cluster.await_reads():
            overwritten = model.overwritten(found)
            places.update(model.changed(found) - overwritten)
            stray |= overwritten
        model.spoilt |= stray
        return stray

    cluster.note(stage)
    try:
        action(cluster)
        read()
        end = time.monotonic() + cluster.patience
        cluster.await_recovery()
        while (lasting := read()) and time.monotonic() < end:
            cluster.await_recovery()
        if stage == "recovery":
            model.right = {place: value for place, value in model.right.items() if place not in lasting}
        else:
            places |= lasting
    except Unreadable as error:
        verdict.unreadable[stage] = str(error)
    verdict.changed[stage] = [f"place {place} of `{model.writes[place]}`" for place in sorted(places)]
    return stage not in verdict.unreadable


def judge_all(cluster: RecordsCluster, history: History) -> Verdict:
    verdict = Verdict(history.name)
    serves = judge(cluster, verdict, "recovery", history.run)
    verdict.uncaught, verdict.restarts = cluster.uncaught, sum(cluster.restarts())
    at_backup = cluster.model.right.copy()
    try:
        verdict.is_log_whole = cluster.save_backup()
    except Unreadable as error:
        verdict.unreadable["backup"] = str(error)
    operations = OPERATIONS if history.saves else OPERATIONS | {"snapshot": RecordsCluster.fail_snapshot}
    for stage, operation in operations.items():
        serves = serves and judge(cluster, verdict, stage, operation)
    if "backup" not in verdict.unreadable:
        cluster.model.right = at_backup
        judge(cluster, verdict, "backup", RecordsCluster.restore_backup)
    verdict.spoilt = len(cluster.model.spoilt)
    return verdict


def measure(args: argparse.Namespace, name: str) -> Verdict:
    history, began = BY_NAME[name], time.monotonic()
    env = {} if history.padding_mib is None else {"RGUARD_PADDING_MIB": str(history.padding_mib)}
    with tempfile.TemporaryDirectory(prefix="rguard-detect-") as folder:
        cluster = RecordsCluster(args.build.resolve(), history.program, env, Path(folder), args.patience)
        try:
            with cluster.running():
                fill(cluster, history.length)
                verdict = judge_all(cluster, history)
        except Unreadable as error:
            raise Broken(f"{name}, before its bug: {error}\n{cluster.nodes[0].said()}") from error
        finally:
            for log in Path(folder).glob("*.log") if args.keep_logs else ():
                shutil.copy(log, args.out / f"{name}.{log.name}")
    print(f"{name}: {'FAILED' if verdict.faults() else 'done'} in {time.monotonic() - began:.0f} s", file=sys.stderr)
    return verdict


def cell(verdict: Verdict, stage: str) -> str:
    n = len(verdict.changed.get(stage, ()))
    words = [f"**{n}**"] * (n > 0) + ["**operator**"] * (stage in verdict.unreadable)
    return "; ".join(words) or ("0" if stage in verdict.changed else "-")


def page(verdicts: list[Verdict], patience: float) -> str:
    rows = [["shape", "the bug", "uncaught", "restarts", "spoilt", *STAGES], ["---"] * (5 + len(STAGES))]
    rows += [[f"`{v.name}`", BY_NAME[v.name].title, str(v.uncaught), str(v.restarts), str(v.spoilt),
              *(cell(v, stage) for stage in STAGES)] for v in verdicts]
    lines = [f"| {' | '.join(row)} |" for row in rows]
    lines += ["", f"- Writes that the bug itself has spoilt: {sum(v.spoilt for v in verdicts)}.",
              f"- Writes that were right until a recovery: {sum(len(v.all_changed()) for v in verdicts)}.",
              f"- Clusters that could not be judged at every stage: {sum(bool(v.unreadable) for v in verdicts)}."]
    lines += [f"- In `{v.name}` the recovery has taken a snapshot, so later stages replay less."
              for v in verdicts if not v.is_log_whole]
    return "\n".join([*lines, "", NOTE.format(patience), ""])


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", type=Path, default=Path("build"), help="the folder with bin/ and the heap")
    parser.add_argument("--out", type=Path, default=Path("build/detect-acknowledged"))
    parser.add_argument("--shapes", nargs="+", choices=BY_NAME, default=list(BY_NAME), metavar="NAME",
                        help="of %(choices)s")
    parser.add_argument("--sample", type=int, metavar="N", help="only so many of the shapes, which --seed draws")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--patience", type=int, default=25, help="seconds after which a cluster needs an operator")
    parser.add_argument("--jobs", type=int, default=8, help="clusters at a time")
    parser.add_argument("--keep-logs", action="store_true", help="copies those of the nodes and the client to --out")
    args = parser.parse_args()
    if min(args.jobs, args.patience) < 1:
        parser.error("--jobs and --patience are above 0")
    if args.sample is not None and not 0 < args.sample <= len(args.shapes):
        parser.error(f"--sample is from 1 to {len(args.shapes)}")
    return args


def main() -> str | None:
    args = arguments()
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    names = random.Random(args.seed).sample(args.shapes, args.sample) if args.sample else args.shapes
    try:
        args.out.mkdir(parents=True, exist_ok=True)
        with ThreadPoolExecutor(args.jobs) as pool:
            # The last shapes take longest, so they begin first.
            verdicts = list(pool.map(partial(measure, args), names[::-1]))[::-1]
    except (Broken, OSError) as error:
        return f"detect-acknowledged: {error}"
    text = page(verdicts, args.patience)
    (args.out / "table.md").write_text(text)
    write_json(args.out / "acknowledged.json", map(dataclasses.asdict, verdicts))
    print(f"<!-- detect-acknowledged -->\n{text}<!-- end -->\n", flush=True)
    return "\n".join(f"failed: {v.name}, {fault}" for v in verdicts for fault in v.faults()) or None


if __name__ == "__main__":
    sys.exit(main())
