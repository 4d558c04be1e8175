# SPDX-License-Identifier: Apache-2.0
"""rguard-kv with few descriptors, without standard streams, and with a client that leaves in the middle of a read."""
import os
import resource
import socket
import struct

from cluster import PLAIN_BIN, ClusterTest, KvCluster, run, until


def limit_descriptors(node, count):
    """Sets the soft limit, and returns what it was."""
    soft, hard = resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, (count, hard))
    return soft


def knock(node):
    """Returns a socket that has tried to connect. A node without descriptors may reset it at once."""
    sock = socket.socket()
    sock.connect_ex((node.host, node.port))
    return sock


class Limits(ClusterTest):
    def test_idle_clients_leave_descriptors_for_the_log(self):
        node = KvCluster(self, size=1).found().leader()
        limit_descriptors(node, 64)
        first, *_, last = [node.client() for _ in range(100)]
        self.assertEqual(last.reply(), "-ERR max number of clients reached")
        for _ in range(100):  # That is more than a segment.
            self.assertEqual(first(["SET", "k", "x" * 100000]), "+OK")

    def test_connections_without_a_descriptor_hold_up_nothing(self):
        cluster = KvCluster(self).found()
        node, peer, _ = cluster.nodes
        enough = limit_descriptors(node, 3)
        with knock(node):
            peer.kill()
            cluster.start(peer)
            if run("pkg-config --atleast-version=1.45 libuv")[0] != 0:  # Later ones do not report a failed accept().
                until(lambda: all(f"no connections {who}" in node.log.read_text() for who in ("for", "from peers")))
            limit_descriptors(node, enough)
        cluster.check()
        limit_descriptors(node, 3)
        with knock(node):
            node.stop()

    def test_closed_standard_streams_become_dev_null(self):
        """Otherwise a file of the log could get their descriptors, and with them all that is printed."""
        cluster = self.enterContext(KvCluster(self, size=1))
        node, = cluster.nodes
        node.spawn(["sh", "-c", f"exec {PLAIN_BIN}/{node.line('')} 0<&- 1>&- 2>&-"])
        cluster.leader()
        self.assertEqual([os.readlink(node.proc(f"fd/{fd}")) for fd in range(3)], ["/dev/null"] * 3)
        node.stop()

    def test_a_read_is_answered_behind_one_whose_client_is_gone(self):
        leader, one, other = KvCluster(self, "--election 1000").found().roles()
        gone, waiting, watcher = leader.client(), leader.client(), leader.client()
        with one.frozen(), other.frozen():
            for client in gone, waiting:
                client.send("GET k")
                watcher("PING")
            gone.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            gone.close()
            watcher("PING")
        self.assertNotEqual(waiting.reply(), "")
