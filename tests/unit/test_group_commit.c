/* SPDX-License-Identifier: Apache-2.0 */
/* Proposals on three real replicas: they travel together, and keep their order. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include <raftguard/failpoint.h>

#include "cluster.h"
#include "guard/arena/window/window.h"
#include "raftlog/libraft/workarounds.h"
#include "raftlog/replica/replica.h"
#include "tests/lib/wal/borrow.h"
#include "unit.h"

static struct cluster c;

#define N 200u

static struct test_node *leader;
static uint64_t indexes[N];
static unsigned answered;
static unsigned longest; /* AppendEntries of the leader */
static struct raft_io real;

static int measure(struct raft_io *io, struct raft_io_send *req, const struct raft_message *m,
                   raft_io_send_cb cb)
{
    int rv = real.send(io, req, m, cb);
    if (rv == 0 && m->type == RAFT_IO_APPEND_ENTRIES && m->append_entries.n_entries > longest) {
        longest = m->append_entries.n_entries;
    }
    return rv;
}

static int found_with(unsigned election_ms)
{
    cluster_init(&c, 3);
    c.election_ms = election_ms;
    cluster_found(&c);
    cluster_commit(&c, 1, 1);
    AWAIT(&c, cluster_has_converged(&c));
    leader = &c.nodes[cluster_leader(&c)];
    real = leader->rep->libraft.io;
    leader->rep->libraft.io.send = measure;
    answered = longest = 0;
    return 0;
}

static int set_up(void **state)
{
    (void)state;
    return found_with(CLUSTER_NEVER_MS);
}

static int set_up_with_elections(void **state)
{
    (void)state;
    return found_with(1000);
}

static int tear_down(void **state)
{
    (void)state;
    rguard_fp_off_all();
    cluster_destroy(&c);
    return 0;
}

static void note_index(void *user, int status, void *result, uint64_t index)
{
    (void)result;
    *(uint64_t *)user = status == 0 ? index : 0;
    answered++;
}

static void propose_all(void)
{
    assert_int_equal(cluster_propose(&c, (unsigned)(leader - c.nodes), N, 1, note_index, indexes),
                     N);
}

TEST_WITH(test_one_message_in_the_next_pass, set_up, tear_down)
{
    assert_int_equal(cluster_write(&c, 1, 1), 1);
    propose_all();
    uv_run(&c.loop, UV_RUN_NOWAIT);
    assert_int_equal(longest, N);
    AWAIT(&c, answered == N);
}

/* Time does not pass for the first batch. */
static void propose_two_rounds(void)
{
    assert_int_equal(rguard_propose(leader->rep, indexes, 8, note_index, indexes), 0);
    rguard__batch_flush(leader->rep);
    rguard__loop_step_begin(leader->rep);
    assert_int_equal(rguard_wal_flush(leader->rep->node.wal), 0);
    rguard__loop_step_end(leader->rep);
    leader->rep->batch.sent_ms = UINT64_MAX / 2;
    propose_all();
}

TEST_WITH(test_a_batch_waits_for_the_one_before, set_up, tear_down)
{
    assert_int_equal(rguard_fp_set("raftlog/receive", "return(1)", NULL), 0);
    propose_two_rounds();
    cluster_run(&c, 20);
    assert_int_equal(longest, 1);
    assert_true(leader->raft.last_stored <= raft_last_index(&leader->raft) - N);
    rguard_fp_off_all();
    leader->rep->batch.sent_ms = uv_hrtime() / 1000000; /* but not for long */
    AWAIT(&c, answered > 0);
}

TEST_WITH(test_a_waiting_batch_is_sent_before_a_fault, set_up, tear_down)
{
    assert_int_equal(rguard_fp_set("test/apply", "1*double_free", NULL), 0);
    propose_two_rounds();
    AWAIT(&c, answered > 0);
    assert_int_equal(leader->rep->recovery.violations, 1);
    assert_int_equal(longest, N);
}

/* Does the leader still know, after a long batch, the digest that a follower asks for before it? */
static bool remembers_over_a_long_round(void)
{
    const unsigned n = RGUARD_DIGEST_RING + 1100;
    const uint64_t asked = (leader->raft.last_applied / 1024 + 1) * 1024;
    assert_int_equal(cluster_write(&c, n, 1), n);
    return rguard__digest_at(&leader->rep->apply.digests, asked) != NULL;
}

TEST_WITH(test_digests_outlast_a_long_batch, set_up, tear_down)
{
    assert_true(remembers_over_a_long_round());
}

TEST_WITH(test_libraft_does_not_overtake_a_batch, set_up, tear_down)
{
    static struct raft_barrier barrier;
    leader->rep->node.env.always_stages = false; /* This program calls libraft by itself. */
    propose_all();
    assert_int_equal(raft_barrier(&leader->raft, &barrier, NULL), 0);
    AWAIT(&c, answered == N);
    assert_int_equal(barrier.index, indexes[0] + 1);
}

static unsigned appends;

static int count_appends(struct raft_io *io, struct raft_io_append *req,
                         const struct raft_entry entries[], unsigned n, raft_io_append_cb cb)
{
    appends++;
    return real.append(io, req, entries, n, cb);
}

/* Makes N proposals, each with its own place in indexes[]. Returns the index that the first will get. */
static uint64_t stage_all(void)
{
    assert_int_equal(cluster_write(&c, 520, 1), 520); /* libraft's log grows to 1,022 entries. */
    const uint64_t last = raft_last_index(&leader->raft);
    for (unsigned i = 0; i < N; i++) {
        indexes[i] = UINT64_MAX;
        assert_int_equal(
            cluster_propose(&c, (unsigned)(leader - c.nodes), 1, 1, note_index, &indexes[i]), 1);
    }
    assert_int_equal(raft_last_index(&leader->raft), last);
    assert_int_equal(cluster_info(&c, (unsigned)(leader - c.nodes)).last_index, last + N);
    return last + 1;
}

TEST_WITH(test_staged_commands_are_one_append_before_a_later_entry, set_up, tear_down)
{
    static struct raft_barrier barrier;
    const uint64_t first = stage_all();
    leader->rep->libraft.io.append = count_appends;
    assert_int_equal(rguard__barrier(&leader->rep->libraft, &barrier), first + N);
    assert_int_equal(appends, 2);
    AWAIT(&c, answered == N);
    for (unsigned i = 0; i < N; i++) {
        assert_int_equal(indexes[i], first + i);
    }
}

TEST_WITH(test_staged_commands_fail_when_the_leader_steps_down, set_up, tear_down)
{
    const uint64_t first = stage_all();
    rguard__step_down(&leader->rep->libraft);
    assert_int_equal(answered, N);
    assert_memory_equal(indexes, (uint64_t[N]){0}, sizeof indexes);
    rguard__loop_step(leader->rep);
    assert_int_equal(raft_last_index(&leader->raft), first - 1);
    assert_int_equal(leader->rep->requests.inflight_bytes, 0);
}

TEST_WITH(test_commands_that_are_being_stored_fail_when_the_leader_steps_down,
          set_up_with_elections, tear_down)
{
    const uint64_t first = stage_all();
    rguard__loop_step_begin(leader->rep);
    rguard__step_down(&leader->rep->libraft);
    assert_int_equal(raft_last_index(&leader->raft), first + N - 1);
    assert_true(leader->raft.last_stored < first);
    rguard__loop_step_end(leader->rep);
    assert_int_equal(answered, N);
    assert_memory_equal(indexes, (uint64_t[N]){0}, sizeof indexes);
    AWAIT(&c, cluster_has_leader(&c));
    cluster_commit(&c, 1, 1);
    AWAIT(&c, cluster_has_converged(&c));
}

TEST_WITH(test_staged_commands_fail_when_a_transfer_has_begun, set_up, tear_down)
{
    static struct raft_transfer transfer;
    const uint64_t first = stage_all();
    const raft_id successor = c.nodes[leader == c.nodes].raft.id;
    rguard__forget_progress(&leader->rep->libraft, successor); /* The transfer has to wait. */
    assert_int_equal(raft_transfer(&leader->raft, &transfer, successor, NULL), 0);
    rguard__loop_step(leader->rep);
    assert_int_equal(answered, N);
    assert_memory_equal(indexes, (uint64_t[N]){0}, sizeof indexes);
    assert_int_equal(raft_last_index(&leader->raft), first - 1);
    assert_int_equal(leader->rep->requests.inflight_bytes, 0);
}

/* A truncated entry keeps its bucket in libraft's table for as long as it is being written. */
TEST_WITH(test_a_command_is_not_staged_for_the_index_of_an_entry_in_use, set_up, tear_down)
{
    const uint64_t index = stage_all() + N;
    struct raft_entry_ref *ref = rguard__log_bucket(RGUARD_RAFT_LOG(&leader->raft), index);
    *ref =
        (struct raft_entry_ref){.term = leader->raft.current_term - 1, .index = index, .count = 1};
    assert_int_equal(rguard_propose(leader->rep, indexes, 8, NULL, NULL), 0);
    assert_int_equal(raft_last_index(&leader->raft), index);
    struct raft_entry_ref *own = ref->next;
    assert_non_null(own);
    *ref = *own;
    raft_free(own);
}

enum outcome { NO_FAILURE = 10, TAKEN, REFUSED, ENDED, TORN };

static int allocations_left;

static void *scarce_malloc(void *data, size_t size)
{
    (void)data;
    return allocations_left-- == 0 ? NULL : malloc(size);
}

static void *scarce_calloc(void *data, size_t n, size_t size)
{
    (void)data;
    return allocations_left-- == 0 ? NULL : calloc(n, size);
}

static void plain_free(void *data, void *p)
{
    (void)data;
    free(p);
}

static void exit_as_ended(struct rguard_node *node, const char *why, bool restarts)
{
    (void)node, (void)restarts;
    _exit(strcmp(why, "out of memory") == 0 ? ENDED : TORN);
}

static bool log_ends_at(uint64_t index)
{
    return raft_last_index(&leader->raft) == index && rguard__log_last(&leader->raft) == index &&
           rguard_wal_last_index(leader->rep->node.wal) == index;
}

/* Appends the staged commands, from @first on, while one allocation of libraft's heap fails. */
static enum outcome append_with_a_failure(uint64_t first, int successes)
{
    static struct raft_heap heap = {
        .malloc = scarce_malloc, .calloc = scarce_calloc, .free = plain_free};
    struct rguard_libraft *lr = &leader->rep->libraft;
    borrow_log(leader->rep->node.wal);
    allocations_left = successes;
    raft_heap_set(&heap);
    leader->rep->node.on_fatal = exit_as_ended;
    if (rguard__staged_append(lr)) {
        return !log_ends_at(first + N - 1) ? TORN : allocations_left < 0 ? TAKEN : NO_FAILURE;
    }
    return log_ends_at(first - 1) && rguard__staged_append(lr) && log_ends_at(first + N - 1)
               ? REFUSED
               : TORN;
}

/* An append does no I/O, so each try can run in a child. */
TEST_WITH(test_without_memory_no_part_of_the_staged_commands_is_kept, set_up, tear_down)
{
    const uint64_t first = stage_all();
    int status = 0, refusals = 0;
    for (int successes = 0; WEXITSTATUS(status) != NO_FAILURE; successes++) {
        const pid_t child = fork();
        if (child == 0) {
            _exit((int)append_with_a_failure(first, successes));
        }
        assert_int_equal(waitpid(child, &status, 0), child);
        assert_in_range(WEXITSTATUS(status), NO_FAILURE, ENDED);
        refusals += WEXITSTATUS(status) == REFUSED;
    }
    assert_true(refusals > 0);
}

TEST_WITH(test_a_fault_in_the_middle_of_a_batch_spares_the_answers_before_it, set_up, tear_down)
{
    char fault[64];
    const uint64_t first = stage_all();
    AWAIT(&c, answered == N && cluster_has_converged(&c));
    snprintf(fault, sizeof fault, "%u*off->1*double_free", N / 2);
    assert_int_equal(rguard_fp_set("test/apply", fault, NULL), 0);
    answered = 0;
    for (unsigned i = 0; i < N; i++) {
        assert_int_equal(
            cluster_propose(&c, (unsigned)(leader - c.nodes), 1, 1, note_index, &indexes[i]), 1);
    }
    AWAIT(&c, answered == N);
    assert_int_equal(leader->rep->recovery.violations, 1);
    for (unsigned i = 0; i < N; i++) {
        assert_int_equal(indexes[i], i < N / 2 ? first + N + i : 0);
    }
    AWAIT(&c, cluster_has_converged(&c));
}

static void (*strike)(struct test_engine *e);
static uint64_t strike_index;

static int apply_and_strike(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    struct test_engine *e = user;
    const int rv = e->engine.apply(user, index, cmd, len, result);
    if (index == strike_index) {
        strike_index = 0;
        strike(e);
    }
    return rv;
}

/* Has @node run @what once, in the middle of N entries. Returns the index of that entry. */
static uint64_t strike_in_a_run(const struct test_node *node, void (*what)(struct test_engine *e))
{
    const uint64_t index = strike_index = raft_last_index(&leader->raft) + N / 2;
    strike = what;
    node->rep->apply.engine.apply = apply_and_strike;
    propose_all();
    AWAIT(&c, answered == N);
    AWAIT(&c, cluster_has_converged(&c));
    return index;
}

__attribute__((no_sanitize("address"))) static void underrun(struct test_engine *e)
{
    e->scratch[-1] = 0;
}

static int restore_with_new_scratch(void *user, const void *data, size_t len)
{
    struct test_engine *e = user;
    assert_int_equal(rguard_arena_reset(e->arenas[1]), 0);
    assert_int_equal(rguard_alloc(e->arenas[1], 64, (void **)&e->scratch), 0);
    return e->engine.restore(user, data, len);
}

static void stall(struct test_engine *e)
{
    (void)e;
    uv_sleep(RGUARD_SLOW_ENTRY_MS + 1);
}

/* An underrun raises no signal, and every entry of the run declares the same slot. */
TEST_WITH(test_damage_in_the_middle_of_a_run_names_its_entry, set_up, tear_down)
{
    const struct test_node *follower = &c.nodes[leader == c.nodes];
    follower->rep->apply.engine.restore = restore_with_new_scratch;
    const uint64_t index = strike_in_a_run(follower, underrun);
    assert_int_equal(follower->rep->recovery.violations, 1);
    assert_int_equal(follower->rep->apply.window->violation.index, index);
}

TEST_WITH(test_a_slow_entry_in_the_middle_of_a_run_ends_it, set_up, tear_down)
{
    const struct test_node *follower = &c.nodes[leader == c.nodes];
    const uint64_t index = strike_in_a_run(follower, stall);
    const struct rguard_slow_entry *slow = &follower->rep->slow;
    assert_true(slow->last_slow.index == index || slow->count > 1); /* The machine may stall too. */
}

static void note_count(void *user, int status, void *count, uint64_t index)
{
    (void)user, (void)index;
    indexes[answered++] = status == 0 ? *(const uint64_t *)count : 0;
}

TEST_WITH(test_each_proposer_of_a_run_sees_the_state_after_its_own_entry, set_up, tear_down)
{
    assert_int_equal(cluster_propose(&c, (unsigned)(leader - c.nodes), N, 1, note_count, NULL), N);
    AWAIT(&c, answered == N);
    for (unsigned i = 0; i < N; i++) {
        assert_int_equal(indexes[i], indexes[0] + i);
    }
}

TEST_WITH(test_staged_commands_do_not_outgrow_the_space_of_the_peers, set_up, tear_down)
{
    uint8_t report[24] = {0};
    (void)stage_all();
    AWAIT(&c, answered == N);
    rguard__put64(report + 8, rguard__log_reserve(&leader->rep->storage) / 4 + 1000);
    for (unsigned id = 1; id <= c.n; id++) {
        rguard__free_space_frame(&leader->rep->peers, id, report);
    }
    assert_in_range(cluster_propose(&c, (unsigned)(leader - c.nodes), N, 1, note_index, indexes), 2,
                    1000 / RGUARD_ENVELOPE_BYTES);
}

TEST_WITH(test_a_batch_is_sent_before_a_voluntary_handover, set_up, tear_down)
{
    propose_all();
    assert_int_equal(rguard_handover(leader->rep), 0);
    assert_int_equal(longest, N);
}

TEST_WITH(test_a_vector_is_taken_whole_or_refused, set_up, tear_down)
{
    static char cmd[1u << 20];
    struct rguard_proposal small[N], large[N];
    size_t taken;
    for (unsigned i = 0; i < N; i++) {
        small[i] = (struct rguard_proposal){cmd, 8, note_index, &indexes[i]};
        large[i] = (struct rguard_proposal){cmd, sizeof cmd, note_index, &indexes[i]};
    }
    const uint64_t last = raft_last_index(&leader->raft);
    assert_int_equal(rguard_proposev(leader->rep, NULL, 0, &taken), 0);
    assert_int_equal(rguard_proposev(leader->rep, large, N, &taken), RGUARD_ETOOBIG);
    large[1].len = SIZE_MAX;
    assert_int_equal(rguard_proposev(leader->rep, large, 2, &taken), RGUARD_ETOOBIG);
    assert_int_equal(rguard_proposev(c.nodes[leader == c.nodes].rep, small, N, &taken),
                     RGUARD_ENOTLEADER);
    assert_int_equal(taken, 0);
    assert_int_equal(rguard_proposev(leader->rep, small, N, &taken), 0);
    assert_int_equal(taken, N);
    AWAIT(&c, answered == N);
    for (unsigned i = 0; i < N; i++) {
        assert_int_equal(indexes[i], last + 1 + i);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
