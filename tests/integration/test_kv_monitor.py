# SPDX-License-Identifier: Apache-2.0
"""Real nodes as a scraper, a log collector and a supervisor see them."""
import contextlib
import http.client
import json
import re
import socket
import subprocess
from pathlib import Path

from cluster import BIN, PATIENCE, TREE, ClusterTest, KvNode, free_port, notice_after_start, peers, until

HOST = "127.0.0.1"


def first_line(port, request):
    with socket.create_connection((HOST, port), PATIENCE) as s, s.makefile("rb") as reply:
        s.sendall(request)
        return reply.readline()


class Monitored(KvNode):
    def __init__(self, test, number):
        super().__init__(test, number)
        self.http, self.file = free_port(), Path(f"{self.port}.jsonl")

    def line(self, flags, members=None):
        return super().line(f"--election 400 --heartbeat 40 --metrics {HOST}:{self.http} --events {self.file} {flags}",
                            peers(self.test.nodes))

    def start(self, flags="", **env):
        super().start(flags, **env)
        until(lambda: self.get("/health") == (200, "ok\n"))

    def get(self, path, method="GET"):
        with contextlib.closing(http.client.HTTPConnection(HOST, self.http, timeout=PATIENCE)) as c:
            c.request(method, path)
            with c.getresponse() as reply:
                return reply.status, reply.read().decode()

    def metrics(self):
        return {k: float(v) for k, v in re.findall(r"^raftguard_(\S+) (.*)", self.get("/metrics")[1], re.M)}

    def events(self, name, key):
        lines = self.file.read_text().split("\n")[:-1] if self.file.exists() else []
        return [e[key] for e in map(json.loads, lines) if e["event"] == name]

    def write(self):
        return first_line(self.port, b"SET k v\r\n") == b"+OK\r\n"


class Monitor(ClusterTest):
    engine = "arena"

    def cluster(self, size):
        self.nodes = [Monitored(self, i + 1) for i in range(size)]
        return self.nodes

    def alone(self, flags="", **env):
        node, = self.cluster(1)
        node.start(flags, **env)
        return node

    def test_writes(self):
        node = self.alone("--snapshot-threshold 8", RGUARD_FAILPOINTS="raftlog/apply=1*sleep(30)")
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
            self.assertRegex(Path(TREE, "docs/operate/monitoring.md").read_text(), f"`{name}[`{{]")
        for file in "alerts.yml", "dashboard.json":
            for name in re.findall(r"raftguard_\w+", Path(TREE, "deploy", file).read_text()):
                # These need TLS, a peer, the heap, or a service, whose names test_main_monitor.py checks.
                if not re.search("certificate|credentials|member_udp_ok|heap|_(requests|command|query)_", name):
                    self.assertRegex(page, f"\n{name}[ {{]")

    def test_recovery(self):
        node = self.alone(RGUARD_FAILPOINTS="kv/apply=1*double_free")
        node.file.rename("rotated")
        until(node.write)
        until(lambda: node.events("ladder", "to") == ["violated", "contained", "rolled_back", "probation", "serving"])
        violation, = node.events("violation", "violation")
        self.assertEqual(node.metrics()[f'violations_total{{kind="{violation["kind"]}"}}'], 1)
        self.assertEqual(node.metrics()['repairs_total{kind="rewind"}'], 1)

    def test_poisoned(self):
        node = self.alone("--on-repeat stop", RGUARD_FAILPOINTS="kv/apply=double_free")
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
                         [{"id": n.id, "address": n.address, "votes": True} for n in nodes])
        until(hand_over)
        nodes.pop().stop()
        until(lambda: until(writer).metrics().get('member_lag_entries{member="3"}'))
        until(lambda: until(writer).metrics()['member_up{member="3"}'] == 0)
        nodes.pop().stop()
        until(lambda: nodes[0].get("/ready") == (503, "no leader\n"))
        self.assertEqual(nodes[0].get("/health")[0], 200)

    def test_supervisor(self):
        for mark, prefix in ("", ""), ("@", "\0"):
            node, path = self.cluster(3)[0], Path("notify").resolve()
            manager = self.enterContext(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
            manager.bind(f"{prefix}{path}")
            manager.settimeout(PATIENCE)
            node.start(NOTIFY_SOCKET=f"{mark}{path}", WATCHDOG_USEC="40000")
            self.assertEqual(notice_after_start(manager), b"READY=1")
            self.assertEqual([manager.recv(99), manager.recv(99)], [b"WATCHDOG=1", b"WATCHDOG=1"])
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
        node = self.alone()
        for _ in range(70):
            with contextlib.suppress(ConnectionError):
                self.enterContext(socket.create_connection((HOST, node.http))).sendall(b"GET /hea")
        self.assertEqual(node.get("/health")[0], 200)

    def test_full_disk(self):
        node = self.alone("--events /dev/full")
        until(node.write)
        self.assertGreater(node.metrics()["dropped_events_total"], 0)

    def test_refusals(self):
        node, = self.cluster(1)
        self.enterContext(socket.create_server((HOST, node.http)))
        for flags, code, words in (("", 1, "in use"), ("--events no/file", 1, "no/file"),
                                   ("--metrics 80", 64, "HOST:PORT"), ("--raft bare", 64, "--metrics")):
            ended = subprocess.run(node.line(flags).split(), env={"PATH": str(BIN)}, capture_output=True, text=True,
                                   timeout=PATIENCE)
            self.assertEqual(ended.returncode, code)
            self.assertIn(words, ended.stderr)
            self.assertFalse(Path(str(node.port)).exists())
