# SPDX-License-Identifier: Apache-2.0
"""Faults outside the replica's own apply(), in real processes of threaded_engine.c."""
import functools
import re
import signal
import subprocess

import test_restart
from cluster import PATIENCE, free_port, run, stays, until
from observe import await_event, events
from test_restart import BUILD, SCRATCH, Engine, compiled


@functools.cache
def program():
    libraries = re.findall(r"(?<!\S)-(?:l|L|Wl,)\S+", (BUILD / "link.flags").read_text())
    out = SCRATCH / "threaded"
    subprocess.run(["cc", compiled("cc", "threaded_engine.c"), BUILD / "libraftguard.a",
                    *libraries, "-o", out], check=True)
    return out


class Service(Engine):
    @property
    def address(self):
        return self.peers.split(",")[self.id - 1]

    def start(self, words="", **how):
        return super().start(words, path=program(), **how)

    def close(self):
        self.send("close")
        self.test.assertEqual(self.exit_code(), 0, self.said())
        return self

    def put(self):
        """Writes once, and returns the count after that."""
        info = self.info("put nothing")
        self.test.assertEqual(info["status"], "OK", self.said())
        return info["count"]

    def snapshot(self):
        return run(f"rguard-member {self.address} snapshot {self.id}")


class Test(test_restart.Test):
    def services(self, words="", size=3, **how):
        """Returns the members of a new cluster, each of which has applied one command."""
        peers = ",".join(f"127.0.0.1:{free_port()}" for _ in range(size))
        nodes = [Service(self, id, peers).start(words, **how) for id in range(1, size + 1)]
        nodes[0].put()
        for node in nodes:
            node.shows(count=1, standing="member", peers=size - 1)
        return nodes


class Worker(Test):
    def test_the_bundle_names_the_entry_and_not_the_end_of_the_log(self):
        first, _, late = self.services()
        late.close().arm()
        index = first.info("put once")["applied"]
        first.put()
        late.start(ready=False)
        self.assertEqual(await_event(late, "bundle")["index"], await_event(late, "violation")["index"])
        self.assertLessEqual(await_event(late, "bundle")["index"], index)

    def test_one_fault_beside_each_of_two_entries_blocks_nobody(self):
        node, = self.services(size=1)
        for n in 1, 2:
            node.arm()
            node.send("send once")
            node.shows(state="serving", count=1 + n)
        self.assertFalse(events(node, "blocked"))


class Kill(Test):
    def test_it_counts_although_the_log_is_as_a_clean_stop_has_left_it(self):
        """The replay comes before the first write. Only a run after a kill writes its calls down."""
        node, = self.services(size=1)
        (node.close().home / "apply_kills").touch()
        for _ in range(2):
            self.assertEqual(node.start(ready=False).exit_code(), -signal.SIGKILL, node.said())
        (node.home / "apply_kills").unlink()
        await_event(node.start(), "killed", in_a_row=1)
        self.assertEqual(node.put(), 2)

    def test_a_blocked_member_that_drains_keeps_its_database(self):
        """Its peers are down until it drains, so that it cannot get their state sooner."""
        words = "durable"
        *others, node = self.services(words)
        (node.close().home / "apply_kills").touch()
        others[0].put()
        for _ in range(3):
            self.assertEqual(node.start(words, ready=False).exit_code(), -signal.SIGKILL, node.said())
        for other in others:
            other.close()
        node.start(words).info("drain")
        for other in others:
            other.start(words)
        node.shows(state="blocked")
        until(lambda: any(other.info()["role"] == "leader" for other in others))
        stays(lambda: not any(events(other, "snapshot") for other in others), "no snapshot for it", 3)
        self.assertFalse(events(node, "filled"))
        node.kill()
        (node.home / "apply_kills").unlink()
        node.start(words).shows(state="serving", count=2)
        self.assertFalse(node.discards())

    def test_the_newest_state_is_kept_and_spreads_while_every_entry_fails(self):
        """Each member has lost commits, as a crash may do. No peer can confirm the newest state, and no replay
        can reach it."""
        words = "durable"
        newest, *others = nodes = self.services(words)
        states = {node: (node.home / "state").read_bytes() for node in others}
        newest.put()
        states[newest] = (newest.home / "state").read_bytes()
        newest.put()
        for node in nodes:
            (node.close().home / "state").write_bytes(states[node])
            (node.home / "apply_kills").touch()

        def supervise():
            """Restarts the members that have ended, and tells whether the same entry blocks all."""
            for node in nodes:
                if node.process.poll() is not None:
                    node.start(words, ready=False)
            first, *rest = ([event["index"] for event in events(node, "blocked")][-1:] for node in nodes)
            return first and rest == [first, first]

        until(supervise, seconds=2 * PATIENCE, ignoring=())
        for node in nodes:
            node.kill()
            (node.home / "apply_kills").unlink()
        for node in nodes:
            node.start(words)
        for node in nodes:
            node.shows(state="serving", count=3)


class Durable(Test):
    def test_the_start_fails_after_two_aborts_in_a_row(self):
        node, = self.services("durable", size=1)
        (node.close().home / "durable_aborts").touch()
        self.assertEqual(node.start("durable", ready=False).line(), "RGUARD_ECORRUPT", node.said())
        self.assertEqual(node.exit_code(), 3)
        (node.home / "durable_aborts").unlink()
        self.assertEqual(node.start("durable").put(), 2)

    def aborts(self, node, words, times):
        for _ in range(times):
            self.assertEqual(node.start(words, ready=False).exit_code(), -signal.SIGABRT, node.said())

    def test_so_does_the_third_start_of_a_supervised_process(self):
        words = "durable supervised"
        node, = self.services(words, size=1)
        (node.close().home / "durable_aborts").touch()
        self.aborts(node, words, 2)
        self.assertEqual(node.start(words, ready=False).line(), "RGUARD_ECORRUPT", node.said())
        self.assertEqual(node.exit_code(), 3)
        # The count begins anew.
        self.aborts(node, words, 1)
        (node.home / "durable_aborts").unlink()
        self.assertEqual(node.start(words).put(), 2)
