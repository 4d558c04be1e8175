# SPDX-License-Identifier: Apache-2.0
"""deploy/raftguard@.service under a real systemd: a user manager, in mounts and a control group of its own.

The node is examples/tally.c as main_program.c wraps it. Only the unit's user, flags and times are overridden."""
import contextlib
import ctypes
import os
import re
import shutil
import subprocess
import unittest
from pathlib import Path

from cluster import BIN, PATIENCE, TREE, ClusterTest, needs, peers, run, stays, until
from observe import needs_to_run
from test_main import Tally

if os.environ.get("RGUARD_TEST_BRIEF") == "1":
    raise unittest.SkipTest("runs only with .ci/run --all")
SYSTEMD = "/lib/systemd/systemd"
needs(SYSTEMD, "systemctl", "unshare")
NEW_MOUNTS = 0x20000
HOME = Path("/run/home")
ENV = {"XDG_RUNTIME_DIR": "/run/manager", "HOME": str(HOME), "PATH": os.environ["PATH"]}
MADE_AT_BOOT = "/run/systemd/system", "/run/systemd/inaccessible/dir"
UNIT = "raftguard@tally.service"
WATCHDOG_SECONDS = 2


def own_control_group() -> Path | None:
    """Returns the folder of this process in the unified hierarchy."""
    mounts = re.findall(r"^\S+ (\S+) cgroup2 rw", Path("/proc/mounts").read_text(), re.M)
    own = re.findall(r"^0::(.*)", Path("/proc/self/cgroup").read_text(), re.M)
    return Path(mounts[0] + own[0]) if mounts and own else None


def remove_control_group(top: Path) -> bool:
    with contextlib.suppress(OSError):
        for folder, _, _ in os.walk(top, topdown=False):
            os.rmdir(folder)
    return not top.exists()


class Unit(ClusterTest):
    def setUp(self) -> None:
        super().setUp()
        needs_to_run("unshare --mount --cgroup --pid --fork true")
        parent = own_control_group()
        if parent is None or not os.access(parent, os.W_OK) or ctypes.CDLL(None).unshare(NEW_MOUNTS) != 0:
            self.skipTest("needs root, and a control group that it may divide")
        self.expect(0, "^$", "mount --make-rprivate /")
        program = (BIN / Tally.program).read_bytes()
        for folder in "/run", "/usr/local/bin":
            self.expect(0, "^$", f"mount -t tmpfs none {folder}")
            self.addCleanup(run, f"umount --lazy {folder}")
        for folder in *MADE_AT_BOOT, ENV["XDG_RUNTIME_DIR"], f"{HOME}/.config/systemd/user/{UNIT}.d":
            Path(folder).mkdir(parents=True, mode=0o700)
        Path("/run/systemd/inaccessible/reg").touch(mode=0)
        Path("/usr/local/bin/tally").write_bytes(program)
        Path("/usr/local/bin/tally").chmod(0o755)
        shutil.copy(TREE / "deploy/raftguard@.service", HOME / ".config/systemd/user")
        self.node = Tally(self)
        self.node.log = HOME / "log"
        self.node.log.touch()
        Path("node.log").symlink_to(self.node.log)  # A failure shows the logs in this folder.
        self.start_manager(parent / f"raftguard-test-{os.getpid()}")

    def start_manager(self, group: Path) -> None:
        """The manager is a child of process 1 in its namespace, with whose end every process there ends."""
        group.mkdir()
        self.addCleanup(until, lambda: remove_control_group(group), "the control group to be empty")
        inside = f"mount -t cgroup2 none /sys/fs/cgroup && {SYSTEMD} --user --log-target=null; exit"
        manager = self.enterContext(subprocess.Popen(
            ["sh", "-c", f'echo $$ >{group}/cgroup.procs && exec "$@"', "sh", "unshare", "--cgroup", "--pid", "--fork",
             "--mount-proc", "--kill-child", "sh", "-c", inside], env=ENV))
        self.addCleanup(manager.kill)
        self.enter = ["nsenter", f"--pid=/proc/{manager.pid}/ns/pid_for_children",
                      f"--mount=/proc/{manager.pid}/ns/mnt"]
        # A process that enters the namespace before the manager's would become its process 1.
        until(Path(ENV["XDG_RUNTIME_DIR"], "systemd/private").exists, "systemd's socket")
        until(lambda: self.systemctl("is-system-running") in ("running", "degraded"), "systemd")

    def systemctl(self, *words: str) -> str:
        return subprocess.run([*self.enter, "systemctl", "--user", *words], env=ENV, text=True, timeout=PATIENCE,
                              capture_output=True, check=False).stdout.strip()

    def shows(self, name: str) -> str:
        return self.systemctl("show", "--value", "--property", name, UNIT)

    def start(self, way: str, apply_timeout_ms: int = 60000, founding: str = "all-empty") -> None:
        """Begins the start of the unit, and does not wait for its end."""
        flags = f"--id 1 --listen {self.node.at} --metrics 127.0.0.1:{self.node.http} {peers([self.node])}"
        flags += " --on-repeat tolerate"  # This is the default on the guarded heap.
        (HOME / "tally.conf").write_text((TREE / "deploy/program.conf").read_text() + f'OPTIONS="{flags}"\n')
        (HOME / f".config/systemd/user/{UNIT}.d/test.conf").write_text(
            f"[Service]\nUser=\nEnvironmentFile=\nEnvironmentFile={HOME}/tally.conf\n"
            f"WorkingDirectory={HOME}\nStandardError=append:{self.node.log}\n"
            f'Environment="PROGRAM={way}" APPLY_TIMEOUT_MS={apply_timeout_ms} RGUARD_FOUNDING={founding}\n'
            f"WatchdogSec={WATCHDOG_SECONDS}\nTimeoutStartSec=3\n")
        self.systemctl("daemon-reload")
        self.systemctl("start", "--no-block", UNIT)

    def runs(self) -> str:
        """Waits until the unit has started, and returns the id of its process."""
        until(lambda: self.shows("SubState") == "running", f"the unit\n{self.node.log.read_text()}")
        return self.shows("MainPID")

    def is_left_alone(self, pid: str, state: str = "running") -> None:
        stays(lambda: (self.shows("MainPID"), self.shows("SubState")) == (pid, state), state, 2.5 * WATCHDOG_SECONDS)

    def test_an_empty_node_waits_without_a_timeout(self) -> None:
        self.start("streams", founding="")
        pid = self.runs()
        self.is_left_alone(pid)
        self.assertEqual((self.node.get("/live"), self.node.get("/ready")), ((200, "ok\n"), (503, "asking\n")))
        self.expect(0, "found: done", f"rguard-member {self.node.address} found")
        self.assertEqual((self.node.send("5"), self.shows("MainPID")), ("5", pid))

    def test_a_slow_command_a_reload_and_a_stop(self) -> None:
        self.start("waits")
        pid = self.runs()
        with self.node.socket() as client, client.makefile() as replies:
            client.sendall(b"7\n")
            until(lambda: "apply" in self.node.hooks())
            self.is_left_alone(pid)
            (HOME / "go").touch()
            self.assertEqual(replies.readline(), "7\n")
        self.systemctl("reload", UNIT)
        until(lambda: "reload" in self.node.hooks())
        self.systemctl("stop", UNIT)
        self.assertEqual(self.node.hooks(), ["serve", "apply", "reload", "drain", "stop", "close"])
        self.assertEqual([self.shows(name) for name in ("Result", "ExecMainStatus", "NRestarts")],
                         ["success", "0", "0"])

    def test_a_hung_command_restarts_the_node_in_place_and_is_blocked(self) -> None:
        self.start("hangs restarts", apply_timeout_ms=1500 * WATCHDOG_SECONDS)
        pid = self.runs()
        self.enterContext(self.node.socket()).sendall(b"7\n")
        until(lambda: "blocked: entry" in self.node.log.read_text(), "the block")
        self.assertEqual(self.node.get("/ready"), (503, "blocked\n"))
        self.assertIn("has been restarted in place", self.node.log.read_text())
        self.is_left_alone(pid)
        self.assertEqual(self.shows("NRestarts"), "0")

    def test_a_long_load_extends_the_start(self) -> None:
        self.start("streams")
        self.runs()
        self.assertEqual(self.node.send("5"), "5")
        until(lambda: run(f"rguard-member {self.node.address} snapshot 1")[0] == 0, "a snapshot")
        self.systemctl("stop", UNIT)
        (HOME / "computes").touch()
        self.start("streams")
        until(lambda: "load" in self.node.hooks())
        pid = self.shows("MainPID")
        self.is_left_alone(pid, "start")
        self.assertEqual(self.node.get("/live"), (200, "ok\n"))
        (HOME / "computes").unlink()
        self.assertEqual((self.runs(), self.node.send("?")), (pid, "5"))
