# SPDX-License-Identifier: Apache-2.0
"""Only one replica gets past an entry. The others get its state, but no error that the entry has left there."""
from cluster import free_port
from observe import await_event
import test_tolerate
from test_restart import HEAP, Engine


class Donor(test_tolerate.Buggy):
    def counts(self, words, off="", donor="immune miscounts"):
        """Has node 1 get past the entry that crashes the others. Returns by how much each count rises."""
        members = ",".join(f"127.0.0.1:{free_port()}" for _ in range(3))
        # If both others happen to lead before node 1, the default would reject the entry before node 1 has tried it.
        env = HEAP | test_tolerate.TOLERATE
        nodes = [Engine(self, id, members).start(f"{words} {donor}" if id == 1 else words, off, env=env)
                 for id in (1, 2, 3)]
        self.put(nodes, "nothing")
        before = nodes[0].info()["count"]
        nodes[0].arm()
        self.propose(nodes, "wild")
        for node in nodes[1:]:
            await_event(node, "filled")
            node.shows(state="serving")
        return [node.info()["count"] - before for node in nodes[1:]], nodes[0]

    def test_a_replay_removes_the_error(self):
        for words in "", "durable":
            with self.subTest(words):
                self.assertEqual(self.counts(words)[0], [1, 1])

    def test_a_replay_that_meets_the_bug_too_leaves_the_saved_state_to_all(self):
        for words in "", "durable", "no_digest":
            with self.subTest(words):
                counts, donor = self.counts(words, donor="survives_once")
                self.assertEqual(counts, [1, 1])
                await_event(donor, "blocked")
                donor.shows(state="serving")

    def test_an_engine_without_a_digest_is_computed_anew_once(self):
        counts, donor = self.counts("no_digest")
        self.assertEqual(counts, [1, 1])
        self.assertEqual(donor.info()["restarts"], 1)
        self.assertEqual(self.counts("no_digest", "suspect")[0], [1001, 1001])
