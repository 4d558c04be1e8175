# SPDX-License-Identifier: Apache-2.0
"""The examples in C++, Rust and Go pass rguard-converge and rguard-chaos. `make sanitize` has their runs under
rguard-sanitize, in tests/system/sanitizers/examples.py."""
from pathlib import Path

from languages import SETTINGS, Built, install

setUpModule = install

CRASH = """start_cluster; load_start; await_leader; old=$LEADER
arm "$old" sum/add '1*kill'; await_death "$old"; await_acks 20
start "$old"; await_caught_up "$old"
"""


class Tools(Built):
    def passes(self, program, *own_scripts):
        self.shell(f"{SETTINGS} rguard-converge --node {program} --fault oob_write,kill --runs 1 --rate 200 "
                   "--election 600 --heartbeat 30 --out report", 0, "2/2 raftguard runs correct")
        scripts = ["double-free", "rolling-kill", *own_scripts]
        self.shell(f"{SETTINGS} rguard-chaos {' '.join(scripts)} --seed 1 --node {program} --out chaos", 0,
                   f"chaos: {len(scripts) + 1} passed, 0 failed")

    def test_the_lock_service_in_cpp(self):
        self.passes(self.cpp("test-node"))

    def test_the_tally_in_rust(self):
        self.passes(self.rust("tally", "test-node"))

    def test_the_asynchronous_tally_in_rust_with_a_failpoint_of_its_own(self):
        Path("crash").write_text(CRASH)
        self.passes(self.rust("async-tally", "test-node"), "crash")

    def test_the_tally_in_go(self):
        self.passes(self.go("test-node"))
