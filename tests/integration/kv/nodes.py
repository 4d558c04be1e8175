# SPDX-License-Identifier: Apache-2.0
"""Nodes of rguard-kv, their files and their clients, for one test in a folder of its own."""
import contextlib
import hashlib
import os
import random
import signal
import socket
import ssl
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

BIN = Path(os.environ.get("RGUARD_TESTING_BIN", "build/testing/bin")).resolve()
ENGINE = os.environ.get("RGUARD_TEST_ENGINE", "arena")
PATIENCE = 30
PORTS = iter(random.sample(range(20000, 30000), 10000))
TLS = "--client-cert node.pem --client-key node.key"
PROTECTED = TLS + " --users users"
OPERATOR = "--tls-ca node.pem --user operate --password-file password"


def until(condition):
    end = time.monotonic() + PATIENCE
    while time.monotonic() < end:
        with contextlib.suppress(ConnectionError):
            if result := condition():
                return result
        time.sleep(0.01)
    raise TimeoutError("".join(f"\n-- {log}\n{log.read_text()}" for log in Path().glob("*.log")))


def free_port():
    for port in PORTS:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port


def run(line, stdin=""):
    """The exit code, and what was printed."""
    done = subprocess.run(line.split(), input=stdin, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                          timeout=2 * PATIENCE, env={**os.environ, "PATH": f"{BIN}:{os.environ['PATH']}"})
    return done.returncode, done.stdout


def certify(name, names="IP:127.0.0.1"):
    code, said = run("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc "
                     f"-subj /CN={name} -addext subjectAltName={names} -keyout {name}.key -out {name}.pem")
    assert code == 0, said


def user_line(name, right, rounds=1000):
    salt = os.urandom(16)
    hashed = hashlib.pbkdf2_hmac("sha256", b"secret", salt, rounds)
    return f"{name} {right} pbkdf2-sha256 {rounds} {salt.hex()} {hashed.hex()}\n"


class Client:
    def __init__(self, sock):
        self.sock, self.file = sock, sock.makefile("rb")

    def send(self, *lines):
        self.sock.sendall("".join(f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
                                  for words in map(str.split, lines)).encode())

    def reply(self):
        """Empty when the connection has ended."""
        line = ""
        with contextlib.suppress(ConnectionError):
            line = self.file.readline().decode().strip()
        return self.file.read(int(line[1:]) + 2)[:-2].decode() if line[:1] == "$" and line != "$-1" else line

    def __call__(self, line):
        self.send(line)
        return self.reply()

    def info(self, field):
        return self("INFO").split(f"\n{field}:")[1].split("\r")[0]

    def close(self):
        self.file.close()
        self.sock.close()


class Node:
    def __init__(self, test, number=1, host="127.0.0.1"):
        self.test, self.id, self.host, self.port = test, number, host, free_port()
        self.at, self.address = f"{host}:{self.port}", f"127.0.0.1:{free_port()}"
        self.log = Path(f"{self.port}.log")

    def line(self, flags, peers=None):
        return (f"rguard-kv --id {self.id} --dir {self.port} --listen {self.at} --election 500 --heartbeat 20 "
                f"--engine {ENGINE} {flags} " + (peers or f"--peers {self.id}={self.address}"))

    def start(self, flags="", peers=None, off=""):
        self.flags = flags
        env = {**os.environ, "PATH": str(BIN), "RGUARD_TEST_OFF": off, "RGUARD_FAILPOINTS_SOCK": f"{self.port}.sock"}
        with self.log.open("w") as log:
            self.process = subprocess.Popen(self.line(flags, peers).split(), stderr=log, env=env)
        self.test.addCleanup(self.stop)
        until(lambda: "RESP on" in self.log.read_text())
        return self

    def stop(self):
        """Unless the test has seen it end, it must end well: that is where a sanitizer speaks."""
        if self.process.returncode is None:
            self.process.send_signal(signal.SIGCONT)
            self.process.terminate()
            try:
                self.test.assertEqual(self.process.wait(PATIENCE), 0, self.log.read_text())
            finally:
                self.kill()

    def kill(self):
        self.process.kill()
        self.process.wait()

    @contextlib.contextmanager
    def frozen(self):
        self.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.process.pid, os.WUNTRACED)
        yield
        self.process.send_signal(signal.SIGCONT)

    def hang_up(self):
        """What it says to SIGHUP."""
        seen = len(self.log.read_text())
        self.process.send_signal(signal.SIGHUP)
        return until(lambda: self.log.read_text()[seen:].partition("SIGHUP")[2])

    def socket(self, source=None):
        sock = socket.create_connection((self.host.strip("[]"), self.port), PATIENCE, source and (source, 0))
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self.test.enterContext(sock)

    def client(self, user="operate", source=None):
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


class Test(unittest.TestCase):
    def setUp(self):
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        os.umask(0o077)
        self.enterContext(contextlib.chdir(self.enterContext(tempfile.TemporaryDirectory(prefix="rguard-kv-"))))
        certify("node")
        Path("users").write_text("".join(user_line(right, right) for right in ("read", "write", "operate")))
        Path("password").write_bytes(b"\xef\xbb\xbfsecret\r\n")

    def expect(self, code, pattern, line, stdin=""):
        got, said = run(line, stdin)
        self.assertEqual(got, code, said)
        self.assertRegex(said, pattern)
        return said

    def only_with(self, safeguard, holds):
        self.assertTrue(holds(off=""))
        self.assertFalse(holds(off=safeguard))
