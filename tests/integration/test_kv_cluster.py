# SPDX-License-Identifier: Apache-2.0
"""rguard-kv as users run it: kills, pipelines, bad input and bad starts, on raftguard and on stock libraft; and memory
faults in its engines."""
import contextlib
import functools
import random
import shutil
import signal
import socket
from pathlib import Path

from cluster import ClusterTest, KvCluster, KvNode, in_threads, peers, run, until
from linear import History
from resp import TypedClient


def converse(node, data):
    """Sends the bytes, shuts the sending side, and returns what comes back."""
    with contextlib.suppress(OSError), node.socket() as sock, sock.makefile("rb") as replies:
        sock.sendall(data)
        sock.shutdown(socket.SHUT_WR)
        return replies.read()


class Guarded(ClusterTest):
    RAFT = "--raft guarded"
    IN_USE = ": directory is in use"

    def test_kills_of_a_follower_the_leader_and_all(self):
        cluster = KvCluster(self, self.RAFT).found()
        for victim, writes in (1, 400), (0, 50):  # The follower misses a snapshot.
            cluster.write(200)
            node = cluster.roles()[victim]
            node.kill()
            cluster.write(writes)
            cluster.check()
            cluster.start(node)
            cluster.check()
        cluster.kill()
        cluster.start()
        cluster.check()

    def test_a_follower_redirects(self):
        def redirects():
            leader, follower, _ = cluster.roles()
            roles = [TypedClient(node.socket())("ROLE") for node in (leader, follower)]
            return (follower.answers("GET k0", "SET k0 x") == [f"-MOVED 8579 {leader.at}"] * 2
                    and [(role[0], len(role)) for role in roles] == [(b"leader", 4), (b"follower", 4)])
        cluster = KvCluster(self, self.RAFT).found()
        until(redirects)

    def test_each_command_of_a_pipeline_sees_those_before_it(self):
        leader, follower, _ = KvCluster(self, f"{self.RAFT} --election 1000").found().roles()
        requests = "".join(f"GET p{i % 5}\r\nSET p{i % 5} {i:06}\r\nGET p{i % 5}\r\n" for i in range(1000)).encode()
        replies = b"".join((b"$-1" if i < 5 else b"$6\r\n%06d" % (i - 5)) + b"\r\n+OK\r\n$6\r\n%06d\r\n" % i
                           for i in range(1000))
        self.assertEqual(converse(leader, requests), replies)
        self.assertEqual(converse(follower, requests).count(b"\r\n"), 3000)

    def test_bad_starts_harm_no_running_node(self):
        def refused(pattern, flags, members=None):
            self.expect(1, f"(?s)^rguard-kv: .*{pattern}", new.line(f"{self.RAFT} {flags}", members))
        cluster, new = KvCluster(self, self.RAFT).found(), KvNode(self)
        first = cluster.nodes[0]
        refused("in use", f"--listen {first.at}")
        self.assertFalse(Path(str(new.port)).exists())
        refused("in use", "", peers([first]))
        refused("/proc/rguard", "--dir /proc/rguard")
        refused(f"{first.dir}{self.IN_USE}", f"--dir {first.dir}")
        first.stop()
        refused(first.dir, f"--id 9 --dir {first.dir}", f"--peers 9={new.address}")
        cluster.start(first)
        cluster.check()


class Bare(Guarded):
    RAFT, IN_USE = "--raft bare", ""


class Input(ClusterTest):
    def test_usage(self):
        self.assertIn("usage: leaders", self.shell("leaders || true"))
        self.shell("rguard-kv -h 2>/dev/null", 0, "^usage: rguard-kv")
        node = KvNode(self)
        for line, why in [("rguard-kv --bogus", "--bogus: no such option"), ("rguard-kv --id", "needs a value"),
                          ("rguard-kv --id 1 -xh", "-x: no such option"), ("rguard-kv --peers 1=nowhere", "--peers"),
                          ("rguard-kv --engine rocks", "arena or lmdb"), (node.line("--id 9"), "not among them"),
                          (node.line(f"--listen {node.address}"), "different ports")]:
            self.shell(line, 64, f"^rguard-kv: .*{why}")
        self.shell("RGUARD_FAILPOINTS=kv/apply=retrun rguard-kv --id 1", 78, "^rguard-kv: .*offset 9")
        self.assertFalse(Path(str(node.port)).exists())

    def test_a_log_of_no_node_is_left_alone(self):
        self.shell("rguard-wal fill filled")
        with self.unchanged("cksum filled/*"):
            self.shell(KvNode(self).line("--dir filled"), 1, "(?s)^rguard-kv: .*made without a node id, as rguard-wal "
                       "fill does; this is node 1; nothing was changed; use")

    def test_garbage_hurts_nobody(self):
        cluster = KvCluster(self, size=1).found()
        node, dice = cluster.leader(), random.Random(11)
        for size in range(4000, 200001, 4000):
            converse(node, dice.randbytes(size))
        for absurd in b"*99999999\r\n", b"*1\r\n$99999999999\r\n", b"*-9x\r\n":
            self.assertRegex(converse(node, absurd), b"^-ERR Protocol error: ")
        cluster.check()
        self.assertEqual((node.ask("SHUTDOWN"), node.process.wait()), ("", 0))

    def test_the_body_of_an_http_request_is_not_run(self):
        node = KvCluster(self, size=1).found().leader()
        for head in b"POST / HTTP/1.0", b"PUT / HTTP/1.1\r\nAccept: */*\r\nhost:localhost":
            self.assertRegex(converse(node, head + b"\r\n\r\nSET web page\r\n"), b"does not speak HTTP\r\n$")
        self.assertEqual(node.ask("GET web"), "$-1")

    def test_a_client_that_does_not_read_costs_little(self):
        cluster = KvCluster(self, size=1).found()
        cluster.write(size=1 << 20)
        node = cluster.leader()
        with node.socket() as deaf:
            deaf.sendall(b"GET k1\r\n" * 100000)
            until(lambda: node.info()["reply_bytes"] != "0")
            cluster.write(100)
            self.assertLess(node.kib("VmRSS"), 200 << 10)
        cluster.write()


class Founding(ClusterTest):
    """An empty node that is its only peer first listens whether a cluster calls it."""

    def test_a_node_that_began_alone_and_lost_its_disk_founds_nothing(self):
        cluster = KvCluster(self, size=1).found().add(2)
        first, second, third = cluster.nodes
        first.kill()
        shutil.rmtree(first.dir)
        self.assertEqual(first.start("--election 2000").info()["standing"], "asking")
        first.kill()
        with second.frozen(), third.frozen():  # The node remembers that it has been called.
            self.assertEqual(first.start().info()["standing"], "asking")
        first.kill()
        cluster.found().check()

    def test_empty_callers_do_not_keep_it_from_founding(self):
        first, second = KvNode(self, 1), KvNode(self, 2)
        second.start("", peers([first, second]))
        until(first.start().leads)

    def test_two_of_three_found_nothing(self):
        cluster = KvCluster(self)
        cluster.start(*cluster.nodes[:2])
        until(lambda: all(node.info()["standing"] == "asking" for node in cluster.up()))
        cluster.stays_leaderless()
        cluster.found().write()


def violations(node):
    return [(v["kind"], v["class"], v["arena"]) for v in (event["violation"] for event in node.events("violation"))]


class Faults(ClusterTest):
    def test_an_overrun_and_a_double_free_are_rolled_back(self):
        cluster = KvCluster(self).found()
        for fault, kind in ("overrun(1)", "slot_guard"), ("overrun(64)", "slot_guard"), ("double_free", "double_free"):
            for role in 0, 1:
                node = cluster.roles()[role]
                expected = violations(node) + [(kind, "precise", "kv.values")]
                self.arm(node, "kv/apply", f"1*{fault}")
                cluster.write(20)
                cluster.converge()
                node.shows(violations=str(len(expected)), restarts="0")
                until(lambda: violations(node) == expected)
        cluster.check()

    def test_damage_that_no_window_can_undo_is_reloaded_in_place(self):
        def reloaded():
            node.answers("GET k0")
            cluster.write()
            return node.info()["reloads"] == str(reloads + 1)
        cluster = KvCluster(self, off="kv_info").found()  # INFO would find the damage first.
        cluster.write(20)
        arenas = self.engine == "arena"
        # Only a leader reads, and with LMDB a read meets no guard page.
        for site, fault, found, roles in [
                ("kv/rest", "bitflip", ("page_digest" if arenas else "value", "imprecise"), (0, 1)),
                ("kv/stray", "return(canary_smash)", ("canary", "imprecise"), (0, 1)),
                ("kv/misread", "return(1)", ("slot_guard",), (0,) * arenas)]:
            for role in roles:
                node = cluster.roles()[role]
                reloads = int(node.info()["reloads"])
                self.arm(node, site, f"1*{fault}")
                until(lambda: (role or cluster.ask(f"MEMBER LEAD {node.id}")) and reloaded(), f"a reload for {site}")
                cluster.converge()
                until(lambda: violations(node)[-1][:len(found)] == found)
                node.shows(restarts="0")
        cluster.check()

    def test_no_client_reads_a_flipped_bit(self):
        # The switch is "expect".
        def revive():
            """Two nodes that are wrong at the same time can end. One that is hit again while it rebuilds its state
            rightly takes its engine for not deterministic, and is poisoned. Both need a new start."""
            for node in cluster.nodes:
                if node.runs() and node.info()["ladder"] == "poisoned":
                    node.kill()
                if not node.runs():
                    cluster.start(node)

        def flip():
            node = random.choice([n for n in cluster.nodes if n.info()["role"] == "leader"] * 3 + cluster.nodes)
            run(f"rguard-fp -s {node.port}.sock set kv/apply 1*bitflip(1)")
            revive()
            return sum(kind == "value" for n in cluster.nodes for kind, *_ in violations(n)) >= 10
        cluster, history = self.enterContext(KvCluster(self, "--watch on")).found(), History()
        self.arm(cluster.leader(), "kv/node", "1*bitflip(1)")
        with in_threads([functools.partial(history.operate, node) for node in 3 * cluster.nodes]):
            until(flip, "ten flips that were noticed", seconds=90, pause=0.1)
        history.check()
        until(lambda: revive() or len(cluster.states()) == 1, "one state")
        cluster.kill()


class FaultsOnLmdb(Faults):
    engine = "lmdb"


class Detectors(ClusterTest):
    engine = "arena"

    def test_info_notices_what_an_unnoticed_double_free_has_changed(self):
        # The switch is "kv_info".
        cluster = KvCluster(self, off="double_free").found()
        node = cluster.roles()[1]
        self.arm(node, "kv/apply", "1*double_free")
        cluster.write(19)
        until(lambda: node.info() and ("value", "imprecise") in [v[:2] for v in violations(node)])
        cluster.converge()

    def test_a_wrong_result_is_outvoted_also_across_a_snapshot(self):
        cluster = KvCluster(self).found()
        for role in 0, 1, 0, 1:
            cluster.write((270 - len(cluster.acknowledged)) % 300)  # A snapshot is due before the next comparison.
            cluster.converge()
            node = cluster.roles()[role]
            reloads = int(node.info()["reloads"]) + 1
            self.arm(node, "kv/errs", "1*return(1)")
            cluster.write(60)
            node.shows(reloads=str(reloads), restarts="0")
            cluster.converge()
            until(lambda: [event["step"] for event in node.events("outvoted")] == ["reload"] * reloads)
        cluster.check()
        cluster.kill()
        cluster.start()
        cluster.check()

    def test_the_next_run_names_a_fatal_fault(self):
        cluster = KvCluster(self).found()
        self.arm(node := cluster.leader(), "kv/read", "1*abort")
        until(lambda: not node.answers("READONLY", "GET k0")[1])
        self.assertEqual(node.process.wait(), -signal.SIGABRT)
        cluster.write()
        cluster.start(node)
        cluster.check()
        self.assertEqual([event["code"] for event in node.events("last_end")], ["crash"])
