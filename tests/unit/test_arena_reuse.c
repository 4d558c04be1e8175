/* SPDX-License-Identifier: Apache-2.0 */
/* Freed slots give up their pages, to other sizes and to the system. test_image_model.c combines
 * that with rewinds, images, seals and the scrub. */
#include "test_guard_util.h"
#include "unit.h"

#include <sys/mman.h>

#define MIB ((size_t)1 << 20)
enum { MOST = 40000, EACH_WINDOW = 500 };

static rguard_arena *arena;
/* If this is NULL, slots are allocated and freed outside windows. */
static rguard_window *window;
static uint8_t *slot[MOST];
static size_t n_slots, wanted_len, wanted_slots;

static void open_arena(int kind, int seal, size_t bytes, bool in_windows)
{
    arena = ARENA(.bytes = bytes, .slots = kind, .seal = seal, .sample_every = 10);
    window = in_windows ? make_window(&arena, 1, 0) : NULL;
    n_slots = 0;
}

static void close_arena(void)
{
    rguard_window_destroy(window);
    rguard_arena_destroy(arena);
}

static int run(int (*body)(void *user))
{
    return window != NULL ? rguard_window_run(window, 1, 1, body, NULL, NULL) : body(NULL);
}

static int add_some(void *user)
{
    void *p = user;
    for (int i = 0; i < EACH_WINDOW && n_slots < wanted_slots; i++) {
        const int rv = rguard_alloc(arena, wanted_len, &p);
        if (rv != 0) {
            CHECK(rv == RGUARD_EARENAFULL);
            wanted_slots = n_slots;
            break;
        }
        memset(rguard_writable(arena, p), 1, wanted_len);
        slot[n_slots++] = p;
    }
    return 0;
}

/* Allocates slots of @len bytes until there are @most, or the arena is full. Returns their number. */
static size_t fill(size_t len, size_t most)
{
    for (wanted_len = len, wanted_slots = most; n_slots < wanted_slots;) {
        CHECK(run(add_some) == 0);
    }
    return n_slots;
}

static int free_all(void *user)
{
    (void)user;
    while (n_slots > 0) {
        CHECK(rguard_free(arena, slot[--n_slots]) == 0);
    }
    return 0;
}

static void shuffle(void)
{
    uint64_t seed = 1;
    for (size_t i = n_slots; i > 1; i--) {
        uint8_t **other = &slot[next_random(&seed) % i], *p = slot[i - 1];
        slot[i - 1] = *other;
        *other = p;
    }
}

static size_t resident(void *p, size_t bytes)
{
    static unsigned char present[64 * MIB / 4096];
    size_t pages = 0;
    CHECK(bytes <= scaled(64 * MIB) && mincore(p, bytes, present) == 0);
    for (size_t i = 0; i < bytes / rguard__page; i++) {
        pages += present[i] & 1;
    }
    return pages * rguard__page;
}

/* Returns true if each size finds nearly as much room after the others as in a new arena. */
static bool sizes_take_turns(int kind, bool in_windows)
{
    static const size_t lens[] = {100, 20000, 1000, 70000, 100};
    size_t fresh[5];
    bool all = true;
    open_arena(kind, RGUARD_SEAL_CANARY, 2 * MIB, in_windows);
    for (size_t i = 0; i < 5; i++) {
        fresh[i] = fill(lens[i], MOST);
        CHECK(fresh[i] > 0 && fresh[i] < MOST && rguard_arena_reset(arena) == 0);
        n_slots = 0;
    }
    for (size_t i = 0; i < 5; i++) {
        all &= fill(lens[i], MOST) >= fresh[i] * 3 / 4;
        shuffle();
        CHECK(run(free_all) == 0 && rguard_check(arena, RGUARD_CHECK_FULL, NULL) == 0);
    }
    close_arena();
    return all;
}

TEST(test_a_change_of_size_does_not_exhaust_an_arena)
{
    for (int kind = RGUARD_SLOTS_PACKED; kind <= RGUARD_SLOTS_QUARANTINED; kind++) {
        assert_true(sizes_take_turns(kind, true));
        assert_true(sizes_take_turns(kind, false));
    }
}

static void expect_given_back(int kind, int seal, bool in_windows)
{
    rguard_image *image = NULL;
    const size_t unit = kind == RGUARD_SLOTS_GUARDED ? scaled(MIB) : MIB; /* a page for each slot */
    open_arena(kind, seal, 64 * unit, in_windows);
    assert_int_equal(rguard_image_create(arena, &image), 0);
    assert_int_equal(fill(4000, 5000), 5000);
    assert_int_equal(rguard_image_take(image, RGUARD_IMAGE_DECLARED, 1, 1), 0);
    const size_t used = stats_of(arena).used_bytes;
    assert_true(resident(arena->body, used) >= 19 * MIB);
    assert_int_equal(run(free_all), 0);
    assert_true(rguard_image_agrees(image));
    assert_int_equal(rguard_image_take(image, RGUARD_IMAGE_DECLARED, 1, 2), 0);
    assert_in_range(resident(arena->body, used), 0, 9 * unit);
    assert_in_range(resident(rguard__image_shadow(image), used), 0, 11 * unit);
    rguard_image_destroy(image);
    close_arena();
}

TEST(test_freed_memory_goes_back_to_the_system)
{
    expect_given_back(RGUARD_SLOTS_PACKED, RGUARD_SEAL_CANARY, true);
    expect_given_back(RGUARD_SLOTS_PACKED, RGUARD_SEAL_CANARY, false);
    expect_given_back(RGUARD_SLOTS_PACKED, RGUARD_SEAL_ALIAS, true);
    expect_given_back(RGUARD_SLOTS_GUARDED, RGUARD_SEAL_CANARY, false);
}

static int replace_one(void *user)
{
    static size_t turn;
    uint8_t **old = &slot[turn++ % n_slots];
    (void)user;
    CHECK(rguard_free(arena, *old) == 0);
    *old = make_slot(arena, wanted_len);
    return 0;
}

TEST(test_values_that_change_their_size_stay_on_the_same_pages)
{
    open_arena(RGUARD_SLOTS_PACKED, RGUARD_SEAL_CANARY, 1024 * MIB, true);
    fill(2000, 1000);
    for (wanted_len = 2000; wanted_len < 8000; wanted_len += 100) {
        for (int i = 0; i < 1000; i++) {
            assert_int_equal(run(replace_one), 0);
        }
    }
    assert_in_range(stats_of(arena).used_bytes, 0, 16 * MIB); /* All sizes together take 40. */
    close_arena();
}

TEST(test_free_slots_beside_live_ones_are_reused)
{
    open_arena(RGUARD_SLOTS_PACKED, RGUARD_SEAL_CANARY, MIB, false);
    const size_t full = fill(100, MOST);
    for (size_t i = 0; i < full; i += 2) {
        assert_int_equal(rguard_free(arena, slot[i]), 0);
    }
    n_slots = 0;
    assert_int_equal(fill(1000, MOST), 0);
    assert_int_equal(fill(100, MOST), full / 2);
    close_arena();
}

TEST(test_a_second_free_is_refused_after_the_pages_went_back)
{
    for (int kind = RGUARD_SLOTS_PACKED; kind <= RGUARD_SLOTS_GUARDED; kind++) {
        open_arena(kind, RGUARD_SEAL_CANARY, MIB, false);
        uint8_t *stale = slot[fill(100, MOST) - 1];
        assert_int_equal(run(free_all), 0);
        assert_int_equal(fill(scaled(5000), 1), 1);
        assert_true(arena->pages[rguard__page_of(arena, (uintptr_t)stale)].released);
        assert_int_equal(rguard_free(arena, stale), RGUARD_EDOUBLEFREE);
        assert_int_equal(owner_of(stale).state, RGUARD_OWNER_FREE);
        assert_int_equal(rguard_slot_len(arena, stale), 0);
        close_arena();
    }
}

TEST(test_a_write_after_free_is_found_before_the_pages_go_back)
{
    for (int kind = RGUARD_SLOTS_PACKED; kind <= RGUARD_SLOTS_GUARDED; kind++) {
        void *p = NULL;
        open_arena(kind, RGUARD_SEAL_CANARY, MIB, false);
        uint8_t *stale = slot[fill(100, MOST) / 2];
        assert_int_equal(run(free_all), 0);
        raw_invert(stale);
        assert_int_equal(rguard_alloc(arena, scaled(5000), &p), RGUARD_ECANARY);
        assert_int_equal(rguard_check(arena, RGUARD_CHECK_FULL, NULL), RGUARD_ECANARY);
        close_arena();
    }
}

static int change_size(void *user)
{
    CHECK(rguard_free(arena, make_slot(arena, 5000)) == 0);
    return user != NULL;
}

static int fill_free_and_change_size(void *user)
{
    wanted_len = 100;
    wanted_slots = MOST;
    while (n_slots < wanted_slots) {
        add_some(NULL);
    }
    return free_all(user) + change_size(user);
}

TEST(test_a_window_with_a_full_undo_log_may_reuse_its_own_pages)
{
    open_arena(RGUARD_SLOTS_PACKED, RGUARD_SEAL_CANARY, MIB, false);
    window = make_window(&arena, 1, 8192);
    assert_int_equal(run(fill_free_and_change_size), 0);
    close_arena();
}

static int fill_and_give_up(void *user)
{
    void *p = user;
    while (rguard_alloc(arena, 1000, &p) == 0) {
    }
    return RGUARD_EARENAFULL;
}

TEST(test_a_rewound_window_leaves_room_for_other_sizes)
{
    for (int kind = RGUARD_SLOTS_PACKED; kind <= RGUARD_SLOTS_GUARDED; kind++) {
        open_arena(kind, RGUARD_SEAL_CANARY, MIB, true);
        assert_int_equal(run(fill_and_give_up), RGUARD_EARENAFULL);
        assert_int_equal(run(change_size), 0);
        close_arena();
    }
}

TEST(test_again_with_mprotect_guards)
{
    assert_passes_forced("no-madv-guard");
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
