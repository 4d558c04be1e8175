# SPDX-License-Identifier: Apache-2.0
"""Clients of examples/locks that behave as docs/guide/leases.md asks. A thread repeats the step() of each."""
import contextlib
import dataclasses
import itertools
import random
import socket
import time
from collections.abc import Generator, Sequence
from concurrent.futures import ThreadPoolExecutor

from cluster import PATIENCE, MainNode, until

TTL = 4  # seconds
Nodes = Sequence[MainNode]


def lines(node: MainNode, request: str, seconds: float = PATIENCE) -> Generator[str, None, None]:
    """Yields the whole lines of the reply. They end if the node is gone, or is silent for so many seconds."""
    with contextlib.suppress(OSError), socket.create_connection((node.host, node.port), seconds) as sock:
        sock.sendall(f"{request}\n".encode())
        with sock.makefile() as reply:
            yield from (line[:-1] for line in reply if line.endswith("\n"))


def ask(node: MainNode, request: str, seconds: float = PATIENCE) -> str:
    return next(lines(node, request, seconds), "")


def write(nodes: Nodes, request: str) -> str:
    """Returns the first reply that is no error. The request may be applied more than once."""
    def attempt() -> str:
        reply = ask(random.choice(nodes), request)
        return reply if reply.startswith(("OK", "CONFLICT", "GONE", "NONE")) else ""
    return str(until(attempt, request[:80]))


def grant(nodes: Nodes, ttl: int = TTL) -> str:
    return write(nodes, f"GRANT {ttl * 1000}").split()[1]


def fill(nodes: Nodes, prefix: str, count: int, lease: str = "0", value: str = "x", threads: int = 8) -> None:
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(lambda n: write(nodes, f"CAS {prefix}{n} 0 {lease} {value}"), range(count)))


def listing(node: MainNode, prefix: str = "", seconds: float = PATIENCE) -> tuple[list[str], int] | None:
    """Returns the lines of the keys, and the revision."""
    found: list[str] = []
    for line in lines(node, f"LIST {prefix}", seconds):
        if line.startswith("OK"):
            return found, int(line.split()[1])
        if line.startswith("ERR"):
            break
        found.append(line)
    return None


class Tenant:
    """Renews one lease for ever. After a failure it takes its time, and tries another member."""

    def __init__(self, nodes: Nodes) -> None:
        self.nodes, self.turns = nodes, itertools.cycle(random.sample(nodes, len(nodes)))
        self.begin()

    def begin(self) -> None:
        self.lease, self.renewed, self.lost = grant(self.nodes), 0.0, False

    def step(self) -> None:
        lease, sent = self.lease, time.monotonic()
        reply = ask(next(self.turns), f"RENEW {lease}", TTL / 8)
        if reply.startswith("OK"):
            self.renewed = sent
        elif reply == "GONE" and lease == self.lease:
            self.lost = True
        time.sleep(TTL / 8)


@dataclasses.dataclass(order=True)
class Hold:
    """A client may rely on the lock between these two times."""
    since: float
    until: float
    token: int


class Contender:
    """Takes the key "lock" again and again. As a rule it releases that soon, but now and then it just goes away."""

    def __init__(self, nodes: Nodes, ttl: int = TTL) -> None:
        self.nodes, self.ttl, self.lease = nodes, ttl, ""
        self.holds: list[Hold] = []

    def ask(self, request: str) -> tuple[str, str]:
        word, _, rest = ask(random.choice(self.nodes), request, 1).partition(" ")
        return word, rest

    def acquire(self) -> bool:
        if self.ask("GET lock")[0] != "NONE":
            return False
        sent = time.monotonic()
        word, self.lease = self.ask(f"GRANT {self.ttl * 1000}")
        if word == "OK":
            word, token = self.ask(f"CAS lock 0 {self.lease} mine")
        # A reply that comes after the lease's time gives no right to the lock.
        if word != "OK" or (now := time.monotonic()) >= sent + self.ttl:
            return False
        self.holds.append(Hold(now, sent + self.ttl, int(token)))
        return True

    def step(self) -> None:
        if self.acquire() and random.random() < 0.9:
            time.sleep(0.1)
            self.holds[-1].until = min(self.holds[-1].until, time.monotonic())
            self.ask(f"REVOKE {self.lease}")
        time.sleep(0.1)


class Watcher:
    """Keeps a copy of the keys with a prefix. It resumes at any member, and lists anew if it is told to."""

    def __init__(self, nodes: Nodes, prefix: str = "") -> None:
        self.nodes, self.prefix, self.revision, self.listings, self.must_list = nodes, prefix, 0, 0, True
        self.keys: dict[str, str] = {}
        self.seen: list[str] = []
        # These lines have come twice, too early or not as the guide says.
        self.surprises: list[str] = []

    def step(self) -> None:
        node = random.choice(self.nodes)
        if not self.must_list:
            for line in lines(node, f"{'FOLLOW' if self.prefix else 'WATCH'} {self.revision} {self.prefix}", 2):
                self.take(line)
        elif found := listing(node, self.prefix, 2):
            self.keys, self.revision = {line.split()[2]: line for line in found[0]}, found[1]
            self.listings, self.must_list = self.listings + 1, False

    def take(self, line: str) -> None:
        match line.split():
            case ["ERR", *_]:
                self.must_list = "compacted" in line
            case [revision, "PROGRESS"] if self.prefix and int(revision) > self.revision:
                self.revision = int(revision)
            case [revision, "PUT" | "DELETE" as verb, key, *_] if self.is_next(int(revision)):
                self.revision = int(revision)
                self.seen.append(line)
                self.keys[key] = line
                if verb == "DELETE":
                    del self.keys[key]
            case _:
                self.surprises.append(line)

    def is_next(self, revision: int) -> bool:
        return revision > self.revision if self.prefix else revision == self.revision + 1


class Witness:
    """Notes when one member takes writes, because the bound of a lease depends on the pauses between them."""

    def __init__(self, node: MainNode) -> None:
        self.node = node
        self.times: list[float] = []

    def step(self) -> None:
        if ask(self.node, "RENEW 0") == "GONE":
            self.times.append(time.monotonic())

    def deadline(self, granted: float, now: float) -> float:
        """Returns the guide's bound for a lease that was granted at that time, and never renewed."""
        end = granted + TTL + 1
        # A member looks only ten times a second, so a pause may seem that much longer to it, at either end.
        for before, after in itertools.pairwise([granted, *(t for t in self.times if granted < t < now), now]):
            if before < end and after - before > max(TTL / 4, 1) - 0.2:
                end = after + TTL + 1
            elif before < end and after - before > 0.3:
                end += after - before
        return end
