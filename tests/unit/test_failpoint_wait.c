/* SPDX-License-Identifier: Apache-2.0 */
/* Who waits, and for what: pauses and their ends, waiters and what ends them, order lines; and which
 * hit is meant: windows, keys, filters, several actions in a term. */
#include "failpoints/sites/registry.h"
#include "fp_util.h"
#include "unit.h"

static bool site_if(void)
{
    return RGUARD_FP_IF("wait/if", "true when it fired");
}

static void site_point(void)
{
    RGUARD_FP_POINT("wait/point", "a place to pause");
}

static void site_a(void)
{
    RGUARD_FP_SYNC("wait/a", "first");
}

static void site_b(void)
{
    RGUARD_FP_SYNC("wait/b", "second");
}

static int site_errno(void)
{
    return RGUARD_FP_NEGERR("wait/errno", "an error");
}

static void *hit_point(void *arg)
{
    site_point();
    return arg;
}

/* ---- which hit ------------------------------------------------------------------------------- */

/* "..x" is three hits of which the third fired. */
static void expect_hits(const char *program, const char *pattern)
{
    char got[64] = "";
    set("wait/if", program);
    for (size_t i = 0; i < strlen(pattern); i++) {
        got[i] = site_if() ? 'x' : '.';
    }
    if (strcmp(got, pattern) != 0) {
        fail_msg("%s: %s, expected %s", program, got, pattern);
    }
}

TEST_WITH(windows_choose_hits, NULL, off_all)
{
    expect_hits("@after(3)return", "...xxxx");
    expect_hits("@every(3)return", "..x..x..x");
    expect_hits("@after(2)@every(2)return", "...x.x.x");
    expect_hits("@between(2,4)return", ".xxx...");
    expect_hits("@at(5,1,3)return", "x.x.x..");
    expect_hits("@once return", "x....");
    expect_hits("@after(1)2*return", ".xx...");
    expect_hits("@at(2)off->return", "x.xx");
    expect_hits("@between(1,2)count->return", "..xx");
    expect_hits("@every(2)2*return->@at(7)return", ".x.x..x.");
}

TEST_WITH(filters_choose_hits, NULL, off_all)
{
    char program[64];
    (void)rguard_fp_context(RGUARD_FP_KEY_ROLE, RGUARD_FP_ROLE_LEADER);
    (void)rguard_fp_context(RGUARD_FP_KEY_TERM, 7);
    (void)rguard_fp_context(RGUARD_FP_KEY_NODE, 2);
    static const struct
    {
        const char *filter;
        bool passes;
    } rows[] = {{"role=leader", true},     {"role!=leader", false},
                {"role=follower", false},  {"term=7", true},
                {"term>=7", true},         {"term>7", false},
                {"term<8,term!=6", true},  {"term<8,term=6", false},
                {"node=2", true},          {"node=?", true},
                {"node=1*", false},        {"node!=1*", true},
                {"index=0", true},         {"group>0", false},
                {"pid=1", false},          {"thread=test_failpoint*", true},
                {"thread=rguard*", false}, {"tid=1", false}};
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        snprintf(program, sizeof program, "return[%s]", rows[i].filter);
        expect_hits(program, rows[i].passes ? "xx" : "..");
    }
    snprintf(program, sizeof program, "1*return[pid %d,tid %d]", (int)getpid(), (int)gettid());
    expect_hits(program, "x.");
    /* A window counts the hits that pass the filter, also those that another term won. */
    set("wait/if", "@at(1)return[term=9]->@at(3)return[role=leader]");
    assert_false(site_if());
    (void)rguard_fp_context(RGUARD_FP_KEY_TERM, 9);
    assert_true(site_if());
    assert_true(site_if());
    assert_false(site_if());
}

TEST_WITH(keys_have_their_own_counts, NULL, off_all)
{
    set("wait/if", "@per(term)@once return");
    for (uint64_t term = 1; term <= 600; term++) {
        (void)rguard_fp_context(RGUARD_FP_KEY_TERM, term);
        assert_true(site_if());
        assert_false(site_if());
    }
    set("wait/if", "@per(node)2*return");
    for (uint64_t i = 0; i < 12; i++) {
        (void)rguard_fp_context(RGUARD_FP_KEY_NODE, i % 3 + 1);
        assert_int_equal(site_if(), i < 6);
    }
}

TEST_WITH(steps_are_done_in_order, NULL, off_all)
{
    set("wait/errno", "1*sleep(30ms)+errno(EIO)->off");
    int64_t start_ns = rguard__fp_now_ns();
    assert_int_equal(site_errno(), -EIO);
    assert_true(rguard__fp_now_ns() - start_ns >= 30000000);
    assert_int_equal(site_errno(), 0);
    pid_t child = fork();
    if (child == 0) {
        set("wait/point", "count+exit(7)+abort");
        site_point();
        _exit(1);
    }
    assert_int_equal(ended(child), 7);
}

static int called;

static void call(void *arg)
{
    called += *(int *)arg;
    assert_false(site_if()); /* a site that a callback reaches does nothing */
    assert_int_equal(rguard_fp_off("wait/point"), 0);
}

TEST_WITH(callbacks_are_called, NULL, off_all)
{
    int arg = 3;
    assert_int_equal(rguard_fp_set("wait/point", "callback", NULL), RGUARD_EREFUSED);
    assert_int_equal(rguard_fp_callback("wait/nosuch", call, &arg), RGUARD_EUNKNOWN);
    assert_int_equal(rguard_fp_callback("wait/point", call, &arg), 0);
    set("wait/point", "callback");
    set("wait/if", "return");
    site_point();
    site_point(); /* it has disarmed itself */
    assert_int_equal(called, 3);
    assert_int_equal(rguard_fp_callback("wait/point", NULL, NULL), 0);
}

TEST_WITH(patterns_and_places_arm_some, NULL, off_all)
{
    struct rguard_fp_error err;
    assert_int_equal(rguard_fp_configure("wait/*=sleep(0)", &err), 0);
    assert_int_equal(rguard_fp_armed(), 5);
    rguard_fp_off_all();
    assert_int_equal(rguard_fp_configure("wait/*=return", &err), RGUARD_EREFUSED); /* not all can */
    assert_int_equal(rguard_fp_armed(), 0);
    assert_int_equal(rguard_fp_configure("wait/if@test_failpoint_wait.c=return", &err), 0);
    assert_true(site_if());
    assert_int_equal(rguard_fp_configure("wait/if@other.c=return", &err), RGUARD_EUNKNOWN);
    assert_int_equal(rguard_fp_configure("wait/nosuch=off", &err), RGUARD_EUNKNOWN);
    assert_int_equal(rguard_fp_configure("?wait/nosuch=sleep(1)", &err), 0);
    assert_int_equal(rguard_fp_armed(), 2);
    assert_int_equal(rguard_fp_off("wait/nosuch"), 0);
}

/* ---- pauses ---------------------------------------------------------------------------------- */

TEST_WITH(pauses_end_by_release, NULL, off_all)
{
    uint64_t before = stat_of("wait/point").released;
    set("wait/point", "pause");
    pthread_t t[3];
    for (int i = 0; i < 3; i++) {
        t[i] = start_thread(hit_point, NULL);
    }
    assert_int_equal(rguard_fp_wait("wait/point", RGUARD_FP_EVENT_PAUSED, 3, 5000), 0);
    assert_int_equal(stat_of("wait/point").paused_now, 3);
    assert_int_equal(rguard_fp_release("wait/point", 1), 1);
    assert_int_equal(rguard_fp_wait("wait/point", RGUARD_FP_EVENT_RELEASED, 1, 5000), 0);
    assert_int_equal(stat_of("wait/point").paused_now, 2);
    assert_int_equal(rguard_fp_wait("wait/point", RGUARD_FP_EVENT_RELEASED, 2, 20), -ETIMEDOUT);
    assert_int_equal(rguard_fp_release("wait/point", UINT32_MAX), 2);
    for (int i = 0; i < 3; i++) {
        pthread_join(t[i], NULL);
    }
    assert_int_equal(rguard_fp_release("wait/point", 5), 0); /* nobody: and nothing is left over */
    pthread_t late = start_thread(hit_point, NULL);
    assert_int_equal(rguard_fp_wait("wait/point", RGUARD_FP_EVENT_PAUSED, 4, 5000), 0);
    assert_int_equal(stat_of("wait/point").paused_now, 1);
    assert_int_equal(rguard_fp_release("wait/point", UINT32_MAX), 1);
    pthread_join(late, NULL);
    assert_int_equal(stat_of("wait/point").released - before, 4);
    assert_int_equal(rguard_fp_release("wait/nosuch", 1), RGUARD_EUNKNOWN);
}

static void disarm_by_set(void)
{
    set("wait/point", "count");
}

static void disarm_by_off(void)
{
    assert_int_equal(rguard_fp_off("wait/point"), 0);
}

static void nothing(void)
{
}

TEST_WITH(pauses_end_by_everything_else, NULL, off_all)
{
    static const struct
    {
        const char *program;
        void (*end)(void);
    } ways[] = {{"pause", disarm_by_off},
                {"pause", disarm_by_set},
                {"pause", rguard_fp_off_all},
                {"pause", rguard_fp_fini},
                {"hang", disarm_by_off},
                {"pause(30ms)", nothing},
                {"@ttl(30ms)pause", nothing},
                {"@ttl(30ms)hang", nothing},
                {"@ttl(30ms)sleep(100s)", nothing},
                {"hang(30ms)", nothing}};
    for (size_t i = 0; i < sizeof ways / sizeof *ways; i++) {
        set("wait/point", ways[i].program);
        pthread_t t = start_thread(hit_point, NULL);
        assert_int_equal(rguard_fp_wait("wait/point", RGUARD_FP_EVENT_HIT, 1, 5000), 0);
        if (strstr(ways[i].program, "sleep") == NULL) {
            assert_int_equal(rguard_fp_wait("wait/point", RGUARD_FP_EVENT_PAUSED, 1, 5000), 0);
        }
        if (strcmp(ways[i].program, "hang") == 0) {
            assert_int_equal(rguard_fp_release("wait/point", UINT32_MAX), 0);
        }
        int64_t from = rguard__fp_now_ns();
        ways[i].end();
        pthread_join(t, NULL);
        assert_true(rguard__fp_now_ns() - from < 5000000000);
        assert_int_equal(stat_of("wait/point").paused_now, 0);
    }
}

struct waiter
{
    enum rguard_fp_event event;
    int rv;
};

static void *wait_for_it(void *arg)
{
    struct waiter *w = arg;
    w->rv = rguard_fp_wait("wait/point", w->event, 1, 20000);
    return NULL;
}

static void wait_until_waiting(void)
{
    struct fp_point *p = rguard__fp_find_point("wait/point");
    while (__atomic_load_n(&p->waiters, __ATOMIC_SEQ_CST) == 0) {
        sched_yield();
    }
}

TEST_WITH(waiters_are_woken, NULL, off_all)
{
    static const struct
    {
        const char *program;
        void (*end)(void);
        enum rguard_fp_event event;
        int rv;
    } rows[] = {
        {"count", site_point, RGUARD_FP_EVENT_HIT, 0},
        {"count", site_point, RGUARD_FP_EVENT_FIRED, 0},
        {"1*pause(1ms)", site_point, RGUARD_FP_EVENT_PAUSED, 0},
        {"1*pause(1ms)", site_point, RGUARD_FP_EVENT_RELEASED, 0},
        {"@after(9)count", disarm_by_off, RGUARD_FP_EVENT_FIRED, RGUARD_ECANCELED},
        {"@after(9)count", disarm_by_set, RGUARD_FP_EVENT_FIRED, RGUARD_ECANCELED},
        {"@after(9)count", rguard_fp_off_all, RGUARD_FP_EVENT_PAUSED, RGUARD_ECANCELED},
        {"@after(9)count", rguard_fp_fini, RGUARD_FP_EVENT_HIT, RGUARD_ECANCELED},
        {"@ttl(30ms)count", nothing, RGUARD_FP_EVENT_HIT, RGUARD_ECANCELED},
    };
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        struct waiter w = {rows[i].event, 99};
        set("wait/point", rows[i].program);
        pthread_t t = start_thread(wait_for_it, &w);
        if (rows[i].end != nothing) {
            wait_until_waiting();
        }
        rows[i].end();
        pthread_join(t, NULL);
        if (w.rv != rows[i].rv) {
            fail_msg("row %zu: %s", i, rguard_err_name(w.rv));
        }
        rguard_fp_off_all();
    }
    /* What has happened is found by a wait that comes later, even after off. */
    set("wait/point", "count");
    site_point();
    assert_int_equal(rguard_fp_wait("wait/point", RGUARD_FP_EVENT_FIRED, 1, 0), 0);
    assert_int_equal(rguard_fp_wait("wait/point", RGUARD_FP_EVENT_FIRED, 2, 0), -ETIMEDOUT);
    disarm_by_off();
    assert_int_equal(rguard_fp_wait("wait/point", RGUARD_FP_EVENT_FIRED, 1, 0), 0);
    assert_int_equal(rguard_fp_wait("wait/point", RGUARD_FP_EVENT_FIRED, 2, 0), RGUARD_ECANCELED);
    assert_int_equal(rguard_fp_wait("wait/nosuch", RGUARD_FP_EVENT_HIT, 1, 0), RGUARD_EUNKNOWN);
    assert_int_equal(rguard_fp_wait("wait/point", RGUARD_FP_EVENT_HIT, 1, -1), -EINVAL);
}

TEST_WITH(a_term_expires_with_its_ttl, NULL, off_all)
{
    set("wait/if", "@ttl(40ms)return");
    assert_true(site_if());
    assert_int_equal(rguard_fp_armed(), 1);
    struct timespec ts = {0, 60000000};
    nanosleep(&ts, NULL);
    assert_false(site_if());
    assert_int_equal(rguard_fp_armed(), 0);
}

TEST_WITH(a_program_lasts_as_long_as_its_longest_term, NULL, off_all)
{
    const char *programs[] = {"@ttl(1ms)count->@ttl(900s)return",
                              "@ttl(900s)return->@ttl(1ms)count", "@ttl(1ms)count->return",
                              "@after(0)return->@ttl(1ms)count"};
    for (size_t i = 0; i < sizeof programs / sizeof programs[0]; i++) {
        set("wait/if", programs[i]);
        nanosleep(&(struct timespec){0, 2000000}, NULL);
        assert_int_equal(rguard_fp_armed(), 1);
        assert_true(site_if());
    }
}

/* ---- order ----------------------------------------------------------------------------------- */

static int64_t b_ns; /* atomic */

static void *hit_b(void *arg)
{
    site_b();
    __atomic_store_n(&b_ns, rguard__fp_now_ns(), __ATOMIC_SEQ_CST);
    return arg;
}

TEST_WITH(order_holds_the_second_back, NULL, off_all)
{
    struct timespec ts = {0, 30000000};
    void (*const ways[])(void) = {site_a, rguard_fp_off_all, NULL};
    for (size_t i = 0; i < 3; i++) {
        assert_int_equal(
            rguard_fp_configure(
                i < 2 ? "order wait/a < wait/b" : "order wait/a < wait/b timeout 40ms", NULL),
            0);
        __atomic_store_n(&b_ns, 0, __ATOMIC_SEQ_CST);
        pthread_t t = start_thread(hit_b, NULL);
        nanosleep(&ts, NULL);
        assert_int_equal(__atomic_load_n(&b_ns, __ATOMIC_SEQ_CST), 0);
        if (ways[i] != NULL) {
            ways[i]();
        }
        pthread_join(t, NULL);
        if (i == 0) {
            site_b(); /* it was let through; a held one would take a minute */
        }
        rguard_fp_off_all();
    }
    assert_int_equal(rguard_fp_configure("order wait/a < wait/b", NULL), 0);
    pthread_t t = start_thread(hit_b, NULL);
    nanosleep(&ts, NULL);
    assert_int_equal(rguard_fp_off("wait/a"), 0); /* nothing to wait for any more */
    pthread_join(t, NULL);
}

TEST_WITH(order_cycles_are_refused, NULL, off_all)
{
    struct rguard_fp_error err;
    assert_int_equal(rguard_fp_configure("order wait/a < wait/a", &err), RGUARD_ESPEC);
    assert_int_equal(rguard_fp_configure("order wait/a < wait/b; order wait/b < wait/if;"
                                         "order wait/if < wait/a",
                                         &err),
                     RGUARD_ESPEC);
    assert_int_equal(err.offset, 62);
    assert_int_equal(rguard_fp_armed(), 0);
    assert_int_equal(rguard_fp_configure("order wait/a < wait/b", &err), 0);
    assert_int_equal(rguard_fp_configure("order wait/b < wait/a", &err), RGUARD_ESPEC);
    assert_int_equal(rguard_fp_configure("order wait/b < wait/none", &err), RGUARD_EUNKNOWN);
    assert_int_equal(err.offset, 15);
}

/* ---- many threads ---------------------------------------------------------------------------- */

static void *hit_if_often(void *arg)
{
    uint64_t *fired = arg;
    for (int i = 0; i < 100000; i++) {
        *fired += site_if();
    }
    return NULL;
}

static uint64_t fired_by_eight(const char *program)
{
    pthread_t t[8];
    uint64_t fired[8] = {0};
    uint64_t sum = 0;
    set("wait/if", program);
    for (int i = 0; i < 8; i++) {
        t[i] = start_thread(hit_if_often, &fired[i]);
    }
    for (int i = 0; i < 8; i++) {
        pthread_join(t[i], NULL);
        sum += fired[i];
    }
    return sum;
}

TEST_WITH(eight_threads_count_exactly, NULL, off_all)
{
    assert_int_equal(fired_by_eight("5*return"), 5);
    assert_int_equal(fired_by_eight("1%500*return"), 500);
    assert_int_equal(fired_by_eight("@at(1,7,799999,800000,800001)return"), 4);
    assert_int_equal(fired_by_eight("@every(1000)return"), 800);
    assert_int_equal(fired_by_eight("@per(node)5*return"), 5);
    assert_int_equal(fired_by_eight("@per(thread)5*return"), 40);
}

/* Ten million hits of each: within five standard deviations, and the same number for the same seed. */
TEST_WITH(probabilities_hold, NULL, off_all)
{
    static const struct
    {
        const char *program;
        double p;
    } rows[] = {
        {"50%return", 0.5}, {"1%return", 0.01}, {"0.1%return", 0.001}, {"10ppm return", 1e-5}};
    const double n = 1e7;
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        double fired[2] = {0, 0};
        for (int run = 0; run < 2; run++) {
            rguard_fp_seed(i + 1);
            set("wait/if", rows[i].program);
            for (int k = 0; k < (int)n; k++) {
                fired[run] += site_if();
            }
        }
        double off = fired[0] - n * rows[i].p;
        if (off * off > 25 * n * rows[i].p * (1 - rows[i].p) || fired[0] < fired[1] ||
            fired[0] > fired[1]) {
            fail_msg("%s: %.0f and %.0f", rows[i].program, fired[0], fired[1]);
        }
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
