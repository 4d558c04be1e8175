# SPDX-License-Identifier: Apache-2.0
"""A cluster as the manual teaches it: rguard_main() on the guarded heap, with the newest defaults."""
import re

from cluster import NEWEST_DEFAULTS, NO_WATCHDOG, TREE, ClusterTest, KvNode, MainNode, RaftCluster
from observe import EVENTS, await_event

# New tests copy the example of the README, so it runs here, as the class Example.
exec(re.search(r"```python\n(.*?)```", (TREE / "tests/README.md").read_text(), re.S)[1])


class Planted(MainNode):
    """The test build of the same program has failpoints that commit memory errors, and takes SET and GET."""
    program = "example-tally-test"


class Shipped(ClusterTest):
    def test_the_fixtures_have_the_newest_defaults_of_the_headers(self):
        headers = "".join(header.read_text() for header in TREE.glob("raftlog/*.h"))
        self.assertEqual(NEWEST_DEFAULTS, max(map(int, re.findall(r"#define RGUARD_DEFAULTS_\w+ +(\d+)", headers))))

    def test_rguard_kv_passes_the_defaults_of_a_test_on(self):
        self.expect(1, "defaults is 7, but release", f"env RGUARD_TEST_DEFAULTS=7 {KvNode(self).line('')}")

    def test_an_overrun_in_every_command_restarts_the_leader_and_is_then_absorbed(self):
        cluster = RaftCluster(self, NO_WATCHDOG + EVENTS + "--election 1000", kind=Planted)
        leader, *_ = nodes = cluster.found(RGUARD_FAILPOINTS="kv/apply=overrun(16)").roles()
        leader.socket().sendall(b"SET a 1\r\n")
        await_event(leader, "restart")
        for node in nodes:
            await_event(node, "mitigation", error="overrun")
        self.assertEqual(cluster.ask("SET b 2", "GET a", "GET b"), ["+OK", "1", "2"])
        cluster.settle()
