# SPDX-License-Identifier: Apache-2.0
"""What a comparison with one Redis cannot show: limits, rights, faults, time, and changes of the leader."""
import binascii
import os
import shutil
import time

from cluster import NO_WATCHDOG, KvNode, RaftCluster, TypedClusterTest, until

ENGINES = "--engine arena", "--engine lmdb"
MAX_VALUE = 8_000_000


def mset(prefix, n):
    return ["MSET", *(word for i in range(n) for word in (f"{prefix}{i}", i))]


class Alone(TypedClusterTest):
    def alone(self, flags="", off=""):
        """An empty node that is alone waits for most of an election timeout, so that is made short."""
        return super().alone(f"--election 50 {flags}", off)

    def test_large_values_and_deadlines_outlive_the_process(self):
        value = os.urandom(MAX_VALUE)
        for engine in ENGINES:
            client = self.alone(engine + " --snapshot-threshold 4")
            self.assertEqual(client(["SET", "k", value, "PXAT", 2**50]), "+OK")
            for request in "APPEND k x", f"SETRANGE k {2**63 - 1} x", ["SET", "k", value * 2], "MGET" + " k" * 6:
                self.assertRegex(client(request), "^-ERR .*(8000000|32 MiB)")
            self.assertRegex(client.exec("DEL k", mset("k", 2**15)), "^-EXECABORT")
            self.node.stop()
            client = self.connect(self.node.start(NO_WATCHDOG + engine))
            until(lambda: client("PEXPIRETIME k") == 2**50)
            self.assertTrue(client("GET k") == value)

    def test_a_short_transaction_cannot_fill_the_arena(self):
        self.assertIn("64 MiB", str(self.alone().exec("SETRANGE k 2000000 x", *(f"COPY k {i}" for i in range(40)))))

    def test_a_limit_discards_the_whole_transaction(self):
        limits = {"64 MiB": [f"COPY big {i}" for i in range(9)], "32 MiB": ["GET big"] * 6, "8000000": ["APPEND big x"]}

        for engine in ENGINES:
            client = self.alone(engine)
            client.all("MSET from 100 to 0 gone 1", f"SETRANGE big {MAX_VALUE - 1} x")
            digest = client.info("digest")
            replies = [client.exec("DECRBY from 30", "DEL gone", *limits[why], "INCRBY to 30") for why in limits]
            self.assertEqual(client.info("digest"), digest)
            for why, reply in zip(limits, replies):
                self.assertRegex(reply, f"^-EXECABORT .*{why}")
            self.assertRegex(client.exec(*limits["32 MiB"]), "^-EXECABORT")  # This one only reads.
            self.assertEqual(client.exec("DECR from", "INCR big", "INCR to")[::2], [99, 1])

    def test_only_work_that_is_done_counts(self):
        lines = [b"line %010d\n" % i for i in range(3000)]
        for engine in ENGINES:
            client = self.alone(engine)
            client("SETRANGE big 999999 x")
            replies = client.exec(*(["APPEND", key, line] for line in lines for key in ("log", "big")),
                                  *["STRLEN big", "SETRANGE big 5 y", "GETRANGE big 4 5", "EXPIRE big 900"] * 100)
            self.assertEqual(replies[-4:], [1048000, 1048000, b"\0y", 1])
            self.assertEqual(client.all("GET log", "GETRANGE big 1000000 -1"), [b"".join(lines)] * 2)

    def test_a_sum_that_rounds_to_zero_has_no_sign(self):
        self.assertEqual(self.alone()("INCRBYFLOAT f -1e-30"), b"0")

    def test_a_fault_in_a_transaction_rewinds_all_of_it(self):
        steps = "INCR n", f"PEXPIREAT a {2**51}", "RENAME b c", "PERSIST c", "APPEND n 0", "GETDEL k0", mset("k", 300)
        outcomes = set()
        for engine, program in [(ENGINES[0], "off")] + [(engine, "9*off->1*double_free") for engine in ENGINES]:
            client = self.alone(engine)
            client.all("SET k0 x", f"SET a 1 PXAT {2**50}", f"SET b 2 PXAT {2**50}")
            self.arm(self.node, "kv/apply", program)
            client.exec(*steps)
            until(lambda: client("GET n") == b"10")
            self.assertEqual([client.info("rewinds"), client.info("reloads")], [str(int(program != "off")), "0"])
            outcomes.add(client.info("digest"))
        client("PERSIST a")
        self.assertEqual(len(outcomes), 1)
        self.assertNotIn(client.info("digest"), outcomes)

    def test_rights(self):
        client = self.alone("--users users")
        for line in "HELLO 3", "MULTI", "CLUSTER SLOTS", "COMMAND", "HELLO 3 AUTH read wrong", "GET a":
            self.assertRegex(client(line), "^-NOAUTH|^-WRONGPASS")
        self.assertEqual(client("HELLO 3 AUTH read secret SETNAME me")[b"proto"], 3)
        self.assertEqual([client("CLIENT GETNAME"), client.exec("GET a")], [b"me", ["_"]])
        for name, arity, flags, *_ in client("COMMAND"):
            request = [name] + [1] * (abs(arity) - 1)
            if flags == ["+write"]:
                self.assertRegex(client(request), "^-NOPERM")
                self.assertRegex(client.exec(request), "^-EXECABORT")
        client("AUTH write secret")
        for line in "FLUSHDB", "SHUTDOWN", "AUTH operate secret", "REAP a", "SAY a", "KEYS *":
            self.assertRegex(client.exec("SET a 1", line), "^-EXECABORT")
        self.assertEqual(client("DBSIZE"), 0)

    def test_a_client_without_hello_gets_the_errors_of_redis(self):
        client = self.alone()
        for line in "GET", "SET a", "PING a b", "AUTH a b c", "MEMBER a b c d":
            self.assertEqual(client(line), f"-ERR wrong number of arguments for '{line.split()[0].lower()}' command")
        self.assertRegex(client(["CLIENT", "SETNAME", "a b"]), "^-ERR Client names cannot contain spaces")
        for line in "CLIENT SETINFO a", "COMMAND x":
            self.assertRegex(client(line), "^-ERR unknown subcommand")
        self.assertEqual(client("x" * 99), f"-ERR unknown command '{'x' * 64}'")
        self.assertEqual(client("ONCE 1 1 GET a"), "-ERR ONCE is for writes, and GET is none")

    def test_incr_follows_a_long_number_that_is_still_in_flight(self):
        self.assertEqual(self.alone().all("INCR n", f"SET n {2**62}", "INCR n"), [1, "+OK", 2**62 + 1])

    def test_passes_over_all_keys_are_bounded(self):
        for engine in ENGINES:
            client = self.alone(engine)
            for line in "KEYS *", "FLUSHALL":
                self.assertRegex(str(client.exec(*[line] * 17)), "^-EXECABORT")
            client(mset("k" * 500, 100))
            self.assertNotEqual(client(f"SCAN 0 COUNT 9999 MATCH {'*' * 1000}")[0], b"0")
            self.assertEqual(len(client(f"KEYS {'*' * 1000}")), 100)

    def test_few_writes_to_a_large_value_are_on_their_way(self):
        client = self.alone()
        client("SETRANGE k 1100000 x")
        before = int(client.info("last_index"))
        info = client.all("APPEND k x", "INFO", *["APPEND k x"] * 9)[1]
        self.assertLess(int(info.split(b"last_index:")[1].split()[0]), before + 6)

    def test_once(self):
        client = self.alone()
        once = f"ONCE {client('REGISTER')}"
        self.assertEqual(client.all(*[f"{once} 1 APPEND k {'x' * 99}"] * 2, f"{once} 1 DEL k"), [99] * 3)
        self.assertEqual(client(f"{once} 2 GETDEL k"), b"x" * 99)
        self.assertRegex(client(f"{once} 2 GETDEL k"), "^-NOANSWER")
        self.assertEqual(client.all(f"{once} 3 GETDEL k", "HELLO 3", f"{once} 3 GETDEL k")[::2], ["$-1", "_"])

    def test_watch(self):
        client, other = self.alone(), self.connect(self.node)
        self.assertEqual(client.all("SET a 1", "WATCH a", "SET b 1", "MULTI", "INCR a", "EXEC")[-1], [2])
        replies = []
        for line in "SET a 2", "MSET c 1 a 2", "EXPIRE a 900", "RENAME b a", "FLUSHALL":
            client("WATCH z a")
            other(line)
            replies.append(client.exec("INCR n"))
        client.all("SET a 1 EX 900", "WATCH a")
        self.arm(self.node, "kv/clock", "return")
        self.assertEqual([client.exec("GET z"), client.exec("GET z")], ["*-1", ["$-1"]])
        client("WATCH until the end")
        self.assertEqual(replies, ["*-1"] * 5)

    def test_a_watch_outlasts_writes_to_other_keys(self):
        client, other = self.alone(), self.connect(self.node)
        for n in range(1, 21):
            other.send(*["SET other 1"] * 100)
            client("WATCH n")
            self.assertEqual(client.exec("INCR n"), [n])

    def test_keys_that_are_due(self):
        for engine in ENGINES:
            client = self.alone(engine, off="kv_sweep")
            client.exec("SET stays 1", *(f"SET k{i} 5 EX 900" for i in range(1500)))
            self.arm(self.node, "kv/clock", "return")
            self.assertEqual(client.all("DBSIZE", "GET k0", "TTL k1", "DEL k2", "INCR k3", "TTL k3", "PERSIST k4"),
                             [1501, "$-1", -2, 0, 1, -1, 0])
            self.assertEqual(client.all("KEYS k*", "DBSIZE"), [[b"k3"], 2])


class Cluster(TypedClusterTest):
    MIXED = [f"{engine} --snapshot-threshold 16" for engine in (*ENGINES, ENGINES[0])]

    def gets_snapshots(self):
        """libraft 0.22 sends the log instead, as long as it has all of it."""
        return "libraft.so.0" not in self.nodes[0].proc("maps").read_text()

    def test_what_a_new_leader_must_not_undo(self):
        first = self.cluster(offs=["kv_sweep"] * 3)
        client = self.connect(first)
        until(lambda: client("SET k 1 EX 900") == "+OK")
        self.arm(first, "kv/clock", "return")
        self.assertEqual(client.all("GET k", "WATCH w"), ["$-1", "+OK"])
        self.assertEqual(self.lead(self.nodes[first.id % 3]).all("GET k", "SET w 1")[0], "$-1")
        self.lead(first)
        self.assertEqual(client.exec("INCR w"), "*-1")

    def test_a_time_that_is_ahead_stays_and_moves_the_deadlines_of_clients(self):
        first = self.cluster()
        client = self.connect(first)
        self.arm(first, "kv/clock", "return")
        until(lambda: client("SET old 1 EX 900") == "+OK")
        client, end = self.lead(self.nodes[first.id % 3]), int(time.time()) + 600
        self.assertAlmostEqual(client("TTL old"), 850, delta=50)
        self.assertAlmostEqual(int(client("TIME")[0]), time.time(), delta=50)
        client.all(f"SET a 1 EXAT {end}", "MSET b 1 c 1 d 1", f"GETEX b PXAT {end}000", f"EXPIREAT c {end} NX")
        client.exec(f"PEXPIREAT d {end}000")
        for key in "abcd":
            self.assertAlmostEqual(client(f"TTL {key}"), 560, delta=50)
            self.assertAlmostEqual(client(f"EXPIRETIME {key}"), end, delta=1)
        self.assertEqual(client.all(f"EXPIREAT a {end - 700}", "GET a"), [1, "$-1"])

    def test_no_deadline_is_set_before_the_times_in_the_log_are_known(self):
        client = self.alone()
        self.arm(self.node, "kv/clock", "return")
        client.all(*["SET old 1 EX 900"] * 2, *["SET plain 1"] * 10, "SET old 1 EX 900")
        self.node.kill()
        self.node.start(NO_WATCHDOG, RGUARD_FAILPOINTS="raftlog/apply=sleep(10ms)")
        client = self.connect(self.node)
        until(lambda: client("SET new 1 EX 600") == "+OK")
        self.assertAlmostEqual(client("TTL new"), 560, delta=50)
        self.assertAlmostEqual(client("TTL old"), 860, delta=50)

    def test_deadlines_come_with_a_snapshot_and_are_swept(self):
        # The switch is "kv_sweep".
        self.cluster(self.MIXED)
        client = self.lead(self.nodes[0])
        until(lambda: client("SET stays 1 EX 9000") == "+OK")
        for node, flags in zip(self.nodes[1:], self.MIXED[1:]):
            client.exec(*(f"SET k{i} 1 EX 900" for i in range(2000)))
            node.stop()
            shutil.rmtree(str(node.port))
            for _ in range(60):
                client("INCR stays")
            self.start(node, flags)
            self.members.converge()
            if self.gets_snapshots():
                self.assertIn("receiving the snapshot", node.log.read_text())
            self.arm(node, "kv/clock", "return")
            client = self.lead(node)
            until(lambda: client("DBSIZE") == 1)
            self.arm(node, "kv/clock", "off")
        self.members.converge()

    def test_slow_reads_in_a_pipeline_let_the_loop_run(self):
        leader = self.cluster()
        client = self.connect(leader)
        self.arm(leader, "kv/read", "sleep(11)")
        self.assertEqual(client.all("SET a 1", *["GET a"] * 9, "DEL a"), ["+OK", *[b"1"] * 9, 1])

        def a_write_comes_between():
            client("SET a 1")
            client.send(*["GET a"] * 20)
            first = client.reply()
            leader.ask("SET a 2")
            return {first, *(client.reply() for _ in range(19))} == {b"1", b"2"}
        until(a_write_comes_between)

    def test_a_scan_misses_nothing(self):
        self.cluster(self.MIXED)
        client = self.lead(self.nodes[0])
        until(lambda: client(mset("old", 7000)) == "+OK")
        for heir in 2, 1, 0:
            cursor, seen, calls = 0, set(), 0
            while cursor != b"0":
                cursor, keys = client(["SCAN", cursor, "MATCH", "old*", "COUNT", 900])
                seen.update(keys)
                calls += 1
                client(mset(f"new{heir}.{calls}.", 200))
                client = self.lead(self.nodes[heir]) if calls == 3 else client
            self.assertEqual(len(seen), 7000)
        tag = binascii.crc_hqx(b"tag", 0) % 16384
        follower, moved = self.connect(self.nodes[1]), f"-MOVED {tag} {self.nodes[0].at}"
        until(lambda: follower.all("GET a{tag}", "SET tag 1") == [moved] * 2)
        self.assertEqual([node[1] for node in follower("CLUSTER SLOTS")[0][2:]], [node.port for node in self.nodes])

    def test_moved_names_an_ipv6_host_as_redis_does(self):
        leader = self.cluster(["--announce [::1]:7"] * 3)
        follower = self.nodes[leader.id % 3]
        until(lambda: follower.ask("MEMBER LIST") == "-MOVED 0 [::1]:7")  # The tool needs the brackets.
        self.assertEqual([follower.ask("GET a"), follower.ask("SET a 1")], ["-MOVED 15495 ::1:7"] * 2)

    def test_no_command_waits_for_a_member_that_has_never_been_up(self):
        members = RaftCluster(self, "--founding majority", kind=KvNode)
        members.start(*members.nodes[:2])
        until(lambda: members.ask("SET n 1 EX 900") == ["+OK"])
        until(lambda: self.connect(members.leader()).exec("SET f 0", "INCRBYFLOAT f 1.5") == ["+OK", b"1.5"])
