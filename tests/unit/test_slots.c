/* SPDX-License-Identifier: Apache-2.0 */
/* Sampled and quarantined slots, who owns an address, who allocated and freed it. The group runs a
 * second time with PROT_NONE guards. */
#include "test_trap_util.h"
#include "unit.h"

static rguard_arena *make_kind(int slots, uint32_t every, size_t quarantine)
{
    return ARENA(.name = "kinds", .bytes = scaled(4 << 20), .slots = slots, .sample_every = every,
                 .quarantine_bytes = quarantine);
}

static bool mapped(const void *p)
{
    int fds[2];
    assert_int_equal(pipe(fds), 0);
    bool yes = write(fds[1], p, 1) == 1; /* EFAULT from a page that cannot be read */
    close(fds[0]);
    close(fds[1]);
    return yes;
}

/* ---- sampled --------------------------------------------------------------------------------- */

TEST(test_one_in_n_is_sampled)
{
    rguard_arena *a = make_kind(RGUARD_SLOTS_SAMPLED, 20, 0);
    enum { N = 4000 };
    static uint8_t *p[N];
    unsigned guarded = 0;
    for (int i = 0; i < N; i++) {
        p[i] = make_slot(a, 40);
        memset(p[i], i, 40);
        guarded += ((uintptr_t)p[i] + 40) % rguard__page == 0;
    }
    struct rguard_arena_stats s = stats_of(a);
    assert_int_equal(s.live_slots, N);
    assert_in_range(s.samples, 60, 200); /* at most 1/8 of the arena's pages, two to a sample */
    assert_true(guarded >= s.samples);
    assert_int_equal(rguard_check(a, RGUARD_CHECK_FULL, NULL), 0);
    for (int i = 0; i < N; i++) {
        assert_int_equal(p[i][39], (uint8_t)i);
        assert_int_equal(rguard_free(a, p[i]), 0);
    }
    assert_true(stats_of(a).quarantined_slots > 0);
    assert_int_equal(stats_of(a).peak_bytes, N * 40);
    rguard_arena_destroy(a);
}

TEST(test_every_allocation_sampled_still_never_refuses)
{
    rguard_arena *a = make_kind(RGUARD_SLOTS_SAMPLED, 1, 0);
    for (int i = 0; i < 5000; i++) { /* far more than there is room for samples */
        memset(make_slot(a, 300), 1, 300);
    }
    assert_in_range(stats_of(a).samples, 32, 64);
    assert_int_equal(rguard_check(a, RGUARD_CHECK_FULL, NULL), 0);
    rguard_arena_destroy(a);
}

/* ---- quarantine ------------------------------------------------------------------------------ */

TEST(test_a_freed_slot_is_held_and_comes_back_last)
{
    rguard_arena *a = make_kind(RGUARD_SLOTS_QUARANTINED, 0, 8 * rguard__page);
    uint8_t *p[12];
    for (int i = 0; i < 12; i++) {
        p[i] = make_slot(a, 100);
        memset(p[i], i, 100);
    }
    for (int i = 0; i < 8; i++) {
        assert_int_equal(rguard_free(a, p[i]), 0);
        assert_false(mapped(p[i]));
        assert_int_equal(owner_of(p[i] + 5).state, RGUARD_OWNER_HELD);
        assert_int_equal(rguard_free(a, p[i]), RGUARD_EDOUBLEFREE);
    }
    assert_int_equal(stats_of(a).quarantined_slots, 8);
    uint8_t *fresh = make_slot(a, 100);
    for (int i = 0; i < 8; i++) {
        assert_ptr_not_equal(fresh, p[i]);
    }
    assert_int_equal(rguard_free(a, p[8]), 0); /* the ninth drives out the first */
    assert_int_equal(owner_of(p[0]).state, RGUARD_OWNER_FREE);
    assert_ptr_equal(make_slot(a, 100), p[0]);
    assert_int_equal(p[0][50], 0); /* nothing is left of the old contents */
    assert_int_equal(rguard_check(a, RGUARD_CHECK_FULL, NULL), 0);
    rguard_arena_destroy(a);
}

TEST(test_a_slot_larger_than_the_quarantine)
{
    rguard_arena *a = make_kind(RGUARD_SLOTS_QUARANTINED, 0, 4 * rguard__page);
    uint8_t *small = make_slot(a, 100), *large = make_slot(a, 8 * rguard__page);
    assert_int_equal(rguard_free(a, small), 0);
    assert_int_equal(rguard_free(a, large), 0);
    assert_false(mapped(large));
    assert_int_equal(owner_of(large).state, RGUARD_OWNER_HELD);
    assert_int_equal(owner_of(small).state, RGUARD_OWNER_FREE);
    assert_int_equal(rguard_free(a, make_slot(a, 100)), 0);
    assert_int_equal(owner_of(large).state, RGUARD_OWNER_FREE);
    assert_int_equal(stats_of(a).quarantined_slots, 1);
    rguard_arena_destroy(a);
}

TEST(test_a_full_arena_takes_from_the_quarantine)
{
    rguard_arena *a = make_kind(RGUARD_SLOTS_QUARANTINED, 0, (size_t)4 << 20);
    void *p = NULL;
    unsigned n = 0;
    while (rguard_alloc(a, 100, &p) == 0) {
        n++;
        assert_int_equal(rguard_free(a, p), 0);
        if (n > 3000) {
            break;
        }
    }
    assert_int_equal(n, 3001);
    assert_int_equal(rguard_arena_reset(a), 0);
    assert_int_equal(stats_of(a).quarantined_slots, 0);
    memset(make_slot(a, 100000), 1, 100000); /* over what was held */
    assert_int_equal(rguard_check(a, RGUARD_CHECK_FULL, NULL), 0);
    rguard_arena_destroy(a);
}

TEST(test_the_quarantine_is_not_emptied_for_nothing)
{
    rguard_arena *a = make_kind(RGUARD_SLOTS_QUARANTINED, 0, 0);
    uint8_t *small[] = {make_slot(a, 100), make_slot(a, 100)}, *large = make_slot(a, scaled(5000));
    void *p = NULL;
    while (rguard_alloc(a, 100, &p) == 0) {
    }
    assert_int_equal(rguard_free(a, small[0]), 0);
    assert_int_equal(rguard_free(a, large), 0);
    assert_int_equal(rguard_free(a, small[1]), 0);
    assert_int_equal(rguard_alloc(a, scaled(100000), &p), RGUARD_EARENAFULL);
    assert_int_equal(stats_of(a).quarantined_slots, 3);
    assert_ptr_equal(make_slot(a, 100), small[0]);
    assert_int_equal(stats_of(a).quarantined_slots, 2);
    assert_ptr_equal(make_slot(a, 100), small[1]); /* behind the large one */
    assert_int_equal(stats_of(a).quarantined_slots, 0);
    rguard_arena_destroy(a);
}

static int free_result;

static int free_it(void *user)
{
    rguard_free(arenas[0], user);
    CHECK(!mapped(user)); /* at once, not only after commit */
    return free_result;
}

TEST(test_an_abort_brings_the_contents_back)
{
    arenas[0] = make_kind(RGUARD_SLOTS_QUARANTINED, 0, 0);
    window = make_window(arenas, 1, 0);
    uint8_t *p = make_slot(arenas[0], 5000);
    memset(p, 7, 5000);
    free_result = 1;
    assert_int_equal(rguard_window_run(window, 1, 1, free_it, p, NULL), 1);
    for (int i = 0; i < 5000; i++) {
        assert_int_equal(p[i], 7);
    }
    assert_int_equal(owner_of(p).state, RGUARD_OWNER_LIVE);
    free_result = 0;
    assert_int_equal(rguard_window_run(window, 1, 1, free_it, p, NULL), 0);
    assert_int_equal(owner_of(p).state, RGUARD_OWNER_HELD);
    rguard_window_destroy(window);
    rguard_arena_destroy(arenas[0]);
}

/* ---- use after free, in a window ------------------------------------------------------------- */

static rguard_arena *kind;

static __attribute__((noinline)) uint8_t *allocate_here(size_t len)
{
    uint8_t *p = make_slot(kind, len);
    memset(p, 1, len);
    return p;
}

static int stale_store(void *user)
{
    raw_store((uint8_t *)user + 8, 2);
    return 0;
}

static int stale_load(void *user)
{
    return raw_load((uint8_t *)user + 63) == 1 ? 5 : 6;
}

static int free_and_store(void *user)
{
    rguard_free(kind, user);
    raw_store((uint8_t *)user + 8, 2);
    return 0;
}

static bool in_this_program(uint64_t pc)
{
    return pc > (uintptr_t)&setup - (1 << 20) && pc < (uintptr_t)&setup + (1 << 20);
}

static void use_after_free(int slots)
{
    CHECK(rguard_guard_init(NULL) == 0);
    kind = make_kind(slots, 1, 0);
    rguard_window *w = make_window(&kind, 1, 0);
    struct rguard_violation v;
    uint8_t *live = allocate_here(64);
    uint8_t *p = allocate_here(64);
    CHECK(rguard_free(kind, p) == 0);
    int (*const deeds[])(void *) = {stale_store, stale_load, free_and_store};
    for (int i = 0; i < 3; i++) {
        uint8_t *at = i == 2 ? live : p;
        memset(&v, 0, sizeof v);
        CHECK(rguard_window_run(w, 1, 1, deeds[i], at, &v) == RGUARD_EVIOLATION);
        CHECK(v.kind == RGUARD_V_USE_AFTER_FREE && v.class_ == RGUARD_CLASS_PRECISE);
        CHECK(v.slot_offset == (i == 1 ? -1 : 8 - 64));
        CHECK(v.alloc_tid == (uint32_t)gettid() && v.free_tid == v.alloc_tid);
        CHECK(v.n_alloc_frames > 0 && in_this_program(v.alloc_frames[0]));
        CHECK(v.n_free_frames > 0 && in_this_program(v.free_frames[0]));
    }
    CHECK(live[8] == 1 && rguard_slot_len(kind, live) == 64); /* the free was undone */
}

static void child_quarantined(void)
{
    use_after_free(RGUARD_SLOTS_QUARANTINED);
}

static void child_sampled(void)
{
    use_after_free(RGUARD_SLOTS_SAMPLED);
}

static void child_not_held(void)
{
    CHECK(rguard_guard_init(NULL) == 0);
    kind = make_kind(RGUARD_SLOTS_QUARANTINED, 0, 0);
    rguard_window *w = make_window(&kind, 1, 0);
    uint8_t *p = allocate_here(64);
    CHECK(rguard_free(kind, p) == 0);
    CHECK(rguard_window_run(w, 1, 1, stale_load, p, NULL) == 5 ||
          rguard_window_run(w, 1, 1, stale_load, p, NULL) == 6);
}

TEST(test_use_after_free_traps)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_quarantined), 0);
    assert_exits(in_child(child_sampled), 0);
}

TEST(test_with_the_quarantine_off_it_goes_through)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child_off("quarantine", child_not_held), 0);
}

/* ---- who owns an address --------------------------------------------------------------------- */

TEST(test_owner)
{
    rguard_arena *a = make_kind(RGUARD_SLOTS_PACKED, 0, 0);
    rguard_arena *q = make_kind(RGUARD_SLOTS_QUARANTINED, 0, 0);
    uint8_t *p = make_slot(a, 100);
    uint8_t *g = make_slot(q, 100);
    struct rguard_owner o = owner_of(p + 10);
    assert_ptr_equal(o.arena, a);
    assert_string_equal(o.name, "kinds");
    assert_int_equal(o.state, RGUARD_OWNER_LIVE);
    assert_ptr_equal(o.object, p);
    assert_int_equal(o.len, 100);
    assert_int_equal(o.offset, 10);
    assert_int_equal(o.n_alloc_frames, 0);
    o = owner_of(g + 100); /* its guard page */
    assert_ptr_equal(o.arena, q);
    assert_int_equal(o.offset, 100);
    assert_int_equal(o.alloc_tid, gettid());
    assert_true(o.n_alloc_frames > 0);
    assert_int_equal(o.n_free_frames, 0);
    assert_int_equal(owner_of(a->map).state, RGUARD_OWNER_OUTER);
    assert_int_equal(owner_of(a->body_end).state, RGUARD_OWNER_OUTER);
    assert_int_equal(owner_of(a->body_end - 1).state, RGUARD_OWNER_UNUSED);
    assert_int_equal(rguard_free(a, p), 0);
    assert_int_equal(owner_of(p).state, RGUARD_OWNER_FREE);
    raw_invert(p - 3);
    assert_int_equal(owner_of(p).state, RGUARD_OWNER_DAMAGED);
    o.size = sizeof o;
    assert_int_equal(rguard_owner(&o, &o), RGUARD_EWRONGARENA);
    assert_int_equal(rguard_owner(p, NULL), -EINVAL);
    rguard_arena_destroy(a);
    rguard_arena_destroy(q);
    assert_int_equal(rguard_owner(p, &o), RGUARD_EWRONGARENA);
}

TEST(test_statistics_are_not_written_beyond_their_size)
{
    const struct rguard_arena_options o = {.size = sizeof o, .name = "short", .bytes = 1 << 20};
    rguard_arena *a = NULL;
    assert_int_equal(rguard_arena_create(&o, &a), 0);
    struct rguard_arena_stats s;
    memset(&s, 0xff, sizeof s);
    s.size = offsetof(struct rguard_arena_stats, peak_bytes);
    assert_int_equal(rguard_arena_stats(a, &s), 0);
    assert_int_equal(s.live_slots, 0);
    assert_true(s.peak_bytes == UINT64_MAX);
    rguard_arena_destroy(a);
}

static int alloc_and_free(void *user)
{
    void *small, *almost_a_page;
    CHECK(rguard_alloc(user, 8, &small) == 0);
    CHECK(rguard_alloc(user, (size_t)getpagesize() - 4, &almost_a_page) == 0);
    return rguard_free(user, almost_a_page);
}

/* The 16 bytes before a sample begin in a packed span and end in its own page, which the free has hidden: one
 * arena in four is so. */
static void child_sample_behind_packed(void)
{
    struct rguard_arena_options o = {
        .size = sizeof o, .bytes = 4u << 20, .slots = RGUARD_SLOTS_SAMPLED, .sample_every = 2};
    rguard_arena *a;
    CHECK(rguard_arena_create(&o, &a) == 0);
    rguard_window *w = make_window(&a, 1, 0);
    for (unsigned i = 0; i < 64; i++) {
        CHECK(rguard_window_run(w, 1, i, alloc_and_free, a, NULL) == 0);
        CHECK(rguard_arena_reset(a) == 0);
    }
}

TEST(test_no_header_is_looked_for_in_a_hidden_page)
{
    assert_exits(in_child(child_sample_behind_packed), 0);
}

TEST(test_again_with_mprotect_guards)
{
    assert_passes_forced("no-madv-guard");
}

int main(void)
{
    return run_all_tests(setup, teardown);
}
