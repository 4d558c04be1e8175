# SPDX-License-Identifier: Apache-2.0
"""examples/sqlite as a user meets it: SQL, what is refused, the digest, snapshots, and bugs in the leader."""
import contextlib
import json
import os
import random
import socket
import sqlite3
import time

from cluster import BIN, ClusterTest, KvNode, peers, release, stays, until
from resp import TypedClient
from sql_statements import SCHEMA, statements

ENDLESS = "WITH r(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM r) "
SLOW = ENDLESS + "SELECT sum(length(hex(zeroblob(1e6 + i % 2)))) FROM r"
FAMILY = ("CREATE TABLE parent(id INTEGER PRIMARY KEY); CREATE TABLE child(id REFERENCES parent ON DELETE CASCADE); "
          "INSERT INTO parent VALUES(1); INSERT INTO child VALUES(1)")
REBUILD = ("CREATE TABLE new(id INTEGER PRIMARY KEY, name); INSERT INTO new(id) SELECT id FROM parent; "
           "DROP TABLE parent; ALTER TABLE new RENAME TO parent")
INHERITED = ("CREATE TABLE log(a); CREATE TABLE fired(a); CREATE VIEW seen AS SELECT pow(2, 3); "
             "CREATE TRIGGER g AFTER INSERT ON fired BEGIN INSERT INTO log(a) VALUES(log10(new.a)); END; "
             "CREATE TABLE kept(a CHECK(ln(a) >= 0), b DEFAULT (exp(0)), c AS (log2(a)) STORED); "
             "CREATE INDEX i ON kept(sin(a)) WHERE cos(a) > 0")


class SqlNode(KvNode):
    def line(self, flags, members=None):
        return (f"example-sqlite --id {self.id} --dir {self.port} --listen {self.at} --election 500 --heartbeat 20 "
                f"{flags} {members or peers([self])}")

    def start(self, flags="", members=None, **env):
        self.spawn(self.line(flags, members).split(),
                   {"PATH": str(BIN), "RGUARD_FAILPOINTS_SOCK": f"{self.port}.sock", **env})
        self.test.addCleanup(self.stop)
        until(self.state)
        return self

    def ask(self, *words):
        with contextlib.closing(TypedClient(self.socket())) as client:
            return client(words)

    def counts(self):
        return dict(line.split(":") for line in self.ask("INFO").decode().splitlines()[1:])

    def state(self):
        info = self.counts()
        return info["applied_index"], info["digest"], info["ladder"]


class Alone(ClusterTest):
    def setUp(self):
        super().setUp()
        self.node = SqlNode(self).start()
        until(lambda: self.node.ask("GET", "k") == "$-1")
        self.client = self.enterContext(contextlib.closing(TypedClient(self.node.socket())))

    def execute(self, *words):
        return self.client(["EXECUTE", *words])

    def digests(self):
        """Returns the running digest, and the one that a change of the schema computes anew."""
        running = self.client.info("digest")
        self.assertEqual(self.execute("CREATE TABLE z(a); DROP TABLE z"), 0)
        return running, self.client.info("digest")

    def test_statements_and_their_answers(self):
        self.assertEqual(self.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, name TEXT UNIQUE, price REAL)"), 0)
        self.assertEqual(self.execute("INSERT INTO t(name) VALUES(?); INSERT INTO t VALUES(7, ?, ?)", "a", "b", 2), 2)
        self.assertEqual(self.execute("UPDATE t SET name = x'00ff' WHERE id = 1 RETURNING name"), [[b"\0\xff"]])
        self.assertEqual(self.client(["query", "SELECT id, price, '' FROM t ORDER BY id"]),
                         [[1, "$-1", b""], [7, b"2.0", b""]])
        self.assertEqual(self.client.all("SET k v", "GET k", "QUERY", "FLUSHALL")[:3],
                         ["+OK", b"v", "-ERR usage: QUERY script [parameter ...]"])
        self.assertEqual(self.client(["QUERY", "DELETE FROM t"]), "-ERR a query must not write")
        self.assertEqual(self.client(["QUERY", "SELECT date('2000-02-28', '+1 day'), count(*) FROM t"]),
                         [[b"2000-02-29", 2]])

    def test_a_command_that_fails_or_is_refused_changes_nothing(self):
        self.execute("CREATE TABLE t(a UNIQUE); CREATE TABLE dice(a DEFAULT (random())); "
                     "CREATE TABLE stamps(a DEFAULT CURRENT_TIMESTAMP); "
                     "CREATE TABLE child(a REFERENCES t(a) DEFERRABLE INITIALLY DEFERRED)")
        before = self.client.info("digest")
        for sql, why in [("INSERT OR FAIL INTO t VALUES(2), (1)", "UNIQUE constraint failed"),
                         ("INSERT OR ROLLBACK INTO t VALUES(1)", "UNIQUE constraint failed"),
                         ("INSERT INTO child VALUES(5)", "FOREIGN KEY constraint failed"),
                         ("DROP TABLE dice; nonsense", "syntax error"),
                         ("SELECT ?", "too few parameters"),
                         ("INSERT INTO t VALUES(random())", "random() is not deterministic"),
                         ("INSERT INTO dice DEFAULT VALUES", "random() is not deterministic"),
                         ("INSERT INTO t VALUES(total_changes())", "total_changes() is not deterministic"),
                         ("INSERT INTO t VALUES(datetime('now'))", "the clock"),
                         ("INSERT INTO stamps DEFAULT VALUES", "the clock"),
                         ("INSERT INTO t(rowid) VALUES(9223372036854775807)", "the largest rowid"),
                         ("ATTACH 'other.db' AS other", "ATTACH"),
                         ("VACUUM INTO 'other.db'", "cannot VACUUM"),
                         ("BEGIN", "each command is one"), ("COMMIT", "each command is one"),
                         ("SAVEPOINT s", "each command is one"),
                         ("PRAGMA foreign_keys = OFF", "PRAGMA"),
                         ("PRAGMA foreign_keys = perhaps", "PRAGMA"), ("PRAGMA cache_size = 1", "PRAGMA"),
                         ("CREATE TABLE p AS SELECT * FROM pragma_foreign_key_check", "PRAGMA"),
                         ("PRAGMA foreign_keys = OFF; INSERT INTO child VALUES(5)", "FOREIGN KEY constraint failed"),
                         ("INSERT INTO t VALUES(POW(2, 0.1))", "pow() depends on the processor"),
                         ("CREATE INDEX i ON t(sin(a))", "sin() depends"),
                         ("CREATE TABLE d(a DEFAULT (exp(1)) REFERENCES later)", "exp() depends"),
                         ("ALTER TABLE t ADD b CHECK(ln(b) > 0)", "ln() depends"),
                         ("ALTER TABLE t ADD b DEFAULT 0 CHECK(b > 0)", "CHECK constraint failed"),
                         ("CREATE TABLE j AS SELECT * FROM t a, t b, t c, t d, t e, t f", "at random"),
                         (ENDLESS + "SELECT zeroblob(1e5), i FROM r ORDER BY i", "too much memory"),
                         ("CREATE TABLE temp.u(a)", "temporary"),
                         ("CREATE TEMP TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; END", "temporary"),
                         ("CREATE TRIGGER temp.g AFTER INSERT ON t BEGIN SELECT 1; END", "temporary"),
                         ("CREATE VIRTUAL TABLE f USING fts5(a)", "no such module"),
                         ("CREATE TABLE g(a, b AS (a + 1))", "must be STORED"),
                         ("SELECT zeroblob(9e6) UNION ALL SELECT zeroblob(9e6)", "too large"),
                         ("WITH r(i) AS (SELECT 1 UNION ALL SELECT i FROM r) SELECT count(*) FROM r", "many steps")]:
            self.assertIn(why, self.execute(f"INSERT INTO t VALUES(1); {sql}"), sql)
            self.assertEqual(self.client.info("digest"), before, sql)
        self.assertEqual(self.execute("SELECT 1", "spare"), "-ERR too many parameters")
        self.assertIn("has a NUL", self.execute("SELECT 1\0"))
        self.assertEqual(self.digests(), (before, before))
        self.assertFalse(os.path.exists("other.db"))

    def test_writes_that_share_a_commit_do_not_share_their_fate(self):
        large = "REPLACE INTO kv VALUES(1, zeroblob(11e6))"
        self.execute(f"CREATE TABLE t(a INTEGER PRIMARY KEY); {large}")
        long, unique = ENDLESS + "SELECT i FROM r LIMIT 1 OFFSET 100000", "-ERR UNIQUE constraint failed: t.a"
        for n, (sql, reply) in enumerate([
                ("INSERT OR ROLLBACK INTO t VALUES(1)", unique), ("INSERT OR FAIL INTO t VALUES(NULL), (1)", unique),
                ("DELETE FROM t; SELECT random()", "-ERR random() is not deterministic"),
                (long, [[100001]]), (large, 1),
                ("CREATE TABLE child(a REFERENCES t DEFERRABLE INITIALLY DEFERRED)", 0),
                ("INSERT INTO child VALUES(-1)", "-ERR FOREIGN KEY constraint failed")]):
            insert = "INSERT INTO t VALUES(NULL) RETURNING a"
            # Only after some work without a failure do writes share a commit.
            replies = self.client.all(*(["EXECUTE", script] for script in [long, insert, insert, sql, insert]))
            self.assertEqual(replies[1:], [[[3 * n + 1]], [[3 * n + 2]], reply, [[3 * n + 3]]], sql)
        self.assertEqual(*self.digests())

    def test_a_snapshot_has_the_writes_that_wait_for_their_commit(self):
        self.node.stop()
        self.node.start("--snapshot-threshold 50")
        until(lambda: self.node.ask("EXECUTE", ENDLESS + "SELECT i FROM r LIMIT 1 OFFSET 500000") == [[500001]])
        self.assertEqual({self.node.ask("SET", key, "v") for key in range(120)}, {"+OK"})
        until(lambda: self.node.files("snapshot*"))
        self.assertEqual(self.node.counts()["violations"], "0")
        self.node.stop()
        self.node.start()
        until(lambda: self.node.ask("QUERY", "SELECT count(*) FROM kv") == [[120]])

    def test_the_steps_of_a_cached_statement_do_not_add_up(self):
        for _ in range(4):  # Each run takes about a third of the limit.
            self.assertEqual(self.execute(ENDLESS + "SELECT i FROM r LIMIT 1 OFFSET 1000000"), [[1000001]])

    def test_a_cached_statement_does_what_a_new_one_does(self):
        self.execute(FAMILY + "; CREATE TABLE t(a TEXT UNIQUE); INSERT INTO t VALUES('ab'), ('aa')")
        orphan, failed = "INSERT INTO child VALUES(2); DELETE FROM child", "-ERR FOREIGN KEY constraint failed"
        for request, reply in 2 * [
                (["EXECUTE", "SELECT 1"], [[1]]), (["EXECUTE", "SELECT 12"], [[12]]),
                (["EXECUTE", "SELECT ?; SELECT 2", "x"], [[2]]), (["EXECUTE", "SELECT ?;", "y"], [[b"y"]]),
                (["QUERY", "SELECT pow(2, 3)"], [[b"8.0"]]),
                (["EXECUTE", "SELECT pow(2, 3)"], "-ERR pow() depends on the processor, so only a query may use it"),
                (["EXECUTE", "BEGIN; COMMIT"], 0),
                (["EXECUTE", "BEGIN; SELECT 1"], "-ERR a transaction cannot stay open: each command is one"),
                (["EXECUTE", "COMMIT"], "-ERR transactions cannot be opened or ended: each command is one"),
                (["EXECUTE", "SELECT count(*) FROM t WHERE a GLOB ?", "ab*"], [[1]]),
                (["EXECUTE", "SELECT count(*) FROM t WHERE a GLOB ?", "*"], [[2]]),
                (["EXECUTE", f"PRAGMA foreign_keys = OFF;{orphan}; SELECT 1"], [[1]]), (["EXECUTE", orphan], failed),
                (["QUERY", "SELECT * FROM parent"], [[1]]),
                (["EXECUTE", "ALTER TABLE parent ADD n DEFAULT 7"], 0), (["QUERY", "SELECT * FROM parent"], [[1, 7]]),
                (["EXECUTE", f"ALTER TABLE parent DROP n;SELECT * FROM parent;{orphan}"], failed),
                (["EXECUTE", "SELECT * FROM parent;"], [[1, 7]]), (["EXECUTE", "ALTER TABLE parent DROP n"], 0)]:
            self.assertEqual(self.client(request), reply, request)
        self.assertEqual(*self.digests())

    def test_a_trigger_is_judged_when_it_is_made_and_a_view_when_a_write_uses_it(self):
        self.assertEqual(self.execute("CREATE TABLE log(a); CREATE INDEX i ON log(a); CREATE TABLE t(a); "
                                      "CREATE VIEW v AS SELECT pow(2, 3)"), 0)
        trigger = "CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO log(a) VALUES({}); END"
        self.assertIn("log() depends on the processor", self.execute(trigger.format('"log"(new.a)')))
        self.assertEqual(self.execute(trigger.format("'log(1)' /* log(1) */") + "; INSERT INTO t VALUES(1)"), 2)
        self.assertIn("pow() depends on the processor", self.execute("INSERT INTO t SELECT * FROM v"))
        self.assertEqual(self.client(["QUERY", "SELECT * FROM v"]), [[b"8.0"]])

    def test_a_pipeline_takes_effect_in_order(self):
        replies = self.client.all(*(request for n in range(500) for request in
                                    [f"SET k {n}", f"SET k {n}x", "nonsense", "GET k"]))
        self.assertEqual(replies[3::4], [b"%dx" % n for n in range(500)])

    def test_pipelines_that_overfill_the_service_wait_for_their_turn(self):
        sockets = [self.enterContext(contextlib.closing(self.node.socket())) for _ in range(30)]
        for request, reply in (b"SET k v\r\n", b"+OK\r\n"), (b"GET other\r\n", b"$-1\r\n"):
            with self.node.frozen():
                for sock in sockets:
                    sock.sendall(200 * request)
            for sock in sockets:
                with sock.makefile("rb") as replies:
                    self.assertEqual({replies.readline() for _ in range(200)}, {reply})

    def test_inline_oversized_and_malformed_requests(self):
        def replies(*pieces):
            with contextlib.closing(self.node.socket()) as sock:
                for piece in pieces:
                    sock.sendall(piece)
                sock.shutdown(socket.SHUT_WR)
                return b"".join(iter(lambda: sock.recv(1 << 16), b"")).decode().split("\r\n")[:-1]
        get = b"*2\r\n$3\r\nGET\r\n$3\r\na b\r\n"
        self.assertEqual(replies(b"\r\n*0\r\nset 'a b' \"\\x41\\t\\\"\"\n", *(bytes([byte]) for byte in get)),
                         ["+OK", "$3", 'A\t"'])
        too_big, *rest = replies(b"*3\r\n$3\r\nSET\r\n$3\r\na b\r\n$9000000\r\n", 9000000 * b"x", b"\r\n" + get)
        self.assertEqual((too_big[:4], rest), ("-ERR", ["$3", 'A\t"']))
        for wrong, why in [(b"*x\r\n", "multibulk length"), (b"*1\r\n$-1\r\n", "bulk length"),
                           (b"*1\r\n$1\r\nab\r\n", "CRLF"), (b"GET 'a\n", "quotes"),
                           (b"post / HTTP/1.1\r\n", "HTTP"), (b"Host: a\r\n", "HTTP")]:
            reply, = replies(wrong + b"SET k v\r\n")
            self.assertIn(why, reply)
        self.assertEqual(self.client("GET k"), "$-1")

    def test_a_query_with_json_changes_no_later_result(self):
        for _ in range(2):
            self.assertRegex(str(self.execute("JSON", "CREATE TABLE u(a DEFAULT(pow(2, 3)), CHECK(? NOT IN ()))", 1)),
                             "^-ERR")
            self.assertEqual(self.client(["QUERY", "JSON", "SELECT ?", 1]), [[1]])

    def test_parameters_in_json_have_types(self):
        for given, typed in [(1, b"1"), (2.5, b"2.5"), ('"1"', b"'1'"), ("null", b"NULL"), ("[1]", b"'[1]'")]:
            self.assertEqual(self.execute("json", "SELECT quote(?)", given), [[typed]])
        self.assertEqual(self.execute("SELECT quote(?)", 1), [[b"'1'"]])
        self.assertEqual(self.client(["QUERY", "JSON", "SELECT count(*) > ?", 0]), [[1]])
        self.assertIn("not JSON", self.execute("JSON", "SELECT ?", "fig"))
        self.assertIn("syntax error", self.execute("JSON"))

    def test_a_table_is_rebuilt_without_losing_children(self):
        self.execute(FAMILY)
        self.assertIn("PRAGMA foreign_keys = OFF", self.execute(REBUILD))
        self.assertEqual(self.execute(f"PRAGMA foreign_keys = OFF; BEGIN; {REBUILD}; PRAGMA foreign_key_check; COMMIT; "
                                      "SELECT * FROM child"), [[1]])
        self.assertEqual(self.execute("DELETE FROM parent; SELECT * FROM child"), [])
        self.assertEqual(*self.digests())

    def test_a_write_just_under_the_limit_of_memory_takes_effect_once(self):
        sort = ENDLESS + "SELECT count(DISTINCT printf('%-100000d', i)) FROM (SELECT i FROM r LIMIT 1400)"
        self.assertEqual(self.execute(f"CREATE TABLE t(a); INSERT INTO t VALUES(1); {sort}"), [[1400]])
        self.assertEqual(self.execute("INSERT INTO t VALUES(2); SELECT * FROM t"), [[1], [2]])
        self.assertEqual(*self.digests())

    def test_a_query_that_fails_leaves_nothing_behind(self):
        wide = "SELECT " + ", ".join(f"zeroblob({16000000 - i}) || ''" for i in range(20))
        for sql, why in (wide, "too much memory"), ("BEGIN", "is one"), ("VACUUM INTO 'other.db'", "must not write"):
            self.assertIn(why, self.client(["QUERY", sql]))
            self.assertEqual(self.client("SET k v"), "+OK")

    def test_a_slow_query_ends_with_its_client_or_its_time(self):
        with contextlib.closing(TypedClient(self.node.socket())) as leaving:
            leaving.send(["QUERY", SLOW])
            leaving.sock.shutdown(socket.SHUT_WR)
            self.assertIn("has closed", leaving.reply())
        before = self.node.cpu_seconds()
        self.client.send(["QUERY", SLOW])
        until(lambda: self.node.cpu_seconds() > before + 0.1)
        with self.node.frozen():
            time.sleep(4.5)  # The limit is on the clock, so this only spares the processor.
        self.assertIn("5 seconds", self.client.reply())

    def test_the_running_digest_follows_random_statements(self):
        self.execute("CREATE TABLE t(a INTEGER PRIMARY KEY AUTOINCREMENT, b REAL UNIQUE, c); "
                     "CREATE TABLE u(a REAL, b TEXT, c NUMERIC, PRIMARY KEY(c, a)) WITHOUT ROWID; "
                     "CREATE TABLE v(a, b REAL, s AS (a || b) STORED, c REFERENCES t ON DELETE CASCADE); "
                     "CREATE TABLE w(a INTEGER PRIMARY KEY, b REAL UNIQUE, c); "
                     "CREATE TRIGGER g AFTER DELETE ON u BEGIN INSERT INTO v(a, b) VALUES(old.a, old.c); END")
        values = ["NULL", "0", "1", "2", "3", "2.0", "-0.0", "2.5", "'2'", "''", "'text'", "x'00'", "zeroblob(5000)",
                  "9007199254740993", "1e300"]
        forms = 4 * ["INSERT OR {how} INTO {t}(a, b, c) VALUES({x}, {y}, {z}), ({y}, {z}, {x})",
                     "UPDATE OR {how} {t} SET {c} = {x} WHERE a IS {y} OR b IS {z}"] + [
            "INSERT INTO {t}(a, b, c) VALUES({x}, {y}, {z}) ON CONFLICT DO UPDATE SET {c} = {z}",
            "DELETE FROM {t} WHERE {c} IS {x}", "DELETE FROM {t}", "INSERT OR {how} INTO w SELECT * FROM t",
            "ALTER TABLE {t} ADD d REAL DEFAULT {x}", "ALTER TABLE {t} DROP d"]
        seed = int(os.environ.get("SEED", 1))
        pick, seen = random.Random(seed).choice, set()
        for _ in range(int(os.environ.get("ROUNDS", 30))):
            batch = [pick(forms).format(t=pick("tuvw"), c=pick("abc"), x=pick(values), y=pick(values), z=pick(values),
                                        how=pick(["REPLACE", "IGNORE", "FAIL", "ABORT"])) for _ in range(20)]
            self.client.all(*(["EXECUTE", sql] for sql in batch))
            running, anew = self.digests()
            self.assertEqual(running, anew, batch)
            seen.add(running)
        self.assertGreater(len(seen), 20)

    def test_the_digest_follows_rows_that_are_older_than_a_column(self):
        self.execute("CREATE TABLE t(a); INSERT INTO t VALUES(1), (2); ALTER TABLE t ADD b DEFAULT 7")
        self.assertEqual(self.execute("ALTER TABLE t RENAME TO u"), 0)
        self.assertEqual(self.execute("DELETE FROM u WHERE a = 1; SELECT * FROM u"), [[2, 7]])
        self.assertEqual(*self.digests())


def plain_answer(db, sql, parameters):
    """Runs a statement in plain SQLite, and returns the reply that a node must give."""
    def encoded(value):
        if isinstance(value, float):
            value, = db.execute("SELECT CAST(? AS TEXT)", [value]).fetchone()
        return "$-1" if value is None else value

    before = db.total_changes
    try:
        with db:
            db.execute("BEGIN")
            cursor = db.execute(sql, parameters)
            rows = [[*map(encoded, row)] for row in cursor]
        return rows if cursor.description else db.total_changes - before
    except sqlite3.Error as error:
        return f"-ERR {error}"


class Three(ClusterTest):
    client, number = None, 0

    def leader(self, nodes):
        return until(lambda: [node for node in nodes if node.ask("QUERY", "SELECT 1") == [[1]]])[0]

    def write(self, nodes, n):
        until(lambda: self.leader(nodes).ask("EXECUTE", "REPLACE INTO t VALUES(?, 'x' || ?)", n, n) == 1)

    def level(self, nodes):
        until(lambda: len(states := {node.state() for node in nodes}) == 1 and states.pop()[2] == "serving")

    def once(self, nodes, verb, *words):
        """Returns the reply to a request, or None if it has taken effect and a change of leader has lost the reply."""
        self.number += 1
        *typed, script = words[:1 + (words[0] == "JSON")]
        mark = f"INSERT INTO kv VALUES({self.number}, ''); " * (verb == "EXECUTE")
        while True:
            reply = self.client([verb, *typed, mark + script, *words[len(typed) + 1:]]) if self.client else "-MOVED"
            if not str(reply).startswith(("-MOVED", "-CLUSTERDOWN", "-UNKNOWN", "-ERR too much in flight")):
                return None if "kv.key" in str(reply) else reply - bool(mark) if isinstance(reply, int) else reply
            self.client = self.enterContext(contextlib.closing(TypedClient(self.leader(nodes).socket())))

    def restart(self, nodes, node, flags):
        self.client = None
        node.stop()
        node.start(flags, peers(nodes))
        self.level(nodes)

    def test_varied_statements_give_what_plain_sqlite_gives(self):
        nodes, flags = [SqlNode(self, id) for id in (1, 2, 3)], "--snapshot-threshold 300 --handover timeout"
        for node in nodes:
            node.start(flags, peers(nodes))
        until(lambda: self.once(nodes, "EXECUTE", "JSON", "SELECT 1") == [[1]])
        plain = self.enterContext(contextlib.closing(sqlite3.connect("", isolation_level=None, cached_statements=0)))
        plain.text_factory = bytes
        plain.executescript(f"PRAGMA foreign_keys = ON; {SCHEMA}")
        self.once(nodes, "EXECUTE", SCHEMA)
        seed, succeeded = int(os.environ.get("SEED", 1)), 0
        for n, (verb, sql, parameters, refusal) in zip(range(3000), statements(seed)):
            reply = self.once(nodes, verb, "JSON", sql, *map(json.dumps, parameters))
            if not (refusal and str(reply).startswith("-ERR") and refusal in reply):
                self.assertIn(reply, [plain_answer(plain, sql, parameters), None], (seed, n, sql, parameters))
                succeeded += not isinstance(reply, str)
            if n % 1000 == 500:  # From here on, this replica's connection has another past than the others'.
                self.restart(nodes, nodes[n // 1000], flags)
        self.assertGreater(succeeded, 1800)
        for table, in plain.execute("SELECT name FROM sqlite_schema WHERE type = 'table'").fetchall():
            sql = f"SELECT * FROM {table.decode()}"
            self.assertEqual(self.once(nodes, "QUERY", sql), plain_answer(plain, sql, []))
        self.level(nodes)
        self.assertEqual([node.id for node in nodes if "diverged" in node.log.read_text()], [])

    def in_version_0(self, *scripts):
        """Runs `scripts` before the third member has ever been up. Returns the nodes once all use a later version."""
        *first, last = nodes = [SqlNode(self, id) for id in (1, 2, 3)]
        flags = "--handover timeout --founding majority"
        for node in first:
            node.start(flags, peers(nodes))
        until(lambda: self.once(first, "EXECUTE", "") == 0)
        self.assertIn("JSON is refused", self.once(first, "EXECUTE", "JSON", "SELECT 1"))
        for script in scripts:
            self.once(first, "EXECUTE", script)
        last.start(flags, peers(nodes))
        until(lambda: self.once(nodes, "EXECUTE", "JSON", "SELECT 1") == [[1]])
        self.level(nodes)
        return nodes

    def test_commands_of_version_0_keep_their_meaning(self):
        # Version 0 runs the second and the third, which later ones refuse, and refuses the fourth.
        nodes = self.in_version_0(FAMILY, REBUILD, "INSERT INTO parent(name) VALUES(pow(2, 3))",
                                  "ALTER TABLE child ADD n CHECK(n > 0)")
        for node in nodes:
            before = node.state()[1]
            self.restart(nodes, node, "--handover timeout")
            self.assertEqual(node.state()[1], before)
        self.assertEqual(self.once(nodes, "QUERY", "SELECT count(*), 1 IN child FROM parent"), [[2, 0]])
        self.assertIn("processor", self.once(nodes, "EXECUTE", "SELECT pow(2, 3)"))
        self.assertEqual([node.id for node in nodes if "diverged" in node.log.read_text()], [])

    def test_a_schema_of_version_0_is_not_judged_again(self):
        nodes = self.in_version_0(INHERITED)
        for node in nodes:
            self.restart(nodes, node, "--handover timeout --snapshot-threshold 10")
        for _ in range(2):
            for sql, rows in [("INSERT INTO fired VALUES(100); SELECT * FROM log", [[b"2.0"]]),
                              ("INSERT INTO log SELECT * FROM seen RETURNING *", [[b"8.0"]]),
                              ("INSERT INTO kept(a) VALUES(1) RETURNING b, c", [[b"1.0", b"0.0"]]),
                              ("UPDATE kept SET a = 1.0; ALTER TABLE kept ADD d; ALTER TABLE kept DROP d; "
                               "ALTER TABLE fired ADD d; ALTER TABLE fired DROP d; REINDEX; SELECT 1", [[1]]),
                              ("CREATE VIEW IF NOT EXISTS seen AS SELECT pow(2, 3); DELETE FROM log; SELECT 1", [[1]])]:
                self.assertEqual(self.once(nodes, "EXECUTE", sql), rows, sql)
            for sql in ["INSERT INTO fired VALUES(log10(2))", "WITH seen AS (SELECT pow(2, 3)) SELECT * FROM seen",
                        "CREATE VIEW v AS SELECT [POW] /* ' */ (2, 3)", "ALTER TABLE kept ADD d CHECK(ln(d) > 0)",
                        "CREATE TRIGGER h AFTER INSERT ON log BEGIN SELECT log10(2); END",
                        "CREATE VIEW v AS SELECT tan(1); INSERT INTO log SELECT * FROM v"]:
                self.assertIn("depends on the processor", self.once(nodes, "EXECUTE", sql), sql)
            self.restart(nodes, self.leader(nodes), "--handover timeout")
        self.assertEqual([node.id for node in nodes if "diverged" in node.log.read_text()], [])

    def test_a_cluster_comes_from_0_9_and_goes_back(self):
        nodes, old = [SqlNode(self, id) for id in (1, 2, 3)], str(release("0.9") / "bin")
        for node in nodes:
            node.start("--handover timeout", peers(nodes), PATH=old)
        until(lambda: self.once(nodes, "EXECUTE", "") == 0)
        self.level(nodes)
        self.once(nodes, "EXECUTE", "CREATE TABLE t(n INTEGER PRIMARY KEY, x); CREATE VIEW v AS SELECT pow(2, 3)")
        for node in nodes:
            self.restart(nodes, node, "--handover timeout --snapshot-threshold 10")
        for n in range(20):
            self.write(nodes, n)
        for n, node in enumerate(nodes, 20):
            node.stop()
            node.start("--handover timeout", peers(nodes), PATH=old)
            self.write(nodes, n)
            self.level(nodes)
            # No version of this command is refused for the sake of an older member.
            self.client = None
            self.assertIn("processor", self.once(nodes, "EXECUTE", "INSERT INTO t(x) SELECT * FROM v"))
        self.assertEqual(self.once(nodes, "QUERY", "SELECT count(*), v.* FROM t, v"), [[23, b"8.0"]])

    def test_only_all_three_found_a_cluster_and_a_follower_redirects(self):
        nodes = [SqlNode(self, id) for id in (1, 2, 3)]
        for node in nodes[:2]:
            node.start("", peers(nodes))
        stays(lambda: all(node.ask("SET", "k", "v").startswith("-CLUSTERDOWN") for node in nodes[:2]),
              "two nodes without a cluster", 3)
        nodes[2].start("", peers(nodes))
        until(lambda: self.leader(nodes).ask("SET", "k", "v") == "+OK")

        def redirects():
            leader = self.leader(nodes)
            return nodes[leader.id % 3].ask("GET", "k") == f"-MOVED 0 {leader.at}"
        until(redirects)

    def test_bugs_in_the_leader_cost_no_write_and_no_process(self):
        nodes = [SqlNode(self, id) for id in (1, 2, 3)]
        for node in nodes:
            node.start("--snapshot-threshold 20", peers(nodes))
        until(lambda: self.leader(nodes).ask("EXECUTE", "CREATE TABLE IF NOT EXISTS t(n INTEGER PRIMARY KEY, x)") == 0)
        for n in range(30):
            self.write(nodes, n)
        until(lambda: all(node.files("snapshot*") for node in nodes))
        bugs = [("kv/apply", "overrun(16)", "violation=(canary|slot_guard)"),
                ("kv/apply", "double_free", "violation=(double_free|use_after_free)"),
                ("kv/stray", "return(use_after_free)", "violation=use_after_free")]
        for n, (site, bug, report) in enumerate(bugs, 30):
            self.leader(nodes)
            self.level(nodes)
            victim = self.leader(nodes)
            seen, restarts = len(victim.log.read_text()), victim.counts()["restarts"]
            self.arm(victim, site, f"1*{bug}")
            with contextlib.suppress(ConnectionError):
                # The write is never acknowledged. An error means that a busy machine has moved the leadership.
                self.assertRegex(str(victim.ask("EXECUTE", "INSERT INTO t VALUES(?, 'x' || ?)", n, n)), "^-")
                self.write(nodes, n)
            until(lambda: victim.counts()["restarts"] != restarts)
            self.assertRegex(victim.log.read_text()[seen:], report)
        self.leader(nodes)
        self.level(nodes)
        # An entry is committed before it is applied, so the three that met the bugs are there too.
        self.assertTrue(all(node.runs() for node in nodes))
        self.assertEqual(self.leader(nodes).ask("QUERY", "SELECT * FROM t"), [[n, b"x%d" % n] for n in range(33)])

    def test_a_member_reads_its_snapshot_once_and_refuses_a_corrupt_one(self):
        nodes = [SqlNode(self, id) for id in (1, 2, 3)]
        for node in nodes:
            node.start("--snapshot-threshold 20", peers(nodes))
        self.once(nodes, "EXECUTE", "CREATE TABLE t(n INTEGER PRIMARY KEY, x); INSERT INTO t VALUES(-1, '')")
        size, member = 24 << 20, nodes[0]
        for n in range(24):
            self.once(nodes, "EXECUTE", f"INSERT INTO t VALUES({n}, zeroblob({1 << 20}))")

        def has_whole_snapshot():
            self.write(nodes, -1)
            with contextlib.suppress(FileNotFoundError, ValueError):
                return max(member.files("snapshot-*[0-9]")).stat().st_size > size
        until(has_whole_snapshot)
        self.level(nodes)
        self.restart(nodes, member, "")
        self.assertLess(int(member.proc("io").read_text().split()[1]), 2 * size)

        member.stop()
        with open(max(member.files("snapshot-*[0-9]")), "r+b") as snapshot:
            snapshot.seek(size // 2)
            snapshot.write(b"damage")
        member.start("", peers(nodes))
        self.level(nodes)

    def test_an_underrun_in_every_apply_on_every_node_is_tolerated(self):
        nodes = [SqlNode(self, id) for id in (1, 2, 3)]
        for node in nodes:
            node.start("", peers(nodes), RGUARD_FAILPOINTS="kv/stray=return(underrun)[index>=10]")
        until(lambda: self.leader(nodes).ask("EXECUTE", "CREATE TABLE IF NOT EXISTS t(n INTEGER PRIMARY KEY, x)") == 0)
        for n in range(30):
            self.write(nodes, n)
        self.level(nodes)
        self.assertEqual(self.leader(nodes).ask("QUERY", "SELECT count(*) FROM t"), [[30]])
        for node in nodes:
            self.assertGreater(int(node.counts()["tolerated"]), 10)
            self.assertIn("a bug is tolerated", node.log.read_text())


class Usage(ClusterTest):
    def test_the_flags_of_0_9_are_taken(self) -> None:
        node = SqlNode(self).start("--repair never --defaults library --watch on --guilty x --handover gasp")
        until(lambda: node.ask("SET", "a", "1") == "+OK")

    def test_bad_flags_are_named(self):
        node = SqlNode(self)
        self.expect(0, "^usage", "example-sqlite --help")
        self.expect(64, "missing --dir, .*--peers or --address", "example-sqlite --id 1")
        self.expect(64, "--colour: no such option", node.line("--colour red"))
        self.expect(64, "--election x: not a number", node.line("--election x"))
        self.expect(64, "expected ID=HOST:PORT", node.line("", "--peers 1"))
        self.expect(64, "example or library", node.line("--defaults none"))
        self.expect(1, r"\A.*not a loopback address.*\n?\Z", node.line(f"--listen 0.0.0.0:{node.port}"))
