# SPDX-License-Identifier: Apache-2.0
"""Release 0.7's tests of the public interface, on today's library. What release 0.8 has kept runs in
test_interface_of_0_8.py and test_faults_of_0_8.py.

That is little, because the engines and fixtures of 0.8 ask for the newest defaults. Most of these have older ones."""
import old_programs
from old_programs import ALL, RELINKED

FRONT_END = "tests/integration/front_end.c tests/integration/"
MAIN_PROGRAM = "-iquote . tests/integration/main_program.c {} -Wl,--wrap=rguard_service_open -lmicrohttpd"


class Interface(old_programs.TestsInC):
    VERSION = "0.7"
    PROGRAMS = {"main-program": MAIN_PROGRAM.format("-lraftguard-main"),
                "main-program-test": MAIN_PROGRAM.format("TEST_LIBRARY"),
                "example-tally-test": "examples/tally.c TEST_LIBRARY HEAP -lmicrohttpd",
                "concurrent-program": "tests/integration/concurrent_program.c -lraftguard-main -lmicrohttpd",
                "counting-node": FRONT_END + "counting_engine.c",
                "table-node": FRONT_END + "table_engine.c",
                "service-node": FRONT_END + "list_engine.c"}
    IN_PYTHON = {"main": ["main-program", "main-program-test", "example-tally-test"],
                 "service_linear": ["service-node"], "links": ["table-node"], "links_transfer": ["table-node"],
                 "founding_data": ["counting-node"], "existing_data": ["counting-node"],
                 "exit": [], "defaults": [], "restart": [], "loads": [], "forked_snapshot": [], "ordinary_server": [],
                 "service_faults": [], "service_starts": [], "damage_reports": ["table-node"],
                 "concurrent_queries": ["concurrent-program"]}
    IN_C = ["integration/test_durable"]
    ON_CLUSTERS = ["integration/test_service", "integration/test_replica", "integration/test_retries",
                   "integration/test_snapshot_request", "unit/test_engine_from_fsm"]
    if ALL:
        IN_PYTHON |= {"bundle": [], "tolerate": [], "reject": [], "donor": [], "remedies": []}
        ON_CLUSTERS += ["integration/test_learner", "integration/test_bad_snapshot", "integration/test_blocked"]
    LEFT_OUT = {}
    # These cases bring about each restart by the same double free, which a mitigation now absorbs.
    ENVIRONMENT = {"ordinary_server": {"RGUARD_ON_REPEAT": "stop"}} | old_programs.UNSAMPLED

    def test_todays_rguard_main_takes_its_structs(self) -> None:
        """Together the listed cases use each callback of struct rguard_program, and its flags."""
        self.run_cases("main", self.build(RELINKED), self.cases("main") if ALL else [
            "Production.test_a_cluster_serves_and_a_removed_member_ends",
            "Production.test_signals_and_notices_in_each_way_to_run",
            "Production.test_the_program_has_flags_of_its_own",
            "Production.test_sigterm_refuses_new_requests_and_answers_the_open_ones",
            "TestBuild.test_only_the_test_build_serves_the_tools",
            "TestBuild.test_the_check_at_the_end_finds_a_wrong_state",
            "TestBuild.test_both_builds_have_equal_options"])
