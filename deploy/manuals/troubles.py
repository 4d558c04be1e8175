# SPDX-License-Identifier: Apache-2.0
"""Reads the table of troubles from its source, and makes the manual's list of it."""
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

FOLDER = Path(__file__).parents[2] / "raftlog/trouble"
STRING = r'"(?:[^"\\]|\\.)*"'
TEXT = rf"(?:{STRING}|[A-Z_\s])+"
KINDS = {"LASTS": "Troubles that last", "HAPPENS": "Incidents", "ASKED": "What only the status shows"}


class Trouble(NamedTuple):
    code: str
    kind: str
    severity: str
    sentence: str
    remedy: str


def rows() -> list[Trouble]:
    source = "".join((FOLDER / name).read_text() for name in ("advice.h", "table.c")).replace("\\\n", "")
    macros = dict(re.findall(r"#define (\w+) (.*)", source))

    def joined(text: str) -> str:
        return "".join(part[1:-1].encode().decode("unicode_escape") if part[0] == '"' else joined(macros[part])
                       for part in re.findall(rf"{STRING}|\w+", text))

    found = re.findall(rf'\{{"(\w+)",\s*(\w+),\s*(\w+),({TEXT}),({TEXT})\}}', source)
    if len(found) != source.count('\n    {"'):
        raise ValueError("a row of table.c cannot be read")
    return sorted(Trouble(code, kind, severity.lower(), joined(sentence), joined(remedy))
                  for code, kind, severity, sentence, remedy in found)


def prose(text: str) -> str:
    marked = re.sub(r"--[a-z-]+|\w+\(\)|RGUARD_[\w=]+|\bDIR\b[/\w-]*", r"`\g<0>`", text)
    return textwrap.fill(marked, 120, break_on_hyphens=False)


def page() -> Iterator[str]:
    words = {"status": "rguard-status", "reject": "rguard-reject", "member": "rguard-member ADDRESS"}
    for kind, title in KINDS.items():
        yield f"## {title}"
        for row in (row for row in rows() if row.kind == kind):
            yield f"### {row.code}"
            remedy = re.sub(r"\{(\w+)\}", lambda word: words.get(word[1], word[1].upper()), row.remedy)
            for part in re.findall(r"(?:^  .*\n)+|.+", f"*{row.severity}.* {row.sentence} {remedy}\n", re.M):
                yield f"```sh not-run\n{textwrap.dedent(part)}```" if part[0] == " " else prose(part)
