# SPDX-License-Identifier: Apache-2.0
"""Writes that are tried again, on real nodes with each engine. RGUARD_TEST_KILLS: how often nodes are killed."""
import contextlib
import os
import random
import shutil
import subprocess
import unittest

from cluster import BIN, ClusterTest, KvCluster, KvNode, RaftCluster, in_threads, peers, until

MAX_CLIENTS = 16384
KILLS = int(os.environ.get("RGUARD_TEST_KILLS", 4))
QUICK = "--election 150 --heartbeat 15 "


def any_engine(test):
    """The engine has no part in this test, so it runs with one only."""
    return lambda self: test(self) if self.engine == "arena" else self.skipTest("the engine has no part in it")


class Retries(ClusterTest):
    engine = "arena"

    def insist(self, line):
        return self.cluster.ask(line)[0]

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
        self.cluster = RaftCluster(self, QUICK + flags, off, size=1, kind=KvNode).found()
        return self.cluster.nodes[0], self.register()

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
        self.cluster.nodes = [new.start(QUICK)]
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
    def test_kills_at_any_moment_apply_nothing_twice(self):
        def count():
            """Each client counts in the database, and is to be answered 1, 2, 3 and so on."""
            number = len(answers) + 1
            answers.append(set(cluster.ask(*(f"ONCE {client} {number} INCR {client}" for client in clients))))

        def kill_at_its_start(node):
            if random.random() < 0.5:  # Then it has to load a snapshot.
                (node.dir / "lmdb/state").unlink(missing_ok=True)
            with self.assertRaises(subprocess.TimeoutExpired):
                subprocess.run(node.line(node.flags, peers(cluster.nodes)).split(), env={"PATH": str(BIN)},
                               capture_output=True, timeout=random.uniform(0, 0.05))
        cluster, answers = KvCluster(self, "--digest-every 20").found(), []
        clients = [answer[1:] for answer in cluster.ask(*["REGISTER"] * 16)]
        with in_threads([count], pause=0):
            for _ in range(KILLS):
                goal = len(answers) + random.randrange(1, 30)
                until(lambda: len(answers) >= goal)
                victims = cluster.roles()[:random.choice((1, 1, 2, 3))]
                for node in victims:
                    self.assertTrue(node.runs(), node.log.read_text())
                    node.kill()
                kill_at_its_start(random.choice(victims))
                cluster.start(*victims)
        self.assertEqual(answers, [{f":{n + 1}"} for n in range(len(answers))])
        self.assertEqual(set(cluster.ask(*(f"GET {client}" for client in clients))), {str(len(answers))})
        cluster.converge()
        for node in cluster.nodes:  # A repair would have hidden a wrong count.
            self.assertEqual(node.events("outvoted") + node.events("violation") + node.events("tie"), [])

    def test_a_member_gets_the_table_with_a_snapshot(self):
        cluster = self.cluster = KvCluster(self, "--snapshot-threshold 16").found()
        once = self.register()
        self.insist(f"{once} 1 INCR n")
        leader, node, _ = cluster.roles()
        node.kill()
        shutil.rmtree(node.dir)
        until(lambda: self.fill(16) or self.backup(leader) > 48)
        cluster.found()
        until(lambda: cluster.lead(node) or node.ask(f"{once} 1 INCR n") == ":1")
        self.assertEqual(self.insist("GET n"), "1")
        if "libraft.so.0" in node.proc("maps").read_text():
            self.skipTest("libraft 0.22 sends the log instead, as long as it has all of it")
        until(lambda: "installed" in [event["outcome"] for event in node.events("snapshot")])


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
