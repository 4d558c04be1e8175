# SPDX-License-Identifier: Apache-2.0
"""One of three nodes computes wrong values, with all its own checksums right."""
from cluster import PATIENCE, KvCluster, LibraryTest, until


class Arena(LibraryTest):
    engine = "arena"

    def test_an_engine_that_is_not_deterministic_stops_until_it_is_fixed(self):
        def start_erring():
            starts.append(cluster.start(odd, RGUARD_FAILPOINTS="kv/errs=return(1)"))

        def stopped():
            cluster.write(5)
            if not odd.runs():  # A re-sync ends the process.
                start_erring()
            return "stop" in [event["step"] for event in odd.events("outvoted")]
        cluster, starts = KvCluster(self).found(), []
        odd = cluster.roles()[1]
        odd.kill()
        start_erring()
        until(stopped, seconds=2 * PATIENCE)
        cluster.write(60)
        odd.shows(ladder="poisoned")
        self.assertLessEqual(len(starts), 2)
        self.assertIn("is not deterministic", odd.log.read_text())

        odd.stop()
        seen = len(odd.events("ladder"))
        cluster.start(odd)
        until(lambda: "probation" in [event["to"] for event in odd.events("ladder")[seen:]])
        odd.shows(ladder="serving")
        cluster.check()
        until(lambda: not any(node.files("outvoted-*") for node in cluster.nodes))


class Lmdb(Arena):
    engine = "lmdb"
