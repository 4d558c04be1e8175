# SPDX-License-Identifier: Apache-2.0
"""The clients of one member: one writes and one reads, a few times a second."""
import asyncio
import contextlib
import itertools
import time

from member import Member


async def ask(member: Member, requests: list[str]) -> list[str]:
    """Returns the replies that have come before any failure. Each has the first character of its type in RESP."""
    replies = []
    with contextlib.suppress(OSError, EOFError):
        async with asyncio.timeout(2 * member.times.some_seconds):
            reader, writer = await asyncio.open_connection(*member.address)
            with contextlib.closing(writer):
                writer.write("".join(f"{request}\r\n" for request in requests).encode())
                for _ in requests:
                    line = await reader.readuntil()
                    if line.startswith(b"$") and int(line[1:]) >= 0:
                        line = b"$" + await reader.readexactly(int(line[1:]) + 2)
                    replies.append(line[:-2].decode(errors="replace"))
    return replies


async def info(member: Member) -> dict[str, str]:
    lines = "".join(await ask(member, ["INFO"])).splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


class Writes:
    """The writes that any member of a cluster has acknowledged. Each key is its own value."""

    def __init__(self) -> None:
        self.acknowledged: list[str] = []
        self.readers: list[asyncio.Future[str]] = []

    async def send(self, member: Member, keys: list[str]) -> list[str]:
        replies = await ask(member, [f"SET {key} {key}" for key in keys])
        done = [key for key, reply in zip(keys, replies) if reply == "+OK"]
        self.acknowledged += done
        self.readers = [reader for reader in self.readers if not reader.done()]
        for reader, key in zip(self.readers, reversed(done)):
            reader.set_result(key)
        return replies

    async def next(self, seconds: float) -> str | None:
        """Returns a key that no other reader gets, as soon as it is acknowledged. A stale read would miss it now."""
        reader = asyncio.get_running_loop().create_future()
        self.readers.append(reader)
        await asyncio.wait([reader], timeout=seconds)
        return None if reader.cancel() else str(reader.result())


class Clients:
    def __init__(self, member: Member, writes: Writes) -> None:
        self.member, self.writes = member, writes
        self.batch = 1  # So many writes are sent at once.
        self.misread: dict[str, str] = {}  # These keys had been acknowledged, and a read has given another reply.
        # Each request that has succeeded has the times at which it was sent and answered here.
        self.served: dict[str, list[tuple[float, float]]] = {"write": [], "read": []}
        self.tasks = [asyncio.create_task(self.write()), asyncio.create_task(self.read())]

    async def write(self) -> None:
        for n in itertools.count():
            sent = time.monotonic()
            keys = [f"write-{self.member.n}-{n}-{i}" for i in range(self.batch)]
            self.note("write", sent, await self.writes.send(self.member, keys))
            await asyncio.sleep(self.member.times.watchdog / (6 if self.batch == 1 else 3))

    async def read(self) -> None:
        """No key is read twice, because a member refuses a query again that has crashed it. So a key that was never
        written stands in while no write succeeds."""
        pause = self.member.times.watchdog / 6
        for n in itertools.count():
            key = await self.writes.next(pause)
            sent = time.monotonic()
            replies = await ask(self.member, [f"GET {key or f'read-{self.member.n}-{n}'}"])
            if self.note("read", sent, replies) and key and replies != [f"${key}"]:
                self.misread[key] = replies[0]
            await asyncio.sleep(pause)

    def note(self, kind: str, sent: float, replies: list[str]) -> bool:
        """Returns True, and notes the times, if a request has succeeded."""
        if has_succeeded := any(not reply.startswith("-") for reply in replies):
            self.served[kind].append((sent, time.monotonic()))
        return has_succeeded

    def stop(self) -> None:
        for task in self.tasks:
            task.cancel()

    def is_served(self, kind: str, since: float) -> bool:
        return any(sent >= since for sent, _ in self.served[kind][-1:])

    def longest_pause(self, kind: str, since: float) -> float:
        times = [since, *(answered for _, answered in self.served[kind] if answered > since), time.monotonic()]
        return max(after - before for before, after in itertools.pairwise(times))
