# SPDX-License-Identifier: Apache-2.0
"""A bug overruns blocks that are older than its entry, in real processes. Warned members let those grow."""
import os
import re
import signal
import subprocess
from pathlib import Path

from cluster import BIN, PATIENCE, TREE, lengthy, release, until
from observe import await_event, events
from test_restart import BUILD, HEAP, compiled
from status import status
from test_tolerate import paddings
from test_warnings import Warned


def linked(name, library, *more, flags=""):
    """Builds the engine with the compiler's `flags`, against the archive `library`."""
    libraries = re.findall(r"(?<!\S)-(?:l|L|Wl,)\S+", (BUILD / "link.flags").read_text())
    subprocess.run(["cc", "-c", "-w", "-D_GNU_SOURCE", *flags.split(), f"-I{BUILD.parent}/include",
                    TREE / "tests/integration/buggy_engine.c", "-o", "engine.o"], check=True)
    subprocess.run(["c++", "engine.o", compiled("cc", "front_end.c", ""), compiled("c++", "buggy_engine_cpp.cpp"),
                    *more, library, *libraries, "-o", name], check=True)
    return Path(name).resolve()


class Older(Warned):
    def filled(self, words="", off="", env=(), **how):
        """Returns a cluster whose values have no guard pages but the first, with the leader first."""
        nodes = self.cluster(words, off=f"heap_sample,{off}", env=HEAP | dict(env), **how)
        self.put(nodes, "values")
        if "snapshots" in words:
            seen = {file for node in nodes for file in node.home.glob("data/snapshot-*")}
            until(lambda: self.put(nodes, "nothing") or all(
                len(set(node.home.glob("data/snapshot-*")) - seen) > 1 for node in nodes))
        leader = self.leader(nodes)
        return sorted(nodes, key=lambda node: node is not leader)

    def each_restarts(self, nodes):
        return [node.info()["restarts"] for node in nodes]

    def only_the_leader_has_restarted(self, nodes):
        self.assertEqual([restarts > 0 for restarts in self.each_restarts(nodes)], [True, False, False])

    def await_sweeps(self, nodes):
        """Waits until each node has verified its whole heap, in a pass that has begun after the call."""
        def sweeps(node):
            node.info()
            found = re.search(r";raftguard_heap_sweeps_total (\d+)", node.ask("metrics"))
            return int(found[1]) if found else 0
        for node, before in [(node, sweeps(node)) for node in nodes]:
            until(lambda: node.ask("read nothing") and sweeps(node) >= before + 2, "two sweeps")

    def damage(self, node, deed):
        """Damages one node outside any entry, and waits until it has restarted for that."""
        before = node.info()
        node.ask(f"read value {deed}")
        node.shows(restarts=before["restarts"] + 1, count=before["count"], state="serving")


class InTheGap(Older):
    def test_only_the_leader_restarts_and_a_majority_confirms_the_result(self):
        # The switch is "heap_grows".
        nodes = self.filled("values snapshots")
        self.put(nodes, "value copy 150000")
        self.only_the_leader_has_restarted(nodes)
        index = await_event(nodes[0], "violation")["index"]
        for node in nodes:
            await_event(node, "blocked", index=index, reason="unconfirmed")
            self.assertRegex(await_event(node, "mitigation")["bug"], "24 bytes allocated in make_values ")

    @lengthy
    def test_the_warned_members_restart_if_no_block_grows(self):
        nodes = self.filled(off="heap_grows")
        self.put(nodes, "value copy 150000")
        self.assertGreater(sum(self.restarts(nodes)), 1)

    def test_many_blocks_in_turn_keep_their_bytes_and_cost_nothing(self):
        nodes = self.filled()
        self.put(nodes, "value copy 150000")
        # Neighbours share a gap. The first value ends at a guard page.
        for i, (deed, by) in enumerate((("store", 3), ("copy", 7), ("store", 7), ("copy", 1), ("store", 1))):
            for then in deed, "check", deed:
                self.put(nodes, f"value {then} {i} {by}")
        self.put(nodes, "value copy 3 5")
        self.await_sweeps(nodes)
        for deed in "check 3 5", "extend 0 3", "extend 1 7", "copy 1 8", "renew 3", "check 2 7", "check 4", "renew 2":
            self.put(nodes, f"value {deed}")
        self.put(nodes, "churn")
        self.await_sweeps(nodes)
        self.only_the_leader_has_restarted(nodes)
        for node in nodes[1:]:
            self.assertEqual(events(node, "survived"), [])
            self.assertGreaterEqual(node.info()["tolerated"], 6)

    @lengthy
    def test_a_block_grows_however_the_overrun_is_found(self):
        for words, off, deeds in (
                ("", "heap_sweep", ["store 150000", "renew 150000"]),  # The free finds it.
                ("", "", ["store 0 2", "check 0 2"]),  # A guard page does.
                ("", "", ["fortify 150000"]),
                ("host", "", ["copy 150000"]),
                # realloc() keeps a byte that nothing has found yet.
                ("", "heap_sweep", ["copy 150000", "store 150001", "extend 150001", "store 150002", "renew 150002",
                                    "copy 0 16"])):
            with self.subTest(deeds[0], words=words):
                nodes = self.filled(words, off)
                for deed in deeds:
                    self.put(nodes, f"value {deed}")
                self.only_the_leader_has_restarted(nodes)
                for node in nodes:
                    node.kill()

    @lengthy
    def test_compiled_in_checks_let_a_block_grow(self):
        path = linked("checked", BUILD / "libraftguard.a", f"-L{BUILD}", f"-Wl,-rpath,{BUILD}", "-lrguard-checks",
                      flags=f"-specs={BUILD}/rguard-checks.specs @{BUILD}/rguard-checks.flags")
        nodes = self.filled(off="heap_sweep", path=path)
        for deed in "store 150000", "store 150001 7", "check 150001 7", "extend 150001 7", "renew 150000", "store 0 2":
            self.put(nodes, f"value {deed}")
        self.only_the_leader_has_restarted(nodes)
        self.assertEqual([events(node, "survived") for node in nodes], [[]] * 3)


class Threads(Older):
    def test_blocks_grow_and_are_freed_while_the_heap_is_verified(self):
        subprocess.run(["cc", "-O2", "-fno-builtin", "-D_GNU_SOURCE", "-pthread", f"-I{TREE}",
                        f"-I{BIN.parents[1]}/include", TREE / "tests/integration/growing_blocks.c", "-o", "growing"],
                       check=True)
        done = subprocess.run(["./growing"], env=os.environ | HEAP, capture_output=True, text=True)
        self.assertEqual((done.returncode, done.stderr), (0, ""))


class FoundLate(Older):
    @lengthy
    def test_whoever_finds_it_first_warns_the_others(self):
        for first in 0, 1:
            nodes = self.filled()
            self.damage(nodes[first], "store 150000")
            self.assertEqual([node.info()["mitigations"] for node in nodes], [0] * 3)
            for node in nodes[2], nodes[1 - first]:
                node.ask("read value store 150000")
                node.shows(tolerated=1, mitigations=1, restarts=0)
            nodes[first].shows(mitigations=1)
            self.put(nodes, "nothing")

    def test_a_warning_holds_for_an_entry_that_is_applied_already(self):
        leader, follower, other = nodes = self.filled(off="heap_sweep")
        follower.arm()
        self.put(nodes, "once value copy 190000")
        for deed in "store", "renew":
            self.put(nodes, f"value {deed} 190000")
        self.assertEqual(self.each_restarts([leader, other]), [0, 0])
        await_event(leader, "blocked", reason="unconfirmed")
        other.shows(mitigations=1)

    @lengthy
    def test_a_member_that_is_not_warned_restarts(self):
        nodes = self.filled(off="warn_of_damage")
        for node in nodes[1:]:
            self.damage(node, "store 150000")

    @lengthy
    def test_other_damage_is_not_taken_for_the_bug(self):
        nodes = self.filled()
        self.put(nodes, "allocate")
        self.put(nodes, "value copy 150000")
        self.damage(nodes[1], "under 150001")
        nodes[2].ask("read overrun_old")
        await_event(nodes[2], "violation")


class BeyondTheGap(Older):
    def test_each_member_reloads_once(self):
        for off, most in ("", 1), ("own_trial", 2):
            nodes = self.filled("values snapshots", off)
            self.put(nodes, "value copy 190000 8")
            self.assertEqual((nodes[0].info()["restarts"], self.each_restarts(nodes[1:])), (most, [1, 1]))

    @lengthy
    def test_the_last_member_reloads_while_the_others_are_away(self) -> None:
        *others, last = self.filled()
        last.process.send_signal(signal.SIGSTOP)  # Otherwise it might be the second to try the entry.
        self.propose(others, "value copy 190000 100")
        for node in others:
            await_event(node, "restart")
        for node in others:
            node.process.kill()
        last.process.send_signal(signal.SIGCONT)
        last.shows(restarts=1, violations=0, mitigations=1)

    @lengthy
    def test_the_padding_is_as_long_as_the_overrun_and_the_budget_allow(self) -> None:
        nodes = self.filled("values snapshots", env={"RGUARD_PADDING_MIB": "256"})
        self.put(nodes, "value copy 190000 100")
        self.assertEqual([paddings(node) for node in nodes], [[128]] * 3)
        self.put(nodes, "value copy 190000 129")
        self.assertEqual([paddings(node) for node in nodes], [[128, 512]] * 3)

    @lengthy
    def test_damage_beyond_the_budget_stops_the_members_until_that_is_raised(self) -> None:
        nodes = self.filled("values snapshots load", env={"RGUARD_PADDING_MIB": "9"})
        count = nodes[0].info()["count"]
        self.propose(nodes, "value store 190000 100")
        # Once two have stopped, the third may never learn that the entry is committed.
        until(lambda: sum(node.info()["state"] == "poisoned" for node in nodes) >= 2, "a majority that has stopped")
        until(lambda: all(node.info()["count"] <= count for node in nodes), "no state with the damage")
        self.assertEqual([events(node, "survived") for node in nodes], [[]] * 3)
        stopped = next(node for node in nodes if node.info()["state"] == "poisoned")
        troubles = status(stopped.peers.split(",")[stopped.id - 1])["troubles"]
        trouble = next(each for each in troubles if each["code"] == "no_padding")
        self.assertRegex(trouble["text"], "at least 128 bytes of padding; the budget for padding has run out")
        self.assertIn("RGUARD_PADDING_MIB", str(trouble["remedy"]))
        for node in nodes:
            self.stop(node)
        for node in nodes:
            node.start("values snapshots load", "heap_sample", env=HEAP | {"RGUARD_PADDING_MIB": "64"})
        for node in nodes:
            node.shows(count=count + 1, state="serving")
        self.put(nodes, "value check 190000 100")
        self.await_sweeps(nodes)
        self.assertEqual(self.restarts(nodes), [0] * 3)

    def test_a_sole_voter_stops_for_such_damage_too_and_so_does_a_host(self) -> None:
        nodes = [self.alone(words, "heap_sample", env=HEAP | {"RGUARD_PADDING_MIB": "0"}) for words in ("", "host")]
        for node in nodes:
            self.put([node], "values")
            node.send("put value store 190000 100")
        for node in nodes:
            node.shows(state="poisoned", count=0)

    @lengthy
    def test_such_damage_in_every_load_ends_the_process(self) -> None:
        node = self.alone("snapshots", env=HEAP)
        self.await_snapshot(node)
        self.stop(node)
        node.start("load_overruns", "heap_sample", env=HEAP | {"RGUARD_PADDING_MIB": "0"}, ready=False)
        until(lambda: node.process.poll() is not None or len(events(node, "restart")) > 5, "six findings")
        self.assertEqual(node.process.poll(), -signal.SIGABRT, node.said())

    def test_such_damage_ends_a_program_without_a_replica_at_once(self) -> None:
        Path("lone.c").write_text("""#include <stdlib.h>
            int main(void) {
                char *row[64];
                for (int i = 0; i < 64; i++) row[i] = malloc(24);
                for (int at = 24; at < 124; at++) row[32][at] = 1;
                free(row[32]);
            }""")
        subprocess.run(["cc", "lone.c", f"-L{BUILD}", f"-Wl,-rpath,{BUILD},--no-as-needed", "-lraftguard",
                        "-o", "lone"], check=True)
        env = os.environ | HEAP | {"RGUARD_TEST_OFF": "heap_sample"}  # A guard page would stop the overrun itself.
        done = subprocess.run(["./lone"], env=env, capture_output=True, text=True, timeout=PATIENCE)
        self.assertEqual(done.returncode, -signal.SIGABRT)
        self.assertNotIn("restart", done.stderr)

    @lengthy
    def test_the_padding_of_a_peer_cures_a_fifth_finding(self) -> None:
        nodes = self.cluster("", off="heap_sample,warn,warn_of_damage", env=HEAP)
        self.put(nodes, "few_values")
        leader = self.leader(nodes)
        member, peer = (node for node in nodes if node is not leader)
        for deed in "store 50", "under 50", "store 50", "store 50 65":
            self.damage(member, deed)
        self.put(nodes, "few_values")  # Now the peer's blocks, too, have 512 bytes of padding.
        self.damage(peer, "store 50 513")
        until(lambda: 4096 in paddings(member), "the peer's padding")
        self.damage(member, "store 50 1000")
        # The member has not given up on the site, so it also restarts for more padding.
        self.damage(member, "store 50 6000")

    def test_a_grown_block_that_is_overrun_further_ends_the_process(self):
        nodes = self.filled()
        self.put(nodes, "value copy 190000")
        self.damage(nodes[1], "store 190000 8")
        self.damage(nodes[2], "store 0 65")

    @lengthy
    def test_a_fault_that_does_not_repeat_leaves_no_mitigation(self):
        nodes = self.filled()
        nodes[0].arm()
        self.put(nodes, "once value copy 190000 8")
        await_event(nodes[0], "blocked", reason="unconfirmed")
        self.await_sweeps(nodes)
        self.assertEqual([node.info()["mitigations"] for node in nodes], [0] * 3)
        self.only_the_leader_has_restarted(nodes)


class Releases(Older):
    def test_release_0_9_and_this_one_keep_the_padding_in_each_others_table(self) -> None:
        earlier = release("0.9")
        path = linked("shared", BUILD / "libraftguard.so")
        new, old = ({"LD_LIBRARY_PATH": str(of), "LD_PRELOAD": f"{of}/librguard-heap.so"} for of in (BUILD, earlier))
        for first, then in (old, new), (new, old):
            node = self.alone("", path=path, env=first)
            self.put([node], "behind 40 100")
            self.stop(node)
            node.start("", path=path, env=then).shows(count=2, state="serving", restarts=0, tolerated=1)
            self.assertEqual(paddings(node), [128])
