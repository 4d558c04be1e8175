# SPDX-License-Identifier: Apache-2.0
"""What a node's trace, files and log say about its snapshots. Every release prints the words that are looked for."""
import re
import struct
from pathlib import Path

UNKNOWN, NO = 0, 1  # These are values of enum rguard_trace_saves.
SAVE_TRIES = 3  # An engine may answer "not now", so a node cannot save only when it has failed this often.
# These describe the trace file of trace.h. Of a record, only the event and the field b are read.
HEADER_BYTES, RECORD, START = 4096, struct.Struct("=8xI28xQ16x"), 1


def traced_saves(trace: str) -> int:
    """Returns what the first start in the trace says about the engine's snapshots."""
    try:
        with open(trace, "rb") as file:
            records = file.read(2 * HEADER_BYTES)[HEADER_BYTES:]
        return next((int(b) for event, b in RECORD.iter_unpack(records) if event == START), UNKNOWN)
    except (OSError, struct.error):
        return UNKNOWN


def is_stored(data: str) -> bool:
    return any(Path(data).glob("snapshot-*[0-9]"))


def said(log: Path, pattern: str) -> list[str]:
    """Returns each line that matches, from the match on."""
    return re.findall(f"(?:{pattern}).{{0,200}}", log.read_text(encoding="utf-8", errors="replace"))


def failed_saves(log: Path) -> list[str]:
    """A snapshot that the replica itself has given up is no failure."""
    return said(log, r"engine made no snapshot: |snapshot at index \d+ not stored: (?!given up)")


def failed_load(log: Path) -> str:
    """A node whose engine refuses a snapshot replays its log instead, so only the node's own words show that."""
    signs = r"engine refused the snapshot|is loaded with |snapshot at 0, log |state at entry \d+ is kept"
    return next(iter(said(log, signs)), "")


def has_started(log: Path) -> bool:
    return bool(said(log, ", snapshot at "))
