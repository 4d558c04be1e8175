# SPDX-License-Identifier: Apache-2.0
"""<raftguard/rocksdb.hpp>, through rocksdb_ledger.cpp, whose opening comment has the protocol."""
import contextlib
import itertools
import os
import random
import re
import shutil
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import BIN, NO_WATCHDOG, ClusterTest, MainNode, in_threads, peers, run, until

if not (BIN / "rocksdb-ledger").exists():
    raise unittest.SkipTest("needs librocksdb-dev")

BRIEF = bool(os.environ.get("RGUARD_TEST_BRIEF"))
LONG = unittest.skipIf(BRIEF, "it runs only without RGUARD_TEST_BRIEF")
SMALL_MEMTABLE, FILLER = "write_buffer_size=65536", "W put 0 z " + 70000 * "x"
EVERYTHING = "R scan 0 - - scan 1 - - scan 2 - -"
# With this library, the sync of a table makes the file "held", and waits while the file "hold" exists.
# It then fails if the file "full" exists, or if "tight" does and the table has over 1 MB. With "tight",
# the database's disk also seems to have only that much free space, and with "scarce" 20 MB. If the file "once" exists,
# the next sync of a manifest removes it and fails, for lack of space or of QUOTA. With HASTE, the steady clock of C++
# runs 50 times as fast.
HELD_SYNCS = """
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int fdatasync(int fd)
{
    char link[40], path[4096] = "";
    sprintf(link, "/proc/self/fd/%d", fd);
    while (readlink(link, path, sizeof path - 1) > 0 && strstr(path, ".sst") && access("hold", F_OK) == 0)
        mkdir("held", 0700), usleep(1000);
    struct stat file;
    if (strstr(path, ".sst") && access("tight", F_OK) == 0 && fstat(fd, &file) == 0 && file.st_size > 1000000)
        return errno = ENOSPC, -1;
    if (strstr(path, ".sst") && access("full", F_OK) == 0)
        return errno = ENOSPC, -1;
    if (strstr(path, "MANIFEST") && unlink("once") == 0)
        return errno = getenv("QUOTA") ? EDQUOT : ENOSPC, -1;
    return syscall(SYS_fdatasync, fd);
}
long long _ZNSt6chrono3_V212steady_clock3nowEv(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (now.tv_sec * 1000000000LL + now.tv_nsec) * (getenv("HASTE") ? 50 : 1);
}
int statvfs(const char *path, struct statvfs *disk)
{
    int fd = open(path, O_RDONLY), rc = fstatvfs(fd, disk);
    close(fd);
    if (rc == 0 && strstr(path, "/db") && access("tight", F_OK) == 0)
        disk->f_bfree = disk->f_bavail = 1000000 / disk->f_bsize;
    if (rc == 0 && strstr(path, "/db") && access("scarce", F_OK) == 0)
        disk->f_bfree = disk->f_bavail = 20000000 / disk->f_bsize;
    return rc;
}
"""


class Ledger(MainNode):
    program = "rocksdb-ledger"

    def answer(self, line: str) -> str:
        """Repeats the line until it succeeds, and returns what it has found."""
        return str(until(lambda: (said := self.send(line)).startswith("OK") and said, line))[3:]

    def snapshot(self) -> None:
        until(lambda: run(f"rguard-member {self.address} snapshot {self.id}")[0] == 0, "a snapshot")


class QuietLedger(Ledger):
    """It takes no interim snapshot, which on a busy machine could flush or link tables at any time."""

    def start(self, flags="", members=None, off="", **env):
        return super().start(flags, members, f"{off},interim".lstrip(","), **env)


def figure(node: Ledger, name: str) -> int | None:
    """Returns a metric of the adapter, or None while there is none."""
    found = re.search(rf"(?m)^raftguard_rocksdb_{name} (\d+)$", node.get("/metrics")[1])
    return int(found[1]) if found else None


def take_step(pairs: dict[str, str], verb: str, family: int, a: str, b: str) -> list[str]:
    """This is the model of one family."""
    def place(key: str) -> tuple[int, str]:
        return len(key) * (family == 1), key

    inside = [key for key in sorted(pairs, key=place, reverse=verb == "back")
              if (a == "-" or place(a) <= place(key)) and (b == "-" or place(key) < place(b))]
    if verb in ("scan", "back", "two"):
        return [f"{key}={pairs[key]}" for key in inside[:2 if verb == "two" else None]]
    if verb == "get":
        return [pairs.get(a, "-")]
    for key in {"erase": [a], "cut": inside}.get(verb, []):
        pairs.pop(key, None)
    if verb == "put":
        pairs[a] = b
    if verb == "grow":
        pairs |= {key[:2] + "b": pairs[key] for key in inside}
    return []


class Alone(ClusterTest):
    def test_random_transactions_agree_with_a_model(self) -> None:
        """With one family, entries are written in batches. With three they are not."""
        keys = ["".join(letters) for n in (1, 2, 3) for letters in itertools.product("abc", repeat=n)]
        reads, draw = ["get", "get", "get", "scan", "back", "two"], random.Random(1)
        for families in 1, 3:
            env = {"FAMILIES": str(families), "OPTIONS": "prefix_extractor=fixed:2"}
            node = Ledger(self).start(**env)
            model: list[dict[str, str]] = [{} for _ in range(families)]
            for number in range(1, 300 if BRIEF else 1500):
                line, expected = draw.choice("WWWWWR"), ["OK"]
                for _ in range(draw.choice((1, 2, 12))):
                    verb = draw.choice(reads + (["put"] * 8 + ["erase", "cut", "grow"]) * (line[0] == "W"))
                    family, (a, b) = draw.randrange(families), draw.choices(keys + ["-"] * 9 * (verb in reads), k=2)
                    line += f" {verb} {family} {a} {b}"
                    expected += take_step(model[family], verb, family, a, b)
                self.assertEqual(node.send(line).split(), expected, line)
                if number % 90 == 0:
                    node.snapshot()
                if number % 220 == 0:
                    node.kill()
                    node.start(**env)

    def test_all_reads_of_a_query_see_one_state(self) -> None:
        node, seen = Ledger(self).start(), set()
        node.answer("W fill 2 0 3000")

        def sees_many_states() -> bool:
            before, _, after = node.answer("R get 0 n - count 2 - - get 1 n -").split()
            self.assertEqual(before, after)
            seen.add(before)
            return len(seen) > 50

        with in_threads([lambda: node.answer("W add 0 n 1 add 1 n 1")], pause=0.001):
            until(sees_many_states, "queries beside writes")

    def test_options_that_would_make_members_differ_are_refused_by_name(self) -> None:
        family = ["compaction_filter=RemoveEmptyValueCompactionFilter", "compaction_style=kCompactionStyleFIFO",
                  "merge_operator=uint64add", "inplace_update_support=true", "memtable_factory=vector",
                  "table_factory=PlainTable", "experimental_mempurge_threshold=1"]
        database = ["paranoid_checks=false", "best_efforts_recovery=true", "unordered_write=true",
                    "flush_verify_memtable_count=false"]
        line = f"{BIN}/{Ledger(self).line('')}"
        for variable, options in ("OPTIONS", family), ("DB_OPTIONS", database):
            for option in options:
                self.expect(1, f"{option.split('=')[0]} .*is refused", f"env {variable}={option} {line}")
        self.expect(1, '"journal": .*CanKeysWithDifferentByteContentsBeEqual', f"env FOLDS=1 {line}")
        self.expect(1, "must not be the node's directory", f"env FOLDER=. {line}")

    def test_a_new_family_ends_the_way_back_with_its_first_write(self) -> None:
        node = Ledger(self)
        for families, line in ("2", "W put 1 a 1"), ("3", "W get 2 a -"), ("2", "W put 0 b 2"), ("3", "W put 2 c 3"):
            node.start(FAMILIES=families).answer(line)
            node.snapshot()
            node.kill()
        self.expect(1, "lacks a family of the database: blobs", f"env FAMILIES=2 {BIN}/{node.line('')}")
        self.assertEqual(node.start().answer(EVERYTHING), "b=2 a=1 c=3")

    def test_no_snapshot_takes_a_corrupt_file(self) -> None:
        """The file is the output of a flush or of a compaction, and nothing but the snapshot reads it."""
        def holders() -> list[Path]:
            return [file for file in node.files("db/*.sst", "db/*.blob") if b"healthy" in file.read_bytes()]

        options = SMALL_MEMTABLE + ";disable_auto_compactions=true;compression=kNoCompression"
        for family, is_compacted in (0, False), (0, True), (2, False):
            node = QuietLedger(self).start(OPTIONS=options)
            for line in f"W put {family} a healthy", FILLER, FILLER:
                node.answer(line)
            until(lambda: figure(node, "tables"), "a flush")
            path, = until(holders, ignoring=FileNotFoundError)
            if is_compacted:
                node.answer("R compact 0 - -")
                until(lambda: not path.exists(), "the compaction")
                path, = until(holders, ignoring=FileNotFoundError)
            with path.open("r+b") as file:
                file.seek(path.read_bytes().index(b"healthy"))
                file.write(b"decayed")
            run(f"rguard-member {node.address} snapshot {node.id}")
            node.kill()
            self.assertEqual([file for file in node.files("snapshot-*") if b"decayed" in file.read_bytes()], [])
            shutil.rmtree(f"{node.port}/db")
            self.assertEqual(node.start().answer(f"R get {family} a -"), "healthy")

    def loaded(self, value: str) -> Ledger:
        """Returns a node that was killed after a load. Its tables have only the snapshot's position."""
        node = QuietLedger(self).start()
        node.answer(f"W put 0 a {value}")
        node.snapshot()
        node.answer("W put 0 b 2")
        node.kill()
        shutil.rmtree(f"{node.port}/db")
        node.start().answer("R")
        until(lambda: not list(Path(str(node.port)).glob("unverified-*")))
        node.kill()
        return node

    def test_a_kill_after_a_load_costs_no_second_one(self) -> None:
        node = self.loaded("1")
        self.assertEqual(node.start().answer(EVERYTHING), "a=1 b=2")
        self.assertIn("is kept", node.log.read_text())

    def test_the_loaded_database_of_another_cluster_is_not_kept(self) -> None:
        def positions(node: Ledger) -> list[str]:
            return sorted(file.name for file in Path(str(node.port)).glob("snapshot-*"))

        node = self.loaded("1")
        other = until(lambda: positions(made := self.loaded("9")) == positions(node) and made)
        shutil.rmtree(f"{node.port}/db")
        os.rename(f"{other.port}/db", f"{node.port}/db")
        self.assertEqual(node.start().answer(EVERYTHING), "a=1 b=2")

    def with_held_syncs(self, kind: type[Ledger] = Ledger, **env: str) -> Ledger:
        self.assertEqual(run("cc -shared -fPIC -x c - -o held.so", HELD_SYNCS), (0, ""))
        return kind(self).start(LD_PRELOAD="./held.so", ASAN_OPTIONS="verify_asan_link_order=0", **env)

    def waits_while_flushes_meet(self, obstacle: str) -> None:
        """No acknowledged write is missed by a read or applied twice, and the process stays."""
        node = self.with_held_syncs(FAMILIES="1", OPTIONS=SMALL_MEMTABLE)
        count = int(node.answer("W add 0 n 1"))
        Path(obstacle).touch()
        while (said := node.send(FILLER + " add 0 n 1")).startswith("OK"):
            count += 1
            self.assertEqual(said, f"OK {count}")
            self.assertLess(count, 100, "RocksDB never stops its writes")
        until(lambda: "shortage" in node.troubles())
        self.assertRegex(node.send("R get 0 n -"), f"^ERR|^OK {count}$")
        Path(obstacle).unlink()
        # The last write had an unknown outcome.
        self.assertIn(int(total := node.answer("R get 0 n -")), (count, count + 1))
        node.snapshot()
        self.assertNotIn("crash", run(f"rguard-status --history --json {node.address}")[1])
        node.kill()
        self.assertEqual(node.start(FAMILIES="1").answer("R get 0 n -"), total)

    def test_a_member_waits_on_a_full_disk(self) -> None:
        self.waits_while_flushes_meet("full")

    def test_a_member_waits_in_a_write_stall(self) -> None:
        self.waits_while_flushes_meet("hold")

    def test_a_compaction_that_lacks_space_stops_no_flush(self) -> None:
        node = self.with_held_syncs(QuietLedger, FAMILIES="1", OPTIONS="disable_auto_compactions=true")
        for first in 0, 1000:
            node.answer(f"W fill 0 {first} 1000 put 0 a 1 put 0 z 1")
            node.snapshot()
        Path("tight").touch()
        node.answer("W compact 0 - -")
        until(lambda: "Compaction error" in node.log.read_text(), "a failed compaction")
        for count in "1", "2":
            self.assertEqual(node.answer("W add 0 n 1"), count)
            node.snapshot()
        self.assertNotIn("ended", run(f"rguard-status --history --json {node.address}")[1])

    def test_a_database_that_stays_stopped_beside_room_is_opened_anew_at_growing_pauses(self) -> None:
        """After a failed write of its manifest, RocksDB waits for the space of a whole memtable."""
        node = self.with_held_syncs(QuietLedger, FAMILIES="1", HASTE="1")
        Path("tight").touch()
        for number, pause in enumerate((10, 20, 10)):
            if number == 2:
                os.utime(f"{node.port}/db/raftguard-restarts", (0, 0))
            node.answer(f"W put 0 before{number} 1")
            Path("once").touch()
            until(lambda: run(f"rguard-member {node.address} snapshot {node.id}") and not Path("once").exists())
            # The adapter's batch takes the first write, and the second has to wait.
            for _ in range(2):
                node.answer(f"W put 0 after{number} 1")
            self.assertEqual(node.answer(f"R get 0 before{number} - get 0 after{number} -"), "1 1")
            self.assertEqual(re.findall(r"has had room for (\d+) s", node.log.read_text())[number:], [str(pause)])
        self.assertEqual(len(re.findall(r"state at entry \d+ is kept", node.log.read_text())), 3)

    @contextlib.contextmanager
    def before_a_stop(self, node: Ledger):
        """Stops RocksDB after the body. Its writes may then still be in the adapter's batch."""
        Path("scarce").touch()
        (hold := Path("hold")).touch()
        with ThreadPoolExecutor() as pool:
            pool.submit(until, lambda: run(f"rguard-member {node.address} snapshot {node.id}") and not hold.exists())
            try:
                until(Path("held").exists)
                yield
                Path("once").touch()
            finally:
                hold.unlink()
        self.assertFalse(Path("once").exists())
        Path("held").rmdir()

    def test_queries_see_the_writes_that_a_stopped_database_has_not_taken(self) -> None:
        """No further write comes, which would have the database opened anew."""
        keys, draw = ["".join(letters) for letters in itertools.product("abcd", repeat=2)], random.Random(1)

        def ask(kind: str, verbs: list[str], count: int) -> None:
            line, expected = kind, ["OK"]
            for verb in draw.choices(verbs, k=count):
                family, (a, b) = draw.randrange(len(model)), draw.choices(keys + ["-"] * 9 * (kind == "R"), k=2)
                line += f" {verb} {family} {a} {b}"
                expected += take_step(model[family], verb, family, a, b)
            self.assertEqual(node.send(line).split(), expected, line)

        writes, reads = ["put"] * 5 + ["erase", "erase", "cut"], ["get", "scan", "back", "two"]
        restart = r"state at entry \d+ is kept"
        for families, env in (1, {}), (3, {}), (1, {"QUOTA": "1"}):
            node = self.with_held_syncs(QuietLedger, FAMILIES=str(families), HASTE="1", **env)
            model: list[dict[str, str]] = [{} for _ in range(families)]
            node.answer("R")
            ask("W", ["put"], 30 * families)
            with self.before_a_stop(node):
                for _ in range(4):
                    ask("W", writes, 4)
            # After a lack of quota, any write restarts the node.
            if not env:
                ask("W", writes, 8 * families)
            for _ in range(10):
                ask("R", reads, 12)
            self.assertNotRegex(node.log.read_text(), restart)
            until(lambda: node.answer("W") == "" and re.search(restart, node.log.read_text()), "the restart")
            ask("R", reads, 50)
            node.kill()

    def test_a_query_of_a_stopped_database_has_the_time_of_the_last_write(self) -> None:
        node = self.with_held_syncs(QuietLedger, FAMILIES="1", HASTE="1", TIME_VERSION="1")
        node.answer("W put 0 a 1")
        with self.before_a_stop(node):
            written = int(node.answer("V time 0 - -"))
        self.assertGreaterEqual(int(node.answer("R time 0 - -")), written)

    def test_a_new_node_neither_warns_nor_keeps_a_copy(self) -> None:
        """The last node finds the blank database that the one before it has left."""
        outside = {"FOLDER": os.path.abspath("db")}
        for env in {}, outside, outside:
            node = QuietLedger(self).start(**env)
            node.answer("R")
            node.kill()
            self.assertNotIn("RGUARD_EEMPTY", node.log.read_text())
            self.assertEqual(node.files("quarantine-*"), [])

    def test_writes_go_on_while_a_snapshot_waits_for_its_tables(self) -> None:
        node = self.with_held_syncs(QuietLedger)
        node.answer("W add 0 n 1 add 1 n 1")
        Path("hold").touch()
        with ThreadPoolExecutor() as pool:
            made = pool.submit(node.snapshot)
            until(Path("held").exists)
            self.assertEqual(node.send("W add 0 n 1 add 1 n 1"), "OK 2 2")
            Path("hold").unlink()
            made.result()
        node.kill()
        shutil.rmtree(f"{node.port}/db")
        self.assertEqual(node.start().answer(EVERYTHING), "n=2 n=2")


class Three(ClusterTest):
    def ledgers(self, flags: str = "", kind: type[Ledger] = Ledger, **env: str) -> list[Ledger]:
        return list(self.main_cluster(NO_WATCHDOG + flags, kind, **env))

    @LONG
    def test_the_digest_shows_a_wrong_write_and_not_the_order_of_keys(self) -> None:
        nodes = leader, victim, _ = self.ledgers()
        leader.answer("W shuffle 0 a b")
        for node in nodes:
            node.answer("R")
            node.snapshot()
            self.assertNotIn("diverge", node.log.read_text())
        leader.answer(f"W slip 0 a {victim.id}")
        until(lambda: "diverge" in victim.log.read_text() and victim.send("R get 0 a -") == "OK right", "the cure")

    def test_a_value_that_changes_in_memory_is_never_served(self) -> None:
        """The first is met in the memtable by a read, the second by a flush, and the third lies in a table's block."""
        leader, *followers = self.ledgers(kind=QuietLedger)
        for node, key in zip([*followers, leader], "abc"):
            leader.answer(f"W put 0 {key} 1000")
            node.answer("R")
            if key == "c":
                node.snapshot()
                node.answer("R get 0 c -")
            node.answer(f"R spoil 0 {key} -")
            if key == "b":
                node.snapshot()
            self.assertEqual(node.answer(f"R get 0 {key} -"), "1000")

    def test_reads_alone_heal_a_key_that_a_flush_has_found_changed(self) -> None:
        leader, victim, _ = self.ledgers(kind=QuietLedger, OPTIONS=SMALL_MEMTABLE)
        leader.answer("W put 0 a 1000")
        victim.answer("R mangle 0 a -")
        leader.answer(FILLER)
        leader.answer("W put 0 b 1")
        until(lambda: "Corruption" in victim.log.read_text(), "the flush")
        self.assertEqual(victim.answer("R get 0 a -"), "1000")

    @LONG
    def test_a_crash_in_the_comparator_falls_on_its_own_command(self) -> None:
        nodes = self.ledgers()
        nodes[0].answer("W put 0 before 1")
        with contextlib.suppress(ConnectionError):
            self.assertNotEqual(nodes[0].send("W put 0 half 1 put 1 boom 1"), "OK")
        nodes[1].answer("W put 1 after 2")
        for node in nodes:
            self.assertEqual(node.answer(EVERYTHING), "before=1 after=2")

    @LONG
    def test_a_counter_is_linearizable_through_kills_and_loads(self) -> None:
        """Each family has a copy of the counter. The first fills its memtable much sooner than the others."""
        for families in 3, 1:
            seen = self.count_through_faults(families)
            counts = [count for count, is_read, _, _ in seen if not is_read]
            self.assertEqual(len(counts), len(set(counts)))
            last_start = 0.0
            for count, _, start, end in sorted(seen):  # No other order explains the answers.
                last_start = max(last_start, start)
                self.assertLess(last_start, end, count)

    def count_through_faults(self, families: int) -> list[tuple[int, bool, float, float]]:
        env = {"FAMILIES": str(families), "OPTIONS": SMALL_MEMTABLE}
        nodes, done, tries = self.ledgers("--snapshot-threshold 150", **env), threading.Event(), itertools.count()
        seen: list[tuple[int, bool, float, float]] = []

        def client(node: Ledger) -> None:
            while not done.wait(0.002):
                is_read, start = random.random() < 0.4, time.monotonic()
                line = "R" if is_read else f"W put 0 filler {next(tries):0900}"
                line += "".join(f" {'get' if is_read else 'add'} {family} n 1" for family in range(families))
                with contextlib.suppress(ConnectionError):
                    if (said := node.send(line)).startswith("OK"):
                        count, = set(said.replace("-", "0").split()[1:])
                        seen.append((int(count), is_read, start, time.monotonic()))

        with ThreadPoolExecutor(6) as pool, contextlib.ExitStack() as at_last:
            at_last.callback(done.set)
            clients = [pool.submit(client, node) for node in 2 * nodes]
            for node, lost in zip(nodes, ("nothing", "db", "")):
                goal = len(seen) + 400
                until(lambda: any(c.done() for c in clients) or len(seen) > goal and node.get("/stoppable")[0] == 200)
                node.kill()
                self.assertNotRegex(node.log.read_text(), "diverge|Corruption|Sanitizer")
                shutil.rmtree(f"{node.port}/{lost}", ignore_errors=True)
                node.start(node.flags, peers(nodes), **env).answer("R")
        for each in clients:
            each.result()
        self.assertLessEqual(max(seen)[0], next(tries))
        return seen
