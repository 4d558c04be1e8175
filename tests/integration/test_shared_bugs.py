# SPDX-License-Identifier: Apache-2.0
"""A bug that every member has costs a restart or two, and no operator. These are real processes."""
import contextlib
import itertools
import re
import sys
import tempfile
import unittest
from pathlib import Path

import test_tolerate
import test_warnings
from cluster import BIN, PATIENCE, TREE, free_port, lengthy, run, stays, until
from observe import await_event, events
from scripts import ScriptTest
from status import status
from test_restart import BUILD, HEAP, Engine, program
from test_tolerate import ANOTHER_BUILD

sys.path.insert(1, str(TREE / "tests/system/engines"))
from census import COSTLY, SHAPES  # noqa: E402
from three_nodes import ThreeNodes  # noqa: E402

if not (BUILD / "librguard-heap.so").exists():
    raise unittest.SkipTest("a build with a sanitizer has no guarded heap")


@lengthy
class Shapes(unittest.TestCase):
    @contextlib.contextmanager
    def cluster(self, name, off=""):
        shape, = (shape for shape in SHAPES + COSTLY if shape.name == name)
        with ThreeNodes(BUILD, shape, "rare", "ours", "--election 500 --watch off", (off,) * 3).running() as self.three:
            yield self.three

    def strike(self, place="command"):
        """Sends the bug, waits until all nodes serve, and returns the answer."""
        answer = self.three.strike(place)
        self.assertTrue(self.three.settle(0.2), self.said())
        return answer

    def said(self):
        return "".join(node.said() for node in self.three.nodes)

    def all_say(self, pattern):
        until(lambda: all(re.search(pattern, node.said()) for node in self.three.nodes), pattern)


class FirstFinding(Shapes):
    def test_the_next_error_is_reported_with_deep_stacks(self):
        """The loop goes on logging while another thread looks the names up, so its lines are left out."""
        with self.cluster("stale_write"):
            self.strike()
            self.strike()
            report = until(lambda: re.search(r"has absorbed a write after free.*\n  the block was freed at:\n"
                                             r"((?: +#.*\n)+)  the block was allocated at:\n((?: +#.*\n)+)",
                                             re.sub(r"(?m)^(\d{4}-|execution ).*\n", "", self.said())))
            for stack in report.groups():
                self.assertGreater(stack.count("#"), 10, stack)


class SkippedCanary(Shapes):
    def test_a_trap_names_the_block_although_no_byte_of_its_padding_changes(self):
        with self.cluster("skip_index", "heap_sample"):
            self.strike()
            self.all_say(r"a bug is tolerated.*: overrun of a block of 4 bytes .*, in skip_index")
            self.assertEqual([self.strike() for _ in range(3)], ["0"] * 3)

    def test_without_traps_nobody_sees_the_access(self):
        with self.cluster("skip_index", "heap_sample,heap_traps"):
            self.strike()
            self.assertNotRegex(self.said(), "a bug is tolerated.*, in skip_index")


def troubles(node):
    """Returns the codes that rguard-status shows for the node's cluster."""
    seen = status(*node.peers.split(","))
    return {trouble["code"] for trouble in seen["troubles"] + seen["notes"]}


class Default(test_warnings.Warned):
    def blocks(self, nodes, rejected=0):
        for node in nodes:
            node.shows(state="blocked", rejected=rejected)
        stays(lambda: all(node.info()["rejected"] == rejected for node in nodes), "no rejection", 1)

    def rejects(self, nodes, command, rejected=1):
        self.propose(nodes, command)
        for node in nodes:
            node.shows(rejected=rejected, state="serving")

    def test_a_crash_is_rejected_and_costs_two_restarts(self):
        nodes = self.cluster("", env=HEAP)
        self.rejects(nodes, "wild")
        self.assertEqual(self.restarts(nodes), [0, 1, 1])

    def test_a_crash_is_rejected_although_an_earlier_entry_fails_once_in_the_replay(self):
        node = self.alone("", env=HEAP)
        self.put([node], "once wild")
        node.arm()
        self.rejects([node], "wild")
        node.shows(count=2)

    def test_a_refused_copy_is_mitigated_at_once(self):
        nodes = self.cluster("", env=HEAP)
        self.leader(nodes).arm()
        self.put(nodes, "once behind 40")
        for node in nodes:
            node.shows(mitigations=1)

    def test_a_block_grows_in_place_although_a_member_has_never_been_heard(self):
        *nodes, absent = self.cluster("", env=HEAP)
        for node in *nodes, absent:
            self.stop(node)
        for _ in range(2):  # The second start replays the commands of the first.
            for node in nodes:
                node.kill()
                node.start("", env=HEAP)
            until(lambda: any(node.ask("put nothing").startswith("OK") for node in nodes))
            for _ in range(2):
                self.put(nodes, "moved")
        self.assertLess(nodes[0].info()["count"], 1000)  # A lost write adds that much.

    def test_a_write_to_a_block_that_has_outgrown_its_room_is_reported_as_lost(self):
        node = self.alone("", env=HEAP)
        self.put([node], "moved")
        self.propose([node], "moved_far")
        node.shows(count=1003)
        node.shows(tolerated=0)
        until(lambda: ";raftguard_heap_lost_writes_total 1;" in node.ask("metrics"))
        until(lambda: "lost_writes" in troubles(node))
        await_event(node, "trouble", code="lost_writes")
        node.kill()
        self.assertRegex(run(f"rguard-status --history {node.home}/data")[1], "critical +write_lost: ")

    @lengthy
    def test_a_new_build_with_the_same_bug_replays_with_the_same_room(self):
        nodes = self.cluster("", env=HEAP)
        for _ in range(2):
            self.put(nodes, "moved")
        for node in nodes:
            self.stop(node)
        other = program(ANOTHER_BUILD)
        for node in nodes:
            node.start("", env=HEAP, path=other)
        for node in nodes:
            node.shows(count=3, state="serving", mitigations=1)

    def test_a_new_member_of_another_build_gets_the_results_of_its_peers(self):
        *nodes, last = self.cluster("", env=HEAP)
        self.put([*nodes, last], "moved")
        self.stop(last)
        (last.home / "data/mitigations").unlink()
        self.put(nodes, "moved")
        last.start("", env=HEAP, path=program(ANOTHER_BUILD))
        last.shows(count=3, state="serving", mitigations=1)
        self.assertEqual(events(last, "filled"), [])

    def test_a_new_member_does_not_meet_the_fault(self):
        voter = self.alone("", env=HEAP)
        self.put([voter], "behind 40")
        new = Engine(self, 2, f"{voter.peers},127.0.0.1:{free_port()}").start("join", env=HEAP)
        new.shows(count=2, state="serving")
        self.put([voter, new], "behind 40")
        new.shows(violations=0, mitigations=1)

    def test_a_crash_in_prefetch_gets_no_entry_rejected(self):
        nodes = self.cluster("prefetches", env=HEAP)
        self.leader(nodes).ask("seventh wild_prefetch")
        for node in nodes:
            node.shows(count=8, state="serving", rejected=0)
        self.assertGreater(sum(self.restarts(nodes)), 1)

    def ten_in_a_row(self, off=""):
        """The commands differ, so that none is refused. An applied one comes after the first."""
        node = self.alone("", off, env=HEAP)
        for n in range(11):
            self.rejects([node], f"crash {n}", n + 1)
            if n == 0:
                self.put([node], "nothing")
        return node

    def test_the_eleventh_deadly_command_in_a_row_blocks(self):
        node = self.ten_in_a_row()
        self.propose([node], "crash 11")
        self.blocks([node], 11)
        until(lambda: "rejects_no_more" in troubles(node))
        self.rejects([self.ten_in_a_row("most_rejected")], "crash 11", 12)

    @lengthy
    def test_neither_a_kept_database_nor_the_threshold_begins_that_count_anew(self):
        nodes = self.cluster("durable snapshots", env=HEAP)
        numbers = itertools.count()

        def is_blocked_for_good():
            for node in nodes:
                node.ask(f"put crash {next(numbers)}")
            return "rejects_no_more" in troubles(nodes[0])

        until(is_blocked_for_good, "the last rejection", 2 * PATIENCE)
        self.assertEqual(len({event["index"] for node in nodes for event in events(node, "rejected")}), 10)


class StoredData(test_warnings.Warned):
    def test_a_double_free_of_a_stored_block_spares_the_peers(self):
        nodes = self.cluster("", env=HEAP)
        self.put(nodes, "few_values")
        for i in 50, 60:
            self.put(nodes, f"value drop {i}")
        self.assertEqual(self.restarts(nodes)[:2], [0, 0])

    def test_a_stale_pointer_that_reads_null_costs_no_later_write(self):
        node = self.alone("", off="heap_sample", env=HEAP)
        for _ in range(3):
            self.put([node], "follow_null")
        node.shows(count=4, mitigations=0, rejected=0)
        self.assertLess(node.info()["restarts"], 3, "not each command is to cost a restart")
        self.put([node], "moved")
        node.shows(count=5, mitigations=1, rejected=0)

    @lengthy
    def test_padding_that_the_budget_cannot_pay_for_makes_a_new_command_deadly(self):
        nodes = self.cluster("", env=HEAP | {"RGUARD_PADDING_MIB": "128"})
        self.put(nodes, "values")
        self.put(nodes, "value copy 190000 100")
        self.propose(nodes, "value copy 180000 2100")
        for node in nodes:
            node.shows(rejected=1, state="serving")
        self.put(nodes, "value check 190000 100")
        for node in nodes:
            node.shows(count=4)
            self.assertEqual(set(test_tolerate.paddings(node)), {128})

    def test_room_that_would_take_the_padding_of_an_earlier_entry_makes_a_new_command_deadly(self):
        nodes = self.cluster("", env=HEAP | {"RGUARD_PADDING_MIB": "128"})
        self.put(nodes, "values")
        self.put(nodes, "value copy 190000 100")
        self.propose(nodes, "value move 180000 2000")
        for node in nodes:
            node.shows(rejected=1, state="serving", mitigations=1)
        self.put(nodes, "value check 190000 100")
        for node in nodes:
            node.shows(count=4)

    @lengthy
    def test_a_replay_that_has_failed_before_is_tried_with_the_raised_budget(self):
        node = self.alone("", env=HEAP)
        self.put([node], "values")
        self.put([node], "value copy 190000 100")
        self.stop(node)
        node.start("stop", env=HEAP | {"RGUARD_PADDING_MIB": "16"}, ready=False)
        self.assertEqual(node.exit_code(), 3)
        self.assertTrue(list(node.home.glob("data/poison*")))
        node.start("", env=HEAP | {"RGUARD_PADDING_MIB": "16"})
        node.shows(state="serving", count=3)
        self.assertEqual(events(node, "blocked", reason="failed"), [])

    def test_an_overrun_that_is_longer_than_any_padding_is_rejected(self):
        nodes = self.cluster("", env=HEAP)
        self.put(nodes, "few_values")
        self.propose(nodes, "value copy 50 200000")
        for node in nodes:
            node.shows(rejected=1, state="serving", mitigations=0)

    def test_the_budget_gives_way_to_the_replay_of_an_acknowledged_entry(self):
        node = self.alone("", env=HEAP)
        self.put([node], "values")
        self.put([node], "value copy 190000 100")
        self.stop(node)
        node.start("", env=HEAP | {"RGUARD_PADDING_MIB": "16"})
        node.shows(state="serving", count=3, rejected=0)


class DeadlyQueries(test_warnings.Warned):
    def survivors(self, victims=2):
        """Has two queries end one member or two, the second time for good. Returns that member, and the others."""
        nodes = self.cluster("abort", env=HEAP)
        for query, victim in ("wild", nodes[0]), ("abort", nodes[victims - 1]):
            others = [node for node in nodes if node is not victim]
            if not nodes[0].runs():
                nodes[0].start("abort", env=HEAP)
            for node in nodes:
                node.shows(peers=2)
            self.put(nodes, "nothing")
            self.assertEqual(until(lambda: victim.ask(f"query {query}") == "" or not victim.runs()), True)
            victim.exit_code()
            for node in others:
                until(lambda: node.ask(f"query {query}") == "RGUARD_EREFUSED 0")
        return victim, others

    def test_a_member_holds_its_queries_until_the_other_is_back(self):
        victim, others = self.survivors()
        stays(lambda: {node.ask("query nothing") for node in others} == {"RGUARD_ESTATE 0"}, "a hold", 1)
        until(lambda: "deadly_queries" in troubles(victim))
        self.put(others, "nothing")
        victim.start("abort", env=HEAP)
        for node in others:
            until(lambda: node.ask("query nothing") == "OK 0")

    @lengthy
    def test_the_hold_ends_if_the_other_never_returns(self):
        _, others = self.survivors()
        until(lambda: others[0].ask("query nothing") == "OK 0", seconds=90)

    def test_the_ends_of_one_member_hold_nothing_on_the_others(self):
        _, others = self.survivors(victims=1)
        self.assertEqual({node.ask("query nothing") for node in others}, {"OK 0"})

    def test_a_member_pauses_its_queries_only_if_none_succeeds(self):
        node = self.alone("", env=HEAP)
        for n in range(4):
            self.assertEqual(node.ask(f"query crash {n}"), "ready")
            self.put([node], "nothing")
            self.assertEqual(node.ask("query nothing"), "OK 0")
        until(lambda: node.ask(f"query crash again {next(node.numbers)}") == "RGUARD_ESTATE 0")
        self.put([node], "nothing")
        until(lambda: node.ask("query nothing") == "OK 0")


@lengthy
class Sample(ScriptTest):
    def test_a_wrong_answer_to_an_ordinary_write_counts(self):
        """The bug writes into a record that glibc has handed out again, and a later command meets that."""
        shape, = (shape for shape in SHAPES if shape.name == "late_write")
        with ThreeNodes(BUILD, shape, "busy", "glibc").running() as three:
            until(lambda: three.strike("command") and all(three.write(30) for _ in range(4))
                  and any(line.startswith("command 0") for node in three.nodes for line in node.wrong))

    def test_no_bug_of_a_seeded_sample_needs_an_operator(self):
        out = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="rguard-")))
        said = self.script(TREE / "tests/system/engines/detect_cluster.py", "--build", BIN.parent, "--out", out,
                           *"--sample 2 --seed 0 --executions 30 --jobs 6".split())
        self.assertRegex(said, r"need an operator\*\* \| of \d+ \| 0 \| \d+ \| \d+ \| 0 \|")
        self.assertNotIn("it needs an operator", said)
