# SPDX-License-Identifier: Apache-2.0
"""Queries on their callers' threads (RGUARD_ENGINE_CONCURRENT_QUERIES), with concurrent_program.c."""
import itertools
import os
import time
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from cluster import BIN, NO_WATCHDOG, PATIENCE, ClusterTest, peers, run, stays, until
from test_main import Tally

# ThreadSanitizer has an allocator of its own, and without the heap no process restarts in place.
HAS_HEAP = "TSAN_OPTIONS" not in os.environ
HEAP = {"LD_PRELOAD": str(BIN.parent / "librguard-heap.so")} if HAS_HEAP else {}


class Counter(Tally):
    program = "concurrent-program"


class Queries(ClusterTest):
    def setUp(self) -> None:
        super().setUp()
        self.pool = ThreadPoolExecutor(8)
        self.addCleanup(self.pool.shutdown)

    def started(self, n: int, **env: str) -> list[Counter]:
        nodes = [Counter(self, id) for id in range(1, n + 1)]
        for node in nodes:
            node.start(NO_WATCHDOG, peers(nodes), **HEAP, **env)
        self.addCleanup(lambda: [Path(name).touch() for name in ("go", "release")])
        until(lambda: nodes[0].send("add") == "0", "a write")
        return nodes

    def held(self, node: Counter, line: str = "hold", file: str = "release") -> Future[str]:
        before = node.hooks().count(f"awaits {file}")
        # The request stays open through several steps of a test, each of which may use all its patience.
        answer = self.pool.submit(node.send, line, 4 * PATIENCE)
        until(lambda: node.hooks().count(f"awaits {file}") > before, f"{line} to begin")
        return answer

    def needs_heap(self) -> None:
        if not HAS_HEAP:
            self.skipTest("needs the guarded heap")

    def test_writes_and_other_queries_go_on_beside_a_body(self) -> None:
        node, = self.started(1)
        answer = self.held(node)
        self.assertEqual([node.send(line) for line in ("add", "get")], ["0", "2"])
        Path("release").touch()
        self.assertEqual(answer.result(), "2")
        until(lambda: 'requests_total{kind="query",outcome="ok"} 2' in node.get("/metrics")[1], "two queries")

    def test_an_answer_waits_for_the_entry_that_its_body_has_seen(self) -> None:
        node, = self.started(1)
        answer = self.held(node)
        self.held(node, "wait", "go")
        Path("release").touch()
        until(lambda: "has read 2" in node.hooks())
        stays(lambda: not answer.done(), "no answer")
        Path("go").touch()
        self.assertEqual(answer.result(), "2")

    def test_no_answer_shows_what_an_overrun_has_written_before_its_check(self) -> None:
        self.needs_heap()
        node, = self.started(1)
        answer = self.held(node, "rows")
        Path("armed").touch()
        self.held(node, "spill", "go")
        Path("release").touch()
        until(lambda: "has read 1" in node.hooks(), "a body that sees the overwritten row")
        stays(lambda: not answer.done(), "no answer")
        Path("go").touch()
        self.assertEqual(answer.result(), "")
        until(lambda: node.send("rows") == "0", "the restart")

    def test_a_body_that_ends_during_a_sound_apply_does_not_run_again(self) -> None:
        node, = self.started(1)
        answer = self.held(node)
        self.held(node, "slow", "go")
        Path("release").touch()
        until(lambda: "has read 1" in node.hooks())
        stays(lambda: not answer.done(), "no answer")
        Path("go").touch()
        self.assertEqual((answer.result(), node.hooks().count("awaits release")), ("1", 1))

    def behind(self, **env: str) -> tuple[list[Counter], Counter, Future[str]]:
        """Returns a cluster, and a member that needs a snapshot while one of its bodies runs."""
        nodes = first, _, last = self.started(3, **env)
        answer = self.held(last)
        with last.frozen():
            until(lambda: first.send("add") == "0", "a write")
            for _ in range(150):  # The others keep 64 MiB of their logs for it.
                first.send("big")
        until(lambda: "receiving the snapshot" in last.log.read_text(), "a transfer")
        return nodes, last, answer

    def test_a_load_waits_for_a_body_while_the_loop_goes_on(self) -> None:
        (first, *_), last, answer = self.behind()
        loads = last.hooks().count("load")
        later = self.pool.submit(last.send, "get")
        stays(lambda: last.get("/metrics")[0] == 200 and last.hooks().count("load") == loads and not later.done(),
              "a loop that turns, without a load")
        Path("release").touch()
        self.assertRegex(answer.result(), r"^\d+$")
        self.assertEqual(later.result(), first.send("get"))
        self.assertGreater(last.hooks().count("load"), loads)

    def test_a_body_that_keeps_a_load_waiting_is_a_fault_of_its_query(self) -> None:
        self.needs_heap()
        (first, *_), last, _ = self.behind(APPLY_TIMEOUT_MS="1000")
        until(lambda: last.send("get") == first.send("get"), "the member's return")
        self.assertIn("a read has not returned", last.log.read_text())
        self.assertRegex(last.send("hold"), "^ERR .*refused")

    def test_the_timeout_for_reads_ends_a_body(self) -> None:
        self.needs_heap()
        node, = self.started(1, READ_TIMEOUT_MS="1000")
        self.assertEqual(node.send("hold"), "")
        until(lambda: node.send("get") == "1", "the restart")
        self.assertRegex(node.send("hold"), "^ERR .*refused")

    def test_a_fault_in_a_body_counts_against_its_query_and_no_entry(self) -> None:
        self.needs_heap()
        for line in "null", "overrun":
            with self.subTest(line):
                node, = self.started(1)
                answer = self.held(node, line)
                self.held(node, "wait", "go")
                Path("release").touch()
                self.assertEqual(answer.result(), "")
                Path("go").touch()
                until(lambda: node.send("get") == "2", "the restart")
                self.assertRegex(node.log.read_text(), "a query of . bytes has ended|a mitigation")
                self.assertNotRegex(node.log.read_text(), "(in|beside|of) entry [1-9]")
                self.assertEqual(run(f"rguard-status {node.address}")[1].count("blocked"), 0)
            Path("release").unlink()
            Path("go").unlink()

    def test_a_rollback_waits_for_a_body(self) -> None:
        self.needs_heap()
        node, = self.started(1)
        self.held(node)
        Path("armed").touch()
        self.pool.submit(node.send, "fail")
        until(lambda: "cannot apply entry" in node.log.read_text())
        stays(lambda: "rollback" not in " ".join(node.hooks()), "no rollback")
        Path("release").touch()
        until(lambda: "rollback" in node.hooks() and node.send("get") == "2", "the retry")

    def test_the_close_waits_for_a_body(self) -> None:
        node, = self.started(1)
        self.held(node)
        node.process.terminate()
        stays(node.runs, "a node that waits")
        Path("release").touch()
        self.assertEqual(node.process.wait(PATIENCE), 0)
        self.assertEqual(node.hooks()[-3:], ["has read 1", "close", "close"])

    def test_exit_waits_for_a_body_before_the_engine_is_destroyed(self) -> None:
        node, = self.started(1)
        self.held(node)
        self.pool.submit(node.send, "exit")
        time.sleep(1.2)  # The service cancels its requests after a second.
        Path("release").touch()
        self.assertEqual((node.process.wait(PATIENCE), node.hooks()[-1]), (0, "close"))

    def test_each_read_has_every_write_that_was_acknowledged_before_it(self) -> None:
        nodes = self.started(3)
        acknowledged, until_s = [1], time.monotonic() + 1.5

        def read(node: Counter) -> int:
            with node.socket() as sock, sock.makefile() as replies:
                for n in itertools.count():
                    least = acknowledged[0]
                    sock.sendall(b"get\n")
                    self.assertGreaterEqual(int(replies.readline()), least)
                    if time.monotonic() > until_s:
                        break
            return n

        readers = [self.pool.submit(read, node) for node in 2 * nodes]
        for node in itertools.takewhile(lambda _: time.monotonic() < until_s, itertools.cycle(nodes)):
            acknowledged[0] += node.send("add") == "0"
        self.assertGreater(sum(reader.result() for reader in readers), 0)

    def test_the_open_names_what_the_flag_does_not_go_with(self) -> None:
        node = Counter(self)
        self.expect(1, "CONCURRENT_QUERIES needs commit, and no arenas or RGUARD_ENGINE_FORK",
                    f"env FLAGS=8 {BIN}/{node.line('')}")
