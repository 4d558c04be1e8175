# SPDX-License-Identifier: Apache-2.0
"""The status names the cause of a trouble, and its remedy works when it is followed literally."""
import contextlib
import os
import re
import shutil
from pathlib import Path

from cluster import NO_WATCHDOG, MainNode, RaftCluster, peers, run, until
from status import StatusTest, Troubled, lengthy, records, status


def command_in(remedy: str) -> str:
    return str(re.findall(r"(?m)^  (.*)", remedy)[0])


class Remedies(StatusTest):
    def deploy(self, some: list[Troubled], nodes: list[Troubled], **env: str) -> None:
        for node in some:
            node.stop()
        for node in some:
            node.start(node.flags, peers(nodes), **env)

    def join(self, node: Troubled, member: Troubled, **env: str) -> None:
        node.start(NO_WATCHDOG, f"--address {node.address} --join {member.address}", **env)

    def remedy_of_lasting_tie(self, node: Troubled) -> str:
        return str(until(lambda: [t["remedy"] for t in status(node.address)["troubles"]
                                  if t["code"] == "tie" and "Fix" in t["remedy"]])[0])

    def test_a_fix_ends_a_tie(self) -> None:
        nodes = self.cluster(RESTARTS="1")
        nodes[0].send("4")
        remedy = self.remedy_of_lasting_tie(nodes[0])
        self.assertIn("Restart each member with the fix", remedy)
        self.deploy(nodes, nodes, FIXED="1", RESTARTS="1")
        self.assertEqual([node.send("?") for node in self.healthy(nodes)], ["4"] * 3)

    @lengthy
    def test_a_new_cluster_ends_a_tie_without_a_fix(self) -> None:
        chosen, *others = nodes = self.cluster(RESTARTS="1")
        chosen.send("4")
        command = command_in(self.remedy_of_lasting_tie(chosen))
        for node in nodes:
            node.stop()
        self.expect(0, "now cluster", command.replace("DIR", str(chosen.port)))
        chosen.start(NO_WATCHDOG, peers(nodes))
        right = until(lambda: (reply := chosen.send("?")).isdigit() and reply)
        self.expect(0, "has a snapshot", f"rguard-member {chosen.address} snapshot")
        for node in others:
            os.rename(str(node.port), f"{node.port}.kept")
            self.join(node, chosen)
            self.expect(0, "done", command_in(self.named("standby", node, chosen.address)["remedy"]))
        self.assertEqual([node.send("?") for node in self.healthy(nodes)], [right] * 3)

    def test_an_upgrade_lets_new_commands_succeed(self) -> None:
        new, other, old = nodes = self.cluster()
        self.deploy([new, other], nodes, VERSION="2")
        self.named("versions_differ", old, new.address, text="engine.version 1")
        self.healthy(nodes)
        until(lambda: new.send("2").startswith("ERR") and "new_commands_fail" in str(status(new.address)))
        self.assertIn("Upgrade", self.named("new_commands_fail", old, new.address, text="version 2")["remedy"])
        self.deploy([old], nodes, VERSION="2")
        self.healthy(nodes)
        self.assertEqual(new.send("2"), "2")
        self.assertNotIn("versions_differ", str(status(new.address)))

    @lengthy
    def test_a_lost_member_is_replaced(self) -> None:
        leader, other, lost = self.cluster()
        lost.kill()
        remedy = until(lambda: "replace" in (r := self.named("down", lost, leader.address)["remedy"]) and r)
        new = Troubled(self, 4)
        self.join(new, leader)
        self.expect(0, "done", command_in(remedy).replace("NEW-ID", "4"))
        self.healthy([leader, other, new])

    @lengthy
    def test_the_rejection_is_advised_while_the_entry_is_tried_again(self) -> None:
        nodes = self.cluster("--on-repeat tolerate", RESTARTS="1", DEADLINE_MS="100")
        self.expect(0, "^", f"rguard-member {nodes[0].address} snapshot")
        with contextlib.suppress(ConnectionError):
            nodes[0].send("6")
        self.named("blocked", nodes[0], nodes[0].address)
        Path("hold").touch()
        command = command_in(self.named("entry_fails", nodes[0], nodes[0].address)["remedy"])
        Path("hold").unlink()
        self.expect(0, "only its own command is dropped\n(?s:.*)no longer blocks", command)
        self.assertEqual([node.send("?") for node in self.healthy(nodes)], ["0"] * 3)

    @lengthy
    def test_the_others_tell_of_a_crash_loop_while_its_member_is_down(self) -> None:
        leader, victim, _ = nodes = self.cluster()
        for _ in range(2):
            victim.kill()
            victim.start(victim.flags, peers(nodes))
            self.healthy(nodes)
        victim.kill()
        self.assertIn("supervisor", self.named("down", victim, leader.address, text="restarted 2 times")["remedy"])

    def test_no_new_cluster_is_advised_while_the_members_run(self) -> None:
        first, second, third = nodes = self.cluster()
        with second.frozen(), third.frozen():
            self.assertNotIn("--new-cluster", self.named("no_majority", None, first.address, "--timeout 0.1")["remedy"])
            self.assertIn("kill -CONT", str(self.seen))
        self.healthy(nodes)


class Members(StatusTest):
    def test_the_remedy_founds_a_cluster_whose_nodes_all_wait(self) -> None:
        nodes = [Troubled(self, id) for id in (1, 2, 3)]
        for node in nodes[:2]:
            node.start(NO_WATCHDOG, peers(nodes), RGUARD_FOUNDING="auto")
        self.assertIn("--history", self.named("down", nodes[2], nodes[0].address)["remedy"])
        self.assertEqual([m["state"] for m in self.seen["members"].values()], ["asking", "asking", "down"])
        nodes[2].start(NO_WATCHDOG, peers(nodes), RGUARD_FOUNDING="auto")
        self.shell(self.named("asking", nodes[0], nodes[0].address)["remedy"].splitlines()[-1], 0, "found: done")
        self.healthy(nodes)

    def test_a_voter_that_has_never_started_counts_for_nothing(self) -> None:
        nodes = [Troubled(self, id) for id in (1, 2, 3)]
        for node in nodes[:2]:
            node.start(NO_WATCHDOG + "--founding majority", peers(nodes))
        self.assertEqual(until(lambda: (s := status(nodes[0].address))["exit"] == 2 and s)["survives"], 0)

    def test_a_member_is_demoted_promoted_and_removed(self) -> None:
        leader, other, gone = self.cluster()
        self.prints(0, "done", f"rguard-member {leader.address} demote {gone.id}")
        self.prints(0, "done", command_in(self.named("standby", gone, leader.address)["remedy"]))
        self.prints(0, "done", f"rguard-member {leader.address} remove {gone.id}")
        self.named("removed", gone, gone.address)
        self.healthy([leader])
        self.assertEqual(status(leader.address)["members"].keys(), {leader.id, other.id})

    def test_a_member_at_another_address_is_moved(self) -> None:
        leader, _, old = self.cluster()
        old.stop()
        moved = Troubled(self, old.id)
        moved.start(f"{NO_WATCHDOG} --dir {old.port}", f"--address {moved.address} --join {leader.address}")
        remedy = self.named("wrong_address", moved, leader.address, moved.address, text=moved.address)["remedy"]
        self.assertNotIn(f"cannot reach member {old.id}", str(self.seen["troubles"]))
        until(lambda: run(remedy.splitlines()[-1].strip().replace("NEW-ADDRESS", moved.address))[0] == 0)
        self.healthy([leader])

    def test_a_second_process_has_a_members_id(self) -> None:
        leader, _, member = nodes = self.cluster()
        twin, clone = Troubled(self, member.id), Troubled(self, member.id)
        twin.start("", f"--address {twin.address} --join {leader.address}")
        until(lambda: twin.address in str(records(leader.address, code="log")))
        twin.kill()
        clone.start(f"--bind {clone.address}", peers(nodes))
        self.named("duplicate_id", leader, leader.address, text=f"the id {member.id}")

    @lengthy
    def test_a_preferred_leader_whose_heartbeats_are_too_rare(self) -> None:
        _, other, odd = nodes = self.cluster("--election 150")
        odd.stop()
        odd.start(NO_WATCHDOG + "--election 3000 --heartbeat 1000 --priority 10", peers(nodes))
        self.assertIn("heartbeat", self.named("leader_flaps", None, other.address)["remedy"])
        self.assertNotIn(f"lead {odd.id}: done", str(records(other.address, code="members")))


class Losses(StatusTest):
    def test_a_majority_has_lost_its_data(self) -> None:
        leader, *others = nodes = self.cluster()
        for node in others:
            node.kill()
        for node in others:
            shutil.rmtree(str(node.port))
            node.start(NO_WATCHDOG + "--founding never", peers(nodes))
        self.named("majority_lost", None, leader.address, text=f"member {leader.id} has the most")

    def test_lost_members_return_after_a_recovery(self) -> None:
        *lost, recovered = nodes = self.cluster()
        until(lambda: all(status(node.address)["cluster"] for node in nodes if node.send("1")))
        for node in nodes:
            node.kill()
        self.expect(0, "^", f"rguard-recover {recovered.port} --new-cluster --accept-data-loss")
        for node in lost:
            node.start(NO_WATCHDOG, peers(nodes))
        for known in nodes, [recovered]:
            recovered.stop()
            recovered.start(NO_WATCHDOG, peers(known))
            remedy = self.named("other_cluster", recovered, recovered.address)["remedy"]
            self.assertEqual(self.seen["exit"], 2)
        self.assertEqual(self.named("foreign", recovered, lost[0].address, text="takes writes")["remedy"], remedy)
        self.assertNotIn("empty", remedy)
        self.expect(2, "two clusters", f"rguard-member {lost[0].address} {recovered.address} remove {recovered.id}")
        lost[1].kill()
        self.assertNotIn("--new-cluster", self.named("no_majority", None, lost[0].address, "--timeout 20")["remedy"])
        lost[0].kill()
        self.healthy([recovered])

    def test_nobody_is_there_to_repair_a_log(self) -> None:
        damaged, emptied, intact = nodes = RaftCluster(self, NO_WATCHDOG, kind=MainNode).found().roles()
        until(lambda: damaged.send(str(int.from_bytes(b"haystack", "little"))).isdigit())
        for node in nodes:
            until(lambda: node.send("0").isdigit())
        for node in nodes:
            node.end()
        segment, = [file for file in damaged.files("*") if file.is_file() and b"haystack" in file.read_bytes()]
        segment.write_bytes(segment.read_bytes().replace(b"haystack", b"hayStack", 1))
        shutil.rmtree(str(emptied.port))
        damaged.start(NO_WATCHDOG, peers(nodes))
        self.named("repairing", damaged, damaged.address)
        self.assertEqual(self.seen["members"][damaged.id]["progress_total"], 1)
        self.expect(3, rf"0 of 1 records fetched(?s:.*)rguard-wal verify {damaged.port}",
                    f"rguard-status --timeout 20 {damaged.address}")
        damaged.end()
        for node in intact, emptied:
            node.start(NO_WATCHDOG, peers(nodes))
        self.named("asking", emptied, intact.address)
        self.assertEqual(self.seen["exit"], 3)
        damaged.start(NO_WATCHDOG, peers(nodes))
        self.healthy(nodes)
