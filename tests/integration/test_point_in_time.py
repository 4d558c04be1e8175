# SPDX-License-Identifier: Apache-2.0
"""rguard-backup restores a backup up to an index or a time."""
import json
import re
import time
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import Any

from cluster import ClusterTest, MainNode, RaftCluster, peers, run, until
from test_backup_network import Follower
from test_stamps import LATER, TIME, VERSIONED, Stamped


class Tally(MainNode):
    program = "main-program"


class PointInTime(ClusterTest):
    def tool(self, words: str) -> list[Any]:
        return [json.loads(line) for line in self.expect(0, "^", f"rguard-backup {words} --json").splitlines()]

    def index_of(self, amount: int) -> int:
        command = f"\\x{amount:02x}" + 7 * "\\x00"
        return int(next(entry["index"] for entry in self.tool("list backup") if entry.get("command") == command))

    def sum_at(self, index: int, members: int = 1) -> int:
        """Returns the sum of a cluster that is restored to this index, and requires that it takes a write."""
        nodes, cluster = [Tally(self, id + 1) for id in range(members)], ""
        for node in nodes:
            made, = self.tool(f"restore backup {node.port} --id {node.id} {peers(nodes)} --to-index {index} {cluster}")
            cluster = f"--cluster {made['cluster']}"
            node.start("", peers(nodes))
        total, = {node.send("0") for node in nodes}
        for node in nodes:
            node.kill()
        return int(total)

    def test_each_index_from_the_older_snapshot_on(self) -> None:
        node = Tally(self).start(SNAPSHOT_TRAILING="1")
        for amounts in (1,), (2, 4):
            for amount in amounts:
                node.send(str(amount))
            until(lambda: run(f"rguard-member {node.address} snapshot 1")[0] == 0, "a snapshot")
        self.assertEqual(node.send("8"), "15")
        newest, = self.tool(f"save {node.port} newest")
        self.tool(f"save {node.port} backup --oldest")
        saved, = self.tool("check backup")
        first, last = saved["earliest_index"], saved["last_index"]
        self.assertTrue(1 < first == saved["snapshot_index"] < newest["snapshot_index"], saved)
        self.assertEqual([self.sum_at(i) for i in (first, self.index_of(2), self.index_of(4), last)], [1, 3, 7, 15])
        for index in first - 1, last + 1:
            with self.unchanged("ls"):
                self.expect(1, f"from {first} to {last}, not {index}",
                            f"rguard-backup restore backup new --id 1 {peers([node])} --to-index {index}")

    def test_a_later_rejection_holds(self) -> None:
        node = Tally(self).start("--on-repeat reject", PROGRAM="dislikes-13 restarts")
        self.assertEqual(node.send("1"), "1")
        node.socket().sendall(b"13\n")
        until(lambda: node.files("rejected-*") and node.send("?") == "1", "a rejection")
        self.assertEqual(node.send("2"), "3")
        self.tool(f"save {node.port} backup")
        bad = self.index_of(13)
        self.assertIn(bad, [entry.get("rejects") for entry in self.tool("list backup")])
        self.assertEqual([self.sum_at(1), self.sum_at(bad - 1), self.sum_at(bad, members=3)], [0, 1, 1])

    def test_all_members_need_the_same_index(self) -> None:
        node = Tally(self).start()
        self.assertEqual([node.send("1"), node.send("1")], ["1", "2"])
        self.tool(f"save {node.port} backup")
        restore = f"restore backup {peers(RaftCluster(self).nodes)}"
        made, = self.tool(f"{restore} a --id 1 --to-index 3")
        self.assertEqual(made["last_index"], 3)
        for other in "", "--to-index 2":
            self.expect(1, "this last index", f"rguard-backup {restore} b --id 2 --cluster {made['cluster']} {other}")

    def test_wrong_flags_are_refused(self) -> None:
        for words in "check f --oldest", "save d f --to-index 1", "--oldest", "--to-index 0", "--to-index 1,000":
            self.expect(64, "--oldest: only|--to-index: (only|not a number)", f"rguard-backup {words}")


class ToTime(ClusterTest):
    def listed(self, files: str) -> list[Any]:
        return [json.loads(line) for line in self.shell(f"rguard-backup list {files} --json").splitlines()]

    def restore(self, files: str, when: object, code: int, pattern: str, node: Any = None) -> Any:
        node = node or Tally(self)
        self.shell(f"rguard-backup restore {files} {node.dir} --id 1 {peers([node])} --to-time '{when}'", code, pattern)
        self.assertEqual(Path(node.dir).exists(), code == 0)
        return node

    def test_stamps_are_listed_and_choose_the_same_entry_in_every_zone(self) -> None:
        node = Stamped(self).start()
        node.write(1)
        node.kill()
        node.start(**TIME, **LATER)
        node.write(VERSIONED)
        stamps = []
        for amount in 2, 4, 8:
            time.sleep(0.002)
            stamps.append(datetime.fromtimestamp(0, timezone.utc) + timedelta(milliseconds=node.write(amount)))
        self.shell(f"rguard-backup save {node.dir} backup")
        plain, *_, two, four, eight = self.listed("backup")
        self.assertEqual(plain, {"index": plain["index"], "command": "\\x01" + 7 * "\\x00"})
        self.assertEqual([datetime.fromisoformat(line["time"]) for line in (two, four, eight)], stamps)
        self.shell("cat backup | rguard-backup list -", 0, rf"command \\x04(\\x00){{7}}\tat {four['time']}\n")

        restore, index = f"rguard-backup restore backup {peers(RaftCluster(self).nodes)}", four["index"] - 1
        words = f"--to-time '{stamps[1].replace(tzinfo=None)}'"
        said = self.shell(f"TZ=JST-9 {restore} a --id 1 {words} --json", 0,
                          rf"(?s)as UTC.*--to-index {index}\. .*exact")
        made = json.loads(said.splitlines()[-1])
        self.assertEqual((made["to_index"], made["last_index"], made["exact"]), (index, index, True))
        self.shell(f"TZ=HST10 {restore} b --id 2 --cluster {made['cluster']} {words}")
        self.shell(f"{restore} c --id 3 --cluster {made['cluster']} --to-index {index}")
        self.restore("backup", "2001-01-01 00:00", 1, "first known time")
        self.restore("backup", "2201-01-01 00:00", 1, r"after the last known time.*--to-index \d")

    def test_the_rounds_of_an_archive_date_any_engine(self) -> None:
        node = Tally(self).start()
        self.assertEqual(node.send("1"), "1")
        follower = Follower(self, node.address).start()
        follower.gets("command \\x01")
        for amount in 2, 4:
            node.send(str(amount))
            follower.gets(f"command \\x0{amount}")
        follower.kill()
        self.assertRegex(follower.listed(), r"x04\S*\tbetween \S+Z and \S+Z\n")
        by = datetime.fromisoformat(self.listed("archive")[1]["by"])
        for when, total in (by, "1"), (by + timedelta(milliseconds=1), "3"):
            self.assertEqual(self.restore("archive", when, 0, "archive's machine").start().send("?"), total)
        self.restore("archive", by, 0, "Earlier writes may be left out")

    def archived(self, node: Tally) -> datetime:
        """Runs until no entry is left in the tail, and returns the archive's date."""
        def attempt() -> Any:
            made = json.loads(self.shell(f"rguard-backup archive {node.dir} archive --json").splitlines()[-1])
            return any(Path("archive").glob(f"*/log-*-{made['last_index']:020}")) and made
        return datetime.fromisoformat(until(attempt, "a piece with all entries")["taken_at"])

    def test_dates_choose_among_files_and_a_gap_is_refused(self) -> None:
        node = Tally(self).start(SNAPSHOT_TRAILING="1")
        dates: list[datetime] = []
        for amount in 1, 2, 4:
            until(lambda: not dates or self.archived(node) > dates[-1], "a later date")
            node.send(str(amount))
            for _ in range(3 if amount == 4 else 0):
                until(lambda: run(f"rguard-member {node.address} snapshot 1")[0] == 0, "a snapshot")
                node.send("0")
            self.archived(node)
            saved = json.loads(self.shell(f"rguard-backup save {node.dir} backup{amount} --json"))
            dates.append(datetime.fromisoformat(saved["taken_at"]))
        first, second, *_ = (datetime.fromisoformat(line["by"]) for line in self.listed("archive"))
        for files, when in ("archive", first), ("backup2 backup1", dates[0] + timedelta(seconds=3)):
            restored = self.restore(files, when + timedelta(milliseconds=1), 0, "a later write may be kept")
            self.assertEqual(restored.start().send("?"), "1")
        self.restore("archive", second + timedelta(milliseconds=1), 1, r"in a gap.*--to-index \d")
        self.restore("backup1", dates[0], 1, "first known time")
        self.shell("truncate -s -1 $(ls archive/*/log-* | tail -n 1)")
        self.restore("archive", first + timedelta(milliseconds=1), 0, "(?s)damaged.*is --to-index")

    def test_wrong_words_are_refused(self) -> None:
        self.restore("f", "yesterday", 64, re.escape('such as "2027-01-31 14:05"'))
        for flag in "--to-index 3", "--stopped":
            self.restore(f"f {flag}", "2027-01-31 14:05", 64, "excludes --to-index")
        self.expect(64, "--to-time: only with restore", "rguard-backup check f --to-time 2027-01-31T14:05")
