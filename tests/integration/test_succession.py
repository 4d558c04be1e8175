# SPDX-License-Identifier: Apache-2.0
"""Who replaces a leader, and when: early elections, members that replay their log, and priorities."""
import contextlib
import json
import socket
import struct
import threading

from cluster import KvCluster, LibraryTest, Member, free_port, run, stays, until

# No election of a test can be one by this timeout.
PATIENT = "--election 600000"


class Proxy:
    """Passes the connections for a node on to another port, and resets or refuses them on demand."""

    def __init__(self, node: Member) -> None:
        self.port, self.behind = int(node.address.split(":")[1]), free_port()
        self.callers: dict[socket.socket, int] = {}
        self.barred = 0  # The connections of this node are reset.
        self.listen()

    def listen(self) -> None:
        self.listener = socket.create_server(("127.0.0.1", self.port))
        threading.Thread(target=self.accept, args=(self.listener,), daemon=True).start()

    def refuse(self) -> None:
        """Has the kernel refuse new connections. Those that exist live on."""
        with contextlib.suppress(OSError):
            self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def reset(self, caller: int) -> None:
        for sock in [sock for sock, id in self.callers.copy().items() if id == caller]:
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RD)

    def accept(self, listener: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.serve, args=listener.accept()[:1], daemon=True).start()

    def serve(self, front: socket.socket) -> None:
        with contextlib.suppress(OSError), front, socket.create_connection(("127.0.0.1", self.behind)) as back:
            front.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            head = front.recv(24, socket.MSG_WAITALL)
            self.callers[front] = int.from_bytes(head[16:], "little")
            if self.callers[front] != self.barred:
                back.sendall(head)
                replies = threading.Thread(target=self.copy, args=(back, front), daemon=True)
                replies.start()
                self.copy(front, back)
                replies.join()

    @staticmethod
    def copy(source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                target.sendall(data)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RD)


class Succession(LibraryTest):
    def patient(self, flags: str = "", proxied: bool = False, version: str | None = None) -> list[Member]:
        """Founds a cluster, and restarts its nodes with an endless election timeout. The leader comes first, and runs
        the release `version`."""
        c = self.c = KvCluster(self, flags)
        self.proxies = {node: Proxy(node) for node in c.nodes if proxied}
        self.binds = {node: f"--bind 127.0.0.1:{proxy.behind}" for node, proxy in self.proxies.items()}
        for proxy in self.proxies.values():
            self.addCleanup(proxy.refuse)
        self.addCleanup(c.kill)
        c.nodes[0].version = version
        for node in c.nodes:
            c.start(node, flags=self.binds.get(node, ""))
        c.write()
        for node in c.roles()[::-1]:
            self.settle()
            node.stop()
            self.restart(node)
        self.settle()
        until(lambda: c.leader() is c.nodes[0] or c.leader().ask("MEMBER LEAD 1") is None)
        self.settle()
        return list(c.roles())

    def restart(self, node: Member) -> None:
        self.c.start(node, flags=f"{PATIENT} {self.binds.get(node, '')}")

    def settle(self) -> None:
        for node in self.c.nodes:
            node.shows(peers_connected="2", standing="member")
        self.c.write()
        self.c.converge()

    def terms(self) -> set[str]:
        return {node.info()["term"] for node in self.c.up()}


class EarlyElection(Succession):
    def kill_and_write(self, leader: Member) -> None:
        leader.kill()
        self.c.write()
        self.c.check()

    def test_a_killed_leader_is_replaced_over_tls_without_a_watchdog(self) -> None:
        self.expect(0, "^", "rguard-kv keygen key")
        self.kill_and_write(self.patient("--key-file key")[0])

    def test_a_killed_leader_of_release_0_4_is_replaced(self) -> None:
        self.kill_and_write(self.patient(version="0.4")[0])

    def test_behind_a_proxy_only_a_new_boot_proves_the_end(self) -> None:
        leader = self.patient(proxied=True)[0]
        terms = self.terms()
        leader.kill()
        stays(lambda: self.terms() == terms, "no election", 0.3)
        self.restart(leader)
        self.c.write()
        self.c.check()

    def test_resets_and_one_rejected_link_cause_no_election(self) -> None:
        leader, *followers = self.patient(proxied=True)
        terms = self.terms()
        for node in followers:
            self.proxies[leader].reset(node.id)
            self.proxies[node].reset(leader.id)
        self.settle()
        for node in followers:
            self.reject(leader, node)
            node.shows(peers_connected="1")
            self.c.write()
            stays(lambda: self.terms() == terms, "no election", 0.3)
            self.proxies[leader].listen()
            self.proxies[node].barred = 0
            self.settle()
        self.assertEqual(self.terms(), terms)
        # The same rule on both links leaves the leader without a majority, and is not told from its end.
        for node in followers:
            self.reject(leader, node)
        until(lambda: any(node.info()["role"] == "leader" for node in followers), "an early election")

    def reject(self, leader: Member, follower: Member) -> None:
        self.proxies[leader].refuse()
        self.proxies[follower].barred = leader.id
        self.proxies[leader].reset(follower.id)
        self.proxies[follower].reset(leader.id)

    def test_without_handover_messages_the_followers_time_out(self) -> None:
        c = self.enterContext(KvCluster(self, "--handover timeout")).found()
        c.leader().kill()
        c.write()
        self.assertEqual({event["cause"] for node in c.nodes for event in node.events("election")}, {"timeout"})


class Replay(LibraryTest):
    def lags(self, node: Member) -> tuple[int, int]:
        members = json.loads(run(f"rguard-status --json {node.address}")[1])["members"]
        return next((m["lag"], m["apply_lag"] or 0) for m in members if m["id"] == node.id)

    def test_a_member_that_replays_is_shown_and_refused_and_gives_way(self) -> None:
        self.engine = "arena"  # An engine on disk has nothing to replay.
        c = self.enterContext(KvCluster(self, "--election 500 --snapshot-threshold 100000")).found()
        c.write(3000)
        slow = c.roles()[1]
        slow.stop()
        c.start(slow, RGUARD_FAILPOINTS="kv/apply=sleep(20ms)")
        until(lambda: (lags := self.lags(slow))[0] == 0 and lags[1] > 1000, "both lags")
        until(lambda: "has yet to apply" in c.leader().ask(f"MEMBER LEAD {slow.id}"), "a refusal")

        # Only the member that replays gets the last entry, so it has to win the election.
        leader, ready = (node for node in c.roles() if node is not slow)
        self.arm(ready, "raftlog/receive", "return(1)")
        c.write()
        leader.kill()
        self.expect(0, "^", f"rguard-fp -s {ready.port}.sock off-all")
        c.write()
        self.assertIs(c.leader(), ready)
        self.assertGreater(self.lags(slow)[1], 0)


class Priority(LibraryTest):
    def test_the_highest_priority_comes_to_lead_and_the_lowest_is_no_veto(self) -> None:
        c = self.enterContext(KvCluster(self, "--election 100"))
        low, middle, high = c.nodes
        c.start(low, flags="--priority -100")
        c.start(middle)
        c.start(high, flags="--priority 7")
        c.write()
        until(lambda: c.leader() is high, "the highest priority to lead")
        c.converge()
        middle.stop()
        c.write()
        high.kill()
        c.start(middle)
        c.write()
        self.assertTrue(low.events("election"))
        until(lambda: c.leader() is middle, "the next priority to lead")
        c.check()

    def test_a_wrong_priority_is_refused(self) -> None:
        node = KvCluster(self).nodes[0]
        for wrong in "101", "-101", "high", "--1", "1 --handover timeout":
            self.expect(64, "--priority", node.line(f"--priority {wrong}"))
