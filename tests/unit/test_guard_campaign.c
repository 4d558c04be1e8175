/* SPDX-License-Identifier: Apache-2.0 */
/* Campaigns: bits flipped at random, and which detector finds them how soon; an overrun through packed
 * neighbours, after which image and replay must give what a replay alone gives; many faults in a row.
 *
 * RGUARD_FLIPS (2000; 100000 before a release) and RGUARD_FAULTS (20000; 1000000) make them longer. */
#include "test_trap_util.h"
#include "unit.h"

static uint64_t seed = 0x2545f4914f6cdd1du;

static unsigned asked(const char *name, unsigned otherwise)
{
    const char *s = getenv(name);
    return s != NULL ? (unsigned)strtoul(s, NULL, 10) : otherwise;
}

static rguard_arena *make_kind(int slots, size_t bytes)
{
    return ARENA(.name = "campaign", .bytes = bytes, .slots = slots,
                 .scrub_bytes_per_second = UINT64_MAX);
}

/* ---- bit flips ------------------------------------------------------------------------------- */

enum finder { FAST, FULL, SCRUB, NOBODY, FINDERS };

static enum finder who_finds(rguard_arena *a, unsigned *pages)
{
    if (rguard_check(a, RGUARD_CHECK_FAST, NULL) != 0) {
        return FAST;
    }
    if (rguard_check(a, RGUARD_CHECK_FULL, NULL) != 0) {
        return FULL;
    }
    for (*pages = 1; *pages <= a->used_pages; ++*pages) { /* as an idle loop would go on */
        if (rguard_scrub_step(a, rguard__page, NULL) != 0) {
            return SCRUB;
        }
    }
    return NOBODY;
}

static void flip_campaign(int kind, const char *name, unsigned found[FINDERS])
{
    static const char *const names[] = {"fast check", "full check", "scrub", "nobody"};
    rguard_arena *a = make_kind(kind, (size_t)1 << 20);
    unsigned flips = asked("RGUARD_FLIPS", 2000);
    uint64_t scrubbed = 0;
    memset(found, 0, FINDERS * sizeof found[0]);
    for (int i = 0; i < 60; i++) {
        size_t len = 1 + next_random(&seed) % 300;
        uint8_t *p = make_slot(a, len);
        memset(p, i, len);
        CHECK(i % 5 != 0 || rguard_free(a, p) == 0);
    }
    CHECK(rguard_scrub_step(a, 0, NULL) == 0);
    uint8_t *low = a->body - rguard__page;
    size_t range = ((size_t)a->used_pages + 2) << rguard__page_shift; /* both magic pages */
    for (unsigned n = 0; n < flips;) {
        size_t at = next_random(&seed) % range;
        uint8_t *p = at < range - rguard__page ? low + at : a->body_end + (range - 1 - at);
        struct rguard_owner o = {.size = sizeof o};
        struct rguard__slot s;
        if (p >= a->body && p < a->body_end && rguard__slot_find(a, (uintptr_t)p, &s) &&
            (p >= s.end || s.state == RGUARD__HELD)) {
            continue; /* a guard has no bits */
        }
        CHECK(rguard_owner(p, &o) == 0);
        uint8_t bit = (uint8_t)(1u << next_random(&seed) % 8);
        unsigned pages = 0;
        raw_store(p, raw_load(p) ^ bit);
        enum finder f = who_finds(a, &pages);
        found[f]++;
        scrubbed += f == SCRUB ? pages : 0;
        raw_store(p, raw_load(p) ^ bit);
        (void)rguard_scrub_step(a, 0, NULL); /* the digest of what was wrong goes */
        CHECK(rguard_scrub_step(a, 0, NULL) == 0);
        n++;
    }
    for (int i = 0; i < FINDERS; i++) {
        print_message("# %-11s %-10s %6u of %u flips, %.2f %%\n", name, names[i], found[i], flips,
                      100.0 * found[i] / flips);
    }
    print_message("# %-11s scrub needs %.1f of %u pages on average, at 64 MiB/s %.2f ms\n", name,
                  found[SCRUB] > 0 ? (double)scrubbed / found[SCRUB] : 0, a->used_pages,
                  found[SCRUB] > 0 ? (double)scrubbed / found[SCRUB] * 4096 / 67108864 * 1e3 : 0);
    rguard_arena_destroy(a);
}

static void child_flips(void)
{
    unsigned found[FINDERS];
    alarm(600);
    flip_campaign(RGUARD_SLOTS_PACKED, "packed", found);
    CHECK(found[NOBODY] == 0 && found[FULL] > 0 && found[SCRUB] > 0);
    flip_campaign(RGUARD_SLOTS_GUARDED, "guarded", found);
    CHECK(found[NOBODY] == 0 && found[FULL] > 0 && found[SCRUB] > 0);
    flip_campaign(RGUARD_SLOTS_QUARANTINED, "quarantined", found);
    CHECK(found[NOBODY] == 0);
}

static void child_flips_unscrubbed(void)
{
    unsigned found[FINDERS];
    alarm(600);
    flip_campaign(RGUARD_SLOTS_PACKED, "scrub off", found);
    CHECK(found[NOBODY] > 0 && found[SCRUB] == 0);
}

TEST(test_bit_flips)
{
    assert_exits(in_child(child_flips), 0);
    assert_exits(in_child_off("scrub", child_flips_unscrubbed), 0);
}

/* ---- overrun through packed neighbours ------------------------------------------------------- */

#define KEYS 50u

/* A state machine in one packed arena: KEYS counters with a tail of bytes each. */
struct machine
{
    rguard_arena *a;
    rguard_window *w;
    uint8_t *slots[KEYS];
};

struct step
{
    struct machine *m;
    uint64_t number;
    bool overrun;
};

static void machine_open(struct machine *m)
{
    m->a = make_kind(RGUARD_SLOTS_PACKED, (size_t)256 << 10);
    m->w = make_window(&m->a, 1, 0);
    for (unsigned i = 0; i < KEYS; i++) {
        m->slots[i] = make_slot(m->a, 100 + i);
        memset(m->slots[i], 0, 100 + i);
    }
}

static int machine_step(void *user)
{
    const struct step *s = user;
    unsigned k = (unsigned)(s->number * 2654435761u % KEYS);
    uint8_t *p = s->m->slots[k];
    CHECK(rguard_touch(p, 100 + k) == 0);
    memset(p, (int)(p[0] + s->number), 100 + k);
    for (size_t i = 0; s->overrun; i++) {
        raw_store(p + i, 0x41); /* on through the neighbours until something stops it */
    }
    return 0;
}

static int machine_apply(struct machine *m, uint64_t number, bool overrun,
                         struct rguard_violation *v)
{
    struct step s = {m, number, overrun};
    return rguard_window_run(m->w, 1, number, machine_step, &s, v);
}

static void child_overrun(void)
{
    struct machine hurt, sound;
    struct rguard_violation v;
    rguard_image *image = NULL;
    CHECK(rguard_guard_init(NULL) == 0);
    machine_open(&hurt);
    machine_open(&sound);
    CHECK(rguard_image_create(hurt.a, &image) == 0);
    for (uint64_t n = 1; n <= 300; n++) {
        if (n % 50 == 0) {
            CHECK(rguard_image_take(image, RGUARD_IMAGE_DECLARED, 1, n - 1) == 0);
        }
        if (n % 70 == 0) {
            CHECK(machine_apply(&hurt, n, true, &v) == RGUARD_EVIOLATION);
            CHECK(v.kind == RGUARD_V_GUARD_HIGH && v.class_ == RGUARD_CLASS_IMPRECISE);
            CHECK(rguard_check(hurt.a, RGUARD_CHECK_FULL, NULL) != 0);
            CHECK(rguard_image_restore(image, RGUARD_IMAGE_ALL) == 0);
            struct rguard_image_info info = {.size = sizeof info};
            CHECK(rguard_image_info(image, &info) == 0 && info.index < n);
            for (uint64_t r = info.index + 1; r < n; r++) {
                CHECK(machine_apply(&hurt, r, false, &v) == 0);
            }
        }
        CHECK(machine_apply(&hurt, n, false, &v) == 0);
        CHECK(machine_apply(&sound, n, false, &v) == 0);
        for (unsigned i = 0; i < KEYS && n % 10 == 0; i++) {
            CHECK(memcmp(hurt.slots[i], sound.slots[i], 100 + i) == 0);
        }
        CHECK(rguard_check(hurt.a, RGUARD_CHECK_FULL, NULL) == 0);
    }
}

TEST(test_after_an_overrun_image_and_replay_equal_a_replay)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_overrun), 0);
}

/* ---- many faults in a row -------------------------------------------------------------------- */

static int overrun_slot(void *user)
{
    void *fresh = NULL;
    CHECK(rguard_touch(object, 64) == 0);
    object[3] = 9;
    CHECK(rguard_alloc(arenas[1], 200, &fresh) == 0);
    CHECK(rguard_free(arenas[1], fresh) == 0);
    raw_store((uint8_t *)user + 64, 3);
    return 0;
}

static long resident(void)
{
    long total = 0;
    long pages = 0;
    FILE *f = fopen("/proc/self/statm", "r");
    CHECK(f != NULL && fscanf(f, "%ld %ld", &total, &pages) == 2);
    fclose(f);
    return pages;
}

static void child_faults(void)
{
    struct rguard_violation v;
    sigset_t before, after;
    open_all();
    unsigned n = asked("RGUARD_FAULTS", 20000);
    unsigned maps = 0;
    long pages = 0;
    alarm(600);
    CHECK(sigprocmask(SIG_SETMASK, NULL, &before) == 0);
    for (unsigned i = 0; i < n; i++) {
        if (i == 100) {
            maps = mappings();
            pages = resident();
        }
        CHECK(rguard_window_run(window, 1, i, overrun_slot, object, &v) == RGUARD_EVIOLATION);
        CHECK(v.class_ == RGUARD_CLASS_PRECISE && object[3] == 1);
    }
    CHECK(sigprocmask(SIG_SETMASK, NULL, &after) == 0);
    for (int sig = 1; sig < 64; sig++) {
        CHECK(sigismember(&before, sig) == sigismember(&after, sig));
    }
    CHECK(RGUARD__TSAN || (mappings() <= maps && resident() <= pages + 64));
    CHECK(rguard_check(arenas[0], RGUARD_CHECK_FULL, NULL) == 0);
    CHECK(rguard_check(arenas[1], RGUARD_CHECK_FULL, NULL) == 0);
    print_message("# %u faults caught in a row\n", n);
}

TEST(test_faults_in_a_row_leave_nothing_behind)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_faults), 0);
}

int main(void)
{
    return run_all_tests(setup, teardown);
}
