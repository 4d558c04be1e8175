# SPDX-License-Identifier: Apache-2.0
"""MEMBER and rguard-kv member, on clusters of three."""
import json
import select
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import NO_WATCHDOG, OPERATOR, PATIENCE, PROTECTED, ClusterTest, KvNode, RaftCluster, free_port, run, until


class Members(ClusterTest):
    def three_members(self, flags=""):
        return RaftCluster(self, f"{NO_WATCHDOG} --election 1000 {flags}", kind=KvNode).found().roles()


class Changes(Members):
    def test_every_command_with_tls_everywhere(self):
        self.expect(0, "^$", "rguard-kv keygen key")
        self.expect(1, "key", "rguard-kv keygen key")
        flags = f"{PROTECTED} --key-file key --when-removed exit"
        first, second, third = self.three_members(flags)
        tool = f"rguard-kv member --at 127.0.0.1:{free_port()},{second.at} {OPERATOR}"
        self.assertEqual(first.ask("SET a 1"), "+OK")
        self.expect(1, "NOPERM", f"{tool} --user write list")
        self.expect(1, "WRONGPASS", f"{tool} --user nobody list")
        new = KvNode(self, 4)
        new.start(flags, f"--address {new.address} --join {second.address}")
        until(lambda: "standby  up" in run(f"{tool} list")[1])
        for words in ("promote 4", "demote 4", f"add 5 localhost:{free_port()}", f"move 5 localhost:{free_port()}",
                      "remove 5", f"replace {first.id} 4"):
            self.expect(0, "done|finished", f"{tool} {words}")
        self.assertEqual(first.process.wait(PATIENCE), 3)
        until(lambda: run(f"{tool} lead 4") and new.ask("GET a") == "1")
        self.expect(0, "leader", f"rguard-kv member --key-file key {new.address} list")  # This is rguard-member.
        members = json.loads(self.expect(0, '"changing":false', f"{tool} list --json"))["members"]
        self.assertEqual({(m["id"], m["address"], m["announce"], m["votes"]) for m in members},
                         {(n.id, n.address, n.at, True) for n in (second, third, new)})
        self.assertIn("read again", new.hang_up())
        Path("key").write_text("rubbish")
        self.assertIn("stays in use", new.hang_up())

    def test_a_removed_node_waits_and_the_list_needs_a_majority(self):
        first, second, third = self.three_members()
        tool = f"rguard-kv member --at {second.at}"
        self.expect(0, "done", f"{tool} remove {third.id}")
        until(lambda: "standing:removed" in third.ask("INFO"))
        first.kill()
        self.expect(4, "timed out", f"{tool} --timeout 1 list")
        self.expect(0, "down", f"{tool} list --local")

    def test_a_member_that_has_just_hung_counts_for_no_majority(self):
        """The switch is "fresh_majority". Only MEMBER reaches the leader before it misses that member by itself."""
        leader, hung, other = self.three_members()
        new = KvNode(self, 4)
        new.start("", f"--address {new.address} --join {leader.address}")
        for words in (f"remove {other.id}", f"demote {other.id}", f"move {other.id} 127.0.0.1:{free_port()}",
                      f"replace {leader.id} 4"):
            until(lambda: leader.ask("MEMBER LIST").count("alive=1 learns=0 lag=0") == 4)
            with hung.frozen(), new.frozen():
                self.assertRegex(leader.ask(f"MEMBER {words}"), "^-ERR .*majority", words)
                self.assertEqual(leader.ask("SET a 1"), "+OK", words)
            self.assertEqual(leader.ask("MEMBER LIST").count("votes=1"), 3, words)

    def test_refusals(self):
        node = KvNode(self).start()
        tool = f"rguard-kv member --at {node.at}"
        self.expect(2, "refused: .*voter", f"{tool} remove 1")
        self.expect(2, "refused: .*9", f"{tool} promote 9")
        for words in "", "dance", "add 2", "add 2 nowhere", "lead 0", "lead 1 2", "list x", "add 2 " + "x" * 600:
            self.expect(64, "^rguard-kv: ", f"{tool} {words}")
            self.assertRegex(node.ask(f"MEMBER {words}"), "^-ERR")

    def test_writes_wait_while_leadership_is_handed_over(self):
        leader, heir, _ = self.three_members()
        operator, writer = leader.client(), leader.client()
        with heir.frozen():
            operator.send(f"MEMBER LEAD {heir.id}")
            # On a busy machine the attempt may have timed out, and been answered, before the list shows it.
            until(lambda: "changing" in leader.ask("MEMBER LIST LOCAL") or select.select([operator.file], [], [], 0)[0])
            self.assertNotRegex(writer("SET a 1"), "^-BUSY")


class LeaderDies(Members):
    def interrupt(self, failpoint, holders, code, pattern):
        """The tool talks to a relay, which kills the leader when so many nodes have the change."""
        nodes = self.three_members()
        leader = nodes[0]
        with socket.create_server(("127.0.0.1", 0)) as relay, ThreadPoolExecutor() as pool:
            relay.settimeout(PATIENCE)
            tool = pool.submit(self.expect, code, pattern, f"rguard-kv member --at 127.0.0.1:{relay.getsockname()[1]} "
                               f"add 4 127.0.0.1:{free_port()}")
            with relay.accept()[0] as sock, sock.makefile() as requests:
                relay.close()
                listed = leader.ask(requests.readline())
                sock.sendall(f"${len(listed)}\r\n{listed}\r\n".encode())
                change = requests.readline()
                self.arm(leader, failpoint, "return(1)")
                leader.client().send(change)
                until(lambda: all("id=4" in node.ask("MEMBER LIST LOCAL") for node in nodes[:holders]))
                leader.kill()
            tool.result()
        self.assertEqual("id=4" in nodes[1].ask("MEMBER LIST LOCAL"), code == 0)

    def test_finished(self):
        self.interrupt("raftlog/receive", 3, 0, "finished by the next leader")

    def test_undone(self):
        self.interrupt("raftlog/send", 1, 3, "undone by the next leader")
