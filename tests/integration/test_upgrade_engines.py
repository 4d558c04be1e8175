# SPDX-License-Identifier: Apache-2.0
"""Members of release 0.9 beside members of this one, with examples/tally.c and the engines of the tests."""
import functools
import itertools
import random
import shutil
import subprocess
import threading
from pathlib import Path
from typing import Any

import test_links_transfer
import test_restart
import test_service_faults
from cluster import NO_WATCHDOG, ClusterTest, MainNode, RaftCluster, free_port, in_threads, release, run, until
from observe import await_event, events
from test_links import EVERY, LinksTest, Tables
from test_restart import SCRATCH, Engine
from test_service_faults import Service

WORDS = "restart snapshots short_log "


def snapshots(node: Engine) -> list[str]:
    return sorted(file.name for file in node.home.glob("data/snapshot-*"))


@functools.cache
def built_on_0_9(source: str, *more: str) -> Path:
    """Compiles in the folder of that release's tests. The first source names the program."""
    old = release("0.9")
    out = SCRATCH / f"old-{Path(source).stem}"
    subprocess.run(["cc", "-w", "-D_GNU_SOURCE", f"-I{old}/include", f"-L{old}", f"-Wl,-rpath,{old}", source, *more,
                    "-lraftguard", "-luv", "-lstdc++", "-o", out], cwd=old / "src/tests/integration", check=True)
    return out


class Tally(ClusterTest):
    def test_a_rolling_upgrade_and_the_way_back_lose_nothing(self) -> None:
        """Each write adds 1. None goes to the member that is being replaced, so that hardly any has an open outcome."""
        def write() -> None:
            nonlocal sent
            with turn:
                if (node := random.choice(cluster.nodes)) is not away:
                    sent += 1
                    if (reply := node.send("1")).isdigit():
                        sums.append(int(reply))

        def await_writes() -> None:
            enough = len(sums) + 20
            until(lambda: len(sums) >= enough, "writes")

        old = str(built_on_0_9("../../examples/tally.c", "-lraftguard-main", "-lmicrohttpd",
                               "-Wl,--no-as-needed", "-lrguard-heap"))
        cluster = RaftCluster(self, NO_WATCHDOG + "--election 1000 --digest-every 16", kind=MainNode)
        for node in cluster.nodes:
            node.program = old
        cluster.found()
        sent, away, turn = 0, None, threading.Lock()
        sums: list[int] = []
        with in_threads([write], 0.005):
            for program in MainNode.program, old:
                for node, end in zip(cluster.roles(), (MainNode.stop, MainNode.kill, MainNode.stop)):
                    until(lambda: run(f"rguard-member {node.address} snapshot {node.id}")[0] == 0, "a snapshot")
                    await_writes()
                    self.assertNotRegex(node.log.read_text(), "diverge|damaged|re-sync|old_release")
                    with turn:
                        away = node
                    end(node)
                    await_writes()
                    node.program = program
                    cluster.start(node)
                    cluster.settle()
                    away = None
            await_writes()
        self.assertEqual(sums, sorted(set(sums)))
        for node in cluster.nodes:
            self.assertIn(int(node.send("?")), range(sums[-1], sent + 1))


class Counter(Engine):
    is_old = False

    def start(self, words: str, **how: Any) -> "Counter":
        path = built_on_0_9("buggy_engine.c", "buggy_engine_cpp.cpp", "front_end.c") if self.is_old else None
        super().start(words, path=path, **how)
        return self


class Snapshots(test_restart.Test):
    def fill(self, nodes):
        """Writes until each of the nodes, whose first one leads, has dropped a snapshot. Returns the count."""
        first = until(lambda: self.put(nodes) and all(map(snapshots, nodes)) and [snapshots(n)[-1] for n in nodes])
        until(lambda: self.put(nodes) and all(name not in snapshots(node) for name, node in zip(first, nodes)))
        count = max(node.info()["count"] for node in nodes)
        for node in nodes:
            node.shows(count=count)
        return count

    def put(self, nodes):
        return until(lambda: any(node.ask("put nothing").startswith("OK") for node in nodes), "a write")

    def again(self, node, words, *files, empty=False):
        """Starts the node anew. The files make its engine err."""
        node.kill()
        if empty:
            shutil.rmtree(node.home / "data")
            (node.home / "data").mkdir()
        for file in files:
            (node.home / file).touch()
        return node.start(words)

    def found(self, words: str, old: int, long_logs: bool = False) -> list[Counter]:
        """Returns three members, of which the first `old` run the older release. With `long_logs` the first two keep
        their entries, so that the third is never sent a snapshot for being behind."""
        addresses = ",".join(f"127.0.0.1:{free_port()}" for _ in range(3))
        nodes = [Counter(self, id, addresses) for id in (1, 2, 3)]
        for node in nodes:
            node.is_old = node.id <= old
            node.start(words.replace("short_log", "") if long_logs and node.id < 3 else words)
        self.put(nodes)
        for node in nodes:
            node.shows(standing="member", peers=2)
        return nodes

    def have_one_state(self, nodes: list[Counter]) -> None:
        self.put(nodes)
        until(lambda: len({(info["count"], info["state"]) for info in map(Counter.info, nodes)}) == 1, "one state")
        self.assertLess(nodes[0].info()["count"], 1000)  # A wrong load adds that much.

    def damage_snapshots(self, node: Counter) -> None:
        """Flips a bit in the state, which follows the last member's address."""
        node.kill()
        address = node.peers.split(",")[-1].encode()
        for file in node.home.glob("data/snapshot-*"):
            data = bytearray(file.read_bytes())
            data[data.index(address) + len(address)] ^= 1
            file.write_bytes(data)

    def test_each_release_loads_and_compares_those_of_the_other(self) -> None:
        """The last member's first load is wrong, which only the sender's digest can show."""
        for old in 2, 0:
            *_, late = nodes = self.found(WORDS, old)
            self.fill(nodes)
            late.is_old = not old
            await_event(self.again(late, WORDS, "load_errs", empty=True), "wrong_load", refused=True)
            (late.home / "load_errs").unlink()
            self.again(late, WORDS)
            self.have_one_state(nodes)
            for node in nodes:
                node.kill()

    def test_each_release_fills_a_member_of_the_other(self) -> None:
        for old in 2, 0:
            *_, victim = nodes = self.found(WORDS, old, long_logs=True)
            self.fill(nodes)
            self.damage_snapshots(victim)
            victim.is_old = not old
            await_event(victim.start(WORDS), "filled")
            self.have_one_state(nodes)
            self.assertFalse(events(victim, "resync"))
            for node in nodes:
                node.kill()


class Links(LinksTest):
    members = test_links_transfer.Transfers.members
    leave_behind = test_links_transfer.Transfers.leave_behind

    def test_linked_snapshots_travel_both_ways_and_the_receiver_changes_its_release(self) -> None:
        old, new = built_on_0_9("table_engine.c", "front_end.c"), Tables.path
        for theirs, own in (old, new), (new, old):
            node, *others = nodes = self.members()
            for member in nodes:
                member.path = own if member is node else theirs
                member.start(EVERY)
            self.count = self.leave_behind(node, others)
            self.is_whole(node.start(EVERY), self.count)
            self.assertIn("receiving the snapshot", node.said())
            until(lambda: node.files("linked-*"), "linked files")
            node.kill()
            node.path = theirs
            self.reloaded(node, EVERY)
            self.assertNotRegex(node.said(), "damaged|re-sync")
            for member in nodes:
                member.kill()


class Services(test_service_faults.Test):
    def save(self, *nodes: Service) -> None:
        """Writes once, and has each node take a snapshot."""
        count = nodes[0].put()
        for node in nodes:
            node.shows(count=count)
            code, said = node.snapshot()
            self.assertEqual(code, 0, said)

    def test_the_members_go_back_one_by_one_and_return(self) -> None:
        nodes = self.services()
        count = 1
        for goes_back, node in itertools.product((True, False), nodes):
            self.save(*nodes)
            if goes_back:
                Engine.start(node.close(), "", path=built_on_0_9("threaded_engine.c"))
            else:
                node.close().start()
            count += 2  # save() has written once too.
            self.assertEqual(node.put(), count)
            for member in nodes:
                member.shows(count=count)
            self.assertNotRegex(node.said(), "damaged|is wrong|re-sync")
