# SPDX-License-Identifier: Apache-2.0
"""rguard-chaos as the author of a script uses it: mistakes, the report, another program as the node, and plans."""
import json
import os
import re
import shlex
import socket
import subprocess
import tempfile
import unittest
import xml.etree.ElementTree as xml
from pathlib import Path

from cluster import BIN, TREE

CHAOS = TREE / "failpoints/chaos"
NODE = shlex.quote(str(BIN / "example-node"))
ENGINE = shlex.quote(str(BIN / "test-node-engine"))


class ChaosTest(unittest.TestCase):
    def setUp(self):
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="rguard-chaos & %n ")))

    def run_tool(self, code, *command, **env):
        done = subprocess.run(command, cwd=self.home, env={**os.environ, **env}, stdout=subprocess.PIPE,
                              stderr=subprocess.STDOUT, text=True, errors="replace")
        self.assertEqual(done.returncode, code, done.stdout)
        return done.stdout

    def chaos(self, code, scripts, *options, **env):
        """Writes these scripts and runs them. Returns the test cases of junit.xml by their names."""
        for name, text in scripts.items():
            (self.home / name).write_text(text)
        self.said = self.run_tool(code, BIN / "rguard-chaos", *scripts, *options, **env)
        return {case.get("name"): case for case in xml.parse(self.home / "chaos-reports/junit.xml").iter("testcase")}

    def failures(self, scripts, *options, **env):
        cases = self.chaos(1, scripts, *options, **env)
        return {name: case.find("failure").get("message") for name, case in cases.items()
                if name != "snapshot-restart"}


class Client(ChaosTest):
    def test_a_command_is_one_write(self):
        """Further writes would each wait for an acknowledgement. A datagram shows where the first one ends."""
        server = self.enterContext(socket.socket(type=socket.SOCK_DGRAM))
        server.bind(("127.0.0.1", 0))
        self.chaos(2, {"s": f"""say the C library splits the first output of a process
                                exec {{fd}}>/dev/udp/127.0.0.1/{server.getsockname()[1]}
                                send_command GET 'a *'; skip sent"""})
        self.assertEqual(server.recv(99, socket.MSG_DONTWAIT), b"*2\r\n$3\r\nGET\r\n$3\r\na *\r\n")


class Mistakes(ChaosTest):
    def test_each_fails_the_script_with_its_line(self):
        """Each script would end as skipped if its mistake went unnoticed."""
        mistakes = {
            "awiat_acks 5": "awiat_acks: command not found",
            "if awiat; then :; fi": "awiat: command not found",
            "await 'a thing' is_alife 1": "is_alife: command not found",
            "if ./missing; then :; fi": "./missing: No such file",
            "ls missing": "`ls missing` ended with status 2",
            "f() { false; true; }; f": "`false` ended with status 1",
            "false | cat": "`... | cat` ended with status 1",
            "{ false; true; } | cat": "`false` ended with status 1",
            "(false; true)": "`false` ended with status 1",
            'echo "$(false; true)"': "`false` ended with status 1",
            "cat <(false; true)": "`false` ended with status 1",
            'echo "$(fail no)"': "no",
            'echo "$typo"': "typo: unbound variable",
            'echo "$(echo "$typo")"': "typo: unbound variable",
            "echo $((1 / 0))": "division by 0",
            "if [ a -gt 1 ]; then :; fi": "integer expression expected",
            "fi": "syntax error",
            "kill_node 1": "call start_cluster first",
        }
        failures = self.failures({f"s{i}.sh": f"true\n{line}\nskip no\n" for i, line in enumerate(mistakes)})
        for i, (line, says) in enumerate(mistakes.items()):
            self.assertIn(says, failures[f"s{i}"], line)
            self.assertIn(f"(s{i}.sh:2", failures[f"s{i}"], line)

    def test_the_line_of_a_function_and_of_its_call_and_the_kept_log(self):
        self.assertIn("(s:2, called from s:4)", self.failures({"s": "f() {\n  ls missing\n}\nf\n"})["s"])
        kept = Path(re.search("s: kept (.*)", self.said)[1])
        self.assertIn("ls: cannot access", (kept / "shell.log").read_text())

    def test_a_status_that_is_tested_is_no_mistake(self):
        script = """false || true; ! false; if false; then :; fi; x=$(false) || :
                    if [[ $(grep -c a /dev/null) == 0 ]]; then :; fi
                    seq 999999 | head -n 1; x=$(seq 999999 | head -n 1); exec 3</dev/null; skip 'all is well'"""
        self.assertEqual(self.chaos(2, {"s": script})["s"].find("skipped").get("message"), "all is well")

    def test_files_from_windows(self):
        (self.home / "part").write_text("\r\n")
        failures = self.failures({"s": "\ufeffif true; then\r\n\r\n  fail reached\r\nfi\r\n",
                                  "t": '. "$(dirname "$0")/part"\r\n'})
        self.assertRegex(failures["s"], r"^reached \(.*:3\)")
        self.assertRegex(failures["t"], "CRLF.*part:1")

    def test_a_script_that_ends_early_or_never_does_not_pass(self):
        failures = self.failures({"early": "exit 0", "trap": "trap - EXIT; exit 0"})
        self.assertIn("ended early", failures["early"])
        self.assertIn("without a verdict", failures["trap"])
        self.assertIn("not done within", self.failures({"s": "sleep 600"}, "--timeout", "1")["s"])

    def test_a_script_that_is_run_by_itself(self):
        (self.home / "s.sh").write_text(f'. {shlex.quote(str(CHAOS))}/lib.sh\nbegin "$@"\nstrat_cluster\nend\n')
        said = self.run_tool(1, "bash", "s.sh", "--bin", BIN, TMPDIR=str(self.home))
        self.assertIn("s: FAILED: strat_cluster: command not found (s.sh:3)", said)


class Report(ChaosTest):
    def test_any_name_and_output_in_german(self):
        made = subprocess.run("localedef -i de_DE -f ISO-8859-1 ./de_DE", shell=True, cwd=self.home,
                              capture_output=True)
        if made.returncode != 0:
            self.skipTest("needs the package locales")
        german = {"LOCPATH": str(self.home), "LC_ALL": "de_DE"}
        self.assertIn(",", self.run_tool(0, "bash", "-c", "echo $EPOCHREALTIME", **german))
        name = 'a&b <"ü">'
        script = r"printf ']]>\0\033\377\355\240\200\357\277\276 ä€\n'; sleep 0.1; echo $((1 / 0)); skip no"
        case = self.chaos(1, {name: script}, **german)[name]
        self.assertRegex(case.get("time"), r"^\d+\.\d{3}$")
        self.assertGreaterEqual(float(case.get("time")), 0.1)
        self.assertIn("]]>?? ä€\n", case.find("failure").text)
        self.assertIn("division by 0", case.find("failure").get("message"))

    def test_the_manual_has_every_function_that_the_examples_call(self):
        library = "".join(file.read_text() for file in CHAOS.glob("lib*.sh"))
        defined = set(re.findall(r"^(\w+)\(\) ", library, re.M))
        page = (TREE / "docs/testing/chaos.md").read_text().split("## Functions")[1].split("\n## ")[0]
        listed = {name for cell in re.findall(r"^\| (`.*?) \|", page, re.M) for name in re.findall(r"`(\w+)", cell)}
        self.assertEqual(listed - defined, set())
        for file in set(CHAOS.glob("*.sh")) - set(CHAOS.glob("lib*.sh")) - {CHAOS / "run.sh"}:
            called = set(re.findall(r"\w+", re.sub("#.*", "", file.read_text())))
            self.assertEqual(called & defined - listed, set(), file)


class Nodes(ChaosTest):
    def test_a_script_that_only_kills_passes_on_another_program(self):
        script = "start_cluster; load_start; kill_node 1; await_acks 5; start 1; [[ -z $LEADER ]] && say never"
        self.chaos(0, {"s": script}, "--node", NODE)
        self.assertEqual(set(os.listdir(self.home / "chaos-reports")), {"junit.xml", "s.log", "snapshot-restart.log"})
        self.assertRegex(self.said, "snapshot-restart +passed")
        for report in self.said, (self.home / "chaos-reports/junit.xml").read_text():
            self.assertIn("Options: defaults=900 election_ms=300 heartbeat_ms=30 on_repeat=reject_deadly watch=1",
                          report)

    def test_a_low_rate_prolongs_the_waits(self):
        """The load begins with twenty writes, which take two seconds."""
        script = """start_cluster; PATIENCE=1 began=$SECONDS; load_start; ((SECONDS > began))
                    count acked; ((COUNT <= 10 * (SECONDS - began + 1))); skip done"""
        self.assertEqual(self.chaos(2, {"s": script}, "--rate", "10")["s"][0].get("message"), "done")

    def test_a_script_without_a_fault_fails(self):
        self.assertIn("no fault was armed", self.failures({"s": "start_cluster"}, "--node", NODE)["s"])

    def test_a_script_that_leaves_no_majority_is_told_so(self):
        script = "start_cluster; kill_node 1; stop_node 2"
        self.assertIn("only 1 of 3 nodes run", self.failures({"s": script}, "--node", NODE)["s"])

    def test_a_memory_error_of_the_engine_fails_the_script(self):
        script = "start_cluster; load_start; arm 1 kv/apply '1*sleep(1)'; await_fired 1 kv/apply; await_acks 5"
        failure = self.failures({"s": script}, "--node", ENGINE, ENGINE="arena frees-twice")["s"]
        self.assertIn("node 1 had an error that no failpoint has injected: violation=double_free", failure)

    def test_a_free_of_what_is_no_slot_fails_the_script(self):
        script = "start_cluster; load_start; arm 1 kv/apply '1*sleep(1)'; await_fired 1 kv/apply; await_acks 10"
        failure = self.failures({"s": script}, "--node", ENGINE, ENGINE="arena frees-wrongly")["s"]
        self.assertIn("node 1 had an error that no failpoint has injected: violation=wrong_arena", failure)

    def test_an_abort_fails_the_script_unless_it_was_injected(self):
        script = "start_cluster; load_start; {}; await_death 1"
        cases = self.chaos(1, {"own": script.format("kill_node 1; start 1 ENGINE=arena,aborts; doom 1"),
                               "injected": script.format("doom 1; arm 1 engine/stage '1*abort'")},
                           "--node", ENGINE, ENGINE="arena")
        self.assertIn("no failpoint has injected: fatal fault (signal)", cases["own"][0].get("message"))
        self.assertIsNone(cases["injected"].find("failure"))

    def test_a_full_journal_excuses_nothing(self):
        script = """start_cluster; arm 1 engine/stage 'yield+yield+yield+yield'; load_start
                    until fired_beyond 1 engine/stage 4095; do await_acks 100; done"""
        failure = self.failures({"s": script}, "--node", ENGINE, ENGINE="arena frees-twice")["s"]
        self.assertRegex(failure, "node 1 had an error .*double_free.*keeps only the last 4096 firings")

    def test_an_injected_errno_excuses_no_memory_error(self):
        script = "start_cluster; load_start; arm 2 engine/stage '1*errno(EIO)'; await_fired 2 engine/stage; "
        scripts = {"plain": script, "expected": script + "expect_violation 2",
                   "in-vain": script + "expect_violation 2; expect_violation 3"}
        cases = self.chaos(1, scripts, "--node", ENGINE, ENGINE="arena bad-cleanup")
        self.assertIn("no failpoint has injected: violation=double_free", cases["plain"][0].get("message"))
        self.assertIsNone(cases["expected"].find("failure"))
        self.assertIn("node 3 was expected to have a violation", cases["in-vain"][0].get("message"))

    def test_an_injected_overrun_that_was_found_excuses_no_divergence(self):
        script = """start_cluster; arm 3 kv/apply '1*overrun(16)'; load_start; await 'a violation' logged 3 violation=
                    await 'a divergence' logged 3 violation=digest; check_violations; skip no"""
        failure = self.failures({"s": script}, "--node", ENGINE + " --digest-every 20", ENGINE="arena strays")["s"]
        self.assertIn("no failpoint has injected: violation=digest", failure)

    def test_a_misspelt_variable_node_or_number_fails_the_script(self):
        failures = self.failures({"variable": "start_cluster; kill_node 1; start 1 RGUARD_FAILPOINT=kv/apply=kill",
                                  "node": "start_cluster; if logged 4 x; then :; fi",
                                  "number": "true\nawait_acks 5O"}, "--node", NODE)
        self.assertIn("RGUARD_FAILPOINT is unknown", failures["variable"])
        self.assertIn("'4' is not a node", failures["node"])
        self.assertIn("'5O' is not a number (number:2", failures["number"])

    def test_a_program_that_does_not_start_is_quoted(self):
        self.assertRegex(self.failures({"s": "start_cluster"}, "--node", "./nothing")["s"], "not start: .*not found")

    def test_an_example_that_needs_rguard_kv_is_refused(self):
        self.assertIn("needs rguard-kv", self.chaos(2, {}, "ctrl", "--node", NODE)["ctrl"][0].get("message"))


class Snapshots(ChaosTest):
    def test_every_run_loads_a_snapshot_also_of_an_engine_on_disk(self):
        cases = self.chaos(1, {"s": "start_cluster; kill_node 1"}, "--node", ENGINE, ENGINE="durable cannot-load")
        self.assertEqual(len(cases["s"]), 0)
        self.assertIn("has not loaded its snapshot: engine refused", cases["snapshot-restart"][0].get("message"))

    def test_the_load_of_a_node_that_logs_nothing_is_judged_by_its_trace(self):
        self.chaos(0, {}, "snapshot-restart", "--node", ENGINE, ENGINE="silent no-digest")
        self.assertIn("replicas were compared only by check()", self.said)
        case = self.chaos(1, {}, "snapshot-restart", "--node", ENGINE, ENGINE="durable cannot-load silent")
        self.assertIn("its trace shows a start from the empty state", case["snapshot-restart"][0].get("message"))

    def test_an_engine_that_cannot_save_fails(self):
        case = self.chaos(1, {}, "snapshot-restart", "--node", ENGINE, ENGINE="cannot-save")["snapshot-restart"]
        self.assertIn("cannot save a snapshot: engine made no snapshot", case[0].get("message"))

    def test_a_program_that_writes_no_trace_fails(self):
        wrapper = self.home / "untraced"
        wrapper.write_text(f'#!/bin/sh\nexec {NODE} "$@" --trace elsewhere.$$\n')
        wrapper.chmod(0o755)
        case = self.chaos(1, {}, "snapshot-restart", "--node", shlex.quote(str(wrapper)))["snapshot-restart"]
        self.assertIn("does not heed --trace", case[0].get("message"))


class Plans(ChaosTest):
    def test_steps_for_the_programs_own_failpoints(self):
        sites = [{"name": "db/idle", "file": "db.c", "can": [], "program": "count", "hits": 0},
                 {"name": "db/signal", "file": "db.c", "can": [], "async": True},
                 {"name": "kv/apply", "file": "db.c", "can": ["overrun"]},
                 {"name": "kv/errs", "file": "raftlog/tool/kv/data/faults.c", "can": ["return"]},
                 {"name": "raftlog/reelect", "file": "raftlog/a.c", "can": ["return"], "program": "count", "hits": 0},
                 {"name": "raftlog/rollback", "file": "raftlog/a.c", "can": ["return"], "program": "count", "hits": 0},
                 {"name": "wal/own", "file": "db.c", "can": ["errno", "return"]},
                 {"name": "wal/own", "file": "db.c", "can": ["errno"]},
                 {"name": "wal/read", "file": "wal/log/read.c", "can": ["errno"]}]
        (self.home / "sites").write_text(json.dumps({"sites": sites}))
        plan = self.run_tool(0, BIN / "rguard-fp", "plan", "--seed", "1", "--steps", "200", "--catalog", "sites")
        self.assertEqual(set(re.findall(r"arm (\S+=)1\*(\w+)", plan)),
                         {("db/signal=", "kill"), ("kv/apply=", "overrun"), ("wal/own=", "errno"),
                          ("wal/own=", "kill"), ("wal/own=", "sleep"), ("raftlog/reelect=", "return")})
        self.assertIn("raftlog/rollback is left out", plan)
        self.assertIn("db/idle is left out", plan)

    def test_a_plan_is_run(self):
        step = b"step 1 node leader when hit(kv/apply,2) arm kv/apply=1*kill expect fired(1)"
        (self.home / "p").write_bytes(b"# a comment\r\n" + step + b"\r\n")
        cases = self.chaos(0, {}, "--plan", "p", "--node", ENGINE, ENGINE="no-snapshots")
        self.assertEqual(cases["snapshot-restart"].find("skipped").get("message"), "the engine has no snapshots")
        self.assertIn("faults fired: 1, nodes ended or stopped: 1", self.said)

    def test_a_step_for_the_leader_follows_the_leadership(self):
        (self.home / "steps").write_text("step 1 node leader when hit(raftlog/reelect,200) "
                                         "arm raftlog/reelect=1*return expect fired(1)\n")
        self.chaos(0, {"s": """start_cluster; load_start; await_leader
                               is_armed() { [[ $(fp $LEADER list) == *'@after(200)'* ]]; }
                               { await 'the step' is_armed; fp $LEADER set raftlog/send '@ttl(3s)return'; } &
                               run_plan ../../steps"""})
        self.assertIn("no longer leads", (self.home / "chaos-reports/s.log").read_text())

    def test_a_bad_line_of_a_plan_is_named(self):
        (self.home / "p").write_text("\nheal node 4 after 1 expect converged")
        self.assertIn("p: line 2: not a step", self.failures({"s": 'run_plan "$ORIGIN/p"'})["s"])
