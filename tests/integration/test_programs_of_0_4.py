# SPDX-License-Identifier: Apache-2.0
"""The examples of release 0.4 and its tests of the public interface, on today's library. What the later releases have
kept runs with their programs."""
import old_programs
from old_programs import ALL, HAS_NO_SWITCHES, UNSAMPLED
from test_examples_of_0_5 import REFUSALS


class Programs(old_programs.Examples):
    VERSION = "0.4"
    TEST_LIBRARY = ("raftlog/tool/test_node/*.c examples/kv/support/resp.c examples/kv/support/address.c "
                    "guard/support/words.c")
    PROGRAMS = {"leaders": "examples/leaders.c HEAP",
                "shards": "examples/shards.c",
                "example-node": "examples/node.c TEST_LIBRARY HEAP",
                "example-sqlite": "$(ls examples/sqlite/*.c | grep -v baseline) TEST_LIBRARY HEAP -lsqlite3",
                "test-node-engine": "tests/integration/node_engine.c TEST_LIBRARY",
                "service-node": "tests/integration/service_node.c"}
    IN_PYTHON = {"sqlite": ["example-sqlite"], "shards": ["shards"], "languages": [],
                 "service_linear": ["service-node"], "test_node": ["test-node-engine", "example-node"]}
    # Release 0.5 has rewritten buggy_engine.c, which these files run.
    if ALL:
        IN_PYTHON |= {"restart": [], "bundle": [], "tolerate": [], "reject": []}
    LEFT_OUT = HAS_NO_SWITCHES | REFUSALS | {"languages:Languages.test_the_cpp_example_of_0_3_still_builds_and_runs":
                                             "Today's test_languages.py runs the same program."}
    ENVIRONMENT = UNSAMPLED
