# SPDX-License-Identifier: Apache-2.0
"""The commands that `make detect-acknowledged` sends for each shape of bug. The verbs are those of records.c."""
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from census import COSTLY, SHAPES
from records_cluster import RecordsCluster

# A load has made the records below LOADED, and a command those from there up to KEYS. Most have LENGTH bytes.
LOADED, KEYS, LENGTH = 4000, 5000, 200
# The bugs misuse these records, which are of both kinds in turn.
VICTIMS = [first + 7 * i for i in range(30) for first in (3600, 4600)]
# These records have the length that a history names. The block of the first in each tuple is from a load, that of the
# second from a command's malloc(), and that of the third from realloc().
LISTS, SIBLINGS = (LOADED - 2, KEYS - 4, KEYS - 2), (LOADED - 1, KEYS - 3, KEYS - 1)


@dataclass(frozen=True)
class History:
    """With `known_limit` the cluster is known to need an operator. Without `saves`, the bug fails each snapshot."""
    name: str
    title: str
    run: Callable[[RecordsCluster], None]
    length: int = LENGTH
    padding_mib: int | None = None
    program: str = "records-node"
    known_limit: bool = False
    saves: bool = True


def fill(cluster: RecordsCluster, length: int) -> None:
    """The heap samples the first blocks of a call path and size, so other records of their length precede the lists."""
    alike = max(2, min(500, 1_500_000 // length))
    cluster.create(0, LENGTH, LOADED - alike)
    cluster.create(LOADED - alike, length, alike)
    cluster.snapshot()
    cluster.restart()
    cluster.await_reads()
    cluster.create(LOADED, LENGTH, KEYS - 2 - alike - LOADED)
    cluster.create(KEYS - 2 - alike, length, alike)
    cluster.create(KEYS - 2, 2 * LENGTH, 2)
    for key in LISTS:
        cluster.send("resize", key, length, 2)


def misuse(verb: str, amounts: list[int], cluster: RecordsCluster) -> None:
    for key, n in zip(VICTIMS, [0] * 20 + amounts + [0] * 4):
        cluster.send(verb, key, n)


def misuse_later(verb: str, cached_bytes: int, cluster: RecordsCluster) -> None:
    """The pointer is valid at first, and then stale. At last a cache has had time to reuse its block."""
    cluster.send("cache", 1000, cached_bytes, 20)
    for i, key in enumerate(VICTIMS[:24]):
        cluster.send("move", key, int(i >= 10))
        for _ in range(4 if i >= 20 else 0):
            cluster.send("cache", key, cached_bytes)
        cluster.send(verb, key)


def widen(cluster: RecordsCluster) -> None:
    misuse("long_memcpy", [100], cluster)
    cluster.await_recovery()
    cluster.send("long_memcpy", 3900, 2100)


def without_a_member(cluster: RecordsCluster) -> None:
    """The others restart meanwhile, so they have not heard from the absent member since their start."""
    with cluster.stopped(cluster.nodes[2]):
        cluster.restart(*cluster.nodes[:2])
        misuse("moved_write", [2000] * 20, cluster)


def push(cluster: RecordsCluster, length: int, step: int, times: int) -> None:
    for i in range(1, times + 1):
        for key in LISTS:
            cluster.send("kept", key, length + i * step)


def push_after_snapshot(length: int, step: int, cluster: RecordsCluster) -> None:
    """The lists stay in place at first. In a replay they are the first blocks of their size that the load makes."""
    for key in LISTS:
        cluster.send("resize", key, length)
    cluster.snapshot()
    push(cluster, length, step, 20)


def regrow_in_room(cluster: RecordsCluster) -> None:
    push(cluster, 6000, 20, 12)
    cluster.await_recovery()
    push_after_snapshot(3000, 100, cluster)


def crash_after_pushes(cluster: RecordsCluster) -> None:
    push_after_snapshot(3100, 2, cluster)
    cluster.send("null", SIBLINGS[0], 1)


def kept(name: str, title: str, length: int, *leaps: int, step: int = 2, padding_mib: int | None = None) -> History:
    """The lists change by small steps, which mostly leave them in place. They then leap to each further length."""
    def run(cluster: RecordsCluster) -> None:
        push(cluster, length, step, 20)
        for leap in leaps:
            push(cluster, leap, step, 1 if padding_mib else 4)

    return History(f"kept_{name}", f"a pointer kept across `realloc()`: {title}", run, length, padding_mib)


def kept_beside(name: str, title: str, verb: str, n: int) -> History:
    """The lists stay within one size class of the heap, and another bug misuses blocks of their sites and size."""
    def run(cluster: RecordsCluster) -> None:
        push(cluster, 570, 2, 20)
        for key in SIBLINGS:
            cluster.send(verb, key, n)
        push(cluster, 610, 2, 8)

    return History(f"kept_{name}", f"a kept pointer whose block need not move, and {title}", run, 570)


def push_into_traps(cluster: RecordsCluster, overrun: int = 0, skip: int = 0) -> None:
    """The heap finds only the damage of either bug, so it gives traps to new blocks. The lists move into those."""
    push(cluster, 570, 2, 20)
    cluster.send("long_loop", SIBLINGS[0], overrun)
    cluster.await_recovery()
    cluster.send("skip_index", LOADED - 500, 0, 300)  # After these, the heap seldom samples that call path.
    for key in LISTS:
        cluster.send("skip_index", key, skip)
    push(cluster, 610, 2, 8)


def of_census(name: str, run: Callable[[RecordsCluster], None]) -> History:
    return History(name, next(shape.title for shape in SHAPES + COSTLY if shape.name == name), run)


# The faulty commands of each shape have these values of `n`. Those that crash every time are few.
AMOUNTS = {verb: [1] * 30 for verb in ("stale_slice", "stale_next", "stale_memcpy", "stale_memcmp", "stale_write",
                                       "idle_write", "double_free", "extra_unref", "long_index", "short_strcpy",
                                       "unset_field", "unset_pointer")}
AMOUNTS |= {"long_memcmp": [7] * 30, "short_read": [5] * 30, "old_snprintf": [8] * 30, "skip_index": [LENGTH + 12] * 10,
            "moved_write": [2000] * 30, "null": [1] * 2, "stack_overrun": [80] * 2}
HISTORIES = (
    of_census("no_bug", partial(misuse, "set", [])),
    *(of_census(verb, partial(misuse_later, verb, LENGTH)) for verb in ("late_pointer", "stale_send", "late_write")),
    *(of_census(verb, partial(misuse, verb, amounts)) for verb, amounts in AMOUNTS.items()),
    History("late_null", "follows a stale pointer that reads null", partial(misuse_later, "late_pointer", 0)),
    History("checked_index", "an index skips the canary, with compiled-in checks",
            partial(misuse, "skip_index", AMOUNTS["skip_index"]), program="records-node-checked"),
    History("wrapped", "overruns a block from behind five wrappers", partial(misuse, "wrapped", [3000] * 4)),
    History("new_loop", "a loop overruns a new record by 60 bytes", partial(misuse, "new_loop", [60] * 4)),
    History("short_loop", "a loop overruns a stored record by 100 bytes", partial(misuse, "long_loop", [100] * 2)),
    History("wider_padding", "a second overrun needs more padding than the budget has", widen, padding_mib=4),
    History("absent_member", "a pointer kept across `realloc()`: a member is down", without_a_member),
    kept("small", "570 bytes", 570, 900, 2000),
    kept("80k", "80 kB", 80_000, 100_000, 200_000),
    kept("across_4k", "growth across 4 KiB", (4 << 10) - 30, 6000),
    kept("across_64k", "growth across 64 KiB", (64 << 10) - 30, 90_000),
    kept("across_1m", "growth across 1 MiB", (1 << 20) - 30, 4_300_000),
    kept("shrinking", "shrinking from 6 kB", 6000, 4500, 3000, step=-2),
    kept("shrinking_1m", "shrinking across 1 MiB", (1 << 20) + 10, 600_000, 100_000, step=-2),
    History("kept_reloaded", "a pointer kept across `realloc()`: a replay loads a large block that had shrunk",
            partial(push_after_snapshot, 300_000, 30_000), 1_000_000),
    History("kept_sampled", "a pointer kept across `realloc()`: only a replay samples its block",
            partial(push_after_snapshot, 3100, 2)),
    History("kept_regrown", "a pointer kept across `realloc()`: such a block grows back beyond 2 MiB",
            partial(push_after_snapshot, 600_000, 100_000), 2_700_000),
    History("kept_room_regrown", "a pointer kept across `realloc()`: a block with room shrinks, and grows back",
            regrow_in_room, 6000),
    History("kept_sampled_no_budget", "a pointer kept across `realloc()`: a replay samples it, and the budget is spent",
            partial(push_after_snapshot, 3100, 2), padding_mib=0),
    History("kept_sampled_null", "a pointer kept across `realloc()`: the replay after a null pointer samples it",
            crash_after_pushes),
    kept("outgrown", "growth beyond the room", 570, 900, 5000),
    kept("no_budget", "the budget is spent", LENGTH - 14, 900, step=0, padding_mib=1),
    kept_beside("padded", "an overrun", "long_memcpy", 100),
    kept_beside("held", "a double free", "double_free", 1),
    kept_beside("stale", "a write to a freed block", "stale_write", 1),
    kept_beside("null", "a null pointer", "null", 1),
    kept_beside("wild", "a crash at a wild address", "stack_overrun", 80),
    History("kept_trapped", "a kept pointer whose block need not move, and an index that skips the canary",
            partial(push_into_traps, skip=644), 570),
    History("kept_swept", "a kept pointer whose block need not move, and an overrun that the sweep finds",
            partial(push_into_traps, overrun=4), 570),
    History("long_loop", "a loop overruns a stored record by 2,100 bytes, beyond the budget",
            partial(misuse, "long_loop", [2100]), padding_mib=4, known_limit=True),
    History("bad_pointer", "stores a bad pointer that only a snapshot follows", partial(misuse, "bad_pointer", [8]),
            saves=False),
)
