# SPDX-License-Identifier: Apache-2.0
"""Clusters on machines of their own. usage: python3 -B tests/system/hosts all | CASE

A case is `manual`, a function of offline.py, or MEMBERS-ADDRESSES-TLS-DELAY[-FAULT...], such as 5-ipv6-key-10ms-loss:

    ADDRESSES  ipv4, ipv6 or name       DELAY  one way, between any two members
    TLS        key or certificates      FAULT  a function of faults.py; with none, all of them

Exit code 0: passed, 1: failed, 77: skipped, and the last line says why.
"""
import itertools
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[2] / "lib"))
import faults  # noqa: E402
import offline  # noqa: E402
from network import SKIPPED, Loopback, Network, isolated  # noqa: E402
from page import follow_the_manual  # noqa: E402
from workload import LoadedCluster  # noqa: E402

OFFLINE = {case.__name__: case for case in offline.CASES}
FAULTS = "partition one_way partial loss changes replacement".split()
MATRIX = [f"{size}-{by}-{tls}-{ms}ms" for (size, ms, by), tls in
          zip(itertools.product((3, 5), (0, 1, 10, 50), ("ipv4", "ipv6", "name")),
              itertools.cycle(("key", "certificates")))]


def on_machines(network, size, by, tls, delay, *names):
    ms = int(delay.removesuffix("ms"))
    network.link_ms = (ms + 1) // 2  # of each of the two links; wirefilter drops fractions
    c = LoadedCluster(network, range(1, int(size) + 1), by, tls, election=300 + 14 * ms).start()
    faults.slowness(c, ms)
    for name in names or FAULTS + ["renumbering"] * (by == "name") + ["handover"] * (ms >= 50):
        began = time.monotonic()
        getattr(faults, name)(c)
        print(f"{name}: {time.monotonic() - began:.1f} s", flush=True)
    c.verify()


def inside(case, folder):
    """The nodes end with this process."""
    os.umask(0o077)
    if case in OFFLINE:
        OFFLINE[case](Loopback(folder))
    elif case == "manual":
        follow_the_manual(Network(folder))
    else:
        on_machines(Network(folder), *case.split("-"))


def one(case):
    enter = [] if case in OFFLINE else isolated()
    with tempfile.TemporaryDirectory(prefix="rguard-hosts-") as folder:
        code = subprocess.run([*enter, sys.executable, "-B", sys.argv[0], "--inside", case, folder]).returncode
        for log in sorted(Path(folder).glob("*.log")) if code not in (0, SKIPPED) else []:
            print(f"-- {log.name}", *log.read_text().splitlines(), sep="\n")
    return code


def every():
    codes = []
    for case in *OFFLINE, "manual", *MATRIX:
        began = time.monotonic()
        print(f"== {case}", flush=True)
        codes.append(one(case))
        print(f"-- exit {codes[-1]}, {time.monotonic() - began:.0f} s")
    failed = sum(code not in (0, SKIPPED) for code in codes)
    print(f"{codes.count(0)} passed, {failed} failed, {codes.count(SKIPPED)} skipped")
    return failed > 0


signal.signal(signal.SIGTERM, signal.default_int_handler)
match sys.argv[1:]:
    case ["--inside", case, folder]:
        inside(case, Path(folder))
    case ["all"]:
        sys.exit(every())
    case [case] if case in (*OFFLINE, "manual") or case.count("-") >= 3:
        sys.exit(one(case))
    case _:
        sys.exit(__doc__)
