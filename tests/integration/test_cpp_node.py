# SPDX-License-Identifier: Apache-2.0
"""The C++ wrapper as a whole node: with an engine on disk, views and concurrent queries, and with a small state."""
import re
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import NO_WATCHDOG, TREE, peers, run, until
from cpp import CppTest
from observe import EVENTS, await_event

FLAGS = NO_WATCHDOG + EVENTS


def error(name):
    """Returns the node's reply for this error of the library."""
    header, = TREE.glob("*/error.h")
    return "error " + re.search(rf"{name}\b\D*?(-\d+)", header.read_text())[1]


def calls(node, name):
    """Returns how often the engine has had this call in the present process, or 0 while it cannot be read."""
    found = re.search(rf"^ledger_{name} (\d+)$", node.get("/metrics")[1], re.M)
    return int(found[1]) if found else 0


class CppNode(CppTest):
    source = "tests/integration/wrapper_node.cpp"

    def alone(self):
        node = self.kind(self).start(FLAGS)
        self.assertEqual(node.send("5"), "5")
        return node

    def test_the_state_outlives_a_kill_and_is_not_replayed(self):
        node = self.alone()
        self.assertEqual(int(node.send("index")) + 1, int(node.send("index")))
        node.kill()
        node.start(FLAGS)
        self.assertEqual(node.send("?"), "5")
        self.assertEqual(node.send("1"), "6")
        self.assertEqual([calls(node, "applies"), calls(node, "loads")], [1, 0])

    def test_an_emptied_member_loads_a_view(self):
        for env in {}, {"FILES": "1"}:
            with self.subTest(env):
                *others, last = nodes = self.main_cluster(FLAGS + "--snapshot-threshold 5", self.kind, **env)
                last.kill()
                shutil.rmtree(str(last.port))
                for node in others:
                    until(lambda: node.send("1") and calls(node, "checked") > 3, "snapshots")
                    self.assertGreater(calls(node, "prepared"), 0)
                last.start(FLAGS, peers(nodes), **env)
                total = until(lambda: (reply := others[0].send("0")).isdigit() and reply, "the sum")
                until(lambda: last.send("?") == total and calls(last, "loads"), "a load")
                for node in nodes:
                    node.stop()

    def test_a_read_runs_beside_apply(self):
        node = self.alone()
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(node.send, "?wait")
            until(lambda: calls(node, "waiting"), "the body of the read")
            self.assertEqual(node.send("2"), "7")
            self.assertEqual(waiting.result(), "7")
        self.assertEqual(node.send("?throw"), "no such question")

    def test_an_exception_in_apply_ends_as_a_crash_does(self):
        for command in "throw", "abort":
            with self.subTest(command):
                nodes = self.main_cluster(FLAGS + "--election 1000", self.kind)
                self.assertEqual(nodes[0].send("5"), "5")
                nodes[0].socket().sendall(f"{command}\n".encode())
                until(lambda: all(re.search(r"^raftguard_rejected\w* 1$", n.get("/metrics")[1], re.M) for n in nodes),
                      "a rejection", ignoring=OSError)
                until(lambda: all(node.send("?") == "5" for node in nodes), "the state before the command")
                logs = "".join(node.log.read_text() for node in nodes)
                self.assertIn('"event":"restart"', logs)
                self.assertEqual("a bug in apply\\x0aforged\n" in logs, command == "throw")
                for node in nodes:
                    node.stop()

    def test_a_corrupt_file_has_the_state_rebuilt(self):
        for request, said in ("corrupt", "page 7"), ("?corrupt", "page 8"):
            with self.subTest(request):
                node = self.alone()
                node.socket().sendall(f"{request}\n".encode())
                await_event(node, "restart")
                until(lambda: node.send("?") == "5", "the rebuilt state")
                self.assertEqual(calls(node, "applies"), 2 if request == "corrupt" else 1)
                self.assertRegex(node.log.read_text(), rf"\(\) has thrown: {said}\\x0aforged")

    def test_a_proposal_needs_the_leader_of_its_term(self):
        nodes = self.main_cluster(FLAGS, self.kind)

        def proposes():
            leader, term = max(((node, int(node.send("term"))) for node in nodes), key=lambda pair: pair[1])
            return leader.send(f"propose {term}") == "proposed" and (leader, term)
        leader, term = until(proposes, "a proposal")
        before = leader.send("0")
        self.assertGreaterEqual(int(before), 100)
        for node in nodes:
            for wrong in {0, term - 1, term} - {term if node is leader else 0}:
                self.assertEqual(node.send(f"propose {wrong}"), error("RGUARD_ENOTLEADER"))
        self.assertEqual(leader.send("0"), before)

    def test_the_hooks_run_at_their_signals(self):
        node = self.alone()
        node.process.send_signal(signal.SIGHUP)
        until(lambda: "hook reload" in node.log.read_text())
        self.assertEqual(node.end(), 0)
        self.assertEqual(re.findall(r"hook (\w+)", node.log.read_text()), ["reload", "drain", "stop"])

    def test_the_message_of_an_uncaught_exception_stays_one_line(self):
        node = self.kind(self).start(FLAGS, RELOAD_THROWS="1")
        until(lambda: node.send("?").isdigit(), "the start", ignoring=OSError)
        node.process.send_signal(signal.SIGHUP)
        until(lambda: "forged" in node.log.read_text())
        node.kill()
        self.assertIn("runtime_error: a bug in a hook\\x0aforged\n", node.log.read_text())

    def test_an_exception_at_the_start_ends_the_node_with_its_reason(self):
        def line(flags=""):
            return self.kind(self).line(flags)
        self.expect(1, r"serve\(\) has thrown: no clients today", line("--fail-serving"))
        self.expect(1, r"configure\(\) has thrown: .* sets the engine", line("--other-engine"))
        self.expect(1, r"(?s)durable\(\) has thrown: an old ledger.*FROM_STATE", "env HAS_CONTENT=1 " + line())
        self.expect(0, r"--fail-serving +lets serve", line("--help"))


class SmallState(CppTest):
    source = "tests/integration/wrapper_small.cpp"

    def holding(self, size):
        node = self.kind(self).start(FLAGS)
        until(lambda: node.send(size) == str(size), "the state")
        return node

    def saves(self, node):
        return run(f"rguard-member {node.address} snapshot")[0] == 0

    def test_a_snapshot_takes_two_more_copies_of_the_state_and_not_three(self):
        kib = 48 << 10
        node = self.holding(kib << 10)
        before = node.kib("VmRSS")
        self.assertTrue(self.saves(node))
        self.assertLess(node.kib("VmHWM") - before, 2.5 * kib)

    def test_an_exception_in_a_snapshot_or_its_check_is_logged(self):
        for name, said in ("snapshot", "no ink"), ("restore", "no glasses"):
            with self.subTest(name):
                node = self.holding(5)
                Path(name).touch()
                self.assertFalse(self.saves(node))
                self.assertIn(f"{name}() has thrown: {said}\\x0aforged\n", node.log.read_text())
                Path(name).unlink()
                until(lambda: node.send("6") and self.saves(node), "a snapshot")

    def test_an_exception_in_a_load_is_logged(self):
        node = self.holding(5)
        self.assertTrue(self.saves(node))
        node.stop()
        Path("restore").touch()
        node.start(FLAGS, NOTIFY_SOCKET=None)
        until(lambda: "restore() has thrown: no glasses" in node.log.read_text(), "the message")
        node.kill()

    def test_a_client_hears_why_its_poison_pill_is_refused(self):
        nodes = self.main_cluster(FLAGS + "--election 1000", self.kind)
        until(lambda: "the same request has lately crashed" in nodes[0].send("pill"), "the refusal", pause=0.2)
        for node in nodes:
            node.kill()
