# SPDX-License-Identifier: Apache-2.0
"""Nodes of rguard_main() in Rust and Go. test_language_tools.py runs them under the test tools, and
tests/system/install/use.sh builds the same examples against a real one."""
import os
import re
import resource
import shutil
import signal
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import PATIENCE, PLAIN_BIN, TREE, MainNode, free_port, peers, until
from languages import ENV, SETTINGS, Built, install

COSTLY = unittest.skipIf(os.environ.get("RGUARD_TEST_BRIEF"), "runs only with .ci/run --all")
setUpModule = install


class Nodes(Built):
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


class Examples(Nodes):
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

    def test_the_asynchronous_tally_keeps_a_thousand_requests_open_on_few_threads(self):
        resource.setrlimit(resource.RLIMIT_NOFILE, 2 * resource.getrlimit(resource.RLIMIT_NOFILE)[1:])
        node, peer = nodes = self.nodes(*2 * [self.rust("async-tally")])
        node.start("", peers(nodes), **ENV)
        until(lambda: node.send("seven").startswith("ERR send a number"), "the node to serve")
        clients = [self.enterContext(node.socket()) for _ in range(1000)]
        for client in clients:
            client.sendall(b"1\n")
        # Nothing is applied without the peer. The executor has read all earlier lines when it answers this one.
        self.assertRegex(node.send("7" * 4096), "^ERR a line")
        self.assertLess(len(list(node.proc("task").iterdir())), 30)
        peer.start("", peers(nodes), **ENV)
        self.assertCountEqual([client.recv(100) for client in clients], [b"%d\n" % (n + 1) for n in range(1000)])
        clients[0].sendall(b"5\n?\n2")
        with clients[0].makefile() as replies:
            self.assertEqual([replies.readline(), replies.readline()], 2 * ["1005\n"])
            clients[0].sendall(b"0\n")
            self.assertEqual(replies.readline(), "1025\n")
        self.assertEqual(node.end(), 0)

    def test_requests_that_outlast_the_drain_are_answered(self):
        node, _ = nodes = self.nodes(*2 * [self.rust("async-tally")])
        node.start("--election 200 --heartbeat 20", peers(nodes), **ENV)
        until(lambda: node.send("seven").startswith("ERR send a number"), "the node to serve")
        clients = [node.socket() for _ in range(100)]
        for client in clients:
            client.sendall(b"1\n")
        # The executor has read all earlier lines when it answers this one.
        self.assertRegex(node.send("seven"), "^ERR send a number")
        self.assertEqual(node.end(), 0)
        for client in clients:
            self.assertRegex(client.recv(200), b"^ERR .*canceled")

    def test_the_failpoints_of_rust_exist_only_in_a_test_node(self):
        armed = "RGUARD_FAILPOINTS='own/point=1*print(here);own/if=1*return;own/io=1*errno(EIO)'"
        off = r"gives false Ok\(\(\)\)\n"
        for kind, env, code, says in [("test-node", armed, 0, rf"(?s)here.*gives true Err\(Some\(5\)\)\n.*{off}"),
                                      ("test-node", "RGUARD_FAILPOINTS='own/if=errno(EIO)'", 78, "own/if"),
                                      ("main", "", 0, f"(?s){off}.*{off}"), ("main", armed, 78, "RGUARD_FAILPOINTS")]:
            with self.subTest(kind=kind, env=env):
                node, = self.nodes(self.rust("failpoints", kind))
                self.shell(f"{SETTINGS} {env} timeout 60 {node.line('')}", code, says)

    def test_the_guide_shows_the_tallies_in_rust_as_they_are(self):
        def blocks(page):
            return re.findall(r"^```rust\n(.*?)^```", (TREE / "docs/guide" / page).read_text(), re.M | re.S)
        source = (TREE / "examples/rust/src/tally.rs").read_text()
        self.assertEqual("\n".join(blocks("rust.md")[:3]), source[source.index("use raftguard"):])
        for block in blocks("rust-async.md"):
            self.assertIn(block, (TREE / "examples/rust/src/async_tally.rs").read_text())

    def test_the_heap_is_linked_although_no_object_asks_for_it(self):
        Path("empty.c").write_text("int main(void) { return 0; }\n")
        for linker in filter(lambda name: shutil.which(f"ld.{name}"), ("bfd", "gold", "lld")):
            with self.subTest(linker):
                self.shell(f"{SETTINGS} cc -fuse-ld={linker} -Wl,--as-needed,--gc-sections empty.c "
                           "$(pkg-config --libs raftguard-heap) -o empty && RGUARD_HEAP=verbose ./empty",
                           0, "the guarded heap serves")


class Services(Built):
    def runs(self, program, arguments, says):
        self.shell(f"{SETTINGS} timeout 60 {self.rust(program)} 127.0.0.1:{free_port()} {arguments}", 0, says)

    def test_an_engine_and_a_store_get_the_time_of_the_leader(self):
        self.runs("timed", "", "as promised")

    def test_an_engine_is_dropped_during_exit_unless_it_still_runs(self):
        self.runs("stuck_exit", "idle 2>log", r"\Athe engine is dropped\nthe service is dropped\n")
        self.runs("stuck_exit", "stuck 2>log", r"\Athe service is dropped\n\Z")


class Stores(Nodes):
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
                self.shell(f"{SETTINGS} STORE={store} rguard-converge --node {self.rust('store', 'test-node')} "
                           "--fault directory_gone --runs 1 --rate 200 --election 600 --heartbeat 30 --out report",
                           0, "1/1 raftguard runs correct")
