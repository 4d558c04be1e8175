/* SPDX-License-Identifier: Apache-2.0 */
/* Images and scrub: what damage does is found, what an image gives back is what was. */
#include "test_trap_util.h"
#include "unit.h"

static rguard_arena *arena;
static rguard_image *image;

static rguard_arena *make_kind(int slots, int seal)
{
    return ARENA(.name = "image", .bytes = scaled(4 << 20), .slots = slots, .seal = seal,
                 .scrub_bytes_per_second = UINT64_MAX);
}

static struct rguard_image_info info_of(const rguard_image *i)
{
    struct rguard_image_info info = {.size = sizeof info};
    CHECK(rguard_image_info(i, &info) == 0);
    return info;
}

enum { N = 200 };
static uint8_t *slots[N];

static void fill(int kind, int seal)
{
    arena = make_kind(kind, seal);
    CHECK(rguard_image_create(arena, &image) == 0);
    CHECK(rguard_image_restore(image, RGUARD_IMAGE_ALL) == RGUARD_ESTATE);
    CHECK(rguard_unseal(arena) == 0);
    for (size_t i = 0; i < N; i++) {
        slots[i] = make_slot(arena, 40 + i);
        memset(rguard_writable(arena, slots[i]), (int)i, 40 + i);
    }
    for (size_t i = 0; i < N; i += 7) {
        CHECK(rguard_free(arena, slots[i]) == 0);
        slots[i] = NULL;
    }
    CHECK(rguard_image_take(image, RGUARD_IMAGE_ALL, 3, 50) == 0);
    CHECK(rguard_seal(arena) == 0);
}

static void expect_filled(void)
{
    CHECK(rguard_check(arena, RGUARD_CHECK_FULL, NULL) == 0);
    size_t live = 0;
    for (size_t i = 0; i < N; i++) {
        if (slots[i] != NULL) {
            live++;
            CHECK(rguard_slot_len(arena, slots[i]) == 40 + i);
            for (size_t k = 0; k < 40 + i; k++) {
                CHECK(slots[i][k] == (uint8_t)i);
            }
        }
    }
    CHECK(stats_of(arena).live_slots == live);
}

static void wreck(void)
{
    CHECK(rguard_unseal(arena) == 0);
    for (int i = 0; i < 100; i++) { /* new slots, new guards, freed slots */
        memset(rguard_writable(arena, make_slot(arena, 3000)), 9, 3000);
    }
    for (size_t i = 1; i < N; i += 7) {
        CHECK(rguard_free(arena, slots[i]) == 0);
    }
    for (size_t i = 2; i < N; i += 7) { /* bytes that nobody declares, canaries among them */
        uint8_t *p = rguard_writable(arena, slots[i]);
        raw_store(p + 3, 77);
        raw_store(p - 5, 77);
    }
    raw_store((uint8_t *)rguard_writable(arena, arena->body) - 1, 1); /* a magic word */
    CHECK(rguard_seal(arena) == 0);
    CHECK(rguard_check(arena, RGUARD_CHECK_FULL, NULL) == RGUARD_ECANARY);
}

static void wreck_and_restore(int kind, int seal)
{
    fill(kind, seal);
    for (int round = 0; round < 3; round++) {
        wreck();
        if (round == 2) {
            CHECK(rguard_arena_reset(arena) == 0);
        }
        CHECK(rguard_image_restore(image, RGUARD_IMAGE_ALL) == 0);
        expect_filled();
        CHECK(rguard_scrub_step(arena, 0, NULL) == 0);
    }
    CHECK(rguard_unseal(arena) == 0);
    for (int i = 0; i < 100; i++) { /* it goes on as if nothing had been */
        uint8_t *p = make_slot(arena, 100);
        memset(rguard_writable(arena, p), 1, 100);
        CHECK(i % 2 == 0 || rguard_free(arena, p) == 0);
    }
    CHECK(rguard_seal(arena) == 0);
    CHECK(rguard_check(arena, RGUARD_CHECK_FULL, NULL) == 0);
    struct rguard_image_info info = info_of(image);
    CHECK(info.valid && info.term == 3 && info.index == 50 && info.pages_restored > 0);
    rguard_image_destroy(image);
    rguard_arena_destroy(arena);
}

static void child_all_kinds(void)
{
    for (int kind = RGUARD_SLOTS_PACKED; kind <= RGUARD_SLOTS_QUARANTINED; kind++) {
        for (int seal = RGUARD_SEAL_CANARY; seal <= RGUARD_SEAL_AUDIT; seal++) {
            if (seal != RGUARD_SEAL_ALIAS || kind == RGUARD_SLOTS_PACKED) {
                wreck_and_restore(kind, seal);
            }
        }
    }
}

TEST(test_an_image_gives_back_what_was)
{
    assert_exits(in_child(child_all_kinds), 0);
}

/* Only what was declared is copied, and the rest is as it was anyway. */
static int declared_change(void *user)
{
    CHECK(rguard_touch(user, 10) == 0);
    memset(user, 99, 10);
    return 0;
}

static void child_declared(void)
{
    fill(RGUARD_SLOTS_GUARDED, RGUARD_SEAL_CANARY);
    window = make_window(&arena, 1, 0);
    CHECK(rguard_window_run(window, 3, 51, declared_change, slots[8], NULL) == 0);
    CHECK(rguard_image_restore(image, RGUARD_IMAGE_DECLARED) == 0);
    CHECK(info_of(image).pages_restored == 1);
    expect_filled();
    CHECK(rguard_window_run(window, 3, 51, declared_change, slots[8], NULL) == 0);
    CHECK(rguard_image_take(image, RGUARD_IMAGE_DECLARED, 3, 51) == 0);
    CHECK(info_of(image).pages_taken == 1);
    CHECK(rguard_window_begin(window, 1, 1) == 0);
    CHECK(rguard_image_take(image, RGUARD_IMAGE_ALL, 1, 1) == RGUARD_ESTATE);
    CHECK(rguard_image_restore(image, RGUARD_IMAGE_ALL) == RGUARD_ESTATE);
    CHECK(rguard_scrub_step(arena, 0, NULL) == RGUARD_ESTATE);
    CHECK(rguard_window_commit(window, NULL) == 0);
    CHECK(rguard_image_take(image, 2, 1, 1) == -EINVAL);
    CHECK(rguard_image_take(NULL, 0, 1, 1) == -EINVAL && rguard_image_restore(NULL, 0) == -EINVAL);
}

static void child_damaged_image(void)
{
    fill(RGUARD_SLOTS_PACKED, RGUARD_SEAL_CANARY);
    uint8_t *shadow = rguard__image_shadow(image);
    shadow += (size_t)(slots[1] - arena->body) & ~(rguard__page - 1);
    CHECK(mprotect(shadow, rguard__page, PROT_READ | PROT_WRITE) == 0);
    raw_invert(shadow + 100);
    raw_store(slots[1] + 3, 77);
    CHECK(rguard_image_restore(image, RGUARD_IMAGE_ALL) == RGUARD_ECHECKSUM);
    CHECK(raw_load(slots[1] + 3) == 77);
    raw_store(slots[1] + 3, 1);
    expect_filled(); /* nothing else was touched */
    raw_invert(slots[1] + 41);
    rguard_touch(slots[1], 1);
    CHECK(rguard_image_take(image, RGUARD_IMAGE_DECLARED, 1, 1) == RGUARD_ECANARY);
    CHECK(rguard_image_restore(image, RGUARD_IMAGE_ALL) == RGUARD_ESTATE);
}

static void child_image_is_sealed(void)
{
    CHECK(rguard_guard_init(NULL) == 0);
    fill(RGUARD_SLOTS_PACKED, RGUARD_SEAL_CANARY);
    uint8_t *shadow = rguard__image_shadow(image);
    raw_store(shadow, 1);
}

static uint8_t *out_of_reach;

/* Runs in the middle of rguard_image_take(), where another thread might fork. */
static void fork_in_the_middle(int sig)
{
    (void)sig;
    pid_t pid = fork();
    if (pid == 0) {
        CHECK(!info_of(image).valid);
        CHECK(rguard_image_restore(image, RGUARD_IMAGE_ALL) == RGUARD_ESTATE);
        _exit(0);
    }
    int status = 0;
    CHECK(pid > 0 && waitpid(pid, &status, 0) == pid && status == 0);
    CHECK(mprotect(out_of_reach, rguard__page, PROT_READ | PROT_WRITE) == 0);
}

static void child_fork_in_take(void)
{
    rguard_arena *a = make_arena(RGUARD_SLOTS_PACKED, (size_t)1 << 20);
    uint8_t *p = make_slot(a, 20000);
    CHECK(rguard_image_create(a, &image) == 0);
    CHECK(rguard_image_take(image, RGUARD_IMAGE_ALL, 1, 1) == 0);
    CHECK(rguard_touch(p, 20000) == 0);
    memset(p, 2, 20000);
    out_of_reach = (uint8_t *)(((uintptr_t)p + 10000) & ~(uintptr_t)(rguard__page - 1));
    CHECK(mprotect(out_of_reach, rguard__page, PROT_NONE) == 0);
    CHECK(signal(SIGSEGV, fork_in_the_middle) != SIG_ERR);
    CHECK(rguard_image_take(image, RGUARD_IMAGE_DECLARED, 1, 2) == 0);
    memset(p, 3, 20000);
    CHECK(rguard_image_restore(image, RGUARD_IMAGE_ALL) == 0 && p[0] == 2 && p[19999] == 2);
}

TEST(test_an_image_that_is_being_taken_is_not_valid)
{
    assert_exits(in_child(child_fork_in_take), 0);
}

TEST(test_images_are_verified_and_sealed)
{
    assert_exits(in_child(child_declared), 0);
    assert_exits(in_child(child_damaged_image), 0);
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_dies_of(in_child(child_image_is_sealed), SIGSEGV);
}

/* ---- two images ------------------------------------------------------------------------------ */

static int overrun(void *past_end)
{
    uint8_t *p = past_end;
    (void)rguard_touch(p - 1, 1);
    raw_store(p, 1);
    return 0;
}

/* Back to the older image, which knows nothing of the second slot, and on to the newer one. */
static void back_and_forth(int kind, int scope)
{
    rguard_image *newer = NULL;
    struct rguard_violation v;
    arena = make_kind(kind, RGUARD_SEAL_CANARY);
    window = make_window(&arena, 1, 0);
    CHECK(rguard_image_create(arena, &image) == 0 && rguard_image_create(arena, &newer) == 0);
    memset(make_slot(arena, 100), 1, 100);
    CHECK(rguard_image_take(image, RGUARD_IMAGE_ALL, 1, 1) == 0);
    uint8_t *p = make_slot(arena, 9000);
    memset(p, 2, 9000);
    CHECK(rguard_image_take(newer, RGUARD_IMAGE_ALL, 1, 2) == 0);
    CHECK(rguard_image_restore(image, scope) == 0);
    CHECK(rguard_slot_len(arena, p) == 0);
    CHECK(rguard_image_restore(newer, scope) == 0);
    CHECK(rguard_slot_len(arena, p) == 9000 && p[0] == 2 && p[8999] == 2);
    if (!RGUARD__ASAN && kind != RGUARD_SLOTS_PACKED) {
        CHECK(rguard_window_run(window, 1, 3, overrun, p + 9000, &v) == RGUARD_EVIOLATION);
        CHECK(v.kind == RGUARD_V_SLOT_GUARD && v.class_ == RGUARD_CLASS_PRECISE);
    }
    rguard_window_destroy(window);
    rguard_image_destroy(image);
    rguard_image_destroy(newer);
    rguard_arena_destroy(arena);
}

static void child_back_and_forth(void)
{
    CHECK(rguard_guard_init(NULL) == 0);
    for (int kind = RGUARD_SLOTS_PACKED; kind <= RGUARD_SLOTS_QUARANTINED; kind++) {
        if (kind != RGUARD_SLOTS_SAMPLED) {
            back_and_forth(kind, RGUARD_IMAGE_ALL);
            back_and_forth(kind, RGUARD_IMAGE_DECLARED);
        }
    }
}

TEST(test_two_images_of_one_arena)
{
    assert_exits(in_child(child_back_and_forth), 0);
}

/* ---- audited arenas -------------------------------------------------------------------------- */

static void child_undeclared(void)
{
    struct rguard_violation v;
    fill(RGUARD_SLOTS_PACKED, RGUARD_SEAL_AUDIT);
    if (stats_of(arena).seal != RGUARD_SEAL_AUDIT) {
        return;
    }
    window = make_window(&arena, 1, 0);
    raw_store(slots[150], 77); /* between windows, and nobody is told */
    CHECK(rguard_image_take(image, RGUARD_IMAGE_DECLARED, 3, 51) == RGUARD_EVIOLATION);
    CHECK(rguard_violation_next(&v, NULL) == 1);
    CHECK(v.kind == RGUARD_V_UNDECLARED_WRITE && v.class_ == RGUARD_CLASS_IMPRECISE);
    CHECK(v.address == ((uintptr_t)slots[150] & ~(uintptr_t)(rguard__page - 1)) && v.pages == 1);
    CHECK(stats_of(arena).undeclared_pages == 1);
    CHECK(info_of(image).valid && info_of(image).index == 50);
    CHECK(rguard_image_restore(image, RGUARD_IMAGE_DECLARED) == 0);
    expect_filled();
    CHECK(rguard_touch(slots[150], 1) == 0);
    raw_store(slots[150], 150);
    CHECK(rguard_image_take(image, RGUARD_IMAGE_DECLARED, 3, 52) == 0);
    CHECK(rguard_window_run(window, 3, 53, nothing, NULL, NULL) == 0);
}

TEST(test_an_image_has_nothing_undeclared)
{
    assert_exits(in_child(child_undeclared), 0);
}

/* ---- the quarantine -------------------------------------------------------------------------- */

enum { BIG = 4 * 4096 };

/* @scope: of the image that is taken after the slot has left the quarantine. */
static void leave_quarantine(int scope)
{
    arena = make_kind(RGUARD_SLOTS_QUARANTINED, RGUARD_SEAL_CANARY);
    CHECK(rguard_image_create(arena, &image) == 0);
    uint8_t *kept = make_slot(arena, 100);
    memset(kept, 7, 100);
    uint8_t *held = make_slot(arena, BIG);
    CHECK(rguard_free(arena, held) == 0);
    CHECK(rguard_image_take(image, RGUARD_IMAGE_ALL, 1, 1) == 0);
    while (owner_of(held).state == RGUARD_OWNER_HELD) {
        CHECK(rguard_free(arena, make_slot(arena, BIG)) == 0);
    }
    CHECK(rguard_image_take(image, scope, 1, 2) == 0);
    raw_store(kept, 9);
    CHECK(rguard_image_restore(image, RGUARD_IMAGE_ALL) == 0);
    CHECK(kept[0] == 7);
    rguard_image_destroy(image);
    rguard_arena_destroy(arena);
}

static void child_leave_quarantine(void)
{
    leave_quarantine(RGUARD_IMAGE_ALL);
    leave_quarantine(RGUARD_IMAGE_DECLARED);
}

/* -EFAULT: the window cannot be undone, and the slot stays as a window leaves it that is still open. */
static int free_and_break(void *user)
{
    CHECK(rguard_free(arena, user) == 0);
    CHECK(rguard_touch(&arena, 1) == -EFAULT);
    return 1;
}

static void child_left_dying(void)
{
    struct rguard_violation v;
    arena = make_kind(RGUARD_SLOTS_QUARANTINED, RGUARD_SEAL_CANARY);
    CHECK(rguard_image_create(arena, &image) == 0);
    window = make_window(&arena, 1, 0);
    uint8_t *p = make_slot(arena, BIG);
    memset(p, 5, BIG);
    CHECK(rguard_image_take(image, RGUARD_IMAGE_ALL, 1, 1) == 0);
    CHECK(rguard_scrub_step(arena, 0, NULL) == 0);
    CHECK(rguard_window_run(window, 1, 2, free_and_break, p, &v) == RGUARD_EVIOLATION);
    CHECK(v.class_ == RGUARD_CLASS_IMPRECISE);
    CHECK(rguard_scrub_step(arena, 0, NULL) == 0);
    CHECK(rguard_image_restore(image, RGUARD_IMAGE_ALL) == 0);
    CHECK(rguard_slot_len(arena, p) == BIG);
    for (int i = 0; i < BIG; i++) {
        CHECK(p[i] == 5);
    }
    CHECK(rguard_scrub_step(arena, 0, NULL) == 0);
}

TEST(test_slots_without_contents)
{
    assert_exits(in_child(child_leave_quarantine), 0);
    assert_exits(in_child(child_left_dying), 0);
}

/* ---- scrub ----------------------------------------------------------------------------------- */

static void scrub_all(void)
{
    fill(RGUARD_SLOTS_PACKED, RGUARD_SEAL_CANARY);
    CHECK(stats_of(arena).scrub_age_ns == UINT64_MAX);
    CHECK(rguard_scrub_step(arena, 0, NULL) == 0);
    struct rguard_arena_stats s = stats_of(arena);
    CHECK(s.scrub_passes == 1 && s.scrubbed_bytes == s.used_bytes);
    CHECK(s.scrub_age_ns < (uint64_t)60000000000);
}

static void child_scrub(void)
{
    struct rguard_violation v;
    scrub_all();
    window = make_window(&arena, 1, 0);
    CHECK(rguard_window_run(window, 3, 51, declared_change, slots[8], NULL) == 0);
    CHECK(rguard_scrub_step(arena, 0, NULL) == 0);             /* declared: no news */
    raw_store(slots[150] + 20, raw_load(slots[150] + 20) ^ 4); /* one bit of an object */
    CHECK(rguard_check(arena, RGUARD_CHECK_FULL, NULL) == 0);  /* which nothing else finds */
    CHECK(rguard_scrub_step(arena, 0, &v) == RGUARD_ECHECKSUM);
    CHECK(v.kind == RGUARD_V_PAGE_DIGEST && v.class_ == RGUARD_CLASS_IMPRECISE);
    CHECK(v.address == ((uintptr_t)(slots[150] + 20) & ~(uintptr_t)(rguard__page - 1)));
    CHECK(stats_of(arena).scrub_mismatches == 1);
    CHECK(rguard_scrub_step(arena, 0, NULL) == 0); /* said once */
    CHECK(rguard_touch(slots[150], 10) == 0);      /* outside a window: only told */
    raw_store(slots[150], 1);
    CHECK(rguard_scrub_step(arena, 0, NULL) == 0);
    CHECK(rguard_image_restore(image, RGUARD_IMAGE_ALL) == 0);
    expect_filled();
    CHECK(rguard_scrub_step(arena, 0, NULL) == 0);
}

static void child_scrub_off(void)
{
    scrub_all();
    raw_store(slots[150] + 20, raw_load(slots[150] + 20) ^ 4);
    CHECK(rguard_scrub_step(arena, 0, NULL) == 0);
}

static void child_scrub_rate(void)
{
    arena = ARENA(.bytes = (size_t)16 << 20, .slots = RGUARD_SLOTS_PACKED,
                  .scrub_bytes_per_second = 1 << 20);
    for (int i = 0; i < 7; i++) {
        memset(make_slot(arena, 1 << 20), 1, 1 << 20);
    }
    const uint64_t began = rguard__clock_ns(CLOCK_MONOTONIC);
    for (int i = 0; i < 50; i++) {
        CHECK(rguard_scrub_step(arena, 0, NULL) == 0);
    }
    /* The first step gets a second's worth, and the others what the time since then has added. */
    const uint64_t ms = 1001 + (rguard__clock_ns(CLOCK_MONOTONIC) - began) / 1000000;
    CHECK(stats_of(arena).scrubbed_bytes <= (ms << 20) / 1000);
    CHECK(stats_of(arena).scrubbed_bytes >= 1 << 20);
    usleep(100000);
    CHECK(rguard_scrub_step(arena, rguard__page, NULL) == 0);
    CHECK(stats_of(arena).scrub_passes == 0);
}

TEST(test_scrub)
{
    assert_exits(in_child(child_scrub), 0);
    assert_exits(in_child_off("scrub", child_scrub_off), 0);
    assert_exits(in_child(child_scrub_rate), 0);
    assert_int_equal(rguard_scrub_step(NULL, 0, NULL), -EINVAL);
}

TEST(test_again_without_each_facility)
{
    assert_passes_forced("no-madv-guard");
    assert_passes_forced("no-memfd");
    assert_passes_forced("no-uffd");
}

TEST(test_steps_copy_each_changed_page_once)
{
    fill(RGUARD_SLOTS_GUARDED, RGUARD_SEAL_CANARY);
    for (size_t i = 1; i <= 5; i++) {
        assert_int_equal(rguard_touch(slots[i], 1), 0);
    }
    assert_int_equal(rguard_image_step(image, 0, 3, 51), -EINVAL);
    assert_int_equal(rguard_image_step(image, 3, 3, 51), -EAGAIN);
    assert_int_equal(info_of(image).pages_taken, 3);
    assert_int_equal(rguard_image_step(image, 3, 3, 52), 0);
    assert_int_equal(info_of(image).pages_taken, 2);
    assert_int_equal(info_of(image).index, 52);
    raw_store(slots[5] - 1, 0); /* found, although the pages before it are always due */
    for (int step = 0; step < 2; step++) {
        for (size_t i = 1; i <= 5; i++) {
            assert_int_equal(rguard_touch(slots[i], 1), 0);
        }
        assert_int_equal(rguard_image_step(image, 3, 3, 53), step == 0 ? -EAGAIN : RGUARD_ECANARY);
    }
    rguard_image_destroy(image);
    rguard_arena_destroy(arena);
}

int main(void)
{
    return run_all_tests(setup, teardown);
}
