# SPDX-License-Identifier: Apache-2.0
"""A node without a key talks only to its own user and root. unit/test_channel_owner.c has the datagrams."""
import contextlib
import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

from cluster import BIN, NO_WATCHDOG, PATIENCE, ClusterTest, EngineNode, RaftCluster, free_port, run, until
from observe import needs_to_run
from status import Troubled

ALICE, BOB = 2000001, 2000002
ADVICE = "run both as the same user, or make a key"


def as_user(uid: int) -> str:
    return f"{shutil.which('setpriv')} --reuid={uid} --regid={uid} --clear-groups"


@contextlib.contextmanager
def sockets_of(uid: int) -> Iterator[None]:
    """The sockets that are made or accepted in the block belong to that user."""
    os.seteuid(uid)
    try:
        yield
    finally:
        os.seteuid(0)


def run_by(uid: int, node: EngineNode) -> EngineNode:
    node.program = f"{as_user(uid)} ./matrix-engines"
    return node


class Users(ClusterTest):  # type: ignore[misc]
    def setUp(self) -> None:
        super().setUp()
        needs_to_run(f"setpriv --reuid={ALICE} true")
        os.chmod(".", 0o777)
        for program in "matrix-engines", "rguard-status", "rguard-member", "shards":
            shutil.copyfile(BIN / program, program)
            os.chmod(program, 0o755)

    def cluster_of(self, uid: int, flags: str = "", size: int = 1) -> RaftCluster:
        cluster = RaftCluster(self, flags, size=size)
        for node in cluster.nodes:
            run_by(uid, node)
        cluster.found().write()
        return cluster

    def join(self, uid: int, cluster: RaftCluster) -> EngineNode:
        node = run_by(uid, EngineNode(self, 9))
        return node.start(cluster.flags, f"--address {node.address} --join {cluster.leader().address}",
                          NOTIFY_SOCKET=None)

    def await_advice(self, node: EngineNode) -> None:
        until(lambda: ADVICE in node.log.read_text(), "the refusal")

    def listener_of_bob(self, address: str) -> socket.socket:
        with sockets_of(BOB):
            listener = socket.create_server(("127.0.0.1", int(address.split(":")[1])))
        listener.settimeout(PATIENCE)
        self.addCleanup(listener.close)
        return listener

    def hears_nothing(self, listener: socket.socket) -> None:
        with sockets_of(BOB), listener.accept()[0] as caller:
            self.assertEqual(caller.recv(99), b"")


class Nodes(Users):
    def test_another_user_cannot_join_and_is_told_why(self) -> None:
        for owner in 0, ALICE:
            cluster = self.cluster_of(owner)
            stranger = self.join(BOB, cluster)
            self.await_advice(stranger)
            self.assertNotIn(stranger.address, cluster.member_tool("list")[1])
            if owner == 0:
                self.await_advice(cluster.leader())

    def test_the_same_user_joins_and_so_does_another_with_the_key(self) -> None:
        self.expect(0, "^", "matrix-engines keygen key")
        self.shell(f"cp key alice.key; chown {ALICE} alice.key; chown {BOB} key")
        for uid, flags, own_flags in (ALICE, "", ""), (BOB, "--key-file alice.key", "--key-file key"):
            cluster = self.cluster_of(ALICE, flags)
            cluster.flags = own_flags
            node = self.join(uid, cluster)
            until(lambda: len(cluster.states(node, cluster.leader())) == 1, "the state")

    def test_another_user_at_a_members_address_is_sent_nothing(self) -> None:
        cluster = self.cluster_of(ALICE, size=3)
        leader, absent, _ = cluster.roles()
        absent.kill()
        self.hears_nothing(self.listener_of_bob(absent.address))
        self.await_advice(leader)
        cluster.write()

    def test_a_host_sends_another_user_nothing(self) -> None:
        own, other = (f"127.0.0.1:{free_port()}" for _ in range(2))
        listener = self.listener_of_bob(other)
        os.mkdir("host")
        with subprocess.Popen(["./shards", "host", "1", "1", own, other], stdin=subprocess.PIPE,
                              stderr=subprocess.DEVNULL):
            self.hears_nothing(listener)

    def test_a_user_without_an_id_in_the_namespace_is_unknown(self) -> None:
        """Where nobody is mapped, the kernel shows all users under one id, which is also the tool's own."""
        needs_to_run("unshare --user true")
        address = f"127.0.0.1:{free_port()}"
        listener = self.listener_of_bob(address)
        code, said = run(f"unshare --user ./rguard-status {address}")
        self.assertNotEqual(code, 0)
        self.assertIn("its user is unknown", said)
        self.hears_nothing(listener)


class Tools(Users):
    def test_only_the_owner_and_root_are_served(self) -> None:
        for owner in 0, ALICE:
            node = self.cluster_of(owner).leader()
            for line in f"./rguard-status {node.address}", f"./rguard-member {node.address} list":
                for uid in owner, 0:
                    until(lambda: "leader" in run(f"{as_user(uid)} {line}")[1], line)
                code, said = run(f"{as_user(BOB)} {line}")
                self.assertNotEqual(code, 0)
                self.assertIn(ADVICE, " ".join(said.split()))

    def test_a_node_whose_loop_is_held_tells_another_user_nothing(self) -> None:
        node = Troubled(self).start(NO_WATCHDOG)
        until(lambda: node.is_settled(1), "the node")
        Path("hold").touch()
        self.addCleanup(Path("hold").unlink)
        node.socket().sendall(b"3\n")
        line = f"./rguard-status --timeout 0.5 {node.address}"
        until(lambda: "applying the command" in run(line)[1], "the stand-in")
        self.assertNotIn("applying the command", run(f"{as_user(BOB)} {line}")[1])
