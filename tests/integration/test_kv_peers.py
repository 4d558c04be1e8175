# SPDX-License-Identifier: Apache-2.0
"""Troubles between members: blocked UDP, a wrong clock, two processes with one id, and members that have changed."""
import contextlib
import json
import re
import select
import shutil
import socket
import threading
import urllib.request
from pathlib import Path

from cluster import NO_WATCHDOG, ClusterTest, KvNode, free_port, peers, until

FOR_GOOD = "--new-cluster --accept-data-loss"


def metric(node, name):
    """Returns the value, or None if there is no such sample."""
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{node.metrics}/metrics") as page:
        found = re.search(rf"^raftguard_{re.escape(name)} (\S+)$", page.read().decode(), re.M)
    return found and float(found[1])


def about(node, name, member):
    return metric(node, f'member_{name}{{member="{member.id}"}}')


def events(node, member):
    lines = Path(f"{node.port}.events").read_text().split("\n")[:-1]
    return [event for event in map(json.loads, lines) if event["event"] == "peer" and event["member"] == member.id]


def has_said(node, words):
    node.test.assertIn(words, node.log.read_text())


class Firewall(contextlib.AbstractContextManager):
    """Stands at a node's address, and passes TCP on to the port `inner`. It drops UDP until `opened` is set."""

    def __init__(self, node):
        outer = "127.0.0.1", int(node.address.split(":")[1])
        self.inner, self.opened, self.ended = ("127.0.0.1", free_port()), False, False
        self.tcp, self.udp, self.other_end = socket.create_server(outer), socket.socket(type=socket.SOCK_DGRAM), {}
        self.udp.bind(outer)
        self.thread = threading.Thread(target=self.run)
        self.thread.start()

    def __exit__(self, *exception):
        self.ended = True
        self.thread.join()
        for sock in self.tcp, self.udp, *self.other_end:
            sock.close()

    def run(self):
        while not self.ended:
            for sock in select.select([self.tcp, self.udp, *self.other_end], [], [], 0.05)[0][:1]:
                if sock is self.tcp:
                    self.accept()
                elif sock is not self.udp:
                    self.carry(sock)
                elif (datagram := sock.recv(2048)) and self.opened:
                    sock.sendto(datagram, self.inner)

    def accept(self):
        caller = self.tcp.accept()[0]
        try:
            called = socket.create_connection(self.inner)
        except ConnectionError:
            return caller.close()
        for sock in caller, called:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.other_end |= {caller: called, called: caller}

    def carry(self, sock):
        with contextlib.suppress(ConnectionError):
            if data := sock.recv(65536):
                return self.other_end[sock].sendall(data)
        self.other_end.pop(other := self.other_end.pop(sock)).close()
        other.close()


class Peers(ClusterTest):
    def start(self, node, members=None, flags="", off=""):
        node.metrics = f"127.0.0.1:{free_port()}"
        node.start(f"{NO_WATCHDOG} --metrics {node.metrics} --events {node.port}.events {flags}", members, off)
        self.addCleanup(lambda: node.runs() and node.kill())  # A leader that closes would wait for a successor.
        return node

    def member(self, node, change):
        self.expect(0, "done", f"rguard-kv member --at {node.at} {change}")

    def join(self, node, leader, flags="", off=""):
        self.start(node, f"--address {node.address} --join {leader.address}", flags, off)
        until(lambda: node.address in leader.ask("MEMBER LIST"))

    def grow(self, nodes, flags=("", "", ""), off=""):
        """Makes a cluster that the first node leads. It begins alone, since that needs no timeout."""
        first = self.start(nodes[0], None, flags[0], off)
        until(lambda: first.ask("SET a 1") == "+OK")
        for node, its_flags in zip(nodes[1:], flags[1:]):
            self.join(node, first, its_flags, off)
            self.member(first, f"promote {node.id}")
        return nodes

    def lead(self, leader, node):
        """Returns the first reply that is not a request to try again."""
        return until(lambda: (reply := leader.ask(f"MEMBER LEAD {node.id}"))[:5] != "-BUSY" and reply)


class Udp(Peers):
    def blocked(self, election, off=""):
        """Starts two nodes, of which the second gets no datagrams."""
        nodes = self.three()[:2]
        self.firewall = self.enterContext(Firewall(nodes[1]))
        flags = f"--election {election}"
        return self.grow(nodes, (flags, f"{flags} --bind 127.0.0.1:{self.firewall.inner[1]}"), off)

    def test_it_is_told_and_planned_handovers_do_without(self):
        """No election timeout comes to help."""
        first, second = self.blocked(600000)
        self.assertEqual(self.lead(first, second), "+OK")
        self.assertEqual(self.lead(second, first), "+OK")
        until(lambda: [about(first, "udp_ok", second), about(second, "udp_ok", first)] == [0, 1])
        has_said(first, f"UDP does not reach member 2 at {second.address}")
        self.assertNotIn("UDP", second.log.read_text())
        self.firewall.opened = True
        until(lambda: [event["udp_blocked"] for event in events(first, second)] == [True, False])
        self.assertEqual(about(first, "udp_ok", second), 1)
        self.firewall.opened = False
        first.end()
        until(lambda: metric(second, 'handovers_total{notice="received"}') == 2)

    def test_a_failed_transfer_names_its_cause(self):
        """The nodes act as the release before probes, which is sent none."""
        first, second = self.blocked(500, "can_probe")
        until(lambda: "member 2 has not campaigned: its release needs UDP" in first.ask("MEMBER LEAD 2"))
        self.assertIsNone(about(first, "clock_offset_seconds", second))


class Clock(Peers):
    def test_a_leader_that_is_an_hour_ahead(self):
        # The switch is "can_probe".
        leader, *others = self.grow(self.three(), ["--election 600000"] * 3)
        until(lambda: all(about(leader, "clock_offset_seconds", node) is not None for node in others))
        self.assertEqual(metric(leader, "clock_offset_seconds"), 0)
        self.assertEqual(leader.ask("SET before 1 EX 900"), "+OK")
        self.arm(leader, "raftlog/clock", "return")
        self.assertEqual(leader.ask("GET before"), "1")
        self.assertEqual(leader.ask("SET after 1 EX 900"), "+OK")
        self.assertAlmostEqual(metric(leader, "clock_offset_seconds"), 3600, delta=1)
        self.assertAlmostEqual(about(leader, "clock_offset_seconds", others[0]), -3600, delta=1)
        self.assertAlmostEqual(until(lambda: events(others[0], leader))[0]["clock_offset_ms"], 3600e3, delta=1e3)
        self.assertEqual(metric(others[0], "clock_offset_seconds"), 0)  # One wrong clock is no majority.
        until(lambda: events(leader, leader) and leader.ask("PING"))
        has_said(leader, "s ahead of the majority's")
        has_said(others[0], "s ahead of this node's")
        self.assertEqual(self.lead(leader, others[0]), "+OK")
        self.assertIn(int(until(lambda: others[0].ask("TTL after").partition(":")[2])), range(800, 902))


class OneId(Peers):
    def test_the_configured_address_wins(self):
        self.expect(0, "^", "rguard-kv keygen key")
        flags = "--election 600000 --key-file key"
        leader, member = nodes = self.grow(self.three()[:2], [flags] * 2)
        clone = KvNode(self, member.id)
        with member.frozen():
            shutil.copytree(str(member.port), str(clone.port))
        until(lambda: about(leader, "udp_ok", member))
        self.start(clone, peers(nodes), f"{flags} --bind {clone.address}")
        until(lambda: [about(node, "duplicate", member) for node in (leader, member, clone)] == [1, 1, 1])
        has_said(leader, f"two processes use id 2: the one at {member.address} is the member")
        has_said(clone, "this one is refused, because the other is at the member's address")
        has_said(member, "this one is at the member's address, and the other is refused")
        self.assertTrue(until(lambda: events(leader, member))[0]["duplicate"])
        self.assertEqual(leader.ask("SET b 1"), "+OK")
        member.kill()  # A new process at the address gets in, although the clone is quicker.
        self.start(member, peers(nodes), flags)
        self.assertEqual(leader.ask("SET c 1"), "+OK")


class Members(Peers):
    def test_one_was_away_while_the_others_were_replaced(self):
        first, away = nodes = self.grow(self.three()[:2])
        third, fourth = KvNode(self, 3), KvNode(self, 4)
        until(lambda: first.ask("SET a what_is_to_be_damaged") == "+OK" == first.ask("SET a 1"))
        self.member(first, "demote 2")
        away.kill()
        for node in third, fourth:
            self.join(node, first)
        self.member(first, "promote 3")
        self.member(first, "replace 1 4")
        first.kill()
        until(lambda: any(node.ask("SET b 1") == "+OK" for node in (third, fourth)))
        shutil.copytree(str(away.port), "damaged")
        self.start(away, peers(nodes))
        until(lambda: "\nkeys:2\r" in away.ask("INFO"))

        away.kill()
        shutil.rmtree(str(away.port))
        Path("damaged").rename(str(away.port))
        with min(away.files("*.wal")).open("r+b") as segment:
            segment.seek(segment.read().index(b"what_is_to_be_damaged"))
            segment.write(b"W")
        self.start(away, peers(nodes))
        until(lambda: "\nkeys:2\r" in away.ask("INFO"))

    def test_a_removed_member_as_the_last_copy(self):
        gone, other = nodes = self.grow(self.three()[:2], ["--election 200"] * 2)
        self.member(gone, "remove 1")
        for node in nodes:
            node.kill()
        shutil.rmtree(str(other.port))
        recover = f"rguard-recover {gone.port}"
        self.expect(0, f"(?s)node 1 at {gone.address}.*this node was removed", recover)
        self.expect(0, '"removed": true', f"{recover} --json")
        self.expect(1, "no longer a member", f"{recover} --addresses 1={gone.address},2={other.address}")
        self.expect(2, "nothing was done", f"{recover} --new-cluster")
        self.expect(0, "now cluster", f"{recover} {FOR_GOOD}")
        for node in nodes:
            self.start(node, peers(nodes), "--election 200")
        until(lambda: gone.ask("GET a") == "1")
        advice = f"node 1 leads a cluster of which this node is no member: add it there as member 2 at {other.address}"
        until(lambda: advice in other.log.read_text(), advice)
        self.member(gone, f"add 2 {other.address}")
        until(lambda: "\nkeys:1\r" in other.ask("INFO"))

    def test_a_new_cluster_at_another_address(self):
        node, = self.grow([KvNode(self)])
        node.kill()
        node.address = f"127.0.0.1:{free_port()}"
        recover = f"rguard-recover {node.port} {FOR_GOOD} --addresses"
        self.expect(64, "one ID=HOST:PORT", f"{recover} 1={node.address},2=127.0.0.1:1")
        self.expect(1, "own id 1 is not among", f"{recover} 2={node.address}")
        self.expect(0, "now cluster", f"{recover} 1={node.address}")
        self.start(node)
        until(lambda: node.ask("GET a") == "1")
