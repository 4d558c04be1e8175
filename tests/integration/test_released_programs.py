# SPDX-License-Identifier: Apache-2.0
"""The programs of release 0.9's manual, unchanged, on today's library. old_programs.py says how they are built."""
import re
import socket
import sys
import tempfile
import unittest
from collections.abc import Callable, Sequence
from pathlib import Path

import old_programs
from cluster import (NO_WATCHDOG, PATIENCE, Cluster, ClusterTest, MainNode, Node, free_port, lengthy, needs, peers,
                     release, run, until)
from old_programs import LIB, Way

OLD = release("0.9").resolve()
WAYS = old_programs.ways(Path(unittest.enterModuleContext(tempfile.TemporaryDirectory(prefix="rguard-old-"))), OLD)
RECOMPILED, BINARY, OWN_HEAP = WAYS
needs_rocksdb = unittest.skipUnless(Path("/usr/include/rocksdb/c.h").exists(), "needs librocksdb-dev")


class Pages(ClusterTest):
    """The release's own manual.py runs the commands of its pages, and compares what they print."""

    def run_pages(self, *pages: str, ways: Sequence[Way] = (RECOMPILED,), blocks: int | None = None,
                  examples: dict[str, str] = {}) -> None:
        """With `blocks`, only so many blocks of commands run. `examples` gives the sources of programs in build/bin."""
        needs("redis-cli", "curl")
        Path("Makefile").touch()  # With this, manual.py gives a page the folders build/ and asan-ci/.
        for page in pages:
            parts = re.split(r"(?m)^(?=```sh$)", (OLD / "src" / page).read_text())
            Path("page.md").write_text("".join(parts[:blocks and blocks + 1]))
            for way in ways:
                with self.subTest(page, way=way.root.name):
                    for name, source in examples.items():
                        way.put_in_bin(name, source)
                    way.shell(f"{sys.executable} -B {OLD}/src/tests/integration/manual.py page page.md", Path())

    def test_the_fragments_of_the_guide_compile(self) -> None:
        self.run_pages(*(f"docs/guide/{name}.md" for name in ("cpp", "engines", "service", "snapshots")))

    def test_the_main_of_the_readme_compiles(self) -> None:
        """It gets its callbacks from the first program."""
        main, = re.findall(r"^```c\n(.*?)^```", (OLD / "src/README.md").read_text(), re.M | re.S)
        Path("node.c").write_text((OLD / "src/examples/tally.c").read_text().partition("int main(")[0] + main)
        RECOMPILED.shell("cc node.c $(pkg-config --cflags --libs raftguard-main) -o node && ./node --help", Path())

    def test_memory_faults_are_reported(self) -> None:
        self.run_pages("docs/guide/heap.md", "docs/guide/arenas.md", ways=WAYS)

    def test_a_cluster_tolerates_one_bug_and_rejects_another(self) -> None:
        self.run_pages("docs/start/try-a-fault.md", ways=(RECOMPILED, OWN_HEAP))

    def test_a_host(self) -> None:
        self.run_pages("docs/guide/multi-raft.md", ways=(RECOMPILED, BINARY), examples={"shards": "shards.c"})

    def test_a_failpoint(self) -> None:
        """The further blocks need an installation, whose library has no failpoints."""
        self.run_pages("docs/testing/failpoints.md", blocks=1)

    @lengthy
    def test_the_first_program(self) -> None:
        """The last block needs an installation, with its library under ASan."""
        self.run_pages("docs/start/first-program.md", ways=WAYS, blocks=2)

    @lengthy
    def test_a_bundle_is_replayed(self) -> None:
        self.run_pages("docs/testing/replay.md", ways=WAYS)

    @lengthy
    def test_a_client_outlasts_a_node(self) -> None:
        self.run_pages("docs/guide/clients.md", ways=WAYS, examples={"example-counter": "counter/server.c"})

    @lengthy
    def test_sqlite(self) -> None:
        self.run_pages("examples/sqlite/README.md", ways=WAYS, examples={"example-sqlite": "sqlite/main.c"})

    @lengthy
    @needs_rocksdb
    def test_the_adapter_for_rocksdb(self) -> None:
        self.run_pages("docs/guide/rocksdb.md")

    @lengthy
    def test_the_scripts_of_the_test_tools(self) -> None:
        self.run_pages("docs/testing/chaos.md", "docs/testing/matrix.md")

    @lengthy
    def test_the_scripts_of_an_operator(self) -> None:
        self.run_pages(*(f"docs/operate/{name}.md" for name in ("backup", "monitoring", "security", "troubleshooting")),
                       "docs/concepts/disk-repair.md", "docs/reference/rguard-wal.md", "raftlog/tool/kv/README.md")


class Examples(ClusterTest):
    """A cluster has one member of each way."""

    def loads_its_libraries(self, node: Node, way: Way) -> None:
        loaded = set(re.findall(r"\S+/lib(?:raftguard|rguard-heap)\.so\S*", node.proc("maps").read_text()))
        self.assertEqual(loaded, {f"{LIB}/libraftguard.so.0", f"{OLD if way is OWN_HEAP else LIB}/librguard-heap.so"})

    def serves(self, build: Callable[[Way], Path], write: str, read: str, answer: str) -> None:
        """Each member of rguard_main() takes the write, and gives the answer after a snapshot and a kill of all."""
        def start() -> None:
            for node, way in zip(nodes, WAYS):
                node.start(NO_WATCHDOG + "--election 1000 --digest-every 2", peers(nodes), **way.loads)
            until(lambda: all(node.is_settled(3) for node in nodes), "all members")

        nodes = [MainNode(self, id) for id in (1, 2, 3)]
        for node, way in zip(nodes, WAYS):
            node.program = str(build(way))
        start()
        for node, way in zip(nodes, WAYS):
            self.assertRegex(node.send(write.format(node.id)), r"^(OK|\d)")
            self.loads_its_libraries(node, way)
        for node in nodes:
            until(lambda: run(f"rguard-member {node.address} snapshot {node.id}")[0] == 0, "a snapshot")
            self.assertNotRegex(node.log.read_text(), "diverged|violation=")
        Cluster(nodes).kill()
        start()
        for node in nodes:
            self.assertRegex(node.send(read), f"^{answer}$")

    def is_a_tally(self, build: Callable[[Way], Path]) -> None:
        self.serves(build, "{}", "?", "6")

    def is_a_map(self, build: Callable[[Way], Path]) -> None:
        """The map has a main() of its own."""
        def ask(node: Node, line: str) -> str:
            with socket.create_connection(("127.0.0.1", ports[node.id]), PATIENCE) as sock, sock.makefile() as replies:
                sock.sendall(f"{line}\n".encode())
                return replies.readline().strip()

        nodes = self.enterContext(Cluster(Node(id, f"{id}.log") for id in (1, 2, 3))).nodes
        programs = [build(way) for way in WAYS]
        ports, addresses = {node.id: free_port() for node in nodes}, [f"127.0.0.1:{free_port()}" for _ in nodes]
        for node, way, program in zip(nodes, WAYS, programs):
            node.spawn([program, node.id, node.id, ports[node.id], *addresses], way.loads)
        until(lambda: all(ask(node, "GET k") == "NONE" for node in nodes), "all members")
        self.assertEqual([ask(node, f"APPEND k {node.id}") for node in nodes], ["OK 1", "OK 2", "OK 3"])
        for node, way in zip(nodes, WAYS):
            self.assertEqual(ask(node, "GET k"), "OK 123")
            self.loads_its_libraries(node, way)

    def test_the_tally(self) -> None:
        self.is_a_tally(lambda way: way.example("tally.c"))

    def test_leaders(self) -> None:
        """Each member appends its id to the list. The example's ports are fixed."""
        programs = [way.example("leaders.c") for way in WAYS]
        for port in 7101, 7102, 7103:
            until(lambda: socket.create_server(("127.0.0.1", port)), "a free port", ignoring=OSError).close()
        nodes = self.enterContext(Cluster(Node(id, f"{id}.log") for id in (1, 2, 3))).nodes
        for node, way, program in zip(nodes, WAYS, programs):
            Path(str(node.id)).mkdir()
            node.spawn([program, node.id, node.id], way.loads)
        for node, way in zip(nodes, WAYS):
            until(lambda: re.search("list: (?=.*1)(?=.*2)(?=.*3)[123]+\n", node.log.read_text()), "all three ids")
            self.loads_its_libraries(node, way)

    def test_the_examples_of_the_parts(self) -> None:
        for source, line, says in [("guard.c", "{}", "slot_guard: the balance is still 7"),
                                   ("wal.c", "mkdir log && {0} log one && {0} log two", "one\none\ntwo\n"),
                                   ("heap.c", "{} Ada || true", "write just past the end of a block of 3 bytes"),
                                   ("failpoints.c", "RGUARD_FAILPOINTS='demo/save=@at(2)errno(EIO)' {}",
                                    "success\nInput/output error\nsuccess")]:
            with self.subTest(source):
                self.assertIn(says, RECOMPILED.shell(line.format(RECOMPILED.example(source)), Path()))

    def test_the_test_node_under_rguard_converge(self) -> None:
        """The test library is static, so there is only one way."""
        said = RECOMPILED.shell(f"rguard-converge --node {RECOMPILED.example('node.c')} --fault oob_write --runs 1 "
                                "--out report", Path())
        self.assertIn("1/1 raftguard runs correct", said)

    def test_the_map_in_cpp(self) -> None:
        self.is_a_map(lambda way: way.example("cpp/map.cpp"))

    def test_the_examples_in_rust(self) -> None:
        self.is_a_tally(lambda way: way.rust("tally"))
        self.is_a_map(lambda way: way.rust("map"))

    @lengthy
    def test_the_asynchronous_tally_in_rust(self) -> None:
        self.is_a_tally(lambda way: way.rust("async-tally"))

    @lengthy
    def test_the_tally_in_go(self) -> None:
        self.is_a_tally(lambda way: way.go("go"))

    @lengthy
    def test_faults_in_c_under_go(self) -> None:
        for way in RECOMPILED, BINARY:
            self.assertIn("1000 C faults recovered", way.shell(str(way.go("cgo")), Path()))

    @lengthy
    def test_the_lock_service(self) -> None:
        self.serves(lambda way: way.example("locks/server.cpp"), "CAS k{0} 0 0 v{0}", "GET k3", "OK 3 PUT k3 0 v3")

    @lengthy
    @needs_rocksdb
    def test_rocksdb(self) -> None:
        self.serves(lambda way: way.example("rocksdb/server.cpp"), "SET k{0} v{0}", "SCAN k l 9",
                    "OK .*k1 v1 k2 v2 k3 v3")

    @lengthy
    @needs_rocksdb
    def test_sessions(self) -> None:
        self.serves(lambda way: way.example("sessions/server.cpp"), "PUT ada 3600000 f{0} v{0}", "GET ada",
                    r"OK \d+ f1 v1 f2 v2 f3 v3")
