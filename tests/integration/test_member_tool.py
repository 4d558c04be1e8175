# SPDX-License-Identifier: Apache-2.0
"""rguard-member, over the peer port."""
import json
import shlex
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import BIN, NO_WATCHDOG, PATIENCE, KvCluster, KvNode, LibraryTest, free_port, run, until


def roles(tool):
    """Returns the role of each member, or nothing while there is no leader or a change is under way."""
    code, said = run(f"{tool} list --json")
    seen = json.loads(said.splitlines()[0]) if code == 0 else {}
    return {m["id"]: m["role"] for m in seen["members"]} if seen.get("changing") is False else {}


class Changes(LibraryTest):
    def change(self, tool, words):
        """On a busy machine an election can undo a change, and a late answer can get it refused."""
        until(lambda: run(f"{tool} {words}") == (0, f"{words}: done\n"), words)

    def test_every_change_with_a_key(self):
        self.expect(0, "^$", "rguard-kv keygen key")
        flags = NO_WATCHDOG + "--key-file key --when-removed exit"
        first, second = KvNode(self).start(flags), KvNode(self, 2)
        tool, elsewhere = f"rguard-member --key-file key {first.address}", f"127.0.0.1:{free_port()}"
        self.expect(1, "neither key nor certificate", f"rguard-member {first.address} add 2 {elsewhere}")
        self.expect(0, "done", f"{tool} add 2 {elsewhere}")
        self.expect(2, "a member already", f"{tool} add 2 {elsewhere}")
        self.expect(2, "the last voter", f"{tool} remove 1")
        self.expect(4, "nothing has changed", f"{tool} --timeout 0.01 promote 2")
        self.change(tool, f"move 2 {second.address}")
        self.expect(0, f"2 +{second.address} +standby +down", f"{tool} list")
        second.start(flags, f"--address {second.address} --join {first.address}")
        self.change(tool.replace("rguard-member", "rguard-kv member"), "promote 2")
        other, = (id for id, role in until(lambda: roles(tool)).items() if role == "voter")
        until(lambda: (got := run(f"{tool} lead {other}"))[0] == 0 or "leads already" in got[1])
        self.change(tool, "demote 2")
        self.assertEqual(until(lambda: roles(tool)), {1: "leader", 2: "standby"})
        self.change(tool, "replace 1 2")  # The only node that the tool was given exits.
        self.assertEqual(first.process.wait(PATIENCE), 3)
        self.assertEqual(until(lambda: roles(f"rguard-member --key-file key {second.address}")), {2: "leader"})

    def test_a_dead_leader_is_replaced_by_a_node_that_starts_late(self) -> None:
        flags = NO_WATCHDOG + "--election 2000"  # A short stall of either survivor must not undo the change.
        dead, *others = self.settled_cluster(flags)
        for _ in range(100):
            dead.ask("SET a 1")
        dead.kill()
        tool = f"rguard-member {others[0].address}"
        until(lambda: roles(tool).get(dead.id) == "voter", "a new leader")
        lag, = (m["lag"] for m in json.loads(run(f"{tool} list --json")[1])["members"] if m["id"] == dead.id)
        self.assertIn(lag, range(1, 50))
        self.expect(2, "9 is no member", f"{tool} replace 9 4")
        self.expect(2, "refused: node 4 has not joined", f"{tool} --timeout 0.3 replace {dead.id} 4")
        words = [BIN / "rguard-member", others[0].address, "replace", str(dead.id), "4"]
        with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as replace:
            assert replace.stdout is not None
            self.assertIn("waiting: node 4 has not joined", replace.stdout.readline())
            with self.assertRaises(subprocess.TimeoutExpired):
                replace.wait(3)
            new = KvNode(self, 4)
            new.start(flags, f"--address {new.address} --join {others[0].address}")
            self.assertIn(f"replace {dead.id} 4: done", replace.stdout.read())
        logs = "".join(node.log.read_text() for node in (new, *others))
        self.assertNotIn("HELLO", logs)
        self.assertIn(f"on request of rguard-member: a change of member {dead.id} begins", logs)
        self.assertNotIn("bad_frames", run(f"rguard-status {new.address}")[1])

    def test_a_node_that_finds_nobody_to_join_has_lost_nothing(self) -> None:
        new = KvNode(self, 4)
        new.start(NO_WATCHDOG, f"--address {new.address} --join 127.0.0.1:{free_port()}")
        until(lambda: "TROUBLE joining: member 4" in run(f"rguard-status {new.address}")[1], "the trouble")

    def test_a_remedy_can_be_pasted_into_a_shell(self):
        self.expect(0, "^$", "rguard-kv keygen key")
        Path("it's a $key").write_bytes(Path("key").read_bytes())
        node = KvNode(self).start("--key-file key")
        tool = f"rguard-member --key-file key {node.address}"
        words = shlex.join(["--json", "--timeout", "20", "--key-file", "it's a $key", node.address])
        for status in "rguard-status", "rguard-kv status":
            self.change(tool, f"add 2 127.0.0.1:{free_port()}")
            down, = (t for t in json.loads(self.shell(f"{status} {words}", 2))["troubles"] if t["code"] == "down")
            self.shell(down["remedy"].splitlines()[-1], 0, "remove 2: done")

    def test_the_next_leader_tells_the_outcome(self):
        for failpoint, holders in ("raftlog/receive", 3), ("raftlog/send", 1):
            leader, *others = nodes = self.settled_cluster(NO_WATCHDOG)
            self.arm(leader, failpoint, "return(1)")
            with ThreadPoolExecutor() as pool:
                tool = pool.submit(run, f"rguard-member {leader.address} add 4 127.0.0.1:{free_port()}")
                until(lambda: tool.done() or all("id=4" in n.ask("MEMBER LIST LOCAL") for n in nodes[:holders]))
                leader.kill()
                got, said = tool.result()
            self.assertIn(got, (0, 3), said)  # These come in this order, unless the election is first.
            self.assertEqual(4 in until(lambda: roles(f"rguard-member {others[0].address}")), got == 0, said)
            for node in others:
                node.stop()

    def test_snapshot(self):
        with KvCluster(self).found() as cluster:
            first, second, third = cluster.nodes
            tool = f"rguard-member {third.address} snapshot"
            until(lambda: run(f"{tool} 2")[0] == 0)
            self.assertEqual([bool(node.files("snapshot-*")) for node in cluster.nodes], [False, True, False])
            first.stop()
            cluster.write()
            cluster.converge()
            until(lambda: self.expect(2, "member 1: down", tool).count("has a snapshot") == 2)
            self.assertTrue(len(second.files("snapshot-*")) > 1 and third.files("snapshot-*"))
            self.expect(2, "no such member", f"{tool} 4")

    def test_a_leader_of_an_earlier_release(self):
        for release in "0.2", "0.3":
            with KvCluster(self, version=release, size=1).found() as cluster:
                tool = f"rguard-member {cluster.nodes[0].address}"
                self.expect(0, "1 .* leader", f"{tool} list")
                for words in f"add 2 127.0.0.1:{free_port()}", "snapshot":
                    self.expect(2, f"member 1 .* release {release}", f"{tool} {words}")

    def test_usage(self):
        here = f"127.0.0.1:{free_port()}"
        for words in ("", "list 1", "join 1", "add 2", "add 2 nowhere", f"add 2 {'a' * 300}:1", "remove 0", "lead x",
                      "replace 1", "replace 1 0", "remove 1 --json", "remove 1 --force", "list --index 1",
                      "snapshot 0"):
            self.expect(64, "^rguard-member: ", f"rguard-member {here} {words}")
        self.expect(64, "HOST:PORT and then a command", f"rguard-member list {here}")
        self.expect(1, "connection refused", f"rguard-member {here} list")
