/* SPDX-License-Identifier: Apache-2.0 */
/* Tests what three real replicas do with an entry that keeps failing: they stay members, judge a
 * tolerated result, fill each other, and reject the entry only where that is safe. */
#include <stddef.h>

#include "cluster.h"
#include "unit.h"

#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>

#define WAIT_MS 20000u
/* The command with this value meets the bug of the node that applies it. */
#define BAD 0xbadu
/* The command with this value fails on every node. */
#define WORSE 0xdeadu

/* A node's engine has one of these bugs. After OVERRUN_AND_DRIFT each node has its own digest. */
enum bug { NO_BUG, FAILS, OVERRUN, OVERRUN_AND_DRIFT, OVERRUN_AND_FAILS };

static struct
{
    struct cluster c;
    uint64_t on_repeat;
    enum bug bug[CLUSTER_MAX];
    /* These nodes cannot load a snapshot, and so cannot be filled. */
    bool no_restore[CLUSTER_MAX];
    /* These nodes store a snapshot after every entry, without asking a peer. */
    bool eager[CLUSTER_MAX];
    /* These count how often each node's engine was given the bad command. */
    unsigned tries[CLUSTER_MAX];
    /* Each node has last tried at this time, and so many of its tries have not come after a pause. */
    uint64_t tried_ms[CLUSTER_MAX];
    unsigned quick_tries[CLUSTER_MAX];
    int (*apply)(void *user, uint64_t index, const void *cmd, size_t len, void **result);

    /* These describe the last request, and its answer. */
    bool answered;
    int status;
    uint64_t index, client;
} t;

static int buggy_apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    struct test_engine *e = user;
    const size_t i =
        (size_t)((struct test_node *)(void *)((char *)e - offsetof(struct test_node, engine)) -
                 t.c.nodes);
    uint64_t value;
    void *slot;
    memcpy(&value, cmd, sizeof value);
    if (value == WORSE) {
        rguard_window_raise(RGUARD_V_INJECTED);
    }
    if (value != BAD) {
        return t.apply(user, index, cmd, len, result);
    }
    const uint64_t now_ms = uv_hrtime() / 1000000;
    t.tries[i]++;
    t.quick_tries[i] += t.tries[i] <= 2 || fixture_defaults() < RGUARD_DEFAULTS_0_8 ||
                        now_ms - t.tried_ms[i] < 3 * t.c.election_ms;
    t.tried_ms[i] = now_ms;
    if (t.bug[i] >= OVERRUN && rguard_alloc(e->arenas[1], 32, &slot) == 0) {
        ((volatile char *)slot)[32] = 1;
        rguard_free(e->arenas[1], slot);
    }
    if (t.bug[i] == FAILS || t.bug[i] == OVERRUN_AND_FAILS) {
        rguard_window_raise(RGUARD_V_INJECTED);
    }
    value += t.bug[i] == OVERRUN_AND_DRIFT ? i : 0;
    return t.apply(user, index, &value, sizeof value, result);
}

static void prepare(struct test_node *node, struct rguard_replica_options *o)
{
    const size_t i = (size_t)(node - t.c.nodes);
    t.apply = node->engine.engine.apply;
    node->engine.engine.apply = buggy_apply;
    node->engine.engine.restore = t.no_restore[i] ? NULL : node->engine.engine.restore;
    o->on_repeat = t.on_repeat;
    o->snapshot_threshold = t.eager[i];
    o->digest_every = t.eager[i] ? UINT_MAX : 0;
}

static void begin(uint64_t on_repeat, enum bug bug)
{
    memset(&t, 0, sizeof t);
    cluster_init(&t.c, 3);
    t.c.prepare = prepare;
    t.on_repeat = on_repeat;
    t.bug[0] = t.bug[1] = t.bug[2] = bug;
}

static void all_up(void)
{
    for (unsigned i = 0; i < t.c.n; i++) {
        cluster_up(&t.c, i);
    }
}

static void all_down(void)
{
    for (unsigned i = 0; i < t.c.n; i++) {
        cluster_down(&t.c, i);
    }
}

static void converge(void)
{
    assert_true(cluster_until(&t.c, cluster_has_converged, WAIT_MS));
}

static rguard_replica *leader(void)
{
    return t.c.nodes[cluster_await_leader(&t.c)].rep;
}

/* ---- a client with a session ----------------------------------------------------------------- */

static void on_answer(void *user, int status, void *result, uint64_t index)
{
    t.answered = true;
    t.status = status;
    t.index = index;
    if (user != NULL && result != NULL && status == 0) {
        memcpy(user, result, sizeof t.client);
    }
}

static bool is_answered(struct cluster *c)
{
    (void)c;
    return t.answered;
}

/* Returns the error @rv of a call that proposes, or else the status of its callback. */
static int outcome(int rv)
{
    if (rv != 0) {
        cluster_run(&t.c, 5);
        return rv;
    }
    assert_true(cluster_until(&t.c, is_answered, WAIT_MS));
    t.answered = false;
    return t.status;
}

static int propose(uint64_t number, uint64_t value)
{
    static uint8_t cmd[2 << 20];
    const struct rguard_once once = {.size = sizeof once, .client = t.client, .number = number};
    memcpy(cmd, &value, sizeof value);
    return rguard_propose_once(leader(), &once, cmd,
                               t.c.command_bytes != 0 ? t.c.command_bytes : sizeof value, on_answer,
                               NULL);
}

static bool is_refusal(int status)
{
    return status == RGUARD_ENOTLEADER || status == RGUARD_EBUSY || status == RGUARD_EOLDMEMBER;
}

/* Repeats a request until its outcome is known, or a blocked leader refuses it. */
static int request(uint64_t number, uint64_t value)
{
    int status = RGUARD_ELOST;
    for (unsigned i = 0; i < 4000 && (status == RGUARD_ELOST || is_refusal(status)); i++) {
        status = outcome(propose(number, value));
    }
    return status;
}

/* Starts the cluster, and opens a session. */
static void start(void)
{
    all_up();
    converge();
    for (unsigned i = 0; i < CLUSTER_TRIES && t.client == 0; i++) {
        (void)outcome(rguard_register_client(leader(), on_answer, &t.client));
    }
    assert_int_equal(request(1, 1), 0);
    converge();
}

/* ---- blocked replicas ------------------------------------------------------------------------ */

static uint64_t blocked_index(unsigned i)
{
    return cluster_info(&t.c, i).blocked_index;
}

/* Returns true if every running node with a bug is blocked, and somebody leads. */
static bool buggy_nodes_are_blocked(struct cluster *c)
{
    for (unsigned i = 0; i < c->n; i++) {
        if (c->nodes[i].up && t.bug[i] != NO_BUG && blocked_index(i) == 0) {
            return false;
        }
    }
    return cluster_has_leader(c);
}

/* Commits the bad command once, and returns its index when it blocks node 1. */
static uint64_t block(void)
{
    while (t.tries[0] + t.tries[1] + t.tries[2] == 0) {
        (void)outcome(propose(2, BAD));
    }
    assert_true(cluster_until(&t.c, buggy_nodes_are_blocked, WAIT_MS));
    return blocked_index(0);
}

/* Asks the leader to reject the entry, until it has heard from the members that run. */
static int reject(uint64_t index, bool force, char why[512])
{
    int rv = RGUARD_EBUSY;
    for (unsigned i = 0; i < 4000 && (is_refusal(rv) || rv == -ENOENT); i++) {
        cluster_run(&t.c, 5);
        rv = rguard_reject(leader(), index, force, why, 512);
    }
    return rv;
}

static bool nobody_is_blocked(struct cluster *c)
{
    for (unsigned i = 0; i < c->n; i++) {
        if (c->nodes[i].up && blocked_index(i) != 0) {
            return false;
        }
    }
    return true;
}

/* Rejects the entry, again if a change of leader has undone that. */
static void reject_for_good(uint64_t index, bool force)
{
    char why[512];
    do {
        assert_int_equal(reject(index, force, why), 0);
    } while (!cluster_until(&t.c, nobody_is_blocked, 1000));
    converge();
}

static void on_read(void *user, int status)
{
    on_answer(user, status, NULL, 0);
}

TEST(test_blocked_replicas_stay_members_until_an_operator_rejects)
{
    char path[256], kept[sizeof(uint64_t)];
    begin(RGUARD_REPEAT_TOLERATE, FAILS);
    start();
    const uint64_t digest = cluster_info(&t.c, 0).digest, index = block();
    for (unsigned i = 0; i < 3; i++) {
        const struct rguard_replica_info info = cluster_info(&t.c, i);
        assert_int_equal(info.ladder, RGUARD_LADDER_BLOCKED);
        assert_int_equal(info.blocked_index, index);
        assert_int_equal(info.applied_index, index - 1);
        assert_int_equal(t.quick_tries[i], 2);
    }
    assert_int_equal(request(2, BAD), RGUARD_EBLOCKED);
    assert_int_equal(rguard_read_barrier(leader(), on_read, NULL), RGUARD_EBLOCKED);
    assert_int_equal(rguard_reject(leader(), index - 1, true, NULL, 0), -ENOENT);

    reject_for_good(index, false);
    for (uint64_t number = 3; number < 6; number++) {
        while (request(number, BAD) != RGUARD_EBLOCKED) {
        }
        assert_true(cluster_until(&t.c, buggy_nodes_are_blocked, WAIT_MS));
        reject_for_good(blocked_index(0), false);
    }
    /* After four rejections in a row the proposer waits for eight election timeouts. */
    const uint64_t rejected_ns = uv_hrtime();
    assert_int_equal(request(5, BAD), RGUARD_EREJECTED);
    assert_int_equal(cluster_info(&t.c, 1).digest, digest);
    assert_int_equal(cluster_info(&t.c, 2).rejected, 4);
    const int rv = propose(6, 1);
    assert_true(is_refusal(rv) || uv_hrtime() - rejected_ns > 500000000);
    (void)outcome(rv);
    cluster_commit(&t.c, 1, 1);
    assert_int_equal(request(6, 1), 0);

    snprintf(path, sizeof path, "%s/rejected-%" PRIu64, t.c.nodes[1].dir, index);
    FILE *f = fopen(path, "rb");
    assert_non_null(f);
    assert_int_equal(fread(kept, 1, sizeof kept, f), sizeof(uint64_t));
    assert_memory_equal(kept, &(uint64_t){BAD}, sizeof(uint64_t));
    fclose(f);
    cluster_destroy(&t.c);
}

TEST(test_a_replay_with_a_fixed_engine_skips_the_rejected_entry)
{
    begin(RGUARD_REPEAT_REJECT, FAILS);
    start();
    const uint64_t digest = cluster_info(&t.c, 0).digest;
    int status;
    while ((status = request(2, BAD)) == RGUARD_EBLOCKED) {
    }
    assert_int_equal(status, RGUARD_EREJECTED);
    const uint64_t index = t.index;
    converge();
    all_down();
    memset(t.bug, 0, sizeof t.bug);
    memset(t.tries, 0, sizeof t.tries);
    all_up();
    assert_int_equal(request(2, BAD), RGUARD_EREJECTED);
    assert_int_equal(t.index, index);
    converge();
    assert_int_equal(t.tries[0] + t.tries[1] + t.tries[2], 0);
    assert_int_equal(cluster_info(&t.c, 0).digest, digest);
    cluster_destroy(&t.c);
}

/* The command fills a frame, so the member that returns gets it before its rejection. */
TEST(test_an_absent_member_takes_force_and_never_applies_the_entry)
{
    char why[512];
    (void)state; /* The switches are "reject_all" and "reject_commit". */
    begin(RGUARD_REPEAT_REJECT, FAILS);
    t.c.log_budget = 1 << 30; /* The member is to get the log, and not a snapshot. */
    start();
    cluster_down(&t.c, 2);
    t.c.command_bytes = 2 << 20;
    const uint64_t index = block();
    assert_int_equal(reject(index, false, why), RGUARD_EREFUSED);
    assert_non_null(strstr(why, "member 1, 2 failed, and never applied it; member 3 has not"));
    assert_non_null(strstr(why, "undoes a write"));
    reject_for_good(index, true);
    cluster_commit(&t.c, 4, 1);
    t.bug[2] = NO_BUG;
    cluster_up(&t.c, 2);
    converge();
    assert_int_equal(t.tries[2], 0);
    assert_int_equal(cluster_info(&t.c, 2).rejected, 1);
    cluster_destroy(&t.c);
}

TEST(test_a_write_that_a_new_build_fails_on_is_not_rejected)
{
    char why[512];
    (void)state; /* The switch is "never_applied". */
    begin(RGUARD_REPEAT_REJECT, NO_BUG);
    start();
    assert_int_equal(request(2, BAD), 0);
    converge();
    const uint64_t digest = cluster_info(&t.c, 0).digest;
    all_down();
    t.bug[0] = t.bug[1] = t.bug[2] = FAILS;
    all_up();
    assert_true(cluster_until(&t.c, buggy_nodes_are_blocked, WAIT_MS));
    assert_int_equal(reject(blocked_index(0), false, why), RGUARD_EREFUSED);
    assert_non_null(strstr(why, "may have applied it in an earlier run"));
    all_down();
    memset(t.bug, 0, sizeof t.bug);
    all_up();
    cluster_run(&t.c, 1);
    assert_int_equal(request(2, BAD), 0);
    converge();
    assert_int_equal(cluster_info(&t.c, 0).digest, digest);
    cluster_destroy(&t.c);
}

static void on_change(void *user, int status)
{
    on_answer(user, status, NULL, 0);
}

TEST(test_a_change_of_members_takes_force)
{
    const struct rguard_change removal = {sizeof removal, RGUARD_CHANGE_REMOVE, 3, 0, NULL};
    char why[512];
    begin(RGUARD_REPEAT_REJECT, FAILS);
    start();
    cluster_down(&t.c, 2);
    const uint64_t index = block();
    while (outcome(rguard_members_change(leader(), &removal, on_change, NULL, NULL, 0)) !=
           -ENOENT) {
    }
    assert_int_equal(reject(index, false, why), RGUARD_EREFUSED);
    assert_non_null(strstr(why, "the members have changed"));
    reject_for_good(index, true);
    cluster_destroy(&t.c);
}

/* ---- one member has applied the entry -------------------------------------------------------- */

TEST(test_the_others_are_filled_from_a_member_that_has_applied_it)
{
    (void)state; /* The switch is "fill". */
    begin(RGUARD_REPEAT_REJECT, FAILS);
    t.bug[2] = NO_BUG;
    start();
    int status;
    while ((status = request(2, BAD)) == RGUARD_EBLOCKED) {
    }
    assert_int_equal(status, 0);
    converge();
    /* From the defaults of 0.8 on, one more try may follow when the member that had held back passes the entry. */
    assert_in_range(t.quick_tries[0], 2, fixture_defaults() < RGUARD_DEFAULTS_0_8 ? 2 : 3);
    const unsigned tries = t.tries[0];
    assert_int_equal(cluster_info(&t.c, 0).rejected, 0);
    cluster_down(&t.c, 0);
    cluster_up(&t.c, 0);
    cluster_commit(&t.c, 3, 1);
    converge();
    assert_int_equal(t.tries[0], tries);
    cluster_destroy(&t.c);
}

static bool all_are_blocked_alike(struct cluster *c)
{
    (void)c;
    return blocked_index(0) != 0 && blocked_index(0) == blocked_index(1) &&
           blocked_index(0) == blocked_index(2);
}

static bool third_is_blocked_later(struct cluster *c)
{
    (void)c;
    return blocked_index(0) != 0 && blocked_index(2) > blocked_index(0);
}

/* The others can ask for a state only once node 3 is blocked, so it has taken no snapshot before. */
TEST(test_a_blocked_member_fills_those_that_are_blocked_earlier)
{
    static const uint64_t bad = BAD, worse = WORSE;
    const struct rguard_proposal both[] = {{&bad, sizeof bad, on_answer, NULL},
                                           {&worse, sizeof worse, on_answer, NULL}};
    size_t taken;
    begin(RGUARD_REPEAT_TOLERATE, FAILS);
    t.bug[2] = NO_BUG;
    t.no_restore[0] = t.no_restore[1] = true;
    start();
    while (t.tries[2] == 0) {
        (void)outcome(rguard_proposev(leader(), both, 2, &taken));
        cluster_run(&t.c, 50);
    }
    assert_true(cluster_until(&t.c, third_is_blocked_later, WAIT_MS));
    for (unsigned i = 0; i < 2; i++) {
        cluster_down(&t.c, i);
        t.no_restore[i] = false;
        cluster_up(&t.c, i);
    }
    assert_true(cluster_until(&t.c, all_are_blocked_alike, WAIT_MS));
    assert_int_equal(cluster_info(&t.c, 0).digest, cluster_info(&t.c, 2).digest);
    cluster_destroy(&t.c);
}

static bool third_leads(struct cluster *c)
{
    return cluster_leader(c) == 2;
}

/* Node 3 applies the bad command and @more, and is away when an operator rejects that. */
static void overrule_a_member(unsigned more)
{
    begin(RGUARD_REPEAT_TOLERATE, FAILS);
    t.bug[2] = NO_BUG;
    t.no_restore[0] = t.no_restore[1] = t.eager[2] = true;
    start();
    const uint64_t digest = cluster_info(&t.c, 0).digest, index = block();
    assert_true(cluster_until(&t.c, third_leads, WAIT_MS));
    for (unsigned i = 0; i < more; i++) {
        assert_true(cluster_until(&t.c, third_leads, WAIT_MS));
        (void)cluster_write(&t.c, 1, 1);
        cluster_run(&t.c, 20);
    }
    cluster_down(&t.c, 2);
    reject_for_good(index, true);
    assert_true(more > 0 || cluster_info(&t.c, 0).digest == digest);
    cluster_up(&t.c, 2);
    converge();
    assert_int_equal(request(2, BAD), RGUARD_EREJECTED);
    assert_int_equal(cluster_info(&t.c, 2).violations, 0);
    cluster_destroy(&t.c);
}

TEST(test_a_member_that_has_applied_a_rejected_entry_gives_it_up)
{
    (void)state; /* The switch is "reject_undo". */
    overrule_a_member(0);
    overrule_a_member(8);
}

TEST(test_an_entry_that_a_member_has_applied_cannot_be_rejected)
{
    char why[512];
    (void)state; /* The switch is "reject_applied". */
    begin(RGUARD_REPEAT_REJECT, FAILS);
    t.bug[2] = NO_BUG;
    t.no_restore[0] = t.no_restore[1] = true;
    start();
    const struct rguard_change demotion = {sizeof demotion, RGUARD_CHANGE_DEMOTE, 3, 0, NULL};
    while (outcome(rguard_members_change(leader(), &demotion, on_change, NULL, NULL, 0)) !=
           -EEXIST) {
    }
    assert_int_equal(reject(block(), true, why), -EEXIST);
    assert_non_null(strstr(why, "member 3 has applied it"));
    cluster_destroy(&t.c);
}

/* ---- tolerated results ----------------------------------------------------------------------- */

TEST(test_a_tolerated_result_counts_when_a_majority_has_it)
{
    /* The switch is "tolerate". */
    begin(RGUARD_REPEAT_TOLERATE, OVERRUN);
    start();
    cluster_down(&t.c, 2);
    assert_int_equal(request(2, BAD), 0);
    assert_true(t.tries[0] > 0 && t.tries[1] > 0);
    cluster_up(&t.c, 2);
    converge();
    const uint64_t violations = cluster_info(&t.c, 0).violations;
    assert_int_equal(request(3, BAD), 0);
    converge();
    assert_int_equal(cluster_info(&t.c, 0).violations, violations);
    cluster_destroy(&t.c);
}

/* Node 3 learns of the mitigation before the entry, and needs none. */
TEST(test_a_member_that_meets_no_bug_keeps_its_result)
{
    begin(RGUARD_REPEAT_REJECT, OVERRUN_AND_FAILS);
    t.bug[2] = NO_BUG;
    start();
    cluster_down(&t.c, 2);
    (void)block();
    cluster_up(&t.c, 2);
    converge();
    assert_int_equal(request(2, BAD), 0);
    cluster_destroy(&t.c);
}

TEST(test_tolerated_results_that_differ_do_not_count)
{
    (void)state; /* The switches are "judge" and "judge_digest". */
    begin(RGUARD_REPEAT_REJECT, OVERRUN_AND_DRIFT);
    start();
    const uint64_t digest = cluster_info(&t.c, 0).digest;
    int status;
    while ((status = request(2, BAD)) == RGUARD_EBLOCKED) {
    }
    assert_int_equal(status, RGUARD_EREJECTED);
    converge();
    assert_int_equal(cluster_info(&t.c, 0).digest, digest);
    cluster_destroy(&t.c);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
