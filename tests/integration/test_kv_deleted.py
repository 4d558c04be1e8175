# SPDX-License-Identifier: Apache-2.0
"""Somebody deletes files of a node, while it runs or before it starts."""
import os
import subprocess
import time

from cluster import PATIENCE, ClusterTest, peers, run, until
from observe import EVENTS, events

SNAPSHOTS = "--snapshot-threshold 10"
ALL_BUT_SNAPSHOTS = "[!s]*"


def delete(node, *patterns):
    for file in node.files(*patterns):
        run(f"rm -rf {file}")


def fill(leader, nodes):
    """Until all have the key a in a snapshot."""
    until(lambda: leader.ask("SET a 1") == "+OK")
    index = int(leader.client().info("applied_index"))
    until(lambda: leader.ask("SET b 1") and all(
        any(int(file.name.split("-")[1]) >= index for file in node.files("snapshot-*")) for node in nodes))


class Deleted(ClusterTest):
    def test_a_leader_does_not_write_into_a_deleted_log(self):
        def ends(off):
            leader, *others = nodes = self.settled_cluster(off=off)
            self.assertEqual(leader.ask("SET a 1"), "+OK")
            delete(leader, "*.wal")
            try:
                leader.process.wait(2 if off else PATIENCE)
            except subprocess.TimeoutExpired:
                return False
            self.assertIn("the log's file has been deleted", leader.log.read_text())
            leader.start("", peers(nodes))
            until(lambda: any(n.ask("MEMBER LIST").count("learns=0") == 3 and n.ask("GET a") == "1" for n in nodes))
            until(lambda: leader.client().info("digest") == others[0].client().info("digest"))
            return True

        self.only_with("deleted", ends)

    def keeps_what_it_acknowledged(self, harm):
        """Only the leader and the victim have the writes, and the victim loses the end of its log."""
        leader, victim, absent = nodes = self.settled_cluster()
        client = leader.client()
        while not any(b"second-segment" in file.read_bytes() for file in victim.files("*2.wal")):
            for _ in range(10):
                self.assertEqual(client("SET filler " + "x" * 100000 + "second-segment"), "+OK")
        absent.kill()
        for i in range(20):
            self.assertEqual(client(f"SET paid{i} invoice-{i}-"), "+OK")
        time.sleep(0.5)  # The high-water mark is due after 100 ms.
        segment, = victim.files("*2.wal")
        leader.kill()
        harm(victim, segment, segment.read_bytes().index(b"invoice-0-") // 4096 * 4096)
        self.expect(3, "corrupt: ", f"rguard-wal verify {victim.port}")
        for node in victim, absent, leader:
            node.start("", peers(nodes))
        self.assertIn("the log is damaged", victim.log.read_text())
        until(lambda: any(node.ask("GET paid19") == "invoice-19-" for node in nodes))
        until(lambda: len({node.client().info("digest") for node in nodes}) == 1)

    def test_a_node_that_ended_for_a_deleted_segment_misses_it_at_its_next_start(self):
        def harm(victim, segment, _):
            segment.unlink()
            victim.process.wait(PATIENCE)

        self.keeps_what_it_acknowledged(harm)

    def test_a_short_segment_is_healed(self):
        self.keeps_what_it_acknowledged(lambda victim, segment, at: (victim.kill(), os.truncate(segment, at)))

    def test_a_zeroed_end_is_healed(self):
        def harm(victim, segment, at):
            victim.kill()
            with segment.open("r+b") as file:
                file.seek(at)
                file.write(bytes(1 << 20))

        self.keeps_what_it_acknowledged(harm)

    def test_a_deleted_snapshot_is_replaced(self):
        leader, *_ = nodes = self.settled_cluster(SNAPSHOTS + EVENTS)
        fill(leader, nodes)
        until(lambda: delete(leader, "snapshot-*") or events(leader, "damage", **{"in": "snapshot"}))
        until(lambda: leader.files("snapshot-*"))

    def test_a_member_that_has_lost_its_log_heals(self):
        leader, victim, _ = nodes = self.settled_cluster(SNAPSHOTS)
        fill(leader, nodes)
        victim.kill()
        delete(victim, "meta", "*.wal")
        victim.start(SNAPSHOTS, peers(nodes))
        until(lambda: "standing:member" in victim.ask("INFO")
              and victim.client().info("digest") == leader.client().info("digest"))

    def test_snapshots_alone_found_no_cluster(self):
        def waits(off):
            nodes = self.settled_cluster(SNAPSHOTS)
            fill(nodes[0], nodes)
            for node in nodes:
                node.kill()
                delete(node, ALL_BUT_SNAPSHOTS)
            code, said = (1, "only snapshots") if off else run(nodes[0].line("--repair off", peers(nodes)))
            self.assertEqual((code, "only snapshots" in said), (1, True), said)
            for node in nodes:
                node.start("", peers(nodes), off)
            return not any(node.files("meta") for node in nodes)

        self.only_with("lost_log", waits)

    def test_the_way_out_of_snapshots_alone(self):
        leader, *_ = nodes = self.settled_cluster(SNAPSHOTS)
        fill(leader, nodes)
        for node in nodes:
            node.kill()
        delete(leader, ALL_BUT_SNAPSHOTS)
        leader.start()
        self.assertIn("whatever was written after the newest is lost", leader.log.read_text())
        leader.stop()
        self.expect(0, "cluster", f"rguard-recover {leader.port} --new-cluster --accept-data-loss")
        leader.start()
        until(lambda: leader.ask("GET a") == "1")
