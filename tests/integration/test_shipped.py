# SPDX-License-Identifier: Apache-2.0
"""A cluster as the manual teaches it: rguard_main() on the guarded heap."""
import re

from cluster import NO_WATCHDOG, TREE, ClusterTest, MainNode, RaftCluster
from observe import EVENTS, await_event

# New tests copy the example of the README, so it runs here, as the class Example.
exec(re.search(r"```python\n(.*?)```", (TREE / "tests/README.md").read_text(), re.S)[1])


class Planted(MainNode):
    """The test build of the same program has failpoints that commit memory errors, and takes SET and GET."""
    program = "example-tally-test"


class Shipped(ClusterTest):
    def test_an_overrun_in_every_command_restarts_the_leader_and_is_then_absorbed(self):
        cluster = RaftCluster(self, NO_WATCHDOG + EVENTS + "--election 1000", kind=Planted)
        leader, *_ = nodes = cluster.found(RGUARD_FAILPOINTS="kv/apply=overrun(16)").roles()
        leader.socket().sendall(b"SET a 1\r\n")
        await_event(leader, "restart")
        for node in nodes:
            await_event(node, "mitigation", error="overrun")
        self.assertEqual(cluster.ask("SET b 2", "GET a", "GET b"), ["+OK", "1", "2"])
        cluster.settle()
