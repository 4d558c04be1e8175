# SPDX-License-Identifier: Apache-2.0
"""Which module may depend on which. usage: arrows.py OBJECTS [LAYER ...]

An arrow is an #include, or a symbol that one object file takes from another. Arrows point down, and at most three
files call each other in a circle. Exit code 1, with a line for each finding, where that is not so.
"""
import os
import re
import subprocess
import sys
from pathlib import Path

# From the bottom up. Modules joined by | lie side by side, and do not know each other.
LAYERS = {
    "guard": "support violation memory window fault heap|tool",
    "failpoints": "language sites control tool",
    "wal": "disk log recovery repair shared",
    "raftlog": "node libraft watchdog|net apply|storage|protocol multiraft replica|uv_storage tool",
}
LARGEST_CIRCLE = 3

# A layer's public headers lie below its modules, so each module may include them.
HEIGHT = {Path(layer, module): (height, level)
          for height, (layer, modules) in enumerate(LAYERS.items())
          for level, row in enumerate([".", *modules.split()]) for module in row.split("|")}


def module_of(file):
    return Path(*file.parent.parts[:2])


def includes(files):
    staged = {f"raftguard/{f.name}": f for f in files if len(f.parts) == 2}
    for file in files:
        for name in re.findall(r'^ *# *include *[<"](.*?)[>"]', file.read_text(), re.M):
            places = staged.get(name), Path(os.path.normpath(file.parent / name)), Path(name)
            if header := next((p for p in places if p in files), None):
                yield file, header, "#include"


def calls(files, objects):
    sources = {str(objects / f.with_suffix(".o")): f for f in files if f.suffix == ".c"}
    listing = subprocess.run(["nm", "-AgP", *sources], stdout=subprocess.PIPE, text=True, check=True).stdout
    symbols = [(sources[o], name, kind) for o, name, kind in re.findall(r"^(.*): (\S+) (\S)", listing, re.M)]
    # What a preloaded library exports is found at run time, and makes no arrow.
    defined = {(f.parts[0], name): f for f, name, kind in symbols
               if kind not in "Uwv" and f.name not in ("foreign.c", "preload.c")
               and (f.parent.name != "heap" or name.startswith("rguard__"))}
    anywhere = {name: f for (_, name), f in defined.items() if name.startswith("rguard_")}
    for file, name, kind in symbols:
        if kind in "Uwv" and (target := defined.get((file.parts[0], name), anywhere.get(name))):
            yield file, target, name


def circles(arrows):
    reach = {}
    for source, target, _ in arrows:
        reach.setdefault(source, set()).add(target)
    for middle, beyond in reach.items():
        for reached in reach.values():
            if middle in reached:
                reached |= beyond
    return {tuple(sorted(b for b in reach[a] if a in reach.get(b, ()))) for a in reach}


def findings(objects):
    files = {f for layer in LAYERS for f in Path(layer).rglob("*.[ch]")}
    # Of the folders for versions of libraft, only one is built.
    files -= {f for f in Path("raftlog/libraft").glob("*/*.c") if not (objects / f.with_suffix(".o")).exists()}
    astray = {f for f in files if module_of(f) not in HEIGHT or (f.suffix == ".c" and len(f.parts) == 2)}
    yield from (f"{f}: lies in no module" for f in astray)
    arrows = [*includes(files - astray), *calls(files - astray, objects)]
    for source, target, what in arrows:
        if module_of(source) != module_of(target) and HEIGHT[module_of(target)] >= HEIGHT[module_of(source)]:
            yield f"{source}: must not know {target} ({what})"
    for first, *others in (c for c in circles(arrows) if len(c) > LARGEST_CIRCLE):
        yield f"{first}: in a circle with {', '.join(map(str, others))}"


if __name__ == "__main__":
    found = sorted(line for line in findings(Path(sys.argv[1])) if line.startswith(tuple(sys.argv[2:] or LAYERS)))
    sys.exit("\n".join(f"lint: {line}" for line in found) or 0)
