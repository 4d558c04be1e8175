# SPDX-License-Identifier: Apache-2.0
"""What options.defaults changes, shown on examples/leaders.c and on a multi-Raft host."""
import re
import subprocess
from pathlib import Path

from cluster import PLAIN_BIN, TREE, Cluster, ClusterTest, Node, free_port, stays, until

LIB = PLAIN_BIN.parent
LINE = ".defaults = RGUARD_DEFAULTS_0_9,"
WITHOUT_ONE = "founds a new, empty cluster, though 1 of 2 peers did not answer"


def said(node):
    return node.log.read_text()


def lists(node):
    """Returns the lists that the node has got as answers."""
    return re.findall(r"^list: (\d+)$", said(node), re.M)


class Defaults(ClusterTest):
    def setUp(self):
        super().setUp()
        self.addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        self.nodes = self.enterContext(Cluster(Node(id, f"{id}.log") for id in (1, 2, 3))).nodes

    def compile(self, example, options=LINE):
        """Builds the example with `options` in place of its line for the defaults."""
        source = (TREE / "examples" / example).read_text()
        self.assertIn(LINE, source)
        source = re.sub(r"127.0.0.1:710(\d)", lambda port: self.addresses[int(port[1]) - 1], source)
        Path("program.c").write_text(source.replace(LINE, options))
        self.shell(f"cc -I{LIB}/include program.c -o program -L{LIB} -Wl,-rpath,{LIB} -lraftguard -luv")

    def first_program(self, options=LINE):
        self.compile("leaders.c", options + " .election_ms = 200, .heartbeat_ms = 20,")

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

    def test_a_program_without_the_line_founds_with_a_majority_in_silence(self):
        self.assertRegex(self.founds_with_two(""), r"\A(list: .*\n)+\Z")

    def test_a_founding_that_is_set_wins(self):
        self.assertIn("raftguard: " + WITHOUT_ONE, self.founds_with_two(LINE + ".founding = RGUARD_FOUNDING_MAJORITY,"))

    def test_a_log_that_is_set_wins(self):
        text = self.founds_with_two(LINE + ".founding = RGUARD_FOUNDING_MAJORITY, .log = rguard_log_stderr,")
        self.assertIn("member of cluster", text)
        self.assertNotIn("raftguard: ", text)

    def test_an_unknown_number_is_refused(self):
        for example, arguments in ("leaders.c", "1 data"), ("shards.c", f"data 1 1 {self.addresses[0]}"):
            self.compile(example, ".defaults = 5,")
            self.shell(f"mkdir -p data; : | ./program {arguments}", 1, "defaults is 5, .* RGUARD_DEFAULTS_0_5")
            self.assertFalse(list(Path("data").iterdir()))

    def test_the_groups_of_a_host_have_its_defaults(self):
        self.compile("shards.c")
        self.shell("sed -i 's/[.]log = say/.log = NULL/' program.c && "
                   f"cc -I{LIB}/include program.c -o program -L{LIB} -Wl,-rpath,{LIB} -lraftguard -luv")
        for node in self.nodes[:2]:
            Path(str(node.id)).mkdir()
            node.spawn(["./program", node.id, 2, node.id, *self.addresses], {"SHARDS_ELECTION_MS": "200"},
                       stdin=subprocess.PIPE)
            self.addCleanup(node.process.stdin.close)
        self.wait_for_the_third(self.nodes[:2])
        until(lambda: "raftguard: group 2: " in said(self.nodes[0]))
        stays(lambda: not any(WITHOUT_ONE in said(node) for node in self.nodes[:2]), "no founding")
