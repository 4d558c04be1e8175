# SPDX-License-Identifier: Apache-2.0
"""Prints the share of lines that the simulator has run, by file, from gcov's counts.

The table under "Files that do not count" in README.md names the files that cannot run in the simulator, and the tests
that cover them. The exit code is 1 if a row names no file or no test.
"""
import argparse
import json
import re
import subprocess
import sys
from fnmatch import fnmatch
from pathlib import Path

MODULES = "replica", "protocol", "storage", "apply", "libraft"
README = Path("tests/sim/README.md")

# This says for each line of a file whether it has run.
Lines = dict[int, bool]


def read_counts(objects: Path) -> dict[str, Lines]:
    """Returns the lines of each source file of the modules. A file that was not linked has no line that has run."""
    notes = [str(note) for module in MODULES for note in sorted((objects / "raftlog" / module).rglob("*.gcno"))]
    output = subprocess.run(["gcov", "--json-format", "--stdout", *notes], capture_output=True, text=True).stdout
    files: dict[str, Lines] = {}
    for report in output.splitlines():
        for file in json.loads(report)["files"]:
            name = file["file"].removeprefix("./").removeprefix("raftlog/")
            if name.split("/")[0] in MODULES and Path("raftlog", name).exists():
                lines = files.setdefault(name, {})
                for line in file["lines"]:
                    lines[line["line_number"]] = lines.get(line["line_number"], False) or line["count"] > 0
    return files


def read_left_out() -> list[str]:
    """Returns the patterns of the files that do not count."""
    section = README.read_text().partition("### Files that do not count")[2].partition("\n#")[0]
    patterns: list[str] = []
    for row in re.findall(r"^\| `.*", section, re.MULTILINE):
        sources, _, tests = (re.findall(r"`([^`]+)`", cell) for cell in row.split("|")[1:4])
        missing = [name for name in sources if not list(Path().glob(name))]
        missing += [name for name in tests if not list(Path("tests").glob(f"*/{name}.*"))]
        if missing:
            sys.exit(f"{README} names {missing[0]}, which does not exist")
        if not tests:
            sys.exit(f"{README} names no test for {sources[0]}")
        patterns += [name.removeprefix("raftlog/") for name in sources]
    return patterns


def print_share(name: str, files: list[Lines]) -> None:
    run, total = sum(sum(lines.values()) for lines in files), sum(map(len, files))
    print(f"{100 * run / max(total, 1):5.1f} %  {run:5} of {total:5}  {name}")


def print_unreached(name: str, lines: Lines) -> None:
    text = Path("raftlog", name).read_text().splitlines()
    for number in sorted(number for number, has_run in lines.items() if not has_run):
        print(f"raftlog/{name}:{number}: {text[number - 1].strip()}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("objects", type=Path, help="the folder of the objects that were built with --coverage")
    parser.add_argument("--unreached", metavar="PATH", help="list the lines that have not run, in files with this path")
    arguments = parser.parse_args()
    files = dict(sorted(read_counts(arguments.objects).items()))
    if not any(any(lines.values()) for lines in files.values()):
        sys.exit(f"gcov finds no counts in {arguments.objects}; they need gcc")
    if arguments.unreached is not None:
        chosen = [name for name in files if arguments.unreached in f"raftlog/{name}"]
        if not chosen:
            sys.exit(f"no file of {', '.join(MODULES)} has {arguments.unreached} in its path")
        for name in chosen:
            print_unreached(name, files[name])
        return
    patterns = read_left_out()
    counted = {name: lines for name, lines in files.items() if not any(fnmatch(name, p) for p in patterns)}
    for name, lines in files.items():
        print_share(name + ("" if name in counted else " (does not count)"), [lines])
    print()
    for module in MODULES:
        print_share(module + "/", [lines for name, lines in counted.items() if name.startswith(module + "/")])
    print_share("together, with the files that do not count", list(files.values()))
    print_share("together", list(counted.values()))


if __name__ == "__main__":
    main()
