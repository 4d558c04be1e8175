# SPDX-License-Identifier: Apache-2.0
"""Replicas on the guarded heap go on after bad reads, and count what is found by chance by its site."""
import re
import subprocess
from pathlib import Path

from cluster import BIN, TREE, ClusterTest, KvNode, free_port, release, until
from observe import await_event
from test_restart import HEAP, Engine
from status import status
from test_tolerate import Buggy

STOP = {"RGUARD_ON_REPEAT": "stop", **HEAP}


class Survivor(Buggy):
    def finding(self, node, code):
        """Waits until rguard-status has a trouble or a note with this code, and returns it with the whole status."""
        def found():
            seen = status(node.peers.split(",")[node.id - 1])
            return next(((f, seen) for f in seen["troubles"] + seen["notes"] if f["code"] == code), None)
        return until(found, code)


class Reads(Survivor):
    def test_a_read_after_free_costs_no_restart_and_is_shown_everywhere(self):
        nodes = self.cluster("", env=HEAP)
        for _ in range(3):
            self.put(nodes, "walk 1")
        for node in nodes:
            node.shows(count=4, restarts=0, violations=0, mitigations=0)
            bug = await_event(node, "survived", access="read")["bug"]
            self.assertIn("read after free of a block of 8 bytes allocated in walk_freed", bug)
            self.says(node, r"(?s)read after free at byte 0 of a block of 8 bytes, in entry \d+ of term "
                      r"\d+; the program goes on.*happened at:.*walk_freed.*freed at:.*walk_freed.*"
                      "allocated at:.*walk_freed")
            self.assertEqual(node.said().count("the program goes on"), 1)
            self.assertIn(';raftguard_heap_survived_total{access="read"} 3;', node.ask("metrics"))
        trouble, seen = self.finding(nodes[0], "survived")
        self.assertRegex(trouble["text"], "seen 3 times: read after free .* in walk_freed")
        self.assertEqual([member["bad_reads"] for member in seen["members"].values()], [3, 3, 3])

    def test_it_is_fatal_where_no_bug_is_tolerated(self):
        for words, env in ("", STOP), ("stop", HEAP):
            node = self.alone(words, env=env)
            self.assertEqual((node.ask("put walk 1"), node.exit_code()), ("", 3))

    def test_what_a_thorough_non_voter_finds_comes_with_a_warning(self):
        voter = self.alone("", env=HEAP)
        canary = Engine(self, 2, f"{voter.peers},127.0.0.1:{free_port()}")
        canary.start("join", env={"RGUARD_HEAP": "thorough", **HEAP}).shows(count=1)
        self.put([voter], "walk 1")
        trouble, _ = self.finding(canary, "thorough")
        self.assertEqual(trouble["member"], 2)
        self.assertRegex(trouble["text"], "use_after_free.*their data may be wrong")
        canary.shows(count=2, state="serving")


class Chance(Survivor):
    def trap_twice(self, node):
        """Two entries each overrun an older block of one site, which has a guard page because it is the first."""
        for _ in range(2):
            until(lambda: re.search(r"heap_sweeps_total [2-9]", node.ask("metrics")))  # A restart suspends the sample.
            node.ask("now allocate")
            node.arm()
            node.send("put once trap_old")
            if node.line() == "ready":
                until(lambda: node.ask("put nothing").startswith("OK"))

    def test_a_sample_that_traps_in_two_entries_gets_its_site_a_mitigation(self):
        node = self.alone("", env=HEAP)
        self.trap_twice(node)
        node.shows(mitigations=1, state="serving")

    def test_it_stops_the_replica_where_no_bug_is_tolerated(self):
        node = self.alone("", env=STOP)
        self.trap_twice(node)
        self.assertEqual(node.exit_code(), 3)

    def test_faults_that_a_retry_would_have_met_again_stay_one_offs(self):
        node = self.alone("", env=HEAP)
        for bug in "overrun", "overrun", "stale 40", "stale 40":
            self.assertEqual(node.once(bug), "ready")
            until(lambda: node.ask("put nothing").startswith("OK"))
        node.shows(mitigations=0)

    def test_the_entry_that_comes_across_old_damage_is_not_blamed(self):
        node = self.alone("", "heap_sample,heap_sweep", env=HEAP)
        node.ask("now outlast"), node.ask("now scribble")
        until(lambda: node.ask("put reuse") == "ready")
        await_event(node, "violation", kind="use_after_free", index=0)

    def test_damage_that_no_mitigation_cures_does_not_keep_the_replay_from_ending(self):
        node, strict = (self.alone("", "heap_sample", env=env) for env in (HEAP, STOP))
        for each in node, strict:
            each.ask("put outlast"), each.send("put scribble")
        await_event(node, "survived", access="write")
        node.shows(count=3, state="serving")
        self.assertRegex(node.ask("put reuse"), "^OK")
        self.assertEqual(strict.exit_code(), 3)


class Guest(Survivor):
    def test_a_state_outside_the_heap_is_pointed_out(self):
        inside, outside = self.alone("", env=HEAP), self.alone("", env=HEAP)
        self.put([inside], "grow")
        self.put([outside], "map")
        self.assertEqual(self.finding(outside, "unguarded")[1]["exit"], 0)
        self.assertNotIn("unguarded", [note["code"] for note in status(inside.peers)["notes"]])

    def test_the_heap_of_release_0_9_checks_each_apply(self):
        node = self.alone("", env={"LD_PRELOAD": str(release("0.9") / "librguard-heap.so")})
        self.assertEqual(node.once("overrun"), "ready")
        self.assertIn(';raftguard_heap_survived_total{access="read"} 0;', node.ask("metrics"))
        self.assertEqual(status(node.peers)["members"][1]["bad_reads"], 0)

    def test_a_heap_with_another_interface_or_from_before_0_9_is_refused(self):
        """Such an older heap has today's version of the interface, but fewer functions."""
        of_0_9 = "offsetof(struct rguard__heap, has_lost_write)"
        for version, size in ('"9.0.0"', "sizeof heap"), ("RGUARD__HEAP_INTERFACE", f"{of_0_9} - 8"):
            source = f"""#include "guard/mitigation/heap.h"
                static const struct rguard__heap heap = {{.version = {version}, .size = {size}}};
                const struct rguard__heap *rguard_heap_interface(void) {{ return &heap; }}"""
            subprocess.run(["cc", "-D_GNU_SOURCE", f"-I{TREE}", f"-I{BIN.parents[1]}/include", "-shared", "-fPIC",
                            "-xc", "-", "-o", "other.so"], input=source, text=True, check=True)
            node = Engine(self).start("", env={"LD_PRELOAD": str(Path("other.so").resolve())}, ready=False)
            self.assertEqual(node.exit_code(), 3)
            self.assertIn("the guarded heap is of a version which this library cannot use", node.said())


class Example(ClusterTest):
    def test_the_library_of_release_0_9_uses_this_heap(self):
        old = release("0.9") / "bin"
        node = KvNode(self).start(**HEAP, PATH=str(old))
        until(lambda: node.ask("SET a 1") == "+OK")
        self.assertEqual(node.proc("exe").resolve(), (old / "rguard-kv").resolve())
        self.assertIn("guarded heap: on", node.log.read_text())

    def test_a_core_dump_of_rguard_kv_has_its_data_and_little_else(self):
        node = KvNode(self).start(**HEAP)
        until(lambda: node.ask("SET a 1") == "+OK")
        for key in range(100):
            self.assertEqual(node.ask(f"SETRANGE {key} 999999 x"), ":1000000")
        mappings = re.findall(r"^Size: +(\d+) kB.*?^Rss: +(\d+) kB.*?^VmFlags:(.*?)$", node.proc("smaps").read_text(),
                              re.M | re.S)
        self.assertLess(sum(int(size) for size, _, flags in mappings if " dd" not in flags), 1 << 20)
        # What is left out is either read-only, as an image is, or has never been touched.
        self.assertLess(sum(int(rss) for _, rss, flags in mappings if " dd" in flags and " wr" in flags), 8 << 10)
