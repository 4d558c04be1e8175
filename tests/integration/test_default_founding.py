# SPDX-License-Identifier: Apache-2.0
"""Unless a program asks for a majority, all-empty founds a cluster only with all first members."""
import contextlib
import re
import shutil
import subprocess
from pathlib import Path

from cluster import (NO_WATCHDOG, PLAIN_BIN, TREE, Cluster, ClusterTest, KvNode, MainNode, Node, free_port, peers,
                     stays, until)

LIB = PLAIN_BIN.parent
WITHOUT_ONE = "founds a new, empty cluster, though 1 of 2 peers did not answer"


def said(node):
    return node.log.read_text()


def lists(node):
    """Returns the lists that the node has got as answers."""
    return re.findall(r"^list: (\d+)$", said(node), re.M)


class Options(ClusterTest):
    """The programs are examples/leaders.c and a multi-Raft host."""

    def setUp(self):
        super().setUp()
        self.addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        self.nodes = self.enterContext(Cluster(Node(id, f"{id}.log") for id in (1, 2, 3))).nodes

    def compile(self, example, old, new):
        """Builds the example with the text `new` in place of `old`."""
        source = (TREE / "examples" / example).read_text()
        self.assertIn(old, source)
        source = re.sub(r"127.0.0.1:710(\d)", lambda port: self.addresses[int(port[1]) - 1], source)
        Path("program.c").write_text(source.replace(old, new))
        self.shell(f"cc -I{LIB}/include program.c -o program -L{LIB} -Wl,-rpath,{LIB} -lraftguard -luv")

    def first_program(self, options=""):
        self.compile("leaders.c", ".n_peers = 3,", f".n_peers = 3, .election_ms = 200, .heartbeat_ms = 20, {options}")

    def start(self, *nodes, volume="volume"):
        for node in nodes:
            Path(f"{volume}{node.id}").mkdir(exist_ok=True)
            node.log.write_text("")
            node.spawn(["./program", node.id, f"{volume}{node.id}"])

    def wait_for_the_third(self, nodes):
        for node in nodes:
            until(lambda: re.search(f"^raftguard: .* waits for .*: node 3 at {self.addresses[2]}$", said(node), re.M))

    def test_a_founding_waits_for_every_first_member(self):
        self.first_program()
        *two, third = self.nodes
        self.start(*two)
        self.wait_for_the_third(two)
        stays(lambda: not any(map(lists, two)), "no answer")
        self.start(third)
        until(lambda: all(map(lists, self.nodes)))
        for node in self.nodes:
            self.assertNotRegex(said(node), "may have lost|member of cluster")

    def test_two_missing_volumes_found_no_cluster(self):
        self.first_program()
        *two, third = self.nodes
        self.start(*self.nodes)
        until(lambda: all(map(lists, self.nodes)))
        for node in self.nodes:
            node.kill()
        before = lists(third)[-1]
        self.start(*two, volume="mount_point")
        self.wait_for_the_third(two)
        stays(lambda: not any(map(lists, two)), "no answer")
        self.start(third)
        for node in two:
            until(lambda: "waits for a leader of the cluster that exists on these nodes: node 3" in said(node))
            node.kill()
        self.start(*two)
        self.assertRegex(until(lambda: lists(two[0]))[0], f"^{before}")

    def founds_with_two(self, options):
        """Returns what the two nodes have printed."""
        self.first_program(options)
        self.start(*self.nodes[:2])
        until(lambda: all(map(lists, self.nodes[:2])))
        return "".join(map(said, self.nodes[:2]))

    def test_a_founding_that_is_set_wins(self):
        self.assertIn("raftguard: " + WITHOUT_ONE, self.founds_with_two(".founding = RGUARD_FOUNDING_MAJORITY,"))

    def test_a_log_that_is_set_wins(self):
        text = self.founds_with_two(".founding = RGUARD_FOUNDING_MAJORITY, .log = rguard_log_stderr,")
        self.assertIn("member of cluster", text)
        self.assertNotIn("raftguard: ", text)

    def test_the_groups_of_a_host_wait_too(self):
        self.compile("shards.c", ".log = say", ".log = NULL")
        for node in self.nodes[:2]:
            Path(str(node.id)).mkdir()
            node.spawn(["./program", node.id, 2, node.id, *self.addresses], {"SHARDS_ELECTION_MS": "200"},
                       stdin=subprocess.PIPE)
            self.addCleanup(node.process.stdin.close)
        self.wait_for_the_third(self.nodes[:2])
        until(lambda: "raftguard: group 2: " in said(self.nodes[0]))
        stays(lambda: not any(WITHOUT_ONE in said(node) for node in self.nodes[:2]), "no founding")


class Flag(ClusterTest):
    def two_of_three(self, founding):
        nodes = [MainNode(self, id) for id in (1, 2, 3)]
        for node in nodes[:2]:
            node.start(f"{NO_WATCHDOG} --founding {founding}", peers(nodes), NOTIFY_SOCKET=None)
        until(lambda: all(node.get("/metrics") for node in nodes[:2]), "both to start")
        return nodes

    def test_all_empty_waits_for_every_first_member(self):
        *two, third = nodes = self.two_of_three("all-empty")
        stays(lambda: not any(node.leads() for node in two), "no leader", 3)
        third.start(two[0].flags, peers(nodes))
        until(lambda: third.send("?") == "0", "a cluster")

    def test_majority_founds_with_two(self):
        node, *_ = self.two_of_three("majority")
        until(lambda: node.send("?") == "0", "a cluster")


class LostDisks(ClusterTest):
    """The programs that we ship get no flag about their founding."""

    def start(self, program, node):
        node.spawn([PLAIN_BIN / program, "--id", node.id, "--dir", node.dir, "--listen", node.at, "--election", 200,
                    "--heartbeat", 20, *peers(self.nodes).split()])
        until(lambda: node.ask("PING"), f"node {node.id} to start")

    def replies(self, nodes, line):
        """Returns the replies that are no errors. A node without a leader may also let its client wait."""
        def reply(node):
            with contextlib.suppress(TimeoutError), contextlib.closing(node.client()) as client:
                client.sock.settimeout(1)
                return client(line)
        return [each for each in map(reply, nodes) if each and not each.startswith("-")]

    def deny_no_key(self, program):
        *emptied, third = self.nodes = self.enterContext(Cluster(KvNode(self, id) for id in (1, 2, 3))).nodes
        for node in self.nodes:
            self.start(program, node)
        until(lambda: "+OK" in self.replies(self.nodes, "SET balance 100"), "a write")
        Cluster(self.nodes).kill()
        for node in emptied:
            node.dir.rename(f"{node.dir}.away")
            self.start(program, node)
        stays(lambda: not self.replies(emptied, "GET balance") + self.replies(emptied, "SET balance 0"), "no answer", 4)
        for node in emptied:
            node.kill()
            shutil.rmtree(node.dir)
            Path(f"{node.dir}.away").rename(node.dir)
        for node in self.nodes:
            self.start(program, node)
        self.assertEqual(until(lambda: self.replies(self.nodes, "GET balance"), "a read")[0], "100")

    def test_two_empty_nodes_of_rguard_kv_deny_no_key(self):
        self.deny_no_key("rguard-kv")

    def test_two_empty_nodes_of_the_sqlite_example_deny_no_key(self):
        self.deny_no_key("example-sqlite")
