# SPDX-License-Identifier: Apache-2.0
"""What a container changes for a node: it is process 1, its output may go unread, and probes decide its fate."""
import contextlib
import fcntl
import http.client
import os
import re
import signal
import socket
import subprocess
from pathlib import Path

from cluster import BIN, NO_WATCHDOG, PATIENCE, ClusterTest, KvNode, free_port, needs, peers, run, until
from observe import needs_to_run

ALONE = "--election 40 --heartbeat 10 "  # An empty node that is alone waits for most of an election timeout.


def children(pid):
    return [int(c) for task in Path(f"/proc/{pid}/task").iterdir() for c in (task / "children").read_text().split()]


def get(node, path, seconds=PATIENCE):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", node.http, timeout=seconds)) as connection:
        connection.request("GET", path)
        with connection.getresponse() as reply:
            return reply.read().decode().strip()


def metric(node, name):
    return int(re.search(rf"^raftguard_{name} (\d+)", get(node, "/metrics"), re.M)[1])


class Probed(KvNode):
    def __init__(self, test, id=1):
        super().__init__(test, id)
        self.http = free_port()

    def line(self, flags, members=None):
        return super().line(f"--metrics 127.0.0.1:{self.http} {flags}", members)

    def launch(self, prefix=(), flags="", stderr=None, **env):
        """Starts the node behind the command `prefix`, and waits for nothing."""
        env |= {"PATH": f"{BIN}:{os.environ['PATH']}", "RGUARD_FAILPOINTS_SOCK": f"{self.port}.sock",
                "RGUARD_FOUNDING": "all-empty"}
        self.flags = flags
        with self.log.open("w") as log:
            self.process = subprocess.Popen([*prefix, *self.line(ALONE + flags).split()], env=env,
                                            stderr=log if stderr is None else stderr)
        self.test.addCleanup(self.kill)
        return self

    def serving(self):
        until(lambda: self.ask("SET a 1") == "+OK")
        return self

    def strike(self, failpoint, program):
        """Sends a write to the armed node. An idle log writes a mark, which may end the node before that."""
        self.test.arm(self, failpoint, program)
        with contextlib.suppress(ConnectionError):
            self.socket().sendall(b"SET a 2\r\n")


class Process1(ClusterTest):
    UNSHARE = "unshare --pid --fork --mount-proc --kill-child".split()

    def setUp(self):
        super().setUp()
        needs("nsenter")
        needs_to_run(" ".join(self.UNSHARE) + " true")

    def first(self):
        node = Probed(self).launch(self.UNSHARE).serving()
        node.pid, = children(node.process.pid)
        return node

    def test_a_disk_error_is_not_recorded_as_a_wild_pointer(self):
        node = self.first()
        node.strike("wal/write", "1*errno(EIO)")
        self.assertEqual(node.process.wait(PATIENCE), 128 + signal.SIGABRT)
        self.assertIn("ended by: violation=signal", node.launch().serving().log.read_text())

    def test_failpoints_end_it(self):
        for action, how in ("panic", signal.SIGABRT), ("kill", signal.SIGKILL):
            node = self.first()
            node.strike("kv/apply", action)
            self.assertEqual(node.process.wait(PATIENCE), 128 + how)

    def test_signals_end_it(self):
        for how in signal.SIGABRT, signal.SIGSEGV, signal.SIGHUP:
            node = self.first()
            os.kill(node.pid, how)
            self.assertEqual(node.process.wait(PATIENCE), 128 + how)

    def test_sigterm_ends_the_wait_for_room(self):
        node = Probed(self)
        Path(str(node.port)).mkdir()
        node.launch([*self.UNSHARE, "sh", "-c", f'mount -t tmpfs -o size=4k none {node.port} && exec "$@"', "sh"])
        until(lambda: "waiting for room" in node.log.read_text())
        os.kill(*children(node.process.pid), signal.SIGTERM)
        self.assertEqual(node.process.wait(PATIENCE), 128 + signal.SIGTERM)

    def test_it_reaps_the_watchdog_of_another_node(self):
        first = self.first()
        other = Probed(self).launch(["nsenter", "--pid", "--target", str(first.pid)]).serving()
        pid, = children(other.process.pid)
        watchdog, = children(pid)
        os.kill(pid, signal.SIGKILL)
        until(lambda: not Path(f"/proc/{watchdog}").exists())

    def test_the_watchdog_asks_for_a_short_time_slice(self):
        if tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) < (6, 12):
            self.skipTest("needs Linux 6.12")
        watchdog, = children(self.first().pid)
        if not (found := re.search(r"se.slice *: *(\d+)", run(f"cat /proc/{watchdog}/sched")[1])):
            self.skipTest("the kernel shows no time slices")
        self.assertEqual(found[1], "100000")


class StalledReader(ClusterTest):
    def pipe(self):
        reader, writer = os.pipe()
        fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, 4096)
        return self.held(reader, writer)

    def sockets(self):
        reader, writer = socket.socketpair()
        writer.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        return self.held(reader.detach(), writer.detach())

    def held(self, reader, writer):
        self.addCleanup(os.close, reader)
        self.addCleanup(os.close, writer)
        os.set_blocking(reader, False)
        return reader, writer

    def drain(self, reader):
        text = b""
        with contextlib.suppress(BlockingIOError):
            while True:
                text += os.read(reader, 1 << 16)
        return text.decode()

    def lines_are_dropped_and_counted(self, reader, writer, prefix=()):
        """rguard-kv logs each pass of its loop, and the library prints a line at each tick."""
        node = Probed(self).launch(prefix, stderr=writer, RGUARD_KV_STRETCH="1",
                                   RGUARD_FAILPOINTS=f"raftlog/tick=print({'x' * 100})")
        until(lambda: metric(node.serving(), "dropped_log_lines_total") > 10)
        self.assertTrue(os.get_blocking(writer), "the flag that other processes share")
        told = until(lambda: re.search(r"(?:^|\n)raftguard: lines that .* did not take: (\d+)", self.drain(reader)))
        self.assertIn(int(told[1]), range(1, metric(node, "dropped_log_lines_total") + 1))
        until(lambda: self.drain(reader))
        self.assertEqual(node.end(), 0)

    def test_a_pipe(self):
        self.lines_are_dropped_and_counted(*self.pipe())

    def test_a_socket(self):
        self.lines_are_dropped_and_counted(*self.sockets())

    def test_a_terminal(self):
        try:
            terminal = os.openpty()
        except OSError as error:
            self.skipTest(f"this machine offers no pseudo-terminal: {error}")
        self.lines_are_dropped_and_counted(*self.held(*terminal))

    def test_a_pipe_without_proc(self):
        needs_to_run("unshare --mount mount -t tmpfs none /proc")
        no_proc = ["unshare", "--mount", "sh", "-c", 'mount -t tmpfs none /proc && exec "$@"', "sh"]
        self.lines_are_dropped_and_counted(*self.pipe(), no_proc)

    def test_events_are_dropped_and_counted(self):
        os.mkfifo("events")
        reader = os.open("events", os.O_RDWR | os.O_NONBLOCK)
        self.addCleanup(os.close, reader)
        os.write(reader, bytes(1 << 20))
        node = Probed(self).launch(flags="--events events").serving()
        self.assertGreater(metric(node, "dropped_events_total"), 0)

    def last_lines(self, reads):
        """Ends a node while its pipe is full. With `reads`, the reader comes back when the node waits for it."""
        reader, writer = self.pipe()
        node = Probed(self).launch(stderr=writer).serving()
        self.drain(reader)
        os.write(writer, b"\n" * 4096)
        node.strike("wal/write", "1*errno(EIO)")
        until(lambda: not node.runs() or reads and re.search("sys_poll|poll_sched", node.proc("wchan").read_text()))
        text = self.drain(reader)
        self.assertEqual(node.process.wait(PATIENCE), -signal.SIGABRT)
        return text + self.drain(reader)

    def test_the_last_lines_wait_for_a_reader_that_is_only_late(self):
        until(lambda: "the process ends" in self.last_lines(True))  # A busy machine may make it too late.

    def test_a_stalled_reader_does_not_keep_the_process_from_ending(self):
        self.assertEqual(self.last_lines(False).strip(), "")


class Probes(ClusterTest):
    def cluster(self):
        """Returns three ready nodes, the leader first."""
        nodes = [Probed(self, id) for id in (1, 2, 3)]
        for node in nodes:
            node.start(NO_WATCHDOG + "--election 300", peers(nodes), RGUARD_WAL_BACKEND="thread")
            self.addCleanup(node.kill)
        until(lambda: [get(node, "/ready") for node in nodes] == ["ok"] * 3)
        until(lambda: any(node.ask("MEMBER LEAD 1") and "role:leader" in nodes[0].ask("INFO") for node in nodes))
        until(lambda: [get(node, "/stoppable") for node in nodes[1:]] == ["ok"] * 2)
        return nodes

    def fall_behind(self, nodes):
        """The last node still hears the leader, but its disk takes no more entries."""
        self.arm(nodes[2], "wal/device", "pause")
        until(lambda: any(node.ask("SET a 1") == "+OK" for node in nodes[:2]))

    def test_a_node_that_is_behind_is_not_ready_and_the_others_are_needed(self):
        *_, behind = nodes = self.cluster()
        self.fall_behind(nodes)
        until(lambda: get(behind, "/ready") == "catching up")
        self.assertEqual(metric(behind, "ready"), 0)
        self.assertEqual(get(nodes[0], "/stoppable"), "no majority is ready without this node")
        until(lambda: get(behind, "/stoppable") == "ok")
        self.arm(behind, "wal/device", "off")
        until(lambda: get(behind, "/ready") == get(nodes[0], "/stoppable") == "ok")

        behind.kill()
        waiting = self.enterContext(socket.create_connection(("127.0.0.1", nodes[0].http)))
        waiting.sendall(b"GET /stoppable HTTP/1.0\r\n\r\n")
        get(nodes[0], "/health")
        self.assertEqual(nodes[0].end(), 0, "a client that waits for its answer does not disturb the shutdown")

    def test_a_blocked_node_is_alive_but_not_ready(self):
        def while_blocked():
            """The node tries the entry again from time to time, and that ends it."""
            if not node.runs():
                node.launch(RGUARD_FAILPOINTS="kv/stray=return(wild_pointer)")
            before, health, metrics, after = (get(node, path) for path in ("/ready", "/health", "/metrics", "/ready"))
            return before == after == "blocked" and (health, dict(re.findall(r"^raftguard_(\S+) (\d+)", metrics, re.M)))

        node = Probed(self).launch()
        until(lambda: get(node, "/ready") == "ok")
        self.arm(node, "kv/stray", "return(wild_pointer)")
        node.socket().sendall(b"SET a 2\r\n")
        health, metrics = until(while_blocked)
        self.assertEqual((health, metrics['ladder{state="blocked"}']), ("ok", "1"))
        self.assertEqual(int(metrics["blocked_index"]), int(metrics["applied_index"]) + 1)

    def test_a_node_that_comes_back_is_ready_only_with_the_data(self):
        *others, late = nodes = self.cluster()
        late.stop()  # After a kill its start may have to write, and would wait for the paused disk.
        until(lambda: any(node.ask("SET a 1") == "+OK" for node in others))
        late.start(late.flags, peers(nodes), RGUARD_WAL_BACKEND="thread", RGUARD_FAILPOINTS="wal/device=pause")
        self.addCleanup(late.kill)
        self.assertEqual(until(lambda: {get(late, "/ready")} & {"ok", "catching up"}), {"catching up"})
