# SPDX-License-Identifier: Apache-2.0
"""As much of dqlite's wire protocol as the scenarios need."""
import socket
import struct

LEADER, OPEN, EXECUTE, QUERY, ADD, ASSIGN, MEMBERS, TRANSFER = 0, 3, 8, 9, 12, 13, 16, 17
VOTER = 0


class Refused(OSError):
    pass


def encode(field):
    if isinstance(field, int):
        return struct.pack("<Q", field)
    return field.encode() + bytes(8 - len(field) % 8)


def text(data):
    return data.split(b"\0")[0].decode()


class Client:
    def __init__(self, port):
        self.sock = socket.create_connection(("127.0.0.1", port), timeout=5)
        self.file = self.sock.makefile("rb")
        self.sock.sendall(encode(1))  # the protocol's version
        self.database = None

    def read(self, n):
        data = self.file.read(n)
        if len(data) < n:
            raise ConnectionError("closed")
        return data

    def call(self, kind, *fields):
        body = b"".join(map(encode, fields))
        self.sock.sendall(struct.pack("<II", len(body) // 8, kind) + body)
        words, kind = struct.unpack("<IB3x", self.read(8))
        body = self.read(8 * words)
        if kind == 0:
            raise Refused(text(body[8:]))
        return body

    def leader(self):
        return struct.unpack_from("<Q", self.call(LEADER, 0))[0]

    def votes(self, address):
        return encode(address) + encode(VOTER) in self.call(MEMBERS, 1)

    def sql(self, statement, kind=EXECUTE):
        if self.database is None:
            self.database, = struct.unpack_from("<I", self.call(OPEN, "test", 0, "test"))
        return self.call(kind, self.database, statement)

    def value(self, expression, table):
        """One text. It follows the count of columns, the name and the type."""
        return text(self.sql(f"SELECT {expression} AS v FROM {table}", QUERY)[24:])
