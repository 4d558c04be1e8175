# SPDX-License-Identifier: Apache-2.0
"""rguard-member, over the peer port."""
import json
import shlex
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import BIN, NO_TIMEOUT, PATIENCE, ClusterTest, EngineNode, RaftCluster, free_port, run, until


def members(cluster):
    """Waits until there is a leader with no change under way, and returns its members by their ids."""
    def listed():
        code, said = cluster.member_tool("list --json")
        seen = json.loads(said.splitlines()[0]) if code == 0 else {}
        return seen.get("changing") is False and {member["id"]: member for member in seen["members"]}
    return until(listed, "a list of the members")


def roles(cluster):
    return {id: member["role"] for id, member in members(cluster).items()}


class Changes(ClusterTest):
    def test_every_change_with_a_key(self):
        self.expect(0, "^$", "matrix-engines keygen key")
        cluster = RaftCluster(self, "--key-file key --when-removed exit", size=1).found()
        first, second = cluster.nodes[0], cluster.new_node()
        tool, elsewhere = f"rguard-member --key-file key {first.address}", f"127.0.0.1:{free_port()}"
        self.expect(1, "neither key nor certificate", f"rguard-member {first.address} add 2 {elsewhere}")
        self.expect(0, "done", f"{tool} add 2 {elsewhere}")
        self.expect(2, "a member already", f"{tool} add 2 {elsewhere}")
        self.expect(2, "the last voter", f"{tool} remove 1")
        self.expect(4, "nothing has changed", f"{tool} --timeout 0.01 promote 2")
        cluster.change(f"move 2 {second.address}")
        self.expect(0, f"2 +{second.address} +standby +down", f"{tool} list")
        cluster.change(f"promote {cluster.join(second).id}")
        cluster.lead(second)
        cluster.change("demote 2")
        until(lambda: roles(cluster) == {1: "leader", 2: "standby"})
        until(lambda: run(f"{tool} replace 1 2")[0] == 0)  # The only node that the tool was given exits.
        self.assertEqual(first.process.wait(PATIENCE), 3)
        self.assertEqual(roles(cluster), {2: "leader"})

    def test_a_dead_leader_is_replaced_by_a_node_that_starts_late(self):
        cluster = RaftCluster(self, NO_TIMEOUT, size=1).found().add(2)
        dead, other, _ = cluster.nodes
        cluster.write(100)
        cluster.converge()
        dead.kill()
        until(lambda: roles(cluster)[dead.id] == "voter", "a new leader")
        self.assertIn(members(cluster)[dead.id]["lag"], range(1, 50))
        tool = f"rguard-member {other.address}"
        self.expect(2, "9 is no member", f"{tool} replace 9 4")
        until(lambda: "refused: node 4 has not joined" in run(f"{tool} --timeout 0.3 replace 1 4")[1])
        with subprocess.Popen([BIN / "rguard-member", other.address, "replace", "1", "4"], stdout=subprocess.PIPE,
                              stderr=subprocess.STDOUT, text=True) as replace:
            self.assertIn("waiting: node 4 has not joined", replace.stdout.readline())
            self.assertRaises(subprocess.TimeoutExpired, replace.wait, 3)
            cluster.join(cluster.new_node())
            self.assertIn("replace 1 4: done", replace.stdout.read())
        cluster.check()
        for node in cluster.up():
            self.assertEqual((node.metrics()["bad_frames_total"], node.events("network")), (0, []))

    def test_a_node_that_finds_nobody_to_join_has_lost_nothing(self):
        new = EngineNode(self, 4)
        new.start("", f"--address {new.address} --join 127.0.0.1:{free_port()}")
        until(lambda: "joining" in new.troubles(), "the trouble")

    def test_a_remedy_can_be_pasted_into_a_shell(self):
        self.expect(0, "^$", "matrix-engines keygen key")
        Path("it's a $key").write_bytes(Path("key").read_bytes())
        cluster = RaftCluster(self, "--key-file key", size=1).found()
        words = shlex.join(["--json", "--timeout", "20", "--key-file", "it's a $key", cluster.nodes[0].address])
        for status in "rguard-status", "rguard-kv status":
            cluster.change(f"add 2 127.0.0.1:{free_port()}")
            down, = (t for t in json.loads(self.shell(f"{status} {words}", 2))["troubles"] if t["code"] == "down")
            self.shell(down["remedy"].splitlines()[-1], 0, "remove 2: done")

    def test_the_next_leader_tells_the_outcome(self):
        def have_the_change(nodes):
            return all(4 in (member["id"] for member in node.events("members")[-1]["members"]) for node in nodes)
        for failpoint, holders in ("raftlog/receive", 3), ("raftlog/send", 1):
            cluster = RaftCluster(self, NO_TIMEOUT, size=1).found().add(2)
            self.arm(leader := cluster.nodes[0], failpoint, "return(1)")
            with ThreadPoolExecutor() as pool:
                tool = pool.submit(run, f"rguard-member {leader.address} add 4 127.0.0.1:{free_port()}")
                until(lambda: tool.done() or have_the_change(cluster.nodes[:holders]))
                leader.kill()
                got, said = tool.result()
            self.assertEqual(got, 0 if holders == 3 else 3, said)
            self.assertEqual(4 in members(cluster), got == 0, said)

    def test_snapshot(self):
        cluster = RaftCluster(self).found()
        first, second, third = cluster.nodes
        tool = f"rguard-member {third.address} snapshot"
        cluster.write()
        cluster.change("snapshot 2")
        self.assertEqual([bool(node.files("snapshot-*")) for node in cluster.nodes], [False, True, False])
        first.stop()
        cluster.write()
        cluster.converge()
        until(lambda: self.expect(2, "member 1: down", tool).count("has a snapshot") == 2)
        self.assertTrue(len(second.files("snapshot-*")) > 1 and third.files("snapshot-*"))
        self.expect(2, "no such member", f"{tool} 4")

    def test_usage(self):
        here = f"127.0.0.1:{free_port()}"
        for words in ("", "list 1", "join 1", "add 2", "add 2 nowhere", f"add 2 {'a' * 300}:1", "remove 0", "lead x",
                      "replace 1", "replace 1 0", "remove 1 --json", "remove 1 --force", "list --index 1",
                      "snapshot 0"):
            self.expect(64, "^rguard-member: ", f"rguard-member {here} {words}")
        self.expect(64, "HOST:PORT and then a command", f"rguard-member list {here}")
        self.expect(1, "connection refused", f"rguard-member {here} list")
