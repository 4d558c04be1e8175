# SPDX-License-Identifier: Apache-2.0
"""Snapshots with linked files travel between real processes. The engine is table_engine.c."""
import re

from cluster import free_port, run, until
from test_links import EVERY, LinksTest, Tables, flip_a_bit


def logged(node: Tables, key: str) -> int:
    """Returns that index of the node's log on disk, or 0 if a running node was just changing it."""
    found = re.search(rf'"{key}": ?(\d+)', run(f"rguard-wal verify {node.data} --json")[1])
    return int(found[1]) if found else 0


class Transfers(LinksTest):
    def members(self) -> list[Tables]:
        peers = ",".join(f"127.0.0.1:{free_port()}" for _ in range(3))
        return [Tables(self, id, peers) for id in (1, 2, 3)]

    def leave_behind(self, node: Tables, others: list[Tables]) -> int:
        """Stops the node, and writes until the others have cut their logs. Returns their count."""
        self.renew(node, *others)
        node.kill()
        last = until(lambda: logged(node, "last_index"))
        # A leader keeps its log for as long as it counts the node as live.
        until(lambda: self.renew(*others) or all(logged(other, "first_index") > last + 1 for other in others),
              "logs that do not continue the node's")
        return int(max(other.info()["count"] for other in others))

    def test_an_engine_that_declares_no_files_sends_and_takes_a_snapshot(self) -> None:
        for senders_link in True, False:
            node, *others = nodes = self.members()
            words = {member: EVERY + " declares_nothing" * ((member is node) == senders_link) for member in nodes}
            for member in nodes:
                member.start(words[member])
            count = self.leave_behind(node, others)
            self.assertEqual(bool(others[0].files("linked-*")), senders_link)
            self.is_whole(node.start(words[node]), count)
            self.assertIn("receiving the snapshot", node.said())
            self.assertNotIn("are here already", node.said())

    def test_a_sender_with_a_damaged_file_gives_way(self) -> None:
        node, *others = nodes = self.members()
        words = f"no_scrub {EVERY}"
        for member in nodes:
            member.start(words)
        self.leave_behind(node, others)
        leader = until(lambda: next((other for other in others if other.takes("put +")), None))
        count = leader.info()["count"]
        flip_a_bit(leader.shared()[4])
        node.start(words)
        self.is_whole(node, count)
        if "a file that a snapshot links is damaged" in leader.said():  # The other may have led by then.
            self.is_whole(leader, count)

    def test_a_blocked_member_is_sent_only_what_it_lacks(self) -> None:
        node, *others = nodes = self.members()
        for member in nodes:
            member.start(EVERY)
        self.renew(*nodes)
        until(lambda: len({member.info()["applied"] for member in nodes}) == 1, "equal members")
        for member in nodes:
            member.kill()
        for other in others:
            other.start("")  # No snapshot is due, so the node is sent the entry itself.
        until(lambda: any(other.takes("put odd") for other in others), "the odd write")
        count = max(other.info()["count"] for other in others)
        node.start("refuses")
        until(lambda: "this replica has a member's state" in node.said(), "a member's state")
        self.assertRegex(node.said(), r"\d{5,} of \d+ bytes are here already")
        self.is_whole(node, count)
        until(node.is_tidy)
        node.kill()
        self.count = count
        self.reloaded(node, "refuses")
