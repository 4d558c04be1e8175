# SPDX-License-Identifier: Apache-2.0
"""rguard-wal import and export on directories that raft_uv itself writes and loads.

ROUNDS=N kills and flips N times as often. UV_COUNTER names a uv-counter on another libraft.
"""
import contextlib
import itertools
import json
import os
import random
import shutil
import signal
import socket
import struct
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

from cluster import BIN, needs

needs("lz4")
ROUNDS = int(os.environ.get("ROUNDS", 1))
TOP = tempfile.TemporaryDirectory()
NAMES = (Path(TOP.name, f"d{n}") for n in itertools.count())
NEVER = 10**9
LOSS = "--drop-tail", "--accept-data-loss"
PORT = socket.socket()  # bound and never listening, so that no other test is given it
PORT.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
PORT.bind(("127.0.0.1", 0))


def counter(kind, folder, commands=0, threshold=NEVER):
    program = kind in ("raft_uv", "plain") and os.environ.get("UV_COUNTER") or BIN / "uv-counter"
    folder.mkdir(exist_ok=True)
    return [program, kind, folder, "%s:%d" % PORT.getsockname(), str(commands), str(threshold)]


def closed(kind="raft_uv", commands=330, threshold=100):
    folder = next(NAMES)
    if commands > threshold:  # the last ones are in no snapshot
        subprocess.check_output(counter(kind, folder, commands - 30, threshold))
        commands = 30
    subprocess.check_output(counter(kind, folder, commands))
    return folder


@contextlib.contextmanager
def running(folder, lines, kind="raft_uv"):
    with subprocess.Popen(counter(kind, folder, NEVER, 100), stdout=subprocess.PIPE) as node:
        try:
            yield node, int([node.stdout.readline() for _ in range(lines)][-1].split()[1])
        finally:
            node.kill()


def copy(folder):
    return shutil.copytree(folder, next(NAMES), symlinks=True)


def loaded(folder, kind="raft_uv"):
    """The lines of a start from a copy; the last has the sum, or the refusal."""
    return subprocess.run(counter(kind, copy(folder)), stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                          text=True).stdout.splitlines()


def contents(folder):
    return {f.relative_to(folder): (f.lstat().st_mode, f.lstat().st_mtime_ns, f.is_file() and f.read_bytes())
            for f in folder.rglob("*")}


def segments(folder):
    return sorted(folder.glob("0*-0*"))


def snapshot(folder):
    return max(folder.glob("snapshot-*[0-9]"), key=lambda f: int(f.name.split("-")[2]))


def reopened():
    """An open segment that is the same each time: its last batch has 2080 bytes, and ends in zeros."""
    folder = closed(commands=16)
    last = segments(folder)[-1]
    data, starts = last.read_bytes(), [8]
    while starts[-1] < len(data):
        starts.append(starts[-1] + 32 + struct.unpack_from("<I", data, starts[-1] + 28)[0])
    start, end = next((a, b) for a, b in itertools.pairwise(starts) if b - a == 32 + 2080)
    last.unlink()
    (folder / "open-1").write_bytes(data[:end].ljust(65536, b"\0"))
    return folder, start, end


@contextlib.contextmanager
def changed(file, data):
    before = file.read_bytes()
    file.unlink() if data is None else file.write_bytes(data)
    yield
    file.write_bytes(before)


def flipped(file, bit):
    data = bytearray(file.read_bytes())
    data[bit // 8] ^= 1 << bit % 8
    return changed(file, data)


def zeroed(file, start, end):
    data = file.read_bytes()
    return changed(file, data[:start] + bytes(end - start) + data[end:])


def command(verb, source, target, *flags):
    ours, theirs = (target, source) if verb == "import" else (source, target)
    return [BIN / "rguard-wal", verb, ours, "--raft-uv", theirs, "--json", *flags]


def said(*words):
    return subprocess.run([BIN / "rguard-wal", *words], capture_output=True, text=True).stderr


def ask_kv(mode, folder, request):
    """The reply of an rguard-kv that is started for it, or why it does not start."""
    with socket.socket() as port:
        port.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        port.bind(("127.0.0.1", 0))
        with subprocess.Popen([BIN / "rguard-kv", "--raft", mode, "--id", "1", "--dir", folder, "--listen",
                               "%s:%d" % port.getsockname(), "--peers", "1=%s:%d" % PORT.getsockname()],
                              stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as node:
            while node.poll() is None:
                with contextlib.suppress(ConnectionError), socket.create_connection(port.getsockname()) as client:
                    client.sendall(request.encode() + b"\r\n")
                    reply = client.recv(100).decode()
                    if reply.startswith(("+", "$", ":")):
                        node.terminate()
                        return reply
                time.sleep(0.02)
            return node.stderr.read()


class Directories(unittest.TestCase):
    def convert(self, verb, source, *flags, codes=(0,), says="", **env):
        target, before = next(NAMES), contents(source)
        done = subprocess.run(command(verb, source, target, *flags), capture_output=True, text=True,
                              env=os.environ | env)
        self.assertIn(done.returncode, codes, done)
        self.assertEqual(json.loads(done.stdout)["code"], done.returncode)
        self.assertIn(says, done.stdout)
        self.assertTrue(contents(source) == before, "the source has changed")
        self.assertEqual(target.exists(), done.returncode == 0)
        self.assertFalse(list(target.parent.glob(target.name + ".*")))
        return target

    def refused(self, source, says, *flags):
        self.convert("import", source, *flags, codes=(2, 3, 5), says=says)

    def there_and_back(self, folder, says=""):
        want = loaded(folder)
        ours = self.convert("import", folder, says=says)
        self.assertEqual(loaded(self.convert("export", ours)), want)
        self.assertEqual(loaded(ours, "storage"), want)
        self.assertIn("metadata1", loaded(ours)[-1])
        return int(want[-1].split()[1])

    def test_closed(self):
        self.assertEqual(self.there_and_back(closed()), 330)
        self.assertEqual(self.there_and_back(closed("plain"), says="which has no checksum"), 330)
        self.assertEqual(self.there_and_back(closed(commands=0)), 0)

    def test_killed_under_load(self):
        for kind in ["raft_uv", "plain"] * ROUNDS:
            folder = next(NAMES)
            with running(folder, random.randrange(10, 500), kind) as (_, acknowledged):
                pass
            self.assertGreaterEqual(self.there_and_back(copy(folder)), acknowledged)

    def test_every_version(self):
        subprocess.run(["tar", "-xzf", "tests/fixtures/raft-uv.tar.gz", "-C", TOP.name], check=True)
        self.assertEqual([self.there_and_back(Path(TOP.name, v)) for v in ("0.15", "0.18", "0.22")], [279, 264, 271])

    def test_a_backup_is_refused_with_the_way_to_a_copy(self):
        ours, file = closed("storage"), next(NAMES)
        done = subprocess.run([BIN / "rguard-backup", "save", ours, file], capture_output=True, text=True)
        self.assertEqual((done.returncode, list(file.parent.glob(f"{file.name}.*")), file.exists()), (1, [], False))
        self.assertIn(f"rguard-wal export {ours} --raft-uv", done.stderr)

    def test_as_a_replica(self):
        folder = closed()
        ours = self.convert("import", folder, "--replica")
        self.assertIn("a replica's", loaded(ours, "storage")[-1])
        self.assertEqual(subprocess.check_output(counter("replica", ours)), b"sum 330\n")
        self.assertEqual(loaded(self.convert("export", ours))[-1], "sum 330")
        self.assertIn("rguard_replica_start", loaded(self.convert("import", folder), "replica")[-1])

    def test_rguard_kv_there_and_back(self):
        bare = next(NAMES)
        ask_kv("bare", bare, "SET fruit apricot")
        self.assertIn("belongs to a bare node", ask_kv("guarded", bare, "GET fruit"))
        ours = self.convert("import", bare, "--replica")
        self.assertIn("not a directory of a bare node", ask_kv("bare", ours, "GET fruit"))
        self.assertIn("apricot", ask_kv("guarded", ours, "GET fruit"))
        (ours / "rguard-kv.bare").unlink()  # as if it had always been guarded
        ask_kv("guarded", ours, "SET nut almond")
        self.assertIn("almond", ask_kv("bare", self.convert("export", ours), "GET nut"))
        client = int(ask_kv("guarded", ours, "REGISTER")[1:])
        ask_kv("guarded", ours, f"ONCE {client} 1 SET nut walnut")
        self.convert("export", ours, codes=[5], says="a client's number")

    def test_advice(self):
        folder = closed(commands=1)
        self.assertIn("import NEW --raft-uv", said("verify", folder))
        ours = self.convert("import", folder)
        self.assertIn("--in", said("import", ours, "saved.jsonl"))
        with changed(ours / "meta", None):
            self.assertIn("under another id", said("verify", ours))
            self.assertNotIn("empty", said("verify", ours))
        first = segments(folder)[0]
        with flipped(first, 8 * 41 + 6):  # of the count
            self.convert("import", folder, codes=[3], says="limit of 64", RGUARD_TEST_OFF="uv_crc")

    def test_a_flipped_bit_anywhere_under_a_checksum(self):
        folder = closed()
        for file in [*segments(folder), snapshot(folder).with_suffix(".meta")] * ROUNDS:
            with flipped(file, random.randrange(8 * file.stat().st_size)):
                self.refused(folder, file.name)
        with flipped(segments(folder)[-1], 8 * 41):
            self.refused(folder, "offset 8", "--drop-tail")
            self.convert("import", folder, RGUARD_TEST_OFF="uv_crc")
            recovering = self.convert("import", folder, *LOSS, says="no vote")
            self.convert("export", recovering, codes=[5], says="recovering member")
            self.assertIn("rguard-recover", loaded(recovering, "storage")[-1])
        with flipped(segments(folder)[0], 8 * 41):
            self.refused(folder, "the snapshot has")
            ours = self.convert("import", folder, "--drop-tail")
        self.assertEqual(loaded(self.convert("export", ours))[-1], "sum 330")
        with flipped(next(ours.glob("snapshot-*")), 9000):
            self.convert("export", ours, codes=[3], says="snapshot")

    def test_compressed_snapshots(self):
        folder = closed()
        file = snapshot(folder)
        frame = file.read_bytes()
        if not frame.startswith(b"\x04\x22\x4d\x18"):
            self.skipTest("this libraft does not compress")
        for change in flipped(file, 3), flipped(file, 8 * 20), changed(file, frame[:-1]), changed(file, frame * 2):
            with change:
                self.refused(folder, file.name)
        state = next(NAMES)  # one that raft_uv would take for compressed
        state.write_bytes(frame + random.randbytes(300000) + bytes(9 << 20))
        file.write_bytes(subprocess.check_output(["lz4", "-c", "--content-size", state]))
        self.there_and_back(folder)

    def test_torn_is_told_from_damaged(self):
        folder, start, end = reopened()
        file, sector = folder / "open-1", (start // 512 + 1) * 512
        whole = self.there_and_back(folder)
        with zeroed(file, sector, end):
            self.assertEqual(self.there_and_back(folder, says="torn tail"), whole - 1)
            shutil.copy(segments(folder)[0], folder / "open-10")
            self.refused(folder, "a later segment")
            (folder / "open-10").unlink()
        with zeroed(file, start, sector):
            self.convert("import", folder, codes=[2], says="empty sector")
            self.convert("import", folder, "--drop-tail")
        for bit in [*range(8 * start, 8 * start + 256, 19), *random.sample(range(8 * end), 10 * ROUNDS)]:
            with flipped(file, bit):
                self.refused(folder, "open-1")
        with flipped(file, 8 * (start + 40)):
            self.refused(folder, "flipped")

    def test_missing_files(self):
        folder = closed(threshold=NEVER)
        for file in *segments(folder)[:2], folder / "metadata1":
            with changed(file, None):
                self.refused(folder, "missing")
        folder = closed()
        for file in segments(folder)[1:]:  # as when a leader's snapshot is being installed
            file.unlink()
        self.there_and_back(folder)
        for file in folder.glob("snapshot-*"):
            file.unlink()
        self.refused(folder, "missing")

    def test_what_raft_uv_cannot_hold(self):
        ours = self.convert("import", closed(commands=0))
        record = {"index": 2, "term": 1, "type": 1, "len": 9, "crc": 0xe3069283, "data": b"123456789".hex()}
        subprocess.check_output([BIN / "rguard-wal", "import", ours], input=json.dumps(record), text=True)
        self.convert("export", ours, codes=[5], says="multiple of 8")

    def test_metadata(self):
        folder = closed(commands=1)

        def write(one, two):
            (folder / "metadata1").write_bytes(struct.pack("<4Q", 1, *one))
            (folder / "metadata2").write_bytes(struct.pack("<4Q", 1, *two))
        for one, two in ((5, 7, 1), (4, 7, 0)), ((5, 6, 0), (6, 7, 0)):
            write(one, two)
            self.there_and_back(folder, says='"term": 7')
        for one in (1, 7, 1), (4, 7, 1), (5, 6, 0), (5, 15, 1):
            write(one, (4, 7, 0))
            self.refused(folder, "metadata")

    def test_the_programs_files_come_along(self):
        folder = closed(commands=1)
        (folder / "own/deep").mkdir(parents=True)
        (folder / "own/deep/meta").write_bytes(random.randbytes(100000))
        (folder / "own/link").symlink_to("nowhere")
        (folder / "info.yaml").write_text("ID: 1\n")
        os.mkfifo(folder / "pipe")
        folder.chmod(0o755)
        back = self.convert("export", self.convert("import", folder, says="pipe"), says='"other_files": 3')
        self.assertEqual(contents(back / "own"), contents(folder / "own"))
        self.assertEqual(back.stat().st_mode & 0o777, 0o700)
        (folder / "meta").touch()
        self.refused(folder, "needs this name")
        for target, code in (back, 4), (folder, 4), (folder / "own/new", 64):
            self.assertEqual(subprocess.run(command("import", folder, target), capture_output=True).returncode, code)

    def test_in_use(self):
        folder = next(NAMES)
        with running(folder, 2, "storage"):
            self.assertIn(b"in use", subprocess.run(command("export", folder, next(NAMES)), capture_output=True).stdout)
        folder = next(NAMES)
        with running(folder, 20) as (node, _):
            node.send_signal(signal.SIGSTOP)
            os.waitpid(node.pid, os.WUNTRACED)
            self.assertIn(b"in use", subprocess.run(command("import", folder, next(NAMES)), capture_output=True).stdout)
        folder = closed(commands=1)
        with open(folder / "open-9", "w"):
            self.convert("import", folder, codes=[4], says="in use")

    def test_interrupted(self):
        folder = closed(commands=1)
        ours = self.convert("import", folder)
        self.convert("import", folder, codes=[4], RGUARD_FAILPOINTS="migrate/filled=errno(ENOSPC)")
        for kind in "replica", "storage", "raft_uv":
            verb, old = ("export", ours) if kind == "raft_uv" else ("import", folder)
            target = next(NAMES)
            subprocess.run(command(verb, old, target), capture_output=True,
                           env=os.environ | {"RGUARD_FAILPOINTS": "migrate/filled=kill"})
            self.assertFalse(target.exists())
            self.assertRegex(loaded(next(target.parent.glob(target.name + ".part-*")), kind)[-1], "finish|metadata1")

    def test_disturbed_half_way(self):
        folder = closed(commands=1)
        for disturb, code in (lambda _: (folder / "open-9").touch(), 4), (subprocess.Popen.terminate, 130):
            target, sock = next(NAMES), str(next(NAMES))
            env = os.environ | {"RGUARD_FAILPOINTS": "migrate/filled=pause", "RGUARD_FAILPOINTS_SOCK": sock}

            def control(*words):
                return subprocess.run([BIN / "rguard-fp", "-s", sock, *words], capture_output=True).returncode
            with subprocess.Popen(command("import", folder, target), env=env, stdout=subprocess.DEVNULL,
                                  stderr=subprocess.DEVNULL) as tool:
                while control("wait", "migrate/filled", "--paused", "1") != 0:
                    self.assertIsNone(tool.poll())
                disturb(tool)
                control("off-all")
            self.assertEqual((tool.returncode, list(target.parent.glob(target.name + "*"))), (code, []))


def tearDownModule():
    PORT.close()
    TOP.cleanup()
