# SPDX-License-Identifier: Apache-2.0
"""Writes man pages and shell completions, from each tool's --help and from each header's comments."""
import argparse
import os
import time
from pathlib import Path

import completion
import header
import roff
import tool


def vacant(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    return path


def write_page(name, section, summary, body, family):
    date = time.strftime("%F", time.gmtime(args.date))
    lines = [f'.TH {name.upper()} {section} {date} "raftguard {args.version}" raftguard', ".nh", ".ad l",
             ".SH NAME", rf"{name} \- {roff.escape(summary)}", *body,
             ".SH SEE ALSO", ", ".join(f"{roff.bold(other)}({section})" for other in sorted(family) if other != name),
             ".PP", roff.escape(f"The manual: {args.docs}/README.md"), ""]
    vacant(args.share / f"man/man{section}/{name}.{section}").write_text("\n".join(lines))


parser = argparse.ArgumentParser(description=__doc__)
for option, kind in dict(version=str, date=int, docs=str, share=Path, zsh=Path).items():
    parser.add_argument("--" + option, type=kind, required=True)
for option in "headers", "tools":
    parser.add_argument("--" + option, type=Path, nargs="+", required=True)
args = parser.parse_args()
os.umask(0o022)

for path in args.tools:
    helps = tool.read(path)
    write_page(path.name, 1, tool.SUMMARIES[path.name], tool.page(helps), [each.name for each in args.tools])
    vacant(args.share / "bash-completion/completions" / path.name).write_text(completion.bash(path.name, helps))
    vacant(args.zsh / f"_{path.name}").write_text(completion.zsh(path.name, helps))

headers = {f"raftguard-{path.stem}": path for path in args.headers}
for name, path in headers.items():
    source = path.read_text()
    write_page(name, 3, header.summary(source), header.page(path.name, source), headers)
    for function in header.functions(source):
        vacant(args.share / f"man/man3/{function}.3").symlink_to(f"{name}.3")
