# SPDX-License-Identifier: Apache-2.0
"""The stamps of commands: engine.stamp_bytes and RGUARD_ENGINE_TIME, with stamped_program.c."""
import contextlib
import os
import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

from cluster import BIN, NO_WATCHDOG, PATIENCE, ClusterTest, MainNode, RaftCluster, free_port, lengthy, stays, until
from relay import Relay

HAS_HEAP = "TSAN_OPTIONS" not in os.environ
HEAP = {"LD_PRELOAD": str(BIN.parent / "librguard-heap.so")} if HAS_HEAP else {}
EMPTY, PILL, VERSIONED, PILLS, SWITCHES, SPOILS, READS, FRAGILE, OTHER_PILL = range(0, -9, -1)
LARGE = 1000000
HEARTBEAT_MS = 20
# As the 8 bytes of a command, this amount looks like a time.
LOOKS_TIMED = 1 << 40 | 0xbc1f5
TIME = {"TIME": "1"}
BYTES = {"STAMP_BYTES": "16"}
LATER = {"VERSION": "2", "STAMP_VERSION": "2"}


def now_ms():
    return time.time_ns() // 1000000


class Stamped(MainNode):
    program = "stamped-program"

    def line(self, flags, members=None):
        return super().line(f"{NO_WATCHDOG} --events {self.event_file} {flags}", members)

    def state(self, name):
        """The page lacks the program's metrics while the state cannot be read."""
        return int(until(lambda: [value for key, value in self.metrics().items() if key == f"test_{name}"])[0])

    def write(self, amount):
        """Returns the time of the command."""
        return int(until(lambda: re.fullmatch(r"\d+", self.send(amount)), f"the command {amount}")[0])

    def rejected(self):
        return {event["index"] for event in self.events("rejected")}

    def crashes(self):
        return self.log.read_text().count("fatal fault")


class Numbered(MainNode):
    program = "stamped-program-test"


class StampTest(ClusterTest):
    def found(self, size, off="", **env):
        self.cluster = RaftCluster(self, off=off, size=size, kind=Stamped).found(**HEAP, **env)
        return self.cluster.roles()

    def needs_heap(self):
        if not HAS_HEAP:
            self.skipTest("needs the guarded heap")

    def has_right_time(self, node, amount=1):
        before = now_ms()
        return before - 1000 <= node.write(amount) <= now_ms() + 1000

    def is_refused_after_a_try(self, node, amount=PILL):
        """Sends the pill, and once more when it has been rejected."""
        self.needs_heap()
        before = node.rejected()
        with contextlib.suppress(ConnectionError):
            node.send(amount)
        until(lambda: node.rejected() > before, "the rejection")
        node.write(1)
        with contextlib.suppress(ConnectionError):
            return "refused" in node.send(amount)
        return False


class Pills(StampTest):
    def test_a_retry_is_refused_whatever_the_programs_stamp(self):
        def holds(off):
            node, = self.found(1, off, **BYTES)
            refused = self.is_refused_after_a_try(node)
            node.kill()
            return refused
        self.only_with("stamp_bytes", holds)

    def test_a_retry_is_refused_whatever_its_time(self):
        nodes = self.found(3, **TIME, **BYTES)
        self.assertTrue(self.is_refused_after_a_try(nodes[0]))
        self.assertEqual(len(nodes[0].rejected()), 1)

    def test_copies_are_rejected_with_the_first(self):
        self.needs_heap()
        for env in TIME, BYTES:
            with self.subTest(env):
                node, = self.found(1, **env)
                with contextlib.suppress(ConnectionError):
                    node.send(PILLS)
                until(lambda: node.send("?") == "1", "the command behind the pills")
                self.assertEqual((len(node.rejected()), node.crashes()), (5, 2))

    def test_only_commands_of_the_stamp_version_have_a_stamp(self):
        for needs in "0", "2":
            node, = self.found(1, **BYTES, **LATER, NEEDS=needs)
            self.assertEqual(self.is_refused_after_a_try(node), needs == "2")
            node.kill()


class Time(StampTest):
    def test_all_members_give_a_command_the_same_time(self):
        nodes = self.found(3, **TIME)
        self.assertTrue(all(self.has_right_time(node) for node in nodes))
        self.assertTrue(self.has_right_time(nodes[1], EMPTY))
        self.assertEqual(nodes[1].state("empty"), 1)
        # The time goes on without commands, and those entries are no empty commands.
        later, idle = now_ms(), nodes[0].state("idle")
        until(lambda: all(node.state("highest_ms") > later + 500 for node in nodes), "the time to advance")
        self.assertLessEqual(nodes[0].state("idle") - idle, (now_ms() - later) / 300 + 2)
        until(lambda: len({(node.state("highest_ms"), node.state("idle")) for node in nodes}) == 1, "one time")
        self.assertEqual({(node.state("empty"), node.state("untimed")) for node in nodes}, {(1, 0)})

    def test_stamps_begin_in_a_running_cluster(self):
        nodes = self.found(3, VERSION="1")
        for node in nodes:
            self.assertEqual(nodes[0].write(1), 0)
            self.assertIn("ERR", nodes[0].send(VERSIONED))
            node.stop()
            self.cluster.start(node, **HEAP, **TIME, **LATER)
            self.cluster.settle()
        stays(lambda: nodes[0].state("highest_ms") == 0, "no time before the first versioned command", 1)
        leader = self.cluster.leader()
        untimed, before = leader.write(1) or leader.state("untimed"), int(leader.send("?"))
        leader.send(SWITCHES)
        until(lambda: leader.send("?") == str(before + 1), "the command behind the first versioned one")
        self.assertTrue(all(self.has_right_time(node) for node in nodes))
        until(lambda: all(node.state("idle") > 0 for node in nodes), "the time to advance")
        self.assertEqual({node.state("untimed") for node in nodes}, {untimed})

    def test_a_new_leader_finds_in_its_log_that_stamps_have_begun(self):
        """The leader dies before the others know that the entry is committed."""
        first, *others = self.found(3)
        first.write(1)
        self.cluster.kill()
        for node in first, *others:
            self.cluster.start(node, **TIME, **LATER, **({"DIES": "1"} if node is first else {}))
        self.cluster.settle().lead(first)
        until(lambda: "no_time" in first.troubles(), "the step to be named")
        self.assertEqual([node.write(1) for node in self.cluster.nodes], [0, 0, 0])
        with contextlib.suppress(ConnectionError):
            first.send(VERSIONED)
        first.process.wait(PATIENCE)
        with ThreadPoolExecutor() as pool:
            self.assertEqual(list(pool.map(self.has_right_time, others)), [True, True])

    def test_old_entries_have_no_time_even_without_a_stamp_version(self):
        node, = self.found(1)
        self.assertEqual([node.write(5), node.write(EMPTY)], [0, 0])
        node.kill()
        self.cluster.start(node, **TIME)
        self.assertTrue(self.has_right_time(node))
        self.assertEqual((node.send("?"), node.state("untimed"), node.state("empty")), ("6", 2, 1))

    def test_a_new_cluster_has_a_time_whatever_its_stamp_version(self):
        self.assertTrue(all(self.has_right_time(node) for node in self.found(3, **TIME, **LATER)))

    def test_a_query_has_a_recent_time_and_a_flood_of_them_costs_few_entries(self):
        for node in self.found(3, **TIME)[:2]:
            node.write(1)
            began, idle = now_ms(), node.state("idle")
            while now_ms() < began + 600:
                sent = now_ms()
                until(lambda node=node: node.send("?").isdigit(), "a query")
                self.assertGreater(node.state("highest_ms"), sent - 5 * HEARTBEAT_MS)
            self.assertLessEqual(node.state("idle") - idle, (now_ms() - began) / HEARTBEAT_MS + 2)

    @lengthy
    def test_queries_succeed_although_a_commit_takes_longer_than_an_election_timeout(self):
        nodes = self.found(3, **TIME)
        nodes[0].write(5)
        for node in nodes:
            self.arm(node, "wal/device", "sleep(350ms)")
        for node in nodes:
            until(lambda node=node: node.send("?") == "5", "a query")

    def test_the_time_counts_against_the_size_of_an_entry(self):
        node, = self.found(1, **TIME, ENTRY_BYTES="1000")
        self.assertTrue(self.has_right_time(node, LARGE + 1000 - 48))
        self.assertRegex(node.send(LARGE + 1000 - 47), "ERR larger than")

    def test_a_replay_and_its_search_give_commands_their_time(self):
        self.needs_heap()
        node, = self.found(1, **TIME, **LATER)
        for amount in VERSIONED, 1, 1, SPOILS, 1, 1:
            node.write(amount)
        with contextlib.suppress(ConnectionError):
            node.send(READS)
        self.shell(f"rguard-backup export {until(lambda: node.files('bundle-*[0-9]'), 'a bundle')[0]} bug")
        settings = " ".join(f"{name}={value}" for name, value in (TIME | LATER | HEAP).items())
        self.shell(f"{settings} RGUARD_REPLAY=bug {BIN}/stamped-program --dir $(mktemp -d -p .) "
                   f"--listen 127.0.0.1:{free_port()}", 1,
                   r"the first entry after which this fails is entry \d+: \\xfb(\\xff){7}\n")

    def test_bad_settings_are_refused(self):
        for settings, said in [("STAMP_BYTES=257", "stamp_bytes is at most 256"),
                               ("TIME=1 VERSION=1 STAMP_VERSION=2", "stamp_version is at most engine.version"),
                               ("VERSION=2 STAMP_VERSION=2", "stamp_version needs stamp_bytes or RGUARD_ENGINE_TIME")]:
            self.shell(f"{settings} {BIN}/{Stamped(self).line('')}", 1, said)


class Reading(StampTest):
    def refuses(self, node, settings, said):
        self.shell(f"{settings} {BIN}/{node.line('').replace('example-tally', 'stamped-program')}", 1, said)

    def test_no_stamp_is_written_before_all_members_have_the_same_settings(self):
        # The switch is "same_reading".
        nodes = self.found(3)
        nodes[0].write(1)
        for node in nodes:
            node.stop()
            self.cluster.start(node, **TIME)
            self.cluster.settle().lead(node)
            self.assertTrue(self.has_right_time(node) if node is nodes[-1] else node.write(1) == 0)
            self.assertEqual("no_time" in node.troubles(), node is not nodes[-1])

    def test_a_member_with_other_settings_gets_no_stamp(self):
        leader, _, other = self.found(3, **TIME)
        leader.write(5)
        other.kill()
        shutil.rmtree(other.dir)
        self.cluster.start(other)
        until(lambda: "withholds" in leader.troubles(), "the leader's word")
        self.assertEqual(other.state("untimed"), 0)
        other.kill()
        self.cluster.start(other, **TIME)
        until(lambda: other.send("?") == "5", "the sum")

    def test_a_start_that_would_miss_the_times_is_refused_and_so_is_one_on_a_backup(self):
        node, = self.found(1)
        node.write(5)
        untimed = int(node.metrics()["last_index"])
        node.kill()
        self.cluster.start(node, **TIME, **LATER)
        node.write(VERSIONED)
        node.write(2)
        self.shell(f"rguard-backup save {node.dir} one; rguard-backup save {node.address} two; "
                   f"rguard-backup archive {node.address} three")
        node.kill()
        for backup in "", "one", "two", "three":
            if backup:
                shutil.rmtree(node.dir)
                self.shell(f"rguard-backup restore {backup} {node.dir} --id 1 --peers 1={node.address}")
            for settings in "VERSION=2", "TIME=1 VERSION=2", "TIME=1 VERSION=3 STAMP_VERSION=3":
                self.refuses(node, settings, "have a time; the data is intact; .* stamp_version = 2 again")
        self.cluster.start(node, **TIME, **LATER)
        until(lambda: node.send("?") == "7", "the sum")
        node.kill()
        shutil.rmtree(node.dir)
        self.shell(f"rguard-backup restore one {node.dir} --id 1 --peers 1={node.address} --to-index {untimed}")
        self.cluster.start(node)
        until(lambda: node.send("?") == "5", "the sum before the upgrade")

    def test_a_restored_quorum_has_a_time_without_a_stamp_in_its_log(self):
        nodes = self.found(3, **TIME)
        nodes[0].write(5)
        said = self.shell(f"rguard-member {nodes[0].address} snapshot {nodes[0].id}")
        index = re.search(r"up to entry (\d+)", said)[1]
        self.shell(f"rguard-backup save {nodes[0].dir} one")
        self.cluster.kill()
        given = ""
        for node in self.cluster.nodes[:2]:
            shutil.rmtree(node.dir)
            said = self.shell(f"rguard-backup restore one {node.dir} --id {node.id} --to-index {index} {given} "
                              f"--peers {','.join(f'{each.id}={each.address}' for each in self.cluster.nodes)}")
            given = "--cluster " + re.search(r"^cluster (\w+)", said, re.M)[1]
            self.cluster.start(node, **TIME)
        self.assertTrue(self.has_right_time(node))

    def test_stamps_that_begin_by_themselves_need_the_new_version(self):
        node, = self.found(1)
        node.write(5)
        node.kill()
        self.cluster.start(node, **TIME, VERSION="1")
        self.assertTrue(self.has_right_time(node))
        node.kill()
        node.files("timed-*")[0].unlink()  # Release 0.9 knows no such record.
        self.refuses(node, "", "needs engine.version 1")

    def test_a_start_that_would_take_a_commands_bytes_for_a_time_is_refused(self):
        node = MainNode(self).start()
        self.assertEqual(node.send(LOOKS_TIMED), str(LOOKS_TIMED))
        node.kill()
        self.refuses(node, "TIME=1", "would be misread .* to at least 1")


class Clocks(StampTest):
    def test_the_time_goes_on_while_all_clocks_are_wrong_and_members_restart(self):
        def holds(off):
            nodes = self.found(3, off, **TIME)
            for node in nodes:
                self.assertTrue(self.has_right_time(node))
                self.arm(node, "raftlog/clock", "return")
            until(lambda: "time_off" in self.cluster.leader().troubles(), "the trouble")
            are_right = []
            for node in nodes[:2]:
                node.kill()
                self.cluster.start(node, **TIME, RGUARD_FAILPOINTS="raftlog/clock=return")
                self.cluster.settle().lead(node)
                are_right.append(self.has_right_time(node))
            self.cluster.kill()
            return all(are_right)
        self.only_with("clock_goes_on", holds)

    def test_a_time_that_has_begun_by_a_late_clock_catches_up_when_a_majority_is_right(self):
        self.cluster = RaftCluster(self, kind=Stamped)
        right, late, absent = self.cluster.nodes
        behind = {"RGUARD_FAILPOINTS": "raftlog/clock.behind=return"}
        self.cluster.found(**TIME, **behind).kill()
        self.cluster.start(right, **TIME)
        self.cluster.start(late, **TIME, **behind)
        self.assertFalse(self.has_right_time(right))
        self.cluster.start(absent, **TIME)
        until(lambda: self.has_right_time(right), "the right time")

    def test_a_time_that_is_ahead_goes_on_after_a_restart(self):
        node, = self.found(1, **TIME, RGUARD_FAILPOINTS="raftlog/clock=return")
        first = node.write(1)
        node.kill()
        self.cluster.start(node, **TIME)
        until(lambda: node.state("highest_ms") > first + 500, "the time to advance")
        self.assertIn("time_off", node.troubles())

    def test_a_leader_that_starts_with_its_clock_ahead_never_stamps_it(self):
        wrong, right, _ = self.found(3, **TIME)
        self.cluster.kill()
        self.cluster.start(wrong, **TIME, RGUARD_FAILPOINTS="raftlog/clock=return")
        self.cluster.start(right, **TIME)
        self.cluster.lead(wrong)
        self.assertTrue(self.has_right_time(wrong))
        self.assertLessEqual(wrong.state("highest_ms"), now_ms() + 1000)

    def test_a_clock_that_jumps_is_outvoted_even_by_a_member_that_has_died(self):
        leader, other, dead = self.found(3, **TIME)
        until(lambda: sum("clock_offset" in name for name in leader.metrics()) >= 2, "the peers' clocks")
        dead.kill()
        for failpoint in "raftlog/clock", "raftlog/clock.behind":
            self.arm(leader, failpoint, "return")
            self.cluster.lead(leader)
            self.assertTrue(self.has_right_time(other))
            self.arm(leader, failpoint, "off")
        self.assertLessEqual(other.state("highest_ms"), now_ms() + 1000)

    def test_clocks_are_known_without_udp(self):
        first, = self.found(1, **TIME)
        second = self.cluster.new_node()
        self.cluster.start(second, flags=Relay(second).bind, **TIME,
                           members=f"--address {second.address} --join {first.address}")
        self.cluster.change(f"promote {second.id}")
        for node in second, first:
            self.cluster.settle().lead(node)
            self.assertTrue(self.has_right_time(node))


class Idle(StampTest):
    def test_such_entries_are_no_writes_for_the_test_library(self):
        # The switch is "idle_time".
        node = Numbered(self).start(**TIME)
        for key in "ab":
            until(lambda key=key: node.answers(f"SET {key} 1") == ["+OK"], "a write")
            index = int(node.info()["applied_index"])
            until(lambda index=index: int(node.info()["applied_index"]) > index + 1, "the time to advance")
        self.assertEqual(node.answers("GET a", "GET b"), ["1", "1"])

    def test_an_entry_with_only_a_time_that_fails_gets_no_command_refused(self):
        self.needs_heap()
        node, = self.found(1, **TIME)
        node.write(FRAGILE)
        until(node.rejected, "the rejection")
        self.assertTrue(self.has_right_time(node, EMPTY))
        self.assertIn("time_stands", node.troubles())
        stays(lambda: node.crashes() == 2, 'no further such entry (the switch "idle_time_pause")', 1)

    @lengthy
    def test_such_entries_do_not_end_a_row_of_rejections(self):
        """Otherwise a deployment that fails on every command would drop them all (the switch "time_in_row")."""
        self.needs_heap()
        node, = self.found(1, **TIME)
        for n in range(10):
            with contextlib.suppress(ConnectionError):
                node.send(OTHER_PILL - n)
            until(lambda n=n: len(node.rejected()) > n, "a rejection")
            idle = node.state("idle")
            until(lambda idle=idle: node.state("idle") > idle, "the time to advance")
        with contextlib.suppress(ConnectionError):
            node.send(PILL)
        until(lambda: "earlier entry keeps failing" in node.send(1), "the block")
        self.assertEqual(len(node.rejected()), 10)
