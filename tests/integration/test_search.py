# SPDX-License-Identifier: Apache-2.0
"""A replay finds the command that has spoilt the data, whichever reader fails on it (docs/testing/replay.md)."""
import contextlib
import re
import signal
from pathlib import Path

from account import BONUS, AccountTest
from cluster import BIN, Node, free_port, until

FOUND = "the first entry after which this fails is entry {}: bonus 1\n"


class SearchTest(AccountTest):
    def spoilt_node(self, reader, **env):
        """Returns a lone node, whose log has the guilty command among a hundred others."""
        self.reader = reader
        # A bundle or a backup would begin at an interim snapshot, which a busy machine can make due at any time.
        self.node = node = self.found(size=1, off="interim", READER=reader, **env)[0]
        self.deposits(node, 37)
        self.spoil(node)
        self.deposits(node, 63)
        self.shell(f"rguard-backup save {node.dir} early.backup")
        self.guilty = re.search(r"(\d+) command bonus", self.shell("rguard-backup list early.backup"))[1]
        return node

    def bundle_after(self, provoke):
        with contextlib.suppress(OSError):
            provoke()
        self.shell(f"rguard-backup export {until(lambda: self.node.files('bundle-*[0-9]'), 'a bundle')[0]} bug")
        self.node.kill()

    def replay(self, file, code, pattern, build="bug", query=None):
        port = free_port()
        client = f"exec 3<>/dev/tcp/127.0.0.1/{port}; echo ? >&3; {query} <&3"
        asks = f"RGUARD_REPLAY_QUERY='bash -c \"{client}\"'" if query else ""
        return self.shell(f"READER={self.reader} RGUARD_REPLAY={file} {asks} {BIN}/account-{self.store}-{build} "
                          f"--dir $(mktemp -d -p .) --listen 127.0.0.1:{port}", code, pattern)

    def snapshot(self):
        self.cluster.member_tool("snapshot")


class InMemory(SearchTest):
    def test_a_command_that_crashes(self):
        node = self.spoilt_node("command")
        self.bundle_after(lambda: node.send("audit"))
        said = self.replay("bug", 1, FOUND.format(self.guilty))
        self.assertRegex(said, r"replay: the fault came in entry \d+: .*\n\Z")
        self.assertLessEqual(said.count("  up to "), 9)
        self.replay("bug", 0, "no fault was caught", build="fix")

    def test_a_query_that_crashes(self):
        self.spoilt_node("query").stop()
        self.replay("early.backup", 1, FOUND.format(self.guilty), query="cat")
        self.replay("early.backup", 0, "passes after the last entry", build="fix", query="cat")

    def test_a_wrong_answer(self):
        self.spoilt_node("none")
        self.replay("early.backup", 1, FOUND.format(self.guilty), query=f"grep -v 00{2 * BONUS}$")

    def test_a_spoilt_snapshot_leads_to_an_earlier_backup(self):
        node = self.spoilt_node("command")
        self.snapshot()
        self.shell(f"rguard-backup save {node.dir} later.backup --oldest")
        self.deposits(node, 5)
        self.bundle_after(lambda: node.send("audit"))
        self.replay("bug", 1, r"fails on the snapshot at \d+ already.*\n.*rguard-backup export")
        self.shell("rguard-backup export early.backup later.backup bug whole")
        self.replay("whole", 1, FOUND.format(self.guilty))


class OnRocksDB(InMemory):
    store = "rocksdb"


class OtherReaders(SearchTest):
    def test_a_snapshot_that_crashes(self):
        self.spoilt_node("snapshot")
        self.bundle_after(self.snapshot)
        self.replay("bug", 1, FOUND.format(self.guilty))

    def test_a_command_that_hangs(self):
        node = self.spoilt_node("command", HANGS="1", APPLY_TIMEOUT="2000")
        self.bundle_after(lambda: node.send("audit", 1))
        # The replay itself is not timed, and follows the search.
        line = f"READER=command HANGS=1 APPLY_TIMEOUT=1000 RGUARD_REPLAY=bug {BIN}/account-memory-bug --dir scratch"
        self.shell(f"{line} 2>said & until grep -q 'first entry after' said; do sleep 0.1; done; kill -9 $!; cat said",
                   0, FOUND.format(self.guilty))

    def test_a_client_that_never_asks_is_no_verdict(self):
        self.spoilt_node("query").stop()
        self.shell(f"RGUARD_REPLAY=early.backup RGUARD_REPLAY_QUERY=false {BIN}/account-memory-bug --dir scratch "
                   f"--listen 127.0.0.1:{free_port()}", 2, "no call of rguard_query")

    def test_an_engine_that_prints_much(self):
        node = self.spoilt_node("command")
        self.bundle_after(lambda: node.send("audit"))
        self.shell(f"PRINTS=1 READER=command RGUARD_REPLAY=bug {BIN}/account-memory-bug --dir scratch >/dev/null",
                   1, FOUND.format(self.guilty))

    def test_a_signal_ends_the_client_too(self):
        self.spoilt_node("none").stop()
        search = Node(0, "search.log")
        search.spawn([BIN / "account-memory-bug", "--dir", "scratch", "--listen", f"127.0.0.1:{free_port()}"],
                     {"RGUARD_REPLAY": "early.backup",
                      "RGUARD_REPLAY_QUERY": "flock held sh -c '>runs; sleep 99' | cat"})
        until(Path("runs").exists, "the client")
        self.assertEqual(search.end(), -signal.SIGTERM)
        self.shell("flock --timeout 30 held true")
