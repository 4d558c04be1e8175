# SPDX-License-Identifier: Apache-2.0
"""Reads write nothing to the log, and a follower serves them after READONLY."""
import binascii

from cluster import TypedClusterTest, until


class Reads(TypedClusterTest):
    def connections(self, flags=""):
        leader = self.cluster([flags] * 3)
        followers = [node for node in self.nodes if node is not leader]
        writer, reader = self.connect(leader), self.connect(followers[0])
        self.assertEqual(reader("READONLY"), "+OK")
        until(lambda: writer("SET a 0") == "+OK" and reader("GET a") == b"0")
        return leader, followers, writer, reader

    def test_reads_see_every_write_and_add_no_entry(self):
        leader, followers, writer, reader = self.connections("--election 1000")
        for i in range(100):
            self.assertEqual(writer(f"SET a {i}"), "+OK")
            self.assertEqual(reader("GET a"), b"%d" % i)
        last = writer.info("last_index")
        for _ in range(50):
            self.assertEqual([writer("GET a"), reader("GET a")], [b"99"] * 2)
        for follower in followers:
            with follower.frozen():
                self.assertEqual([writer("GET a") for _ in range(5)], [b"99"] * 5)
        self.assertEqual(writer.info("last_index"), last)

        moved = f"-MOVED {binascii.crc_hqx(b'a', 0) % 16384} {leader.at}"
        self.assertEqual(reader.all("GET a", "READWRITE", "GET a", "READONLY", "GET a", "SET a 1"),
                         [b"99", "+OK", moved, "+OK", b"99", moved])
        self.assertEqual(reader.exec("GET a", "READONLY", "STRLEN a"), [b"99", "+OK", 2])
        for request in "WATCH a", "KEYS *", "SCAN 0":
            self.assertRegex(reader(request), "^-MOVED ")

        # Only a log entry removes a key, so the read that finds it expired belongs to the leader.
        self.assertEqual(writer("SET a 1 EX 1000"), "+OK")
        self.arm(followers[0], "kv/clock", "return")
        self.assertEqual([reader("GET a"), writer("GET a")], [moved, b"1"])

    def test_a_follower_alone_serves_nothing(self):
        leader, followers, _, reader = self.connections()
        with leader.frozen(), followers[1].frozen():
            self.assertRegex(reader("GET a"), "^-(MOVED|CLUSTERDOWN) ")
        until(lambda: reader("GET a") == b"0")
