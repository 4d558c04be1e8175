# SPDX-License-Identifier: Apache-2.0
"""Reads write nothing to the log, and a follower serves them after READONLY."""
import binascii

from cluster import TypedClusterTest, until


class Reads(TypedClusterTest):
    def connections(self, off=""):
        leader = self.cluster(offs=[off] * 3)
        followers = [node for node in self.nodes if node is not leader]
        writer, reader = self.connect(leader), self.connect(followers[0])
        self.assertEqual(reader("READONLY"), "+OK")
        until(lambda: writer("SET a 0") == "+OK" and reader("GET a") == b"0")
        return leader, followers, writer, reader

    def test_reads_see_every_write_and_add_no_entry(self):
        leader, followers, writer, reader = self.connections()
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
        self.assertEqual(reader.all("WATCH a", "KEYS *", "SCAN 0"), [moved, [b"a"], [b"0", [b"a"]]])

        # A follower's own clock is not enough to make a key expire.
        self.assertEqual(writer("SET a 1 EX 1000"), "+OK")
        self.arm(followers[0], "kv/clock", "return")
        self.assertEqual([reader("GET a"), writer("GET a")], [moved, b"1"])

    def test_a_follower_waits_for_the_leader_to_remove_an_expired_key(self):
        _, _, writer, reader = self.connections()
        for request, present, absent in 3 * [("GET b", b"1", "$-1"), ("KEYS b", [b"b"], [])]:
            self.assertEqual(writer("SET b 1 PX 1"), "+OK")
            self.assertEqual(until(lambda: [reply for reply in reader.all(request) if reply != present]), [absent])

    def test_a_follower_omits_keys_that_the_log_shows_to_be_long_expired(self):
        _, _, writer, reader = self.connections(off="kv_sweep")
        writer.all(*(f"SET b{i} 1 PX 1" for i in range(1100)))
        until(lambda: writer("SET a 0 EX 1000") == "+OK" and reader("GET b1099") == "$-1")
        self.assertEqual(reader.all("KEYS *", "DBSIZE"), [[b"a"], 1101])

    def test_keys_on_a_follower_shows_one_moment_while_writes_go_on(self):
        _, _, writer, reader = self.connections()
        writer("MSET m0 1 " + " ".join(f"k{i} 1" for i in range(30000)))
        for i in range(20):
            reader.send("KEYS m*")
            self.assertEqual(writer(f"RENAME m{i} m{i + 1}"), "+OK")
            self.assertIn(reader.reply(), [[b"m%d" % i], [b"m%d" % (i + 1)]])

    def test_a_follower_alone_serves_nothing(self):
        leader, followers, _, reader = self.connections()
        with leader.frozen(), followers[1].frozen():
            self.assertRegex(reader("GET a"), "^-(MOVED|CLUSTERDOWN) ")
        until(lambda: reader("GET a") == b"0")
