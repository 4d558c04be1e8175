# SPDX-License-Identifier: Apache-2.0
"""The test machinery, on a build folder of tiny test programs. Those in C are calls of probe.c."""
import contextlib
import os
import subprocess
import tempfile
import unittest
from pathlib import Path

from cluster import BIN

PROBE = BIN / "test-probe"
ENV = {name: value for name, value in os.environ.items() if not name.startswith("RGUARD_")}


def run(*command, **env):
    done = subprocess.run(command, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=ENV | env)
    return done.returncode, done.stdout


class Switches(unittest.TestCase):
    def test_only_whole_names_match(self):
        for name, off in ("d11", 1), ("magic", 1), ("d1", 0), ("d2", 0):
            self.assertEqual(run(PROBE, "is-off", name, RGUARD_TEST_OFF="d11,,magic"), (off, ""))

    def test_every_name_in_the_sources_is_known(self):
        names = run("sh", "tests/lib/switches.sh")[1].split()
        self.assertLessEqual({"guard_pages", "wal_crc", "kv_rights", "no_sync"}, set(names))
        self.assertEqual(run(PROBE, "is-off", "trap", ",".join(names)), (1, ""))

    def test_an_unknown_name_ends_the_process(self):
        for name in "magi", "magics", "0", "zzz":
            refusal = 64, f"raftguard: there is no test switch named '{name}'\n"
            self.assertEqual(run(PROBE, "command", "true", RGUARD_TEST_OFF=f"trap,{name}"), refusal)
            self.assertEqual(run(PROBE, "is-off", "trap", f"trap,{name}"), refusal)
            self.assertEqual(run(PROBE, "command", "true", RGUARD_TEST_MUTANT=name), refusal)


class Build(unittest.TestCase):
    def setUp(self):
        self.build = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.build / "testing/tests/unit").mkdir(parents=True)
        self.programs = set()

    def program(self, name, line):
        self.launcher(name, f"{PROBE} command '{line}'")

    def launcher(self, name, command):
        path = self.build / "testing/tests/unit" / name
        path.write_text(f"#!/bin/sh\nexec {command}\n")
        path.chmod(0o755)
        self.programs.add(f"unit/{name}")

    def run_on_build(self, *command):
        return run(*command, RGUARD_TEST_PROGRAMS=" ".join(self.programs))


class Runner(Build):
    def make_test(self):
        return self.run_on_build("bash", "tests/lib/run-tests.sh", self.build, "testing")

    def script(self, name, *bodies):
        cases = "".join(f"    def test_{i}(self): {body}\n" for i, body in enumerate(bodies))
        (self.build / f"{name}.py").write_text(f"import unittest\nclass T(unittest.TestCase):\n    pass\n{cases}")
        self.launcher(name, f"python3 -Bu tests/lib/suite.py {self.build}/{name}.py")

    def test_a_failure_is_shown_and_kept_whole(self):
        self.program("long", "seq 30000; false")
        code, said = self.make_test()
        self.assertEqual((code, said.splitlines()[-1]), (1, "0 passed, 1 failed"))
        numbers = "\n".join(map(str, range(1, 30001)))
        self.assertTrue(numbers in said)
        self.assertTrue(numbers in (self.build / "testing/logs/unit-long.log").read_text())

    def test_skips_in_python_are_skips(self):
        self.script("some", "pass", "self.skipTest('no moon')")
        self.script("all", "self.skipTest('no sun')", "self.skipTest('no stars')")
        code, said = self.make_test()
        self.assertEqual((code, said.splitlines()[-1]), (0, "1 passed, 0 failed, 3 skipped"), said)
        for words in "some.py:T.test_1: no moon", "no sun", "no stars":
            self.assertIn(words, said)

    def test_a_skip_in_c_is_named_with_its_program(self):
        self.launcher("test_c", r"printf 'ok 1 - a\n# no moon\nnot ok 2 # SKIP b, on ext4\nok 3 # SKIP c\n'")
        self.assertIn("     skipped: test_c:b, on ext4: no moon\n     skipped: test_c:c\n", self.make_test()[1])

    def test_only_a_skip_with_a_reason_is_expected(self):
        def judge(expected):
            (self.build / "expected").write_text(expected)
            return run("bash", "tests/lib/skips.sh", self.build / "expected", self.build / "skipped")
        (self.build / "skipped").write_text("tests: a.py:T.test_0: no moon\nthreads: b:c: no [sun]*(s)?\n")
        code, said = judge("# It is day.\n*: no moon\n")
        self.assertEqual((code, said.splitlines()[-1]), (1, "2 skipped, 1 of them unexpected"), said)
        self.assertEqual(judge("# It is day.\n*: no moon\n" + said.split("\n\n")[1])[0], 0)
        self.assertEqual(judge("# It is day.\n\n*\n"), (1, f"{self.build}/expected gives no reason for: *\n"))

    def test_a_script_fails_with_a_failing_case_or_with_none(self):
        self.script("red", "self.skipTest('no moon')", "self.fail('at last')")
        self.script("empty")
        code, said = self.make_test()
        self.assertEqual((code, said.splitlines()[-1]), (1, "0 passed, 2 failed, 1 skipped"), said)
        self.assertIn("AssertionError: at last", said)

    def test_a_failure_in_python_counts_once_wherever_it_happens(self):
        self.script("odd", "self.addCleanup(self.fail)", "self.addCleanup(self.fail); self.fail('a\\nok 1 - b')",
                    "\n        with self.subTest(1): self.fail()", "pass")
        code, said = self.make_test()
        self.assertEqual((code, said.splitlines()[-1]), (1, "1 passed, 3 failed"), said)

    def test_an_unknown_switch_fails_a_test_that_expects_a_failure(self):
        self.program("fooled", f"! {PROBE} is-off trap tarp 2>/dev/null")
        code, said = self.make_test()
        self.assertEqual(code, 1, said)
        self.assertIn("there is no test switch named 'tarp'", said)


class Changed(unittest.TestCase):
    """tests/lib/changed.sh picks the files for `make lint-changed`."""

    def setUp(self):
        self.script = Path("tests/lib/changed.sh").resolve()
        self.enterContext(contextlib.chdir(self.enterContext(tempfile.TemporaryDirectory())))
        self.git("init")
        self.write({"lib/low.h": "", "high.h": "#include <installed/low.h>", "user.c": '#include "high.h"',
                    "other.c": '#include "low.h"', "low.h": ""})

    def git(self, *words, **env):
        code, said = run("git", "-c", "user.name=a", "-c", "user.email=a@b", *words, **env)
        self.assertEqual(code, 0, said)

    def write(self, files):
        for name, text in files.items():
            Path(name).parent.mkdir(exist_ok=True)
            Path(name).write_text(text + "\n")

    def commit(self, hour, *names):
        self.write({name: str(hour) for name in names})
        self.git("add", ".")
        self.git("commit", "-m", "a", GIT_COMMITTER_DATE=f"2020-01-01T{hour:02}:00:00Z")

    def changed(self):
        code, said = run("sh", self.script)
        self.assertEqual(code, 0, said)
        return set(said.split())

    def test_without_old_history_all_files_have_changed(self):
        everything = {"lib/low.h", "high.h", "user.c", "other.c", "low.h"}
        self.assertEqual(self.changed(), everything)
        self.commit(0)
        self.commit(1, "other.c")
        self.assertEqual(self.changed(), everything)

    def test_all_recent_commits_count_and_what_is_not_committed(self):
        for hour, name in (0, "old.c"), (10, "first.c"), (12, "second.c"), (14, "last.c"):
            self.commit(hour, name)
        self.write({"new.c": "", "other.c": "edited"})
        self.assertEqual(self.changed(), {"first.c", "second.c", "last.c", "new.c", "other.c"})

    def test_a_header_counts_for_all_that_include_it_and_not_for_its_namesake(self):
        self.commit(0)
        self.commit(10, "lib/low.h")
        self.assertEqual(self.changed(), {"lib/low.h", "high.h", "user.c"})

    def test_a_script_counts_for_all_that_source_it(self):
        self.write({"run": '. "$(dirname "$0")/lib/shared.sh"', "other.sh": "sh lib/shared.sh"})
        self.commit(0)
        self.commit(10, "lib/shared.sh")
        self.assertEqual(self.changed(), {"lib/shared.sh", "run"})

    def test_a_commit_that_is_not_pushed_counts_at_any_age(self):
        self.commit(0)
        self.git("branch", "pushed")
        self.git("branch", "--set-upstream-to", "pushed")
        self.commit(1, "old.c")
        self.commit(20, "new.c")
        self.assertEqual(self.changed(), {"old.c", "new.c"})


class Mutants(Build):
    def mutants(self, *switches):
        return self.run_on_build("python3", "-B", "tests/lib/mutants.py", self.build, *switches)

    def test_it_names_the_survivors_and_resumes(self):
        runs = self.build / "runs"
        self.program("notices", f"echo >>{runs}; {PROBE} is-off d1 d2")
        self.program("ignores", f"{PROBE} is-off d2; true")
        for _ in range(2):
            code, said = self.mutants("d1", "d2", "d8")
            self.assertEqual(code, 1, said)
            self.assertIn("killed    d1 by unit/notices: probe_command", said)
            self.assertIn("SURVIVED  d2: 1 of 2 programs read it", said)
            self.assertRegex(said, r"3 of \d+ switches tried, 1 killed, 2 survived: d2 d8\n")
            self.assertEqual(runs.read_text(), "\n" * 4)
        self.program("ignores", f"{PROBE} is-off d2")
        self.assertEqual(self.mutants("d1", "d2")[0], 0)
        self.assertEqual(runs.read_text(), "\n" * 4)
        self.assertEqual(self.mutants("d0")[0], 2)

    def test_a_sample_is_the_same_each_time(self):
        self.program("notices", f"{PROBE} is-off d1 && {PROBE} is-off d2 && {PROBE} is-off d8")
        first, second = (self.mutants("--sample", "2", "d1", "d2", "d8")[1] for _ in range(2))
        self.assertRegex(first, r"2 of \d+ switches tried, 2 killed")
        self.assertEqual(sorted(first.splitlines()), sorted(second.splitlines()))

    def test_a_failure_with_another_cause_is_no_kill(self):
        for name, passes in ("once", "-ne 2"), ("from_then_on", "-lt 2"), ("always", "-eq 0"):
            runs = self.build / name
            self.program(name, f"{PROBE} is-off d1; echo >>{runs}; [ $(wc -l <{runs}) {passes} ]")
        self.assertIn("SURVIVED  d1: 3 of 3 programs read it", self.mutants("d1")[1])
