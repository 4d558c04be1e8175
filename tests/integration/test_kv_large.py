# SPDX-License-Identifier: Apache-2.0
"""Long pipelines, large replies, and the commands on all keys.

RGUARD_TEST_KEYS=1000000 is the long form, which also requires that no election happens.
"""
import os
import select
import socket
import ssl
import unittest

from cluster import NO_WATCHDOG, TLS, KvNode, RaftCluster, TypedClusterTest, until
from resp import TypedClient, encode

ENGINES = "--engine arena", "--engine lmdb"
KEYS = int(os.environ.get("RGUARD_TEST_KEYS", 0))
MIB = 1 << 20
QUICK = "--election 50 "  # A node that is alone then leads at once.


def mset(prefix, numbers):
    return ["MSET", *(word for i in numbers for word in (f"{prefix}{i}", i))]


def has_reply(client):
    return bool(select.select([client.sock], [], [], 0)[0])


class Memory(TypedClusterTest):
    def deaf(self, flags=""):
        """Returns a client whose socket holds few replies."""
        sock = self.enterContext(socket.socket())
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
        sock.settimeout(30)
        sock.connect((self.node.host, self.node.port))
        if flags:
            sock = ssl.create_default_context(cafile="node.pem").wrap_socket(sock, server_hostname=self.node.host)
        client = TypedClient(sock)
        self.addCleanup(client.close)
        return client

    def test_a_pipeline_that_is_sent_before_anything_is_read(self):
        words = [b"%07d" % i * 1500 for i in range(2500)]
        for flags in "", TLS:
            self.node = KvNode(self).start(NO_WATCHDOG + QUICK + flags)
            client = self.deaf(flags)
            client.sock.settimeout(30)
            self.assertTrue(client.all(*(["ECHO", word] for word in words)) == words)

    def test_a_pipeline_beyond_the_limit_ends_with_an_error(self):
        other, client = self.alone(QUICK), self.deaf()
        word = b"x" * MIB
        request = encode("INCR n") + encode(["ECHO", word])
        for _ in range(180):
            client.sock.sendall(request)
        replies = []
        with self.assertRaises(ConnectionError):
            while True:
                replies.append(client.reply())
        self.assertRegex(replies.pop(), "^-OOM .*128 MiB.*not carried out")
        self.assertTrue(replies == [word if i % 2 else i // 2 + 1 for i in range(len(replies))])
        self.assertEqual([other("INCRBY n 0"), other.info("backlog_bytes")], [(len(replies) + 1) // 2, "0"])
        self.assertIn("its pipeline is too long", self.node.log.read_text())

    def test_replies_are_bounded_over_all_connections(self):
        other = self.alone(QUICK)
        other.all("SETRANGE big 7999999 x", "SET small 1")
        hogs = [self.deaf() for _ in range(11)]
        for hog in hogs:
            hog.send("MGET big big big")
            until(lambda: has_reply(hog))
        self.assertEqual(other("GET small"), b"1")
        self.assertLessEqual(int(other.info("reply_bytes")), 256 * MIB)
        replies = other.all("GET big", "GETDEL big", ["ECHO", b"x" * 7000000], "STRLEN big")
        self.assertEqual([str(reply[:12]) for reply in replies[:3]] + replies[3:], ["-OOM 256 MiB"] * 3 + [8000000])
        hogs[0].close()
        until(lambda: len(other("GETDEL big")) == 8000000)
        for hog in hogs:
            hog.close()
        until(lambda: other.info("reply_bytes") == "0")


class AllKeys(TypedClusterTest):
    OLD = sorted(b"old%d" % i for i in range(14000))

    def filled(self, engine):
        """Starts a node on which KEYS takes four slices."""
        self.node = KvNode(self).start(NO_WATCHDOG + QUICK + engine, RGUARD_WAL_BACKEND="thread")
        client = self.connect(self.node)
        until(lambda: client(mset("old", range(len(self.OLD)))) == "+OK")
        return client

    def is_between_slices(self, client, other):
        """Waits until another client sees the KEYS of `client` under way, or until it is answered."""
        return until(lambda: other.info("listing") == "1" and "yes" or has_reply(client), pause=0) == "yes"

    def test_keys_lets_the_loop_run_and_writes_wait(self):
        def sliced(engine):
            client = self.filled(engine)
            other, scanner = self.connect(self.node), self.connect(self.node)
            self.assertEqual([len(reply) for reply in client.exec("KEYS old1", "GET old10", "KEYS *")], [1, 2, 14000])
            self.arm(self.node, "kv/read", "sleep(20)")
            for _ in range(50):  # A busy machine may miss the slices.
                client.send("KEYS *")
                if self.is_between_slices(client, other):
                    other.send("FLUSHALL")
                    scanner.send(*["SCAN 0 COUNT 1"] * 3)
                    self.assertTrue(sorted(client.reply()) == self.OLD)
                    self.assertEqual([other.reply(), other("KEYS *"), len(scanner.reply())], ["+OK", [], 2])
                    return True
                client.reply()
            return False
        for engine in ENGINES:
            self.assertTrue(sliced(engine))

    def test_keys_sees_all_or_nothing_of_a_write_that_was_under_way(self):
        client, writer = self.filled(ENGINES[0]), self.connect(self.node)
        self.arm(self.node, "kv/read", "sleep(50)")
        before = writer.info("last_index")
        self.arm(self.node, "wal/device", "1*sleep(100)")
        writer.send(mset("new", range(200)))
        until(lambda: client.info("last_index") != before, pause=0)
        self.assertIn(len(client("KEYS new*")), (0, 200))
        self.assertEqual(writer.reply(), "+OK")

    def test_a_client_that_leaves_during_keys_holds_up_no_write(self):
        client, other = self.filled(ENGINES[0]), self.connect(self.node)
        self.arm(self.node, "kv/read", "sleep(20)")
        client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
        client.send("KEYS *")
        self.is_between_slices(client, other)
        client.close()
        self.assertEqual(other.all("SET a 1", "KEYS a"), ["+OK", [b"a"]])

    def test_the_leader_has_all_garbage_freed(self):
        self.cluster(["--snapshot-threshold 4", "--engine arena", "--engine lmdb"])
        client = self.lead(self.nodes[0])
        until(lambda: client(mset("old", range(10000))) == "+OK")
        before = int(client.info("last_index"))
        self.assertEqual(client.all("FLUSHALL", "SET old1 new", "KEYS *"), ["+OK", "+OK", [b"old1"]])
        clients = list(map(self.connect, self.nodes))
        until(lambda: {(c.info("digest"), c.info("keys"), c.info("garbage")) for c in clients}
              == {(client.info("digest"), "1", "0")})
        self.assertGreater(int(client.info("last_index")), before + 5)

    @unittest.skipUnless(KEYS, "needs RGUARD_TEST_KEYS")
    def test_no_election(self):
        self.members = RaftCluster(self, "--election 1000", kind=KvNode)
        self.nodes = self.members.nodes
        self.members.found()
        for first in range(0, KEYS, 1000):
            until(lambda: self.leader().ask(mset("user:name:", range(first, min(first + 1000, KEYS)))) == "+OK")
        client = self.lead(self.nodes[0])
        term = client.info("term")
        self.assertEqual(len(set(client("KEYS *"))), KEYS)
        self.assertEqual(client.all("FLUSHALL", "SET a 1", "DBSIZE"), ["+OK", "+OK", 1])
        until(lambda: client.info("garbage") == "0")
        clients = list(map(self.connect, self.nodes))
        until(lambda: len({(c.info("digest"), c.info("applied_index")) for c in clients}) == 1)
        self.assertEqual([client.info("term"), client.info("role")], [term, "leader"])
