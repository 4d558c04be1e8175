# SPDX-License-Identifier: Apache-2.0
"""Entries that end the process at every try, on hosts and sole voters. test_failing_entries.py has the default path."""
import contextlib
import shutil
from pathlib import Path

from cluster import until
from observe import await_event
import test_tolerate
from test_restart import HEAP, program
from test_tolerate import REJECT, TOLERATE


class Rejection(test_tolerate.Buggy):
    def test_a_supervised_process_is_blocked_at_its_third_start(self):
        node = self.alone("", env=TOLERATE)
        node.send("put wild")
        for ready in False, True:
            self.assertNotEqual(node.exit_code(), 0)
            node.start("", env=TOLERATE, ready=ready)
        node.shows(state="blocked", role="leader", count=1)
        self.assertEqual(node.ask("put nothing"), "RGUARD_EBLOCKED 0")

    def test_the_groups_of_a_host_are_blocked_one_by_one(self):
        node = self.alone("host", env=HEAP | TOLERATE)
        node.send("put wild")
        node.shows(state="blocked")
        until(lambda: node.ask("aside nothing").startswith("OK"))
        node.send("aside wild")
        node.shows(state="blocked")
        until(lambda: node.info("other")["state"] == "blocked")

    def test_only_a_fixed_program_unblocks_the_group_of_a_host_that_was_killed(self):
        path = Path(shutil.copy(program(), "engine")).resolve()
        node = self.alone("host", env=HEAP | TOLERATE, path=path)
        node.send("put wild")
        for is_fixed in False, True:
            node.shows(state="blocked", count=1)
            node.process.kill()
            node.exit_code()
            if is_fixed:
                record = max(file.stat().st_mtime_ns for file in node.home.glob("data/groups/1/*"))
                until(lambda: path.touch() or path.stat().st_ctime_ns > record)
            node.start("host immune", env=HEAP | TOLERATE, path=path)
        node.shows(state="serving", count=2)

    def test_a_durable_engine_counts_failures_behind_a_tolerated_entry(self):
        node = self.alone("durable", env=HEAP | TOLERATE)
        self.put([node], "behind 40")
        node.send("put wild")
        node.shows(state="blocked", count=2)


def applying(node):
    """Yields the indexes that the node's records name as slow ones. Their place is the first of eight at the end."""
    for record in node.home.glob("data/**/ends"):
        with contextlib.suppress(FileNotFoundError):
            yield int.from_bytes(record.read_bytes()[-128:-120], "little")


class Kills(test_tolerate.Buggy):
    def kill_in(self, node, index, words, times):
        for n in range(1, times + 1):
            until(lambda: index in applying(node))
            node.kill()
            await_event(node.start(words, env=REJECT, ready=False), "killed", index=index, in_a_row=n)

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

    def test_on_a_host_only_that_group_is_blocked_and_stays_so(self):
        node = self.alone("host", env=REJECT)
        index = int(node.ask("put slow").split()[1]) + 1  # After a slow apply, the next one is written down.
        node.send("put wait")
        self.kill_in(node, index, "host", 2)
        node.shows(state="blocked")
        until(lambda: not any(applying(node)))
        node.kill()
        node.start("host", env=REJECT).shows(state="blocked", rejected=0)
        until(lambda: node.ask("aside nothing").startswith("OK"))
