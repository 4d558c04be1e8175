# SPDX-License-Identifier: Apache-2.0
"""The examples of release 0.8 and its test library, with their tests of that time, on today's library."""
from pathlib import Path

import old_programs
from old_programs import ALL, BRIEF, HAS_NO_SWITCHES, BUILT_WAYS, shell

# Without RGUARD_TEST_ALL the example on RocksDB runs only in the old way, for which release.sh has compiled it.
SOURCES = "examples/rocksdb/*.cpp" if ALL else "../obj/examples/rocksdb/*.o"
ROCKSDB = SOURCES + " {} HEAP -lrocksdb -lmicrohttpd -lstdc++ -lm"


class Examples(old_programs.Examples, old_programs.RustExample):
    VERSION = "0.8"
    PROGRAMS = {"leaders": "examples/leaders.c HEAP",
                "shards": "examples/shards.c",
                "example-node": "examples/node.c TEST_LIBRARY HEAP",
                "example-sqlite": "examples/sqlite/*.c -lraftguard-main HEAP -lsqlite3 -lmicrohttpd",
                "example-rocksdb": ROCKSDB.format("-lraftguard-main"),
                "example-rocksdb-node": ROCKSDB.format("TEST_LIBRARY"),
                "test-node-engine": "tests/integration/node_engine.c TEST_LIBRARY",
                "example-tally": "examples/tally.c -lraftguard-main HEAP -lmicrohttpd",
                "guard": "examples/guard.c",
                "wal": "examples/wal.c",
                "heap": "examples/heap.c HEAP",
                "failpoints": "examples/failpoints.c"}
    IN_PYTHON = {"sqlite": ["example-sqlite"], "shards": ["shards"],
                 "test_node": ["test-node-engine", "example-node"]}
    if not BRIEF:
        IN_PYTHON |= {"languages": [], "locks": [], "rust_and_go": ["example-tally"]}
    if Path("/usr/include/rocksdb/c.h").exists():
        IN_PYTHON["rocksdb"] = ["example-rocksdb", "example-rocksdb-node"] if ALL else ["example-rocksdb"]
    LEFT_OUT = HAS_NO_SWITCHES | {
        f"languages:Languages.test_{name}": "Today's test_languages.py runs the same program."
        for name in ("the_cpp_example_of_0_3_still_builds_and_runs", "a_copy_of_the_cpp_example_of_0_4_still_builds")}
    # These cases are about SQLite, RocksDB, older releases and the tools, more than about the library.
    COSTLY = ["sqlite:Three.test_varied_statements_*", "sqlite:Three.*_0_[3-7]*", "test_node:Measured.*",
              "rocksdb:Tools.*", "rocksdb:Service.test_a_snapshot_after_one_write_*", "rocksdb:*_0_7_*"]
    SLOW_TO_COMPILE = ["rocksdb", "rust_and_go"]

    def test_the_examples_of_the_parts(self) -> None:
        for way in BUILT_WAYS:
            for name, line, says in [("guard", "{}", "slot_guard: the balance is still 7"),
                                     ("wal", f"mkdir {way} && {{0}} {way} one && {{0}} {way} two", "one\none\ntwo\n"),
                                     ("heap", "{} Ada || true", "write just past the end of a block of 3 bytes"),
                                     ("failpoints", "RGUARD_FAILPOINTS='demo/save=@at(2)errno(EIO)' {}",
                                      "success\nInput/output error\nsuccess")]:
                with self.subTest(name, way=way):
                    self.assertIn(says, shell(line.format(self.build(way).program(name)), self.here))
