/* SPDX-License-Identifier: Apache-2.0 */
/* Random windows against a shadow copy: no false alarm, nothing lost, nothing kept after an abort.
 * One run for each pair of arena kinds; RGUARD_MODEL_OPS makes it longer (ten million before a
 * release). */
#include "test_guard_util.h"
#include "unit.h"

static rguard_arena *arenas[2];
static rguard_window *window;

/* How the next window is to end. */
struct script
{
    size_t len;
    int result;
    uint32_t raise;
};

static int run(int (*body)(void *), struct script *s, struct rguard_violation *v)
{
    memset(v, 0, sizeof *v);
    return rguard_window_run(window, 5, 77, body, s, v);
}

#define SLOTS 200u

struct model_slot
{
    uint8_t *p;
    uint32_t len;
    int arena;
    uint8_t bytes[512];
};

static struct model_slot model[SLOTS]; /* what must be there */
static struct model_slot draft[SLOTS]; /* what the window is making of it */
static uint64_t seed = 88172645463325252u;
static unsigned model_ops;

static void model_op(void)
{
    struct model_slot *m = &draft[next_random(&seed) % SLOTS];
    uint64_t what = next_random(&seed) % 4;
    model_ops++;
    if (m->p == NULL) {
        void *p = NULL;
        m->arena = (int)(next_random(&seed) % 2);
        m->len = 1 + (uint32_t)(next_random(&seed) % sizeof m->bytes);
        CHECK(rguard_alloc(arenas[m->arena], m->len, &p) == 0);
        m->p = p;
        memset(rguard_writable(arenas[m->arena], m->p), (int)what + 1, m->len);
        memset(m->bytes, (int)what + 1, m->len);
    } else if (what == 0) {
        CHECK(rguard_free(arenas[m->arena], m->p) == 0);
        m->p = NULL;
    } else {
        size_t at = next_random(&seed) % m->len;
        size_t len = 1 + next_random(&seed) % (m->len - at);
        CHECK(rguard_touch(m->p + at, len) == 0);
        memset(rguard_writable(arenas[m->arena], m->p + at), (int)model_ops, len);
        memset(m->bytes + at, (int)model_ops, len);
    }
}

static int model_body(void *user)
{
    const struct script *s = user;
    for (size_t i = 0; i < s->len; i++) {
        model_op();
    }
    if (s->raise != 0) {
        rguard_window_raise(s->raise);
    }
    return s->result;
}

static void expect_model(void)
{
    uint64_t live[2] = {0, 0};
    for (size_t i = 0; i < SLOTS; i++) {
        const struct model_slot *m = &model[i];
        if (m->p != NULL) {
            live[m->arena]++;
            assert_int_equal(rguard_slot_len(arenas[m->arena], m->p), m->len);
            assert_memory_equal(m->p, m->bytes, m->len);
        }
    }
    for (int i = 0; i < 2; i++) {
        struct rguard_arena_stats stats = stats_of(arenas[i]);
        assert_int_equal(stats.live_slots, live[i]);
        assert_int_equal(stats.live_slots, stats.allocs - stats.frees);
    }
}

static rguard_arena *make(int slots, int seal)
{
    return ARENA(.name = "model", .bytes = (size_t)32 << 20, .slots = slots, .sample_every = 5,
                 .seal = seal, .scrub_bytes_per_second = UINT64_MAX);
}

/* Now and then the state is kept, and later come back to: ids of slots and all. */
static rguard_image *images[2];
static struct model_slot kept[SLOTS];

static void step_images(unsigned round)
{
    int scope = round % 2 == 0 ? RGUARD_IMAGE_ALL : RGUARD_IMAGE_DECLARED;
    if (round % 17 == 5) {
        for (int i = 0; i < 2; i++) {
            assert_int_equal(rguard_image_take(images[i], scope, 1, round), 0);
        }
        memcpy(kept, model, sizeof model);
    } else if (round % 29 == 28) {
        for (int i = 0; i < 2; i++) {
            if (round % 58 == 57) {
                assert_int_equal(rguard_arena_reset(arenas[i]), 0);
            }
            assert_int_equal(rguard_image_restore(images[i], scope), 0);
        }
        memcpy(model, kept, sizeof model);
    }
}

static void run_model(int kind_a, int seal_a, int kind_b, int seal_b)
{
    const char *ops = getenv("RGUARD_MODEL_OPS");
    unsigned limit = ops != NULL ? (unsigned)strtoul(ops, NULL, 10) : 30000;
    memset(model, 0, sizeof model);
    struct rguard_violation v;
    unsigned ends[3] = {0, 0, 0};
    model_ops = 0;
    arenas[0] = make(kind_a, seal_a);
    arenas[1] = make(kind_b, seal_b);
    window = make_window(arenas, 2, 0);
    for (int i = 0; i < 2; i++) {
        assert_int_equal(rguard_image_create(arenas[i], &images[i]), 0);
    }
    forget_violations();
    for (unsigned round = 0; model_ops < limit; round++) {
        struct script s = {.len = 1 + next_random(&seed) % 120};
        unsigned end = (unsigned)(next_random(&seed) % 3);
        s.result = end == 1 ? 9 : 0;
        s.raise = end == 2 ? RGUARD_V_INJECTED : 0;
        memcpy(draft, model, sizeof model);
        int rv = run(model_body, &s, &v);
        assert_int_equal(rv, end == 0 ? 0 : end == 1 ? 9 : RGUARD_EVIOLATION);
        if (end == 0) {
            memcpy(model, draft, sizeof model);
        } else if (end == 2) {
            assert_int_equal(v.class_, RGUARD_CLASS_PRECISE);
        }
        for (int i = 0; i < 2; i++) {
            assert_int_equal(rguard_scrub_step(arenas[i], 0, NULL), 0);
        }
        step_images(round);
        ends[end]++;
        expect_model();
        if (round % 100 == 0) {
            assert_int_equal(rguard_check(arenas[0], RGUARD_CHECK_FULL, NULL), 0);
            assert_int_equal(rguard_check(arenas[1], RGUARD_CHECK_FULL, NULL), 0);
        }
    }
    assert_true(ends[0] > 100 && ends[1] > 100 && ends[2] > 100);
    while (rguard_violation_next(&v, NULL) == 1) {
        assert_int_equal(v.kind, RGUARD_V_INJECTED); /* no false alarm */
    }
    rguard_window_destroy(window);
    rguard_image_destroy(images[0]);
    rguard_image_destroy(images[1]);
    rguard_arena_destroy(arenas[0]);
    rguard_arena_destroy(arenas[1]);
}

TEST(test_packed_and_guarded)
{
    run_model(RGUARD_SLOTS_PACKED, RGUARD_SEAL_CANARY, RGUARD_SLOTS_GUARDED, RGUARD_SEAL_CANARY);
}

TEST(test_sampled_and_quarantined)
{
    run_model(RGUARD_SLOTS_SAMPLED, RGUARD_SEAL_CANARY, RGUARD_SLOTS_QUARANTINED,
              RGUARD_SEAL_CANARY);
}

TEST(test_sealed_by_mprotect)
{
    run_model(RGUARD_SLOTS_PACKED, RGUARD_SEAL_MPROTECT, RGUARD_SLOTS_QUARANTINED,
              RGUARD_SEAL_MPROTECT);
}

TEST(test_alias_and_pkey)
{
    run_model(RGUARD_SLOTS_PACKED, RGUARD_SEAL_ALIAS, RGUARD_SLOTS_GUARDED, RGUARD_SEAL_PKEY);
}

TEST(test_audited)
{
    run_model(RGUARD_SLOTS_PACKED, RGUARD_SEAL_AUDIT, RGUARD_SLOTS_GUARDED, RGUARD_SEAL_AUDIT);
    run_model(RGUARD_SLOTS_SAMPLED, RGUARD_SEAL_AUDIT, RGUARD_SLOTS_QUARANTINED, RGUARD_SEAL_AUDIT);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
