# SPDX-License-Identifier: Apache-2.0
"""Memory bugs that strike every replica at every try are absorbed by mitigations, in real processes."""
import re

from cluster import free_port, run, until
from observe import await_event, events
from test_restart import HEAP, Engine, Test, program
from status import status

TOLERATE = {"RGUARD_ON_REPEAT": "tolerate"}
REJECT = {"RGUARD_ON_REPEAT": "reject"}
ERRORS = "overrun", "underrun", "use_after_free", "double_free"
# These are the commands of buggy_engine.c that commit those errors, and its functions that do.
COMMANDS = "behind", "before", "stale", "again"
FUNCTIONS = "write_behind", "write_before", "use_after_free", "free_again"
# No other program has this build id, whether or not the compiler gives them one.
ANOTHER_BUILD = "-Wl,--build-id=0x0123456789abcdef"


def paddings(node: Engine) -> list[int]:
    """Returns the sizes of the padding behind a block that the node has had, in ascending order."""
    return sorted({int(n) for n in re.findall(r"a bug is tolerated.*padded with (\d+) bytes behind", node.said())})


class Buggy(Test):
    def stop(self, node):
        node.process.stdin.close()
        self.assertEqual(node.exit_code(), 0)

    def propose(self, nodes, command):
        """Proposes the command until a leader takes it."""
        refused = re.compile("RGUARD_E(NOTLEADER|BUSY|STATE|BLOCKED)").match
        until(lambda: any(n.info()["role"] == "leader" and not refused(n.ask(f"put {command}")) for n in nodes),
              command)

    def put(self, nodes, command):
        """Proposes the command, and waits until all have applied it and serve."""
        count = max(node.info()["count"] for node in nodes) + 1
        self.propose(nodes, command)
        for node in nodes:
            node.shows(count=count, state="serving")

    def await_snapshot(self, node):
        """Writes until a snapshot covers all that was applied before the call."""
        seen = set(node.home.glob("data/snapshot-*"))
        until(lambda: self.put([node], "nothing") or len(set(node.home.glob("data/snapshot-*")) - seen) > 1)

    def cluster(self, words, **how):
        members = ",".join(f"127.0.0.1:{free_port()}" for _ in range(3))
        nodes = [Engine(self, id, members).start(words, **how) for id in (1, 2, 3)]
        self.put(nodes, "nothing")
        return nodes


class Heap(Buggy):
    def test_each_bug_is_cured_on_three_processes_and_then_costs_nothing(self):
        nodes = self.cluster("", env=HEAP)
        for n, (error, command, function) in enumerate(zip(ERRORS, COMMANDS, FUNCTIONS), 1):
            self.put(nodes, f"{command} 40")
            for node in nodes:
                node.shows(mitigations=n)
                self.assertIn(f"40 bytes allocated in {function} ", await_event(node, "mitigation", error=error)["bug"])
        before = [node.info() for node in nodes]
        for length in 2, 700, 200_000:
            for command in COMMANDS:
                self.put(nodes, f"{command} {length}")
        for node, was in zip(nodes, before):
            node.shows(restarts=was["restarts"], mitigations=4, tolerated=was["tolerated"] + 12)
            for error in ERRORS:
                self.assertIn(f';raftguard_tolerated_total{{error="{error}"}} 4;', node.ask("metrics"))
            self.assertIn(";raftguard_mitigations 4;", node.ask("metrics"))

    def test_a_restored_cluster_has_the_mitigations(self):
        node = self.alone("", env=HEAP)
        self.put([node], "behind 40")
        for verb in "save", "archive":
            new = Engine(self)
            restore = f"restore {verb} {new.home}/data --id 1 --peers 1={new.peers}"
            for words in f"{verb} {node.home}/data {verb}", restore:
                code, said = run(f"rguard-backup {words}")
                self.assertEqual(code, 0, said)
            new.start("", env=HEAP).shows(count=2, state="serving", mitigations=1, restarts=0)

    def test_what_is_found_at_the_end_of_a_new_entry_costs_no_pause(self):
        node = self.alone("", env=HEAP)
        self.put([node], "overrun")
        self.assertEqual([(event["in_a_row"], event["pause_ms"]) for event in events(node, "restart")], [(1, 0)] * 2)

    def test_a_pointer_out_of_a_reused_block_is_cured(self):
        # The switch is "tolerate".
        node = self.alone("", "heap_sample", env=HEAP)
        self.put([node], "follow")
        await_event(node, "mitigation")

    def test_what_the_engine_has_freed_outlasts_the_frees_of_the_rest(self):
        for off, kept in ("", True), ("heap_holds_engine", False):
            node = self.alone("", f"heap_sample,{off}", env=HEAP)
            self.put([node], "follow")
            self.put([node], "forget")
            self.assertEqual(node.ask("now churn"), "OK 0")
            self.assertEqual(node.ask("now recall") == "OK 0", kept)

    def test_padding_is_widened_to_its_bound(self):
        node = self.alone("", env=HEAP | TOLERATE)
        self.put([node], "behind 40 3000")
        self.put([node], "behind 40 4097")
        node.send("put behind 40 70000")
        node.shows(state="blocked", count=3, mitigations=1)
        self.assertEqual(paddings(node), [4096, 32768, 65536])

    def test_a_crash_on_the_damage_of_an_overrun_is_put_down_to_that(self) -> None:
        for first, bug in ("nothing", "break_new_links"), ("links", "break_links"):
            node = self.alone("", "heap_sample", env=HEAP)
            self.put([node], first)
            self.put([node], bug)
            self.assertEqual({event["kind"] for event in events(node, "violation")}, {"canary"})
            self.assertIn("72 bytes allocated in make_links ", await_event(node, "mitigation", error="overrun")["bug"])
            self.assertEqual(paddings(node), [4096])
        node = self.alone("", "heap_sample,heap_blames", env=HEAP | TOLERATE)
        self.propose([node], "break_new_links")
        node.shows(state="blocked")

    def test_a_snapshot_follows_a_tolerated_entry(self):
        node = self.alone("short_elections", env=HEAP)
        self.put([node], "behind 40")
        self.assertGreaterEqual(await_event(node, "snapshot")["index"], await_event(node, "mitigation")["index"])

    def test_a_group_on_a_host_has_its_own_table(self):
        node = self.alone("host", env=HEAP)
        self.put([node], "behind 40")
        node.shows(mitigations=1, tolerated=1)
        self.assertLessEqual({"mitigations": 0, "state": "serving"}.items(), node.info("other").items())


class OneSite(Buggy):
    """The engine allocates its whole state at one site, and in the size class of the guilty blocks."""
    TIGHT = HEAP | {"RGUARD_PADDING_MIB": "64"}  # This is too little to pad the whole state.

    def has_budget(self, node):
        return not any("budget" in trouble["text"] for trouble in status(node.peers)["troubles"])

    def test_only_the_guilty_callers_are_padded_and_each_miss_costs_one_restart(self):
        node = self.alone("", env=self.TIGHT)
        self.put([node], "keys")
        self.put([node], "records 1 40 3000")
        for command, misses in (("records 1 41 3000", 0), ("records 1 700 3000", 1), ("records 1 200000 3000", 0),
                                ("overrun_header", 1)):
            restarts = node.info()["restarts"]
            self.put([node], command)
            node.shows(restarts=restarts + misses, mitigations=1)
        self.assertTrue(self.has_budget(node))
        self.assertIn("allocated in add_records ", await_event(node, "mitigation")["bug"])

    def test_the_status_names_the_user_of_a_container(self):
        node = self.alone("", env=HEAP)
        self.put([node], "vector")
        self.assertRegex(str(status(node.peers)["troubles"]), r"allocated in store::pack \S+ in store::pack < ")

    def test_a_load_pads_its_guilty_block_and_leaves_padding_for_new_ones(self):
        node = self.alone("keys snapshots", env=self.TIGHT)
        self.put([node], "header")
        self.await_snapshot(node)
        self.put([node], "overrun_header")
        restarts = node.info()["restarts"]
        self.put([node], "records 1 700 3000")
        node.shows(restarts=restarts, mitigations=1)
        self.assertTrue(self.has_budget(node))

    def test_a_budget_that_runs_out_is_named_and_blocks(self):
        node = self.alone("", env=self.TIGHT | TOLERATE)
        self.propose([node], "records 25000 40 3000")
        node.shows(state="blocked")
        self.assertFalse(self.has_budget(node))


class Arenas(Buggy):
    def test_each_bug_is_cured_across_restarts_in_place(self):
        node = self.alone("arena declares restart", env=TOLERATE)
        for command in "behind 40", "again 40":
            self.put([node], command)
        self.assertRegex(await_event(node, "mitigation", error="double_free")["bug"],
                         r"40 bytes allocated in free_again \S+ in .*free_again")

    def test_an_old_slot_is_loaded_again_with_its_padding(self):
        node = self.alone("arena declares rewind images", env=TOLERATE)
        self.put([node], "overrun_count")
        node.shows(restarts=0, mitigations=1, tolerated=1)
        # The counter's slot is older than the replica, so it lacks a mitigation that is known from the start.
        other = Engine(self)
        (other.home / "data/mitigations").write_bytes((node.home / "data/mitigations").read_bytes())
        other.start("arena declares rewind images", env=TOLERATE)
        self.put([other], "nothing")
        self.put([other], "overrun_count")
        self.assertEqual(other.info()["violations"], 1)

    def test_padding_does_not_make_a_state_unloadable(self):
        # The slots are those of a load, and then those of an entry in the log.
        for words, first in ("arena declares rewind full", "nothing"), ("arena declares rewind", "fill"):
            node = self.alone(words, env=TOLERATE)
            self.put([node], first)
            node.send("put overrun_count")
            node.shows(state="blocked", count=2, restarts=0)
            self.stop(node)
            node.start(words, env=TOLERATE).shows(state="blocked", count=2)

    def filled_under_padding(self, words=""):
        node = self.alone(f"arena declares rewind {words}", env={**TOLERATE, **HEAP})
        self.put([node], "overrun_count")
        if words == "snapshots":
            self.await_snapshot(node)
        count = node.info()["count"]
        self.propose([node], "fill")
        return node, count

    def test_padding_gives_way_to_a_new_entry_unless_the_log_needs_it(self):
        node, count = self.filled_under_padding("snapshots")
        node.shows(state="serving", count=count + 1)
        node, count = self.filled_under_padding()
        node.shows(state="blocked", count=count, tolerated=1)

    def test_the_log_keeps_its_padding_if_a_full_arena_makes_a_new_entry_fault(self):
        node = self.alone("arena declares rewind", env=TOLERATE)
        self.put([node], "overrun_count")
        self.put([node], "nothing")
        node.send("put fill_unchecked")
        for ready in False, True:
            self.assertNotEqual(node.exit_code(), 0)
            node.start("arena declares rewind", env=TOLERATE, ready=ready)
        node.shows(state="blocked", count=3, tolerated=1)

    def test_an_earlier_failure_at_each_start_does_not_hide_a_later_one(self):
        # The counter's slot is older than the replica, so each start overruns it once.
        node = self.alone("arena declares rewind", env={**TOLERATE, **HEAP})
        self.put([node], "overrun_count")
        self.propose([node], "abort")
        node.shows(state="blocked", count=2)

    def cured(self):
        node = self.alone("arena declares rewind", env=TOLERATE)
        self.put([node], "behind 40")
        return node

    def violations_after_a_start(self, node, **how):
        self.stop(node)
        node.start("arena declares rewind", env=TOLERATE, **how).shows(count=2, state="serving", mitigations=1)
        return node.info()["violations"]

    def test_a_damaged_file_is_ignored_and_a_stop_is_still_a_stop(self):
        node = self.cured()
        file = node.home / "data/mitigations"
        file.write_bytes(file.read_bytes()[:-1] + b"x")
        self.assertGreater(self.violations_after_a_start(node), 0)
        self.stop(node)
        node.start("arena declares rewind", env={"RGUARD_ON_REPEAT": "stop"}, ready=False)
        await_event(node, "ladder", to="poisoned")

    def test_mitigations_outlast_a_restart_but_lapse_with_another_build(self):
        node, other = self.cured(), program(ANOTHER_BUILD)
        self.assertEqual(self.violations_after_a_start(node), 0)
        self.assertGreater(self.violations_after_a_start(node, path=other), 0)
        self.assertEqual(self.violations_after_a_start(node, path=other), 0)

    def test_a_peer_of_another_build_learns_by_itself(self):
        *nodes, last = self.cluster("arena declares rewind", env=TOLERATE)
        self.stop(last)
        self.put(nodes, "behind 40")
        last.start("arena declares rewind", env=TOLERATE, path=program(ANOTHER_BUILD))
        last.shows(count=2, state="serving", mitigations=1)
        self.assertGreater(last.info()["violations"], 0)


class Stopping(Buggy):
    def test_the_members_of_a_blocked_cluster_may_be_stopped(self):
        nodes = self.cluster("arena declares rewind", off="tolerate", env=TOLERATE)
        self.propose(nodes, "again 40")
        for node in nodes:
            node.shows(state="blocked", count=1, mitigations=0)
        until(lambda: [node.ask("needed") for node in nodes] == ["stoppable"] * 3)

    def test_a_blocked_member_is_needed_by_a_leader_that_serves(self):
        members = ",".join(f"127.0.0.1:{free_port()}" for _ in range(3))
        offs = "", "tolerate,fill", "tolerate,fill"
        words = "arena declares rewind immune", "arena declares rewind", "arena declares rewind"
        nodes = [Engine(self, i + 1, members).start(words[i], offs[i], env=TOLERATE) for i in range(3)]
        self.put(nodes, "nothing")
        self.propose(nodes, "again 40")
        nodes[0].shows(role="leader", count=2)
        for node in nodes[1:]:
            node.shows(state="blocked")
        until(lambda: nodes[0].ask("put nothing").startswith("OK") and "no majority" in nodes[1].ask("needed"))
