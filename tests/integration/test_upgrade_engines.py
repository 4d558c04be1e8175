# SPDX-License-Identifier: Apache-2.0
"""Members of release 0.5 or later beside members of this one, with programs that ask for the recommended defaults."""
import functools
import itertools
import shutil
import subprocess
from pathlib import Path
from typing import Any

import test_links_transfer
import test_restart
import test_service_faults
from cluster import TREE, free_port, release, stays, until
from observe import await_event, events
from test_links import EVERY, LinksTest, Tables
from test_restart import SCRATCH, Engine
from test_service_faults import Service
from test_tolerate import TOLERATE

WORDS = "restart snapshots short_log "


def snapshots(node: Engine) -> list[str]:
    return sorted(file.name for file in node.home.glob("data/snapshot-*"))


@functools.cache
def built_on(version: str, *arguments: str) -> Path:
    """Compiles in the folder of that release's tests. The last argument is a source, and names the program."""
    old, out = release(version), SCRATCH / f"{version}-{Path(arguments[-1]).stem}"
    subprocess.run(["cc", "-w", "-D_GNU_SOURCE", f"-I{old}/include", *arguments, f"-L{old}", f"-Wl,-rpath,{old}",
                    "-lraftguard", "-luv", "-lstdc++", "-o", out], cwd=old / "src/tests/integration", check=True)
    return out


class Counter(Engine):
    is_old = False

    def start(self, words: str, **how: Any) -> "Counter":
        sources = "front_end.c", "buggy_engine_cpp.cpp", "buggy_engine.c"
        path = built_on(self.test.VERSION, *sources) if self.is_old else None
        # With these words, the program of an earlier release asks for the newest defaults that it knows.
        super().start(words + " defaults newest" * self.is_old, path=path, **how)
        return self


class Mixed(test_restart.Test):
    VERSION = "0.5"

    def fill(self, nodes):
        """Writes until each of the nodes, whose first one leads, has dropped a snapshot. Returns the count."""
        first = until(lambda: self.put(nodes) and all(map(snapshots, nodes)) and [snapshots(n)[-1] for n in nodes])
        until(lambda: self.put(nodes) and all(name not in snapshots(node) for name, node in zip(first, nodes)))
        count = max(node.info()["count"] for node in nodes)
        for node in nodes:
            node.shows(count=count)
        return count

    def put(self, nodes, bug="nothing"):
        return until(lambda: any(node.ask(f"put {bug}").startswith("OK") for node in nodes), "a write")

    def again(self, node, words, *files, empty=False, **how):
        """Starts the node anew. The files make its engine err."""
        node.kill()
        if empty:
            shutil.rmtree(node.home / "data")
            (node.home / "data").mkdir()
        for file in files:
            (node.home / file).touch()
        return node.start(words, **how)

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


class Snapshots(Mixed):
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


class Snapshots06(Snapshots):
    VERSION = "0.6"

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


class Snapshots07(Snapshots06):
    VERSION = "0.7"


class Snapshots08(Snapshots06):
    VERSION = "0.8"


class WithoutAState(Mixed):
    """A member of 0.5 does not send its snapshot to one that asks for it."""

    def keep_their_state(self, senders: list[Counter], seconds: float = 3) -> None:
        def has_kept_it(node: Counter) -> bool:
            info = node.info()
            return (info["restarts"], info["reloads"], info["state"]) == (0, 0, "serving") and info["count"] < 1000
        stays(lambda: all(map(has_kept_it, senders)), "the senders keep their state", seconds)
        for node in senders:
            self.assertNotIn("this replica reloads", node.said())

    def break_every_load(self, nodes: list[Counter]) -> None:
        for node in nodes:
            (node.home / "load_errs").touch()

    def test_a_blocked_member_does_make_a_lone_sender_reload(self) -> None:
        """This shows that the other tests would see a reload. No peer confirms the sender's state."""
        sender, other, victim = nodes = self.found(WORDS + "immune", old=2, long_logs=True)
        self.fill(nodes)
        victim.kill()
        self.put([sender, other])  # The victim's log is then too short for it to lead.
        sender.shows(count=max(node.info()["count"] for node in (sender, other)))
        other.kill()
        self.again(victim, WORDS, env=TOLERATE).shows(count=sender.info()["count"])
        self.put([sender], "wild")
        self.says(sender, "this replica reloads")

    def test_one_with_a_wrong_load_leaves_the_last_right_state_alone(self) -> None:
        """It stores entries and votes for the sender, and then goes back to 0.5 with a mended engine."""
        sender, other, victim = nodes = self.found(WORDS, old=2, long_logs=True)
        self.fill(nodes)
        other.kill()
        self.break_every_load([sender, victim])
        await_event(self.again(victim, WORDS), "no_state")
        files = snapshots(victim)
        for _ in range(5):
            self.put([sender])
        self.keep_their_state([sender], seconds=6)
        self.put([sender])
        self.assertEqual(snapshots(victim), files)
        (victim.home / "load_errs").unlink()
        victim.is_old = True
        self.again(victim, WORDS)
        other.start(WORDS)
        self.have_one_state(nodes)

    def test_so_does_one_that_cannot_load_the_leaders_snapshot(self) -> None:
        """Each sender's snapshot fails on it. Only a cure by the other's snapshot may make a sender reload."""
        *senders, victim = nodes = self.found(WORDS, old=2)
        self.fill(nodes)
        self.break_every_load(nodes)
        await_event(self.again(victim, WORDS, empty=True), "wrong_load", refused=True)
        # A sender hears of the failure only if it offers the same snapshot again, which these writes may prevent.
        failures = [f"since it loaded a snapshot of member {node.id}:" for node in senders]
        until(lambda: self.put(senders) and all(text in victim.said() for text in failures), "both to fail", pause=0.2)
        self.keep_their_state(senders)
        for node in nodes:
            (node.home / "load_errs").unlink()
        self.have_one_state(nodes)

    def test_one_with_damaged_snapshots_resyncs(self) -> None:
        """The senders compare no digests, so each would reload for a blocked member."""
        words = WORDS + "uncompared"
        *senders, victim = nodes = self.found(words, old=2, long_logs=True)
        self.fill(nodes)
        self.damage_snapshots(victim)
        await_event(victim.start(words), "no_state")
        await_event(victim, "resync")
        self.have_one_state(nodes)
        self.keep_their_state(senders, seconds=0)

    def test_an_upgraded_peer_fills_it_and_it_can_go_back(self) -> None:
        old, new, victim = nodes = self.found(WORDS, old=1, long_logs=True)
        self.fill(nodes)
        self.damage_snapshots(victim)
        await_event(victim.start(WORDS), "filled")
        self.assertFalse(events(victim, "resync"))
        victim.is_old = True
        self.again(victim, WORDS)
        self.have_one_state(nodes)
        self.assertNotRegex(victim.said(), "damaged|is wrong|re-sync")
        self.keep_their_state([old, new], seconds=0)


class Links(LinksTest):
    VERSION = "0.5"
    members = test_links_transfer.Transfers.members
    leave_behind = test_links_transfer.Transfers.leave_behind

    def test_linked_snapshots_travel_both_ways_and_the_receiver_changes_its_release(self) -> None:
        old, new = built_on(self.VERSION, "front_end.c", "table_engine.c"), Tables.path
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


class Links06(Links):
    VERSION = "0.6"


class Links07(Links):
    VERSION = "0.7"


class Links08(Links):
    VERSION = "0.8"


class Saving(test_service_faults.Test):
    def save(self, *nodes: Service) -> None:
        """Writes once, and has each node take a snapshot."""
        count = nodes[0].put()
        for node in nodes:
            node.shows(count=count)
            code, said = node.snapshot()
            self.assertEqual(code, 0, said)


class Services(Saving):
    def go_back(self, node: Service) -> None:
        """Release 0.5 has no threaded_engine.c, so today's is compiled against it."""
        path = built_on("0.5", str(TREE / "tests/integration/threaded_engine.c"))
        Engine.start(node.close(), "defaults=500", path=path)

    def test_a_member_that_loads_on_a_worker_votes_for_one_of_0_5(self) -> None:
        old, loader, down = self.services()
        self.save(old, loader, down)
        down.kill()
        (loader.home / "hold").touch()
        self.says(loader.close().start(ready=False), r"load\(\) of \d+ on a worker")
        self.go_back(old)
        count = old.put()
        (loader.home / "hold").unlink()
        self.assertEqual(loader.line(), "ready", loader.said())
        self.assertEqual(loader.put(), count + 1)
        self.go_back(loader)
        self.assertEqual(loader.put(), count + 2)


class Services06(Saving):
    VERSION = "0.6"

    def test_the_members_go_back_one_by_one_and_return(self) -> None:
        nodes = self.services()
        count = 1
        for goes_back, node in itertools.product((True, False), nodes):
            self.save(*nodes)
            if goes_back:
                Engine.start(node.close(), "", path=built_on(self.VERSION, "threaded_engine.c"))
            else:
                node.close().start()
            count += 2  # save() has written once too.
            self.assertEqual(node.put(), count)
            for member in nodes:
                member.shows(count=count)
            self.assertNotRegex(node.said(), "damaged|is wrong|re-sync")


class Services07(Services06):
    VERSION = "0.7"


class Services08(Services06):
    VERSION = "0.8"
