/* SPDX-License-Identifier: Apache-2.0 */
/* These tests try the decisions of recovery/remedy.c on all their inputs, and the question whether a member can
 * be spared on a real cluster. */
#include <errno.h>

#include "cluster.h"
#include "raftlog/replica/replica.h"
#include "shell.h"
#include "unit.h"

#define ALL_GROUNDS (2u * RGUARD_IS_SPARED - 1)

/* States the rules of the manual's page on remedies. */
static bool is_permitted(enum rguard_remedy remedy, enum rguard_place place, unsigned grounds)
{
    const bool has_few = place == RGUARD_AMONG_FEW_VOTERS;
    const bool is_spared = (grounds & RGUARD_IS_SPARED) != 0 && !has_few;
    const bool is_unused = (grounds & RGUARD_SERVES_NOBODY) != 0;
    const unsigned majority =
        place == RGUARD_ON_HOST ? RGUARD_OTHERS_ARE_CONNECTED : RGUARD_OTHERS_ARE_HEARD;
    switch (remedy) {
        case RGUARD_REMEDY_SKIP_BACKLOG:
            return is_spared || is_unused;
        case RGUARD_REMEDY_REBUILD_DATABASE:
            return is_spared || place != RGUARD_IN_CLUSTER;
        case RGUARD_REMEDY_RESYNC:
            return is_spared || (grounds & RGUARD_HAS_EVIDENCE) != 0 ||
                   (has_few && (grounds & RGUARD_CANNOT_FETCH) != 0);
        case RGUARD_REMEDY_RISK_CRASH:
            return is_spared || has_few;
        case RGUARD_REMEDY_STAY_BLOCKED:
            return is_spared && place == RGUARD_IN_CLUSTER;
        default:
            return !has_few && (grounds & majority) != 0;
    }
}

TEST(the_peers_are_asked_only_if_their_answer_decides)
{
    for (unsigned remedy = 0; remedy < RGUARD_REMEDIES; remedy++) {
        for (unsigned place = 0; place < RGUARD_PLACES; place++) {
            for (unsigned grounds = 0; grounds <= ALL_GROUNDS; grounds++) {
                const enum rguard_permission expected =
                    is_permitted(remedy, place, grounds) ? RGUARD_REMEDY_GOES_AHEAD
                    : is_permitted(remedy, place, grounds | RGUARD_IS_SPARED)
                        ? RGUARD_REMEDY_ASKS_PEERS
                        : RGUARD_REMEDY_WAITS;
                assert_int_equal(rguard__remedy_permission(remedy, place, grounds), expected);
            }
        }
    }
}

/* ---- the question ---------------------------------------------------------------------------- */

static struct cluster c;

static int set_up(void **state)
{
    (void)state;
    cluster_init(&c, 3);
    for (unsigned i = 0; i < 3; i++) {
        cluster_up(&c, i);
    }
    cluster_commit(&c, 1, 1);
    AWAIT(&c, cluster_has_converged(&c));
    return 0;
}

static int tear_down(void **state)
{
    (void)state;
    switch_on();
    cluster_destroy(&c);
    return 0;
}

static bool is_spared(unsigned i)
{
    return rguard__may_remedy(c.nodes[i].rep, RGUARD_REMEDY_STAY_BLOCKED, 0);
}

/* Has the first two members ask at every heartbeat, until the first is spared, and then for 20 more. Returns
 * true if both were ever spared at once. */
static bool both_are_spared(void)
{
    bool both = false;
    for (unsigned more = 0, round = 0; more < 20; round++) {
        const bool first = is_spared(0), second = is_spared(1);
        assert_true(round < 2000);
        both = both || (first && second);
        more += first;
        cluster_run(&c, c.heartbeat_ms);
    }
    return both;
}

TEST_WITH(of_two_that_ask_the_lower_id_goes_first, set_up, tear_down)
{
    assert_false(both_are_spared());
    switch_off("askers_yield");
    assert_true(both_are_spared());
}

static bool first_is_spared(struct cluster *cluster)
{
    (void)cluster;
    return is_spared(0);
}

TEST_WITH(nobody_is_spared_while_a_member_is_down, set_up, tear_down)
{
    cluster_down(&c, 2);
    assert_false(cluster_until(&c, first_is_spared, 3 * c.election_ms));
    cluster_up(&c, 2);
    AWAIT(&c, first_is_spared(&c));
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
