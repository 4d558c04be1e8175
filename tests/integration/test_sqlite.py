# SPDX-License-Identifier: Apache-2.0
"""examples/sqlite as a user meets it: SQL, what is refused, the digest, snapshots, and bugs in the leader."""
import contextlib
import os
import random

from cluster import BIN, ClusterTest, KvNode, peers, until
from resp import TypedClient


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


class Three(ClusterTest):
    def leader(self, nodes):
        return until(lambda: [node for node in nodes if node.ask("QUERY", "SELECT 1") == [[1]]])[0]

    def write(self, nodes, n):
        until(lambda: self.leader(nodes).ask("EXECUTE", "REPLACE INTO t VALUES(?, 'x' || ?)", n, n) == 1)

    def level(self, nodes):
        until(lambda: len(states := {node.state() for node in nodes}) == 1 and states.pop()[2] == "serving")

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
    def test_bad_flags_are_named(self):
        node = SqlNode(self)
        self.expect(0, "^usage", "example-sqlite --help")
        self.expect(64, "are needed", "example-sqlite --id 1")
        self.expect(64, "--colour red: no such option", node.line("--colour red"))
        self.expect(64, "'x' is not a number", node.line("--election x"))
        self.expect(64, "expected ID=HOST:PORT", node.line("", "--peers 1"))
        self.expect(1, "not a loopback address", node.line(f"--listen 0.0.0.0:{node.port}"))
