# SPDX-License-Identifier: Apache-2.0
"""The watcher of real nodes. Their election timeout is ten minutes: whoever leads next does so by a notice."""
import contextlib
import os
import random
import re
import signal
import socket
import subprocess
import time
import urllib.request
from pathlib import Path

from cluster import BIN, PATIENCE, KvNode, LibraryTest, free_port, run, until


def proc(pid, file):
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/{file}").read_text()
    return ""


def watchers(node):
    return [int(p.name) for p in Path("/proc").glob("[0-9]*")
            if re.search(rf"\(rguard-watch\) [^Z] {node.process.pid} ", proc(p.name, "stat"))]


def metric(node, name):
    page = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{node.metrics}/metrics")
    with page:
        return int(page.read().decode().split(f"\nraftguard_{name} ")[1].split()[0])


def udp(node):
    return "127.0.0.1", int(node.address.split(":")[1])


class Cluster(LibraryTest):
    def start(self, node, flags, members=None, off=""):
        node.metrics = f"127.0.0.1:{free_port()}"
        return node.start(f"--election 600000 --metrics {node.metrics} {flags}", members, off)

    def cluster(self, flags="", off=""):
        """The leader first. It begins alone, since that needs no timeout."""
        first, *others = nodes = self.three()
        self.start(first, flags, off=off)
        self.addCleanup(first.kill)  # a leader that closes waits for an heir
        until(lambda: first.ask("SET a 1") == "+OK")
        for node in others:
            self.start(node, flags, f"--address {node.address} --join {first.address}", off)
            self.addCleanup(node.kill)
            self.arm(node, "raftlog/notice", "return(1)")
            until(lambda: node.address in first.ask("MEMBER LIST"))
            self.expect(0, "done", f"rguard-kv member --at {first.at} promote {node.id}")
        until(lambda: first.ask("MEMBER LIST").count("lag=0") == 3
              and all("peers_connected:2" in node.ask("INFO") for node in nodes))
        for node in others:
            self.arm(node, "raftlog/notice", "off")
        return nodes

    def heir(self, nodes):
        return until(lambda: [n for n in nodes if "role:leader" in n.ask("INFO") and n.ask("GET a") == "1"])[0]


class Handover(Cluster):
    def test_sigkill_with_tls(self):
        run("rguard-kv keygen key")
        leader, *others = self.cluster("--key-file key --watch 600000", off="early_election")
        watcher, = watchers(leader)
        leader.kill()
        self.heir(others)
        until(lambda: not re.search(r"\) [^Z]", proc(watcher, "stat")))

    def test_sigkill_without_a_watcher(self):
        leader, *others = self.cluster("--watch off")
        self.assertEqual(watchers(leader), [])
        leader.kill()
        self.heir(others)

    def test_a_hung_loop(self):
        leader, *others = self.cluster(off="path_lost")
        self.arm(leader, "raftlog/tick", "hang")
        self.heir(others)
        self.arm(leader, "raftlog/tick", "off")
        until(lambda: metric(leader, 'stalls_total{of="loop"}') and "role:follower" in leader.ask("INFO"))

    def test_a_stopped_process(self):
        leader, *others = self.cluster()
        with leader.frozen():
            self.heir(others)

    def test_a_leader_that_hears_nobody(self):
        leader, *others = self.cluster("--watch 25", off="stall_learn,watcher")
        with others[0].frozen(), others[1].frozen():
            until(lambda: metric(leader, 'stalls_total{of="path"}'))
        self.heir(others)

    def test_waiting_for_a_processor_is_no_stall(self):
        if proc("self", "schedstat") in ("", "0 0 0\n"):
            self.skipTest("the kernel does not count waits for a processor")
        leader, follower, other = self.cluster("", "stall_learn,path_lost")
        for node in follower, other:
            self.arm(node, "raftlog/notice", "return(1)")
        before = metric(follower, "notices_ignored_total")
        hog = self.enterContext(subprocess.Popen(["sh", "-c", "while :; do :; done"]))
        try:
            for pid in hog.pid, leader.process.pid:
                os.sched_setaffinity(pid, {min(os.sched_getaffinity(0))})
            os.sched_setscheduler(leader.process.pid, os.SCHED_IDLE, os.sched_param(0))
            time.sleep(1)
            self.assertEqual(metric(follower, "notices_ignored_total"), before)
        finally:
            hog.kill()


class Process(Cluster):
    def test_it_has_nothing_of_its_parent_and_comes_back(self):
        node = self.start(KvNode(self), "")
        until(lambda: node.ask("SET a 1") == "+OK")
        first, = watchers(node)
        os.kill(first, signal.SIGKILL)
        second, = until(lambda: set(watchers(node)) - {first})
        until(lambda: metric(node, "watched"))
        os.kill(second, signal.SIGTERM)

        def files(pid):
            found = set()
            for fd in Path(f"/proc/{pid}/fd").iterdir():
                with contextlib.suppress(FileNotFoundError):
                    found.add(os.readlink(fd))
            return found

        self.assertEqual(files(second) & files(node.process.pid), set())
        self.assertLess(int(re.search(r"RssAnon:\s*(\d+)", proc(second, "status"))[1]), 256)
        self.assertNotRegex(proc(second, "maps"), r"heap|libc|io_uring|\.mdb")
        self.assertEqual(proc(second, "stat").split()[37], "0", "its exit signal")
        self.assertEqual(node.ask("SET a 2"), "+OK")
        self.assertEqual((watchers(node), node.client().info("violations")), ([second], "0"))
        node.stop()
        self.assertEqual(proc(second, "stat"), "")

    def test_its_code_needs_no_library(self):
        self.expect(0, "^$", f"nm -u {BIN.parent}/obj/raftlog/watchdog/process.o")


class Notices(Cluster):
    def overhear(self, leader, follower, absent):
        """What the watcher sends to a node that has gone, while the other one does not listen."""
        self.arm(follower, "raftlog/notice", "return(1)")
        absent.kill()
        with socket.socket(type=socket.SOCK_DGRAM) as ear, leader.frozen():
            ear.bind(udp(absent))
            ear.settimeout(PATIENCE)
            notice = ear.recv(2048)
            until(lambda: metric(follower, "notices_ignored_total") >= 2)
        self.arm(follower, "raftlog/notice", "off")
        return notice

    def flood(self, leader, node, datagrams):
        """In doses that a socket holds."""
        term, count = metric(leader, "term"), metric(node, "notices_ignored_total")
        with socket.socket(type=socket.SOCK_DGRAM) as mouth:
            for at in range(0, len(datagrams), 100):
                for datagram in datagrams[at:at + 100]:
                    mouth.sendto(datagram, udp(node))
                    count += 1
                until(lambda: any(metric(node, "notices_ignored_total") == count for _ in range(3)))
                self.assertEqual(leader.ask(f"SET b {at}"), "+OK")
        self.assertEqual([metric(n, "term") for n in (leader, node)], [term, term])
        until(lambda: leader.client().info("digest") == node.client().info("digest"))

    def spoilt(self, notice, n):
        dice = random.Random(1)

        def flipped():
            at = dice.randrange(40)
            return notice[:at] + bytes([notice[at] ^ 1 << dice.randrange(8)]) + notice[at + 1:]

        ways = (flipped, lambda: notice[:dice.randrange(len(notice))], lambda: notice[:72] + dice.randbytes(40),
                lambda: notice + dice.randbytes(dice.randrange(1, 1200)), lambda: dice.randbytes(len(notice)))
        return [ways[i % len(ways)]() for i in range(n)]

    def test_ten_thousand_with_tls(self):
        run("rguard-kv keygen key")
        leader, follower, absent = self.cluster("--key-file key --watch 700", off="path_lost,spared")
        notice = self.overhear(leader, follower, absent)
        self.flood(leader, follower, self.spoilt(notice, 8000) + [notice] * 2000)

    def test_ten_thousand_in_plain_text(self):
        leader, follower, absent = self.cluster("--watch 700", off="path_lost,spared")
        notice = self.overhear(leader, follower, absent)
        self.flood(leader, follower, self.spoilt(notice, 8000))
        with socket.socket(type=socket.SOCK_DGRAM) as mouth:
            mouth.sendto(notice, udp(follower))
        self.flood(self.heir([follower]), leader, [notice] * 2000)
