# SPDX-License-Identifier: Apache-2.0
"""Three disks and a link whose delays can be set; delay.c has the picture. It needs root, FUSE, loop and TUN devices.

This process moves into mount and network namespaces of its own, so the kernel removes every device however it ends."""
import contextlib
import ctypes
import fcntl
import mmap
import os
import socket
import statistics
import struct
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from loads import HOST, Failure
from systems import Site

DISK_BYTES = 512 << 20
# A packet that is sent to FAR arrives at NEAR after the delay, and seems to come from FAR.
NEAR, FAR = "127.0.1.1", "127.0.1.2"

CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
TUNSETIFF, TUNSETOFFLOAD, TUN_F_CSUM = 0x400454CA, 0x400454D0, 1
IFF_TUN, IFF_NO_PI, IFF_VNET_HDR = 1, 0x1000, 0x4000
libc = ctypes.CDLL(None, use_errno=True)


class Unavailable(Failure):
    """This machine cannot delay disks and links."""


class Devices(NamedTuple):
    site: Site
    control: int

    def delay(self, sync_ms: float, round_trip_ms: float) -> None:
        os.write(self.control, struct.pack("QQ", round(sync_ms * 1e6), round(round_trip_ms * 1e6 / 2)))


def run(*command: object) -> str:
    done = subprocess.run([*map(str, command)], capture_output=True, text=True, timeout=60)
    if done.returncode != 0:
        raise OSError(f"{command[0]}: {done.stderr.strip()}")
    return done.stdout.strip()


def check(result: int, what: str) -> None:
    if result != 0:
        raise OSError(f"{what}: {os.strerror(ctypes.get_errno())}")


def open_link(fd: int) -> None:
    fcntl.ioctl(fd, TUNSETIFF, struct.pack("16sH22x", b"delay", IFF_TUN | IFF_NO_PI | IFF_VNET_HDR))
    fcntl.ioctl(fd, TUNSETOFFLOAD, TUN_F_CSUM)
    # Nodes without keys accept only addresses in 127/8, so the loopback device gives up all of those but one.
    Path("/proc/sys/net/ipv4/conf/delay/route_localnet").write_text("1")
    for line in ["link set lo up", f"address del {HOST}/8 dev lo", f"address add {HOST}/32 dev lo",
                 f"address add {NEAR} peer {FAR} dev delay scope global",
                 "link set delay mtu 65535 txqueuelen 10000 up"]:
        run("ip", *line.split())


def start_delaying(program: Path, images: list[Path], held: contextlib.ExitStack) -> int:
    """Mounts each image as a FUSE file, and returns the descriptor that takes the delays."""
    with contextlib.ExitStack() as ours:
        fds = [ours.enter_context(open(device, "r+b", 0)).fileno() for device in ["/dev/net/tun", *3 * ["/dev/fuse"]]]
        open_link(fds[0])
        for image, fd in zip(images, fds[1:]):
            image.touch()
            options = f"fd={fd},rootmode=100000,user_id=0,group_id=0"
            check(libc.mount(b"delay", bytes(image), b"fuse", 0, options.encode()), "mounting FUSE")
            held.callback(libc.umount2, bytes(image), 2)
        for fd in fds:
            os.set_blocking(fd, False)
        # The process must not share the mounts of ext4, or its exit could wait for a write that only it can answer. It
        # has a session of its own, so that it outlives a Ctrl-C until the disks are unmounted.
        process = held.enter_context(subprocess.Popen(["unshare", "--mount", program, str(DISK_BYTES), *map(str, fds)],
                                                      stdin=subprocess.PIPE, pass_fds=fds, start_new_session=True))
    assert process.stdin
    return process.stdin.fileno()


def mount_disk(image: Path, folder: Path, held: contextlib.ExitStack) -> None:
    run("mkfs.ext4", "-qF", "-b4096", "-N4096", "-m0", "-Enodiscard,lazy_itable_init=0,lazy_journal_init=1", image)
    folder.mkdir()
    # The disk has no write cache, so ext4 need not flush one.
    run("mount", "-o", "loop,nobarrier", image, folder)
    held.callback(libc.umount2, bytes(folder), 2)
    # Without direct I/O a loop device passes on one request at a time.
    run("losetup", "--direct-io=on", run("findmnt", "-no", "SOURCE", folder))


@contextlib.contextmanager
def opened(program: Path) -> Iterator[Devices]:
    if not program.exists():
        raise Failure(f"{program} is not built")
    with contextlib.ExitStack() as held:
        top = Path(held.enter_context(tempfile.TemporaryDirectory(prefix="rguard-")))
        images, disks = ([top / f"{name}{i}" for i in range(3)] for name in ("image", "disk"))
        try:
            check(libc.unshare(CLONE_NEWNS | CLONE_NEWNET), "new namespaces, which need root")
            run("mount", "--make-rprivate", "/")
            control = start_delaying(program, images, held)
            for image, disk in zip(images, disks):
                mount_disk(image, disk, held)
        except OSError as why:
            raise Unavailable(why) from why
        yield Devices(Site(disks, NEAR, FAR), control)


def median_ms(action: Callable[[], object]) -> float:
    """Repeats the action for a tenth of a second, and at least nine times."""
    seconds: list[float] = []
    while len(seconds) < 9 or sum(seconds) < 0.1:
        start = time.perf_counter()
        action()
        seconds.append(time.perf_counter() - start)
    return 1000 * statistics.median(seconds)


def sync_ms(site: Site) -> float:
    """Measures a durable write of 4 KiB, into a block that was written before."""
    with tempfile.NamedTemporaryFile(dir=site.disks[0]) as file, mmap.mmap(-1, 4096) as block:
        with open(os.open(file.name, os.O_WRONLY | os.O_DIRECT | os.O_DSYNC), "wb", 0) as direct:
            return median_ms(lambda: os.pwrite(direct.fileno(), block, 0))


def third_of_disk(folder: Path, seconds: float) -> float:
    """Returns the bytes a second that each of three writers makes durable, by the MiB, in blocks written before."""
    def write(fd: int) -> float:
        start, n = time.perf_counter(), 0
        while n < 32 or time.perf_counter() - start < seconds:
            os.pwrite(fd, block, n % 32 << 20)
            n += 1
        return (n << 20) / (time.perf_counter() - start)

    with contextlib.ExitStack() as held, mmap.mmap(-1, 1 << 20) as block, ThreadPoolExecutor(3) as writers:
        block.write(os.urandom(1 << 20))
        names = [held.enter_context(tempfile.NamedTemporaryFile(dir=folder)).name for _ in range(3)]
        fds = [held.enter_context(open(os.open(name, os.O_WRONLY | os.O_DIRECT | os.O_DSYNC), "wb", 0)).fileno()
               for name in names]
        list(writers.map(write, fds))
        rates = list(writers.map(write, fds))
    return statistics.mean(rates)


def round_trip_ms(site: Site) -> float:
    """Measures one byte there and back over TCP, on the way that the nodes use."""
    with socket.create_server((site.bind, 0)) as server:
        with socket.create_connection((site.address, server.getsockname()[1]), 30) as a, server.accept()[0] as b:
            return median_ms(lambda: (a.send(b"x"), b.send(b.recv(1)), a.recv(1)))
