# SPDX-License-Identifier: Apache-2.0
"""A follower behind a slow link catches up. A relay stands for the link, and counts what the leader gives it."""
import contextlib
import queue
import socket
import struct
import threading
import time

from cluster import NO_WATCHDOG, ClusterTest, free_port, peers, until

APPEND_ENTRIES = 1
HEAD, EMPTY = 40, 36  # These are the lengths of a frame's head, and of an AppendEntries without entries.
VALUE, VALUES = 50_000, 100
BACKLOG = VALUE * VALUES
BYTES_PER_SECOND = 12_500_000


class SlowLink:
    """Takes frames at once, like a router with a large buffer, and passes them on slowly to the node at `port`.
    It stalls before an AppendEntries once it has passed `allowed` bytes of those."""

    def __init__(self, test, node):
        self.port, self.allowed, self.passed, self.taken = free_port(), float("inf"), 0, []
        self.listener = test.enterContext(socket.create_server(("127.0.0.1", int(node.address.split(":")[1]))))
        test.addCleanup(setattr, self, "allowed", float("inf"))
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.take, args=self.listener.accept()[:1], daemon=True).start()

    def take(self, caller):
        frames = queue.SimpleQueue()
        with contextlib.suppress(OSError), caller, caller.makefile("rb") as stream:
            node = socket.create_connection(("127.0.0.1", self.port))
            threading.Thread(target=self.deliver, args=(frames, node, caller), daemon=True).start()
            while len(head := stream.read(HEAD)) == HEAD:
                kind, length = struct.unpack_from("<HI", head, 6)
                frames.put((kind, head + stream.read(length)))
                self.taken += [length] * (kind == APPEND_ENTRIES)
        frames.put(None)

    def deliver(self, frames, node, caller):
        with contextlib.suppress(OSError), node:
            node.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for kind, frame in iter(frames.get, None):
                while kind == APPEND_ENTRIES and self.passed >= self.allowed:
                    time.sleep(0.005)
                self.passed += len(frame) * (kind == APPEND_ENTRIES)
                time.sleep(len(frame) / BYTES_PER_SECOND)
                node.sendall(frame)
        with contextlib.suppress(OSError):
            caller.shutdown(socket.SHUT_RDWR)

    def stalls_after(self, allowed):
        """Returns the bytes that the leader has given the link by the time that it sends nothing but heartbeats."""
        self.allowed = allowed
        until(lambda: self.passed >= allowed)
        seen = len(self.taken)
        until(lambda: self.taken[seen:][-5:] == [EMPTY] * 5 or sum(self.taken) > BACKLOG)
        return sum(self.taken)


class CatchingUp(ClusterTest):
    def lagging(self, off):
        """Returns a leader, a follower that has just come back and lacks the backlog, and the link to it."""
        *voters, follower = nodes = self.three()
        link = SlowLink(self, follower)
        behind = f"{NO_WATCHDOG} --election 60000 --bind 127.0.0.1:{link.port}"
        follower.start(behind, peers(nodes))
        for node in voters:
            node.start(NO_WATCHDOG, peers(nodes), off)
        until(lambda: any(node.ask("SET first 1") == "+OK" for node in voters))
        until(lambda: int(follower.client().info("cluster"), 16))
        follower.stop()
        for i in range(VALUES):
            until(lambda: any(node.ask(f"SET key{i} {'x' * VALUE}") == "+OK" for node in voters))
        link.allowed, link.passed, link.taken = 0, 0, []
        follower.start(behind, peers(nodes))
        return voters, follower, link

    def test_each_entry_is_sent_once_and_few_are_in_flight(self):
        """The switch "flow_window" makes this test fail."""
        voters, follower, link = self.lagging(off="")
        self.assertLess(link.stalls_after(0), VALUE, "a probe has entries")
        self.assertLess(link.stalls_after(VALUE), BACKLOG / 2, "the window does not hold")
        link.allowed = float("inf")
        until(lambda: any(node.ask("MEMBER LIST").count("lag=0") == 3 for node in voters))
        self.assertTrue(BACKLOG < sum(link.taken) < BACKLOG * 1.1, sum(link.taken))

    def test_probes_with_entries_fill_the_link(self):
        _, _, link = self.lagging(off="flow_probe")
        until(lambda: sum(link.taken) > 10 * VALUE, "copies of entries, before any has been answered")
