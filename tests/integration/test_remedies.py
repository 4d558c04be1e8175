# SPDX-License-Identifier: Apache-2.0
"""Bugs that all members share, in real processes of buggy_engine.c: no remedy does more harm than its fault."""
import signal

import test_loads
from cluster import run, stays, until
from observe import await_event, events
from test_loads import WORDS, snapshots
from test_restart import HEAP
from test_tolerate import TOLERATE


class Loads(test_loads.Test):
    def test_members_keep_their_files_while_every_load_fails(self):
        words = WORDS + "load"
        nodes = self.three(words)
        count = self.fill(nodes)
        for node in nodes:
            node.kill()
        before = [snapshots(node) for node in nodes]
        for node in nodes:
            self.again(node, words, "load_refuses")
        for node in nodes:
            self.says(node, "loads its own snapshots again")
        self.assertIn("its engine refuses intact snapshots", until(lambda: self.status(nodes[0])[1]))
        self.assertEqual([snapshots(node) for node in nodes], before)
        for node in nodes:
            (node.home / "load_refuses").unlink()
        for node in nodes:
            node.shows(count=count, state="serving", restarts=0)
            self.assertFalse(events(node, "resync"))

    def test_a_snapshot_that_crashes_the_load_twice_is_left_out(self):
        node = self.alone(WORDS)
        count = self.fill([node])
        self.again(node, WORDS, "newest_load_crashes")
        node.shows(count=count, state="serving", restarts=2)

    def test_a_sole_voter_without_another_snapshot_tries_again(self):
        node = self.alone(WORDS)
        count = self.fill([node])
        node.kill()
        for name in snapshots(node)[:-1]:
            (node.home / "data" / name).unlink()
        self.again(node, WORDS, "newest_load_crashes", ready=False)
        until(lambda: "restart 3," in node.said())
        (node.home / "newest_load_crashes").unlink()
        node.shows(count=count, state="serving")

    def test_no_backup_takes_a_snapshot_that_has_mismatched(self):
        *others, member = nodes = self.three(WORDS)
        self.fill(nodes)
        for node in others:
            node.kill()
        await_event(self.again(member, WORDS, "load_errs"), "no_state")
        save = f"rguard-backup save {member.home}/data {member.home}/backup"
        code, said = run(save)
        self.assertNotEqual(code, 0)
        self.assertIn("loads with another digest", said)
        (member.home / "load_errs").unlink()
        until(lambda: run(save)[0] == 0, "a backup")


class Database(test_loads.Test):
    WORDS = "durable "

    def begin(self, words=WORDS):
        nodes = self.three(words)
        for node in nodes:
            self.again(node, words, env=HEAP)
        self.put(nodes)
        for node in nodes:
            node.shows(count=2, state="serving", peers=2)
        return sorted(nodes, key=lambda node: node.info()["role"] != "leader")

    def fate(self, node, line):
        """Has the line restart the node, and returns what becomes of its database."""
        before = len(node.said())
        self.assertEqual(node.ask(line), "ready", node.said())
        return "kept" if "is kept" in node.said()[before:] else "replaced"

    def test_a_fault_outside_the_engine_keeps_it(self):
        for node, bug in zip(self.begin(), ("abort", "wild", "throw_in_thread")):
            with self.subTest(bug):
                self.assertEqual(self.fate(node, f"now {bug}"), "kept", node.said())
                node.shows(count=2, restarts=1)

    def test_a_fault_in_a_read_keeps_it_and_one_beside_damage_does_not(self):
        _, reader, damaged = self.begin()
        self.assertEqual(self.fate(reader, "read abort"), "kept")
        self.assertEqual(self.fate(damaged, "now overrun_and_abort"), "replaced")

    def test_a_kept_one_is_replaced_once_it_has_an_unconfirmed_result(self):
        """A fault outside the engine ends a member beside an entry. Its peers find an overrun in that entry, so it
        applies the entry with their mitigation, and is killed before they confirm its result."""
        words = self.WORDS + "abort failpoints"
        member, *others = self.begin(words)
        for node in others:
            self.again(node, self.WORDS, env=HEAP).shows(state="serving", peers=2)
            member.shows(peers=2)
        member.arm()
        member.send("put throw_once_and_behind")
        member.exit_code()
        for node in others:
            node.shows(count=3, state="serving", mitigations=1)
        member.start(words, env=HEAP | {"RGUARD_FAILPOINTS": "raftlog/applied=kill"}, ready=False)
        self.assertEqual(member.exit_code(), -signal.SIGKILL, member.said())
        self.assertIn("is kept", member.said())
        member.start(words, env=HEAP).shows(count=3, state="serving")
        self.assertIn("is replaced: an entry has failed on it", member.said())

    def test_older_defaults_replace_it(self):
        self.assertEqual(self.fate(self.begin("durable defaults=600")[1], "now abort"), "replaced")

    def test_the_defaults_of_0_7_replace_it_after_a_fault_in_a_read(self):
        self.assertEqual(self.fate(self.begin("durable defaults=700")[1], "read abort"), "replaced")

    def test_after_a_second_fault_it_is_rebuilt_when_the_member_can_be_spared(self):
        leader, member, absent = self.begin()
        self.assertEqual(self.fate(member, "now abort"), "kept")
        absent.kill()
        self.assertEqual(self.fate(member, "now abort"), "kept")
        self.put([leader, member])
        stays(lambda: member.info()["restarts"] == 2, "the member to wait for the absent one")
        absent.start(self.WORDS, env=HEAP)
        member.shows(count=3, restarts=3, state="serving")
        self.assertIn("it had been given up", member.said())


class BlockThatNeedsForce(test_loads.Test):
    def blocked(self, words="restart"):
        """Returns a cluster whose members have crashed twice on other threads, beside one entry."""
        nodes = self.three(words)
        for node in nodes:
            self.again(node, words, "threads_fault", env=TOLERATE)
        self.put(nodes)
        next(node for node in nodes if node.info()["role"] == "leader").send("put threads_if_told")
        for node in nodes:
            await_event(node, "blocked")
        return nodes

    def test_an_innocent_entry_is_tried_again(self):
        nodes = self.blocked()
        for node in nodes:
            (node.home / "threads_fault").unlink()
        for node in nodes:
            node.shows(count=3, state="serving")

    def test_older_defaults_try_a_guilty_one_three_more_times(self):
        nodes = self.blocked("restart defaults=700")
        self.assertIn("reject nothing", self.status(nodes[0])[1])
        for node in nodes:
            self.says(node, "is not rejected without force")
            node.shows(state="blocked", restarts=5)
        self.assertIn("is not rejected without force", self.status(nodes[0])[1])


class Stall(test_loads.Test):
    def test_the_watchdog_leaves_the_only_possible_leader_alone(self):
        leader, follower, absent = self.three("watch")
        absent.kill()
        leader.shows(peers=1)
        stays(lambda: leader.info()["peers"] == 1, "some ticks to pass", seconds=0.5)
        term = follower.info()["term"]
        leader.ask("now slow")
        self.assertEqual((follower.info()["term"], follower.info()["notices"]), (term, 0))
