/* SPDX-License-Identifier: Apache-2.0 */
/* Tests what the peer table keeps and forgets. */

#include "shell.h"
#include "unit.h"

static struct shell s;
static struct rguard_peers *const ps = &s.rep.peers;

static int setup(void **state)
{
    (void)state;
    shell_init_unmet(&s, 1, 3);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    shell_fini(&s);
    return 0;
}

TEST_WITH(a_restart_clears_what_a_lost_connection_keeps, setup, teardown)
{
    struct rguard_peer_state *c = shell_meet(&s, 2, 2000);
    c->boot.read.acked = c->sent_snapshot = 7;

    s.net.peers[0].nonce = 0;
    assert_null(rguard__peer_state(ps, 2));
    s.net.peers[0].nonce = 2000;
    assert_int_equal(rguard__peer_record(ps, 2)->boot.read.acked, 7);
    assert_true(rguard__peer_has_greeted(ps, 2));

    s.net.peers[0].nonce = 2002;
    assert_ptr_equal(rguard__peer_record(ps, 2), c);
    assert_int_equal(c->boot.read.acked, 0);
    assert_int_equal(c->sent_snapshot, 7);
    assert_int_equal(rguard__peer_status(ps, 2), RGUARD_PEER_UNKNOWN);
    assert_false(rguard__peer_has_greeted(ps, 2));
    assert_true(rguard__peer_has_ever_greeted(ps, 2));
}

TEST_WITH(a_full_table_gives_up_only_a_disconnected_peer, setup, teardown)
{
    shell_meet(&s, 2, 2000);
    for (uint64_t id = 100; ps->n_states < RGUARD_CHANNEL_MAX_PEERS; id++) {
        rguard__peer_record(ps, id)->sent_snapshot = 7;
    }
    assert_int_equal(shell_meet(&s, 3, 3000)->sent_snapshot, 0);
    assert_non_null(rguard__peer_state(ps, 2));
    assert_null(rguard__peer_find(ps, 100));
    assert_non_null(rguard__peer_find(ps, 101));
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
