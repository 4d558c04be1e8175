/* SPDX-License-Identifier: Apache-2.0 */
/* Arenas that are sealed by memory protection keys: who may read and write them after a fault, and on
 * threads that are older than they are. Few processors have keys; emulated ones do
 * (qemu-system-x86_64 -cpu max). */
#include "test_trap_util.h"
#include "unit.h"

#define SKIP_WITHOUT_KEYS()                                                 \
    do {                                                                    \
        struct rguard_guard_caps caps_ = {.size = sizeof caps_};            \
        assert_int_equal(rguard_guard_caps(&caps_), 0);                     \
        if (!caps_.pkeys) {                                                 \
            print_message("# no memory protection keys on this machine\n"); \
            skip();                                                         \
        }                                                                   \
        SKIP_UNDER_ASAN(NO_LANDING);                                        \
    } while (0)

static rguard_arena *one, *other;
static uint8_t *in_one, *in_other;
static rguard_window *over_one;

static rguard_arena *make_keyed(uint8_t **object_)
{
    struct rguard_arena_options o = {.size = sizeof o,
                                     .name = "keyed",
                                     .bytes = (size_t)1 << 20,
                                     .slots = RGUARD_SLOTS_GUARDED,
                                     .seal = RGUARD_SEAL_PKEY};
    rguard_arena *a = NULL;
    CHECK(rguard_arena_create(&o, &a) == 0);
    CHECK(a->seal == RGUARD_SEAL_PKEY);
    CHECK(rguard_unseal(a) == 0);
    *object_ = make_slot(a, 64);
    memset(*object_, 1, 64);
    CHECK(rguard_seal(a) == 0);
    return a;
}

static void open_keyed(void)
{
    one = make_keyed(&in_one);
    other = make_keyed(&in_other);
    over_one = make_window(&one, 1, 0);
}

static int store_past(void *user)
{
    CHECK(rguard_touch(user, 64) == 0);
    memset(user, 2, 64);
    raw_store((uint8_t *)user + 64, 2);
    return 0;
}

static int load_past(void *user)
{
    return raw_load((uint8_t *)user + 64);
}

static int load(void *user)
{
    return raw_load(user) == 1 ? 0 : 1;
}

static int store(void *user)
{
    CHECK(rguard_touch(user, 1) == 0);
    raw_store(user, 1);
    return 0;
}

static volatile int hook_read;

static void reading_hook(void *user, const struct rguard_violation *v)
{
    (void)v;
    hook_read += raw_load(user);
}

static void child_reads_after_a_fault(void)
{
    struct rguard_violation v;
    CHECK(rguard_guard_init(NULL) == 0);
    open_keyed();
    CHECK(rguard_guard_hook_add(reading_hook, in_other) == 0);
    for (int i = 0; i < 3; i++) {
        CHECK(rguard_window_run(over_one, 1, 1, store_past, in_one, &v) == RGUARD_EVIOLATION);
        CHECK(v.kind == RGUARD_V_SLOT_GUARD && v.class_ == RGUARD_CLASS_PRECISE);
        CHECK(raw_load(in_one) == 1 && raw_load(in_other) == 1);
    }
    CHECK(hook_read == 3);
    CHECK(rguard_window_run(over_one, 1, 1, store, in_one, &v) == 0);
}

TEST(test_after_a_fault_all_arenas_can_be_read)
{
    SKIP_WITHOUT_KEYS();
    assert_exits(in_child(child_reads_after_a_fault), 0);
}

static void child_stores_after_a_fault(void)
{
    CHECK(rguard_guard_init(NULL) == 0);
    open_keyed();
    CHECK(rguard_window_run(over_one, 1, 1, store_past, in_one, NULL) == RGUARD_EVIOLATION);
    raw_store(in_one, 2);
}

static void child_stores_after_a_fault_while_reading(void)
{
    CHECK(rguard_guard_init(NULL) == 0);
    open_keyed();
    CHECK(rguard_window_read(over_one, 1, 1, load_past, in_one, NULL) == RGUARD_EVIOLATION);
    CHECK(raw_load(in_one) == 1);
    raw_store(in_one, 2);
}

TEST(test_after_a_fault_no_arena_can_be_written)
{
    SKIP_WITHOUT_KEYS();
    assert_dies_of(in_child(child_stores_after_a_fault), SIGSEGV);
    assert_dies_of(in_child(child_stores_after_a_fault_while_reading), SIGSEGV);
}

/* ---- threads that are older ---------------------------------------------------------------------- */

static pthread_barrier_t made;

static void *reads_and_writes(void *arg)
{
    (void)arg;
    pthread_barrier_wait(&made);
    CHECK(raw_load(in_one) == 1 && raw_load(in_one + 63) == 1);
    CHECK(rguard_window_read(over_one, 1, 1, load, in_one, NULL) == 0);
    CHECK(rguard_window_run(over_one, 1, 1, load, in_other, NULL) == 0); /* for the first time */
    CHECK(rguard_window_run(over_one, 1, 1, store, in_one, NULL) == 0);
    CHECK(rguard_window_run(over_one, 1, 1, store_past, in_one, NULL) == RGUARD_EVIOLATION);
    CHECK(raw_load(in_one) == 1 && raw_load(in_other) == 1);
    return NULL;
}

static void *only_opens_a_window(void *arg)
{
    (void)arg;
    pthread_barrier_wait(&made);
    CHECK(rguard_window_read(over_one, 1, 1, load, in_one, NULL) == 0);
    return NULL;
}

static void *writes(void *arg)
{
    pthread_barrier_wait(&made);
    if (arg != NULL) {
        CHECK(raw_load(in_one) == 1);
    }
    raw_store(in_one, 2);
    return NULL;
}

static void with_older_thread(void *(*body)(void *), void *arg, bool signals)
{
    struct rguard_guard_options o = {.size = sizeof o, .keep_signals = !signals};
    pthread_t thread;
    CHECK(rguard_guard_init(&o) == 0);
    CHECK(pthread_barrier_init(&made, NULL, 2) == 0);
    CHECK(pthread_create(&thread, NULL, body, arg) == 0);
    open_keyed();
    pthread_barrier_wait(&made);
    CHECK(pthread_join(thread, NULL) == 0);
}

static void child_older_reads(void)
{
    with_older_thread(reads_and_writes, NULL, true);
}

static void child_older_without_signals(void)
{
    with_older_thread(only_opens_a_window, NULL, false);
}

static void child_older_writes(void)
{
    with_older_thread(writes, NULL, true);
}

static void child_older_reads_and_writes(void)
{
    with_older_thread(writes, &made, true);
}

TEST(test_an_older_thread_reads)
{
    SKIP_WITHOUT_KEYS();
    assert_exits(in_child(child_older_reads), 0);
    assert_exits(in_child(child_older_without_signals), 0);
}

TEST(test_an_older_thread_does_not_write)
{
    SKIP_WITHOUT_KEYS();
    assert_dies_of(in_child(child_older_writes), SIGSEGV);
    assert_dies_of(in_child(child_older_reads_and_writes), SIGSEGV);
}

int main(void)
{
    return run_all_tests(setup, teardown);
}
