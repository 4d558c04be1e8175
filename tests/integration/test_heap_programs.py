# SPDX-License-Identifier: Apache-2.0
"""Other people's programs give the same results on the guarded heap as without it, and raise no alarm.

`make heap-programs` is the long form: each job is twenty times as large, and the compiler builds the whole tree.
"""
import contextlib
import hashlib
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from cluster import BIN, TREE, Cluster, Node, needs, until
from resp import Client

BUILD = Path(os.environ.get("RGUARD_BIN", BIN)).resolve().parent
HEAP, ALLOCX = BUILD / "librguard-heap.so", BUILD / "librguard-jemalloc.so"
LONG = "RGUARD_HEAP_PROGRAMS_LONG" in os.environ
SCALE = 20 if LONG else 1

PYTHON = """
import concurrent.futures, hashlib, json, multiprocessing, sys, zlib

def work(n):
    table = {str(i): [i] * (i % 17) for i in range(n, n + 300)}
    return hashlib.sha256(zlib.decompress(zlib.compress(json.dumps(table).encode()))).hexdigest()

jobs = range(8 * int(sys.argv[1]))
with multiprocessing.get_context("fork").Pool(2) as processes, concurrent.futures.ThreadPoolExecutor(4) as threads:
    from_threads = threads.map(work, jobs)
    print(processes.map(work, jobs), list(from_threads))
"""

# With so small a cache, the sort for the index spills to files, which threads merge.
SQL = f"""
PRAGMA threads = 4; PRAGMA cache_size = 10; PRAGMA synchronous = OFF; PRAGMA journal_mode = WAL;
CREATE TABLE t (n INTEGER PRIMARY KEY, word TEXT);
WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < {3000 * SCALE})
    INSERT INTO t SELECT n, printf('%d %.*c', n * 7919 % 1009, n % 900, 'x') FROM c;
CREATE INDEX words ON t (word);
CREATE VIRTUAL TABLE search USING fts5(word);
INSERT INTO search SELECT word FROM t WHERE n % 50 = 0;
DELETE FROM t WHERE n % 3 = 0;
VACUUM;
SELECT count(*), length(json_group_array(word)) FROM t;
SELECT count(*) FROM search('1*');
PRAGMA integrity_check;
.sha3sum
"""


class Programs(unittest.TestCase):
    def same(self, job, program, preload=HEAP):
        """Runs job() in an empty folder, on the usual allocator and on both kinds of guarded heap."""
        results = {}
        for mode in None, "verbose", "thorough,verbose":
            with tempfile.TemporaryDirectory(prefix="rguard-heap-") as top, contextlib.chdir(top):
                self.log, self.env = Path(top, "stderr.log"), {"HOME": top, "CCACHE_DISABLE": "1"}
                if mode:
                    self.env |= {"LD_PRELOAD": str(preload), "RGUARD_HEAP": mode,
                                 "LD_DEBUG": "bindings", "LD_DEBUG_OUTPUT": f"{top}/bindings"}
                results[mode] = job()
                if mode:
                    self.was_served(program, mode)
            self.assertEqual(results[mode], results[None], f"RGUARD_HEAP={mode}")
        return results[None]

    def was_served(self, program, mode):
        """The heap has said that it runs, and nothing else. The dynamic linker has bound the program's malloc to it."""
        said = {re.sub(r"\d+", "N", line) for line in re.findall("raftguard:.*", self.log.read_text())}
        kind = "thorough" if "thorough" in mode else "default"
        self.assertEqual(said, {f"raftguard: the guarded heap serves malloc in process N ({kind})"})
        binding = re.compile(rf"binding file \S*{program}\S* \[0\] to (\S+) \[0\]: normal symbol `malloc'")
        bound = {to for file in Path().glob("bindings.*") for to in binding.findall(file.read_text())}
        self.assertIn(str(HEAP), bound)
        if str(ALLOCX) in self.env["LD_PRELOAD"]:
            binding = re.compile(binding.pattern.replace("malloc", r"\w+allocx"))
            self.assertEqual({to for file in Path().glob("bindings.*") for to in binding.findall(file.read_text())},
                             {str(ALLOCX)})

    def output(self, *command, stdin="", **env):
        with self.log.open("a") as log:
            done = subprocess.run([*map(str, command)], input=stdin.encode(), stdout=subprocess.PIPE, stderr=log,
                                  env=os.environ | self.env | env)
        self.assertEqual(done.returncode, 0, f"{command}\n{self.log.read_text()}")
        return done.stdout

    def test_git_repacks_with_threads(self):
        def git(*words, **more):
            return self.output("git", "-C", "repository", *words, GIT_CONFIG_NOSYSTEM="1", **more)

        def commit(n):
            text = "".join(f"line {i * i % (n + 50)}\n" for i in range(200))
            return (f"commit refs/heads/main\ncommitter A <a@example.org> {n} +0000\ndata 0\n"
                    f"M 644 inline {n % 7}.txt\ndata {len(text)}\n{text}\n")

        def job():
            Path("repository").mkdir()
            git("init", "-q", "-b", "main")
            git("fast-import", "--quiet", stdin="".join(map(commit, range(60 * SCALE))))
            git("repack", "-adfq", "--threads=4")
            return git("fsck", "--strict"), git("log", "--patch"), git("grep", "--threads=4", "-c", "line 1", "main")

        needs("git")
        self.assertIn(b"+line 49", self.same(job, "git")[1])

    def test_python_runs_processes_and_threads(self):
        """Python has pools for its small objects. In the long form they come from malloc() too."""
        pools = "malloc" if LONG else "default"
        said = self.same(lambda: self.output(sys.executable, "-c", PYTHON, SCALE, PYTHONMALLOC=pools), "python")
        self.assertEqual(len(set(re.findall(rb"\w{64}", said))), 8 * SCALE)

    def test_sqlite_sorts_and_vacuums(self):
        needs("sqlite3")
        self.assertIn(b"\nok\n", self.same(lambda: self.output("sqlite3", "-bail", "db", stdin=SQL), "libsqlite3"))

    @contextlib.contextmanager
    def redis(self):
        """Gives a client of a server that must end well."""
        with Cluster([server := Node(1, self.log)]), socket.socket(socket.AF_UNIX) as sock:
            server.spawn("redis-server --port 0 --unixsocket socket --enable-debug-command yes --io-threads 2".split(),
                         self.env, stdout=subprocess.DEVNULL)
            until(lambda: sock.connect_ex("socket") == 0)
            with contextlib.closing(Client(sock)) as client:
                until(lambda: client("PING") == "+PONG")
                yield client
            self.assertEqual(server.end(), 0, self.log.read_text())

    def test_redis_saves_in_a_child(self):
        def job():
            with self.redis() as ask:
                answers = [ask(f"DEBUG POPULATE {500 * SCALE} key 100")]
                for i in range(50 * SCALE):
                    answers += map(ask, (f"APPEND text {'x' * (1 + i % 200)}", f"ZADD ranks {i % 13} m{i}",
                                         f"HSET h{i % 3} f{i} {i}", f"RPUSH list {i}", f"SADD large a{i} b{i}"))
                answers += map(ask, ("UNLINK large", "EVAL return(redis.call('LLEN','list')) 0", "BGSAVE"))
                until(lambda: "rdb_bgsave_in_progress:0" in ask("INFO persistence"))
                self.assertIn("rdb_last_bgsave_status:ok", ask("INFO persistence"))
                digest = ask("DEBUG DIGEST")
                ask("CONFIG SET dbfilename unused.rdb")
            with self.redis() as ask:
                self.assertEqual(ask("DEBUG DIGEST"), digest)
            return answers, digest

        needs("redis-server")
        # Debian 12's Redis calls only nallocx(), and also runs on the heap alone. Debian 13's needs both libraries.
        if b"\0mallocx\0" not in Path(shutil.which("redis-server")).read_bytes():
            self.same(job, "redis-server")
        answers, _ = self.same(job, "redis-server", f"{HEAP} {ALLOCX}")
        self.assertEqual([answer for answer in answers if answer.startswith("-")], [])

    def test_the_compiler_compiles_this_tree(self):
        def one_file():
            return self.output("gcc", "-O2", "-D_GNU_SOURCE", "-iquote", TREE, "-I", BUILD / "include", "-S", "-o-",
                               TREE / "guard/support/json.c")

        def whole_tree():
            """The folder's name is the same each time, because it goes into what is built."""
            folder = BUILD / "heap-programs"
            shutil.rmtree(folder, ignore_errors=True)
            one_file()
            self.output("make", "-C", TREE, f"-j{os.cpu_count()}", f"BUILD={folder}", LD_DEBUG="", MAKEFLAGS="")
            files = [*folder.rglob("*.o"), *folder.glob("*.so*"), *folder.glob("bin/*")]
            return {str(file): hashlib.sha256(file.read_bytes()).hexdigest() for file in files}

        self.assertGreater(len(self.same(whole_tree if LONG else one_file, "cc1")), 200)

    def test_go_calls_c(self):
        needs("go")
        program = BUILD / "go-with-cgo"
        subprocess.run(["go", "build", "-o", program, TREE / "tests/integration/heap_programs.go"], check=True,
                       env=os.environ | {"GOCACHE": str(BUILD / "go-cache")})
        self.assertRegex(self.same(lambda: self.output(program), program.name), b"nil pointer dereference a child")
