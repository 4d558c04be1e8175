# SPDX-License-Identifier: Apache-2.0
"""The examples of release 0.7 and its test library, with their tests of that time, on today's library. What release
0.8 has kept runs in test_examples_of_0_8.py."""
from pathlib import Path

import old_programs
from old_programs import ALL, HAS_NO_SWITCHES

ROCKSDB = "examples/rocksdb/*.cpp {} HEAP -lrocksdb -lmicrohttpd -lstdc++ -lm"


class Examples(old_programs.Examples, old_programs.RustExample):
    VERSION = "0.7"
    PROGRAMS = {"leaders": "examples/leaders.c HEAP",
                "shards": "examples/shards.c",
                "example-node": "examples/node.c TEST_LIBRARY HEAP",
                "example-sqlite": "examples/sqlite/*.c -lraftguard-main HEAP -lsqlite3 -lmicrohttpd",
                "example-rocksdb": ROCKSDB.format("-lraftguard-main"),
                "example-rocksdb-node": ROCKSDB.format("TEST_LIBRARY"),
                "test-node-engine": "tests/integration/node_engine.c TEST_LIBRARY"}
    IN_PYTHON = {"sqlite": ["example-sqlite"], "shards": ["shards"], "languages": [],
                 "test_node": ["test-node-engine", "example-node"]}
    if Path("/usr/include/rocksdb/c.h").exists():
        IN_PYTHON["rocksdb"] = ["example-rocksdb", "example-rocksdb-node"] if ALL else ["example-rocksdb"]
    LEFT_OUT = HAS_NO_SWITCHES | {
        f"languages:Languages.test_{name}": "A later release runs the same case on the same program."
        for name in ("go", "the_cpp_example_of_0_3_still_builds_and_runs",
                     "a_copy_of_the_cpp_example_of_0_4_still_builds")}
    # These cases are about SQLite, RocksDB, older releases and the tools, more than about the library.
    COSTLY = ["sqlite:Three.test_varied_statements_*", "sqlite:Three.*_0_[3-6]*", "test_node:Measured.*",
              "rocksdb:Tools.*", "rocksdb:Service.test_a_snapshot_after_one_write_*"]
    SLOW_TO_COMPILE = ["rocksdb"]
