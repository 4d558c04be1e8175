# SPDX-License-Identifier: Apache-2.0
"""The test library, on the counter of node_engine.c: what it finds, and that it raises no false alarm."""
import contextlib
import json
import os
import signal
import subprocess
from pathlib import Path
from xml.etree import ElementTree

from cluster import BIN, TREE, ClusterTest, KvNode, needs, peers, until


class Counter(KvNode):
    def line(self, flags, members=None):
        return (f"test-node-engine --id {self.id} --dir {self.port} --listen {self.at} --election 500 --heartbeat 20 "
                f"{flags} {members or peers([self])}")

    def start(self, engine, flags="", off=""):
        self.flags = flags
        self.spawn(self.line(flags).split(), {"PATH": str(BIN), "ENGINE": engine, "RGUARD_TEST_OFF": off,
                                              "RGUARD_FAILPOINTS_SOCK": f"{self.port}.sock"})
        self.test.addCleanup(self.stop)
        return self

    def get(self, key):
        return until(lambda: [got for got in [self.ask(f"GET {key}")] if not got.startswith("-")])[0]

    def write(self, numbers):
        self.get("anything")
        self.test.assertEqual(set(self.client().all(*(f"SET k{n % 40} v{n}" for n in numbers))), {"+OK"})

    def count(self, name):
        return int(self.ask("INFO").split(f"\n{name}:")[1].split()[0])


class Alone(ClusterTest):
    def test_the_engine_is_closed_last(self):
        node = Counter(self).start("durable")
        node.write(range(3))
        rival = Counter(self)
        rival.at = node.at
        self.assertEqual(rival.start("durable").process.wait(), 1)
        self.assertRegex(rival.log.read_text(), r"--listen .*\nthe engine is closed\n\Z")
        self.assertEqual(node.end(), 0)
        self.assertRegex(node.log.read_text(), r"\nthe engine is closed\n\Z")

    def test_a_lost_command_is_a_wrong_answer(self):
        def found(off):
            node = Counter(self).start("loses", off=off)
            node.write(range(49))
            self.assertEqual(node.get("k8"), "v48")
            node.write([49])
            self.addCleanup(node.kill)  # At SIGTERM it would report the lost command again.
            return node.get("k9") == "command 49 fails its check"
        self.only_with("test_node_check", found)

    def test_a_check_that_cannot_read_is_no_wrong_answer(self):
        node = Counter(self).start("busy")
        until(lambda: node.ask("SET k v") == "+OK")
        self.assertEqual(node.get("k"), "v")

    def test_a_check_that_cannot_fail_is_found(self):
        self.only_with("test_node_unapplied",
                       lambda off: "but was never applied" in Counter(self).start("blind", off=off).get("k"))

    def test_a_wrong_state_that_nobody_reads_is_found_at_the_end(self):
        def found(off):
            node = Counter(self).start("restores-wrongly", "--snapshot-threshold 20")
            node.write(range(60))
            until(lambda: [file for file in node.files("snapshot*") if "tmp" not in file.name])
            node.kill()
            node.start("restores-wrongly", off=off).get("anything")
            node.process.terminate()
            return node.process.wait() == 1 and "command 0 fails its check" in node.log.read_text()
        self.only_with("test_node_last_check", found)

    def test_the_check_at_the_end_is_cut_short(self):
        """To check all commands would take five minutes."""
        node = Counter(self).start("checks-slowly")
        node.write(range(300))
        node.process.terminate()
        self.assertEqual(node.process.wait(60), 0)

    def test_a_check_that_faults_at_the_end_has_failed(self):
        node = Counter(self).start("arena check-faults")
        until(lambda: node.ask("SET k v") == "+OK")
        self.assertEqual(node.end(), 1, node.log.read_text())

    def test_the_writes_survive_each_kind_of_snapshot(self):
        for engine in "buffer", "frozen", "stream", "files", "arena stream", "durable files":
            with self.subTest(engine):
                node = Counter(self).start(engine, "--snapshot-threshold 20")
                node.write(range(60))
                until(lambda: [file for file in node.files("snapshot*") if file.is_file() and "tmp" not in file.name])
                node.write(range(60, 65))
                node.kill()
                node.start(engine)
                self.assertEqual([node.get(key) for key in ("k24", "k25", "k40")], ["v64", "v25", "$-1"])
                self.assertEqual("is kept" in node.log.read_text(), "durable" in engine)

    def test_a_write_that_a_durable_engine_has_not_stored_counts_once(self):
        node = Counter(self).start("durable")
        node.write(range(5))
        self.arm(node, "engine/commit", "kill")
        with contextlib.suppress(ConnectionError):
            node.ask("SET last one")
        self.assertEqual(node.process.wait(), -signal.SIGKILL)
        answer = node.start("durable").get("last")
        node.kill()
        self.assertEqual(answer, "one")

    def test_faults_in_an_arena_are_rolled_back(self):
        for site, fault, cure in [("kv/apply", "overrun(16)", "rewinds"), ("kv/apply", "double_free", "rewinds"),
                                  ("kv/stray", "return(use_after_free)", "rewinds"),
                                  ("kv/stray", "return(underrun)", "reloads")]:
            with self.subTest(fault):
                node = Counter(self).start("arena")
                node.write(range(5))
                self.arm(node, site, f"1*{fault}")
                node.ask("SET last one")
                self.assertEqual([node.get("last"), node.get("k4"), node.count(cure)], ["one", "v4", 1])
                self.assertRegex(node.log.read_text(), "violation=.* arena=planted")

    def test_a_wrong_description_is_named(self):
        node = Counter(self).start("no-check")
        self.assertEqual(node.process.wait(), 70)
        self.assertRegex(node.log.read_text(), r"either command\(\) and check")
        self.expect(64, "--repair maybe: auto or off", node.line("--repair maybe"))
        self.expect(64, r"only a program with rguard_main\(\)", node.line("--metrics 127.0.0.1:1"))

    def test_an_engine_needs_no_digest(self):
        node = Counter(self).start("no-digest")
        node.write(range(3))
        self.assertEqual(node.get("k2"), "v2")

    def test_the_header_is_for_cpp_too(self):
        needs("g++")
        subprocess.run(["g++", "-std=c++17", "-Wall", "-Wextra", "-Werror", "-fsyntax-only", "-xc++",
                        f"-I{BIN.parents[1]}/include", TREE / "raftlog/test_node.h"], check=True)


class Measured(ClusterTest):
    def converge(self, code, pattern, engine, faults, node="test-node-engine"):
        os.environ["ENGINE"] = engine
        self.addCleanup(os.environ.pop, "ENGINE", None)
        self.expect(code, pattern, f"rguard-converge --node {node} --fault {faults} --runs 1 --out out")

    def test_a_lost_write_makes_the_run_unsafe(self):
        self.converge(5, "acknowledged writes cannot be read at the final leader", "arena loses", "oob_write")

    def test_a_snapshot_that_drops_a_field_fails_whichever_fault_is_chosen(self):
        self.converge(5, "acknowledged writes cannot be read", "durable drops-count", "kill")
        failed = ElementTree.parse("out/junit.xml").findall("testcase[failure]")
        self.assertEqual([case.get("name") for case in failed], ["leader/snapshot_restart"])

    def check_is_in_every_report(self, sentence, outcome, tag):
        for name in "report.txt", "report.html", "table.md", "summary.svg":
            self.assertIn(sentence, Path("out", name).read_text(), name)
        self.assertEqual(json.loads(Path("out/run.json").read_text())["snapshots"], outcome)
        case, = ElementTree.parse("out/junit.xml").findall("testcase[@name='leader/snapshot_restart']")
        self.assertEqual([element.tag for element in case], [tag])

    def test_an_engine_that_cannot_save_fails(self):
        self.converge(1, "stored no snapshot: engine made no snapshot", "cannot-save", "kill")
        self.check_is_in_every_report("Saving a snapshot FAILED.", "failed", "failure")

    def test_an_engine_that_cannot_load_fails_although_its_log_is_replayed(self):
        """Its own threshold would also put the snapshot off."""
        self.converge(4, "has not loaded its snapshot: engine refused", "durable cannot-load rarely", "kill")
        self.check_is_in_every_report("A restart from snapshots FAILED.", "failed", "failure")

    def test_the_load_of_a_node_that_logs_nothing_is_judged_by_its_trace(self):
        self.converge(0, "1/1 raftguard runs correct", "silent", "snapshot_restart")
        self.converge(4, "its trace shows a start from the empty state", "durable cannot-load silent",
                      "snapshot_restart")

    def test_an_engine_needs_neither_snapshots_nor_a_digest(self):
        self.converge(0, "1/1 raftguard runs correct", "no-snapshots no-digest", "kill")
        self.check_is_in_every_report("The engine has no snapshots to check.", "skipped", "skipped")
        for name in "report.txt", "report.html", "table.md", "summary.svg", "junit.xml":
            self.assertRegex(Path("out", name).read_text(), "Options of your node: defaults=900 election_ms=150")
            self.assertIn("replicas were compared only by check()", Path("out", name).read_text())
        run = json.loads(Path("out/run.json").read_text())
        self.assertRegex(run["rows"][0]["node_options"], r"^defaults=900 .* watch=1 engine.digest=NULL$")
        self.assertEqual((run["rows"][0]["compared_by"], run["config"]["offered_per_node_per_s"]), ("check", 1000))

    def test_a_replica_that_differs_is_found_without_a_digest(self):
        """A node that leads at the end gives wrong answers. Any other fails its last check."""
        done = subprocess.run([BIN / "rguard-converge", "--node", BIN / "test-node-engine", "--fault", "kill", "--runs",
                               "1", "--out", "out"], env={**os.environ, "ENGINE": "no-snapshots no-digest strays"},
                              capture_output=True, text=True)
        self.assertIn(done.returncode, (3, 5), done.stderr)
        self.assertIn("node 3 ended with status 1 instead of 0", done.stderr)

    def test_a_slow_engine_gets_a_load_that_it_carries(self):
        self.converge(0, "1/1 raftguard runs correct", "no-snapshots plods", "kill")
        config = json.loads(Path("out/run.json").read_text())["config"]
        self.assertGreaterEqual(config["write_us"], 6000)
        self.assertGreaterEqual(config["read_us"], 3000)
        self.assertLessEqual(config["offered_per_node_per_s"], 50)

    def test_a_node_is_filled_with_state_of_its_engine(self):
        """Each command adds 8 bytes to the ledger, and three times as many to the table of the test library."""
        self.converge(0, "with 40kB of state.* 1/1 raftguard runs correct", "", "kill --state 40kB --rate 500 --keep",
                      "example-node")
        self.assertEqual(json.loads(Path("out/run.json").read_text())["config"]["offered_per_node_per_s"], 500)
        for node in Path("out").glob("run-*/n?"):
            self.assertGreater(max(file.stat().st_size for file in node.glob("snapshot-*")), 3 * 40000)
        self.assertEqual(len(list(Path("out").glob("run-*/n?"))), 6)

    def test_a_state_that_cannot_be_filled_is_named(self):
        self.converge(1, "snapshots do not grow", "", "kill --state 1MB")
        self.converge(1, "no snapshots to start from", "no-snapshots", "kill --state 1MB")

    def test_a_memory_error_of_the_engine_makes_the_run_unsafe(self):
        self.converge(5, "an error that was not injected: violation=double_free", "arena frees-twice", "stop")
        self.converge(5, "an error that was not injected: violation=wrong_arena", "arena frees-wrongly", "abort")

    def test_a_fault_that_the_library_lacks_is_named(self):
        self.converge(1, "no sealed_write: the test library cannot inject it", "arena", "sealed_write")
        self.converge(1, "no second_fault: the test library cannot inject it", "", "second_fault", "example-node")

    def test_a_node_without_the_library_keeps_its_faults(self):
        self.converge(0, "1/1 raftguard runs correct", "", "sealed_write", "rguard-kv")
