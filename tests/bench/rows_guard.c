/* SPDX-License-Identifier: Apache-2.0 */
/* What the guard costs: checks, windows, slots, seals, reloads, faults, each beside the plainest thing
 * that does part of the job. */
#include "bench.h"

#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <math.h>
#include <setjmp.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include <raftguard/guard.h>

#define MIB    ((size_t)1 << 20)
#define STATE  (64 * MIB)
#define PAGE   4096u
#define DIRTY  164u /* 1 % of the pages of 64 MiB */
#define ARENAS 64u
#define VMAS   10000u

static rguard_arena *make_arena(const char *name, size_t bytes, int slots, int seal)
{
    struct rguard_arena_options o = {
        .size = sizeof o, .name = name, .bytes = bytes, .slots = slots, .seal = seal};
    rguard_arena *a = NULL;
    return rguard_arena_create(&o, &a) == 0 ? a : NULL;
}

static rguard_window *make_window(rguard_arena **arenas, size_t n)
{
    struct rguard_window_options o = {.size = sizeof o, .arenas = arenas, .n_arenas = n};
    rguard_window *w = NULL;
    return rguard_window_create(&o, &w) == 0 ? w : NULL;
}

static double each(uint64_t from, unsigned n)
{
    return (double)(bench_now() - from) / n;
}

/* ---- checks and windows ---- */

struct window_bench
{
    rguard_arena *arenas[ARENAS];
    rguard_window *one;
    uint64_t *object;
    volatile uint64_t words[ARENAS][8];
    jmp_buf env;
    volatile uint64_t sink;
};

static struct window_bench wb;

static int write_128(void *user)
{
    (void)rguard_touch(user, 128);
    ((uint64_t *)user)[3]++;
    return 0;
}

static double check_trial(void *context)
{
    struct window_bench *c = context;
    uint64_t from = bench_now();
    for (unsigned i = 0; i < 200; i++) {
        for (unsigned k = 0; k < ARENAS; k++) {
            if (rguard_check(c->arenas[k], RGUARD_CHECK_FAST, NULL) != 0) {
                c->sink++;
            }
        }
    }
    return each(from, 200 * ARENAS);
}

static double compare_trial(void *context)
{
    struct window_bench *c = context;
    uint64_t from = bench_now();
    for (unsigned i = 0; i < 200; i++) {
        for (unsigned k = 0; k < ARENAS; k++) {
            if (c->words[k][0] != k) {
                c->sink++;
            }
        }
    }
    return each(from, 200 * ARENAS);
}

static double window_trial(void *context)
{
    struct window_bench *c = context;
    uint64_t from = bench_now();
    for (unsigned i = 0; i < 2000; i++) {
        rguard_window_run(c->one, 1, i, write_128, c->object, NULL);
    }
    return each(from, 2000);
}

static double setjmp_trial(void *context)
{
    struct window_bench *c = context;
    uint64_t from = bench_now();
    for (volatile unsigned i = 0; i < 2000; i++) {
        if (_setjmp(c->env) == 0) {
            c->sink++;
        }
    }
    return each(from, 2000);
}

static int open_windows(struct bench *b)
{
    void *p = NULL;
    if (rguard_guard_init(NULL) != 0) {
        return bench_failed(b, "trap", -ENOTSUP);
    }
    for (unsigned i = 0; i < ARENAS; i++) {
        wb.words[i][0] = i;
        wb.arenas[i] = make_arena("bench", MIB, RGUARD_SLOTS_PACKED, RGUARD_SEAL_CANARY);
        if (wb.arenas[i] == NULL) {
            return bench_failed(b, "arena", -ENOMEM);
        }
    }
    wb.one = make_window(wb.arenas, 1);
    if (wb.one == NULL || rguard_alloc(wb.arenas[0], 128, &p) != 0) {
        return bench_failed(b, "window", -ENOMEM);
    }
    wb.object = p;
    return 0;
}

int bench_guard_check(struct bench *b)
{
    int rc = open_windows(b);
    bench_note(b, "two words of each of %u arenas", ARENAS);
    return rc == 0 ? bench_interleave(b, check_trial, compare_trial, &wb) : rc;
}

int bench_guard_window(struct bench *b)
{
    int rc = open_windows(b);
    return rc == 0 ? bench_interleave(b, window_trial, setjmp_trial, &wb) : rc;
}

/* ---- slots ---- */

#define HELD 64u

struct slot_bench
{
    rguard_arena *arena;
    void *held[HELD];
};

static struct slot_bench sb;

static double slot_trial(void *context)
{
    struct slot_bench *c = context;
    uint64_t from = bench_now();
    for (unsigned i = 0; i < 20000; i++) {
        void **p = &c->held[i % HELD];
        (void)rguard_free(c->arena, *p);
        if (rguard_alloc(c->arena, 64, p) != 0) {
            return (double)NAN;
        }
        *(volatile char *)*p = 1;
    }
    return each(from, 20000);
}

static void *held[HELD];

static double malloc_trial(void *context)
{
    (void)context;
    uint64_t from = bench_now();
    for (unsigned i = 0; i < 20000; i++) {
        free(held[i % HELD]);
        held[i % HELD] = malloc(64);
        *(volatile char *)held[i % HELD] = 1;
    }
    return each(from, 20000);
}

static void *(*sodium_malloc)(size_t size);
static void (*sodium_free)(void *p);

/* Only this anchor needs it, so the build does not. */
static bool load_sodium(void)
{
    void *library = dlopen("libsodium.so.23", RTLD_NOW);
    int (*sodium_init)(void);
    if (library == NULL) {
        return false;
    }
    *(void **)&sodium_init = dlsym(library, "sodium_init");
    *(void **)&sodium_malloc = dlsym(library, "sodium_malloc");
    *(void **)&sodium_free = dlsym(library, "sodium_free");
    return sodium_init() >= 0;
}

static double sodium_trial(void *context)
{
    (void)context;
    uint64_t from = bench_now();
    for (unsigned i = 0; i < 50; i++) {
        sodium_free(held[i % HELD]);
        held[i % HELD] = sodium_malloc(64);
        if (held[i % HELD] == NULL) {
            return (double)NAN;
        }
        *(volatile char *)held[i % HELD] = 1;
    }
    return each(from, 50);
}

int bench_guard_slot_packed(struct bench *b)
{
    sb.arena = make_arena("bench", 16 * MIB, RGUARD_SLOTS_PACKED, RGUARD_SEAL_CANARY);
    return sb.arena != NULL ? bench_interleave(b, slot_trial, malloc_trial, &sb)
                            : bench_failed(b, "arena", -ENOMEM);
}

int bench_guard_slot_guarded(struct bench *b)
{
    if (!load_sodium()) {
        bench_note(b, "libsodium is not installed (libsodium23)");
        return BENCH_SKIPPED;
    }
    sb.arena = make_arena("bench", 16 * MIB, RGUARD_SLOTS_GUARDED, RGUARD_SEAL_CANARY);
    if (sb.arena == NULL) {
        return bench_failed(b, "arena", -ENOMEM);
    }
    return bench_interleave(b, slot_trial, sodium_trial, &sb);
}

/* ---- mappings ---- */

static unsigned mappings(void)
{
    char buf[65536];
    unsigned lines = 0;
    int fd = open("/proc/self/maps", O_RDONLY | O_CLOEXEC);
    for (ssize_t n; fd >= 0 && (n = read(fd, buf, sizeof buf)) > 0;) {
        for (ssize_t i = 0; i < n; i++) {
            lines += buf[i] == '\n';
        }
    }
    close(fd);
    return lines;
}

/* Guarded slots until @n of them stand; how many were refused. */
static unsigned fill_guarded(rguard_arena *a, unsigned n)
{
    void *p = NULL;
    unsigned refused = 0;
    for (unsigned i = 0; i < n; i++) {
        refused += rguard_alloc(a, 64, &p) != 0;
    }
    return refused;
}

static double guard_vmas(void *context)
{
    (void)context;
    rguard_arena *a = make_arena("bench", 96 * MIB, RGUARD_SLOTS_GUARDED, RGUARD_SEAL_CANARY);
    unsigned before = mappings();
    if (a == NULL || fill_guarded(a, VMAS) != 0) {
        return (double)NAN;
    }
    unsigned after = mappings();
    rguard_arena_destroy(a);
    return (double)after - (double)before;
}

static double protect_vmas(void *context)
{
    (void)context;
    size_t bytes = (size_t)VMAS * 2 * PAGE;
    uint8_t *p = mmap(NULL, bytes, PROT_READ | PROT_WRITE,
                      MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    unsigned before = mappings();
    for (size_t i = 0; p != MAP_FAILED && i < VMAS; i++) {
        mprotect(p + (2 * i + 1) * PAGE, PAGE, PROT_NONE);
    }
    unsigned after = mappings();
    munmap(p, bytes);
    return (double)after - (double)before;
}

int bench_guard_vmas(struct bench *b)
{
    rguard_arena *a = make_arena("bench", 500 * MIB, RGUARD_SLOTS_GUARDED, RGUARD_SEAL_CANARY);
    if (a == NULL) {
        return bench_failed(b, "arena", -ENOMEM);
    }
    unsigned refused = fill_guarded(a, 60000);
    bench_note(b, "%u of 60000 guards were refused", refused);
    rguard_arena_destroy(a);
    return bench_interleave(b, guard_vmas, protect_vmas, NULL);
}

/* ---- seals and reloads ---- */

struct state_bench
{
    rguard_arena *arena;
    rguard_window *window;
    rguard_image *image;
    uint8_t *slots[STATE / (8 * MIB)];
    uint8_t *copy, *plain;
    uint8_t value;
};

static struct state_bench st;

#define SLOT  (8 * MIB)
#define SLOTS (STATE / SLOT)

static int fill_state(struct bench *b, int seal)
{
    st.arena = make_arena("state", 2 * STATE, RGUARD_SLOTS_PACKED, seal);
    if (st.arena == NULL || rguard_unseal(st.arena) != 0) {
        return bench_failed(b, "arena", -ENOMEM);
    }
    for (size_t i = 0; i < SLOTS; i++) {
        void *p = NULL;
        if (rguard_alloc(st.arena, SLOT - 64, &p) != 0) {
            return bench_failed(b, "slot", -ENOMEM);
        }
        memset(p, 1, SLOT - 64);
        st.slots[i] = p;
    }
    return rguard_seal(st.arena);
}

static double seal_pair(void *context)
{
    (void)context;
    uint64_t from = bench_now();
    for (unsigned i = 0; i < 20; i++) {
        if (rguard_unseal(st.arena) != 0 || rguard_seal(st.arena) != 0) {
            return (double)NAN;
        }
    }
    return each(from, 20) / 1e3;
}

static double protect_pair(void *context)
{
    (void)context;
    uint64_t from = bench_now();
    mprotect(st.plain, STATE, PROT_READ | PROT_WRITE);
    mprotect(st.plain, STATE, PROT_READ);
    return each(from, 1) / 1e3;
}

static int map_plain(struct bench *b)
{
    st.plain = mmap(NULL, STATE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    st.copy = mmap(NULL, STATE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (st.plain == MAP_FAILED || st.copy == MAP_FAILED) {
        return bench_failed(b, "memory", -ENOMEM);
    }
    (void)madvise(st.plain, STATE, MADV_NOHUGEPAGE);
    memset(st.plain, 1, STATE);
    memset(st.copy, 1, STATE);
    return 0;
}

int bench_guard_seal(struct bench *b)
{
    int rc = fill_state(b, RGUARD_SEAL_MPROTECT);
    if (rc != 0 || (rc = map_plain(b)) != 0) {
        return rc;
    }
    bench_note(b, "with 128 MiB of address space; the anchor is 64 MiB of 4 KiB pages");
    return bench_interleave(b, seal_pair, protect_pair, NULL);
}

/* 1 % of the pages, spread out. */
static uint8_t *dirty_page(unsigned i)
{
    size_t at = (size_t)i * (STATE / DIRTY) % (SLOT * SLOTS);
    return st.slots[at / SLOT] + at % (SLOT - PAGE);
}

static int write_declared(void *user)
{
    (void)user;
    st.value++;
    for (unsigned i = 0; i < DIRTY; i++) {
        (void)rguard_touch(dirty_page(i), 64);
        memset(dirty_page(i), st.value, 64);
    }
    return 0;
}

/* Writing is not timed; going back is. */
static double reload_declared(void *context)
{
    (void)context;
    if (rguard_window_run(st.window, 1, 1, write_declared, NULL, NULL) != 0) {
        return (double)NAN;
    }
    uint64_t from = bench_now();
    int rc = rguard_image_restore(st.image, RGUARD_IMAGE_DECLARED);
    double us = each(from, 1) / 1e3;
    return rc == 0 && dirty_page(5)[0] == 1 ? us : (double)NAN;
}

static double copy_back(void *context)
{
    (void)context;
    uint64_t from = bench_now();
    memcpy(st.plain, st.copy, STATE);
    return each(from, 1) / 1e3;
}

static int reload_row(struct bench *b, int seal)
{
    int rc = fill_state(b, seal);
    if (rc != 0 || (rc = map_plain(b)) != 0) {
        return bench_failed(b, "image", rc);
    }
    st.window = make_window(&st.arena, 1);
    rc = rguard_image_create(st.arena, &st.image);
    if (rc != 0 || (rc = rguard_image_take(st.image, RGUARD_IMAGE_ALL, 1, 1)) != 0 ||
        st.window == NULL) {
        return bench_failed(b, "image", rc);
    }
    return bench_interleave(b, reload_declared, copy_back, NULL);
}

int bench_guard_rewind_declared(struct bench *b)
{
    return reload_row(b, RGUARD_SEAL_CANARY);
}

int bench_guard_rewind_audited(struct bench *b)
{
    struct rguard_guard_caps caps = {.size = sizeof caps};
    if (rguard_guard_caps(&caps) != 0 || !caps.userfaultfd_wp || !caps.pagemap_scan) {
        bench_note(b, "this kernel has no userfaultfd WP_ASYNC or PAGEMAP_SCAN");
        return BENCH_SKIPPED;
    }
    return reload_row(b, RGUARD_SEAL_AUDIT);
}

/* ---- faults ---- */

#define FAULTS 20u /* a trial: shorter than a time slice, or a busy machine is what is measured */

struct fault_bench
{
    rguard_arena *arena;
    rguard_window *window;
    uint8_t *object;
    sigjmp_buf env;
};

static struct fault_bench fb;

static int overrun(void *user)
{
    ((volatile uint8_t *)user)[64] = 1;
    return 0;
}

/* An object that was not declared to its end would have been damaged: no PRECISE violation. */
static int declared_overrun(void *object)
{
    (void)rguard_touch((uint8_t *)object + 63, 1);
    return overrun(object);
}

static double landed_trial(void *context)
{
    struct rguard_violation v;
    (void)context;
    uint64_t from = bench_now();
    for (unsigned i = 0; i < FAULTS; i++) {
        if (rguard_window_run(fb.window, 1, i, declared_overrun, fb.object, &v) !=
            RGUARD_EVIOLATION) {
            return (double)NAN;
        }
    }
    return each(from, FAULTS) / 1e3;
}

static void jump(int sig)
{
    (void)sig;
    _longjmp(fb.env, 1);
}

/* The trap steps aside for a bare handler; both pay for the two sigaction calls outside the time. */
static double bare_trial(void *context)
{
    struct sigaction act, old;
    (void)context;
    memset(&act, 0, sizeof act);
    act.sa_handler = jump;
    act.sa_flags = SA_NODEFER | SA_ONSTACK;
    sigaction(SIGSEGV, &act, &old);
    uint64_t from = bench_now();
    for (volatile unsigned i = 0; i < FAULTS; i++) {
        if (_setjmp(fb.env) == 0) {
            overrun(fb.object);
        }
    }
    double us = each(from, FAULTS) / 1e3;
    sigaction(SIGSEGV, &old, NULL);
    return us;
}

static int open_fault(struct bench *b)
{
    void *p = NULL;
    fb.arena = make_arena("fault", MIB, RGUARD_SLOTS_GUARDED, RGUARD_SEAL_CANARY);
    fb.window = fb.arena != NULL ? make_window(&fb.arena, 1) : NULL;
    if (fb.window == NULL || rguard_guard_init(NULL) != 0 || rguard_alloc(fb.arena, 64, &p) != 0) {
        return bench_failed(b, "window", -ENOMEM);
    }
    fb.object = p;
    return 0;
}

int bench_guard_fault(struct bench *b)
{
    int rc = open_fault(b);
    return rc == 0 ? bench_interleave(b, landed_trial, bare_trial, NULL) : rc;
}

/* Fails if a recovery goes wrong, or if the recoveries leak mappings or leave SIGSEGV blocked. */
int bench_guard_recoveries(struct bench *b)
{
    enum { RECOVERIES = 1000000 };
    struct rguard_violation v;
    sigset_t mask;
    int rc = open_fault(b);
    unsigned n = 0, maps = 0;
    uint64_t from = bench_now();
    for (; rc == 0 && n < RECOVERIES; n++) {
        maps = n == 1000 ? mappings() : maps;
        if (rguard_window_run(fb.window, 1, n, declared_overrun, fb.object, &v) !=
                RGUARD_EVIOLATION ||
            v.class_ != RGUARD_CLASS_PRECISE) {
            break;
        }
    }
    if (rc == 0) {
        sigprocmask(SIG_SETMASK, NULL, &mask);
        bench_conclude_alone(b, each(from, n > 0 ? n : 1) / 1e3, n);
        const int leaked = (int)mappings() - (int)maps;
        const bool blocked = sigismember(&mask, SIGSEGV);
        bench_note(b, "%u recoveries in a row; %d mappings more than after 1000; SIGSEGV %s", n,
                   leaked, blocked ? "blocked" : "not blocked");
        rc = n < RECOVERIES || leaked > 0 || blocked ? RGUARD_EVIOLATION : 0;
    }
    return rc;
}
