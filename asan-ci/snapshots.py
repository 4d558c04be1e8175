# SPDX-License-Identifier: Apache-2.0
"""What a node's trace says about its options, and what its trace, files and log say about its snapshots."""
import re
import struct
from pathlib import Path

NO = 1  # This is a value of enum rguard_trace_saves.
SAVE_TRIES = 3  # An engine may answer "not now", so a node cannot save only when it has failed this often.
# These describe the trace file of trace.h. Of a record, only the event, the index, a, b and seq are read.
HEADER_BYTES, RECORD = 4096, struct.Struct("=8xI12xQQQ8xQ")
START, ROLLED_BACK, BY_A_START, OPTIONS = 1, 8, 3, 20


def first_records(trace: str) -> list[tuple[int, int, int, int]]:
    """Returns the event, the index, a and b of each complete record at the beginning of the trace."""
    try:
        with open(trace, "rb") as file:
            records = file.read(HEADER_BYTES + 1024 * RECORD.size)[HEADER_BYTES:]
        return [(event, index, a, b) for event, index, a, b, seq in RECORD.iter_unpack(records) if seq]
    except (OSError, struct.error):
        return []


def traced_saves(trace: str) -> int | None:
    """Returns what the first start in the trace says about the engine's snapshots."""
    return next((b for event, _, _, b in first_records(trace) if event == START), None)


def traced_load(trace: str) -> int | None:
    """Returns the index of the state that the first start has loaded, which is at most 1 for the empty state."""
    loads = (index for event, index, _, b in first_records(trace) if (event, b) == (ROLLED_BACK, BY_A_START))
    return next(loads, None)


def traced_options(trace: str) -> str:
    """Returns what the first start in the trace says about its options."""
    text, starts = b"", 0
    for event, *piece in first_records(trace):
        starts += event == START
        text += struct.pack("=QQQ", *piece) if (event, starts) == (OPTIONS, 1) else b""
    return text.replace(b"\0", b"").decode(errors="replace") or "unknown"


def is_stored(data: str) -> bool:
    return any(Path(data).glob("snapshot-*[0-9]"))


def said(log: Path, pattern: str) -> list[str]:
    """Returns each line that matches, from the match on."""
    return re.findall(f"(?:{pattern}).{{0,200}}", log.read_text(encoding="utf-8", errors="replace"))


def failed_saves(log: Path) -> list[str]:
    """A snapshot that the replica itself has given up is no failure."""
    return said(log, r"engine made no snapshot: |snapshot at index \d+ not stored: (?!given up)")


def failed_load(log: Path, trace: str) -> str:
    """A node whose engine refuses a snapshot replays its log instead. The trace shows that, and the log may say why."""
    traced = "its trace shows a start from the empty state" if traced_load(trace) in (0, 1) else ""
    signs = r"engine refused the snapshot|is loaded with |snapshot at 0, log |state at entry \d+ is kept"
    return next(iter(said(log, signs)), traced)
