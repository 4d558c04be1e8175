# SPDX-License-Identifier: Apache-2.0
"""Runs a script of unittest cases so that the test runner counts its skips. usage: suite.py SCRIPT [ARGUMENT...]

Each skip becomes a TAP line in the file that RGUARD_TEST_TAP names. When no case has passed, the exit code is 77, and
the caller, sh_unittest(), is skipped in the place of the last one.
"""
import os
import runpy
import sys
import unittest

SKIPPED = 77
skips: list[tuple[str, str]] = []
passes: list[str] = []


class Result(unittest.TextTestResult):
    def addSkip(self, test: unittest.TestCase, reason: str) -> None:
        super().addSkip(test, reason)
        skips.append(("".join(test.id().replace("__main__.", "").split()), " ".join(reason.split())))

    def addSuccess(self, test: unittest.TestCase) -> None:
        super().addSuccess(test)
        passes.append(test.id())


def main() -> str | int | None:
    del sys.argv[0]
    # Tests change their directory, and a traceback still has to find the source lines.
    script, code = os.path.abspath(sys.argv[0]), None
    sys.path[0] = os.path.dirname(script)
    unittest.TextTestRunner.resultclass = Result
    try:
        runpy.run_path(script, run_name="__main__")
    except SystemExit as ending:
        code = ending.code
    if not code and not passes:
        if not skips:
            return f"{script} has run no test"
        print(skips.pop()[1])
        code = SKIPPED
    with open(os.environ.get("RGUARD_TEST_TAP", os.devnull), "a") as tap:
        tap.writelines(f"# {reason}\nok # SKIP {os.path.basename(script)}:{name}\n" for name, reason in skips)
    return code


if __name__ == "__main__":
    sys.exit(main())
