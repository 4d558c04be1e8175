# SPDX-License-Identifier: Apache-2.0
"""A blocked entry is tried again, and can still be rejected. These are real processes."""
import signal

import test_warnings
from cluster import run, stays, until
from observe import await_event, events
from test_restart import HEAP
from test_tolerate import TOLERATE


class Retries(test_warnings.Warned):
    def block(self, nodes, bug):
        """Blocks the nodes by a bug that strikes until they are disarmed. Returns its entry."""
        for node in nodes:
            node.arm()
        self.propose(nodes, f"while_armed {bug}")
        return [await_event(node, "blocked", reason="failed")["index"] for node in nodes][0]

    def test_after_a_passing_error_each_member_goes_on_with_its_own_state(self):
        nodes = self.cluster("", env=HEAP)
        self.block(nodes, "refuse")
        for node in nodes:
            (node.home / "armed").unlink()
        for node in nodes:
            node.shows(count=2, state="serving", rejected=0)
            self.assertFalse(events(node, "filled"), node.said())

    def test_a_member_that_keeps_failing_alone_waits_for_a_state_until_it_is_needed(self):
        nodes = self.cluster("", env=HEAP)
        faulty = self.follower(nodes)
        nodes.remove(faulty)
        faulty.arm()
        for _ in range(3):
            count = faulty.info()["count"]
            self.propose(nodes, "while_armed refuse")
            faulty.shows(count=count + 1, state="serving")
        self.propose(nodes, "while_armed refuse")
        faulty.shows(state="blocked")
        stays(lambda: faulty.info()["state"] == "blocked", "the pause", 1)
        self.stop(self.follower(nodes))
        faulty.shows(count=5, state="serving")

    def test_a_host_and_older_defaults_stay_blocked(self):
        nodes = [self.alone(words, env=HEAP) for words in ("host", "defaults=700")]
        for node in nodes:
            self.block([node], "refuse")
            (node.home / "armed").unlink()
        stays(lambda: all(node.info()["state"] == "blocked" for node in nodes), "the block", 3)

    def test_a_command_that_hangs_is_rejected_between_its_tries(self):
        nodes = self.cluster("impatient", env=HEAP)
        index = self.block(nodes, "sleep")
        for node in nodes:
            self.says(node, "it is tried again")
        until(lambda: run(f"rguard-reject --index {index} {nodes[0].peers.replace(',', ' ')}")[0] == 0, pause=0.2)
        for node in nodes:
            node.shows(count=1, state="serving", rejected=1)


class Untried(test_warnings.Warned):
    WORDS = "abort durable"

    def give_up(self):
        """Has a command end two members. Returns them, and the third, which is stopped before it tries that."""
        nodes = self.cluster(self.WORDS, env=HEAP)
        for node in nodes:
            node.shows(peers=2)
        self.propose(nodes, "wild")
        third = until(lambda: next((node for node in nodes if events(node, "untried")), None))
        self.stop(third)
        nodes.remove(third)
        for node in nodes:
            node.exit_code()
        return nodes, third

    def test_a_restart_costs_neither_the_rejection_nor_the_database(self):
        others, third = self.give_up()
        self.assertIn("is kept", third.start("durable", env=HEAP).said())
        for node in others:
            node.start("durable", env=HEAP)
        for node in *others, third:
            node.shows(count=1, state="serving", rejected=1)
        self.assertFalse((third.home / "data/poison").exists())

    def test_the_record_is_gone_before_a_kept_database_shows_the_entry(self):
        others, third = self.give_up()
        words = self.WORDS + " immune failpoints"
        for node in others:
            node.start(words, env=HEAP | TOLERATE)
        third.start(words, env=HEAP | TOLERATE | {"RGUARD_FAILPOINTS": "raftlog/applied=kill"})
        self.assertEqual(third.exit_code(), -signal.SIGKILL)
        self.assertTrue((third.home / "data/poison").exists())
        third.start(words, env=HEAP).shows(count=2, state="serving", peers=2)
        self.assertIn("is kept", third.said())
        self.assertFalse((third.home / "data/poison").exists())
