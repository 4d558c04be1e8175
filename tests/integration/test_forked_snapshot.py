# SPDX-License-Identifier: Apache-2.0
"""A plain snapshot() stops nobody: it runs in a child, or the members call it in turn. The node is saving_engine.c."""
import errno
import functools
import os
import re
import signal
import subprocess
from pathlib import Path

import test_restart
from cluster import free_port, run, stays, until
from observe import await_event, events
from test_restart import BUILD, HEAP, SCRATCH, Engine, compiled


@functools.cache
def program() -> Path:
    libraries = re.findall(r"(?<!\S)-(?:l|L|Wl,)\S+", (BUILD / "link.flags").read_text())
    out = SCRATCH / "saving"
    subprocess.run(["cc", compiled("cc", "saving_engine.c"), compiled("cc", "front_end.c"), BUILD / "libraftguard.a",
                    *libraries, "-o", out], check=True)
    return out


def calls(node: Engine) -> list[tuple[str, int, int, int]]:
    """Returns for each call of snapshot() where it ran, its process, whether the node led, and its time."""
    found = re.findall(r"saving in=(\w+) pid=(\d+) leads=(\d) at=(\d+)\n", node.said())
    return [(where, int(pid), int(leads), int(at)) for where, pid, leads, at in found]


def places(node: Engine) -> list[str]:
    return [call[0] for call in calls(node)]


def behave(node: Engine, how: str) -> None:
    (node.home / "snapshot").write_text(how)


def put(node: Engine) -> bool:
    return bool(node.ask("put nothing").startswith("OK"))


def save(node: Engine) -> int:
    """Applies an entry on a lone node, asks for a snapshot, and returns the status."""
    until(lambda: put(node))
    return int(node.ask("now snapshot").split()[0])


def status(node: Engine) -> str:
    return str(run(f"rguard-status {node.peers}")[1])


def has_ended(pid: int) -> bool:
    """An orphan stays a zombie where process 1 reaps nobody."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().split(") ")[-1][0] == "Z"
    except (FileNotFoundError, ProcessLookupError):
        return True


class Test(test_restart.Test):
    def node(self, words: str, off: str = "", heap: bool = False) -> Engine:
        node: Engine = self.alone(words, off, path=program(), env=HEAP if heap else {})
        return node

    def waiting_child(self, node: Engine, how: str = "wait") -> int:
        """Begins a snapshot whose child waits until the file "snapshot" is removed."""
        behave(node, f"child {how}")
        self.assertEqual(node.ask("now begin"), "OK 0")
        return int(until(lambda: calls(node))[0][1])

    def is_reaped(self, pid: int) -> None:
        until(lambda: not Path(f"/proc/{pid}").exists(), "the child to be reaped")


class Child(Test):
    def test_the_loop_goes_on_and_the_snapshot_has_the_state_at_the_fork(self) -> None:
        for words in "", "arena watch no_sigchld":
            with self.subTest(words):
                node = self.node(f"fork {words}", heap=True)
                before = node.info()["count"]
                child = self.waiting_child(node)
                until(lambda: put(node))
                os.kill(child, signal.SIGTERM)  # That is meant for the program, and does not reach the child.
                (node.home / "snapshot").unlink()
                await_event(node, "snapshot", outcome="taken")
                self.is_reaped(child)
                node.kill()
                node.start(f"fork {words}", path=program())
                self.says(node, f"restored count={before}\n")
                until(lambda: node.info()["count"] > before)

    def test_it_has_no_socket_and_ends_with_its_parent(self) -> None:
        node = self.node("fork watch")
        child = self.waiting_child(node)
        files = [os.readlink(fd) for fd in Path(f"/proc/{child}/fd").iterdir() if fd.name not in ("1", "2")]
        self.assertEqual([file[:5] for file in files if file not in ("/dev/null", str(node.home / "snapshot"))],
                         ["pipe:"])
        node.kill()
        until(lambda: has_ended(child))

    def test_a_log_line_lands_in_no_other_file_and_none_is_written_twice(self) -> None:
        node = self.node("fork")
        self.assertEqual(node.ask("now buffer"), "OK 0")
        behave(node, "child log")
        self.assertEqual(save(node), 0)
        self.assertEqual(node.ask("now flush"), "OK 0")
        self.assertEqual(node.said().count("a line of the parent"), 1)
        self.assertEqual((node.home / "diary").read_text(), "a line of the parent\n")

    def test_memory_grows_by_the_snapshot_and_by_what_changes_meanwhile(self) -> None:
        def states(*pids: int) -> float:
            """Returns the memory of these processes as a multiple of the state's 32 MiB."""
            rollups = "".join(Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in pids)
            return sum(map(int, re.findall(r"Pss_Anon: +(\d+)", rollups))) / 32768
        node = self.node("fork large")
        rest = states(node.process.pid) - 1
        child = self.waiting_child(node)
        self.says(node, "copied")
        self.assertAlmostEqual(states(node.process.pid, child) - rest, 2, delta=0.4)
        self.assertEqual(node.ask("now change"), "OK 0")
        self.assertAlmostEqual(states(node.process.pid, child) - rest, 3, delta=0.4)

    def test_it_ends_with_a_restart_a_close_or_an_exit(self) -> None:
        for line in "now crash", "now close", "now exit":
            with self.subTest(line):
                node = self.node("fork")
                child = self.waiting_child(node)
                node.send(line)
                if line == "now exit":
                    self.assertEqual(node.exit_code(), 0)
                    until(lambda: has_ended(child))
                else:
                    self.is_reaped(child)
                self.assertEqual(list(node.home.glob("data/snapshot-*")), [])

    def test_a_child_that_overruns_an_old_block_stores_nothing(self) -> None:
        # The switch is "heap_snapshot".
        node = self.node("fork", heap=True)
        behave(node, "child overrun")
        self.assertEqual(save(node), -errno.ECHILD)
        self.assertEqual(list(node.home.glob("data/snapshot-*")), [])

    def test_a_state_that_the_child_calls_damaged_is_rebuilt(self) -> None:
        node = self.node("fork")
        behave(node, "child damaged")
        node.send("now begin")
        until(lambda: node.info()["violations"] == 1)

    def test_a_child_that_sleeps_shows_in_the_status_and_is_killed_without_an_apply_timeout(self) -> None:
        shown, killed = self.node("fork patient hasty"), self.node("fork patient hasty", "child_minute")
        child = self.waiting_child(shown, "hang")
        behave(killed, "child hang")
        until(lambda: save(killed) == -errno.ETIMEDOUT)
        self.is_reaped(calls(killed)[0][1])
        until(lambda: f"TROUBLE snapshot_hangs: member 1: process {child}," in status(shown))
        self.assertIn("is killed after 61 s", status(shown))
        os.kill(child, signal.SIGKILL)
        until(lambda: "snapshot_hangs" not in status(shown))

    def test_a_child_that_makes_progress_is_not_killed(self) -> None:
        """Each child may be without progress for 1.5 s. The one that fills memory has an apply timeout."""
        def begin(off: str) -> list[Engine]:
            nodes = []
            for words, how in ("large", "fill"), ("patient", "wait"), ("patient", "delegate"):
                nodes.append(self.node(f"fork hasty {words}", f"child_minute{off}"))
                self.waiting_child(nodes[-1], how)
            return nodes
        spared, blind = begin(""), begin(",child_progress")
        for node in blind:
            await_event(node, "snapshot", outcome="failed")
        for node in spared:
            until(lambda: re.search(r"note slow_snapshot: .* for ([3-9]|\d\d+) s", status(node)))
        for node in spared + blind:
            (node.home / "snapshot").unlink()
        for node in spared:
            await_event(node, "snapshot", outcome="taken")
            self.assertEqual(len(calls(node)), 1)

    def test_after_two_failures_the_loop_saves_and_children_are_tried_ever_more_rarely(self) -> None:
        node = self.node("fork")
        behave(node, "child crash")
        self.assertEqual([save(node) == 0 for _ in range(6)], [False, False, True, False, True, True])
        behave(node, "")
        self.assertEqual([save(node), save(node)], [0, 0])
        self.assertEqual(places(node), "child child loop child loop loop child child".split())

    def test_a_group_of_a_host_forks(self) -> None:
        node = self.node("fork host often")
        until(lambda: put(node) and events(node, "snapshot", outcome="taken"))
        self.assertEqual(set(places(node)), {"child"})

    def test_a_process_has_two_children_at_most(self) -> None:
        node = self.node("fork hasty")
        behave(node, "child wait")
        for _ in range(4):
            self.assertEqual(node.ask(f"now open 127.0.0.1:{free_port()}"), "OK 0")
        until(lambda: node.said().count("wants a snapshot") == 4 and len(calls(node)) >= 2)
        stays(lambda: len(calls(node)) == 2, "two children, for longer than a request would wait", 0.6)
        (node.home / "snapshot").unlink()
        await_event(node, "snapshot", 4, outcome="taken")

    def test_the_flag_is_refused_where_a_child_would_lack_the_state(self) -> None:
        for word, said in ("durable", "durable"), ("alias", "RGUARD_SEAL_ALIAS"):
            with self.subTest(word):
                node = Engine(self).start(f"fork {word}", path=program(), ready=False)
                self.assertEqual(node.exit_code(), 3)
                self.assertRegex(node.said(), f"RGUARD_ENGINE_FORK.*{said}")


class Turns(Test):
    def cluster(self, words: str) -> list[Engine]:
        """Returns three nodes, each of which has found that its snapshot() is slow."""
        peers = ",".join(f"127.0.0.1:{free_port()}" for _ in range(3))
        nodes = [Engine(self, id, peers) for id in (1, 2, 3)]
        for node in nodes:
            behave(node, "slow")
            node.start(words, path=program())
        self.write(nodes)
        for node in nodes:
            until(lambda: node.ask("now snapshot").startswith("0 "))
        return nodes

    def write(self, nodes: list[Engine]) -> Engine:
        """Returns the node that has taken a write, once all have applied that."""
        leader: Engine = until(lambda: next(filter(put, nodes), None))
        until(lambda: len({node.info()["count"] for node in nodes}) == 1)
        return leader

    def test_members_take_turns_and_the_leader_hands_over_first(self) -> None:
        nodes = self.cluster("")
        self.write(nodes)
        for node in nodes:
            node.log.write_text("")
        for node in nodes:
            node.send("now snapshot")
        for node in nodes:
            node.line()
        spans = sorted((calls(node)[0][3], int(re.findall(r"saved at=(\d+)", node.said())[0])) for node in nodes)
        self.assertTrue(spans[0][1] <= spans[1][0] and spans[1][1] <= spans[2][0], spans)
        self.assertEqual([calls(node)[0][2] for node in nodes], [0, 0, 0])

        # A leader that the others cannot do without stays.
        leader = self.write(nodes)
        gone = next(node for node in nodes if node is not leader)
        gone.kill()
        nodes.remove(gone)
        leader = self.write(nodes)
        leader.log.write_text("")
        leader.ask("now snapshot")
        self.assertFalse(events(leader, "handover"))
