# SPDX-License-Identifier: Apache-2.0
"""One process of the user's program, and the two ways to talk to it: RESP and the failpoint socket."""
import collections
import contextlib
import json
import os
import re
import shlex
import signal
import socket
import subprocess

import findings


class Trouble(Exception):
    """The program has misbehaved."""


class Unfit(Trouble):
    """It cannot be judged."""


def request(words):
    return (f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)).encode()


def reply(stream):
    """The content of a bulk string, or else the line itself."""
    text = stream.readline(4096)
    if bulk := re.fullmatch(rb"\$(\d{1,6})\r\n", text):
        text = stream.read(int(bulk[1]) + 2)
    if not text.endswith(b"\n"):
        raise ConnectionError
    return text.decode(errors="replace").removesuffix("\r\n")


class Node:
    def __init__(self, number, port, log, timeout):
        self.number, self.port, self.log, self.timeout = number, port, log, timeout
        self.may_end = False

    def start(self, launcher, program, flags, env):
        self.control = env.get("RGUARD_FAILPOINTS_SOCK")
        script = f'exec {shlex.join(launcher)} {program} "$@"'
        with open(self.log, "wb") as log:
            self.process = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", "sh", "-c", script, "sh", *flags],
                                            env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                            start_new_session=True)

    def status(self):
        """None while it runs. It is not reaped, so that its id stays its own until kill()."""
        end = os.waitid(os.P_PID, self.process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        return end and f"{'status' if end.si_code == os.CLD_EXITED else 'signal'} {end.si_status}"

    def obituary(self):
        last = collections.deque(filter(str.strip, findings.lines_of(self.log)), 1)
        return f"node {self.number} ended with {self.status()}: {last[0][:300] if last else 'no message'}"

    def terminate(self):
        self.may_end = True
        os.kill(self.process.pid, signal.SIGTERM)

    def kill(self):
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def ask(self, commands):
        """Sends all at once. The replies that came before the connection ended."""
        replies = []
        try:
            with socket.create_connection(("127.0.0.1", self.port), self.timeout) as s, s.makefile("rb") as stream:
                s.sendall(b"".join(map(request, commands)))
                for _ in commands:
                    replies.append(reply(stream))
        except TimeoutError:
            raise Trouble(f"node {self.number} has not answered {commands[0][0]} in {self.timeout} s") from None
        except ConnectionError:
            pass
        return replies

    def info(self):
        """Empty while it does not listen."""
        for text in self.ask([["INFO"]]):
            info = dict(re.findall(r"^(\w+):(\S*)", text, re.M))
            for name in "role", "applied_index", "digest":
                if name not in info:
                    raise Unfit(f"node {self.number} answers INFO without a line {name}: {text[:100]!r}")
            return info
        return {}

    def failpoints(self, line):
        """The reply, once the request is in effect. Empty if nobody listens."""
        with contextlib.suppress(OSError, ValueError), socket.socket(socket.AF_UNIX) as s:
            s.settimeout(self.timeout)
            s.connect(self.control)
            s.sendall(f"{line}\n".encode())
            s.shutdown(socket.SHUT_WR)
            with s.makefile("rb") as stream:
                return json.loads(stream.read(1 << 20))
        return {}
