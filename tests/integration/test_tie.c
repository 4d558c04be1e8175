/* SPDX-License-Identifier: Apache-2.0 */
/* One replica computes one wrong result, and no further fault follows. The others must outvote it,
 * also if one of them was away for long, and also if nothing more is written. */
#include <stdlib.h>

#include "cluster.h"
#include "raftlog/replica/replica.h"
#include "unit.h"

#define QUIET_MS 1000 /* for which something must not happen */
#define LOG_ROOM (1u << 20)
#define COMMAND  (1u << 17)

static struct cluster c;
static unsigned away, wrong, right;

/* ---- an engine that errs once ---------------------------------------------------------------- */

static int (*apply_rightly)(void *user, uint64_t index, const void *cmd, size_t len, void **result);
static bool errs_next[3], repeats;
static uint64_t errs_at[3]; /* The error comes back at this entry, until the node is outvoted. */

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    uint64_t i = 0;
    while (user != &c.nodes[i].engine) {
        i++;
    }
    const uint64_t misread = 100 + i;
    errs_at[i] = errs_next[i] && repeats ? index : errs_at[i];
    const bool has_diverged = c.nodes[i].rep != NULL && c.nodes[i].rep->node.divergence.index != 0;
    const bool errs = errs_next[i] || (index == errs_at[i] && !has_diverged);
    errs_next[i] = false;
    return apply_rightly(user, index, errs ? &misread : cmd, errs ? sizeof misread : len, result);
}

static void prepare(struct test_node *node, struct rguard_replica_options *o)
{
    apply_rightly = node->engine.engine.apply;
    node->engine.engine.apply = apply;
    o->wal_segment_bytes = 1u << 20;
}

/* ---- steps ----------------------------------------------------------------------------------- */

static rguard_replica *replica(unsigned i)
{
    return c.nodes[i].rep;
}

static void up(unsigned i)
{
    cluster_up(&c, i);
    replica(i)->node.env.log_budget = LOG_ROOM;
}

static void write_one(void)
{
    do {
        AWAIT(&c, cluster_has_leader(&c));
    } while (cluster_write(&c, 1, 1) == 0);
}

static void begin(const char *off)
{
    setenv("RGUARD_TEST_OFF", off, 1);
    errs_at[0] = errs_at[1] = errs_at[2] = 0;
    repeats = false;
    cluster_init(&c, 3);
    c.prepare = prepare;
    c.command_bytes = COMMAND;
    for (unsigned i = 0; i < 3; i++) {
        up(i);
    }
    write_one();
    AWAIT(&c, cluster_has_converged(&c));
    wrong = (unsigned)cluster_leader(&c);
    away = (wrong + 1) % 3;
    right = (wrong + 2) % 3;
}

/* Writes until both replicas that run have stored @n more snapshots. */
static void write_snapshots(unsigned n)
{
    for (unsigned writes = 0; n > 0; n--) {
        const uint64_t now = cluster_info(&c, wrong).applied_index;
        while (rguard__snapshot_index(&c.nodes[wrong].raft) <= now ||
               rguard__snapshot_index(&c.nodes[right].raft) <= now) {
            assert_true(++writes < 2000);
            write_one();
            cluster_run(&c, writes > 100 ? 10 : 0);
        }
    }
}

static bool both_have_rebuilt(struct cluster *all)
{
    return all->nodes[wrong].rep->party.step == RGUARD_TIE_HAS_REBUILT &&
           all->nodes[right].rep->party.step == RGUARD_TIE_HAS_REBUILT;
}

/* Tells whether the node @i has a snapshot of its state in the tie, and answers nobody. */
static bool keeps_saved_state(unsigned i)
{
    const uint64_t tie = replica(i)->peers.tie.index;
    return tie != 0 && rguard__snapshot_in_log(&replica(i)->storage) >= tie &&
           !rguard__may_read(replica(i));
}

/* The leader errs while a member is away, and again in its rebuild. Before that, so many @confirmed snapshots
 * replace the log that the member lacks. */
static void long_tie(unsigned confirmed)
{
    begin("");
    cluster_down(&c, away);
    write_snapshots(confirmed);
    errs_next[wrong] = repeats = true;
    (void)cluster_write(&c, 1, 1);
    AWAIT(&c, both_have_rebuilt(&c));
    cluster_run(&c, QUIET_MS);
    assert_true(keeps_saved_state(wrong) && keeps_saved_state(right));
}

static bool all_serve_alike(struct cluster *all)
{
    return cluster_has_converged(all) && cluster_info(all, wrong).ladder == RGUARD_LADDER_SERVING;
}

static void require_decided(void)
{
    AWAIT(&c, all_serve_alike(&c));
    assert_int_equal(replica(wrong)->peers.agreement.diverged, 1);
    assert_int_equal(
        replica(right)->peers.agreement.diverged + replica(away)->peers.agreement.diverged, 0);
}

static int finish(void **state)
{
    (void)state;
    cluster_destroy(&c);
    return unsetenv("RGUARD_TEST_OFF");
}

/* ---- a member returns ------------------------------------------------------------------------ */

/* Once the tie is decided, a confirmed snapshot may bring the member the rest of the way. */
TEST_WITH(test_the_returning_member_decides_from_the_log, NULL, finish)
{
    long_tie(0);
    up(away);
    AWAIT(&c, replica(wrong)->peers.agreement.diverged > 0);
    assert_int_equal(c.nodes[away].engine.restored, 0);
    require_decided();

    write_snapshots(3); /* What was retained goes. */
    for (unsigned i = 0; i < 3; i++) {
        assert_int_equal(rguard__first_withheld(&replica(i)->storage), 0);
        assert_true(rguard_wal_first_index(replica(i)->node.wal) > 1);
    }
}

TEST_WITH(test_it_begins_at_the_last_confirmed_snapshot_also_after_a_restart, NULL, finish)
{
    long_tie(3);
    cluster_down(&c, wrong);
    cluster_down(&c, right);
    for (unsigned i = 0; i < 3; i++) {
        up(i);
    }
    require_decided();
    assert_true(c.nodes[away].engine.restored > 0);
}

/* ---- nothing more is written ----------------------------------------------------------------- */

static void err_in_the_last_entry(const char *off)
{
    begin(off);
    /* A snapshot at that entry would compare the digests too. */
    for (unsigned i = 0; i < 3; i++) {
        replica(i)->node.env.log_budget = 1u << 30;
    }
    errs_next[wrong] = true;
    (void)cluster_write(&c, 1, 1);
}

TEST_WITH(test_an_idle_cluster_compares_once, NULL, finish)
{
    /* The switch is "idle_digest". */
    err_in_the_last_entry("");
    require_decided();
    cluster_run(&c, QUIET_MS / 2);
    const uint64_t agreed = replica(right)->peers.agreement.agreed,
                   applied = cluster_info(&c, right).applied_index;
    cluster_run(&c, QUIET_MS);
    /* An election under load adds an entry, and so one comparison. */
    assert_true(replica(right)->peers.agreement.agreed - agreed <=
                cluster_info(&c, right).applied_index - applied + 1);
}

TEST_WITH(test_without_the_idle_comparison_a_wrong_result_stays, NULL, finish)
{
    err_in_the_last_entry("idle_digest");
    assert_false(cluster_until(&c, cluster_alike, QUIET_MS));
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
