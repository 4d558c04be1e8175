# SPDX-License-Identifier: Apache-2.0
"""A wild write adds 1000 to the count in a database of buggy_engine.c. No digest shows that."""
from cluster import free_port, run, until
from observe import events
from test_restart import HEAP, Engine, Test

WORDS = "durable no_digest snapshots short_log"


class Doubts(Test):
    def begin(self, words: str) -> list[Engine]:
        """Returns three members whose logs no longer begin at the first entry, the leader first."""
        self.addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        nodes = [Engine(self, id, ",".join(self.addresses)).start(f"{WORDS} {words}", env=HEAP) for id in (1, 2, 3)]
        for node in nodes:
            node.shows(peers=2)
        seen: list[set[str]] = [set(), set(), set()]
        while min(map(len, seen)) < 4:
            self.put(nodes)
            for names, node in zip(seen, nodes):
                names.update(file.name for file in node.home.glob("data/snapshot-*"))
        self.have_one_count(nodes)
        return sorted(nodes, key=lambda node: node.info()["role"] != "leader")

    def put(self, nodes: list[Engine]) -> None:
        until(lambda: any(node.info() and node.ask("put nothing").startswith("OK") for node in nodes), "a write")

    def serves(self, node: Engine) -> bool:
        """Tells whether the node answers a read, and requires a right count then."""
        if not (node.info() and node.ask("read nothing").startswith("OK")):
            return False
        self.assertLess(node.info()["count"], 1000, node.said())
        return True

    def have_one_count(self, nodes: list[Engine]) -> None:
        until(lambda: all(map(self.serves, nodes)) and len({node.info()["count"] for node in nodes}) == 1, "one count")

    def test_a_member_neither_serves_nor_saves_it_and_rebuilds_while_another_is_down(self) -> None:
        for words in "restart", "rewind load":
            victim, other, absent = self.begin(words)
            absent.kill()
            self.assertEqual(victim.ask("now spoil"), "ready")
            until(lambda: self.serves(victim) or self.put([other, victim]), "the rebuild")
            self.have_one_count([victim, other])
            self.assertEqual(other.discards(), 0)
            victim.kill()
            other.kill()

    def test_a_deadly_command_is_rejected_and_each_member_rebuilds(self) -> None:
        nodes = self.begin("restart")
        until(lambda: any(node.ask("put spoil") == "ready" for node in nodes), "a crash")
        until(lambda: any(events(node, "rejected") for node in nodes), "the rejection")
        self.have_one_count(nodes)
        self.put(nodes)

    def test_without_an_intact_snapshot_it_is_kept_until_a_peer_is_ready(self) -> None:
        other, victim, absent = self.begin("abort")
        other.kill()
        absent.kill()
        victim.send("now spoil")
        victim.exit_code()
        address = self.addresses[-1].encode()
        for file in victim.home.glob("data/snapshot-*"):
            data = bytearray(file.read_bytes())
            data[data.index(address) + len(address)] ^= 1
            file.write_bytes(data)
        victim.start(f"{WORDS} restart", env=HEAP)
        status = f"rguard-status {self.addresses[victim.id - 1]}"
        until(lambda: "waits for a member that is ready" in " ".join(run(status)[1].split()), "the status")
        self.assertEqual((self.serves(victim), victim.discards()), (False, 0))
        other.start(f"{WORDS} restart", env=HEAP)
        self.have_one_count([victim, other])
