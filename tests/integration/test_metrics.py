# SPDX-License-Identifier: Apache-2.0
"""Real nodes as a scraper, a log collector and a supervisor see them."""
import contextlib
import socket
from pathlib import Path

from cluster import PATIENCE, ClusterTest, EngineNode, RaftCluster, notice_after_start, until


def values(node, event, key):
    return [found[key] for found in node.events(event)]


class Metrics(ClusterTest):
    def test_writes(self):
        cluster = RaftCluster(self, "--snapshot-threshold 8", size=1).found()
        self.arm(node := cluster.leader(), "raftlog/apply", "1*sleep(30)")
        for _ in range(20):
            cluster.write()
        until(lambda: "taken" in values(node, "snapshot", "outcome"))
        m = node.metrics()
        for name in "commit", "apply":
            buckets = [v for k, v in m.items() if k.startswith(f"{name}_duration_seconds_bucket")]
            self.assertEqual(buckets, sorted(buckets))
            self.assertEqual(buckets[-1], m[f"{name}_duration_seconds_count"])
            self.assertIn(buckets[-1], (20, 21))  # The service has also registered its session.
        self.assertLess(m['apply_duration_seconds_bucket{le="0.025"}'], m["apply_duration_seconds_count"])
        self.assertGreaterEqual(m["apply_duration_seconds_sum"], 0.03)
        for name in "log_bytes", "snapshot_bytes", "commit_duration_seconds_sum", 'elections_total{cause="alone"}':
            self.assertGreater(m[name], 0, name)

    def test_a_cluster(self):
        def hand_over():
            (old := cluster.leader()).stop()
            cluster.found()
            return "sent" in values(old, "handover", "notice") and any(
                node.metrics()['elections_total{cause="notice"}'] for node in cluster.nodes)
        cluster = RaftCluster(self).found()
        first, second, third = cluster.nodes
        self.assertEqual(values(first, "members", "members")[-1],
                         [{"id": n.id, "address": n.address, "votes": True} for n in cluster.nodes])
        until(hand_over)
        third.stop()
        until(lambda: cluster.write() or cluster.leader().metrics().get('member_lag_entries{member="3"}'))
        until(lambda: cluster.leader().metrics()['member_up{member="3"}'] == 0)
        second.kill()
        until(lambda: first.get("/ready") == (503, "no leader\n"))
        self.assertEqual(first.get("/health")[0], 200)

    def test_a_supervisor_hears_of_a_node_that_still_asks_its_peers(self):
        for mark, prefix in ("", ""), ("@", "\0"):
            cluster, path = RaftCluster(self), Path("notify").resolve()
            manager = self.enterContext(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
            manager.bind(f"{prefix}{path}")
            manager.settimeout(PATIENCE)
            cluster.start(node := cluster.nodes[0], NOTIFY_SOCKET=f"{mark}{path}", WATCHDOG_USEC="40000")
            self.assertEqual(notice_after_start(manager), b"READY=1")
            self.assertEqual([manager.recv(99), manager.recv(99)], [b"WATCHDOG=1", b"WATCHDOG=1"])
            self.assertEqual(node.get("/ready"), (503, "asking\n"))
            until(lambda: values(node, "standing", "standing") == ["asking"])

    def test_bad_requests_and_slow_clients_hurt_nobody(self):
        cluster = RaftCluster(self, size=1).found()
        node = cluster.leader()
        self.assertEqual([node.get("/other")[0], node.get("/metrics", "POST")[0]], [404, 405])
        self.assertEqual(node.get("/metrics?a=b", "HEAD"), (200, ""))
        for request in b"\0\xff\r\n\r\n" * 5000, b"GET /" + b"a" * 99999, b"GET / HTTP/1.1\r\n" + b"a: b\r\n" * 9999:
            with contextlib.suppress(ConnectionError), socket.create_connection((node.host, node.http), PATIENCE) as s:
                s.sendall(request)
                self.assertNotIn(b"200", s.recv(12))
        for _ in range(70):
            with contextlib.suppress(ConnectionError):
                self.enterContext(socket.create_connection((node.host, node.http))).sendall(b"GET /hea")
        self.assertEqual(node.get("/health")[0], 200)
        cluster.write()

    def test_the_file_of_events_may_be_rotated_or_full(self):
        cluster = RaftCluster(self, size=1).found()
        cluster.leader().event_file.rename("rotated")
        cluster.write()
        cluster.change("snapshot")
        until(lambda: cluster.leader().events("snapshot"), ignoring=FileNotFoundError)
        full = EngineNode(self).start("--events /dev/full")
        until(lambda: full.metrics()["dropped_events_total"])

    def test_refusals(self):
        node = EngineNode(self)
        self.expect(1, "no/file", node.line("--events no/file"))
        self.expect(64, "HOST:PORT", node.line("--metrics 80"))
        with socket.create_server((node.host, node.http)):
            self.expect(1, "in use", node.line(""))
        self.assertEqual(node.files("*"), [])
