# SPDX-License-Identifier: Apache-2.0
"""The metrics, events and probes of rguard-kv, whose arenas have some that other programs lack."""
import re
from pathlib import Path

from cluster import TREE, ClusterTest, MainNode, until


class Monitored(MainNode):
    program = "rguard-kv"


class Monitor(ClusterTest):
    def alone(self, flags="", **env):
        node = Monitored(self)
        return node.start(f"--events {node.event_file} {flags}", **env)

    def test_names(self):
        node = self.alone()
        until(lambda: "scrub_age_seconds" in node.metrics())
        page = node.get("/metrics")[1]
        for name in re.findall(r"# TYPE raftguard_(\w+)", page):
            self.assertRegex(Path(TREE, "docs/operate/monitoring.md").read_text(), f"`{name}[`{{]")
        for file in "alerts.yml", "dashboard.json":
            for name in re.findall(r"raftguard_\w+", Path(TREE, "deploy", file).read_text()):
                # These need an archive, TLS, a peer, the heap, or a service, which test_main_monitor.py checks.
                if not re.search("archive|certificate|credentials|member_udp_ok|heap|_(requests|command|query)_", name):
                    self.assertRegex(page, f"\n{name}[ {{]")

    def test_recovery(self):
        node = self.alone(RGUARD_FAILPOINTS="kv/apply=1*double_free")
        until(lambda: node.ask("SET k v") == "+OK")
        until(lambda: [event["to"] for event in node.events("ladder")][-3:] == ["rolled_back", "probation", "serving"])
        kind, = (event["violation"]["kind"] for event in node.events("violation"))
        self.assertEqual(node.metrics()[f'violations_total{{kind="{kind}"}}'], 1)
        self.assertEqual(node.metrics()['repairs_total{kind="rewind"}'], 1)

    def test_poisoned(self):
        node = self.alone("--on-repeat stop", RGUARD_FAILPOINTS="kv/apply=double_free")
        until(lambda: node.ask("SET k v") and node.get("/health") == node.get("/ready") == (503, "poisoned\n"))

    def test_stock_libraft_has_no_metrics(self):
        self.expect(64, "--metrics", Monitored(self).line("--raft bare"))
