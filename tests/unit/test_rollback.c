/* SPDX-License-Identifier: Apache-2.0 */
/* Reloads on a real log, real snapshots and a real arena: whatever has happened to the state, what
 * comes out of a reload is the sum of the entries; where that cannot be had, the process ends. */
#include <errno.h>

#include "shell.h"
#include "unit.h"
#include "wal/disk/data_dir.h"

#include <raftguard/crc32c.h>

#define TERM    3u
#define ENTRIES 12u
#define BARRIER 4u /* the entry that is no command */
#define BYTES   (RGUARD_ENVELOPE_BYTES + sizeof(uint64_t))

enum deed { GOOD, SMASH, WILD };

struct node
{
    struct shell s;
    char dir[128];
    rguard_arena *arena;
    uint64_t *sum; /* in the arena */
    enum deed deed;
    unsigned deeds; /* how often it errs */
    int read_rv;
    uint64_t apply_ms;   /* Each entry takes this long. */
    uint64_t prefetched; /* The engine was last shown this later command. */
    uint8_t bytes[ENTRIES + 2][BYTES];
};

/* ---- an engine that adds up ------------------------------------------------------------------ */

__attribute__((no_sanitize("address"))) static void err(struct node *n)
{
    void *slot = NULL;
    if (n->deed == WILD) {
        *(volatile char *)(uintptr_t)(16 + (n->deeds & 7)) = 1;
    }
    (void)rguard_alloc(n->arena, 24, &slot);
    ((volatile char *)slot)[24] ^= 1;
    (void)rguard_free(n->arena, slot);
}

static int engine_apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    struct node *n = user;
    uint64_t number;
    (void)result;
    assert_int_equal(len, sizeof number);
    memcpy(&number, cmd, sizeof number);
    assert_int_equal(number, index * index);
    (void)rguard_touch(n->sum, sizeof *n->sum);
    *n->sum += number;
    n->s.net.now_ms += n->apply_ms;
    if (n->deed != GOOD && n->deeds > 0) {
        n->deeds--;
        err(n);
    }
    return 0;
}

static int engine_restore(void *user, const void *data, size_t len)
{
    struct node *n = user;
    void *slot = NULL;
    int rv = rguard_arena_reset(n->arena);
    rv = rv == 0 ? rguard_alloc(n->arena, sizeof *n->sum, &slot) : rv;
    if (rv == 0) {
        n->sum = slot;
        *n->sum = 0;
        if (len == sizeof *n->sum) {
            memcpy(n->sum, data, len);
        }
    }
    return rv;
}

static uint64_t engine_digest(void *user)
{
    return *((struct node *)user)->sum;
}

static uint64_t sum_of(uint64_t last)
{
    uint64_t sum = 0;
    for (uint64_t i = 1; i <= last; i++) {
        sum += i == BARRIER ? 0 : i * i;
    }
    return sum;
}

/* ---- life ------------------------------------------------------------------------------------ */

/* Entry @index in libraft's memory and, when @stored, in the log. */
static void append(struct node *n, uint64_t index, bool stored)
{
    struct raft_log *l = RGUARD_RAFT_LOG(&n->s.raft);
    uint64_t number = index * index;
    memcpy(n->bytes[index] + RGUARD_ENVELOPE_BYTES, &number, sizeof number);
    rguard__envelope_write(n->bytes[index], &number, sizeof number);
    struct raft_entry *e = &l->entries[l->back];
    shell_append(&n->s, TERM, stored);
    e->type = index == BARRIER ? RAFT_BARRIER : RAFT_COMMAND;
    e->buf = (struct raft_buffer){n->bytes[index], BYTES};
    const struct rguard_wal_record r = {
        .index = index, .term = TERM, .type = e->type, .len = BYTES, .data = n->bytes[index]};
    if (stored) {
        assert_int_equal(rguard_wal_append(n->s.rep.node.wal, &r, 1, NULL, NULL), 0);
        assert_int_equal(rguard_wal_flush(n->s.rep.node.wal), 0);
    }
}

static int apply(struct node *n)
{
    struct raft_buffer buf = {n->bytes[n->s.raft.last_applied + 1], BYTES};
    n->s.raft.commit_index += n->s.raft.commit_index == n->s.raft.last_applied;
    void *result;
    int rv = n->s.rep.fsm.apply(&n->s.rep.fsm, &buf, &result);
    n->s.raft.last_applied += rv == 0;
    return rv;
}

static void open_window(struct node *n)
{
    const struct rguard_window_options window = {
        .size = sizeof window, .arenas = &n->arena, .n_arenas = 1};
    assert_int_equal(rguard_window_create(&window, &n->s.rep.apply.window), 0);
}

/* A follower that has applied ENTRIES; the one after them is in the log. */
static int setup_sealed(void **state, int seal)
{
    struct node *n = calloc(1, sizeof *n);
    const struct rguard_arena_options arena = {.size = sizeof arena,
                                               .name = "sum",
                                               .bytes = 65536,
                                               .slots = RGUARD_SLOTS_PACKED,
                                               .seal = seal};
    rguard_replica *rep = &n->s.rep;
    *state = n;
    sh_make_dir(n->dir, sizeof n->dir);
    if (rguard_arena_create(&arena, &n->arena) != 0) {
        return -1;
    }
    shell_init(&n->s, 1, 3);
    rguard__io_init(rep);
    rep->libraft.io.data = &n->s; /* what libraft would receive is caught there */
    rep->node.opt.policy = RGUARD_POLICY_REWIND;
    rep->node.opt.snapshot_trailing = 1;
    rep->apply.engine = (struct rguard_engine){.size = sizeof rep->apply.engine,
                                               .user = n,
                                               .apply = engine_apply,
                                               .restore = engine_restore,
                                               .digest = engine_digest,
                                               .arenas = &n->arena,
                                               .n_arenas = 1};
    assert_int_equal(engine_restore(n, NULL, 0), 0);
    shell_open(&n->s, n->dir, "sync");
    assert_int_equal(rguard__hook_violations(rep), 0);
    open_window(n);
    rguard__fsm_init(rep);
    shell_follow(&n->s, 2, TERM);
    for (uint64_t i = 1; i <= ENTRIES + 1; i++) {
        append(n, i, i <= ENTRIES);
        if (i == BARRIER) {
            n->s.raft.commit_index = ++n->s.raft.last_applied;
        } else if (i <= ENTRIES) {
            assert_int_equal(apply(n), 0);
        }
    }
    assert_int_equal(*n->sum, sum_of(ENTRIES));
    return 0;
}

static int setup(void **state)
{
    return setup_sealed(state, RGUARD_SEAL_CANARY);
}

static int setup_audited(void **state)
{
    return setup_sealed(state, RGUARD_SEAL_AUDIT);
}

static int teardown(void **state)
{
    struct node *n = *state;
    rguard_window_destroy(n->s.rep.apply.window);
    shell_fini(&n->s);
    rguard_arena_destroy(n->arena);
    int rv = sh_remove_dir(n->dir);
    free(n);
    return rv;
}

static void on_put(struct raft_io_snapshot_put *req, int status)
{
    *(int *)req->data = status;
}

static void put_snapshot(struct node *n, uint64_t index, uint64_t sum)
{
    int status = -1;
    struct raft_io_snapshot_put req = {.data = &status};
    struct raft_buffer buf = {&sum, sizeof sum};
    const struct raft_snapshot s = {.index = index,
                                    .term = TERM,
                                    .configuration = n->s.raft.configuration,
                                    .configuration_index = 1,
                                    .bufs = &buf,
                                    .n_bufs = 1};
    /* A snapshot records the engine's digest, which its load must give again. */
    const uint64_t present = *n->sum;
    *n->sum = sum;
    assert_int_equal(rguard__snapshot_put(&n->s.rep.libraft.io, 1, &req, &s, on_put), 0);
    *n->sum = present;
    fake_channel_run(&n->s.net);
    assert_int_equal(status, 0);
}

/* Damage that somebody has found between two applies. */
static void damage(struct node *n)
{
    struct rguard_violation v = {.kind = RGUARD_V_PAGE_DIGEST, .class_ = RGUARD_CLASS_IMPRECISE};
    *n->sum ^= 1u << 20;
    rguard__contain_damage(&n->s.rep, &v);
}

static void is_healed(struct node *n, uint64_t reloads)
{
    const struct rguard_digest_at *d =
        rguard__digest_at(&n->s.rep.apply.digests, n->s.raft.last_applied);
    assert_int_equal(*n->sum, sum_of(n->s.raft.last_applied));
    assert_int_equal(n->s.rep.node.state.recovery, RGUARD_LADDER_PROBATION);
    assert_int_equal(n->s.rep.rewind.reloads, reloads);
    assert_non_null(d);
    assert_int_equal(d->digest, *n->sum);
}

/* ---- cases ----------------------------------------------------------------------------------- */

/* Contained at once; the rest waits until libraft has returned, or wants to apply something. */
TEST_WITH(test_from_the_log, setup, teardown)
{
    struct node *n = *state;
    damage(n);
    assert_true(rguard__is_muted(&n->s.rep.node));
    assert_int_equal(n->s.rep.node.state.recovery, RGUARD_LADDER_CONTAINED);
    assert_int_equal(rguard_replica_read(&n->s.rep, NULL, NULL), RGUARD_ESTATE);
    rguard__reload_if_suspect(&n->s.rep);
    is_healed(n, 1);
    rguard__reload_if_suspect(&n->s.rep); /* nothing is left to reload */
    is_healed(n, 1);
    assert_int_equal(rguard__digest_at(&n->s.rep.apply.digests, BARRIER)->digest, sum_of(BARRIER));
}

TEST_WITH(test_before_the_next_apply, setup, teardown)
{
    struct node *n = *state;
    damage(n);
    assert_int_equal(apply(n), 0);
    is_healed(n, 1);
}

static void damage_when_durable(void *user, int status)
{
    assert_int_equal(status, 0);
    damage(user);
}

/* The end of a loop step runs completions, and what libraft does then may be what finds the damage:
 * a snapshot. */
TEST_WITH(test_damage_found_during_pending_work, setup, teardown)
{
    struct node *n = *state;
    const struct rguard_wal_record r = {.index = ENTRIES + 1,
                                        .term = TERM,
                                        .type = RAFT_COMMAND,
                                        .len = BYTES,
                                        .data = n->bytes[1]};
    assert_int_equal(rguard_wal_append(n->s.rep.node.wal, &r, 1, damage_when_durable, n), 0);
    n->s.rep.loop.depth = 0;
    rguard__loop_step_begin(&n->s.rep);
    rguard__loop_step_end(&n->s.rep);
    n->s.rep.loop.depth = 1;
    is_healed(n, 1);
}

TEST_WITH(test_from_a_snapshot, setup, teardown)
{
    struct node *n = *state;
    put_snapshot(n, 3, 1000 + sum_of(3)); /* so that it shows where the state came from */
    damage(n);
    rguard__reload_if_suspect(&n->s.rep);
    assert_int_equal(*n->sum, 1000 + sum_of(ENTRIES));
    assert_non_null(
        strstr(n->s.log, "the snapshot at 3 and the log up to 12; it had another digest"));
}

/* The newest one may be as wrong as the state: the log reaches back to the first entry, so none is
 * needed, and what is not trusted does not stay. */
TEST_WITH(test_after_a_divergence, setup, teardown)
{
    struct node *n = *state;
    struct raft_snapshot *left;
    put_snapshot(n, 8, 2000 + sum_of(8));
    rguard__doubt_newer_snapshots(&n->s.rep);
    damage(n);
    rguard__reload_if_suspect(&n->s.rep);
    is_healed(n, 1);
    assert_int_equal(rguard__marker(&n->s.rep.node, RGUARD_MARKER_DOUBTED), 0);
    assert_int_equal(rguard__snapshot_load(&n->s.rep.storage, 0, &left), 0);
    assert_null(left);
    put_snapshot(n, 3, 1000 + sum_of(3));
    put_snapshot(n, 8, 2000 + sum_of(8)); /* with two of them, the log loses its beginning */
    assert_int_equal(rguard_wal_first_index(n->s.rep.node.wal), 3);
    n->s.rep.node.state.recovery = RGUARD_LADDER_SERVING;
    rguard__doubt_newer_snapshots(&n->s.rep);
    damage(n);
    rguard__reload_if_suspect(&n->s.rep);
    assert_int_equal(*n->sum, 1000 + sum_of(ENTRIES));
    assert_int_equal(rguard__snapshot_load(&n->s.rep.storage, 0, &left), 0);
    assert_int_equal(left->index, 3);
    rguard__snapshot_free(left);
}

/* What a leader has applied may be on the disks of the others only. */
TEST_WITH(test_leader_with_an_entry_in_memory, setup, teardown)
{
    struct node *n = *state;
    uint8_t datagram[512];
    assert_int_equal(apply(n), 0); /* not stored */
    shell_lead(&n->s, TERM);
    rguard__handover_lead(&n->s.rep.peers);
    damage(n);
    assert_int_not_equal(fake_channel_datagram(&n->s.net, 2, datagram, sizeof datagram), 0);
    assert_int_equal(n->s.n_got, 0);
    rguard__reload_if_suspect(&n->s.rep);
    assert_int_equal(n->s.n_got, 1);
    assert_int_equal(n->s.got[0].append_entries_result.term, TERM + 1);
    is_healed(n, 1);
}

/* An entry whose apply has smashed a canary: a reload, then the entry once more. */
TEST_WITH(test_imprecise_in_apply, setup, teardown)
{
    struct node *n = *state;
    n->deed = SMASH;
    n->deeds = 1;
    assert_int_equal(apply(n), 0);
    is_healed(n, 1);
    assert_int_equal(n->s.rep.rewind.rewinds, 0);
    assert_int_equal(n->s.rep.apply.poison.count, 0);
}

static void reload_in_child(void *user)
{
    struct node *n = user;
    open_window(n); /* a child has none of its parent's */
    damage(n);
    rguard__reload_if_suspect(&n->s.rep);
}

static void apply_in_child(void *user)
{
    struct node *n = user;
    const struct rguard_guard_options guard = {.size = sizeof guard};
    open_window(n);
    (void)rguard_guard_init(&guard);
    (void)apply(n);
}

static void dies(struct node *n, void (*fn)(void *user), const char *words)
{
    char text[2048];
    int status = forked(fn, n, text, sizeof text);
    if (!died_of(status, SIGABRT) || strstr(text, words) == NULL) {
        fail_msg("status %d, and not '%s': %s", status, words, text);
    }
}

TEST_WITH(test_a_missing_entry_ends_the_process, setup, teardown)
{
    struct node *n = *state;
    assert_int_equal(rguard_wal_truncate_prefix(n->s.rep.node.wal, 2), 0);
    dies(n, reload_in_child, "the state cannot be rebuilt");
}

/* The leader's snapshot is stored, and is about to replace log and state. */
TEST_WITH(test_snapshot_from_the_future, setup, teardown)
{
    struct node *n = *state;
    put_snapshot(n, ENTRIES, 0);
    n->s.raft.last_applied--;
    dies(n, reload_in_child, "the state cannot be rebuilt");
}

TEST_WITH(test_policy_abort, setup, teardown)
{
    struct node *n = *state;
    n->s.rep.node.opt.policy = RGUARD_POLICY_ABORT;
    dies(n, reload_in_child, "policy is abort");
}

static void diverge_in_child(void *user)
{
    struct node *n = user;
    rguard__doubt_newer_snapshots(&n->s.rep);
    reload_in_child(n);
}

/* Else the next process would load what the replica has just been told is wrong. */
TEST_WITH(test_abort_after_a_divergence, setup, teardown)
{
    struct node *n = *state;
    struct raft_snapshot *left;
    put_snapshot(n, 3, sum_of(3));
    put_snapshot(n, 8, 2000 + sum_of(8));
    n->s.rep.node.opt.policy = RGUARD_POLICY_ABORT;
    dies(n, diverge_in_child, "policy is abort");
    assert_int_equal(rguard__markers_load(&n->s.rep.node), 0);
    rguard__marks_load(&n->s.rep.storage);
    assert_int_equal(rguard__snapshot_load(&n->s.rep.storage, 0, &left), 0);
    assert_int_equal(left->index, 3);
    rguard__snapshot_free(left);
    /* The newer one stays until the older has loaded. */
    assert_int_equal(rguard__snapshot_in_log(&n->s.rep.storage), 8);
}

static void behind_the_snapshot(void *user)
{
    struct node *n = user;
    uint8_t body[24];
    reload_in_child(n);
    rguard__probe_digests(&n->s.rep);
    rguard__put64(rguard__put64(rguard__put64(body, 8), sum_of(8)), 1);
    rguard__on_frame(&n->s.rep, 3, RGUARD_FRAME_DIGEST, body, sizeof body);
    assert_int_equal(n->s.rep.node.state.recovery,
                     RGUARD_LADDER_PROBATION); /* somebody may lead yet */
    n->s.net.now_ms += 100 * SHELL_ELECTION;
    rguard__on_frame(&n->s.rep, 3, RGUARD_FRAME_DIGEST, body, sizeof body);
}

/* Only this replica can lead, and nobody can confirm its state: a new process need not ask. */
TEST_WITH(test_a_peer_behind_the_snapshot, setup, teardown)
{
    struct node *n = *state;
    put_snapshot(n, 10, sum_of(10));
    dies(n, behind_the_snapshot, "a peer has applied less than can be compared");
}

static int restore_nothing(void *user, const void *data, size_t len)
{
    (void)user;
    (void)data;
    (void)len;
    return -ENOMEM;
}

static void diverge_without_memory(void *user)
{
    struct node *n = user;
    n->s.rep.apply.engine.restore = restore_nothing;
    diverge_in_child(n);
}

/* The same when the state cannot be rebuilt here. */
TEST_WITH(test_failure_after_a_divergence, setup, teardown)
{
    struct node *n = *state;
    struct raft_snapshot *left;
    put_snapshot(n, 3, sum_of(3));
    put_snapshot(n, 8, 2000 + sum_of(8));
    dies(n, diverge_without_memory, "the state cannot be rebuilt");
    assert_int_equal(rguard__markers_load(&n->s.rep.node), 0);
    rguard__marks_load(&n->s.rep.storage);
    assert_int_equal(rguard__snapshot_load(&n->s.rep.storage, 0, &left), 0);
    assert_int_equal(left->index, 3);
    rguard__snapshot_free(left);
}

/* A second fault on one entry, now that everything else is right: it is the entry. */
TEST_WITH(test_second_fault_is_poison, setup, teardown)
{
    struct node *n = *state;
    n->deed = SMASH;
    n->deeds = 100; /* also while the entries before it are applied again */
    dies(n, apply_in_child, "the state cannot be rebuilt");
    n->deeds = 1;
    n->s.rep.apply.poison.index = ENTRIES + 1; /* as the new process finds it noted */
    n->s.rep.apply.poison.count = 1;
    assert_int_equal(apply(n), RAFT_SHUTDOWN);
    assert_int_equal(n->s.rep.node.state.recovery, RGUARD_LADDER_POISONED);
}

static int always_fail(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)cmd, (void)len, (void)result;
    return index > ENTRIES ? rguard_window_raise(RGUARD_V_INJECTED) : 0;
}

TEST_WITH(test_an_entry_stays_given_up_behind_an_earlier_one, setup, teardown)
{
    struct node *n = *state;
    rguard_replica *rep = &n->s.rep;
    const struct rguard_command later = {TERM, ENTRIES + 2, {n->bytes[ENTRIES + 1], BYTES}};
    rep->node.opt.on_repeat = RGUARD_REPEAT_TOLERATE;
    rep->apply.engine.apply = always_fail;
    rep->apply.poison = (struct rguard_poison){
        .index = later.index, .term = TERM, .count = 2, .given_up = RGUARD_GIVEN_UP_FOR_PROCESS};
    assert_int_equal(apply(n), 0);
    assert_int_equal(rep->blocked.index, ENTRIES + 1);
    /* A member's state takes the replica past the earlier entry. */
    rguard__rejections_loaded(&rep->node.rejections, ENTRIES + 1);
    rguard__state_replaced(rep, later.index);
    assert_false(rguard__apply_next(rep, &later));
    assert_int_equal(rep->blocked.index, later.index);
    assert_int_equal(rep->apply.poison.count, 2);
}

static int store_position(void *user, const struct rguard_mark *mark)
{
    ((struct node *)user)->s.rep.apply.durable.found = *mark;
    return 0;
}

TEST_WITH(test_a_kept_database_knows_whether_it_has_a_rejected_entry, setup, teardown)
{
    struct node *n = *state;
    struct rguard_apply *ap = &n->s.rep.apply;
    struct rguard_rejections *all = &ap->node->rejections;
    const uint64_t rejected = ENTRIES - 2, position = ENTRIES - 1;
    ap->engine.commit = store_position;
    for (int was_skipped = 0; was_skipped <= 1; was_skipped++) {
        assert_int_equal(rguard__rejection_note(ap, rejected, ENTRIES), 0);
        rguard__rejection_of(all, rejected)->skipped = was_skipped;
        assert_int_equal(rguard__commit_entry(ap, position, TERM), 0);
        assert_true(rguard__durable_keep(ap, 0, 0));
        ap->loading.keeps = true;
        assert_int_equal(rguard__section_load(ap, NULL, 0), 0);
        assert_int_equal(rguard__rejection_in_state(all, position) == NULL, was_skipped);
        rguard__rejection_of(all, rejected)->committed = false; /* A new leader may not know. */
        assert_int_equal(rguard__is_rejected(ap, rejected), was_skipped);
        rguard__rejections_free(all);
    }
    ap->durable.generation += ap->node->nonce;
    assert_false(rguard__durable_keep(ap, 0, 0));
}

static void prefetch_and_fail(void *user, const void *cmd, size_t len)
{
    struct node *n = user;
    assert_int_equal(len, sizeof n->prefetched);
    memcpy(&n->prefetched, cmd, len);
    (void)rguard_window_raise(RGUARD_V_INJECTED);
}

/* Applies the first entry again, with an engine that fails whenever it is shown a later one. */
static int apply_with_prefetch(struct node *n)
{
    assert_int_equal(engine_restore(n, NULL, 0), 0);
    rguard__digests_forget(&n->s.rep.apply.digests);
    n->s.raft.last_applied = 0;
    n->s.raft.commit_index = ENTRIES;
    n->s.rep.apply.engine.prefetch = prefetch_and_fail;
    return apply(n);
}

TEST_WITH(test_a_fault_in_prefetch_blames_no_entry, setup, teardown)
{
    struct node *n = *state;
    assert_int_equal(apply_with_prefetch(n), 0);
    assert_int_equal(n->prefetched, 7 * 7);
    assert_int_equal(*n->sum, sum_of(1));
}

/* The engine's content, checked as guard.h has it: against a sum that is kept beside it. */
struct reading
{
    struct node *n;
    uint64_t last, sum; /* the last entry that has been applied */
};

static int read_sum(void *user)
{
    struct reading *r = user;
    const uint64_t right = sum_of(r->last);
    r->sum = *r->n->sum;
    return rguard_expect(&r->sum, sizeof r->sum, rguard_crc32c(0, &right, sizeof right));
}

static bool reads_right(struct node *n)
{
    struct reading r = {n, n->s.raft.last_applied, 0};
    return rguard_replica_read(&n->s.rep, read_sum, &r) == 0 && r.sum == sum_of(r.last);
}

/* Applies one entry that is in the log, and takes an image behind it. */
static void image_of_last(struct node *n)
{
    rguard_replica *rep = &n->s.rep;
    rep->node.opt.image_every = 4;
    assert_int_equal(rguard__images_open(&rep->apply, NULL, 0), 0);
    rguard__images_take(&rep->apply, &(struct rguard_violation){0});
    assert_int_equal(rep->apply.images.index, ENTRIES);
    assert_int_equal(apply(n), 0); /* not in the log: from libraft's memory */
    rguard__images_take(&rep->apply, &(struct rguard_violation){0});
    assert_int_equal(rep->apply.images.index, ENTRIES); /* not yet the next one */
}

TEST_WITH(test_from_an_image, setup, teardown)
{
    struct node *n = *state;
    rguard_replica *rep = &n->s.rep;
    image_of_last(n);
    put_snapshot(n, 3, 1000 + sum_of(3)); /* would show */
    damage(n);
    rguard__reload_if_suspect(rep);
    is_healed(n, 1);
    assert_non_null(strstr(n->s.log, "the image at 12 and the log up to 13"));
    rguard__images_close(&rep->apply);
}

/* What is no longer what it was, or another replica's majority calls wrong, is not gone back to. */
TEST_WITH(test_images_that_are_not_used, setup, teardown)
{
    struct node *n = *state;
    rguard_replica *rep = &n->s.rep;
    image_of_last(n);
    rep->apply.images.digest ^= 1;
    damage(n);
    rguard__reload_if_suspect(rep);
    is_healed(n, 1);
    assert_non_null(strstr(n->s.log, "the snapshot at 0 and the log up to 13"));
    assert_int_equal(rep->apply.images.index, 0);
    rep->node.state.recovery = RGUARD_LADDER_SERVING;
    rguard__images_take(&rep->apply, &(struct rguard_violation){0});
    assert_int_equal(rep->apply.images.index, ENTRIES + 1);
    rguard__doubt_newer_snapshots(rep);
    damage(n);
    rguard__reload_if_suspect(rep);
    is_healed(n, 2);
    assert_null(strstr(n->s.log, "the image at"));
    rguard__images_close(&rep->apply);
}

/* So it is when an entry's proposer is called back: libraft counts that entry as applied only
 * afterwards. */
TEST_WITH(test_a_read_from_a_proposal_callback, setup, teardown)
{
    struct node *n = *state;
    struct raft_buffer buf = {n->bytes[ENTRIES + 1], BYTES};
    struct reading r = {n, ENTRIES + 1, 0};
    void *result;
    assert_int_equal(n->s.rep.fsm.apply(&n->s.rep.fsm, &buf, &result), 0);
    *n->sum ^= 1;
    assert_int_equal(rguard_replica_read(&n->s.rep, read_sum, &r), 0);
    assert_int_equal(r.sum, sum_of(ENTRIES + 1));
    n->s.raft.commit_index = ++n->s.raft.last_applied;
    rguard__reload_if_suspect(&n->s.rep);
    is_healed(n, 1);
}

/* An image that was taken of a wrong value has it, too. */
TEST_WITH(test_a_value_is_not_looked_for_in_images, setup, teardown)
{
    struct node *n = *state;
    rguard_replica *rep = &n->s.rep;
    image_of_last(n);
    rep->apply.images.next = 0;
    (void)rguard_touch(n->sum, sizeof *n->sum);
    *n->sum ^= 1u << 20;
    rguard__images_take(&rep->apply, &(struct rguard_violation){0});
    assert_int_equal(rep->apply.images.index, ENTRIES + 1);
    assert_true(reads_right(n));
    assert_int_equal(rep->apply.images.index, 0);
    rguard__reload_if_suspect(rep);
    is_healed(n, 1);
    rguard__images_close(&rep->apply);
}

static int apply_checked(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    struct reading r = {user, index - 1, 0};
    return read_sum(&r) != 0 ? RGUARD_ECHECKSUM : engine_apply(user, index, cmd, len, result);
}

/* The same when an entry meets it. From the image it would be met again, and the entry be called
 * poison. */
TEST_WITH(test_an_entry_meets_a_value_that_an_image_has, setup, teardown)
{
    struct node *n = *state;
    rguard_replica *rep = &n->s.rep;
    rep->node.opt.image_every = 4;
    assert_int_equal(rguard__images_open(&rep->apply, NULL, 0), 0);
    (void)rguard_touch(n->sum, sizeof *n->sum);
    *n->sum ^= 1u << 20;
    rguard__images_take(&rep->apply, &(struct rguard_violation){0});
    assert_int_equal(rep->apply.images.index, ENTRIES);
    rep->apply.engine.apply = apply_checked;
    assert_int_equal(apply(n), 0);
    is_healed(n, 1);
    rguard__images_close(&rep->apply);
}

/* No canary shows it, and the next window's audit does not see it any more. */
TEST_WITH(test_an_undeclared_write_before_an_image, setup_audited, teardown)
{
    struct node *n = *state;
    rguard_replica *rep = &n->s.rep;
    struct rguard_arena_stats stats = {.size = sizeof stats};
    assert_int_equal(rguard_arena_stats(n->arena, &stats), 0);
    if (stats.seal != RGUARD_SEAL_AUDIT) {
        print_message("# this kernel has no userfaultfd WP_ASYNC or PAGEMAP_SCAN\n");
        skip();
    }
    image_of_last(n);
    rep->apply.images.next = 0;
    *n->sum ^= 1u << 20;
    rep->loop.depth = 0;
    rguard__loop_step(rep);
    assert_int_equal(rep->recovery.violations, 1);
    assert_int_equal(rep->apply.images.index, 0);
    is_healed(n, 1);
    rguard__images_close(&rep->apply);
}

__attribute__((no_sanitize("address"))) static int apply_over_the_edge(void *user, uint64_t index,
                                                                       const void *cmd, size_t len,
                                                                       void **result)
{
    static void *kept;
    struct node *n = user;
    int rv = engine_apply(user, index, cmd, len, result);
    if (index == 3 && rguard_alloc(n->arena, 24, &kept) != 0) {
        return RGUARD_EARENAFULL;
    }
    if (index == 5) {
        ((volatile char *)kept)[24] ^= 1; /* not declared in this window: it does not look there */
    }
    return rv;
}

/* Every replica has it, and each would reload its state after every entry, and hand over. */
TEST_WITH(test_damage_by_the_engine_is_poison, setup, teardown)
{
    struct node *n = *state;
    rguard_replica *rep = &n->s.rep;
    rep->apply.engine.apply = apply_over_the_edge;
    damage(n);
    rguard__reload_if_suspect(rep);
    assert_int_equal(rep->node.state.recovery, RGUARD_LADDER_POISONED);
    assert_int_equal(rep->rewind.reloads, 1);
    assert_non_null(strstr(n->s.log, "a bug in the engine"));
    assert_int_equal(apply(n), RAFT_SHUTDOWN);
    rguard__reload_if_suspect(rep);
    assert_int_equal(rep->rewind.reloads, 1);
}

/* An engine that stores to a wild address may have hit more than the arenas. */
TEST_WITH(test_a_wild_store_ends_the_process, setup, teardown)
{
#ifdef __SANITIZE_ADDRESS__
    skip();
#endif
    struct node *n = *state;
    n->deed = WILD;
    n->deeds = 1;
    dies(n, apply_in_child, "what else was hit is not known");
}

static int read_badly(void *user)
{
    unsigned *left = user;
    if (*left > 0) {
        --*left;
        (void)rguard_window_raise(RGUARD_V_DIGEST);
    }
    return 7;
}

/* Damage causes a reload, and the read that met it is answered. A read that fails on intact memory
 * would do so everywhere: it costs one reload and one election, not one each time. */
TEST_WITH(test_reads, setup, teardown)
{
    struct node *n = *state;
    rguard_replica *rep = &n->s.rep;
    unsigned bad = 1;
    rep->loop.depth = 0;
    assert_int_equal(rguard_replica_read(rep, read_badly, &bad), 7);
    is_healed(n, 1);
    assert_int_equal(rguard_replica_read(rep, read_badly, &bad), 7);
    bad = 100;
    assert_int_equal(rguard_replica_read(rep, read_badly, &bad), RGUARD_EVIOLATION);
    assert_int_equal(rguard_replica_read(rep, read_badly, &bad), RGUARD_EVIOLATION);
    assert_int_equal(bad, 97);
    is_healed(n, 2);
    rep->loop.depth = 1;
    damage(n); /* the next state may do better */
    rguard__reload_if_suspect(rep);
    bad = 1;
    assert_int_equal(rguard_replica_read(rep, read_badly, &bad), 7);
}

/* Makes a reload outlast its first slice. */
static void slow_down(struct node *n)
{
    n->s.rep.loop.depth = 0;
    n->apply_ms = SHELL_ELECTION / 20;
}

static void is_paused(struct node *n)
{
    assert_int_equal(n->s.rep.node.state.recovery, RGUARD_LADDER_LOG_VERIFIED);
    assert_false(rguard__is_muted(&n->s.rep.node));
    assert_false(rguard__may_campaign(&n->s.rep));
    assert_false(rguard__may_load(&n->s.rep));
    assert_int_equal(rguard_replica_read(&n->s.rep, NULL, NULL), RGUARD_ESTATE);
}

static void finish_reload(struct node *n)
{
    for (unsigned i = 0; i < 2 * ENTRIES && rguard__is_reloading(&n->s.rep); i++) {
        fake_channel_run(&n->s.net);
        rguard__loop_step_begin(&n->s.rep);
        rguard__blocked_process(&n->s.rep);
        rguard__loop_step_end(&n->s.rep);
    }
}

/* Further damage begins the reload anew. */
TEST_WITH(test_a_long_reload_pauses, setup, teardown)
{
    struct node *n = *state;
    slow_down(n);
    for (unsigned i = 0; i < 2; i++) {
        damage(n);
        rguard__loop_step(&n->s.rep);
        is_paused(n);
    }
    finish_reload(n);
    is_healed(n, 1);
}

TEST_WITH(test_an_entry_is_retried_after_a_long_reload, setup, teardown)
{
    struct node *n = *state;
    slow_down(n);
    n->s.rep.loop.depth = 1;
    n->s.rep.apply.engine.apply = apply_checked;
    *n->sum ^= 1u << 20;
    assert_int_equal(apply(n), 0);
    is_paused(n);
    n->s.rep.loop.depth = 0;
    finish_reload(n);
    assert_int_equal(n->s.raft.last_applied, ENTRIES + 1);
    is_healed(n, 1);
}

/* The caller repeats the read, and that costs no second reload. */
TEST_WITH(test_a_read_fails_again_after_a_long_reload, setup, teardown)
{
    struct node *n = *state;
    unsigned bad = 100;
    slow_down(n);
    assert_int_equal(rguard_replica_read(&n->s.rep, read_badly, &bad), RGUARD_ESTATE);
    is_paused(n);
    finish_reload(n);
    assert_int_equal(rguard_replica_read(&n->s.rep, read_badly, &bad), RGUARD_EVIOLATION);
    is_healed(n, 1);
}

TEST_WITH(test_other_damage_after_a_long_reload_is_cured_too, setup, teardown)
{
    struct node *n = *state;
    unsigned bad = 1;
    slow_down(n);
    assert_int_equal(rguard_replica_read(&n->s.rep, read_badly, &bad), RGUARD_ESTATE);
    finish_reload(n);
    *n->sum ^= 1;
    assert_false(reads_right(n));
    finish_reload(n);
    is_healed(n, 2);
    assert_true(reads_right(n));
}

/* Where owners of requests are called back, libraft has not returned: the leader steps down
 * afterwards, but every read of this step is answered, from the state that was reloaded. */
TEST_WITH(test_reads_inside_a_loop_step, setup, teardown)
{
    struct node *n = *state;
    rguard_replica *rep = &n->s.rep;
    shell_lead(&n->s, TERM);
    *n->sum ^= 1;
    assert_true(reads_right(n));
    assert_int_equal(n->s.raft.state, RAFT_LEADER);
    assert_int_equal(n->s.n_got, 0);
    assert_true(rguard__is_muted(&rep->node));
    assert_true(reads_right(n));
    assert_int_equal(rep->rewind.reloads, 1);
    rguard__reload_if_suspect(rep);
    assert_int_equal(n->s.n_got, 1); /* libraft is told of a later term */
    is_healed(n, 1);
    shell_follow(&n->s, 2, TERM);
    rep->node.state.recovery = RGUARD_LADDER_SERVING;
    *n->sum ^= 1;
    assert_true(reads_right(n));
    assert_int_equal(apply(n), 0); /* the next entry reloads as well */
    is_healed(n, 2);
}

static int read_well(void *user)
{
    (void)user;
    return 7;
}

/* Libraft fails its requests in here: their owners may look at the state, which is still the
 * damaged one. */
static void read_in_step_down(struct raft_io *io, struct raft_message *m)
{
    struct node *n = io->data;
    (void)m;
    n->read_rv = rguard_replica_read(&n->s.rep, read_well, NULL);
}

TEST_WITH(test_no_read_while_stepping_down, setup, teardown)
{
    struct node *n = *state;
    shell_lead(&n->s, TERM);
    n->s.rep.libraft.recv_cb = read_in_step_down;
    damage(n);
    rguard__reload_if_suspect(&n->s.rep);
    assert_int_equal(n->read_rv, RGUARD_ESTATE);
    assert_int_equal(rguard_replica_read(&n->s.rep, read_well, NULL), 7);
    n->read_rv = 0;
    shell_lead(&n->s, TERM);
    n->deed = SMASH; /* the same when an apply has found it */
    n->deeds = 1;
    assert_int_equal(apply(n), 0);
    assert_int_equal(n->read_rv, RGUARD_ESTATE);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
