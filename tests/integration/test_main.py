# SPDX-License-Identifier: Apache-2.0
"""The library of main.h, on the example tally.c as main_program.c wraps it."""
import itertools
import os
import re
import resource
import select
import shutil
import signal
import socket
import subprocess
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import BIN, PATIENCE, TREE, ClusterTest, MainNode, free_port, needs, notice_after_start, peers, run, until


class Tally(MainNode):
    program = "main-program"

    def hooks(self) -> list[str]:
        return re.findall(r"^hook: (.*)", self.log.read_text(), re.M)


def discard_notices(manager: socket.socket) -> None:
    while select.select([manager], [], [], 0)[0]:
        manager.recv(99)


def remove(node: Tally, tool: str) -> None:
    """On a busy machine an election can undo the change, which is then asked for again."""
    until(lambda: not node.runs() or run(f"{tool} remove {node.id}")[0] == 0, "the removal")


class Production(ClusterTest):
    def manager(self) -> socket.socket:
        manager = self.enterContext(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        manager.bind(str(Path("notify").resolve()))
        manager.settimeout(PATIENCE)
        return manager

    def test_a_cluster_serves_and_a_removed_member_ends(self) -> None:
        self.expect(0, "^$", "main-program keygen key")
        nodes = [Tally(self, id) for id in (1, 2, 3)]
        for node in nodes:
            node.start(f"--key-file key --when-removed exit --events {node.port}.jsonl", peers(nodes))
        self.assertEqual([node.send("2") for node in nodes], ["2", "4", "6"])
        self.assertEqual(nodes[0].send("?"), "6")
        until(lambda: [nodes[0].get(page) for page in ("/health", "/ready", "/stoppable")] == [(200, "ok\n")] * 3)
        self.assertRegex(nodes[0].get("/metrics")[1], r"(?s)^tally_sum 6\n.*\nraftguard_dropped_events_total 0\n.*term")
        self.assertIn('"event"', Path(f"{nodes[0].port}.jsonl").read_text())
        remove(nodes[2], f"rguard-member --key-file key {nodes[0].address}")
        self.assertEqual(nodes[2].process.wait(PATIENCE), 3)
        self.assertEqual(nodes[2].hooks(), ["serve", "stop", "close"])

    def test_signals_and_notices_in_each_way_to_run(self) -> None:
        for way, hooks in [("", ["serve", "reload", "stop", "close"]), ("parts", ["reload"]),
                           ("shares-loop", ["serve", "reload", "stop", "close"])]:
            with self.subTest(way), self.manager() as manager:
                node = Tally(self)
                Path(str(node.port)).mkdir()
                node.start(PROGRAM=way, NOTIFY_SOCKET=manager.getsockname(), WATCHDOG_USEC="400000")
                self.assertEqual([notice_after_start(manager), manager.recv(99)], [b"READY=1", b"WATCHDOG=1"])
                until(lambda: node.get("/ready") == (200, "ok\n") and node.hooks() == hooks[:hooks.index("reload")])
                self.assertIn("read again", node.hang_up())
                discard_notices(manager)  # A full queue would drop the next notice.
                node.process.terminate()
                until(lambda: manager.recv(99) == b"STOPPING=1")
                self.assertEqual(node.process.wait(PATIENCE), 0)
                self.assertEqual(node.hooks(), hooks)
            Path("notify").unlink()

    def test_an_overdue_apply_starves_the_watchdog_and_ends_at_a_second_signal(self) -> None:
        manager = self.manager()
        node = Tally(self).start(PROGRAM="hangs", NOTIFY_SOCKET=manager.getsockname(), WATCHDOG_USEC="40000",
                                 APPLY_TIMEOUT_MS="100")
        self.assertEqual(notice_after_start(manager), b"READY=1")
        node.socket().sendall(b"1\n")
        until(lambda: "apply" in node.hooks())
        discard_notices(manager)
        manager.settimeout(0.3)
        with self.assertRaises(TimeoutError):
            for _ in range(100):  # Fewer than these can be under way.
                manager.recv(99)
        self.assertEqual(node.get("/live"), (503, "stands still\n"))
        until(lambda: node.process.terminate() or not node.runs())
        self.assertEqual(node.process.returncode, 128 + signal.SIGTERM)

    def test_a_long_apply_is_alive_and_a_supervisors_abort_counts_against_it(self) -> None:
        manager = self.manager()
        node = Tally(self).start(PROGRAM="hangs", NOTIFY_SOCKET=manager.getsockname(), WATCHDOG_USEC="40000")
        self.assertEqual(notice_after_start(manager), b"READY=1")
        self.enterContext(node.socket()).sendall(b"1\n")
        until(lambda: "apply" in node.hooks())
        for _ in range(40):  # These requests wait for the replica, and are more than the port holds.
            probe = self.enterContext(socket.create_connection(("127.0.0.1", node.http)))
            probe.sendall(b"GET /ready HTTP/1.0\r\n\r\n")
        node.process.send_signal(signal.SIGHUP)  # This waits for the replica too.
        discard_notices(manager)
        self.assertEqual({manager.recv(99) for _ in range(20)}, {b"WATCHDOG=1"})
        self.assertEqual(node.get("/live"), (200, "ok\n"))
        node.process.send_signal(signal.SIGABRT)
        node.process.wait(PATIENCE)
        self.assertIn("the last run was killed while it applied entry", node.start().log.read_text())

    def test_an_apply_without_a_timeout_is_left_to_the_supervisor(self) -> None:
        node = Tally(self).start(PROGRAM="waits", APPLY_TIMEOUT_MS=str(2**64 - 1))
        self.enterContext(node.socket()).sendall(b"1\n")
        until(lambda: "apply" in node.hooks())
        self.assertEqual(node.get("/live"), (503, "stands still\n"))
        Path("go").touch()

    def test_a_start_that_loads_answers_its_probes_and_asks_systemd_for_time(self) -> None:
        node = Tally(self).start(PROGRAM="streams")
        self.assertEqual(node.send("5"), "5")
        until(lambda: run(f"rguard-member {node.address} snapshot 1")[0] == 0, "a snapshot")
        self.assertEqual(node.end(), 0)
        manager = self.manager()
        Path("computes").touch()
        node.start(PROGRAM="streams", NOTIFY_SOCKET=manager.getsockname(), WATCHDOG_USEC="400000")
        until(lambda: manager.recv(99).startswith(b"EXTEND_TIMEOUT_USEC="))
        until(lambda: manager.recv(99) == b"WATCHDOG=1")
        self.assertEqual([node.get(page) for page in ("/live", "/ready")], [(200, "ok\n"), (503, "starting\n")])
        self.assertRegex(node.get("/metrics")[1], "raftguard_ready 0")
        discard_notices(manager)
        node.process.send_signal(signal.SIGHUP)
        Path("computes").unlink()
        until(lambda: manager.recv(99) == b"READY=1")
        self.assertEqual(node.send("?"), "5")
        until(lambda: "reload" in node.hooks(), "the SIGHUP that came during the start")

    def test_the_programs_metrics_are_left_out_during_a_load(self) -> None:
        nodes = [Tally(self, id) for id in (1, 2, 3)]
        for node in nodes:
            node.start("--snapshot-threshold 20", peers(nodes), PROGRAM="streams")
        self.assertEqual([node.send("1") for node in nodes], ["1", "2", "3"])
        self.assertEqual(nodes[2].end(), 0)
        for _ in range(200):
            nodes[0].send("1")
        shutil.rmtree(str(nodes[2].port))
        Path("sleeps").touch()
        nodes[2].start("--snapshot-threshold 20", peers(nodes), PROGRAM="streams")
        until(lambda: "load" in nodes[2].hooks())
        self.assertRegex(nodes[2].get("/metrics")[1], r"(?s)^# HELP raftguard.*raftguard_term")
        Path("sleeps").unlink()
        until(lambda: nodes[2].get("/metrics")[1].startswith("tally_sum 203\n"))
        self.assertNotIn("metrics during a load", nodes[2].hooks())

    def test_the_programs_metrics_cannot_break_the_page(self) -> None:
        node = Tally(self).start(PROGRAM="wordy")
        for width in 16374, 16375, 100000:
            until(lambda: int(node.send("?")) == width or not node.send(str(width - int(node.send("?")))))
            self.assertTrue(node.get("/metrics")[1].startswith(f"tally_sum{1:{width}}\n# HELP raftguard_"))
        node.send(str(16 << 20))
        for _ in range(2):
            self.assertRegex(node.get("/metrics")[1], r"(?s)^# HELP raftguard.*raftguard_term")
        self.assertEqual(node.log.read_text().count("leaves out the program's own, which exceed 16384 KiB"), 1)
        self.assertEqual(node.get("/ready", "OPTIONS"), (200, "ok\n"))

    def test_a_scrape_during_a_long_apply_does_not_pause_the_port(self) -> None:
        node = Tally(self).start(PROGRAM="waits")
        node.socket().sendall(b"1\n")
        until(lambda: "apply" in node.hooks())
        with socket.create_connection(("127.0.0.1", node.http), PATIENCE) as scrape, scrape.makefile() as page:
            scrape.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
            self.assertEqual([node.get("/live")[0] for _ in range(5)], [200] * 5)
            Path("go").touch()
            self.assertIn("\ntally_sum 1\n", page.read())

    def test_the_example_takes_only_whole_numbers(self) -> None:
        node = Tally(self).start()
        self.assertEqual([node.send(line) for line in ("+7", " -2\t", "010 \r")], ["7", "5", "15"])
        for line in "1,000", "1 000", "1.5", "1e3", "0x10", "-", "", str(2**64), "1\x002", "1" * 99:
            self.assertRegex(node.send(line), "^ERR ", line)
        self.assertEqual(node.send("?\r"), "15")

    def test_sigterm_refuses_new_requests_and_answers_the_open_ones(self) -> None:
        node = Tally(self).start("--election 4000", PROGRAM="waits")
        with node.socket() as first, first.makefile() as answer:
            first.sendall(b"7\n")
            until(lambda: "apply" in node.hooks())
            node.process.terminate()
            until(lambda: "drain" in node.hooks())
            self.assertEqual(node.get("/ready"), (503, "draining\n"))
            self.assertEqual(node.send("1"), "ERR the node is shutting down; nothing was done")
            Path("go").touch()
            self.assertEqual((answer.readline(), node.process.wait(PATIENCE)), ("7\n", 0))
        self.assertEqual(node.hooks(), ["serve", "apply", "drain", "stop", "close"])

    def test_a_rolling_restart_leaves_no_outcome_unknown(self) -> None:
        def write(node: Tally) -> tuple[int, str]:
            with node.socket() as sock, sock.makefile() as replies:
                for acknowledged in itertools.count():
                    sock.sendall(b"1\n")
                    if not (reply := replies.readline()).strip().isdigit():
                        return acknowledged, reply
            raise AssertionError

        nodes, total = [Tally(self, id) for id in (1, 2, 3)], 0
        for node in nodes:
            node.start("--election 1000", peers(nodes))
        for node in nodes:
            until(lambda: all(each.get("/ready")[0] == 200 for each in nodes))
            with ThreadPoolExecutor(8) as pool:
                clients = [pool.submit(write, node) for _ in range(8)]
                until(lambda: int(node.send("?")) > total + 400)
                self.assertEqual(node.end(), 0)
            self.assertLessEqual({client.result()[1] for client in clients},
                                 {"ERR the node is shutting down; nothing was done\n"})
            total += sum(client.result()[0] for client in clients)
            node.start("--election 1000", peers(nodes))
        self.assertEqual(nodes[0].send("?"), str(total))

    def test_the_soft_limit_on_descriptors_is_raised(self) -> None:
        node = Tally(self)
        node.program = f"{shutil.which('prlimit')} --nofile=256:512 {node.program}"
        node.start()
        self.assertEqual(resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE), (512, 512))

    def test_a_port_in_use_does_not_claim_the_directory(self) -> None:
        for kind in socket.SOCK_STREAM, socket.SOCK_DGRAM:
            node = Tally(self)
            with socket.socket(socket.AF_INET, kind) as other:
                other.bind(("127.0.0.1", int(node.address.split(":")[1])))
                self.expect(1, f"raft address {node.address}: [Aa]ddress already in use", node.line(""))
            self.assertEqual(list(Path(str(node.port)).iterdir()), [])

    def test_a_replay_needs_no_flags_for_the_network_and_opens_no_port(self) -> None:
        node = Tally(self).start(PROGRAM="hangs restarts")
        Path("fault").touch()
        self.enterContext(node.socket()).sendall(b"1\n")
        until(lambda: "left a bundle" in node.log.read_text())
        node.kill()
        shutil.copy(next(Path(str(node.port)).glob("bundle-*")), "bug")
        with socket.create_server(("127.0.0.1", node.port)), socket.create_server(("127.0.0.1", node.http)):
            for line in f"{node.program} --dir scratch", node.line("--dir scratch"):
                self.expect(1, "the fault came in entry", f"env RGUARD_REPLAY=bug PROGRAM=hangs {line}")

    def test_an_idle_client_does_not_hold_up_the_exit(self) -> None:
        node = Tally(self).start()
        with node.socket() as idle:
            idle.sendall(b"1\n2\n")
            with idle.makefile() as replies:
                self.assertEqual([replies.readline(), replies.readline()], ["1\n", "3\n"])
            self.assertEqual((node.send("?"), node.end()), ("3", 0))

    @unittest.skipIf(os.environ.get("RGUARD_TEST_BRIEF"), "runs only with .ci/run --all")
    def test_one_sigterm_ends_a_node_that_hangs(self) -> None:
        node = Tally(self).start(PROGRAM="hangs", APPLY_TIMEOUT_MS="600000")
        self.enterContext(node.socket()).sendall(b"1\n")
        until(lambda: "apply" in node.hooks())
        node.process.terminate()
        self.assertEqual(node.process.wait(30 + PATIENCE), 128 + signal.SIGTERM)

    def test_a_fault_after_sigterm_ends_the_node(self) -> None:
        node = Tally(self).start(PROGRAM="hangs restarts")
        node.socket().sendall(b"1\n")
        until(lambda: "apply" in node.hooks())
        node.process.terminate()
        until(lambda: "stop" in node.hooks())
        Path("fault").touch()
        self.assertEqual(node.process.wait(PATIENCE), 1)
        self.assertIn("not restarted: it has been asked to end", node.log.read_text())

    def test_a_fault_after_a_removal_keeps_its_status(self) -> None:
        nodes = [Tally(self, id) for id in (1, 2)]
        for node in nodes:
            node.start("--when-removed exit", peers(nodes), PROGRAM="restarts aborts" if node.id == 2 else "")
        self.assertEqual([node.send("1") for node in nodes], ["1", "2"])
        remove(nodes[1], f"rguard-member {nodes[0].address}")
        self.assertEqual((nodes[1].process.wait(PATIENCE), nodes[1].hooks()), (3, ["serve", "stop"]))

    def test_flags_set_their_options(self) -> None:
        """The program prints its options and exits, so it connects nowhere."""
        def shows(code: int, text: str, flags: str, members: str | None = None) -> None:
            self.expect(code, text, "env PROGRAM=shows " + Tally(self).line(flags, members))
        shows(0, "founding=0", "--founding auto")  # This is RGUARD_FOUNDING_AUTO.
        shows(0, "founding=4", "--founding majority")  # This is RGUARD_FOUNDING_MAJORITY.
        shows(0, "watch=0", "--handover timeout")
        shows(0, "watch=1", "--handover timeout --watch on")
        zoned = "[fe80::1%eth0]:7101"
        shows(0, "(?s)address={0}.*bind={0}".format(re.escape(zoned)), f"--bind {zoned}", f"--peers 1={zoned}")
        for wrong in "[fe80::1%]:7101", "[fe80::1%a%b]:7101", "[%eth0]:7101", "127.0.0.1%lo:7101":
            shows(64, "not HOST:PORT", f"--bind {wrong}")

    def test_a_failure_is_named_and_has_its_status(self) -> None:
        for way, code, hooks, why in [("fails", 1, ["serve", "stop", "close"], r"serve\(\): Input/output error"),
                                      ("no-engine", 70, [], "engine is missing")]:
            node = Tally(self).start(PROGRAM=way, NOTIFY_SOCKET=None)
            self.assertEqual((node.process.wait(PATIENCE), node.hooks()), (code, hooks))
            self.assertRegex(node.log.read_text(), why)
        node = Tally(self)
        self.expect(78, "RGUARD_FAILPOINTS", f"env RGUARD_FAILPOINTS=( {node.line('')}")
        with socket.create_server(("127.0.0.1", node.port)):
            self.expect(1, "--listen .*: address already in use", node.line(""))
        self.assertFalse(Path(str(node.port)).exists())
        with socket.create_server(("127.0.0.1", node.http)):
            self.expect(1, "--metrics .*: address already in use\nhook: close", node.line(""))
        self.expect(1, "missing.*\nhook: close", node.line("--key-file missing"))
        self.assertEqual(list(Path(str(node.port)).iterdir()), [])

    def test_the_program_has_flags_of_its_own(self) -> None:
        self.expect(0, r"(?s)--metrics HOST.*\n  --colour NAME {9}the colour\n {24}of the sum\n  --eager  ",
                    "main-program --help")
        line = Tally(self).line
        self.expect(64, "--colour blue: not red", line("--colour blue"))
        self.expect(64, "--guilty: no such option", line("--guilty x"))
        self.expect(64, r"missing --listen \(", "main-program --id 1 --dir d --peers 1=localhost:1")
        self.expect(64, "-heartbeat: no such option", line("-heartbeat 50"))
        self.expect(64, "--heartbeat: must be shorter", line("--heartbeat 300"))
        self.expect(64, "--dir: needs a value", line("--dir --when-removed=exit"))
        self.expect(0, "^dir=own\n", "env PROGRAM=shows,own-dir " + line("--dir own"))
        self.expect(64, "--election 1s: not a number of milliseconds", line("--election 1s"))
        self.expect(0, "(?s)address=localhost:1\n.*watch=1\ndigest_every=7\n",
                    "env PROGRAM=shows " + line("--colour=red --eager", "--peers 1=localhost:1"))

    def test_older_defaults_are_refused_by_the_parts_and_after_configure_too(self) -> None:
        line = Tally(self).line("")
        self.expect(70, "remove the field", f"env PROGRAM=parts DEFAULTS=800 {line}")
        self.expect(1, "option missing or wrong: .*remove the field", f"env CONFIGURED_DEFAULTS=800 {line}")

    def test_the_header_is_for_cpp_too(self) -> None:
        needs("g++")
        subprocess.run(["g++", "-std=c++17", "-Wall", "-Wextra", "-Werror", "-fsyntax-only", "-xc++",
                        f"-I{BIN.parents[1]}/include", TREE / "raftlog/main.h"], check=True)


class Tested(Tally):
    program = "main-program-test"


class TestBuild(ClusterTest):
    def test_both_builds_have_equal_options(self) -> None:
        line = Tally(self).line("--eager --snapshot-threshold 300 --when-removed exit --events events")
        shipped = self.expect(0, "watch=1\ndigest_every=7\nfounding=0\n[0-9a-f]{400}", f"env PROGRAM=shows {line}")
        tested = self.expect(0, "^", "env PROGRAM=shows " + line.replace(Tally.program, Tested.program))
        self.assertEqual(tested, shipped)

    def test_only_the_test_build_serves_the_tools(self) -> None:
        for way in "", "shares-loop", "no-digest":
            with self.subTest(way):
                node = Tested(self).start(PROGRAM=way)
                replies = node.client().all("SET a 1", "SET b 2", "GET a", "GET c", "INFO")
                self.assertEqual(replies[:4], ["+OK", "+OK", "1", "$-1"])
                self.assertIn("tally_sum 3\n", node.get("/metrics")[1])
                self.assertEqual((node.end(), node.hooks()), (0, ["close"]))
        self.assertEqual(Tally(self).start().send("INFO"), "ERR Invalid argument")
        self.assertNotIn(b"fails its check", (BIN / Tally.program).read_bytes())
        self.assertEqual(Tested(self).start(PROGRAM="no-command").send("5"), "5")
        self.expect(70, r"both command\(\) and check", "env PROGRAM=no-check " + Tested(self).line(""))
        self.expect(1, "not a loopback address", Tested(self).line(f"--listen 0.0.0.0:{free_port()}"))

    def test_it_calls_the_programs_metrics_by_itself(self) -> None:
        node = Tested(self).start(PROGRAM="tells-of-scrapes")
        until(lambda: node.hooks().count("metrics") > 1)

    def test_the_check_at_the_end_finds_a_wrong_state(self) -> None:
        node = Tested(self).start(PROGRAM="doubles")
        self.assertEqual((node.ask("SET a 1"), node.end()), ("+OK", 1))
        self.assertIn("command 0 fails its check", node.log.read_text())

    def test_a_fault_in_the_check_at_the_end_fails_the_node(self) -> None:
        node = Tested(self).start(PROGRAM="restarts aborts")
        self.assertEqual((node.ask("SET a 1"), node.end()), ("+OK", 1))

    def test_a_slow_check_at_the_end_reaches_the_newest_command(self) -> None:
        for way, code, why in [("slow loses-newest", 1, "command 8 fails its check"),
                               ("slow", 0, "had time for only [1-3] of 9 commands")]:
            node = Tested(self).start(PROGRAM=way)
            self.assertEqual((node.client().all(*["SET a 1"] * 9), node.end()), (["+OK"] * 9, code))
            self.assertRegex(node.log.read_text(), why)

    def test_only_a_program_of_main_h_links_libmicrohttpd(self) -> None:
        for name in "test-node", "asan":
            self.assertNotIn("microhttpd", (TREE / f"deploy/link/raftguard-{name}.pc.in").read_text())
        for name in "github", "gitlab":
            recipe = (TREE / f"asan-ci/recipes/{name}.yml").read_text()
            self.assertIn("deps FOR=main", recipe)
            libraries, = re.findall(r"-lraftguard-test-node.* -o node", recipe)
            build = BIN.parents[1]
            self.shell(f"cc -I{build}/include $TREE/examples/tally.c -L{build} -Wl,-rpath,{build} {libraries}")
            self.expect(0, "--metrics", "./node --help")

    def test_a_durable_engine_keeps_its_writes(self) -> None:
        node = Tested(self).start(PROGRAM="durable")
        self.assertEqual(node.client().all("SET a 1", "SET b 2"), ["+OK", "+OK"])
        node.kill()
        node.start(PROGRAM="durable")
        self.assertEqual(node.client().all("GET a", "GET b"), ["1", "2"])
        self.assertIn("is kept", node.log.read_text())

    def test_the_example_recovers_under_rguard_converge(self) -> None:
        self.expect(0, "1/1 raftguard runs correct",
                    "rguard-converge --node example-tally-test --fault old_off_by_one --runs 1 --out out")
        self.expect(0, "election_ms=1000 heartbeat_ms=100 .*watch=1 .*service=1", "cat out/report.txt")

    def test_the_tools_ask_for_the_test_build(self) -> None:
        advice = "link the program with raftguard-test-node"
        self.expect(1, advice, "rguard-converge --node main-program --fault kill --out out")
        self.shell(f"$TREE/failpoints/chaos/run.sh double-free --bin {BIN} --node {BIN}/main-program --out out",
                   2, f"double-free +skipped .*{advice}")

    def test_rguard_chaos_puts_up_with_the_ways_of_a_service(self) -> None:
        """It holds writes while it has no leader, and its main thread is a zombie while it restarts in place."""
        Path("script").write_text("""
            python3 -c 'import ctypes, threading, time
threading.Thread(target=time.sleep, args=[60]).start(); ctypes.CDLL(None).pthread_exit(0)' &
            PID[9]=$!
            await 'a zombie' grep -q zombie "/proc/$!/status"
            is_alive 9 || fail 'a process with a thread is taken for dead'
            start_cluster; load_start; kill_node 1; kill_node 2
            await_failures 60
            skip 'all is well'""")
        self.shell(f"timeout 50 $TREE/failpoints/chaos/run.sh script --bin {BIN} --node {BIN}/example-tally-test "
                   "--out out", 2, "script +skipped .*all is well")
