/* SPDX-License-Identifier: Apache-2.0 */
/* The findings after which the program has gone on: bad reads, and damage at a site that is excused.
 * Each is counted. The first of each bug is also recorded and reported, where a bug is a kind of
 * error, the caller that has allocated the block, and the code that has accessed it.
 *
 * A report takes a tenth of a second, which a leader cannot spare. So under a replica the sweep's
 * thread prints it.
 *
 * Invariant: a record never changes once its count is above 0. */
#include "guard/heap/sample.h"
#include "guard/support/hash.h"
#include "guard/violation/report.h"

#include <semaphore.h>
#include <ucontext.h>
#include <unistd.h>

/* Further bugs than these are only counted. */
#define MOST_BUGS 64u
/* A signal stack of fewer bytes may be too small for printing a report. */
#define REPORT_STACK_BYTES ((size_t)32 << 10)

void (*rguard__heap_stamp)(struct rguard_violation *v);

static struct bug
{
    /* This is a hash of what makes the bug, or 0 in a record that is not in use. */
    uint64_t key;
    uint64_t count;
    bool is_printed;
    struct rguard_violation first;
} bugs[MOST_BUGS];
static uint64_t n_reads, n_writes;
static pthread_mutex_t printing;
/* True if a thread prints the reports, which waits for this semaphore. */
static bool has_printer;
static sem_t due;

/* Returns the code to blame for @v. All bugs that fault in strlen() have that function in common, so
 * in the C library it is the first frame outside. */
static uint64_t culprit_code(const struct rguard_violation *v)
{
    for (uint32_t i = 0; i < v->n_frames; i++) {
        if (!rguard__is_in_libc(v->frames[i])) {
            return v->frames[i];
        }
    }
    return v->pc;
}

static bool has_little_stack(void)
{
    stack_t stack;
    return sigaltstack(NULL, &stack) == 0 && (stack.ss_flags & SS_ONSTACK) != 0 &&
           stack.ss_size < REPORT_STACK_BYTES;
}

/* Damage shows wherever a check comes across it, so that place is no part of its key. */
void rguard__survived_add(struct rguard_violation *v)
{
    const bool is_read = v->access == RGUARD_ACCESS_READ;
    if (v->signo != 0) {
        v->n_frames = rguard__heap_unwind(v->frames, RGUARD_VIOLATION_FRAMES, v->pc, false);
    }
    const uint64_t block =
        rguard__hash_word(v->kind == RGUARD_V_USE_AFTER_FREE, v->alloc_frames[0]);
    const uint64_t key = rguard__hash_word(block, is_read ? culprit_code(v) : 0) | 1;
    __atomic_add_fetch(is_read ? &n_reads : &n_writes, 1, __ATOMIC_RELAXED);
    /* The next such read is seen, and gets the same bytes on every member, only if its block has not been reused. */
    if (is_read && v->kind == RGUARD_V_USE_AFTER_FREE) {
        RGUARD__STORE(rguard__heap_settings.has_long_quarantine, true);
    }
    for (struct bug *b = bugs; b < bugs + MOST_BUGS; b++) {
        uint64_t there = RGUARD__LOAD(b->key);
        if (there == 0 && __atomic_compare_exchange_n(&b->key, &there, key, false, __ATOMIC_ACQ_REL,
                                                      __ATOMIC_ACQUIRE)) {
            void (*const stamp)(struct rguard_violation *) = RGUARD__LOAD(rguard__heap_stamp);
            if (v->signo == 0) {
                v->n_frames = rguard__heap_unwind(v->frames, RGUARD_VIOLATION_FRAMES, v->pc, false);
            }
            if (stamp != NULL && !rguard__heap_sweeping) {
                stamp(v);
            }
            v->class_ = RGUARD_CLASS_NONE;
            v->tid = (uint32_t)gettid();
            b->first = *v;
            RGUARD__STORE(b->count, 1);
            rguard__survived_wake();
            if (!RGUARD__LOAD(has_printer) && !has_little_stack()) {
                rguard__survived_print();
            }
            return;
        }
        if (there == key) {
            __atomic_add_fetch(&b->count, RGUARD__LOAD(b->count) != 0, __ATOMIC_RELAXED);
            return;
        }
    }
}

void rguard__survived_wake(void)
{
    if (RGUARD__LOAD(has_printer)) {
        (void)sem_post(&due);
    }
}

/* The lock makes exit() wait for a report that another thread is printing. */
void rguard__survived_print(void)
{
    pthread_mutex_lock(&printing);
    for (struct bug *b = bugs; b < bugs + MOST_BUGS && RGUARD__LOAD(b->key) != 0; b++) {
        if (RGUARD__LOAD(b->count) != 0 && !b->is_printed) {
            b->is_printed = true;
            rguard__print_report(&b->first, true);
        }
    }
    rguard__deep_print();
    pthread_mutex_unlock(&printing);
}

/* A report is printed on this stack if the thread's signal stack is too small. */
struct spare_stack
{
    char bytes[2 * REPORT_STACK_BYTES];
    ucontext_t there, back;
    const struct rguard_violation *v;
};
static RGUARD__PER_THREAD struct spare_stack *spare;

static void print_on_spare_stack(void)
{
    rguard__print_report(spare->v, true);
}

/* Other signals are blocked on the spare stack, because the kernel takes the signal stack for unused. */
void rguard__print_in_handler(struct rguard_violation *v)
{
    if (!has_little_stack()) {
        rguard__print_report(v, true);
        return;
    }
    v->n_frames = rguard__heap_unwind(v->frames, RGUARD_VIOLATION_FRAMES, v->pc, false);
    spare = rguard__control_map(sizeof *spare);
    if (spare != NULL && getcontext(&spare->there) == 0) {
        spare->v = v;
        spare->there.uc_stack = (stack_t){.ss_sp = spare->bytes, .ss_size = sizeof spare->bytes};
        spare->there.uc_link = &spare->back;
        sigfillset(&spare->there.uc_sigmask);
        makecontext(&spare->there, print_on_spare_stack, 0);
        (void)swapcontext(&spare->back, &spare->there);
    }
    rguard__control_unmap(spare, sizeof *spare);
}

void rguard__survived_serve(uint64_t ns)
{
    const uint64_t end = rguard__clock_ns(CLOCK_MONOTONIC) + ns;
    const struct timespec until = {(time_t)(end / 1000000000), (long)(end % 1000000000)};
    if (!has_printer) {
        (void)sem_init(&due, 0, 0);
        RGUARD__STORE(has_printer, true);
    }
    while (sem_clockwait(&due, CLOCK_MONOTONIC, &until) == 0) {
        rguard__survived_print();
    }
}

void rguard__survived_forked(void)
{
    has_printer = false;
    rguard__deep_forked();
    pthread_mutex_init(&printing, NULL);
    for (struct bug *b = bugs; b < bugs + MOST_BUGS && b->key != 0; b++) {
        b->is_printed = true;
    }
}

uint64_t rguard__survived(unsigned i, struct rguard_violation *out)
{
    const uint64_t count = i < MOST_BUGS ? RGUARD__LOAD(bugs[i].count) : 0;
    if (count != 0) {
        *out = bugs[i].first;
    }
    return count;
}

uint64_t rguard__survived_total(uint32_t access)
{
    return access == RGUARD_ACCESS_READ ? RGUARD__LOAD(n_reads) : RGUARD__LOAD(n_writes);
}
