# SPDX-License-Identifier: Apache-2.0
"""The command line of asan-ci/run."""
import argparse
import resource
import signal
import sys
from pathlib import Path

import formats
import runs
from tools import TOOLS

ABOUT = """Runs a node program under ASan, UBSan, TSan and Valgrind, in three-node clusters on loopback. Each tool must
be silent in a clean run, report the faults that are then planted for it, and be silent when snapshots are saved
and loaded. See docs/testing/sanitizers.md."""
EXIT_CODES = """Exit codes: 0 all passed; 1 a run failed; 2 none failed, but one could not be judged; 64 usage;
74 a file cannot be written; 130 interrupted."""


class Parser(argparse.ArgumentParser):
    def error(self, message):
        self.exit(64, f"{self.prog}: {message} (see --help)\n")


def positive(text):
    if not 0 < int(text) < 10**9:
        raise ValueError
    return int(text)


def parse():
    parser = Parser(description=ABOUT, epilog=EXIT_CODES, allow_abbrev=False)
    add = parser.add_argument
    add("--node", metavar="CMD", help="the program, run by sh; {tool} in it stands for the name of the tool")
    for name in TOOLS:
        add(f"--{name}", metavar="CMD", help=f"the program for {name}, instead of --node")
    add("--tools", metavar="LIST", help=f"some of {','.join(TOOLS)}; default: all that have a program")
    add("--out", metavar="DIR", type=Path, default="sanitizer-reports",
        help="for junit.xml, report.sarif, report.txt and the logs; default: %(default)s")
    add("--source", metavar="DIR", type=Path, default=".", help="the top of your sources; default: here")
    add("--writes", metavar="N", type=positive, default=1500, help="in a clean run; default: %(default)s")
    add("--timeout", metavar="SECONDS", type=positive, default=120,
        help="for each step, and more by what the writes so far have taken; default: %(default)s")
    add("--rate", metavar="N", type=positive, help="at most so many writes a second; default: what the engine carries")
    options = parser.parse_args()

    given = {name: options.node if vars(options)[name] is None else vars(options)[name] for name in TOOLS}
    names = [name for name in TOOLS if given[name] is not None] if options.tools is None else options.tools.split(",")
    if not names:
        parser.error("--node is needed")
    for name in names:
        if name not in TOOLS:
            parser.error(f"--tools: {name!r} is none of {', '.join(TOOLS)}")
        if not (given[name] or "").strip():
            parser.error(f"no program for {name}: --node or --{name} is needed")
    if not options.source.is_dir():
        parser.error(f"--source: {options.source} is no directory")
    options.source = options.source.resolve()
    options.programs = {name: given[name].strip().replace("{tool}", name) for name in names}
    return options


def run_all(options):
    options.out.mkdir(parents=True, exist_ok=True)
    for name in formats.FILES:  # those of an earlier run must not pass for this one's
        (options.out / name).unlink(missing_ok=True)
    rows = []
    print(formats.HEADING, flush=True)
    for name in options.programs:
        for row in runs.under(TOOLS[name], options):
            print(formats.line(row), flush=True)
            rows.append(row)
    for name, write in formats.FILES.items():
        (options.out / name).write_text(write(rows) + "\n", encoding="utf-8")
    print(formats.ending(rows))
    verdicts = {row.verdict for row in rows}
    return 1 if runs.FAILED in verdicts else 2 if runs.UNFIT in verdicts else 0


def main():
    options = parse()
    sys.stdout.reconfigure(errors="replace")
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    for signo in signal.SIGTERM, signal.SIGHUP:
        signal.signal(signo, signal.default_int_handler)
    try:
        return run_all(options)
    except KeyboardInterrupt:
        print("interrupted", file=sys.stderr)
        return 130
    except OSError as error:
        print(f"{Path(sys.argv[0]).name}: {error}", file=sys.stderr)
        return 74
