# SPDX-License-Identifier: Apache-2.0
"""Release 0.8's tests of what follows a fault, on today's library."""
import old_programs
import test_interface_of_0_8
from old_programs import ALL, BRIEF


class Faults(old_programs.Tests):
    VERSION = "0.8"
    PROGRAMS = test_interface_of_0_8.Interface.PROGRAMS | {
        "failing-program": "-iquote . tests/integration/failing_program.c -lraftguard-main -lmicrohttpd"}
    IN_PYTHON = {"exit": [], "restart": [], "loads": [], "forked_snapshot": [], "service_faults": [],
                 "damage_reports": ["table-node"]}
    if not BRIEF:
        IN_PYTHON |= {"failed_callbacks": ["failing-program"], "unsupported": []}
    if ALL:
        IN_PYTHON |= {"bundle": [], "tolerate": [], "reject": [], "donor": [], "remedies": [],
                      "failed_snapshots": [], "blocked_retries": []}
    LEFT_OUT = {}
