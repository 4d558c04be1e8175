# SPDX-License-Identifier: Apache-2.0
"""The watchdog of real nodes. They have no election timeout, so whoever leads next does so by a handover message."""
import contextlib
import os
import random
import re
import signal
import socket
import subprocess
from pathlib import Path

from cluster import BIN, NO_TIMEOUT, PATIENCE, ClusterTest, RaftCluster, stays, until


def proc(pid, file):
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/{file}").read_text()
    return ""


def watchers(node):
    return [int(p.name) for p in Path("/proc").glob("[0-9]*")
            if re.search(rf"\(rguard-watch\) [^Z] {node.process.pid} ", proc(p.name, "stat"))]


def udp(node):
    return "127.0.0.1", int(node.address.split(":")[1])


def ignored(node):
    return node.metrics()["notices_ignored_total"]


class Watched(ClusterTest):
    def grow(self, flags="", off=""):
        """Returns three nodes, the leader first. Until they are ready, no stall of the leader makes them campaign."""
        self.expect(0, "^", "matrix-engines keygen key")
        self.cluster = RaftCluster(self, f"{NO_TIMEOUT} --watch on {flags}", off, size=1).found()
        for _ in range(2):
            node = self.cluster.new_node()
            self.arm(self.cluster.join(node), "raftlog/notice", "return(1)")
            self.cluster.change(f"promote {node.id}")
        self.cluster.write()
        self.cluster.settle().converge()
        for node in self.cluster.nodes:
            self.arm(node, "raftlog/notice", "off")
        return self.cluster.nodes

    def heir(self, nodes):
        return until(lambda: [node for node in nodes if node.leads() and node.ask("GET k0") == "v0"], "an heir")[0]


class Handover(Watched):
    def test_sigkill_with_tls(self):
        leader, *others = self.grow("--key-file key --watch 600000", off="early_election")
        watcher, = watchers(leader)
        leader.kill()
        self.heir(others)
        until(lambda: not re.search(r"\) [^Z]", proc(watcher, "stat")))

    def test_sigkill_without_a_watcher(self):
        leader, *others = self.grow("--key-file key --watch off")
        self.assertEqual(watchers(leader), [])
        leader.kill()
        self.heir(others)

    def test_a_hung_loop(self):
        leader, *others = self.grow(off="path_lost")
        self.arm(leader, "raftlog/tick", "hang")
        self.heir(others)
        self.arm(leader, "raftlog/tick", "off")
        until(lambda: leader.metrics().get('stalls_total{of="loop"}') and not leader.leads())

    def test_a_stopped_process(self):
        leader, *others = self.grow()
        with leader.frozen():
            self.heir(others)

    def test_a_leader_that_hears_nobody(self):
        leader, *others = self.grow("--watch 25", off="stall_learn,watcher")
        with others[0].frozen(), others[1].frozen():
            until(lambda: leader.metrics()['stalls_total{of="path"}'])
        self.heir(others)

    def test_waiting_for_a_processor_is_no_stall(self):
        if proc("self", "schedstat") in ("", "0 0 0\n"):
            self.skipTest("the kernel does not count waits for a processor")
        leader, follower, other = self.grow(off="stall_learn,path_lost")
        for node in follower, other:
            self.arm(node, "raftlog/notice", "return(1)")
        before = ignored(follower)
        hog = self.enterContext(subprocess.Popen(["sh", "-c", "while :; do :; done"]))
        self.addCleanup(hog.kill)
        threads = [int(task.name) for task in leader.proc("task").iterdir()]
        for pid in hog.pid, *threads:
            os.sched_setaffinity(pid, {min(os.sched_getaffinity(0))})
        for pid in threads:
            os.sched_setscheduler(pid, os.SCHED_IDLE, os.sched_param(0))
        stays(lambda: ignored(follower) == before, "no handover message", 1)


class Process(Watched):
    def test_it_has_nothing_of_its_parent_and_comes_back(self):
        def files(pid):
            found = set()
            for fd in Path(f"/proc/{pid}/fd").iterdir():
                with contextlib.suppress(FileNotFoundError):
                    found.add(os.readlink(fd))
            return found
        cluster = RaftCluster(self, "--watch on --kind disk", size=1).found()
        node = cluster.leader()
        first, = until(lambda: watchers(node))
        os.kill(first, signal.SIGKILL)
        second, = until(lambda: set(watchers(node)) - {first})
        until(lambda: node.metrics()["watched"])
        os.kill(second, signal.SIGTERM)
        self.assertEqual(files(second) & files(node.process.pid), set())
        self.assertLess(int(re.search(r"RssAnon:\s*(\d+)", proc(second, "status"))[1]), 256)
        self.assertNotRegex(proc(second, "maps"), r"heap|libc|io_uring|\.mdb")
        self.assertEqual(proc(second, "stat").split()[37], "0", "its exit signal")
        cluster.write()
        self.assertEqual((watchers(node), node.info()["violations"]), ([second], "0"))
        node.stop()
        self.assertEqual(proc(second, "stat"), "")

    def test_its_code_needs_no_library(self):
        self.expect(0, "^$", f"nm -u {BIN.parent}/obj/raftlog/watchdog/process.o")


class Notices(Watched):
    def overhear(self, flags):
        """Returns a leader, a follower that has not listened, and what the watcher has sent to a node that is gone."""
        leader, follower, absent = self.grow(f"--watch 700 {flags}", off="path_lost,spared")
        self.arm(follower, "raftlog/notice", "return(1)")
        absent.kill()
        with socket.socket(type=socket.SOCK_DGRAM) as ear, leader.frozen():
            ear.bind(udp(absent))
            ear.settimeout(PATIENCE)
            notice = ear.recv(2048)
            until(lambda: ignored(follower) >= 2)
        self.arm(follower, "raftlog/notice", "off")
        return leader, follower, notice

    def flood(self, node, datagrams):
        """Sends them in doses that a socket holds, and requires that they change nothing."""
        term, count = node.info()["term"], ignored(node)
        with socket.socket(type=socket.SOCK_DGRAM) as mouth:
            for at in range(0, len(datagrams), 100):
                for datagram in datagrams[at:at + 100]:
                    mouth.sendto(datagram, udp(node))
                    count += 1
                until(lambda: ignored(node) >= count)
        self.cluster.write()
        self.cluster.check()
        self.assertEqual({member.info()["term"] for member in self.cluster.up()}, {term})

    def spoilt(self, notice):
        def flipped():
            at = dice.randrange(40)
            return notice[:at] + bytes([notice[at] ^ 1 << dice.randrange(8)]) + notice[at + 1:]
        dice = random.Random(1)
        ways = (flipped, lambda: notice[:dice.randrange(len(notice))], lambda: notice[:72] + dice.randbytes(40),
                lambda: notice + dice.randbytes(dice.randrange(1, 1200)), lambda: dice.randbytes(len(notice)))
        return [way() for way in 400 * ways]

    def test_with_tls_spoilt_and_repeated_ones_are_ignored(self):
        _, follower, notice = self.overhear("--key-file key")
        self.flood(follower, self.spoilt(notice) + [notice] * 500)

    def test_in_plain_text_they_are_ignored_too(self):
        _, follower, notice = self.overhear("")
        self.flood(follower, self.spoilt(notice) + [notice] * 500)
