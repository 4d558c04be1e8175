# SPDX-License-Identifier: Apache-2.0
"""A node for rguard-converge that gets one thing wrong. usage: wrong_node.py info|set|trace FLAGS"""
import contextlib
import socket
import sys

wrong, flags = sys.argv[1], dict(zip(sys.argv[2::2], sys.argv[3::2]))


def answer(request):
    if "INFO" in request:
        role = "leader" if flags["--id"] == "1" else "follower"
        text = f"role:{role}\nterm:1\napplied_index:1\n" + ("" if wrong == "info" else "digest:1\n")
        return f"${len(text)}\r\n{text}"
    if "SET" in request:
        return ":1" if wrong == "set" else "+OK"
    return "$1\r\nv" if "k" in request else "$-1"


server = socket.create_server(("127.0.0.1", int(flags["--listen"].split(":")[1])))
while True:
    with server.accept()[0] as client, contextlib.suppress(OSError):
        client.sendall(f"{answer(client.recv(999).decode())}\r\n".encode())
