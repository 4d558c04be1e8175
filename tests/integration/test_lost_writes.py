# SPDX-License-Identifier: Apache-2.0
"""A command that the guarded heap knows to have lost a write is applied, but not acknowledged. In buggy_engine.c,
"moved" stores through a pointer from before realloc(), and "moved_far" does so once the block outgrows its room.
"moved_earlier" stores through the pointer of the last such command."""
import socket

from cluster import PATIENCE, free_port, release, until
from test_restart import HEAP, Engine
from test_tolerate import Buggy

ELOST = -20023
LOSS = 1001  # A command that loses its write adds this much to the count, and any other 1.


class LostWrites(Buggy):
    def submit(self, port, bug):
        """Returns the status and, if that is 0, the count after the command. Returns [] if the node is down."""
        try:
            with socket.create_connection(("127.0.0.1", port), PATIENCE) as sock, sock.makefile() as file:
                sock.sendall(f"{bug}\n".encode())
                return [*map(int, file.readline().split())]
        except ConnectionError:
            return []

    def count_after(self, port, bug):
        return until(lambda: (reply := self.submit(port, bug))[:1] == [0] and reply, bug)[1]

    def test_the_caller_is_told_on_every_member(self):
        peers, ports = ",".join(f"127.0.0.1:{free_port()}" for _ in range(3)), [free_port() for _ in range(3)]
        for id, port in enumerate(ports, 1):
            Engine(self, id, peers).start(f"port={port}", env=HEAP, ready=False)
        for port in ports * 2:
            count = self.count_after(port, "moved")
        for port in ports:
            self.assertEqual(self.submit(port, "moved_far"), [ELOST])
            self.assertEqual(self.submit(port, "moved_earlier"), [ELOST])
            count += LOSS + 2
            self.assertEqual(self.submit(port, "moved"), [0, count])

    def test_a_proposer_is_told_and_a_replay_of_the_log_gives_the_same_state(self):
        node = self.alone("", env=HEAP)
        self.put([node], "moved")
        self.assertRegex(node.ask("put moved_far"), "^RGUARD_ELOST ")
        self.assertRegex(node.ask("put nothing"), "^OK ")
        node.kill()
        node.start("", env=HEAP).shows(count=3 + LOSS, state="serving", rejected=0)

    def test_the_heap_of_the_last_release_blames_no_command(self):
        node = self.alone("", env={"LD_PRELOAD": str(release("0.9") / "librguard-heap.so")})
        self.put([node], "moved")
        self.assertRegex(node.ask("put moved_far"), "^OK ")
        node.shows(count=2 + LOSS, mitigations=1)
