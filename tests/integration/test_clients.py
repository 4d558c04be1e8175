# SPDX-License-Identifier: Apache-2.0
"""The client of docs/guide/clients.md, and the table of request ids in its server (examples/counter)."""
import itertools
import re
import runpy
import signal

from cluster import NO_WATCHDOG, TREE, ClusterTest, MainNode, RaftCluster, in_threads, until

EXAMPLE = TREE / "examples/counter"
Client, NotApplied, Unknown = map(runpy.run_path(EXAMPLE / "client.py").get, ("Client", "NotApplied", "Unknown"))
MAX_CLIENTS = int(re.search(r"#define MAX_CLIENTS (\d+)", (EXAMPLE / "server.c").read_text())[1])


class Counter(MainNode):
    program = "example-counter"

    def finish(self):
        self.kill()


class Watched(Client):
    """This client keeps the first word of each attempt, and the outcome of each increment."""

    def __init__(self, nodes, **more):
        super().__init__([(node.host, node.port) for node in nodes], **more)
        self.words, self.counts, self.unknown = [], [], 0

    def attempt(self, line):
        reply = super().attempt(line)
        self.words.append(reply.split()[0])
        return reply

    def step(self):
        try:
            self.counts.append(self.increment())
        except Unknown:
            self.unknown += 1
        except NotApplied:
            pass


class WithoutIds(Watched):
    """The server cannot tell this client's repetitions from new requests."""

    def attempt(self, line):
        self.number += 1
        return super().attempt(f"INCR {self.id} {self.number}" if line.startswith("INCR") else line)


def ask(nodes, line):
    return Watched(nodes).request(line)


class Clients(ClusterTest):
    def cluster(self, size=3):
        flags = NO_WATCHDOG + "--snapshot-threshold 50 --digest-every 10"
        return RaftCluster(self, flags, size=size, kind=Counter).found()

    def test_the_manual_shows_the_client_as_it_is(self):
        source = (EXAMPLE / "client.py").read_text()
        self.assertIn(f"\n{source[source.index('import '):]}```\n", (TREE / "docs/guide/clients.md").read_text())

    def miscounts(self, kind):
        """Kills nodes while clients of this kind increment. After each round, yields how far the count lies outside
        of what the clients were told."""
        cluster = self.cluster()
        clients = [kind(cluster.nodes[i:] + cluster.nodes[:i]) for i in (0, 1, 2, 0, 1, 2)]

        def goes_on():
            before = [len(client.counts) for client in clients]
            until(lambda: all(len(client.counts) > n + 2 for client, n in zip(clients, before)), "increments")
        for victims in itertools.cycle((slice(0, 1), slice(1, 2), slice(0, 3))):
            with in_threads([client.step for client in clients], 0.001):
                goes_on()
                killed = cluster.roles()[victims]
                for node in killed:
                    node.kill()
                cluster.start(*killed)
                goes_on()
            counts = [count for client in clients for count in client.counts]
            self.assertEqual(len(counts), len(set(counts)), "two increments have had the same answer")
            surplus = int(ask(cluster.nodes, "GET")) - len(counts)
            self.assertGreaterEqual(surplus, 0, "an increment is lost")
            yield max(surplus - sum(client.unknown for client in clients), 0)

    def test_under_kills_no_increment_is_lost_or_counted_twice(self):
        self.assertEqual(list(itertools.islice(self.miscounts(Watched), 6)), [0] * 6)

    def test_without_ids_the_same_kills_have_increments_counted_twice(self):
        self.assertTrue(any(itertools.islice(self.miscounts(WithoutIds), 30)))

    def test_a_write_whose_node_dies_before_the_reply_gets_its_first_answer(self):
        cluster = self.cluster()
        client = Watched(cluster.nodes)
        self.assertEqual(client.increment(), 1)
        victim, = (node for node in cluster.nodes if node.port == client.addresses[0][1])
        self.arm(victim, "raftlog/applied", "kill")
        self.assertEqual(client.increment(), 2)
        self.assertEqual(victim.process.wait(), -signal.SIGKILL)
        self.assertEqual(ask(cluster.nodes, "GET"), "2")

    def test_the_client_leaves_a_node_that_does_not_answer(self):
        nodes = self.cluster().nodes
        client = Watched(nodes)
        self.assertEqual(client.increment(), 1)
        silent, = (node for node in nodes if node.port == client.addresses[0][1])
        with silent.frozen():
            self.assertEqual([client.increment(), client.increment()], [2, 3])
        self.assertIn("UNKNOWN", client.words)
        self.assertEqual(ask([silent], "GET"), "3")

    def test_a_request_that_reaches_no_node_is_not_applied(self):
        client = Watched([Counter(self), Counter(self)], seconds=0.2)
        self.assertRaises(NotApplied, client.request, "INCR 1 1")

    def test_the_client_gives_up_on_a_request_that_keeps_closing_its_connection(self):
        cluster, test = self.cluster(1), self
        node, = cluster.nodes

        class Deadly(Watched):
            def attempt(self, line):
                ask([node], "OPEN")  # The replay is over then.
                test.arm(node, "raftlog/applied", "kill")
                reply = super().attempt(line)
                node.kill()
                cluster.start()
                return reply
        client = Deadly([node], seconds=600)
        self.assertRaises(Unknown, client.request, "INCR 1 1")
        self.assertEqual(client.words, ["CLOSED"] * 3)

    def test_the_table_is_bounded_and_outlives_the_log(self):
        cluster = self.cluster(1)
        node, = cluster.nodes
        busy, idle = Watched([node]), Watched([node])
        self.assertEqual([busy.increment(), idle.increment(), busy.increment()], [1, 2, 3])
        for _ in range(MAX_CLIENTS - 1):
            ask([node], "OPEN")
        self.assertEqual(cluster.member_tool("snapshot")[0], 0)
        node.kill()
        cluster.start()
        self.assertEqual(ask([node], f"INCR {busy.id} 2"), "3")
        self.assertRaisesRegex(NotApplied, "higher number", ask, [node], f"INCR {busy.id} 1")
        self.assertRaisesRegex(NotApplied, "not known", ask, [node], f"INCR {idle.id} 1")
        self.assertRaisesRegex(NotApplied, "not known", idle.increment)
        self.assertEqual(idle.increment(), 4)

    def test_a_bad_line_changes_nothing(self):
        node, = self.cluster(1).nodes
        id = ask([node], "OPEN")
        for line in ("", "INCR", f"INCR {id}", f"INCR {id} 0", f"INCR {id} -1", f"INCR {id} 1 1", f"INCR {id} 1x",
                     f"INCR {id} {2 ** 64}", "INCR 0 1", "OPEN 1", "GET\0"):
            self.assertRegex(node.send(line), "^ERR ", line)
        self.assertEqual(ask([node], f"INCR {id} 1\r"), "1")
