# SPDX-License-Identifier: Apache-2.0
"""The examples of release 0.4 and its tests of the public interface, on today's library. Release 0.5 has kept most of
these tests, so CI runs only some of them in both forms."""
import old_programs
from old_programs import ALL
from test_examples_of_0_5 import REFUSALS, SWITCHES


class Programs(old_programs.Examples, old_programs.TestsInC):
    VERSION = "0.4"
    TEST_LIBRARY = ("raftlog/tool/test_node/*.c examples/kv/support/resp.c examples/kv/support/address.c "
                    "guard/support/words.c")
    PROGRAMS = {"leaders": "examples/leaders.c HEAP",
                "shards": "examples/shards.c",
                "example-node": "examples/node.c TEST_LIBRARY HEAP",
                "example-sqlite": "$(ls examples/sqlite/*.c | grep -v baseline) TEST_LIBRARY HEAP -lsqlite3",
                "uv-guarded": "tests/integration/uv_guarded.c HEAP",
                "test-node-engine": "tests/integration/node_engine.c TEST_LIBRARY",
                "service-node": "tests/integration/service_node.c"}
    IN_PYTHON = {"sqlite": ["example-sqlite"], "shards": ["shards"], "languages": [], "uv_guarded": ["uv-guarded"],
                 "service_linear": ["service-node"], "test_node": ["test-node-engine", "example-node"]}
    IN_C = ["integration/test_durable", "unit/test_trace", "unit/test_window", "unit/test_window_model",
            "unit/test_window_overrun"]
    ON_CLUSTERS = ["integration/test_service", "integration/test_retries", "integration/test_snapshot_request"]
    if ALL:
        IN_PYTHON |= {"restart": [], "ordinary_server": [], "bundle": [], "tolerate": [], "reject": []}
        ON_CLUSTERS += ["integration/test_replica", "integration/test_learner", "integration/test_bad_snapshot",
                        "integration/test_blocked", "unit/test_engine_from_fsm"]
    LEFT_OUT = SWITCHES | REFUSALS
