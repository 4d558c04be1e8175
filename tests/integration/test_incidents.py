# SPDX-License-Identifier: Apache-2.0
"""The status and the history name the cause of an incident whose symptoms point elsewhere."""
import resource

import test_status
from cluster import NO_WATCHDOG, MainNode, peers, run, until
from test_history import records
from test_readiness import lengthy
from test_status import status


class Incidents(test_status.StatusTest):
    def test_a_leader_without_descriptors_takes_writes(self) -> None:
        leader, other, _ = self.main_cluster(NO_WATCHDOG + "--election 1000")
        limits = resource.prlimit(leader.process.pid, resource.RLIMIT_NOFILE)
        resource.prlimit(leader.process.pid, resource.RLIMIT_NOFILE, (3, limits[1]))
        seen = until(lambda: (s := status(other.address))["leader"]
                     and s["members"][leader.id]["state"] == "down" and s)
        self.assertEqual((seen["exit"], seen["takes_writes"], seen["leader"]), (2, True, leader.id))
        self.assertIn("open files", seen["troubles"][0]["remedy"])
        self.assertEqual(other.send("5"), "5")
        self.expect(4, "timed out", f"rguard-member --timeout 0.1 {other.address} lead {other.id}")
        until(lambda: records(leader.port, code="no_descriptors"))
        resource.prlimit(leader.process.pid, resource.RLIMIT_NOFILE, limits)
        self.assertRegex(self.named("healed", leader, other.address, text="no_descriptors")["text"], " ago$")
        leader.kill()
        until(lambda: status(other.address)["leader"] != leader.id)

    def test_a_snapshot_that_the_disk_refuses(self) -> None:
        node, *_ = self.healthy(self.start())
        snapshot = f"rguard-member {node.address} snapshot {node.id}"
        self.arm(node, "raftlog/snapshot.put", "errno(EACCES)")
        until(lambda: node.ask("SET a 1") == "+OK")
        self.assertNotEqual(run(snapshot)[0], 0)
        self.assertIn("owner", self.named("snapshot_fails", node, node.address, text="Permission denied")["remedy"])
        self.assertEqual(self.seen["exit"], 2)
        self.arm(node, "raftlog/snapshot.put", "off")
        until(lambda: run(snapshot)[0] == 0)
        self.healthy([node])

    def test_an_empty_member_advises_the_safe_way_of_founding(self) -> None:
        node = MainNode(self)
        node.start("--founding never", peers([node, MainNode(self, 2)]))
        until(lambda: "has never had data, set founding to all-empty" in node.log.read_text())

    @lengthy
    def test_a_preferred_leader_whose_heartbeats_are_too_rare(self) -> None:
        _, other, odd = nodes = self.main_cluster(NO_WATCHDOG + "--election 150")
        odd.stop()
        odd.start(NO_WATCHDOG + "--election 3000 --heartbeat 1000 --priority 10", peers(nodes))
        self.assertIn("heartbeat", self.named("leader_flaps", None, other.address)["remedy"])
        self.assertNotIn(f"lead {odd.id}: done", str(records(other.address, code="members")))

    def test_a_member_at_another_address(self) -> None:
        leader, _, old = self.main_cluster(NO_WATCHDOG)
        old.stop()
        moved = MainNode(self, old.id)
        moved.start(f"{NO_WATCHDOG} --dir {old.port}", f"--address {moved.address} --join {leader.address}")
        remedy = self.named("wrong_address", moved, leader.address, moved.address, text=moved.address)["remedy"]
        self.assertNotIn(f"cannot reach member {old.id}", str(self.seen["troubles"]))
        until(lambda: run(remedy.splitlines()[-1].strip().replace("NEW-ADDRESS", moved.address))[0] == 0)
        self.healthy([leader])

    def test_the_advice_for_a_member_that_does_not_start(self) -> None:
        node, absent = MainNode(self), MainNode(self, 2)
        node.start("", peers([node, absent]))
        self.assertIn("--history", self.named("down", absent, node.address)["remedy"])

    def test_a_node_that_joins_with_a_used_id(self) -> None:
        leader, _, member = self.main_cluster(NO_WATCHDOG)
        twin = MainNode(self, member.id)
        twin.start("", f"--address {twin.address} --join {leader.address}")
        until(lambda: f"cannot join from {twin.address}" in str(records(leader.address, code="log")))
