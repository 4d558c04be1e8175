/* SPDX-License-Identifier: Apache-2.0 */
/* Guarded slots where every guard page costs mappings: more objects than guards, and a kernel that refuses
 * one at any moment. All of it in children, which are the first of their process to use the library. */
#include "test_guard_util.h"
#include "unit.h"

#include <errno.h>
#include <sys/mman.h>
#include <sys/syscall.h>

#define MILLION 1000000u
#define MIB     ((size_t)1 << 20)
#define SPARE   8000u /* mappings that must be left for the program, at the least */
#define MAP_MAX 65530u

static rguard_arena *arena;
static rguard_window *window;

/* ---- a kernel that refuses -------------------------------------------------------------------- */

static unsigned refuse_every, asked, refused;

static bool refuses(void)
{
    bool no = refuse_every != 0 && ++asked % refuse_every == 0;
    refused += no;
    return no;
}

/* The library's calls come here, too: it is linked into this program. */
int mprotect(void *p, size_t len, int prot)
{
    if (prot != PROT_READ && refuses()) {
        errno = ENOMEM;
        return -1;
    }
    return (int)syscall(SYS_mprotect, p, len, prot);
}

int madvise(void *p, size_t len, int advice)
{
    if (refuses()) {
        errno = ENOMEM;
        return -1;
    }
    return (int)syscall(SYS_madvise, p, len, advice);
}

/* ---- helpers ----------------------------------------------------------------------------------- */

static bool has_guard(const rguard_arena *a, const uint8_t *p)
{
    struct rguard__slot s;
    CHECK(rguard__slot_find(a, (uintptr_t)p, &s));
    const struct rguard__page *span = &a->pages[s.page];
    return span->guarded && span[span->pages - 1].state != RGUARD__NO_GUARD;
}

static void open_arena(int slots, size_t bytes)
{
    CHECK(rguard_guard_init(NULL) == 0);
    arena = make_arena(slots, scaled(bytes));
    window = make_window(&arena, 1, 0);
}

static int overrun(void *user)
{
    uint8_t *p = user;
    CHECK(rguard_touch(p, 8) == 0);
    raw_store(p + 8, 0); /* the end of a string */
    return 0;
}

static void expect_overrun(uint8_t *p, uint32_t kind, uint32_t class_)
{
    struct rguard_violation v;
    memset(&v, 0, sizeof v);
    CHECK(rguard_window_run(window, 1, 1, overrun, p, &v) == RGUARD_EVIOLATION);
    CHECK(v.kind == kind);
    CHECK(v.class_ == class_);
}

/* ---- tests ------------------------------------------------------------------------------------- */

/* One value in 16 takes a guard, and with it a page that is filled with the pattern. A million values
 * would take 5 GB on pages of 64 KiB, so there are fewer where pages are larger. */
static void child_million(void)
{
    const uint64_t many = MILLION / scaled(1);
    CHECK(many > MAP_MAX / 2);
    open_arena(RGUARD_SLOTS_GUARDED, (size_t)8 << 30);
    uint64_t **all = malloc(many * sizeof *all);
    CHECK(all != NULL);
    for (uint64_t i = 0; i < many; i++) {
        all[i] = (void *)make_slot(arena, sizeof *all[i]);
        *all[i] = i;
    }
    uint8_t *with = NULL, *lost = NULL, *packed = NULL;
    unsigned late = 0;
    for (uint64_t i = 0; i < many; i++) {
        uint8_t *p = (uint8_t *)all[i];
        CHECK(*all[i] == i);
        if (has_guard(arena, p)) {
            with = p;
            late += i >= many - 1600;
        } else if (arena->pages[rguard__page_of(arena, (uintptr_t)p)].guarded) {
            lost = p;
        } else {
            packed = p;
        }
    }
    CHECK(stats_of(arena).guard_pages > 1000 && stats_of(arena).guard_pages < MAP_MAX / 2);
    CHECK(mappings() < MAP_MAX - SPARE);
    CHECK(late > 50 && late < 200); /* guards go to the new ones */
    CHECK(!has_guard(arena, (uint8_t *)all[0]));
    CHECK(rguard_check(arena, RGUARD_CHECK_FULL, NULL) == 0);
    CHECK(with != NULL && lost != NULL && packed != NULL);
    if (!RGUARD__ASAN) {
        expect_overrun(with, RGUARD_V_SLOT_GUARD, RGUARD_CLASS_PRECISE);
    }
    expect_overrun(lost, RGUARD_V_CANARY, RGUARD_CLASS_IMPRECISE);
    expect_overrun(packed, RGUARD_V_CANARY, RGUARD_CLASS_IMPRECISE);
}

TEST(test_a_million_values)
{
    assert_exits(in_child(child_million), 0);
}

/* An object that had a guard, until newer ones came. */
static uint8_t *outlived(void)
{
    uint8_t *p = make_slot(arena, 8);
    CHECK(has_guard(arena, p));
    while (has_guard(arena, p)) {
        (void)make_slot(arena, 8);
    }
    return p;
}

static void child_without_canaries(void)
{
    open_arena(RGUARD_SLOTS_GUARDED, 1024 * MIB);
    CHECK(rguard_window_run(window, 1, 1, overrun, outlived(), NULL) == 0);
}

TEST(test_with_canaries_off_an_overrun_without_a_guard_goes_through)
{
    assert_exits(in_child_off("canary", child_without_canaries), 0);
}

static void child_images(void)
{
    rguard_image *image = NULL;
    open_arena(RGUARD_SLOTS_GUARDED, 1024 * MIB);
    uint8_t *p = make_slot(arena, 8);
    CHECK(rguard_image_create(arena, &image) == 0);
    CHECK(rguard_image_take(image, RGUARD_IMAGE_ALL, 1, 1) == 0);
    uint8_t *q = outlived();
    CHECK(!has_guard(arena, p) && !has_guard(arena, q));
    raw_store(p + 8, 0);
    CHECK(rguard_check(arena, RGUARD_CHECK_FULL, NULL) == RGUARD_ECANARY);
    CHECK(rguard_image_restore(image, RGUARD_IMAGE_ALL) == 0);
    CHECK(rguard_check(arena, RGUARD_CHECK_FULL, NULL) == 0);
    CHECK(rguard_slot_len(arena, p) == 8 && rguard_slot_len(arena, q) == 0);
    CHECK(stats_of(arena).guard_pages == 0); /* all others were newer than the image */
    q = outlived();
    CHECK(rguard_image_take(image, RGUARD_IMAGE_ALL, 1, 2) == 0);
    CHECK(rguard_arena_reset(arena) == 0 && stats_of(arena).guard_pages == 0);
    CHECK(rguard_image_restore(image, RGUARD_IMAGE_ALL) == 0);
    CHECK(rguard_check(arena, RGUARD_CHECK_FULL, NULL) == 0);
    CHECK(rguard_slot_len(arena, q) == 8 && stats_of(arena).guard_pages > 1000);
}

TEST(test_images_bring_back_contents_and_no_guards)
{
    assert_exits(in_child(child_images), 0);
}

static void child_shares(void)
{
    unsigned before = mappings();
    open_arena(RGUARD_SLOTS_GUARDED, 1024 * MIB);
    (void)outlived();
    uint64_t alone = stats_of(arena).guard_pages;
    rguard_arena *other = make_arena(RGUARD_SLOTS_GUARDED, scaled(1024 * MIB));
    for (unsigned i = 0; i < 100000; i++) {
        (void)make_slot(other, 8);
        (void)make_slot(arena, 8);
    }
    CHECK(stats_of(other).guard_pages + 2 > stats_of(arena).guard_pages &&
          stats_of(arena).guard_pages < alone);
    CHECK(stats_of(other).guard_pages < stats_of(arena).guard_pages + 2);
    CHECK(mappings() < MAP_MAX - SPARE);
    rguard_arena_destroy(other);
    CHECK(rguard_arena_reset(arena) == 0);
    CHECK(mappings() < before + 50);
    (void)outlived();
    CHECK(stats_of(arena).guard_pages == alone);
}

TEST(test_arenas_share_the_guard_budget)
{
    assert_exits(in_child(child_shares), 0);
}

static void child_forks(void)
{
    open_arena(RGUARD_SLOTS_GUARDED, 1024 * MIB);
    (void)outlived();
    pid_t pid = fork();
    CHECK(pid >= 0);
    if (pid == 0) {
        for (unsigned i = 0; i < 50000; i++) {
            (void)make_slot(arena, 8);
        }
        CHECK(mappings() < MAP_MAX - SPARE);
        _exit(0);
    }
    int status = 0;
    CHECK(waitpid(pid, &status, 0) == pid && status == 0);
}

TEST(test_a_forked_child_leaves_room_for_itself)
{
    assert_exits(in_child(child_forks), 0);
}

/* ---- a kernel that refuses one call in so many ------------------------------------------------- */

#define LIVE 512u

static uint64_t random_state;
static uint8_t *live[LIVE];
static size_t lengths[LIVE];

static unsigned draw(unsigned n)
{
    random_state = random_state * 6364136223846793005u + 1442695040888963407u;
    return (unsigned)(random_state >> 33) % n;
}

static int some_changes(void *user)
{
    for (unsigned i = 0; i < 20; i++) {
        unsigned k = draw(LIVE);
        void *p = NULL;
        if (live[k] != NULL) {
            CHECK(live[k][0] == (uint8_t)k && live[k][lengths[k] - 1] == (uint8_t)k);
            CHECK(rguard_free(arena, live[k]) == 0);
        }
        lengths[k] = draw(4) == 0 ? 1 + draw(20000) : 1 + draw(200);
        CHECK(rguard_alloc(arena, lengths[k], &p) == 0);
        live[k] = p;
        memset(p, (int)k, lengths[k]);
    }
    return user != NULL ? 7 : 0;
}

static int kind;
static unsigned every;

static void child_refused(void)
{
    uint8_t *kept[LIVE];
    size_t kept_lengths[LIVE];
    CHECK(rguard_guard_init(NULL) == 0);
    arena = ARENA(.bytes = 256 * MIB, .slots = kind, .sample_every = 4);
    window = make_window(&arena, 1, 0);
    memset(live, 0, sizeof live);
    refused = 0;
    refuse_every = every;
    for (unsigned i = 0; i < 60; i++) {
        CHECK(rguard_window_run(window, 1, i, some_changes, NULL, NULL) == 0);
        if (kind == RGUARD_SLOTS_GUARDED) { /* nothing is hidden: an abort needs no mapping */
            memcpy(kept, live, sizeof live);
            memcpy(kept_lengths, lengths, sizeof lengths);
            CHECK(rguard_window_run(window, 1, i, some_changes, &i, NULL) == 7);
            memcpy(live, kept, sizeof live);
            memcpy(lengths, kept_lengths, sizeof lengths);
        }
    }
    CHECK(refused > 0);
    refuse_every = 0;
    CHECK(rguard_check(arena, RGUARD_CHECK_FULL, NULL) == 0);
    rguard_window_destroy(window);
    rguard_arena_destroy(arena);
}

TEST(test_allocation_survives_a_failed_guard_page)
{
    static const int kinds[] = {RGUARD_SLOTS_GUARDED, RGUARD_SLOTS_SAMPLED,
                                RGUARD_SLOTS_QUARANTINED};
    for (unsigned k = 0; k < 3; k++) {
        for (every = 1; every < 8; every++) {
            kind = kinds[k];
            assert_exits(in_child(child_refused), 0);
        }
    }
}

int main(void)
{
    setenv("RGUARD_FORCE", "no-madv-guard", 1);
    return run_all_tests(NULL, NULL);
}
