# SPDX-License-Identifier: Apache-2.0
"""How long a kill, a snapshot and an overload stop the writes of table.c, whose state is large.

Invariant: writes are sent on a fixed schedule, answered or not, and wait from the time at which they were due."""
import contextlib
import random
import select
import statistics
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import loads
import report
import systems
from loads import Failure, Figures

# One key in HOT_SHARE has a large value, and gets the writes. A key then has this many bytes in a snapshot, on average.
SMALL, LARGE, HOT_SHARE, KEY_BYTES = 200, 1000, 20, 260
KEYS_A_FILL = 2000
RATE = 3000  # writes a second, during a cycle of snapshots
PROBE_RATE = 500  # writes a second to each member, while a pause is measured
COST_MS, OVERLOAD = 20, 1.5  # A slow command takes so long, and this multiple of the engine's capacity is offered.
PATIENCE = 300  # seconds


class Schedule:
    """Sends requests to one server at a fixed rate, and notes when each was due, and when the answers came."""

    def __init__(self, port: int, rate: float, request: Callable[[], bytes]) -> None:
        self.port, self.rate, self.request = port, rate, request
        self.due: list[float] = []
        self.answers: list[tuple[float, bytes]] = []
        self.stops = False

    def run(self) -> None:
        with loads.connect(self.port) as s:
            start, rest = time.monotonic(), b""
            while not self.stops or len(self.answers) < len(self.due):
                numbers = range(len(self.due), 0 if self.stops else int((time.monotonic() - start) * self.rate) + 1)
                self.due += [start + n / self.rate for n in numbers]
                s.sendall(b"".join(self.request() for _ in numbers))
                wait = PATIENCE if self.stops else start + len(self.due) / self.rate - time.monotonic()
                if len(self.answers) == len(self.due):
                    time.sleep(0 if self.stops else max(wait, 0))
                elif select.select([s], [], [], max(wait, 0))[0]:
                    *lines, rest = (rest + loads.receive(s)).split(b"\r\n")
                    self.answers += [(time.monotonic(), line) for line in lines]
                elif wait == PATIENCE:
                    raise Failure(f"no answer within {PATIENCE} s")

    def acknowledged(self) -> list[float]:
        """Returns the time of each answer. None may be an error."""
        if errors := [line for _, line in self.answers if line != b"+OK"]:
            raise Failure(f"{len(errors)} writes have failed: {errors[0].decode()}")
        return [at for at, _ in self.answers]

    def longest_pause_ms(self, begin: float) -> float:
        times = self.acknowledged()
        return 1000 * max(later - earlier for earlier, later in zip(times, times[1:]) if later > begin)

    def latencies(self) -> Figures:
        ms = sorted(1000 * (at - due) for at, due in zip(self.acknowledged(), self.due))
        return {"p50_ms": ms[len(ms) // 2], "p99_ms": ms[len(ms) * 99 // 100], "max_ms": ms[-1],
                "seconds": self.due[-1] - self.due[0]}


@contextlib.contextmanager
def running(*schedules: Schedule) -> Iterator[None]:
    """The schedules run during the `with` block. At its end, all their requests have been answered."""
    with ThreadPoolExecutor(len(schedules)) as pool:
        runs = [pool.submit(schedule.run) for schedule in schedules]
        try:
            yield
        finally:
            for schedule in schedules:
                schedule.stops = True
        for run in runs:
            run.result()


def writes(port: int, rate: float, keys: int) -> Schedule:
    return Schedule(port, rate, lambda: loads.sets([random.randrange(keys // HOT_SHARE)], LARGE))


def ask(port: int, request: str) -> bytes:
    with loads.connect(port) as s:
        s.settimeout(PATIENCE)
        s.sendall(f"{request}\r\n".encode())
        return loads.receive(s)


def fills(keys: int) -> list[str]:
    hot = keys // HOT_SHARE
    return [f"FILL {n} {min(KEYS_A_FILL, end - n)} {size}"
            for first, end, size in ((0, hot, LARGE), (hot, keys, SMALL)) for n in range(first, end, KEYS_A_FILL)]


class Table(systems.Kv):
    def __init__(self, args: Namespace, keys: int) -> None:
        super().__init__(systems.Site([args.out] * 3), args.tools / "rguard-bench-table", args.kv_options)
        self.keys = keys

    def settle(self) -> None:
        """Waits until all are full members with the same state, and finds the leader."""
        self.wait_for("three members", lambda: all(
            i["peers_connected"] == "2" and i["standing"] == "member" for i in self.infos()), PATIENCE)
        self.find_leader()
        self.command_all(["FILL 0 0 0"])  # Only a command shows that this leader has applied all earlier ones.
        self.verify(self.keys)

    def command_all(self, requests: list[str]) -> None:
        for request in requests:
            if (answer := ask(self.port, request)) != loads.OK:
                raise Failure(f"{request}: {answer.decode().strip()}")

    def fill(self, keys: int) -> None:
        self.command_all(fills(keys))

    def snapshot(self, port: int) -> None:
        """A member refuses while it waits for its turn."""
        self.wait_for("a snapshot", lambda: ask(port, "SNAPSHOT") == loads.OK, PATIENCE)

    def newest_snapshots(self) -> list[Path]:
        return [max(folder.glob("snapshot-*[0-9]")) for folder in self.dirs]

    def restart_with(self, options: list[str]) -> None:
        """All start from new snapshots. They take the next ones at different times, the last a whole cycle later."""
        self.settle()
        for port in self.ports:
            self.snapshot(port)
        self.kill()
        self.options = options
        self.start()
        self.settle()

    def killed_leader(self) -> Figures:
        """The kernel frees the memory of a process first. An idle connection shows when it closes the sockets."""
        with loads.connect(self.port) as idle, ThreadPoolExecutor(1) as pool:
            def await_close() -> float:
                select.select([idle], [], [], PATIENCE)
                return time.monotonic()

            def timed(kill: Callable[[], object], survivors: list[int]) -> float:
                def fault() -> None:
                    began.append(time.monotonic())
                    kill()
                return loads.failover_ms(fault, survivors)

            began: list[float] = []
            closed = pool.submit(await_close)
            ms = self.kill_leader(timed)
        self.spawn(self.ports.index(self.port))
        self.settle()
        return {"from_kill_ms": ms, "from_close_ms": ms - 1000 * (closed.result() - began[0])}

    def leaders_snapshot(self) -> Figures:
        """Every member has a client. The pause may come after the snapshot is stored, so they go on for a while."""
        self.find_leader()
        clients = {port: writes(port, PROBE_RATE, self.keys) for port in self.ports}

        def await_answers() -> None:
            wanted = {client: len(client.due) + PROBE_RATE // 10 for client in clients.values()}
            self.wait_for("answers", lambda: all(len(client.answers) >= n for client, n in wanted.items()))

        with running(*clients.values()):
            await_answers()
            begin = time.monotonic()
            self.snapshot(self.port)
            stored = time.monotonic()
            await_answers()
        pauses = {port: client.longest_pause_ms(begin) for port, client in clients.items()}
        own = pauses.pop(self.port)
        return {"own_ms": own, "others_ms": max(pauses.values()), "stored_ms": 1000 * (stored - begin)}

    def cycle(self) -> Figures:
        """Writes to the leader until every member has taken a snapshot by itself."""
        self.find_leader()
        before, client = self.newest_snapshots(), writes(self.port, RATE, self.keys)
        with running(client):
            self.wait_for("a snapshot of each member",
                          lambda: all(new != old for new, old in zip(self.newest_snapshots(), before)), PATIENCE)
        return client.latencies()

    def overload(self, seconds: float) -> float:
        """Returns the commands that succeed, as a share of the capacity. The first half only builds the backlog up."""
        self.find_leader()
        capacity, request = 1000 / COST_MS, f"SLOW {COST_MS} {max(1, round(250 * seconds))}\r\n".encode()
        client = Schedule(self.port, OVERLOAD * capacity, lambda: request)
        with running(client):
            time.sleep(2 * seconds)
        begin = client.due[0] + seconds
        return sum(line == b"+OK" and begin <= at < begin + seconds for at, line in client.answers) / capacity / seconds


def measure_table(args: Namespace, keys: int) -> dict[str, Any]:
    def snapshots() -> dict[str, Any]:
        return {"cycle": table.cycle(), "snapshots": [table.leaders_snapshot() for _ in range(args.rounds)]}

    with Table(args, keys) as table:
        report.say("measuring the defaults")
        table.start()
        table.fill(keys)
        table.restart_with(args.kv_options)
        found = {"snapshot_bytes": table.newest_snapshots()[0].stat().st_size,
                 "kills": [table.killed_leader() for _ in range(args.rounds)],
                 "plain": snapshots(),
                 "overload": table.overload(args.seconds)}
        report.say("measuring RGUARD_ENGINE_FORK")
        table.restart_with([*args.kv_options, "--fork"])
        found["fork"] = snapshots()
        table.settle()
    return found


def measure_redis(out: Path, keys: int, seconds: float) -> Figures:
    """Redis rewrites its append-only file once, as each member has taken one snapshot."""
    report.say("measuring Redis")
    with systems.Redis(systems.Site([out])) as redis:
        redis.start()
        loads.fill(redis.port, keys, SMALL)
        loads.fill(redis.port, keys // HOT_SHARE, LARGE)
        redis.verify(keys)
        client = writes(redis.port, RATE, keys)
        with running(client):
            time.sleep(seconds / 2)
            ask(redis.port, "BGREWRITEAOF")
            time.sleep(seconds / 2)
            redis.verify(keys)
    return client.latencies()


def text_of(found: dict[str, Any]) -> str:
    def spread(runs: list[Figures], name: str) -> str:
        ms = [run[name] for run in runs]
        return (f"{report.number(statistics.median(ms))} ms"
                + (f" ({report.number(min(ms))} to {report.number(max(ms))})" if len(ms) > 1 else ""))

    def snapshots(name: str) -> list[str]:
        return [spread(plain["snapshots"], name), spread(fork["snapshots"], name), ""]

    def latency(name: str) -> list[str]:
        return [f"{report.number(run[name])} ms" for run in (plain["cycle"], fork["cycle"], found["redis"])]

    plain, fork = found["plain"], found["fork"]
    table = report.markdown([
        ["event", "defaults", "`RGUARD_ENGINE_FORK`", "one Redis"],
        ["the leader is killed: until a write is acknowledged", spread(found["kills"], "from_kill_ms"), "", ""],
        ["the same, from the closing of its sockets", spread(found["kills"], "from_close_ms"), "", ""],
        ["the leader takes a snapshot: pause of its own callers", *snapshots("own_ms")],
        ["pause of the other members' callers", *snapshots("others_ms")],
        ["until it is stored", *snapshots("stored_ms")],
        [f"{RATE:,} writes a second over a cycle of snapshots: p99", *latency("p99_ms")],
        ["median", *latency("p50_ms")],
        ["slowest", *latency("max_ms")],
        [f"{OVERLOAD} times the load that the engine can apply, with deadlines: answered",
         f"{found['overload']:.2f} of its capacity", "", ""]])
    return (f"{table}\nA snapshot has {found['snapshot_bytes'] / 1e6:.0f} MB, and a cycle took "
            f"{fork['cycle']['seconds']:.0f} s. Figures in brackets are the lowest and the highest of the rounds.\n")


def measure(args: Namespace) -> dict[str, Any]:
    keys = args.size // KEY_BYTES
    found = measure_table(args, keys)
    return {"keys": keys, **found, "redis": measure_redis(args.out, keys, found["fork"]["cycle"]["seconds"])}
