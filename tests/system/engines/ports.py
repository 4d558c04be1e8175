# SPDX-License-Identifier: Apache-2.0
"""Ports of the loopback interface, for processes that are started side by side."""
import contextlib
import itertools
import random
import socket

# These ports lie below those that the kernel gives to outgoing connections, and below those of the other tests.
PORTS = itertools.cycle(random.sample(range(12000, 20000), 8000))


def free_port() -> int:
    """Returns a port that is free for TCP and UDP, and that none of the last few thousand calls has returned."""
    while True:
        port = next(PORTS)
        with contextlib.suppress(OSError), socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
            return port
