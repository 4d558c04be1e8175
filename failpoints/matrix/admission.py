# SPDX-License-Identifier: Apache-2.0
"""Starts clusters only while the machine has time for them. Engines differ widely in what a cluster costs."""
import asyncio
import contextlib
import os
from collections.abc import AsyncIterator
from pathlib import Path

LEAST_SPARE = 0.3


def processor_ticks() -> tuple[int, int]:
    """Returns the ticks that were idle or spent at a low priority, and all ticks."""
    ticks = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
    _, nice, _, idle, iowait, *_ = ticks
    return nice + idle + iowait, sum(ticks)


class Admission:
    def __init__(self) -> None:
        self.running, self.turn = 0, asyncio.Lock()

    async def may_start(self) -> bool:
        """One cluster for each processor may always run. Starts cost the most, so the wait also spreads them."""
        spare_before, all_before = processor_ticks()
        await asyncio.sleep(0.5 if self.running else 0)
        spare, ticks = processor_ticks()
        return (self.running < len(os.sched_getaffinity(0))
                or spare - spare_before >= LEAST_SPARE * (ticks - all_before))

    @contextlib.asynccontextmanager
    async def place(self) -> AsyncIterator[None]:
        async with self.turn:
            while not await self.may_start():
                pass
            self.running += 1
        try:
            yield
        finally:
            self.running -= 1
