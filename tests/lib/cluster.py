# SPDX-License-Identifier: Apache-2.0
"""The cluster fixture of all tests and benchmarks in Python.

    Node, Cluster       a server process of any program, and several of them
    KvNode              a node of rguard-kv on loopback
    ClusterTest         a test that has a folder of its own, and whose nodes end with it
    TypedClusterTest    the same for tests of commands, with clients that decode every type of reply

A test waits with until() and never for a fixed time, so that a busy machine only makes it slower.
"""
import contextlib
import hashlib
import os
import random
import shutil
import signal
import socket
import ssl
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

from resp import Client, TypedClient

TREE = Path(__file__).resolve().parents[2]
# The programs in this folder have test switches.
BIN = Path(os.environ.get("RGUARD_TESTING_BIN", "build/testing/bin")).resolve()
PATIENCE = 30  # seconds
# These ports lie below those that the kernel gives to outgoing connections, so a node that restarts finds its own free.
PORTS = iter(random.sample(range(20000, 30000), 10000))

# Options of rguard-kv. The files that they name are made by ClusterTest.
TLS = "--client-cert node.pem --client-key node.key"
PROTECTED = TLS + " --users users"
OPERATOR = "--tls-ca node.pem --user operate --password-file password"
NO_WATCHDOG = "--watch off "  # A busy machine is no reason for a new leader.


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


def free_port(host="127.0.0.1"):
    """Returns a port that nobody listens on, and never the same one twice."""
    for port in PORTS:
        with contextlib.suppress(OSError), socket.create_server((host, port)):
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

    def __init__(self, id, log):
        self.id, self.log, self.process = id, Path(log), None

    def spawn(self, command, env=(), **how):
        """Starts the process. `env` adds to the environment, and `how` goes to Popen."""
        with self.log.open("a") as log:
            self.process = subprocess.Popen([*map(str, command)], stderr=log, env=os.environ | dict(env), **how)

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
        yield
        self.process.send_signal(signal.SIGCONT)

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

    def __init__(self, test, id=1, host="127.0.0.1"):
        self.test, self.host, self.port = test, host, free_port()
        self.at, self.address = f"{host}:{self.port}", f"127.0.0.1:{free_port()}"
        super().__init__(id, f"{self.port}.log")

    def line(self, flags, members=None):
        """Returns the command line. Without `members`, the option that says who they are, the node is alone."""
        return (f"rguard-kv --id {self.id} --dir {self.port} --listen {self.at} --election 500 --heartbeat 20 "
                f"--engine {self.test.engine} {flags} {members or peers([self])}")

    def start(self, flags="", members=None, off="", **env):
        """Starts with an empty log file and the test switches `off`, and waits until the node listens."""
        self.flags = flags
        self.log.write_text("")
        self.spawn(self.line(flags, members).split(),
                   {"PATH": str(BIN), "RGUARD_TEST_OFF": off, "RGUARD_FAILPOINTS_SOCK": f"{self.port}.sock", **env})
        self.test.addCleanup(self.stop)
        until(lambda: "RESP on" in self.log.read_text())
        return self

    def stop(self):
        """Requires a clean exit, unless the test has already seen the process end. Sanitizers report at exit."""
        if self.process.returncode is None:
            self.process.send_signal(signal.SIGCONT)
            try:
                self.test.assertEqual(self.end(), 0, self.log.read_text())
            finally:
                self.kill()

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

    def files(self, *patterns):
        return [file for pattern in patterns for file in Path(str(self.port)).glob(pattern)]


class ClusterTest(unittest.TestCase):
    engine = os.environ.get("RGUARD_TEST_ENGINE", "arena")

    def setUp(self):
        needs("openssl")
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        os.umask(0o077)
        self.enterContext(contextlib.chdir(self.enterContext(tempfile.TemporaryDirectory(prefix="rguard-kv-"))))
        certify("node")
        Path("users").write_text("".join(user_line(right, right) for right in ("read", "write", "operate")))
        Path("password").write_bytes(b"\xef\xbb\xbfsecret\r\n")

    def three(self):
        """Returns three nodes that have not been started."""
        return [KvNode(self, id) for id in (1, 2, 3)]

    def settled_cluster(self, flags="", off=""):
        """Starts three nodes, and returns them, the leader first, once it would accept a membership change."""
        nodes = self.three()
        for node in nodes:
            node.start(flags, peers(nodes), off)
        leader, = until(lambda: [n for n in nodes if n.ask("MEMBER LIST").count("alive=1 learns=0") == 3][-1:])
        until(lambda: all("member of cluster" in node.log.read_text() for node in nodes)
              and leader.ask("MEMBER LIST").count("lag=0") == 3)
        return sorted(nodes, key=lambda node: node != leader)

    def expect(self, code, pattern, line, stdin=""):
        """Runs a command, checks its exit code and its output, and returns the output."""
        got, said = run(line, stdin)
        self.assertEqual(got, code, said)
        self.assertRegex(said, pattern)
        return said

    def arm(self, node, failpoint, program):
        self.expect(0, "^", f"rguard-fp -s {node.port}.sock set {failpoint} {program}")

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
        """Starts `self.nodes`, each with its own flags and switches, and returns the leader."""
        self.nodes = self.three()
        for arguments in zip(self.nodes, flags, offs):
            self.start(*arguments)
        until(lambda: all("peers_connected:2" in node.ask("INFO") for node in self.nodes))
        return self.leader()

    def start(self, node, flags="", off=""):
        node.start(NO_WATCHDOG + flags, peers(self.nodes), off)

    def leader(self):
        return until(lambda: [n for n in self.nodes if n.runs() and n.ask("DBSIZE")[:1] == ":"])[0]

    def lead(self, node):
        """Makes the node the leader, and returns a client of it."""
        until(lambda: self.leader() is node or self.leader().ask(f"MEMBER LEAD {node.id}") is None)
        return self.connect(node)
