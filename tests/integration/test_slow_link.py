# SPDX-License-Identifier: Apache-2.0
"""An entry that takes several election timeouts to cross the network deposes no leader."""
import contextlib
import socket
import threading
import time

from cluster import NO_WATCHDOG, ClusterTest, free_port, peers, until

ELECTION_MS, VALUE, BYTES_PER_SECOND = 1200, 400_000, 100_000


def pump(source: socket.socket, sink: socket.socket) -> None:
    with contextlib.suppress(OSError), source, sink:
        while data := source.recv(4096):
            sink.sendall(data)
            time.sleep(len(data) / BYTES_PER_SECOND)


def relay(listener: socket.socket, port: int) -> None:
    """Passes on slowly what callers send to the node at `port`, and its replies."""
    with contextlib.suppress(OSError):
        while True:
            with listener.accept()[0] as caller, contextlib.suppress(ConnectionError), \
                    socket.create_connection(("127.0.0.1", port)) as node:
                for source, sink in (caller, node), (node, caller):
                    threading.Thread(target=pump, args=(source.dup(), sink.dup()), daemon=True).start()


class SlowLink(ClusterTest):
    def test_a_large_entry_costs_no_election(self) -> None:
        nodes = self.three()
        for node in nodes:
            port = free_port()
            listener = self.enterContext(socket.create_server(("127.0.0.1", int(node.address.split(":")[1]))))
            threading.Thread(target=relay, args=(listener, port), daemon=True).start()
            node.start(f"{NO_WATCHDOG} --election {ELECTION_MS} --bind 127.0.0.1:{port}", peers(nodes))
        leader, = until(lambda: [n for n in nodes if n.ask("MEMBER LIST").count("alive=1 learns=0") == 3
                                 and n.ask("SET a 1") == "+OK"])
        term = leader.client().info("term")
        self.assertEqual(leader.ask(f"SET large {'x' * VALUE}"), "+OK")
        self.assertEqual(leader.client().info("term"), term)
