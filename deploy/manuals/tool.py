# SPDX-License-Identifier: Apache-2.0
"""Reads a tool's --help, and makes its man page. A help has these parts:

    usage: TOOL FORM          further forms are indented; "TOOL WORD --help" has a help of its own
    Prose, at the margin.
      TERM  what it means     a command or an option; the meaning goes on in lines that are indented further
    exit: 0 done, 1 ...       to the end of its paragraph

A file TOOL.txt in this folder has the keys of the tool's JSON, as prose and terms.
"""
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import roff

SUMMARIES = {
    "rguard-backup": "save a node's data, or restore it into a new cluster",
    "rguard-chaos": "run scripts that inject faults into a cluster under load",
    "rguard-converge": "inject faults into real clusters and time their recovery",
    "rguard-doctor": "tell what this machine can do for raftguard",
    "rguard-fp": "arm and watch the failpoints of a running process",
    "rguard-kv": "replicated key-value server for Redis clients",
    "rguard-member": "list and change the members of a cluster",
    "rguard-recover": "make a new cluster of a member that is left",
    "rguard-reject": "have a cluster apply an entry that keeps failing as nothing",
    "rguard-sanitize": "run a node program under the sanitizers, with planted faults",
    "rguard-status": "say how a cluster is, and what mends each trouble",
    "rguard-wal": "verify, repair, export and import a write-ahead log",
}
TERM = re.compile(r"( {2,6}(?=-)|  (?=\S))")


class Help:
    """forms and terms: [syntax, meaning]. parts: the terms and the paragraphs, whose syntax is "", in their order."""

    def __init__(self, *command):
        self.command = " ".join([command[0].name, *command[1:]])
        text = subprocess.check_output([*command, "--help"], text=True, env={**os.environ, "COLUMNS": "1000"})
        usage, rest = re.fullmatch(r"usage: (.*\n(?: {7}.*\n)*)((?s:.*))", text).groups()
        self.forms = [columns(form) for form in re.sub(r"\n {8,}", " ", usage).splitlines()]
        exits = re.search(r"\b[Ee]xit(?: codes?)?: (0 (?:.+\n)+)", rest)
        self.exits = re.findall(r"(\d+) (.+?)(?:[,;] (?=\d+ )|\.?$)", " ".join(exits[1].split())) if exits else []
        self.parts = parts(rest.replace(exits[0], "") if exits else rest)
        self.terms = [part for part in self.parts if part[0]]


def columns(line, column=0):
    """Two blanks part a term from its meaning; so does one in front of the column where meanings begin."""
    syntax, _, meaning = line.strip().partition("  ")
    if not meaning and column and re.match(r" [a-z]", line[column - 1:]):
        syntax, meaning = line[:column], line[column:]
    return [syntax.strip(), meaning.strip()]


def parts(text):
    found, column, before = [], 0, ""
    for line, indent_below in re.findall(r"(.*)\n(?=( {8,})?)", text + "\n"):
        if TERM.match(line):
            column = len(indent_below) or column
            found.append(columns(line, column))
            column = line.rindex(found[-1][1]) if found[-1][1] else column
        elif line.lstrip().startswith("[-") and before and not found[-1][1]:
            syntax, meaning = columns(line)
            found[-1] = [f"{found[-1][0]} {syntax}", meaning]
        elif line and before and (line[0] == " " or not found[-1][0]):
            found[-1][1] += " " + line.strip()
        elif line:
            found.append(["", line])
        before = line
    return found


def read(path):
    """The tool's help, then those of its commands that have one."""
    first = Help(path)
    return [first, *(Help(path, word) for form, _ in first.forms for word in re.findall(r"^\S+ (\w+) --help", form))]


def paragraphs(found: list[list[str]]) -> Iterator[str]:
    for syntax, meaning in found:
        yield from (".TP", roff.syntax(syntax)) if syntax else (".PP",)
        yield roff.prose(meaning) or "."


def page(helps):
    for help in helps:
        heading = ".SH" if help is helps[0] else ".SS"
        yield ".SH SYNOPSIS" if help is helps[0] else ".SH " + roff.escape(help.command.upper())
        for syntax, meaning in help.forms:
            yield from (".in +4n", ".ti -4n", roff.syntax(syntax), ".br", roff.prose(meaning) or ".", ".in")
        yield f"{heading} DESCRIPTION"
        yield from paragraphs(help.parts)
        if help.exits:
            yield f"{heading} EXIT STATUS"
        for code, meaning in help.exits:
            yield from (".TP", roff.bold(code), roff.prose(meaning))
    keys = Path(__file__).with_name(f"{helps[0].command}.txt")
    if keys.exists():
        yield ".SH JSON"
        yield from paragraphs(parts(keys.read_text()))
