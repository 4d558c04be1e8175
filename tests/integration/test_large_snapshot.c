/* SPDX-License-Identifier: Apache-2.0 */
/* A snapshot that is larger than what may wait for one peer: the leader's heartbeats are behind it. */
#include <signal.h>

#include "cluster.h"
#include "unit.h"

TEST(test_large_snapshot)
{
    struct cluster c;
    cluster_init(&c, 3);
    c.election_ms = 2000;
    c.heartbeat_ms = 20;
    c.snapshot_threshold = 100;
    c.snapshot_trailing = 10;
    c.snapshot_bytes = (size_t)100 << 20;
    cluster_found(&c);
    unsigned away = (cluster_await_leader(&c) + 1) % 3;
    cluster_down(&c, away);
    cluster_commit_snapshots(&c, 1);
    cluster_up(&c, away);
    assert_true(cluster_until(&c, cluster_has_converged, 60000));
    cluster_destroy(&c);
}

int main(void)
{
    signal(SIGPIPE, SIG_IGN);
    return run_all_tests(NULL, NULL);
}
