/* SPDX-License-Identifier: Apache-2.0 */
#ifndef TEST_TRAP_UTIL_H
#define TEST_TRAP_UTIL_H

/* Two arenas, a window, a crash file and a trace: what the tests with real faults start from. */
#include "test_guard_util.h"

#include <pthread.h>
#include <raftguard/trace.h>
#include <sys/mman.h>

#define NO_LANDING "AddressSanitizer keeps the fault: nothing lands in its builds"

static rguard_arena *arenas[2]; /* guarded, packed */
static rguard_window *window;
static uint8_t *object; /* 64 bytes, guarded */
static char dir[] = "/tmp/rguard-trap-XXXXXX";
static char crash_path[64];
static char trace_path[64];

static inline void name_files(const char *where)
{
    snprintf(crash_path, sizeof crash_path, "%s/crash", where);
    snprintf(trace_path, sizeof trace_path, "%s/trace", where);
}

static inline int setup(void **state)
{
    (void)state;
    if (mkdtemp(dir) == NULL) {
        return -1;
    }
    name_files(dir);
    return 0;
}

static inline int teardown(void **state)
{
    (void)state;
    unlink(crash_path);
    unlink(trace_path);
    return rmdir(dir);
}

/* In the child. */
static inline void open_all(void)
{
    struct rguard_guard_options o = {.size = sizeof o, .crash_file = crash_path};
    unlink(crash_path);
    unlink(trace_path);
    CHECK(rguard_trace_open(trace_path, 1024) == 0);
    CHECK(rguard_guard_init(&o) == 0);
    arenas[0] = make_arena(RGUARD_SLOTS_GUARDED, scaled(1 << 20));
    arenas[1] = make_arena(RGUARD_SLOTS_PACKED, (size_t)1 << 20);
    window = make_window(arenas, 2, 0);
    object = make_slot(arenas[0], 64);
    memset(object, 1, 64);
}

/* What a body does; the address is computed before it runs. */
struct deed
{
    uint8_t *at;
    bool load;
    int signo;
};

static inline int do_deed(void *user)
{
    struct deed *d = user;
    CHECK(rguard_touch(object, 64) == 0);
    memset(object, 2, 64);
    if (d->signo != 0) {
        raise(d->signo);
    } else if (d->load) {
        object[0] = raw_load(d->at);
    } else {
        raw_store(d->at, 3);
    }
    return 0;
}

static inline struct rguard_violation expect_landing(struct deed d, uint32_t kind, uint32_t class_)
{
    struct rguard_violation v;
    memset(&v, 0, sizeof v);
    CHECK(rguard_window_run(window, 3, 4711, do_deed, &d, &v) == RGUARD_EVIOLATION);
    CHECK(v.kind == kind);
    CHECK(v.class_ == class_);
    CHECK(v.address == (uintptr_t)d.at);
    CHECK(v.term == 3 && v.index == 4711 && v.tid == (uint32_t)getpid());
    CHECK(v.pc != 0 && v.n_frames > (rguard__vm_readv ? 2 : 0) && v.frames[0] == v.pc);
    for (int i = 0; i < 64; i++) {
        CHECK(object[i] == 1);
    }
    return v;
}

#endif
