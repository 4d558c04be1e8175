# SPDX-License-Identifier: Apache-2.0
"""The runs under one tool, and their verdicts.

Invariant: silence proves nothing. A clean run passes only if the tool then reports a fault in the engine's own code."""
import shutil
import time
from dataclasses import dataclass, field
from pathlib import Path

import findings
import snapshots
import tools
from cluster import BATCH, NUMBERS, Cluster
from node import Trouble, Unfit

PASSED, FAILED, UNFIT, SKIPPED = "passed", "FAILED", "UNFIT", "skipped"
CLEAN, SNAPSHOT = "clean", "snapshot"
SNAPSHOT_THRESHOLD = 20


@dataclass
class Row:
    tool: tools.Tool
    run: str
    verdict: str
    why: str
    seconds: float = 0
    place: findings.Frame = None
    planted: findings.Finding = None
    bugs: list = field(default_factory=list)  # the findings that nobody planted
    logs: str = ""
    saves: int = None  # what the trace says about the engine's snapshots
    node_options: str = ""  # what it says about the options, if the cluster was founded

    @property
    def passed(self):
        return self.verdict == PASSED


def check_build(cluster):
    """On one node, and never under Valgrind, which a sanitizer's shadow memory would swamp."""
    tool = cluster.tool
    if tool is tools.VALGRIND and not shutil.which("valgrind"):
        raise Unfit("valgrind is not installed")
    node = cluster.start(1, tools.fixed_addresses())
    cluster.await_start(node)
    present = tools.sanitizers_in(node.process.pid)
    if tool is not tools.VALGRIND and tool not in present:
        raise Unfit(f"not instrumented: build it with {tool.build}; a wrapper script must exec it")
    if tools.lacks_library(node.process.pid, tool):
        raise Unfit(f"the program is instrumented, but its raftguard is not: {tool.library}")
    if tool is tools.VALGRIND and (tools.ASAN in present or tools.TSAN in present):
        raise Unfit("built with a sanitizer: Valgrind needs an ordinary build")
    cluster.stop(node, any_status=True)


def clean_run(cluster):
    third = -(-cluster.options.writes // 3)
    check_build(cluster)
    cluster.found()
    cluster.write(third - 1)
    for distance in 1, 0:  # a follower, then the leader
        node = cluster.nodes[(cluster.leader().number - 1 + distance) % 3 + 1]
        cluster.stop(node)
        cluster.write(third)
        cluster.rejoin(node)
    cluster.stop(*cluster.nodes.values())


def await_snapshots(cluster):
    """Writes until every node has stored a snapshot."""
    def all_have_saved():
        cluster.write(SNAPSHOT_THRESHOLD)
        lacking = [node for node in cluster.nodes.values() if not snapshots.is_stored(f"{cluster.dir}/{node.number}")]
        for node in lacking:
            if len(lines := snapshots.failed_saves(node.log)) >= snapshots.SAVE_TRIES:
                raise Trouble(f"node {node.number} cannot save a snapshot: {lines[0]}")
        return not lacking

    cluster.until("a snapshot of each node, which must heed --snapshot-threshold", all_have_saved)


def snapshot_run(cluster):
    """All nodes start from their snapshots at once, so that no peer can supply what a snapshot lacks."""
    cluster.snapshot_threshold = SNAPSHOT_THRESHOLD
    cluster.found()
    await_snapshots(cluster)
    cluster.stop(*cluster.nodes.values())
    cluster.nodes = {}
    traces = {number: f"{cluster.dir}/{number}.trace" for number in NUMBERS}
    for number in NUMBERS:  # Without this file an engine on disk cannot keep its state, and loads the snapshot too.
        Path(cluster.dir, str(number), "durable").unlink(missing_ok=True)
        Path(traces[number]).unlink(missing_ok=True)
        cluster.start(number)

    def all_have_loaded():
        """A failure is looked for last, because a node may log it while it is being asked."""
        is_level = cluster.is_level() and all(map(snapshots.traced_load, traces.values()))
        for node in cluster.nodes.values():
            if line := snapshots.failed_load(node.log, traces[node.number]):
                raise Trouble(f"node {node.number} has not loaded its snapshot: {line}")
        return is_level

    cluster.until("three members with equal digests, whose --trace shows a loaded snapshot", all_have_loaded)
    cluster.read(cluster.acknowledged)
    cluster.write(BATCH)
    cluster.stop(*cluster.nodes.values())


def arm(node, fault):
    answer = node.failpoints(f"set {fault.site.name} {fault.program}")
    if not answer:
        raise Unfit("no failpoint socket: call rguard_fp_init_from_env(), in a build with failpoints")
    if not answer["ok"]:
        raise Unfit(f"no failpoint {fault.site.name} that takes {fault.program}: put {fault.site.macro} into apply()")
    node.may_end = True


def fault_run(cluster, fault):
    cluster.has_failpoints = True
    cluster.found()
    cluster.write(BATCH)
    victim = cluster.leader()
    arm(victim, fault)
    cluster.write(BATCH)
    cluster.until("the victim to end or get level", lambda: victim.status() or cluster.is_level())
    # A process that has restarted in place counts anew.
    if victim.failpoints(f"wait {fault.site.name} fired 1 1").get("ok") is False and \
            not any("has been restarted in place" in line for line in findings.lines_of(victim.log)):
        raise Unfit(f"no SET reaches the failpoint {fault.site.name}")
    cluster.stop(victim, any_status=True)  # a leak is reported only now
    cluster.rejoin(victim)
    cluster.stop(*cluster.nodes.values())


def sort_findings(row, cluster, fault):
    bugs = {}
    for node in cluster.all_nodes:
        for finding in findings.read(node.log, node.process.pid, cluster.options.source):
            if fault and fault.explains(finding):
                row.planted = row.planted or finding
            elif row.planted and finding.message.startswith("violation=asan"):
                continue  # This is the guard's record of that same report, which the next process logs.
            elif not (fault is tools.OOB_WRITE and finding.kind == "violation"):  # the guard sees that one too
                bugs.setdefault((finding.kind, finding.place()), finding)
    # When one node has ended, the others are killed, perhaps in the middle of their report of the same bug.
    placed = {kind for kind, place in bugs if place}
    bugs = {(kind, place): bug for (kind, place), bug in bugs.items() if place or kind not in placed}
    # The guard repeats what ASan or Valgrind have said, without the place.
    row.bugs = [bug for bug in bugs.values() if bug.kind != "violation" or len(bugs) == 1]


def judge(tool, options, run, fault=None):
    row, began = Row(tool, run, PASSED, ""), time.monotonic()
    cluster = Cluster(tool, row.run, options)
    try:
        with cluster:
            fault_run(cluster, fault) if fault else {CLEAN: clean_run, SNAPSHOT: snapshot_run}[run](cluster)
    except Trouble as trouble:
        row.verdict, row.why = UNFIT if isinstance(trouble, Unfit) else FAILED, str(trouble)
    row.seconds, row.logs = time.monotonic() - began, f"{options.out / tool.name / row.run}.*.log"
    row.saves, row.node_options = cluster.saves, cluster.node_options
    sort_findings(row, cluster, fault)
    if row.bugs:
        row.verdict, row.why, row.place = FAILED, row.bugs[0].summary, row.bugs[0].place()
    elif row.passed and run == SNAPSHOT:
        row.why = "no report in a save and a load on each node"
    elif row.passed and not fault:
        row.why = f"no report in {cluster.writes} writes"
    elif row.passed and row.planted:
        row.why, row.place = row.planted.kind, row.planted.place(above=fault.site.function)
        # On a service's thread all callers of a planted bug are raftguard's, wherever the bug was compiled.
        if "service=1" in row.node_options and not (row.place and row.place.own):
            row.why, row.place = f"{row.why} in {fault.site.owner}", None
    elif row.passed:
        row.verdict = UNFIT if fault.proves_engine else FAILED
        row.why = f"not reported: is {fault.site.owner} compiled with {tool.build}, and nothing suppressed?"
    return row


def under(tool, options):
    logs = options.out / tool.name
    logs.mkdir(exist_ok=True)
    for old in logs.glob("*.node[123].[0-9].log"):
        old.unlink()
    clean = judge(tool, options, CLEAN)
    if not clean.passed:
        others = [*(fault.name for fault in tool.faults), SNAPSHOT]
        return [clean, *(Row(tool, run, SKIPPED, "needs a clean run") for run in others)]
    rows = [judge(tool, options, fault.name, fault) for fault in tool.faults]
    if not any(row.planted for row, fault in zip(rows, tool.faults) if fault.proves_engine):
        clean.verdict, clean.why = UNFIT, f"{clean.why}, but nothing shows that the tool sees the engine"
        return [clean, *rows, Row(tool, SNAPSHOT, SKIPPED, "needs a clean run")]
    if clean.saves == snapshots.NO:
        return [clean, *rows, Row(tool, SNAPSHOT, SKIPPED, "the engine has no snapshots")]
    return [clean, *rows, judge(tool, options, SNAPSHOT)]
