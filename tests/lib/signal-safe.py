# SPDX-License-Identifier: Apache-2.0
"""Does the signal handler call only what guard/fault/trap.c lists? usage: signal-safe.py PROGRAM [FUNCTION]

Follows direct calls and jumps in the machine code, from the handler or from FUNCTION. Exit code 1, with the way
there, for each function of another library that is reached and not listed.
"""
import re
import subprocess
import sys
from pathlib import Path

TRAP = Path(__file__).resolve().parents[2] / "guard/fault/trap.c"
# What compilers and _FORTIFY_SOURCE make of the source.
IMPLIED = {"__errno_location", "__stack_chk_fail", "__longjmp_chk", "__memcpy_chk", "__memset_chk", "bcmp"}


def functions(program):
    """Address -> name, and the addresses of the functions that it calls or jumps into."""
    code = subprocess.check_output(["objdump", "-d", "--no-show-raw-insn", program], text=True)
    branch = re.compile(r"\t(?:call|j|b)\S*\s+([0-9a-f]+) <[^+>]+(?:\+0x(\w+))?>")
    return {int(address, 16): (name, {int(to, 16) - int(into or "0", 16) for to, into in branch.findall(body)})
            for address, name, body in re.findall(r"^(\w+) <(.+)>:\n((?:.+\n)*)", code, re.M)}


def findings(program, start="rguard__trap"):
    allowed = IMPLIED | set(" ".join(re.findall(r"calls: (.*)", TRAP.read_text())).split())
    code = functions(program)
    [first] = [address for address, (name, _) in code.items() if name == start]
    ways, seen = [(first, start)], {first}
    for address, way in ways:
        name, callees = code[address]
        if not name.endswith("@plt"):
            ways += [(callee, f"{way} > {code[callee][0]}") for callee in callees - seen]
            seen |= callees
        elif name.removesuffix("@plt") not in allowed:
            yield way


if __name__ == "__main__":
    sys.exit("\n".join(findings(*sys.argv[1:])) or 0)
