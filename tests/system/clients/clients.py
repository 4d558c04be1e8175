# SPDX-License-Identifier: Apache-2.0
"""Redis clients, given nothing but an address. Those for a cluster start at a follower, and outlive the leader."""
import contextlib
import os
import subprocess
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import redis
from cluster import PATIENCE, PROTECTED, TypedClusterTest, until

SCRIPT = Path(__file__).resolve().with_name("clients.js")


class Clients(TypedClusterTest):
    def follower(self):
        """Once it knows the leader."""
        self.first = self.cluster(["--election 1000"] * 3)
        node = self.nodes[self.first.id % 3]
        until(lambda: self.first.ask("PERSIST a") == ":0" and self.first.at in node.ask("GET a"))
        return node

    def use(self, r):
        large = os.urandom(3_000_000)
        self.assertEqual([r.set("a", 1, ex=900, nx=True), r.set("a", 2, nx=True), r.incr("a")], [True, None, 2])
        self.assertGreater(r.ttl("a"), 0)
        r.mset({f"{{k}}{i}": i for i in range(100)})
        self.assertEqual(r.mget("{k}1", "{k}none"), [b"1", None])
        self.assertEqual(len(set(r.scan_iter("{k}*"))), 100)
        self.assertEqual(r.pipeline().set("b", 1).incrbyfloat("b", 0.5).get("b").execute(), [True, 1.5, b"1.5"])
        self.assertTrue(r.set("large", large) and r.getdel("large") == large)
        self.assertRaises(redis.ResponseError, r.set, "large", large * 3)
        r.set("brief", 1, px=5)
        until(lambda: r.get("brief") is None)

    def test_redis_py(self):
        def add_one(pipe):
            n = int(pipe.get("n") or 0)
            pipe.multi()
            pipe.set("n", n + 1)
        self.alone()
        with redis.Redis(self.node.host, self.node.port) as r, ThreadPoolExecutor(4) as pool:
            self.use(r)
            list(pool.map(lambda _: r.transaction(add_one, "n"), range(100)))
            self.assertEqual([r.get("n"), r.info()["role"]], [b"100", "leader"])

    def test_redis_py_with_tls_and_a_user(self):
        self.alone(PROTECTED)
        with redis.from_url(f"rediss://write:secret@{self.node.at}", ssl_ca_certs="node.pem") as r:
            self.use(r)

    def test_redis_py_cluster(self):
        def written():
            # IndexError: redis-py 4.3 goes on taking the new leader for a replica.
            with contextlib.suppress(redis.RedisError, redis.exceptions.RedisClusterException, IndexError):
                return r.set("after", 1)
        node = self.follower()
        with redis.RedisCluster(node.host, node.port) as r:
            self.use(r)
            self.assertEqual([len(r.cluster_nodes()), len(r.cluster_shards())], [3, 1])
            self.lead(node)
            self.assertEqual(r.incr("a"), 3)
            node.kill()
            until(written)
            self.assertEqual(r.get("a"), b"3")

    def javascript(self, library):
        self.alone()
        self.expect(0, "done", f"node {SCRIPT} {library} plain {self.node.at}")
        node = self.follower()
        others = [other.at for other in self.nodes if other is not node]
        with subprocess.Popen(["node", SCRIPT, library, "cluster", node.at, *others], text=True, stdin=subprocess.PIPE,
                              stdout=subprocess.PIPE) as client:
            for event in lambda: self.lead(node), node.kill:
                self.assertEqual(client.stdout.readline(), "ready\n")
                event()
                print(file=client.stdin, flush=True)
            self.assertEqual(client.communicate(timeout=2 * PATIENCE)[0], "done\n")

    def test_node_redis(self):
        self.javascript("redis")

    def test_ioredis(self):
        self.javascript("ioredis")

    def test_redis_benchmark(self):
        self.alone()
        said = self.expect(0, "^", f"redis-benchmark -h {self.node.host} -p {self.node.port} -q -n 1000 "
                           "-t ping,set,get,incr,mset")
        self.assertEqual(said.count("requests per second"), 6, said)
        self.assertNotRegex(said, "(?i)error|warning")


unittest.main()
