/* SPDX-License-Identifier: Apache-2.0 */
/* Mitigations in arenas: real bugs are diagnosed and cured in every kind of slot, and the undo log,
 * images, the audit and the scrub go on working. Then the table by itself. */
#include "test_guard_util.h"

#include "guard/mitigation/mitigations.h"
#include "unit.h"

static rguard_arena *arena;
static rguard_window *window;
static struct rguard__mitigations table;
static struct rguard_violation violation;

/* The next window commits this error, with a slot of `len` bytes and by `by` bytes. */
static struct
{
    enum rguard__error error;
    size_t len, by;
    /* This slot is misused instead of a new one, unless it is NULL. */
    uint8_t *old;
    uint8_t *made;
    int result;
} bug;

static void open_arena(int slots, int seal)
{
    CHECK(rguard_guard_init(NULL) == 0);
    arena = ARENA(.name = "test", .bytes = (size_t)16 << 20, .slots = slots, .seal = seal,
                  .scrub_bytes_per_second = UINT64_MAX);
    window = make_window(&arena, 1, 0);
    table = (struct rguard__mitigations){.n = 0};
    memset(&bug, 0, sizeof bug);
}

static int err_on(uint8_t *p)
{
    for (size_t i = 0; bug.error == RGUARD__OVERRUN && i < bug.by; i++) {
        raw_store(p + bug.len + i, 0xaa);
    }
    for (size_t i = 1; bug.error == RGUARD__UNDERRUN && i <= bug.by; i++) {
        raw_store(p - i, 0xaa);
    }
    if (bug.error == RGUARD__USE_AFTER_FREE || bug.error == RGUARD__DOUBLE_FREE) {
        const uint8_t first = p[0];
        CHECK(rguard_free(arena, p) == 0);
        if (bug.error == RGUARD__DOUBLE_FREE) {
            CHECK(rguard_free(arena, p) == 0);
        } else {
            CHECK(raw_load(p) == first);
            raw_store(p + 1, 0xaa);
        }
    }
    return bug.result;
}

__attribute__((noinline)) static int buggy(void *unused)
{
    void *p = bug.old;
    (void)unused;
    if (p == NULL) {
        CHECK(rguard_alloc(arena, bug.len, &p) == 0);
        CHECK(rguard_slot_len(arena, p) == bug.len && owner_of(p).object == p);
        bug.made = memset(p, 7, bug.len);
    } else {
        CHECK(rguard_touch(p, bug.len) == 0);
    }
    return err_on(p);
}

__attribute__((noinline)) static int another_site(void *unused)
{
    void *p;
    (void)unused;
    CHECK(rguard_alloc(arena, bug.len, &p) == 0);
    return err_on(p);
}

static int run(int (*body)(void *))
{
    return rguard_window_run(window, 1, 9, body, NULL, &violation);
}

/* Takes a step against the window's last violation, and empties the arena. */
static enum rguard__step step(void)
{
    struct rguard__mitigation m = {.site = rguard__locate_by_build(window->diagnosis.site)};
    unsigned at;
    const enum rguard__step taken =
        rguard__mitigations_step(&table, 9, false, &window->diagnosis, &m, &at);
    if (taken == RGUARD__STEP_WIDENED) {
        rguard__arena_mitigate(arena, rguard__code_address(table.each[at].site, RGUARD__BY_BUILD),
                               table.each[at].flags);
    }
    CHECK(rguard_arena_reset(arena) == 0);
    return taken;
}

/* ---- bugs are cured -------------------------------------------------------------------------- */

static void cure(int slots, enum rguard__error error)
{
    open_arena(slots, RGUARD_SEAL_CANARY);
    bug.error = error, bug.len = 40, bug.by = 12;
    (void)make_slot(arena, 40);
    CHECK(run(buggy) == RGUARD_EVIOLATION);
    CHECK(window->diagnosis.error == error && !window->diagnosis.is_old);
    CHECK(step() == RGUARD__STEP_WIDENED && table.n == 1 && table.each[0].site.module != 0);
    uint64_t bytes = 0, n = 0;
    for (bug.len = 2; bug.len < 20000; bug.len = bug.len * 3 + 1, n++) {
        CHECK(run(buggy) == 0);
        bytes += error <= RGUARD__UNDERRUN ? bug.len : 0;
    }
    CHECK(arena->hits[error] == n && stats_of(arena).live_bytes == bytes);
    CHECK(stats_of(arena).live_slots == (bytes != 0 ? n : 0));
    CHECK(rguard_check(arena, RGUARD_CHECK_FULL, NULL) == 0);
    CHECK(rguard_free(arena, bytes != 0 ? bug.made : NULL) == 0 && arena->hits[error] == n);
    bug.len = 40;
    CHECK(run(another_site) == RGUARD_EVIOLATION);
}

static void cure_all(void)
{
    for (int slots = RGUARD_SLOTS_PACKED; slots <= RGUARD_SLOTS_QUARANTINED; slots++) {
        cure(slots, RGUARD__OVERRUN);
        cure(slots, RGUARD__UNDERRUN);
        cure(slots, RGUARD__DOUBLE_FREE);
    }
    cure(RGUARD_SLOTS_QUARANTINED, RGUARD__USE_AFTER_FREE);
}

TEST(test_each_bug_is_cured_for_every_length_but_only_at_its_site)
{
    SKIP_UNDER_ASAN("the bugs fault");
    assert_exits(in_child(cure_all), 0);
}

static void widen(void)
{
    static const size_t passes[] = {64, 2048, 65536};
    for (int slots = RGUARD_SLOTS_PACKED; slots <= RGUARD_SLOTS_GUARDED; slots++) {
        open_arena(slots, RGUARD_SEAL_CANARY);
        bug.error = RGUARD__OVERRUN, bug.len = 48, bug.by = 1;
        for (unsigned i = 0; i < 3; i++) {
            CHECK(run(buggy) == RGUARD_EVIOLATION && step() == RGUARD__STEP_WIDENED);
            bug.by = passes[i];
            CHECK(run(buggy) == 0);
            bug.by++;
        }
        CHECK(run(buggy) == RGUARD_EVIOLATION && step() == RGUARD__STEP_NONE);
    }
    /* The headers that an overrun has passed show how long it was. */
    open_arena(RGUARD_SLOTS_PACKED, RGUARD_SEAL_CANARY);
    uint8_t *first = make_slot(arena, 48);
    for (int i = 0; i < 20; i++) {
        (void)make_slot(arena, 48);
    }
    CHECK(rguard_free(arena, first) == 0);
    bug.error = RGUARD__OVERRUN, bug.len = 48, bug.by = 600;
    CHECK(run(buggy) == RGUARD_EVIOLATION && step() == RGUARD__STEP_WIDENED && run(buggy) == 0);
}

TEST(test_an_access_beyond_the_padding_is_caught_and_widens_it)
{
    SKIP_UNDER_ASAN("the bugs fault");
    assert_exits(in_child(widen), 0);
}

static void hit_an_old_slot(void)
{
    open_arena(RGUARD_SLOTS_PACKED, RGUARD_SEAL_CANARY);
    bug.error = RGUARD__OVERRUN, bug.len = 40, bug.by = 3, bug.old = make_slot(arena, 40);
    CHECK(run(buggy) == RGUARD_EVIOLATION && window->diagnosis.is_old);
    CHECK(step() == RGUARD__STEP_WIDENED && table.each[0].site.module == 0);
    bug.old = make_slot(arena, 40);
    CHECK(run(buggy) == 0 && arena->hits[RGUARD__OVERRUN] == 1);
}

TEST(test_an_old_slot_has_the_whole_arena_mitigated)
{
    assert_exits(in_child(hit_an_old_slot), 0);
}

/* ---- the rest of the arena goes on working --------------------------------------------------- */

#define EVERYTHING (1 | 1 << RGUARD__PAD_BEFORE_SHIFT | RGUARD__HOLD | RGUARD__IGNORE_FREE)

static void read_zeros(void)
{
    open_arena(RGUARD_SLOTS_PACKED, RGUARD_SEAL_ALIAS);
    uint8_t *dirty = make_slot(arena, 168);
    memset(rguard_writable(arena, dirty), 0xaa, 168);
    CHECK(rguard_free(arena, dirty) == 0);
    rguard__arena_mitigate(arena, 0, EVERYTHING);
    CHECK(make_slot(arena, 40) == dirty + 64 && rguard__raw_is(dirty, 0, 168));
}

TEST(test_a_slot_and_its_padding_read_as_zeros)
{
    assert_exits(in_child(read_zeros), 0);
}

static void rewind_each_error(void)
{
    for (int slots = RGUARD_SLOTS_PACKED; slots <= RGUARD_SLOTS_QUARANTINED; slots++) {
        open_arena(slots, RGUARD_SEAL_MPROTECT);
        rguard__arena_mitigate(arena, 0, EVERYTHING);
        CHECK(rguard_unseal(arena) == 0);
        uint8_t *p = make_slot(arena, 40);
        CHECK(rguard_seal(arena) == 0);
        bug.len = 40, bug.by = 64, bug.result = -EIO;
        for (unsigned i = 0; i < 8; i++) {
            bug.error = RGUARD__OVERRUN + i / 2;
            bug.old = i % 2 == 0 ? p : NULL;
            CHECK(run(buggy) == -EIO && rguard__raw_is(p - 64, 0, 168));
            CHECK(rguard_slot_len(arena, p) == 40 && stats_of(arena).live_bytes == 40);
            CHECK(stats_of(arena).live_slots == 1 && arena->mitigated.held_bytes == 0);
        }
    }
}

TEST(test_a_rewind_takes_a_tolerated_error_back)
{
    assert_exits(in_child(rewind_each_error), 0);
}

static int write_undeclared(void *p)
{
    raw_invert(p);
    return 0;
}

static void write_where_it_is_tolerated(void)
{
    for (int slots = RGUARD_SLOTS_PACKED; slots <= RGUARD_SLOTS_GUARDED; slots++) {
        open_arena(slots, RGUARD_SEAL_AUDIT);
        rguard__arena_mitigate(arena, 0, EVERYTHING);
        CHECK(rguard_unseal(arena) == 0);
        uint8_t *live = make_slot(arena, 40), *held = make_slot(arena, 40);
        CHECK(rguard_free(arena, held) == 0 && rguard_seal(arena) == 0);
        CHECK(rguard_slot_len(arena, held) == 0 && owner_of(held).state == RGUARD_OWNER_HELD);
        (void)rguard_window_examine(window, true);
        uint8_t *const tolerated[] = {live - 1, live + 40, held};
        for (unsigned i = 0; i < 3; i++) {
            CHECK(rguard_window_run(window, 1, 1, write_undeclared, tolerated[i], NULL) == 0);
            CHECK(rguard_scrub_step(arena, 0, NULL) == 0);
            raw_invert(tolerated[i]);
            CHECK(rguard_scrub_step(arena, 0, NULL) == 0);
        }
        CHECK(arena->hits[RGUARD__USE_AFTER_FREE] == 1);
        raw_invert(live + 39);
        CHECK(rguard_scrub_step(arena, 0, NULL) == RGUARD_ECHECKSUM);
    }
}

TEST(test_audit_and_scrub_excuse_padding_and_held_slots)
{
    SKIP_UNDER_ASAN("an examined window faults");
    assert_exits(in_child(write_where_it_is_tolerated), 0);
}

static void churn(unsigned n, size_t len)
{
    bug.error = RGUARD__DOUBLE_FREE, bug.len = len, bug.old = NULL;
    while (n-- > 0) {
        CHECK(run(buggy) == 0);
    }
}

static void hold_for_a_while(void)
{
    for (int slots = RGUARD_SLOTS_PACKED; slots <= RGUARD_SLOTS_GUARDED; slots++) {
        rguard_image *image;
        open_arena(slots, RGUARD_SEAL_CANARY);
        rguard__arena_mitigate(arena, 0, EVERYTHING);
        churn(3, 40);
        uint8_t *held = bug.made, *live = make_slot(arena, 50);
        CHECK(rguard_image_create(arena, &image) == 0);
        CHECK(rguard_image_take(image, RGUARD_IMAGE_DECLARED, 1, 1) == 0);
        CHECK(rguard_free(arena, live) == 0);
        churn(600, 30000);
        CHECK(stats_of(arena).used_bytes < (size_t)8 << 20 && stats_of(arena).live_bytes == 0);
        CHECK(rguard_image_restore(image, RGUARD_IMAGE_DECLARED) == 0);
        CHECK(rguard_slot_len(arena, live) == 50 && stats_of(arena).live_bytes == 50);
        CHECK(held[39] == 7 && rguard_free(arena, held) == 0);
        churn(600, 30000);
        CHECK(stats_of(arena).live_slots == 1 && rguard_check(arena, RGUARD_CHECK_FULL, NULL) == 0);
    }
}

TEST(test_held_slots_are_bounded_and_come_back_with_an_image)
{
    assert_exits(in_child(hold_for_a_while), 0);
}

/* Objects of these lengths just fill their size class, so that the least padding enlarges them by
 * far more. */
static void pad_half_an_arena(void)
{
    for (int slots = RGUARD_SLOTS_PACKED; slots <= RGUARD_SLOTS_GUARDED; slots++) {
        rguard_arena *a = make_arena(slots, 256 * rguard__page);
        const size_t len = slots == RGUARD_SLOTS_GUARDED ? 4 * rguard__page : 2048 - 24;
        rguard__arena_mitigate(a, 0, 1);
        for (size_t bytes = len; bytes < rguard__body_bytes(a) / 2; bytes += len) {
            CHECK(rguard_slot_len(a, make_slot(a, len)) == len);
        }
        CHECK(a->mitigated.growth > a->mitigated.padding);
        CHECK(a->mitigated.growth <= rguard__body_bytes(a) / 4);
        CHECK(stats_of(a).used_bytes <= rguard__body_bytes(a) / 8 * 7);
    }
}

TEST(test_padding_takes_a_quarter_of_an_arena_at_most)
{
    assert_exits(in_child(pad_half_an_arena), 0);
}

/* Allocates until the arena is full, after a use of the held slot @named unless that is NULL. */
static int fill_up(void *named)
{
    void *p;
    CHECK(named == NULL || rguard_touch(named, 40) == 0);
    while (rguard_alloc(arena, 30000, &p) == 0) {
    }
    CHECK((arena->mitigated.held_bytes > 0) == (named != NULL));
    return -EIO;
}

static void take_the_room_of_held_slots(void)
{
    open_arena(RGUARD_SLOTS_PACKED, RGUARD_SEAL_CANARY);
    rguard__arena_mitigate(arena, 0, RGUARD__HOLD | RGUARD__IGNORE_FREE);
    churn(20, 30000);
    CHECK(rguard_window_run(window, 1, 1, fill_up, bug.made, NULL) == -EIO);
    CHECK(arena->mitigated.tail - arena->mitigated.head == 1);
    CHECK(run(fill_up) == -EIO && !arena->crowded);
    CHECK(stats_of(arena).live_slots == 0 && rguard_check(arena, RGUARD_CHECK_FULL, NULL) == 0);
}

TEST(test_held_slots_give_way_unless_a_rewind_needs_them)
{
    assert_exits(in_child(take_the_room_of_held_slots), 0);
}

static void free_with_written_padding(void)
{
    for (int slots = RGUARD_SLOTS_PACKED; slots <= RGUARD_SLOTS_GUARDED; slots++) {
        open_arena(slots, RGUARD_SEAL_CANARY);
        rguard__arena_mitigate(arena, 0, 1);
        bug.error = RGUARD__OVERRUN, bug.len = 2 * rguard__page, bug.by = 8;
        CHECK(run(buggy) == 0);
        CHECK(rguard_scrub_step(arena, 0, NULL) == 0 && rguard_scrub_step(arena, 0, NULL) == 0);
        CHECK(rguard_free(arena, bug.made) == 0);
        CHECK(rguard_scrub_step(arena, 0, NULL) == 0);
    }
}

TEST(test_the_free_of_a_padded_slot_is_no_damage_to_the_scrub)
{
    assert_exits(in_child(free_with_written_padding), 0);
}

/* ---- the table ------------------------------------------------------------------------------- */

static enum rguard__step step_at(uint64_t index, uint64_t offset, uint8_t error, uint8_t had)
{
    const struct rguard__mitigation m = {.site = {1, offset}, .in_heap = 1};
    const struct rguard__diagnosis d = {.error = error, .flags = had};
    unsigned at;
    return rguard__mitigations_step(&table, index, false, &d, &m, &at);
}

TEST(test_a_block_from_before_its_mitigation_is_retried_twice)
{
    table = (struct rguard__mitigations){.n = 0};
    assert_int_equal(step_at(5, 100, RGUARD__DOUBLE_FREE, 0), RGUARD__STEP_WIDENED);
    assert_int_equal(step_at(7, 100, RGUARD__DOUBLE_FREE, 0), RGUARD__STEP_RETRY);
    assert_int_equal(step_at(7, 100, RGUARD__USE_AFTER_FREE, 0), RGUARD__STEP_RETRY);
    assert_int_equal(step_at(7, 100, RGUARD__DOUBLE_FREE, 0), RGUARD__STEP_NONE);
    assert_int_equal(step_at(8, 100, RGUARD__NO_DIAGNOSIS, 0), RGUARD__STEP_NONE);
    for (uint64_t index = 0; index < 10; index++) {
        assert_int_equal(rguard__mitigations_noted(&table, index), index == 5 || index == 7);
    }
}

static void move_from_site_to_site(void)
{
    unsigned steps = 0;
    table = (struct rguard__mitigations){.n = 0};
    for (; steps < 3; steps++) {
        CHECK(step_at(5, steps, RGUARD__OVERRUN, 0) == RGUARD__STEP_WIDENED);
    }
    CHECK(table.n == 3 && table.each[1].site.module != 0 && table.each[2].site.module == 0);
    for (unsigned i = 0; i < 100; i++) {
        steps += step_at(5, i % 3, (uint8_t)(RGUARD__OVERRUN + i % 4), 0) != RGUARD__STEP_NONE;
    }
    CHECK(steps == RGUARD__MITIGATION_STEPS);
}

TEST(test_sites_that_keep_changing_widen_to_all_in_few_steps)
{
    assert_exits(in_child(move_from_site_to_site), 0);
}

TEST(test_an_entry_that_has_used_all_its_steps_takes_none_from_the_next)
{
    table = (struct rguard__mitigations){.n = 0};
    for (uint64_t index = 5; index <= 7; index++) {
        assert_int_not_equal(step_at(index, 0, RGUARD__OVERRUN, 0), RGUARD__STEP_NONE);
        for (unsigned i = 0; i < 100; i++) {
            (void)step_at(index, i % 3, (uint8_t)(RGUARD__OVERRUN + i % 4), 0);
        }
        assert_int_equal(step_at(index, 0, RGUARD__OVERRUN, 0), RGUARD__STEP_NONE);
    }
}

TEST(test_bugs_in_different_queries_stay_at_their_sites)
{
    const struct rguard__diagnosis d = {.error = RGUARD__USE_AFTER_FREE};
    table = (struct rguard__mitigations){.n = 0};
    for (unsigned site = 0; site < 8; site++) {
        const struct rguard__mitigation m = {.site = {1, site}, .in_heap = 1};
        unsigned at;
        assert_int_equal(rguard__mitigations_step(&table, 0, true, &d, &m, &at),
                         RGUARD__STEP_WIDENED);
        assert_int_equal(table.each[at].site.module, 1);
    }
}

/* Lets one entry overrun a block of @len bytes from @caller, unless the scope has it. A @caller of 0 is
 * unknown. Returns true if the entry has failed. */
static bool misses(uint64_t caller, uint64_t len)
{
    const uint64_t frames[RGUARD_SLOT_FRAMES] = {1, caller};
    const struct rguard__diagnosis d = {.error = RGUARD__OVERRUN, .len = len};
    struct rguard__mitigation m = {.site = {1, 1}, .in_heap = 1};
    unsigned at;
    if (table.n > 0 && rguard__scope_has(&table.each[0].scope, rguard__size_bit(len)) &&
        rguard__scope_has(&table.each[0].scope, rguard__callers_bit(frames, RGUARD_SLOT_FRAMES))) {
        return false;
    }
    m.scope = rguard__scope_of(&d, frames, caller != 0 ? RGUARD_SLOT_FRAMES : 5);
    assert_int_equal(rguard__mitigations_step(&table, 5, false, &d, &m, &at), RGUARD__STEP_WIDENED);
    return true;
}

TEST(test_a_scope_reaches_the_whole_site_in_few_misses_and_merges)
{
    for (uint64_t callers = 1; callers < 20; callers++) {
        unsigned n = 0;
        table = (struct rguard__mitigations){.n = 0};
        assert_true(misses(77, 0));
        struct rguard__mitigations first = table;
        for (uint64_t i = 0; i < 1000; i++) {
            n += misses(callers - 1 - i % callers, i * i);
        }
        assert_in_range(n, 2, 6);
        assert_int_equal(rguard__mitigations_add(&table, &first.each[0]), -1);
        assert_int_equal(rguard__mitigations_add(&first, &table.each[0]), 0);
        assert_true(rguard__mitigations_read(&first, rguard__mitigations_seal(&first), &table));
        assert_memory_equal(&table.each[0].scope, &(struct rguard__scope){{0}},
                            sizeof(struct rguard__scope));
    }
}

/* Takes a step against an @error that has gone @by bytes beyond the site's padding, and returns the
 * padding that the site then has on that side. The budget allows the step @affordable. */
static size_t padding_after(uint8_t error, uint64_t by, unsigned affordable)
{
    const struct rguard__mitigation m = {.site = {1, 1}, .in_heap = 1};
    const unsigned had = rguard__flags_in(&table.each[0]);
    const bool is_over = error == RGUARD__OVERRUN;
    const unsigned passed = is_over ? rguard__step_behind(had) : rguard__step_before(had);
    const struct rguard__diagnosis d = {.error = error,
                                        .distance = by,
                                        .flags = table.each[0].flags,
                                        .halvings = rguard__halvings_for(passed) & 7,
                                        .affordable_step = affordable & 15};
    unsigned at;
    assert_int_equal(rguard__mitigations_step(&table, 0, false, &d, &m, &at), RGUARD__STEP_WIDENED);
    const unsigned has = rguard__flags_in(&table.each[0]);
    return is_over ? rguard__padding_behind(has) : rguard__padding_before(has);
}

TEST(test_padding_follows_the_distance_on_each_side)
{
    static const size_t first[][2] = {{1, 64},      {64, 64},     {65, 128},
                                      {2048, 2048}, {2100, 4096}, {1 << 20, 65536}};
    for (unsigned i = 0; i < 6; i++) {
        table = (struct rguard__mitigations){.n = 0};
        assert_int_equal(padding_after(RGUARD__OVERRUN, first[i][0], 1), first[i][1]);
        assert_int_equal(padding_after(RGUARD__UNDERRUN, first[5 - i][0], 11), first[5 - i][1]);
        assert_int_equal(rguard__padding_behind(rguard__flags_in(&table.each[0])), first[i][1]);
    }
    table = (struct rguard__mitigations){.n = 0};
    for (uint8_t error = RGUARD__OVERRUN; error <= RGUARD__UNDERRUN; error++) {
        assert_int_equal(padding_after(error, 1, 11), 64);
        assert_int_equal(padding_after(error, 1, 11), 512);
        assert_int_equal(padding_after(error, 1, 6), 2048);
        assert_int_equal(padding_after(error, 1, 1), 4096);
        assert_int_equal(padding_after(error, 5000, 1), 16384);
    }
}

/* Those releases read only the coarse flags. They leave the steps zero, or copy them unread. */
TEST(test_a_table_means_no_less_padding_to_releases_up_to_5)
{
    for (unsigned step = 1; step <= RGUARD__LAST_STEP; step++) {
        const size_t bytes = rguard__padding_bytes(step);
        const unsigned level = bytes <= 64 ? 1 : bytes <= 2048 ? 2 : 3;
        table = (struct rguard__mitigations){.n = 0};
        assert_int_equal(padding_after(RGUARD__OVERRUN, bytes, 11), bytes);
        assert_int_equal(table.each[0].flags, level);
        struct rguard__mitigation older = table.each[0];
        older.flags = 3;
        assert_int_equal(rguard__padding(rguard__flags_in(&older)), level == 3 ? bytes : 65536);
        older.flags = (uint8_t)level, older.steps = 0;
        assert_int_equal(rguard__padding(rguard__flags_in(&older)), 2u << 5 * level);
    }
}

static void damage_each_byte(void)
{
    struct rguard__mitigations copy;
    table = (struct rguard__mitigations){.build = 3};
    CHECK(step_at(5, 1, RGUARD__OVERRUN, 0) != 0 && step_at(6, 2, RGUARD__UNDERRUN, 0) != 0);
    const size_t len = rguard__mitigations_seal(&table);
    CHECK(rguard__mitigations_read(&table, len, &copy) && memcmp(&copy, &table, len) == 0);
    for (size_t i = 0; i < len; i++) {
        CHECK(!rguard__mitigations_read(&table, i, &copy));
        ((uint8_t *)&table)[i] ^= 2;
        CHECK(!rguard__mitigations_read(&table, len, &copy));
        ((uint8_t *)&table)[i] ^= 2;
    }
}

TEST(test_a_damaged_table_is_refused)
{
    assert_exits(in_child(damage_each_byte), 0);
#ifdef RGUARD_TESTING
    assert_exits(in_child_off("mitigation_crc", damage_each_byte), 99);
#endif
}

TEST(test_again_with_mprotect_guards)
{
    assert_passes_forced("no-madv-guard");
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
