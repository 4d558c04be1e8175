# SPDX-License-Identifier: Apache-2.0
"""The section `restart`: how long a member of table.c takes to serve again after a memory fault.

Invariant: the member has restarted in place, and ends with the state of the others."""
import contextlib
import random
import time
from argparse import Namespace

import loads
import pauses
from loads import Failure, Figures

# A snapshot is due when the log has grown by this many bytes and half the state (raftlog/storage/compaction.c).
BASE_BUDGET = 16 << 20
ENTRY_BYTES = 404  # A SET of a small value counts this much towards that.
WINDOW = 2000  # So many writes are sent at once, while as many may be unanswered.
POLL = 0.004  # seconds


class Members(pauses.Table):
    def __init__(self, args: Namespace, keys: int) -> None:
        super().__init__(args, keys)
        self.options = ["--timed", *(args.kv_options if args.section == ["restart"] else [])]

    def write(self, n: int) -> None:
        """Sets the small values of n random keys."""
        self.find_leader()
        keys = range(self.keys // pauses.HOT_SHARE, self.keys)
        with loads.connect(self.port) as s:
            missing = 0
            for left in range(n, 0, -WINDOW):
                s.sendall(loads.sets(random.choices(keys, k=min(left, WINDOW)), pauses.SMALL))
                missing += min(left, WINDOW) * len(loads.OK)
                while missing > (WINDOW * len(loads.OK) if left > WINDOW else 0):
                    missing -= loads.receive_oks(s)

    def age(self) -> None:
        """Leaves each directory as it is on average: two snapshots, the log between them, and half as much after them.
        The first part ends a little before a snapshot is due, so that all members have the same.
        A small state gets less than its budget, so that a trial run is short."""
        state = self.keys * pauses.KEY_BYTES
        cycle = (min(BASE_BUDGET, state) + state // 2) // ENTRY_BYTES
        for share in 0.95, 0.5:
            self.settle()
            for port in self.ports:
                self.snapshot(port)
            self.write(int(share * cycle))
        self.settle()

    def fault(self, i: int) -> Figures:
        """The time runs until a write through member i is acknowledged, which it applies after all earlier ones."""
        def serves() -> bool:
            try:
                return pauses.ask(port, "FILL 0 0 0") == loads.OK
            except (OSError, Failure):
                return False

        port = self.ports[i]
        before = int(loads.info(port)["violations"])
        replayed = int(loads.info(port)["applied_index"]) - int(self.newest_snapshots()[i].name.split("-")[1])
        with loads.connect(port) as s:
            began = time.monotonic()
            s.sendall(b"FAULT\r\n")
            with contextlib.suppress(ConnectionResetError):
                if s.recv(1):
                    raise Failure("a member has answered a command that faults")
        while not serves():
            if not self.nodes[i].runs() or time.monotonic() - began > pauses.PATIENCE:
                raise Failure(f"a member does not serve again: {self.nodes[i].log.read_text()[-500:].strip()}")
            time.sleep(POLL)
        ms, info = 1000 * (time.monotonic() - began), loads.info(port)
        self.level()
        if int(info["keys"]) != self.keys or int(info["violations"]) <= before:
            raise Failure(f"{info['keys']} of {self.keys} keys, {info['violations']} violations")
        # The bundle of this fault would compete with the next restart for the disk.
        self.wait_for("the bundle", lambda: not any(self.dirs[i].glob("tmp-bundle-*")))
        load_ms, replay_ms = int(info["restore_ns"]) / 1e6, int(info["apply_ns"]) / 1e6
        return {"restart_ms": ms, "load_ms": load_ms, "replay_ms": replay_ms, "to_engine": ms / (load_ms + replay_ms),
                "replayed": replayed}
