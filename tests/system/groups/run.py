# SPDX-License-Identifier: Apache-2.0
"""Many groups in each of three processes (examples/shards.c): what they cost, and that kills lose no write.

Each write adds a random number of 63 bits to its group, and is answered with the group's count and sum. A group has
one write open at a time. So each answer must be the last one, plus this write, plus some of those whose outcome was
never heard. Exit code 1 if one is not, if a process ends by itself, or if a group stops answering.
"""
import argparse
import itertools
import os
import random
import resource
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import deque, namedtuple
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[2] / "lib"))
from cluster import Cluster, Node, free_port  # noqa: E402

PATIENCE = 120  # seconds
Info = namedtuple("Info", "groups resting led syncs")


class Failure(Exception):
    pass


class Group:
    def __init__(self, number):
        self.number = number
        self.count = self.sum = self.last = 0
        self.unknown = []
        self.leader = 1

    def acknowledged(self, n, count, total):
        """A write of unknown outcome that is not before this one will never be."""
        extra = count - self.count - 1
        if extra < 0 or all((self.sum + n + sum(some)) % 2**64 != total
                            for some in itertools.combinations(self.unknown, extra)):
            raise Failure(f"group {self.number}: write {count} with sum {total} does not follow from write "
                          f"{self.count} with sum {self.sum}, {n} and any of {self.unknown}")
        self.count, self.sum, self.last, self.unknown = count, total, n, []


class ShardsNode(Node):
    def __init__(self, id, folder, command):
        super().__init__(id, folder.with_suffix(".log"))
        self.folder, self.command, self.info = folder, command, None
        self.open = {}  # group: number to add
        folder.mkdir()

    def start(self, **env):
        self.spawn(self.command, env, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        os.set_blocking(self.process.stdin.fileno(), False)
        self.unsent = self.unread = b""

    def fileno(self):
        return self.process.stdout.fileno()

    def push(self):
        try:
            self.unsent = self.unsent[os.write(self.process.stdin.fileno(), self.unsent):]
        except (BlockingIOError, BrokenPipeError):
            pass

    def lines(self, more):
        *lines, self.unread = (self.unread + more).split(b"\n")
        return [line.decode().split() for line in lines]

    def descriptors(self):
        return [os.path.basename(os.path.realpath(fd)) for fd in self.proc("fd").iterdir()]

    def connections(self):
        own = self.descriptors()
        rows = [line.split() for line in self.proc("net/tcp").read_text().splitlines()]
        return sum(row[3] == "01" and f"socket:[{row[9]}]" in own for row in rows)


def free_addresses():
    """On a loopback address of their own: no outgoing connection takes the port while its node is down."""
    ip = "127.%d.%d.%d" % tuple(random.SystemRandom().randrange(1, 255) for _ in range(3))
    return [f"{ip}:{free_port(ip)}" for _ in range(3)]


class ShardsCluster(Cluster):
    def __init__(self, program, folder, groups, hosts=3):
        addresses = free_addresses()[:hosts]
        self.groups = [Group(g + 1) for g in range(groups)]
        super().__init__(ShardsNode(i, folder / str(i), [program, folder / str(i), groups, i, *addresses])
                         for i in range(1, hosts + 1))
        self.wanted = set()  # groups whose write has not been acknowledged yet
        self.later = deque()  # (when, group)
        self.loaded = set()  # groups that write again at once
        self.writes = 0

    def write(self, group):
        self.wanted.add(group)
        node = self.nodes[group.leader - 1]
        if not node.process:
            return self.retry(group)
        node.open[group] = random.randrange(1, 2**63)
        node.unsent += b"add %d %d\n" % (group.number, node.open[group])

    def retry(self, group, leader=0):
        group.leader = leader or group.leader % len(self.nodes) + 1
        self.later.append((time.monotonic() + 0.05, group))

    def hear(self, node, word, *numbers):
        numbers = list(map(int, numbers))
        if word == "info":
            node.info = Info(*numbers)
            return
        group = self.groups[numbers[0] - 1]
        n = node.open.pop(group)
        if word == "no":
            self.retry(group, numbers[2])
        elif word == "lost":
            group.unknown.append(n)
            self.retry(group)
        else:
            group.acknowledged(n, *numbers[2:])
            self.writes += 1
            self.wanted.remove(group)
            if group in self.loaded:
                self.write(group)

    def step(self):
        while self.later and self.later[0][0] < time.monotonic():
            self.write(self.later.popleft()[1])
        for node in self.started():
            node.push()
        for node in select.select(self.started(), [], [], 0.005)[0]:
            more = os.read(node.fileno(), 1 << 20)
            if not more:
                raise Failure(f"node {node.id} has ended by itself: {node.process.wait()}")
            for line in node.lines(more):
                self.hear(node, *line)

    def until(self, what, done, patience=PATIENCE):
        began = time.monotonic()
        while not done():
            if time.monotonic() - began > patience:
                raise Failure(f"waited in vain for {what}: {[node.info for node in self.started()]}, "
                              f"open: {sorted(group.number for group in self.wanted)[:10]}")
            self.step()
        return time.monotonic() - began

    def run(self, seconds):
        end = time.monotonic() + seconds
        return self.until("time", lambda: time.monotonic() > end, float("inf"))

    def infos(self):
        for node in self.started():
            node.info = None
            node.unsent += b"info\n"
        self.until("info", lambda: all(node.info for node in self.started()))
        return [node.info for node in self.started()]

    def syncs(self):
        return sum(info.syncs for info in self.infos()) / len(self.started())

    def load(self, groups):
        self.loaded = set(groups)
        for group in self.loaded - self.wanted:
            self.write(group)

    def check_all(self):
        self.load(self.groups)
        self.load([])
        return self.until("a write to every group", lambda: not self.wanted)

    def come_to_rest(self):
        """Which a group does only when all three have applied all of it."""
        self.until("all to rest", lambda: self.run(0.1) and all(i.resting == len(self.groups) for i in self.infos()))

    def end(self, node, how, meanwhile=lambda: None):
        """how: a signal, or None for a clean end. What it has answered until then counts."""
        process, node.process = node.process, None
        try:
            if how:
                process.send_signal(how)
            meanwhile()
            for line in node.lines(process.communicate(timeout=PATIENCE)[0]):
                self.hear(node, *line)
        finally:
            process.kill()
        if not how and process.returncode != 0:
            raise Failure(f"node {node.id} has not ended cleanly: {process.returncode}")
        for group in list(node.open):
            self.hear(node, "lost", group.number)


def say(what, value):
    print(f"{what:38}{value}", flush=True)


def measure_idle(c, seconds):
    def each(what, value):
        say(what, "  ".join(str(value(node)) for node in c.nodes))

    c.come_to_rest()
    before = {node: node.cpu_seconds() for node in c.nodes}
    took = c.run(seconds)
    each("idle, % of a core", lambda node: f"{100 * (node.cpu_seconds() - before[node]) / took:.1f}")
    each("KiB a group, resident + page tables",
         lambda node: f"{node.kib('VmRSS') / len(c.groups):.0f}+{node.kib('VmPTE') / len(c.groups):.0f}")
    each("descriptors", lambda node: len(node.descriptors()))
    each("mappings", lambda node: node.proc("maps").read_text().count("\n"))
    each("connections, in and out", ShardsNode.connections)


def measure_load(c, seconds):
    syncs, writes = c.syncs(), c.writes
    c.load(c.groups)
    took = c.run(seconds) + c.check_all()
    say("writes a second, one open a group", f"{(c.writes - writes) / took:.0f}")
    say("syncs of a node's log per write", f"{(c.syncs() - syncs) / (c.writes - writes):.4f}")


def measure_handover(c, how):
    def wait():
        took = c.until("new leaders", lambda: sum(info.led for info in c.infos()) == len(c.groups))
        say(f"handover of {victim.info.led} groups after {how.name}",
            f"{1000 * took:.0f} ms, {c.syncs() - syncs:.0f} syncs")

    c.come_to_rest()
    victim = max(c.nodes, key=lambda node: node.info.led)
    syncs = sum(node.info.syncs for node in c.nodes if node is not victim) / 2
    c.end(victim, how, wait)
    victim.start()


def kill_at_random(c, seconds):
    """A tenth of the groups is left alone until the end: their records have to outlive the segments."""
    end, kills, writes = time.monotonic() + seconds, 0, c.writes
    busy = c.groups[len(c.groups) // 10:]
    while time.monotonic() < end:
        c.load(random.sample(busy, random.randint(1, len(busy))))
        c.run(random.uniform(0, min(5, seconds / 2)))
        victims = random.sample(c.nodes, random.choice([1, 1, 1, 1, 2, 3]))
        for node in victims:
            c.end(node, random.choice([signal.SIGKILL, signal.SIGKILL, signal.SIGABRT]))
        c.run(random.uniform(0, min(3, seconds / 2)))
        for node in victims:
            node.start()
        kills += len(victims)
    c.check_all()
    c.come_to_rest()
    for node in c.nodes:
        lines = node.log.read_text().splitlines()  # an abort names the function that it has hit
        if any("digest" in line and "(signal)" not in line and "violation=signal" not in line for line in lines):
            raise Failure(f"node {node.id} has had another digest than its peers")
    say("kills", f"{kills}, under {c.writes - writes} acknowledged writes; none lost in any group")
    say("MiB resident", "  ".join(str(node.kib("VmRSS") >> 10) for node in c.nodes))
    for node in c.nodes:
        c.end(node, None)
    say("MiB of log", "  ".join(str(sum(f.stat().st_size for f in node.folder.glob("log/*")) >> 20)
                                for node in c.nodes))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--shards", required=True, help="the program")
    parser.add_argument("--dir", help="below which the data lies; it stays after a failure")
    parser.add_argument("--groups", type=int, default=1000)
    parser.add_argument("--measure", type=float, default=5, help="seconds for each figure; 0: no figures")
    parser.add_argument("--seconds", type=float, default=30, help="of random kills")
    parser.add_argument("--snapshot-every", default="0", help="entries; 0: by size")
    args = parser.parse_args()
    os.environ["SHARDS_SNAPSHOT_EVERY"] = args.snapshot_every
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    folder = Path(tempfile.mkdtemp(prefix="groups-", dir=args.dir))
    c = ShardsCluster(args.shards, folder, args.groups)
    try:
        for node in c.nodes:
            node.start()
        say(f"{args.groups} groups founded", f"{c.check_all():.1f} s")
        if args.measure:
            measure_idle(c, args.measure)
            measure_load(c, args.measure)
            measure_handover(c, signal.SIGABRT)
            measure_handover(c, signal.SIGKILL)
        kill_at_random(c, args.seconds)
    except Failure as failure:
        sys.exit(f"{failure}\ndata and logs are in {folder}")
    finally:
        c.kill()
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
