# SPDX-License-Identifier: Apache-2.0
"""An engine reports a damaged file, and linked files are verified after a load. The engine is table_engine.c."""
import re
import shutil

from cluster import free_port, until
from status import records
from test_links import EVERY, LinksTest, Tables, flip_a_bit

REPORTS = "reports no_scrub"
LATER = f"{REPORTS} verified_later"
STAYS_UNVERIFIED = "raftlog/link.verify=errno(ENOMEM)"


class Cluster(LinksTest):
    def begin(self, words: str) -> list[Tables]:
        """Returns three members that have two snapshots each, the leader first."""
        self.peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        self.nodes = [Tables(self, id, ",".join(self.peers)).start(f"{words} {EVERY}") for id in (1, 2, 3)]
        self.renew(*self.nodes)
        until(lambda: len({node.info()["applied"] for node in self.nodes}) == 1)
        until(lambda: all(node.is_tidy() for node in self.nodes))
        self.count = self.nodes[0].info()["count"]
        return sorted(self.nodes, key=lambda node: node.info()["role"] != "leader")

    def reports(self, node: Tables, line: str) -> None:
        """Repeats the line while the node has no state, until it restarts."""
        until(lambda: node.ask(line) == "ready", f"a restart for {line}")


class Reports(Cluster):
    def test_a_query_that_meets_a_bad_block_is_not_refused(self) -> None:
        leader, member, _ = self.begin(REPORTS)
        flip_a_bit(member.shared()[0])
        self.reports(member, "query check")
        self.is_whole(member, self.count)
        self.assertTrue(leader.takes("query check") and member.takes("query check"))

    def test_a_report_before_the_first_snapshot_leaves_nothing_to_verify(self) -> None:
        node = Tables(self).start(f"{LATER} links_alone not_durable")
        self.reports(node, "read wrong")
        self.write([node], 1)
        self.assertEqual(node.files("unverified-*"), [])

    def test_a_state_is_given_up_although_no_file_can_be_written(self) -> None:
        node = self.filled().start(f"{REPORTS} links_alone", "wal/file.sync=errno(ENOSPC)")
        until(lambda: node.ask("read wrong") == "")
        self.is_whole(node.start("links_alone"), self.count)
        self.assertIn("it had been given up", node.said())


class AfterTheLoad(Cluster):
    def reload(self, node: Tables, failpoints: str = "") -> None:
        node.kill()
        shutil.rmtree(node.home / "db")
        node.start(f"{LATER} {EVERY}", failpoints)

    def test_a_member_serves_unverified_but_neither_saves_nor_leads(self) -> None:
        leader, member, third = self.begin(LATER)
        self.reload(member, STAYS_UNVERIFIED)
        before = member.snapshots()
        self.renew(leader, third)
        self.is_whole(member, leader.info()["count"])
        self.assertEqual(member.snapshots(), before)
        leader.kill()
        third.shows(role="leader")

    def test_it_leads_if_nobody_else_can(self) -> None:
        self.begin(LATER)
        for node in self.nodes:
            node.kill()
        for node in self.nodes:
            self.reload(node, STAYS_UNVERIFIED)
        self.write(self.nodes, 1)
        self.assertTrue(all(node.files("unverified-*") for node in self.nodes))

    def test_the_worker_ends_that(self) -> None:
        _, member, _ = self.begin(LATER)
        self.reload(member)
        until(lambda: not member.files("unverified-*"))
        self.renew(*self.nodes)

    def test_the_worker_finds_a_bad_block(self) -> None:
        _, member, _ = self.begin(LATER)
        flip_a_bit(member.shared()[0])
        self.reload(member)
        until(lambda: records(member.home / "data", code="corruption"))
        self.is_whole(member, self.count)

    def takes_bad_file(self, member: Tables) -> bool:
        """Kills the member, and tells whether its next load is given the bad table. Nobody reads that one."""
        member.kill()
        shutil.rmtree(member.home / "db")
        member.start(f"{LATER} {EVERY}", STAYS_UNVERIFIED).shows(count=self.count)
        return self.bad_table in [table.read_bytes() for table in member.home.glob("db/*.sst")]

    def with_bad_file(self) -> Tables:
        _, member, _ = self.begin(LATER)
        flip_a_bit(table := member.shared()[-1])
        self.bad_table = table.read_bytes()
        return member

    def test_only_the_third_load_verifies_first(self) -> None:
        # The switches are "defers_twice" and "verify_first".
        member = self.with_bad_file()
        self.assertEqual([self.takes_bad_file(member) for _ in range(3)], [True, True, False])

    def test_a_reported_file_is_not_loaded_again(self) -> None:
        member = self.with_bad_file()
        self.assertTrue(self.takes_bad_file(member))
        self.reports(member, "read check")
        member.shows(count=self.count)
        self.assertEqual(until(lambda: re.match("OK|ready", member.ask("read check")))[0], "OK")

    def test_an_entry_is_not_blamed_for_a_file_at_which_the_engine_crashes(self) -> None:
        node = self.filled().start("links_alone verified_later no_scrub crashes", STAYS_UNVERIFIED)
        self.write([node], 1)
        count = node.info()["count"]
        flip_a_bit(node.shared()[-1])
        node.send("put check")
        until(lambda: node.info()["count"] > count, "the entry")
