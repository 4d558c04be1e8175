# SPDX-License-Identifier: Apache-2.0
"""Nodes of rguard_main() in Rust and Go. They are built by pkg-config, whose files name the build as the installation.
tests/system/install/use.sh builds the same examples against a real one."""
import os
import re
import shutil
import signal
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import PATIENCE, PLAIN_BIN, TREE, ClusterTest, MainNode, free_port, needs, peers, until

LIB = PLAIN_BIN.parent
WORK = Path(unittest.enterModuleContext(tempfile.TemporaryDirectory(prefix="rguard-languages-")))
ENV = {"LD_LIBRARY_PATH": f"{LIB}:{os.environ.get('LD_LIBRARY_PATH', LIB)}", "RUST_BACKTRACE": "0"}
SETTINGS = (f"export PKG_CONFIG_PATH={WORK} LD_LIBRARY_PATH={ENV['LD_LIBRARY_PATH']} RUSTFLAGS=-Dwarnings "
            f"CARGO_TARGET_DIR={WORK}/target CARGO_PROFILE_DEV_DEBUG=0 CARGO_INCREMENTAL=0 GOCACHE={WORK}/cache; ")
COSTLY = unittest.skipIf(os.environ.get("RGUARD_TEST_BRIEF"), "runs only with .ci/run --all")


def setUpModule():
    needs("pkg-config")
    for pc in LIB.glob("*.pc"):
        text = re.sub(r"(?m)^libdir=.*", f"libdir={LIB}", pc.read_text())
        (WORK / pc.name).write_text(re.sub(r"(?m)^includedir=.*", f"includedir={LIB}/include", text))
    for folder in "examples/rust", "examples/go", "raftlog/bindings/rust":
        shutil.copytree(TREE / folder, WORK / folder, ignore=shutil.ignore_patterns("target", "Cargo.lock"))
    (WORK / "examples/rust/src/bin").mkdir()
    shutil.copy(TREE / "tests/integration/store.rs", WORK / "examples/rust/src/bin")


class Built(ClusterTest):
    """Each program is built once, by the first test that needs it."""

    def rust(self, name, test_node=False):
        needs("cargo")
        program = WORK / f"{name}-rust{'-test' * test_node}"
        if not program.exists():
            self.shell(f"{SETTINGS} cd {WORK}/examples/rust && cargo build --offline --bin {name} "
                       f"{'--features raftguard/test-node' * test_node} && cp {WORK}/target/debug/{name} {program}")
        return program

    def go(self, test_node=False):
        needs("go")
        program = WORK / f"tally-go{'-test' * test_node}"
        if not program.exists():
            self.shell(f"{SETTINGS} cd {WORK}/examples/go && go build {'-tags testnode' * test_node} -o {program}")
        return program

    def nodes(self, *programs):
        nodes = [MainNode(self, id) for id, _ in enumerate(programs, 1)]
        for node, program in zip(nodes, programs):
            node.program = program
        return nodes

    def shows(self, node, sum):
        until(lambda: node.send("?") == str(sum), f"node {node.id} to show {sum}")

    def snapshot(self, node):
        self.shell(f"rguard-member {node.address} snapshot")
        until(lambda: node.files("snapshot-*"), "a snapshot")

    def converges(self, program, fault, env=""):
        self.shell(f"{SETTINGS} {env} rguard-converge --node {program} --fault {fault} --runs 1 --rate 200 "
                   "--election 600 --heartbeat 30 --out report", 0, "1/1 raftguard runs correct")


class Examples(Built):
    def test_the_tallies_in_c_rust_and_go_form_one_cluster(self):
        nodes = self.nodes(PLAIN_BIN / "example-tally", self.rust("tally"), self.go())
        for node in nodes:
            node.start("--election 1000 --digest-every 2", peers(nodes), **ENV)
        for node in nodes:
            self.shows(node, 0)
        self.assertEqual([node.send("7") for node in nodes], ["7", "14", "21"])
        for node in nodes[1:]:
            self.assertRegex(node.send("seven"), "^ERR send a number")
            self.assertRegex(node.send("7" * 4096), "^ERR .*line")
            self.assertIn("librguard-heap", node.proc("maps").read_text())
            until(lambda: node.get("/ready")[0] == 200, "readiness")
            self.snapshot(node)
            self.assertEqual(node.end(), 0)
            self.assertNotRegex(node.log.read_text(), "diverged|violation=")
            self.shows(node.start(node.flags, peers(nodes), **ENV), 21)

    def test_the_tally_in_rust_converges(self):
        self.converges(self.rust("tally", test_node=True), "oob_write")

    def test_the_tally_in_go_converges(self):
        self.converges(self.go(test_node=True), "oob_write")

    def test_the_guide_shows_the_tally_in_rust_as_it_is(self):
        shown = re.findall(r"^```rust\n(.*?)^```", (TREE / "docs/guide/rust.md").read_text(), re.M | re.S)
        source = (TREE / "examples/rust/src/tally.rs").read_text()
        self.assertEqual("\n".join(shown), source[source.index("use raftguard"):])

    def test_the_heap_is_linked_although_no_object_asks_for_it(self):
        Path("empty.c").write_text("int main(void) { return 0; }\n")
        for linker in filter(lambda name: shutil.which(f"ld.{name}"), ("bfd", "gold", "lld")):
            with self.subTest(linker):
                self.shell(f"{SETTINGS} cc -fuse-ld={linker} -Wl,--as-needed,--gc-sections empty.c "
                           "$(pkg-config --libs raftguard-heap) -o empty && RGUARD_HEAP=verbose ./empty",
                           0, "the guarded heap serves")


class Stores(Built):
    """These tests run store.rs."""

    def start(self, node, store, flags="", members=None):
        return node.start(flags, members, STORE=store, **ENV)

    def alone(self, store, flags=""):
        node = self.start(*self.nodes(self.rust("store")), store, flags)
        self.shows(node, 0)
        return node

    def loaded(self, node):
        return re.findall(r"store: has (\d+)", node.log.read_text())

    def test_a_store_in_memory_loads_its_snapshot_and_one_on_disk_keeps_its_state(self):
        for store, sum in ("memory", "5"), ("disk", "12"):
            with self.subTest(store):
                node = self.alone(store)
                self.assertEqual(node.send("5"), "5")
                self.snapshot(node)
                self.assertEqual(node.send("7"), "12")
                node.kill()
                self.shows(self.start(node, store), 12)
                self.assertEqual(self.loaded(node), [sum])

    def test_a_store_on_disk_is_rebuilt_from_the_files_of_a_snapshot(self):
        node = self.alone("disk")
        self.assertEqual(node.send("5"), "5")
        self.snapshot(node)
        node.stop()
        shutil.rmtree(f"{node.port}/store")
        self.shows(self.start(node, "disk"), 5)
        self.assertEqual(self.loaded(node), ["5"])

    def test_a_store_is_closed_with_a_service_that_the_program_has_opened(self):
        self.shell(f"{SETTINGS} STORE=service timeout 60 {self.rust('store')} 127.0.0.1:{free_port()}", 0,
                   "(?s)store: closed.*store: has 5.*store: closed")

    def test_a_concurrent_query_holds_up_neither_writes_nor_other_queries(self):
        node = self.alone("disk")
        with ThreadPoolExecutor() as threads:
            answer = threads.submit(node.send, "?wait")
            until(Path("waits").exists, "the query to begin")
            try:
                self.assertEqual([node.send("5"), node.send("?")], ["5", "5"])
            finally:
                Path("go").mkdir()
            self.assertEqual(answer.result(), "5")

    def test_a_query_that_fails_concerns_only_its_caller(self):
        for store in "memory", "disk":
            with self.subTest(store):
                node = self.alone(store)
                self.assertEqual(node.send("?error"), "ERR a bad question")
                self.assertRegex(node.send("?nested"), "^ERR .*deadlock")
                self.assertEqual(node.send("?panic"), "")
                self.assertEqual([node.send("5"), node.send("?")], ["5", "5"])
                self.assertEqual(node.log.read_text().count("store: serves true"), 1)

    def test_the_message_of_a_panic_or_an_error_stays_one_line(self):
        node = self.alone("disk")
        self.assertEqual(node.send("?forge"), "")
        self.assertRegex(node.log.read_text(), r"panicked at .*store.rs:.*: in a query\\x0a\\x00forged\n")
        other, = self.nodes(self.rust("store"))
        line = other.line("--give-up 'tired\nforged'")
        self.shell(f"{SETTINGS} STORE=disk timeout 60 {line}", 1, r"serve: tired\\x0aforged")

    def test_a_panic_in_apply_restarts_the_process_in_place(self):
        node = self.alone("disk", "--bug true")
        self.assertEqual(node.send("666"), "")
        self.shows(node, 666)
        self.assertTrue(node.runs())
        self.assertRegex(node.log.read_text(), r"(?s)panicked.*the program aborted \(SIGABRT\), in entry")

    def test_the_hooks_and_the_metrics(self):
        node = self.alone("disk")
        self.assertEqual(node.send("5"), "5")
        self.assertRegex(node.get("/metrics")[1], r"^store_sum 5\n(# long\n){3000}")
        node.process.send_signal(signal.SIGHUP)
        until(lambda: "store: reloads" in node.log.read_text(), "the reload")
        node.stop()
        self.assertRegex(node.log.read_text(), "(?s)store: drains.*store: stops.*store: closed")

    def test_what_is_wrong_is_named(self):
        for store, flags, code, says in [("disk", "--help", 0, "--bug BOOL +let apply panic"),
                                         ("disk", "--bug maybe", 64, "--bug maybe: .*`true` or `false`"),
                                         ("disk", "--give-up tired", 1, "serve: tired"),
                                         ("disk MISREPORT=1", "", 1, "the engine has data"),
                                         ("memory MISREPORT=1", "", 1, "needs ON_DISK")]:
            with self.subTest(says):
                node, = self.nodes(self.rust("store"))
                self.shell(f"{SETTINGS} STORE={store} timeout 60 {node.line(flags)}", code, says)

    @COSTLY
    def test_a_command_that_always_panics_is_rejected(self):
        nodes = self.nodes(*3 * [self.rust("store")])
        for node in nodes:
            self.start(node, "memory", "--bug true", peers(nodes))
        until(lambda: all(node.get(page)[0] == 200 for node in nodes for page in ("/ready", "/stoppable")), "a cluster")
        self.assertEqual(nodes[0].send("5"), "5")
        self.assertRegex(nodes[0].send("667"), "^$|^ERR")
        for node in nodes:
            until(lambda: node.send("0") == "5", "a write after the rejection", 2 * PATIENCE)
        self.assertIn("panicked", "".join(node.log.read_text() for node in nodes))

    @COSTLY
    def test_both_stores_converge(self):
        for store in "memory", "disk":
            with self.subTest(store):
                self.converges(self.rust("store", test_node=True), "directory_gone", f"STORE={store}")
