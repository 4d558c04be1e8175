# SPDX-License-Identifier: Apache-2.0
"""Clients for RESP, the protocol of Redis and of rguard-kv. A request is a line, or a list of words."""
import contextlib


def encode(request):
    words = request.split() if isinstance(request, str) else request
    words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


class Client:
    """Replies are text: the content of a bulk string, or else the line as it came, such as +OK or :1."""

    def __init__(self, sock):
        self.sock, self.file = sock, sock.makefile("rb")

    def send(self, *requests):
        self.sock.sendall(b"".join(map(encode, requests)))

    def reply(self):
        """Returns the next reply, or "" if the connection has ended."""
        line = ""
        with contextlib.suppress(ConnectionError):
            line = self.file.readline().decode().strip()
        return self.file.read(int(line[1:]) + 2)[:-2].decode() if line[:1] == "$" and line != "$-1" else line

    def __call__(self, request):
        self.send(request)
        return self.reply()

    def all(self, *requests):
        """Sends the requests as one pipeline, and returns their replies."""
        self.send(*requests)
        return [self.reply() for _ in requests]

    def info(self, field):
        return self("INFO").split(f"\n{field}:")[1].split("\r")[0]

    def close(self):
        self.file.close()
        self.sock.close()


class TypedClient(Client):
    """Replies are bytes, numbers, lists and dicts, or else their line. The end of the connection raises an error."""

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

    def exec(self, *requests):
        return self.all("MULTI", *requests, "EXEC")[-1]

    def info(self, field):
        return self("INFO").decode().split(f"\n{field}:")[1].split("\r")[0]
