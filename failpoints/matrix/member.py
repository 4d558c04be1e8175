# SPDX-License-Identifier: Apache-2.0
"""One member of a cluster, under a supervisor that acts as systemd does with Type=notify, WatchdogSec and
Restart=on-failure. The supervisor's own lines go into the member's log."""
import asyncio
import contextlib
import ctypes
import json
import math
import mmap
import os
import secrets
import signal
import socket
import subprocess
import time
from pathlib import Path
from typing import Any

POLL = 0.05
# The library pauses for up to so many seconds in a start that follows several faults.
LONGEST_BACKOFF = 10
# It rejects at most so many entries in a row.
MOST_REJECTED = 10
NOT_RESTARTED = 0, 64, 70, 78
PEER_PORT, CLIENT_PORT = 11100, 11200
IDS = 1, 2, 3


class Times:
    """These times are in seconds. As in production, the watchdog's time is half of the timeout of an apply."""

    def __init__(self, election_ms: int) -> None:
        self.election_ms = election_ms
        self.election = election_ms / 1000
        self.watchdog = max(2, 13 * self.election)  # A start feeds no watchdog in its first second.
        self.slow = 1.5 * self.watchdog
        self.apply_timeout = 2 * self.watchdog
        self.some_seconds = 2.5 * self.watchdog
        self.patience = 20 * self.watchdog


class Counts(ctypes.Structure):
    _fields_ = [("name", ctypes.c_char * 16), ("left", ctypes.c_uint64), ("fired", ctypes.c_uint64)]


class Shared(ctypes.Structure):
    """This is struct shared of raftlog/test_node/callbacks.c."""
    _fields_ = [("apply_timeout_ms", ctypes.c_uint64), ("slow_ms", ctypes.c_uint64), ("starts", ctypes.c_uint64),
                ("faulty_start", ctypes.c_uint64), ("of", Counts * 31), ("position", ctypes.c_uint64),
                ("loads", ctypes.c_uint64), ("discards", ctypes.c_uint64), ("loaded", ctypes.c_uint64)]


def free_host() -> str:
    """Each cluster gets a loopback address of its own, so that no other takes the ports of a member that is down."""
    host = "127." + ".".join(str(1 + secrets.randbelow(254)) for _ in range(3))
    for port in (base + n for base in (PEER_PORT, CLIENT_PORT) for n in IDS):
        socket.create_server((host, port)).close()
    return host


def waited_for_processor(pid: int) -> float:
    """The main thread has been runnable for so many seconds without running. Not every kernel counts them."""
    with contextlib.suppress(FileNotFoundError):
        return int(Path(f"/proc/{pid}/schedstat").read_text().split()[1]) / 1e9
    return 0


class Member:
    def __init__(self, n: int, command: list[str], failpoints: str, folder: Path, host: str, times: Times) -> None:
        self.n, self.times, self.address = n, times, (host, CLIENT_PORT + n)
        self.peer_address = f"{host}:{PEER_PORT + n}"
        self.dir, self.log, self.event_file = folder / f"{n}.data", folder / f"{n}.log", folder / f"{n}.events"
        self.event_file.touch()
        with open(folder / f"{n}.counts", "w+b") as file:
            file.truncate(ctypes.sizeof(Shared))
            self.shared = Shared.from_buffer(mmap.mmap(file.fileno(), 0))
        self.shared.apply_timeout_ms, self.shared.slow_ms = int(1000 * times.apply_timeout), int(1000 * times.slow)
        flags = {"id": n, "dir": self.dir, "listen": f"{host}:{CLIENT_PORT + n}", "events": self.event_file,
                 "peers": ",".join(f"{i}={host}:{PEER_PORT + i}" for i in IDS), "snapshot-threshold": 16,
                 "election": times.election_ms, "heartbeat": times.election_ms // 3, "watch": times.election_ms}
        self.command = command + [word for name, value in flags.items() for word in (f"--{name}", str(value))]
        self.pid = 0  # This is the id of the process, while there is one.
        self.env = {name: value for name, value in os.environ.items() if name != "WATCHDOG_PID"} | {
            "RGUARD_FOUNDING": "all-empty",
            "RGUARD_MATRIX_FILE": file.name, "RGUARD_FAILPOINTS": failpoints,
            "WATCHDOG_USEC": str(int(1e6 * times.watchdog))}
        self.supervisor: asyncio.Task[None] | None = None
        self.is_stopping = False
        self.status: int | None = None  # The last process has ended with this status.
        self.started_at: list[float] = []  # The program has started at these times, in place or not.
        self.longest_poll = 0.0  # This shows whether the tool itself has had to wait for a processor.
        self.starved = 0.0  # It has waited so long for a processor while its watchdog ran out.
        self.planned_starts = self.timeouts = 0

    def __str__(self) -> str:
        return f"member {self.n}"

    @property
    def restarts(self) -> int:
        return max(0, int(self.shared.starts) - self.planned_starts)

    def callbacks(self) -> dict[str, Counts]:
        return {counts.name.decode(): counts for counts in self.shared.of if counts.name}

    def events(self, name: str, **fields: object) -> list[dict[str, Any]]:
        """Returns the events of this name that have these fields, from all the member's processes."""
        lines = self.event_file.read_bytes().split(b"\n")[:-1]
        found = (json.loads(line) for line in lines if f'"event":"{name}"'.encode() in line)
        return [event for event in found if fields.items() <= event.items()]

    def snapshots(self) -> int:
        return self.event_file.read_bytes().count(b'"outcome":"taken"')

    def history(self) -> bytes:
        return b"".join(file.read_bytes() for file in self.dir.glob("kept-history"))

    def say(self, text: str) -> None:
        now = time.time()
        with self.log.open("a") as log:
            print(f"{time.strftime('%FT%T', time.gmtime(now))}.{int(now % 1 * 1000):03}Z matrix: {text}", file=log)

    def start(self) -> None:
        self.is_stopping = False
        self.planned_starts += 1
        self.supervisor = asyncio.create_task(self.supervise())

    async def stop(self) -> None:
        self.is_stopping = True
        if self.supervisor:
            await self.supervisor

    async def kill(self) -> None:
        if self.supervisor:
            self.supervisor.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self.supervisor
        self.supervisor = None

    async def supervise(self) -> None:
        while not self.is_stopping:
            timeouts, starts = self.timeouts, self.shared.starts
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notices, self.log.open("ab") as log:
                notices.bind("")
                env = self.env | {"NOTIFY_SOCKET": "@" + notices.getsockname()[1:].decode()}
                process = subprocess.Popen(self.command, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                           process_group=0)
                try:
                    self.pid = process.pid
                    await self.watch(process.pid, notices, starts)
                    await asyncio.sleep(POLL if self.is_stopping else self.times.watchdog / 4)
                finally:
                    os.killpg(process.pid, signal.SIGKILL)
                    self.status, self.pid = process.wait(), 0
            self.say(f"the process has ended with status {self.status}")
            if self.status in NOT_RESTARTED and self.timeouts == timeouts:
                return

    async def watch(self, pid: int, notices: socket.socket, starts: int) -> None:
        """Returns when the process has ended, or is to be killed. It is not reaped, so its id stays ours.
        The program had been started so many times before."""
        limit, is_ready, is_backing_off = self.times.apply_timeout, False, True
        fed_at, kill_at = time.monotonic(), math.inf
        waited_until_fed, timeouts = 0.0, self.timeouts
        while True:
            now, counted = time.monotonic(), self.shared.starts
            with contextlib.suppress(BlockingIOError):
                while notice := notices.recv(256, socket.MSG_DONTWAIT):
                    if notice == b"READY=1":
                        limit, is_ready, is_backing_off, fed_at = self.times.watchdog, True, False, now
                    elif notice.startswith(b"WATCHDOG=1" if is_ready else b"EXTEND_TIMEOUT_USEC"):
                        fed_at = now
            # A real watchdog is longer than the library's backoff, so this short one adds that to each start.
            # That comes after the notices, which may be from before a restart in place.
            if counted != len(self.started_at):
                self.started_at += [now] * (counted - len(self.started_at))
                is_backing_off, fed_at = True, now
            # The kernel counts a wait once it is over, which may be after the timeout.
            if self.timeouts != timeouts:
                self.starved = max(self.starved, waited_for_processor(pid) - waited_until_fed)
            elif fed_at == now:
                waited_until_fed = waited_for_processor(pid)
            if os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) or now >= kill_at:
                return
            if is_backing_off and self.shared.faulty_start == len(self.started_at) > starts:
                is_backing_off, fed_at = False, now
            if kill_at == math.inf and (self.is_stopping or now > fed_at + limit + is_backing_off * LONGEST_BACKOFF):
                self.timeouts += not self.is_stopping
                self.say("stopping" if self.is_stopping else "watchdog timeout" if is_ready else "start timeout")
                os.kill(pid, signal.SIGABRT if is_ready and not self.is_stopping else signal.SIGTERM)
                kill_at = now + self.times.watchdog * (2 if self.is_stopping else 1 / 3)
            await asyncio.sleep(POLL)
            self.longest_poll = max(self.longest_poll, time.monotonic() - now)
