# SPDX-License-Identifier: Apache-2.0
"""An engine reports a damaged file, and linked files are verified after a load. The engine is table_engine.c."""
import os
import shutil
import signal
from pathlib import Path

from cluster import free_port, run, stays, until
from test_links import EVERY, LinksTest, Tables, flip_a_bit

REPORTS = "reports no_scrub"
LATER = f"{REPORTS} verified_later"
STAYS_UNVERIFIED = "raftlog/link.verify=errno(ENOMEM)"


class Cluster(LinksTest):
    def begin(self, words: str, off: str = "") -> list[Tables]:
        """Returns three members that have two snapshots each, the leader first."""
        self.peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        self.nodes = [Tables(self, id, ",".join(self.peers)).start(f"{words} {EVERY}", off=off) for id in (1, 2, 3)]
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
        self.assertEqual(member.info()["restarts"], 1)

    def test_a_command_that_meets_a_bad_block_has_not_failed(self) -> None:
        leader, member, _ = self.begin(REPORTS)
        flip_a_bit(member.shared()[-1])
        self.assertTrue(leader.takes("put check"))
        self.is_whole(member, self.count + 1)
        self.assertIn("the engine reports a damaged file", member.said())
        self.assertNotIn("cannot apply", member.said())

    def test_a_failed_commit_gives_the_state_up_under_all_defaults(self) -> None:
        _, member, _ = self.begin("no_scrub defaults=0")
        (member.home / "compaction").touch()
        self.write(self.nodes, 1)
        until(lambda: "it had been given up" in member.said())
        self.is_whole(member, self.count + 1)

    def test_older_defaults_keep_the_only_copy_of_a_state(self) -> None:
        node = self.filled().start("links_alone defaults=500")
        self.write([node], 1)
        (node.home / "compaction").touch()
        self.assertEqual(node.ask("put +"), "")
        self.assertIn("is kept", node.start("links_alone defaults=500").said())

    def hashed_as_good(self, off: str = "") -> Tables:
        """Returns a member whose newest snapshot has a damaged table, and a checksum that fits it."""
        _, member, _ = self.begin(REPORTS, off)

        def damaged_table() -> Path | None:
            """The member is stopped meanwhile, so that no snapshot takes the table between the look and the flip."""
            self.write(self.nodes, 1)
            table = member.home / f"db/{member.info()['count']}.sst"
            member.process.send_signal(signal.SIGSTOP)
            os.waitid(os.P_PID, member.process.pid, os.WSTOPPED)
            if is_new := table.stat().st_nlink == 1:
                flip_a_bit(table)
            member.process.send_signal(signal.SIGCONT)
            return table if is_new else None

        table = until(damaged_table)
        self.write(self.nodes, 1)
        self.tool(f"rguard-member {self.peers[member.id - 1]} snapshot {member.id}")
        self.assertIn(table, member.shared())
        until(member.is_tidy)
        return member

    def test_a_second_report_takes_a_members_state(self) -> None:
        member = self.hashed_as_good()
        self.reports(member, "query check")
        self.reports(member, "query check")
        self.is_whole(member, self.count)
        self.assertIn("now has a member's state", member.said())
        self.assertTrue(all(node.takes("query check") for node in self.nodes))

    def test_without_the_count_the_same_damage_returns(self) -> None:
        member = self.hashed_as_good(off="damage_count")
        for _ in range(3):
            self.reports(member, "query check")

    def test_a_member_asks_again_if_nobody_has_answered(self) -> None:
        member = self.hashed_as_good()
        others = [node for node in self.nodes if node is not member]
        self.reports(member, "read check")
        for node in others:
            node.kill()
        self.reports(member, "read check")
        until(lambda: member.files("damaged-3"))
        self.assertIn("no member sends its state", member.said())
        for node in others:
            node.start(f"{REPORTS} {EVERY}")
        self.write(self.nodes, 1)
        self.reports(member, "read check")
        self.is_whole(member, self.count)

    def test_a_report_before_the_first_snapshot_costs_one_restart(self) -> None:
        node = Tables(self).start(f"{LATER} links_alone not_durable")
        self.reports(node, "read wrong")
        self.write([node], 1)
        self.assertEqual(node.files("unverified-*"), [])

    def test_a_state_is_given_up_although_no_file_can_be_written(self) -> None:
        node = self.filled().start(f"{REPORTS} links_alone", "wal/file.sync=errno(ENOSPC)")
        self.assertIn("is kept", node.said())
        until(lambda: node.ask("read wrong") == "")
        self.is_whole(node.start("links_alone"), self.count)
        self.assertIn("it had been given up", node.said())

    def test_a_third_report_counts_against_the_query_on_that_member_only(self) -> None:
        leader, member, _ = self.begin(REPORTS)
        for _ in range(3):
            self.reports(member, "query wrong")
        self.assertEqual(member.ask("query wrong").split()[0], "RGUARD_EREFUSED")
        member.shows(peers=2)
        stays(lambda: "refused for" not in leader.said(), "the leader to answer the query")
        self.assertEqual(leader.info()["restarts"], 0)
        self.assertIn("reported a damaged file more than once", run(f"rguard-status {member.peers.split(',')[0]}")[1])

    def test_an_entry_that_is_wrong_everywhere_blocks(self) -> None:
        """The entry is later tried again, so only the log says for certain how many restarts the first block took."""
        leader, *_ = self.begin(REPORTS)
        leader.send("put wrong")
        for node in self.nodes:
            node.shows(state="blocked")
            before, _ = node.said().split("blocked: entry", 1)
            self.assertEqual(before.count("has been restarted in place"), 4)

    def test_older_defaults_pass_the_error_on(self) -> None:
        node = self.reloaded(self.filled(), "links_alone defaults=500")
        self.assertEqual(node.ask("query wrong").split()[0], "RGUARD_ECORRUPT")


class AfterTheLoad(Cluster):
    def reload(self, node: Tables, failpoints: str = "", off: str = "") -> None:
        node.kill()
        shutil.rmtree(node.home / "db")
        node.start(f"{LATER} {EVERY}", failpoints, off=off)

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
        until(lambda: "are verified" in member.said() and not member.files("unverified-*"))
        self.renew(*self.nodes)

    def test_the_worker_finds_a_bad_block(self) -> None:
        _, member, _ = self.begin(LATER)
        flip_a_bit(member.shared()[0])
        self.reload(member)
        until(lambda: "a file that its state shares with a snapshot is damaged" in member.said())
        self.is_whole(member, self.count)
        self.assertEqual(member.info()["restarts"], 1)

    def crashed_meanwhile(self, off: str = "") -> Tables:
        _, member, _ = self.begin(LATER)
        flip_a_bit(member.shared()[0])
        self.reload(member, STAYS_UNVERIFIED)
        member.shows(count=self.count)
        self.reload(member, STAYS_UNVERIFIED, off)
        return member

    def test_after_a_crash_the_load_verifies_first(self) -> None:
        member = self.crashed_meanwhile()
        self.is_whole(member, self.count)
        self.assertEqual(member.info()["restarts"], 0)

    def test_without_that_the_engine_gets_the_bad_file_again(self) -> None:
        self.reports(self.crashed_meanwhile(off="verify_first"), "read check")
