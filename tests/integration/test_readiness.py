# SPDX-License-Identifier: Apache-2.0
"""/ready, the metric, /stoppable and the status agree on who is ready, and on whether the cluster takes writes."""
import signal
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import NO_WATCHDOG, KvCluster, peers, run, stays, until
from relay import Relay
from status import StatusTest, Troubled, lengthy, status


class Ready(StatusTest):
    cut = 0

    def network(self, sender: int, receiver: int, data: bytes) -> bytes:
        """Holds back what one member sends to its peers. The tool has the id 0."""
        while sender == self.cut and sender and receiver:
            time.sleep(0.01)
        return data

    def counts_for_nothing(self, node: Troubled, why: str, other: Troubled) -> None:
        until(lambda: node.get("/ready") == (503, f"{why}\n"), why)
        self.assertEqual((node.metrics()["ready"], other.get("/stoppable")[0]), (0, 503))
        seen = until(lambda: (s := status(other.address)).get("working_voters") == 2 and s["takes_writes"] and s)
        self.assertEqual((seen["exit"], seen["survives"], seen["members"][node.id]["ready"]), (2, 0, False))

    def test_a_member_that_drains(self) -> None:
        _, leaving, other = self.cluster()
        leaving.process.send_signal(signal.SIGHUP)
        self.counts_for_nothing(leaving, "draining", other)
        self.named("not_ready", leaving, other.address, text="draining")

    def test_a_member_that_nobody_hears(self) -> None:
        nodes = self.relayed(self.network)
        leader = until(lambda: (s := status(nodes[0].address)).get("survives") and s["leader"])
        victim, other = (node for node in nodes if node.id != leader)
        self.cut = victim.id
        self.counts_for_nothing(victim, "cut off", other)
        self.assertIn("firewall", self.named("cut_off", victim, other.address)["remedy"])
        self.assertNotIn(f"cannot reach member {victim.id}", str(self.seen["troubles"]))
        self.cut = 0
        until(lambda: victim.get("/ready")[0] == other.get("/stoppable")[0] == 200)

    def test_the_only_link_between_two_voters(self) -> None:
        """The followers' link fails in one direction."""
        nodes = [Troubled(self, id) for id in (1, 2, 3)]
        relays = {node.id: Relay(node) for node in nodes}
        for node in nodes:
            relays[node.id].passes_udp = True
            node.start(f"{NO_WATCHDOG} {relays[node.id].bind}", peers(nodes))
        link, one, other = self.healthy(nodes)
        relays[one.id].barred = other.id
        relays[one.id].reset(other.id)
        until(lambda: (s := status(link.address)).get("working_voters") == 3 and s["survives"] == 0)
        self.assertEqual(link.get("/stoppable")[0], 503)
        relays[one.id].barred = None
        until(lambda: link.get("/stoppable")[0] == 200 and status(link.address)["survives"] == 1)

    @lengthy
    def test_a_member_of_0_9_counts_as_follower_and_as_leader(self) -> None:
        with KvCluster(self) as cluster:
            new, _, old = cluster.nodes
            old.version = "0.9"
            cluster.found()
            for leader in old, new:
                until(lambda: run(f"rguard-member {new.address} lead {leader.id}") and cluster.leader() is leader)
                until(lambda: (s := status(new.address))["exit"] == 0 and s["survives"] == 1)
                stays(lambda: "cut_off" not in str(status(new.address)), "an answer of the leader")
                self.named("versions_differ", old, new.address, text="release 0.9")


class Writes(StatusTest):
    def test_none_are_taken_while_an_entry_is_overdue(self) -> None:
        node = Troubled(self).start(RGUARD_WAL_BACKEND="thread", DEADLINE_MS="100")
        self.healthy([node])
        self.arm(node, "wal/device", "hang")
        self.assertRegex(node.send("1"), "^ERR")
        until(lambda: status(node.address)["exit"] == 3)
        self.arm(node, "wal/device", "off")
        self.healthy([node])

    def names_held_command(self, key: str) -> None:
        leader, *_ = nodes = self.cluster(key)
        Path("hold").touch()
        self.addCleanup(Path("hold").unlink, missing_ok=True)
        with ThreadPoolExecutor() as pool:
            pool.submit(leader.send, "3")
            seen = until(lambda: str(s := status(key, "--timeout 0.3", leader.address)).count("is applying") == 3 and s)
            self.assertEqual((seen["exit"], [t["code"] for t in seen["troubles"]]), (3, ["hung"] * 3))
            self.assertRegex(seen["troubles"][0]["text"], r"the command in entry \d+$")
            self.assertRegex(seen["troubles"][0]["remedy"], "^Wait:")
            patient = pool.submit(status, key, "--timeout 30", leader.address)
            for wrong in ("--key-file wrong", "") if key else ():
                self.assertEqual(status(wrong, "--timeout 0.1", leader.address)["exit"], 1)
            self.named("hung", leader, key, "--timeout 0.1", leader.address)
            Path("hold").unlink()
            self.assertEqual(patient.result()["members"][leader.id]["state"], "up", "the loop adopts the connection")
        self.healthy(nodes, key)

    @lengthy
    def test_a_command_that_holds_all_loops_is_named_without_tls(self) -> None:
        self.names_held_command("")

    def test_a_command_that_holds_all_loops_is_named_only_to_a_caller_with_the_key(self) -> None:
        for name in "key", "wrong":
            self.expect(0, "^", f"troubled-program keygen {name}")
        self.names_held_command("--key-file key")

    @lengthy
    def test_a_busy_engine_is_no_slow_disk(self) -> None:
        """The log is in memory, so its writes take far less than the commands that run meanwhile."""
        nodes = [Troubled(self, id) for id in (1, 2, 3)]
        memory = self.enterContext(tempfile.TemporaryDirectory(dir="/dev/shm"))
        for node in nodes:
            node.start(f"{NO_WATCHDOG} --dir {memory}/{node.id}", peers(nodes), RGUARD_WAL_BACKEND="thread")
        with self.load(leader := self.healthy(nodes)[0], "100", 4):
            until(lambda: leader.metrics()["apply_duration_seconds_sum"] > 1)
        disk, engine = (sum(node.metrics()[f"{of}_duration_seconds_sum"] for node in nodes) for of in ("sync", "apply"))
        self.assertLess(disk, engine / 4)

    @lengthy
    def test_an_overload_is_a_trouble_and_ends_neither_writes_nor_readiness(self) -> None:
        leader, *_ = nodes = self.cluster("--election 1000", DEADLINE_MS="500")
        with self.load(leader, "50", 30, 0.1):
            self.assertIn("fewer", self.named("overloaded", leader, leader.address)["remedy"])
            self.assertEqual((self.seen["exit"], self.seen["survives"]), (2, 1))
        self.healthy(nodes)
