# SPDX-License-Identifier: Apache-2.0
"""rguard-kv with few descriptors, without standard streams, and with a client that leaves in the middle of a read."""
import os
import resource
import socket
import struct

from cluster import PLAIN_BIN, ClusterTest, KvCluster, KvNode, run, until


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


class Messages(ClusterTest):
    def test_the_limit_that_refuses_memory_is_named(self):
        for limit, other in "vd", "dv":
            said = self.shell(f"ulimit -{limit} 40000; {KvNode(self).line('')}", 1, f"ulimit -{limit}")
            self.assertNotIn(f"ulimit -{other}", said)

    def test_strict_overcommit_is_named(self):
        """The setting holds for the whole machine, so only its file is replaced, and a limit causes the failure."""
        mount = "echo 2 >mode; unshare -rm sh -c 'mount --bind mode /proc/sys/vm/overcommit_memory && "
        if "works" not in self.shell(mount + "echo works' || true"):
            self.skipTest("needs a mount namespace")
        self.shell(mount + f"ulimit -d 40000 && {KvNode(self).line('')}'", 1, "vm.overcommit_memory")

    def test_control_characters_do_not_reach_the_log(self):
        name, node = "a\x1b[2J\x9b\x07é", KvNode(self)
        node.start(f"--dir {name}").stop()
        for said in (node.log.read_text(), run(node.line(f"--dir /dev/null/{name}"))[1],
                     run(node.line(f"--{name}"))[1]):
            self.assertIn(r"a\x1b[2J\xc2\x9b\x07é", said)
            self.assertNotRegex(said, "[\x1b\x9b\x07]")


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
