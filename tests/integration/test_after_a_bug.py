# SPDX-License-Identifier: Apache-2.0
"""The commands of docs/operate/after-a-bug.md heal spoilt data, and keep every acknowledged write."""
import contextlib
import re
import shlex
from pathlib import Path

from account import BONUS, AccountTest
from cluster import BIN, TREE, free_port, member_list, until

PAGE = (TREE / "docs/operate/after-a-bug.md").read_text()
SAVE, SEARCH, SEARCH_BY_QUERY, LIST, SAVE_STOPPED, MOVE, RESTORE_FIRST, RESTORE_OTHER = re.findall(
    r"^```sh not-run\n(.*?)^```", PAGE, re.M | re.S)


class PageTest(AccountTest):
    def follow(self, block, node, code=0, pattern="^", **variables):
        variables |= {"program": BIN / node.program, "id": node.id, "dir": node.dir,
                      "peers": member_list(self.cluster.nodes)}
        given = " ".join(f"{name}={shlex.quote(str(value))}" for name, value in variables.items())
        return self.shell(f"set -e; export READER=command; {given}\n{block}", code, pattern)

    def restore(self):
        first, *others = self.cluster.nodes
        for node in self.cluster.nodes:
            self.follow(MOVE, node)
        cluster = re.search(r"^cluster (\w+)", self.follow(RESTORE_FIRST, first), re.M)[1]
        for node in others:
            self.follow(RESTORE_OTHER, node, cluster=cluster)
        for node in self.cluster.nodes:
            node.build = "fix"
        self.cluster.start()

    def snapshots(self):
        """Has every member take a snapshot."""
        self.deposits(self.cluster.leader(), 5)
        self.cluster.change("snapshot")


class InMemory(PageTest):
    def test_from_the_alert_to_healed_data(self):
        nodes = self.found(READER="command")
        with self.load():
            self.snapshots()
            self.spoil(nodes[0])
            self.snapshots()
            with contextlib.suppress(OSError):
                nodes[0].send("audit")
            victim = until(lambda: next((node for node in nodes if node.files("bundle-*[0-9]")), None), "a bundle")
            until(lambda: all(node.files("rejected-*") for node in nodes), "the rejection")
            self.cluster.settle()
            self.follow(SAVE, victim)
            self.follow(SEARCH, victim, 1, r"the first entry after which this fails is entry \d+: bonus 1\n")

            # After this, no member has a snapshot from before the bug.
            self.shell(f"rguard-backup save {victim.dir} meanwhile.backup --oldest")
            self.snapshots()
            leader, _, lagging = self.cluster.roles()
            lagging.stop()
            self.deposits(leader, 50)
            self.cluster.stop()
        for node in nodes:
            self.follow(SAVE_STOPPED, node)
        self.restore()
        self.all_have(BONUS)
        self.assertRegex(nodes[1].send("audit"), r"^\d+$")


class OnRocksDB(InMemory):
    store = "rocksdb"


class Ways(PageTest):
    def test_a_restart_of_all_heals_what_only_the_log_rebuilds(self):
        nodes = self.found()
        with self.load():
            self.snapshots()
            self.spoil(nodes[0])
            nodes[2].stop()
            self.deposits(nodes[0], 50)
            self.follow(SAVE, nodes[0])
            port = free_port()
            check = f"bash -c 'exec 3<>/dev/tcp/127.0.0.1/{port}; echo ? >&3; grep -v {2 * BONUS}$ <&3'"
            self.follow(SEARCH_BY_QUERY, nodes[0], 1, r"entry \d+: bonus 1\n", check=check, spare=f"127.0.0.1:{port}")
            self.follow(LIST, nodes[0], 0, r"\d+ command bonus 1\n", key="bonus")
            for node in reversed(nodes):
                self.switch(node, "fix")
            self.cluster.settle()
        self.all_have(BONUS)

    def test_a_restore_needs_a_majority_that_has_stopped(self):
        leader, other, lagging = nodes = self.found()
        self.follow(SAVE_STOPPED, leader, 1, "runs")
        self.spoil(leader)
        lagging.stop()
        self.deposits(leader, 5)
        self.follow(SAVE, lagging)
        self.cluster.stop()
        restore = "rguard-backup restore *.backup new --stopped --id 1 --peers 1=127.0.0.1:1"
        self.shell(restore, 1, "none of the backups")
        self.follow(SAVE_STOPPED, lagging)
        self.shell(restore, 1, "1 of the 3 voters")
        self.assertFalse(Path("new").exists())
        self.follow(SAVE_STOPPED, other)
        self.restore()
        self.all_have(BONUS)
        self.assertEqual(nodes[0].balance(), self.acknowledged + BONUS)


class RegularBackups(PageTest):
    def test_an_archive_reaches_back_before_the_bug(self):
        node, = self.found(size=1)
        timer = f"$TREE/deploy/backup.sh {node.dir} 'the archive' 12"
        self.shell(timer)
        self.spoil(node)
        for _ in range(3):
            self.deposits(node, 200, 60000)
            self.snapshots()
            self.shell(timer)
        self.shell(f"rguard-backup save {node.dir} late --oldest", 0, r"may be from \d\d+ ")
        self.shell("ln -s 'the archive' early.backup")
        port = free_port()
        check = f"bash -c 'exec 3<>/dev/tcp/127.0.0.1/{port}; echo ? >&3; grep -v {2 * BONUS}$ <&3'"
        self.follow(SEARCH_BY_QUERY, node, 1, r"entry \d+: bonus 1\n", check=check, spare=f"127.0.0.1:{port}")
        self.cluster.stop()
        self.follow(SAVE_STOPPED, node)
        self.restore()
        self.all_have(BONUS)
