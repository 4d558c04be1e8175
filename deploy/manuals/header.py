# SPDX-License-Identifier: Apache-2.0
"""Makes the man page of a header. A rule of dashes opens a section. A comment at the margin describes the declarations
right below it, or stands for itself. Structs and enums are shown with their comments, macros without their bodies."""
import re
import textwrap
from collections.abc import Iterator

import roff

PIECE = re.compile(r"""
    (?:^/\*(?P<comment>(?:(?!\*/)[\s\S])*)\*/\n)?
    (?P<code>(?:^(?!/\*).+\n|^\n(?=\ ))*)""", re.M | re.X)
FUNCTION = re.compile(r"^RGUARD_\w+\s([^;(]*?)\b(rguard_\w+)(\([^;]*;)", re.M)
ITEM = re.compile(r"(-|\d\.|@\w+:|[A-Z][a-z]+:) +(.*)")
INLINE = re.compile(r"^static inline ([^;({]*\brguard_\w+[^_]\([^;{]*\))\n\{\n(?s:.*?)^\}", re.M)
# A program links these packages of pkg-config for a header's functions. All other headers need raftguard.
PACKAGES = {
    "raftguard.h": "raftguard-main raftguard-heap",
    "main.h": "raftguard-main",
    "test_node.h": "raftguard-test-node",
    "failpoint.h": "raftguard-fp",
    "plant.h": "raftguard-fp",
    "guard.h": "raftguard-guard",
    "trace.h": "raftguard-guard",
    "wal.h": "raftguard-wal",
}


def packages(name: str) -> str:
    return PACKAGES.get(name, "raftguard")


def functions(source: str) -> list[str]:
    return [name for _, code in pieces(source) for _, name, _ in FUNCTION.findall(code)]


def pieces(source: str) -> Iterator[tuple[str, str]]:
    """Yields (comment, code), without what only the compiler needs. A public inline function loses its body."""
    source = INLINE.sub(r"RGUARD_API \1;", source)
    source = re.sub(r"(/\* -+ behind the macro.*\n)(?s:.*)", r"\1/* Only in the header. */\n", source)
    for needless in (r"\A.*\n#ifndef .*\n#define .*\n", r"^#ifdef __clang__\n.*\n#endif\n",
                     r"^#ifdef __cplusplus\n(?:.+\n)+?#endif\n", r"^#include.*\n",
                     r"^#define .* \(\(void\)0\)\n", r"^#(if|else|endif).*\n",
                     r"(?<=\{)\n#define .*\n.*\n#undef .*\n"):
        source = re.sub(needless, "", source, flags=re.M)
    for comment, code in PIECE.findall(source):
        if comment or code:
            yield re.sub(r"^ \* ?|\A ", "", comment, flags=re.M).rstrip(), code.replace("{};", "{ /* those above */ };")


def summary(source: str) -> str:
    """The first clause of the opening comment."""
    opening = " ".join(next(pieces(source))[0].split())
    return re.match(r".{16,90}?(?=[.:;] | \(|\.$)|.*?(?= that |[.,] |$)", opening)[0]


def paragraph(text):
    """Lines that are indented go on with an item, or else are a picture or a table."""
    for first, below in re.findall(r"^(\S.*\n)?((?: .*\n)*)", text + "\n", re.M):
        item = ITEM.match(first)
        if item:
            tag = r"\(bu" if item[1] == "-" else roff.prose(item[1])
            yield from (f'.IP "{tag}" {10 if tag.endswith(":") else 3}', roff.prose(item[2]))
        elif first:
            yield roff.prose(first)
        if item and below and not re.search(r"\S  ", below):
            yield roff.prose(below)
        elif below:
            yield from roff.verbatim(textwrap.indent(textwrap.dedent(below), "  ").splitlines())


def paragraphs(comment):
    for i, text in enumerate(comment.split("\n\n")):
        if re.fullmatch(r"[A-Z]{4}[A-Z ]*(\b.*[^.:])?", text):
            yield ".SS " + roff.escape(text)
        elif text:
            yield from [".PP"] * (i > 0) + list(paragraph(text))


def hanging(line, indent):
    return [f".in +{indent + 4}n", ".ti -4n", line, ".in"]


def declarations(code):
    """Each is filled to the reader's width."""
    code = re.sub(r"^(#define \w+\((?!X\)).*?\))(?:.*\\\n)*.*", r"\1", code, flags=re.M)
    code = re.sub(r" *\\$", "", FUNCTION.sub(r"\1\2\3", code), flags=re.M)
    code = re.sub(r"\n +\* (?=\S)|(?<=,)\n {5,}", " ", re.sub(r"\n +\*(?=\n)", "", code))
    for line in code.splitlines():
        text = " ".join(line.split())
        shown = roff.prose(text) if text.startswith("/*") else roff.bold(text)
        yield from hanging(shown, 4 * line.startswith(" ")) if text else [".sp"]


def page(name, source):
    yield from (".SH SYNOPSIS", roff.bold(f"#include <raftguard/{name}>"), ".PP",
                roff.escape(f"cc program.c $(pkg-config --cflags --libs {packages(name)})"), ".SH DESCRIPTION")
    for comment, code in pieces(source):
        if comment.startswith("----"):
            yield ".SH " + roff.escape(re.sub(r"^[^(]+", lambda title: title[0].upper(), comment.strip("- ")))
        elif "{" in code.partition("#define")[0] or "(X)" in code:
            yield from (".PP", *paragraphs(comment), ".PP", *declarations(code))
        elif code:
            yield from (".PP", *declarations(code), ".RS 7", *paragraphs(comment), ".RE")
        else:
            yield from (".PP", *paragraphs(comment))
