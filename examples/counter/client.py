# SPDX-License-Identifier: Apache-2.0
"""A client of server.c, whose opening has the protocol (docs/guide/clients.md). Each thread needs its own."""
import socket
import time


class NotApplied(Exception):
    """The request was not applied, and never will be."""


class Unknown(Exception):
    """The request may have been applied, or may still be."""


class Client:
    def __init__(self, addresses: list[tuple[str, int]], seconds: float = 30) -> None:
        self.addresses, self.seconds, self.id, self.number = list(addresses), seconds, "", 0

    def increment(self) -> int:
        self.id = self.id or self.request("OPEN", writes=False)  # An unused id does no harm.
        self.number += 1
        return int(self.request(f"INCR {self.id} {self.number}"))

    def request(self, line: str, writes: bool = True) -> str:
        deadline, failures = time.monotonic() + self.seconds, []
        while True:
            word, _, text = self.attempt(line).partition(" ")
            if word == "OK":
                return text
            failures.append(word)
            if word == "EXPIRED":
                self.id = ""
            if word in ("ERR", "EXPIRED") or failures.count("CLOSED") == 3 or time.monotonic() > deadline:
                in_doubt = writes and ("UNKNOWN" in failures or "CLOSED" in failures)
                raise Unknown(text) if in_doubt else NotApplied(text)
            self.addresses.append(self.addresses.pop(0))
            time.sleep(min(0.02 * len(failures), 1))

    def attempt(self, line: str) -> str:
        try:
            connection = socket.create_connection(self.addresses[0], timeout=5)
        except OSError as error:
            return f"RETRY {error}"  # Nothing has been sent.
        try:
            with connection, connection.makefile() as replies:
                connection.sendall(f"{line}\n".encode())
                reply = replies.readline()
        except TimeoutError:
            return "UNKNOWN no reply came in time"
        except OSError as error:
            return f"CLOSED {error}"
        return reply[:-1] if reply.endswith("\n") else "CLOSED the node has closed the connection"
