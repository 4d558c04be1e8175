# SPDX-License-Identifier: Apache-2.0
"""Runs the unittest cases of one file, and prints a TAP line for each, as the tests in C do.

usage: suite.py FILE [CLASS | CLASS.METHOD]...

The file can import its neighbours and the modules of tests/lib. If it raises SkipTest while it is loaded, it counts as
one skipped test. Exit code 1 if a case has failed, or if there was none.
"""
import importlib
import os
import resource
import sys
import unittest
from pathlib import Path
from typing import Any


class Tap(unittest.TestResult):
    def __init__(self, file: Path) -> None:
        super().__init__()
        self.file, self.count = file, 0
        self.failed: set[str] = set()

    def name(self, test: unittest.TestCase) -> str:
        return "".join(test.id().replace(f"{self.file.stem}.", "").split())

    def verdict(self, word: str, rest: str) -> None:
        self.count += 1
        print(f"{word} {self.count} {rest}")

    def skip(self, name: str, reason: str) -> None:
        """run-tests.sh takes the line before a skip for its reason."""
        print("#", *reason.split())
        self.verdict("ok", f"# SKIP {self.file.name}:{name}")

    def fail(self, test: unittest.TestCase, text: str) -> None:
        """A case counts once, even if its cleanup fails too. The text is a comment, so that it is never counted."""
        print(*(f"# {line}" for line in text.splitlines()), sep="\n")
        if test.id() not in self.failed:
            self.failed.add(test.id())
            self.verdict("not ok", f"- {self.name(test)}")

    def addSuccess(self, test: unittest.TestCase) -> None:
        self.verdict("ok", f"- {self.name(test)}")

    def addSkip(self, test: unittest.TestCase, reason: str) -> None:
        self.skip(self.name(test), reason)

    def addError(self, test: unittest.TestCase, err: Any) -> None:
        super().addError(test, err)
        self.fail(test, self.errors[-1][1])

    def addFailure(self, test: unittest.TestCase, err: Any) -> None:
        self.addError(test, err)

    def addSubTest(self, test: unittest.TestCase, subtest: unittest.TestCase, err: Any) -> None:
        if err is not None:
            self.addError(subtest, err)

    def addUnexpectedSuccess(self, test: unittest.TestCase) -> None:
        self.fail(test, "it was expected to fail")


def main() -> str | int:
    if len(sys.argv) < 2:
        return __doc__
    # Tests change their directory, and a traceback still has to find the source lines.
    file, names = Path(sys.argv[1]).resolve(), sys.argv[2:]
    sys.path.insert(1, str(file.parent))
    # Many tests crash a node on purpose.
    resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))
    os.environ["RGUARD_FOUNDING"] = "all-empty"  # The clusters of the tests are throwaway ones.
    tap, loader = Tap(file), unittest.TestLoader()
    if only := os.environ.pop("RGUARD_TEST_ONLY", ""):
        loader.testNamePatterns = [f"*.{only}"]
    try:
        module = importlib.import_module(file.stem)
    except unittest.SkipTest as reason:
        tap.skip("all", str(reason))
    else:
        (loader.loadTestsFromNames(names, module) if names else loader.loadTestsFromModule(module)).run(tap)
    print(f"1..{tap.count}")
    return int(bool(tap.failed)) if tap.count else f"{file} has run no test"


if __name__ == "__main__":
    sys.exit(main())
