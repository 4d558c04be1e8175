# SPDX-License-Identifier: Apache-2.0
"""engine.after_restore, with stamped_program.c. An engine that asks adds 1000 to its sum after each restore."""
import os
import random
import re
import shutil
import unittest

from cluster import (BIN, NO_WATCHDOG, ClusterTest, MainNode, RaftCluster, free_port, member_list, release, stays,
                     until)

HEAP = {} if "TSAN_OPTIONS" in os.environ else {"LD_PRELOAD": str(BIN.parent / "librguard-heap.so")}
ASKS = {"VERSION": "1", "AFTER_RESTORE": "1000"}
HELD = "raftlog/propose.restored"


class Tally(MainNode):
    program = "stamped-program"

    def line(self, flags, members=None):
        return super().line(f"{NO_WATCHDOG} --digest-every 1 {flags}", members)

    def sum(self):
        return int(until(lambda: re.fullmatch(r"\d+", self.send("?")), "the sum")[0])

    def add(self, amount):
        self.sum()
        self.test.assertRegex(self.send(amount), r"^\d+$")


class Ledger(MainNode):
    program = "rocksdb-ledger"


class RestoreTest(ClusterTest):
    def found(self, size, kind=Tally, **env):
        self.cluster = RaftCluster(self, size=size, kind=kind).found(**env)
        return self.cluster.nodes

    def save(self, name="backup"):
        self.shell(f"rm -f {name} && rguard-backup save {self.cluster.leader().dir} {name} --oldest")

    def restore(self, source="backup", flags=""):
        self.cluster.kill()
        same = ""
        for node in self.cluster.nodes:
            shutil.rmtree(node.dir)
            said = self.shell(f"rguard-backup restore {source} {node.dir} --id {node.id} "
                              f"--peers {member_list(self.cluster.nodes)} {flags} {same}")
            same = "--cluster " + re.search(r"^cluster (\w+)", said, re.M)[1]

    def recover(self, node):
        self.cluster.kill()
        self.shell(f"rguard-recover {node.dir} --new-cluster --accept-data-loss")
        self.cluster.nodes = [node]

    def restored(self, size, **env):
        """Returns nodes that are not started yet, and have the sum 5 in their backup."""
        nodes = self.found(size, **env)
        nodes[0].add(5)
        self.save()
        self.restore()
        return nodes

    def snapshot(self, node):
        until(lambda: self.cluster.member_tool(f"snapshot {node.id}")[0] == 0, "a snapshot")

    def have(self, expected, nodes=None):
        for node in nodes or self.cluster.nodes:
            self.assertEqual(node.sum(), expected)
            self.assertNotRegex(node.log.read_text(), "diverged|violation=")


class Once(RestoreTest):
    def test_any_row_of_restores_recoveries_and_kills(self):
        seed = int(os.environ.get("RGUARD_TEST_SEED", 1))
        draw = random.Random(seed)
        node, = self.found(1, **ASKS)
        expected = 0

        def restores(source):
            if source == "archive":
                self.shell(f"rm -rf archive && rguard-backup archive {node.dir} archive")
            else:
                self.save()
            self.restore(source)
            return 1000

        def recovers_twice():
            self.recover(node)
            self.recover(node)
            return 1000

        steps = [lambda: restores("backup"), lambda: restores("archive"), lambda: self.recover(node) or 1000,
                 recovers_twice, lambda: self.snapshot(node) or 0, lambda: 0]
        for number, step in enumerate(draw.sample(2 * steps, 2 * len(steps))):
            with self.subTest(seed=seed, step=number):
                if draw.random() < 0.5:
                    node.add(1)
                    expected += 1
                expected += step()
                for _ in range(draw.randint(1, 2)):
                    node.kill()
                    self.cluster.start(**ASKS)
                self.have(expected)

    def test_a_quorum_is_enough_and_later_members_get_the_same(self):
        timed = ASKS | {"TIME": "1"}
        *quorum, late = self.restored(3, **timed)
        self.cluster.start(*quorum, **timed)
        self.have(1005, quorum)
        self.cluster.start(late, **timed)
        self.have(1005)
        self.recover(late)
        self.cluster.start(**timed)
        self.have(2005)
        new = self.cluster.new_node()
        self.cluster.start(new, members=f"--address {new.address} --join {late.address}", **timed)
        self.cluster.change(f"promote {new.id}")
        self.have(2005)

    def test_it_follows_the_index_at_which_a_restore_stops(self):
        node, = self.restored(1)
        self.cluster.start(**ASKS)
        node.add(7)
        self.save()
        indexes = [int(line.split()[0]) for line in self.shell("rguard-backup list backup").splitlines()]
        _, told, seven = indexes
        for index, expected in (told - 1, 1005), (seven - 1, 2005), (seven, 2012):
            self.restore(flags=f"--to-index {index}")
            self.cluster.start(**ASKS)
            self.have(expected)

    def test_nothing_overtakes_it(self):
        """The failpoint stands for a full disk, or for clocks that are not known yet."""
        for size in 1, 3:
            nodes = self.restored(size)
            self.cluster.start(**ASKS, RGUARD_FAILPOINTS=f"{HELD}=errno(ENOSPC)")
            leader = self.cluster.leader()
            self.assertRegex(leader.send(1), "^ERR")
            clients = [node.socket() for node in nodes]
            for client in clients:
                client.sendall(b"?\n")
            self.assertNotEqual(self.cluster.member_tool(f"snapshot {leader.id}")[0], 0)
            for node in nodes:
                self.arm(node, HELD, "off")
            for client in clients:
                self.assertRegex(client.recv(99), b"^1005\n|^ERR")
            self.have(1005)
            self.cluster.kill()

    @unittest.skipUnless(HEAP, "needs the guarded heap")
    def test_it_is_rejected_like_a_command(self):
        node, = self.restored(1)
        for amount in str(2**64 - 1), "1000":  # The first is a poison pill.
            node.kill()
            self.cluster.start(**HEAP, VERSION="1", AFTER_RESTORE=amount)
            self.assertEqual(node.sum(), 5)
            self.assertRegex(node.log.read_text(), r"entry \d+ is rejected")

    def test_one_that_cannot_be_logged_is_refused(self):
        self.expect(1, "after_restore must fit", f"env AFTER_RESTORE=1 ENTRY_BYTES=47 {BIN}/{Tally(self).line('')}")

    def test_a_directory_that_release_0_10_has_restored(self):
        self.cluster = RaftCluster(self, size=1, kind=Tally)
        node, = self.cluster.nodes
        self.shell(f"tar -xf $TREE/tests/fixtures/restored.tar.gz && mv 1 {node.dir} && "
                   f"rguard-recover {node.dir} --addresses 1={node.address}")
        self.cluster.start(**ASKS)
        self.have(1005)


class OlderEngines(RestoreTest):
    def test_one_that_begins_to_ask_replays_to_the_same_state(self):
        node, = self.restored(1)
        self.cluster.start()
        node.add(1)
        node.kill()
        self.cluster.start(**ASKS)
        self.have(6)

    def test_one_that_does_not_ask_gets_nothing_until_it_is_upgraded(self):
        *new, old = self.restored(3)
        self.cluster.start(*new, **ASKS)
        self.have(1005, new)
        self.cluster.start(old)
        stays(lambda: old.get("/ready")[0] != 200, "the old member to wait", 0.5)
        old.stop()
        self.cluster.start(old, **ASKS)
        self.have(1005)

    def test_the_leader_of_release_0_9_decides_for_all(self):
        library = release("0.9")
        self.shell(f"cc -w {library}/src/examples/tally.c -o old -I{library}/include -L{library} -lraftguard-main "
                   f"-Wl,-rpath,{library} -lraftguard -lmicrohttpd -luv")
        *old, new = self.restored(3)
        for node in old:
            node.program = os.path.abspath("old")
        self.cluster.start(*old)
        old[0].add(1)
        self.cluster.start(new, **ASKS)
        self.cluster.settle().lead(new)
        self.have(6)


class OtherSetups(RestoreTest):
    @unittest.skipUnless((BIN / Ledger.program).exists(), "needs librocksdb-dev")
    def test_a_database_that_is_kept(self):
        def has(count):
            self.cluster.start(AFTER_RESTORE="add 0 restores 1")
            said = until(lambda: re.match("OK.*", node.send("R scan 0 - -")), "an answer")[0]
            self.assertEqual(said, f"OK a=1 restores={count}")
            node.stop()
        node, = self.found(1, Ledger)
        self.assertRegex(node.send("W put 0 a 1"), "^OK")
        node.stop()
        for count in 1, 2:
            self.recover(node)
            has(count)
            self.assertRegex(node.log.read_text(), r"state at entry \d+ is kept")
            has(count)

    def test_each_group_of_a_host_by_itself(self):
        address = f"127.0.0.1:{free_port()}"

        def adds(*lines):
            said = self.shell(f"printf '%s\\n' {' '.join(map(repr, lines))} | {BIN}/restored-shards host 3 1 {address}")
            return sorted(re.findall(r"^ok (\d+) \d+ \d+ (\d+)$", said, re.M))
        os.mkdir("host")
        adds("add 1 1", "add 2 2", "add 3 3")
        self.shell("rguard-backup save host/groups/1 backup && "
                   "rguard-recover host/groups/2 --new-cluster --accept-data-loss")
        looks = "add 1 0", "add 2 0", "add 3 0"
        for _ in range(2):
            self.assertEqual(adds(*looks), [("1", "1"), ("2", "1002"), ("3", "3")])
        self.shell("rm -r host && mkdir -p host/log host/groups && "
                   f"rguard-backup restore backup host/groups/1 --id 1 --peers 1={address}")
        self.assertEqual(adds("add 1 0"), [("1", "1001")])
