# SPDX-License-Identifier: Apache-2.0
"""A relay that stands at a node's peer address, as a slow link, a proxy or a firewall would."""
import contextlib
import socket
import struct
import threading
import time
from collections.abc import Callable
from typing import Any

from cluster import KvNode, free_port

HOST = "127.0.0.1"
# The first frame of a connection in plain text has the caller's id in the last eight of these bytes.
HEAD_BYTES = 24


def in_background(task: Callable[..., None], *arguments: Any) -> threading.Thread:
    thread = threading.Thread(target=task, args=arguments, daemon=True)
    thread.start()
    return thread


class Relay:
    """Passes connections on to a node that is started with the option `bind`. It ends with the node's test."""

    def __init__(self, node: KvNode, bytes_per_second: float = float("inf")) -> None:
        self.front, self.back = (HOST, int(node.address.split(":")[1])), (HOST, free_port())
        self.bind, self.bytes_per_second = f"--bind {HOST}:{self.back[1]}", bytes_per_second
        self.passes_udp = False
        self.barred: int | None = None  # New connections of the node with this id are reset.
        self.callers: dict[socket.socket, int] = {}
        self.udp = node.test.enterContext(socket.socket(type=socket.SOCK_DGRAM))
        self.udp.bind(self.front)
        in_background(self.pass_datagrams)
        self.listen()
        node.test.addCleanup(self.refuse)

    def listen(self) -> None:
        self.listener = socket.create_server(self.front)
        in_background(self.accept, self.listener)

    def refuse(self) -> None:
        """Has the kernel refuse new connections. Those that exist live on."""
        with contextlib.suppress(OSError):
            self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def reset(self, caller: int) -> None:
        """Resets the connections that the node with this id has made."""
        for sock in [sock for sock, id in self.callers.copy().items() if id == caller]:
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RD)

    def pass_datagrams(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                datagram = self.udp.recv(2048)
                if self.passes_udp:
                    self.udp.sendto(datagram, self.back)

    def accept(self, listener: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while True:
                in_background(self.serve, listener.accept()[0])

    def serve(self, caller: socket.socket) -> None:
        with contextlib.suppress(OSError), caller, socket.create_connection(self.back) as called:
            caller.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            head = caller.recv(HEAD_BYTES, socket.MSG_WAITALL)
            self.callers[caller] = int.from_bytes(head[-8:], "little")
            if self.callers[caller] != self.barred:
                called.sendall(head)
                replies = in_background(self.copy, called, caller)
                self.copy(caller, called)
                replies.join()

    def copy(self, source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(4096):
                target.sendall(data)
                time.sleep(len(data) / self.bytes_per_second)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RD)
