# SPDX-License-Identifier: Apache-2.0
"""A fixed sample of the fault matrix, with one cell for each way to fail. `make matrix` runs a whole cover."""
import asyncio
import random
import tempfile
from pathlib import Path

from cluster import BIN
from rows import KNOWN, Row, Rows

import cells
from member import Times
from oracle import RULES
from trial import callbacks_of
from verdict import Finding, stated_limit

ENGINES = "plain", "slices", "fork", "view", "disk", "concurrent"


def cells_of(kind):
    with tempfile.TemporaryDirectory() as folder:
        command = [str(BIN / "matrix-engines"), "--kind", kind]
        return cells.of_engine(kind, asyncio.run(callbacks_of(command, Path(folder), Times(150))))


def is_green(cell):
    """Most cells that break a rule wait for a minute, to see whether it will hold after all."""
    return not any(stated_limit(cell, Finding(rule, "")) or any(line.covers(cell, rule) for line in KNOWN)
                   for rule in RULES)


def sample():
    every = [cell for kind in ENGINES for cell in cells_of(kind)]
    random.Random(1).shuffle(every)
    return [next(cell for cell in every if cell.how == how and is_green(cell)) for how in cells.HOW]


class Cells(Rows):
    ROWS = [*(Row(str(cell), brief=True) for cell in sample()),
            Row("plain:snapshot:slow:follower:once", brief=True),
            Row("view:view_write:hang:follower:once", brief=True),
            Row("disk:commit:abort:all:once", brief=True),
            Row("concurrent:load:hang:all:once:down", brief=True),
            Row("disk:apply:stack:follower:lasting:down"),
            Row("rocksdb:storage:full:follower:seconds", brief=True),
            Row("rocksdb:command:huge:all:lasting", history="rejected", brief=True)]
