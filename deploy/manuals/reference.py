# SPDX-License-Identifier: Apache-2.0
"""Writes the manual's tables of functions, callbacks and options, from the comments of the public headers.
It also writes the list of troubles.

usage: reference.py [--check]

An option gets its whole comment. A function or a callback gets one sentence: the first one whose subject is its name
alone, as in "thaw() follows", or else the comment's first. The text outside a page's two markers is kept.

Run it at the top of the checkout. With --check it writes nothing, and the exit code is 1 if a page is out of date.
"""
import os
import re
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

import header
import troubles

FOLDER = Path("docs/reference")
BEGIN, END = "<!-- begin: make reference -->\n", "<!-- end: make reference -->\n"
LAYERS = "raftlog", "guard", "wal", "failpoints"
FIRST = "raftguard request engine options error service main raftlog".split()
PATHS = [path for layer in LAYERS for path in sorted(Path(layer).glob("*.h"))]
PATHS.sort(key=lambda path: FIRST.index(path.stem) if path.stem in FIRST else len(FIRST))
SOURCES = {path: path.read_text() for path in PATHS}
REPLICA, HOST = "struct rguard_replica_options", "struct rguard_host_options"
# These fields are only checked, and choose nothing.
CHECKS = "size", "defaults"
CODE = re.compile(r"""(?P<page>docs/[\w/-]+\.md)(?P<anchor>\#[\w-]+)? | `[^`]*` | "[^"]*"
    | \*?@\w+(?:->\w+|\(@\w+\))? | (?:struct\ |enum\ |-)?\b(?:rguard|RGUARD)_\w+(?:\.\w+)?(?:\(\))? | \b[\w.]+\(\d?\)
    | \b\w+(?:\.|->)[a-z]\w* | \b\w*_\w+ | (?<!\w)(?:--[a-z][\w-]*|-E[A-Z]+|/[a-z]+) | \bNULL\b""", re.X)

# A row has the names that share a description, and that description.
Row = tuple[list[str], str]


def functions() -> Iterator[str]:
    for path, source in SOURCES.items():
        rows = [(names, text, thread(comment)) for comment, code in header.pieces(source)
                for names, text in summaries([name for _, name, _ in header.FUNCTION.findall(code)], comment)]
        if rows:
            rows.sort(key=lambda row: row[0] != ["rguard_main"])
            yield f"## [`<raftguard/{path.name}>`](../../{path})"
            yield f"Link with `pkg-config --libs {header.packages(path.name)}`."
            titles = ["function", "what it does", *["thread"] * any(row[2] for row in rows)]
            yield table(titles, (([f"{name}()" for name in names], text, on) for names, text, on in rows))


def callbacks() -> Iterator[str]:
    for name in "struct rguard_engine", "enum rguard_engine_flag", "struct rguard_program", "struct rguard_flag":
        yield heading(name)
        yield table(["name", "meaning"], (row for member in members(name) for row in summaries(*member)))
    yield "## Callbacks that are arguments"
    pieces = (piece for source in SOURCES.values() for piece in header.pieces(source))
    yield table(["type", "meaning"], (row for comment, code in pieces
                                      for row in summaries(re.findall(r"typedef .*?\(\*(\w+)\)", code), comment)))


def options() -> Iterator[str]:
    rows = list(members(REPLICA))
    yield table(["option", "meaning"], sorted(rows, key=lambda row: row[0] == ["raft"]))
    for name in "policy", "on_repeat", "founding_mode", "repair", "torn_tail":
        yield f"### `enum rguard_{name}`"
        yield table(["value", "meaning"], members(f"enum rguard_{name}"))


def other_options() -> Iterator[str]:
    structs = re.findall(r"^(struct rguard_(?:\w+_options|test_node|test_verb))\n", "".join(SOURCES.values()), re.M)
    for name in structs:
        if name != REPLICA:
            yield heading(name)
            shared = "See the same option of a replica (docs/reference/options.md)." if name == HOST else ""
            yield table(["option", "meaning"], ((names, text or shared) for names, text in members(name)))


def definition(name: str) -> tuple[Path, str]:
    """Returns the header that defines a struct or an enum, and the lines between its braces."""
    return next((path, match[1]) for path, source in SOURCES.items()
                if (match := re.search(rf"^{name}\s\{{\n(.*?)^\}};", source, re.M | re.S)))


def members(name: str) -> Iterator[Row]:
    """A comment describes the declaration on its line, or else those below it, up to an empty line."""
    body = re.sub(r"^ +(\w.*;) +(/\*.*\*/)$", r"\2\n\1\n", definition(name)[1], flags=re.M)
    for comment, code in header.PIECE.findall(re.sub(r"^ +", "", body, flags=re.M)):
        code = re.sub(r"\(\*(\w+)\)\([^;]*|\[.*?\]", r"\1", code)
        if names := [each for each in re.findall(r"(\w+)(?: = [^,]*|[,;])", code) if each not in CHECKS]:
            yield names, re.sub(r"^\* ?", "", comment, flags=re.M)


def summaries(names: list[str], comment: str) -> list[Row]:
    """Gives each name its sentence of the comment. Names with the same sentence share a row."""
    sentences = [sentence for paragraph in comment.split("\n\n")
                 for sentence in re.split(r"(?<=\.) ", " ".join(paragraph.split()))]
    rows: dict[str, list[str]] = {}
    for name in names:
        own = (match[1][0].upper() + match[1][1:] for sentence in sentences
               if (match := re.match(rf"{name}\(\) (?!and )(?:is optional, and )?(.*)", sentence)))
        text = next(own, sentences[0]) if f"{name}()" in sentences[0] or len(names) > 1 else sentences[0]
        rows.setdefault(re.sub(r":$", ".", text), []).append(name)
    return [(sharing, text) for text, sharing in rows.items()]


def thread(comment: str) -> str:
    match = re.search(r"^Thread: +(.*?)\.(?:\s|$)", comment, re.M | re.S)
    return match[1] if match else ""


def heading(name: str) -> str:
    return f"## [`{name}`](../../{definition(name)[0]})"


def table(titles: list[str], rows: Iterable[tuple[list[str], str] | tuple[list[str], str, str]]) -> str:
    lines = [f"| {' | '.join(titles)} |", "|---" * len(titles) + "|"]
    for row in rows:
        names = ", ".join(f"`{name}`" for name in row[0])
        if not row[1].strip():
            sys.exit(f"no comment in the public headers describes {names}")
        lines.append(f"| {' | '.join([names, *map(markdown, row[1:])][:len(titles)])} |")
    return "\n".join(lines)


def markdown(comment: str) -> str:
    """Names become code, headers and pages become links, and what 0 or NULL means becomes bold."""
    text = CODE.sub(code_or_link, " ".join(comment.split())).replace("|", r"\|")
    return re.sub(r"(?:\b0|`NULL`) means .*?(?=[,;:.](?: |$))", r"**\g<0>**", text)


def code_or_link(match: re.Match[str]) -> str:
    if path := next((path for path in PATHS if path.name == match[0]), None):
        return f"[{path.name}](../../{path})"
    if not match["page"]:
        return f"`{match[0].strip('`').replace('@', '')}`"
    title = Path(match["page"]).read_text().partition("\n")[0].removeprefix("# ")
    return f"[{title}]({os.path.relpath(match['page'], FOLDER)}{match['anchor'] or ''})"


def main(arguments: list[str]) -> str | None:
    if arguments not in ([], ["--check"]):
        return __doc__
    pages = {"functions": functions, "callbacks": callbacks, "options": options, "other-options": other_options,
             "troubles": troubles.page}
    stale = []
    for name, blocks in pages.items():
        page = FOLDER / f"{name}.md"
        old = page.read_text()
        new = old[:old.index(BEGIN)] + BEGIN + "\n" + "\n\n".join(blocks()) + "\n\n" + old[old.index(END):]
        if not arguments:
            page.write_text(new)
        elif new != old:
            stale.append(f"{page}: out of date; run make reference")
    return "\n".join(stale) or None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
