# SPDX-License-Identifier: Apache-2.0
"""Backups over the network and through pipes, and archives that follow. SEED chooses other histories."""
import contextlib
import json
import os
import pty
import random
import re
import signal
import socket
import struct
import subprocess
import time
from pathlib import Path
from unittest import mock

from account import AccountTest
from cluster import (BIN, TREE, ClusterTest, KvCluster, MainNode, Node, RaftCluster, in_threads, lengthy, member_list,
                     run, until)
from test_links import ALONE, LinksTest, Tables
from test_old_peer import crc32c

SHORT_PERIODS = "raftlog/backup.period=return"


class Follower(Node):
    def __init__(self, test, source, folder="archive"):
        super().__init__(0, f"{folder}.log")
        self.test, self.source, self.folder = test, source, folder

    def start(self, flags="", failpoints="", **env):
        self.spawn([BIN / "rguard-backup", "archive", self.source, self.folder, "--follow", *flags.split()],
                   {"RGUARD_FAILPOINTS": failpoints, **env})
        self.test.addCleanup(self.process.wait)
        self.test.addCleanup(self.process.kill)
        return self

    def files(self, pattern):
        return sorted(Path(self.folder).glob(f"cluster-*/{pattern}"))

    def listed(self):
        return run(f"rguard-backup list {self.folder}")[1]

    def gets(self, text):
        until(lambda: self.test.assertTrue(self.runs(), self.log.read_text()) or text in self.listed(), text)

    def date(self):
        code, said = run(f"rguard-backup metrics {self.folder}")
        return int(said.split()[-1]) if code == 0 else 0


class Tally(ClusterTest):
    def restored(self, words, before=""):
        """Returns the sum that a node has after a restore of these files."""
        node = MainNode(self)
        self.shell(f"{before} rguard-backup restore {words} {node.dir} --id 1 --peers 1={node.address}")
        return node.start().send("?")

    def alone(self, flags=""):
        node = MainNode(self).start(flags)
        self.assertEqual(node.send("5"), "5")
        return node


class Saving(Tally):
    def test_any_member_leads_to_every_acknowledged_write(self):
        self.expect(0, "^", "example-tally keygen key")
        self.expect(0, "^", "example-tally keygen wrong")
        cluster = RaftCluster(self, "--key-file key", kind=MainNode).found()
        leader, follower, last = cluster.roles()
        self.assertEqual(leader.send("5"), "5")
        cluster.change("snapshot")
        self.assertEqual(leader.send("2"), "7")
        self.shell(f"rguard-backup save {follower.address} new --key-file key", 0, r"snapshot at [1-9]")
        self.shell(f"RGUARD_KEY_FILE=key rguard-backup save {member_list(cluster.nodes)} old --oldest", 0, "from 1 to")
        self.shell(f"rguard-backup archive {last.address} {leader.address} archive --key-file key")
        self.assertEqual([self.restored(file) for file in ("new", "old", "archive")], ["7"] * 3)
        for flags in "", "--key-file wrong":
            self.shell(f"timeout 20 rguard-backup save {leader.address} stolen {flags}", 1, "their --key-file")
        # It still takes itself for the leader.
        follower.kill(), last.kill()
        self.shell(f"rguard-backup save {leader.address} stale --key-file key --timeout 1", 1)
        self.assertEqual([*Path().glob("st[oa]le*")], [])

    def test_a_certificate_has_to_be_of_the_cluster(self):
        def issue(name, dns):
            self.expect(0, "^", "openssl req -x509 -newkey ed25519 -noenc -CA node.pem -CAkey node.key "
                        f"-subj /CN=n -addext subjectAltName=DNS:{dns} -keyout {name}.key -out {name}.pem")
            return f"--cert {name}.pem --cert-key {name}.key --ca node.pem"
        node = self.alone(own := issue("own", "raftguard-1.prod"))
        self.shell(f"rguard-backup save {node.address} file {own}")
        for flags in issue("alien", "raftguard-1.test"), issue("web", "www.prod"):
            self.shell(f"rguard-backup save {node.address} stolen --timeout 1 {flags}", 1)
        self.assertEqual(self.restored("file"), "5")

    def test_without_a_key_another_user_gets_nothing(self):
        other = "setpriv --reuid=2000001 --regid=2000001 --clear-groups"
        if run(f"{other} true")[0] != 0:
            self.skipTest("needs root, and setpriv")
        node = self.alone()
        self.shell(f"chmod 711 .; install {BIN}/rguard-backup .")
        self.shell(f"{other} ./rguard-backup save {node.address} - --timeout 1 >stolen", 1, "same user")
        self.assertEqual(Path("stolen").read_bytes(), b"")

    def test_pipes(self):
        node = self.alone()
        for source in node.address, node.dir:
            self.shell(f"rguard-backup save {source} - | gzip >packed", 0, "last index")
            self.shell("zcat packed | rguard-backup check -", 0, "may be from 1")
            self.shell("zcat packed | rguard-backup list -", 0, r"command \\x05")
            self.assertEqual(self.restored("-", "zcat packed |"), "5")
            self.shell(f"rguard-backup save {source} - >/dev/full", 1, "standard output: not written")
        self.shell("zcat packed >file")
        self.assertEqual(self.restored("- <file"), "5")
        for damage in "head -c -1 file", "cat file file", "true":
            self.shell(f"{damage} | rguard-backup check -", 1, "standard input: (damaged|not a backup)")
            self.shell(f"{damage} | rguard-backup restore - new --id 1 --peers 1=127.0.0.1:1", 1, "damaged|not a")
        self.assertFalse(Path("new").exists())
        ends = pty.openpty()
        for end in ends:
            self.addCleanup(os.close, end)
        self.assertEqual(subprocess.run([BIN / "rguard-backup", "save", node.address, "-"], stdout=ends[1],
                                        stderr=subprocess.DEVNULL).returncode, 64)

    @lengthy
    def test_bad_usage_changes_nothing(self):
        at = MainNode(self).address
        for words in (f"save {at} f --stopped", f"save {at} {at}", f"save {at} d f", "save d d f", "save d f --follow",
                      "save d f --key-file k", "archive d f --group 1", "archive d f --timeout 1", f"archive {at} -",
                      f"save {at} f --cert c", f"save {at} f --timeout 0", "check - -", "save - f",
                      f"archive {at} f --follow --json", "restore d - --id 1 --peers 1=127.0.0.1:1"):
            self.shell(f"rguard-backup {words}; code=$?; [ ! -e f ] && exit $code", 64)
        self.shell(f"rguard-backup archive {at} f --follow --timeout 1", 1, "refused; give the peer port")
        self.shell(f"rguard-backup save {self.alone().address} f --group 1 --timeout 1", 1, "no groups$")
        self.assertFalse(Path("f").exists())

    def test_a_caller_that_reads_nothing_costs_no_memory(self):
        def frame(kind, body):
            head, rest = struct.pack("<4sHHI", b"RGF1", 1, kind, len(body)), bytes(24) + body
            return head + struct.pack("<I", crc32c(head + rest)) + rest
        node = self.alone()
        before, asks = node.kib("VmHWM"), 1000 * frame(62, struct.pack("<I116x", 1))
        with socket.create_connection(node.address.split(":"), 30) as sock, self.assertRaises(ConnectionError):
            sock.sendall(frame(32, struct.pack("<II24x8s4xI28x", 0, 4, b"RGSTATUS", 9)))
            while True:
                sock.sendall(asks)
                self.assertLess(node.kib("VmHWM") - before, 32 << 10)
        self.shell(f"rguard-backup save {node.address} file")

    @lengthy
    def test_a_cluster_that_is_slow_to_answer(self):
        cluster = RaftCluster(self, size=1).found()
        node, = cluster.nodes
        cluster.write()
        cluster.change("snapshot")
        self.arm(node, "raftlog/accept", "sleep(300)")
        self.shell(f"rguard-backup archive {node.address} archive")
        self.shell("rguard-backup check archive")

    @lengthy
    def test_a_node_of_the_last_release_says_what_to_do(self):
        node = KvCluster(self, version="0.9", size=1).found().leader()
        self.shell(f"rguard-backup save {node.address} file", 1, r"release 0\.9.*Upgrade it, or back up its directory")
        self.shell(f"rguard-backup archive {node.dir} archive --follow --timeout 1", 1, r"0\.9")


class Following(Tally):
    @lengthy
    def test_the_files_do_not_grow_with_the_rounds(self):
        node = self.alone()
        followers = Follower(self, node.address, "a").start(), Follower(self, node.dir, "b").start()
        for number in range(1, 5):
            total = node.send(str(number))
            for follower in followers:
                follower.gets(f"command \\x0{number}")
        for follower in followers:
            self.assertEqual(self.restored(follower.folder), total)
            self.assertLessEqual(len(follower.files("log-*")), 2)  # A period may have ended.

    @lengthy
    def test_it_goes_on_without_writes_and_through_a_restart(self):
        node = self.alone()
        followers = Follower(self, node.address, "a").start(), Follower(self, node.dir, "b").start()
        dates = {follower: until(follower.date) for follower in followers}
        until(lambda: all(follower.date() > date for follower, date in dates.items()), "later dates")
        node.stop()
        until(lambda: "trying again" in followers[0].log.read_text())
        self.assertEqual(node.start().send("2"), "7")
        for follower in followers:
            follower.gets("command \\x02")

    @lengthy
    def test_a_torn_round_is_left_out_and_damage_is_reported(self):
        node = self.alone()
        follower = Follower(self, node.address).start()
        for number in 5, 6, 7:
            number == 5 or node.send(str(number))
            follower.gets(f"command \\x0{number}")
        follower.kill()
        piece, = follower.files("log-*-open")
        intact = piece.read_bytes()
        last = intact.rindex(b"RGROUND1")
        for torn in intact[:-1], intact[:last + 9], intact[:last] + bytes(99), intact[:-9] + bytes(9):
            piece.write_bytes(torn)
            self.assertEqual(self.restored("archive"), "11")
        piece.write_bytes(intact[:last - 9] + bytes(9) + intact[last:])
        self.shell("rguard-backup check archive", 1, "damaged")
        piece.write_bytes(intact[:-1])
        self.shell(f"cp -a archive copy; rguard-backup archive {node.dir} archive; cp -a archive/. copy")
        self.assertEqual((follower.files("*-open"), self.restored("archive"), self.restored("copy")), ([], "18", "18"))

    def test_a_damaged_piece_is_fetched_anew(self):
        node = self.alone()
        follower = Follower(self, node.address).start(failpoints="raftlog/backup.piece=return")
        until(lambda: follower.files("log-*[0-9]"))[0].write_bytes(bytes(999))
        until(lambda: node.send("0") and follower.files("*.damaged"), "the damage to be found")
        self.assertEqual(node.send("2"), "7")
        follower.gets("command \\x02")
        follower.gets("command \\x05")
        follower.kill()
        self.assertEqual(self.restored("archive"), "7")

    @lengthy
    def test_a_directory_that_was_put_back_is_not_current(self):
        node = self.alone()
        node.stop()
        self.shell(f"cp -a {node.dir} earlier")
        node.start()
        self.assertEqual([node.send("1") for _ in range(9)][-1], "14")
        self.assertEqual(node.send("2"), "16")
        follower = Follower(self, node.dir).start()
        follower.gets("command \\x02")
        until(follower.date)
        with follower.frozen():
            node.stop()
            self.shell(f"rm -r {node.dir}; mv earlier {node.dir}")
            self.assertEqual(node.start().send("3"), "8")
        until(lambda: re.search("is behind|does not have the history", follower.log.read_text()), "a complaint")

    def test_a_full_disk_ends_it_and_costs_nothing(self):
        node = self.alone()
        follower = Follower(self, node.address).start()
        follower.gets("command \\x05")
        self.shell(f"prlimit --pid {follower.process.pid} --fsize={follower.files('log-*')[0].stat().st_size + 70}")
        self.assertEqual(node.send("2"), "7")
        self.assertEqual((follower.process.wait(30), self.restored("archive")), (1, "5"))
        follower.start().gets("command \\x02")

    @lengthy
    def test_the_shipped_commands_follow(self):
        self.expect(0, "^", "example-tally keygen key")
        node = self.alone("--key-file key")
        unit = re.search(r"ExecStart=/usr/local/bin/(.*)", (TREE / "deploy/rguard-archive@.service").read_text())[1]
        unit = unit.replace("${KEEP}", "12").replace("${SOURCE}", str(node.dir)).replace("%S/raftguard-backups/%i", "a")
        pod = " ".join(re.findall(r"- (\S+)\n", (TREE / "deploy/archive.yml").read_text().partition("args:")[2]))
        pod = re.sub(r"rguard-kv-\S+", node.address, pod).replace("/secret/cluster.", "")
        pod = pod.replace("/backups/archive", "b")
        for line, folder in (unit, "a"), (f"rguard-backup {pod}", "b"):
            follower = Follower(self, None, folder)
            follower.spawn(f"{BIN}/{line}".split())
            self.addCleanup(follower.kill)
            follower.gets("command \\x05")

    @lengthy
    def test_another_cluster_at_the_address_ends_it_and_costs_nothing(self):
        node = self.alone()
        follower = Follower(self, node.address).start()
        follower.gets("command \\x05")
        first, = Path("archive").glob("cluster-*")
        node.stop()
        self.shell(f"rm -r {node.dir}")
        node.start()
        self.assertEqual(follower.process.wait(30), 1)
        cluster = re.search(r"--cluster (\w+)", follower.log.read_text())[1]
        self.assertEqual(node.send("1"), "1")
        follower.start(f"--cluster {cluster}").gets("command \\x01")
        self.assertEqual((self.restored(first), self.restored("archive")), ("5", "1"))


class SlowSnapshots(LinksTest):
    def begin(self, failpoints=""):
        self.node = self.filled()
        with mock.patch.dict(os.environ, RGUARD_FAILPOINTS_SOCK="fp.sock"):
            self.node.start(ALONE, failpoints)
        return Follower(self, self.node.peers).start()

    def reads(self, verb, words):
        """Controls the failpoint at which the node reads a snapshot for the tool."""
        self.tool(f"rguard-fp -s {self.node.home.name}/fp.sock {verb} raftlog/backup.file {words}")

    def pass_by(self):
        """Writes until the node has compacted all present entries."""
        self.renew(self.node)
        self.renew(self.node)

    @lengthy
    def test_the_log_is_fetched_meanwhile(self):
        def fetched():
            return sum(file.stat().st_size for file in follower.files("log-*"))
        follower = self.begin("raftlog/backup.file=pause")
        self.reads("wait", "--paused 1 --timeout 30s")
        first = self.node.snapshots()[-1]
        while self.node.snapshots()[0] < first + 8:
            before = until(fetched)
            self.write([self.node], 2)
            until(lambda: fetched() > before, "a round")
        self.assertEqual([file for file in follower.files("*") if ".part-" not in file.name], [])
        self.reads("set", "off")
        until(lambda: follower.files("tail"))
        listed = [int(line.split()[0]) for line in follower.listed().splitlines()]
        self.assertTrue(listed[0] <= first + 1 and listed[-1] >= first + 8)
        self.assertNotIn("compacted", follower.log.read_text())

    def test_the_log_is_shown_if_the_cluster_ends_while_its_snapshot_is_stored(self):
        node = self.filled().start("links_alone")
        self.write([node], 1, "+last")
        # The first change makes the folder. All others are of the snapshot, and the node is needed up to the last.
        follower = Follower(self, node.peers).start(failpoints="raftlog/backup.name=13*off->1*pause",
                                                    RGUARD_FAILPOINTS_SOCK="tool.sock")
        until(lambda: follower.files("snapshot-*.part-*") and follower.files("log-*.part-*"), "both drafts")
        self.tool("rguard-fp -s tool.sock wait raftlog/backup.name --paused 1 --timeout 30s")
        until(lambda: b"+last" in follower.files("log-*")[0].read_bytes(), "the last write")
        node.kill()
        until(lambda: "trying again" in follower.log.read_text())
        self.tool("rguard-fp -s tool.sock set raftlog/backup.name off")
        follower.gets("+last")

    @lengthy
    def test_one_gap_is_told_and_two_in_a_row_are_a_failure(self):
        follower = self.begin()
        # Until it writes the tail, it may hold a snapshot, which the node then keeps.
        date = until(lambda: follower.files("tail") and follower.date())
        for _ in range(2):
            with follower.frozen():
                self.pass_by()
                ended = int(time.time())
            date = until(lambda: (now := follower.date()) > max(date, ended) and now, "a current archive")
        self.assertEqual(follower.log.read_text().count("there is a gap"), 2)
        self.reads("set", "pause")
        with follower.frozen():
            self.pass_by()
        self.reads("wait", "--paused 1 --timeout 30s")
        with follower.frozen():
            self.pass_by()
            self.reads("set", "off")
        self.assertEqual(follower.process.wait(30), 1)
        self.assertIn("twice in a row", follower.log.read_text())
        self.tool("rguard-backup check archive")


class Linked(LinksTest):
    def restore(self, source):
        node = Tables(self)
        self.tool(f"rguard-backup restore {source} {node.home}/data --id 1 --peers 1={node.peers}")
        self.is_whole(node.start("links_alone"), self.count)

    @lengthy
    def test_tables_travel_once_also_from_a_group(self):
        for words, flags in ("", ""), ("host", "--group 1"):
            node = self.filled(f"{ALONE} {words}").start(f"{ALONE} {words}")
            self.tool(f"rguard-backup save {node.peers} file{words} {flags}")
            self.restore(f"file{words}")
            self.tool(f"rguard-backup archive {node.peers} a{words} {flags}")
            tables = {file: file.stat().st_ino for file in Path(f"a{words}").glob("*/linked-*")}
            self.renew(node)
            self.tool(f"rguard-backup archive {node.peers} a{words} {flags}")
            self.assertTrue(tables and all(file.stat().st_ino == inode for file, inode in tables.items()))
            self.count = node.info()["count"]
            self.restore(f"a{words}")
        self.assertIn("--group", self.tool(f"rguard-backup save {node.peers} none", 1))
        self.assertIn("--group", self.tool(f"rguard-backup archive {node.data} none --follow", 1))

    def test_a_dead_tool_holds_no_snapshot(self):
        node = self.filled().start(ALONE)
        line = BIN / "rguard-backup", "save", node.peers, "-"
        tool = self.enterContext(subprocess.Popen(line, stdout=subprocess.PIPE, pipesize=4096))
        self.addCleanup(tool.kill)
        tool.stdout.read(1)
        held = node.snapshots()[-1]
        until(lambda: self.write([node], 1) or len([index for index in node.snapshots() if index > held]) == 2)
        self.assertIn(held, node.snapshots())
        tool.kill()
        self.renew(node)


class Blocked(AccountTest):
    def test_the_engines_have_no_part(self):
        nodes = self.found("--on-repeat tolerate", READER="command")
        self.deposits(nodes[0], 2)
        self.spoil(nodes[0])
        with contextlib.suppress(OSError):
            nodes[0].send("audit", 0.1)
        until(lambda: all(node.events("blocked") for node in nodes), "blocked engines")
        for command in "save", "archive":
            self.shell(f"rguard-backup {command} {nodes[1].address} {command}")
            self.shell(f"rguard-backup list {command}", 0, r"(?s)add 1000.*add 1000.*bonus 1.*audit")

    def test_an_unconfirmed_snapshot_stays_on_its_node(self):
        node, = self.found(size=1)
        self.deposits(node, 2)
        self.cluster.change("snapshot")
        index = int(node.files("snapshot-*")[0].name.split("-")[1])
        self.shell(f"rguard-backup save {node.address} sound", 0, f"snapshot at {index}")
        (node.dir / f"withheld-{index}").touch()
        self.shell(f"rguard-backup save {node.address} withheld", 0, "snapshot at 0")


class InMemory(AccountTest):
    """The model is what the clients were told: each deposit has its own number, and gets the balance."""
    FOLLOWS_DIRECTORY = False

    def write(self):
        number = next(self.cluster.numbers)
        with contextlib.suppress(OSError):
            reply = random.choice(self.cluster.nodes).send(f"add {number % 997 + 1} n{number} {'x' * 200}")
            if reply.isdigit():
                self.balances[number] = int(reply)

    def restored(self, flags=""):
        node = self.cluster.kind(self)
        self.shell(f"rguard-backup restore copy {node.dir} --id 1 --peers 1={node.address} {flags}")
        balance = node.start(READER="command").balance()
        self.assertEqual(node.files("bundle-*"), [])
        node.kill()
        return balance

    def check(self):
        """Restores what the follower has left. A command that was repeated counts at its first entry."""
        self.shell("rm -rf copy; cp -a archive copy")
        spans = json.loads(self.shell("rguard-backup check copy --json"))["spans"]
        indexes, listed = {}, self.shell("rguard-backup list copy")
        for index, number in re.findall(r"^(\d+) command .*?add \d+ n(\d+) ", listed, re.M):
            indexes.setdefault(int(number), int(index))
        fit = [number for number, index in indexes.items() if number in self.balances and
               any(span["earliest_index"] <= index <= span["last_index"] for span in spans)]
        number = self.random.choice(fit)
        self.assertEqual(self.restored(f"--to-index {indexes[number]}"), self.balances[number])
        last = max(indexes, key=indexes.get)
        # The answer to the last command may have been lost with its node.
        self.assertEqual(balance := self.restored(), self.balances.get(last, balance))
        return balance

    def catch_up(self):
        count = len(self.balances)
        until(lambda: len(self.balances) > count + 3, "writes")
        self.follower.gets(f" n{max(self.balances.copy())} ")

    def snapshot(self):
        self.cluster.change("snapshot")

    def kill_the_leader(self):
        self.restart(self.cluster.leader())

    def kill_the_source(self):
        self.restart(self.cluster.nodes[0])

    def restart(self, node):
        node.kill()
        self.cluster.start(node, READER="command")
        self.cluster.settle()

    def reject(self):
        self.spoil(self.cluster.leader())
        with contextlib.suppress(OSError):
            self.cluster.leader().send("audit")
        self.follower.gets(" rejects ")
        self.cluster.settle()

    def test_every_point_restores(self):
        seed = os.environ.get("SEED", "1") + type(self).__name__
        self.random, self.balances = random.Random(seed), {}
        self.found("--snapshot-threshold 60", READER="command")
        nodes = self.cluster.nodes
        self.follower = Follower(self, nodes[0].dir if self.FOLLOWS_DIRECTORY else member_list(nodes))
        steps = [self.snapshot, self.kill_the_leader, self.reject]
        steps.append(self.kill_the_source if self.FOLLOWS_DIRECTORY else self.snapshot)
        self.random.shuffle(steps)
        for step in steps:
            with in_threads([self.write], 0.002):
                self.follower.start("--keep 2", f"raftlog/backup.piece=50%return;{SHORT_PERIODS}")
                self.catch_up()
                step()
                self.catch_up()
                self.follower.kill()
                site = self.random.choice(["raftlog/backup.name", "raftlog/backup.round"])
                kill = f"{site}={self.random.randrange(1, 6)}*off->kill"
                self.follower.start("--keep 2", f"raftlog/backup.piece=return;{SHORT_PERIODS};{kill}")
                self.assertEqual(self.follower.process.wait(30), -signal.SIGKILL, self.follower.log.read_text())
            self.check()
        # RocksDB's snapshots are larger than all this log.
        self.follower.start("--keep 2", f"raftlog/backup.piece=return;{SHORT_PERIODS}")
        until(lambda: self.store != "memory" or self.write() or not self.follower.files(f"log-{0:020}-*"), "a deletion")
        count = len(self.balances)
        until(lambda: self.write() or len(self.balances) > count, "a write")
        self.follower.gets(f" n{max(self.balances)} ")
        self.follower.kill()
        self.assertEqual(self.check(), self.cluster.leader().balance())


@lengthy
class OnRocksDB(InMemory):
    store = "rocksdb"


@lengthy
class FromADirectory(InMemory):
    FOLLOWS_DIRECTORY = True
