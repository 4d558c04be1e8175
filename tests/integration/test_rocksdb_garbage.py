# SPDX-License-Identifier: Apache-2.0
"""Garbage and the time of the adapter for RocksDB, with the store of examples/sessions."""
import contextlib
import itertools
import random
import shutil
import subprocess
import tempfile
import time
import unittest

from cluster import BIN, NO_WATCHDOG, PATIENCE, ClusterTest, MainNode, RaftCluster, in_threads, lengthy, until

if not (BIN / "example-sessions").exists():
    raise unittest.SkipTest("needs librocksdb-dev")

SMALL = "--rocksdb write_buffer_size=65536;level0_file_num_compaction_trigger=2"
NEVER_COMPACTS = "--rocksdb disable_auto_compactions=true"
AN_HOUR_AHEAD = {"RGUARD_FAILPOINTS": "raftlog/clock=return"}
LONGEST_LIFE = 3000


def now():
    return time.time() * 1000


class Sessions(MainNode):
    program = "example-sessions"

    def answer(self, line):
        return until(lambda: (said := self.send(line)).startswith("OK") and said, line).split()[1:]

    def kilobytes(self):
        return sum(file.stat().st_size for file in self.files("db/*.sst")) / 1000


class Client:
    """It has sessions of its own, and knows from the time in each answer what they must hold. It gives a session up
    when a request has failed."""
    numbers = itertools.count()

    def __init__(self, test, nodes):
        self.test, self.nodes = test, nodes
        self.sessions, self.time, self.n_live, self.n_expired = {}, 0, 0, 0
        self.failure = None

    def step(self):
        try:
            self.request()
        except AssertionError as failure:
            self.failure = self.failure or failure

    def request(self):
        while len(self.sessions) < 6:
            self.sessions[f"s{next(self.numbers)}"] = 0, {}
        name = random.choice(list(self.sessions))
        deadline, fields = self.sessions.pop(name)
        verb = random.choice(["PUT"] * 5 + ["GET"] * 5 + ["DROP"])
        ms, field, value = random.randrange(LONGEST_LIFE), random.choice("abcd"), random.randbytes(500).hex()
        sent = now()
        said = random.choice(self.nodes).send(f"{verb} {name}" + f" {ms} {field} {value}" * (verb == "PUT")).split()
        if said[:1] != ["OK"]:
            return
        self.test.assertGreaterEqual(int(said[1]), self.time, "the time has gone back")
        self.time = int(said[1])
        self.test.assertLess(self.time, now() + 1500, "sessions expire early")
        has_expired = bool(fields) and deadline <= self.time
        fields = {} if has_expired else fields
        if verb == "GET":
            self.test.assertEqual(dict(zip(said[2::2], said[3::2])), fields, name)
            self.n_live += bool(fields)
            self.n_expired += has_expired
        else:
            self.test.assertGreater(self.time, sent - 1500, "a command has an old time")
            deadline, fields = (self.time + ms, fields | {field: value}) if verb == "PUT" else (0, {})
        self.sessions[name] = deadline, fields


class History(ClusterTest):
    def run_history(self, rounds):
        cluster = RaftCluster(self, NO_WATCHDOG + "--election 500 --digest-every 20", kind=Sessions)
        right, wrong, keeper = cluster.nodes

        def start(node):
            cluster.start(node, flags=NEVER_COMPACTS if node is keeper else SMALL,
                          **(AN_HOUR_AHEAD if node is wrong else {}))

        def total(counter):
            for client in clients:
                if client.failure:
                    raise client.failure
            return sum(getattr(client, counter) for client in clients)

        def goes_on():
            before = total("n_live")
            until(lambda: total("n_live") > before + 30, "reads")

        for node in cluster.nodes:
            start(node)
        cluster.settle()
        clients = [Client(self, cluster.nodes) for _ in range(3)]
        with in_threads([client.step for client in clients], pause=0.005):
            for victim, loses_directory in itertools.islice(
                    itertools.cycle([(wrong, False), (right, True), (keeper, False), (right, False), (wrong, True)]),
                    rounds):
                cluster.lead(wrong)
                goes_on()
                for node in right, wrong:
                    node.answer("COMPACT")
                cluster.change("snapshot")
                goes_on()
                self.agrees(victim)
                victim.kill()
                if loses_directory:
                    shutil.rmtree(victim.dir)
                start(victim)
                cluster.settle()
            goes_on()
            until(lambda: total("n_expired") > 5, "reads of sessions that have expired")
        total("n_live")
        self.frees_all_space(cluster)

    def agrees(self, node):
        until(lambda: node.metrics()['comparisons_total{outcome="agreed"}'] > 0, "a comparison of the digests")
        for outcome in "outvoted", "tie":
            self.assertEqual(node.metrics()[f'comparisons_total{{outcome="{outcome}"}}'], 0, node.log.read_text())

    def frees_all_space(self, cluster):
        """Nobody writes while the last sessions expire, so only the idle leader can advance the time."""
        right, wrong, keeper = cluster.nodes
        for number in range(40):
            right.answer(f"PUT last{number} {LONGEST_LIFE} a {random.randbytes(10000).hex()}")
        cluster.change("snapshot")
        until(lambda: keeper.kilobytes() > 400, "tables", ignoring=FileNotFoundError)
        for node in cluster.nodes:
            until(lambda node=node: len(node.answer("GET last39")) == 1, "the last expiry", pause=0.1)
            self.agrees(node)
        for node in right, wrong:
            until(lambda node=node: node.answer("COMPACT") == [] and node.kilobytes() < 50, "free space",
                  ignoring=FileNotFoundError, pause=0.1)
        self.assertGreater(keeper.kilobytes(), 400)

    def test_nothing_expires_early_or_returns_or_differs(self):
        self.run_history(2)

    @lengthy
    def test_a_long_history(self):
        self.run_history(15)


class Ledger(MainNode):
    program = "rocksdb-ledger"


class DeadlyFunction(ClusterTest):
    @lengthy
    def test_it_costs_no_write_and_stops_nobody(self):
        def write():
            key = f"k{next(numbers)}"
            with contextlib.suppress(ConnectionError):
                if random.choice(cluster.nodes).send(f"W put 1 {key} 1 fill 0 {random.randrange(50)} 10") == "OK":
                    acknowledged.append(key)

        def has_paused(node):
            return "background_paused" in node.troubles()

        cluster = RaftCluster(self, NO_WATCHDOG + "--election 500 --digest-every 20", kind=Ledger)
        cluster.found(DEADLY_GARBAGE="1", OPTIONS=SMALL.split()[1])
        numbers, acknowledged = itertools.count(), []
        with in_threads([write] * 2, pause=0.01):
            for node in cluster.nodes:
                until(lambda node=node: has_paused(node), "a pause of the function", pause=0.1)
            # These writes fill level 0 many times, so compactions must go on without the function.
            enough = len(acknowledged) + 400
            until(lambda: len(acknowledged) > enough, "writes", 4 * PATIENCE)
        for node in cluster.nodes:
            pairs = until(lambda node=node: (said := node.send("R scan 1 - -")).startswith("OK") and said).split()
            self.assertEqual({f"{key}=1" for key in acknowledged} - set(pairs), set())
            self.assertEqual(node.files("rejected-*"), [])
            self.assertNotRegex(node.log.read_text(), r"while (it applied )?entry \d+|diverge")


class Traps(unittest.TestCase):
    """rocksdb_garbage.cpp has these cases."""

    def passes(self, *words):
        with tempfile.TemporaryDirectory() as folder:
            done = subprocess.run([BIN / "rocksdb-garbage", *words], cwd=folder, text=True, capture_output=True,
                                  timeout=4 * PATIENCE)
        self.assertEqual((done.returncode, done.stdout), (0, "works\n"), done.stderr[-2000:])

    def test_a_member_that_compacts_answers_as_one_that_never_does(self):
        self.passes("history", "1")

    @lengthy
    def test_further_seeds(self):
        for seed in range(2, 12):
            self.passes("history", str(seed))

    def test_an_open_query_keeps_what_it_can_see(self):
        self.passes("query")

    def test_the_function_keeps_what_it_can_see_on_another_thread(self):
        self.passes("functions")

    def test_an_entry_that_is_not_flushed_makes_no_garbage(self):
        self.passes("unflushed")

    def test_a_cache_in_the_function_meets_no_later_state(self):
        self.passes("cache")

    def test_a_compaction_may_overtake_the_thread_of_its_flush(self):
        self.passes("starved")

    def test_neither_the_record_nor_what_the_older_digest_reads_is_dropped(self):
        self.passes("record")

    def test_periodic_compactions_drop_the_garbage_of_an_idle_database(self):
        self.passes("idle")

    @lengthy
    def test_so_they_do_under_universal_compaction(self):
        self.passes("idle_universal")

    def test_an_exception_drops_nothing(self):
        self.passes("exception")
