/* SPDX-License-Identifier: Apache-2.0 */
/* A replica comes back with a tail that nobody else has, and has to catch up. */
#include <stdio.h>

#include <stdlib.h>
#include <string.h>

#include "cluster.h"
#include "raftlog/replica/replica.h"
#include "unit.h"

static void on_cancelled(void *user, int status, void *result, uint64_t index)
{
    unsigned *acked = user;
    (void)result;
    (void)index;
    *acked += status == 0;
}

#define COMMON 600u /* 2.4 MB: three frames, and the tail begins in none of the first two */
#define TAIL   25u

/* What all have in common is more than one frame, so that the leader's first frames end before the
 * tail does. libraft 0.15 takes the leader's whole commit index from each of them. */
TEST(test_old_leader_comes_back_with_a_tail)
{
    struct cluster c;
    unsigned acked = 0;
    cluster_init(&c, 3);
    c.election_ms = CLUSTER_NEVER_MS;
    c.command_bytes = 4000;
    cluster_found(&c);
    cluster_commit(&c, COMMON, 1);
    AWAIT(&c, cluster_has_converged(&c));
    unsigned old = (unsigned)cluster_leader(&c), one = (old + 1) % 3, other = (old + 2) % 3;
    cluster_down(&c, one);
    cluster_down(&c, other);
    uint64_t last = cluster_info(&c, old).last_index;
    assert_int_equal(cluster_propose(&c, old, TAIL, 1000, on_cancelled, &acked), TAIL);
    AWAIT(&c, rguard__stored(&c.nodes[old].raft) == last + TAIL);
    assert_true(cluster_info(&c, old).applied_index <= last);
    cluster_down(&c, old);
    assert_int_equal(acked, 0);

    cluster_up(&c, one);
    cluster_up(&c, other);
    cluster_elect(&c, one);
    cluster_commit(&c, COMMON, 2);
    for (int life = 0; life < 2; life++) {
        cluster_up(&c, old);
        AWAIT(&c, cluster_has_converged(&c));
        assert_int_equal(cluster_info(&c, old).violations, 0);
        cluster_down(&c, old);
    }
    cluster_destroy(&c);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
