# SPDX-License-Identifier: Apache-2.0
"""The cluster fixture of all tests and benchmarks in Python.

    Node, Cluster       a server process of any program, and several of them
    KvNode              a node of rguard-kv on loopback
    MainNode            a node of any program of rguard_main()
    EngineNode          a node of the one engine with which the library is tested
    RaftCluster         founds a cluster of such nodes, and has a client that checks what was acknowledged
    Member, KvCluster   the same for rguard-kv as users get it, of this build or of the last release
    ClusterTest         a test that has a folder of its own, and whose nodes end with it
    TypedClusterTest    the same for tests of commands, with clients that decode every type of reply

A test waits with until() and never for a fixed time, so that a busy machine only makes it slower.
"""
import collections
import contextlib
import functools
import hashlib
import http.client
import itertools
import json
import os
import random
import re
import shutil
import signal
import socket
import ssl
import subprocess
import tempfile
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from resp import Client, TypedClient

# A test that is told to end must still end the nodes that it has started.
signal.signal(signal.SIGTERM, signal.default_int_handler)
# The clusters of tests and benchmarks found themselves, also in a script that is started by hand.
os.environ["RGUARD_FOUNDING"] = "all-empty"

TREE = Path(__file__).resolve().parents[2]
# The programs in this folder have test switches.
BIN = Path(os.environ.get("RGUARD_TESTING_BIN", "build/testing/bin")).resolve()
# The programs in this one are built as users get them.
PLAIN_BIN = Path(os.environ.get("RGUARD_BIN", "build/bin")).resolve()
RELEASES = Path(os.environ.get("RGUARD_RELEASES", "build")).resolve()
COMMITS = {"0.9": "d7fe89e8"}
PATIENCE = 30  # seconds
# These ports lie below those that the kernel gives to outgoing connections, so a node that restarts finds its own free.
PORTS = itertools.cycle(random.sample(range(20000, 30000), 10000))

# Options of rguard-kv. The files that they name are made by ClusterTest.
TLS = "--client-cert node.pem --client-key node.key"
PROTECTED = TLS + " --users users"
OPERATOR = "--tls-ca node.pem --user operate --password-file password"
NO_WATCHDOG = "--watch off "  # A busy machine is no reason for a new leader.
# With this timeout nobody campaigns by itself. A cluster that has it begins with one node, and grows by add().
NO_TIMEOUT = "--election 600000 "

# This marks a case or a class for which a brief run has no time.
lengthy = unittest.skipIf(os.environ.get("RGUARD_TEST_BRIEF") == "1", "runs only with .ci/run --all")


def until(condition, what="a condition", seconds=PATIENCE, ignoring=ConnectionError, pause=0.01):
    """Returns the first true result of condition(). A TimeoutError shows the logs in the current folder."""
    end, last = time.monotonic() + seconds, None
    while time.monotonic() < end:
        try:
            if result := condition():
                return result
        except ignoring as error:
            last = error
        time.sleep(pause)
    logs = "".join(f"\n-- {log}\n{log.read_text(errors='replace')}" for log in Path().glob("*.log"))
    raise TimeoutError(f"waited {seconds} s for {what}{logs}") from last


def notice_after_start(manager: socket.socket) -> bytes:
    """Returns a node's first notice to systemd, other than those that a start sends once it has taken a second."""
    while (notice := manager.recv(99)) == b"WATCHDOG=1" or notice.startswith(b"EXTEND_TIMEOUT_USEC="):
        pass
    return notice


def stays(condition, what, seconds=2):
    """Requires that condition() is true for several election timeouts. It checks what must not happen."""
    end = time.monotonic() + seconds
    until(lambda: not condition() or time.monotonic() > end, what, ignoring=())
    assert time.monotonic() > end and condition(), what


@contextlib.contextmanager
def in_threads(steps, pause=0.02):
    """During the block, a thread repeats each of these functions, with pauses of so many seconds on average."""
    def repeat(step):
        while not done.wait(random.random() * 2 * pause):
            with contextlib.suppress(ConnectionError):
                step()
    done = threading.Event()
    with ThreadPoolExecutor(len(steps)) as pool, contextlib.ExitStack() as stack:
        stack.callback(done.set)
        threads = [pool.submit(repeat, step) for step in steps]
        yield
    for thread in threads:
        thread.result()


def release(version):
    """Returns the folder of an earlier release, or skips the test if `make releases` has not built it."""
    folder = RELEASES / COMMITS[version]
    if not (folder / "complete").exists():
        raise unittest.SkipTest(f"needs release {version}: make releases")
    return folder


def libraft():
    """Returns the version of libraft in this build, such as "0.15"."""
    return (RELEASES / "config.mk").read_text().split("LIBRAFT_VERSION :=")[1].split()[0]


def free_port(host="127.0.0.1"):
    """Returns a port that is free for TCP and UDP, and that none of the last few thousand calls has returned."""
    for port in itertools.islice(PORTS, 10000):
        with contextlib.suppress(OSError), socket.create_server((host, port)), \
                socket.socket(type=socket.SOCK_DGRAM) as udp:
            udp.bind((host, port))
            return port


def needs(*programs):
    """Skips the test, or at the top of a file all its tests, unless these programs are installed."""
    if missing := [program for program in programs if not shutil.which(program)]:
        raise unittest.SkipTest(f"needs {', '.join(missing)}")


def run(line, stdin=""):
    """Runs a command, with BIN first in PATH. Returns its exit code and all that it has printed."""
    done = subprocess.run(line.split(), input=stdin, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                          timeout=2 * PATIENCE, env={**os.environ, "PATH": f"{BIN}:{os.environ['PATH']}"})
    return done.returncode, done.stdout


def certify(name, names="IP:127.0.0.1"):
    """Makes a self-signed certificate NAME.pem, and its key NAME.key."""
    code, said = run("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc "
                     f"-subj /CN={name} -addext subjectAltName={names} -keyout {name}.key -out {name}.pem")
    assert code == 0, said


@functools.cache
def credentials():
    """Returns the contents of the files that TLS, PROTECTED and OPERATOR name. All cases of a program share them."""
    needs("openssl")
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        certify("node")
        Path("users").write_text("".join(user_line(right, right) for right in ("read", "write", "operate")))
        Path("password").write_bytes(b"\xef\xbb\xbfsecret\r\n")
        return {file.name: file.read_bytes() for file in Path().iterdir()}


def user_line(name, right, rounds=1000):
    """Returns a line for the file of users. The password is "secret", and cheap to check."""
    salt = os.urandom(16)
    hashed = hashlib.pbkdf2_hmac("sha256", b"secret", salt, rounds)
    return f"{name} {right} pbkdf2-sha256 {rounds} {salt.hex()} {hashed.hex()}\n"


def member_list(nodes):
    return ",".join(f"{node.id}={node.address}" for node in nodes)


def peers(nodes):
    return f"--peers {member_list(nodes)}"


class Node:
    """A server that can be started many times. Its standard error goes to the end of the file `log`."""
    is_frozen = False

    def __init__(self, id, log):
        self.id, self.log, self.process = id, Path(log), None

    def spawn(self, command, env=(), inherited=os.environ, **how):
        """Starts the process. `env` adds to the `inherited` environment, and `how` goes to Popen."""
        with self.log.open("a") as log:
            self.process = subprocess.Popen([*map(str, command)], stderr=log, env=inherited | dict(env), **how)

    def runs(self):
        return self.process is not None and self.process.poll() is None

    def end(self, how=signal.SIGTERM, seconds=PATIENCE):
        """Sends the signal, waits for the process to end, and returns its exit code."""
        self.process.send_signal(how)
        return self.process.wait(seconds)

    def kill(self):
        return self.end(signal.SIGKILL, None)

    @contextlib.contextmanager
    def frozen(self):
        self.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.process.pid, os.WUNTRACED)
        self.is_frozen = True
        yield
        self.process.send_signal(signal.SIGCONT)
        self.is_frozen = False

    def proc(self, name):
        return Path(f"/proc/{self.process.pid}/{name}")

    def cpu_seconds(self):
        """Returns the sum of user and system time."""
        return sum(map(int, self.proc("stat").read_text().split(")")[-1].split()[11:13])) / os.sysconf("SC_CLK_TCK")

    def kib(self, field):
        """Returns a field of /proc/PID/status, such as VmRSS."""
        return int(self.proc("status").read_text().split(f"{field}:")[1].split()[0])


class Cluster(contextlib.AbstractContextManager):
    """Nodes that belong together. At the end of a `with` block they are killed."""

    def __init__(self, nodes=()):
        self.nodes = list(nodes)

    def __exit__(self, *exception):
        self.kill()

    def started(self):
        """Returns the nodes that have a process. One that has ended by itself is among them, so that it is noticed."""
        return [node for node in self.nodes if node.process]

    def kill(self):
        for node in self.started():
            node.kill()


class KvNode(Node):
    """Clients connect to `at`, peers to `address`. The client port also names its directory, log and socket."""
    version, flags = None, ""

    def __init__(self, test, id=1, host="127.0.0.1"):
        self.test, self.host, self.port = test, host, free_port()
        self.at, self.address = f"{host}:{self.port}", f"127.0.0.1:{free_port()}"
        self.dir, self.event_file = Path(str(self.port)), Path(f"{self.port}.jsonl")
        super().__init__(id, f"{self.port}.log")

    def line(self, flags, members=None):
        """Returns the command line. Without `members`, the option that says who they are, the node is alone."""
        return (f"rguard-kv --id {self.id} --dir {self.port} --listen {self.at} --election 500 --heartbeat 20 "
                f"--engine {self.test.engine} {flags} {members or peers([self])}")

    def start(self, flags="", members=None, off="", **env):
        """Starts with an empty log file and the test switches `off`, and waits until the node reports that it is
        ready, as systemd does. A test that sets NOTIFY_SOCKET itself, or to None, has to wait by other means."""
        self.flags = flags
        self.log.write_text("")
        manager = self.test.enterContext(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        manager.bind("")  # The kernel picks a name in the abstract namespace.
        variables = {"PATH": str(BIN), "RGUARD_TEST_OFF": off, "RGUARD_FAILPOINTS_SOCK": f"{self.port}.sock",
                     "NOTIFY_SOCKET": "@" + manager.getsockname()[1:].decode(), **env}
        self.spawn(self.line(flags, members).split(), {k: v for k, v in variables.items() if v is not None})
        self.test.addCleanup(self.finish)
        if "NOTIFY_SOCKET" not in env:
            until(lambda: manager.recv(99, socket.MSG_DONTWAIT) == b"READY=1", f"node {self.id} to start",
                  ignoring=BlockingIOError)
        return self

    def stop(self):
        """Requires a clean exit, unless the test has already seen the process end. Sanitizers report at exit."""
        if self.process.returncode is None:
            self.process.send_signal(signal.SIGCONT)
            try:
                self.test.assertEqual(self.end(), 0, self.log.read_text())
            finally:
                self.kill()

    def finish(self):
        """Ends the node after its test."""
        self.stop()

    def hang_up(self):
        """Sends SIGHUP, and returns what the node logs about it."""
        seen = len(self.log.read_text())
        self.process.send_signal(signal.SIGHUP)
        return until(lambda: self.log.read_text()[seen:].partition("SIGHUP")[2])

    def socket(self, source=None):
        sock = socket.create_connection((self.host.strip("[]"), self.port), PATIENCE, source and (source, 0))
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self.test.enterContext(sock)

    def client(self, user="operate", source=None):
        """Connects, with TLS and a login if the node's flags ask for them."""
        sock = self.socket(source)
        if TLS in self.flags:
            sock = ssl.create_default_context(cafile="node.pem").wrap_socket(sock, server_hostname=self.host)
        client = Client(sock)
        self.test.addCleanup(client.close)
        if user and "--users" in self.flags:
            self.test.assertEqual(client(f"AUTH {user} secret"), "+OK")
        return client

    def ask(self, line):
        with contextlib.closing(self.client()) as client:
            return client(line)

    def answers(self, *requests):
        """Returns the replies to a pipeline. They are "" if the node is gone."""
        with contextlib.suppress(ConnectionError), contextlib.closing(self.client()) as client:
            return client.all(*requests)
        return [""] * len(requests)

    def info(self):
        """Returns the fields of INFO. All are "" if the node is gone."""
        lines = self.answers("INFO")[0].splitlines()
        return collections.defaultdict(str, (line.split(":", 1) for line in lines if ":" in line))

    def shows(self, **fields):
        """Waits until INFO has these values."""
        until(lambda: fields.items() <= self.info().items(), f"node {self.id} to show {fields}")

    def events(self, name):
        """Returns the events of this name, from all runs of this build."""
        lines = self.event_file.read_text().split("\n")[:-1]
        return [event for event in map(json.loads, lines) if event["event"] == name]

    def files(self, *patterns):
        return [file for pattern in patterns for file in self.dir.glob(pattern)]

    def leads(self):
        """Tells whether the node answers reads. Its role is not enough, because it may have lost its followers."""
        return self.answers("DBSIZE")[0][:1] == ":"

    def is_settled(self, size):
        """Tells whether the node is a full member of its cluster of `size`, and is connected to all others."""
        info = self.info()
        return info["standing"] == "member" and info["cluster"].strip("0") and info["peers_connected"] == str(size - 1)


class MainNode(KvNode):
    """A program of rguard_main(). By default it is examples/tally.c, on the guarded heap.
    That adds each number that it is sent to a sum, and answers the number or "?" with the sum."""
    program = "example-tally"

    def __init__(self, test: "ClusterTest", id: int = 1) -> None:
        super().__init__(test, id)
        self.http = free_port()

    def line(self, flags: str, members: str | None = None) -> str:
        return (f"{self.program} --id {self.id} --dir {self.port} --listen {self.at} --election 300 --heartbeat 20 "
                f"--metrics 127.0.0.1:{self.http} {flags} {members or peers([self])}")

    def send(self, line: str, seconds: float = PATIENCE) -> str:
        with self.socket() as sock, sock.makefile() as reply:
            sock.settimeout(seconds)
            sock.sendall(f"{line}\n".encode())
            return str(reply.readline().strip())

    def get(self, path: str, method: str = "GET") -> tuple[int, str]:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.http, timeout=PATIENCE)) as c:
            c.request(method, path)
            with c.getresponse() as reply:
                return reply.status, reply.read().decode()

    def metrics(self) -> dict[str, float]:
        """Returns the samples of /metrics by their names, without the prefix."""
        samples = re.findall(r"^raftguard_(\S+) (\S+)$", self.get("/metrics")[1], re.M)
        return {name: float(value) for name, value in samples}

    def troubles(self) -> set[str]:
        """Returns the codes of the troubles that the node has now."""
        return set(re.findall(r'^raftguard_trouble{code="(\w+)"} [1-9]', self.get("/metrics")[1], re.M))

    def leads(self) -> bool:
        return 'raftguard_role{role="leader"} 1' in self.get("/metrics")[1]

    def is_settled(self, size: int) -> bool:
        """Tells whether the node is ready, and whether a cluster of three or more could spare it."""
        return self.get("/ready")[0] == 200 and (size < 3 or self.get("/stoppable")[0] == 200)


class EngineNode(MainNode):
    """The engine of tests/system/matrix/engines.c under the test library. It takes --kind, and has failpoints.

    Every member takes SET, GET and INFO, and makes a request wait for some seconds while nobody leads."""
    program = "matrix-engines"

    def line(self, flags: str, members: str | None = None) -> str:
        return super().line(f"--election 500 {NO_WATCHDOG} --events {self.event_file} {flags}", members)

    def leads(self) -> bool:
        return self.info()["role"] == "leader"

    def finish(self) -> None:
        """Kills the node, because a leader that closes waits for a successor. It must not have ended unnoticed."""
        if self.process.returncode is None:
            self.test.assertEqual(self.kill(), -signal.SIGKILL, self.log.read_text())


class Member(KvNode):
    """A node of a KvCluster. It runs the release `version`, or this build if that is None."""

    def is_settled(self, size):
        """Stock libraft shows no standing."""
        return self.info()["standing"] in ("member", "")


class RaftCluster(Cluster):
    """A cluster of `size` nodes of the class `kind`. All have these `flags`, and the test switches `off`.

    Every method puts up with a change of leader, which a busy machine can cause at any time. The methods from ask()
    on need nodes that take SET, GET and INFO."""
    NOT_NOW = ("-MOVED", "-CLUSTERDOWN", "-UNKNOWN", "-BUSY", "-ERR Connection timed out")

    def __init__(self, test, flags="", off="", size=3, kind=EngineNode):
        super().__init__(kind(test, id) for id in range(1, size + 1))
        self.test, self.flags, self.off, self.kind = test, flags, off, kind
        self.acknowledged, self.numbers = {}, itertools.count()

    def start(self, *nodes, flags="", members=None, off="", **env):
        """Starts these nodes, or all, with further flags and other switches."""
        for node in nodes or self.nodes:
            node.start(f"{self.flags} {flags}", members or peers(self.nodes), off or self.off, **env)

    def found(self, **env):
        """Starts the nodes that the test has not started itself, and waits until all are full members."""
        for node in self.nodes:
            if node not in self.up():
                self.start(node, **env)
        return self.settle()

    def settle(self):
        until(lambda: all(node.is_settled(len(self.up())) for node in self.up()), "all members")
        return self

    def new_node(self):
        """Returns a further node, which has not been started."""
        self.nodes.append(self.kind(self.test, self.nodes[-1].id + 1))
        return self.nodes[-1]

    def join(self, node, flags=""):
        """Starts a new node, and waits until it is a member without a vote."""
        self.start(node, flags=flags, members=f"--address {node.address} --join {self.leader().address}")
        until(lambda: node.address in self.member_tool("list")[1], f"node {node.id} to join")
        return node

    def add(self, count=1):
        """Grows the cluster by so many voters."""
        for _ in range(count):
            self.change(f"promote {self.join(self.new_node()).id}")
        return self.settle()

    def member_tool(self, words):
        """Runs rguard-member, and returns its exit code and its output."""
        key = re.findall(r"--key-file \S+", self.flags)
        return run(" ".join(["rguard-member", *key, *(node.address for node in self.up()), words]))

    def change(self, words):
        """Changes the members. An election can undo the change, which is then asked for again."""
        until(lambda: self.member_tool(words)[0] == 0, words)

    def lead(self, node):
        until(lambda: self.leader() is node or self.member_tool(f"lead {node.id}") is None, f"node {node.id} to lead")

    def up(self):
        """Returns the nodes that should answer: they were started, are not frozen, and were not seen to end."""
        return [node for node in self.started() if node.process.returncode is None and not node.is_frozen]

    def stop(self):
        for node in self.up():
            node.stop()

    def leader(self):
        return until(lambda: next((node for node in self.up() if node.leads()), None), "a leader")

    def roles(self):
        """Returns all nodes, the leader first."""
        leader = self.leader()
        return sorted(self.nodes, key=lambda node: node is not leader)

    def ask(self, *requests):
        """Returns the leader's replies. The requests may be repeated, so they must be idempotent."""
        def attempt():
            replies = self.leader().answers(*requests)
            return all(reply and not reply.startswith(self.NOT_NOW) for reply in replies) and replies
        return until(attempt, "an answer")

    def stays_leaderless(self):
        stays(lambda: all(node.info()["role"] not in ("leader", "") for node in self.up()), "nodes without a leader")

    def new_pairs(self, count, size):
        return {f"k{n}": f"v{n}".ljust(size, "x") for n in itertools.islice(self.numbers, count)}

    def write(self, count=1, size=0):
        """Writes `count` new keys, k0=v0 and so on, with their values padded to `size`."""
        for left in range(count, 0, -50):
            pairs = self.new_pairs(min(left, 50), size)
            until(lambda: set(self.ask(*(["SET", *pair] for pair in pairs.items()))) == {"+OK"}, "a write")
            self.acknowledged |= pairs

    def load(self):
        """During the block, a thread writes new keys to whoever takes them. It repeats no write."""
        def step():
            nonlocal node
            pairs = self.new_pairs(random.choice((1, 4, 16)), random.choice((8, 40, 200, 700)))
            replies = node.answers(*(["SET", *pair] for pair in pairs.items()))
            self.acknowledged.update(pair for pair, reply in zip(pairs.items(), replies) if reply == "+OK")
            node = node if replies[-1] == "+OK" else random.choice(self.nodes)
        node = self.nodes[0]
        return in_threads([step], 0.01)

    def states(self, *nodes):
        """Returns the set of (applied index, digest) of these nodes, or of all that are up."""
        return {(info["applied_index"], info["digest"]) for info in map(Member.info, nodes or self.up())}

    def converge(self):
        """Waits until all nodes that are up have one state. Stock libraft may take 30 s to send a snapshot again."""
        until(lambda: len(states := self.states()) == 1 and states.pop()[1].strip("0"), "one state", 2 * PATIENCE)

    def check(self):
        """Requires that the nodes converge, and that no acknowledged write is lost."""
        self.converge()
        keys = list(self.acknowledged)
        for some in (keys[at:at + 200] for at in range(0, len(keys), 200)):
            for key, value in zip(some, self.ask(*(["GET", key] for key in some))):
                self.test.assertEqual(value, self.acknowledged[key], key)


class KvCluster(RaftCluster):
    """rguard-kv of the release `version`, or of this build. Unless switches are off, it is built as users get it."""

    def __init__(self, test, flags="", off="", version=None, size=3):
        super().__init__(test, flags, off, size, Member)
        for node in self.nodes:
            node.version = version

    def start(self, *nodes, flags="", members=None, **env):
        for node in nodes or self.nodes:
            folder = release(node.version) / "bin" if node.version else BIN if self.off else PLAIN_BIN
            events = "" if node.version or "--raft bare" in self.flags else f"--events {node.event_file}"
            node.start(f"--election 200 --snapshot-threshold 300 --digest-every 50 {NO_WATCHDOG}{events} "
                       f"{self.flags} {flags}", members or peers(self.nodes), self.off, PATH=str(folder), **env)

    def settle(self):
        """Only a write shows that a member on stock libraft takes part."""
        self.write()
        super().settle().converge()
        return self


class ClusterTest(unittest.TestCase):
    engine = os.environ.get("RGUARD_TEST_ENGINE", "arena")

    def setUp(self):
        os.umask(0o077)
        self.enterContext(contextlib.chdir(self.enterContext(tempfile.TemporaryDirectory(prefix="rguard-kv-"))))
        for name, content in credentials().items():
            Path(name).write_bytes(content)

    def main_cluster(self, flags: str = "", kind: type[MainNode] = MainNode, **env: str) -> list[MainNode]:
        return RaftCluster(self, flags, kind=kind).found(**env).roles()

    def settled_cluster(self, flags="", off=""):
        return RaftCluster(self, flags, off, kind=KvNode).found().roles()

    def three(self):
        """Returns three nodes of rguard-kv that have not been started."""
        return [KvNode(self, id) for id in (1, 2, 3)]

    def expect(self, code, pattern, line, stdin=""):
        """Runs a command, checks its exit code and its output, and returns the output."""
        got, said = run(line, stdin)
        self.assertEqual(got, code, said)
        self.assertRegex(said, pattern)
        return said

    def shell(self, command, code=0, pattern="^"):
        """Like expect(), for a line of sh. PLAIN_BIN is first in PATH, and $TREE names the source tree."""
        env = os.environ | {"PATH": f"{PLAIN_BIN}:{os.environ['PATH']}", "TREE": str(TREE)}
        done = subprocess.run(command, shell=True, env=env, text=True, errors="replace", stdin=subprocess.DEVNULL,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.assertEqual(done.returncode, code, f"{command}\n{done.stdout}")
        self.assertRegex(done.stdout, pattern)
        return done.stdout

    @contextlib.contextmanager
    def unchanged(self, command):
        """Requires that a line of sh prints the same after the block as before."""
        before = self.shell(command)
        yield
        self.assertEqual(self.shell(command), before)

    def arm(self, node, failpoint, program):
        self.expect(0, "^", f"rguard-fp -s {node.port}.sock set {failpoint} {program}")

    def await_pause(self, node, failpoint):
        self.expect(0, "^", f"rguard-fp -s {node.port}.sock wait {failpoint} --paused 1 --timeout {PATIENCE}s")

    def only_with(self, safeguard, holds):
        """Requires that holds() is true with the safeguard, and false with it switched off."""
        self.assertTrue(holds(off=""))
        self.assertFalse(holds(off=safeguard))


class TypedClusterTest(ClusterTest):
    def connect(self, node):
        return self.enterContext(contextlib.closing(TypedClient(node.socket())))

    def alone(self, flags="", off=""):
        """Starts `self.node` as a cluster of one, and returns a client of it."""
        self.node = KvNode(self).start(NO_WATCHDOG + flags, off=off)
        until(lambda: self.node.ask("DBSIZE") == ":0")
        return self.connect(self.node)

    def cluster(self, flags=("", "", ""), offs=("", "", "")):
        """Starts `self.nodes`, each with its own flags and switches, and returns the leader.

        These tests stay connected to it, so the election timeout outlasts the pauses of a busy machine."""
        self.members = RaftCluster(self, NO_WATCHDOG + "--election 1000", kind=KvNode)
        self.nodes = self.members.nodes
        for arguments in zip(self.nodes, flags, offs):
            self.start(*arguments)
        return self.members.found().leader()

    def start(self, node, flags="", off=""):
        self.members.start(node, flags=flags, off=off)

    def leader(self):
        return self.members.leader()

    def lead(self, node):
        """Makes the node the leader, and returns a client of it."""
        self.members.lead(node)
        return self.connect(node)
