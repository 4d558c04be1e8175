# SPDX-License-Identifier: Apache-2.0
"""examples/rocksdb: its server through kills and damage, and its test node under two of the tools."""
import contextlib
import errno
import http.client
import os
import re
import shutil
import socket
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import BIN, PATIENCE, ClusterTest, Node, free_port, run, until

if not (BIN / "example-rocksdb").exists():
    raise unittest.SkipTest("needs librocksdb-dev")

# With this library, a read of the file that has the further name "failing" fails. The size of "error" is the errno.
FAILING_READS = """
#include <errno.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>
ssize_t pread(int fd, void *buf, size_t len, off_t at)
{
    struct stat file, failing, error;
    if (stat("error", &error) || stat("failing", &failing) || fstat(fd, &file) || file.st_ino != failing.st_ino)
        return syscall(SYS_pread64, fd, buf, len, at);
    errno = error.st_size;
    return -1;
}
ssize_t pread64(int, void *, size_t, off_t) __attribute__((alias("pread")));
"""


class Server(Node):
    program, off = BIN / "example-rocksdb", ""

    def __init__(self, test, id, addresses, name=None):
        super().__init__(id, f"{name or id}.log")
        self.dir, self.port, self.addresses = Path(name or str(id)), free_port(), addresses
        self.http = free_port()
        self.dir.mkdir(exist_ok=True)
        self.start()
        test.addCleanup(self.kill)

    def start(self, env=()):
        members = ",".join(f"{i + 1}={address}" for i, address in enumerate(self.addresses))
        self.spawn([self.program, "--id", self.id, "--dir", self.dir, "--listen", f"127.0.0.1:{self.port}",
                    "--metrics", f"127.0.0.1:{self.http}", "--peers", members],
                   {"RGUARD_TEST_OFF": self.off, **dict(env)})

    def figure(self, name):
        """Returns a metric of the adapter, or None while there is none."""
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.http, timeout=PATIENCE)) as connection:
            connection.request("GET", "/metrics")
            found = re.search(rf"(?m)^raftguard_rocksdb_{name} (\d+)$", connection.getresponse().read().decode())
        return found and int(found[1])

    def ask(self, line):
        with socket.create_connection(("127.0.0.1", self.port), PATIENCE) as sock, sock.makefile() as replies:
            sock.sendall(line.encode() + b"\n")
            return replies.readline().strip()

    def answers(self, line, reply="OK"):
        until(lambda: self.ask(line) == reply, f"{reply} for {line}")

    def snapshot(self):
        until(lambda: run(f"rguard-member {self.addresses[self.id - 1]} snapshot {self.id}")[0] == 0, "a snapshot")


class QuietServer(Server):
    """It takes no interim snapshot, which on a busy machine could flush or link tables at any time."""
    off = "interim"


class Service(ClusterTest):
    def servers(self, count, kind=Server):
        addresses = [f"127.0.0.1:{free_port()}" for _ in range(count)]
        return [kind(self, id + 1, addresses) for id in range(count)]

    def test_bad_input_is_refused(self):
        node, = self.servers(1)
        node.answers("SET a 1  b 2 a 3 ")
        for line in "", "SET a", "SET a 4 b", "GET  position", "DEL a 1", "DEL ", "SCAN a b", "SCAN a b -1", "PUT a 1":
            self.assertRegex(node.ask(line), "^ERR ", line)
        with socket.create_connection(("127.0.0.1", node.port), PATIENCE) as sock, sock.makefile() as replies:
            sock.sendall(b"SET a ".ljust(8 << 20, b"x"))
            self.assertEqual(replies.read(), "ERR a line must end within 8 MiB\n")
        node.answers("GET a", "OK 3")
        node.answers("GET c", "OK")

    def test_keys_are_scanned_and_deleted(self) -> None:
        first, _, last = self.servers(3)
        first.answers("SET a 1 b 2 c 3 d 4")
        first.answers("DEL c")
        first.answers("DEL none")
        last.answers("SCAN \t d 9", "OK 2 a 1 b 2")
        last.answers("SCAN b z 1", "OK 2 b 2")
        last.answers("GET c", "OK")
        last.snapshot()

    def test_a_pipeline_is_answered_in_order(self) -> None:
        node = self.servers(3)[0]
        node.answers("SET a 0")
        lines = "".join(f"SET a {n}\n" + "SET a\nGET a\nDEL a\nGET a\n" * (n % 150 == 0) for n in range(2000))
        expected = "".join("OK\n" + f"ERR\nOK {n}\nOK\nOK\n" * (n % 150 == 0) for n in range(2000))
        with socket.create_connection(("127.0.0.1", node.port), PATIENCE) as sock, sock.makefile() as replies, \
                ThreadPoolExecutor() as pool:
            said = pool.submit(replies.read)
            sock.sendall(lines.encode())
            sock.shutdown(socket.SHUT_WR)
            self.assertEqual(re.sub("ERR.*", "ERR", said.result()), expected)
        self.assertNotIn("UPGRADE", node.log.read_text())

    def test_the_answer_to_a_scan_is_limited(self) -> None:
        node, = self.servers(1)
        for key in "abc":
            node.answers(f"SET {key} {'x' * (6 << 20)}")
        self.assertRegex(node.ask("SCAN a z 3")[:99], "^ERR .*too long")
        node.answers("SCAN a z 0", "OK 3")

    def test_a_table_of_a_newer_format_is_no_damage(self) -> None:
        node, = self.servers(1, QuietServer)
        node.answers("SET a 1")
        node.snapshot()
        node.kill()
        table, = node.dir.glob("db/*.sst")
        data = bytearray(table.read_bytes())
        data[-52:-48], data[-12] = b"\x3e\x00\x7a\x00", 99
        table.unlink()
        table.write_bytes(data)
        node.start()
        self.assertNotEqual(node.process.wait(PATIENCE), 0)
        self.assertIn("need a newer RocksDB", node.log.read_text())
        self.assertEqual(table.read_bytes(), data)

    def test_sigterm_closes_it(self) -> None:
        node, = self.servers(1)
        node.answers("SET a 1")
        node.process.terminate()
        self.assertEqual(node.process.wait(PATIENCE), 0, node.log.read_text())
        node.start()
        node.answers("GET a", "OK 1")

    def test_an_idle_client_does_not_hold_up_the_exit(self) -> None:
        """The preloaded library locks every FILE at exit(), as glibc does from 2.38 on."""
        Path("flush.c").write_text("#include <stdio.h>\n__attribute__((destructor)) void end(void) { fflush(NULL); }")
        self.shell("cc -shared -fPIC flush.c -o flush.so")
        node, = self.servers(1)
        node.kill()
        node.start({"LD_PRELOAD": str(Path("flush.so").resolve())})
        node.answers("SET a 1")
        with socket.create_connection(("127.0.0.1", node.port), PATIENCE) as idle, idle.makefile() as replies:
            idle.sendall(b"SET a 2\r\nGET a\nGET")
            self.assertEqual([replies.readline(), replies.readline()], ["OK\n", "OK 2\n"])
            node.answers("GET a", "OK 2")
            self.assertEqual(node.end(), 0)

    def test_a_database_that_is_damaged_or_half_loaded_is_rebuilt(self):
        node, = self.servers(1)
        for number, lost in enumerate(("*.sst", "CURRENT", "MANIFEST-*")):
            node.answers(f"SET saved {number}")
            node.snapshot()
            node.answers(f"SET logged {number}")
            node.kill()
            for file in (node.dir / "db").glob(lost):
                file.unlink()
            node.start()
            node.answers("GET saved", f"OK {number}")
            node.answers("GET logged", f"OK {number}")

    def test_a_flipped_bit_and_a_lost_directory_lose_nothing(self):
        nodes = first, second, third = self.servers(3, QuietServer)

        def check():
            for node in nodes:
                node.answers("GET saved", "OK precious")
                node.answers("GET logged", "OK 2")
        first.answers("SET saved precious")
        for node in nodes:
            node.answers("GET saved", "OK precious")
            node.snapshot()
        second.answers("SET logged 2")
        check()
        first.kill()
        table = next(file for file in (first.dir / "db").glob("*.sst") if b"precious" in file.read_bytes())
        with table.open("r+b") as file:
            file.seek(table.read_bytes().index(b"precious"))
            file.write(b"q")
        first.start()
        check()
        third.kill()
        shutil.rmtree(third.dir)
        third.dir.mkdir()
        third.start()
        check()

    def test_an_unreadable_sector_costs_the_database_and_a_shortage_does_not(self):
        self.assertEqual(run("cc -shared -fPIC -x c - -o failing.so", FAILING_READS), (0, ""))
        node, = self.servers(1, QuietServer)
        node.answers(f"SET filler {os.urandom(5000).hex()} key 1")  # The start reads only the first block.
        node.snapshot()
        # At the first read after a further write, RocksDB rewrites its oldest table. It does that only once.
        flushed, = node.dir.glob("db/*.sst")
        node.answers("SET later 1")
        node.answers("GET other")
        until(lambda: not flushed.exists(), "a compaction")
        table, = node.dir.glob("db/*.sst")
        node.snapshot()
        node.kill()
        node.start({"LD_PRELOAD": Path("failing.so").resolve()})
        node.answers("GET other")
        os.link(table, "failing")
        Path("error").write_bytes(bytes(errno.ENOMEM))
        self.assertRegex(node.ask("GET key"), "^ERR ")
        node.answers("GET other")
        self.assertTrue(table.samefile("failing"))
        Path("error").write_bytes(bytes(errno.EIO))
        until(lambda: node.start() if not node.runs() else node.ask("GET key") == "OK 1", "a read")
        self.assertFalse(table.samefile("failing"))

    def test_the_database_may_lie_on_another_file_system(self):
        other = Path(self.enterContext(tempfile.TemporaryDirectory(dir="/dev/shm")))
        if other.stat().st_dev == Path().stat().st_dev:
            self.skipTest("needs two file systems")
        node, = self.servers(1)
        node.answers("SET key 1")
        node.kill()
        (node.dir / "db").symlink_to(shutil.move(node.dir / "db", other))
        node.start()
        node.answers("SET key 2")
        node.snapshot()
        node.kill()
        (node.dir / "db/CURRENT").write_text("damaged")
        node.start()
        node.answers("GET key", "OK 2")
        self.assertTrue(list(other.glob("db/*.sst")))
        self.assertNotIn("is damaged", node.log.read_text())

    def test_a_snapshot_after_one_write_reads_and_writes_little(self):
        """The scrub reads too, so the least of three counts."""
        def moved():
            return [int(n) for n in re.findall(r"^[rw]char: (\d+)", node.proc("io").read_text(), re.MULTILINE)]
        node, *_ = self.servers(3, QuietServer)
        for number in range(20):
            node.answers(f"SET k{number} {os.urandom(250000).hex()}")
        node.snapshot()
        costs = []
        for number in range(3):
            node.answers(f"SET counter {number}")
            before = moved()
            node.snapshot()
            costs.append(max(now - then for now, then in zip(moved(), before)))
        self.assertLess(min(costs), 2e6)


class Tools(ClusterTest):
    def test_converge(self):
        """On a busy disk, the syncs of a checkpoint outlast the tool's usual election timeout."""
        self.expect(0, "raftguard runs correct",
                    "rguard-converge --node example-rocksdb-node --fault oob_write --runs 1 --out out "
                    "--election 600 --heartbeat 30")

    def test_chaos(self):
        self.expect(0, "double-free +passed", "rguard-chaos double-free --node example-rocksdb-node --out out")
