# SPDX-License-Identifier: Apache-2.0
"""One bit flips in a file of examples/rocksdb. No client gets a wrong value, and no operator is needed.

There are 72 cases. FLIPS says how many of them run beside a fixed one, or is "all", or is a pattern for their names.
With RGUARD_TEST_BRIEF and without FLIPS, two fixed cases run. SEED picks the sample, and the bit in each case.
"""
import itertools
import os
import random
import re
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from cluster import ClusterTest, free_port, run, until
from test_rocksdb import QuietServer, Server

SEED = os.environ.get("SEED") or "1"
# Only the query's own report heals the first case, so every sample has it. In the second, only the check of a
# snapshot keeps a corrupt table from the other members.
FIXED = "table_follower_before_query", "table_leader_before_transfer"
FLIPS = os.environ.get("FLIPS") or ("|".join(FIXED) if os.environ.get("RGUARD_TEST_BRIEF") else "2")
FILES = {"table": "*.sst", "manifest": "MANIFEST-*", "options": "OPTIONS-*"}
TABLES_PER_COMPACTION = 12


class Case(NamedTuple):
    file: str
    member: str
    when: str  # The bit flips before or after the file's first snapshot.
    met_by: str


CASES = [Case(*words) for words in itertools.product(
    FILES, ("leader", "follower"), ("before", "after"),
    ("query", "command", "compaction", "transfer", "scrub", "backup"))]


class Flips(ClusterTest):
    def ask(self, node: Server, line: str) -> str:
        """Like a supervisor, this starts whoever has exited."""
        for each in self.nodes:
            if not each.runs():
                each.start()
        return str(node.ask(line))

    def store(self, node: Server, keys: list[str]) -> None:
        pairs = {key: self.random.randbytes(500).hex() for key in keys}
        until(lambda: self.ask(node, "SET " + " ".join(itertools.chain(*pairs.items()))) == "OK", "a write")
        self.data |= pairs

    def check(self, node: Server) -> None:
        """A query may fail while its member is rebuilt, but no answer may be wrong."""
        for key, value in self.data.items():
            def is_answered() -> bool:
                reply = self.ask(node, f"GET {key}")
                if reply.startswith("OK"):
                    self.assertEqual(reply, f"OK {value}", f"{key} on member {node.id}")
                return reply.startswith("OK")
            until(is_answered, f"{key} on member {node.id}")

    def order(self, node: Server, verb: str) -> None:
        """Has the member take a snapshot, or lead."""
        def is_done() -> bool:
            code, said = run(f"rguard-member --timeout 5 {node.addresses[node.id - 1]} {verb} {node.id}")
            return code == 0 or "leads already" in said
        until(lambda: self.ask(node, "GET none") == "OK" and is_done(), verb)

    def tables(self) -> list[Path]:
        return list(self.victim.dir.glob("db/*.sst"))

    def add_table(self) -> None:
        """The new table spans all keys, so the next compaction reads all others."""
        self.store(self.victim, ["a", "z"])
        self.order(self.victim, "snapshot")

    def compacted_table(self) -> Path:
        """Returns the output of a compaction, which is in no snapshot yet."""
        self.add_table()  # RocksDB may rewrite the first table by itself, at any time.
        while True:
            self.add_table()
            until(lambda: self.victim.figure("pending_compaction_bytes") == 0, "the compactions")
            if self.victim.figure("tables") == 1:
                table, = until(lambda: len(found := self.tables()) == 1 and found, "the removal of the others")
                if table.stat().st_nlink == 1:
                    return table

    def flip(self, case: Case) -> None:
        """The live manifest is always ahead of its snapshot, so "after" damages the snapshot's copy of it."""
        table = self.compacted_table()
        if case.when == "after":
            self.add_table()
        self.assertEqual(table.stat().st_nlink > 1, case.when == "after")
        path = table if case.file == "table" else max((self.victim.dir / "db").glob(FILES[case.file]))
        begin, size = 0, path.stat().st_size
        if case.file == "manifest" and case.when == "after":
            manifest, path = path.read_bytes(), max(self.victim.dir.glob("snapshot-*"))
            begin = path.read_bytes().index(manifest)
        at = begin + self.random.randrange(size)
        with path.open("r+b") as file:
            os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, at)[0] ^ 1 << self.random.randrange(8)]), at)

    def met_by_query(self, case: Case) -> None:
        self.check(self.victim)

    def met_by_command(self, case: Case) -> None:
        self.store(self.victim, list(self.data))

    def met_by_compaction(self, case: Case) -> None:
        for _ in range(TABLES_PER_COMPACTION):
            self.add_table()

    def met_by_transfer(self, case: Case) -> None:
        """Each other member in turn gets a new disk. The first can only be sent the victim's snapshot."""
        if case.when == "before":
            self.add_table()
        self.order(self.victim, "lead")
        for node in self.nodes:
            if node is not self.victim:
                node.kill()
                shutil.rmtree(node.dir)
                node.dir.mkdir()
                self.check(node)
                self.await_health()

    def met_by_scrub(self, case: Case) -> None:
        """The scrub reads only what a snapshot has."""
        if case.when == "after" and case.file != "options":
            until(lambda: re.search("(snapshot|links) is damaged", self.victim.log.read_text()), "the scrub")

    def met_by_backup(self, case: Case) -> None:
        """The backup may fail until the member has healed. What it saves then must be right."""
        if case.when == "before":
            self.add_table()
        until(lambda: Path("backup").unlink(missing_ok=True) or self.ask(self.victim, "GET none") == "OK" and
              run(f"rguard-backup save {self.victim.dir} backup")[0] == 0, "a backup", pause=0.2)
        address = f"127.0.0.1:{free_port()}"
        code, said = run(f"rguard-backup restore backup restored --id 1 --peers 1={address}")
        self.assertEqual(code, 0, said)
        restored = Server(self, 1, [address], "restored")
        self.check(restored)
        restored.kill()

    def await_health(self) -> None:
        until(lambda: self.ask(self.victim, "GET none") == "OK" and
              run(f"rguard-status {' '.join(self.victim.addresses)}")[0] == 0, "a cluster without trouble", pause=0.1)

    def survives(self, case: Case) -> None:
        self.random = random.Random(f"{SEED} {case}")
        self.data: dict[str, str] = {}
        addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        self.nodes = [QuietServer(self, id, addresses) for id in (1, 2, 3)]
        self.victim = self.nodes[0]
        self.store(self.victim, [f"k{n}" for n in range(24)])
        self.order(self.nodes[case.member == "follower"], "lead")
        self.flip(case)
        getattr(self, f"met_by_{case.met_by}")(case)
        self.add_table()
        for node in self.nodes:
            self.check(node)
        # Without its database the victim shows what its snapshots and its log hold.
        self.victim.kill()
        shutil.rmtree(self.victim.dir / "db")
        self.check(self.victim)
        self.await_health()


def method_for(case: Case) -> Callable[[Flips], None]:
    return lambda test: test.survives(case)


def picked() -> list[Case]:
    if FLIPS.isdigit():
        reported = next(case for case in CASES if "_".join(case) == FIXED[0])
        return [reported, *random.Random(SEED).sample(CASES, int(FLIPS))]
    return [case for case in CASES if FLIPS == "all" or re.search(FLIPS, "_".join(case))]


for each in picked():
    setattr(Flips, f"test_{'_'.join(each)}", method_for(each))
