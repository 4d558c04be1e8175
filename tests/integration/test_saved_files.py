# SPDX-License-Identifier: Apache-2.0
"""Files as editors and other programs save them: they mean the same, or line and reason are named."""
import json
import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from cluster import BIN

RECORD = {"index": 2, "term": 2**64 - 1, "type": 1, "len": 9, "crc": 0xe3069283, "data": b"123456789".hex()}
SCHEDULE = "rguard-sim schedule\nseed 1 nodes 3 beyond 0 end 9 threshold 9 trailing 9 think 9000 images 0 digests 0\n"


def run(program, *words, text="", **env):
    Path("file").write_bytes(text.encode())
    with open("file") as file:
        return subprocess.run([BIN / program, *words], stdin=file, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                              text=True, env=os.environ | env).stdout


def imported(text, **env):
    shutil.rmtree("log", ignore_errors=True)
    run("rguard-wal", "fill", "log", "--records", "1")
    return run("rguard-wal", "import", "log", text=text, **env)


def untidy(text):
    return "\ufeff" + text.replace("\n", " \t\r\n").rstrip("\r\n")


class SavedFiles(unittest.TestCase):
    def test_records_in_any_layout(self):
        records = [RECORD, RECORD | {"index": 3}]
        for layout in {"separators": ",:"}, {"indent": 2, "sort_keys": True}:
            self.assertIn("appended", imported("\n".join(untidy(json.dumps(r, **layout)) for r in records)))
            self.assertEqual(list(map(json.loads, run("rguard-wal", "export", "log", "--from", "2").splitlines())),
                             records)

    def test_wrong_records(self):
        good = json.dumps(RECORD)
        twice, huge = good.replace("{", '{"term": 1, '), json.dumps(RECORD | {"term": 2**64})
        self.assertIn("nothing to import", imported("\ufeff\r\n"))
        for text, says in [(twice, "once each"), (huge, "64 bits"), (good[:-1], "ends inside"), (f"[{good}]", "array"),
                           (good.replace('"type"', '"term"'), '"type" is missing'), ("Records", "neither"),
                           (good.replace(",", "\n", 1), "seen in line 4"), (good.replace("31", "\0"), "bad JSON"),
                           *((json.dumps(RECORD | {key: value}), says) for key, value, says in [
                               ("term", -1, '"term"'), ("term", 1.5, '"term"'), ("len", 2**32 + 9, '"len"'),
                               ("len", 8, '"data"'), ("crc", 1, "crc"), ("index", 2**64 - 1, "continue")])]:
            self.assertRegex(run("rguard-wal", "import", "log", text="\n\n" + text), f"line 3: .*{says}.*record 1\n")

    def test_failpoints(self):
        def armed(text):
            return run("rguard-wal", "verify", "none", text=text, RGUARD_FAILPOINTS_FILE="file",
                       RGUARD_FAILPOINTS_SEED="1")
        config = "?a=return # one\n\n?b=1*off\n ->sleep(1ms)\n"
        self.assertIn("none: ", armed(untidy(config)))
        self.assertEqual(run("rguard-fp", "check", untidy(config)), "")
        for nothing in "", "\n", untidy("# ?a=return\n\n  # ?b=off\n"):
            self.assertIn("none: ", armed(nothing))
        self.assertEqual(run("rguard-fp", "check", "# ?a=return\n"), "")
        for text in untidy(config + "?c=retrun"), config.replace("\n", "\r") + "?c=retrun":
            self.assertIn("line 5: unknown action", armed(text))
        self.assertIn("line 5, col 3", run("rguard-fp", "check", config + "c=retrun"))

    def test_the_catalogue_of_a_plan(self):
        plan = "rguard-fp", "plan", "--seed", "1", "--catalog", "file"
        site = run(*plan[:4]).split("hit(")[1].split(",")[0]
        text = untidy(json.dumps({"sites": [{"name": site}]}, indent=1))
        self.assertIn(f"arm {site}=", run(*plan, text=text))
        self.assertIn("file: line 4: ", run(*plan, text=text.replace('"name":', '"name"')))

    def test_schedules(self):
        show = "rguard-sim", "--schedule", "file", "--print"
        self.assertEqual(run(*show, text=untidy(SCHEDULE + "\n1.5\trate 2 300000 # slow\n")),
                         SCHEDULE + "1.500000 rate 2 300000\n")
        for step, says in ("1,5 rate 2 300000", "time"), ("1 rat", "no such step"), ("1 rate 2 3e5", "not a number"):
            self.assertRegex(run(*show, text=SCHEDULE + "\n" + step), f"line 4: .*{says}")

    def test_a_blank_behind_a_password_is_pointed_out(self):
        self.assertIn("input:1: the blank", run("rguard-kv", "user", "a", "read", text="\ufeffsecret \r\n"))


def setUpModule():
    os.chdir(unittest.enterModuleContext(tempfile.TemporaryDirectory()))
