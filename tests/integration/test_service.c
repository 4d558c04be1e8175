/* SPDX-License-Identifier: Apache-2.0 */
/* The calls of service.h, with each member on a thread of this process. test_service_linear.py has
 * kills and partitions, and the simulator has all other faults. */
#include <stdint.h>

#include "cluster.h"
#include "raftlog/replica/replica.h"
#include "unit.h"

#include <raftguard/host.h>
#include <raftguard/service.h>

#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define PATIENCE_MS 30000u
#define LARGE       300000u
#define UNTIL(condition)                                \
    for (unsigned waited = 0; !(condition); waited++) { \
        assert_true(waited < PATIENCE_MS);              \
        usleep(1000);                                   \
    }

/* The fixture supplies only ports and directories. */
static struct cluster c;

/* The engine counts commands. Its result is the count, and a copy of the command. */
static struct member
{
    struct result
    {
        uint64_t count;
        size_t len;
        char bytes[LARGE];
    } result;
    rguard_arena *arena;
    uint64_t *slot; /* An engine with an arena keeps its count here. */
    rguard_service *svc;
    struct rguard_engine engine;
    struct rguard_replica_options options;
    atomic_int role;
    atomic_ulong leader;
    /* While @holds is set, apply() sets @is_held and does not return. */
    atomic_bool holds, is_held;
    atomic_uint cost_us; /* Each apply() sleeps this long. */
} members[3];

/* These count the asynchronous requests that have ended, and those with the status @wanted. */
static atomic_uint n_done, n_wanted;
static atomic_int wanted;

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    struct member *m = user;
    (void)index;
    while (m->holds) {
        m->is_held = true;
        usleep(1000);
    }
    if (m->cost_us > 0) {
        usleep(m->cost_us);
    }
    m->result.count++;
    m->result.len = len;
    memcpy(m->result.bytes, cmd, len);
    *result = &m->result;
    return 0;
}

static void on_role(void *user, int role, uint64_t leader_id)
{
    struct member *m = user;
    m->leader = leader_id;
    m->role = role;
}

static void prepare(unsigned n)
{
    cluster_init(&c, n);
    memset(members, 0, sizeof members);
    n_done = n_wanted = 0;
    wanted = 0;
    for (unsigned i = 0; i < n; i++) {
        struct member *m = &members[i];
        m->engine = (struct rguard_engine){.size = sizeof m->engine, .user = m, .apply = apply};
        m->options = (struct rguard_replica_options){.size = sizeof m->options,
                                                     .dir = c.nodes[i].dir,
                                                     .id = i + 1,
                                                     .address = c.nodes[i].address,
                                                     .peers = c.peers,
                                                     .n_peers = n,
                                                     .engine = &m->engine,
                                                     .election_ms = 300,
                                                     .heartbeat_ms = 30,
                                                     .wal_segment_bytes = 1 << 20,
                                                     .log = c.verbose ? rguard_log_stderr : NULL,
                                                     .role_changed = on_role,
                                                     .role_user = m};
    }
}

static rguard_service *up(unsigned i)
{
    char why[512] = "";
    if (rguard_service_open(&members[i].options, &members[i].svc, why, sizeof why) != 0) {
        fail_msg("%s", why);
    }
    return members[i].svc;
}

static void down(struct member *m)
{
    m->holds = false;
    rguard_service_close(m->svc);
    m->svc = NULL;
    m->role = 0;
}

static int tear_down(void **state)
{
    (void)state;
    for (unsigned i = 0; i < c.n; i++) {
        rguard_service_stop(members[i].svc);
    }
    for (unsigned i = 0; i < c.n; i++) {
        down(&members[i]);
        rguard_arena_destroy(members[i].arena);
    }
    cluster_destroy(&c);
    return 0;
}

static struct member *with_role(int role)
{
    unsigned i = 0;
    UNTIL(members[++i % 3].role == role && members[i % 3].leader != 0)
    return &members[i % 3];
}

static void copy_count(void *user, void *result)
{
    *(uint64_t *)user = ((struct result *)result)->count;
}

/* Returns the result of one command, or 0 if it has failed. */
static uint64_t increment(struct member *m)
{
    uint64_t count = 0;
    return rguard_submit(m->svc, "", 0, PATIENCE_MS, copy_count, &count) == 0 ? count : 0;
}

static int read_count(void *user, const void *query, size_t len)
{
    (void)query, (void)len;
    return (int)((struct member *)user)->result.count;
}

static int count_on(struct member *m)
{
    return rguard_query(m->svc, "n", 1, PATIENCE_MS, read_count, m);
}

static void on_done(void *user, int status)
{
    (void)user;
    n_wanted += status == wanted;
    n_done++;
}

/* ---- three members --------------------------------------------------------------------------- */

enum { THREADS = 9, ROUNDS = 30 };
static atomic_uint results[THREADS * ROUNDS + 1];

static int hand_over(void *user, rguard_replica *rep)
{
    (void)user;
    return rguard_handover(rep);
}

static void *write_and_read(void *user)
{
    struct member *m = user, *other = &members[(m - members + 1) % 3];
    for (unsigned i = 0; i < ROUNDS; i++) {
        const uint64_t count = increment(m);
        results[count <= THREADS * ROUNDS && count_on(other) >= (int)count ? count : 0]++;
        for (unsigned k = 0; k < 3 && count % 50 == 0; k++) {
            (void)rguard_service_call(members[k].svc, hand_over, NULL);
        }
    }
    return NULL;
}

static void copy_all(void *user, void *result)
{
    memcpy(user, result, sizeof(struct result));
}

TEST_WITH(every_command_is_applied_once_while_leaders_change, NULL, tear_down)
{
    static struct result sent, got;
    pthread_t threads[THREADS];
    prepare(3);
    up(0), up(1), up(2);
    for (unsigned i = 0; i < THREADS; i++) {
        assert_int_equal(pthread_create(&threads[i], NULL, write_and_read, &members[i % 3]), 0);
    }
    for (unsigned i = 0; i < THREADS; i++) {
        pthread_join(threads[i], NULL);
    }
    for (unsigned i = 0; i <= THREADS * ROUNDS; i++) {
        assert_int_equal(results[i], i != 0);
    }
    memset(sent.bytes, 'x', LARGE);
    struct member *follower = with_role(RGUARD_ROLE_FOLLOWER);
    assert_int_equal(rguard_submit(follower->svc, sent.bytes, LARGE, 0, copy_all, &got), 0);
    assert_int_equal(got.count, THREADS * ROUNDS + 1);
    assert_memory_equal(got.bytes, sent.bytes, LARGE);

    /* The others are told of the next leader, and the last one of having none. */
    struct member *leader = with_role(RGUARD_ROLE_LEADER);
    down(leader);
    follower = with_role(RGUARD_ROLE_FOLLOWER);
    UNTIL(follower->leader == with_role(RGUARD_ROLE_LEADER)->options.id)
    down(&members[3 - (leader - members) - (follower - members)]);
    UNTIL(follower->leader == 0)
    UNTIL(rguard_submit(follower->svc, "", 0, 20, NULL, NULL) == -ETIMEDOUT)
    assert_int_equal(rguard_query(follower->svc, NULL, 0, 20, read_count, follower), -ETIMEDOUT);
}

TEST_WITH(a_leader_that_drains_hands_over_and_still_takes_calls, NULL, tear_down)
{
    prepare(3);
    up(0), up(1), up(2);
    for (unsigned i = 0; i < 3; i++) {
        assert_int_equal(increment(&members[i]), i + 1);
    }
    struct member *leader = with_role(RGUARD_ROLE_LEADER);
    UNTIL(rguard_service_drain(leader->svc) == 0)
    assert_int_equal(increment(leader), 0);
    UNTIL(leader->role == RGUARD_ROLE_FOLLOWER)
    UNTIL(rguard_service_call(leader->svc, hand_over, NULL) == RGUARD_ENOTLEADER)
}

/* The leader admits four commands at a time, and both members have many more. */
static int narrow(void *user, rguard_replica *rep)
{
    (void)user;
    rep->node.opt.max_inflight_bytes = 4 * 1040;
    return 0;
}

TEST_WITH(two_of_three_wait_out_a_busy_leader, NULL, tear_down)
{
    static const char cmd[5000];
    prepare(3);
    members[0].options.founding = members[1].options.founding = RGUARD_FOUNDING_MAJORITY;
    up(0), up(1);
    for (unsigned i = 0; i < 2; i++) {
        assert_int_equal(rguard_service_call(members[i].svc, narrow, NULL), 0);
    }
    for (unsigned i = 0; i < 60; i++) {
        assert_int_equal(rguard_submit_async(members[i % 2].svc, cmd, 1000, 0, NULL, on_done, NULL),
                         0);
    }
    UNTIL(n_done == 60)
    assert_int_equal(n_wanted, 60);
    /* Only the leader knows that this will never fit. An election may leave a try in doubt. */
    UNTIL(rguard_submit(with_role(RGUARD_ROLE_FOLLOWER)->svc, cmd, sizeof cmd, 2000, NULL, NULL) ==
          RGUARD_ETOOBIG)
    assert_int_equal(count_on(&members[0]), 60);
}

static int submit_for(struct member *m, uint64_t version)
{
    return rguard_submit_versioned(m->svc, version, "", 0, 0, NULL, NULL);
}

/* Starts @m again on its directory, with this version of the engine. */
static int restart_as(struct member *m, uint64_t version)
{
    down(m);
    m->result.count = 0;
    m->engine.version = version;
    return rguard_service_open(&m->options, &m->svc, NULL, 0);
}

static int lead(void *user, rguard_replica *rep)
{
    const struct member *m = user;
    const struct rguard_change change = {sizeof change, RGUARD_CHANGE_LEAD, m->options.id, 0, NULL};
    return rguard_members_change(rep, &change, NULL, NULL, NULL, 0);
}

static void make_leader(struct member *m){
    UNTIL(m -> role == RGUARD_ROLE_LEADER ||
          (rguard_service_call(with_role(RGUARD_ROLE_LEADER)->svc, lead, m), false))}

TEST_WITH(a_new_command_waits_for_every_engine_and_bars_a_rollback, NULL, tear_down)
{
    struct member *old = &members[2];
    prepare(3);
    members[0].engine.version = members[1].engine.version = 1;
    up(0), up(1), up(2);
    assert_int_equal(submit_for(old, 1), -EINVAL);
    assert_int_equal(submit_for(members, 1u << 16), -EINVAL);
    /* The old engine leads, then the submitter, and then a third member. */
    for (unsigned i = 0; i < 3; i++) {
        make_leader(&members[(2 + i) % 3]);
        assert_int_equal(increment(members), 2 * i + 1);
        /* An election may leave a try in doubt. */
        UNTIL(submit_for(members, 1) == RGUARD_EOLDMEMBER)
        for (unsigned k = 0; k < 1000; k++) {
            assert_int_equal(
                rguard_submit_versioned_async(members->svc, 1, "", 0, 0, NULL, on_done, NULL), 0);
        }
        assert_int_equal(increment(members), 2 * i + 2);
        UNTIL(n_done == 1000 * (i + 1))
        assert_int_equal(n_wanted, 0);
    }
    assert_int_equal(restart_as(old, 1), 0);
    UNTIL(submit_for(with_role(RGUARD_ROLE_FOLLOWER), 1) == 0)
    assert_true(count_on(old) > 6);
    assert_int_equal(restart_as(old, 0), RGUARD_EUNSUPPORTED);
    UNTIL(submit_for(members, 1) == 0) /* A member that is away holds nothing up any more. */
}

static void note_count(void *user, void *result)
{
    results[(uintptr_t)user] = (unsigned)((struct result *)result)->count;
}

/* The leader's inbox is full again and again, so it refuses some tries and has room for later ones. */
TEST_WITH(forwarded_commands_keep_their_order, NULL, tear_down)
{
    prepare(3);
    up(0), up(1), up(2);
    struct member *follower = with_role(RGUARD_ROLE_FOLLOWER);
    assert_int_equal(increment(follower), 1);
    assert_int_equal(rguard_service_call(with_role(RGUARD_ROLE_LEADER)->svc, narrow, NULL), 0);
    for (uintptr_t i = 0; i < 60; i++) {
        static const char cmd[1000];
        assert_int_equal(
            rguard_submit_async(follower->svc, cmd, sizeof cmd, 0, note_count, on_done, (void *)i),
            0);
        if (i % 20 == 19) {
            UNTIL(n_done > i - 19)
        }
    }
    UNTIL(n_done == 60)
    for (unsigned i = 0; i < 60; i++) {
        assert_int_equal(results[i], i + 2);
    }
}

/* Command number @n has so many bytes, which all have its low bits as their value. */
static size_t length_of(uintptr_t n)
{
    return n * 37 % (n % 50 == 0 ? 1500 : 150);
}

static void check_numbered(void *user, void *result)
{
    const uintptr_t n = (uintptr_t)user;
    const struct result *r = result;
    bool is_right = r->count == n && r->len == length_of(n);
    for (size_t i = 0; is_right && i < r->len; i++) {
        is_right = r->bytes[i] == (char)n;
    }
    results[0] += is_right;
}

/* The queue is refilled as it empties, so a job is used again for longer and for shorter commands. */
TEST_WITH(full_queues_are_applied_once_and_in_order, NULL, tear_down)
{
    enum { EACH = 2 * RGUARD_MAX_REQUESTS };
    prepare(3);
    up(0), up(1), up(2);
    results[0] = 0;
    for (uintptr_t n = 1; n <= 2 * EACH;) {
        struct member *m = with_role(n <= EACH ? RGUARD_ROLE_LEADER : RGUARD_ROLE_FOLLOWER);
        for (const uintptr_t end = n + EACH; n < end; n++) {
            char cmd[1500];
            memset(cmd, (char)n, sizeof cmd);
            UNTIL(rguard_submit_async(m->svc, cmd, length_of(n), 0, check_numbered, on_done,
                                      (void *)n) == 0)
        }
        UNTIL(n_done == n - 1)
    }
    assert_int_equal(n_wanted, 2 * EACH);
    assert_int_equal(results[0], 2 * EACH);
    results[0] = 0;
}

/* Makes this replica ignore the next forwarding frame of each peer, as if it had been dropped. */
static int drop_next_frames(void *user, rguard_replica *rep)
{
    (void)user;
    FOR_EACH_PEER (peer, &rep->peers) {
        peer->boot.forwarding_serial++;
    }
    return 0;
}

TEST_WITH(a_command_that_vanishes_on_a_live_connection_is_sent_again, NULL, tear_down)
{
    prepare(3);
    up(0), up(1), up(2);
    struct member *follower = with_role(RGUARD_ROLE_FOLLOWER);
    assert_int_equal(increment(follower), 1);
    assert_int_equal(
        rguard_service_call(with_role(RGUARD_ROLE_LEADER)->svc, drop_next_frames, NULL), 0);
    assert_int_equal(increment(follower), 2);
}

/* No more than 25 of the commands can be applied within their deadline. */
TEST_WITH(commands_that_would_be_late_are_not_applied, NULL, tear_down)
{
    prepare(3);
    up(0), up(1), up(2);
    members[0].cost_us = members[1].cost_us = members[2].cost_us = 20000;
    wanted = -ETIMEDOUT;
    for (unsigned round = 0; round < 2; round++) {
        struct member *m = with_role(round == 0 ? RGUARD_ROLE_LEADER : RGUARD_ROLE_FOLLOWER);
        const uint64_t before = increment(m);
        n_done = n_wanted = 0;
        for (unsigned i = 0; i < 300; i++) {
            assert_int_equal(rguard_submit_async(m->svc, "", 0, 500, NULL, on_done, NULL), 0);
        }
        UNTIL(n_done == 300)
        const uint64_t applied = increment(m) - before - 1;
        assert_in_range(applied, 0, 100);
        assert_true(applied <= n_done - n_wanted);
    }
}

static int has_session(void *user, rguard_replica *rep)
{
    (void)user;
    return rep->submits.session.client != 0;
}

TEST_WITH(a_member_has_its_session_before_its_first_command, NULL, tear_down)
{
    prepare(3);
    up(0), up(1), up(2);
    for (unsigned i = 0; i < 3; i++) {
        UNTIL(rguard_service_call(members[i].svc, has_session, NULL) == 1)
    }
}

static atomic_bool faults;

static int apply_in_arena(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    struct member *m = user;
    (void)index, (void)cmd, (void)len;
    rguard_touch(m->slot, sizeof *m->slot);
    m->result.count = ++*m->slot;
    *result = &m->result;
    return m == members && atomic_exchange(&faults, false) ? rguard_window_raise(RGUARD_V_INJECTED)
                                                           : 0;
}

static int empty_arena(void *user, const void *data, size_t len)
{
    struct member *m = user;
    (void)data, (void)len;
    rguard_arena_reset(m->arena);
    const int rv = rguard_alloc(m->arena, sizeof *m->slot, (void **)&m->slot);
    *m->slot = 0;
    return rv;
}

static uint64_t digest_of_arena(void *user)
{
    return *((struct member *)user)->slot;
}

/* Damages the count until a reload has begun, and returns how many reloads have ended. */
static int damage(void *user, rguard_replica *rep)
{
    const bool serves = rep->node.state.recovery == RGUARD_LADDER_SERVING;
    *((struct member *)user)->slot += serves && rep->rewind.reloads == 0;
    return (int)rep->rewind.reloads;
}

TEST_WITH(a_caller_outlives_a_rewind_and_arenas_are_scrubbed, NULL, tear_down)
{
    const struct rguard_arena_options arena = {
        .size = sizeof arena, .name = "count", .bytes = 1 << 16};
    prepare(3);
    for (unsigned i = 0; i < 3; i++) {
        struct member *m = &members[i];
        assert_int_equal(rguard_arena_create(&arena, &m->arena), 0);
        assert_int_equal(empty_arena(m, NULL, 0), 0);
        m->engine = (struct rguard_engine){.size = sizeof m->engine,
                                           .user = m,
                                           .apply = apply_in_arena,
                                           .restore = empty_arena,
                                           .digest = digest_of_arena,
                                           .arenas = &m->arena,
                                           .n_arenas = 1};
        m->options.policy = RGUARD_POLICY_REWIND;
        m->options.digest_every = UINT32_MAX;
        up(i);
    }
    assert_int_equal(increment(members), 1);
    faults = true;
    assert_int_equal(increment(members), 2);
    assert_false(faults);
    assert_int_equal(count_on(&members[1]), 2);
    UNTIL(rguard_service_call(members[1].svc, damage, &members[1]) == 1)
    assert_int_equal(increment(&members[1]), 3);
}

/* ---- one member ------------------------------------------------------------------------------ */

static void *submit_for_ever(void *svc)
{
    on_done(NULL, rguard_submit(svc, "", 0, 0, NULL, NULL));
    return NULL;
}

static int open_requests(void *user, rguard_replica *rep)
{
    (void)user;
    return (int)rep->submits.n;
}

TEST_WITH(the_queue_is_bounded_and_stopping_answers_everybody, NULL, tear_down)
{
    static const char cmd[1001];
    pthread_t queued, without_room;
    prepare(3);
    members[0].options.max_inflight_bytes = 1000;
    rguard_service *svc = up(0);
    wanted = -ETIMEDOUT;
    assert_int_equal(rguard_submit_async(svc, "", 0, 20, NULL, on_done, NULL), 0);
    UNTIL(n_wanted == 1)
    n_done = n_wanted = 0;
    wanted = RGUARD_ECANCELED;
    assert_int_equal(pthread_create(&queued, NULL, submit_for_ever, svc), 0);
    UNTIL(rguard_service_call(svc, open_requests, NULL) == 1)
    assert_int_equal(rguard_submit(svc, cmd, 1001, 0, NULL, NULL), RGUARD_ETOOBIG);
    assert_int_equal(rguard_submit(svc, NULL, 1, 0, NULL, NULL), -EINVAL);
    assert_int_equal(rguard_query(svc, "", 0, 0, NULL, NULL), -EINVAL);
    assert_int_equal(rguard_submit_async(svc, cmd, 600, 0, NULL, on_done, NULL), 0);
    assert_int_equal(rguard_submit_async(svc, cmd, 600, 0, NULL, on_done, NULL), RGUARD_EBUSY);
    for (unsigned i = 2; i < RGUARD_MAX_REQUESTS; i++) {
        assert_int_equal(rguard_query_async(svc, "", 0, 0, read_count, on_done, members), 0);
    }
    assert_int_equal(rguard_submit_async(svc, "", 0, 0, NULL, on_done, NULL), RGUARD_EBUSY);
    assert_int_equal(pthread_create(&without_room, NULL, submit_for_ever, svc), 0);
    assert_int_equal(rguard_submit(svc, "", 0, 20, NULL, NULL), -ETIMEDOUT);
    assert_int_equal(rguard_service_call(svc, open_requests, NULL), RGUARD_MAX_REQUESTS);

    rguard_service_stop(svc);
    pthread_join(queued, NULL);
    pthread_join(without_room, NULL);
    assert_int_equal(rguard_service_call(svc, open_requests, NULL), RGUARD_ECANCELED);
    down(members);
    assert_int_equal(n_done, RGUARD_MAX_REQUESTS + 1);
    assert_int_equal(n_wanted, n_done);
}

TEST_WITH(a_deadline_holds_while_the_engine_has_the_loop, NULL, tear_down)
{
    uint64_t late = 0;
    int rv;
    prepare(1);
    rguard_service *svc = up(0);
    assert_int_equal(increment(members), 1);
    members->holds = true;
    UNTIL((rv = rguard_submit(svc, "", 0, 50, copy_count, &late)) != -ETIMEDOUT)
    assert_int_equal(rv, RGUARD_ELOST);
    UNTIL(members->is_held)
    assert_int_equal(rguard_submit(svc, "", 0, 10, copy_count, &late), -ETIMEDOUT);
    members->holds = false;
    assert_int_equal(increment(members), 3);
    assert_int_equal(late, 0);
}

/* Returns 0 if all earlier queries have been answered, which they are when the loop has gone on. */
static int read_slowly(void *user, const void *query, size_t len)
{
    (void)user, (void)len;
    usleep(10000);
    return n_done != *(const unsigned *)query;
}

static int begin_slow_queries(void *svc, rguard_replica *rep)
{
    int rv = 0;
    (void)rep;
    for (unsigned i = 0; rv == 0 && i < 3; i++) {
        rv = rguard_query_async(svc, &i, sizeof i, 0, read_slowly, on_done, NULL);
    }
    return rv;
}

TEST_WITH(the_loop_goes_on_between_slow_queries, NULL, tear_down)
{
    prepare(1);
    rguard_service *svc = up(0);
    assert_int_equal(rguard_service_call(svc, begin_slow_queries, svc), 0);
    UNTIL(n_done == 3)
    assert_int_equal(n_wanted, 3);
}

static void on_registered(void *user, int status, void *result, uint64_t index)
{
    (void)result, (void)index;
    on_done(user, status);
}

/* The command enters the log behind the entries that evict its session. */
static int evict_and_submit(void *user, rguard_replica *rep)
{
    int rv = 0;
    for (unsigned i = 0; rv == 0 && i < RGUARD_MAX_CLIENTS; i++) {
        rv = rguard_register_client(rep, on_registered, NULL);
    }
    return rv != 0 ? rv : rguard_submit_async(members->svc, "", 0, 0, copy_count, on_done, user);
}

TEST_WITH(an_evicted_session_is_replaced, NULL, tear_down)
{
    static uint64_t count;
    prepare(1);
    rguard_service *svc = up(0);
    assert_int_equal(increment(members), 1);
    assert_int_equal(rguard_service_call(svc, evict_and_submit, &count), 0);
    UNTIL(n_done == RGUARD_MAX_CLIENTS + 1)
    assert_int_equal(n_wanted, n_done);
    assert_int_equal(count, 2);
    down(members);
    members->result.count = 0;
    up(0);
    assert_int_equal(increment(members), 3);
}

/* This callback counts as done only if the loop's thread is treated as the header says. */
static void close_when_done(void *svc, int status)
{
    const bool holds = status == 0 && rguard_submit(svc, "", 0, 0, NULL, NULL) == -EDEADLK &&
                       rguard_query(svc, "", 0, 0, read_count, members) == -EDEADLK &&
                       rguard_service_call(svc, open_requests, NULL) == 0;
    wanted = holds ? RGUARD_ECANCELED : 1;
    (void)rguard_submit_async(svc, "", 0, 0, NULL, on_done, NULL);
    rguard_service_close(svc);
}

static void submit_and_close(void)
{
    rguard_service *svc = up(0);
    members->svc = NULL;
    assert_int_equal(rguard_submit_async(svc, "", 0, 0, NULL, close_when_done, svc), 0);
}

static void on_thread_end(void *user)
{
    on_done(user, 0);
}

static void count_thread_end(void *key, int role, uint64_t leader_id)
{
    (void)role, (void)leader_id;
    (void)pthread_setspecific(*(pthread_key_t *)key, key);
}

TEST_WITH(a_callback_may_close_but_not_block, NULL, tear_down)
{
    static pthread_key_t key;
    prepare(1);
    assert_int_equal(pthread_key_create(&key, on_thread_end), 0);
    members->options.role_changed = count_thread_end;
    members->options.role_user = &key;
    submit_and_close();
    UNTIL(n_done == 2)
    assert_int_equal(n_wanted, 1);
    members->result.count = 0;
    up(0); /* The directory and the port were given up. */
    assert_int_equal(count_on(members), 1);
}

TEST_WITH(a_service_closes_in_a_process_without_standard_input, NULL, tear_down)
{
    prepare(1);
    const int input = dup(STDIN_FILENO);
    assert_int_equal(close(STDIN_FILENO), 0);
    assert_int_equal(rguard_submit(up(0), "a", 1, PATIENCE_MS, NULL, NULL), 0);
    down(members);
    assert_int_equal(dup2(input, STDIN_FILENO), STDIN_FILENO);
    assert_int_equal(close(input), 0);
}

TEST_WITH(a_service_runs_on_the_programs_loop, NULL, tear_down)
{
    prepare(1);
    members->options.loop = &c.loop;
    submit_and_close();
    assert_int_equal(uv_run(&c.loop, UV_RUN_DEFAULT), 0);
    assert_int_equal(n_wanted, 1);
}

static bool all_are_done(struct cluster *cluster)
{
    return n_done == cluster->n;
}

TEST_WITH(the_groups_of_hosts_forward_too, NULL, tear_down)
{
    rguard_host *hosts[3];
    prepare(3);
    for (unsigned i = 0; i < 3; i++) {
        struct rguard_replica_options *o = &members[i].options;
        const struct rguard_host_options host = {.size = sizeof host,
                                                 .loop = &c.loop,
                                                 .dir = o->dir,
                                                 .id = o->id,
                                                 .address = o->address,
                                                 .election_ms = 300,
                                                 .heartbeat_ms = 30};
        assert_int_equal(rguard_host_open(&host, &hosts[i], NULL, 0), 0);
        *o = (struct rguard_replica_options){.size = sizeof *o,
                                             .host = hosts[i],
                                             .group = 1,
                                             .peers = c.peers,
                                             .n_peers = 3,
                                             .engine = o->engine};
        assert_int_equal(rguard_submit_async(up(i), "", 0, 0, NULL, on_done, NULL), 0);
    }
    assert_true(cluster_until(&c, all_are_done, PATIENCE_MS));
    assert_int_equal(n_wanted, 3);
    for (unsigned i = 0; i < 3; i++) {
        down(&members[i]);
        UNTIL((uv_run(&c.loop, UV_RUN_NOWAIT), rguard_host_close(hosts[i], NULL, NULL)) == 0)
    }
}

TEST_WITH(a_failed_open_says_why_and_leaves_nothing, NULL, tear_down)
{
    char why[512] = "";
    prepare(1);
    members->options.id = 0;
    assert_int_equal(rguard_service_open(&members->options, &members->svc, why, sizeof why),
                     -EINVAL);
    assert_non_null(strstr(why, "id"));
    members->options.id = 1;
    members->options.n_peers = 0;
    members->options.join = "no address";
    assert_int_equal(rguard_service_open(&members->options, &members->svc, NULL, 0), -EINVAL);
    assert_null(members->svc);
    members->options.join = NULL;
    up(0);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
