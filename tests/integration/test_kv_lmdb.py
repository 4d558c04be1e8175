# SPDX-License-Identifier: Apache-2.0
"""rguard-kv --engine lmdb: its state after a stop, damaged files, and beside the arena engine."""
import os
import random
import shutil
import struct
import subprocess
import time
from pathlib import Path

from cluster import BIN, NO_WATCHDOG, ClusterTest, KvCluster, KvNode, TypedClusterTest, until
from observe import EVENTS, await_event, events

LMDB = "--engine lmdb"
QUICK = "--election 50 "  # A node that is alone then leads at once.


def converge(cluster):
    """Waits for one state, by digests that are computed anew from each database."""
    cluster.converge()
    for node in cluster.nodes:
        node.shows(digest_source="memory")


class Files(ClusterTest):
    def filled(self):
        node = KvNode(self).start(NO_WATCHDOG + QUICK + LMDB)
        until(lambda: node.ask("SET a precious") == "+OK")
        node.stop()
        return node, Path(f"{node.port}/lmdb")

    def test_the_machine_has_crashed(self):
        node, folder = self.filled()
        (folder / "state").write_text("00000000-0000-4000-8000-000000000000")
        node.start(LMDB)
        until(lambda: node.ask("GET a") == "precious")
        self.assertNotIn("is kept", node.log.read_text())

    def heals(self, damage, killed=False, off=""):
        node, folder = self.filled()
        if killed:
            node.start(LMDB).kill()
        (folder / "data").write_bytes(damage((folder / "data").read_bytes()))
        node.start(LMDB, off=off)
        value = until(lambda: (got := node.ask("GET a"))[0] != "-" and got)
        log = node.log.read_text()
        return value == "precious" and ("may be torn" in log or (not killed and "state rebuilt" in log))

    def test_damage(self):
        def rot(data):
            return data.replace(b"precious", b"specious")
        self.only_with("lmdb_sum", lambda off: self.heals(rot, off=f"lmdb_scrub_totals,{off}"))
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


class File:
    """The pages of an LMDB file, as its mdb.c lays them out on a 64-bit machine."""

    def __init__(self, node):
        self.path = Path(f"{node.port}/lmdb/data")
        self.data = self.path.read_bytes()
        self.page = self.number("I", 40)
        meta = max(0, self.page, key=lambda at: self.number("Q", at + 144))
        self.trees = {self.key(at): at for at in self.nodes(self.number("Q", meta + 128) * self.page)}

    def number(self, form, at):
        return struct.unpack_from(form, self.data, at)[0]

    def nodes(self, page):
        return [page + self.number("H", at) for at in range(page + 16, page + self.number("H", page + 12), 2)]

    def key(self, node):
        return self.data[node + 8:node + 8 + self.number("H", node + 6)]

    def branches(self, tree):
        """The nodes of the root page, in a tree of two levels."""
        record = self.trees[tree] + 8 + len(tree)
        assert self.number("H", record + 6) == 2
        return self.nodes(self.number("Q", record + 40) * self.page)

    def child(self, branch):
        return self.number("I", branch) * self.page

    def write(self, at, data):
        with self.path.open("r+b") as file:
            file.seek(at)
            file.write(data)

    def flip(self, at, bit):
        self.write(at, bytes([self.data[at] ^ bit]))

    # Each kind of damage returns a key that it hides.

    def damage_key(self, tree):
        node = self.nodes(self.child(self.branches(tree)[1]))[3]
        self.flip(node + 9, 1)
        return self.key(node)[1:]

    def damage_header(self, tree):
        """The leaf loses its last records."""
        leaf = self.child(self.branches(tree)[1])
        lower = self.number("H", leaf + 12)
        self.write(leaf + 12, struct.pack("H", lower & lower - 1 if lower & lower - 1 else lower - 2))
        return self.key(self.nodes(leaf)[-1])[1:]

    def damage_branch(self, tree):
        node = self.branches(tree)[1]
        self.flip(node + 8 + len(self.key(node)) - 1, 0x40)
        return self.key(self.nodes(self.child(node))[0])[1:]


class Trees(TypedClusterTest):
    """Damage that no record's checksum shows."""
    KEYS = [b"key%03d" % i for i in range(500)]
    NO_SCRUB = "lmdb_scrub_lookup,lmdb_scrub_totals"

    def setUp(self):
        """The scrub needs seconds for the values before these keys, unless a test deletes them."""
        super().setUp()
        client = self.alone(QUICK + LMDB)
        client.exec(*(f"SETRANGE a{i} 33000 x" for i in range(100)), *(["SET", key, "old"] for key in self.KEYS))
        self.save()

    def save(self):
        self.node.stop()
        shutil.rmtree("saved", ignore_errors=True)
        shutil.copytree(str(self.node.port), "saved")

    def restore(self):
        self.node.stop()
        shutil.rmtree(str(self.node.port))
        shutil.copytree("saved", str(self.node.port))
        return File(self.node)

    def start(self, off=""):
        client = self.connect(self.node.start(NO_WATCHDOG + LMDB + EVENTS, off=off))
        until(lambda: isinstance(client("DBSIZE"), int))
        return client

    def answer(self, request, off=""):
        client = self.start(off)
        return until(lambda: str(reply := client(request))[0] != "-" and [reply])[0]

    def test_not_there_is_right_or_not_said(self):
        for damage in File.damage_key, File.damage_header, File.damage_branch:
            with self.subTest(damage.__name__):
                self.only_with("lmdb_index", lambda off: self.answer(
                    ["GET", damage(self.restore(), b"pairs")], f"{self.NO_SCRUB},{off}") == b"old")
                self.assertEqual(self.answer(["SET", damage(self.restore(), b"pairs"), "new", "NX"]), "$-1")
                self.assertEqual(self.answer(["GET", damage(self.restore(), b"sums")]), b"old")
        self.restore().damage_header(b"pairs")
        self.assertEqual(self.answer("KEYS key*"), self.KEYS)

    def test_an_older_copy_of_a_page_is_not_believed(self):
        old = File(self.node)
        leaf = old.child(old.branches(b"pairs")[-2])
        key = old.key(old.nodes(leaf)[0])[1:]
        self.assertEqual(self.start()(["SET", key, "new"]), "+OK")
        self.save()

        def current(off):
            file = self.restore()
            file.write(file.child(file.branches(b"pairs")[-2]) + 8, old.data[leaf + 8:leaf + old.page])
            return self.answer(["GET", key], f"{self.NO_SCRUB},{off}") == b"new"
        self.only_with("lmdb_index", current)

    def test_the_scrub_finds_what_nobody_asks_for(self):
        self.start()(["DEL", *(f"a{i}" for i in range(100))])
        self.save()

        def found(damage, trees, off):
            file = self.restore()
            for tree in trees:
                damage(file, tree)
            self.start(off)
            if off:
                time.sleep(0.5)
                return events(self.node, "violation", kind="value")
            return await_event(self.node, "violation", kind="value")
        self.only_with("lmdb_scrub_lookup", lambda off: found(File.damage_branch, [b"pairs"], off))
        self.assertTrue(found(File.damage_branch, [b"sums"], ""))
        self.restore().damage_header(b"pairs")
        self.start("lmdb_index")
        await_event(self.node, "violation", kind="value")
        self.assertFalse(found(File.damage_header, [b"pairs"], "lmdb_index,lmdb_scrub_totals"))

    def test_writes_during_a_pass_are_no_damage(self):
        client, dice = self.start(), random.Random(1)
        client(["DEL", *(f"a{i}" for i in range(100))])
        self.arm(self.node, "kv/apply", "40*off->1*double_free")
        end = time.monotonic() + 1
        while time.monotonic() < end or client.info("rewinds") == "0":
            a, b = dice.sample(self.KEYS, 2)
            client.all(["SET", a, "x" * 900, "EX", 900], ["RENAME", b, b"a" + b], ["DEL", b"a" + a])
        client.exec("FLUSHALL", "SET a 1", "SET z 1")
        time.sleep(0.1)
        self.assertEqual([client.info("violations"), client.info("reloads")], ["1", "0"])

    def test_damage_that_fails_only_writes_ends_one_run(self):
        def discarded(flag):
            file = self.restore()
            file.flip(file.child(file.branches(b"pairs")[-1]) + 10, flag)  # Each commit writes to this leaf.
            line = self.node.line(NO_WATCHDOG + LMDB).split()
            env = os.environ | {"PATH": str(BIN)}
            self.node.process = subprocess.Popen(line, env=env, stderr=subprocess.DEVNULL)
            until(lambda: self.node.process.poll() is not None or self.node.ask("SET a 1") is None)
            return Path(f"{self.node.port}/lmdb/state").read_bytes().startswith(b"doubted")
        overflow, dirty = 0x04, 0x10
        for flag in overflow, dirty:
            self.assertTrue(discarded(flag))
            self.assertEqual(self.answer("KEYS key*"), self.KEYS)

    def test_a_file_without_the_index(self):
        def unindexed():
            file = self.restore()
            file.flip(file.trees[b"sums"] + 11, 1)  # The tree gets another name.
            return file
        unindexed()
        self.assertEqual(self.answer("KEYS key*"), self.KEYS)
        self.assertRegex(self.node.log.read_text(), "(?s)no current checksum index.*is kept")
        self.assertFalse(events(self.node, "violation"))
        self.assertEqual(self.answer(["GET", unindexed().damage_header(b"pairs")]), b"old")
        self.assertIn("may be torn or damaged", self.node.log.read_text())


class Clusters(ClusterTest):
    def test_a_state_that_is_ahead_of_the_commit_index_is_kept(self):
        cluster = KvCluster(self, LMDB).found()
        write = f"ONCE {cluster.ask('REGISTER')[0][1:]} 1 INCR a"
        self.assertEqual(cluster.ask(write), [":1"])
        converge(cluster)
        cluster.stop()
        cluster.start(alone := cluster.nodes[0])
        self.assertEqual(alone.info()["digest_source"], "incremental")  # The database may not be read yet.
        self.assertEqual(cluster.found().ask(write, "GET a"), [":1", "1"])
        converge(cluster)
        for node in cluster.nodes:
            self.assertIn("is kept", node.log.read_text())

    def test_it_has_the_same_content_and_snapshots_as_the_arena_engine(self):
        cluster = KvCluster(self, f"{LMDB} --snapshot-threshold 10")
        cluster.start(cluster.nodes[0], flags="--engine arena")
        keys = ["k" * n for n in (1, 510, 511, 512)]
        cluster.found().ask("FLUSHALL", *(f"SET {key} {key * 20}" for key in keys), f"DEL {keys[2]} none")
        until(lambda: cluster.ask("INCR n") and all(node.files("snapshot-*") for node in cluster.nodes))
        for node, engine in zip(cluster.nodes, ("lmdb", "arena")):
            node.stop()
            cluster.start(node, flags=f"--engine {engine}")
        self.assertEqual(cluster.ask("DBSIZE", f"GET {keys[3]}"), [":4", keys[3] * 20])
        converge(cluster)
