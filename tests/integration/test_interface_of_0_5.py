# SPDX-License-Identifier: Apache-2.0
"""Release 0.5's tests of the public interface, on today's library."""
import old_programs
from old_programs import ALL

FRONT_END = "tests/integration/front_end.c tests/integration/"
KEPT_A_WRONG_SNAPSHOT = ("Release 0.5 gave up its own snapshots for a received one that loads with a wrong digest, and "
                         "then had no state. Now such a snapshot displaces nothing.")


class Interface(old_programs.TestsInC):
    VERSION = "0.5"
    TEST_LIBRARY = ""
    PROGRAMS = {"uv-guarded": "tests/integration/uv_guarded.c HEAP",
                "counting-node": FRONT_END + "counting_engine.c",
                "table-node": FRONT_END + "table_engine.c",
                "service-node": FRONT_END + "list_engine.c"}
    IN_PYTHON = {"service_linear": ["service-node"], "links": ["table-node"], "links_transfer": ["table-node"],
                 "founding_data": ["counting-node"], "existing_data": ["counting-node"], "uv_guarded": ["uv-guarded"],
                 "exit": [], "defaults": [], "restart": [], "loads": [], "forked_snapshot": [], "ordinary_server": []}
    IN_C = ["integration/test_durable", "unit/test_trace", "unit/test_window", "unit/test_window_model",
            "unit/test_window_overrun"]
    ON_CLUSTERS = ["integration/test_service", "integration/test_replica", "integration/test_retries",
                   "integration/test_snapshot_request", "unit/test_engine_from_fsm"]
    if ALL:
        IN_PYTHON |= {"bundle": [], "tolerate": [], "reject": [], "donor": []}
        ON_CLUSTERS += ["integration/test_learner", "integration/test_bad_snapshot", "integration/test_blocked"]
    LEFT_OUT = {"loads:WrongLoad.test_the_leaders_snapshot_is_compared_and_kept": KEPT_A_WRONG_SNAPSHOT,
                "loads:WrongLoad.test_a_members_snapshot_is_compared": KEPT_A_WRONG_SNAPSHOT,
                "forked_snapshot:Child.test_it_has_no_socket_and_ends_with_its_parent":
                "Release 0.5 freed the numbers of the child's descriptors, so a log line could land in the snapshot."}
