# SPDX-License-Identifier: Apache-2.0
"""A member that meets a bug warns the others, so that they need not meet it, in real processes."""
import contextlib
import re

import test_tolerate
from cluster import until
from observe import await_event, events
from test_restart import HEAP, program
from test_tolerate import REJECT


class Warned(test_tolerate.Buggy):
    def restarts(self, nodes):
        return sorted(node.info()["restarts"] for node in nodes)

    def leader(self, nodes):
        return until(lambda: next((node for node in nodes if node.info()["role"] == "leader"), None), "a leader")

    def follower(self, nodes):
        return next(node for node in nodes if node.info()["role"] != "leader")

    def await_snapshots(self, nodes):
        """Writes until each node has a snapshot that covers the commands before the call."""
        seen = {node: len(events(node, "snapshot")) for node in nodes}
        until(lambda: self.put(nodes, "nothing") or all(len(events(n, "snapshot")) > seen[n] + 1 for n in nodes))


class Tolerated(Warned):
    def test_each_bug_costs_one_restart_and_is_named(self):
        # The switch is "warn".
        nodes = self.cluster("", env=HEAP)
        for n, command in enumerate(test_tolerate.COMMANDS, 1):
            self.put(nodes, f"{command} 40")
            self.assertEqual(sum(self.restarts(nodes)), n)
        for node in nodes:
            node.shows(mitigations=4)
            self.assertIn("allocated in write_behind ", await_event(node, "mitigation", error="overrun")["bug"])

    def test_the_padding_is_only_for_the_guilty_callers(self):
        nodes = self.cluster("", env=HEAP)
        self.put(nodes, "keys")
        self.put(nodes, "records 1 40 3000")
        for node in nodes:
            self.assertRegex(await_event(node, "mitigation")["bug"], r"allocated in add_records .*\(callers: 1,")

    def test_a_write_of_zeros_stays_padded_while_the_leader_is_away(self):
        nodes = self.cluster("abort", env=HEAP)
        self.propose(nodes, "terminate")
        until(lambda: not all(node.runs() for node in nodes))
        others = [node for node in nodes if node.runs()]
        for node in others:
            node.shows(count=2)
        self.put(others, "terminate")
        self.assertEqual([node.info()["mitigations"] for node in others], [0, 0])

    def test_without_a_warning_the_bug_ends_a_second_member(self):
        nodes = self.cluster("abort", off="warn", env=HEAP)
        self.propose(nodes, "terminate")
        until(lambda: sum(node.runs() for node in nodes) < 2)


class Rejected(Warned):
    def test_a_program_that_has_not_asked_starts_with_its_state(self):
        nodes = self.cluster("snapshots load", env=HEAP | REJECT)
        self.await_snapshots(nodes)
        self.propose(nodes, "wild")
        for node in nodes:
            node.shows(rejected=1, state="serving")
            self.assertEqual(node.said().count("started with an empty state"), 1)
        self.assertGreater(sum(self.restarts(nodes)), 0)

    def test_members_that_still_load_their_state_reject_and_commit(self):
        nodes = self.cluster("snapshots slow_load", env=HEAP | REJECT)
        for node in nodes:
            (node.home / "go").touch()
        self.await_snapshots(nodes)
        for node in nodes:
            (node.home / "go").unlink()
        count = nodes[0].info()["count"]
        self.propose(nodes, "wild")
        intact = until(lambda: next((node for node in nodes if node.info()["rejected"] == 1), None), "a rejection")
        until(lambda: intact.ask("put nothing").startswith("OK"))
        for node in [node for node in nodes if node.info()["restarts"]]:
            self.assertEqual(node.ask("read nothing"), "RGUARD_ESTATE 0")
            (node.home / "go").touch()
            until(lambda: node.info()["count"] == intact.info()["count"] > count, "the same state")

    def test_a_damaged_snapshot_is_left_to_the_next_start(self):
        nodes = self.cluster("snapshots slow_load", env=HEAP | REJECT)
        for node in nodes:
            (node.home / "go").touch()
        self.await_snapshots(nodes)
        victim = self.follower(nodes)
        nodes.sort(key=lambda node: node is victim)

        def damage_and_restart():
            """The newest snapshot may lack the last entry, or be written later, and is then not damaged."""
            self.put(nodes, "nothing")
            count, damaged = victim.info()["count"], False
            for file in victim.home.glob("data/snapshot-*"):
                with contextlib.suppress(FileNotFoundError), file.open("r+b") as data:
                    # The state is the count, and so is the digest that the file records after it.
                    for found in re.compile(re.escape(count.to_bytes(8, "little"))).finditer(data.read(), 101):
                        data.seek(found.start())
                        data.write(bytes(8))
                        damaged = True
            if not damaged:
                return False
            victim.ask("now wild")
            victim.shows(count=count, state="serving")
            return "is not loaded" in victim.said()
        until(damage_and_restart)
        self.put(nodes, "nothing")

    def fail_on_two(self, path):
        """Has an entry end two members, of which one stays away. The third runs `path`. Returns its events
        of giving the entry up untried."""
        *two, last = nodes = self.cluster("abort", env=HEAP | REJECT)
        self.stop(last)
        last.start("abort", env=HEAP | REJECT, path=path).shows(count=1)
        self.put(nodes, "nothing")
        for node in two:
            node.arm()
        terms_led = len(events(last, "role", role="leader"))
        with last.frozen():
            self.propose(two, "once wild")
            until(lambda: not all(node.runs() for node in two))
            second = next(node for node in two if node.runs())
        second.exit_code()
        if len(events(last, "role", role="leader")) > terms_led:
            # The second's campaign has timed out during the freeze. So the third has applied the entry before it.
            return self.fail_on_two(path)
        second.start("abort", env=HEAP | REJECT)
        second_serves = {"count": 3, "state": "serving"}.items()
        until(lambda: not last.runs() or second_serves <= second.info().items(), "the second to get past the entry")
        untried = events(last, "untried")
        # If the second was slow to start, it asks for the third's state, which the third ends to compute anew.
        if events(last, "fatal"):
            last.exit_code()
            last.start("abort", env=HEAP | REJECT, path=path)
        for node in second, last:
            node.shows(count=3, rejected=0, state="serving")
        return untried

    def test_an_entry_that_cannot_be_rejected_is_tried_after_all(self):
        self.assertTrue(self.fail_on_two(program()))

    def test_another_build_tries_the_entry(self):
        self.assertFalse(self.fail_on_two(program(test_tolerate.ANOTHER_BUILD)))

    def test_copies_go_with_the_command_and_the_same_bytes_are_refused(self):
        nodes = self.cluster("", env=HEAP | REJECT)
        count = nodes[0].info()["count"]
        until(lambda: self.leader(nodes).ask("thrice wild") == "OK 0")
        for node in nodes:
            node.shows(rejected=3, count=count + 3, state="serving")
        self.assertLessEqual(sum(self.restarts(nodes)), 4)
        until(lambda: self.leader(nodes).ask("put wild") == "RGUARD_EREFUSED 0")
        self.put(nodes, "nothing")

        # A fixed engine takes the command, although it replays the rejection.
        for node in nodes:
            self.stop(node)
        for node in nodes:
            node.start("immune", env=HEAP | REJECT)
        for node in nodes:
            node.shows(count=count + 4)
        self.put(nodes, "wild")


class Queries(Warned):
    def test_the_others_refuse_a_query_while_the_member_that_it_has_ended_is_away(self):
        for words in "abort", "abort host":
            for choose in self.leader, self.follower:
                nodes = self.cluster(words, env=HEAP)
                victim = choose(nodes)
                for node in nodes:
                    node.shows(peers=2)
                self.assertEqual(victim.ask("query wild"), "")
                for node in set(nodes) - {victim}:
                    await_event(node, "refused_query")
                    self.assertEqual(node.ask("query wild"), "RGUARD_EREFUSED 0")
                    until(lambda: node.ask("query nothing") == "OK 0")


class Hosts(Warned):
    def test_the_last_host_does_not_try_an_entry_that_is_rejected(self):
        nodes = self.cluster("host", env=HEAP | REJECT)
        self.propose(nodes, "wild")
        for node in nodes:
            node.shows(rejected=1, state="serving")
        self.assertEqual(self.restarts(nodes)[0], 0)

    def test_a_bug_restarts_one_host_and_a_trial_leaves_the_padding_of_another_group(self):
        nodes = self.cluster("host", env=HEAP)
        self.put(nodes, "behind 40")
        self.assertEqual(self.restarts(nodes)[:2], [0, 0])
        until(lambda: any(node.ask("aside nothing").startswith("OK") for node in nodes))
        victim = until(lambda: next((node for node in nodes if node.info("other")["role"] == "leader"), None))
        victim.arm()
        self.assertEqual(victim.ask("aside once behind 40 200"), "ready")
        until(lambda: len({node.info("other")["applied"] for node in nodes}) == 1)
        self.put(nodes, "nothing")
        restarts = self.restarts(nodes)
        self.put(nodes, "behind 40")
        self.assertEqual(self.restarts(nodes), restarts)
