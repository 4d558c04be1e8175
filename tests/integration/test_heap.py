# SPDX-License-Identifier: Apache-2.0
"""The guarded heap by itself, without a replica. heap_probe.c explains the steps."""
import os
import re
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import BIN

LIBRARY = BIN.parent / "librguard-heap.so"
SMALL, MIDDLE, LARGE, HUGE = 40, 30_000, 200_000, 2_000_000
PLAIN = "glibc.cpu.hwcaps=-AVX2"
STOP = {"RGUARD_ON_REPEAT": "stop"}
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))


def run(command, preload=True, **env):
    return subprocess.run([*map(str, command)], text=True, capture_output=True, timeout=300,
                          env=os.environ | ({"LD_PRELOAD": str(LIBRARY)} if preload else {}) | env)


def probe(steps, sample=False, off="", **env):
    """Unless a test asks for the sample, a small block lies in a slab, so that the test knows which check it meets."""
    sample = sample or "thorough" in env.get("RGUARD_HEAP", "").lower()
    return run([BIN / "heap-probe", *steps.split()], RGUARD_TEST_OFF=off if sample else f"heap_sample,{off}", **env)


class Probe(unittest.TestCase):
    def survives(self, kind, steps, **env):
        """Requires that the steps all run, with one report of this kind, and returns the report."""
        done = probe(steps, **env)
        self.assertEqual(done.returncode, 0, (steps, done.stderr))
        self.assertEqual(re.findall(r"^raftguard: (\w+): .*; the program goes on$", done.stderr, re.M), [kind], steps)
        return done.stderr

    def passes(self, steps, **env):
        done = probe(steps, **env)
        self.assertEqual((done.returncode, done.stderr), (0, ""), steps)

    def passes_under_a_limit(self, steps, **env):
        """The limit on address space leaves 160 MiB to the blocks that have a guard page."""
        done = run(["sh", "-c", 'ulimit -v 500000 && exec "$@"', "sh", BIN / "heap-probe", *steps.split()], **env)
        self.assertEqual((done.returncode, done.stderr), (0, ""), done.stdout)

    def finds(self, kind, steps, **env):
        """Requires that the last step is the one that finds a violation of this kind, and returns the report."""
        done = probe(steps, **env)
        self.assertEqual(done.stdout.split(), steps.split(), done.stderr)
        self.assertIn(done.returncode, (-signal.SIGABRT, -signal.SIGSEGV), steps)
        self.assertRegex(done.stderr, f"^raftguard: {kind}: ", steps)
        return done.stderr

    def hands_over(self, finding, steps, **env):
        """The same for a heap that a replica has attached to. `finding` is the kind and the offset from the end."""
        done = probe(f"attach {steps}", **env)
        self.assertEqual(done.returncode, 3, (steps, done.stderr))
        self.assertRegex(done.stdout, f"\nfound {finding} 1\n", steps)


class Bugs(Probe):
    def test_free_finds_a_write_on_either_side(self):
        for length in 0, 1, 8, 13, 24, SMALL, 250, 4096, MIDDLE, LARGE + 1:
            self.hands_over("canary 0", f"malloc={length} store={length} free")
            self.hands_over(f"canary {-length - 1}", f"malloc={length} store=-1 free")
        self.hands_over("canary 100", f"malloc={MIDDLE} store={MIDDLE + 100} free")
        self.hands_over("canary 0", "malloc=41 store=41 realloc=42")
        self.hands_over("canary 0", "malloc=50 resize=41 store=41 free")
        self.passes("malloc=40 store=40 free exit", off="heap_edges")

    def test_an_overflow_into_a_free_slot_is_blamed_on_its_block(self):
        self.hands_over("canary 0", "malloc=600 smear=2000 churn=1000")

    def test_reuse_finds_a_write_after_free(self):
        for length in SMALL, 1000, MIDDLE, LARGE:
            for at in 0, length // 2 + 7, length - 1:
                self.finds("use_after_free", f"malloc={length} free store={at} churn=1000")
        self.finds("use_after_free", "malloc=40 realloc=400 store=0 churn=1000")
        self.passes("malloc=40 free store=0 churn=1000 exit", off="heap_reuse")

    def test_the_checksum_covers_each_word_and_its_place_with_any_instructions(self):
        steps = "".join(f"length={length} each-word=200 " for length in (24, 248, 280, 312, 344, 376, 1000, LARGE + 16))
        for tunables in "", PLAIN:
            self.passes(steps, GLIBC_TUNABLES=tunables)

    def test_a_freed_block_waits_before_it_is_reused(self):
        # The switch is "heap_sample".
        self.passes(f"malloc={SMALL} free never-reused=60 malloc={LARGE} free never-reused=15")
        self.passes(f"malloc={SMALL} free never-reused=10000", sample=True)
        self.passes(f"malloc={MIDDLE} free never-reused=1")
        done = probe(f"malloc={MIDDLE} free never-reused=1", off="heap_delay")
        self.assertIn("sink != block", done.stderr)

    def test_double_and_wrong_frees_are_refused(self):
        for length in SMALL, LARGE:
            self.finds("double_free", f"malloc={length} free free")
            self.finds("double_free", f"malloc={length} free realloc=10")
            self.finds("wrong_arena", f"malloc={length} free=16")
        self.finds("wrong_arena", "free-global")
        self.passes("malloc=40 free free exit", off="heap_frees")

    def test_a_copy_is_refused_before_it_writes(self):
        for function in ("memcpy memmove mempcpy memset "
                         "strcpy stpcpy strncpy stpncpy strcat strncat").split():
            self.hands_over("bounds 0", f"malloc=13 {function}=13 check-all {function}=14")
        self.hands_over("bounds 0", f"malloc={LARGE} memcpy={LARGE} memcpy={LARGE + 1}")
        self.hands_over("bounds -41", "malloc=40 memcpy-at=-1")
        self.hands_over("use_after_free -40", "malloc=40 free memcpy=0 memcpy=1")
        self.passes("malloc=13 memcpy=14 exit", off="heap_bounds")

    def test_large_blocks_have_guard_pages(self):
        for force in "", "no-madv-guard":
            self.finds("slot_guard", f"malloc={LARGE} store={LARGE}", RGUARD_FORCE=force)
            self.finds("use_after_free", f"malloc={HUGE} free store=0", RGUARD_FORCE=force)
            self.finds("slot_guard", f"malloc={LARGE} resize=230000 store=229999 smear=250000", RGUARD_FORCE=force)
            self.finds("slot_guard", f"malloc={LARGE} resize=130000 smear={LARGE}", RGUARD_FORCE=force)
        self.passes(f"malloc={LARGE} load={LARGE}", off="heap_guards")
        self.finds("canary", f"malloc={LARGE} store={LARGE} free", off="heap_guards")

    def test_the_first_blocks_of_a_site_have_guard_pages(self):
        self.finds("slot_guard", "malloc=48 " * 4 + "store=48", sample=True)
        self.finds("use_after_free", "malloc=48 free store=0", sample=True)

    def test_a_pause_keeps_the_first_blocks_of_the_sample_for_later(self):
        self.finds("canary", "pause=600000 malloc=48 store=48 free", sample=True)
        self.finds("slot_guard", "pause=600000 " + "malloc=48 " * 4 + "pause=0 malloc=48 store=48", sample=True)

    def test_a_site_includes_its_callers_and_grows_rare_within_a_budget(self):
        self.passes("sites=300000", sample=True)
        self.assertIn("guarded", probe("sites=300000").stderr)

    def test_a_start_leaves_the_budget_to_the_first_apply(self):
        self.passes("after-a-start", sample=True)

    def test_lasting_blocks_do_not_end_the_sample(self):
        self.survives("use_after_free", "length=48 fill-store=1000000", sample=True)
        # The large blocks take the guards of a kernel that has few.
        self.survives("use_after_free", "large-blocks=2100 length=48 fill-store=10000", sample=True,
                      RGUARD_FORCE="no-madv-guard")

    def test_the_sample_keeps_up_with_a_busy_program(self):
        self.passes("length=48 at-speed", sample=True)

    def test_a_new_call_path_renews_the_sample(self):
        self.passes("length=48 new-path=20000", sample=True)

    def test_a_late_finding_names_the_callers_beyond_wrappers(self):
        for length in SMALL, LARGE + 1:
            self.assertRegex(self.finds("use_after_free", f"length={length} rare-write=50 check-all"),
                             r"(?s)freed at:\s+#0 drop_record .*#1 write_dropped_record .*allocated at:.*#1 serve")
            self.assertRegex(self.finds("canary", f"length={length} rare-overrun=50 check-all"),
                             r"(?s)allocated at:\s+#0 new_record.*#1 serve")

    def test_busy_paths_that_take_turns_are_told_apart(self):
        for last in range(3):
            steps = f"pause=600000 length={SMALL} paths={last} store=0 check-all"
            report = self.finds("use_after_free", steps, sample=True)
            self.assertEqual(re.findall(r"#4 path_(\d)", report), [str(last)] * 2, report)

    def test_the_report_comes_before_a_crash_handler_of_the_program(self):
        for first in "handler", "signal", "small-signal-stack", "attach handler":
            for steps, env in (f"malloc={LARGE} store={LARGE}", {}), ("malloc=48 load=48", {"RGUARD_HEAP": "thorough"}):
                done = probe(f"{first} {steps}", **env)
                self.assertEqual((done.returncode, done.stderr.count("raftguard: slot_guard: ")), (7, 1), done)
                self.assertIn("allocated at:", done.stderr)

    def test_a_system_call_that_overruns_its_buffer_is_found(self):
        for call in "read", "pread", "readv", "recv", "recvmsg":
            for how in {}, {"sample": True}, {"RGUARD_HEAP": "thorough"}:
                self.finds("io", f"malloc=32 {call}=32 {call}=37", **how)
        self.finds("use_after_free", "malloc=32 free pread=1", RGUARD_HEAP="thorough")
        self.passes("malloc=32 pread=37 exit", off="heap_bounds")

    def test_a_thorough_heap_traps_bad_reads(self):
        for force in "", "no-madv-guard":
            self.finds("slot_guard", "malloc=48 load=48", RGUARD_HEAP="thorough", RGUARD_FORCE=force)
            self.finds("use_after_free", "malloc=48 free churn=1000 load=0", RGUARD_HEAP="Thorough", RGUARD_FORCE=force)
        self.finds("use_after_free", "malloc=41 realloc=42 load=0", RGUARD_HEAP="thorough")

    def test_another_fault_ends_the_process_as_without_the_heap(self):
        done = run([BIN / "heap-probe", "load"])
        self.assertEqual((done.returncode, done.stderr), (-signal.SIGSEGV, ""))


class Reads(Probe):
    def test_every_new_block_is_zero(self):
        for how in {}, {"sample": True}, {"RGUARD_HEAP": "thorough"}, {"RGUARD_FORCE": "no-madv-guard"}:
            self.passes("zeros=5000 check-all", **how)

    def test_a_freed_block_keeps_its_contents(self):
        for length in SMALL, MIDDLE, LARGE:
            self.passes(f"malloc={length} free kept=0 begin malloc={length} free end kept={length - 1} check-all")

    def test_under_a_replica_many_freed_blocks_keep_theirs_for_a_while(self):
        applies = " ".join(f"begin end await-sweeps={n}" for n in range(2, 6))
        self.passes(f"attach await-sweeps=1 mass-free=400000 {applies} resident=20")

    def test_a_read_of_a_guard_is_reported_and_goes_on(self):
        for force in "", "no-madv-guard":
            for length in 48, LARGE, HUGE:
                how = {"sample": True, "RGUARD_FORCE": force}
                self.survives("use_after_free", f"malloc={length} free kept={length - 1} reads=1 churn=40", **how)
                self.survives("slot_guard", f"malloc={length} load={length} kept=0 reads=1 check-all free", **how)

    def test_a_bug_is_reported_once_with_three_stacks_and_counted_each_time(self):
        stacks = r"happened at:\n.*#1 .*freed at:\n.*#0 .*allocated at:\n +#0 allocate_the_block"
        for read, sample in ("kept=9", True), ("memcpy-from=9", True), ("memcpy-from=9", False):
            report = self.survives("use_after_free", f"malloc=40 free {read} " * 3 + "reads=3", sample=sample)
            self.assertRegex(report, re.compile(stacks, re.S))

    def test_the_functions_that_read_have_bounds(self):
        for sample in False, True:
            for call in "memcpy-from", "fortified", "memcmp", "write", "pwrite", "writev", "send", "sendmsg", "fwrite":
                self.survives("bounds", f"malloc=32 {call}=32 reads=0 {call}=33 reads=1", sample=sample)
                self.survives("use_after_free", f"malloc=32 free {call}=32 reads=1", sample=sample)
                self.finds("bounds", f"malloc=32 {call}=33", sample=sample, **STOP)
            self.survives("use_after_free", "malloc=32 free usable", sample=sample)
            self.survives("use_after_free", "malloc=32 open", sample=sample)

    def test_a_copy_from_past_the_end_gets_zeros(self):
        for sample in False, True:
            self.survives("bounds", "malloc=13 memcpy-from=40 copied=13", sample=sample)
            self.survives("bounds", "malloc=13 strcpy-from copied=13", sample=sample)

    def test_a_write_after_a_read_that_was_survived_is_still_found(self):
        self.assertEqual(probe("malloc=40 free begin kept=0 store=0 end exit", True).stdout.split()[-1], "end")
        self.assertEqual(probe("malloc=48 load=48 store=48 free exit", True).stdout.split()[-1], "free")

    def test_a_read_is_fatal_where_that_is_asked_for_or_the_contents_are_gone(self):
        self.finds("use_after_free", "malloc=40 free load=0", sample=True, **STOP)
        self.finds("use_after_free", "malloc=40000000 free load=0")

    def test_a_program_may_offer_more_room_than_it_has(self):
        for sample in False, True:
            self.passes("malloc=32 offer=32 free", sample=sample)

    def test_it_goes_on_in_a_program_with_a_handler_or_a_mask_of_its_own(self):
        for first in "handler", "signal", "handler vfork", "block-signals", "coroutine":
            self.survives("use_after_free", f"{first} malloc=40 free kept=0", sample=True)
        self.survives("use_after_free", "malloc=40 free read-in-handler", sample=True)
        for first in "handler", "signal", "handler vfork":
            self.assertEqual(probe(f"{first} load", True).returncode, 7)

    def test_threads_that_read_one_freed_block_at_once_all_go_on(self):
        self.assertEqual(probe("stale-readers=60", True).returncode, 0)

    def test_only_what_is_found_by_chance_is_excused(self):
        self.survives("use_after_free", "malloc=40 excuse free store=0 check-all writes=1 churn=1000 zeros=100")
        self.survives("use_after_free", "malloc=40 excuse free store=0 writes=1 stored=0", sample=True)
        self.survives("canary", "malloc=40 excuse smear=60 check-all free churn=1000 check-all writes=1")
        self.finds("canary", "malloc=40 excuse begin malloc=40 store=40 end")
        self.finds("canary", "malloc=40 excuse at-site=40 store=40 check-all")
        self.finds("canary", "malloc=40 excuse store=40 check-all", **STOP)

    def test_damage_that_has_reached_another_live_block_is_never_excused(self) -> None:
        self.finds("canary", "malloc=3000 excuse keep malloc=3000 smear-kept=3100 check-all")
        done = probe("malloc=3000 excuse keep malloc=3000 smear-kept=3001 check-all smear-kept=3100 check-all")
        self.assertEqual((done.returncode, done.stderr.count("the program goes on")), (-signal.SIGABRT, 1))


class Checks(Probe):
    def test_the_end_of_an_apply_verifies_what_it_has_handled(self):
        for length in SMALL, MIDDLE, LARGE + 1:
            self.finds("canary", f"begin malloc={length} store={length} end")
            self.finds("canary", f"malloc={length} begin resize={length + 1} store=-1 end")
        self.finds("use_after_free", "malloc=40 begin free churn=500 store=0 end")
        self.finds("use_after_free", f"malloc={LARGE} begin free store=0 end")
        self.finds("use_after_free", "malloc=40 begin free churn-other=3000 store=0 end")
        self.passes("begin malloc=40 store=40 end exit", off="heap_noted")

    def test_a_bug_that_strikes_once_on_a_busy_path_is_found(self):
        for length, applies in (13, 40_000), (80, 41_237), (1021, 42_871):
            self.finds("canary", f"length={length} once-overrun={applies}")
            self.finds("bounds", f"length={length} once-memcpy={applies}")
            self.finds("use_after_free", f"length={length} once-stale={applies}")
            self.survives("bounds", f"length={length} once-memcmp={applies}")

    def test_an_apply_with_too_many_blocks_to_list_is_still_checked(self):
        self.finds("canary", "malloc=8 begin churn=4300000 malloc=40 store=40 end")

    def test_a_thorough_heap_verifies_the_pages_that_an_apply_has_written(self):
        for force in "", "no-uffd":
            self.finds("canary", "malloc=41 begin end begin store=41 end", RGUARD_HEAP="thorough", RGUARD_FORCE=force)
        self.passes("malloc=41 begin store=41 end exit", RGUARD_HEAP="thorough", off="heap_written")

    def test_a_thorough_heap_puts_that_off_where_it_would_take_too_long(self):
        self.passes("many-applies=20000", RGUARD_HEAP="thorough")

    def test_the_sweep_finds_damage_that_nothing_touches_again(self):
        for length in SMALL, LARGE + 1:
            self.finds("canary", f"malloc={length} store={length} check-all")
            self.finds("use_after_free", f"malloc={length} free store=20 check-all")
        self.hands_over("canary 0", "malloc=40 await-sweeps=1 store=40 await-sweeps=3")
        self.passes("malloc=40 store=40 check-all exit", off="heap_sweep")

    def test_the_sweep_rests_while_nothing_runs(self):
        self.passes("barely-used=5000 attach await-sweeps=1 rest")


class Mitigations(Probe):
    """The flags are those of guard/mitigation/padding.h."""
    BEHIND, BEFORE, HOLD, IGNORE, ALL = 1, 4, 16, 48, 53

    def diagnoses(self, expected, steps):
        done = probe(f"diagnose {steps}")
        self.assertRegex(done.stdout, f"\nerror {expected} at 1\n$", steps)

    def test_a_finding_is_diagnosed(self):
        self.diagnoses("1 by 3 of 40 with 0", "malloc=40 smear=43 free")
        self.diagnoses("1 by 960 of 40 with 0", "malloc=40 memcpy=1000")
        self.diagnoses("2 by 1 of 40 with 0", "malloc=40 store=-1 free")
        self.diagnoses("3 by 0 of 40 with 0", "malloc=40 begin free store=0 end")
        self.diagnoses("4 by 0 of 40 with 0", "malloc=40 free free")
        self.diagnoses("1 by 1 of 40 with 5", "mitigate-site=5 at-site=40 memcpy=105")
        self.diagnoses("4 by 0 of 40 with 20", "mitigate-site=20 at-site=40 free free")

    def test_damage_that_begins_at_the_end_of_a_block_is_its_overrun_wherever_it_stops(self) -> None:
        self.diagnoses("1 by 4096 of 3000 with 0", "malloc=3000 smear=7096 free")
        # It passes a freed block, and stops at the start of a live one. Or it ends in the next slab.
        self.diagnoses("1 by 3144 of 3000 with 0", "malloc=3000 keep malloc=3001 free malloc=3002 smear-kept=6144 free")
        self.diagnoses(r"1 by \d+ of 100000 with 0", "malloc=100000 keep malloc=90000 smear-kept=400000 free")

    def test_each_bug_is_absorbed_and_counted_at_the_end_of_its_apply(self):
        for mode in "default", "thorough":
            steps = [f"mitigate-site={self.ALL}"]
            for i, n in enumerate((1, SMALL, MIDDLE, LARGE), 1):
                steps += [f"begin at-site={n} zero={n + 63} zero=-64 zero=0 smear={n + 64} memcpy-from={n + 64}",
                          f"store=-64 free stored=0 memset=1 free end hits={1111 * i}"]
            self.passes(" ".join([*steps, "check-all"]), RGUARD_HEAP=mode)
        self.finds("use_after_free", f"mitigate-site={self.ALL} at-site=40 free store=0 check-all", off="heap_holds")

    def test_other_sites_and_longer_errors_are_still_found(self):
        self.finds("canary", f"mitigate-site={self.ALL} malloc=40 store=40 free")
        self.finds("double_free", f"mitigate-site={self.ALL} malloc=40 free free")
        self.finds("canary", f"mitigate-site={self.BEHIND} at-site=41 store=105 free")
        self.finds("canary", f"mitigate-site={self.BEFORE} at-site=40 store=-65 free")
        self.finds("slot_guard", f"mitigate-site={self.BEHIND} at-site={LARGE} store={LARGE + 64}")
        self.finds("wrong_arena", f"mitigate-site={self.BEFORE} at-site=40 free=-64")
        self.finds("double_free", f"mitigate-site={self.HOLD} at-site=40 free free")

    def test_a_resized_block_keeps_its_contents_and_its_padding(self):
        self.passes(f"mitigate-site={self.ALL} at-site=40 store=39 resize=41 stored=39 "
                    "store=104 store=-64 free hits=1100")
        self.passes(f"malloc=40 store=39 mitigate-all={self.BEHIND} resize=41 stored=39 store=104 free check-all")

    def test_a_block_that_grows_keeps_what_its_padding_has_absorbed(self):
        self.passes(f"mitigate-site={self.BEHIND} at-site=40 store=40 store=103 resize=200 stored=40 stored=103 "
                    "zero=104 free hits=1000")

    def test_a_padded_block_knows_no_more_callers_than_any_other_unless_they_are_recorded(self) -> None:
        hit = "deep-site=40 store=40 free"
        self.passes(f"mitigate-site={self.BEHIND} {hit} hit-frames=5 record {hit} hit-frames=8")

    ROOM = 0x4010

    def test_a_block_with_room_moves_by_its_two_lengths_alone(self):
        for mode in "default", "thorough":
            for flags in self.ROOM, self.ROOM | self.ALL:
                self.passes(f"beside-plain={flags} free check-all", sample=True, RGUARD_HEAP=mode)
        self.finds("canary", f"mitigate-finely={self.ROOM} at-site=9 resize=41 store=41 resize=42")
        for old, new in (1040000, 1050000), (1050000, 1040000), (20000000, 10), (5000, 10):
            self.passes(f"mitigate-finely={self.ROOM} at-site={old} realloc={new} moved=0")

    def test_a_mitigation_moves_no_block_that_would_stay_without_it(self):
        for flags in self.HOLD, self.BEHIND, self.ALL, 2, 15:
            self.passes(f"beside-plain={flags} free check-all", sample=True)
            for old, new in (41, 56), (1040000, 1050000):
                self.passes(f"mitigate-finely={flags} at-site={old} realloc={new} moved=0")
                self.passes(f"at-site={old} mitigate-all={flags} realloc={new} moved=0")
        self.passes(f"mitigate-finely={self.ROOM} churn-site=1000 at-site=41 realloc=56 moved=0",
                    RGUARD_PADDING_MIB="1")

    def test_under_a_replica_neither_the_sample_nor_a_trap_moves_a_block(self):
        for old, new in (48, 56), (56, 41), (3900, 4088), (66000, 73720):
            steps = f"malloc={old} realloc={new} moved=0 store={new - 1} end check-all"
            self.passes(f"mitigate-finely={self.HOLD} {steps}", sample=True)
            self.passes(f"mitigate-finely={self.HOLD} traps={old} begin {steps}")
            self.passes(f"malloc={old} realloc={new} moved=1", sample=True)

    def test_under_a_replica_any_block_moves_where_one_with_room_must(self):
        self.passes("untouched=16777208 realloc=16777209 moved=0")
        self.passes(f"mitigate-finely={self.HOLD} untouched=16777208 realloc=16777209 moved=1")

    def test_a_write_to_a_block_that_has_moved_for_lack_of_room_is_never_absorbed(self):
        held, room = f"mitigate-finely={self.HOLD}", f"mitigate-finely={self.ROOM}"
        for steps in (f"{held} begin at-site=40 realloc=400 store=0 end",
                      f"{held} begin at-site=80000 realloc=100000 store=79999 end",
                      f"{held} begin at-site=80000 realloc=10 end store=79999 check-all",
                      f"{held} traps=40 begin at-site=37 realloc=380 store=0 end",
                      f"at-site=40 {room} begin realloc=400 store=0 end",
                      f"{room} churn-site=1000 begin churn-site=1000 at-site=40 realloc=400 store=0 end"):
            self.finds("use_after_free", steps, RGUARD_PADDING_MIB="1")
        self.finds("use_after_free", f"{held} begin at-site=48 realloc=560 store=0 end", sample=True)
        self.passes(f"{held} begin at-site=40 store=0 realloc=400 end churn=1000 stored=0 check-all")

    def test_a_write_to_a_block_that_has_outgrown_its_room_counts_as_lost(self):
        for old, new in (40, 4089), (65528, 65529):
            self.passes(f"mitigate-finely={self.ROOM} begin at-site={old} realloc={new} "
                        f"store={old - 1} end lost=1 hits=0")

    def test_a_lost_write_is_blamed_on_the_apply_that_has_moved_the_block(self):
        moves = f"mitigate-finely={self.ROOM} begin at-site=40 realloc=4089"
        for found_by in "", "check-all", "churn-site=8200":
            self.passes(f"{moves} store=39 {found_by} end lost=1 own-loss=1 begin end own-loss=0")
        self.passes(f"{moves} end own-loss=0 store=39 begin at-site=40 realloc=4089 check-all end lost=1 own-loss=0")
        self.passes(f"mitigate-finely={self.HOLD} begin at-site=40 free store=39 end own-loss=0")

    def test_a_lost_write_is_blamed_on_a_later_apply_that_has_made_it(self):
        room = f"mitigate-finely={self.ROOM}"
        for old in 40, 4088, 65528:
            moved = f"{room} begin at-site={old} realloc=65529 end own-loss=0 begin end own-loss=0"
            for found_by in "", "check-all", "churn-site=8200":
                self.passes(f"{moved} begin store={old - 1} {found_by} end lost=1 own-loss=1 begin end own-loss=0")
            self.passes(f"{moved} store=0 begin end lost=1 own-loss=0 begin store=9 end lost=2 own-loss=1")
        # No apply searches a block of this size, so the write may be older than the one during which it is found.
        self.passes(f"{room} begin at-site=200000 realloc={16 << 20} end store=0 begin check-all end lost=1 own-loss=0")

    def test_a_late_write_to_a_held_block_is_noticed_before_the_block_is_reused(self):
        """The queue of held blocks is bounded by their number, which small ones reach first, and by their bytes."""
        held, room = f"mitigate-finely={self.HOLD}", f"mitigate-finely={self.ROOM}"
        for length, more in (40, 8200), (65528, 1100):
            begin, evict = f"begin at-site={length}", f"churn-site={more}"
            self.passes(f"{held} {begin} free end store=39 {evict} lost=0 hits=10")
            for look in evict, "check-all":
                self.passes(f"{room} {begin} realloc=65529 end store=39 {look} lost=1 hits=0")
        for look in "churn-site=8200", "check-all":
            self.finds("use_after_free", f"{held} begin at-site=40 realloc=400 end store=39 {look}")

    def test_a_block_that_is_older_than_its_rule_is_held_too(self):
        for length in SMALL, LARGE:
            self.passes(f"at-site={length} mitigate-finely={self.ALL} begin free free store=0 end hits=11 check-all")

    def test_a_long_quarantine_keeps_a_freed_block_and_hides_no_bug(self):
        self.passes("long-quarantine begin malloc=40 free never-reused=8000 kept=0 churn=20000 end check-all")
        self.assertIn("sink != block", probe("begin malloc=40 free never-reused=8000").stderr)
        self.finds("use_after_free", "long-quarantine begin malloc=40 free end store=0 check-all")
        self.finds("double_free", "long-quarantine begin malloc=40 free end free")

    def test_a_read_after_free_begins_the_long_quarantine(self):
        self.survives("use_after_free", "begin malloc=40 free memcpy-from=9 malloc=40 free never-reused=8000 end")

    def test_a_trap_measures_any_access_to_its_padding_and_lets_it_pass(self):
        # The switch is "heap_traps".
        self.passes("traps=40 begin malloc=37 zero=300 trapped=264 store=1000 stored=1000 "
                    "end trapped=964 free check-all")
        self.passes("traps=40 begin malloc=37 store=37 end trapped=1 resize=50 stored=37 free check-all")
        self.passes("traps=40 begin malloc=40 end trapped=0 store=40 free check-all")

    def test_a_trap_does_not_stop_a_system_call(self):
        for call in "read", "pread", "recv", "write", "pwrite", "send":
            self.passes(f"traps=40 begin malloc=37 {call}=60 end free check-all")

    def test_traps_are_few_and_only_for_one_size_in_an_apply(self):
        self.finds("canary", "traps=40 malloc=40 store=40 free")
        self.finds("canary", "traps=40 begin malloc=41 store=41 free")
        self.finds("canary", "traps=40 begin malloc=40 malloc=40 malloc=40 store=40 free")

    def test_an_overrun_that_skips_into_the_next_gap_is_found_by_the_end_of_its_apply(self):
        steps = "begin malloc=52 store=122 end"
        self.finds("canary", steps)
        self.passes(f"{steps} exit", off="heap_next_gap")

    def test_the_culprit_is_unknown_unless_the_damage_begins_at_an_edge(self):
        self.assertIn("the culprit is unknown", self.finds("canary", "malloc=44 store=50 free"))
        self.assertNotIn("the culprit is unknown", self.finds("canary", "malloc=44 store=44 free"))

    def test_a_held_block_is_freed_in_the_end(self):
        self.passes(f"mitigate-site={self.IGNORE} at-site=40 free churn-site=8000 free hits=1")
        self.finds("double_free", f"mitigate-site={self.IGNORE} at-site={LARGE} free churn-site=345 free")

    def test_a_correct_program_runs_with_every_mitigation(self):
        self.passes(f"mitigate-all={self.ALL} threads=3000 forks=5 check-all")


class Correct(Probe):
    def test_the_contract_of_malloc_holds(self):
        self.passes("contract check-all")
        self.passes("contract check-all", sample=True)
        self.passes("contract", RGUARD_HEAP="thorough")
        self.passes("contract zeros=500 check-all", sample=True, GLIBC_TUNABLES=PLAIN)

    def test_threads_and_checks_beside_each_other_raise_no_alarm(self):
        self.passes("threads=10000", sample=True)
        self.passes("threads=1000", RGUARD_HEAP="thorough")
        self.passes("threads=300", RGUARD_HEAP="thorough", RGUARD_FORCE="no-madv-guard,no-uffd")

    def test_a_child_can_allocate_whatever_other_threads_were_doing(self):
        """Without the switch "heap_fork", a child hangs."""
        self.passes("forks=40")
        self.passes("fork-beside-unwinder=1000 exit")

    def test_freed_memory_serves_other_sizes_and_returns_to_the_system(self):
        self.passes("sizes=48")
        self.assertIn("resident_mib", probe("sizes=48", off="heap_release").stderr)

    def test_a_locked_block_can_be_freed(self):
        self.passes("malloc=131072 mlock free churn=300")

    def test_a_growing_block_is_copied_in_linear_time(self):
        self.passes("grow=16 check-all")

    def test_it_runs_under_a_limit_on_address_space(self):
        self.passes_under_a_limit("contract sizes=48")

    def test_the_sample_leaves_address_space_to_large_blocks(self):
        # The sample would take 128 KiB for each small block, and the large ones need 64 MiB.
        self.passes_under_a_limit("length=70000 lasting=1300 length=2000000 lasting=16", RGUARD_HEAP="thorough")

    def test_freed_blocks_with_a_large_alignment_give_their_address_space_back(self):
        # Each aligned block takes 8 MiB, and the large ones need 112 MiB.
        self.passes_under_a_limit("length=4194304 aligned=100 length=2000000 lasting=28", RGUARD_HEAP="thorough")

    def test_an_unknown_setting_is_refused(self):
        done = run([BIN / "heap-probe"], RGUARD_HEAP="thorough,strict")
        self.assertEqual((done.returncode, done.stdout), (64, ""))
        self.assertIn("'strict' is unknown", done.stderr)


class Guest(Probe):
    def test_a_large_or_aligned_buffer_for_each_request_keeps_its_pages(self):
        self.passes("buffers=4096 buffers=131072 buffers=3000000", sample=True)

    def test_idle_threads_and_barely_used_buffers_take_little_memory(self):
        self.passes("idle-threads=500", sample=True)
        self.passes("barely-used=5000", sample=True)
        self.passes("untouched=50000000 resize=200000000 resident=20")

    def test_little_stays_locked(self):
        done = probe("locked=3145728", True)
        if "mlockall" in done.stderr:
            self.skipTest("needs the right to lock all memory")
        self.assertEqual((done.returncode, done.stderr), (0, ""))

    def test_a_core_dump_leaves_out_what_was_never_used(self):
        self.passes(f"malloc={SMALL} dumped=64 malloc={LARGE} dumped=64")

    def test_it_works_where_the_kernel_only_pretends_to_take_advice(self):
        self.passes("pretend zeros=5000 malloc=40000000 free zeros=500 trim zeros=500 check-all", sample=True)
        self.finds("slot_guard", f"pretend malloc={LARGE} store={LARGE}")

    def test_a_program_may_protect_pages_of_its_blocks(self):
        for sample in False, True:
            self.passes("protect=200000 churn=40 zeros=300", sample=sample)

    def test_a_stack_is_not_walked_beyond_its_end(self):
        self.passes("adjacent-stacks", sample=True)

    def test_a_program_may_allocate_on_a_second_stack(self):
        """The numbers are those of enum second_stack. To bind a function would take much of a small stack."""
        for mode in "default", "thorough":
            for how in range(4):
                self.passes(f"second-stack={how}", sample=True, RGUARD_HEAP=mode, LD_BIND_NOW="1")

    def test_a_bad_read_on_a_second_stack_goes_on_although_signals_are_blocked(self):
        self.survives("use_after_free", "malloc=40 free second-stack=1")

    def test_a_thread_may_begin_by_asking_for_its_stack(self):
        self.passes("own-stack=2", RGUARD_HEAP="thorough")

    def test_a_thorough_heap_keeps_within_the_limits_of_its_cgroup_and_its_ancestors(self):
        """The files are stand-ins, in a namespace. A quarter of 16 MiB are 1024 pages."""
        if run(["unshare", "-rm", "mount", "-t", "tmpfs", "none", "/sys/fs/cgroup"], False).returncode != 0:
            self.skipTest("needs a mount namespace")
        script = """mount -t tmpfs none /sys/fs/cgroup && cd /sys/fs/cgroup && mkdir -p a.slice/b memory/a.slice/b &&
            echo max >a.slice/b/memory.max && echo 16777216 >$2 && printf "1:cpu:/\\n$1\\n" >own &&
            mount --bind own /proc/$$/cgroup && exec env RGUARD_HEAP=thorough LD_PRELOAD="$3" "$0" $4"""
        for line, file in (("0::/a.slice/b", "a.slice/b/memory.max"), ("0::/a.slice/b", "a.slice/memory.max"),
                           ("0::/", "memory.max"), ("4:memory:/a.slice/b", "memory/a.slice/memory.limit_in_bytes"),
                           ("4:memory:/unseen", "memory/memory.limit_in_bytes")):
            done = run(["unshare", "-rm", "sh", "-c", script, (BIN / "heap-probe").resolve(), line, file,
                        LIBRARY.resolve(), f"guards-at-most={(4 << 20) // resource.getpagesize()}"], False)
            self.assertEqual((done.returncode, done.stderr), (0, ""), file)

    def test_a_program_of_one_thread_may_fork_in_a_signal_handler(self):
        self.passes("fork-in-handler=40")

    def test_threads_that_never_allocate_leave_nothing_behind(self):
        self.passes("detached=4000")

    def test_memory_outside_the_heap_is_pointed_out(self):
        self.assertIn("does not come from malloc()", probe("map=100", RGUARD_HEAP="verbose").stderr)
        self.assertNotIn("warns", probe("malloc=100000000", RGUARD_HEAP="verbose").stderr)


class HugePages(Probe):
    def setUp(self):
        setting = Path("/sys/kernel/mm/transparent_hugepage/enabled")
        kernel = [int(number) for number in re.findall(r"\d+", os.uname().release)[:2]]
        is_on_request = setting.exists() and "[madvise]" in setting.read_text()
        if not is_on_request or kernel < [6, 1] or resource.getpagesize() != 4096:
            self.skipTest("needs a kernel that makes huge pages only on request")

    def test_only_dense_memory_that_is_not_shared_becomes_huge_pages(self):
        """Each case waits for some sweeps, so they run side by side."""
        def passes(steps, force=""):
            return pool.submit(self.passes, steps, RGUARD_FORCE=force)
        with ThreadPoolExecutor(5) as pool:
            cases = [passes("length=200 dense=48 attach huge-pages=4 thin-out=2 shrinks=28 sweeps=3 resident=28"),
                     passes("length=20000000 dense=1 attach huge-pages=4"),
                     passes("length=200 dense=12 child attach sweeps=3 no-huge-pages child-ends huge-pages=2"),
                     passes("length=60000 sparse=12 length=200000 dense=12 attach sweeps=3 no-huge-pages"),
                     passes("length=200 dense=12 attach sweeps=3 no-huge-pages", force="no-huge-pages")]
        for case in cases:
            case.result()


class Fortified(unittest.TestCase):
    """fortified.c explains the arguments."""
    SOURCE = Path("tests/integration/fortified.c")
    ABORTED = "*** buffer overflow detected ***: terminated\n"

    @classmethod
    def setUpClass(cls):
        folder = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.programs = [folder / "level2", folder / "level3"]
        for program, flags in zip(cls.programs, (["-D_FORTIFY_SOURCE=2"], ["-D_FORTIFY_SOURCE=3", "-DSIZE=size"])):
            subprocess.run(["gcc", "-O1", "-w", "-D_GNU_SOURCE", "-U_FORTIFY_SOURCE", *flags, cls.SOURCE,
                            "-o", program], check=True, capture_output=True)

    @staticmethod
    def fortified_in(file, *which):
        return set(re.findall(r" __(\w+)_chk\b", subprocess.check_output(["nm", "-D", *which, file], text=True)))

    def outcome(self, *command):
        done = run(command, PATH="/nonexistent")  # There is no addr2line.
        return done.returncode, done.stderr

    def each(self):
        for program in self.programs:
            functions = self.fortified_in(program)
            self.assertGreater(len(functions), 55)
            yield from ((program, function) for function in sorted(functions))

    def test_every_function_that_writes_is_wrapped(self):
        libc = re.search(r"/\S*/libc\.so\S*", Path("/proc/self/maps").read_text())[0]
        others = self.fortified_in(libc) - self.fortified_in(LIBRARY, "--defined-only")
        self.assertEqual([name for name in others
                          if not re.fullmatch("(obstack_)?v?(as|d|f|fw|w)?printf|v?syslog|fdelt|longjmp", name)], [])

    def test_in_a_block_the_heap_decides(self):
        for program, function in self.each():
            self.assertEqual(self.outcome(program, function, "padded"), (0, ""), function)
            self.assertRegex(self.outcome(program, function, "block")[1],
                             f"^raftguard: (bounds|io): {function}\\b.* a block of 32 bytes")
        self.assertEqual(self.outcome(self.programs[1], "offer", "block"), (0, ""))

    def test_elsewhere_the_c_library_decides(self):
        for program, function in self.each():
            self.assertEqual(self.outcome(program, function, "wide"), (0, ""), function)
            self.assertEqual(self.outcome(program, function, "stack"), (-signal.SIGABRT, self.ABORTED), function)
        for function in "memcpy", "sprintf", "read":
            self.assertEqual(self.outcome(self.programs[0], function, "coroutine"), (-signal.SIGABRT, self.ABORTED))

    def test_a_writable_format_may_still_not_store(self):
        for place in "block", "stack":
            self.assertIn("%n in writable segment", self.outcome(self.programs[0], "percent_n", place)[1])


@unittest.skipUnless(shutil.which("g++"), "needs g++")
class Programs(unittest.TestCase):
    SOURCE = Path("tests/integration/heap_probe.cpp")
    FINE = (0, "handler\nbad_alloc\nnull\n", "")

    def build(self, *flags):
        program = Path(self.enterContext(tempfile.TemporaryDirectory())) / "program"
        subprocess.run(["g++", "-g", "-w", "-fno-builtin", self.SOURCE, *flags, "-o", program], check=True)
        return program

    def outcome(self, *command, **env):
        done = run(command, **env)
        return done.returncode, done.stdout, done.stderr

    def test_new_and_delete(self):
        program = self.build()
        for mode in "default", "thorough":
            self.assertEqual(self.outcome(program, RGUARD_HEAP=mode), self.FINE)
        self.assertEqual(self.outcome(program, "family"), self.FINE)
        self.assertRegex(self.outcome(program, "family", RGUARD_HEAP="thorough")[2],
                         re.compile("wrong_arena.*allocated at:.*#0 engine::make_row.*#1 main", re.S))

    def test_a_program_may_have_its_own_new_and_delete(self):
        for linked in [], [LIBRARY.with_suffix(".a")]:
            self.assertEqual(self.outcome(self.build("-DREPLACES", *linked), preload=not linked,
                                          RGUARD_HEAP="thorough"), (0, "bad_alloc\nnull\n", ""))

    def test_a_failed_new_throws_with_a_static_cpp_library(self):
        for heap in [LIBRARY.with_suffix(".a")], [LIBRARY, f"-Wl,-rpath,{LIBRARY.parent}"]:
            self.assertEqual(self.outcome(self.build("-static-libstdc++", *heap), preload=False), self.FINE)

    def test_a_library_that_is_loaded_later_works_with_the_heap_and_without(self):
        library = self.build("-shared", "-fPIC", "-Wl,--no-as-needed", LIBRARY, f"-Wl,-rpath,{LIBRARY.parent}")
        loader = [sys.executable, "-c", f"import ctypes; ctypes.CDLL('{library}').main(1, None)"]
        self.assertEqual(self.outcome(*loader), self.FINE)
        code, out, said = self.outcome(*loader, preload=False)
        self.assertEqual((code, out), self.FINE[:2], said)
        self.assertIn("steps aside", said)

    def test_the_archive_links_and_the_report_names_line_and_function(self):
        program = self.build(LIBRARY.with_suffix(".a"))
        self.assertEqual(self.outcome(program, preload=False), self.FINE)
        line = next(n for n, text in enumerate(self.SOURCE.read_text().splitlines(), 1) if "line of the" in text)
        self.assertRegex(self.outcome(program, "overflow", preload=False)[2],
                         re.compile(rf"memset.*40 bytes.*heap_probe.cpp:{line}\b.*engine::make_row\(", re.S))

    def test_it_steps_aside_for_a_sanitizer(self):
        linked = self.build("-fsanitize=address", "-Wl,--no-as-needed", LIBRARY, f"-Wl,-rpath,{LIBRARY.parent}")
        for command, preload in ([self.build("-fsanitize=address")], True), ([linked], False):
            said = self.outcome(*command, "overflow", preload=preload)[2]
            self.assertRegex(said, re.compile("steps aside for the sanitizer.*heap-buffer-overflow", re.S))
