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


class Clients:
    def __init__(self, member: Member) -> None:
        self.member = member
        self.batch = 1  # So many writes are sent at once.
        self.acknowledged: list[str] = []  # Each of these keys is its own value.
        # Each request that has succeeded has the times at which it was sent and answered here.
        self.served: dict[str, list[tuple[float, float]]] = {"write": [], "read": []}
        self.tasks = [asyncio.create_task(self.run(kind)) for kind in self.served]

    async def run(self, kind: str) -> None:
        """Each read has a key that is never written, because a member refuses a query again that has crashed it."""
        for n in itertools.count():
            keys = [f"{kind}-{self.member.n}-{n}-{i}" for i in range(self.batch if kind == "write" else 1)]
            sent = time.monotonic()
            replies = await ask(self.member, [f"SET {key} {key}" if kind == "write" else f"GET {key}" for key in keys])
            self.acknowledged += [key for key, reply in zip(keys, replies) if reply == "+OK"]
            if any(not reply.startswith("-") for reply in replies):
                self.served[kind].append((sent, time.monotonic()))
            await asyncio.sleep(self.member.times.watchdog / (6 if kind == "write" and self.batch == 1 else 3))

    def stop(self) -> None:
        for task in self.tasks:
            task.cancel()

    def is_served(self, kind: str, since: float) -> bool:
        return any(sent >= since for sent, _ in self.served[kind][-1:])

    def longest_pause(self, kind: str, since: float) -> float:
        times = [since, *(answered for _, answered in self.served[kind] if answered > since), time.monotonic()]
        return max(after - before for before, after in itertools.pairwise(times))
