/* SPDX-License-Identifier: Apache-2.0 */
/* Tests when a snapshot is due, how many trailing entries the log keeps, and what follows a
 * failure to store one. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include "shell.h"

#include <cmocka.h>

#if RGUARD_LIBRAFT < 22
#define HEARD recent_recv
#else
#define HEARD last_recv
#endif

#define KIB   1024u
#define ENTRY (2 * KIB - 128) /* counts as 2 KiB */

struct fixture
{
    struct shell s;
    struct raft_progress progress[3];
    struct rguard_followers followers;
};

/* Sets up @n applied entries of @bytes each, which count 128 more. An empty state has a budget
 * of 20 KiB. */
static void set_up(struct fixture *f, unsigned n, size_t bytes)
{
    shell_init(&f->s, 1, 3);
    f->s.rep.node.seams.log_budget = 20 * KIB;
    f->s.rep.node.seams.log_memory = SIZE_MAX; /* The entries have no data to free. */
    f->s.rep.node.opt.snapshot_threshold = 1000;
    for (unsigned i = 0; i < n; i++) {
        shell_append(&f->s, 2, true);
        f->s.entries[i].buf.len = bytes;
    }
    f->s.raft.last_applied = n;
    f->followers.n = 0;
    memset(f->progress, 0, sizeof f->progress);
}

static void lead(struct fixture *f)
{
    shell_lead(&f->s, 2);
    f->s.raft.leader_state.progress = f->progress;
    f->progress[1] = f->progress[2] = (struct raft_progress){.match_index = 50, .HEARD = 1};
}

static void based(struct fixture *f, uint64_t index, size_t bytes)
{
    struct raft_buffer buf = {.len = bytes};
    const struct raft_snapshot s = {.index = index, .bufs = &buf, .n_bufs = 1};
    rguard__compaction_restart(&f->s.rep.storage, &s);
}

static uint64_t kept(struct fixture *f, uint64_t index)
{
    return rguard__compaction_keep(&f->s.rep.storage, index, &f->followers);
}

static bool due(struct fixture *f)
{
    return rguard__compaction_step(&f->s.rep.storage);
}

static void test_due_by_size(void **state)
{
    struct fixture f;
    (void)state;
    set_up(&f, 9, ENTRY);
    assert_false(due(&f)); /* 18 KiB */
    shell_append(&f.s, 2, true);
    f.s.entries[9].buf.len = ENTRY;
    f.s.raft.last_applied++;
    assert_true(due(&f));
    based(&f, 10, 0);
    assert_false(due(&f));
    shell_fini(&f.s);
}

static void test_budget_grows_with_the_state(void **state)
{
    struct fixture f;
    (void)state;
    set_up(&f, 40, ENTRY); /* 80 KiB */
    based(&f, 0, 100 * KIB);
    assert_true(due(&f));
    based(&f, 0, 121 * KIB);
    assert_false(due(&f));
    assert_int_equal(kept(&f, 40), 40);
    based(&f, 0, 30 * KIB);
    assert_int_equal(kept(&f, 40), 20); /* The state and half of the base budget have 40 KiB. */
    shell_fini(&f.s);
}

static void test_a_snapshot_that_links_is_due_whatever_the_state(void **state)
{
    const struct rguard_engine engine = {.immutable_files = "*.sst"};
    (void)state;
    for (unsigned i = 0; i < 4; i++) {
        struct fixture f;
        set_up(&f, 39 + i % 2, ENTRY); /* Four times the base budget are 40 entries. */
        f.s.rep.node.opt.engine = &engine;
        based(&f, 0, i / 2 * KIB * KIB * KIB);
        assert_int_equal(due(&f), i % 2);
        shell_fini(&f.s);
    }
}

static void test_heavy_load_postpones_a_snapshot_within_a_bound(void **state)
{
    static const struct
    {
        unsigned extra_kib, passed_ms, tight;
        bool due;
    } cases[] = {{61, 0, 0, false}, {60, 0, 0, true}, {61, 1, 0, true}, {99, 0, 1, true}};
    (void)state;
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct fixture f;
        struct rguard_compaction *c = &f.s.rep.storage.compaction;
        set_up(&f, 40, ENTRY); /* 80 KiB */
        c->extra_bytes = cases[i].extra_kib * KIB;
        c->stored_ms = rguard__now(&f.s.rep.node) - cases[i].passed_ms;
        c->tight = cases[i].tight;
        assert_int_equal(due(&f), cases[i].due);
        shell_fini(&f.s);
    }
}

/* What was written while the snapshot was stored counts for the next one. */
static void test_counts_from_the_snapshot_on(void **state)
{
    struct fixture f;
    (void)state;
    set_up(&f, 20, ENTRY);
    assert_true(due(&f));
    based(&f, 12, 0);
    assert_false(due(&f));
    based(&f, 10, 0);
    assert_true(due(&f));
    shell_fini(&f.s);
}

/* An entry larger than the whole budget is still kept: zero trailing entries would mean that the
 * snapshot replaces the log. */
static void test_one_entry_is_kept(void **state)
{
    struct fixture f;
    (void)state;
    set_up(&f, 10, 1u << 20);
    assert_int_equal(kept(&f, 10), 1);
    f.s.rep.node.opt.snapshot_trailing = 4;
    assert_int_equal(kept(&f, 10), 4);
    shell_fini(&f.s);
}

static void test_kept_for_a_peer(void **state)
{
    struct fixture f;
    (void)state;
    set_up(&f, 50, ENTRY);
    lead(&f);
    assert_int_equal(kept(&f, 50), 5);
    f.progress[1].match_index = 30;
    assert_int_equal(kept(&f, 50), 21); /* entry 30 is the prevLogIndex for 31 */
    switch_off("log_for_peers");
    assert_int_equal(kept(&f, 50), 5);
    switch_on();
    f.progress[1].HEARD = 0; /* gone */
    assert_int_equal(kept(&f, 50), 5);
    f.progress[1] = (struct raft_progress){.match_index = 5, .HEARD = 1};
    assert_int_equal(kept(&f, 50), 5); /* more than four budgets behind */
    shell_fini(&f.s);
}

/* The peer is being sent a snapshot, or stores one. libraft knows only of the sending, and
 * forgets it after two seconds. */
static void test_kept_for_a_peer_that_loads_a_snapshot(void **state)
{
    struct fixture f;
    (void)state;
    set_up(&f, 50, ENTRY);
    lead(&f);
    f.progress[2] = (struct raft_progress){.snapshot_index = 40, .HEARD = 1};
    assert_int_equal(kept(&f, 50), 11);
    f.progress[2].snapshot_index = 0;
    assert_int_equal(kept(&f, 50), 5);
    f.followers = (struct rguard_followers){{{.peer = 3, .snapshot_sent = 35}}, 1};
    assert_int_equal(kept(&f, 50), 16);
    shell_fini(&f.s);
}

/* libraft has cleared its flag that the peer answers. */
static void test_kept_for_a_silent_peer(void **state)
{
    struct fixture f;
    (void)state;
    set_up(&f, 50, ENTRY);
    lead(&f);
    f.s.net.now_ms = 100000;
    f.progress[2] = (struct raft_progress){.match_index = 40};
    assert_int_equal(kept(&f, 50), 5);
    f.followers = (struct rguard_followers){{{.peer = 3, .heard_ms = 91000}}, 1};
    assert_int_equal(kept(&f, 50), 11);
    f.s.net.now_ms = 101000;
    assert_int_equal(kept(&f, 50), 5);
    f.followers.each[0].snapshot_sent = 40;
    assert_int_equal(kept(&f, 50), 5); /* It has acknowledged its snapshot. */
    f.progress[2].match_index = 0;
    f.s.net.now_ms += 3600000;
    assert_int_equal(kept(&f, 50), 11); /* It is still loading. */
    shell_fini(&f.s);
}

static void test_pause_after_a_failure(void **state)
{
    struct fixture f;
    uint64_t waited = 0;
    (void)state;
    set_up(&f, 1, ENTRY);
    assert_false(rguard__compaction_pauses(&f.s.rep.storage));
    for (unsigned i = 0; i < 10; i++) {
        uint64_t began = f.s.net.now_ms;
        rguard__compaction_failed(&f.s.rep.storage);
        assert_true(rguard__compaction_pauses(&f.s.rep.storage));
        while (rguard__compaction_pauses(&f.s.rep.storage)) {
            f.s.net.now_ms += 100;
        }
        assert_true(f.s.net.now_ms - began >= waited);
        waited = f.s.net.now_ms - began;
    }
    assert_int_equal(waited, 60000);
    rguard__compaction_failed(&f.s.rep.storage);
    based(&f, 1, 0); /* one was stored: no more pauses */
    assert_false(rguard__compaction_pauses(&f.s.rep.storage));
    shell_fini(&f.s);
}

static unsigned entries_until_due(uint64_t id, bool first)
{
    struct fixture f;
    unsigned n = 0;
    set_up(&f, 20, ENTRY);
    f.s.rep.node.opt.id = id;
    f.s.rep.node.opt.snapshot_threshold = UINT32_MAX;
    f.s.rep.storage.compaction.staggered = !first;
    do {
        f.s.raft.last_applied = ++n;
    } while (!due(&f));
    shell_fini(&f.s);
    return n;
}

static void test_members_stagger_their_snapshots(void **state)
{
    (void)state;
    assert_int_equal(entries_until_due(1, true), 10);
    assert_int_equal(entries_until_due(2, true), 7);
    assert_int_equal(entries_until_due(3, true), 3);
    assert_int_equal(entries_until_due(3, false), 10);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_due_by_size),
        cmocka_unit_test(test_heavy_load_postpones_a_snapshot_within_a_bound),
        cmocka_unit_test(test_a_snapshot_that_links_is_due_whatever_the_state),
        cmocka_unit_test(test_members_stagger_their_snapshots),
        cmocka_unit_test(test_budget_grows_with_the_state),
        cmocka_unit_test(test_counts_from_the_snapshot_on),
        cmocka_unit_test(test_one_entry_is_kept),
        cmocka_unit_test(test_kept_for_a_peer),
        cmocka_unit_test(test_kept_for_a_peer_that_loads_a_snapshot),
        cmocka_unit_test(test_kept_for_a_silent_peer),
        cmocka_unit_test(test_pause_after_a_failure),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
