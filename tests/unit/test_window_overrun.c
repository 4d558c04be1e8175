/* SPDX-License-Identifier: Apache-2.0 */
/* What went too far in a window is found when that closes: before the write is acknowledged. Every case
 * runs a second time without the check, and then commits. */
#include "test_guard_util.h"
#include "unit.h"

#include <errno.h>

enum {
    LEN = 40
}; /* with its canaries 64 bytes: packed slots of that length leave nothing between them */
enum origin { FRESH, DECLARED, EARLIER, FREED };

static const char *const origins[] = {"allocated in the window", "declared in it",
                                      "from an earlier window", "freed in it"};

static const struct deed
{
    const char *name;
    int from; /* of the object's start */
    int len;
    bool beside; /* only the right neighbour is damaged */
} deeds[] = {{"1 past the end", LEN, 1, false},
             {"8 past the end", LEN, 8, false},
             {"16 past the end", LEN, 16, false},
             {"40 past the end", LEN, 40, false},
             {"over the trailer", LEN + 8, 8, true},
             {"1 before", -1, 1, false},
             {"8 before", -8, 8, false},
             {"16 before", -16, 16, false}};

static rguard_arena *arena;
static rguard_window *window;
static uint8_t *left, *mine, *right;
static const struct deed *deed;
static enum origin origin;

static void scene(int slots)
{
    arena = ARENA(.name = "overrun", .bytes = (size_t)1 << 20, .slots = slots,
                  .sample_every = UINT32_MAX); /* none */
    window = make_window(&arena, 1, 0);
    left = make_slot(arena, LEN);
    mine = make_slot(arena, LEN);
    right = make_slot(arena, LEN);
    memset(mine, 1, LEN);
}

static void clear_scene(void)
{
    rguard_window_destroy(window);
    rguard_arena_destroy(arena);
}

static void damage(uint8_t *p, int len)
{
    for (int i = 0; i < len; i++) {
        raw_invert(p + i);
    }
}

static int allocate(void *user)
{
    void *p = NULL;
    (void)user;
    return rguard_alloc(arena, LEN, &p) == 0 && p == mine ? 0
                                                          : 1; /* the slot that was freed last */
}

static int write_too_far(void *user)
{
    (void)user;
    int rv = origin == FRESH ? allocate(NULL) : rguard_touch(mine + 4, LEN - 4);
    memset(mine + 4, 2, LEN - 4);
    if (origin == FREED) {
        rv |= rguard_free(arena, mine);
    }
    damage(mine + deed->from, deed->len);
    return rv;
}

static int run(int (*body)(void *), struct rguard_violation *v)
{
    memset(v, 0, sizeof *v);
    return rguard_window_run(window, 3, 4, body, NULL, v);
}

static bool found_at_commit(int slots)
{
    struct rguard_violation v;
    scene(slots);
    if (origin == FRESH || origin == EARLIER) {
        assert_int_equal(rguard_free(arena, mine), 0);
    }
    if (origin == EARLIER) {
        assert_int_equal(run(allocate, &v), 0);
        memset(mine, 1, LEN);
    }
    int rv = run(write_too_far, &v);
    bool found = rv == RGUARD_EVIOLATION;
    if (found) {
        assert_int_equal(v.kind, RGUARD_V_CANARY);
        assert_int_equal(v.class_, RGUARD_CLASS_IMPRECISE);
        assert_int_equal(v.address, (uintptr_t)(deed->beside ? right : mine));
        assert_int_equal(v.index, 4);
        if (origin != FRESH && deed->from > 0) { /* a slot without a header is not written to */
            assert_int_equal(mine[LEN - 1], 1);
            assert_int_equal(rguard_slot_len(arena, mine), LEN);
        }
    } else {
        assert_int_equal(rv, 0);
    }
    clear_scene();
    return found;
}

static void every_case(int slots, size_t first_deed, enum origin first, enum origin last)
{
    for (deed = deeds + first_deed; deed < deeds + sizeof deeds / sizeof deeds[0]; deed++) {
        for (origin = first; origin <= last; origin++) {
            print_message("# %s, %s\n", deed->name, origins[origin]);
            assert_true(found_at_commit(slots));
            setenv("RGUARD_TEST_OFF", "commit_check", 1);
            bool found = found_at_commit(slots);
            unsetenv("RGUARD_TEST_OFF");
            assert_false(found);
        }
    }
}

TEST(test_packed)
{
    /* The switch is "commit_check". */
    every_case(RGUARD_SLOTS_PACKED, 0, FRESH, FREED);
}

TEST(test_sampled)
{
    every_case(RGUARD_SLOTS_SAMPLED, 0, FRESH, FREED);
}

/* Past the end is their guard page. */
TEST(test_guarded_before_the_object)
{
    every_case(RGUARD_SLOTS_GUARDED, 5, FRESH, FREED);
    every_case(RGUARD_SLOTS_QUARANTINED, 5, DECLARED,
               DECLARED); /* others are held when they are freed */
}

/* ---- what else there is to it ---------------------------------------------------------------- */

static int declare_mine(void *user)
{
    (void)user;
    return rguard_touch(mine, 1);
}

TEST(test_damage_from_before_the_window)
{
    struct rguard_violation v;
    scene(RGUARD_SLOTS_PACKED);
    damage(mine + LEN, 1);
    assert_int_equal(run(declare_mine, &v), RGUARD_EVIOLATION);
    assert_int_equal(v.kind, RGUARD_V_CANARY);
    assert_int_equal(v.address, (uintptr_t)mine);
    assert_int_equal(rguard_window_begin(window, 1, 1), 0);
    assert_int_equal(rguard_touch(mine, 1), 0);
    assert_int_equal(rguard_window_commit(window, &v),
                     RGUARD_EVIOLATION); /* without the trap, too */
    assert_int_equal(v.kind, RGUARD_V_CANARY);
    clear_scene();
}

static int declare_nothing(void *user)
{
    (void)user;
    damage(mine + LEN, 1);
    return 0;
}

/* The price is that of what was declared, not of the arena. */
TEST(test_slots_that_were_not_declared_are_not_looked_at)
{
    struct rguard_violation v;
    scene(RGUARD_SLOTS_PACKED);
    assert_int_equal(run(declare_nothing, &v), 0);
    assert_int_equal(rguard_window_read(window, 1, 1, declare_nothing, NULL, &v), 0);
    damage(mine + LEN, 1);
    assert_int_equal(rguard_check(arena, RGUARD_CHECK_FULL, NULL), RGUARD_ECANARY);
    clear_scene();
}

static int overrun_then_give_up(void *user)
{
    (void)user;
    int rv = rguard_touch(mine, 1);
    damage(mine + LEN, 1);
    return rv == 0 ? 9 : 1;
}

/* To undo it would leave the damage behind, and pass for the state of before. */
TEST(test_a_window_that_is_undone)
{
    struct rguard_violation v;
    scene(RGUARD_SLOTS_PACKED);
    assert_int_equal(run(overrun_then_give_up, &v), RGUARD_EVIOLATION);
    assert_int_equal(v.kind, RGUARD_V_CANARY);
    assert_int_equal(rguard_window_begin(window, 1, 1), 0);
    assert_int_equal(rguard_touch(mine, 1), 0);
    assert_int_equal(rguard_window_abort(window), RGUARD_EVIOLATION);
    clear_scene();
}

enum { MANY = 300 }; /* several pages */
static uint8_t *many[MANY];

static int declare_many(void *user)
{
    int rv = 0;
    for (int i = 0; i < MANY; i++) {
        rv |= rguard_touch(many[i] + i % LEN, 1);
        many[i][i % LEN]++;
    }
    if (user != NULL) {
        damage(user, 8);
    }
    return rv;
}

TEST(test_one_of_many)
{
    struct rguard_violation v;
    scene(RGUARD_SLOTS_PACKED);
    for (int i = 0; i < MANY; i++) {
        many[i] = make_slot(arena, LEN);
        memset(many[i], 1, LEN);
    }
    assert_int_equal(rguard_window_run(window, 1, 1, declare_many, NULL, NULL), 0);
    for (int i = 0; i < MANY; i++) {
        uint8_t before = many[i][i % LEN];
        assert_int_equal(rguard_window_run(window, 1, 1, declare_many, many[i] + LEN, &v),
                         RGUARD_EVIOLATION);
        assert_int_equal(v.address, (uintptr_t)many[i]);
        assert_int_equal(many[i][i % LEN], before);
        assert_int_equal(many[0][0], 2); /* undone beyond the damage */
        damage(many[i] + LEN, 8);        /* there and back */
    }
    assert_int_equal(rguard_check(arena, RGUARD_CHECK_FULL, NULL), 0);
    clear_scene();
}

/* Across the end of a page, and of a span, as well. */
TEST(test_every_neighbour)
{
    struct rguard_violation v;
    scene(RGUARD_SLOTS_PACKED);
    int neighbours = 0;
    for (int i = 0; i < MANY; i++) {
        many[i] = make_slot(arena, LEN);
    }
    for (int i = 0; i + 1 < MANY; i++) {
        if (many[i + 1] == many[i] + 64) {
            neighbours++;
            mine = many[i];
            damage(many[i + 1] - 16, 16);
            assert_int_equal(run(declare_mine, &v), RGUARD_EVIOLATION);
            assert_int_equal(v.address, (uintptr_t)many[i + 1]);
            damage(many[i + 1] - 16, 16);
        }
    }
    assert_true(neighbours > MANY * 9 / 10);
    do { /* the last slot of a page that is full, and the first of another class */
        mine = make_slot(arena, LEN);
    } while ((uintptr_t)(mine + 48) % rguard__page != 0);
    right = make_slot(arena, 2 * LEN);
    assert_ptr_equal(right, mine + 64);
    damage(right - 16, 16);
    assert_int_equal(run(declare_mine, &v), RGUARD_EVIOLATION);
    assert_int_equal(v.address, (uintptr_t)right);
    clear_scene();
}

static int free_two_then_overrun(void *user)
{
    (void)user;
    int rv = rguard_free(arena, left) | rguard_free(arena, right) | rguard_touch(mine, 1);
    damage(mine + LEN, 1);
    return rv;
}

/* First all checks, then the frees: or a slot would be handed out that the undone state still uses. */
TEST(test_nothing_is_freed_by_a_window_that_fails)
{
    struct rguard_violation v;
    scene(RGUARD_SLOTS_PACKED);
    assert_int_equal(run(free_two_then_overrun, &v), RGUARD_EVIOLATION);
    assert_int_equal(v.kind, RGUARD_V_CANARY);
    assert_int_equal(rguard_slot_len(arena, left), LEN);
    assert_int_equal(rguard_slot_len(arena, right), LEN);
    clear_scene();
}

static int overflow_then_overrun(void *user)
{
    bool early = user != NULL;
    int rv = early ? rguard_touch(mine, 1) : 0;
    for (int i = 0; i < 200; i++) {
        rv |= rguard_touch(left, LEN);
    }
    rv |= early ? 0 : rguard_touch(mine, LEN);
    damage(mine + LEN, 1);
    return rv;
}

TEST(test_a_log_that_is_full)
{
    struct rguard_violation v;
    for (int early = 0; early < 2; early++) {
        scene(RGUARD_SLOTS_PACKED);
        rguard_window_destroy(window);
        window = make_window(&arena, 1, 4096);
        int rv = rguard_window_run(window, 1, 1, overflow_then_overrun, early ? mine : NULL, &v);
        assert_int_equal(rv, early ? RGUARD_EVIOLATION : 0); /* what it holds is checked */
        clear_scene();
    }
}

static int bad_range_then_overrun(void *user)
{
    (void)user;
    int rv = rguard_touch(left, LEN + 1) == -EFAULT ? 0 : 1;
    rv |= rguard_touch(mine, 1);
    damage(mine + LEN, 1);
    return rv;
}

TEST(test_a_range_that_was_refused_hides_nothing)
{
    struct rguard_violation v;
    scene(RGUARD_SLOTS_PACKED);
    assert_int_equal(run(bad_range_then_overrun, &v), RGUARD_EVIOLATION);
    assert_int_equal(v.kind, RGUARD_V_CANARY);
    clear_scene();
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
