# SPDX-License-Identifier: Apache-2.0
"""A cluster is founded from the data that one node's engine has already. The engine is counting_engine.c."""
import collections
import signal
import struct

from cluster import BIN, free_port, stays, until
from test_restart import HEAP, Engine, Test

DATA = 1000  # This is the count in a database that has existing data.
REFUSED, KILLED = 3, -signal.SIGKILL
Database = collections.namedtuple("Database", "index term origin generation count", defaults=[0] * 5)


class Counter(Engine):
    """With the word "alone" the first node is a cluster of one."""

    def __init__(self, test, id, addresses):
        super().__init__(test, id)
        self.addresses, self.earlier = addresses, ""
        self.log.touch()

    def start(self, words="", **how):
        self.earlier += self.said()
        self.peers = ",".join(self.addresses[:1] if "alone" in words.split() else self.addresses)
        return super().start(words, path=BIN / "counting-node", **how)

    def ends(self, code, words="", **how):
        self.test.assertEqual(self.start(words, ready=False, **how).exit_code(), code, self.said())

    def refuses(self, reason, words=""):
        self.ends(REFUSED, words)
        self.test.assertGreater(self.logged(reason, "RGUARD_FOUNDING_FROM_STATE"), 0, self.said())

    def logged(self, *texts):
        """Returns how many lines of all its runs have all of these texts."""
        return sum(all(text in line for text in texts) for line in (self.earlier + self.said()).splitlines())

    def give(self, database=Database(count=DATA)):
        (self.home / "db").write_bytes(struct.pack("5Q", *database))

    def stored(self):
        return Database(*struct.unpack("5Q", (self.home / "db").read_bytes()))

    def files(self, pattern):
        return list(self.home.glob(f"data/{pattern}"))


class CountingTest(Test):
    def setUp(self):
        super().setUp()
        addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        self.nodes = self.a, self.b, self.c = [Counter(self, id, addresses) for id in (1, 2, 3)]

    def up(self):
        """Returns the nodes that were started, and that the test has not seen end."""
        return [node for node in self.nodes if node.process and node.process.returncode is None]

    def leader_takes(self, line):
        return any(node.ask(line).startswith("OK") for node in self.up())

    def all_have(self, least):
        states = {(info["count"], info["applied"], info["standing"]) for info in map(Counter.info, self.up())}
        (count, _, standing), *others = states
        return not others and count >= least and standing == "member" and all(
            node.ask("read nothing").startswith("OK") for node in self.up())

    def write_on(self, before, writes):
        """Waits until all running nodes have further writes on top of `before`. A write that a change of leader cuts
        off is repeated, so the count may be higher."""
        for _ in range(writes):
            until(lambda: self.leader_takes("put +"), "a write")
        until(lambda: self.all_have(before + writes), f"a count of {before + writes} on all")


class Founding(CountingTest):
    def keep_asking(self, *nodes):
        stays(lambda: all(node.info()["standing"] == "asking" for node in nodes), "no cluster is founded", 1)

    def test_the_others_receive_the_data(self):
        self.b.give()
        self.a.start("waits")
        self.b.start("source")
        until(lambda: self.b.logged("peer 3", "has not answered yet"))
        self.c.start()
        self.write_on(DATA, 3)
        self.b.kill()
        self.write_on(DATA + 3, 3)
        self.b.start("source")
        self.write_on(DATA + 6, 1)
        self.assertEqual(self.b.logged("has a cluster already", "none is founded"), 1)
        self.assertEqual(self.b.logged("the engine's state", "is replaced"), 0)

    def test_data_in_memory_outlives_its_process(self):
        self.a.give()
        self.a.start("source alone in_memory")
        self.write_on(DATA, 2)
        self.a.kill()
        self.a.give(Database())
        self.a.start("alone in_memory")
        self.write_on(DATA + 2, 1)

        # The option does not replace the cluster's data even if only its snapshot is left.
        self.a.kill()
        for file in self.a.home / "data/meta", *self.a.files("*.wal"):
            file.unlink()
        self.a.start("source alone in_memory")
        self.write_on(DATA, 1)

    def test_nobody_leads_without_the_data(self):
        """The source never leads, and is killed once the others have bootstrapped."""
        self.a.give()
        self.a.start("source never_campaigns")
        self.b.start()
        self.c.start()
        until(lambda: all(node.info()["standing"] != "asking" for node in (self.b, self.c)))
        self.a.kill()
        stays(lambda: not self.leader_takes("put +"), "no write", 1)
        self.a.start()
        self.write_on(DATA, 1)

    def test_the_source_is_killed_at_each_step(self):
        """The data bears the position of an earlier cluster, and the source's commits are lost."""
        self.a.give(Database(77, 5, 123, 456, DATA))
        self.b.start("never_campaigns")
        self.c.start("waits")
        for step in "save", "saved", "done":
            self.a.ends(KILLED, f"source forgetful kill_at=raftlog/found.{step}")
            self.assertEqual(self.a.stored().count, DATA)
        self.a.start()
        self.write_on(DATA, 1)

    def test_the_others_are_killed_before_their_first_entry(self):
        self.a.give()
        self.a.start("source")
        for node in self.b, self.c:
            node.start("waits kill_at=raftlog/found.accept", ready=False)
        self.assertEqual([self.b.exit_code(), self.c.exit_code()], [KILLED, KILLED])
        self.b.start("waits")
        self.c.start("waits")
        self.write_on(DATA, 1)

    def test_an_unfinished_founding_is_given_up(self):
        self.a.give()
        self.a.ends(KILLED, "source alone kill_at=raftlog/found.saved")
        self.a.refuses("the engine has data", "alone")
        self.assertEqual(self.a.stored().count, DATA)
        self.a.give(Database())
        self.a.start("alone")
        self.write_on(0, 1)
        self.assertEqual(self.a.info()["count"], 1)

    def test_two_nodes_claim_the_data(self):
        self.a.give()
        self.b.give(Database(count=5 * DATA))
        self.a.start("source")
        self.b.start("source")
        self.c.start("waits")
        until(lambda: self.a.logged("peer 2", "offers a state too") and self.b.logged("peer 1", "offers a state too"))
        self.keep_asking(*self.nodes)
        self.assertEqual([self.a.stored().count, self.b.stored().count], [DATA, 5 * DATA])
        self.b.kill()
        self.b.give(Database())
        self.b.start("waits")
        self.write_on(DATA, 1)
        self.assertLess(self.b.info()["count"], 2 * DATA)

    def test_a_cluster_exists_already(self):
        self.b.start("majority")
        self.c.start("majority")
        self.write_on(0, 1)
        self.a.give()
        self.a.start("source")
        until(lambda: self.a.logged("no cluster is founded", "has a cluster already"))
        self.keep_asking(self.a)
        self.assertEqual(self.a.stored().count, DATA)

    def use_the_directory(self, words):
        """Leaves the directory with a cluster that began empty and has one write."""
        self.a.start(words)
        self.write_on(0, 1)
        self.a.kill()

    def test_a_used_directory_does_not_empty_the_database(self):
        # A founding that was given up does not count.
        self.a.ends(KILLED, "source alone forgetful kill_at=raftlog/found.saved")
        self.use_the_directory("alone")
        own = self.a.stored()
        self.a.give()
        for words in "source alone", "source alone silent":
            self.a.refuses("was not founded from", words)
            self.assertEqual(self.a.stored().count, DATA)

        # The directory's own database starts with the option.
        self.a.give(own)
        self.a.start("source alone")
        self.write_on(1, 1)

    def test_no_log_is_replayed_on_data_in_memory(self):
        self.use_the_directory("alone in_memory")
        self.a.give()
        self.a.refuses("was not founded from", "source alone in_memory")

    def test_the_founder_may_lose_its_commits(self):
        self.a.give()
        self.a.start("source alone forgetful")
        self.write_on(DATA, 1)
        self.a.kill()
        self.a.start("source alone")
        self.write_on(DATA + 1, 1)

    def test_a_members_state_replaces_a_part_of_a_snapshot(self):
        """The founder refuses its snapshot halfway. All nodes have the option at their next start."""
        self.a.give()
        self.a.start("source in_memory")
        self.b.start("waits in_memory")
        self.c.start("waits in_memory")
        self.write_on(DATA, 1)
        for node in self.nodes:
            node.kill()
            node.start("source in_memory" + " spoils_loads" * (node is self.a), ready=node is not self.a)
        self.assertEqual(self.a.line(), "ready", self.a.said())
        self.a.shows(count=DATA + 1, state="serving")
        self.write_on(DATA + 1, 1)

    def test_no_cluster_is_founded_on_a_damaged_heap(self):
        words = "source alone overruns kill_at=raftlog/found.saved"
        self.a.give()
        self.a.ends(-signal.SIGABRT, words, env=HEAP)
        self.assertFalse(self.a.files("snapshot*"))

        # Without the checks it saves the damaged state.
        self.a.ends(KILLED, words, env=HEAP, off="heap_founding,heap_sweep")
        self.assertTrue(self.a.files("snapshot*"))
