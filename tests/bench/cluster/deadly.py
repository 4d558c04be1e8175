# SPDX-License-Identifier: Apache-2.0
"""How much of the time clients can write to examples/sqlite, while another client sends a deadly command every second.

A deadly command stores through a wild pointer on every node that applies it. The nodes run on the guarded heap, restart
in place, and reject such an entry by themselves. tests/bench/README.md defines the figure."""
import contextlib
import itertools
import json
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import loads
import systems
from resp import Client
from sqlite import Sqlite

GAP = 0.05  # A longer time without an acknowledged write counts as an outage, in seconds.
PAUSE = 0.005  # A client waits for so many seconds after each answer or failure.
OPTIONS = ["--election", 150, "--heartbeat", 15, "--guilty", "deadly:"]
BUG = {"RGUARD_ON_REPEAT": "reject", "RGUARD_FAILPOINTS": "kv/stray=return(wild_pointer)"}


def connect(port: int, until: float) -> contextlib.closing[Client]:
    """Returns a client that waits for each answer only as long as it is from now to the time `until`."""
    sock = loads.connect(port)
    sock.settimeout(max(PAUSE, until - time.monotonic()))
    return contextlib.closing(Client(sock))


class Struck(Sqlite):
    def __init__(self, out: Path, program: Path, options: list[str]) -> None:
        super().__init__(systems.Site(3 * [out]), program, [*OPTIONS, *options])
        self.acks: list[tuple[float, int, str]] = []  # Each acknowledged write has its time, port and key here.
        self.end = 0.0

    def spawn(self, i: int) -> None:
        self.nodes[i].spawn(self.command(i), BUG)

    def write(self, port: int) -> None:
        """Writes new keys to one node, one at a time, whether that node leads or not."""
        keys = (f"{port}:{n}" for n in itertools.count())
        while time.monotonic() < self.end:
            with contextlib.suppress(OSError), connect(port, self.end) as client:
                while time.monotonic() < self.end and (reply := client(["SET", key := next(keys), "v"])):
                    if reply == "+OK":
                        self.acks.append((time.monotonic(), port, key))
                    time.sleep(PAUSE)
            time.sleep(PAUSE)

    def strike(self, n: int, due: float) -> bool:
        """Sends the n-th deadly command to the first node that acknowledges a write after the time `due`. Returns
        False if no leader takes it within a second. It is never sent again once a leader may have taken it."""
        while time.monotonic() < min(due + 1, self.end):
            time.sleep(PAUSE)
            if self.acks and self.acks[-1][0] > due:
                try:
                    with connect(self.acks[-1][1], due + 1) as client:
                        reply = client(["SET", f"deadly:{n}", "v"])
                except ConnectionRefusedError:
                    continue
                except OSError:
                    return True
                if reply == "+OK":
                    raise loads.Failure("a deadly command was acknowledged; is the node built with failpoints?")
                if not reply.startswith(("-MOVED", "-CLUSTERDOWN")):
                    return True
        return False

    def has_only_good_writes(self, seconds: int) -> bool:
        """Returns False if the leader cannot be read now. A wrong value is a Failure."""
        if not (port := self.leader()):
            return False
        wanted = {key: "v" for _, _, key in self.acks} | {f"deadly:{n}": "$-1" for n in range(seconds)}
        with contextlib.closing(Client(loads.connect(port))) as client:
            for key, value in wanted.items():
                if (reply := client(["GET", key])) == "" or reply.startswith("-"):
                    return False
                if reply != value:
                    raise loads.Failure(f"the key {key} has the value {reply} instead of {value}")
        return True

    def run(self, seconds: int) -> dict[str, Any]:
        begin = time.monotonic()
        self.end = begin + seconds
        with ThreadPoolExecutor(len(self.ports)) as pool:
            writers = [pool.submit(self.write, port) for port in self.ports]
            try:
                sent = sum(self.strike(n, begin + n) for n in range(seconds))
                for writer in writers:
                    writer.result()
            finally:
                self.end = 0
        self.wait_for("the acknowledged writes", lambda: self.has_only_good_writes(seconds))
        self.level()
        infos = self.wait_for("the counts", self.infos)
        times = [begin, *sorted(at for at, _, _ in self.acks if at < begin + seconds), begin + seconds]
        gaps = [later - earlier for earlier, later in zip(times, times[1:])]
        return {"writing": 1 - sum(gap for gap in gaps if gap > GAP) / seconds, "longest_gap_ms": 1000 * max(gaps),
                "acked": len(self.acks), "sent": sent, "rejected": max(int(i["rejected"]) for i in infos),
                "restarts": [int(i["restarts"]) for i in infos]}


def main(program: Path, options: list[str], out: Path, rounds: int, seconds: int, machine: dict[str, Any]) -> None:
    runs, text = [], ""
    for _ in range(rounds):
        with Struck(out, program, options) as cluster:
            cluster.start()
            runs.append(run := cluster.run(seconds))
        text += (f"writing {run['writing']:4.0%} of {seconds} s, longest gap {run['longest_gap_ms']:,.0f} ms; "
                 f"deadly commands: {run['sent']} sent, none applied; restarts {run['restarts']}\n")
    share = statistics.median(run["writing"] for run in runs)
    text += f"Clients could write {share:.0%} of the time (median).\n"
    (out / "deadly.json").write_text(json.dumps({"machine": machine, "seconds": seconds, "runs": runs}, indent=1))
    (out / "deadly.txt").write_text(text)
    print(text, end="")
