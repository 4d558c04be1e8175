# SPDX-License-Identifier: Apache-2.0
"""The sections of the report: which systems take turns under which loads.

Each round starts every system anew, fills it, and gives it every load. A figure is the median of the rounds. A ratio is
that of two such medians, and its spread is that of the ratios within each round."""
import contextlib
import itertools
import json
import shutil
import statistics
import subprocess
import tempfile
from argparse import Namespace
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple, TypeVar

import devices
import loads
import pauses
import restart
import service
import systems
from loads import LOADS, PACED, PIPELINED, Failure, Figures, Load
from report import Row, say
from systems import Site

T = TypeVar("T")


class System(NamedTuple):
    name: str
    label: str
    keys: int = 10_000
    options: Sequence[str] = ()  # These are for rguard-kv.
    longer: int = 1  # A load runs this many times as long, so that it spans several snapshots.
    other: bool = False  # The program is that of --other.

    def is_ours(self) -> bool:
        return self.name not in (*PEERS, "floor", "disk") and not self.other

    def twin(self) -> "System":
        return self._replace(name=f"{self.name}-other", label=f"{self.label} (other)", other=True)


SYSTEMS = {system.name: system for system in [
    System("redis", "one Redis, 100,000 keys", 100_000),
    System("floor", "three that only forward and sync", 100_000),
    System("100k", "raftguard, 100,000 keys", 100_000),
    System("guarded", "raftguard, 10,000 keys"),
    System("off", "raftguard, guards off", options=["--guards", "off"]),
    System("tls", "raftguard with TLS, 10,000 keys"),
    System("1m", "raftguard, 1,000,000 keys", 1_000_000, longer=2),
    System("10m", "raftguard, 10,000,000 keys", 10_000_000, longer=5),
    System("bare", "libraft and raft_uv, 10,000 keys", options=["--raft", "bare"]),
    System("etcd", "etcd, 10,000 keys")]}
# These systems are not rguard-kv. Each has its class, a program that it needs, and the Debian packages.
PEERS = {"redis": (systems.Redis, "redis-server", "redis-server"),
         "etcd": (systems.Etcd, "etcdctl", "etcd-server etcd-client")}

# Each comparison has its systems, the anchor first, and its loads.
COMPARISONS: dict[str, tuple[list[str], list[str]]] = {
    "ceiling": (["redis", "floor", "100k"], ["pipelined", "set50", "large", "set1", "get50", "get1"]),
    "guards": (["off", "guarded"], ["pipelined", "set50"]),
    "keys": (["guarded", "1m"], ["pipelined", "paced"]),
    "only": ([], ["pipelined", "paced", "set50", "set1", "large"])}
# These sections run counter.c. Each load has its commands in flight and their bytes.
COUNTERS = {"library": {"16 B, 4,096 in flight": (4096, 16)},
            "libraft": {"16 B, 4,096 in flight": (4096, 16), "16 B, one at a time": (1, 16)},
            "bulk": {"64 KiB, 64 in flight": (64, 64 << 10), "1 MiB, 8 in flight": (8, 1 << 20)}}
SONAMES = {"libraft.so.2": "libraft 0.15", "libraft.so.3": "libraft 0.18", "libraft.so.0": "libraft 0.22"}
DELAY_LOADS = ["set1", "set500", "failover"]
# With this delay the syncs dwarf all else in a failover, so the whole number that fit is the number in a row.
COUNTING = (10.0, 0.0)


def entrants(args: Namespace, names: list[str]) -> list[System]:
    """Returns the systems that are installed, and with --other a twin of each rguard-kv."""
    found = []
    for name in names:
        if name in PEERS and not shutil.which(PEERS[name][1]):
            say(f"{name} is left out: apt-get install {PEERS[name][2]}")
        else:
            found.append(SYSTEMS[name])
    return found + [system.twin() for system in found if args.other and system.is_ours()]


def in_turns(args: Namespace, entries: list[T], what: Callable[[T], str]) -> Iterator[T]:
    """Every second round runs backwards, so that a drift of the machine favours nobody."""
    for turn in range(args.rounds):
        for entry in entries[::-1] if turn % 2 else entries:
            say(f"round {turn + 1} of {args.rounds}: {what(entry)}")
            yield entry


@contextlib.contextmanager
def running(args: Namespace, system: System, site: Site) -> Iterator[systems.Measured]:
    cluster: systems.Measured
    if system.name in PEERS:
        cluster = PEERS[system.name][0](site)
    elif system.name == "floor":
        cluster = systems.Floor(site, args.tools / "rguard-bench-floor")
    elif system.other:
        cluster = systems.Kv(site, args.other, [*system.options])
    else:
        cluster = systems.Kv(site, args.kv, [*system.options, *args.kv_options])
    with cluster:
        if system.name.startswith("tls"):
            cluster.use_key()
        cluster.start()
        despite_elections(cluster, lambda: cluster.fill(system.keys))
        yield cluster


def despite_elections(cluster: systems.Measured, action: Callable[[], T]) -> T:
    """A stall of the machine can cost a leader its place. That is said, and the action gets one more try."""
    try:
        return action()
    except Failure as why:
        before = cluster.port
        cluster.find_leader()
        if cluster.port == before:
            raise
        say(f"the leader has changed, so a load is repeated: {why}")
        return action()


def run_loads(args: Namespace, system: System, cluster: systems.Measured, wanted: list[Load]) -> dict[Load, Figures]:
    """Large values come last, because they change the size of the state."""
    keys, seconds = system.keys, args.seconds * system.longer
    found: dict[Load, Figures] = {}

    def measure(load: Load) -> Figures:
        if load is not PACED:
            return cluster.measure(load, keys, seconds)
        rate = (found.get(PIPELINED) or measure(PIPELINED))["writes_per_s"] / 2
        return cluster.with_costs(rate * seconds, lambda: loads.paced(cluster.port, keys, rate, seconds))

    for load in sorted(wanted, key=lambda load: load.bytes):
        if system.name == "etcd" and (load is PACED or load.command != "set"):
            say(f"etcd's client does not have this load: {load.name}")
        elif system.name != "floor" or load.command == "set":
            found[load] = despite_elections(cluster, lambda: measure(load))
    cluster.verify(keys)
    return found


def conclude(load: str, system: System, runs: list[Figures], anchor: list[Figures] | None = None) -> Row:
    """`anchor` has the rounds of the system to compare with."""
    for ours, theirs in zip(runs, anchor or []):
        ours["ratio"] = ours["writes_per_s"] / theirs["writes_per_s"]
    medians = {figure: statistics.median(run[figure] for run in runs) for figure in runs[0]}
    if anchor:
        medians["ratio"] = medians["writes_per_s"] / statistics.median(run["writes_per_s"] for run in anchor)
    return {"load": load, "system": system.name, "label": system.label, "keys": system.keys,
            "ours": system.is_ours() and not system.options, **medians, "runs": runs}


def compare(args: Namespace, section: str) -> list[Row]:
    names, usual = COMPARISONS[section]
    field = entrants(args, names or args.only)
    if not field or names and field[0].name != names[0]:
        raise Failure("there is nothing to compare with")
    chosen = args.load or usual
    runs: dict[tuple[Load, str], list[Figures]] = {}
    for system in in_turns(args, field, lambda system: f"{section}: {system.label}"):
        # Unless loads are named, a large state gets only those of the section keys.
        mine = args.load or (COMPARISONS["keys"][1] if system.longer > 1 else usual)
        with running(args, system, Site(3 * [args.out])) as cluster:
            for load, figures in run_loads(args, system, cluster, [LOADS[name] for name in mine]).items():
                runs.setdefault((load, system.name), []).append(figures)
    rows = []
    for name in chosen:
        load = LOADS[name]
        for system in (system for system in field if (load, system.name) in runs):
            anchor = field[0].name + ("-other" if system.other and field[0].is_ours() else "")
            compared = system.name != anchor and load is not PACED
            rows.append(conclude(load.name, system, runs[load, system.name],
                                 runs.get((load, anchor)) if compared else None))
    return rows


def run_counter(args: Namespace, system: System, in_flight: int, size: int) -> Figures:
    if system.name == "disk":
        return {"writes_per_s": devices.third_of_disk(args.out, args.seconds / 2) / size}
    return count(args, (args.other.parent if system.other else args.tools) / "rguard-bench-counter", in_flight, size)


def count(args: Namespace, program: Path, in_flight: int, size: int) -> Figures:
    with tempfile.TemporaryDirectory(dir=args.out) as folder:
        done = subprocess.run([program, folder, *map(str, [args.seconds, in_flight, size])],
                              capture_output=True, text=True)
    if done.returncode != 0:
        raise Failure(done.stderr[-500:].strip())
    return dict(json.loads(done.stdout))


def library(args: Namespace, section: str) -> list[Row]:
    """The anchor of large commands is the disk, which the replicas share. That of small ones is --other."""
    ours = System("library", "three replicas of a counter", keys=1)
    field = [System("disk", "a third of the disk", keys=0)] if section == "bulk" else []
    if args.other and args.other.with_name("rguard-bench-counter").exists():
        field.append(ours.twin())
    elif args.other:
        say(f"--other is left out: there is no rguard-bench-counter in {args.other.parent}")
    field.append(ours)
    rows = []
    for load, (in_flight, size) in COUNTERS[section].items():
        runs: dict[System, list[Figures]] = {system: [] for system in field}
        for system in in_turns(args, field, lambda system: f"{load}: {system.label}"):
            runs[system].append(run_counter(args, system, in_flight, size))
        rows += [conclude(load, system, runs[system], None if system is field[0] else runs[field[0]])
                 for system in field]
    return rows


def libraft_of(program: Path) -> str:
    linked = subprocess.run(["ldd", program], capture_output=True, text=True).stdout.split()
    return next((name for soname, name in SONAMES.items() if soname in linked), str(program))


def libraft(args: Namespace, section: str) -> list[Row]:
    """The same counter runs on two versions of libraft. The one in --tools is the anchor."""
    if not args.second_counter or not args.second_counter.exists():
        say(f"{section} is skipped: no counter is built on a second libraft (make libraft-0.22, on Debian 12)")
        return []
    programs = [args.tools / "rguard-bench-counter", args.second_counter]
    names = [*map(libraft_of, programs)]
    rows = []
    for load, (in_flight, size) in COUNTERS[section].items():
        runs: list[list[Figures]] = [[], []]
        for i in in_turns(args, [0, 1], lambda i: f"{load}: {names[i]}"):
            runs[i].append(count(args, programs[i], in_flight, size))
        for first, second in zip(*runs):
            second["cpu_ratio"] = second["cpu_us_per_write"] / first["cpu_us_per_write"]
        rows += [conclude(load, System(name, name, keys=1), rounds) for name, rounds in zip(names, runs)]
        rows[-1]["cpu_ratio"] = rows[-1]["cpu_us_per_write"] / rows[-2]["cpu_us_per_write"]
    return rows


def take_turns(args: Namespace, members: service.Members, load: str, field: list[service.Calls]) -> list[Row]:
    """The same three members make all calls. The first of the field is the anchor of the other writes."""
    runs: dict[service.Calls, list[Figures]] = {calls: [] for calls in field}
    round_trip_ms = devices.round_trip_ms(members.site) if members.site.address != loads.HOST else None
    for calls in in_turns(args, field, lambda calls: f"{load}: {calls.label()}"):
        figures = members.short_round(calls, 0.4 * args.seconds)
        if round_trip_ms:
            figures["round_trips"] = figures["mean_ms"] / round_trip_ms
        runs[calls].append(figures)
    members.check()
    return [conclude(load, System("service", calls.label(), members.keys), runs[calls],
                     None if calls is field[0] or calls.way == service.QUERY else runs[field[0]]) for calls in field]


def default_path(args: Namespace, section: str) -> list[Row]:
    """A short round may or may not meet a snapshot. So the first row, which is measured once, spans a whole cycle."""
    if args.other:
        say("--other is left out of the section service")
    here, keys = Site(3 * [args.out]), args.store // pauses.KEY_BYTES
    with service.Members(args, keys, here) as members:
        members.start()
        members.fill(keys)
        say("a cycle of snapshots")
        cycle = members.rate(service.LEADER, args.seconds / 2, whole_cycle=True)
        store = f"A store of {members.newest_snapshots()[0].stat().st_size / 1e6:,.0f} MB, values of {pauses.SMALL} B"
        rows = [conclude(f"{store}, over a cycle of snapshots ({cycle['seconds']:.0f} s)",
                         System("service", service.LEADER.label(), keys), [cycle])]
        rows += take_turns(args, members, f"{store}, in short rounds", service.FILLED)
    with service.Members(args, 0, here) as members:
        members.start()
        rows += take_turns(args, members, "Commands of 16 B that change nothing", service.EMPTY)
    try:
        with devices.opened(args.tools / "rguard-bench-delay") as delayed:
            delayed.delay(0, service.ROUND_TRIP_MS)
            with service.Members(args, 0, delayed.site._replace(disks=here.disks)) as members:
                members.start()
                rows += take_turns(args, members, f"The same at a round trip of {service.ROUND_TRIP_MS} ms",
                                   service.DISTANT)
    except devices.Unavailable as why:
        say(f"the delayed link is left out, because this machine refuses: {why}")
    return rows


def restarts(args: Namespace, section: str) -> list[Row]:
    """The members fault in turn, one in each round."""
    if args.other:
        say("--other is left out of the section restart")
    keys, runs = args.store // pauses.KEY_BYTES, []
    with restart.Members(args, keys) as members:
        members.start()
        members.fill(keys)
        say("writing a cycle and a half of the log")
        members.age()
        for turn in range(args.rounds):
            say(f"round {turn + 1} of {args.rounds}: a memory fault")
            runs.append(members.fault(turn % 3))
        store = f"a store of {members.newest_snapshots()[0].stat().st_size / 1e6:,.0f} MB"
    return [conclude(store, System("restart", "a service", keys), runs)]


Delay = tuple[float, float] | None  # These are the ms of a sync and of a round trip; None is the machine as it is.


def delay_name(delay: Delay) -> str:
    return f"{delay[0]:g}/{delay[1]:g}" if delay else "none"


def run_delayed(args: Namespace, system: System, site: Site, chosen: list[str]) -> dict[str, Figures]:
    path = {"sync_ms": devices.sync_ms(site), "round_trip_ms": devices.round_trip_ms(site)}
    wanted = {LOADS[name]: name for name in chosen if name != "failover"}
    with running(args, system, site) as cluster:
        found = {wanted[load]: {**figures, **path, "to_least": figures["p50_ms"] / sum(path.values())}
                 for load, figures in run_loads(args, system, cluster, [*wanted]).items()}
        if "failover" in chosen:
            ms = cluster.failover_ms(system.keys)
            found["failover"] = {**path, "failover_ms": ms, "syncs": ms / path["sync_ms"]}
    return found


def delays(args: Namespace, section: str) -> list[Row]:
    """The anchor of each system is that system on the machine's own disk and loopback device."""
    field, chosen = entrants(args, ["guarded", "etcd"]), args.load or DELAY_LOADS
    entries: list[tuple[Delay, System, list[str]]] = [
        (delay, system, chosen) for delay in [None, *args.delays] for system in field]
    if "failover" in chosen and COUNTING not in args.delays:
        entries += [(COUNTING, system, ["failover"]) for system in field if system.name != "etcd"]
    runs: dict[tuple[str, Delay, str], list[Figures]] = {}
    with devices.opened(args.tools / "rguard-bench-delay") as delayed:
        for delay, system, names in in_turns(args, entries, lambda e: f"delay {delay_name(e[0])}: {e[1].label}"):
            delayed.delay(*delay or (0, 0))
            site = delayed.site if delay else Site(3 * [args.out])
            for name, figures in run_delayed(args, system, site, names).items():
                runs.setdefault((name, delay, system.name), []).append(figures)
    rows = []
    for name, (delay, system, _) in itertools.product(chosen, entries):
        if rounds := runs.get((name, delay, system.name)):
            anchor = runs[name, None, system.name] if delay and name in LOADS else None
            row = conclude(LOADS[name].name if name in LOADS else name, system, rounds, anchor)
            rows.append({**row, "delay": delay_name(delay)})
    return rows


SECTIONS = {"ceiling": compare, "library": library, "libraft": libraft, "bulk": library, "guards": compare,
            "keys": compare, "only": compare, "restart": restarts,
            # These are last, because they take the process into other namespaces.
            "service": default_path, "delays": delays}
