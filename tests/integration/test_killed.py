# SPDX-License-Identifier: Apache-2.0
"""Real processes are killed in the middle of an apply."""
import contextlib

from cluster import until
from observe import await_event, events
from test_restart import Test

REJECT = {"RGUARD_ON_REPEAT": "reject"}


def applying(node):
    """Yields the indexes that the node's records name as slow ones. Their place is the first of seven at the end."""
    for record in node.home.glob("data/**/ends"):
        with contextlib.suppress(FileNotFoundError):
            yield int.from_bytes(record.read_bytes()[-112:-104], "little")


class Kills(Test):
    def waiting(self, words, env=REJECT):
        """Returns a node, and the index of an entry whose apply waits for the file "go". A slow one precedes it."""
        node = self.alone(words, env=env)
        index = int(node.ask("put slow").split()[1]) + 1
        node.send("put wait")
        return node, index

    def kill_in(self, node, index, words, times, env=REJECT):
        for n in range(1, times + 1):
            until(lambda: index in applying(node))
            node.kill()
            await_event(node.start(words, env=env, ready=False), "killed", index=index, in_a_row=n)

    def test_two_kills_block_but_reject_nothing_and_a_restart_tries_again(self):
        node, index = self.waiting("durable")
        self.kill_in(node, index, "durable", 2)
        node.shows(state="blocked", role="leader", count=2)
        self.assertRegex(node.ask("put nothing"), "^RGUARD_EBLOCKED")
        self.assertNotIn(f"commit of {index - 1}\n", node.said())
        node.kill()
        (node.home / "go").touch()
        node.start("durable", env=REJECT).shows(state="serving", count=3, rejected=0)

    def test_kills_after_a_single_fault_reject_nothing(self):
        node = self.alone("restart", env=REJECT)
        index = int(node.ask("put nothing").split()[1]) + 1
        node.arm()
        node.send("put fault_once_and_wait")
        await_event(node, "restart")
        self.kill_in(node, index, "restart", 2)
        node.shows(state="blocked", role="leader")
        self.assertRegex(node.ask("put nothing"), "^RGUARD_EBLOCKED")
        node.kill()
        (node.home / "go").touch()
        node.start("restart", env=REJECT).shows(state="serving", count=3, rejected=0)

    def test_kills_poison_no_replica(self):
        node, index = self.waiting("stop", env={})
        self.kill_in(node, index, "stop", 2, env={})
        (node.home / "go").touch()
        node.shows(state="serving", count=3)

    def test_a_success_ends_the_count(self):
        node, index = self.waiting("")
        self.kill_in(node, index, "", 1)
        (node.home / "go").touch()
        node.shows(count=3)
        node.kill()
        (node.home / "go").unlink()
        self.kill_in(node.start("", env=REJECT, ready=False), index, "", 1)

    def test_on_a_host_only_that_group_is_blocked_and_stays_so(self):
        node, index = self.waiting("host")
        self.kill_in(node, index, "host", 2)
        node.shows(state="blocked")
        until(lambda: not any(applying(node)))
        node.kill()
        node.start("host", env=REJECT).shows(state="blocked", rejected=0)
        until(lambda: node.ask("aside nothing").startswith("OK"))

    def test_a_fault_is_no_kill(self):
        node = self.alone("restart impatient")
        self.assertEqual((node.once("spin"), events(node, "killed")), ("ready", []))
