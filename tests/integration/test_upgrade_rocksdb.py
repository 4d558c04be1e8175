# SPDX-License-Identifier: Apache-2.0
"""Programs on the adapter for RocksDB go from release 0.9 to this one and back, one member at a time, while a client
writes. The older binaries are built from that release's sources, headers and library."""
import contextlib
import itertools
import shutil
import subprocess
import tempfile
import threading
import time
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import BIN, NO_WATCHDOG, ClusterTest, MainNode, lengthy, peers, release, run, until

if not (BIN / "example-rocksdb").exists():
    raise unittest.SkipTest("needs librocksdb-dev")


class Rolling(ClusterTest):
    """A subclass speaks the protocol of its program. Each key is written once, and its value is the key itself."""
    nodes: list[MainNode]

    def put(self, node: MainNode, key: str) -> str:
        raise NotImplementedError

    def keys(self, node: MainNode) -> list[str] | None:
        """Returns all keys after checking their values, or None if the node cannot answer now."""
        raise NotImplementedError

    def folder(self, node: MainNode) -> Path:
        return Path(f"{node.port}/db")

    def start(self, node: MainNode, program: Path) -> None:
        node.program = str(program)
        node.start(NO_WATCHDOG + "--election 1000 --digest-every 16", peers(self.nodes), **self.variables(node))

    def variables(self, node: MainNode) -> dict[str, str]:
        return {}

    def found(self, program: Path) -> None:
        self.nodes = [MainNode(self, id) for id in (1, 2, 3)]
        self.acknowledged: list[str] = []
        self.numbers = itertools.count()
        for node in self.nodes:
            self.start(node, program)
        with self.load():
            pass
        self.check()

    @contextlib.contextmanager
    def load(self) -> Iterator[None]:
        """Writes to the members in turn. Some writes are acknowledged before the block, and some after it."""
        def write() -> None:
            for node in itertools.cycle(self.nodes):
                if done.wait(0.01):
                    return
                key = f"k{next(self.numbers)}"
                with contextlib.suppress(ConnectionError):
                    if self.put(node, key) == "OK":
                        self.acknowledged.append(key)

        def await_writes() -> None:
            enough = len(self.acknowledged) + 10
            until(lambda: writer.done() or len(self.acknowledged) >= enough, "writes")

        done = threading.Event()
        with ThreadPoolExecutor() as pool:
            writer = pool.submit(write)
            try:
                await_writes()
                yield
                await_writes()
            finally:
                done.set()
            writer.result()

    def check(self) -> None:
        """A snapshot is kept only if a peer has the same digest, so the releases also agree on that."""
        for node in self.nodes:
            self.assertEqual(set(self.acknowledged) - set(until(lambda: self.keys(node), "its keys")), set())
            until(lambda: run(f"rguard-member {node.address} snapshot {node.id}")[0] == 0, "a snapshot")
            self.assertNotRegex(node.log.read_text(), "diverge|a tie|Corruption|damaged|re-sync")

    def change(self, node: MainNode, program: Path, how: str) -> None:
        """The member is "stopped" or "killed", and must then keep its database, since a rebuild would hide that one
        release cannot open that of the other. One that is "rebuilt" loses it, and loads the other's snapshot."""
        until(lambda: node.get("/stoppable")[0] == 200, "a member that can be spared")
        with self.load():
            node.stop() if how == "stopped" else node.kill()
            if how == "rebuilt":
                shutil.rmtree(self.folder(node))
            self.start(node, program)
        self.check()
        if how != "rebuilt":
            self.assertRegex(node.log.read_text(), r"the engine's state at entry \d+ is kept")

    def goes_up_and_back(self, old: Path, new: Path) -> None:
        """Each member opens a database that the other release has made by a load, or has only written to."""
        self.found(old)
        for program, ways in (new, "stopped killed rebuilt"), (old, "rebuilt stopped killed"), (new, "killed"):
            for node, how in zip(self.nodes, ways.split()):
                self.change(node, program, how)

    def goes_back(self, old: Path, new: Path) -> None:
        """The cluster was made by this release. An emptied member of each release gets its state from the other."""
        self.found(new)
        for node, how in zip(self.nodes, ("stopped", "killed")):
            self.change(node, old, how)
        self.refill(self.nodes[2], new)
        self.change(self.nodes[0], new, "stopped")
        self.refill(self.nodes[1], old)

    def refill(self, node: MainNode, program: Path) -> None:
        with self.load():
            node.stop()
            shutil.rmtree(self.folder(node))
            shutil.rmtree(str(node.port))
            self.start(node, program)
        self.check()


class Example(Rolling):
    def put(self, node: MainNode, key: str) -> str:
        return node.send(f"SET {key} {key}")

    def keys(self, node: MainNode) -> list[str] | None:
        status, *words = node.send("SCAN k l 1000000").split()
        if status != "OK":
            return None
        self.assertEqual(words[1::2], words[2::2])
        return words[1::2]

    def test_a_rolling_upgrade_from_0_9_and_back_loses_nothing(self) -> None:
        self.goes_up_and_back(release("0.9") / "bin/example-rocksdb", BIN / "example-rocksdb")

    @lengthy
    def test_a_new_cluster_can_go_back_to_0_9(self) -> None:
        self.goes_back(release("0.9") / "bin/example-rocksdb", BIN / "example-rocksdb")

    @lengthy
    def test_0_9_drops_out_of_a_cluster_whose_indexes_it_would_repeat(self) -> None:
        """That cluster is founded from an earlier one's database. It keeps its data, and the member can return."""
        old, new = release("0.9") / "bin/example-rocksdb", BIN / "example-rocksdb"
        self.found(old)
        for node in self.nodes:
            node.stop()
        shutil.move(self.folder(self.nodes[0]), "earlier")
        self.nodes = founder, _, last = [MainNode(self, id) for id in (1, 2, 3)]
        shutil.copytree("earlier", self.folder(founder))
        founder.program = str(new)
        founder.start(NO_WATCHDOG + "--election 1000 --digest-every 16 --founding from-state", peers(self.nodes))
        for node in self.nodes[1:]:
            self.start(node, new)
        self.check()
        last.stop()
        self.start(last, old)
        until(lambda: self.put(founder, "kx") == "OK" and "its digest differs" in last.log.read_text(), "a refusal")
        self.assertNotEqual(last.get("/ready")[0], 200)
        until(lambda: self.put(founder, "ky") == "OK", "a write")
        self.acknowledged += "kx", "ky"
        last.stop()
        self.start(last, new)
        for node in self.nodes:
            self.assertEqual(set(self.acknowledged) - set(until(lambda: self.keys(node), "its keys")), set())


@lengthy
class Ledger(Rolling):
    """rocksdb_ledger.cpp has three families. Here its database lies outside the node's directory."""
    old: Path
    time_version = 0

    @classmethod
    def setUpClass(cls) -> None:
        old = release("0.9")
        cls.old = Path(cls.enterClassContext(tempfile.TemporaryDirectory(prefix="rguard-old-"))) / "ledger"
        subprocess.run(["c++", "-std=c++23", f"-I{old}/include", old / "src/tests/integration/rocksdb_ledger.cpp",
                        f"-L{old}", "-lraftguard-main", f"-Wl,-rpath,{old},--no-as-needed", "-lrguard-heap",
                        "-lraftguard", "-luv", "-lmicrohttpd", "-lrocksdb", "-o", cls.old], check=True)

    def folder(self, node: MainNode) -> Path:
        return Path(f"{node.port}-db").resolve()

    def variables(self, node: MainNode) -> dict[str, str]:
        return {"FOLDER": str(self.folder(node)), "TIME_VERSION": str(self.time_version)}

    def put(self, node: MainNode, key: str) -> str:
        return node.send("W" + "".join(f" put {family} {key} {key}" for family in range(3)))

    def keys(self, node: MainNode) -> list[str] | None:
        status, *pairs = node.send("R scan 0 - - scan 1 - - scan 2 - -").split()
        if status != "OK":
            return None
        keys = sorted({pair.partition("=")[0] for pair in pairs})
        self.assertEqual(sorted(pairs), sorted(f"{key}={key}" for key in 3 * keys))
        return keys

    def test_a_rolling_upgrade_from_0_9_and_back_loses_nothing(self) -> None:
        self.goes_up_and_back(self.old, BIN / "rocksdb-ledger")

    def test_a_new_cluster_can_go_back_to_0_9(self) -> None:
        self.goes_back(self.old, BIN / "rocksdb-ledger")

    def time(self, node: MainNode, kind: str) -> int:
        return int(until(lambda: (said := node.send(f"{kind} time 0 - -")).startswith("OK") and said).split()[1])

    def test_a_cluster_without_a_time_gets_one(self) -> None:
        new = BIN / "rocksdb-ledger"
        self.found(self.old)
        self.time_version = 1
        for node, how in zip(self.nodes, ("stopped", "killed", "rebuilt")):
            self.change(node, new, how)
            if node is not self.nodes[-1]:
                self.assertRegex(node.send("V time 0 - -"), "^ERR")
            self.assertEqual(self.time(node, "R"), 0)
        with self.load():
            times = [self.time(self.nodes[0], "V")]
        self.assertAlmostEqual(times[0] / 1000, time.time(), delta=300)
        # Any command has a time from now on, also after each member has lost its memory.
        for node, how in zip(self.nodes, ("killed", "rebuilt", "stopped")):
            self.change(node, new, how)
            times += self.time(node, "W"), self.time(node, "R")
            self.assertGreater(times[-2], times[-3])
        self.assertEqual(times, sorted(times))
        until(lambda: self.time(self.nodes[0], "R") > times[-1], "an idle leader to advance the time", pause=0.1)

    def test_a_cluster_with_a_time_keeps_it_under_the_leaders_of_both_releases(self) -> None:
        """A lease would end early if a command had no time, or one that is behind, and the next a later one."""
        self.time_version = 1
        self.found(self.old)
        times = [self.time(self.nodes[0], "V")]
        for node, how in zip(self.nodes, ("stopped", "killed", "rebuilt")):
            self.change(node, BIN / "rocksdb-ledger", how)
            for leader in self.nodes:
                lead = f"rguard-member {' '.join(each.address for each in self.nodes)} lead {leader.id}"
                until(lambda leader=leader, lead=lead: leader.leads() or run(lead) is None, "a leader")
                before = 1000 * time.time()
                times += self.time(leader, "W"), self.time(node, "R")
                self.assertTrue(before - 100 < times[-2] <= times[-1] < 1000 * time.time() + 100, times)
        self.assertEqual(times, sorted(times))
