# SPDX-License-Identifier: Apache-2.0
"""The four tools: which faults each one owns, how a program is run under it, and whether it was built for it."""
import contextlib
import functools
import mmap
import os
import re
import subprocess
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
BUILT_FOR = b"libraftguard is built for "  # guard/fault/asan.c


class Site(NamedTuple):
    name: str
    macro: str
    function: str  # that commits the fault
    owner: str  # of that function


class Fault(NamedTuple):
    name: str
    site: Site
    program: str
    kinds: str  # of report that count, as a regular expression

    @property
    def proves_engine(self) -> bool:
        """A leak proves nothing, because the runtime finds it in code that is not instrumented too."""
        return self.site is PLANT and self.name != "leak"

    def explains(self, finding):
        return re.fullmatch(self.kinds, finding.kind) and any(self.site.function in f.function for f in finding.frames)


class Tool(NamedTuple):
    name: str
    title: str
    build: str
    symbol: bytes  # of its runtime
    faults: list
    library: str = ""  # how to get raftguard instrumented, if the tool needs that


APPLY = Site("kv/apply", 'RGUARD_FP_MUTATE("kv/apply", ...)', "rguard_fp_mutate", "libraftguard")
PLANT = Site("kv/plant", "RGUARD_FP_PLANT()", "rguard_plant_", "the engine")


def plant(name, kinds):
    return Fault(name, PLANT, f"1*return({name})", kinds)


OOB_WRITE = Fault("oob_write", APPLY, "1*overrun(1)", r"\w+-buffer-overflow|use-after-poison|segv|invalid-write")
ASAN = Tool("asan", "AddressSanitizer", "-fsanitize=address", b"__asan_init",
            [OOB_WRITE, plant("use_after_free", "heap-use-after-free"), plant("leak", "leak")],
            "link it with `pkg-config --libs raftguard-asan`")
UBSAN = Tool("ubsan", "UndefinedBehaviorSanitizer", "-fsanitize=undefined", b"__ubsan_handle_",
             [plant("bad_shift", "undefined-behavior")])
TSAN = Tool("tsan", "ThreadSanitizer", "-fsanitize=thread", b"__tsan_init", [plant("data_race", "data-race")],
            "link it with the library of `make VARIANT=tsan lib`")
VALGRIND = Tool("valgrind", "Valgrind", "-g", b"", [OOB_WRITE, plant("uninitialised", "uninitialised-value")])
TOOLS = {tool.name: tool for tool in (ASAN, UBSAN, TSAN, VALGRIND)}


def options_of(name):
    return [line for line in (HERE / "options" / f"{name}.txt").read_text().splitlines() if not line.startswith("#")]


def environment():
    """Our options, then the user's, then what findings.py relies on. For all sanitizers: a program may have several."""
    ours = {name: options_of(name) for name in ("asan", "ubsan", "tsan")}
    ours["lsan"] = [f'suppressions="{HERE}/supp/lsan.supp"', "print_suppressions=0"]
    ours["tsan"].append(f'suppressions="{HERE}/supp/tsan.supp"')
    needed = ["log_path=stderr", "color=never", 'stack_trace_format="    #%n %f\t%L"']
    env = dict(os.environ)
    for name, options in ours.items():
        variable = f"{name.upper()}_OPTIONS"
        env[variable] = ":".join([*options, env.get(variable, ""), *needed])
    return env


@functools.cache
def fixed_addresses():
    """Where that is allowed. Older sanitizers cannot start if vm.mmap_rnd_bits is above 28."""
    words = ["setarch", "-R"]
    return words if subprocess.run([*words, "true"], stderr=subprocess.DEVNULL).returncode == 0 else []


def launcher(tool):
    """The words in front of the program."""
    return ["valgrind", *options_of("valgrind")] if tool is VALGRIND else fixed_addresses()


def has_text(pid, text):
    """Whether the program of the process has these bytes, or a library of raftguard or of a sanitizer has."""
    files = {f"/proc/{pid}/exe"}
    for line in os.fsdecode(Path(f"/proc/{pid}/maps").read_bytes()).splitlines():
        if re.search("san|libraftguard", line.rpartition("/")[2]) and "x" in line.split()[1]:
            files.add(line.split(maxsplit=5)[5])
    for path in files:
        with contextlib.suppress(OSError), open(path, "rb") as file:
            with mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as code:
                if code.find(text) >= 0:
                    return True
    return False


def sanitizers_in(pid):
    """Those whose runtime the process has, linked in or as a library."""
    return [tool for tool in (ASAN, UBSAN, TSAN) if has_text(pid, tool.symbol)]


def lacks_library(pid, tool):
    """Whether the tool needs an instrumented raftguard, and the process has another."""
    return tool.library and has_text(pid, BUILT_FOR) and not has_text(pid, BUILT_FOR + tool.name.encode())
