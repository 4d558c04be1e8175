# SPDX-License-Identifier: Apache-2.0
"""asan-ci/run as a user meets it: from a copy elsewhere, on notes.c, built outside the tree from public headers.

usage: check.py [Quick | Planted | Bugs]...     Quick needs only the ordinary library; make sanitize builds the others
"""
import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import unittest
import urllib.parse
import xml.etree.ElementTree as xml
from pathlib import Path
from unittest import mock

TREE = Path(__file__).resolve().parents[3]
PLAIN = Path(os.environ.get("RGUARD_BIN", TREE / "build/bin")).resolve().parent
BUILD = PLAIN if (PLAIN / "include").is_dir() else PLAIN.parent
BUILDS = {"asan": ("-fsanitize=address,undefined", BUILD / "asan"), "ubsan": ("-fsanitize=undefined", PLAIN),
          "tsan": ("-fsanitize=thread", BUILD / "tsan"), "valgrind": ("-gdwarf-4", PLAIN)}
SOURCE = "src/my <nötes> & (more).c"
HEADER = "#include <raftguard/test_node.h>"
NO_PLANT = "#include <raftguard/plant.h>\n#undef RGUARD_FP_PLANT\n#define RGUARD_FP_PLANT()\n" + HEADER


class Case(unittest.TestCase):
    def setUp(self):
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="rguard-check-")))
        self.home = self.dir / "project"
        (self.home / "src").mkdir(parents=True)
        (self.dir / "tmp").mkdir()
        shutil.copytree(TREE / "asan-ci", self.dir / "in stalled")
        (self.dir / "link").symlink_to("in stalled/run")
        shutil.copytree(BUILD / "include", self.dir / "include")

    def build(self, tool, right="", wrong="", library=None, source="tests/system/sanitizers/notes.c", more=""):
        text = (TREE / source).read_text()
        self.assertIn(right, text)
        (self.home / SOURCE).write_text(text.replace(right, wrong) + more)
        flag, library = BUILDS[tool][0], library or BUILDS[tool][1]
        subprocess.run(["cc", "-g", "-w", flag, "-I../include", SOURCE, f"-L{library}", f"-L{BUILD}",
                        f"-Wl,-rpath,{library}", "-lraftguard-test-node", "-lraftguard", "-luv", "-lmicrohttpd",
                        "-o", f"notes-{tool}"], cwd=self.home, check=True)

    def run_it(self, code, *words):
        done = subprocess.run([self.dir / "link", "--writes", "30", "--out", "out", *words], cwd=self.home, text=True,
                              env={**os.environ, "TMPDIR": str(self.dir / "tmp")}, capture_output=True)
        self.printed = done.stdout + done.stderr
        self.assertEqual(done.returncode, code, self.printed)
        self.assertNotIn("Traceback", self.printed)
        self.assertEqual(os.listdir(self.dir / "tmp"), [])
        if code <= 2:
            self.junit = xml.parse(self.home / "out/junit.xml").getroot()
            self.sarif = json.loads((self.home / "out/report.sarif").read_text())["runs"]

    def line_at(self, file, number):
        self.assertEqual(file, SOURCE, self.printed)
        return (self.home / SOURCE).read_text().splitlines()[int(number) - 1]

    def passes(self, tool):
        self.build(tool)
        self.run_it(0, "--node", "./notes-{tool}", "--tools", tool)
        self.assertEqual(self.sarif[0]["results"], [])
        clean, *planted, snapshot = self.junit.iter("testcase")
        self.assertEqual(snapshot.find("skipped").get("message"), "the engine has no snapshots")
        self.assertTrue(planted)
        for case in planted:
            line = (self.home / case.get("file")).read_text().splitlines()[int(case.get("line")) - 1]
            self.assertRegex(line, "RGUARD_FP_PLANT|rguard_test_node_main")

    def finds(self, tool, right, wrong, kind, line):
        self.build(tool, right, wrong)
        self.run_it(1, f"--{tool}", f"./notes-{tool}")
        self.assertIn(kind, self.junit.find(".//testcase[@name='clean']/failure").get("message"))
        result = self.sarif[0]["results"][0]
        place = result["locations"][0]["physicalLocation"]
        self.assertEqual(result["ruleId"], kind)
        self.assertIn(line, self.line_at(urllib.parse.unquote(place["artifactLocation"]["uri"]),
                                         place["region"]["startLine"]))

    def refuses(self, code, why, *words):
        self.run_it(code, *words)
        self.assertIn(why, self.printed)
        self.assertIn("\n0 passed, ", self.printed)
        self.assertTrue(self.junit.findall(".//error") + self.junit.findall(".//failure"))
        self.assertFalse(any(run["invocations"][0]["executionSuccessful"] for run in self.sarif))


class Quick(Case):
    def test_a_sound_program(self):
        self.passes("ubsan")

    def test_a_signed_hash(self):
        self.finds("ubsan", "unsigned sum = 7", "int sum = 5381", "undefined-behavior", "sum * 31")

    def test_a_wrong_answer(self):
        self.build("ubsan", "strcpy(n->text, c->text);", "strcpy(n->text, c->text + (applied >= 7));")
        self.refuses(1, "fails its check' instead of", "--ubsan", "./notes-ubsan")

    def test_an_engine_on_disk_that_cannot_load(self):
        self.build("ubsan", source="tests/integration/node_engine.c")
        self.run_it(1, "--ubsan", "env 'ENGINE=durable cannot-load' ./notes-ubsan")
        failed, = self.junit.findall(".//testcase[failure]")
        self.assertEqual(failed.get("name"), "snapshot")
        self.assertIn("has not loaded its snapshot: engine refused", failed[0].get("message"))

    def test_the_load_of_a_node_that_logs_nothing_is_judged_by_its_trace(self):
        self.build("ubsan", source="tests/integration/node_engine.c")
        self.run_it(0, "--ubsan", "env 'ENGINE=silent no-digest' ./notes-ubsan", "--rate", "200")
        for name in "report.txt", "junit.xml", "report.sarif":
            self.assertRegex((self.home / "out" / name).read_text(),
                             r"(?s)Options under ubsan: defaults=900 .*watch=1.*compared only by check\(\)")
        self.run_it(1, "--ubsan", "env 'ENGINE=durable cannot-load silent' ./notes-ubsan")
        self.assertIn("its trace shows a start from the empty state", self.printed)

    def test_not_instrumented(self):
        self.build("valgrind")
        self.refuses(2, "not instrumented", "--node", "./notes-valgrind", "--tools", "asan,ubsan,tsan")
        self.assertEqual(self.printed.count("not instrumented"), 3)

    def test_a_runtime_that_does_not_see_the_engine(self):
        self.build("ubsan", HEADER, '#include <stdlib.h>\n#include <raftguard/failpoint.h>\n'
                   '#define noinline no_sanitize("undefined")\n#include <raftguard/plant.h>\n' + HEADER)
        self.refuses(2, "not reported", "--ubsan", "./notes-ubsan")

    def test_no_failpoint(self):
        self.build("ubsan", HEADER, NO_PLANT)
        self.refuses(2, "no failpoint kv/plant", "--ubsan", "./notes-ubsan")

    def test_a_library_without_asan(self):
        self.build("asan", library=PLAIN)
        self.refuses(2, "UNFIT    the program is instrumented, but its raftguard is not", "--asan", "./notes-asan")

    def test_no_start(self):
        self.refuses(2, "does not start: node 1 ended with status 127", "--node", "./absent")
        self.refuses(2, "waited 1 s", "--tsan", "sh -c 'sleep 999'", "--timeout", "1")

    def test_text_stays_text(self):
        (self.home / "last words").write_bytes(b"]]></error><b>&\x1b[2J\0\xff [a](b) {0}")
        self.refuses(2, "<b>&\\x1b[2J\\x00", "--asan", "sh -c 'cat last*'")
        self.assertIn("]]></error><b>&", self.junit.find(".//error").text)
        said = self.sarif[0]["invocations"][0]["toolExecutionNotifications"][0]["message"]["text"]
        self.assertIn(r"\[a\](b) {{0}}", said)

    def test_junit_does_not_depend_on_the_locale(self):
        # This locale has only German numbers, and needs no package. localedef warns of what it lacks, and writes it.
        german, characters = self.dir / "de_DE", "".join(f"<U{c:04X}> \\x{c:02x}\n" for c in range(128))
        (self.dir / "ascii").write_text(f"<code_set_name> ANSI_X3.4-1968\nCHARMAP\n{characters}END CHARMAP\n")
        (self.dir / "de").write_text('LC_NUMERIC\ndecimal_point ","\nthousands_sep "."\ngrouping 3\nEND LC_NUMERIC\n')
        subprocess.run(["localedef", "-c", "-f", "./ascii", "-i", "./de", german], cwd=self.dir, capture_output=True)
        self.enterContext(mock.patch.dict(os.environ, LOCPATH=str(self.dir), LC_NUMERIC="de_DE", LC_ALL="", LANG="C"))
        self.assertEqual(subprocess.check_output(["bash", "-c", "printf %.1f 1"]), b"1,0")
        self.refuses(2, "R&D", "--asan", "echo 'R&D'")
        self.assertIn("R&D", self.junit.find(".//error").get("message"))
        for element in self.junit, *self.junit.iter("testsuite"), *self.junit.iter("testcase"):
            self.assertRegex(element.get("time"), r"^\d+\.\d{3}$")

    def test_scraps_of_reports(self):
        scraps = ["\n", "\n", "ERROR: AddressSanitizer: ", ": runtime error: ", "\nreport-begin\n", "\n    #0 f\t",
                  "\n   at 0x1: f (", ":1", ":0", ")", "/", "../", "src", "\0", "\udcff", "9" * 5000]
        (self.home / "scraps").write_bytes(os.fsencode("".join(random.Random(1).choices(scraps, k=5000))))
        self.run_it(1, "--asan", "sh -c 'cat scraps'")

    def test_a_report_that_was_cut_short_hides_no_place(self):
        (self.home / "src/a.c").touch()
        opening = "ERROR: AddressSanitizer: heap-buffer-overflow on address 0x1\n"
        (self.home / "reports").write_text(f"{opening}{opening}    #0 f\tsrc/a.c:7\n")
        self.run_it(1, "--asan", "sh -c 'cat reports'")
        self.assertIn("heap-buffer-overflow at src/a.c:7", (self.home / "out/report.txt").read_text())

    def test_replicas_that_differ_are_explained(self):
        self.run_it(1, "--asan", "sh -c 'echo violation=digest class=diverged'")
        self.assertIn("does a snapshot hold all state?", (self.home / "out/report.txt").read_text())

    def test_usage(self):
        for words in [], ["--node", ""], ["--node", "x", "--tools", "msan"], ["--asan", "x", "--tools", "tsan"]:
            self.run_it(64, *words)
        (self.home / "out").touch()
        self.run_it(74, "--node", "x")
        subprocess.run([PLAIN / "bin/example-node", "--help"], check=True, stdout=subprocess.DEVNULL)


class Bugs(Case):
    def test_no_room_for_the_terminator(self):
        self.finds("asan", "malloc(strlen(c->text) + 1)", "malloc(strlen(c->text))", "heap-buffer-overflow", "strcpy(")

    def test_old_texts_are_never_freed(self):
        self.finds("asan", "free(n->text);", "", "leak", "malloc(")

    def test_a_counter_that_is_not_atomic(self):
        self.finds("tsan", "_Atomic ", "", "data-race", "applied")

    def test_a_flag_that_nobody_sets(self):
        self.finds("valgrind", "const struct command *c = cmd;",
                   "const struct command *c = cmd;\nint verbose;\nif (verbose) puts(c->key);",
                   "uninitialised-value", "if (verbose)")

    def test_a_bounded_copy_of_unterminated_bytes_is_no_bug(self):
        line = "strcpy(n->key, c->key);"
        self.build("asan", line, line + 'char *raw = memcpy(malloc(4), "abcd", 4); free(strndup(raw, 4)); free(raw);')
        self.run_it(0, "--asan", "./notes-asan")

    def test_only_the_library_of_a_service_is_instrumented(self) -> None:
        library = BUILDS["asan"][1]
        subprocess.run(["cc", "-g", "-I../include", "-c", TREE / "examples/tally.c"], cwd=self.home, check=True)
        subprocess.run(["cc", "tally.o", BUILDS["asan"][0], f"-L{library}", f"-L{BUILD}", f"-Wl,-rpath,{library}",
                        "-lraftguard-test-node", "-lraftguard", "-luv", "-lmicrohttpd"], cwd=self.home, check=True)
        self.run_it(2, "--asan", "./a.out")
        self.assertRegex(self.printed, "(?s)clean +UNFIT.*overflow in libraftguard\n.*use_after_free +UNFIT.*"
                                       "leak in the engine\n")


class Planted(Case):
    def test_each_tool(self):
        for tool in "asan", "tsan", "valgrind":
            self.passes(tool)

    def test_a_program_that_restarts_in_place(self):
        line = "const struct rguard_program program = {"
        self.build("asan", line, "int configure(void *, struct rguard_replica_options *);" + line
                   + ".configure = configure,", source="examples/tally.c",
                   more="int configure(void *u, struct rguard_replica_options *o) "
                        "{ o->policy = RGUARD_POLICY_RESTART; return 0; }")
        self.run_it(0, "--asan", "./notes-asan")

    def test_an_engine_that_cannot_save(self):
        self.build("ubsan", source="tests/integration/node_engine.c")
        self.run_it(1, "--ubsan", "env ENGINE=cannot-save ./notes-ubsan")
        self.assertRegex(self.printed, "snapshot +FAILED +node . cannot save a snapshot")

    def test_a_library_without_tsan(self):
        self.build("tsan", library=PLAIN)
        self.refuses(2, "but its raftguard is not", "--tsan", "./notes-tsan")

    def test_a_sanitizer_under_valgrind(self):
        self.build("asan")
        self.refuses(2, "Valgrind needs an ordinary build", "--valgrind", "./notes-asan")

    def test_a_failpoint_out_of_reach(self):
        self.build("ubsan", HEADER, NO_PLANT + '\nvoid never(void) { (void)RGUARD_FP_TEXT("kv/plant", ""); }')
        self.refuses(2, "no SET reaches", "--ubsan", "./notes-ubsan")

    def test_no_failpoint_socket(self):
        self.build("ubsan")
        self.refuses(2, "no failpoint socket", "--ubsan", "env -u RGUARD_FAILPOINTS_SOCK ./notes-ubsan")


outcome = unittest.main(exit=False).result
failed = len(outcome.failures + outcome.errors)
print(f"{outcome.testsRun - failed} passed, {failed} failed")
sys.exit(failed > 0)
