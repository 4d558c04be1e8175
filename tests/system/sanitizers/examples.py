# SPDX-License-Identifier: Apache-2.0
"""The examples in C++, Rust and Go pass rguard-sanitize. `make sanitize` builds the library for it, and runs this."""
import sys
import unittest
from pathlib import Path

from cluster import free_port
from languages import SETTINGS, WORK, Built, install

setUpModule = install


class Examples(Built):  # type: ignore[misc]
    def sanitize(self, tool: str, program: Path, says: str, code: int = 0) -> None:
        self.shell(f"{SETTINGS} $TREE/asan-ci/run --{tool} {program} --writes 100", code, says)

    def test_the_lock_service_in_cpp(self) -> None:
        self.sanitize("asan", self.cpp("asan"), "5 passed, 0 failed")

    def test_the_tally_in_go(self) -> None:
        self.sanitize("asan", self.go("asan"), "5 passed, 0 failed")

    def test_the_tallies_in_rust(self) -> None:
        for name in "tally", "async-tally":
            self.sanitize("asan", self.rust(name, "asan"), "5 passed, 0 failed")

    def test_the_tally_in_rust_under_valgrind(self) -> None:
        self.sanitize("valgrind", self.rust("tally", "test-node"), "4 passed, 0 failed")

    def test_rust_that_is_not_instrumented_is_unfit(self) -> None:
        self.shell(f"{SETTINGS} cd {WORK}/examples/rust && cargo build --offline --features raftguard/asan --bin tally",
                   0, "build with the crate's asan.sh")
        self.sanitize("asan", WORK / "target/debug/tally", "use_after_free +UNFIT", 2)

    def test_the_futures_in_rust_neither_leak_nor_use_what_is_freed(self) -> None:
        self.shell(f"timeout 300 setarch -R {self.rust('futures', 'asan')} "
                   f"127.0.0.1:{free_port()} 127.0.0.1:{free_port()}", 0, "as promised")


outcome = unittest.main(exit=False).result
failed = len(outcome.failures + outcome.errors + outcome.skipped)
print(f"{outcome.testsRun - failed} passed, {failed} failed")
sys.exit(failed > 0)
