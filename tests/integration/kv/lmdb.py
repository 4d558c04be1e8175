# SPDX-License-Identifier: Apache-2.0
"""rguard-kv --engine lmdb: kills at random moments, damaged files, and beside the arena engine."""
import contextlib
import os
import random
import subprocess
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from nodes import BIN, Node, Test, until

LMDB = "--engine lmdb"
KILLS = int(os.environ.get("RGUARD_TEST_KILLS", 4))


class Cluster(Test):
    def cluster(self, *flags):
        self.nodes = [Node(self, number) for number in (1, 2, 3)]
        self.peers = "--peers " + ",".join(f"{n.id}={n.address}" for n in self.nodes)
        for node, own in zip(self.nodes, flags):
            node.start(f"{own} --election 200 --digest-every 20", self.peers)
        until(lambda: all("member of cluster" in node.log.read_text() for node in self.nodes))

    def ask(self, *lines):
        """The answers of whoever leads, after as many tries as it takes."""
        def attempt():
            for node in self.nodes:
                with contextlib.suppress(OSError), contextlib.closing(node.client()) as client:
                    client.send(*lines)
                    answers = [client.reply() for _ in lines]
                    if all(answer and not answer.startswith(("-MOVED", "-CLUSTERDOWN", "-UNKNOWN", "-BUSY"))
                           for answer in answers):
                        return answers
        return until(attempt)

    def require_equal(self):
        """By digests that are computed anew from each database."""
        def state(node):
            return tuple(line for line in node.ask("INFO").split() if line.startswith(("applied_index", "digest")))
        until(lambda: len(states := set(map(state, self.nodes))) == 1 and "digest_source:memory" in states.pop())


class Kills(Cluster):
    def count(self, clients, done):
        """Each client counts in the database, and is to be answered 1, 2, 3, ..."""
        number = 0
        while not done.is_set():
            number += 1
            self.assertEqual(set(self.ask(*(f"ONCE {c} {number} INCR {c}" for c in clients))), {f":{number}"})
        return number

    def kill_at_its_start(self, node):
        if random.random() < 0.5:
            Path(f"{node.port}/lmdb/state").unlink()  # so that it has to load
        with self.assertRaises(subprocess.TimeoutExpired):
            subprocess.run(node.line(node.flags, self.peers).split(), env={"PATH": str(BIN)}, capture_output=True,
                           timeout=random.uniform(0, 0.05))

    def test_nothing_is_applied_twice(self):
        self.cluster(*[f"{LMDB} --snapshot-threshold 3000"] * 3)
        clients = [answer[1:] for answer in self.ask(*["REGISTER"] * 16)]
        done, said = threading.Event(), ""
        with ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
            stack.callback(done.set)
            counted = pool.submit(self.count, clients, done)
            for _ in range(KILLS):
                time.sleep(random.uniform(0, 0.7))
                victims = random.sample(self.nodes, random.choice((1, 1, 1, 2, 3)))
                for node in victims:
                    self.assertIsNone(node.process.poll(), node.log.read_text())
                    node.kill()
                    said += node.log.read_text()
                time.sleep(random.choice((0, 0, 0.4)))
                for node in victims:
                    if random.random() < 0.2:
                        self.kill_at_its_start(node)
                    node.start(node.flags, self.peers)
        self.assertEqual(set(self.ask(*(f"GET {c}" for c in clients))), {str(counted.result())})
        self.require_equal()
        said += "".join(node.log.read_text() for node in self.nodes)
        self.assertNotRegex(said, "diverged|violation|no digest|state made anew")  # that would have hidden it
        print(f"{KILLS} kills, {counted.result() * len(clients)} increments; states kept: {said.count('is kept')}")

    def test_a_state_that_is_ahead(self):
        self.cluster(*[LMDB] * 3)
        write = f"ONCE {self.ask('REGISTER')[0][1:]} 1 INCR a"
        self.assertEqual(self.ask(write), [":1"])
        self.require_equal()
        for node in self.nodes:
            node.stop()
        alone = self.nodes[0].start(LMDB, self.peers)
        self.assertEqual(alone.client().info("digest_source"), "incremental")  # it could not be read
        for node in self.nodes[1:]:
            node.start(node.flags, self.peers)
        self.assertEqual(self.ask(write, "GET a"), [":1", "1"])
        self.require_equal()
        for node in self.nodes:
            self.assertIn("is kept", node.log.read_text())


class Files(Test):
    def filled(self):
        node = Node(self).start(LMDB)
        until(lambda: node.ask("SET a precious") == "+OK")
        node.stop()
        return node, Path(f"{node.port}/lmdb")

    def test_the_machine_has_crashed(self):
        def made_anew(off):
            node, folder = self.filled()
            (folder / "state").write_text("00000000-0000-4000-8000-000000000000")
            node.start(LMDB, off=off)
            until(lambda: node.ask("GET a") == "precious")
            return "is kept" not in node.log.read_text()
        self.only_with("lmdb_boot", made_anew)

    def heals(self, damage, killed=False, off=""):
        node, folder = self.filled()
        if killed:
            node.start(LMDB).kill()
        (folder / "data").write_bytes(damage((folder / "data").read_bytes()))
        node.start(LMDB, off=off)
        value = until(lambda: (got := node.ask("GET a"))[0] != "-" and got)
        return value == "precious" and ("may be torn" if killed else "made anew") in node.log.read_text()

    def test_damage(self):
        def rot(data):
            return data.replace(b"precious", b"specious")
        self.only_with("lmdb_sum", lambda off: self.heals(rot, off=off))
        self.assertTrue(self.heals(rot, killed=True))
        self.assertTrue(self.heals(lambda data: bytes(len(data))))
        self.assertTrue(self.heals(lambda data: data[:8192]))

    def test_the_database_of_another_cluster(self):
        (node, own), (other, theirs) = self.filled(), self.filled()
        own.rename("away")
        theirs.rename(own)
        self.expect(1, "does not belong to", node.line(LMDB))
        own.rename(theirs)
        self.assertIn("is kept", other.start(LMDB).log.read_text())
        self.assertEqual(node.start(LMDB).ask("GET a"), "precious")


class BesideArenas(Cluster):
    def test_same_content_and_snapshots(self):
        self.cluster(*(f"--engine {engine} --snapshot-threshold 10" for engine in ("arena", "lmdb", "lmdb")))
        keys = ["k" * n for n in (1, 510, 511, 512)]
        self.ask("SET gone 1", "FLUSHALL", *(f"SET {key} {key * 20}" for key in keys), f"DEL {keys[2]} none")
        until(lambda: self.ask("INCR n") and all(list(Path(str(n.port)).glob("snapshot-*")) for n in self.nodes))
        for node, engine in zip(self.nodes, ("lmdb", "arena")):
            node.stop()
            node.start(f"{node.flags} --engine {engine}", self.peers)
        self.assertEqual(self.ask("DBSIZE", f"GET {keys[3]}"), [":4", keys[3] * 20])
        self.require_equal()


if __name__ == "__main__":
    unittest.main()
