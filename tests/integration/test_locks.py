# SPDX-License-Identifier: Apache-2.0
"""The lock service of examples/locks keeps the promises of docs/guide/leases.md."""
import ctypes
import itertools
import os
import re
import shutil
import socket
import time
from concurrent.futures import ThreadPoolExecutor

from cluster import NO_WATCHDOG, RaftCluster, in_threads, member_list, run, stays, until
from cpp import CppTest
from lock_clients import TTL, Contender, Tenant, Watcher, Witness, ask, fill, grant, lines, listing, write

FLAGS = NO_WATCHDOG + "--snapshot-threshold 200 --digest-every 20 "
# A lease with this many keys has more than the history has commands.
MANY = 1100


class Locks(CppTest):
    source = "examples/locks/server.cpp"

    def dialogue(self, node, *pairs):
        for request, reply in pairs:
            self.assertRegex(node.send(request), f"^{reply}$", request)

    def test_compare_and_swap_and_leases(self):
        node = self.kind(self).start(FLAGS)
        self.dialogue(node, ("GRANT 3600000", "OK 1"), ("GET a", "NONE"), ("CAS a 0 2 x", "GONE"),
                      ("CAS a 0 1 x", "OK 1"), ("CAS a 0 1 y", "CONFLICT 1"), ("GET a", "OK 1 PUT a 1 x"),
                      ("CAS b 0 1 x", "OK 2"), ("CAS b 2 0 kept", "OK 3"), ("CAS c 0 1 x", "OK 4"),
                      ("CAS d 0 1 x", "OK 5"), ("DELETE d 4", "CONFLICT 5"), ("DELETE d 5", "OK 6"),
                      ("DELETE d 0", "CONFLICT 0"), ("RENEW 1", "OK 1"))
        self.shell(f"rguard-member {node.address} snapshot")
        node.kill()
        node.start(FLAGS)
        # The first revocation is that of a leader that has not seen the renewal.
        self.dialogue(node, ("REVOKE 1 0", "CONFLICT 1"), ("GET a", "OK 1 PUT a 1 x"), ("REVOKE 1 1", "OK"),
                      ("RENEW 1", "GONE"), ("REVOKE 1", "GONE"), ("GRANT 1", "OK 2"))
        self.assertEqual(listing(node), (["3 PUT b 0 kept"], 8))
        self.assertEqual(listing(node, "a"), ([], 8))
        self.assertEqual([*itertools.islice(lines(node, "WATCH 0 c"), 2)], ["4 PUT c 1 x", "8 DELETE c"])

    def test_bad_requests_get_errors(self):
        node = self.kind(self).start(FLAGS)
        wrong = "", "GET", "CAS a 0 0", "CAS a -1 0 x", "REVOKE 1 x", "RENEW 1x", "WATCH", "GRANT " + 20 * "9"
        wrong += "FOLLOW x", "RAISE 5", "RAISE x 1", "CLUSTER 7", "1 CLUSTER 7", "1 RAISE 7 5 1", "2 RESTORED"
        self.dialogue(node, *((request, "ERR usage.*") for request in wrong), ("GRANT 0", "ERR ttl_ms.*"),
                      ("GRANT 86400001", "ERR ttl_ms.*"), ("WATCH 1", "ERR .*future"),
                      ("RAISE 5 0", "ERR ttl_ms.*"), ("RAISE 0 1", "CONFLICT 0"),
                      (f"RAISE {2**63} 1", "ERR .*at most.*"))
        with node.socket() as sock:
            sock.sendall(4096 * b"x")
            self.assertRegex(sock.recv(99), b"^ERR a line")

    def test_a_watch_from_a_compacted_revision_is_refused(self):
        node = self.kind(self).start(NO_WATCHDOG)
        with ThreadPoolExecutor(20) as pool:
            replies = pool.map(lambda n: ask(node, f"CAS k{n} 0 0 x"), range(1001))
            self.assertCountEqual(replies, [f"OK {n + 1}" for n in range(1001)])
        self.assertRegex(ask(node, "WATCH 0"), "^ERR .*compacted")
        self.assertRegex(ask(node, "WATCH 1"), "^2 PUT k")

    def test_a_watcher_that_does_not_read_gets_every_change_or_an_error(self):
        node = self.kind(self).start(NO_WATCHDOG)
        write([node], "CAS first 0 0 x")
        reply = lines(node, "WATCH 0")
        self.assertEqual(next(reply), "1 PUT first 0 x")
        fill([node], "k", 4000, value=4000 * "x")
        *changes, last = itertools.islice(reply, 4000)
        self.assertEqual([int(line.split()[0]) for line in changes], [*range(2, len(changes) + 2)])
        self.assertRegex(last, "^4001 PUT|^ERR .*compacted")

    def test_a_half_closed_watch_is_answered_after_an_outage(self):
        node, first, second = RaftCluster(self, FLAGS, kind=self.kind).found().nodes
        write([node], "CAS a 0 0 x")
        with first.frozen(), second.frozen():
            sock = node.socket()
            sock.sendall(b"WATCH 0\n")
            sock.shutdown(socket.SHUT_WR)
            time.sleep(2)  # The fault is an outage of this length.
        self.assertRegex(sock.recv(99), b"^1 PUT a 0 x|^ERR")

    def test_each_restore_waits_for_a_raise_that_a_quorum_can_take(self):
        cluster = RaftCluster(self, FLAGS, kind=self.kind).found()
        quorum = cluster.nodes[:2]
        write(quorum, "CAS first 0 0 x")
        for revision in 100, 200:
            self.shell(f"rguard-backup save {cluster.leader().dir} {revision}.backup")
            self.restore_from(cluster, f"{revision}.backup")
            cluster.start(*quorum)
            for node in quorum:
                until(lambda: "RAISE" in ask(node, "RENEW 0"), "the refusal")
            write(quorum, f"RAISE {revision} 1")
            write(quorum, f"CAS after{revision} 0 0 x")
            self.assertEqual(write(quorum, f"GET after{revision}").split()[:2], ["OK", str(revision + 1)])

    def test_a_state_of_version_0_waits_for_a_raise_too(self):
        cluster = RaftCluster(self, FLAGS + "--founding majority", kind=self.kind)
        quorum = cluster.nodes[:2]
        cluster.start(*quorum)
        write(quorum, "CAS first 0 0 x")
        self.shell(f"rguard-backup save {cluster.leader().dir} old.backup && mkdir {cluster.nodes[2].dir}")
        self.restore_from(cluster, "old.backup")
        for _ in "from the log", "from a snapshot":
            cluster.start(*quorum)
            self.assertEqual(write(quorum, "GET first"), "OK 1 PUT first 0 x")
            for request in "GRANT 1000", "WATCH 0":
                self.assertRegex(until(lambda: re.search("RAISE|^OK|PUT", ask(quorum[0], request)))[0], "RAISE")
            for node in quorum:
                cluster.change(f"snapshot {node.id}")
            cluster.kill()

    def restore_from(self, cluster, backup):
        cluster.kill()
        same = ""
        for node in cluster.nodes:
            said = self.shell(f"find {node.dir} -mindepth 1 -delete && rguard-backup restore {backup} {node.dir} "
                              f"--id {node.id} --peers {member_list(cluster.nodes)} {same}")
            same = "--cluster " + re.search(r"^cluster (\w+)", said, re.M)[1]

    def test_old_leases_hold_everything_up_after_a_raise(self):
        node = self.kind(self).start(FLAGS)
        self.dialogue(node, ("GRANT 3600000", "OK 1"), ("CAS a 0 1 x", "OK 1"), ("RAISE 50 3600000", "OK 50"))
        self.shell(f"rguard-member {node.address} snapshot")
        node.kill()
        node.start(FLAGS)
        self.dialogue(node, ("RAISE 50 1", "CONFLICT 50"), ("RENEW 1", "GONE"), ("RENEW 50", "GONE"),
                      ("GRANT 1", "ERR .*lease 1"), ("WATCH 1", "ERR .*compacted.*"), ("REVOKE 1", "OK"),
                      ("CAS a 0 0 y", "ERR .*lease 50"), ("REVOKE 50", "OK"), ("GRANT 3600000", "OK 51"),
                      ("CAS a 0 51 y", "OK 52"), ("WATCH 50", "51 DELETE a"))

    def test_version_0_holds_until_every_member_has_been_up(self):
        cluster = RaftCluster(self, FLAGS + "--digest-every 1 --founding majority", kind=self.kind)
        *nodes, late = cluster.nodes
        cluster.start(*nodes)
        kept = grant(nodes, 3600)
        write(nodes, f"CAS kept 0 {kept} x")

        def keeps_a_large_revocation(prefix):
            lease = grant(nodes, 3600)
            fill(nodes, prefix, MANY, lease)
            revision = write(nodes, f"CAS {prefix}last 0 0 x").split()[1]
            write(nodes, f"REVOKE {lease}")
            write(nodes, "RENEW 0")
            reply, = {until(lambda: re.search("DELETE|compacted", ask(node, f"WATCH {revision}")))[0] for node in nodes}
            return reply == "DELETE"

        write(nodes, f"CAS forgotten 0 {grant(nodes, 1)} x")
        until(lambda: write(nodes, "GET forgotten") == "NONE", "the lease to expire")
        self.assertRegex(ask(nodes[0], "RAISE 1000000 1"), "^ERR")
        self.assertFalse(keeps_a_large_revocation("before/"))
        before = until(lambda: listing(nodes[0]))
        nodes.append(late)
        cluster.found().lead(late)
        self.assertEqual(until(lambda: listing(late)), before)
        self.assertTrue(keeps_a_large_revocation("after/"))
        self.assertRegex(write(nodes, f"RENEW {kept}"), "^OK")
        for node in nodes:
            self.assertNotRegex(node.log.read_text(), "diverged|violation=")

    def test_every_promise_holds_under_faults(self):
        """The same clients work through all faults. Each step also checks the rule that its fault is about."""
        self.cluster = RaftCluster(self, FLAGS, kind=self.kind)
        self.nodes = nodes = self.cluster.nodes
        self.mount_disks()
        self.cluster.found()
        for step in self.idle_cluster, self.idle_watchers, self.large_revocation, self.quiet_watcher:
            with self.subTest(step.__name__):
                step()
        self.shell(f"rguard-backup save {self.cluster.leader().dir} early.backup")

        self.tenants = [Tenant(nodes) for _ in range(5)]
        self.contenders = [Contender(nodes) for _ in range(2)]
        watchers = [Watcher(nodes) for _ in nodes]
        with in_threads([watcher.step for watcher in watchers]):
            with in_threads([client.step for client in self.tenants + self.contenders]):
                for step in self.transfers, self.kills_and_pauses, self.full_disks, self.restore:
                    with self.subTest(step.__name__):
                        step()
            until(lambda: write(nodes, "GET lock") == "NONE", "the last holder's lease to end")
            keys, revision = until(lambda: listing(nodes[0]))
            until(lambda: all(watcher.revision >= revision for watcher in watchers), "the watchers")

        with self.subTest("no lock has two holders"):
            holds = sorted(hold for contender in self.contenders for hold in contender.holds)
            for earlier, later in itertools.pairwise(holds):
                self.assertLessEqual(earlier.until, later.since)
                self.assertLess(earlier.token, later.token)
        with self.subTest("a watcher sees each change once, or an error"):
            history = {}
            for watcher in watchers:
                self.assertEqual(watcher.surprises, [])
                self.assertCountEqual(watcher.keys.values(), keys)
                for line in watcher.seen:
                    self.assertEqual(history.setdefault(line.split()[0], line), line)
        for node in nodes:
            self.assertNotRegex(node.log.read_text(), "diverged|violation=")

    def mount_disks(self):
        """Gives each node a file system of its own, in a mount namespace that this process does not leave again."""
        new_mounts = 0x20000
        if ctypes.CDLL(None).unshare(new_mounts) != 0 or run("mount --make-rprivate /")[0] != 0:
            self.skipTest("this machine allows no mount namespace")
        for node in self.nodes:
            self.shell(f"mkdir {node.dir} && mount -t tmpfs -o size=64m,mode=700 tmpfs {node.dir}")
            self.addCleanup(self.shell, f"umount --lazy {node.dir}")

    def forget_a_lock(self, nodes):
        """Takes a lock whose lease nobody renews, and waits until it is free. Returns when it was taken and freed."""
        began = time.monotonic()
        until(lambda: write(nodes, f"CAS forgotten 0 {grant(nodes)} x") != "GONE")
        taken = time.monotonic()
        until(lambda: write(nodes, "GET forgotten") == "NONE", "the lease to expire", pause=0.1)
        self.assertGreaterEqual(time.monotonic() - began, TTL)
        return taken, time.monotonic()

    def idle_cluster(self):
        self.forget_a_lock(self.nodes)

    def idle_watchers(self):
        def cost(prefix):
            before = sum(node.cpu_seconds() for node in self.nodes)
            fill(self.nodes, prefix, 300, threads=1)
            return sum(node.cpu_seconds() for node in self.nodes) - before
        alone = cost("alone/")
        revision = write(self.nodes, "CAS quiet 0 0 x").split()[1]
        replies = [lines(self.nodes[n % 3], f"WATCH {int(revision) - 1} quiet") for n in range(500)]
        for reply in replies:
            self.addCleanup(reply.close)
            next(reply)
        beside = cost("beside/")
        for reply in replies:
            reply.close()
        self.assertLess(beside, 5 * alone)

    def large_revocation(self):
        leases = [grant(self.nodes, 3600) for _ in range(2)]
        for lease in leases:
            fill(self.nodes, f"service{lease}/", MANY, lease)
        revision = int(write(self.nodes, "CAS before 0 0 x").split()[1])
        for lease in leases:
            write(self.nodes, f"REVOKE {lease}")
        write(self.nodes, "CAS after 0 0 x")
        self.assertEqual(ask(self.nodes[0], f"WATCH {revision} after"), f"{revision + 2 * MANY + 1} PUT after 0 x")

    def quiet_watcher(self):
        watcher = Watcher(self.nodes, "scanner")
        with in_threads([watcher.step]):
            until(lambda: watcher.revision, "the watcher's listing")
            fill(self.nodes, "other/", MANY)
            revision = until(lambda: listing(self.nodes[0], "scanner"))[1]
            until(lambda: watcher.revision == revision, "the watcher to learn the revision")
        self.assertEqual((watcher.seen, watcher.surprises, watcher.listings), ([], [], 1))
        write(self.nodes, "CAS scanner 0 0 x")
        self.assertEqual(ask(self.nodes[1], f"FOLLOW {revision} scanner"), f"{revision + 1} PUT scanner 0 x")

    def transfers(self):
        def transfer():
            self.cluster.member_tool(f"lead {next(turns).id}")
        turns, witnesses = itertools.cycle(self.nodes), [Witness(node) for node in self.nodes]
        with in_threads([witness.step for witness in witnesses]), in_threads([transfer], TTL / 8):
            taken, freed = self.forget_a_lock(self.nodes)
        self.assertLessEqual(freed, max(witness.deadline(taken, freed) for witness in witnesses))
        self.all_go_on()

    def kills_and_pauses(self):
        leader, *others = self.cluster.settle().roles()
        with leader.frozen():
            self.forget_a_lock(others)
        leader, *others = self.cluster.settle().roles()
        leader.kill()
        self.forget_a_lock(others)
        self.cluster.start(leader)
        _, first, second = self.cluster.settle().roles()
        with first.frozen(), second.frozen():
            time.sleep(1.5 * TTL)  # The fault is an outage of this length.
        self.all_go_on()

    def full_disks(self):
        def take_free_space():
            """A node makes room by log compaction, so this is repeated."""
            for node in self.nodes:
                run(f"mount -o remount,size={shutil.disk_usage(node.dir).used} {node.dir}")

        def refuses():
            """The log has some space of its own, which these large commands use up."""
            return all("No space" in ask(node, line) for node in self.nodes for line in (3900 * "x", "RENEW 0"))
        try:
            with in_threads([take_free_space], 0.1):
                until(refuses, "full disks", 60, pause=0)
                time.sleep(1.5 * TTL)  # The fault is an outage of this length.
        finally:
            for node in self.nodes:
                self.shell(f"mount -o remount,size=64m {node.dir}")
        self.all_go_on()

    def all_go_on(self):
        """Waits until each tenant has renewed its lease again, and until the lock has had another holder."""
        since = time.monotonic()
        until(lambda: all(tenant.renewed > since or tenant.lost for tenant in self.tenants), "the renewals")
        lost = [tenant for tenant in self.tenants if tenant.lost]
        for tenant in lost:
            tenant.begin()
        self.assertEqual(len(lost), 0, "leases were revoked, although they were renewed in time")
        self.await_a_holder(since)

    def await_a_holder(self, since):
        until(lambda: any(c.holds and c.holds[-1].since > since for c in self.contenders), "another holder", 60)

    def restore(self):
        """The backup is older than the tenants' leases, and than every hold of the lock."""
        holder = Contender(self.nodes, ttl=3 * TTL)
        self.contenders.append(holder)
        until(holder.acquire, "the lock", 60)
        self.restore_from(self.cluster, "early.backup")
        self.cluster.start()
        self.cluster.settle()
        requests = "GRANT 1000", "CAS new 0 0 x", f"WATCH {holder.holds[0].token}"
        stays(lambda: all(ask(node, r).startswith("ERR") for node in self.nodes for r in requests), "only refusals", 1)
        write(self.nodes, f"RAISE {time.time_ns() // 1000} {3 * TTL * 1000}")
        until(lambda: all(tenant.lost for tenant in self.tenants), "the tenants to learn of their loss")
        self.await_a_holder(holder.holds[0].since)

    def test_it_is_a_node_for_rguard_converge(self):
        if os.environ.get("RGUARD_TEST_BRIEF"):
            self.skipTest("runs only with .ci/run --all")
        self.shell(f"rguard-converge --node {self.link('test-node')} --fault kill --runs 1 --rate 100 --out report")


class CrashingLocks(CppTest):
    source = "tests/integration/crashing_locks.cpp"

    def test_no_watcher_hears_of_a_rejected_command(self):
        nodes = self.main_cluster(FLAGS, self.kind)
        watchers = [Watcher(nodes) for _ in nodes]
        with in_threads([watcher.step for watcher in watchers]):
            until(lambda: all(watcher.listings for watcher in watchers), "the watchers")
            write(nodes, "CAS first 0 0 x")
            until(lambda: all(watcher.seen for watcher in watchers), "the watchers")
            self.assertNotRegex(ask(nodes[0], "CAS second 0 0 deadly"), "^OK")
            write(nodes, "CAS last 0 0 x")
            until(lambda: all(len(watcher.seen) > 1 for watcher in watchers), "the watchers")
        self.assertEqual([watcher.seen for watcher in watchers], 3 * [["1 PUT first 0 x", "2 PUT last 0 x"]])
        self.assertTrue(any("the planted bug" in node.log.read_text() for node in nodes))
