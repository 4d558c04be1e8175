# SPDX-License-Identifier: Apache-2.0
"""Rollback without declarations: real processes of buggy_engine.c meet its bugs, and restart in place."""
import atexit
import contextlib
import ctypes
import functools
import itertools
import os
import re
import select
import shutil
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path

from cluster import BIN, PATIENCE, TREE, Node, free_port, needs, stays, until
from observe import await_event, events, needs_to_run

needs("cc", "c++")
BUILD = BIN.parent
HEAP = {"LD_PRELOAD": str(BUILD / "librguard-heap.so")}
SCRATCH = Path(tempfile.mkdtemp(prefix="rguard-restart-"))
atexit.register(shutil.rmtree, SCRATCH)


@functools.cache
def compiled(compiler, source, flags=""):
    out = SCRATCH / f"{source}{flags}.o"
    subprocess.run([compiler, "-c", "-O0", "-g1", "-w", "-D_GNU_SOURCE", "-fno-stack-protector", *flags.split(),
                    f"-I{BUILD.parent}/include", TREE / "tests/integration" / source, "-o", out], check=True)
    return out


@functools.cache
def program(flags=""):
    """Builds the engine with `flags`. The library is never built with them."""
    libraries = re.findall(r"(?<!\S)-(?:l|L|Wl,)\S+", (BUILD / "link.flags").read_text())
    out = SCRATCH / f"engine{len(flags)}"
    # The flags come last, so that a build id among them takes the place of the library's.
    subprocess.run(["c++", compiled("cc", "buggy_engine.c", flags), compiled("cc", "front_end.c", flags),
                    compiled("c++", "buggy_engine_cpp.cpp"), BUILD / "libraftguard.a", *libraries, *flags.split(),
                    "-o", out], check=True)
    return out


class Engine(Node):
    """A process of front_end.c, by default with buggy_engine.c, in a folder of its own."""

    def __init__(self, test, id=1, peers=None):
        self.home = Path(tempfile.mkdtemp(dir=".")).resolve()
        super().__init__(id, f"{self.home.name}.log")
        self.test, self.peers = test, peers or f"127.0.0.1:{free_port()}"
        self.numbers = itertools.count()
        (self.home / "data").mkdir()

    def start(self, words, off="", path=None, env=(), ready=True, **how):
        self.log.write_text("")
        self.spawn([path or program(), self.id, self.peers, *words.split()], {"RGUARD_TEST_OFF": off, **dict(env)},
                   cwd=self.home, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0, **how)
        self.test.enterContext(self.process)
        self.test.addCleanup(self.process.kill)
        if ready:
            self.test.assertEqual(self.line(), "ready", self.said())
        return self

    def line(self):
        """Returns the next line of output, or "" once the process has ended."""
        if not select.select([self.process.stdout], [], [], PATIENCE)[0]:
            raise TimeoutError(f"no answer\n{self.said()}")
        return self.process.stdout.readline().decode().strip()

    def send(self, line):
        self.process.stdin.write(f"{line}\n".encode())

    def ask(self, line):
        """Returns the answer. That is "ready" if the process has restarted instead."""
        self.send(line)
        return self.line()

    def arm(self):
        (self.home / "armed").touch()

    def once(self, bug, verb="put"):
        self.arm()
        return self.ask(f"{verb} once {bug}")

    def info(self, line="info"):
        """Returns the fields of the answer. Asks again after a restart, which may have lost the question."""
        number = next(self.numbers)
        self.send(f"{line} {number}")
        while not re.fullmatch(f"role=.* {number}", answer := self.line()):
            self.test.assertNotEqual(answer, "", self.said())
            if answer == "ready":
                number = next(self.numbers)
                self.send(f"{line} {number}")
        return {key: int(value) if value.isdigit() else value for key, value in re.findall(r"(\w+)=(\w+)", answer)}

    def shows(self, **fields):
        until(lambda: fields.items() <= self.info().items(), fields)

    def exit_code(self):
        return self.process.wait(PATIENCE)

    def said(self):
        return self.log.read_text(errors="replace")

    def discards(self):
        """Returns how often the engine has been told to replace its database, since the test last started it."""
        return self.said().count("the engine discards its database")


class Test(unittest.TestCase):
    def setUp(self):
        self.enterContext(contextlib.chdir(self.enterContext(tempfile.TemporaryDirectory(dir=SCRATCH))))

    def alone(self, words, off="", **how):
        """Starts a cluster of one, and gives it a first entry."""
        node = Engine(self).start(words, off, **how)
        until(lambda: node.ask("put nothing").startswith("OK"))
        return node

    def three(self, words, off=""):
        """Returns the three nodes of a cluster with a first entry, the leader first."""
        peers = ",".join(f"127.0.0.1:{free_port()}" for _ in range(3))
        nodes = [Engine(self, id, peers).start(words, off) for id in (1, 2, 3)]
        for node in nodes:
            node.shows(peers=2)
        leader = until(lambda: next((n for n in nodes if n.ask("put nothing").startswith("OK")), None))
        until(lambda: len({node.info()["count"] for node in nodes}) == 1)
        return sorted(nodes, key=lambda node: node is not leader)

    def says(self, node, *patterns):
        """Waits for messages that are themselves the thing tested. For all else there are events and shows()."""
        for pattern in patterns:
            until(lambda: re.search(pattern, node.said(), re.S), pattern)


class Restart(Test):
    def test_each_fault_restarts_the_process_and_loses_nothing(self):
        for bug, kind, where in (("wild", "wild", "store_wildly"), ("smash", "signal", ""),
                                 ("recurse", "stack_overflow", "recurse"), ("abort", "signal", "strike"),
                                 ("malloc", "wild", "break_malloc"), ("throw", "exception", "throw_exception"),
                                 ("spin", "timeout", "spin")):
            with self.subTest(bug):
                node = self.alone("restart rollback" + " impatient" * (bug == "spin"))
                self.assertEqual(node.once(bug), "ready", node.said())
                node.shows(count=2, restarts=1, violations=1, state="serving")
                self.assertGreater(await_event(node, "violation", kind=kind)["index"], 0)
                await_event(node, "restart", restarts=1)
                self.assertRegex(node.said(), f"last run ended by: violation={kind} .*{where}")
                self.assertRegex(node.ask("metrics"), rf'kind="{kind}"}} 1;.*;raftguard_restarts_total 1;')

    def test_a_restart_waits_for_a_lock_that_another_process_shares(self):
        """The test takes a copy of the descriptor, as a child of posix_spawn() has until it runs its program."""
        node, pidfd_getfd = self.alone("restart"), 438
        lock = until(lambda: next(fd for fd in Path(f"/proc/{node.process.pid}/fd").iterdir()
                                  if fd.readlink().name == "lock"))
        process = os.pidfd_open(node.process.pid)
        self.addCleanup(os.close, process)
        if (copy := ctypes.CDLL(None).syscall(pidfd_getfd, process, int(lock.name), 0)) < 0:
            self.skipTest("this machine allows no pidfd_getfd()")
        node.arm()
        node.send("put once wild")
        stays(lambda: node.process.poll() is None, "the process waits", 1)
        os.close(copy)
        node.shows(count=2, state="serving")

    def test_a_leader_hands_over_and_comes_back(self):
        leader, *others = nodes = self.three("restart", "early_election")  # That would count as a notice too.
        before = leader.info()["count"]
        self.assertEqual(leader.once("wild"), "ready")
        until(lambda: any(node.info()["notices"] for node in others))
        for node in nodes:
            node.shows(count=before + 1, restarts=int(node is leader))

    def test_the_engine_is_not_left_by_a_jump(self):
        node = self.alone("restart arena declares rollback")
        self.assertEqual(node.once("free_twice"), "ready")
        node.shows(count=2, violations=1)
        self.assertNotIn("rollback\n", node.said())

    def test_an_exception_passes_no_catch_around_the_loop(self):
        node = self.alone("restart")
        self.assertEqual(node.once("throw"), "ready")
        self.assertIn("out_of_range: no such key", node.said())
        node = self.alone("restart", "apply_exception")
        node.once("throw")
        self.assertEqual(node.exit_code(), 4)

    def test_threads_that_fault_at_once_cause_one_restart(self):
        node = self.alone("restart")
        self.assertEqual(node.once("threads"), "ready")
        node.shows(count=2, restarts=1, violations=1)

    def test_nobody_is_answered_while_another_thread_restarts_the_process(self):
        node = self.alone("restart")
        node.send("read linger")
        select.select([node.process.stdout], [], [], 0.2)  # A wrong answer gets time to come first.
        (node.home / "go").touch()
        self.assertEqual(node.line(), "ready")

    def test_a_fault_on_the_way_does_not_prevent_the_restart(self):
        node = self.alone("restart")
        node.ask("now hook")
        self.assertEqual(node.once("wild"), "ready")

    def test_a_child_that_faults_is_not_the_replica(self):
        def hands_over(nodes):
            notices = sum(node.info()["notices"] for node in nodes)
            for node in nodes:
                self.assertEqual(node.ask("now child"), "OK 0")
                self.assertFalse((node.home / "data/crash").exists())
            until(lambda: any(node.ask("put nothing").startswith("OK") for node in nodes))
            return sum(node.info()["notices"] for node in nodes) > notices

        nodes = self.three("restart")
        until(lambda: not hands_over(nodes))  # A leader on a busy machine may hand over by itself.

    def test_the_new_image_starts_as_the_first_did(self):
        def looks(node):
            status = re.findall(r"(?:Name|SigBlk|SigIgn):.*", node.proc("status").read_text())
            descriptors = sorted(re.sub(r"\d", "", os.readlink(fd)) for fd in node.proc("fd").iterdir())
            return (status, [d for d in descriptors if d.startswith(("socket", "pipe", "/memfd", "/dev"))],
                    node.proc("cmdline").read_bytes(), node.proc("environ").read_bytes(),
                    os.readlink(node.proc("cwd")), node.info()["timer"],
                    sum(len(t.read_text().split()) for t in node.proc("task").glob("*/children")))

        inherited = self.enterContext(open("/dev/zero"))
        path = Path(shutil.copy(program(), "engine")).resolve()
        node = self.alone("restart watch", path=path, pass_fds=[inherited.fileno()],
                          env={"RGUARD_BUNDLE_MIB": "0"})  # The descriptors of a bundle come and go.
        before = looks(node)
        path.unlink()
        path.write_text("#!/bin/sh\nexit 5\n")
        path.chmod(0o700)
        node.ask("now mess")
        self.assertEqual(node.ask("now threads"), "ready", node.said())
        node.shows(count=1)
        self.assertEqual(looks(node), before)
        self.assertEqual(node.end(), -signal.SIGTERM)

    def test_faults_in_reads_do_not_lengthen_the_pause(self):
        node = self.alone("restart short_reads")
        for line in "read wild", "read abort", "read spin", "read wild", "now wild":
            self.assertEqual(node.ask(line), "ready")
        self.assertEqual([event["pause_ms"] for event in events(node, "restart")], [0, 100, 100, 100, 200])
        await_event(node, "violation", kind="timeout")
        self.assertRegex(node.ask("read nothing"), "^OK")
        self.assertRegex(node.ask("now slow"), "^OK")

    def test_a_long_read_is_only_logged_by_default(self):
        node = self.alone("restart impatient")
        node.send("read wait")
        self.says(node, "a read has not returned")
        (node.home / "go").touch()
        self.assertRegex(node.line(), "^OK")

    def test_process_1_restarts_and_ends_like_any_other(self):
        unshare = "unshare --pid --fork --mount-proc --kill-child"
        needs_to_run(f"{unshare} true")
        first = Path("first").resolve()
        first.write_text(f'#!/bin/sh\nexec {unshare} {program()} "$@"\n')
        first.chmod(0o700)
        node = self.alone("restart watch", path=first)
        pid = int(node.proc(f"task/{node.process.pid}/children").read_text())
        for restarts, bug in enumerate(("wild", "abort"), 1):
            self.assertEqual(node.once(bug), "ready")
            node.shows(count=1 + restarts, restarts=restarts)
        self.assertEqual([event["kind"] for event in events(node, "violation")], ["wild", "signal"])
        until(lambda: len("".join(f.read_text() for f in Path(f"/proc/{pid}").glob("task/*/children")).split()) == 1,
              "the watchdog to be the only child", ignoring=OSError)
        os.kill(pid, signal.SIGABRT)
        self.assertEqual(node.exit_code(), 128 + signal.SIGABRT)

    def test_a_failed_disk_and_an_operator_end_the_process(self):
        node = self.alone("restart durable")
        (node.home / "disk_fails").touch()
        self.assertEqual((node.ask("put nothing"), node.exit_code()), ("", -signal.SIGABRT))
        (node.home / "disk_fails").unlink()
        node.start("restart durable")
        self.assertEqual(node.end(signal.SIGABRT), -signal.SIGABRT)
        node.start("restart durable").shows(count=2)
        self.assertEqual(node.discards(), 0)

    def test_a_host_restarts_with_all_groups_and_blames_one(self):
        node = self.alone("restart host durable")
        self.assertEqual(node.once("wild"), "ready")
        node.shows(count=2, restarts=1, violations=1)
        self.assertEqual([node.info("other")[key] for key in ("restarts", "violations")], [1, 0])
        self.assertEqual(node.ask("now wild"), "ready")
        node.shows(count=2)
        self.assertEqual(node.discards(), 2)

    def test_a_report_of_asan_restarts(self):
        if subprocess.run("cc -fsanitize=address -xc - -o probe && ./probe", shell=True, input=b"int main(){}",
                          capture_output=True).returncode != 0:
            self.skipTest("needs AddressSanitizer")
        node = self.alone("restart", path=program("-fsanitize=address"), env={"ASAN_OPTIONS": "symbolize=0"})
        self.assertEqual(node.once("overrun"), "ready")
        self.assertGreater(await_event(node, "violation", kind="asan")["index"], 0)
        node.shows(count=2)
        self.assertEqual(node.once("abort"), "ready")
        self.says(node, "it happened at:.*strike")


class FailingEntries(Test):
    def test_an_operator_tries_it_again(self):
        node = self.alone("restart")
        self.assertEqual((node.ask("put wild"), node.exit_code()), ("", 3))
        self.assertEqual(node.start("restart", ready=False).exit_code(), 3)
        self.assertTrue(events(node, "restart"), node.said())
        node.start("restart immune").shows(count=2, state="serving")

    def test_a_supervisor_does_not_restart_it_for_ever(self):
        node = self.alone("")
        node.send("put wild")
        codes = [node.exit_code()] + [node.start("", ready=False).exit_code() for _ in range(2)]
        self.assertEqual(codes, [-signal.SIGSEGV, -signal.SIGSEGV, 3])

    def test_a_slow_apply_gets_more_time(self):
        node = self.alone("restart impatient")
        node.ask("put slow")
        node.shows(count=2, state="serving")

    def test_a_stuck_apply_is_logged_under_every_policy(self):
        node = self.alone("impatient")
        node.send("put wait")
        self.says(node, "the apply of entry . has not returned")
        (node.home / "go").touch()
        self.assertRegex(node.line(), "^OK")
        self.says(node, "has taken more than 199 ms")
        node = self.alone("impatient", "apply_timeout")
        self.assertRegex(node.ask("put slow"), "^OK")
        self.assertNotIn("has not returned", node.said())

    def test_a_fault_inside_malloc_does_not_hang(self):
        node = self.alone("rewind rollback")
        self.assertEqual((node.once("malloc"), node.exit_code()), ("", -signal.SIGSEGV))

    def test_a_fault_anywhere_costs_a_durable_state(self):
        node = self.alone("durable")
        self.assertEqual((node.ask("now smash"), node.exit_code()), ("", -signal.SIGABRT))
        node.start("durable").shows(count=1)
        self.assertTrue(node.discards())
        node.kill()
        (node.home / "data/crash").touch()  # A full disk leaves this much of the record.
        node.start("durable").shows(count=1)
        self.assertTrue(node.discards())


class GuardedHeap(Test):
    def test_an_overrun_is_neither_committed_nor_answered(self):
        for off in ("", "heap_before_commit"):
            node = self.alone("durable", off, env=HEAP)
            index = int(node.ask("put nothing").split()[1]) + 1
            self.assertEqual(node.once("overrun"), "ready")
            node.shows(count=3)
            self.assertEqual(f"commit of {index}\n" in node.said().partition("fatal fault")[0], bool(off))
            await_event(node, "violation", kind="canary", arena="heap", index=index)
            self.assertTrue(node.discards())
        self.assertRegex(node.ask("metrics"), "raftguard_heap_bytes [1-9]")

    def test_the_sweep_leaves_an_apply_its_own_damage(self):
        node = self.alone("", env=HEAP)
        index = int(node.ask("put nothing").split()[1]) + 1
        self.assertEqual(node.once("overrun_slowly"), "ready")
        await_event(node, "violation", kind="canary", index=index)

    def test_an_apply_that_the_sweep_has_waited_for_is_neither_committed_nor_answered(self):
        for words in ("", "durable"):
            node = self.alone(words, env=HEAP)
            node.ask("now allocate")
            index = int(node.ask("put nothing").split()[1]) + 1
            self.assertEqual(node.once("overrun_old_slowly"), "ready")
            self.assertNotIn(f"commit of {index}\n", node.said().partition("fatal fault")[0])
            await_event(node, "violation", kind="canary", index=0)

    def test_the_sweep_does_not_wait_for_ever(self):
        node = self.alone("", env=HEAP)
        self.assertEqual(node.once("overrun_and_wait"), "ready")
        await_event(node, "violation", kind="canary")

    def test_applies_and_reads_are_checked(self):
        for verb, switch in (("put", "heap_entry"), ("read", "heap_read")):
            self.assertEqual(self.alone("", env=HEAP).once("overrun", verb), "ready")
            self.assertRegex(self.alone("", f"{switch},heap_sweep", env=HEAP).once("overrun", verb), "^OK")

    def test_no_snapshot_is_kept_of_a_damaged_heap(self):
        for off in ("", "heap_snapshot,heap_sweep"):
            node = self.alone("snapshots", off, env=HEAP)
            node.ask("now allocate")
            node.arm()
            index = int(node.ask("put once overrun_old").split()[1])

            def kept():
                taken = re.findall(r'"taken","index":(\d+)', node.said().partition("fatal fault")[0])
                return any(int(at) >= index for at in taken)

            until(lambda: kept() or node.ask("put nothing") == "ready")
            self.assertEqual(kept(), bool(off))

    def test_what_no_rewind_cures_restarts(self):
        node = self.alone("rewind arena declares", env=HEAP)
        node.once("free_twice")
        node.shows(count=2, rewinds=1, restarts=0, state="serving")
        until(lambda: node.ask("put nothing").startswith("OK"))
        self.assertEqual(node.once("wild"), "ready")
        node.shows(count=4, violations=2)

    def test_aborting_can_be_chosen(self):
        node = self.alone("abort", env=HEAP)
        self.assertEqual((node.once("overrun"), node.exit_code()), ("", -signal.SIGABRT))


class UndeclaredArenas(Test):
    def test_a_violation_is_logged_then_rolled_back_then_reloaded(self):
        for words, off in (("flag", "undeclared_seen"), ("", "")):
            node = self.alone(f"rewind arena journal rollback {words}", off)
            node.once("free_twice")
            node.shows(count=2, rewinds=0, reloads=1, state="serving")
            self.assertRegex(node.said(), '(?s)"kind":"double_free".*\nrollback\n.*"to":"rolled_back"')

    def test_the_scrubber_poisons_nobody(self):
        for words, off, reloads in (("rewind flag images", "", 0), ("rewind", "", 1), ("restart", "", 0),
                                    ("rewind", "undeclared_seen", None)):
            node = self.alone(f"arena {words}", off)
            for _ in range(8):
                until(lambda: node.ask("put nothing").startswith("OK") or node.info()["state"] == "poisoned")
                node.ask("scrub")
            node.shows(**{"state": "poisoned"} if off else {"state": "serving", "count": 9, "reloads": reloads})
