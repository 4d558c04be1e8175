# SPDX-License-Identifier: Apache-2.0
"""Nodes, the heap and the tools under systemd's SystemCallFilter=@system-service, where any other call kills."""
import ctypes
import json
import re
import signal
import socket
import string
import struct
import subprocess
import sys
from pathlib import Path

from cluster import BIN, PATIENCE, TREE, ClusterTest, KvNode, Node, free_port, needs, notice_after_start, peers, until
from test_restart import HEAP, Test

needs("systemd-analyze", "cc")
PR_SET_SECCOMP, SECCOMP_MODE_FILTER, PR_SET_NO_NEW_PRIVS = 22, 2, 38
LOAD_NUMBER, JUMP_IF_EQUAL, RETURN, ALLOW, KILL_PROCESS = 0x20, 0x15, 0x06, 0x7fff0000, 0x80000000


def calls(name):
    """Returns the system calls that a name in a filter stands for."""
    if not name.startswith("@"):
        return {name}
    listed = subprocess.check_output(["systemd-analyze", "syscall-filter", name], text=True)
    return set().union(*map(calls, re.findall(r"^ +([@\w-]+)$", listed, re.M)))


def bpf(names):
    """Returns the instructions of a filter that allows only these calls."""
    source = "#include <sys/syscall.h>\n" + "".join(f"@ SYS_{name}\n" for name in names)
    numbers = re.findall(r"@ (\d+)", subprocess.check_output(["cc", "-E", "-P", "-"], input=source, text=True))
    code = [(LOAD_NUMBER, 0, 0, 0)]
    for number in numbers:
        code += [(JUMP_IF_EQUAL, 0, 1, int(number)), (RETURN, 0, 0, ALLOW)]
    return b"".join(struct.pack("HBBI", *line) for line in [*code, (RETURN, 0, 0, KILL_PROCESS)])


FILTER = ctypes.create_string_buffer(bpf(calls("@system-service")))
PRCTL = ctypes.CDLL(None).prctl


def confine():
    program = struct.pack("HP", len(FILTER) // 8, ctypes.addressof(FILTER))
    assert PRCTL(PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0))) == 0
    assert PRCTL(PR_SET_SECCOMP, ctypes.c_ulong(SECCOMP_MODE_FILTER), program) == 0


def confined(*command, **how):
    return subprocess.run(command, preexec_fn=confine, text=True, capture_output=True, **how)


def settings(file: str) -> dict[str, str]:
    """Returns the assignments of a unit or an environment file in deploy/."""
    found = re.findall(r'^(\w+)=("[^"]*"|.*)', (TREE / "deploy" / file).read_text(), re.M)
    return {name: value.strip('"') for name, value in found}


class ConfinedNode(KvNode):
    def spawn(self, command, env=(), **how):
        super().spawn(command, env, preexec_fn=confine, **how)


class Tools(ClusterTest):
    def test_the_filter_kills_and_our_unit_sets_it(self):
        self.assertEqual(confined(sys.executable, "-c", "import ctypes; ctypes.CDLL(None).mincore(0, 0, 0)").returncode,
                         -signal.SIGSYS)
        self.assertEqual(settings("raftguard@.service")["SystemCallFilter"], "@system-service")

    def test_the_two_units_differ_only_in_what_they_run(self) -> None:
        differences = settings("raftguard@.service").items() ^ settings("rguard-kv@.service").items()
        self.assertEqual({name for name, _ in differences},
                         {"Description", "Documentation", "ExecStart", "SyslogIdentifier", "RestartPreventExitStatus"})

    def test_the_doctor_finds_the_same_as_without_it(self):
        free = subprocess.run([BIN / "rguard-doctor", "--json"], text=True, capture_output=True)
        done = confined(BIN / "rguard-doctor", "--json")
        self.assertEqual(done.returncode, free.returncode)
        self.assertEqual(json.loads(done.stdout), json.loads(free.stdout))

    def test_a_cluster_fails_over_and_its_tools_work(self):
        nodes = [ConfinedNode(self, id) for id in (1, 2, 3)]
        for node in nodes:
            node.start("", peers(nodes))
        leader = until(lambda: next((n for n in nodes if n.ask("MEMBER LIST").count("alive=1 learns=0") == 3), None))
        until(lambda: leader.ask("SET a 1") == "+OK")
        for tool, *words in ("rguard-status", leader.address), ("rguard-member", leader.address, "snapshot"):
            until(lambda: confined(BIN / tool, *words).returncode == 0, tool)
        leader.kill()
        until(lambda: any(node.ask("GET a") == "1" for node in nodes if node is not leader))
        self.assertEqual(confined(BIN / "rguard-wal", "verify", str(leader.port)).returncode, 0)

    def test_the_unit_runs_a_program_of_rguard_main(self) -> None:
        line = settings("raftguard@.service")["ExecStart"].replace("%i", "tally")
        line = re.sub("%S|/var/log", ".", string.Template(line).substitute(settings("program.conf")))
        command = re.sub(r":7\d01", lambda _: f":{free_port()}", line).split()
        command[command.index("/usr/local/bin/tally")] = str(BIN / "example-tally")
        Path("raftguard").mkdir()
        manager = self.enterContext(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        manager.bind("notify")
        manager.settimeout(PATIENCE)
        node = Node(1, "1.log")
        node.spawn(command, {"NOTIFY_SOCKET": Path("notify").resolve()}, preexec_fn=confine)
        self.addCleanup(node.kill)
        self.assertEqual(notice_after_start(manager), b"READY=1")
        until(lambda: '"leader"' in Path("raftguard/tally.jsonl").read_text())
        node.process.terminate()
        self.assertEqual(node.process.wait(PATIENCE), 0, node.log.read_text())


class Heap(Test):
    def test_large_blocks_are_reused(self):
        for mode in "default", "thorough":
            done = confined(BIN / "heap-probe", "begin", "malloc=1500000", "churn=40", "end", "threads=100",
                            env=HEAP | {"RGUARD_HEAP": mode})
            self.assertEqual((done.returncode, done.stderr), (0, ""))

    def test_a_bug_is_reported_with_its_line_and_tolerated(self):
        node = self.alone("", env=HEAP, preexec_fn=confine)
        node.ask("put again 40")
        node.shows(mitigations=1, state="serving")
        self.says(node, r"free_again at \S*buggy_engine.c:\d+")
