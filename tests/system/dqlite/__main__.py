# SPDX-License-Identifier: Apache-2.0
"""Debian's dqlite on our storage. usage: dqlite kills | flip | flip-stock | move | long KILLS

A line for each scenario; exit code 1 if one does not end as it should.
"""
import random
import re
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[2] / "lib"))
from cluster import BIN  # noqa: E402
from nodes import GUARDED, LINE, PATIENCE, PRELOAD, STOCK, patiently, running  # noqa: E402


def kills(n, *storages):
    """SIGKILL under load: in turn the leader, any node, all at once."""
    with running(*storages, snapshots=256) as c, ThreadPoolExecutor() as pool:
        done = threading.Event()
        load = pool.submit(lambda: [c.insert() for _ in iter(done.is_set, True)])
        try:
            for i in range(n):
                goal = len(c.acknowledged) + random.randrange(20, 200)
                patiently(lambda: len(c.acknowledged) >= goal)
                victims = [[patiently(c.leader)], [random.choice(c.nodes)], c.nodes][i % 3]
                for node in victims:
                    node.stop()
                time.sleep(random.random() / 10)
                for node in victims:
                    node.start()
        finally:
            done.set()
        load.result()
        lost = max(map(c.missing, c.nodes))
        assert not any("restart" in node.log.read_text() for node in c.nodes), "the heap has raised an alarm"
        print(f"{n} kills ({', '.join(storages)}): {len(c.acknowledged)} rows acknowledged, {lost} lost")
        assert lost == 0


def flip(storage, off=""):
    """Two of three nodes have some rows. One of them is damaged, and meets the third before the other is back."""
    safe = storage != STOCK and not off
    with running(storage, STOCK, STOCK) as c:
        damaged, whole, behind = c.nodes
        c.insert(20)
        assert c.missing(behind) == 0  # it has caught up
        behind.stop()
        c.insert(100)
        whole.stop()
        damaged.stop()
        damaged.flip(c.acknowledged[-90])
        behind.start()
        damaged.start(off)
        try:
            patiently(c.leader, seconds=1.5 if safe else PATIENCE)
            c.insert()
        except TimeoutError:
            pass
        whole.start()
        lost, said = c.missing(damaged), damaged.log.read_text()
        mended = "log: corrupt" in said and "intact again" in said
        outcome = "mended" if mended and not lost else "reported" if said else "not reported"
        print(f"a flipped bit ({storage}{off and ' without ' + off}): {outcome}, "
              f"{len(c.acknowledged)} rows acknowledged, {lost} lost")
        assert (lost == 0 and mended) if safe else lost > 0


def convert(node, storage):
    """It refuses the other storage's directory. On the way to ours, the command is the one that it prints."""
    node.storage, new = storage, node.dir.with_suffix(".new")
    node.start()
    assert node.process.wait(PATIENCE) == 1
    command = ["rguard-wal", "export", node.dir, "--raft-uv", new]
    if storage != STOCK:
        command = re.findall(r"raftguard: .*(rguard-wal import.*)", node.log.read_text())[-1].split()
    subprocess.run([BIN / command[0], *command[1:]], check=True, stdout=subprocess.DEVNULL)
    node.dir.rename(node.dir.with_suffix(f".before {storage}"))
    new.rename(node.dir)
    node.start()


def move(n):
    """One node at a time to our storage and back, killed or closed."""
    with running(*[STOCK] * n, snapshots=64) as c:
        for storage in PRELOAD, STOCK:
            for node in c.nodes:
                c.insert(150)
                node.stop(random.choice([signal.SIGKILL, signal.SIGTERM]))
                convert(node, storage)
                assert c.missing(node) == 0
        print(f"there and back, {n} nodes: {len(c.acknowledged)} rows acknowledged, 0 lost")


signal.signal(signal.SIGTERM, signal.default_int_handler)  # no node outlives us
match sys.argv[1:]:
    case ["kills"]:
        kills(3, LINE, PRELOAD, STOCK)
    case ["flip"]:
        flip(PRELOAD)
    case ["flip-stock"]:
        flip(STOCK)
    case ["move"]:
        move(1)
    case ["long", count]:
        for kind in STOCK, PRELOAD, LINE:
            flip(kind)
        flip(LINE, "floor_votes,floor_stands")
        move(3)
        for kind in PRELOAD, LINE, GUARDED:
            kills(int(count), kind, kind, kind)
    case _:
        sys.exit(__doc__)
