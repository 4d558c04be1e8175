/* SPDX-License-Identifier: Apache-2.0 */
/* Opens and closes apply guards, and marks the beginning and the end of each apply.
 *
 * Invariant: the guarded heap sends its findings down the fatal path while any guard is open, and
 * no apply ends once a thread has begun to restart the process, or a sweep has found damage. */
#include "guard/fault/apply_guard.h"

#include "guard/fault/call.h"
#include "guard/fault/exit_handler.h"
#include "guard/fault/fault.h"
#include "guard/support/injected.h"
#include "guard/violation/crash.h"
#include "guard/violation/restart.h"

#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* A sweep that has found damage waits for the running applies for at most this many ms. */
#define SWEEP_WAITS_MS 5000u
/* An apply that has a finding gets this many ms to report it, before another thread does. */
#define REPORT_MS 60000u

/* This many open guards use the guarded heap. */
static unsigned heap_users;
/* True between the heap's begin() and end() on this thread. */
static RGUARD__PER_THREAD bool heap_notes;

/* This thread has ended so many applies and reads. In each, the engine may make a static object. */
static RGUARD__PER_THREAD uint64_t applies, reads;

/* This many applies are running on the guarded heap. The thread of each has its guard here. */
static unsigned n_applies;
static RGUARD__PER_THREAD struct rguard__apply_guard *running;
/* The first is true once a sweep has found damage, and the second once an apply has a finding. */
static bool sweep_found, apply_found;

/* ---- around an apply ------------------------------------------------------------------------- */

static void count(struct rguard__apply_guard *g)
{
    __atomic_store_n(&g->serial, g->serial + 1, __ATOMIC_RELEASE);
}

/* Has the heap check the blocks that the apply of @g has handled since the last check. */
static void check_blocks(struct rguard__apply_guard *g)
{
    g->heap->end();
    g->has_lost_write |= rguard__heap_knows_of_loss(g->heap);
}

/* Has the heap check the blocks of the apply of @g for the last time, and stops timing it. */
static void finish(struct rguard__apply_guard *g)
{
    if (running != NULL) {
        check_blocks(running);
        heap_notes = false;
        running = NULL;
        __atomic_sub_fetch(&n_applies, 1, __ATOMIC_SEQ_CST);
    }
    count(g);
}

/* Does not return if a sweep has found damage. The sweep reports it, unless this thread's apply
 * finds it among its own blocks first. */
static void stop_if_sweep_found(void)
{
    if (__builtin_expect(__atomic_load_n(&sweep_found, __ATOMIC_SEQ_CST), 0) &&
        !rguard__thread.in_handler) {
        if (running != NULL) {
            finish(running);
        }
        for (;;) {
            pause();
        }
    }
}

/* Does not return if the engine may have been destroyed under this thread (violation/exit.h). */
static void stop_if_dying(void)
{
    if (rguard__engine_is_dying() && rguard__exit_part() == RGUARD__PART_LOOP) {
        rguard__exit_park();
    }
}

void rguard__entry_begin(struct rguard__apply_guard *g, uint64_t term, uint64_t index)
{
    struct rguard__thread *t = rguard__self();
    g->has_lost_write = false;
    if (!g->is_open) {
        return;
    }
    if (__builtin_expect(!t->ready && rguard__trap_installed, 0)) {
        (void)rguard__thread_init(); /* Without it only a stack overflow goes unreported. */
    }
    RGUARD_TEST_ASSERT(g->serial % 2 == 0);
    __atomic_store_n(&g->entry.term, term, __ATOMIC_RELAXED);
    __atomic_store_n(&g->entry.index, index, __ATOMIC_RELAXED);
    __atomic_store_n(&g->tid, t->tid != 0 ? t->tid : rguard__tid(), __ATOMIC_RELAXED);
    /* The last read may have been left by an exception or a longjmp(). */
    __atomic_store_n(&g->read_serial, 0, __ATOMIC_RELAXED);
    t->reading = false;
    t->reader = NULL;
    t->query = 0;
    g->is_written =
        rguard__writes_ahead(g, RGUARD__TASK_ENTRY) &&
        rguard__ends_call_begins(&g->ends, (struct rguard__call){RGUARD__CALLBACK_APPLY, index});
    rguard__has_injected = false;
    count(g);
    t->applying = &g->entry;
    if (g->heap != NULL && !RGUARD_TEST_OFF("heap_entry")) {
        if (heap_notes) {
            g->heap->end(); /* A read that is still open has led to this apply. */
        }
        g->heap->begin();
        heap_notes = true;
        __atomic_add_fetch(&n_applies, running == NULL, __ATOMIC_SEQ_CST);
        running = g;
    }
}

void rguard__entry_check(struct rguard__apply_guard *g)
{
    stop_if_dying();
    if (g->heap != NULL && heap_notes && !RGUARD_TEST_OFF("heap_before_commit")) {
        check_blocks(g);
        g->heap->begin();
        stop_if_sweep_found();
    }
}

void rguard__entry_end(struct rguard__apply_guard *g)
{
    if (rguard__thread.callback == RGUARD__CALLBACK_PREFETCH) { /* A rewind has jumped out of it. */
        rguard__call_end(&(struct rguard__call_scope){g, RGUARD__CALLBACK_PREFETCH,
                                                      .is_written = g->is_written});
    }
    if (!g->is_open) {
        return;
    }
    finish(g);
    rguard__stop_if_restarting();
    rguard__thread.applying = NULL;
    if (g->is_written) {
        g->is_written = false;
        rguard__call_write_end(g, RGUARD__CALLBACK_APPLY);
    }
    rguard__exit_renew(&applies);
}

void rguard__call_prepare_thread(struct rguard__apply_guard *g, enum rguard__callback callback)
{
    if (!rguard__thread.ready && g->is_open && rguard__trap_installed) {
        (void)rguard__thread_init();
    }
    __atomic_store_n(&g->entry.calls.tid[callback], rguard__tid(), __ATOMIC_RELAXED);
}

void rguard__call_write_end(struct rguard__apply_guard *g, enum rguard__callback callback)
{
    const enum rguard__task task = rguard__callback_task(callback);
    const bool is_in_apply = task == RGUARD__TASK_ENTRY && g->is_written;
    rguard__ends_set_running(&g->ends, task,
                             is_in_apply ? rguard__call_here() : (struct rguard__call){0});
}

/* Does the part of a read that concerns only the calling thread, which may be any. */
static int read_on_thread(struct rguard__apply_guard *g, int (*body)(void *user), void *user)
{
    struct rguard__thread *t = rguard__self();
    const bool was_reading = t->reading;
    const struct rguard__apply_guard *outer_reader = t->reader;
    t->reading = true;
    t->reader = g;
    const bool notes = g->heap != NULL && !heap_notes && !RGUARD_TEST_OFF("heap_read");
    if (notes) {
        g->heap->begin();
        heap_notes = true;
        rguard__has_injected = false;
    }
    const bool is_written =
        rguard__writes_ahead(g, RGUARD__TASK_QUERY) &&
        rguard__ends_call_begins(&g->ends, (struct rguard__call){RGUARD__CALLBACK_QUERY, t->query});
    const int rv = body(user);
    if (is_written) {
        rguard__call_write_end(g, RGUARD__CALLBACK_QUERY);
    }
    if (notes) {
        g->heap->end();
        heap_notes = false;
    }
    t->reading = was_reading;
    t->reader = outer_reader;
    rguard__stop_if_restarting();
    return rv;
}

int rguard__checked_read(struct rguard__apply_guard *g, int (*body)(void *user), void *user)
{
    const struct rguard__thread *t = rguard__self();
    const uint64_t outer = g->read_serial;
    g->last_read_serial += 2;
    __atomic_store_n(&g->tid, t->tid != 0 ? t->tid : rguard__tid(), __ATOMIC_RELAXED);
    __atomic_store_n(&g->read_serial, outer != 0 ? outer : g->last_read_serial, __ATOMIC_RELEASE);
    const int rv = read_on_thread(g, body, user);
    __atomic_store_n(&g->read_serial, outer, __ATOMIC_RELAXED);
    if (g->is_open && t->applying == NULL && !t->reading) {
        rguard__exit_renew(&reads);
    }
    return rv;
}

/* An exception must not reach the caller, whose read would stay listed for ever. */
__attribute__((noinline)) int rguard__concurrent_run(struct rguard__apply_guard *g,
                                                     struct rguard__concurrent_read *read,
                                                     int (*body)(void *user), void *user)
{
    static uint64_t all_reads;
    struct rguard__thread *t = rguard__self();
    RGUARD__STOP_EXCEPTIONS();
    if (__builtin_expect(!t->ready && g->is_open && rguard__trap_installed, 0)) {
        (void)rguard__thread_init(); /* Without it only a stack overflow goes unreported. */
    }
    __atomic_store_n(&read->tid, rguard__tid(), __ATOMIC_RELEASE);
    const uint64_t outer = t->query;
    t->query = read->query;
    const int rv = read_on_thread(g, body, user);
    t->query = outer;
    /* Threads come and go, so they count their reads together. */
    if (g->is_open) {
        rguard__exit_renew(&(uint64_t){__atomic_fetch_add(&all_reads, 1, __ATOMIC_RELAXED)});
    }
    return rv;
}

/* Runs @body, and has @heap, which may be NULL, check the blocks that it has handled. */
static void run_on_heap(const struct rguard__heap *heap, void (*body)(void *user), void *user)
{
    if (heap == NULL) {
        body(user);
        return;
    }
    /* Inside a read the heap notes blocks already, and has to go on with that afterwards. */
    const bool is_in_read = heap_notes;
    if (!is_in_read) {
        heap->begin();
    }
    heap_notes = true;
    body(user);
    heap->end();
    heap_notes = is_in_read;
    if (is_in_read) {
        heap->begin();
    }
}

/* The thread may be in a query or in another callback, which is not to blame for @body. */
__attribute__((noinline)) static void run_in_background(struct rguard__runner *r,
                                                        void (*body)(void *user), void *user)
{
    struct rguard__thread *t = rguard__self();
    const struct rguard__entry *const outer = t->calling;
    const enum rguard__callback outer_callback = t->callback;
    const bool was_reading = t->reading;
    RGUARD__STOP_EXCEPTIONS();
    if (__builtin_expect(!t->ready && rguard__trap_installed, 0)) {
        (void)rguard__thread_init(); /* Without it only a stack overflow goes unreported. */
    }
    rguard__exit_renew(&r->bodies);
    t->reading = false;
    t->callback = RGUARD__CALLBACK_BACKGROUND;
    t->calling = r->entry;
    atomic_store_explicit(&r->serial, r->serial + 1, memory_order_release);
    run_on_heap(r->heap, body, user);
    atomic_store_explicit(&r->serial, r->serial + 1, memory_order_release);
    t->calling = outer;
    t->callback = outer_callback;
    t->reading = was_reading;
    /* The caller may delete data on the word of a body that has read damaged memory. */
    rguard__stop_if_restarting();
}

int rguard__background_run(const void *engine, void (*body)(void *user), void *user)
{
    /* A body within another is a part of that one. */
    if (rguard__self()->callback == RGUARD__CALLBACK_BACKGROUND) {
        body(user);
        return 0;
    }
    struct rguard__runner *r = rguard__background_runner(engine);
    /* A fault during exit() is not recorded, and the program's destructors may be running. */
    if (r == NULL || rguard__exiting()) {
        return RGUARD_ENOTNOW;
    }
    run_in_background(r, body, user);
    return 0;
}

void rguard__tell_running_guard(const struct rguard_violation *v)
{
    const struct rguard__thread *t = rguard__self();
    const struct rguard__apply_guard *g = t->reader;
    if (t->applying != NULL) {
        g = (const void *)((const char *)t->applying - offsetof(struct rguard__apply_guard, entry));
    }
    if (g != NULL && g->on_violation != NULL) {
        g->on_violation(g->user, v);
    }
}

void rguard__stop_if_restarting(void)
{
    stop_if_sweep_found();
    stop_if_dying();
    if (__builtin_expect(__atomic_load_n(&rguard__restarting, __ATOMIC_RELAXED) == 0, 1)) {
        return;
    }
    if (rguard__restarts()) {
        rguard__restart_claim();
    } else if (rguard__exiting()) {
        rguard__exit_park(); /* The restart has given way to exit(), but the damage stays. */
    }
}

/* ---- the findings of the heap ---------------------------------------------------------------- */

/* A sweep may come across damage while the apply that has done it still runs. Only that apply's own
 * check can name the entry, without which a bug that repeats is not recognised. So the running
 * applies go first. If one of them finds the damage, it ends the process image meanwhile. */
static void await_applies(void)
{
    __atomic_store_n(&sweep_found, true, __ATOMIC_SEQ_CST);
    for (unsigned ms = 0; __atomic_load_n(&n_applies, __ATOMIC_SEQ_CST) > 0; ms++) {
        if (ms >= (__atomic_load_n(&apply_found, __ATOMIC_SEQ_CST) ? REPORT_MS : SWEEP_WAITS_MS)) {
            return;
        }
        usleep(1000);
    }
}

/* Once an apply has a finding, no other thread reports the same damage without the entry. A thread
 * that is handling a fault never waits, because the applies may be waiting for it. Damage that the
 * heap has come across in the middle of an apply is that entry's only if its own check finds it. */
__attribute__((noreturn)) static void on_heap_finding(struct rguard_violation *v, uintptr_t fp,
                                                      bool swept)
{
    const bool is_of_no_entry = swept && running != NULL && !rguard__thread.in_handler;
    if (is_of_no_entry) {
        finish(running);
        rguard__thread.applying = NULL;
    }
    if (running != NULL) {
        __atomic_store_n(&apply_found, true, __ATOMIC_SEQ_CST);
    } else if ((swept || __atomic_load_n(&apply_found, __ATOMIC_SEQ_CST)) &&
               !rguard__thread.in_handler) {
        await_applies();
    }
    rguard__violation_now(v);
    if (is_of_no_entry) {
        v->term = v->index = 0;
    }
    rguard__die_at(v, fp);
}

/* ---- opening and closing --------------------------------------------------------------------- */

/* The child of a fork has none of its parent's applies, nor the thread that waits for them. */
static void forget_applies(void)
{
    n_applies = 0;
    running = NULL;
    sweep_found = apply_found = false;
}

/* A restart replays the entries that have done the damage. If that has not helped several times
 * over, then further restarts would only keep the replay from ending. */
static void excuse_incurable_sites(const struct rguard__heap *heap)
{
    const struct rguard__site_count *c = rguard__history()->by_chance;
    for (unsigned i = 0; i < RGUARD__COUNTED_SITES; i++) {
        if (c[i].count >= RGUARD__INCURABLE) {
            heap->excuse(rguard__code_address(c[i].site, RGUARD__BY_PATH));
        }
    }
}

static int attach_heap(struct rguard__apply_guard *g)
{
    static bool was_attached;
    const struct rguard__heap *heap = rguard__heap(NULL);
    if (heap == NULL) {
        return 0;
    }
    const bool is_first = !__atomic_exchange_n(&was_attached, true, __ATOMIC_ACQ_REL);
    if (is_first) {
        pthread_atfork(NULL, NULL, forget_applies);
        excuse_incurable_sites(heap);
    }
    rguard__crash_diagnose_with(rguard__diagnose);
    rguard__fatal_blames_with(heap->blame_overrun);
    rguard__fatal_checks_with(heap->is_intact);
    heap->configure(&(struct rguard__heap_user){rguard__violation_now, g->stops, g->has_arenas,
                                                is_first && rguard__history()->restarts > 0});
    g->heap = heap;
    __atomic_add_fetch(&heap_users, 1, __ATOMIC_ACQ_REL);
    return heap->attach(on_heap_finding); /* The child of a fork has to attach anew. */
}

static int name_files(struct rguard__apply_guard *g)
{
    if (g->dir == NULL) {
        return 0;
    }
    char *path = rguard__crash_file_in(g->dir);
    if (path == NULL) {
        return -errno;
    }
    g->entry.crash_file = path;
    const int dir_len = (int)(strrchr(path, '/') - path);
    if (g->ends_name != NULL) {
        char *ends;
        if (asprintf(&ends, "%.*s/%s", dir_len, path, g->ends_name) < 0) {
            return -ENOMEM;
        }
        rguard__ends_open(&g->ends, ends, g->build, rguard__history()->restarts > 0);
    }
    const int rv = g->every_fault ? rguard__crash_file_add(path, &g->crash_file) : 0;
    if (g->crash_file != NULL) {
        rguard__crash_file_watch(g->crash_file, &g->entry, &g->serial);
    }
    return rv;
}

int rguard__apply_guard_open(struct rguard__apply_guard *g)
{
    RGUARD_ASSERT(!g->is_open);
    int rv = g->restarts ? rguard__restart_enable() : 0;
    if (rv != 0) {
        return rv;
    }
    rguard__exit_watch();
    g->is_open = true;
    g->entry.restarts = g->restarts;
    g->timeout_ms = g->timeout_ms != 0 ? g->timeout_ms : RGUARD__APPLY_TIMEOUT_MS;
    rguard__asan_listen(true);
    rv = name_files(g);
    rv = rv != 0 ? rv : attach_heap(g);
    rv = rv != 0 ? rv : rguard__apply_timeout_add(g);
    if (rv != 0) {
        rguard__apply_guard_close(g);
    }
    return rv;
}

void rguard__apply_guard_stop_restarts(struct rguard__apply_guard *g)
{
    rguard__background_forbid(g);
    if (__atomic_exchange_n(&g->entry.restarts, false, __ATOMIC_RELAXED)) {
        rguard__restart_disable();
    }
}

void rguard__apply_guard_close(struct rguard__apply_guard *g)
{
    if (!g->is_open) {
        return;
    }
    if (rguard__thread.reader == g) {
        rguard__thread.reader = NULL; /* A read was left by an exception or a longjmp(). */
    }
    rguard__apply_timeout_remove(g);
    rguard__ends_close(&g->ends);
    if (rguard__thread.calling == &g->entry) {
        rguard__thread.calling = NULL; /* A callback was left by an exception. */
        rguard__thread.callback = RGUARD__CALLBACK_NONE;
    }
    if (g->heap != NULL && __atomic_sub_fetch(&heap_users, 1, __ATOMIC_ACQ_REL) == 0) {
        (void)g->heap->attach(NULL);
    }
    rguard__apply_guard_stop_restarts(g);
    rguard__crash_file_remove(g->crash_file);
    free(g->entry.crash_file);
    g->heap = NULL;
    g->crash_file = NULL;
    g->entry.crash_file = NULL;
    g->is_open = false;
}
