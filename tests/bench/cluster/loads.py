# SPDX-License-Identifier: Apache-2.0
"""The loads, and the clients that speak RESP."""
import contextlib
import csv
import random
import select
import socket
import subprocess
import time
from collections.abc import Callable, Iterable
from typing import NamedTuple

HOST = "127.0.0.1"
TIMEOUT = 30  # seconds without an answer
OK = b"+OK\r\n"

Figures = dict[str, float]


class Load(NamedTuple):
    name: str
    clients: int
    pipeline: int = 1
    bytes: int = 64
    command: str = "set"


PIPELINED = Load("50 clients, 16 in a pipeline, 64 B", 50, 16)
# This load follows PIPELINED, and offers half of its rate on a fixed schedule.
PACED = Load("half the pipelined rate, offered", 1)
LOADS = {"pipelined": PIPELINED,
         "paced": PACED,
         "set50": Load("50 clients, 64 B", 50),
         "set500": Load("500 clients, 64 B", 500),
         "large": Load("500 clients, 1 KiB", 500, bytes=1024),
         "set1": Load("1 client, 64 B", 1),
         "get50": Load("GET, 50 clients", 50, command="get"),
         "get1": Load("GET, 1 client", 1, command="get")}


class Failure(Exception):
    pass


def connect(port: int) -> socket.socket:
    s = socket.create_connection((HOST, port), TIMEOUT)
    s.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return s


def receive(s: socket.socket) -> bytes:
    if data := s.recv(1 << 16):
        return data
    raise Failure("the leader has closed the connection")


def figures(rate: float, latencies: list[float]) -> Figures:
    """The key says writes, also where the commands are reads."""
    ms = sorted(1000 * seconds for seconds in latencies)
    return {"writes_per_s": rate, "p50_ms": ms[len(ms) // 2], "p99_ms": ms[len(ms) * 99 // 100], "max_ms": ms[-1]}


def info(port: int) -> dict[str, str]:
    with connect(port) as s:
        s.sendall(b"INFO\r\nQUIT\r\n")
        return dict(line.strip().split(":", 1) for line in s.makefile() if ":" in line)


def sets(keys: Iterable[int], size: int = 64) -> bytes:
    """Returns a SET for each key, under the name that redis-benchmark gives it."""
    command = b"*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n" + b"$%d\r\n%s\r\n" % (size, b"v" * size)
    return b"".join(command % key for key in keys)


def receive_oks(s: socket.socket) -> int:
    """Returns how many bytes of +OK replies have come. Any error reply is a Failure."""
    data = receive(s)
    if b"-" in data:
        raise Failure(data[data.index(b"-"):].splitlines()[0].decode())
    return len(data)


def fill(port: int, keys: int, size: int = 64) -> None:
    with connect(port) as s:
        answered = 0
        for first in range(0, keys, 1000):
            s.sendall(sets(range(first, min(first + 1000, keys)), size))
            while answered < first * len(OK):
                answered += receive_oks(s)
        while answered < keys * len(OK):
            answered += receive_oks(s)


def redis_benchmark(port: int, load: Load, keys: int, n: int) -> Figures:
    done = subprocess.run(f"redis-benchmark -h {HOST} -p {port} -t {load.command} --csv -n {n} -r {keys} "
                          f"-c {load.clients} -P {load.pipeline} -d {load.bytes}".split(),
                          capture_output=True, text=True, timeout=20 * TIMEOUT)
    if done.returncode != 0:
        raise Failure(f"redis-benchmark: {done.stderr.strip()}")
    row = next(csv.DictReader(done.stdout.splitlines()))
    return {"writes_per_s": float(row["rps"]), "p50_ms": float(row["p50_latency_ms"]),
            "p99_ms": float(row["p99_latency_ms"])}


def paced(port: int, keys: int, rate: float, seconds: float) -> Figures:
    """Sends a burst each millisecond, answered or not. Latency counts from when a burst was due to its last
    answer, so a stall is charged to every write that it has held up."""
    size, n = max(1, round(rate / 1000)), max(1, int(seconds * 1000))
    bursts = [sets(random.choices(range(keys), k=size)) for _ in range(n)]
    latencies: list[float] = []
    sent = answered = 0
    with connect(port) as s:
        start = time.monotonic()
        while len(latencies) < n:
            wait = start + sent / 1000 - time.monotonic()
            if sent < n and wait <= 0:
                s.sendall(bursts[sent])
                sent += 1
            if sent == n or select.select([s], [], [], max(wait, 0))[0]:
                answered += receive_oks(s)
            while len(latencies) < answered // (size * len(OK)):
                latencies.append(time.monotonic() - start - len(latencies) / 1000)
    return figures(n * size / (time.monotonic() - start), latencies)


def failover_ms(fault: Callable[[], object], survivors: list[int]) -> float:
    """Returns the time from the fault until a survivor acknowledges a write. Refused writes are repeated in 0.1 ms."""
    with contextlib.ExitStack() as held:
        sockets = idle = [held.enter_context(connect(port)) for port in survivors]
        start = time.monotonic()
        fault()
        while time.monotonic() - start < TIMEOUT:
            for s in idle:
                s.sendall(sets([0]))
            idle = select.select(sockets, [], [], TIMEOUT)[0]
            if OK in map(receive, idle):
                return 1000 * (time.monotonic() - start)
            time.sleep(0.0001)
    raise Failure("no survivor acknowledges a write")
