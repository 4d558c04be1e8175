# SPDX-License-Identifier: Apache-2.0
"""Neither a first start nor a replay empties a database whose engine does not report its content, and an empty one
starts. The engine is counting_engine.c."""
import itertools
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
        for words in "no_digest stamps", "no_digest ticks":
            with self.subTest(words):
                self.anew(0)
                self.serves(words, 0)

    def test_content_that_cannot_be_told_from_a_time_stays_in_a_copy(self):
        words = "silent no_digest stamps"
        self.anew(DATA)
        self.serves(words, 0)
        copy, = self.a.files("quarantine-*")
        copy = copy.rename("copy")
        self.anew(0)
        copy.rename(self.a.home / "data" / KEPT)
        self.serves(f"source {words}", DATA)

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
