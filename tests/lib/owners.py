# SPDX-License-Identifier: Apache-2.0
"""Each part of struct rguard_replica has one owner, and no other file writes to it. usage: owners.py

Another file reads the part, or calls its owner by a name that says what has happened. This script finds assignments,
also through a local pointer to the part. The exit code is 1, with a line for each finding.
"""
import re
import sys
from collections.abc import Iterator
from pathlib import Path

TOP = Path("raftlog")
HEADER = TOP / "replica/replica.h"
# These two files put a replica together before anything runs, and so may write any part.
BUILDERS = "replica/open.c", "replica/options.c"
# An owner is a folder, or the files whose names begin alike. The longest name of a part counts.
OWNERS = {
    "node": "node/",
    "node.engine_waits_at": "replica/catch_up",
    "node.divergence": "replica/recovery/",
    "node.has_stamps": "replica/time/",
    "node.damage": "replica/recovery/",
    "node.repaired": "replica/recovery/",
    "node.restarts": "replica/recovery/",
    "node.violations": "replica/recovery/",
    "given_peers": "replica/options.c",
    "raft": "replica/open.c",
    "fsm": "replica/raft_fsm.c",
    "libraft": "libraft/",
    "storage": "storage/",
    "peers": "protocol/",
    "peers.fitness": "replica/succession",
    "peers.fitness.own_heartbeats": "protocol/",
    "peers.fitness.unheard": "protocol/",
    "peers.founding.from_state": "replica/founding.c",
    "peers.gives_room": "replica/failed_entry/mitigation_table.c",
    "peers.handover.notices_ignored": "replica/events.c",
    "apply": "apply/",
    "apply.digests.pin": "replica/recovery/digest.c",
    "apply.digests.diverged_at": "replica/recovery/digest.c",
    "apply.durable.past": "replica/recovery/restart.c",
    "apply.durable.sound_before": "replica/failed_entry/",
    "apply.durable.excuses_failure": "replica/failed_entry/",
    "loop": "replica/loop.c",
    "io": "replica/raft_io.c",
    "stall": "replica/stall.c",
    "batch": "replica/batch",
    "requests": "replica/client",
    "stamps": "replica/time",
    "reads": "replica/read.c",
    "backup_calls": "replica/backup.c",
    "submits": "replica/service/",
    "forwarding": "replica/service/forward.c",
    "observer": "replica/events.c",
    "changes": "replica/membership.c",
    "succession": "replica/succession",
    "recovery": "replica/recovery/",
    "rewind": "replica/rewind/",
    "blocked": "replica/failed_entry/",
    "suspect": "replica/failed_entry/suspect",
    "shortage": "replica/shortage",
    "quorum_check": "replica/recovery/quorum_check",
    "party": "replica/recovery/tie",
    "stateless": "replica/recovery/",
    "state_fetch": "replica/snapshot/fetch_state",
    "linked": "replica/snapshot/linked",
    "catch_up": "replica/catch_up",
    "catch_up.cost": "replica/cost",
    "slow": "replica/slow_entry",
    "run": "replica/raft_fsm.c",
    "tolerance": "replica/failed_entry/",
    "fault_messages": "replica/failed_entry/",
    "survived": "replica/recovery/heap.c",
    "full": "replica/disk_full.c",
    "repair": "replica/recovery/repair",
    "unconfirmed": "replica/snapshot/",
    "bad_snapshots": "replica/snapshot/",
    "pending": "replica/raft_rpc.c",
    "transfers": "replica/snapshot/",
    "snapshot_request": "replica/snapshot/request.c",
    "schedule": "replica/snapshot/",
    "saving": "replica/snapshot/",
    "loads": "replica/snapshot/",
    "turn": "replica/snapshot/turn",
    "close": "replica/open.c",
    "exit": "replica/exit.c",
    "monitor": "replica/report/",
    "bundles": "replica/open.c",
    "replays": "replica/open.c",
}
FIELDS = r"((?:\.\w+|\[[^\]\n]*\])*)"
ASSIGNS = r"\s*(?:=(?!=)|\+\+|--|[-+|&^*/]=|<<=|>>=)"
POINTER = rf"(?<!const )struct \w+ \*(\w+) =\s*&rep->(\w+){FIELDS}[;,]"


def code(file: Path) -> str:
    """Returns the file's text without comments. The lines keep their numbers."""
    return re.sub(r"/\*.*?\*/", lambda m: "\n" * m[0].count("\n"), file.read_text(), flags=re.S)


def writes(text: str) -> Iterator[tuple[int, str]]:
    """Yields the offset of each assignment, and the path of the field."""
    for m in re.finditer(rf"\brep->(\w+){FIELDS}{ASSIGNS}", text):
        yield m.start(), m[1] + m[2]
    for pointer in re.finditer(POINTER, text):
        name, part = pointer[1], pointer[2] + pointer[3]
        scope = text[pointer.end():text.index("\n}", pointer.end())]
        for m in re.finditer(rf"(?:(?<![\w>.]){name}->(\w+){FIELDS}|^ *\*{name}\b){ASSIGNS}", scope, re.M):
            yield pointer.end() + m.start(), f"{part}.{m[1]}{m[2]}" if m[1] else part


def owner(field: str) -> str:
    return OWNERS[max((part for part in OWNERS if re.match(rf"{part}\b", field)), key=len)]


def findings() -> Iterator[str]:
    body = code(HEADER).partition("struct rguard_replica\n{")[2].partition("};")[0]
    for part in sorted(set(re.findall(r"(\w+)(?:\[\w+\])?;", body)) ^ {part.split(".")[0] for part in OWNERS}):
        yield f"{HEADER}: the part {part} must be both there and in the table of {Path(__file__).name}"
    for file in sorted(TOP.rglob("*.[ch]")):
        name, text = str(file.relative_to(TOP)), code(file)
        for at, field in writes(text) if name not in BUILDERS else ():
            if not name.startswith(owner(field)):
                yield f"{file}:{text.count(chr(10), 0, at) + 1}: writes {field}, which belongs to {owner(field)}"


if __name__ == "__main__":
    found = list(findings())
    for finding in found:
        print(f"lint: {finding}", file=sys.stderr)
    sys.exit(bool(found))
