/* SPDX-License-Identifier: Apache-2.0 */
/* These tests show what a crash file tells the next process about a real fault: where it was, whom it
 * blames, and whether a database may be kept (guard/violation/fatal.c and crash.c). */
#include "guard/violation/evidence.h"
#include "stored_shell.h"

#include <pthread.h>
#include <sys/mman.h>

enum way {
    ABORT,
    NULL_READ,
    BELOW_NULL_READ,
    WILD_READ,
    BAD_INSTRUCTION,
    NULL_WRITE,
    WILD_WRITE,
    BUS_ERROR,
    ON_PURPOSE,
    WAYS
};
enum place { OUTSIDE, APPLY, REPLAY, PREFETCH, BESIDE_APPLY, SAVE, LOAD, LOAD_AGAIN, OPEN, PLACES };
enum { ENTRY = 7, SNAPSHOT = 5, SENDER = 3 };

struct crash_case
{
    enum way way;
    enum place place;
    bool heap_is_intact, keeps_files, disk_is_full;
};

static struct crash_case now;
static bool is_stopped_meanwhile;

static bool check_heap(void)
{
    if (is_stopped_meanwhile) {
        kill(getpid(), SIGTERM);
    }
    return now.heap_is_intact;
}

__attribute__((no_sanitize("address", "undefined", "thread"))) static void *fault(void *unused)
{
    static const uintptr_t addresses[WAYS] = {[NULL_READ] = 65535,
                                              [BELOW_NULL_READ] = (uintptr_t)-8,
                                              [WILD_READ] = 65536,
                                              [NULL_WRITE] = 65535,
                                              [WILD_WRITE] = 65536};
    if (now.way == ABORT) {
        abort();
    } else if (now.way == BAD_INSTRUCTION) {
        __asm__ volatile(".long 0x0b0f"); /* This is undefined on x86-64 and on arm64. */
    } else if (now.way == NULL_WRITE || now.way == WILD_WRITE) {
        *(volatile char *)addresses[now.way] = 1;
    } else if (now.way == BUS_ERROR) {
        (void)*(volatile char *)mmap(NULL, 1, PROT_READ, MAP_SHARED, memfd_create("empty", 0), 0);
    } else if (now.way == ON_PURPOSE) {
        rguard__abort_on_purpose();
    }
    (void)*(volatile char *)addresses[now.way];
    return unused;
}

static void run_and_fault(void *dir)
{
    static struct rguard__apply_guard g;
    pthread_t other;
    g = (struct rguard__apply_guard){.dir = dir, .every_fault = true};
    if (rguard_guard_init(NULL) != 0 || rguard__apply_guard_open(&g) != 0) {
        return;
    }
    rguard__fatal_checks_with(check_heap);
    g.entry.keeps_files = now.keeps_files;
    g.entry.never_applied = now.place == APPLY;
    if (now.place >= APPLY && now.place <= BESIDE_APPLY) {
        rguard__entry_begin(&g, TERM, ENTRY);
    }
    if (now.place == BESIDE_APPLY && pthread_create(&other, NULL, fault, NULL) == 0) {
        pthread_join(other, NULL);
    } else if (now.place == PREFETCH) {
        RGUARD__CALL(&g, PREFETCH, ENTRY + 1, fault(NULL));
    } else if (now.place == SAVE) {
        RGUARD__CALL(&g, SNAPSHOT, ENTRY, fault(NULL));
    } else if (now.place == LOAD || now.place == LOAD_AGAIN) {
        g.entry.snapshot = SNAPSHOT;
        g.entry.sender = SENDER;
        g.entry.load_has_crashed = now.place == LOAD_AGAIN;
        RGUARD__CALL(&g, LOAD, SNAPSHOT, fault(NULL));
    } else if (now.place == OPEN) {
        g.entry.opening = 1;
        RGUARD__CALL(&g, DURABLE, 0, fault(NULL));
    }
    fault(NULL);
}

/* Lets a child process fail as @c says, and returns the record that it has left. */
static struct rguard__crash crash_of(struct crash_case c)
{
    char dir[128], path[sizeof dir + 8], said[4096];
    struct rguard__crash crash;
    now = c;
    sh_make_dir(dir, sizeof dir);
    snprintf(path, sizeof path, "%s/crash", dir);
    assert_true(!c.disk_is_full || symlink("/dev/full", path) == 0);
    assert_true(WIFSIGNALED(forked(run_and_fault, dir, said, sizeof said)));
    assert_int_equal(rguard__crash_load(path, &crash), 0);
    rguard__crash_forget(path);
    assert_int_equal(rguard__crash_load(path, &crash), -ENOENT);
    assert_int_equal(sh_remove_dir(dir), 0);
    return crash;
}

TEST(a_crash_file_blames_only_the_call_that_has_failed)
{
    static const struct
    {
        uint32_t flags;
        enum rguard__callback callback;
    } expected[PLACES] = {
        [OUTSIDE] = {0, RGUARD__CALLBACK_NONE},
        [APPLY] = {RGUARD__CRASH_IN_ENTRY | RGUARD__CRASH_NEVER_APPLIED, RGUARD__CALLBACK_APPLY},
        [REPLAY] = {RGUARD__CRASH_IN_ENTRY, RGUARD__CALLBACK_APPLY},
        [PREFETCH] = {RGUARD__CRASH_IN_ENTRY | RGUARD__CRASH_PREFETCHING,
                      RGUARD__CALLBACK_PREFETCH},
        [BESIDE_APPLY] = {RGUARD__CRASH_BESIDE_ENTRY, RGUARD__CALLBACK_NONE},
        [SAVE] = {0, RGUARD__CALLBACK_SNAPSHOT},
        [LOAD] = {RGUARD__CRASH_LOADING, RGUARD__CALLBACK_LOAD},
        [LOAD_AGAIN] = {RGUARD__CRASH_LOADING | RGUARD__CRASH_LOADING_AGAIN, RGUARD__CALLBACK_LOAD},
        [OPEN] = {RGUARD__CRASH_OPENING, RGUARD__CALLBACK_DURABLE}};
    for (enum place place = OUTSIDE; place < PLACES; place++) {
        const struct rguard__crash crash =
            crash_of((struct crash_case){NULL_READ, place, true, true, false});
        const bool is_outside = expected[place].callback == RGUARD__CALLBACK_NONE;
        assert_case(place, crash.flags,
                    RGUARD__CRASH_FAULT | expected[place].flags |
                        (is_outside ? RGUARD__CRASH_OUTSIDE : RGUARD__CRASH_INTACT));
        assert_case(place, crash.callback, expected[place].callback);
        if (place >= APPLY && place <= BESIDE_APPLY) {
            assert_true(crash.v.term == TERM && crash.v.index == ENTRY);
        } else if (place == LOAD || place == LOAD_AGAIN) {
            assert_true(crash.snapshot == SNAPSHOT && crash.sender == SENDER);
        }
        /* An end on purpose is no fault, wherever it comes. */
        assert_case(place,
                    crash_of((struct crash_case){ON_PURPOSE, place, true, true, false}).flags, 0);
    }
}

TEST(only_a_fault_that_is_no_evidence_beside_an_intact_heap_excuses_a_database)
{
    for (unsigned number = 0; number < ON_PURPOSE * 2 * 2 * 2; number++) {
        unsigned n = number;
        struct crash_case c = {.way = digit(&n, ON_PURPOSE)};
        c.place = digit(&n, 2) ? APPLY : OUTSIDE;
        c.heap_is_intact = digit(&n, 2);
        c.keeps_files = digit(&n, 2);
        const struct rguard__crash crash = crash_of(c);
        const uint32_t flags = crash.flags;
        assert_case(number, flags & RGUARD__CRASH_FAULT, RGUARD__CRASH_FAULT);
        const bool is_excused = c.way != BUS_ERROR && c.heap_is_intact && c.keeps_files;
        const bool is_wild = (flags & RGUARD__CRASH_WILD_WRITE) != 0;
        assert_case(number,
                    is_wild + ((flags & (RGUARD__CRASH_OUTSIDE | RGUARD__CRASH_INTACT)) != 0),
                    is_excused);
        /* An emulator may not say whether an access was a read. */
        assert_case(number, is_wild,
                    is_excused && (c.way == WILD_WRITE ||
                                   (c.way == WILD_READ && crash.v.access != RGUARD_ACCESS_READ)));
    }
}

TEST(a_stop_during_the_check_of_the_heap_costs_no_database)
{
    is_stopped_meanwhile = true;
    const struct rguard__crash crash =
        crash_of((struct crash_case){NULL_READ, APPLY, true, true, false});
    is_stopped_meanwhile = false;
    assert_true((crash.flags & RGUARD__CRASH_INTACT) != 0);
}

TEST(a_bad_read_or_a_refused_call_is_no_evidence)
{
#define WRITE .access = RGUARD_ACCESS_WRITE
#define TRAP  .signo = SIGSEGV, .address = 1u << 30
    static const struct
    {
        struct rguard_violation v;
        bool is_evidence, is_wild;
    } cases[] = {{{.kind = RGUARD_V_CANARY, WRITE}, true, false},
                 {{.kind = RGUARD_V_IO, WRITE, .what = "read"}, true, false},
                 {{.kind = RGUARD_V_USE_AFTER_FREE, WRITE}, true, false},
                 {{.kind = RGUARD_V_USE_AFTER_FREE, WRITE, .what = RGUARD__UPDATE}, true, false},
                 {{.kind = RGUARD_V_VALUE}, true, false},
                 {{.kind = RGUARD_V_USE_AFTER_FREE, WRITE, TRAP}, true, true},
                 {{.kind = RGUARD_V_SLOT_GUARD, WRITE, TRAP}, true, true},
                 {{.kind = RGUARD_V_WILD, .signo = SIGSEGV, .si_code = SI_KERNEL}, false, true},
                 {{.kind = RGUARD_V_SLOT_GUARD, .access = RGUARD_ACCESS_READ, TRAP}, false, false},
                 {{.kind = RGUARD_V_STACK_OVERFLOW, WRITE, TRAP}, false, false},
                 {{.kind = RGUARD_V_USE_AFTER_FREE, WRITE, .what = "memcpy"}, false, false},
                 {{.kind = RGUARD_V_BOUNDS, WRITE, .what = "memcpy"}, false, false},
                 {{.kind = RGUARD_V_DOUBLE_FREE, .what = "free"}, false, false},
                 {{.kind = RGUARD_V_WRONG_ARENA, .what = "free"}, false, false},
                 {{.kind = RGUARD_V_SIGNAL, .signo = SIGFPE}, false, false}};
    FOR_EACH_ROW (c, cases) {
        assert_case(c - cases, rguard__is_evidence(&c->v), c->is_evidence);
        assert_case(c - cases, rguard__may_be_wild_write(&c->v), c->is_wild);
    }
}

/* The entry is not blamed, since only a restart in place shows that no earlier release has applied it since. */
TEST(a_full_disk_takes_the_record_and_its_verdict)
{
    const struct rguard__crash crash =
        crash_of((struct crash_case){NULL_READ, APPLY, true, true, true});
    assert_int_equal(crash.flags, RGUARD__CRASH_FAULT | RGUARD__CRASH_INTACT);
    assert_int_equal(crash.v.index, ENTRY);
    assert_true(crash.names[0] != '\0' && strchr(crash.names, '?') == NULL);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
