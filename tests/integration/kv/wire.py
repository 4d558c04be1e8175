# SPDX-License-Identifier: Apache-2.0
"""A client for all of RESP, and nodes that are ready for it."""
import contextlib

from nodes import Client, Node, Test, until

CALM = "--watch off "  # a busy machine is no reason for a new leader


class Wire(Client):
    """A request is a line or a list of words. Replies are bytes, numbers and lists, or else their line."""

    def send(self, *requests):
        def encode(request):
            words = request.split() if isinstance(request, str) else request
            words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
            return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)
        self.sock.sendall(b"".join(map(encode, requests)))

    def reply(self):
        line = self.file.readline()[:-2].decode("latin-1")
        if not line:
            raise ConnectionResetError
        if line[0] in "+-_" or line in ("$-1", "*-1"):
            return line
        n = int(line[1:])
        if line[0] in "$=":
            return self.file.read(n + 2)[:-2]
        if line[0] == "%":
            return {self.reply(): self.reply() for _ in range(n)}
        return n if line[0] == ":" else [self.reply() for _ in range(n)]

    def all(self, *requests):
        self.send(*requests)
        return [self.reply() for _ in requests]

    def exec(self, *requests):
        return self.all("MULTI", *requests, "EXEC")[-1]

    def info(self, field):
        return self("INFO").decode().split(f"\n{field}:")[1].split("\r")[0]


class WireTest(Test):
    def wire(self, node):
        return self.enterContext(contextlib.closing(Wire(node.socket())))

    def alone(self, flags="", off=""):
        self.node = Node(self).start(CALM + flags, off=off)
        until(lambda: self.node.ask("DBSIZE") == ":0")
        return self.wire(self.node)

    def cluster(self, flags=("", "", ""), offs=("", "", "")):
        self.nodes = [Node(self, number) for number in (1, 2, 3)]
        for arguments in zip(self.nodes, flags, offs):
            self.start(*arguments)
        until(lambda: all("peers_connected:2" in node.ask("INFO") for node in self.nodes))
        return self.leader()

    def start(self, node, flags="", off=""):
        node.start(CALM + flags, "--peers " + ",".join(f"{each.id}={each.address}" for each in self.nodes), off)

    def leader(self):
        return until(lambda: [n for n in self.nodes if n.process.poll() is None and n.ask("DBSIZE")[:1] == ":"])[0]

    def lead(self, node):
        until(lambda: self.leader() is node or self.leader().ask(f"MEMBER LEAD {node.id}") is None)
        return self.wire(node)

    def arm(self, node, site, program):
        self.expect(0, "^", f"rguard-fp -s {node.port}.sock set {site} {program}")
