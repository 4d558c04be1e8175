# SPDX-License-Identifier: Apache-2.0
"""Neither a first start nor a replay empties a database whose engine does not report its content, and an empty one
starts. The engine is counting_engine.c."""
import itertools
import random
import shutil
import signal
import tempfile
from pathlib import Path

from cluster import until
from test_founding_data import DATA, KILLED, REFUSED, CountingTest, Database

# No digest of these engines shows their content.
BLIND = "silent no_digest", "silent stored_digest", "silent stored_digest seed=7", "silent no_digest needs_commit"
KEPT = f"snapshot-{1:020}-{0:020}"
NOT_REPLAYED = 2


class Silent(CountingTest):
    def anew(self, count):
        """Gives the first node an empty directory, and a database without an applied position."""
        shutil.rmtree(self.a.home / "data")
        (self.a.home / "data").mkdir()
        self.a.give(Database(count=count))

    def serves(self, words, count):
        self.a.start(f"{words} alone")
        self.write_on(count, 1)
        self.assertEqual(self.a.info()["count"], count + 1)
        self.a.kill()

    def keeps(self, words, code=REFUSED, **how):
        self.a.ends(code, f"{words} alone", **how)
        self.assertEqual(self.a.stored(), Database(count=DATA))


class FirstStart(Silent):
    def test_content_is_refused_until_a_cluster_is_founded_from_it(self):
        for words in BLIND:
            with self.subTest(words):
                self.anew(DATA)
                for _ in range(2):
                    self.keeps(words)
                self.serves(f"source {words}", DATA)

    def test_content_is_refused_although_a_clock_ticks_meanwhile(self):
        self.anew(DATA)
        self.keeps("silent no_digest ticks")

    def test_an_empty_database_starts_and_leaves_no_copy(self):
        for words in *BLIND, "says_empty stamps", "says_empty no_snapshots":
            with self.subTest(words):
                self.anew(0)
                self.serves(words, 0)
                self.assertEqual(self.a.files("quarantine-*") + self.a.files(KEPT), [])

    def test_an_empty_database_starts_although_its_snapshots_vary(self):
        for words in "no_digest stamps", "no_digest ticks", "stamps", "stored_digest noise", "stored_digest ages":
            with self.subTest(words):
                self.anew(0)
                self.serves(words, 0)

    def test_content_is_refused_although_its_snapshots_vary(self):
        for words in "no_digest stamps", "stored_digest stamps", "no_digest noise", "noise", "ages":
            with self.subTest(words):
                self.anew(DATA)
                for _ in range(2):
                    self.keeps(f"silent {words}")

    def test_content_that_only_a_wrong_digest_denies_stays_in_a_copy(self):
        words = "silent stored_digest noise"
        self.anew(DATA)
        self.serves(words, 0)
        copy, = self.a.files("quarantine-*")
        copy = copy.rename("copy")
        self.anew(0)
        copy.rename(self.a.home / "data" / KEPT)
        self.serves(f"source {words}", DATA)

    def test_a_database_that_has_changed_since_a_kill_stays_and_so_does_the_copy(self):
        for words in *BLIND, "silent", "no_digest":
            with self.subTest(words):
                self.anew(DATA)
                self.a.ends(KILLED, f"silent {words} alone killed_in_load=1")
                self.a.give(Database(count=5))
                for founding in "", "source":
                    self.a.ends(REFUSED, f"{founding} {words} alone")
                    self.assertEqual(self.a.stored(), Database(count=5))
                # The refusal says how to get the earlier data.
                self.assertRegex(self.a.said(), f"copy .*/quarantine-interrupted-1: .* as {KEPT}")
                copy = self.a.files("quarantine-interrupted-1")[0].rename("copy")
                self.anew(0)
                copy.rename(self.a.home / "data" / KEPT)
                self.serves(f"source {words}", DATA)

    def test_a_power_failure_takes_back_what_a_failed_comparison_has_loaded(self):
        for words in "silent no_digest", "silent says_empty no_digest":
            with self.subTest(words):
                self.anew(DATA)
                self.keeps("silent no_digest no_space=2")
                self.a.give(Database())
                self.keeps(words)

    def test_no_cluster_is_founded_from_a_stored_digest_that_has_outlasted_its_content(self):
        self.anew(DATA)
        self.keeps("silent stored_digest seed=7")
        self.a.give(Database())
        self.a.ends(REFUSED, "source silent stored_digest seed=7 alone")

    def test_a_directory_that_has_a_cluster_compares_its_first_database(self):
        self.serves("in_memory", 0)
        self.a.give()
        self.a.ends(KILLED, "silent no_digest alone killed_in_load=1")
        for _ in range(2):
            self.keeps("silent no_digest")
        self.a.files("quarantine-*")[0].unlink()
        self.a.give(Database())
        self.serves("silent no_digest", 1)

    def test_a_save_that_keeps_crashing_has_to_wait(self):
        self.anew(DATA)
        for _ in range(2):
            self.a.ends(-signal.SIGABRT, "silent no_digest alone never_campaigns aborts_in_save=1")
        self.keeps("silent no_digest never_campaigns aborts_in_save=1")
        self.assertRegex(self.a.said(), r"view_files\(\) has ended the process 2 times in a row: .* again in \d+ s")

    def test_no_series_of_faults_loses_content_or_refuses_an_empty_database(self):
        for seed in range(12):
            draw = random.Random(seed)
            words, count = draw.choice((*BLIND, "silent", "silent no_digest stamps")), draw.choice((0, DATA))
            with self.subTest(words, seed=seed):
                self.anew(count)
                given = {count}
                for step in range(4):
                    fault = draw.choice(("killed_in_load=1", "no_space=2"))
                    self.a.start(f"{words} alone {fault}", ready=False).exit_code()
                    if count and self.a.files(KEPT) and draw.random() < 0.5:
                        # The power fails before a load is synced, or the user changes the database.
                        other = draw.choice((0, DATA + 1 + step))
                        given |= {self.a.stored().count, other}
                        self.a.give(Database(count=other))
                if not count:
                    self.serves(words, 0)
                    continue
                self.a.ends(REFUSED, f"{words} alone")
                places = [file.read_bytes() for file in (self.a.home / "db", *self.a.files("quarantine-*"))]
                for data in given - {0}:
                    self.assertTrue(any(bytes(32) + data.to_bytes(8, "little") in place for place in places), data)

    def test_an_engine_that_cannot_be_saved_has_to_say_that_it_is_empty(self):
        self.anew(DATA)
        self.keeps("silent no_snapshots")
        self.assertEqual(self.a.logged("RGUARD_EEMPTY"), 1)

    def test_a_kill_changes_no_outcome(self):
        for words, load in itertools.product(("silent no_digest", "silent seed=7"), (1, 2)):
            with self.subTest(words, load=load):
                self.anew(0)
                self.a.ends(KILLED, f"{words} alone killed_in_load={load}")
                self.serves(words, 0)
        for load in 1, 2, 3, 4:
            with self.subTest(load=load):
                self.anew(DATA)
                self.a.ends(KILLED, f"silent no_digest alone killed_in_load={load}")
                self.keeps("silent says_empty no_digest")

    def test_a_crash_in_a_save_changes_no_outcome(self):
        for count, save in itertools.product((0, DATA), (1, 2)):
            with self.subTest(count=count, save=save):
                self.anew(count)
                self.a.ends(-signal.SIGABRT, f"silent no_digest alone aborts_in_save={save}")
                if count:
                    self.keeps("silent no_digest")
                else:
                    self.serves("silent no_digest", 0)

    def test_a_full_disk_changes_no_outcome(self):
        for save in 1, 2:
            with self.subTest(save=save):
                self.anew(0)
                self.a.ends(REFUSED, f"silent no_digest alone no_space={save}")
                self.serves("silent no_digest", 0)
        for save in 1, 2, 3, 4, 5:
            with self.subTest(save=save):
                self.anew(DATA)
                self.keeps(f"silent no_digest no_space={save}")
                self.keeps("silent no_digest")

    def test_a_member_returns_on_a_new_disk(self):
        for node in self.nodes:
            node.start("no_digest")
        self.write_on(0, 2)
        self.a.kill()
        self.anew(0)
        self.a.start("no_digest")
        self.write_on(2, 1)


class Replay(Silent):
    def setUp(self):
        super().setUp()
        self.a.start("alone")
        self.write_on(0, 3)
        self.a.send("now fault")
        self.a.exit_code()
        self.a.start("alone")
        bundle = until(lambda: self.a.files("bundle-*[0-9]"), "a bundle")[0].rename("bug").resolve()
        self.a.kill()
        self.scratch = Path(tempfile.mkdtemp(dir=".")).resolve()
        self.env = {"RGUARD_REPLAY": str(bundle), "TMPDIR": str(self.scratch)}

    def test_content_is_refused(self):
        for words in *BLIND, "silent", "silent no_snapshots", "silent no_digest no_space=2":
            with self.subTest(words):
                self.anew(DATA)
                self.keeps(words, NOT_REPLAYED, env=self.env)
                self.assertRegex(self.a.said(), "no replay has made|saves no snapshots|No space")

    def test_an_empty_database_is_used_again_and_again(self):
        for words in *BLIND, "says_empty no_snapshots":
            with self.subTest(words):
                self.anew(0)
                for _ in range(2):
                    self.a.ends(0, f"{words} alone", env=self.env)
                    self.assertEqual((self.a.stored().count, list(self.scratch.iterdir())), (3, []))

    def test_a_kill_leaves_a_copy(self):
        self.anew(DATA)
        self.a.ends(KILLED, "silent alone killed_in_load=1", env=self.env)
        copy, = self.scratch.glob(f"*/{KEPT}")
        self.assertEqual(self.a.logged(str(copy.parent)), 1)
        copy.rename(self.a.home / "data" / KEPT)
        self.keeps("silent")
