# SPDX-License-Identifier: Apache-2.0
"""Holds the manual to what it says. usage: manual.py names | commands [SHELL] | page FILE | machines

names: the links, source paths, make targets and rguard_ names of every page exist. Each excuse of the simulator
is named on the page that it cites, in a comment beside its limit.
The tutorial quotes its example as it is, and the README quotes a report that the heap's guide gets from a run.
The pages that the source cites exist.

commands: the blocks of a page run as one script under `sh -e`, in a temporary stand-in for the checkout.

    ```sh           is run, with free ports for 710x and 720x. make and apt-get do nothing: all is built already
    ```output       is what the block before it prints. "..." is any text in a line, or alone any number of lines
    ```sh not-run   is only parsed
    ```c FILE       is appended to FILE, for a command to compile. So is ```python FILE

page: the same for one page. `commands` leaves out the pages that are written for an installation. `make install-check`
gives their installed copies to `page`, which runs them in an empty folder. It also leaves out the page that needs
Debian's dqlite or cowsql, which has a test of its own.

machines: the same for the pages that use ssh, which `commands` leaves out. Only tests/system/hosts runs these.

Run it at the top of the checkout. Exit code 1, with a line for each finding.
"""
import contextlib
import os
import random
import re
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

FOLDERS = "asan-ci docs examples failpoints guard raftlog tests wal".split()
FILES = [file for folder in FOLDERS for file in sorted(Path(folder).rglob("*"))]
PAGES = [Path("README.md"), Path("CHANGELOG.md"), *(file for file in FILES if file.suffix == ".md")]
INSTALLED = [Path("docs/start/first-program.md"), Path("docs/start/try-a-fault.md"), Path("docs/guide/rocksdb.md"),
             *(Path(f"docs/testing/{name}.md")
               for name in ("failpoints", "chaos", "matrix", "measuring-recovery", "sanitizers"))]
DQLITE = Path("docs/guide/raft-uv.md")
BLOCK = re.compile(r"^```(.*?)\n(.*?)^```\n", re.M | re.S)
MAKE = re.compile(r"(?:\n|`|&& )make ([a-z][\w-]*(?:\.\d+)?)")
TUTORIAL, NODE, MAIN_LINES = Path("docs/start/first-program.md"), Path("examples/tally.c"), 24
HEAP = Path("docs/guide/heap.md")
PATIENCE = 60 if Path("Makefile").exists() else 150  # seconds for a page; the installed ones run side by side
END = "-- end of block --"
PRELUDE = 'make() { :; }\nalias apt-get=:\ncc() { command cc -Wall -Werror "$@"; }\n'


def prose(page):
    return BLOCK.sub("", page.read_text())


def anchors(page):
    """Returns the anchors of the headings, and those that a renamed heading keeps as <a id="NAME">."""
    return [re.sub(r"[^\w -]", "", title).lower().replace(" ", "-")
            for title in re.findall(r"^#+ (.*)", prose(page), re.M)] + re.findall(r'<a id="(.*?)">', prose(page))


def dead_links(page):
    for path, anchor in re.findall(r"\]\((?!https?:)([^)#]*)#?([^)]*)\)", prose(page)):
        target = page.parent / path if path else page
        if not target.exists() or anchor and anchor not in anchors(target):
            yield f"dead link: {path}#{anchor}"


def dead_paths(page):
    """A path starts at the top of the checkout; in a folder's README also anywhere in that folder."""
    for path in re.findall(r"`(\w[\w*/.-]*(?:/|\.(?:[ch]|[ch]pp|rs|go|sh|py|awk|md|gz|sched)))`", prose(page)):
        if path.startswith("build/") or f"```c {path}\n" in page.read_text():
            continue
        if not any(Path().glob(path)) and not any(page.parent.rglob(path)):
            yield f"no such file: {path}"


def unstated_excuses():
    for name, page in re.findall(r'X\(\w+, "(\w+)", "([^"#]+)', Path("tests/sim/sim_excuse.h").read_text()):
        if name not in " ".join(re.findall(r"<!--(.*?)-->", Path("docs", page).read_text())).split():
            yield f"docs/{page}: states no limit for the excuse {name}"


def blocks(page: Path, wanted: str) -> list[str]:
    return [body for kind, body in BLOCK.findall(page.read_text()) if kind == wanted]


def misquotations() -> Iterator[str]:
    source = NODE.read_text()
    for body in blocks(TUTORIAL, "c"):
        if body not in source:
            yield f"{TUTORIAL}: this block is not in {NODE}:\n{body}"
    if len(source[source.index("int main("):].splitlines()) > MAIN_LINES:
        yield f"{NODE}: its main() has more than {MAIN_LINES} lines"
    report, = blocks(Path("README.md"), "text")
    if not any(matches(output, report) for output in blocks(HEAP, "output")):
        yield f"README.md: its report is none of those in {HEAP}"


def dead_citations() -> Iterator[str]:
    for file in (*FILES, *Path("deploy").glob("*.*")):
        if file.suffix in (".c", ".h", ".sh", ".py", ".mk", ".pml", ".yml"):
            for page in re.findall(r"\bdocs/[\w/-]+\.md", file.read_text()):
                if not Path(page).exists():
                    yield f"{file}: no such page: {page}"


def names():
    yield from unstated_excuses()
    yield from misquotations()
    yield from dead_citations()
    source = " ".join(file.read_text() for file in FILES if file.suffix in (".c", ".h", ".sh"))
    known = set(re.findall(r"rguard_\w+", source, re.I))
    known.update(*(re.findall(r"RGUARD_TEST_\w+", file.read_text()) for file in FILES if file.suffix == ".py"))
    makefiles = [Path("Makefile"), *Path("deploy").glob("*.mk"), *(file for file in FILES if file.suffix == ".mk")]
    targets = re.findall(r"^([\w.-]+):", "".join(file.read_text() for file in makefiles), re.M)
    for page in PAGES:
        text = page.read_text()
        findings = [*dead_links(page), *dead_paths(page)]
        findings += [f"no such name: {name}" for name in re.findall(r"rguard_\w+", text, re.I) if name not in known]
        findings += [f"no such target: make {name}" for name in MAKE.findall(text) if name not in targets]
        yield from (f"{page}: {finding}" for finding in findings)


def free_ports(held: contextlib.ExitStack) -> Iterator[str]:
    """All but the last digit of ten free ports. A page may stop its nodes and start them again, so nobody else may take
    these meanwhile: the other tests use none below 12000, and the first of the ten is held against other pages."""
    for stem in random.sample(range(1000, 1200), 200):
        with contextlib.suppress(OSError):
            held.enter_context(socket.create_server(("127.0.0.1", 10 * stem)))
            for port in range(10 * stem + 1, 10 * stem + 10):
                for kind in socket.SOCK_STREAM, socket.SOCK_DGRAM:
                    with socket.socket(type=kind) as probe:
                        probe.bind(("127.0.0.1", port))
            yield str(stem)


def matches(expected, printed):
    pattern = "".join(r"(?:.*\n)*" if line == "..." else ".*".join(map(re.escape, line.split("..."))) + r"\n+"
                      for line in expected.splitlines())
    return re.fullmatch(pattern, printed)


def run(shell, commands, folder):
    """What each block has printed, and last what followed: the output of the block that did not end well, if any."""
    if Path("Makefile").exists():
        (folder / "build").symlink_to(Path(os.environ.get("RGUARD_BIN", "build/bin")).resolve().parent)
        (folder / "asan-ci").symlink_to(Path("asan-ci").resolve())
    (folder / "page.sh").write_text(PRELUDE + "".join(f"{c}[ $? = 0 ]\necho '{END}'\n" for c in commands))
    with open(folder / "printed", "a") as out:
        script = subprocess.Popen([shell, "-e", "page.sh"], cwd=folder, env={**os.environ, "TMPDIR": str(folder)},
                                  stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True)
        try:
            script.wait(PATIENCE)
        except subprocess.TimeoutExpired:
            out.write(f"(no end after {PATIENCE} s)\n")
            for log in sorted(folder.glob("*.log")):
                out.write(f"-- {log.name} ends with:\n{log.read_text(errors='replace')[-3000:]}\n")
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(script.pid, signal.SIGKILL)
    return (folder / "printed").read_text().split(END + "\n")


def try_page(page, shell, folder, held):
    ports = dict(zip(("710", "720"), free_ports(held)))
    text = re.sub(r"\b7[12]0(?=\d\b|\$)", lambda stem: ports[stem[0]], page.read_text())
    commands, expected = [], []
    for kind, body in BLOCK.findall(text):
        if kind == "sh":
            commands.append(body)
            expected.append("...")
        elif kind == "output":
            expected[-1] = body
        elif kind.startswith(("c ", "python ")):
            with open(folder / kind.split()[1], "a") as file:
                file.write(body)
        elif kind == "sh not-run" and subprocess.run([shell, "-n"], input=body, text=True).returncode != 0:
            yield f"cannot be parsed:\n{body}"
    *printed, rest = run(shell, commands, folder)
    for command, wanted, got in zip(commands, expected, printed):
        if not matches(wanted, got):
            yield f"\n{command}-- should print:\n{wanted}-- but prints:\n{got}"
    if len(printed) < len(commands):
        yield f"\n{commands[len(printed)]}-- fails:\n{rest}"


def uses_ssh(page):
    return any(kind == "sh" and re.search(r"\b(ssh|scp) ", body) for kind, body in BLOCK.findall(page.read_text()))


def try_pages(shell="sh", machines=False, pages=tuple(page for page in PAGES if page not in (*INSTALLED, DQLITE))):
    for page in (page for page in pages if uses_ssh(page) == machines):
        with tempfile.TemporaryDirectory(prefix="rguard-manual-") as folder, contextlib.ExitStack() as held:
            yield from (f"{page}: {finding}" for finding in try_page(page, shell, Path(folder), held))


os.environ.pop("RGUARD_FOUNDING", None)  # A reader has none, so each page must found its own clusters.
signal.signal(signal.SIGTERM, signal.default_int_handler)  # no node outlives us
match sys.argv[1:]:
    case ["names"]:
        sys.exit("\n".join(names()) or 0)
    case ["commands"] | ["commands", _]:
        sys.exit("\n".join(try_pages(*sys.argv[2:])) or 0)
    case ["page", file]:
        sys.exit("\n".join(try_pages(pages=[Path(file)])) or 0)
    case ["machines"] if "RGUARD_TEST_MACHINES" in os.environ:
        sys.exit("\n".join(try_pages(machines=True)) or 0)
    case _:
        sys.exit(__doc__)
