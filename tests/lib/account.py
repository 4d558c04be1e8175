# SPDX-License-Identifier: Apache-2.0
"""Nodes of the program of tests/integration/account.h, whose bug spoils stored data."""
import contextlib
import itertools
import signal
import unittest
from collections.abc import Iterator

from cluster import BIN, NO_WATCHDOG, ClusterTest, MainNode, RaftCluster, in_threads, until

BONUS = 1  # The bug adds this twice.


class Account(MainNode):  # type: ignore[misc]
    store, build = "memory", "bug"

    @property
    def program(self) -> str:
        return f"account-{self.store}-{self.build}"

    def line(self, flags: str, members: str | None = None) -> str:
        return str(super().line(f"--election 500 {NO_WATCHDOG} --events {self.event_file} {flags}", members))

    def balance(self) -> int:
        return int(until(lambda: (reply := self.send("?")).isdigit() and [reply], f"a balance from {self.id}")[0])

    def is_ready(self) -> bool:
        return bool(self.get("/ready")[0] == 200)


class AccountTest(ClusterTest):  # type: ignore[misc]
    """The thousands of the balance count the deposits, and the rest the bonuses."""
    store = "memory"

    def setUp(self) -> None:
        super().setUp()
        if not (BIN / f"account-{self.store}-bug").exists():
            raise unittest.SkipTest("needs RocksDB")
        self.acknowledged, self.unknown = 0, 0

    def found(self, flags: str = "", size: int = 3, off: str = "", **env: str) -> list[Account]:
        """Returns the members of `self.cluster`, the leader first."""
        kind = type("Node", (Account,), {"store": self.store})
        self.cluster = RaftCluster(self, flags, off, size, kind)
        return list(self.cluster.found(**env).roles())

    def deposit(self, node: Account, padding: int = 0) -> bool:
        """Sends one deposit of 1,000, which is not repeated. Returns true if it is acknowledged."""
        self.unknown += 1000
        with contextlib.suppress(OSError):
            if node.send("add 1000 " + "x" * padding).isdigit():
                self.unknown -= 1000
                self.acknowledged += 1000
                return True
        return False

    def deposits(self, node: Account, count: int, padding: int = 0) -> None:
        for _ in range(count):
            until(lambda: self.deposit(node, padding), "a deposit")

    def spoil(self, node: Account) -> None:
        """Sends the command with the bug. A session of the service applies it once, whoever leads."""
        self.assertRegex(node.send(f"bonus {BONUS}"), r"^\d+$")

    @contextlib.contextmanager
    def load(self) -> Iterator[None]:
        nodes = itertools.cycle(self.cluster.nodes)
        with in_threads([lambda: (node := next(nodes)).is_frozen or self.deposit(node)], 0.005):
            yield

    def switch(self, node: Account, build: str) -> None:
        """Restarts the node. If it is outvoted meanwhile, its restart in place meets the signal. It then exits with
        an error, or the signal ends the new image before that has a handler."""
        if node.process.returncode is None and (code := node.end()) != 0:
            self.assertIn(code, (1, -signal.SIGTERM), node.log.read_text())
            self.assertTrue(node.events("outvoted"))
        node.build = build
        self.cluster.start(node)

    def all_have(self, bonus: int) -> None:
        """Requires one balance on all members: every acknowledged deposit once, and this much of bonuses."""
        until(lambda: len({node.balance() for node in self.cluster.nodes}) == 1, "one balance")
        balance = self.cluster.nodes[0].balance()
        self.assertEqual(balance % 1000, bonus)
        self.assertIn(balance - bonus, range(self.acknowledged, self.acknowledged + self.unknown + 1))
