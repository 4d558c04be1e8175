/* SPDX-License-Identifier: Apache-2.0 */
/* Tests whether fault handling works on this machine. rguard_guard_caps() probes each facility;
 * rguard_guard_selftest() causes a real fault in a real window.
 *
 * Invariant: neither leaves anything behind, and hooks, ring and trace do not hear of the fault. */
#include "guard/fault/fault.h"

#include <raftguard/crc32c.h>

#include <errno.h>

static bool try_vm_readv(void)
{
    uint64_t frames[2];
    return rguard__backtrace(frames, 2, 0, (uintptr_t)__builtin_frame_address(0), 0) > 0;
}

int rguard_guard_caps(struct rguard_guard_caps *caps)
{
    if (caps == NULL || caps->size < sizeof caps->size) {
        return -EINVAL;
    }
    int rv = rguard__memory_init();
    if (rv != 0) {
        return rv;
    }
    struct rguard_guard_caps c = {.size = caps->size};
    rv = rguard__kernel_caps(&c);
    if (rv != 0) {
        return rv;
    }
    c.own_segv = rguard__handlers_own_segv(rguard__trap);
    c.crc32c = rguard_crc32c_backend();
    c.vm_readv = try_vm_readv();
    memcpy(caps, &c, rguard__min(caps->size, sizeof c));
    return 0;
}

/* ---- self-test ------------------------------------------------------------------------------- */

#define TEST_LEN 64u

struct selftest
{
    rguard_arena *arena;
    rguard_window *window;
    volatile uint8_t *object;
};

static int selftest_body(void *user)
{
    struct selftest *t = user;
    void *extra;
    if (rguard_touch((void *)(uintptr_t)t->object, TEST_LEN) != 0 ||
        rguard_alloc(t->arena, TEST_LEN, &extra) != 0) {
        return -EFAULT;
    }
    t->object[0] = 2;
    t->object[TEST_LEN] = 3; /* the guard page */
    return 0;
}

/* Returns what is wrong with the outcome of the self-test's window, or NULL if it is as
 * expected. */
static const char *selftest_verdict(const struct selftest *t, int rv,
                                    const struct rguard_violation *v)
{
    struct rguard_arena_stats stats = {.size = sizeof stats};
    rguard_arena_stats(t->arena, &stats);
    if (rv == 0) {
        return "a store into a guard page was not noticed";
    }
    if (rv != RGUARD_EVIOLATION) {
        return "the window could not run";
    }
    if (v->kind != RGUARD_V_SLOT_GUARD || v->arena_id != t->arena->id || v->slot_offset != 0 ||
        v->address != (uintptr_t)t->object + TEST_LEN) {
        return "the fault was attributed wrongly";
    }
    if (v->class_ != RGUARD_CLASS_PRECISE) {
        return "the fault was not classified as precise";
    }
    if (t->object[0] != 1 || stats.live_slots != 1) {
        return "the window was not rolled back";
    }
    return NULL;
}

/* Returns true if this thread blocks SIGSEGV, so that the test's fault would end the process. */
static bool is_blocked(void)
{
    sigset_t mask;
    return pthread_sigmask(SIG_SETMASK, NULL, &mask) != 0 || sigismember(&mask, SIGSEGV) != 0;
}

static const char *selftest_run(struct selftest *t)
{
    if (rguard__thread_init() != 0 || is_blocked()) {
        return "this thread has no alternate stack, or blocks SIGSEGV";
    }
    struct rguard_arena_options arena = {.size = sizeof arena,
                                         .name = "selftest",
                                         .bytes = (size_t)64 << 10,
                                         .slots = RGUARD_SLOTS_GUARDED};
    if (rguard_arena_create(&arena, &t->arena) != 0) {
        return "no arena could be mapped";
    }
    struct rguard_window_options window = {
        .size = sizeof window, .arenas = &t->arena, .n_arenas = 1, .undo_bytes = 4096};
    void *object;
    if (rguard_window_create(&window, &t->window) != 0 ||
        rguard_alloc(t->arena, TEST_LEN, &object) != 0) {
        return "no window or slot could be made";
    }
    t->object = object;
    t->object[0] = 1;
    struct rguard_violation v;
    memset(&v, 0, sizeof v);
    rguard__thread.in_selftest = 1;
    int rv = rguard_window_run(t->window, 0, 0, selftest_body, t, &v);
    rguard__thread.in_selftest = 0;
    return selftest_verdict(t, rv, &v);
}

static int selftest(const char **problem)
{
    if (RGUARD__ASAN) {
        *problem =
            "AddressSanitizer reports the fault and ends the process; nothing is rolled back";
        return RGUARD_ENOTSUP;
    }
    if (rguard__thread.window != NULL) {
        *problem = "a window is open on this thread";
        return RGUARD_ESTATE;
    }
    if (rguard__trap_declined()) {
        *problem = "the program keeps its signals";
        return RGUARD_ENOTSUP;
    }
    if (rguard_guard_init(NULL) != 0) {
        *problem = "another runtime keeps SIGSEGV";
        return RGUARD_ENOTSUP;
    }
    struct selftest t = {NULL, NULL, NULL};
    *problem = selftest_run(&t);
    rguard_window_destroy(t.window);
    rguard_arena_destroy(t.arena);
    rguard_guard_fini();
    return *problem == NULL ? 0 : RGUARD_ESTATE;
}

int rguard_guard_selftest(const char **why)
{
    const char *problem = NULL;
    int rv = selftest(&problem);
    if (why != NULL) {
        *why = problem;
    }
    return rv;
}
