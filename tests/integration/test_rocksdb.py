# SPDX-License-Identifier: Apache-2.0
"""examples/rocksdb: its server through kills and damage, and its test node under two of the tools."""
import shutil
import socket
import unittest
from pathlib import Path

from cluster import BIN, PATIENCE, ClusterTest, Node, free_port, run, until

if not (BIN / "example-rocksdb").exists():
    raise unittest.SkipTest("needs librocksdb-dev")


class Server(Node):
    def __init__(self, test, id, addresses):
        super().__init__(id, f"{id}.log")
        self.dir, self.port, self.addresses = Path(str(id)), free_port(), addresses
        self.dir.mkdir()
        self.start()
        test.addCleanup(self.kill)

    def start(self):
        self.spawn([BIN / "example-rocksdb", self.dir, self.id, self.port, *self.addresses])

    def ask(self, line):
        with socket.create_connection(("127.0.0.1", self.port), PATIENCE) as sock, sock.makefile() as replies:
            sock.sendall(line.encode() + b"\n")
            return replies.readline().strip()

    def answers(self, line, reply="OK"):
        until(lambda: self.ask(line) == reply, f"{reply} for {line}")

    def snapshot(self):
        until(lambda: run(f"rguard-member {self.addresses[self.id - 1]} snapshot {self.id}")[0] == 0, "a snapshot")


class Service(ClusterTest):
    def servers(self, count):
        addresses = [f"127.0.0.1:{free_port()}" for _ in range(count)]
        return [Server(self, id + 1, addresses) for id in range(count)]

    def test_bad_input_is_refused(self):
        self.expect(64, "usage", "example-rocksdb data 2 7201 127.0.0.1:7101")
        node, = self.servers(1)
        node.answers("SET a 1  b 2 a 3 ")
        for line in "", "SET a", "SET a 4 b", "GET  position", "DEL a":
            self.assertRegex(node.ask(line), "^ERR ", line)
        node.answers("GET a", "OK 3")
        node.answers("GET c", "OK")

    def test_a_database_that_is_damaged_or_half_loaded_is_rebuilt(self):
        node, = self.servers(1)
        for number, lost in enumerate(("*.sst", "CURRENT", "MANIFEST-*")):
            node.answers(f"SET saved {number}")
            node.snapshot()
            node.answers(f"SET logged {number}")
            node.kill()
            for file in (node.dir / "db").glob(lost):
                file.unlink()
            node.start()
            node.answers("GET saved", f"OK {number}")
            node.answers("GET logged", f"OK {number}")

    def test_a_flipped_bit_and_a_lost_directory_lose_nothing(self):
        nodes = first, second, third = self.servers(3)

        def check():
            for node in nodes:
                node.answers("GET saved", "OK precious")
                node.answers("GET logged", "OK 2")
        first.answers("SET saved precious")
        for node in nodes:
            node.answers("GET saved", "OK precious")
            node.snapshot()
        second.answers("SET logged 2")
        check()
        first.kill()
        table = next(file for file in (first.dir / "db").glob("*.sst") if b"precious" in file.read_bytes())
        with table.open("r+b") as file:
            file.seek(table.read_bytes().index(b"precious"))
            file.write(b"q")
        first.start()
        check()
        third.kill()
        shutil.rmtree(third.dir)
        third.dir.mkdir()
        third.start()
        check()


class Tools(ClusterTest):
    def test_converge(self):
        """On a busy disk, the syncs of a checkpoint outlast the tool's usual election timeout."""
        self.expect(0, "raftguard runs correct",
                    "rguard-converge --node example-rocksdb-node --fault oob_write --runs 1 --out out "
                    "--election 600 --heartbeat 30")

    def test_chaos(self):
        self.expect(0, "double-free +passed", "rguard-chaos double-free --node example-rocksdb-node --out out")
