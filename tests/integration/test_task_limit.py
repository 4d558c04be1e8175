# SPDX-License-Identifier: Apache-2.0
"""A member that can start no more threads. Each has a user id of its own, since the limit counts by that."""
import os
import shutil
import socket
import subprocess

from cluster import BIN, NO_WATCHDOG, ClusterTest, MainNode, needs, peers, run, until

needs("setpriv", "prlimit")


class Limited(MainNode):
    def __init__(self, test: ClusterTest, id: int = 1, tasks: int = 100) -> None:
        super().__init__(test, id)
        self.as_user = f"{shutil.which('setpriv')} --reuid={2000000 + self.port}"
        self.program = f"{shutil.which('prlimit')} --nproc={tasks}:100 {self.as_user} ./example-tally"

    def limit(self, tasks: int) -> None:
        subprocess.run(f"{self.as_user} prlimit --pid {self.process.pid} --nproc={tasks}:".split(), check=True)

    def snapshot(self) -> bool:
        key = "--key-file key" if "--key-file" in self.flags else ""
        return bool(run(f"rguard-member {key} {self.address} snapshot {self.id}")[0] == 0)


class Tasks(ClusterTest):
    def setUp(self) -> None:
        super().setUp()
        if run("setpriv --reuid=2000000 true")[0] != 0:
            self.skipTest("needs root")
        os.chmod(".", 0o777)
        shutil.copy(BIN / "example-tally", ".")

    def test_a_member_takes_a_snapshot_and_finds_a_peer_by_name(self) -> None:
        full, other = nodes = Limited(self), MainNode(self, 2)
        other.address = other.address.replace("127.0.0.1", "LocalHost")  # The flags leave this spelling a name.
        self.assertEqual(socket.gethostbyname("LocalHost"), "127.0.0.1")
        self.expect(0, "^", "example-tally keygen key")  # Members of two users need one.
        os.chmod("key", 0o640)
        for node in nodes:
            node.start("--key-file key", peers(nodes))
        self.assertEqual(other.send("1"), "1")
        full.limit(1)
        self.assertEqual(full.socket().recv(1), b"")
        until(full.snapshot, "a snapshot")
        other.kill()
        self.assertEqual(other.start("--key-file key", peers(nodes)).send("1"), "2")
        self.assertIn("raftguard_restarts_total 0", full.get("/metrics")[1])
        full.limit(100)  # A sanitizer needs a task at the exit.

    def test_a_pool_that_does_not_fit_is_started_later(self) -> None:
        node = Limited(self, tasks=30).start(NO_WATCHDOG, UV_THREADPOOL_SIZE="32")
        self.assertEqual(node.send("1"), "1")
        self.assertIn("raise the limit on tasks", node.log.read_text())
        self.assertFalse(node.snapshot())
        node.limit(100)
        until(node.snapshot, "a snapshot")
        self.assertIn("raftguard_restarts_total 0", node.get("/metrics")[1])
