# SPDX-License-Identifier: Apache-2.0
"""Measures three nodes and their client on this machine, in turns with what they are compared with.

Exit codes: 0 measured or skipped, 1 could not, 64 bad usage."""
import argparse
import json
import os
import shlex
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any, NoReturn

sys.path.insert(1, str(Path(__file__).resolve().parents[2] / "lib"))
import archive  # noqa: E402
import beside_etcd  # noqa: E402
import deadly  # noqa: E402
import devices  # noqa: E402
import large  # noqa: E402
import loads  # noqa: E402
import pauses  # noqa: E402
import report  # noqa: E402
import sections  # noqa: E402
import service  # noqa: E402
import sqlite  # noqa: E402
import worst  # noqa: E402
from report import say  # noqa: E402

DEFAULT = [name for name in sections.SECTIONS if name != "only"]
ERRORS = (loads.Failure, OSError, subprocess.TimeoutExpired)


class Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        say(message)
        sys.exit(64)


def delay(text: str) -> tuple[float, float]:
    sync, round_trip = map(float, text.split("/"))
    if not (0 <= sync <= 20 and 0 <= round_trip <= 100):
        raise argparse.ArgumentTypeError("a sync takes 0 to 20 ms, and a round trip 0 to 100")
    return sync, round_trip


def arguments() -> argparse.Namespace:
    parser = Parser(prog="python3 tests/bench/cluster", description=__doc__)
    parser.add_argument("--section", nargs="+", choices=DEFAULT, default=[], help="(all)")
    parser.add_argument("--load", nargs="+", choices=[*loads.LOADS, "failover"], default=[],
                        help="instead of each section's own loads")
    parser.add_argument("--only", nargs="+", choices=sections.SYSTEMS, default=[],
                        help="compare these systems with the first of them")
    parser.add_argument("--rounds", type=int, default=3, help="(%(default)s)")
    parser.add_argument("--seconds", type=float, default=2, help="of one load (%(default)s); more from a million keys")
    parser.add_argument("--delays", nargs="+", type=delay, metavar="SYNC/ROUND_TRIP", help="in ms (1/0.5 2/2)")
    parser.add_argument("--store", type=large.size, metavar="267M", help="of the sections service and restart")
    parser.add_argument("--kv", type=Path, default="build/bin/rguard-kv", help="the server (%(default)s)")
    parser.add_argument("--kv-options", type=shlex.split, default="", metavar="TEXT",
                        help="more options for it, such as '--image-every 0'")
    parser.add_argument("--other", type=Path, metavar="KV",
                        help="a second rguard-kv, which takes turns with the first and gets no --kv-options; "
                             "so do the rguard-bench-counter and the example-sqlite in its folder")
    parser.add_argument("--tools", type=Path, default="build/bin",
                        help="has rguard-bench-counter, -floor, -delay, -table, and example-sqlite (%(default)s)")
    parser.add_argument("--second-counter", type=Path, metavar="PROGRAM",
                        help="an rguard-bench-counter that is built on another libraft, for the section libraft")
    parser.add_argument("--out", type=Path, default="build/bench-cluster",
                        help="for cluster.{json,txt,svg}; its disk is the one measured (%(default)s)")
    parser.add_argument("--size", type=large.size, metavar="100M|1G",
                        help="measure snapshots of such a state instead, into large-BYTES.{json,txt}")
    parser.add_argument("--engines", nargs="+", choices=large.ENGINES, default=large.ENGINES, help="for --size")
    parser.add_argument("--sqlite", type=Path, metavar="build/bin/example-sqlite",
                        help="measure this program beside other allocators and stock libraft instead, into "
                             "sqlite.{json,txt}; with --size: without libraft, in a store that is filled to that size")
    parser.add_argument("--heap", type=Path, action="append", default=[], metavar="librguard-heap.so",
                        help="with --sqlite: one more cluster, which preloads this allocator; may be repeated")
    parser.add_argument("--deadly", action="store_true",
                        help="with --sqlite: send a deadly command every second instead, for --seconds, and measure "
                             "how long other clients can write, into deadly.{json,txt}; the nodes get --kv-options")
    parser.add_argument("--pauses", action="store_true",
                        help="with --size: measure kills, snapshots and --seconds of overload in rguard-bench-table "
                             "instead, into pauses.{json,txt}; the nodes get --kv-options")
    parser.add_argument("--etcd", action="store_true",
                        help="with --size: measure example-rocksdb and rguard-bench-table beside the etcd on PATH "
                             "instead, into etcd.{json,txt}; the table gets --kv-options")
    parser.add_argument("--backup", action="store_true",
                        help="with --size: measure rguard-backup on example-rocksdb instead, into backup.txt")
    parser.add_argument("--rows", choices=["stops", "restarts"],
                        help="with --pauses: only what stops the writes, or only the restarts of a member (both)")
    parser.add_argument("--limit", type=float, default=420, metavar="SECONDS",
                        help="for those restarts in all; a cycle of snapshots that outlasts it is cut (%(default)s)")
    args = parser.parse_args()
    if args.rows and not args.pauses:
        parser.error("--rows needs --pauses")
    if args.pauses and (not args.size or args.sqlite or args.only or args.other or args.engines != large.ENGINES):
        parser.error("--pauses needs --size, and takes no --sqlite, --only, --other or --engines")
    if args.etcd and (not args.size or args.pauses or args.sqlite or args.only or args.other
                      or args.engines != large.ENGINES):
        parser.error("--etcd needs --size, and takes no --pauses, --sqlite, --only, --other or --engines")
    if args.backup and (not args.size or any([args.pauses, args.etcd, args.sqlite, args.only, args.other])):
        parser.error("--backup needs --size, and takes no --pauses, --etcd, --sqlite, --only or --other")
    if args.deadly and (not args.sqlite or args.size or args.only or args.other or args.seconds % 1):
        parser.error("--deadly needs --sqlite and whole --seconds, and takes no --size, --only or --other")
    if args.rounds < 1 or not 0 < args.seconds <= 30:
        parser.error("--rounds is at least 1, --seconds above 0 and at most 30")
    if (args.size or args.sqlite) and (args.section or args.delays):
        parser.error("--size and --sqlite take no --section or --delays")
    compares_heaps = args.sqlite and not args.deadly
    if (args.size or args.sqlite) and not set(args.load) <= set(sqlite.LOADS if compares_heaps else ()):
        parser.error("--sqlite takes only the loads pipelined and set50; --deadly, and --size without it, take none")
    if args.heap and not (compares_heaps and all(heap.is_file() for heap in args.heap)):
        parser.error("--heap needs --sqlite without --deadly, and a file")
    chosen = args.section + ["only"] if args.only else args.section or DEFAULT
    args.section = [name for name in sections.SECTIONS if name in chosen]
    if args.delays and "delays" not in chosen:
        parser.error("--delays needs the section delays")
    if args.second_counter and ("libraft" not in chosen or args.size or args.sqlite):
        parser.error("--second-counter needs the section libraft")
    if args.store and (not {"service", "restart"} & set(chosen) or args.size or args.sqlite):
        parser.error("--store needs the section service or restart")
    if set(args.section) <= {"service", "restart"} and args.load:
        parser.error("the sections service and restart take no --load")
    if "failover" in args.load and args.section != ["delays"]:
        parser.error("--load failover is for --section delays alone")
    if set(args.section) <= set(sections.COUNTERS) and (args.load or args.kv_options):
        parser.error("the sections library, libraft and bulk take no --load or --kv-options")
    if args.other and not os.access(args.other, os.X_OK):
        parser.error(f"--other: {args.other} is no program")
    args.only, args.load = ([*dict.fromkeys(names)] for names in (args.only, args.load))
    args.store = args.store or service.STORE_BYTES
    args.delays = [*dict.fromkeys(args.delays or [(1.0, 0.5), (2.0, 2.0)])]
    return args


def run_sections(args: argparse.Namespace, machine: dict[str, Any]) -> int:
    """Prints and saves each section when it is done. One that fails does not cost the others their figures."""
    rows: list[report.Row] = []
    text, code = "", 0
    for name in args.section:
        try:
            found = sections.SECTIONS[name](args, name)
        except ERRORS as why:
            skipped = isinstance(why, devices.Unavailable)
            say(f"{name} {'is skipped, because this machine refuses' if skipped else 'has failed'}: {why}")
            code |= not skipped
            continue
        if not found:
            continue
        if not rows:
            (args.out / "cluster.svg").write_text(report.picture(name, found))
        rows += [{"section": name, **row} for row in found]
        text += report.section(name, found)
        print(report.section(name, found), end="", flush=True)
        (args.out / "cluster.json").write_text(json.dumps({"machine": machine, "rows": rows}, indent=1))
        (args.out / "cluster.txt").write_text(text + report.LEGEND)
    print(report.LEGEND if rows else "", end="")
    return code


def run_pauses(args: argparse.Namespace, machine: dict[str, Any]) -> None:
    """Prints and saves each of the two tables when it is done."""
    found: dict[str, Any] = {"machine": machine}
    texts: list[str] = []

    def save(text: str) -> None:
        print("\n" * len(texts) + text, end="", flush=True)
        texts.append(text)
        (args.out / "pauses.json").write_text(json.dumps(found, indent=1))
        (args.out / "pauses.txt").write_text("\n".join(texts))

    if args.rows != "restarts":
        found |= pauses.measure(args)
        save(pauses.text_of(found))
    if args.rows != "stops":
        found["restarts"] = worst.measure(args)
        save(worst.text_of(found["restarts"]))


def main() -> int:
    args = arguments()
    machine = {"processors": os.cpu_count(), "kernel": os.uname().release, "load_before": os.getloadavg()[0]}
    args.out.mkdir(parents=True, exist_ok=True)
    if args.pauses:
        run_pauses(args, machine)
    elif args.etcd:
        beside_etcd.main(args, machine)
    elif args.backup:
        archive.main(args)
    elif args.deadly:
        deadly.main(args.sqlite, args.kv_options, args.out, args.rounds, int(args.seconds), machine)
    elif args.sqlite:
        sqlite.main(args, machine)
    elif args.size:
        large.main(args, machine)
    else:
        return run_sections(args, machine)
    return 0


signal.signal(signal.SIGTERM, signal.default_int_handler)  # No node outlives this process.
try:
    sys.exit(main())
except KeyboardInterrupt:
    sys.exit(130)
except ERRORS as failure:
    say(failure)
    sys.exit(1)
