# SPDX-License-Identifier: Apache-2.0
"""Random SQL for test_sqlite.py, from a grammar in which each <word> stands for one of the texts listed for it."""
import random
import re

SCHEMA = """
CREATE TABLE t(a INTEGER PRIMARY KEY AUTOINCREMENT, b REAL UNIQUE, c);
CREATE TABLE u(a REAL, b TEXT COLLATE NOCASE, c NUMERIC, PRIMARY KEY(c, a)) WITHOUT ROWID;
CREATE TABLE v(a, b TEXT, s AS (a || b) STORED, c REFERENCES t ON DELETE CASCADE ON UPDATE SET NULL);
CREATE TABLE w(a ANY, b TEXT DEFAULT 'none', c ANY CHECK(c IS NOT 3)) STRICT;
CREATE TABLE x(a, b, c)"""

GRAMMAR = {
    "table": list("tuvwx"), "column": list("abc"), "n": list("123"), "how": ["REPLACE", "IGNORE", "FAIL", "ROLLBACK"],
    "constant": ["<n>", "<n>", "<n><n>", "NULL", "0", "-0.0", "2.5", "'2'", "''", "'Text'", "'é'", "x'41'", "1e300",
                 "9007199254740993", "'2024-02-29 12:00'", "'[1,{\"k\":2}]'"],
    "value": ["<constant>", "<constant>", "?"],
    "op": "+ - * / % || & < = >= IS AND OR LIKE GLOB".split(),
    "function": "abs hex length lower quote round sign sqrt ceil trim typeof unicode date julianday json_valid".split(),
    "e": 3 * ["<column>", "<value>"] + [
        "(<e> <op> <e>)", "<function>(<e>)", "CAST(<e> AS <type>)", "coalesce(<e>, <e>)", "substr(<e>, <n>)",
        "CASE WHEN <e> THEN <e> END", "printf('%5.2f', <e>)", "(<e> IN (SELECT <column> FROM <table>))"],
    "type": ["INTEGER", "REAL", "TEXT", "BLOB"], "total": "count sum avg min max total group_concat".split(),
    "math": ["pow(<e>, 0.3)", "exp(<e>)", "sin(<e>)", "log(<e>)", "atan2(<e>, 2)"],
    "join": ["JOIN", "LEFT JOIN", "FULL JOIN"], "set": ["UNION", "UNION ALL", "EXCEPT", "INTERSECT"],
    "constraint": ["", "NOT NULL", "CHECK(d IS NOT <n>)", "COLLATE NOCASE", "REFERENCES t"],
    "select": [
        "SELECT <e>, <e> FROM <table> WHERE <e> ORDER BY <column> DESC LIMIT <n><n>",
        "SELECT DISTINCT <e>, <column> FROM <table>", "SELECT a, b FROM <table> <set> SELECT <e>, c FROM <table>",
        "SELECT <column>, <total>(<e>) FROM <table> GROUP BY 1 HAVING count(*) > ?",
        "SELECT p.a, q.b FROM <table> p <join> <table> q ON p.<column> = q.<column> LIMIT 30",
        "SELECT rank() OVER o, <total>(<column>) OVER o FROM <table> WINDOW o AS (PARTITION BY <column> ORDER BY a)",
        "WITH r(i) AS (SELECT 1 UNION SELECT i + <n> FROM r WHERE i < 9) SELECT i, i * <value> FROM r",
        "SELECT key, atom FROM json_tree(json_array(<value>, json_object('k', <value>)))", "SELECT * FROM view<n>"],
    "write": 3 * ["INSERT OR <how> INTO <table>(a, b, c) VALUES(<value>, <value>, <value>), (<n><n>, <value>, <n>)"] + [
        "INSERT INTO <table>(a, b, c) VALUES(<n>, <value>, <n>) ON CONFLICT DO UPDATE SET b = <e> RETURNING *",
        "INSERT OR <how> INTO <table>(b, c) SELECT * FROM (<select>) LIMIT 4",
        "UPDATE OR <how> <table> SET <column> = substr(<e>, 1, 40) WHERE <e>",
        "UPDATE <table> AS p SET b = q.c FROM <table> q WHERE p.a = q.a",
        "DELETE FROM <table> WHERE <column> <op> <e> RETURNING <column>"],
    "schema": [
        "CREATE INDEX index<n> ON <table>(<column> DESC, lower(<column>))", "DROP INDEX index<n>", "REINDEX",
        "CREATE UNIQUE INDEX index<n> ON <table>(<column>) WHERE <column> > <constant>",
        "CREATE VIEW view<n> AS SELECT <column>, <total>(b) FROM <table> GROUP BY 1", "DROP VIEW view<n>",
        "CREATE TRIGGER trigger<n> AFTER DELETE ON <table> BEGIN INSERT INTO x(a) VALUES(old.<column>); END",
        "CREATE TRIGGER trigger<n> BEFORE UPDATE ON <table> WHEN new.a = <n> BEGIN SELECT raise(ABORT, 'no'); END",
        "DROP TRIGGER trigger<n>", "CREATE TABLE copy<n> AS <select>", "DROP TABLE copy<n>",
        "CREATE TABLE copy<n> AS SELECT * FROM t, u, v, w, x LIMIT 2", "ALTER TABLE copy<n> RENAME TO copy<n>",
        "ALTER TABLE <table> ADD d <type> DEFAULT <constant> <constraint>", "ALTER TABLE <table> DROP d",
        "ALTER TABLE <table> RENAME d TO d<n>", "PRAGMA table_info(<table>)"]}

# Each kind has its weight, verb and text, and the words with which a node may refuse it.
KINDS = [(30, "QUERY", "<select>", None), (3, "QUERY", "SELECT <math> FROM <table>", None),
         (3, "EXECUTE", "<select>", None), (45, "EXECUTE", "<write>", None), (15, "EXECUTE", "<schema>", None),
         (1, "EXECUTE", "UPDATE <table> SET b = <math>", "depends on the processor"),
         (1, "EXECUTE", "UPDATE <table> SET b = random()", "not deterministic"),
         (1, "EXECUTE", "CREATE TABLE copy<n> AS SELECT * FROM t, u, v, w, x, t y LIMIT 2", "at random")]


def statements(seed):
    """Yields a verb, a statement, its parameters, and the words with which it may be refused."""
    dice = random.Random(seed)

    def expand(text):
        return re.sub(r"<(\w+)>", lambda word: expand(dice.choice(GRAMMAR[word[1]])), text)

    while True:
        (_, verb, text, refusal), = dice.choices(KINDS, [kind[0] for kind in KINDS])
        sql = expand(text)
        yield verb, sql, dice.choices([0, 1, 2, -7, 1.5, None, "1", "it's \"é\"", 2 ** 62], k=sql.count("?")), refusal
