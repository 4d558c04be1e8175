# SPDX-License-Identifier: Apache-2.0
"""rocks::DB answers as plain RocksDB does, and lets nothing bypass the log. rocksdb_facade.cpp has the cases."""
import os
import resource
import signal
import subprocess
import tempfile
import unittest

from cluster import BIN

PROGRAM = BIN / "rocksdb-facade"
if not PROGRAM.exists():
    raise unittest.SkipTest("needs librocksdb-dev")
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))


class Facade(unittest.TestCase):
    def run_case(self, *arguments):
        with tempfile.TemporaryDirectory() as folder:
            return subprocess.run([PROGRAM, *map(str, arguments)], cwd=folder, text=True, errors="replace",
                                  capture_output=True)

    def works(self, *arguments):
        done = self.run_case(*arguments)
        self.assertEqual(done.stdout.strip(), "works", f"{arguments}: exit {done.returncode}\n{done.stderr}")
        return done.stderr

    def test_random_calls_give_the_results_of_plain_rocksdb(self):
        for seed in range(2 if os.environ.get("RGUARD_TEST_BRIEF") else 20):
            self.works("random_calls", seed, 1000)

    def test_what_could_bypass_the_log_is_refused_by_name(self):
        said = self.works("refusals")
        self.assertEqual(said.count("GetLatestSequenceNumber"), 2, "once for each of the two stores")

    def test_a_bad_batch_changes_nothing(self):
        self.works("bad_batches")

    def test_iterators_and_snapshots_end_with_their_call(self):
        self.works("kept_too_long")

    def test_a_refreshed_iterator_leaves_its_snapshot(self):
        self.works("refreshes")

    def test_reads_visit_neither_each_erased_range_nor_each_key_in_one(self):
        self.works("cheap_ranges")

    def test_a_program_may_close_and_delete_it(self):
        self.works("owned_as_usual")

    def test_an_ignored_read_error_fails_its_call(self):
        self.works("ignored_errors")

    def test_a_compaction_frees_space(self):
        self.works("frees_space")

    def test_a_compaction_lets_commands_run_and_a_load_cancels_it(self):
        self.works("long_compaction")

    def test_other_threads_do_upkeep_beside_loads(self):
        self.works("beside_loads")

    def test_a_function_that_needs_the_real_database_aborts_and_says_why(self):
        for case in "cancel_work", "transactions":
            done = self.run_case(case)
            self.assertEqual(done.returncode, -signal.SIGABRT, done.stderr)
            self.assertIn("GetRootDB() is not supported", done.stderr)
