# SPDX-License-Identifier: Apache-2.0
"""States that a directory has not made itself: data that a first start must not destroy, and checkpoints that bear
their maker's applied position. The engine is counting_engine.c."""
import signal

from cluster import until
from test_founding_data import DATA, KILLED, REFUSED, CountingTest, Database


class FirstStartWithoutTheOption(CountingTest):
    def test_content_is_refused_at_every_try(self):
        self.a.give()
        for words in "", "alone":
            self.a.refuses("the engine has data", words)
            self.assertEqual((self.a.stored().count, self.a.logged("a copy stays")), (DATA, 0))

    def test_content_that_only_the_digest_shows(self):
        self.a.give()
        self.a.ends(KILLED, "silent seed=7 kill_at=raftlog/found.compare")
        for _ in range(2):
            self.a.refuses("the engine has data", "silent seed=7")
            self.assertEqual(self.a.stored().count, DATA)
        self.a.start("source silent seed=7 alone")
        self.write_on(DATA, 1)

    def test_a_second_refusal_spares_the_copy(self):
        self.a.give()
        self.a.refuses("the engine has data", "silent seed=7")

        # The engine has lost all, or half, of what was loaded back.
        for left in 0, DATA // 2:
            for founding in "", "source":
                self.a.give(Database(count=left))
                self.a.ends(REFUSED, f"{founding} silent seed=7 alone")
                self.assertEqual(self.a.stored().count, left)
        self.assertEqual(self.a.logged("differs from its copy"), 4)
        for copy in self.a.files("quarantine-snap*"):
            copy.rename(copy.with_name(copy.name.removeprefix("quarantine-")))
        self.a.give(Database())
        self.a.ends(REFUSED, "silent seed=7")
        self.assertEqual(self.a.stored().count, DATA)

    def test_a_read_error_does_not_end_the_distrust(self):
        """A fatal fault ends the node, and the file "durable" is unreadable for the next start."""
        self.a.start("alone")
        self.write_on(0, 1)
        self.a.kill()
        self.a.start("alone").send("now fault")
        self.assertEqual(self.a.exit_code(), -signal.SIGSEGV)
        file = self.a.home / "data/durable"
        aside = file.rename("durable")
        file.symlink_to("durable")
        self.a.ends(REFUSED, "alone")
        aside.replace(file)
        self.a.start("alone")
        self.write_on(1, 1)
        self.assertEqual(self.a.logged("is replaced", "it had been given up"), 1)

    def test_content_of_another_program_only_founds_a_cluster(self):
        """The used directory has itself been founded from a state."""
        self.a.give()
        self.a.refuses("the engine has data", "foreign alone")
        self.a.start("source foreign alone")
        self.write_on(DATA, 1)
        self.a.kill()
        self.a.give()
        for words in "foreign alone", "source foreign alone":
            self.a.refuses("data of another program", words)
            self.assertEqual(self.a.stored(), Database(count=DATA))

    def test_an_interrupted_comparison_is_not_put_back_over_such_content(self):
        self.a.give()
        self.a.ends(KILLED, "silent seed=7 kill_at=raftlog/found.compare")
        self.a.give(Database(count=5))
        self.a.refuses("data of another program", "foreign seed=7")
        self.assertEqual(self.a.stored().count, 5)

    def test_an_empty_or_half_loaded_state_is_replaced(self):
        self.a.start("silent seed=7 alone")
        self.write_on(0, 2)
        self.a.kill()
        self.a.give()
        self.a.start("seed=7 alone")
        self.write_on(2, 1)
        self.assertEqual(self.a.info()["count"], 3)
        self.assertFalse(self.a.files("*snapshot*"))


class Checkpoints(CountingTest):
    def setUp(self):
        """Node 3 loads a leader's checkpoint, and is killed before it commits. The snapshot ends with a barrier, which
        the leader's engine never sees."""
        super().setUp()
        for node in self.nodes:
            node.start("snapshot_every=8")
        self.write_on(0, 1)
        self.c.kill()
        self.write_on(1, 2)
        # A leader keeps no entries for a peer that it has never heard.
        for node in self.a, self.b:
            node.kill()
            node.start("snapshot_every=8")
        for _ in range(20):
            until(lambda: self.leader_takes("now barrier"), "a barrier")
        self.c.ends(KILLED, "killed_after_load")
        self.loaded = self.c.stored()

    def test_a_checkpoint_bears_the_senders_position(self):
        # The same sender's own database is at another entry, and is truly foreign.
        self.write_on(3, 1)
        foreign = self.a.stored()
        self.c.give(foreign)
        self.c.refuses("does not belong to")
        self.assertEqual(self.c.stored(), foreign)

        self.c.give(self.loaded)
        self.c.start("forgetful")
        self.write_on(4, 1)
        self.c.kill()
        self.c.start()
        self.write_on(5, 1)

    def test_a_checkpoint_needs_the_position_of_its_entry(self):
        self.c.give(self.loaded._replace(index=self.loaded.index - 1))
        self.c.refuses("does not belong to")

        # Checkpoints that release 0.2 has made are like that. An empty database is the way out.
        self.c.give(Database())
        self.c.start()
        self.write_on(3, 1)
