# SPDX-License-Identifier: Apache-2.0
"""Three nodes and their load, by the contract of docs/testing/measuring-recovery.md. It waits for events and takes any
number of elections, since a tool or a busy machine can make a node as slow as it likes."""
import contextlib
import itertools
import os
import random
import shutil
import socket
import tempfile
import time

import snapshots
import tools
from node import Node, Trouble, Unfit

NUMBERS = 1, 2, 3
KEYS, BATCH, LONGEST_VALUE = 499, 50, 64
MEASURED_BATCH = 10  # The time of a smaller batch is mostly that of the disk and of finding the leader.


def free_ports():
    """Below those that the kernel hands out: no client lands on the port of a node that is restarting."""
    for port in random.sample(range(12000, 32000), 1000):
        with contextlib.suppress(OSError):
            for kind in socket.SOCK_STREAM, socket.SOCK_DGRAM:
                with socket.socket(type=kind) as probe:
                    probe.bind(("127.0.0.1", port))
            yield port
    raise Unfit("no free port on loopback")


class Cluster:
    def __init__(self, tool, run, options):
        self.tool, self.run, self.options = tool, run, options
        self.nodes = {}  # by number, the latest
        self.all_nodes = []
        self.acknowledged, self.writes = {}, 0
        self.has_failpoints = False
        self.snapshot_threshold = 300
        self.saves = None  # what the trace says about the engine's snapshots, once the cluster is founded
        self.node_options = ""  # what it says about the options of node 1
        self.election_ms = 1000 if tool is tools.VALGRIND else 300
        self.write_seconds = 0.0  # what a write has taken in the fastest batch, or 0 before the first

    def __enter__(self):
        ports = free_ports()
        self.ports = {number: next(ports) for number in NUMBERS}
        self.peers = ",".join(f"{number}=127.0.0.1:{next(ports)}" for number in NUMBERS)
        self.dir = tempfile.mkdtemp(prefix="rguard-sanitize-")
        self.dir_fd = os.open(self.dir, os.O_RDONLY)
        return self

    def __exit__(self, *_):
        for node in self.all_nodes:
            node.kill()
        os.close(self.dir_fd)
        shutil.rmtree(self.dir)

    def patience(self) -> int:
        """Returns the seconds for one step, in which a node may have to apply every write again."""
        return self.options.timeout + int(2 * self.writes * self.write_seconds)

    def until(self, what, condition):
        deadline = time.monotonic() + self.patience()
        self.last_error = ""
        while not (result := condition()):
            for node in self.nodes.values():
                if node.status() and not node.may_end:
                    raise Trouble(node.obituary())
            if time.monotonic() > deadline:
                raise Trouble(f"waited {self.patience()} s for {what}{self.last_error}")
            time.sleep(0.02)
        return result

    # ---- processes

    def start(self, number, launcher=None):
        slow = self.tool is tools.VALGRIND
        data = f"{self.dir}/{number}"
        os.makedirs(data, exist_ok=True)
        flags = {"--id": number, "--listen": f"127.0.0.1:{self.ports[number]}", "--peers": self.peers, "--dir": data,
                 "--election": self.election_ms, "--heartbeat": self.election_ms // 10,
                 "--trace": f"{data}.trace", "--snapshot-threshold": self.snapshot_threshold}
        env = tools.environment()
        env["RGUARD_FOUNDING"] = "all-empty"
        env.setdefault("RGUARD_ON_REPEAT", "stop")  # A mitigation would hide a bug from the sanitizer.
        if slow or number == 2:  # no tool sees what io_uring does with a buffer
            env.setdefault("RGUARD_WAL_BACKEND", "thread")
        if self.has_failpoints:  # the path of a socket has to be short
            env["RGUARD_FAILPOINTS_SOCK"] = f"/proc/{os.getpid()}/fd/{self.dir_fd}/{number}.fp"
        life = 1 + sum(node.number == number for node in self.all_nodes)
        log = self.options.out / self.tool.name / f"{self.run}.node{number}.{life}.log"
        node = Node(number, self.ports[number], log, self.patience())
        node.start(tools.launcher(self.tool) if launcher is None else launcher,
                   self.options.programs[self.tool.name], [str(word) for flag in flags.items() for word in flag], env)
        self.nodes[number] = node
        self.all_nodes.append(node)
        return node

    def await_start(self, *nodes):
        try:
            self.until("an answer to INFO", lambda: all(node.info() for node in nodes))
        except Trouble as trouble:
            raise Unfit(f"does not start{' with failpoints' if self.has_failpoints else ''}: {trouble}") from None

    def found(self):
        self.await_start(*map(self.start, NUMBERS))
        self.saves = snapshots.traced_saves(f"{self.dir}/1.trace")
        self.node_options = snapshots.traced_options(f"{self.dir}/1.trace")
        self.write(1)
        self.until("equal digests on three members", self.is_level)

    def stop(self, *nodes, any_status=False):
        for node in nodes:
            node.terminate()
        for node in nodes:
            if self.until(f"node {node.number} to end on SIGTERM", node.status) != "status 0" and not any_status:
                raise Trouble(f"on SIGTERM, {node.obituary()}")

    def leaders(self):
        return (node for node in self.nodes.values() if not node.status() and node.info().get("role") == "leader")

    def leader(self):
        return self.until("a leader", lambda: next(self.leaders(), None))

    # ---- load

    def expect(self, answers):
        """Has a leader answer each command as given. One that gets an error is tried again."""
        def attempt():
            for node in self.leaders():
                commands = list(answers)
                for command, got in zip(commands, node.ask(commands)):
                    if got.startswith("-"):
                        self.last_error = f"; the last error was {got[:100]!r}"
                    elif got != (wanted := answers.pop(command)):
                        raise Trouble(f"{command[0]} {command[1]} is answered {got[:100]!r} instead of {wanted!r}")
                if not answers:
                    return True
            return False

        self.until("a leader that serves", attempt)

    def batch_size(self) -> int:
        """A slow engine gets only as many writes at once as it applies within an election timeout."""
        carried = self.election_ms / 1000 / self.write_seconds if self.write_seconds else BATCH
        return max(1, int(min(BATCH, carried, self.options.rate or BATCH)))

    def write_batch(self, batch: dict[str, str]) -> None:
        began = time.monotonic()
        self.expect({("SET", key, value): "+OK" for key, value in batch.items()})
        each = (time.monotonic() - began) / len(batch)
        if len(batch) >= MEASURED_BATCH:
            self.write_seconds = min(each, self.write_seconds or each)
        if self.options.rate:
            time.sleep(len(batch) * max(0, 1 / self.options.rate - each))

    def write(self, count):
        """New keys and old ones, with values of every length. Each batch is read back, and each node is asked."""
        numbers = iter(range(self.writes, self.writes + count))
        while batch := {f"key{i % KEYS}": (f"{i}." * LONGEST_VALUE)[:LONGEST_VALUE - i % LONGEST_VALUE]
                        for i in itertools.islice(numbers, self.batch_size())}:
            self.write_batch(batch)
            self.acknowledged.update(batch)
            self.read(batch)
            for node in self.nodes.values():
                if not node.status():
                    node.ask([("GET", "missing")])
        self.writes += count

    def read(self, pairs):
        self.expect({("GET", key): value for key, value in pairs.items()})

    def is_level(self):
        infos = [node.info() for node in self.nodes.values()]
        return (all(info and info.get("standing", "member") == "member" for info in infos)
                and len({(info["applied_index"], info["digest"]) for info in infos}) == 1)

    def rejoin(self, node):
        """A stopped node comes back. It gets level, and no acknowledged write is lost."""
        self.start(node.number)
        self.until("equal digests on three members", self.is_level)
        self.read(self.acknowledged)
