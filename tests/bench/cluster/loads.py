# SPDX-License-Identifier: Apache-2.0
"""The clients. Each that measures returns writes a second and the 99th percentile of latency in ms."""
import collections
import contextlib
import csv
import random
import select
import selectors
import socket
import struct
import subprocess
import time

HOST = "127.0.0.1"
TIMEOUT = 30  # seconds without an answer
OK = b"+OK\r\n"

Load = collections.namedtuple("Load", "name clients pipeline bytes goal")
PIPELINED = Load("50 clients, 16 in a pipeline, 64 B", 50, 16, 64, 100_000)
# Large values last: they change the size of the state.
LOADS = [PIPELINED, Load("50 clients, 64 B", 50, 1, 64, 30_000),
         Load("1 client, 64 B", 1, 1, 64, 2_200), Load("500 clients, 1 KiB", 500, 1, 1024, 20_000)]


class Failure(Exception):
    pass


def connect(port):
    s = socket.create_connection((HOST, port), TIMEOUT)
    s.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return s


def receive(s):
    if data := s.recv(1 << 16):
        return data
    raise Failure("the leader has closed the connection")


def p99_ms(seconds):
    return 1000 * sorted(seconds)[len(seconds) * 99 // 100]


# ---- RESP ----

def info(port):
    with connect(port) as s:
        s.sendall(b"INFO\r\nQUIT\r\n")
        return dict(line.strip().split(":", 1) for line in s.makefile() if ":" in line)


def sets(keys, size=64):
    """Under the names that redis-benchmark uses."""
    command = b"*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n" + b"$%d\r\n%s\r\n" % (size, b"v" * size)
    return b"".join(command % key for key in keys)


def receive_oks(s):
    """How many bytes of them have come."""
    data = receive(s)
    if b"-" in data:
        raise Failure(data[data.index(b"-"):].splitlines()[0].decode())
    return len(data)


def fill(port, keys, size=64):
    with connect(port) as s:
        answered = 0
        for first in range(0, keys, 1000):
            s.sendall(sets(range(first, min(first + 1000, keys)), size))
            while answered < first * len(OK):
                answered += receive_oks(s)
        while answered < keys * len(OK):
            answered += receive_oks(s)


def redis_benchmark(port, load, keys, n):
    done = subprocess.run(f"redis-benchmark -h {HOST} -p {port} -t set --csv -n {n} -r {keys} "
                          f"-c {load.clients} -P {load.pipeline} -d {load.bytes}".split(),
                          capture_output=True, text=True, timeout=20 * TIMEOUT)
    if done.returncode != 0:
        raise Failure(f"redis-benchmark: {done.stderr.strip()}")
    row = next(csv.DictReader(done.stdout.splitlines()))
    return float(row["rps"]), float(row["p99_latency_ms"])


def paced(port, keys, rate, seconds):
    """A burst each millisecond, answered or not. Latency counts from when a burst was due to its last
    answer, so a stall is charged to every write that it has held up."""
    size, n = max(1, round(rate / 1000)), max(1, int(seconds * 1000))
    bursts = [sets(random.choices(range(keys), k=size)) for _ in range(n)]
    latencies, sent, answered = [], 0, 0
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
    return n * size / (time.monotonic() - start), p99_ms(latencies)


# ---- etcd ----
# Its own `check perf` has a rate limit and no choice of keys, and a gRPC library would take the processors
# that etcd needs. One call of one shape is a few frames. @source RFC 9113, RFC 7541.

DATA, HEADERS, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 4, 6, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
PUT = b"\x83\x86" + b"".join(
    bytes([0, len(name), *name, len(value), *value]) for name, value in [
        (b":path", b"/etcdserverpb.KV/Put"), (b"content-type", b"application/grpc"), (b"te", b"trailers")])


def frame(kind, flags, stream, body):
    return struct.pack(">IBI", len(body) << 8 | kind, flags, stream) + body


class EtcdClient:
    def __init__(self, s):
        self.socket, self.stream, self.sent_at, self.unread = s, 1, {}, b""
        s.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, b"")
                  + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30)))

    def put(self, keys, size):
        out = b""
        for key in keys:
            put = b"\x0a\x10key:%012d\x12%c%c" % (key, size & 127 | 128, size >> 7) + b"v" * size
            out += frame(HEADERS, END_HEADERS, self.stream, PUT)
            out += frame(DATA, END_STREAM, self.stream, struct.pack(">BI", 0, len(put)) + put)
            self.sent_at[self.stream] = time.monotonic()
            self.stream += 2
        self.socket.sendall(out)

    def answers(self):
        """Their latencies. A call that fails has no DATA, and is waited for in vain."""
        self.unread += receive(self.socket)
        while len(self.unread) >= (end := 9 + int.from_bytes(self.unread[:3], "big")):
            kind, flags, stream = struct.unpack(">BBI", self.unread[3:9])
            body, self.unread = self.unread[9:end], self.unread[end:]
            if kind in (SETTINGS, PING) and not flags & ACK:
                self.socket.sendall(frame(kind, ACK, 0, body if kind == PING else b""))
            elif kind == DATA and stream in self.sent_at:
                yield time.monotonic() - self.sent_at.pop(stream)


def etcd_puts(port, load, keys, n):
    order = [i % keys for i in range(n)]
    random.shuffle(order)
    pipelines = (order[i:i + load.pipeline] for i in range(0, n, load.pipeline))
    latencies = []
    with contextlib.ExitStack() as held, selectors.DefaultSelector() as selector:
        idle = [EtcdClient(held.enter_context(connect(port))) for _ in range(load.clients)]
        for client in idle:
            selector.register(client.socket, selectors.EVENT_READ, client)
        start = time.monotonic()
        while len(latencies) < n:
            for client, pipeline in zip(idle, pipelines):
                client.put(pipeline, load.bytes)
            ready = [key.data for key, _ in selector.select(TIMEOUT)]
            if not ready:
                raise Failure("etcd does not answer")
            for client in ready:
                latencies.extend(client.answers())
            idle = [client for client in ready if not client.sent_at]
        return n / (time.monotonic() - start), p99_ms(latencies)
