# SPDX-License-Identifier: Apache-2.0
"""The history of troubles, as rguard-status, the log, the events and the metrics show it."""
import contextlib
import json
import re
import subprocess
import time
from pathlib import Path

from account import AccountTest
from cluster import PLAIN_BIN, TREE, ClusterTest, KvNode, MainNode, RaftCluster, needs, peers, run, until
from observe import EVENTS, events
from status import ask, records

FILE = "kept-history"


def slot(line: str) -> bytes:
    crc, rest = 0xffffffff, f"{line:502}\n".encode()
    for byte in rest:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82f63b78 * (crc & 1)
    return b"%08x %s" % (crc ^ 0xffffffff, rest)


class History(ClusterTest):
    def test_a_killed_leader_is_a_trouble_and_then_a_healed_incident(self) -> None:
        nodes = killed, witness, _ = RaftCluster(self, EVENTS, kind=MainNode).found().roles()
        killed.kill()
        gone = {"code": "unreachable", "phase": "begins", "text": f"it cannot reach member {killed.id}"}
        until(lambda: events(witness, "trouble", **gone))
        self.assertIn('raftguard_trouble{code="unreachable"} 1', witness.get("/metrics")[1])
        self.expect(2, f"{killed.address}: its history is missing", f"rguard-status --history {witness.address}")
        self.expect(0, f"member {killed.id} .* it leads", f"rguard-status --history {witness.address} {killed.port}")

        killed.start("", peers(nodes))
        until(lambda: events(witness, "trouble", code="unreachable")[-1]["phase"] == "ends")
        told = [(each["phase"], each["text"]) for each in events(witness, "trouble", code="unreachable")]
        self.assertEqual(re.findall(r"trouble unreachable (\w+): (.*)", witness.log.read_text()), told)
        self.assertEqual([(each["phase"], each["text"]) for each in
                          records(killed.address, witness.port, member=witness.id, code="unreachable")], told)
        times = [record["time"] for record in records(killed.address)]
        self.assertEqual(times, sorted(times))

        killed.stop()
        killed.start("", peers(nodes))
        until(lambda: (seen := ask(witness.address))["exit"] == 0 and any(
            (note["code"], note["member"]) == ("healed", killed.id) and note["text"].startswith("unclean_end, ")
            for note in seen["notes"]), "a note")
        self.assertIn('raftguard_recent_incidents{code="unclean_end"} 1', killed.get("/metrics")[1])

    def test_a_failed_open_is_recorded_with_its_reason(self) -> None:
        node = MainNode(self)
        self.assertNotEqual(run(f"env RGUARD_BUNDLE_MIB=many {node.line('')}")[0], 0)
        self.assertIn("not a number", records(node.port, code="start_failed")[0]["text"])
        self.assertEqual(records(node.port, code="stopped"), [])

    def test_a_process_that_stood_still_records_that(self) -> None:
        def records_a_pause():
            with node.frozen():
                time.sleep(2.6)
            return records(node.port, code="stall")

        # A member notices a pause between two of its looks, and the first may not have come yet.
        node = MainNode(self).start()
        until(records_a_pause, "a record of a pause", pause=1)

    def test_a_damaged_file_costs_only_records(self) -> None:
        node = MainNode(self).start()
        self.assertEqual(node.send("5"), "5")
        node.stop()
        file = Path(str(node.port), FILE)
        file.write_bytes(b"\xff" + file.read_bytes()[1:9000])
        self.expect(2, "(?s)is corrupt.*stopped: ", f"rguard-status --history {node.port}")
        self.assertEqual(node.start().send("?"), "5")
        until(lambda: ask("--history", node.port)["exit"] == 0, "a whole file")
        self.assertEqual(records(node.port, severity="warning"), [])
        node.stop()
        file.unlink()
        file.mkdir()
        self.assertEqual(node.start().send("?"), "5")
        self.assertIn("directory", until(lambda: records(node.address, code="no_history"))[0]["text"])
        self.expect(1, "not a regular file", f"rguard-status --history {node.port}")
        self.expect(64, "neither a directory nor", "rguard-status --history nowhere")

    def test_a_long_history_comes_in_pages_and_cannot_drive_a_terminal(self) -> None:
        node = MainNode(self)
        Path(str(node.port)).mkdir()
        texts = ["\x1b[2J" + "x" * (400 if n > 80 else 0) for n in range(120)]
        Path(str(node.port), FILE).write_bytes(b"".join(slot(f"{n} {n} 1 0 0 happens later {text}")
                                                        for n, text in enumerate(texts, 1)))
        self.assertEqual([record["text"] for record in records(node.start().address, code="later")], texts)
        self.assertNotIn("\x1b", self.expect(0, r"later: \\x1b", f"rguard-status --history {node.address}"))

    def test_a_healed_trouble_is_dated_by_its_end(self) -> None:
        node, now = MainNode(self), int(time.time())
        Path(str(node.port)).mkdir()
        Path(str(node.port), FILE).write_bytes(slot(f"1 {now - 9 * 3600}000 1 0 0 begins disk_full full")
                                               + slot(f"2 {now - 3 * 3600 - 60}000 1 0 0 ends disk_full over"))
        node.start()
        until(lambda: "disk_full, 3 h ago" in str(ask(node.address)))

    def test_a_directory_that_has_only_the_history_counts_as_empty(self) -> None:
        node = KvNode(self).start()
        until(lambda: node.ask("SET a 1") == "+OK")
        node.stop()
        self.shell(f"test -s {node.port}/{FILE} && find {node.port} -type f ! -name {FILE} -delete")
        node.start()
        until(lambda: node.ask("DBSIZE") == ":0")

    def test_a_collection_has_neither_the_key_nor_the_data(self) -> None:
        self.shell("rguard-kv keygen key && rguard-kv keygen other")
        node = KvNode(self).start(f"--key-file key {EVENTS}")
        until(lambda: node.ask("SET secret-name secret-value") == "+OK")
        self.assertEqual(ask("--history", "--key-file", "other", node.address)["exit"], 1)
        until(lambda: "key" in str(events(node, "network")) and "key" in str(records(node.port, code="log")))
        report = ask("--collect", "--key-file", "key", node.address, node.port)
        self.assertEqual((report["exit"], report["status"]["leader"]), (0, 1))
        self.assertRegex(report["options"][0]["options"], r"libraft=0\.\d+.* election_ms=500 ")
        self.assertIn("verdict", report["doctor"])
        self.assertIn("verdict", report["logs"][0]["verify"])
        self.assertEqual(report["history"]["records"][0]["code"], "started")
        for secret in "secret", b"secret".hex(), max(Path("key").read_text().split(), key=len):
            self.assertNotIn(secret, json.dumps(report))

    def on_failing_libc(self) -> KvNode:
        self.shell("cc -shared -fPIC $TREE/tests/integration/failing_libc.c -o failing.so")
        return KvNode(self).start(EVENTS, PATH=str(PLAIN_BIN), LD_PRELOAD="./failing.so")

    def test_an_io_error_that_the_log_survives_is_recorded(self) -> None:
        node = self.on_failing_libc()
        until(lambda: node.ask("SET a 1") == "+OK" and ask(node.address)["cluster"])
        Path("bad-meta").touch()
        until(lambda: node.ask("SET a 2") == "+OK" and records(node.port, code="write_retried"))

    def test_a_leader_without_memory_says_so(self) -> None:
        node = self.on_failing_libc()
        client = node.client()
        until(lambda: client("SET a 1") == "+OK")
        Path("no-memory").touch()
        self.assertNotEqual(client("SET a 2"), "+OK")
        until(lambda: events(node, "trouble", code="no_memory") and records(node.port, code="no_memory"))
        Path("no-memory").unlink()
        until(lambda: node.ask("SET a 3") == "+OK")

    def test_no_panel_of_the_dashboard_is_empty(self) -> None:
        needs("promtool")
        leader = RaftCluster(self, kind=MainNode).found().leader()
        leader.send("1")
        page = until(lambda: "sweep_age" in (page := leader.get("/metrics")[1]) and page)
        series = [{"series": f'{name}{{job="j",instance="1",{labels}}}', "values": f"{value}x5"}
                  for name, labels, value in re.findall(r"^(\w+)(?:\{(.*)\})? (\S+)$", page, re.M)]
        panels = json.loads((TREE / "deploy/dashboard.json").read_text().replace("$job", "j")
                            .replace("$__rate_interval", "4m"))["panels"]
        checks = [{"expr": "absent(%s)" % " or ".join(f"({target['expr']})" for target in panel["targets"]),
                   "eval_time": "5m", "exp_samples": []} for panel in panels]
        Path("tests.yml").write_text(json.dumps({"tests": [{"interval": "1m", "input_series": series,
                                                            "promql_expr_test": checks}]}))
        self.expect(0, "SUCCESS", "promtool test rules tests.yml")


class Blame(AccountTest):
    def test_a_rejection_is_recorded_once(self) -> None:
        nodes = self.found(READER="command")
        self.spoil(nodes[0])
        with contextlib.suppress(OSError):
            nodes[0].send("audit")
        until(lambda: all(node.files("rejected-*") for node in nodes), "the rejection")
        self.cluster.settle().stop()
        self.cluster.found(READER="command")
        self.deposits(nodes[0], 1)
        self.all_have(2)
        self.assertEqual([len(records(node.port, code="rejected")) for node in nodes], [1, 1, 1])

    def test_a_kill_during_a_snapshot_is_not_the_engines_fault(self) -> None:
        node, = self.found(size=1, READER="snapshot", HANGS="1")
        self.spoil(node)
        with subprocess.Popen([PLAIN_BIN / "rguard-member", node.address, "snapshot"]) as tool:
            until(lambda: "hangs" in node.log.read_text(), "the snapshot")
            tool.kill()
            node.kill()
        self.cluster.found()
        self.deposits(node, 1)
        self.assertEqual(node.metrics()["snapshot_crashes"], 0)
        self.assertEqual([record for record in records(node.port) if "snapshot_" in record["code"]], [])
