# SPDX-License-Identifier: Apache-2.0
"""Records what concurrent clients write and read, and checks that history. test_linear.py tests the checker."""
import collections
import enum
import itertools
import math
import random
import re
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import NamedTuple

from cluster import KvNode, Node, until

KEYS = 4
# This is how a value looks in RESP. A node may always flip the same bit, so a flip must show in any place.
VALUE = re.compile(r"w\.(\d+)\.\1\.")


class Op(NamedTuple):
    """An operation on one register, whose first value is None. A write whose outcome is unknown never ends."""
    began: float
    ended: float
    writes: bool
    value: Hashable


class Outcome(enum.Enum):
    APPLIED, REFUSED, UNKNOWN = range(3)


def is_linearizable(register: Iterable[Op]) -> bool:
    """Every value is written once, so a write and its reads are adjacent in any linearization. There is one exactly
    if no read ends before its write begins, and no two such groups each have an operation before one of the other.
    See P. Gibbons, E. Korach: Testing Shared Memories. SIAM Journal on Computing 26(4), 1997."""
    ops = [Op(-1, -1, True, None), *register]
    written, groups = {op.value: op.began for op in ops if op.writes}, collections.defaultdict(list)
    for op in ops:
        groups[op.value].append(op)
    spans = [(min(op.ended for op in group), max(op.began for op in group)) for group in groups.values()]
    return (all(op.ended >= written.get(op.value, math.inf) for op in ops)
            and not any(a[0] < b[1] and b[0] < a[1] for a, b in itertools.combinations(spans, 2)))


class History:
    """The value of a write is the logical time at which it began."""

    def __init__(self) -> None:
        self.clock = itertools.count(1)
        self.registers: dict[int, list[Op]] = collections.defaultdict(list)
        self.outcomes: dict[int, Outcome] = {}
        self.served: dict[Node, int] = collections.Counter()  # Each node has acknowledged so many writes.

    def write(self, node: Node, key: int, send: Callable[[int], Outcome]) -> None:
        """Records the write that send(value) makes. If that raises an error, the outcome is unknown."""
        began, outcome = next(self.clock), Outcome.UNKNOWN
        try:
            outcome = send(began)
        finally:
            self.outcomes[began] = outcome
            self.served[node] += outcome is Outcome.APPLIED
            if outcome is not Outcome.REFUSED:
                ended = next(self.clock) if outcome is Outcome.APPLIED else math.inf
                self.registers[key].append(Op(began, ended, True, began))

    def read(self, key: int, ask: Callable[[], list[Hashable]]) -> None:
        """Records a read. ask() returns a list of the value, which is empty if the read has failed."""
        began = next(self.clock)
        for value in ask():
            self.registers[key].append(Op(began, next(self.clock), False, value))

    def operate(self, node: KvNode) -> None:
        """Reads one key of a node that takes SET and GET, and writes another."""
        def get() -> list[Hashable]:
            reply, = node.answers(f"GET {read}")
            if reply[:1] in ("", "-"):
                return []
            return [None if reply == "$-1" else int(found[1]) if (found := VALUE.fullmatch(reply)) else reply]

        def put(value: int) -> Outcome:
            reply, = node.answers(f"SET {written} w.{value}.{value}.")
            if reply == "" or reply.startswith("-UNKNOWN"):
                return Outcome.UNKNOWN
            return Outcome.APPLIED if reply == "+OK" else Outcome.REFUSED
        read, written = random.choices(range(KEYS), k=2)
        self.read(read, get)
        self.write(node, written, put)

    def await_writes(self, nodes: Iterable[Node], count: int = 5) -> None:
        """Waits until each of these nodes has acknowledged so many further writes."""
        goals = {node: self.served[node] + count for node in nodes}
        until(lambda: all(self.served[node] >= goal for node, goal in goals.items()), "writes on each node")

    def check(self) -> None:
        for key, ops in self.registers.items():
            assert is_linearizable(ops), f"the history of key {key} is not linearizable: {ops}"

    def check_applied(self, values: Sequence[int]) -> None:
        """Compares the outcomes with the values of all writes that a member has applied."""
        counts = collections.Counter(values)
        allowed = {Outcome.APPLIED: (1,), Outcome.REFUSED: (0,), Outcome.UNKNOWN: (0, 1)}
        for value, outcome in self.outcomes.items():
            assert counts[value] in allowed[outcome], f"write {value} is {outcome}, and is there {counts[value]} times"
