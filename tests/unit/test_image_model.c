/* SPDX-License-Identifier: Apache-2.0 */
/* One arena, two images of it, and everything that may happen to them in random turns, against a model:
 * what an image gives back is what was when it was taken, down to the addresses that the same calls get
 * from there. Two runs for each slot kind and seal: one with room, and one in an arena so small that its
 * pages keep passing from one size class to another. */
#include "test_guard_util.h"
#include "unit.h"

#include <errno.h>

enum { SLOTS = 40, LEN_MAX = 5 * 4096, TURNS = 200 };

struct object
{
    uint8_t *p; /* NULL: none */
    uint32_t len;
    uint8_t bytes[LEN_MAX];
};

enum end { COMMIT, ABORT, RAISE, OVERRUN, BREAK };

struct script /* of a window */
{
    uint64_t seed;
    enum end end;
    uint64_t trail; /* out: hash of the addresses that it was given */
    bool refused;   /* out: an allocation found no room */
};

struct kept
{
    rguard_image *image;
    bool valid;
    struct object objects[SLOTS];
    struct script next; /* the window that followed */
};

static int slots, seal;
static bool small;
static rguard_arena *arena;
static rguard_window *window;
static struct object now[SLOTS], draft[SLOTS];
static struct kept kept[2];
static uint64_t seed;

static uint64_t draw(uint64_t *from, uint64_t below)
{
    return (next_random(from) >> 11) % below;
}

static void copy(struct object *to, const struct object *from)
{
    for (int i = 0; i < SLOTS; i++) {
        memcpy(&to[i], &from[i], offsetof(struct object, bytes) + (from[i].p ? from[i].len : 0));
    }
}

static void expect_now(void)
{
    struct rguard_arena_stats stats = {.size = sizeof stats};
    uint64_t live = 0;
    for (int i = 0; i < SLOTS; i++) {
        if (now[i].p != NULL) {
            live++;
            CHECK(rguard_slot_len(arena, now[i].p) == now[i].len);
            CHECK(memcmp(now[i].p, now[i].bytes, now[i].len) == 0);
        }
    }
    CHECK(rguard_arena_stats(arena, &stats) == 0 && stats.live_slots == live);
}

/* ---- windows --------------------------------------------------------------------------------- */

static void write_some(struct object *o, size_t at, size_t len, int value)
{
    memset(rguard_writable(arena, o->p + at), value, len);
    memset(o->bytes + at, value, len);
}

static void one_call(struct script *s)
{
    struct object *o = &draft[draw(&s->seed, SLOTS)];
    if (o->p == NULL) {
        void *p = NULL;
        o->len = 1 + (uint32_t)draw(&s->seed, draw(&s->seed, 3) == 0 ? LEN_MAX : 200);
        int rv = rguard_alloc(arena, o->len, &p);
        CHECK(rv == 0 || rv == RGUARD_EARENAFULL);
        o->p = p;
        s->refused |= rv != 0;
        s->trail = s->trail * 31 + (uintptr_t)p;
        if (p != NULL) {
            write_some(o, 0, o->len, (int)draw(&s->seed, 256));
        }
    } else if (draw(&s->seed, 2) == 0) {
        CHECK(rguard_free(arena, o->p) == 0);
        o->p = NULL;
    } else {
        size_t at = draw(&s->seed, o->len);
        size_t len = 1 + draw(&s->seed, o->len - at);
        CHECK(rguard_touch(o->p + at, len) == 0);
        write_some(o, at, len, (int)draw(&s->seed, 256));
    }
}

/* Past the end of an object, where that traps. */
static void overrun(void)
{
    for (int i = 0; i < SLOTS; i++) {
        if (draft[i].p != NULL && !RGUARD__ASAN &&
            rguard__guarded_span(arena->pages, rguard__page_of(arena, (uintptr_t)draft[i].p))) {
            CHECK(rguard_touch(draft[i].p + draft[i].len - 1, 1) == 0);
            raw_store(draft[i].p + draft[i].len, 1);
        } else if (draft[i].p != NULL) {
            rguard_free(arena, draft[i].p + 1);
        }
    }
    rguard_window_raise(RGUARD_V_INJECTED); /* there is none */
}

static int body(void *user)
{
    struct script *s = user;
    for (uint64_t n = draw(&s->seed, 12); n > 0; n--) {
        one_call(s);
    }
    switch (s->end) {
        case RAISE:
            rguard_window_raise(RGUARD_V_INJECTED);
            break;
        case OVERRUN:
            overrun();
            break;
        case BREAK: /* no object's: cannot be undone any more */
            CHECK(rguard_touch(&draft, 1) == -EFAULT);
            break;
        default:
            break;
    }
    return s->end == COMMIT ? 0 : 9;
}

static void run(struct script *s)
{
    struct rguard_violation v;
    copy(draft, now);
    s->trail = 0;
    int rv = rguard_window_run(window, 1, 1, body, s, &v);
    CHECK(rv == (s->end == COMMIT ? 0 : s->end == ABORT ? 9 : RGUARD_EVIOLATION));
    CHECK(rv != RGUARD_EVIOLATION ||
          v.class_ == (s->end == BREAK ? RGUARD_CLASS_IMPRECISE : RGUARD_CLASS_PRECISE));
    if (s->end == COMMIT) {
        copy(now, draft);
    }
}

/* Returns true if a retry of @s must get the same addresses. What a rewound window has allocated
 * stays in the free lists, so an allocation that found no room, or none in the layout of its choice,
 * may fare otherwise the second time. */
static bool repeats(const struct script *s)
{
    const bool one_layout =
        slots == RGUARD_SLOTS_PACKED || (slots != RGUARD_SLOTS_SAMPLED && rguard__madv_guard);
    return !small || (!s->refused && one_layout);
}

/* However it ends, it could be run again. */
static void turn_window(void)
{
    struct script s = {.seed = seed | 1, .end = (enum end)draw(&seed, BREAK)};
    struct script again = {.seed = s.seed, .end = COMMIT};
    run(&s);
    expect_now();
    if (s.end != COMMIT) {
        run(&again);
        expect_now();
        CHECK(again.trail == s.trail || !repeats(&s));
    }
}

/* ---- images ---------------------------------------------------------------------------------- */

static void turn_take(struct kept *k)
{
    int rv = -EAGAIN;
    for (size_t pages = 1, steps = draw(&seed, 3) == 0 ? 12 : 0; steps > 0 && rv != 0;
         steps--, pages *= 3) {
        turn_window(); /* in steps, while the arena changes */
        rv = rguard_image_step(k->image, pages, 1, 1);
        CHECK(rv == 0 ||
              (rv == -EAGAIN && rguard_image_restore(k->image, RGUARD_IMAGE_ALL) == RGUARD_ESTATE));
    }
    CHECK(rv == 0 || rguard_image_take(k->image, (int)draw(&seed, 2), 1, 1) == 0);
    copy(k->objects, now);
    k->valid = true;
    k->next = (struct script){.seed = seed | 1, .end = COMMIT};
    struct script s = k->next;
    run(&s);
    k->next.trail = s.trail;
}

static void go_back(struct kept *k, int scope)
{
    CHECK(rguard_image_restore(k->image, scope) == 0);
    copy(now, k->objects);
    expect_now();
    CHECK(rguard_check(arena, RGUARD_CHECK_FULL, NULL) == 0);
    struct script s = k->next;
    run(&s);
    CHECK(s.trail == k->next.trail);
}

/* A window that nobody can undo, and stores that nobody declared. */
static void wreck(void)
{
    struct script s = {.seed = seed | 1, .end = BREAK};
    run(&s);
    CHECK(rguard_scrub_step(arena, 0, NULL) == 0);
    CHECK(rguard_unseal(arena) == 0);
    for (int i = 0; i < SLOTS; i++) {
        if (now[i].p != NULL && rguard_slot_len(arena, now[i].p) == now[i].len) {
            uint8_t *p = rguard_writable(arena, now[i].p + draw(&seed, now[i].len));
            raw_invert(p);
        }
    }
    CHECK(rguard_seal(arena) == 0);
}

static void turn_restore(struct kept *k)
{
    if (k->valid && draw(&seed, 2) == 0) {
        wreck();
        go_back(k, RGUARD_IMAGE_ALL);
    } else if (k->valid) {
        go_back(k, (int)draw(&seed, 2));
    }
}

/* ---- all of it ------------------------------------------------------------------------------- */

static void turn(void)
{
    uint64_t what = draw(&seed, 100);
    struct kept *k = &kept[draw(&seed, 2)];
    if (what < 56) {
        turn_window();
    } else if (what < 60) {
        CHECK(rguard__seal_open(arena) == 0 && rguard__reclaim(arena) == NULL);
        CHECK(rguard__seal_close(arena) == 0);
    } else if (what < 70) {
        CHECK(rguard_scrub_step(arena, 0, NULL) == 0);
    } else if (what < 82) {
        turn_take(k);
    } else if (what < 97) {
        turn_restore(k);
    } else {
        CHECK(rguard_arena_reset(arena) == 0);
        memset(now, 0, sizeof now);
    }
}

static void run_model(void)
{
    arena = ARENA(.name = "model", .bytes = scaled((small ? 320u : 3072u) << 10), .slots = slots,
                  .sample_every = 3, .quarantine_bytes = 6 * rguard__page, .seal = seal,
                  .scrub_bytes_per_second = UINT64_MAX);
    window = make_window(&arena, 1, 0);
    memset(now, 0, sizeof now);
    for (int i = 0; i < 2; i++) {
        kept[i].valid = false;
        CHECK(rguard_image_create(arena, &kept[i].image) == 0);
    }
    for (int i = 0; i < TURNS; i++) {
        turn();
    }
    CHECK(arena->has_released);
    rguard_window_destroy(window);
    rguard_image_destroy(kept[0].image);
    rguard_image_destroy(kept[1].image);
    rguard_arena_destroy(arena);
}

static void child_all_seals(void)
{
    CHECK(rguard_guard_init(NULL) == 0);
    seed = 88172645463325252u;
    for (seal = RGUARD_SEAL_CANARY; seal <= RGUARD_SEAL_AUDIT; seal++) {
        if (seal != RGUARD_SEAL_ALIAS || slots == RGUARD_SLOTS_PACKED) {
            small = false;
            run_model();
            small = true;
            run_model();
        }
    }
}

TEST(test_packed)
{
    slots = RGUARD_SLOTS_PACKED;
    assert_exits(in_child(child_all_seals), 0);
}

TEST(test_guarded)
{
    slots = RGUARD_SLOTS_GUARDED;
    assert_exits(in_child(child_all_seals), 0);
}

TEST(test_sampled)
{
    slots = RGUARD_SLOTS_SAMPLED;
    assert_exits(in_child(child_all_seals), 0);
}

TEST(test_quarantined)
{
    slots = RGUARD_SLOTS_QUARANTINED;
    assert_exits(in_child(child_all_seals), 0);
}

TEST(test_again_with_mprotect_guards)
{
    assert_passes_forced("no-madv-guard");
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
