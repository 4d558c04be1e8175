# SPDX-License-Identifier: Apache-2.0
"""When nodes with empty directories found a cluster, and when they must not."""
import re
import shutil
import time

from cluster import TREE, ClusterTest, KvNode, peers, run, until

PATIENCE = 1.4  # Seconds; a majority founds a cluster after two election timeouts of silence.


def keep_asking(*nodes, seconds=PATIENCE):
    time.sleep(seconds)
    return all("standing:asking" in node.ask("INFO") for node in nodes)


def founds(node):
    return until(lambda: "standing:member" in node.ask("INFO"))


class Founding(ClusterTest):
    def test_a_peer_that_refuses_the_handshake_is_not_silent(self):
        for key in "key", "other":
            self.expect(0, "^$", f"rguard-kv keygen {key}")
        first, *empty = nodes = self.three()
        first.start("--key-file key")
        for node in empty:
            node.start("--key-file other", peers(nodes))
        self.assertTrue(keep_asking(*empty))
        until(lambda: "it has another key" in empty[0].log.read_text())
        first.kill()
        founds(empty[0])

    def test_a_peer_that_hangs_is_not_silent(self):
        first, *empty = nodes = self.three()
        with first.start().frozen():
            for node in empty:
                node.start("", peers(nodes))
            self.assertTrue(keep_asking(*empty))

    def test_a_node_that_began_alone_and_lost_its_disk_founds_nothing(self):
        first, *others = nodes = self.three()
        self.assertEqual(first.start().ask("SET a 1"), "+OK")
        for node in others:
            node.start("", f"--address {node.address} --join {first.address}")
            until(lambda: first.ask(f"MEMBER promote {node.id}") == "+OK")
        until(lambda: first.ask("MEMBER LIST").count("lag=0") == 3)
        first.kill()
        shutil.rmtree(str(first.port))
        self.assertTrue(keep_asking(first.start("--election 1000"), seconds=0))
        self.assertIn("has a cluster and calls this node", first.log.read_text())
        first.kill()
        with others[0].frozen(), others[1].frozen():
            self.assertTrue(keep_asking(first.start(), seconds=0))
        first.kill()
        first.start("--founding never", peers(nodes))
        until(lambda: "+OK" in [node.ask("SET b 2") for node in nodes] and first.client().info("keys") == "2")

    def test_empty_callers_do_not_keep_a_lone_node_from_founding(self):
        first, second, _ = self.three()
        second.start("", peers([first, second]))
        self.assertEqual(first.start().ask("SET a 1"), "+OK")

    def test_the_unit_founds_a_cluster_only_if_all_peers_are_empty(self):
        flag, = re.findall(r"^ExecStart=.*(--founding \S+)", (TREE / "deploy/rguard-kv@.service").read_text(), re.M)
        alone, nodes = KvNode(self).start(flag), self.three()
        self.assertTrue(keep_asking(*(node.start(flag, peers(nodes)) for node in nodes[:2])))
        nodes[2].start(flag, peers(nodes))
        for node in alone, *nodes:
            founds(node)

    def test_never(self):
        alone = KvNode(self).start("--founding never")
        nodes = self.three()
        for node in nodes:
            node.start("--founding never", peers(nodes))
        self.assertTrue(keep_asking(alone, *nodes))
        self.assertIn("founding is set to never", alone.log.read_text())
        for node in nodes[:2]:
            node.stop()
            node.start("--founding never --founding auto", peers(nodes))
        founds(nodes[2])
        self.expect(64, "auto or never", alone.line("--founding perhaps"))

    def test_repeated_peers_add_up(self):
        nodes = self.three()
        for node in nodes:
            node.start("", " ".join(peers([n]) for n in (*nodes, node)))
        until(lambda: any(node.ask("MEMBER LIST").count("votes=1") == 3 for node in nodes))
        self.expect(64, "twice", nodes[0].line(f"--peers 1={nodes[1].address}"))


class OtherLists(ClusterTest):
    def reports(self, node, text):
        until(lambda: text in run(f"rguard-status {node.address}")[1], f"the status to say {text}")

    def test_another_list_is_refused_until_it_is_corrected(self):
        wrong, second, third = nodes = self.three()
        wrong.start("", peers([wrong, second]))
        second.start("", peers(nodes))
        founds(wrong)
        third.start("", peers(nodes))
        for node, lists in ((wrong, "it has the members 1,2, and node 2 has 1,2,3"),
                            (second, "it has the members 1,2,3, and node 1 has 1,2")):
            until(lambda: f"{lists}; they refuse each other" in node.log.read_text(), lists)
            self.reports(node, f"TROUBLE other_peers: member {node.id}: {lists}, so they refuse")
            self.assertNotIn("firewall", run(f"rguard-status {node.address}")[1])
        self.assertEqual(wrong.ask("SET a 1")[0], "-")
        wrong.stop()
        wrong.start("", peers(nodes))
        self.assertIn("it starts as an empty node", wrong.log.read_text())
        until(lambda: "+OK" in [node.ask("SET a 1") for node in nodes])
        self.reports(wrong, "Working voters: 3 of 3")

    def test_another_port_only_causes_a_warning(self):
        wrong, second, third = nodes = self.three()
        wrong.start("", peers([wrong, second, KvNode(self, third.id)]))
        second.start("", peers(nodes))
        self.reports(second, "note other_addresses: member 2: it and node 1 have stored different")
        until(lambda: "+OK" in [node.ask("SET a 1") for node in (wrong, second)])
