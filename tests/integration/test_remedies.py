# SPDX-License-Identifier: Apache-2.0
"""What a member keeps over a fault, in real processes of buggy_engine.c. These cases need faults in a set order."""
import signal

from cluster import run, until
from observe import await_event, events
from test_restart import HEAP
from test_tolerate import TOLERATE
from test_warnings import Warned


class Backup(Warned):
    def test_no_backup_takes_a_snapshot_that_has_mismatched(self):
        *_, member = nodes = self.cluster("restart snapshots short_log")
        for _ in range(3):  # The log then lacks the first entries, so that no replay can stand in.
            self.await_snapshots(nodes)
        for node in nodes:
            node.kill()
        (member.home / "load_errs").touch()
        await_event(member.start("restart snapshots short_log"), "no_state")
        address = member.peers.split(",")[nodes.index(member)]
        until(lambda: "of its peers: none is connected" in run(f"rguard-status {address}")[1], "the wait")
        save = f"rguard-backup save {member.home}/data {member.home}/backup"
        code, said = run(save)
        self.assertNotEqual(code, 0)
        self.assertIn("loads with another digest", said)
        self.assertFalse((member.home / "backup").exists())
        (member.home / "load_errs").unlink()
        # The member has no quorum, so the command may fail although it has written the file.
        until(lambda: run(save) and (member.home / "backup").exists(), "a backup")


class Database(Warned):
    def begin(self, words):
        """Returns the nodes of a cluster, the leader first."""
        nodes = self.cluster(words, env=HEAP)
        for node in nodes:
            node.shows(peers=2)
        leader = self.leader(nodes)
        return sorted(nodes, key=lambda node: node is not leader)

    def test_a_fault_beside_damage_costs_it(self):
        for node, line, discards in zip(self.begin("durable")[1:], ("now abort", "now overrun_and_abort"), (0, 1)):
            self.assertEqual(node.ask(line), "ready")
            node.shows(count=1, state="serving")
            self.assertEqual(node.discards(), discards, node.said())

    def test_a_kept_one_is_replaced_once_it_has_an_unconfirmed_result(self):
        """A fault outside the engine ends a member beside an entry. Its peers find an overrun in that entry, so it
        applies the entry with their mitigation, and is killed before they confirm its result."""
        words = "durable abort failpoints"
        member, *others = self.begin(words)
        for node in others:
            node.kill()
            node.start("durable", env=HEAP).shows(state="serving", peers=2)
            member.shows(peers=2)
        member.arm()
        member.send("put throw_once_and_behind")
        member.exit_code()
        for node in others:
            node.shows(count=2, state="serving", mitigations=1)
        member.start(words, env=HEAP | {"RGUARD_FAILPOINTS": "raftlog/applied=kill"}, ready=False)
        self.assertEqual(member.exit_code(), -signal.SIGKILL, member.said())
        self.assertFalse(member.discards())
        member.start(words, env=HEAP).shows(count=2, state="serving")
        self.assertTrue(member.discards())


class Untried(Warned):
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
        for node in third, *others:
            node.start("durable", env=HEAP)
        for node in *others, third:
            node.shows(count=1, state="serving", rejected=1)
        self.assertFalse(third.discards())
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
        self.assertFalse(third.discards())
        self.assertFalse((third.home / "data/poison").exists())
