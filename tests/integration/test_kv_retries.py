# SPDX-License-Identifier: Apache-2.0
"""Writes that are tried again, on real nodes with each engine. RGUARD_TEST_KILLS: how many leaders die."""
import contextlib
import os
import shutil
import unittest
from pathlib import Path

from cluster import BIN, ClusterTest, KvNode, peers, until

MAX_CLIENTS = 16384
KILLS = int(os.environ.get("RGUARD_TEST_KILLS", 3))
QUICK = "--election 150 --heartbeat 15 "


def any_engine(test):
    """The engine has no part in this test, so it runs with one only."""
    return lambda self: test(self) if self.engine == "arena" else self.skipTest("the engine has no part in it")


class Retries(ClusterTest):
    engine = "arena"

    def insist(self, line):
        """As a client does: at one node after the other, until there is an answer."""
        def answer():
            for self.leader in self.nodes:
                with contextlib.suppress(ConnectionError):
                    reply = self.leader.ask(line)
                    if reply and not reply.startswith(("-MOVED", "-CLUSTERDOWN", "-BUSY", "-UNKNOWN")):
                        return reply
        return until(answer)

    def register(self):
        return f"ONCE {int(self.insist('REGISTER')[1:])}"

    def backup(self, node):
        """The index of its snapshot."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink("backup")
        said = self.expect(0, "snapshot at", f"rguard-backup save {node.port} backup")
        return int(said.split("snapshot at")[1].split()[0])

    def fill(self, n):
        for i in range(n):
            self.assertEqual(self.insist(f"SET filler {i}"), "+OK")


class Alone(Retries):
    def begin(self, flags="", off=""):
        self.nodes = [KvNode(self).start(QUICK + flags, off=off)]
        return self.nodes[0], self.register()

    def test_the_second_try_gets_the_first_answer(self):
        def holds(off):
            node, once = self.begin(off=off)
            lines = f"{once} 1 INCR n", "INCR n", f"{once} 1 INCR n", "GET n"
            return list(map(node.ask, lines)) == [":1", ":2", ":1", "2"]
        self.only_with("once", holds)

    def test_errors(self):
        node, once = self.begin()
        for line, reply in [(f"{once} 5 SET n x", "+OK"), (f"{once} 4 DEL n", "-NOANSWER"),
                            (f"{once} 6 INCR n", "-ERR value"), ("SET n -2", "+OK"), (f"{once} 6 INCR n", "-ERR value"),
                            ("INCR n", ":-1"), (f"SET n {2**63 - 1}", "+OK"), ("INCR n", "-ERR increment"),
                            ("ONCE 7 1 INCR n", "-EVICTED"), (f"{once} 0 INCR n", "-ERR ONCE"), ("ONCE", "-ERR ONCE"),
                            (f"{once}0 1 INCR n", "-ERR ONCE"), (f"{once} 7 GET n", "-ERR ONCE"),
                            (f"{once} 7 REGISTER", "-ERR ONCE"), (f"{once} 7 INCR", "-ERR wrong")]:
            self.assertEqual(node.ask(line)[:len(reply)], reply, line)

    @any_engine
    def test_the_client_that_was_idle_longest_is_evicted(self):
        node, busy = self.begin()
        idle, client = self.register(), node.client()
        self.assertEqual([client(f"{once} 1 INCR n") for once in (idle, busy)], [":1", ":2"])
        for n in [1024] * (MAX_CLIENTS // 1024 - 1) + [1023]:
            client.send(*["REGISTER"] * n)
            self.assertEqual(len({client.reply() for _ in range(n)}), n)
        node.kill()
        node.start(QUICK)
        self.assertRegex(self.insist(f"{idle} 1 INCR n"), "^-EVICTED")
        self.assertEqual([node.ask(f"{busy} 1 INCR n"), node.ask("GET n")], [":2", "2"])

    def survives(self, flags, site, program, told, off=""):
        node, once = self.begin(flags, off)
        self.fill(10)
        for number in 1, 1, 2, 2:
            self.insist(f"{once} {number} INCR n")
        self.arm(node, site, program)
        replies = [self.insist(line) for line in (f"{once} 3 INCR n", f"{once} 3 INCR n", "GET n")]
        self.assertIn(told, node.log.read_text())
        return replies == [":3", ":3", "3"]

    def test_rewind(self):
        self.assertTrue(self.survives("", "kv/apply", "1*double_free", "class=precise"))

    @unittest.skipIf("asan" in BIN.parts, "the overrun ends the process")
    def test_reloads(self):
        ways = [("--image-every 0", "the snapshot at 0"), ("--image-every 0 --snapshot-threshold 10", "the snapshot")]
        if self.engine == "arena":
            ways += [("--image-every 1000", "the image"), ("--image-every 10", "state rebuilt")]
        for flags, told in ways:
            self.assertTrue(self.survives(flags, "kv/stray", "1*return(canary_smash)", told), flags)

    def restarts(self, flags):
        node, once = self.begin(flags)
        for number in 1, 2:
            node.ask(f"{once} {number} INCR n")
        node.ask("FLUSHALL")
        if flags:
            applied = int(node.client().info("applied_index"))
            until(lambda: self.fill(4) or self.backup(node) > applied)
        node.stop()
        node.start(QUICK)
        self.assertEqual(self.insist(f"{once} 2 INCR n"), ":2")
        self.assertEqual(node.ask("GET n"), "$-1")

    def test_restart_from_the_log(self):
        self.restarts("")

    def test_restart_from_a_snapshot(self):
        self.restarts("--snapshot-threshold 4")

    def test_backup_and_restore(self):
        node, once = self.begin("--snapshot-threshold 4")
        node.ask(f"{once} 1 INCR n")
        until(lambda: self.fill(4) or self.backup(node) > 8)
        later, new = self.register(), KvNode(self)
        self.expect(0, "cluster", f"rguard-backup restore backup {new.port} --id 1 --peers 1={new.address}")
        self.nodes = [new.start(QUICK)]
        self.register()
        self.assertEqual(new.ask(f"{once} 1 INCR n"), ":1")
        self.assertRegex(new.ask(f"{later} 1 INCR n"), "^-EVICTED")

    @any_engine
    def test_a_flipped_bit_applies_nothing_twice(self):
        def holds(off):
            node, once = self.begin(off=off)
            self.arm(node, "raftlog/seat", "1*return(1)")
            node.ask(f"{once} 1 INCR n")
            reply = node.ask(f"{once} 1 INCR n")
            node.kill()
            node.start(QUICK)
            return reply == "" and self.insist(f"{once} 1 INCR n") == ":1"
        self.only_with("seat_crc", holds)


class Cluster(Retries):
    def begin(self, *offs):
        self.nodes = self.three()
        for node, off in zip(self.nodes, offs):
            self.start(node, off)

    def start(self, node, off=""):
        flags = QUICK + "--snapshot-threshold 16 " + "--election 60000" * (off == "can_tickets")
        node.start(flags, peers(self.nodes), off)

    def level(self):
        def state(node):
            return [line for line in node.ask("INFO").split() if line.startswith(("applied_index:", "digest:"))]
        until(lambda: state(self.nodes[0]) == state(self.nodes[1]) == state(self.nodes[2]))

    def test_lost_answers_and_killed_leaders(self):
        self.begin("", "", "")
        clients, answers = [self.register() for _ in range(8)], []
        for number in range(1, KILLS + 1):
            lines = [f"{once} {number} INCR n" for once in clients]
            first, victim = self.insist(lines[0]), self.leader
            with contextlib.closing(victim.client()) as deaf:
                deaf.send(*lines[1:4])
                until(lambda: self.insist(lines[3]))
                deaf.send(*lines[4:])
                victim.kill()
            answers += map(self.insist, lines)
            self.assertEqual(answers[-len(lines)], first)
            self.start(victim)
        self.assertCountEqual(answers, [f":{n + 1}" for n in range(len(answers))])
        self.assertEqual(self.insist("GET n"), str(len(answers)))
        self.level()

    def test_a_member_gets_the_table_with_a_snapshot(self):
        self.begin("", "", "")
        once = self.register()
        self.insist(f"{once} 1 INCR n")
        self.level()
        node = next(node for node in self.nodes if node is not self.leader)
        node.kill()
        shutil.rmtree(str(node.port))
        until(lambda: self.fill(16) or self.backup(self.leader) > 48)
        self.start(node)
        self.level()
        until(lambda: self.insist(f"MEMBER LEAD {node.id}") and node.ask(f"{once} 1 INCR n") == ":1")
        self.assertEqual(self.insist("GET n"), "1")
        if "libraft.so.0" in Path(f"/proc/{node.process.pid}/maps").read_text():
            self.skipTest("libraft 0.22 sends the log instead, as long as it has all of it")
        self.assertIn("receiving the snapshot", node.log.read_text())

    @any_engine
    def test_refused_while_a_member_is_too_old(self):
        self.begin("", "", "can_tickets")
        for line in "REGISTER", "INCR n":
            until(lambda: self.fill(1) or "too old" in self.leader.ask(line))
        self.assertIn("refused until member 3", self.leader.log.read_text())
        self.nodes[2].stop()
        until(lambda: self.fill(1) or "too old" in self.leader.ask("REGISTER"))
        self.start(self.nodes[2])
        self.assertEqual(self.insist(f"{self.register()} 1 INCR n"), ":1")


class AloneOnLmdb(Alone):
    engine = "lmdb"

    def test_damage_to_the_librarys_memory_costs_the_database(self):
        node, once = self.begin()
        self.arm(node, "raftlog/seat", "1*return(1)")
        node.ask(f"{once} 1 INCR n")
        node.ask(f"{once} 1 INCR n")
        node.kill()
        node.start(QUICK)
        self.assertEqual(self.insist("GET n"), "1")
        self.assertIn("is replaced", node.log.read_text())


class ClusterOnLmdb(Cluster):
    engine = "lmdb"
