# SPDX-License-Identifier: Apache-2.0
"""rguard-backup restores a backup up to an index."""
import json
from typing import Any

from cluster import ClusterTest, MainNode, RaftCluster, peers, run, until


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
