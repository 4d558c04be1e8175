# SPDX-License-Identifier: Apache-2.0
"""A peer of a release before 0.9 is refused, and the log, the history and the status name that trouble."""
import contextlib
import socket
import struct
from collections.abc import Iterator

from cluster import NO_WATCHDOG, PATIENCE, MainNode, RaftCluster, in_threads, peers, stays, until
from status import StatusTest, records, status

# These numbers and the layouts below are those of raftlog/net/codec.c and raftlog/protocol/handshake.c.
HELLO, HANDSHAKE, REQUEST_VOTE = 16, 17, 3
ASKS, FRESH = 1, 2
HIGH_TERM = 1000000


def crc32c(data: bytes) -> int:
    crc = 0xffffffff
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82f63b78 * (crc & 1)
    return crc ^ 0xffffffff


class Release08(StatusTest):
    """The test stands in for a member of this release. It has lost its data, and campaigns all the same."""
    NONCE = 0x1234

    def greeting(self) -> list[tuple[int, bytes]]:
        """The handshake ends with the first configuration, where later ones have their build."""
        fixed = struct.pack("<II7Q", 1, ASKS | FRESH, 0xffffff, 0, 0, 0, 0, 0, 0)
        return [(HELLO, b""), (HANDSHAKE, fixed + struct.pack("<Q4I3Q", 0, 0, 3, 7, 0, 1, 2, 3))]

    def frame(self, sender: MainNode, receiver: MainNode, kind: int, body: bytes) -> bytes:
        head = struct.pack("<4sHHI", b"RGF1", 1, kind, len(body))
        rest = struct.pack("<3Q", sender.id, receiver.id, self.NONCE) + body
        return head + struct.pack("<I", crc32c(head + rest)) + rest

    @contextlib.contextmanager
    def old(self, member: MainNode, others: list[MainNode]) -> Iterator[None]:
        """During the block, an old process has the id of the member, and asks the others for their votes."""
        def call() -> None:
            for node in others:
                frames = [(REQUEST_VOTE, struct.pack("<4QI", HIGH_TERM, member.id, 1000, HIGH_TERM - 1, 1))]
                if node not in links:
                    links[node] = stack.enter_context(socket.create_connection(address(node), PATIENCE))
                    frames = self.greeting() + frames
                link = links.pop(node)  # One that has broken is dialled again.
                link.sendall(b"".join(self.frame(member, node, *each) for each in frames))
                links[node] = link

        def listen() -> None:
            with contextlib.suppress(BlockingIOError):
                stack.enter_context(listener.accept()[0])

        def address(node: MainNode) -> tuple[str, int]:
            return "127.0.0.1", int(node.address.rpartition(":")[2])

        links: dict[MainNode, socket.socket] = {}
        with contextlib.ExitStack() as stack:
            listener = stack.enter_context(socket.create_server(address(member)))
            listener.setblocking(False)
            with in_threads([call, listen], 0.05):
                yield

    def name_the_trouble(self, member: MainNode, others: list[MainNode]) -> None:
        for node in others:
            until(lambda: "trouble old_release begins" in node.log.read_text(), "the trouble in the log")
            self.assertIn("old_release", node.troubles())
            until(lambda: records(node.port, code="old_release", phase="begins"), "the trouble in the history")
        trouble = self.named("old_release", None, others[0].address)
        self.assertIn("0.9", str(trouble["remedy"]))
        self.assertNotIn("firewall", str(self.seen["troubles"]))

    def test_a_cluster_serves_on_and_takes_the_member_back_after_its_upgrade(self) -> None:
        cluster = RaftCluster(self, NO_WATCHDOG, kind=MainNode).found()
        *others, member = cluster.roles()
        self.assertEqual(member.send("5"), "5")
        member.stop()
        with self.old(member, others):
            self.name_the_trouble(member, others)
            self.assertEqual([node.send("1") for node in others], ["6", "7"])
            for node in others:
                self.assertLess(node.metrics()["term"], HIGH_TERM)
        cluster.start(member)
        self.assertEqual(cluster.settle().nodes[member.id - 1].send("?"), "7")
        for node in others:
            until(lambda: records(node.port, code="old_release", phase="ends"), "the end of the trouble")
        self.assertNotIn("old_release", [trouble["code"] for trouble in status(member.address)["troubles"]])

    def test_empty_nodes_found_no_cluster_with_it(self) -> None:
        *others, member = nodes = [MainNode(self, id) for id in (1, 2, 3)]
        for node in others:
            node.start(NO_WATCHDOG, peers(nodes), NOTIFY_SOCKET=None)
        with self.old(member, others):
            self.name_the_trouble(member, others)
            stays(lambda: not any(node.leads() for node in others), "no leader")
        member.start(NO_WATCHDOG, peers(nodes))
        until(lambda: member.send("?") == "0", "a cluster")

    def test_the_status_does_not_know_whether_an_old_majority_takes_writes(self) -> None:
        node, second, third = nodes = [MainNode(self, id) for id in (1, 2, 3)]
        node.start(NO_WATCHDOG, peers(nodes), NOTIFY_SOCKET=None)
        with self.old(second, [node]), self.old(third, [node]):
            def codes() -> list[str]:
                return [trouble["code"] for trouble in status(node.address)["troubles"]]

            until(lambda: codes().count("old_release") == 2, "both old members")
            self.assertIsNone(status(node.address)["takes_writes"])
            self.assertNotIn("no_election", codes())


class Release01(Release08):
    """This release sends no handshake. Its nonce is odd."""
    NONCE = 0x1235

    def greeting(self) -> list[tuple[int, bytes]]:
        return [(HELLO, b"")]
