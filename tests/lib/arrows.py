# SPDX-License-Identifier: Apache-2.0
"""Which module may depend on which. usage: arrows.py [OBJECTS [FOLDER ...]]

An arrow is an #include, or a symbol that one object file takes from another. Arrows point down, and at most three
files call each other in a circle. The top of a layer holds only installed headers, and examples and bindings include
no others. Exit code 1, with a line for each finding, where that is not so.
"""
import functools
import os
import re
import subprocess
import sys
from pathlib import Path

LAYERS = "guard", "failpoints", "wal", "raftlog"
# These are the parts of each folder, from the bottom up. Parts joined by | lie side by side, and do not know each
# other. "." stands for the folder's own files, and "*" for each subfolder. A part without a row here is a module.
ORDER = {
    ".": "guard failpoints wal raftlog examples|asan-ci|deploy tests",
    "guard": ". support violation mitigation arena fault heap|tool",
    "guard/arena": "memory window",
    "guard/heap": "checks|jemalloc .",
    "failpoints": ". language sites control tool|chaos|matrix",
    "wal": ". disk log recovery repair shared",
    "raftlog": ". trouble node libraft watchdog|net apply|storage|protocol|history multiraft replay replica|uv_storage "
               "main|resp test_node|tool|bindings",
    "raftlog/bindings": "cpp|rust",
    "raftlog/tool": "status|wal backup .|kv converge",
    "raftlog/tool/converge": ".|baseline",
    "raftlog/tool/kv": "data|support arena|lmdb|tool backend server .",
    "examples": ".|*",
    "deploy": "link",
}
# Only these modules have subfolders, which may know each other.
NESTED = "raftlog/replica/", "raftlog/libraft/", "raftlog/bindings/rust/", "examples/", "tests/"
# These are built as users build them, so they include only installed headers and those of their own module.
OUTSIDE = "examples/", "raftlog/bindings/"
SOURCES = ".c", ".h", ".cpp", ".hpp", ".rs", ".go"
LARGEST_CIRCLE = 3


@functools.cache
def place(file):
    """Returns the level and the name of each part on the way to the file's module, or None if it lies in none."""
    folder, way = Path(), []
    for part in *file.parent.parts, ".":
        if str(folder) not in ORDER:
            return way if part == "." or str(file).startswith(NESTED) else None
        rows = [row.split("|") for row in ORDER[str(folder)].split()]
        if not (levels := [level for level, row in enumerate(rows) if part in row or "*" in row]):
            return None
        way.append((levels[0], part))
        folder /= part
    return way


def may_know(source, target):
    fork = next(((own, other) for own, other in zip(place(source), place(target)) if own != other), None)
    return fork is None or fork[0][0] > fork[1][0]


@functools.cache
def is_installed(file):
    return len(file.parts) == 2 and file.parts[0] in LAYERS or file.parent == Path("raftlog/bindings/cpp")


@functools.cache
def included(file):
    return re.findall(r'^ *# *include *[<"](.*?)[>"]', file.read_text(), re.M)


def includes(files):
    staged = {f"raftguard/{f.name}": f for f in files if is_installed(f)}
    for file in files:
        for name in included(file):
            places = staged.get(name), Path(os.path.normpath(file.parent / name)), Path(name)
            if header := next((p for p in places if p in files), None):
                yield file, header, "#include"


def calls(files, objects):
    sources = {str(objects / f.with_suffix(".o")): f for f in files if f.suffix == ".c" and f.parts[0] in LAYERS}
    listing = subprocess.run(["nm", "-AgP", *sources], stdout=subprocess.PIPE, text=True, check=True).stdout
    symbols = [(sources[o], name, kind) for o, name, kind in re.findall(r"^(.*): (\S+) (\S)", listing, re.M)]
    # What a preloaded library exports is found at run time, and makes no arrow.
    folders_of = {f: [str(folder) for folder in f.parents] for f in sources.values()}
    defined = {(folder, name): f for f, name, kind in symbols
               if kind not in "Uwv" and f.name not in ("foreign.c", "preload.c")
               and (name.startswith("rguard__") or f.parent.name != "heap") for folder in folders_of[f]}
    for file, name, kind in symbols:
        # Two programs may use one name, so the nearest definition counts. Only our prefix leads out of a layer.
        folders = folders_of[file] if name.startswith("rguard_") else folders_of[file][:-1]
        if kind in "Uwv" and (target := next((defined[f, name] for f in folders if (f, name) in defined), None)):
            yield file, target, name


def circles(arrows):
    reach = {}
    # Strings compare much faster than paths.
    for source, target, _ in arrows:
        reach.setdefault(str(source), set()).add(str(target))
    for middle, beyond in reach.items():
        for reached in reach.values():
            if middle in reached:
                reached |= beyond
    return {tuple(sorted(b for b in reach[a] if a in reach.get(b, ()))) for a in reach}


def header_findings(files, staged):
    for layer in LAYERS:
        for file in Path(layer).glob("[!.]*"):
            if file.is_file() and file.suffix not in (".md", ".mk") and not (
                    file.suffix == ".h" and (staged / file.name).exists()):
                yield f"{file}: lies at the top of a layer, and is no installed header"
    installed = {f"raftguard/{f.name}" for f in files if is_installed(f)}
    for file in files:
        if is_installed(file) and re.search(r'\brguard__|^ *# *include *"', file.read_text(), re.M):
            yield f"{file}: is installed, and uses a private name or header"
        # A build folder keeps the copy of a header that is no longer installed, so the compiler may not notice.
        for name in included(file):
            if name.startswith("raftguard/") and name not in installed:
                yield f"{file}: includes <{name}>, which is not installed"


def findings(objects):
    tops = [top for top in Path().iterdir() if not top.name.startswith((".", "build"))]
    files = {f for top in tops for f in top.rglob("*") if f.suffix in SOURCES and "target" not in f.parts}
    # Of the folders for versions of libraft, only one is built.
    files -= {f for f in Path("raftlog/libraft").glob("*/*.c") if not (objects / f.with_suffix(".o")).exists()}
    yield from header_findings(files, objects.parent / "include/raftguard")
    yield from (f"{f}: lies in no module" for f in files if not place(f))
    files = {f for f in files if place(f) and not (is_installed(f) and f.suffix == ".c")}
    arrows = [*includes(files), *calls(files, objects)]
    for source, target, what in arrows:
        is_private = str(source).startswith(OUTSIDE) and place(source) != place(target) and not is_installed(target)
        if is_private or not may_know(source, target):
            yield f"{source}: must not know {target} ({what})"
    for first, *others in (c for c in circles(arrows) if len(c) > LARGEST_CIRCLE):
        yield f"{first}: in a circle with {', '.join(map(str, others))}"


if __name__ == "__main__":
    objects, *folders = sys.argv[1:] or ["build/obj"]
    found = sorted(line for line in findings(Path(objects)) if line.startswith(tuple(folders) or ""))
    sys.exit("\n".join(f"lint: {line}" for line in found) or 0)
