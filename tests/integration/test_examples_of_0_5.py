# SPDX-License-Identifier: Apache-2.0
"""The examples of release 0.5 and its test library, with their tests of that time, on today's library. What release
0.6 has kept runs in test_examples_of_0_6.py."""
from pathlib import Path

import old_programs
from old_programs import HAS_NO_SWITCHES

REFUSALS = {"test_node:Alone.test_a_wrong_description_is_named": "It expects that an engine needs digest()."}
KEPT = {f"languages:Languages.test_{name}": "A later release runs the same case on the same program."
        for name in ("go", "the_cpp_wrapper", "the_cpp_example_of_0_3_still_builds_and_runs",
                     "a_copy_of_the_cpp_example_of_0_4_still_builds")}


class Examples(old_programs.Examples, old_programs.RustExample):
    VERSION = "0.5"
    TEST_LIBRARY = ("raftlog/tool/test_node/*.c raftlog/tool/common/resp.c raftlog/tool/common/address.c "
                    "guard/support/words.c")
    PROGRAMS = {"leaders": "examples/leaders.c HEAP",
                "shards": "examples/shards.c",
                "example-node": "examples/node.c TEST_LIBRARY HEAP",
                "example-sqlite": "examples/sqlite/*.c HEAP -lsqlite3",
                "example-rocksdb": "examples/rocksdb/server.c examples/rocksdb/store.c HEAP -lrocksdb",
                "example-rocksdb-node": "examples/rocksdb/node.c examples/rocksdb/store.c TEST_LIBRARY HEAP -lrocksdb",
                "test-node-engine": "tests/integration/node_engine.c TEST_LIBRARY"}
    IN_PYTHON = {"sqlite": ["example-sqlite"], "shards": ["shards"], "languages": [],
                 "test_node": ["test-node-engine", "example-node"]}
    if Path("/usr/include/rocksdb/c.h").exists():
        IN_PYTHON["rocksdb"] = ["example-rocksdb", "example-rocksdb-node"]
    LEFT_OUT = HAS_NO_SWITCHES | REFUSALS | KEPT
