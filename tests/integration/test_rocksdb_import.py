# SPDX-License-Identifier: Apache-2.0
"""What the adapter for RocksDB has not written, it never changes: it imports all of it, or refuses it.

The old program is rocksdb_plain.cpp, and its database is the folder "old/db". Whatever else it has lies in "old" too.
RGUARD_TEST_SEEDS is the number of random databases.
"""
import collections
import contextlib
import itertools
import os
import random
import shutil
import signal
import subprocess
from pathlib import Path

from cluster import BIN, NO_WATCHDOG, PATIENCE, ClusterTest, peers, run, until
from test_rocksdb_adapter import BRIEF, EVERYTHING, Ledger

FOUNDS = "--founding from-state"
SOME = "put 0 a 1  put 1 b 2  put 2 c 3  flush 0 - -  flush 2 - -  put 0 d 4 "
SOME_PAIRS = "a=1 d=4 b=2 c=3"
UNDECIDED = "begin 0 undecided - put 0 u 9 prepare 0 - -"
FLUSHES = " flush 0 - - flush 1 - - flush 2 - - "
ISSUE = "W issue 1 - x"
MERGES = "merge_operator=stringappend"
# This library kills the process before its KILL_AT-th sync, rename or removal in the folder "old".
KILLS = """
#define _GNU_SOURCE
#include <dlfcn.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
static void count(const char *path)
{
    static _Atomic int calls;
    if (strstr(path, "/old/") && ++calls == atoi(getenv("KILL_AT")))
        raise(SIGKILL), pause();
}
#define REAL(name) ((__typeof__(name) *)dlsym(RTLD_NEXT, #name))
#define SYNC(name) int name(int fd) { \\
    char link[40], path[4096] = ""; \\
    sprintf(link, "/proc/self/fd/%d", fd), readlink(link, path, sizeof path - 1), count(path); \\
    return REAL(name)(fd); }
SYNC(fsync) SYNC(fdatasync)
int rename(const char *from, const char *to) { return count(to), REAL(rename)(from, to); }
int unlink(const char *path) { return count(path), REAL(unlink)(path); }
"""


def bytes_of(folder="old"):
    return {file: file.is_file() and file.read_bytes() for file in Path(folder).rglob("*")}


class ImportTest(ClusterTest):
    def setUp(self):
        super().setUp()
        self.folder = str(Path("old/db").resolve())
        self.wal_dir = f"wal_dir={Path('old/wal').resolve()}"

    def plain(self, steps, **env):
        Path("old").mkdir(exist_ok=True)
        return subprocess.run([BIN / "rocksdb-plain"], input=steps, env=os.environ | {"FOLDER": self.folder} | env,
                              text=True, errors="replace", capture_output=True, timeout=PATIENCE)

    def write(self, steps, **env):
        done = self.plain(steps, **env)
        self.assertEqual(done.returncode, 0, done.stderr)

    def old_pairs(self, **env):
        """Returns what the old program reads, or None if it fails. Its files are put back afterwards."""
        shutil.copytree("old", "saved")
        done = self.plain("".join(f"scan {n} - - " for n in range(int(env.get("FAMILIES", 3)))), **env)
        shutil.rmtree("old")
        os.rename("saved", "old")
        return " ".join(done.stdout.split()[1:]) if done.returncode == 0 else None

    def launch(self, node, flags="", members=None, **env):
        node.start(NO_WATCHDOG + flags, members, NOTIFY_SOCKET=None, **env)

    def outcome(self, node):
        """Returns the pairs that the node serves, or None if it has ended."""
        said = until(lambda: not node.runs() and "ended" or (got := node.send(EVERYTHING)).startswith("OK") and got)
        return None if said == "ended" else said[3:]

    def used(self, founded=False):
        """Returns a node whose directory is left from a trial, which may have begun with a copy of the database."""
        node, env = Ledger(self), {}
        if founded:
            env = {"FOLDER": str(Path(f"trial{node.port}").resolve())}
            self.write(SOME, **env)
        node.start(FOUNDS * founded, **env).answer("W put 0 trial 1")
        node.stop()
        return node

    def refuses(self, node, reason, flags="", **env):
        before = bytes_of()
        self.launch(node, flags, **{"FOLDER": self.folder} | env)
        self.assertEqual(self.outcome(node), None)
        self.assertEqual(node.process.returncode, 1, node.log.read_text())
        self.assertRegex(node.log.read_text(), reason)
        self.assertTrue(bytes_of() == before, "the refusal has changed the old files")

    def imports(self, pairs, **env):
        node = Ledger(self)
        self.launch(node, FOUNDS, FOLDER=self.folder, **env)
        self.assertEqual(self.outcome(node), pairs, node.log.read_text())
        return node

    def earlier_cluster(self, flags="", **env):
        """Leaves the database of a cluster in the folder, and returns the indexes that it has issued."""
        Path("old").mkdir(exist_ok=True)
        node = Ledger(self).start(flags, FOLDER=self.folder, **env)
        issued = [int(node.answer(ISSUE)) for _ in range(12)]
        node.stop()
        return issued


def random_steps(draw, families, kind, flaws):
    """Returns what the old program does in one run. It has that @kind of transactions, or None."""
    def changes(count, is_alone):
        # Timestamps and the other write policies go with few kinds of writes.
        is_free = is_alone and kind not in ("prepared", "unprepared") and "timestamps" not in flaws
        weights = {"put": 200, "erase": 40, "cut": 3 * is_free, "flush": 5, "compact": 1, "note": 3 * is_free,
                   "merge": 3 * ("merges" in flaws), "columns": 3 * ("columns" in flaws) * is_free}
        for verb in draw.choices(list(weights), list(weights.values()), k=count):
            key = draw.randrange(100, 100 + n_keys)
            value = key + 9 if verb == "cut" else draw.randbytes(draw.randint(1, 90)).hex()
            yield f"{verb} {0 if verb == 'merge' else draw.randrange(families)} {key} {value}"

    n_keys, count = draw.choice((20, 200)), draw.choice((3, 60, 400))
    if kind is None:
        return " ".join(changes(count, True))
    steps, has_phases = [], kind != "optimistic" and draw.random() < 0.6
    while len(steps) < count:
        steps += *changes(draw.randrange(3), True), f"begin 0 t{len(steps)} -", *changes(draw.randint(1, 20), False)
        if has_phases and draw.random() < 0.7:
            steps += ["prepare 0 - -"] + [f"flush {n} - -" for n in range(families) if draw.random() < 0.1]
        steps.append(draw.choice(("commit 0 - -",) * 4 + ("rollback 0 - -",)))
    return " ".join(steps)


class RandomDatabases(ImportTest):
    def make(self, draw):
        """Makes a database, and returns the variables of the old program and of the node, and its flaws."""
        family = [draw.choice(("", "compression=kNoCompression", "compression=kZSTD", "prefix_extractor=capped:2",
                               "compaction_style=kCompactionStyleUniversal", "enable_blob_files=true",
                               "block_based_table_factory={format_version=3;block_size=256}"))]
        # RocksDB 7.8 itself crashes with both of these.
        either = draw.choice(("recycle_log_file_num=2", "wal_recovery_mode=kSkipAnyCorruptedRecords"))
        database = draw.sample((either, "wal_compression=kZSTD", "WAL_ttl_seconds=1000", "atomic_flush=true",
                                "track_and_verify_wals_in_manifest=true", "max_open_files=20"), draw.randrange(3))
        flaws = {flaw for flaw in ("merges", "forgets wal_dir", "db_paths", "bad block", "columns")
                 if draw.random() < 0.1}
        kind = draw.choice((None, "committed") * 3 + ("optimistic", "prepared", "unprepared"))
        flaws |= {"policy"} if kind in ("prepared", "unprepared") else set()
        flaws |= {"undecided"} if kind not in (None, "optimistic") and draw.random() < 0.15 else set()
        flaws = {"timestamps"} if kind is None and draw.random() < 0.15 else flaws
        families, keeps_wal_dir = draw.randint(1, 3), draw.random() < 0.25 and "forgets wal_dir" not in flaws
        new = {"FAMILIES": str(families), "OPTIONS": ";".join(family),
               "DB_OPTIONS": ";".join(database + [self.wal_dir] * keeps_wal_dir)}
        old = new | {"OPTIONS": ";".join(filter(None, family + [MERGES] * ("merges" in flaws))),
                     "DB_OPTIONS": ";".join(database + [self.wal_dir] * (keeps_wal_dir or "forgets wal_dir" in flaws))}
        old |= {"DB_PATHS": str(Path("old/tables").resolve())} if "db_paths" in flaws else {}
        old |= ({"TRANSACTIONS": kind} if kind else {}) | ({"STAMPS": "1"} if "timestamps" in flaws else {})
        for _ in range(draw.randint(1, 2)):
            self.write(random_steps(draw, families, kind, flaws) + draw.choice(("", " crash 0 - -")), **old)
        if "undecided" in flaws:
            flushes = "".join(f"flush {n} - - " for n in range(draw.choice((0, families))))
            self.write(f"{UNDECIDED} {flushes} crash 0 - -", **old)
        if "bad block" in flaws:
            file = draw.choice(sorted(file for file, data in bytes_of().items() if data and (
                file.suffix in (".sst", ".blob", ".log") or file.name.startswith("MANIFEST"))))
            data = bytearray(file.read_bytes())
            data[draw.randrange(len(data))] ^= 1 << draw.randrange(8)
            file.write_bytes(data)
        return old, new, flaws

    def found(self, size, **env):
        """Returns the pairs of each member, or None if the first one refuses to start."""
        nodes = first, *others = [Ledger(self, id + 1) for id in range(size)]
        self.launch(first, FOUNDS, peers(nodes), FOLDER=self.folder, **env)
        for node in others:
            node.start(NO_WATCHDOG, peers(nodes), **env)
        everything = " ".join(EVERYTHING.split()[:1 + 4 * int(env["FAMILIES"])])
        with contextlib.suppress(ConnectionError):
            until(lambda: not first.runs() or first.send("R").startswith("OK"))
        found = [node.answer(everything) for node in nodes] if first.runs() else None
        for node in nodes:
            node.kill()
        return found

    def test_each_is_imported_whole_or_keeps_its_bytes(self):
        counts = collections.Counter()
        used = [(self.used(founded), flags) for founded in (False, True) for flags in ("", FOUNDS)]
        first = int(os.environ.get("RGUARD_TEST_SEED", 0))
        for seed in range(first, first + int(os.environ.get("RGUARD_TEST_SEEDS", 16 if BRIEF else 80))):
            with self.subTest(seed=seed):
                shutil.rmtree("old", ignore_errors=True)
                draw = random.Random(seed)
                old, new, flaws = self.make(draw)
                pairs = self.old_pairs(**old)
                for node, flags in (Ledger(self), ""), used[seed % len(used)]:
                    self.refuses(node, "keeps it|left as it is", flags, **new)
                before, size = bytes_of(), draw.choice((1, 1, 3))
                found = self.found(size, **new)
                counts[found is None] += 1
                if found is None:
                    self.assertTrue(flaws, "a sound database is refused")
                    self.assertTrue(bytes_of() == before, "the refusal has changed the old files")
                else:
                    self.assertEqual(found, [pairs] * size, flaws)
                    self.assertTrue("bad block" in flaws or not flaws & {"undecided", "timestamps"}, flaws)
        self.assertGreater(min(counts[True], counts[False]), 0)


class Kills(ImportTest):
    def killed_foundings(self, **env):
        """Yields each point of a founding from the present database, and a node that has been killed there."""
        self.assertEqual(run("cc -shared -fPIC -w -x c - -o kills.so", KILLS), (0, ""))
        shutil.copytree("old", "original")
        for point in itertools.count(1, 3 if BRIEF else 1):
            shutil.rmtree("old")
            shutil.copytree("original", "old")
            node = Ledger(self)
            self.launch(node, FOUNDS, FOLDER=self.folder, LD_PRELOAD="./kills.so", KILL_AT=str(point),
                        ASAN_OPTIONS="verify_asan_link_order=0", **env)
            if self.outcome(node) is not None:
                self.assertGreater(point, 1)
                node.kill()
                return
            self.assertEqual(node.process.returncode, -signal.SIGKILL)
            yield point, node

    def test_a_founding_that_is_killed_repeats_no_index_of_the_earlier_cluster(self):
        last = self.earlier_cluster()[-1]
        for point, node in self.killed_foundings():
            node.start(FOUNDS, FOLDER=self.folder)
            self.assertGreater(int(node.answer(ISSUE)), last, point)
            node.kill()

    def test_the_next_start_completes_an_import_that_is_killed_at_any_point(self):
        """The old program reads its database until the adapter has added its family."""
        env, readable = {"DB_OPTIONS": self.wal_dir, "TRANSACTIONS": "committed"}, []
        self.write(SOME + "begin 0 t - put 0 d 3 put 0 d 4 put 1 b 2 prepare 0 - - flush 1 - - commit 0 - -", **env)
        for point, node in self.killed_foundings(**env):
            readable.append(self.old_pairs(**env))
            self.assertIn(readable[-1], (SOME_PAIRS, None), point)
            self.launch(node, FOUNDS, FOLDER=self.folder, **env)
            self.assertEqual(self.outcome(node), SOME_PAIRS, f"{point}\n{node.log.read_text()}")
            node.kill()
        self.assertEqual(set(readable), {SOME_PAIRS, None})


class Advice(ImportTest):
    """Each refusal says what to do, and that works."""

    def test_a_wal_dir_must_be_given_and_is_left_as_it_is(self):
        self.write(SOME, DB_OPTIONS=self.wal_dir)
        self.refuses(Ledger(self), "logged in .*old/wal; set options.wal_dir", FOUNDS)
        self.refuses(Ledger(self), "has no write-ahead log", FOUNDS, DB_OPTIONS="wal_dir=old")
        before = bytes_of("old/wal")
        self.imports(SOME_PAIRS, DB_OPTIONS=self.wal_dir)
        self.assertEqual(bytes_of("old/wal"), before)

    def test_merge_operands_must_be_compacted(self):
        """The first lies in the log, the second in a table, and the third below a newer value."""
        for steps in "merge 0 a 2 put 0 e 5", "flush 0 - -", "put 0 a 1,2 flush 0 - -":
            self.write(SOME * steps.startswith("merge") + steps, OPTIONS=MERGES)
            self.refuses(Ledger(self), "merge operands.*CompactRange", FOUNDS)
        self.write("compact 0 - -", OPTIONS=MERGES)
        self.imports("a=1,2 d=4 e=5 b=2 c=3")

    def test_a_merge_is_found_in_a_transaction(self):
        for end in "commit 0 - -", "prepare 0 - - commit 0 - -":
            shutil.rmtree("old", ignore_errors=True)
            self.write(f"{SOME} begin 0 t - merge 0 a 2 {end} put 0 e 5", OPTIONS=MERGES, TRANSACTIONS="committed")
            self.refuses(Ledger(self), "merge operands", FOUNDS)

    def test_a_prepared_transaction_must_be_ended(self):
        """The flushes leave it in a log that only a TransactionDB reads."""
        for verdict, pairs in ("commit", "a=1 d=4 u=9 b=2 c=3"), ("rollback", SOME_PAIRS):
            shutil.rmtree("old", ignore_errors=True)
            self.write(SOME + UNDECIDED + FLUSHES + "crash 0 - -", TRANSACTIONS="committed")
            self.refuses(Ledger(self), "prepared transaction.*commit or roll back", FOUNDS)
            self.write(f"settle 0 {verdict} -", TRANSACTIONS="committed")
            self.imports(pairs).kill()

    def test_the_log_of_another_write_policy_must_be_flushed(self):
        """In the first log, a replay would let a=0 hide a=1."""
        overlapping = "begin 0 t - put 1 b 2 put 2 c 3 put 0 d 4 put 0 a 0 commit 0 - - put 0 a 1"
        for policy, steps in itertools.product(("prepared", "unprepared"), (overlapping, SOME + UNDECIDED + FLUSHES)):
            shutil.rmtree("old", ignore_errors=True)
            self.write(steps + " crash 0 - -", TRANSACTIONS=policy)
            self.refuses(Ledger(self), "only your program can replay.*write any key, and flush", FOUNDS)
            self.write("settle 0 rollback - put 0 d 4" + FLUSHES, TRANSACTIONS=policy)
            self.imports(SOME_PAIRS).kill()

    def test_tables_of_db_paths_must_be_moved(self):
        self.write(SOME, DB_PATHS="old/tables")
        self.refuses(Ledger(self), "db_paths.*move all tables", FOUNDS)
        for file in Path("old/tables").iterdir():
            shutil.move(file, "old/db")
        self.imports(SOME_PAIRS)

    def test_what_a_read_of_pairs_would_miss_is_refused(self):
        for steps, env, reason in (("columns 0 a 1", {}, "wide columns"), ("put 0 a 1", {"TTL": "1"}, "DBWithTTL"),
                                   ("put 0 a 1", {"STAMPS": "1"}, "have timestamps"),
                                   ("index 0 a - put 0 a 1", {}, "only your program can replay.*BlobIndex"),
                                   ("put 2 a 1", {"THIRD": "raftguard"}, "reserves"),
                                   ("put 2 a 1", {"THIRD": "other"}, "lacks a family")):
            shutil.rmtree("old", ignore_errors=True)
            self.write(steps, **env)
            self.refuses(Ledger(self), reason, FOUNDS)

    def test_a_mistyped_folder_founds_nothing(self):
        self.refuses(Ledger(self), "odl has no database", FOUNDS, FOLDER="odl")


class Indexes(ImportTest):
    """A cluster that is founded from an earlier one's database goes on with its Transaction::index()."""

    def test_they_rise_through_foundings_and_imports(self):
        """Before the last founding, the old program has opened the database, which makes it foreign."""
        issued = self.earlier_cluster(FAMILIES="2") + self.earlier_cluster(FOUNDS, FAMILIES="2")
        self.write("put 0 a 1", THIRD="raftguard")
        issued += self.earlier_cluster(FOUNDS, FAMILIES="2")
        self.assertEqual(issued, sorted(set(issued)))

    def test_only_an_earlier_cluster_leaves_an_offset(self):
        def has_offset():
            return "offset=" in self.old_pairs(THIRD="raftguard")

        self.write("put 0 a 1", FAMILIES="2")
        self.earlier_cluster(FOUNDS, FAMILIES="2")
        self.assertFalse(has_offset())
        self.earlier_cluster(FOUNDS, FAMILIES="2")
        self.assertTrue(has_offset())

    def test_they_are_the_same_on_all_members_after_a_kill_a_rebuild_and_a_restore(self):
        issued, nodes = self.earlier_cluster(), [Ledger(self, id) for id in (1, 2, 3)]

        def issue(*members):
            issued.extend(int(node.answer(ISSUE)) for node in members)
            self.assertEqual(issued, sorted(set(issued)))
            for node in members:
                self.assertLessEqual({f"{index}=x" for index in issued}, set(node.answer("R scan 1 - -").split()))

        def start(node):
            is_first = node is nodes[0]
            node.start(NO_WATCHDOG + FOUNDS * is_first, peers(nodes), FOLDER=self.folder if is_first else None)

        for node in nodes:
            start(node)
        issue(*nodes)
        for node in nodes[:2]:
            node.kill()
            start(node)
            issue(*nodes)
        nodes[2].snapshot()
        nodes[2].kill()
        shutil.rmtree(f"{nodes[2].port}/db")
        start(nodes[2])
        issue(*nodes)
        self.assertEqual(run(f"rguard-backup save {nodes[2].port} backup")[0], 0)
        for node in nodes:
            self.assertNotRegex(node.log.read_text(), "diverge")
            node.kill()
        restored = Ledger(self)
        said = run(f"rguard-backup restore backup {restored.port} --id 1 {peers([restored])}")
        self.assertEqual(said[0], 0, said)
        issue(restored.start())


class Ownership(ImportTest):
    def test_a_database_in_use_is_refused(self):
        self.write(SOME)
        with subprocess.Popen([BIN / "rocksdb-plain"], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                              env=os.environ | {"FOLDER": self.folder, "OPTIONS": "disable_auto_compactions=1"}) as old:
            old.stdout.readline()
            node = Ledger(self)
            self.launch(node, FOUNDS, FOLDER=self.folder)
            self.assertEqual(self.outcome(node), None)
            self.assertIn("cannot be locked", node.log.read_text())
        self.imports(SOME_PAIRS)

    def test_a_founder_that_waits_for_its_peers_only_holds_the_lock(self):
        self.write(SOME)
        Path("old/db/000001.sst.trash").write_text("RocksDB removes this when it opens")
        before, nodes = bytes_of(), [Ledger(self, id) for id in (1, 2)]
        nodes[0].start(FOUNDS, peers(nodes), FOLDER=self.folder)
        self.refuses(Ledger(self), "cannot be locked")
        nodes[0].stop()
        self.assertEqual(bytes_of(), before)

    def test_a_database_that_has_taken_the_place_of_ours_is_kept(self):
        """It lies in the node's directory, and beside the marker. Only its own options open the second and the
        third, and the last has no options file."""
        node = self.used()
        for steps, env, lost in ((SOME, {}, "none"), (SOME, {"DB_PATHS": "old/tables"}, "none"),
                                 ("merge 0 a 1 put 1 b 2 flush 1 - -", {"OPTIONS": MERGES}, "none"),
                                 (SOME, {}, "OPTIONS-*")):
            shutil.rmtree("old", ignore_errors=True)
            self.write(steps, **env)
            shutil.rmtree(f"{node.port}/db")
            shutil.copytree("old/db", f"{node.port}/db", ignore=shutil.ignore_patterns(lost))
            Path(f"{node.port}/db/RAFTGUARD").touch()
            before = bytes_of(f"{node.port}/db")
            self.refuses(node, "data of another program", FOLDER="db")
            self.assertTrue(bytes_of(f"{node.port}/db") == before, steps)

    def test_a_new_node_takes_no_pairs_without_a_position_for_empty(self):
        """Nothing but the pairs tells this database from a blank one of the adapter."""
        self.write(SOME)
        Path("old/db/RAFTGUARD").touch()
        for file in Path("old/db").glob("OPTIONS-*"):
            file.unlink()
        self.refuses(Ledger(self), "has data that does not come from")

    def test_a_database_to_which_its_program_has_returned_is_foreign_again(self):
        env = {"FAMILIES": "2"}
        self.write("put 0 a 1", **env)
        node = Ledger(self).start(FOUNDS, FOLDER=self.folder, **env)
        node.stop()
        self.write("merge 0 a 2 put 1 b 3", THIRD="raftguard", OPTIONS=MERGES)
        self.refuses(node, "data of another program", **env)
        self.refuses(Ledger(self), "merge operands", FOUNDS, **env)
        self.write("compact 0 - -", THIRD="raftguard", OPTIONS=MERGES)
        node = Ledger(self).start(FOUNDS, FOLDER=self.folder, **env)
        self.assertEqual(node.answer("R scan 0 - - scan 1 - -"), "a=1,2 b=3")

    def test_the_corrupt_database_of_another_cluster_is_kept(self):
        """Its record can be read, but its largest table does not open."""
        Path("old").mkdir()
        other = Ledger(self).start(FOLDER=self.folder)
        for number in range(4):
            other.answer(f"W fill 0 {100 * number} {99 - number}")
            other.snapshot()
        other.stop()
        table = max(Path("old/db").glob("*.sst"), key=lambda file: file.stat().st_size)
        table.write_bytes(table.read_bytes()[:-8] + bytes(8))
        node, tables = self.used(), sorted(Path("old/db").glob("*.sst"))
        self.launch(node, FOLDER=self.folder)
        self.assertEqual(self.outcome(node), None)
        self.assertEqual(sorted(Path("old/db").glob("*.sst")), tables)

    def test_a_write_to_an_unlocked_copy_is_not_missed(self):
        self.write(SOME)
        os.remove("old/db/LOCK")
        nodes = first, second = [Ledger(self, id) for id in (1, 2)]
        first.start(FOUNDS, peers(nodes), FOLDER=self.folder)
        self.write("merge 0 a 2 put 0 e 5", OPTIONS=MERGES)
        before = bytes_of()
        second.start("", peers(nodes))
        self.assertNotEqual(first.process.wait(PATIENCE), 0)
        self.assertTrue(bytes_of() == before)

    def test_a_link_in_the_directory_claims_nothing(self):
        node = self.used()
        self.write(SOME)
        for file in Path("old/db/CURRENT"), *Path("old/db").glob("OPTIONS-*"):
            file.unlink()
        shutil.rmtree(f"{node.port}/db")
        os.symlink(self.folder, f"{node.port}/db")
        self.refuses(node, "not known to be this member's", FOLDER="db")

    def test_an_empty_database_is_kept_too(self):
        self.write("")
        self.refuses(self.used(), "data of another program")

    def test_ours_is_rebuilt_wherever_it_lies_and_other_files_stay(self):
        """The second time it has lost the marker, as a database of 0.8 has none, and gets it from its record."""
        self.write(SOME)
        theirs = [Path("old/db", name) for name in ("notes.txt", "server.log", "export.sst", "incoming/000007.sst")]
        for file in theirs:
            file.parent.mkdir(exist_ok=True)
            file.write_text("theirs")
        node = self.imports(SOME_PAIRS)
        for lost in "CURRENT", "RAFTGUARD", "[0-9]*.sst":
            node.kill()
            for file in Path("old/db").glob(lost):
                file.unlink()
            self.assertEqual(node.start(FOUNDS, FOLDER=self.folder).answer(EVERYTHING), SOME_PAIRS)
        self.assertEqual({file.read_text() for file in theirs}, {"theirs"})
