# SPDX-License-Identifier: Apache-2.0
"""Random commands go to redis-server and to both engines, and must get the same replies.

RGUARD_TEST_SEEDS=1000 is the long form.
"""
import os
import random
import subprocess

from cluster import KvNode, TypedClusterTest, needs, until

SEEDS = int(os.environ.get("RGUARD_TEST_SEEDS", 4))
KEYS = ["a", "b", "ab", "a\0b", "{a}]", "k" * 512]
ODD = ["", "x", "0", "-1", "01", "+1", " 1", "-0", 2**63 - 1, -2**63, 2**63]
FORMS = """GET k|SET k v|SET k v o|SET k v o o|SET k v o o o|SETNX k v|SETEX k s v|PSETEX k ms v|GETSET k v|GETDEL k
GETEX k|GETEX k o|GETEX k o o|MGET k k k|MSET k v k v|MSETNX k v k v|APPEND k v|STRLEN k|GETRANGE k n n|SETRANGE k i v
INCR k|DECR k|INCRBY k n|DECRBY k n|INCRBYFLOAT float f|DEL k|UNLINK k k|EXISTS k k|TOUCH k|TYPE k|RENAME k k
RENAMENX k k|COPY k k|COPY k k replace|EXPIRE k s|EXPIRE k s c|PEXPIRE k ms c c|EXPIREAT k at c|PEXPIREAT k msat
PERSIST k|TTL k|PTTL k|EXPIRETIME k|PEXPIRETIME k|PING|ECHO v|SELECT 0|UNWATCH""".replace("\n", "|").split("|")
OUTSIDE = ["KEYS p", "SCAN 0 match p COUNT 1000", "SCAN 0 COUNT 1000 TYPE hash", "SCAN x", "SCAN 0 COUNT 0", "EXEC",
           "DISCARD", "CLIENT GETNAME", "CLIENT SETNAME c", "FLUSHDB async", "FLUSHALL x",
           "COMMAND GETKEYS MSET k v k v"]
SLACK = {"TTL": 60, "EXPIRETIME": 60, "PTTL": 60_000, "PEXPIRETIME": 60_000}


class Dice(random.Random):
    def words(self, form):
        return [word for part in form.split() for word in self.fill(part)]

    def fill(self, part):
        if part == "o":
            return self.words(self.choice("NX|xx|GET|KEEPTTL|PERSIST|EX s|px ms|EXAT at|PXAT msat|EX".split("|")))
        far = self.randrange(1, 10**7) * 1000 + 4 * 10**9 * part.endswith("at")  # no deadline passes during the test
        times = [far * (1000 if part.startswith("ms") else 1)] * 9 + [0, -5, "x", 2**63]
        return [self.choice({
            "k": KEYS, "v": [self.choice(ODD), self.randrange(99), self.randbytes(self.choice([3, 3, 99, 17000]))],
            "n": [self.choice(ODD), *range(-4, 5)], "i": [-1, 0, 2, 30, "x"], "f": [0.25, -1.5, "1e2", 3, "x", "inf"],
            "s": times + [2**62], "ms": times, "at": times + [7], "msat": times + [7], "c": "NX XX gt LT no".split(),
            "p": ["".join(self.choices("**?ab[]^-\\k", k=self.randrange(1, 6)))]}.get(part, [part]))]

    def command(self):
        words = self.words(self.choice(FORMS))
        return self.choice([words] * 60 + [words[:-1] or words, words + ["x"], ["FLUSHALL"]])

    def requests(self):
        roll = self.random()
        if roll < 0.1:
            steps = [self.command() for _ in range(self.randrange(6))]
            return [["MULTI"], *steps, [self.choice(["EXEC"] * 5 + ["DISCARD"])]]
        if roll < 0.2:
            return [["MGET", *KEYS], ["DBSIZE"], self.words(self.choice(OUTSIDE + OUTSIDE[:2] * 5))]
        return [self.command()]


def same(request, ours, theirs, steps=()):
    name = request[0]
    if isinstance(ours, int) and isinstance(theirs, int) and min(ours, theirs) > 0:
        return abs(ours - theirs) <= SLACK.get(name, 0)
    if not isinstance(ours, list) or not isinstance(theirs, list) or len(ours) != len(theirs):
        return ours == theirs
    if name == "EXEC":
        return all(map(same, steps, ours, theirs))
    if name == "SCAN":
        return ours[0] == theirs[0] and sorted(ours[1]) == sorted(theirs[1])
    return sorted(ours) == sorted(theirs) if name == "KEYS" else ours == theirs


class Replies(TypedClusterTest):
    def setUp(self):
        needs("redis-server")
        super().setUp()
        place = KvNode(self)
        server = self.enterContext(subprocess.Popen(
            ["redis-server", "--bind", place.host, "--port", str(place.port), "--save", "", "--logfile", "redis.log"]))
        self.addCleanup(server.kill)
        self.redis = until(lambda: self.connect(place))

    def test_random_commands(self):
        engines = [self.alone(f"--engine {engine} --snapshot-threshold 500") for engine in ("arena", "lmdb")]
        for seed in range(SEEDS):
            dice = Dice(seed)
            for client in self.redis, *engines:
                client.all(f"HELLO {2 + seed % 2}", "FLUSHALL")
            for _ in range(300):
                requests = dice.requests()
                expected = self.redis.all(*requests)
                for client in engines:
                    for request, ours, theirs in zip(requests, client.all(*requests), expected):
                        if not same(request, ours, theirs, requests[1:]):
                            self.fail(f"seed {seed}: {requests!r:.2000}: {ours!r:.500}, not {theirs!r:.500}")
        self.assertEqual([client.info("violations") for client in engines], ["0", "0"])

    def test_corners(self):
        ours = self.alone()
        ours_and_theirs = ours, self.redis
        for lines in ["WATCH none|FLUSHALL|MULTI|PING|EXEC", "SET a 1|WATCH none a|FLUSHDB|MULTI|PING|EXEC",
                      "WATCH none|FLUSHALL|SET a 1|WATCH a|MULTI|PING|EXEC",
                      "INCRBYFLOAT f 0.012345679012345678|INCRBYFLOAT f -0.012345679012345678|GET f",
                      "INCRBYFLOAT g -1e-30|INCRBYFLOAT g 100|INCRBYFLOAT h 0.001000000000000001",
                      "SET a 1|COPY a b DB 0|COPY a b db 0|COPY a b DB 0 REPLACE|COPY a c DB|COPY a c DB x",
                      "COPY a c DB -1|COPY a c DB 99|MULTI|COPY a c DB 0|EXEC", "GETEX|MSET a|INCRBY a",
                      "COMMAND LIST FILTERBY PATTERN GETD?l|COMMAND LIST FILTERBY MODULE x|COMMAND LIST FILTERBY x y"]:
            self.assertEqual(*([client(line) for line in lines.split("|")] for client in ours_and_theirs), lines)

    def test_where_the_keys_are(self):
        for name, arity, _, *keys in self.alone()("COMMAND"):
            if name not in (b"member", b"register"):
                [theirs] = self.redis(["COMMAND", "INFO", name])
                self.assertEqual([arity, *keys[:3]], [theirs[1], *theirs[3:6]], name)
