# SPDX-License-Identifier: Apache-2.0
"""A client for etcd's Put, Range and Txn. Its own `check perf` has a rate limit and no choice of keys, and a gRPC
library would take the processors that etcd needs. One call of one shape is a few frames.
@source RFC 9113, RFC 7541."""
import contextlib
import random
import select
import selectors
import socket
import struct
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from loads import TIMEOUT, Failure, Figures, Load, connect, figures, receive

DATA, HEADERS, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 4, 6, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
PUT, TXN, RANGE = (b"\x83\x86" + b"".join(bytes([0, len(name), *name, len(value), *value]) for name, value in [
    (b":path", b"/etcdserverpb.KV/" + method), (b"content-type", b"application/grpc"), (b"te", b"trailers")])
    for method in (b"Put", b"Txn", b"Range"))
FRAME_BYTES, MOST_PUTS_A_TXN, TXNS_IN_FLIGHT = 16384, 128, 16


def frame(kind: int, flags: int, stream: int, body: bytes) -> bytes:
    return struct.pack(">IBI", len(body) << 8 | kind, flags, stream) + body


def field(number: int, body: bytes) -> bytes:
    """Returns a field of a protocol buffer. Its length always takes two bytes."""
    return b"%c%c%c" % (number << 3 | 2, len(body) & 127 | 128, len(body) >> 7) + body


def put_request(key: int, size: int) -> bytes:
    return b"\x0a\x10key:%012d" % key + field(2, b"v" * size)


class Client:
    def __init__(self, s: socket.socket) -> None:
        self.socket, self.stream, self.unread = s, 1, b""
        self.sent_at: dict[int, float] = {}
        s.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, b"")
                  + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30)))

    def put(self, keys: list[int], size: int) -> None:
        self.call(PUT, [put_request(key, size) for key in keys])

    def get(self, keys: list[int]) -> None:
        self.call(RANGE, [b"\x0a\x10key:%012d" % key for key in keys])

    def scan(self) -> None:
        """Counts all keys, and returns the first."""
        self.call(RANGE, [field(1, b"key:") + field(2, b"key;") + b"\x18\x01"])

    def call(self, method: bytes, requests: Iterable[bytes]) -> None:
        out = b""
        for request in requests:
            out += frame(HEADERS, END_HEADERS, self.stream, method)
            out += frame(DATA, END_STREAM, self.stream, struct.pack(">BI", 0, len(request)) + request)
            self.sent_at[self.stream] = time.monotonic()
            self.stream += 2
        self.socket.sendall(out)

    def answers(self) -> Iterator[float]:
        """Yields the latency of each answer that has come. A call that fails has no DATA, and is waited for in vain."""
        self.unread += receive(self.socket)
        while len(self.unread) >= (end := 9 + int.from_bytes(self.unread[:3], "big")):
            kind, flags, stream = struct.unpack(">BBI", self.unread[3:9])
            body, self.unread = self.unread[9:end], self.unread[end:]
            if kind in (SETTINGS, PING) and not flags & ACK:
                self.socket.sendall(frame(kind, ACK, 0, body if kind == PING else b""))
            elif kind == DATA and stream in self.sent_at:
                yield time.monotonic() - self.sent_at.pop(stream)


def fill(port: int, keys: int, size: int) -> int:
    """Sets each key, in transactions that fit into a frame. Returns their number, since each makes one revision."""
    def operation(key: int) -> bytes:
        return field(2, field(2, put_request(key, size)))  # These are TxnRequest.success and RequestOp.request_put.

    step = min(MOST_PUTS_A_TXN, (FRAME_BYTES - 5) // len(operation(0)))
    firsts = range(0, keys, step)
    with connect(port) as s:
        client = Client(s)
        for first in firsts:
            client.call(TXN, [b"".join(map(operation, range(first, min(first + step, keys))))])
            while len(client.sent_at) > (0 if first == firsts[-1] else TXNS_IN_FLIGHT):
                list(client.answers())
    return len(firsts)


def puts(port: int, load: Load, keys: int, n: int) -> Figures:
    order = [i % keys for i in range(n)]
    random.shuffle(order)
    return drive(Client, port, load, order)


def drive(make_client: Callable[[socket.socket], Any], port: int, load: Load, order: list[int]) -> Figures:
    """Writes or reads the keys in that order. A client sends its next pipeline when the last one is answered."""
    n = len(order)
    pipelines = (order[i:i + load.pipeline] for i in range(0, n, load.pipeline))
    latencies: list[float] = []
    with contextlib.ExitStack() as held, selectors.DefaultSelector() as selector:
        idle = [make_client(held.enter_context(connect(port))) for _ in range(load.clients)]
        for client in idle:
            selector.register(client.socket, selectors.EVENT_READ, client)
        start = time.monotonic()
        while len(latencies) < n:
            for client, pipeline in zip(idle, pipelines):
                if load.command == "get":
                    client.get(pipeline)
                else:
                    client.put(pipeline, load.bytes)
            ready = [key.data for key, _ in selector.select(TIMEOUT)]
            if not ready:
                raise Failure("the leader does not answer")
            for client in ready:
                latencies.extend(client.answers())
            idle = [client for client in ready if not client.sent_at]
        rate = n / (time.monotonic() - start)
    return figures(rate, latencies)


def failover_ms(fault: Callable[[], object], survivors: list[int]) -> float:
    """Returns the time from the fault until a survivor acknowledges a write. A follower passes writes on to the dead
    leader, where they are lost, so a new one is sent every 2 ms."""
    with contextlib.ExitStack() as held:
        clients = {s: Client(s) for s in (held.enter_context(connect(port)) for port in survivors)}
        start = time.monotonic()
        fault()
        while time.monotonic() - start < TIMEOUT:
            for client in clients.values():
                client.put([0], 64)
            time.sleep(0.002)
            if any(list(clients[s].answers()) for s in select.select(clients, [], [], 0)[0]):
                return 1000 * (time.monotonic() - start)
    raise Failure("no survivor acknowledges a write")
