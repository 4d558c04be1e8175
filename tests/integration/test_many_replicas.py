# SPDX-License-Identifier: Apache-2.0
"""What the replicas of one process cost, and that they do not hold up what they share. They run in many_replicas.c."""
import contextlib
import os
import re
import signal
import subprocess
from pathlib import Path
from typing import Any

from cluster import PATIENCE, RELEASES, TREE, ClusterTest, free_port, until
from status import ask, records

POOL = 4  # libuv's pool has so many threads. It starts with the first replica, and stays.


def documented(row: str) -> tuple[int, int]:
    """Returns the descriptors and the threads in that row of the manual's table."""
    found = re.findall(rf"(?m)^\| {row} \| (\d+) \| (\d+) \|$", (TREE / "docs/reference/limits.md").read_text())
    return int(found[0][0]), int(found[0][1])


class Program:
    def __init__(self, test: ClusterTest, **env: str) -> None:
        self.test = test
        test.shell(f"cc -I{RELEASES}/include $TREE/tests/integration/many_replicas.c {RELEASES}/libraftguard.so.0 "
                   f"-Wl,-rpath,{RELEASES} -o many")
        with open("many.log", "w") as log:
            self.process = test.enterContext(subprocess.Popen(
                ["./many"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True, bufsize=1,
                env=os.environ | {"RGUARD_WAL_BACKEND": "thread"} | env, start_new_session=True))
        test.addCleanup(self.kill)

    def kill(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)

    def do(self, verb: str, port: int = 0) -> int:
        assert self.process.stdin and self.process.stdout
        self.process.stdin.write(f"{verb} {port}\n")
        self.test.assertEqual(self.process.stdout.readline(), "0\n", Path("many.log").read_text())
        return port

    def open(self, count: int) -> list[int]:
        return [self.do("open", free_port()) for _ in range(count)]

    def comes_to(self, descriptors: int, threads: int) -> None:
        """Waits for this use, beside the standard streams, the main thread, and libuv's pool and rings."""
        def use() -> tuple[int, int]:
            names = [os.readlink(fd) for fd in Path(f"/proc/{self.process.pid}/fd").iterdir()]
            return sum("io_uring" not in name for name in names) - 3, len(self.threads()) - 1 - POOL
        until(lambda: use() == (descriptors, threads), f"{descriptors} descriptors and {threads} threads",
              ignoring=OSError)

    def threads(self) -> list[str]:
        names = [(task / "comm").read_text().strip() for task in Path(f"/proc/{self.process.pid}/task").iterdir()]
        return [name for name in names if not name.startswith("iou-")]


def is_named_hung(port: int) -> bool:
    seen: Any = ask("--timeout", 1, f"127.0.0.1:{port}")
    return any(each["code"] == "hung" and "is applying" in each["text"] for each in seen.get("troubles", []))


class Cost(ClusterTest):
    each, shared = documented("each service, without io_uring"), documented("once in a process")

    def test_the_manual_has_the_true_counts_as_replicas_come_and_go(self) -> None:
        def has(count: int) -> None:
            program.comes_to(self.shared[0] + count * self.each[0], self.shared[1] + count * self.each[1])
        program, ports = Program(self), []
        for _ in range(4):
            ports += program.open(1)
            has(len(ports))
        while len(ports) > 1:
            program.do("close", ports.pop(0))
            has(len(ports))
        program.do("close", ports[0])
        program.comes_to(2, 0)  # libuv keeps a pipe for its signals.
        program.do("open", ports[0])
        has(1)


class Sharing(ClusterTest):
    def test_each_held_replica_is_named_while_others_come_and_go(self) -> None:
        program = Program(self)
        first, *held = program.open(3)
        Path("hold").touch()
        for port in held:
            until(lambda: ask(f"127.0.0.1:{port}")["exit"] == 0)
            program.do("hold", port)
        program.do("close", first)
        for port in held:
            until(lambda: is_named_hung(port))
        program.do("open", first)
        until(lambda: len(records(first, code="started")) == 2)
        Path("hold").unlink()
        for port in held:
            until(lambda: ask(f"127.0.0.1:{port}")["exit"] == 0)

    def test_a_stalled_disk_holds_up_no_other_history(self) -> None:
        self.shell("cc -shared -fPIC $TREE/tests/integration/stalling_libc.c -o stalling.so")
        program = Program(self, LD_PRELOAD="./stalling.so")
        *stalled, sound = program.open(3)
        for port in stalled:
            Path(f"{port}/stall").touch()
        for port in stalled:
            until(Path(f"{port}/stalled").exists)
        program.do("close", sound)
        self.assertEqual(len(records(sound, code="stopped")), 1)
        program.do("open", sound)
        until(lambda: len(records(sound, code="started")) == 2)
        for port in stalled:
            Path(f"{port}/stall").unlink()
        until(lambda: program.threads().count("rguard-history") == 1, "the end of spare threads", ignoring=OSError)

    def test_the_child_of_a_fork_has_threads_of_its_own(self) -> None:
        program = Program(self)
        program.open(2)
        Path("hold").touch()
        port = program.do("fork", free_port())
        until(lambda: Path(f"{port}/kept-history").exists() and records(port, code="started"))
        until(lambda: ask(f"127.0.0.1:{port}")["exit"] == 0)
        Path("go").touch()
        until(lambda: is_named_hung(port))
        Path("hold").unlink()
        program.do("wait")
        self.assertEqual(len(records(port, code="stopped")), 1)

    def test_the_program_may_end_with_its_replicas_open(self) -> None:
        program = Program(self)
        program.open(3)
        program.process.communicate(timeout=PATIENCE)
        self.assertEqual(program.process.returncode, 0)
