# SPDX-License-Identifier: Apache-2.0
"""File systems in memory that can really be full. Only this process and its children see them."""
import contextlib
import ctypes
import errno
import functools
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

ROOMY_BYTES = 1 << 30
TABLE_BYTES = 4 << 20
CLONE_NEWNS, CLONE_NEWUSER = 0x20000, 0x10000000
MS_REMOUNT, MS_REC, MS_PRIVATE, MNT_DETACH = 0x20, 0x4000, 0x40000, 2

libc = ctypes.CDLL(None, use_errno=True)


def check(result: int, what: str) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), f"{what}: {os.strerror(ctypes.get_errno())}")


def mount(folder: Path, flags: int, options: str) -> None:
    check(libc.mount(b"tmpfs", bytes(folder), b"tmpfs", ctypes.c_ulong(flags), options.encode()), f"mount {folder}")


@functools.cache
def enter_namespace() -> None:
    """Raises OSError where mounts are not allowed. Call it before the process has a second thread."""
    user, group = os.getuid(), os.getgid()
    # Without privileges, a mount namespace needs a user namespace.
    if libc.unshare(CLONE_NEWNS) != 0:
        check(libc.unshare(CLONE_NEWUSER | CLONE_NEWNS), "a full disk needs a mount namespace")
        for name, text in ("setgroups", "deny"), ("uid_map", f"{user} {user} 1"), ("gid_map", f"{group} {group} 1"):
            Path("/proc/self", name).write_text(text)
    mount(Path("/"), MS_REC | MS_PRIVATE, "")


@contextlib.contextmanager
def own_disk(folder: Path) -> Iterator[None]:
    """Makes the folder. At the end its history is kept, and all else is lost."""
    enter_namespace()
    folder.mkdir()
    mount(folder, 0, f"size={ROOMY_BYTES},mode=700")
    try:
        yield
    finally:
        kept = {file: file.read_bytes() for file in folder.glob("kept-history")}
        check(libc.umount2(bytes(folder), MNT_DETACH), f"umount {folder}")
        for file, content in kept.items():
            file.write_bytes(content)


def back_table(folder: Path) -> None:
    """The test library writes to a sparse file through a mapping. Its SIGBUS would be no fault of the program."""
    for table in folder.glob("test-node.table"):
        with table.open("r+b") as file:
            os.posix_fallocate(file.fileno(), 0, TABLE_BYTES)


def shrink(folder: Path) -> None:
    try:
        mount(folder, MS_REMOUNT, f"size={shutil.disk_usage(folder).used or 1}")
    except OSError as error:
        if error.errno != errno.EINVAL:  # That means that more has been written meanwhile.
            raise


def grow(folder: Path) -> None:
    mount(folder, MS_REMOUNT, f"size={ROOMY_BYTES}")
