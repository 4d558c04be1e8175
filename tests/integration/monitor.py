# SPDX-License-Identifier: Apache-2.0
"""Real nodes as a scraper, a log collector and a supervisor see them. usage: monitor.py [Monitor.test_NAME]"""
import contextlib
import http.client
import json
import os
import random
import re
import socket
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

BIN = Path(os.environ.get("RGUARD_TESTING_BIN", "build/testing/bin")).resolve()
HOST = "127.0.0.1"
PATIENCE = 20


def free_ports():
    for port in random.sample(range(20000, 30000), 1000):
        with contextlib.suppress(OSError):
            socket.create_server((HOST, port)).close()
            yield port


def until(condition):
    deadline = time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        with contextlib.suppress(ConnectionError, FileNotFoundError):
            if result := condition():
                return result
        time.sleep(0.01)
    raise AssertionError("it did not come about")


def first_line(port, request):
    with socket.create_connection((HOST, port), PATIENCE) as s, s.makefile("rb") as reply:
        s.sendall(request)
        return reply.readline()


class Node:
    def __init__(self, test, number, ports):
        self.test, self.id = test, number
        self.raft, self.resp, self.http = next(ports), next(ports), next(ports)
        self.file = test.dir / f"{number}.jsonl"

    def command(self, *flags):
        peers = ",".join(f"{n.id}={HOST}:{n.raft}" for n in self.test.nodes)
        return [BIN / "rguard-kv", *f"""--id {self.id} --dir {self.id} --listen {HOST}:{self.resp} --peers {peers}
                --election 400 --heartbeat 40 --metrics {HOST}:{self.http} --events {self.file.name}""".split(), *flags]

    def start(self, *flags, **env):
        self.process = subprocess.Popen(self.command(*flags), cwd=self.test.dir, env={**os.environ, **env})
        self.test.addCleanup(self.process.kill)
        self.test.addCleanup(self.stop)
        until(lambda: self.get("/health") == (200, "ok\n"))

    def stop(self):
        self.process.terminate()
        self.test.assertEqual(self.process.wait(PATIENCE), 0)

    def get(self, path, method="GET"):
        with contextlib.closing(http.client.HTTPConnection(HOST, self.http, timeout=PATIENCE)) as c:
            c.request(method, path)
            with c.getresponse() as reply:
                return reply.status, reply.read().decode()

    def metrics(self):
        return {k: float(v) for k, v in re.findall(r"^raftguard_(\S+) (.*)", self.get("/metrics")[1], re.M)}

    def events(self, name, key):
        return [e[key] for e in map(json.loads, self.file.read_text().split("\n")[:-1]) if e["event"] == name]

    def write(self):
        return first_line(self.resp, b"SET k v\r\n") == b"+OK\r\n"


class Monitor(unittest.TestCase):
    def cluster(self, size):
        self.dir, ports = Path(self.enterContext(tempfile.TemporaryDirectory())), free_ports()
        self.nodes = [Node(self, i + 1, ports) for i in range(size)]
        return self.nodes

    def alone(self, *flags, **env):
        node, = self.cluster(1)
        node.start(*flags, **env)
        return node

    def test_writes(self):
        node = self.alone("--snapshot-threshold", "8", RGUARD_FAILPOINTS="raftlog/apply=1*sleep(30)")
        for _ in range(20):
            until(node.write)
        until(lambda: "taken" in node.events("snapshot", "outcome"))
        m = node.metrics()
        for name in "commit", "apply":
            buckets = [v for k, v in m.items() if k.startswith(f"{name}_duration_seconds_bucket")]
            self.assertEqual(buckets, sorted(buckets))
            self.assertEqual((buckets[-1], m[f"{name}_duration_seconds_count"]), (20, 20))
        self.assertLess(m['apply_duration_seconds_bucket{le="0.025"}'], 20)
        self.assertGreaterEqual(m["apply_duration_seconds_sum"], 0.03)
        for name in "log_bytes", "snapshot_bytes", "commit_duration_seconds_sum", 'elections_total{cause="alone"}':
            self.assertGreater(m[name], 0, name)

    def test_names(self):
        node = self.alone()
        until(lambda: "scrub_age_seconds" in node.metrics())
        page = node.get("/metrics")[1]
        for name in re.findall(r"# TYPE raftguard_(\w+)", page):
            self.assertRegex(Path("docs/operate/monitoring.md").read_text(), f"`{name}[`{{]")
        for file in "alerts.yml", "dashboard.json":
            for name in re.findall(r"raftguard_\w+", Path("deploy", file).read_text()):
                self.assertRegex(page, f"\n{name}[ {{]")

    def test_recovery(self):
        node = self.alone(RGUARD_FAILPOINTS="kv/apply=1*double_free")
        node.file.rename(self.dir / "rotated")
        until(node.write)
        until(lambda: node.events("ladder", "to") == ["violated", "contained", "rolled_back", "probation", "serving"])
        violation, = node.events("violation", "violation")
        self.assertEqual(node.metrics()[f'violations_total{{kind="{violation["kind"]}"}}'], 1)
        self.assertEqual(node.metrics()['repairs_total{kind="rewind"}'], 1)

    def test_poisoned(self):
        node = self.alone(RGUARD_FAILPOINTS="kv/apply=double_free")
        node.write()
        until(lambda: node.get("/health") == node.get("/ready") == (503, "poisoned\n"))

    def test_cluster(self):
        def writer():
            return next((n for n in nodes if n.write()), None)

        def hand_over():
            old = until(writer)
            old.stop()
            old.start()
            return "sent" in old.events("handover", "notice") and any(
                n.metrics()['elections_total{cause="notice"}'] for n in nodes)

        nodes = list(self.cluster(3))
        for node in nodes:
            node.start()
        until(lambda: all(n.get("/ready")[0] == 200 for n in nodes))
        self.assertTrue(any("timeout" in n.events("election", "cause") for n in nodes))
        self.assertEqual(nodes[0].events("members", "members")[-1],
                         [{"id": n.id, "address": f"{HOST}:{n.raft}", "votes": True} for n in nodes])
        until(hand_over)
        nodes.pop().stop()
        until(lambda: until(writer).metrics().get('member_lag_entries{member="3"}'))
        until(lambda: until(writer).metrics()['member_up{member="3"}'] == 0)
        nodes.pop().stop()
        until(lambda: nodes[0].get("/ready") == (503, "no leader\n"))
        self.assertEqual(nodes[0].get("/health")[0], 200)

    def test_supervisor(self):
        for mark, prefix in ("", ""), ("@", "\0"):
            node = self.cluster(3)[0]
            manager = self.enterContext(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
            manager.bind(f"{prefix}{self.dir}/notify")
            manager.settimeout(PATIENCE)
            node.start(NOTIFY_SOCKET=f"{mark}{self.dir}/notify", WATCHDOG_USEC="40000")
            self.assertEqual([manager.recv(99) for _ in range(3)], [b"READY=1", b"WATCHDOG=1", b"WATCHDOG=1"])
            self.assertEqual(node.get("/ready"), (503, "asking\n"))
            self.assertEqual(node.events("standing", "standing"), ["asking"])

    def test_bad_requests(self):
        node = self.alone()
        self.assertEqual(node.get("/other")[0], 404)
        self.assertEqual(node.get("/metrics", "POST")[0], 405)
        self.assertEqual(node.get("/metrics?a=b", "HEAD"), (200, ""))
        for request in b"\0\xff\r\n\r\n" * 5000, b"GET /" + b"a" * 99999, b"GET / HTTP/1.1\r\n" + b"a: b\r\n" * 9999:
            with contextlib.suppress(ConnectionError):
                self.assertNotIn(b"200", first_line(node.http, request))
        until(node.write)

    def test_slow_clients(self):
        def crowded(node):
            for _ in range(70):
                with contextlib.suppress(ConnectionError):
                    self.enterContext(socket.create_connection((HOST, node.http))).sendall(b"GET /hea")
            return node.get("/health")[0]

        self.assertEqual(crowded(self.alone()), 200)
        self.assertRaises(ConnectionError, crowded, self.alone(RGUARD_TEST_OFF="http_seats"))

    def test_full_disk(self):
        node = self.alone("--events", "/dev/full")
        until(node.write)
        self.assertGreater(node.metrics()["dropped_events_total"], 0)

    def test_refusals(self):
        node, = self.cluster(1)
        self.enterContext(socket.create_server((HOST, node.http)))
        for flags, code, words in (("", 1, "in use"), ("--events no/file", 1, "no/file"),
                                   ("--metrics 80", 64, "HOST:PORT"), ("--raft bare", 64, "--metrics")):
            ended = subprocess.run(node.command(*flags.split()), cwd=self.dir, capture_output=True, text=True,
                                   timeout=PATIENCE)
            self.assertEqual(ended.returncode, code)
            self.assertIn(words, ended.stderr)
            self.assertFalse((self.dir / "1").exists())


if __name__ == "__main__":
    unittest.main(failfast=True)
