# SPDX-License-Identifier: Apache-2.0
"""What the metrics and the shipped alerts say of a node of main.h."""
import json
import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import NO_WATCHDOG, TREE, ClusterTest, needs, peers, run, stays, until
from test_main import Tally

UNPLANNED = "unplanned_leader_changes_total"


def metrics(node: Tally) -> dict[str, float]:
    return {name: float(value) for name, value in re.findall(r"^raftguard_(\S+) (\S+)$", node.get("/metrics")[1], re.M)}


def requests(node: Tally) -> dict[str, float]:
    """Returns the counts that are not 0, by kind and outcome."""
    return {" ".join(re.findall(r'"(\w+)"', name)): n
            for name, n in metrics(node).items() if name.startswith("requests_total") and n > 0}


class Metrics(ClusterTest):
    def three(self, flags: str = "") -> list[Tally]:
        nodes = [Tally(self, id) for id in (1, 2, 3)]
        for node in nodes:
            node.start(f"{NO_WATCHDOG} --election 2000 {flags}", peers(nodes))
        self.are_ready(nodes)
        return nodes

    def are_ready(self, nodes: list[Tally]) -> None:
        until(lambda: all(node.get("/ready")[0] == 200 for node in nodes), "ready nodes")

    def leader(self, nodes: list[Tally]) -> Tally:
        leader: Tally = until(lambda: next((n for n in nodes if metrics(n)['role{role="leader"}']), None), "a leader")
        return leader

    def test_requests_are_counted_by_what_their_callers_are_told(self) -> None:
        node = Tally(self).start(PROGRAM="waits")
        Path("go").touch()
        self.assertEqual([node.send(line) for line in ("1", "2", "?")], ["1", "3", "3"])
        self.assertEqual(requests(node), {"command ok": 2, "query ok": 1})
        Path("go").unlink()
        with ThreadPoolExecutor(3) as pool:
            held = pool.submit(node.send, "1")
            until(lambda: node.hooks().count("apply") == 3)
            late = list(pool.map(node.send, ("1", "?")))
            self.assertRegex(held.result(), "ERR .*(unknown|may)")
        self.assertEqual(late, ["ERR Connection timed out"] * 2)
        Path("go").touch()
        counts = {"command ok": 2, "command unknown": 1, "command timeout": 1, "query ok": 1, "query timeout": 1}
        until(lambda: requests(node) == counts, counts)
        shown = metrics(node)
        self.assertEqual((shown["command_duration_seconds_count"], shown["query_duration_seconds_count"]), (4, 2))
        self.assertGreaterEqual(shown["command_duration_seconds_sum"], 20)

    def test_the_shipped_files_name_a_services_metrics_as_it_does(self) -> None:
        page = Tally(self).start().get("/metrics")[1]
        for file in "deploy/alerts.yml", "deploy/dashboard.json":
            for name in re.findall(r"raftguard_(?:requests|command|query)_\w+", Path(TREE, file).read_text()):
                self.assertRegex(page, f"\n{name}[ {{]")
        for name in re.findall(r"# TYPE raftguard_(\w+)", page):
            self.assertRegex(Path(TREE, "docs/operate/monitoring.md").read_text(), f"`{name}[`{{]")

    def test_a_node_tells_whether_it_was_stopped_or_killed(self) -> None:
        node = Tally(self).start()
        self.assertEqual((node.send("1"), node.end(), metrics(node.start())["stopped_cleanly"]), ("1", 0, 1))
        self.assertEqual(node.send("1"), "2")
        node.kill()
        self.assertEqual(metrics(node.start())["stopped_cleanly"], 0)

    def test_a_slow_disk_shows_in_the_time_of_a_sync(self) -> None:
        node = Tally(self).start(RGUARD_WAL_BACKEND="thread", RGUARD_FAILPOINTS="wal/device=sleep(30)")
        self.assertEqual([node.send("1") for _ in range(3)], ["1", "2", "3"])
        shown = metrics(node)
        self.assertEqual(shown['sync_duration_seconds_bucket{le="0.025"}'], 0)
        self.assertEqual(shown["sync_duration_seconds_count"], shown["log_batches_total"])

    def test_idle_clients_leave_the_node_its_descriptors(self) -> None:
        nodes = [Tally(self, id) for id in (1, 2)]
        for node in nodes:
            node.program = f"{shutil.which('prlimit')} --nofile=128:128 {node.program}"
            node.start("", peers(nodes))
        full, other = nodes
        self.assertEqual(full.send("1"), "1")
        for _ in range(130):
            last = self.enterContext(full.socket())
        self.assertEqual(last.recv(1), b"")
        refusal = "new clients are refused: the node needs the last 32 of its 128"
        self.assertEqual(full.log.read_text().count(refusal), 1)
        shown = metrics(full)
        self.assertEqual(shown["max_descriptors"], 128)
        self.assertIn(shown["open_descriptors"], range(90, 110))
        other.kill()
        self.assertEqual(other.start("", peers(nodes)).send("1"), "2")
        until(lambda: run(f"rguard-status {full.address}")[0] == 0, "a status without trouble")

    def test_only_a_lost_leader_is_an_unplanned_change(self) -> None:
        nodes = self.three()
        first = self.leader(nodes)
        second, third = (node for node in nodes if node is not first)
        time.sleep(0.2)  # A change is judged after a tenth of a second.
        before = [metrics(node)[UNPLANNED] for node in nodes]
        until(lambda: run(f"rguard-member {first.address} lead {second.id}")[0] == 0, "a handover")
        self.are_ready(nodes)
        stays(lambda: [metrics(node)[UNPLANNED] for node in nodes] == before, "no unplanned change", 0.5)
        second.kill()
        until(lambda: all(metrics(node)[UNPLANNED] > before[node.id - 1] for node in (first, third)), "the change")

    def test_a_new_leader_knows_the_lag_of_a_member_that_died_earlier(self) -> None:
        nodes = self.three()
        for _ in range(100):
            nodes[0].send("1")
        old = self.leader(nodes)
        new, dead = (node for node in nodes if node is not old)
        until(lambda: len({metrics(n)["commit_index"] for n in nodes}) == 1)
        dead.kill()
        until(lambda: metrics(new)[f'member_up{{member="{dead.id}"}}'] == 0)
        for _ in range(200):
            old.send("1")
        until(lambda: run(f"rguard-member {old.address} lead {new.id}")[0] == 0, "a handover")
        new.send("1")
        self.assertIn(metrics(new)[f'member_lag_entries{{member="{dead.id}"}}'], range(100, 250))

    def test_no_alert_fires_in_a_rolling_restart(self) -> None:
        """Each scrape stands for half a minute. The latencies are this machine's, and so are left out."""
        def scrape(times: int) -> None:
            for _ in range(times):
                next(node for node in nodes if node.runs()).send("1")
                scrapes.append({node.id: metrics(node) if node.runs() else {} for node in nodes})
                time.sleep(0.02)

        needs("promtool")
        scrapes: list[dict[int, dict[str, float]]] = []
        nodes = self.three("--snapshot-threshold 10")
        scrape(4)
        for node in *nodes, nodes[0], nodes[0]:
            for to in nodes:
                until(lambda: run(f"rguard-member {to.address} lead {to.id}")[0] == 0 or self.leader(nodes) is to)
            self.assertEqual(node.end(), 0)
            scrape(1)
            node.start(node.flags, peers(nodes))
            self.are_ready(nodes)
            scrape(3)
        scrape(30)
        until(lambda: run(f"rguard-status {nodes[0].address}")[0] == 0, "a status without trouble")
        history = self.expect(0, "has handed over as planned", f"rguard-status --history {nodes[0].address}")
        self.assertNotRegex(history, r"member \d  (warning|critical)")
        series = []
        for id in 1, 2, 3:
            labels = f'job="raftguard",instance="{id}"'
            series.append({"series": f"up{{{labels}}}", "values": " ".join(str(int(bool(s[id]))) for s in scrapes)})
            # The free space of the machine's disk does not depend on the restarts.
            for name in {name for s in scrapes for name in s[id] if "_duration_" not in name} - {"disk_free_bytes"}:
                family, _, own = name.rstrip("}").partition("{")
                series.append({"series": f"raftguard_{family}{{{labels},{own}}}",
                               "values": " ".join(f"{s[id][name]:f}" if name in s[id] else "stale" for s in scrapes)})
        quiet = [{"expr": 'ALERTS{alertstate="firing"}', "eval_time": f"{30 * n}s", "exp_samples": []}
                 for n in range(len(scrapes))]
        Path("tests.yml").write_text(json.dumps({
            "rule_files": [f"{TREE}/deploy/alerts.yml"], "evaluation_interval": "30s",
            "tests": [{"interval": "30s", "input_series": series, "promql_expr_test": quiet}]}))
        self.assertGreater(max(s[3].get("leader_changes_total", 0) for s in scrapes), 5)
        self.expect(0, "SUCCESS", "promtool test rules tests.yml")
