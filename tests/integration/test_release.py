# SPDX-License-Identifier: Apache-2.0
"""Today's programs start on the data of every release, which lies in tests/fixtures. Programs that were compiled
against the last release, and use only its log or its storage, run with today's library."""
import itertools
import shutil
import socket
from pathlib import Path

import test_forked_snapshot
import test_restart
import test_service_faults
from cluster import (BIN, PLAIN_BIN, ClusterTest, KvCluster, KvNode, MainNode, RaftCluster, free_port, peers, release,
                     run, until)
from cpp import CppTest
from lock_clients import lines, listing
from observe import await_event
from test_links import Tables
from test_restart import HEAP, Engine
from test_service_faults import Service
from test_sqlite import SqlNode

# With LIBRAFT=FOLDER, the variable already leads to that libraft.
TODAY = f"LD_LIBRARY_PATH={PLAIN_BIN.parent}${{LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}}"


class Programs(ClusterTest):
    def compile(self, source):
        old = release("0.9")
        self.shell(f"mkdir data; cc -I{old}/include {source} -o program -L{old} "
                   "${LIBRARY_PATH:+-L$LIBRARY_PATH} -lraftguard -lraft -luv")
        self.assertIn(f"{PLAIN_BIN.parent}/libraftguard.so.0", self.shell(f"{TODAY} ldd program"))

    def prints(self, arguments, *texts):
        """Runs the program once for each text."""
        for text in texts:
            self.assertIn(text, self.shell(f"{TODAY} timeout 60 ./program {arguments}"))

    def test_a_program_for_raft_uv(self):
        self.compile(release("0.9") / "src/tests/integration/uv_counter.c")
        self.prints(f"storage data 127.0.0.1:{free_port()} 1 100", "sum 1\n", "sum 2\n")

    def test_a_log(self):
        self.compile("$TREE/tests/integration/release_log.c")
        self.prints("data", *(f" clean_end 1:1:one 2:1:two 3:1:three {more}durable 1, records 3, success, whole\n"
                              for more in ("", "4:4:one 5:4:two 6:4:three ")))


def await_address(host):
    until(lambda: not socket.create_server((host, 7101)).close(), "another run to end", ignoring=OSError)


class Fixtures(ClusterTest):
    def unpack(self, fixture):
        self.shell(f"rm -rf 1; tar -xzf $TREE/tests/fixtures/{fixture}.tar.gz")

    def unpack_crashes(self, fixture):
        """A program that is newer than a crash record may have been mended, and gets another try. So the records are
        made newer than the programs."""
        test_restart.program()
        test_service_faults.program()
        self.unpack(fixture)
        self.shell("touch 1/*/data/crash")

    def at_home(self, kind, folder, *hosts, id=1):
        """Returns a node of this kind that works in `folder`. The members' addresses are 127.20.1.HOST:7101."""
        await_address(f"127.20.1.{hosts[id - 1]}")
        node = kind(self, id, ",".join(f"127.20.1.{host}:7101" for host in hosts))
        node.home = Path(folder).resolve()
        return node

    def main_node(self, program, host):
        """Returns a sole voter of a program of rguard_main(), whose address is 127.20.1.HOST:7101."""
        await_address(f"127.20.1.{host}")
        node = MainNode(self)
        node.program, node.address = program, f"127.20.1.{host}:7101"
        return node

    def rocksdb_node(self, program, host):
        if not (BIN / program).exists():
            self.skipTest("needs librocksdb-dev")
        return self.main_node(program, host)

    def place(self, cluster, first_host):
        """Gives the members the directories 1/ID, and addresses that begin with 127.20.1.FIRST_HOST:7101."""
        for host, node in enumerate(cluster.nodes, first_host):
            await_address(f"127.20.1.{host}")
            node.address = f"127.20.1.{host}:7101"
            Path(f"1/{node.id}").rename(node.dir)
        return cluster

    def tally_goes_on(self, fixture, host):
        """The node has added up 1 to 50. Each start adds 1000."""
        self.unpack(fixture)
        node = MainNode(self)
        node.address = f"{host}:7101"
        for total in 2275, 3275:
            await_address(host)
            self.assertEqual(node.start("--dir 1").send("1000"), str(total))
            node.stop()
            self.assertRegex(node.log.read_text(), "recovered in .* snapshot at 40,")
            self.assertNotRegex(node.log.read_text(), "damaged|is wrong")


class Data(Fixtures):
    def goes_on(self, host, keys, engine="arena", has=None):
        """The node has all acknowledged keys, takes more, and starts again. Its address is part of the data.
        `has` maps further requests to their replies after the first start. Returns what the node has logged."""
        cluster = KvCluster(self, f"--dir 1 --engine {engine}", size=1)
        node, = cluster.nodes
        node.address, cluster.acknowledged = f"{host}:7101", cluster.new_pairs(keys, 0)
        said = ""
        for replies in has or {}, {}:
            await_address(host)
            cluster.start()
            self.assertEqual(cluster.ask("GET a"), ["$-1"])
            self.assertEqual({request: cluster.ask(request)[0] for request in replies}, replies)
            cluster.check()
            cluster.write(50)
            node.stop()
            said += node.log.read_text()
            self.assertNotIn(" error: ", said)
        return said

    def test_directories(self):
        for n, (fixture, *content) in enumerate([("4f00214-closed", 300), ("4f00214-killed", 368),
                                                 ("206130a-closed", 300), ("206130a-killed", 321),
                                                 ("206130a-lmdb", 337, "lmdb")], 1):
            with self.subTest(fixture):
                self.unpack(fixture)
                self.shell("rguard-wal verify 1")
                self.goes_on(f"127.20.1.{n}", *content)

    def test_directories_of_0_4_and_later(self):
        """The snapshots of 0.4 record no digest, and the later ones do."""
        for fixture, host, *content in [("91e05c13-killed", 11, 322), ("91e05c13-lmdb", 12, 300, "lmdb"),
                                        ("e69a474c-killed", 15, 320), ("e69a474c-lmdb", 16, 300, "lmdb"),
                                        ("7d4577fd-killed", 20, 330), ("7d4577fd-lmdb", 21, 300, "lmdb"),
                                        ("4e176879-killed", 32, 324), ("4e176879-lmdb", 33, 300, "lmdb"),
                                        ("61fd5466-killed", 41, 323), ("61fd5466-lmdb", 42, 300, "lmdb"),
                                        ("d7fe89e8-killed", 60, 323), ("d7fe89e8-lmdb", 61, 300, "lmdb")]:
            with self.subTest(fixture):
                self.unpack(fixture)
                self.shell("rguard-wal verify 1")
                self.goes_on(f"127.20.1.{host}", *content)

    def sql_goes_on(self):
        """The node has the squares of 1 to 39, takes one more, and starts again. Its loads must match their digest."""
        node = SqlNode(self)
        node.address = "127.20.1.18:7101"
        for last in 39, 40:
            await_address("127.20.1.18")
            node.start("--dir 1")
            rows = until(lambda: isinstance(reply := node.ask("QUERY", "SELECT n FROM squares"), list) and reply)
            self.assertEqual(rows, [[b"%d.0" % n**2] for n in range(1, last + 1)])
            self.assertEqual(node.ask("EXECUTE", "INSERT INTO t VALUES(?)", last + 1), 2)
            node.stop()
        self.assertRegex(node.log.read_text(), "recovered in .* snapshot at 30,")
        self.assertNotRegex(node.log.read_text(), "damaged|is wrong")

    def test_sql_commands_of_version_2(self):
        self.unpack("e69a474c-sqlite")
        self.sql_goes_on()

    def test_a_backup_with_a_digest(self):
        self.shell("zcat $TREE/tests/fixtures/e69a474c-backup.gz >b && rguard-backup check b", 0, "last index 48")
        self.shell("rguard-backup restore b 1 --id 1 --peers 1=127.20.1.18:7101")
        self.sql_goes_on()

    def test_a_bundle_with_a_digest(self):
        """Release 0.5 replays it to the same digest."""
        self.unpack("e69a474c-sqlite")
        self.shell("rguard-backup check 1/bundle-46", 0, "violation=slot_guard")
        self.shell(f"RGUARD_REPLAY=1/bundle-46 {SqlNode(self).line('')}", 0, "the digest is 00000027b53f86cd")

    def test_snapshots_with_linked_files(self):
        """The node starts with its database, and then from the snapshot alone."""
        self.unpack("e69a474c-links")
        node = Tables(self, peers="127.20.1.19:7101")
        node.home = Path("1").resolve()
        for count in 23, 24:
            await_address("127.20.1.19")
            node.start("links_alone").shows(count=count)
            until(lambda: node.takes("read check") and node.takes("put +"), "good tables")
            self.assertEqual(node.snapshots(), [20, 25])
            self.assertTrue(node.shared())
            node.kill()
            shutil.rmtree("1/db")

    def test_a_bundle_with_linked_files(self):
        for fixture, index in ("e69a474c-links", 25), ("d7fe89e8-links", 15):
            self.unpack(fixture)
            stored, exported = f"1/data/bundle-{index}", f"exported-{index}"
            self.shell(f"rguard-backup check {stored} && rguard-backup export {stored} {exported}")
            for bundle in stored, exported:
                self.shell(f"cd $(mktemp -dp .) && touch armed && RGUARD_REPLAY=../{bundle} "
                           f"{Tables.path} 1 127.0.0.1:{free_port()} links_alone; ls db/*.sst | wc -l", 0,
                           f"(?s)the fault came in entry {index}.*\n12\n$")

    def tables_go_on(self, fixture, host, words, count):
        """The node starts with its database, and then from its snapshot alone. It takes a write each time."""
        self.unpack(fixture)
        for writes in 0, 1:
            node = self.at_home(Tables, "1", host).start(words)
            node.shows(count=count + writes)
            until(lambda: node.takes("read check") and node.takes("put +"), "good tables")
            self.assertNotRegex(node.said(), "damaged|is wrong")
            node.kill()
            shutil.rmtree("1/db")
        return node

    def test_an_archive(self):
        self.unpack("archive")
        self.shell("rguard-backup check 1", 0, "from 24 to 28\n.* from 40 to 47\n")
        node = Tables(self)
        self.shell(f"rguard-backup restore 1 {node.home}/data --id 1 --peers 1={node.peers}")
        node.start("links_alone").shows(count=43)
        until(lambda: node.takes("read check"), "good tables")

    def test_an_archive_in_rounds(self):
        """The numbers 1, 2, 4 and 8 were added, and the last round is torn."""
        self.unpack("archive-rounds")
        node = MainNode(self)
        self.shell(f"rguard-backup restore 1 {node.dir} --id 1 --peers 1={node.address}")
        self.assertEqual(node.start().send("?"), "7")

    def test_a_snapshot_whose_files_are_packed(self):
        self.assertRegex(self.tables_go_on("91e05c13-tables", 56, "links_alone", 12).said(), "snapshot at 10,")

    def test_an_interim_snapshot(self):
        """The way back still begins with the older of the two regular snapshots."""
        self.assertRegex(self.tables_go_on("d7fe89e8-links", 75, "links_alone", 15).said(), "snapshot at 17,")
        self.shell("rguard-backup save 1/data backup --oldest", 0, "--to-index may be from 8 ")

    def test_reused_segments(self):
        self.unpack("reused-segments")
        self.shell("rguard-wal export 1 | cksum", 0, "414937873 48481")
        self.shell("rguard-wal fill 1 --records 1", 0, "record 41; closed")
        self.shell("rguard-wal verify 1", 0, "clean_end: records 35 to 41")

    def test_a_replica_on_reused_segments(self):
        self.unpack("6a032323-killed")
        self.shell("rguard-wal verify 1", 0, "clean_end: records 67 to 414")
        self.goes_on("127.20.1.8", 320)

    def test_a_high_water_mark_shows_that_the_end_of_the_log_is_lost(self):
        """The records 116 to 125 are zeroed."""
        self.unpack("6a032323-bugs")
        self.shell("dd if=/dev/zero of=$(echo 1/*.wal) bs=4096 seek=227 count=20 conv=notrunc")
        self.shell("rguard-wal verify 1", 3, "corrupt")
        # Without the two marks, the same log passes for whole.
        self.shell("dd if=/dev/zero of=1/meta bs=4096 seek=4 count=2 conv=notrunc && rguard-wal verify 1")

    def test_an_lmdb_file_is_kept_with_its_index(self):
        self.unpack("6a032323-lmdb")
        self.assertNotRegex(self.goes_on("127.20.1.9", 300, "lmdb"), "checksum index|made anew|replaces it")

    def test_a_rejection_holds_and_the_mitigations_of_another_build_lapse(self):
        """The rejected entry sets k96, and would not fail now."""
        self.unpack("6a032323-bugs")
        said = self.goes_on("127.20.1.10", 96, has={"GET k96": "$-1", "GET k119": "v119", "DBSIZE": ":119"})
        self.assertRegex(said, "mitigations lapse.* were 1")
        self.shell("test ! -e 1/mitigations && grep -q k96 1/rejected-100")

    def test_a_rejection_and_a_mitigation_of_0_9(self):
        """The rejected entry sets k16, and would not fail now."""
        self.unpack("d7fe89e8-rejected")
        later = {f"GET k{n}": f"v{n}" for n in range(17, 30)}
        said = self.goes_on("127.20.1.68", 16, has={"GET k16": "$-1", "DBSIZE": ":29", **later})
        self.assertRegex(said, "mitigations lapse.* were 1")
        self.shell("test ! -e 1/mitigations && grep -q k16 1/rejected-20")

    def test_a_backup_with_a_mitigation(self):
        self.shell("zcat $TREE/tests/fixtures/mitigated-backup.gz >b")
        self.shell("rguard-backup restore b 1 --stopped --id 1 --peers 1=127.20.1.94:7101")
        self.assertRegex(self.goes_on("127.20.1.94", 16, has={"GET k16": "$-1"}), "mitigations lapse.* were 1")

    def test_a_bundle(self):
        """The release that has written it replays it to the same digest."""
        self.engine = "arena"
        for fixture, index, kind, digest in [("6a032323-bugs", 50, KvNode, "17c8e8a4b17532d6"),
                                             ("d7fe89e8-rejected", 10, KvNode, "f0cbd723e0f8eca5"),
                                             ("d7fe89e8-sqlite", 23, SqlNode, "00000008b9ad8732")]:
            self.unpack(fixture)
            self.shell(f"rguard-backup check 1/bundle-{index}", 0, "violation=slot_guard")
            self.shell(f"RGUARD_REPLAY=1/bundle-{index} {kind(self).line('')}", 0, f"the digest is {digest}")

    def test_a_backup(self):
        for commit, host in ("206130a", "127.20.1.3"), ("91e05c13", "127.20.1.13"):
            self.shell(f"zcat $TREE/tests/fixtures/{commit}-backup.gz >b && rguard-backup check b", 0, "last index 405")
            self.shell(f"rm -rf 1; rguard-backup restore b 1 --id 1 --peers 1={host}:7101")
            self.goes_on(host, 300)

    def test_the_backups_of_stopped_members(self):
        """Only the voters in these backups show that one of them is too few. The third member is behind."""
        self.unpack("d7fe89e8-backups")
        self.shell("mv 1/backup? . && rmdir 1")
        restore = "1 --id 1 --peers 1=127.20.1.65:7101"
        self.shell(f"! rguard-backup restore backup3 {restore}", 0, "majority")
        self.shell(f"rguard-backup restore backup3 backup1 {restore}")
        self.goes_on("127.20.1.65", 70)

    def test_a_shared_log_of_groups(self):
        self.groups_go_on("206130a-groups", "127.20.1.6")
        self.groups_go_on("91e05c13-groups", "127.20.1.14")
        self.groups_go_on("e69a474c-groups", "127.20.1.17")
        self.groups_go_on("7d4577fd-groups", "127.20.1.22")
        self.groups_go_on("4e176879-groups", "127.20.1.34")
        self.groups_go_on("61fd5466-groups", "127.20.1.43")
        self.groups_go_on("d7fe89e8-groups", "127.20.1.62")
        self.groups_go_on("commit-marks", "127.20.1.93")

    def groups_go_on(self, fixture, host):
        """Group g has added up 1 to 15 g. Each start adds 1000 to every group, as soon as it has a leader."""
        self.unpack(fixture)
        for starts in 1, 2:
            said = self.shell(": >out; { for i in $(seq 300); do grep -q '^info 4 . 4 ' out && break; echo info; "
                              "sleep 0.1; done; seq -f 'add %g 1000' 4; } | "
                              f"timeout 60 shards 1 4 1 {host}:7101 >out && grep -v ^info out")
            for group in 1, 2, 3, 4:
                n = 15 * group
                self.assertIn(f"ok {group} 1000 {n + starts} {n * (n + 1) // 2 + 1000 * starts}\n", said)

    def test_the_storage_of_a_program_for_raft_uv(self):
        """The checksum is of what the release itself loads: term, vote, snapshot, and every entry."""
        for fixture, host, checksum, total in [("206130a-storage", 7, "2855282747 11688", 607),
                                               ("d7fe89e8-storage", 74, "2887573024 4270", 283)]:
            self.unpack(fixture)
            counter = f"timeout 60 {BIN}/uv-counter storage 1 127.20.1.{host}:7101"
            self.shell(f"{counter} 150 100 >out && grep -v ^sum out | cksum && grep ^sum out | sed -n '1p;$p'", 0,
                       f"{checksum}\nsum {total}\nsum {total + 150}\n")
            self.shell(f"{counter} 0 100 >out && grep ^sum out", 0, f"sum {total + 150}\n")


class Clusters(Fixtures):
    """All three members of rguard-kv were killed. The third lacks the last of the 70 acknowledged keys."""
    engine = "arena"

    def goes_on(self, fixture, first_host, *groups):
        """Starts the `groups` of members one after the other. Returns the cluster's id, which a restart keeps."""
        self.unpack(fixture)
        cluster = self.place(KvCluster(self), first_host)
        cluster.acknowledged = cluster.new_pairs(70, 0)
        for group in groups:
            cluster.start(*(cluster.nodes[id - 1] for id in group))
            cluster.check()
            cluster.write(10)
        ids = self.ids_at_stop(cluster)
        cluster.start()
        cluster.check()
        self.assertEqual(self.ids_at_stop(cluster), ids)
        id, = ids
        return id

    def ids_at_stop(self, cluster):
        until(lambda: all(KvNode.is_settled(node, 3) for node in cluster.nodes), "members with a cluster id")
        ids = {node.info()["cluster"] for node in cluster.nodes}
        cluster.stop()
        for node in cluster.nodes:
            self.assertNotIn(" error: ", node.log.read_text())
            self.assertEqual(node.files("quarantine-*"), [])
        return ids

    def test_directories_without_a_cluster_id_get_one(self):
        self.goes_on("4f00214-three", 51, (1, 2, 3))

    def test_one_without_an_id_that_is_behind_makes_a_quorum(self):
        self.goes_on("4f00214-three", 51, (3, 2), (1,))

    def test_one_without_an_id_that_is_behind_comes_late(self):
        self.goes_on("4f00214-three", 51, (1, 2), (3,))

    def test_a_cluster_of_0_8_keeps_its_id(self):
        self.assertEqual(self.goes_on("61fd5466-three", 81, (3, 2), (1,)), "05b78c9fa056cf39")

    def test_a_cluster_of_0_9_keeps_its_id(self):
        self.assertEqual(self.goes_on("d7fe89e8-three", 65, (3, 2), (1,)), "07a24f98c6f3e6c1")


class Sql(Fixtures):
    """The table t of the SQLite example has the numbers 1 to 20. Each command replays by the rules of its version."""

    def starts(self, fixture, host, digest):
        """Yields the node after each of two starts, with the number that it has just added to t."""
        self.unpack(fixture)
        node = SqlNode(self)
        node.address = f"127.20.1.{host}:7101"
        for last in 20, 21:
            await_address(f"127.20.1.{host}")
            node.start("--dir 1")
            rows = until(lambda: isinstance(reply := node.ask("QUERY", "SELECT n FROM t"), list) and reply)
            self.assertEqual(rows, [[n] for n in range(1, last + 1)])
            self.assertEqual(node.counts()["digest"], digest)
            self.assertIsInstance(node.ask("EXECUTE", f"INSERT INTO t VALUES({last + 1})"), int)
            yield node, last + 1
            digest = node.counts()["digest"]
            node.stop()
        self.assertRegex(node.log.read_text(), "recovered in .* snapshot at 20,")
        self.assertNotRegex(node.log.read_text(), "damaged|is wrong")

    def test_commands_of_version_0(self):
        """The log has two commands that would be refused now: one calls pow(), and one loses the child by a cascade.
        It also has one that was refused then, which would add a column to that table."""
        for node, last in self.starts("6a032323-sqlite", 54, "0000001848c8b186"):
            self.assertEqual(node.ask("QUERY", "SELECT * FROM parent"), [[1, "$-1"], [2, b"8.0"]])
            self.assertEqual(node.ask("QUERY", "SELECT * FROM child"), [])
            self.assertIn("no such column", node.ask("QUERY", "SELECT n FROM child"))
            # The trigger that fills this table calls pow(), and is not judged again.
            self.assertEqual(node.ask("QUERY", "SELECT n FROM squares"), [[b"%d.0" % n**2] for n in range(1, last + 1)])
            self.assertEqual(node.ask("EXECUTE", "SELECT * FROM eight"), [[b"8.0"]])
            self.assertIn("depends on the processor", node.ask("EXECUTE", "SELECT pow(2, 3)"))

    def test_commands_of_version_1(self):
        """The log has a refused write of the view's row into t, a PRAGMA that saves the child, and a JSON number."""
        for node, _ in self.starts("91e05c13-sqlite", 55, "0000000bf26f5d9f"):
            self.assertEqual(node.ask("QUERY", "SELECT * FROM parent"), [[1, "$-1"], [2, 8]])
            self.assertEqual(node.ask("QUERY", "SELECT * FROM child"), [[1, "$-1"]])
            self.assertEqual(node.ask("QUERY", "SELECT * FROM eight"), [[b"8.0"]])

    def test_a_node_of_0_9_with_a_mitigation(self):
        for node, _ in self.starts("d7fe89e8-sqlite", 64, "000000091df8d0d1"):
            self.assertRegex(node.log.read_text(), "mitigations lapse.* were 1")


class Locks(Fixtures, CppTest):
    source = "examples/locks/server.cpp"

    def goes_on(self, fixture, host):
        """The snapshot has two leases. The log revokes the second, with its two keys, and renews the first again."""
        self.unpack(fixture)
        keys = ["1 PUT a 1 x", "7 PUT d 0 y"]
        for revision in 7, 8:
            node = self.main_node(self.kind.program, host).start("--dir 1")
            self.assertEqual(until(lambda: listing(node)), (keys, revision))
            self.assertEqual([*itertools.islice(lines(node, "WATCH 2"), 4)],
                             ["3 PUT c 2 x", "4 PUT d 0 x", "5 DELETE b", "6 DELETE c"])
            self.assertEqual([node.send("RENEW 1"), node.send("RENEW 2")], [f"OK {revision - 4}", "GONE"])
            self.assertEqual(node.send(f"CAS e{revision} 0 1 z"), f"OK {revision + 1}")
            keys.append(f"{revision + 1} PUT e{revision} 1 z")
            node.stop()
            self.assertRegex(node.log.read_text(), "recovered in .* snapshot at [1-9]")
            self.assertNotRegex(node.log.read_text(), "damaged|is wrong")

    def test_a_state_of_version_0(self):
        self.goes_on("61fd5466-locks", 58)

    def test_a_state_with_its_clusters_id(self):
        self.goes_on("d7fe89e8-locks", 69)


class DataOf06(Fixtures):
    """These directories have what release 0.6 was the first to store."""

    def test_a_node_of_rguard_main(self):
        self.tally_goes_on("7d4577fd-tally", "127.20.1.23")

    def test_a_mitigation_with_steps_is_read_and_lapses(self):
        """Only a table that is read as intact is said to lapse. It belongs to another build."""
        self.unpack("7d4577fd-sqlite")
        self.shell("rguard-backup check 1/bundle-23", 0, "violation=slot_guard")
        node = SqlNode(self)
        node.address = "127.20.1.24:7101"
        await_address("127.20.1.24")
        node.start("--dir 1")
        rows = until(lambda: isinstance(reply := node.ask("QUERY", "SELECT n FROM t"), list) and reply)
        self.assertEqual(rows, [[n] for n in range(1, 21)])
        self.assertRegex(node.log.read_text(), "mitigations lapse.* were 1")

    def test_a_snapshot_of_rocksdb_that_shares_no_file(self):
        """Neither member has its database. The next snapshot shares its tables, and so ends the marker."""
        if not (BIN / "example-rocksdb").exists():
            self.skipTest("needs librocksdb-dev")
        self.unpack("7d4577fd-rocksdb")
        nodes = [MainNode(self, id) for id in (1, 2)]
        for node, host in zip(nodes, ("127.20.1.25", "127.20.1.31")):
            await_address(host)
            node.program, node.address = "example-rocksdb", f"{host}:7101"
        for node in nodes:
            node.start(f"--dir 1/{node.id} --election 1000", peers(nodes))
        for node in nodes:
            until(lambda: [node.send("GET saved"), node.send("GET logged")] == ["OK 1", "OK 2"], "both keys")
            self.assertNotRegex(node.log.read_text(), "damaged|is wrong|not loaded|receiving the snapshot")
        self.assertTrue(Path("1/1/unshared-8").exists())
        until(lambda: run(f"rguard-member {nodes[0].address} snapshot 1")[0] == 0, "a snapshot")
        until(lambda: not Path("1/1/unshared-8").exists(), "the marker to go")

    def test_a_report_of_damage_is_counted_and_the_linked_files_are_verified(self):
        self.unpack("7d4577fd-damaged")
        node = self.at_home(Tables, "1", 26).start("links_alone reports verified_later")
        node.shows(count=8)
        until(lambda: node.takes("read check") and not node.files("unverified-*"), "verified tables")
        self.assertIn("are verified", node.said())
        self.assertEqual(node.ask("read wrong"), "ready")
        self.assertIn("reports a damaged file: it has done so before", node.said())

    def test_a_crash_beside_an_entry(self):
        """That was the first of the entry's two tries."""
        self.unpack_crashes("7d4577fd-crashes")
        node = self.at_home(Service, "1/beside", 27)
        self.assertNotEqual(node.start("durable supervised", ready=False).exit_code(), 0)
        self.assertIn("another thread has ended the last process while entry 5 ", node.said())
        node.start("durable supervised").shows(state="blocked", count=1)

    def test_two_crashes_in_durable_fail_the_next_start(self):
        self.unpack_crashes("7d4577fd-crashes")
        node = self.at_home(Service, "1/opening", 27)
        self.assertEqual(node.start("durable supervised", ready=False).line(), "RGUARD_ECORRUPT", node.said())
        self.assertEqual(node.exit_code(), 3)
        self.assertIn("the engine crashes in durable() each time", node.said())
        self.assertEqual(node.start("durable supervised").put(), 2)

    def test_a_crash_with_the_diagnosis_of_an_overrun(self):
        self.unpack_crashes("7d4577fd-crashes")
        node = self.at_home(Engine, "1/overrun", 27).start("", env=HEAP)
        node.shows(count=1, state="serving", mitigations=1)
        self.assertEqual(await_event(node, "violation")["index"], 3)

    def test_a_member_that_found_no_state_resyncs(self):
        """Its snapshots would load now, so only the note in the file "healing" makes it give them up."""
        self.unpack("7d4577fd-healing")
        nodes = [self.at_home(Service, f"1/{id}", 28, 29, 30, id=id).start(ready=id < 3) for id in (1, 2, 3)]
        await_event(nodes[2], "resync")
        self.assertEqual(nodes[2].line(), "ready", nodes[2].said())
        for node in nodes:
            node.shows(count=9, standing="member")


class DataOf07(Fixtures):
    """These directories have what release 0.7 was the first to store."""

    def buggy(self, folder):
        self.unpack_crashes("4e176879-bugs")
        return self.at_home(Engine, f"1/{folder}", 37)

    def markers(self, node, kind):
        return sorted(file.name for file in node.home.glob(f"data/{kind}-*"))

    def test_a_node_of_rguard_main(self):
        self.tally_goes_on("4e176879-tally", "127.20.1.35")

    def test_keys_of_rocksdb_stay_deleted(self):
        """The node has no database. Its snapshot has deleted one key, and its log another."""
        node = self.rocksdb_node("example-rocksdb", 36)
        self.unpack("4e176879-rocksdb")
        self.assertEqual(node.start("--dir 1").send("SCAN a z 9"), "OK 2 c 3 d 4")
        self.assertRegex(node.log.read_text(), "recovered in .* snapshot at 5,")
        self.assertNotRegex(node.log.read_text(), "damaged|is wrong|not loaded")

    def test_writes_that_have_needed_room_are_kept(self):
        """The second node has been through a change of its build before. A lost write would add 1000."""
        for folder in "room", "inherited":
            node = self.buggy(folder).start("", env=HEAP)
            node.shows(count=3, state="serving", mitigations=1)
            self.assertRegex(node.said(), "mitigations lapse.* were 1")
            node.kill()

    def test_an_entry_that_has_crashed_twice_is_rejected_without_another_try(self):
        """Only the file "poison" says that the first failure was a crash too."""
        self.buggy("deadly").start("", env=HEAP).shows(count=1, state="serving", rejected=1, restarts=0)

    def test_a_database_is_kept_after_a_fault_outside_the_engine(self):
        """The first node has that fact in its crash record, and the second in the file "poison"."""
        for folder in "outside", "excused":
            node = self.buggy(folder).start("durable immune", env=HEAP)
            node.shows(count=2, state="serving", restarts=0)
            self.assertIn("is kept", node.said())
            node.kill()

    def test_a_database_that_was_kept_once_is_replaced_after_the_next_fault(self):
        node = self.buggy("kept").start("durable", env=HEAP)
        node.shows(count=1, state="serving")
        self.assertNotIn("is replaced", node.said())
        self.assertEqual(node.ask("now abort"), "ready")
        until(lambda: "is replaced" in node.said(), "a rebuild")
        node.shows(count=1, state="serving")

    def test_a_snapshot_that_has_crashed_two_loads_is_left_out(self):
        """Its load would crash again."""
        node = self.buggy("loading").start("", env=HEAP)
        node.shows(count=3, state="serving", restarts=0)
        self.assertRegex(node.said(), "recovered in .* snapshot at 4,")

    def test_no_backup_takes_a_snapshot_that_has_mismatched_until_it_has_loaded(self):
        node, save = self.buggy("mismatched"), "rguard-backup save 1/mismatched/data backup"
        self.shell(f"! {save}", 0, "loads with another digest")
        node.start("").shows(count=3, state="serving")
        until(lambda: Path("backup").unlink(missing_ok=True) or run(save)[0] == 0, "a backup")

    def test_a_member_that_has_complained_of_both_peers_gets_a_state(self):
        self.unpack("4e176879-complained")
        nodes = [self.at_home(Engine, f"1/{id}", 38, 39, 40, id=id) for id in (1, 2, 3)]
        self.assertTrue(self.markers(nodes[2], "complained"))
        for node in nodes:
            node.start("snapshots short_log", env=HEAP)
        for node in nodes:
            node.shows(count=4, state="serving")
        until(lambda: not self.markers(nodes[2], "complained"), "the markers to go")


class DataOf08(Fixtures):
    """These directories have what release 0.8 was the first to store."""

    def test_a_node_of_rguard_main_and_its_history(self):
        self.tally_goes_on("61fd5466-tally", "127.20.1.44")
        self.shell("rguard-status --history 1", 0, r"(?s)0\.8\.0.*without a stop")

    def saving(self, folder):
        self.unpack("61fd5466-bugs")
        return self.at_home(Engine, f"1/{folder}", 47)

    def test_the_crashes_of_another_build_put_no_snapshot_off(self):
        node = self.saving("crashing").start("", path=test_forked_snapshot.program())
        node.shows(count=1, state="serving", restarts=0)
        self.assertNotIn("snapshot_fails", test_forked_snapshot.status(node))
        self.assertEqual(test_forked_snapshot.save(node), 0)

    def test_a_bundle_names_its_callback(self):
        self.saving("crashing")
        self.shell(f"printf crash >snapshot; RGUARD_REPLAY=1/crashing/data/bundle-3 {test_forked_snapshot.program()} "
                   f"1 127.0.0.1:{free_port()}", 1, r"came after entry 3, in snapshot\(")

    def test_a_snapshot_that_did_not_fit_is_reported_until_one_is_stored(self):
        node = self.saving("oversized").start("", path=test_forked_snapshot.program())
        self.assertIn("did not fit", test_forked_snapshot.status(node))
        self.assertEqual(test_forked_snapshot.save(node), 0)
        self.assertFalse(list(node.home.glob("data/oversized-*")))

    def test_an_entry_that_was_given_up_untried_is_rejected_and_costs_no_database(self):
        self.unpack_crashes("61fd5466-bugs")
        nodes = [self.at_home(Engine, f"1/{id}", 48, 49, 50, id=id).start("durable", env=HEAP) for id in (3, 1, 2)]
        self.assertIn("is kept", nodes[0].said())
        for node in nodes:
            node.shows(count=1, state="serving", rejected=1)


class DataOf09(Fixtures):
    """These directories have what release 0.9 was the first to store."""

    def goes_on(self, node, words, count, **how):
        """The running node has so many writes. It takes one more, and has that too after another start."""
        node.shows(count=count, state="serving", rejected=0)
        until(lambda: node.ask("put nothing").startswith("OK"), "a write")
        node.kill()
        node.start(words, **how).shows(count=count + 1, state="serving")

    def single(self, kind, folder):
        self.unpack_crashes("d7fe89e8-bugs")
        return self.at_home(kind, f"1/{folder}", 76)

    def test_a_node_of_rguard_main_and_its_history(self):
        self.tally_goes_on("d7fe89e8-tally", "127.20.1.63")
        self.shell("rguard-status --history 1", 0, r"(?s)0\.9\.0.*without a stop")

    def test_a_crash_that_may_have_been_a_wild_write(self):
        """A sole voter rebuilds its database at once after such a crash."""
        node = self.single(Engine, "wild").start("durable", env=HEAP)
        self.assertEqual(node.discards(), 1)
        self.goes_on(node, "durable", 2, env=HEAP)

    def test_a_mended_engine_applies_the_entry_whose_failure_has_lasted(self):
        self.goes_on(self.single(Tables, "lasting").start(""), "", 2)

    def test_the_entry_that_has_met_a_shortage_is_applied(self):
        node = self.single(Engine, "shortage").start("immune")
        self.assertFalse(list(node.home.glob("data/shortage-*")))
        self.goes_on(node, "immune", 2)

    def test_a_snapshot_whose_digest_never_matched_opens_only_without_comparisons(self):
        """Its program had no defaults, so each load raised only an alarm. The word sets digest_every to UINT_MAX."""
        node = self.single(Engine, "unmatched")
        await_event(node.start("", ready=False), "wrong_load", refused=True)
        self.assertNotEqual(node.exit_code(), 0)
        self.goes_on(node.start("uncompared"), "uncompared", 4)
        # Two new snapshots replace those that do not match, and the comparisons can then be turned on.
        for _ in range(2):
            until(lambda: node.ask("put nothing").startswith("OK"), "a write")
            until(lambda: run(f"rguard-member {node.peers} snapshot 1")[0] == 0, "a snapshot")
        node.kill()
        self.goes_on(node.start(""), "", 7)

    def test_a_member_that_another_build_has_contradicted(self):
        """The first member had got the fix of a bug that doubles a bonus. It goes back to the others' program."""
        self.unpack("d7fe89e8-bugs")
        account = type("Account", (MainNode,), {"program": "account-memory-bug"})
        cluster = self.place(RaftCluster(self, kind=account), 77)
        self.assertTrue(cluster.nodes[0].files("contradicted-*"))
        for balance in 2002, 3002:
            cluster.start()
            for node in cluster.settle().nodes:
                self.assertEqual(node.send("?"), str(balance))
            self.assertEqual(cluster.nodes[0].send("add 1000"), str(balance + 1000))
            cluster.kill()
        self.assertFalse(cluster.nodes[0].files("contradicted-*", "quarantine-*"))

    def test_members_that_have_met_their_successor(self):
        """The first member is that successor, and stays down. The third has been resumed."""
        self.unpack("replaced")
        cluster = self.place(RaftCluster(self, kind=MainNode), 90)
        _, replaced, resumed = cluster.nodes
        cluster.start(replaced, resumed)
        self.assertEqual(replaced.get("/ready"), (503, "replaced\n"))
        self.expect(0, "^member 2 resumes.*\nresume: done", f"rguard-member {replaced.address} resume")
        until(lambda: resumed.send("?") == "55", "the old sum")

    def times_go_on(self, directory):
        """The first command has no time, the second is in the snapshot, and the third in the log."""
        node, keys, time = self.rocksdb_node("rocksdb-ledger", 72), "OK a=1 b=2 c=3", 1799513867612
        for key in "de":
            node.start(f"--dir {directory}", TIME_VERSION="1")
            self.assertEqual(node.send("R scan 0 - -"), keys)
            self.assertGreaterEqual(int(node.send("R time 0 - -").split()[1]), time)
            before, time = time, int(node.send(f"W put 0 {key} 4 time 0 - -").split()[1])
            self.assertGreaterEqual(time, before)
            keys += f" {key}=4"
            node.stop()
            self.assertNotRegex(node.log.read_text(), "damaged|is wrong")

    def test_commands_with_a_time(self):
        self.unpack("d7fe89e8-timed")
        self.times_go_on("1/timed")

    def test_a_backup_of_commands_with_a_time(self):
        self.unpack("d7fe89e8-timed")
        self.shell("rguard-backup restore 1/backup restored --id 1 --peers 1=127.20.1.72:7101")
        self.times_go_on("restored")


class RocksDB(Fixtures):
    """The example of release 0.7, or the adapter of a later one, has written these databases."""
    FAMILIES = "R scan 0 - z scan 1 - - scan 2 - -"

    def opens_whole(self, fixture, program, name, host, ask, pairs, outside=False):
        """The node keeps its database at two starts, since a rebuild would hide that it cannot be opened. It then
        starts from the fixture's snapshot alone, once without a database, and once with one that does not open.
        A database of 0.8 has no marker, so outside the directory that needs one start of this release first.
        Each start takes the key z, which `ask` leaves out."""
        node, folder = self.rocksdb_node(program, host), Path(f"1/{name}-db" if outside else f"1/{name}/db").resolve()
        put, get = ("SET z 9", "GET z") if program == "example-rocksdb" else ("W put 0 z 9", "R get 0 z -")
        for state in "as it was", "opened before", "lost", "corrupt":
            if state != "opened before":
                self.unpack(fixture)
            if state == "lost":
                shutil.rmtree(folder)
            if state == "corrupt" and outside and not (folder / "RAFTGUARD").exists():
                node.start(f"--dir 1/{name}", FOLDER=str(folder)).send(ask)
                node.stop()
            if state == "corrupt":
                (folder / "CURRENT").write_text("damaged")
            await_address(f"127.20.1.{host}")
            node.start(f"--dir 1/{name}", FOLDER=str(folder) if outside else None)
            self.assertEqual(node.send(ask), pairs, state)
            if state == "opened before":
                self.assertEqual(node.send(get), "OK 9")
            self.assertEqual(node.send(put), "OK")
            node.stop()
            self.assertEqual("is kept" in node.log.read_text(), state not in ("lost", "corrupt"), node.log.read_text())

    def test_the_example_of_0_7(self):
        self.opens_whole("4e176879-database", "example-rocksdb", "example", 57, "SCAN a z 9", "OK 2 c 3 d 4")

    def test_the_example_of_0_8(self):
        self.opens_whole("61fd5466-rocksdb", "example-rocksdb", "example", 45, "SCAN a z 9", "OK 2 c 3 d 4")

    def test_the_example_of_0_9(self):
        self.opens_whole("d7fe89e8-rocksdb", "example-rocksdb", "example", 70, "SCAN a z 9", "OK 2 c 3 d 4")

    def test_the_example_with_the_digest_of_0_7(self):
        self.opens_whole("61fd5466-rocksdb", "example-rocksdb", "content", 36, "SCAN a z 9", "OK 2 d 4 e 5")

    def test_the_example_with_an_upgrade_in_its_log(self):
        self.opens_whole("d7fe89e8-rocksdb", "example-rocksdb", "content", 36, "SCAN a z 9", "OK 3 d 4 e 5 f 6")

    def test_three_families_outside_the_directory(self):
        for fixture, host in ("61fd5466-rocksdb", 46), ("d7fe89e8-rocksdb", 71):
            self.opens_whole(fixture, "rocksdb-ledger", "families", host, self.FAMILIES,
                             "OK a=1 e=5 c=3 f=6 bb=2 d=4 g=7", outside=True)

    def test_a_cluster_that_goes_on_with_the_indexes_of_an_earlier_one(self):
        """Its log has the last of these commands, which a start applies again."""
        self.opens_whole("offset", "rocksdb-ledger", "offset", 94, "R scan 1 - -", "OK 4=a 5=b 8=c 9=d", outside=True)

    def test_a_database_that_has_founded_its_cluster(self):
        self.opens_whole("61fd5466-rocksdb", "rocksdb-ledger", "imported", 46, self.FAMILIES,
                         "OK a=default b=2 a=blobs", outside=True)
