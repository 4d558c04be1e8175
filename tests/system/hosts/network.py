# SPDX-License-Identifier: Apache-2.0
"""Machines for a test: namespaces with an address, a name and a file system each.

    +-- the test's own namespaces: no way out, and gone with its process --+
    |   m1            m2            m3          192.0.2.N, 2001:db8::N     |
    |   |             |             |           here a link can be slow    |
    |   +---------- bridge ---------+           the test itself is N = 254 |
    +----------------------------------------------------------------------+
"""
import os
import random
import shutil
import subprocess
import sys
from pathlib import Path

from cluster import PATIENCE, until

SKIPPED = 77
os.environ["PATH"] += ":/usr/sbin:/sbin"


def run(*command, **how):
    done = subprocess.run([*map(str, command)], capture_output=True, text=True, timeout=2 * PATIENCE, **how)
    assert done.returncode == 0, f"{' '.join(done.args)}: exit {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout


def skip(why):
    print(why)
    sys.exit(SKIPPED)


def need(**packages):
    for program, package in packages.items():
        if not shutil.which(program):
            skip(f"needs the package {package}")


def isolated():
    """What goes in front of a command, so that it is process 1 of its own namespaces and ends with its parent."""
    need(ip="iproute2", nft="nftables", openssl="openssl")
    words = "setpriv --pdeathsig KILL unshare --net --mount-proc --pid --kill-child".split()
    words += ["--map-root-user"] if os.geteuid() != 0 else []
    trial = subprocess.run([*words, "sh", "-ec", "ip link add type bridge; ip link add type veth; nft list tables"],
                           capture_output=True, text=True)
    if trial.returncode != 0:
        skip(f"this machine does not allow network namespaces: {trial.stderr.strip()}")
    return words


def ip(lines, enter=()):
    run(*enter, "ip", "-batch", "-", input=lines)


def addresses(device, n):
    return (f"link set lo up\naddr add 192.0.2.{n}/24 dev {device}\naddr add 2001:db8::{n}/64 dev {device} nodad\n"
            f"link set {device} up\n")


class Machine:
    """`enter` goes in front of its commands, which run in the directory that the test sees as `home`."""

    def __init__(self, n, mount):
        holder = subprocess.Popen(["unshare", "--net", "--mount", "sh", "-ec",
                                   'mount -t tmpfs home "$0"; cd "$0"; echo; exec sleep infinity', mount],
                                  stdout=subprocess.PIPE)
        assert holder.stdout.readline()
        self.name, self.home = f"m{n}", Path(f"/proc/{holder.pid}/cwd")
        self.enter = ["nsenter", "--root", f"--target={holder.pid}", "--net", "--mount", "--wd"]
        ip(f"link add m{n} up master lan type veth peer name eth0 netns {holder.pid}")
        self.renumber(n)

    def renumber(self, n):
        self.ipv4, self.ipv6 = f"192.0.2.{n}", f"[2001:db8::{n}]"
        ip("addr flush dev eth0 scope global\n" + addresses("eth0", n), self.enter)

    def drop(self, senders=(), percent=100):
        """From now on it loses so much of what these send, and nothing else."""
        chance = f"numgen random mod 100 < {percent}" if percent < 100 else ""
        rules = "".join(f"ip saddr {m.ipv4} {chance} drop; ip6 saddr {m.ipv6[1:-1]} {chance} drop;" for m in senders)
        run(*self.enter, "nft", "-f", "-",
            input=f"flush ruleset\ntable inet cut {{ chain in {{ type filter hook input priority 0; {rules} }}; }}\n")


class Network:
    def __init__(self, folder):
        assert os.getpid() == 1 and len(run("ip", "-o", "addr")) == 0, "not isolated"
        self.folder, self.machines, self.wires, self.link_ms = folder, {}, [], 0
        (folder / "home").mkdir()
        (folder / "nsswitch.conf").write_text("hosts: files\n")
        self.publish_names()
        for name in "hosts", "nsswitch.conf":
            run("mount", "--bind", folder / name, f"/etc/{name}")
        ip("link add lan address 02:00:00:00:00:01 type bridge mcast_snooping 0\n" + addresses("lan", 254))

    def machine(self, n):
        if n not in self.machines:
            self.machines[n] = Machine(n, self.folder / "home")
            self.publish_names()
            if self.link_ms:
                self.delay(self.machines[n], self.link_ms)
        return self.machines[n]

    def publish_names(self):
        with open(os.open(self.folder / "hosts", os.O_WRONLY | os.O_CREAT, 0o644), "w") as hosts:  # never empty
            hosts.write("127.0.0.1 localhost\n" + "".join(f"{m.ipv4:15} {m.name}\n" for m in self.machines.values()))

    def heal(self):
        for machine in self.machines.values():
            machine.drop()

    def delay(self, machine, ms):
        """Each way on its link. Not every kernel has netem, so the frames go through wirefilter."""
        need(vde_switch="vde-switch", wirefilter="vde-wirefilter")
        if not os.access("/dev/net/tun", os.W_OK):
            skip("this machine does not allow tap devices")
        m, hub = machine.name, self.folder / f"{machine.name}.hub"
        ip(f"link add {m}link up type bridge mcast_snooping 0\nlink set {m} master {m}link\n"
           f"tuntap add {m}near mode tap\nlink set {m}near up master {m}link\n"
           f"tuntap add {m}far mode tap\nlink set {m}far up master lan\n")
        quiet = {"stdin": subprocess.PIPE, "stdout": open(self.folder / "wires.log", "a"), "stderr": subprocess.STDOUT}
        self.wires.append(subprocess.Popen(["vde_switch", "--hub", "--tap", f"{m}near", "--sock", hub], **quiet))
        until(lambda: f"{hub}/ctl" in run("ss", "--unix", "state", "listening"), "the hub")
        self.wires.append(subprocess.Popen(["wirefilter", "-v", f"{hub}:tap://{m}far", "-d", str(ms)], **quiet))
        until(lambda: "LOWER_UP" in run("ip", "link", "show", f"{m}far"), "the wire")


class Local:
    """Instead of a machine: a folder and a loopback address."""
    stem = f"127.{random.randrange(1, 255)}.{random.randrange(255)}"

    def __init__(self, n, folder):
        self.home, self.ipv4 = folder / f"m{n}", f"{self.stem}.{n}"
        self.enter = ["setpriv", "--pdeathsig", "KILL", "env", "-C", self.home]
        self.home.mkdir(exist_ok=True)


class Loopback:
    def __init__(self, folder):
        self.folder = folder

    def machine(self, n):
        return Local(n, self.folder)
