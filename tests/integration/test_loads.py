# SPDX-License-Identifier: Apache-2.0
"""Loads that fail, or give another state than was saved, in real processes of buggy_engine.c."""
import shutil
import signal

import test_restart
from cluster import run, stays, until
from observe import await_event, events
from test_restart import Engine
from test_tolerate import TOLERATE

WORDS = "restart snapshots short_log "


def snapshots(node):
    return sorted(file.name for file in node.home.glob("data/snapshot-*"))


class Test(test_restart.Test):
    def fill(self, nodes):
        """Writes until each of the nodes, whose first one leads, has dropped a snapshot. Returns the count."""
        first = until(lambda: self.put(nodes) and all(map(snapshots, nodes)) and [snapshots(n)[-1] for n in nodes])
        until(lambda: self.put(nodes) and all(name not in snapshots(node) for name, node in zip(first, nodes)))
        count = max(node.info()["count"] for node in nodes)
        for node in nodes:
            node.shows(count=count)
        return count

    def put(self, nodes, bug="nothing"):
        return until(lambda: any(node.ask(f"put {bug}").startswith("OK") for node in nodes), "a write")

    def again(self, node, words, *files, empty=False, **how):
        """Starts the node anew. The files make its engine err."""
        node.kill()
        if empty:
            shutil.rmtree(node.home / "data")
            (node.home / "data").mkdir()
        for file in files:
            (node.home / file).touch()
        return node.start(words, **how)

    def status(self, node):
        return run(f"rguard-status {node.peers.split(',')[node.id - 1]}")


class FailedLoad(Test):
    def test_a_follower_restarts_and_gets_another_snapshot(self):
        for engine in "", "load":
            with self.subTest(engine):
                leader, other, late = nodes = self.three(WORDS + engine)
                count = self.fill(nodes)
                self.again(late, WORDS + engine, "load_fails", empty=True)
                await_event(late, "damage", **{"in": "snapshot"})
                late.shows(count=count, restarts=1, state="serving")

    def test_a_shortage_ends_the_process(self):
        *_, late = nodes = self.three(WORDS + "load")
        self.fill(nodes)
        self.again(late, WORDS + "load", "load_runs_short", empty=True)
        self.assertEqual(late.exit_code(), -signal.SIGABRT)
        self.assertFalse(events(late, "damage"))

    def test_a_blocked_replica_tells_the_sender_and_remembers_it(self):
        *others, victim = self.three("restart immune")
        self.again(victim, "restart", "load_fails", env=TOLERATE).shows(peers=2)
        self.put(others, "wild")
        await_event(victim, "filled")
        self.assertTrue(any(events(node, "damage", **{"in": "snapshot"}) for node in others))
        self.assertRegex(victim.said(), "is asked for another")
        self.assertTrue(list(victim.home.glob("data/source-*")))


class WrongLoad(Test):
    def raises_alarm(self, node, refused):
        await_event(node, "wrong_load", refused=refused)
        self.says(node, "the engine's load or its save is wrong")
        node.info()
        self.assertIn("raftguard_wrong_load 1;", node.ask("metrics"))
        code, said = self.status(node)
        self.assertNotEqual(code, 0, said)
        self.assertIn("load or save is wrong", said)
        self.assertIn("Fix how the engine loads", said)

    def refuses(self, node):
        self.raises_alarm(node, True)
        self.assertRegex(node.ask("read nothing"), "ESTATE")
        self.assertEqual(node.ask("needed"), "stoppable")

    def test_a_start_refuses_the_state_but_votes_and_stores(self):
        # The switch is "load_digest".
        leader, other, victim = nodes = self.three(WORDS)
        count = self.fill(nodes)
        victim.kill()
        files = snapshots(victim)
        self.refuses(self.again(victim, WORDS, "load_errs"))
        self.says(victim, "is passed over after a failed load")
        other.kill()
        self.put([leader])
        leader.kill()
        stays(lambda: victim.info()["role"] == "follower", "no campaign")
        self.assertEqual(snapshots(victim), files)
        self.assertEqual(victim.info()["restarts"], 0)
        self.assertFalse(events(victim, "resync"))
        (victim.home / "load_errs").unlink()
        for node in nodes:
            self.again(node, WORDS)
        victim.shows(count=count + 1)
        self.assertIn("raftguard_wrong_load 0;", victim.ask("metrics"))

    def test_without_the_comparison_the_wrong_state_is_served(self):
        node = self.alone(WORDS)
        count = self.fill([node])
        self.again(node, WORDS, "load_errs", off="load_digest")
        self.assertRegex(node.ask("read nothing"), "^OK")
        self.assertGreater(node.info()["count"], count)

    def test_the_load_after_a_fault_is_compared(self):
        *_, victim = nodes = self.three(WORDS + "load")
        self.fill(nodes)
        (victim.home / "load_errs").touch()
        victim.ask("now wild")
        self.refuses(victim)
        self.assertEqual(victim.info()["restarts"], 1)

    def ends_and_tries_again(self, node):
        """The load has destroyed the node's state, so its process ends, and the next one raises the alarm."""
        await_event(node, "wrong_load", refused=True)
        until(lambda: "raftguard_wrong_load 1;" in node.ask("metrics"), "the alarm")
        until(lambda: "Fix how the engine loads" in self.status(node)[1], "the remedy")
        (node.home / "load_errs").unlink()

    def test_the_leaders_snapshot_is_compared(self):
        *_, late = nodes = self.three(WORDS)
        count = self.fill(nodes)
        self.ends_and_tries_again(self.again(late, WORDS, "load_errs", empty=True))
        late.shows(count=count)
        self.assertIn("raftguard_wrong_load 0;", late.ask("metrics"))

    def test_a_blocked_replica_stays_up_when_a_members_snapshot_mismatches(self):
        *others, victim = self.three("restart immune")
        self.again(victim, "restart", "load_errs", env=TOLERATE).shows(peers=2)
        self.put(others, "wild")
        await_event(victim, "wrong_load", refused=True)
        await_event(victim, "wrong_load", nth=2)
        # It is blocked again, and writes need it while another member is down.
        victim.shows(state="blocked")
        self.assertIn("raftguard_wrong_load 1;", victim.ask("metrics"))
        others[1].kill()
        self.put(others[:1])
        (victim.home / "load_errs").unlink()
        self.again(others[1], "restart immune")
        await_event(victim, "filled")
        victim.shows(count=others[0].info()["count"], restarts=2)

    def test_a_reload_is_compared(self):
        words = "rewind snapshots arena"
        node = self.alone(words)
        self.fill([node])
        (node.home / "load_errs").touch()
        node.ask("now overrun_count")
        until(lambda: not node.runs() or not node.ask("put nothing"), "the next snapshot to find the damage")
        self.assertEqual(node.exit_code(), -signal.SIGABRT)
        self.assertTrue(events(node, "wrong_load", refused=True))

    def test_a_lone_voter_does_not_start_until_the_state_is_accepted(self):
        node = self.alone(WORDS)
        self.fill([node])
        self.assertEqual(self.again(node, WORDS, "load_errs", ready=False).exit_code(), 3)
        self.assertIn("accept that state with digest_every", node.said())
        self.fill([self.again(node, WORDS + "uncompared")])
        self.again(node, WORDS)
        self.put([node])
        self.assertFalse(events(node, "wrong_load"))

    def test_a_restored_backup_is_compared(self):
        node = self.alone(WORDS)
        self.fill([node])
        node.kill()
        restored = Engine(self, 1, node.peers)
        for words in f"save {node.home}/data file", f"restore file {restored.home}/data --id 1 --peers 1={node.peers}":
            code, said = run(f"rguard-backup {words}")
            self.assertEqual(code, 0, said)
        (restored.home / "load_errs").touch()
        self.assertEqual(restored.start(WORDS, ready=False).exit_code(), 3)

    def test_the_replay_of_a_bundle_is_compared(self):
        node = self.alone(WORDS)
        self.fill([node])
        node.once("wild")
        bundle = await_event(node, "bundle")["file"]
        self.again(node, WORDS, "load_errs", env={"RGUARD_REPLAY": bundle}, ready=False).exit_code()
        self.assertIn("the engine's load or its save is wrong", node.said())

    def test_older_defaults_and_another_version_serve_on(self):
        for before, after in (WORDS + "defaults=0",) * 2, (WORDS, WORDS + "version"):
            with self.subTest(after):
                node = self.alone(before)
                self.fill([node])
                self.raises_alarm(self.again(node, after, "load_errs"), False)
                self.put([node])

    def test_a_durable_state_ahead_of_the_snapshot_is_not_compared(self):
        node = self.alone("restart durable snapshots")
        self.fill([node])
        self.again(node, "restart durable")
        self.put([node])
        count = node.info()["count"]
        self.again(node, "restart durable").shows(count=count)
        self.says(node, "is kept")
        self.assertFalse(events(node, "wrong_load"))
