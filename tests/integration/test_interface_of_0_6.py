# SPDX-License-Identifier: Apache-2.0
"""Release 0.6's tests of the public interface, on today's library. What release 0.7 has kept runs in
test_interface_of_0_7.py.

The case of test_tolerate.py that 0.7 has changed does not run. It expects the log to call a tolerated bug harmless."""
import old_programs
from old_programs import ALL, RELINKED

MAIN_PROGRAM = "-iquote . tests/integration/main_program.c {} -Wl,--wrap=rguard_service_open -lmicrohttpd"


class Interface(old_programs.Tests):
    VERSION, NEXT = "0.6", "0.7"
    PROGRAMS = {"main-program": MAIN_PROGRAM.format("-lraftguard-main"),
                "main-program-test": MAIN_PROGRAM.format("TEST_LIBRARY"),
                "example-tally-test": "examples/tally.c TEST_LIBRARY HEAP -lmicrohttpd",
                "table-node": "tests/integration/front_end.c tests/integration/table_engine.c"}
    # Release 0.7 has changed the examples of "main" and "defaults".
    IN_PYTHON = {"main": ["main-program", "main-program-test", "example-tally-test"], "defaults": [],
                 "damage_reports": ["table-node"]}
    INHERITED = ["damage_reports"]
    LEFT_OUT = {"damage_reports:Reports.test_a_third_report_counts_against_the_query":
                "It expects all members to refuse a right query, because one member's files are damaged.",
                "main:Production.test_a_replica_that_hangs_starves_the_watchdog_and_ends_at_a_second_signal":
                "It expects systemd to end a node whose apply is still within its timeout."}

    def test_todays_rguard_main_takes_its_structs(self) -> None:
        """Together the listed cases use each callback of struct rguard_program, and its flags."""
        self.run_cases("main", self.build(RELINKED), self.cases("main") if ALL else [
            "Production.test_a_cluster_serves_and_a_removed_member_ends",
            "Production.test_signals_and_notices_in_each_way_to_run",
            "Production.test_the_program_has_flags_of_its_own",
            "TestBuild.test_only_the_test_build_serves_the_tools",
            "TestBuild.test_the_check_at_the_end_finds_a_wrong_state",
            "TestBuild.test_both_builds_have_equal_options"])
