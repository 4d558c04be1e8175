# SPDX-License-Identifier: Apache-2.0
"""Programs that call exit() while their replica is open and busy: exiting.cpp, on static and shared libraries."""
import atexit
import functools
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from cluster import PATIENCE, PLAIN_BIN, TREE, Cluster, ClusterTest, Node, free_port, needs

needs("c++")
LIB = PLAIN_BIN.parent
SCRATCH = Path(tempfile.mkdtemp(prefix="rguard-exit-"))
atexit.register(shutil.rmtree, SCRATCH)
LINKS = {"heap": f"-L{LIB} -Wl,-rpath,{LIB},--no-as-needed -lrguard-heap -lraftguard",
         "static heap": f"-Wl,--whole-archive {LIB}/librguard-heap.a -Wl,--no-whole-archive {LIB}/libraftguard.a",
         "shared": f"-L{LIB} -Wl,-rpath,{LIB} -lraftguard",
         "static": f"{LIB}/libraftguard.a"}
STATUS = 42


@functools.cache
def program(link: str) -> Path:
    compiled, out = SCRATCH / "exiting.o", SCRATCH / link.replace(" ", "-")
    if not compiled.exists():
        subprocess.run(["c++", "-c", f"-I{LIB}/include", TREE / "tests/integration/exiting.cpp", "-o", compiled],
                       check=True)
    libraries = re.findall(r"(?<!\S)-(?:l|L|Wl,-rpath)\S+", (LIB / "link.flags").read_text())
    subprocess.run(["c++", compiled, *LINKS[link].split(), *libraries, "-pthread", "-o", out], check=True)
    return out


class Exit(ClusterTest):  # type: ignore[misc]
    def setUp(self) -> None:
        super().setUp()
        Path("key").write_text(os.urandom(32).hex() + "\n")
        self.addresses = [f"127.0.0.1:{free_port()}"]

    def call(self, words: str, link: str = "heap") -> subprocess.CompletedProcess[str]:
        Path("1").mkdir(exist_ok=True)
        return subprocess.run([program(link), words, "1", *self.addresses], text=True, capture_output=True,
                              timeout=2 * PATIENCE)

    def exits(self, words: str, *lines: str, link: str = "heap", faults: bool = False, fresh: bool = True) -> None:
        """Requires that the program ends with its status, has printed just these lines, and has left no fault."""
        with self.subTest(words=words, link=link):
            if fresh:
                shutil.rmtree("1", ignore_errors=True)
            done = self.call(words, link)
            self.assertEqual(done.returncode, STATUS, done.stdout + done.stderr)
            self.assertCountEqual(done.stdout.splitlines(), ["main begins", "flushed", *lines], done.stderr)
            self.assertEqual("fatal fault" in done.stderr, faults, done.stderr)
            self.assertEqual(list(Path("1").rglob("crash")), [])
            # An exit in apply() is a failure of its entry.
            self.assertEqual(any(Path("1").rglob("poison*")), {"apply", "wait"} <= set(words.split()))
            in_engine = "wait" in words and any(w in words.split() for w in ("apply", "view_open", "worker"))
            # A further thread that exits with an error may be working for a callback, if one happens to be running.
            if not {"thread", "overtaken"} & set(words.split()):
                self.assertEqual(any(Path("1").rglob("ends")), in_engine)

    def test_a_return_from_main(self) -> None:
        for link in LINKS:
            for words in "", "local watch restart", "local key close":
                self.exits(words, *["closed"] * ("close" in words), link=link)

    def test_a_member_of_a_cluster_with_a_key(self) -> None:
        self.addresses += [f"127.0.0.1:{free_port()}" for _ in range(2)]
        for node in self.enterContext(Cluster(Node(id, f"{id}.log") for id in (2, 3))).nodes:
            Path(str(node.id)).mkdir()
            node.spawn([program("heap"), "key wait", node.id, *self.addresses], stdout=subprocess.DEVNULL)
        self.exits("key")
        self.exits("key watch local thread", fresh=False)
        self.exits("key goodbye close", "goodbye: applied", "closed", fresh=False)

    def test_another_thread_or_a_signal_handler_exits(self) -> None:
        for words in "thread", "thread local", "signal":
            self.exits(words)

    def test_a_thread_that_cannot_bear_its_canceled_request_leaves_the_status_alone(self) -> None:
        for words in "gives_up", "shared gives_up", "overtaken", "gives_up close":
            self.exits(words)
        self.exits("throws", faults=True)

    def test_a_loop_whose_thread_has_ended_is_not_waited_for(self) -> None:
        self.exits("replica joined", "at once")

    def test_a_callback_exits(self) -> None:
        for where in "apply", "copy", "view_open":
            self.exits(f"{where} wait local goodbye close", "goodbye: not applied", "closed")
        for link in "heap", "static":
            self.exits("worker wait", link=link)
        self.exits("replica apply wait")

    def test_a_handler_still_submits_and_a_destructor_closes(self) -> None:
        self.exits("goodbye close", "goodbye: applied", "closed")
        self.assertIn("goodbyes: 2\n", self.call("show").stdout)

    def test_a_handler_waits_for_a_thread_whose_writes_are_canceled(self) -> None:
        self.exits("drains", "stored: 0")

    def test_a_destructor_joins_its_threads_after_the_engine_is_gone(self) -> None:
        self.exits("pool")
        self.exits("fini", link="static")

    def test_a_handler_waits_for_a_writer_that_has_no_quorum(self) -> None:
        self.addresses += [f"127.0.0.1:{free_port()}" for _ in range(2)]
        self.exits("alone drains", "stored: 0")

    def test_other_threads_fill_the_queue(self) -> None:
        self.exits("floods adds", "added")
        self.exits("floods close", "closed")

    def test_the_last_command_of_a_handler_makes_a_snapshot_due(self) -> None:
        self.exits("due")

    def test_a_handler_that_spins_for_another_thread_ends(self) -> None:
        self.exits("spins", "answered")

    def test_a_handler_waits_for_a_snapshot(self) -> None:
        for words in "saves rarely", "due saves":
            self.exits(words, "goodbye: applied", "saved: success")
            self.assertTrue(list(Path("1").glob("snapshot-*")))

    def test_a_forked_child_exits(self) -> None:
        self.exits("fork goodbye close watch", "flushed", "goodbye: not applied", "closed", "child: 7",
                   "goodbye: applied", "closed")

    def test_a_loop_on_a_thread_of_the_program(self) -> None:
        for words in "replica key", "replica local thread", "replica host", "replica host idle", "shared":
            self.exits(words)
        for words in "replica close key watch", "replica host close", "shared close":
            self.exits(words, "closed")

    def test_an_engine_that_does_not_come_to_rest(self) -> None:
        """It is stuck, or returns or faults only when its state is being destroyed."""
        for how in "stuck", "late", "faults":
            self.exits(f"apply {how} goodbye close", "goodbye: not applied", "closed", faults=how == "faults")
            self.exits(f"worker {how}", faults=how == "faults")

    def test_a_destructor_waits_for_a_loop_that_has_faulted(self) -> None:
        done = self.call("replica apply faults close")
        self.assertEqual((done.returncode, done.stdout), (STATUS, "main begins\n"), done.stderr)
        self.assertRegex(done.stderr, r"fatal fault .*, during exit\(\)")
