# SPDX-License-Identifier: Apache-2.0
"""The lock service of examples/locks keeps the promises of docs/guide/leases.md."""
import contextlib
import itertools
import os
import random
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

from cluster import NO_WATCHDOG, PATIENCE, peers, until
from cpp import CppTest

FLAGS = NO_WATCHDOG + "--snapshot-threshold 50 --digest-every 20 "
TTL_MS = 3000


def lines(node, request, seconds=PATIENCE):
    """Yields the whole lines of the reply. They end if the node is gone, or is silent for so many seconds."""
    with contextlib.suppress(OSError), socket.create_connection((node.host, node.port), seconds) as sock:
        sock.sendall(f"{request}\n".encode())
        with sock.makefile() as reply:
            yield from (line[:-1] for line in reply if line.endswith("\n"))


def ask(node, request, seconds=PATIENCE):
    return next(lines(node, request, seconds), "")


def write(nodes, request):
    """Returns the first reply that is no error. The request may be applied more than once."""
    def attempt():
        reply = ask(random.choice(nodes), request)
        return reply.startswith(("OK", "CONFLICT", "GONE", "NONE")) and reply
    return until(attempt, request)


def listing(node, prefix=""):
    """Returns the lines of the keys, and the revision."""
    found = []
    for line in lines(node, f"LIST {prefix}"):
        if line.startswith("OK"):
            return found, int(line.split()[1])
        if line.startswith("ERR"):
            break
        found.append(line)


class Clients:
    """At each member, one thread renews a lease, one counts by compare-and-swap, and one begins to watch."""

    def __init__(self, nodes, lease):
        self.nodes, self.lease, self.done = nodes, lease, threading.Event()
        self.renewals, self.written, self.seen = [], [], [[] for _ in nodes]

    def renew(self, node):
        while not self.done.wait(0.1):
            self.renewals.append(ask(node, f"RENEW {self.lease}", 1))

    def count(self, node):
        while not self.done.wait(0.1):
            match ask(node, "GET count", 1).split():
                case ["OK", revision, "PUT", _, _, value]:
                    reply = ask(node, f"CAS count {revision} 0 {int(value) + 1}", 1)
                    if reply.startswith("OK"):
                        self.written.append(f"{reply[3:]} PUT count 0 {int(value) + 1}")

    def watch(self, node):
        """Resumes at any member after an error or a silence, from the last revision that it has seen."""
        seen = self.seen[node.id - 1]
        while not self.done.wait(0.05):
            for line in lines(node, f"WATCH {seen[-1].split()[0] if seen else 0}", 1):
                if line.startswith("ERR"):
                    break
                seen.append(line)
            node = random.choice(self.nodes)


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
        self.dialogue(node, *((request, "ERR usage.*") for request in wrong), ("GRANT 0", "ERR ttl_ms.*"),
                      ("GRANT 86400001", "ERR ttl_ms.*"), ("WATCH 1", "ERR .*future"))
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

    def outlast_a_lease(self, nodes, key):
        """Takes a lock whose lease nobody renews, and waits until these nodes have released it."""
        until(lambda: write(nodes, f"CAS {key} 0 {write(nodes, f'GRANT {TTL_MS}')[3:]} x") != "GONE")
        until(lambda: ask(nodes[0], f"GET {key}") == "NONE", "the lease to expire", pause=0.1)

    def depose_leaders(self, nodes):
        for key, how in enumerate(["pause", "kill", "pause"]):
            until(lambda: all(node.get("/stoppable")[0] == 200 for node in nodes), "a whole cluster", pause=0.1)
            leader = until(lambda: next((node for node in nodes if node.leads()), None), "a leader")
            with leader.frozen() if how == "pause" else contextlib.nullcontext():
                if how == "kill":
                    leader.kill()
                self.outlast_a_lease([node for node in nodes if node is not leader], f"forgotten{key}")
            if how == "kill":
                leader.start(FLAGS, peers(nodes))
            until(lambda: ask(leader, f"GET forgotten{key}") == "NONE", "the old leader to follow")

    def test_leases_and_watches_outlast_paused_and_killed_leaders(self):
        nodes = self.main_cluster(FLAGS, self.kind)
        write(nodes, "CAS count 0 0 0")
        clients = Clients(nodes, write(nodes, f"GRANT {TTL_MS}")[3:])
        with ThreadPoolExecutor(9) as pool, contextlib.ExitStack() as stack:
            stack.callback(clients.done.set)
            threads = [pool.submit(job, n) for job in (clients.renew, clients.count, clients.watch) for n in nodes]
            write(nodes, f"CAS lock 0 {clients.lease} mine")
            self.depose_leaders(nodes)
            last = write(nodes, "CAS last 0 0 x").split()[1]
            until(lambda: all(f"{last} PUT last 0 x" in seen for seen in clients.seen), "the watchers")
            self.assertRegex(write(nodes, "GET lock"), rf"^OK \d+ PUT lock {clients.lease} mine$")
            self.assertNotIn("GONE", clients.renewals)
        for thread in threads:
            thread.result()

        history = max(clients.seen, key=len)
        self.assertEqual([int(line.split()[0]) for line in history], [*range(1, len(history) + 1)])
        for seen in clients.seen:
            self.assertEqual(seen, history[:len(seen)])
        counts = [int(line.split()[4]) for line in history if " PUT count " in line]
        self.assertEqual(counts, [*range(len(counts))])
        before_last = {line for line in clients.written if int(line.split()[0]) < int(last)}
        self.assertTrue(before_last and before_last <= set(history))
        self.assertEqual({line.split()[2] for line in history[:int(last)] if " DELETE " in line},
                         {f"forgotten{key}" for key in range(3)})
        for node in nodes:
            self.assertNotRegex(node.log.read_text(), "diverged|violation=")

    def test_it_is_a_node_for_rguard_converge(self):
        if os.environ.get("RGUARD_TEST_BRIEF"):
            self.skipTest("runs only with .ci/run --all")
        self.shell(f"rguard-converge --node {self.link('test-node')} --fault kill --runs 1 --rate 100 --out report")


class CrashingLocks(CppTest):
    source = "tests/integration/crashing_locks.cpp"

    def test_no_watcher_hears_of_a_rejected_command(self):
        nodes = self.main_cluster(FLAGS, self.kind)
        clients = Clients(nodes, None)
        with ThreadPoolExecutor(3) as pool, contextlib.ExitStack() as stack:
            stack.callback(clients.done.set)
            threads = [pool.submit(clients.watch, node) for node in nodes]
            write(nodes, "CAS first 0 0 x")
            until(lambda: all(clients.seen), "the watchers")
            self.assertNotRegex(ask(nodes[0], "CAS second 0 0 deadly"), "^OK")
            write(nodes, "CAS last 0 0 x")
            until(lambda: all(len(seen) > 1 for seen in clients.seen), "the watchers")
        for thread in threads:
            thread.result()
        self.assertEqual(clients.seen, 3 * [["1 PUT first 0 x", "2 PUT last 0 x"]])
        self.assertTrue(any("the planted bug" in node.log.read_text() for node in nodes))
