# SPDX-License-Identifier: Apache-2.0
"""usage: abi.py INCLUDE LIBRARY [RELEASE.abi...]

Prints what a compiled program relies on, one fact a line: symbols, types of functions, layouts of structs, values of
constants. Given such lists of releases, it holds headers and library to them instead; exit code 1, a line a finding.

Every fact must stay. The one exception: a struct whose first field is `size` may grow. Its new fields lie beyond its
old size, because an old program leaves anything in the padding. (abidiff cannot be told just that, and sees neither
macros nor the enums that are passed as int. So libabigail reads the types, and they are compared here.)
"""
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from xml.etree import ElementTree


def run(*command, source=None):
    return subprocess.run(command, input=source, check=True, stdout=subprocess.PIPE, text=True).stdout


def spell(node, types):
    """A type, with typedefs resolved and without qualifiers."""
    def of(user):
        return spell(types[user.get("type-id")], types)

    match node.tag:
        case "typedef-decl" | "qualified-type-def" | "var-decl":
            return of(node)
        case "pointer-type-def":
            return of(node) + "*"
        case "array-type-def":
            return of(node) + "".join(f"[{each.get('length')}]" for each in node)
        case "function-type":
            return f"{of(node.find('return'))}({', '.join(map(of, node.findall('parameter')))})"
    return node.get("name")


def read_types(include, symbols):
    """libabigail's view of a file that uses all that the public headers declare."""
    headers = sorted(Path(include, "raftguard").glob("*.h"))
    source = "".join(f"#include <raftguard/{path.name}>\n" for path in headers)
    gcc = "gcc", "-I", include, "-DRGUARD_NO_FAILPOINTS", "-xc", "-"
    text = run(*gcc, "-E", "-dD", source=source)
    for name in sorted(set(re.findall(r"\b(rguard_\w+)\(", text)) & symbols):
        source += f"__typeof__({name}) *function_{name};\n"
    for kind, name in re.findall(r"\b(struct|enum) (rguard_\w+)\s*\{", text):
        source += f"{kind} {name} type_{name};\n"
    with tempfile.NamedTemporaryFile() as probe:
        run(*gcc, "-g", "-shared", "-o", probe.name, source=source)
        return ElementTree.fromstring(run("abidw", probe.name)), text


def facts(include, library):
    yield "soname", re.search(r"SONAME +(.*)", run("objdump", "-p", library))[1]
    versions = dict(re.findall(r" (rguard_\w+)@*(.*)", run("nm", "-D", "--defined-only", library)))
    tree, text = read_types(include, versions.keys())
    types = {node.get("id"): node for node in tree.iter()}
    for name, value in re.findall(r"^#define (RGUARD_(?!VERSION|NO_FAILPOINTS)\w+) ([-(\d].*)", text, re.M):
        yield f"constant {name}", value
    for node in tree.iter():
        name = node.get("name", "")
        if node.tag == "var-decl" and name.startswith("function_"):
            name = name.removeprefix("function_")
            yield f"function {name}", f"{spell(node, types)[:-1]} @{versions[name]}"
        elif node.tag == "enumerator" and name.startswith("RGUARD_"):
            yield f"constant {name}", node.get("value")
        elif node.tag == "class-decl" and name.startswith("rguard_") and len(node):
            yield f"struct {name}", str(int(node.get("size-in-bits")) // 8)
            for member in node:
                offset = int(member.get("layout-offset-in-bits")) // 8
                yield f"field {name}.{member[0].get('name')}", f"{offset} {spell(member[0], types)}"


def findings(old, new):
    for fact, was in old.items():
        may_grow = fact.startswith("struct ") and old.get(f"field {fact[7:]}.size", "").startswith("0 ")
        if fact not in new:
            yield f"{fact} is gone"
        elif new[fact] != was and not (may_grow and int(new[fact]) > int(was)):
            yield f"{fact} was {was}, and is {new[fact]}"
    for fact in sorted(new.keys() - old.keys()):
        field = re.match(r"field (\w+)", fact)
        if field and int(new[fact].split()[0]) < int(old.get(f"struct {field[1]}", 0)):
            yield f"{fact} is new, but lies within the old size"


def read(release):
    return dict(line.split(": ") for line in Path(release).read_text().splitlines())


match sys.argv[1:]:
    case [include, library]:
        print(*sorted({f"{fact}: {value}" for fact, value in facts(include, library)}), sep="\n")
    case [include, library, *releases]:
        today = dict(facts(include, library))
        sys.exit("\n".join(f"lint: {each}: {line}" for each in releases for line in findings(read(each), today)) or 0)
    case _:
        sys.exit(__doc__)
