# SPDX-License-Identifier: Apache-2.0
"""The examples of release 0.5 and its test library, with their tests of that time, on today's library."""
import shutil
from pathlib import Path

import old_programs
from cluster import TREE, needs
from old_programs import LIB, WAYS, shell

SWITCHES = {f"test_node:Alone.test_{name}": "It needs a switch of the test library, and the installed one has none."
            for name in ("a_check_that_cannot_fail_is_found", "a_lost_command_is_a_wrong_answer",
                         "a_wrong_state_that_nobody_reads_is_found_at_the_end")}
REFUSALS = {"test_node:Alone.test_a_wrong_description_is_named": "It expects that an engine needs digest()."}


class Examples(old_programs.Examples):
    VERSION = "0.5"
    TEST_LIBRARY = ("raftlog/tool/test_node/*.c raftlog/tool/common/resp.c raftlog/tool/common/address.c "
                    "guard/support/words.c")
    PROGRAMS = {"leaders": "examples/leaders.c HEAP",
                "shards": "examples/shards.c",
                "example-node": "examples/node.c TEST_LIBRARY HEAP",
                "example-sqlite": "examples/sqlite/*.c HEAP -lsqlite3",
                "example-rocksdb": "examples/rocksdb/server.c examples/rocksdb/store.c HEAP -lrocksdb",
                "example-rocksdb-node": "examples/rocksdb/node.c examples/rocksdb/store.c TEST_LIBRARY HEAP -lrocksdb",
                "test-node-engine": "tests/integration/node_engine.c TEST_LIBRARY",
                "guard": "examples/guard.c",
                "wal": "examples/wal.c",
                "heap": "examples/heap.c HEAP",
                "failpoints": "examples/failpoints.c"}
    IN_PYTHON = {"sqlite": ["example-sqlite"], "shards": ["shards"], "languages": [],
                 "test_node": ["test-node-engine", "example-node"]}
    if Path("/usr/include/rocksdb/c.h").exists():
        IN_PYTHON["rocksdb"] = ["example-rocksdb", "example-rocksdb-node"]
    LEFT_OUT = SWITCHES | REFUSALS

    def test_the_examples_of_the_parts(self) -> None:
        for way in WAYS:
            for name, line, says in [("guard", "{}", "slot_guard: the balance is still 7"),
                                     ("wal", f"mkdir {way} && {{0}} {way} one && {{0}} {way} two", "one\none\ntwo\n"),
                                     ("heap", "{} Ada || true", "write just past the end of a block of 3 bytes"),
                                     ("failpoints", "RGUARD_FAILPOINTS='demo/save=@at(2)errno(EIO)' {}",
                                      "success\nInput/output error\nsuccess")]:
                with self.subTest(name, way=way):
                    self.assertIn(says, shell(line.format(self.build(way).program(name)), self.here))

    def test_the_rust_example_compiles_with_todays_crate(self) -> None:
        """The old test of the languages runs it with the crate of 0.5."""
        needs("cargo")
        for tree, folder in (self.src, "examples/rust"), (TREE, "raftlog/bindings/rust"):
            shutil.copytree(tree / folder, self.here / folder, ignore=shutil.ignore_patterns("target", "Cargo.lock"))
        shell(f"mkdir src/bin && cp {self.src}/tests/integration/wrapper.rs src/bin && "
              f"RAFTGUARD_LIB_DIR={LIB} cargo check --offline --target-dir target", self.here / "examples/rust")
