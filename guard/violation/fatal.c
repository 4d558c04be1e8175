/* SPDX-License-Identifier: Apache-2.0 */
/* The way from a fatal violation to the end of the process image. It has these steps:
 *
 *     diagnosis   which block was misused, and how, so that the peers and the next image can tolerate that
 *     hooks       a leader's handover message leaves, before any file is written
 *     search      the whole heap, for an overrun that has caused the fault; the handover cannot wait for it
 *     deferral    SIGTERM waits for the check, if a database depends on that
 *     record      the backtrace, the violation ring and the crash files
 *     names       the functions of the backtrace, in the crash files and on standard error
 *     explanation what the finder has to add, such as the message of an exception
 *     report      for a person to read (report.c)
 *     check       the whole heap, unless the fault itself is evidence against a database (evidence.h)
 *     restart     if it is enabled (restart.c); otherwise the caller ends the process
 *
 * A fault during exit() is only reported (exit.h).
 *
 * Invariant: no step allocates or waits for a lock, since the fault may have come from inside malloc(). A step
 * may still fault on damaged memory, and then only that step is lost. */
#include "guard/support/injected.h"
#include "guard/support/output.h"
#include "guard/support/testing.h"
#include "guard/violation/crash.h"
#include "guard/violation/evidence.h"
#include "guard/violation/exit.h"
#include "guard/violation/report.h"
#include "guard/violation/restart.h"
#include "guard/violation/violation.h"

#include <raftguard/trace.h>

#include <setjmp.h>
#include <signal.h>
#include <stdlib.h>
#include <unistd.h>

enum step { DIAGNOSIS, HOOKS, SEARCH, DEFERRAL, RECORD, NAMES, EXPLANATION, REPORT, CHECK, STEPS };

/* This struct describes the fatal violation that a thread is handling. */
struct ending
{
    struct rguard_violation *v;
    int signo;
    uintptr_t fp;
    /* False if the process ends on purpose, or by a signal from outside. */
    bool is_fault;
    bool restarts;
    /* True if exit() has begun. */
    bool exits;
    /* True if SIGTERM waits for the last step. */
    bool defers_stop;
    struct rguard__diagnosis diagnosis;
    /* A fault in a step jumps here. */
    jmp_buf next_step;
};

/* This is the ending whose step may be skipped on this thread, or NULL. */
static RGUARD__PER_THREAD struct ending *volatile skippable;
/* This is the ending whose hooks are running on this thread, or NULL. */
static RGUARD__PER_THREAD const struct ending *volatile hooked;
/* True if a fatal fault is also reported on standard error. */
static _Atomic bool to_stderr;
/* rguard__fatal_ends_with() has set this function, and its argument. */
static rguard_violation_hook last_step;
static void *last_step_user;
/* rguard__fatal_blames_with() has set this function. */
static rguard__blamer *blamer;
/* rguard__fatal_checks_with() has set this function. */
static bool (*checker)(void);
/* True if a SIGTERM has come while it was deferred. */
static _Atomic bool is_stop_deferred;

static bool must_park(const struct ending *e);
static bool is_heap_finding(const struct rguard_violation *v);
static void resume_stop(void);
static void run_step(struct ending *e, enum step step);

void rguard__fatal(struct rguard_violation *v, int signo, uintptr_t fp)
{
    struct ending e = {.v = v, .signo = signo, .fp = fp};
    v->class_ = RGUARD_CLASS_FATAL;
    if (rguard__thread.in_selftest) {
        return;
    }
    /* RGUARD_STRICT ends the process at an undeclared write, for the engine's author to see. */
    e.is_fault = !rguard__thread.no_fault && v->kind != RGUARD_V_UNDECLARED_WRITE;
    e.restarts = e.is_fault && rguard__restarts();
    e.exits = e.is_fault && !e.restarts && rguard__exiting();
    const bool parks = must_park(&e);
    /* A caller that gives up on its canceled request runs no loop, so exit() still waits for those. */
    if (parks && (rguard__exit_part() != RGUARD__PART_CANCELED || is_heap_finding(v))) {
        rguard__exit_set_failed();
    }
    if (e.restarts) {
        rguard__restart_claim();
    }
    for (enum step step = DIAGNOSIS; step < STEPS; step++) {
        run_step(&e, step);
    }
    if (e.defers_stop) {
        resume_stop();
    }
    if (e.restarts) {
        rguard__history_add(v);
        rguard__restart();
    }
    if (parks) {
        rguard__exit_park();
    }
    if (last_step != NULL && e.is_fault) {
        last_step(last_step_user, v);
    }
}

void rguard__fatal_ends_with(rguard_violation_hook hook, void *user)
{
    last_step_user = user;
    last_step = hook;
}

void rguard__fatal_blames_with(rguard__blamer *blame)
{
    __atomic_store_n(&blamer, blame, __ATOMIC_RELEASE);
}

void rguard__fatal_checks_with(bool (*check)(void))
{
    __atomic_store_n(&checker, check, __ATOMIC_RELEASE);
}

struct rguard__diagnosis rguard__fatal_diagnosis(void)
{
    return hooked != NULL ? hooked->diagnosis : (struct rguard__diagnosis){.site = 0};
}

bool rguard__proves_bug(const struct rguard_violation *v, const struct rguard__diagnosis *d)
{
    /* A mitigation needs the allocation site of a block of the heap. */
    if (!d->in_heap || d->site == 0) {
        return false;
    }
    /* A failpoint stands for a fault of one machine, and has to work again. */
    if (rguard__has_injected || RGUARD_TEST_OFF("first_finding")) {
        return false;
    }
    /* No retry would repeat these two: a query has none, and a block that has grown in place shows nothing.
     * A finding by chance need not be the work of the running call, though. */
    if (!d->by_chance && (rguard__self()->query != 0 || rguard__uses_moved_block(d))) {
        return true;
    }
    /* Damage that a check finds may be a flipped bit, so a retry has to repeat it. */
    if (rguard__was_found_later(v)) {
        return false;
    }
    /* An older block gets a trial instead, for padding may cost a full store too much. */
    return !rguard__hits_older_block(d);
}

void rguard__fatal_skip_step(void)
{
    struct ending *e = skippable;
    if (e != NULL) {
        _longjmp(e->next_step, 1);
    }
}

void rguard__die_at(struct rguard_violation *v, uintptr_t fp)
{
    rguard__thread.in_handler = 1;
    rguard__unblock_faults();
    rguard__fatal(v, SIGABRT, fp);
    rguard__default_action(SIGABRT, false);
    abort();
}

void rguard__die(struct rguard_violation *v)
{
    rguard__die_at(v, (uintptr_t)__builtin_frame_address(0));
}

void rguard__abort_on_purpose(void)
{
    rguard__thread.no_fault = true;
    to_stderr = false;
    abort();
}

void rguard__crash_to_stderr(bool on)
{
    to_stderr = on;
}

void rguard__say_on_stderr(const char *const words[], unsigned n)
{
    static_assert(RGUARD__MAX_WORDS + 2 <= RGUARD__OUTPUT_WORDS, "a line is one output");
    const char *line[RGUARD__MAX_WORDS + 1] = {"raftguard: "};
    RGUARD_ASSERT(n <= RGUARD__MAX_WORDS);
    memcpy(line + 1, words, n * sizeof *words);
    rguard__output_line(line, n + 1, true);
}

bool rguard__may_use_stderr(void)
{
    return to_stderr;
}

static bool is_heap_finding(const struct rguard_violation *v)
{
    return v->arena_id == RGUARD_HEAP_ARENA_ID;
}

/* Returns true if the fault stops only this thread, so that exit() can finish. */
static bool must_park(const struct ending *e)
{
    if (!e->exits) {
        return false;
    }
    /* exit() itself may have caused the fault, by destroying the engine or by canceling a request (exit.h). */
    if (rguard__exit_parks_at_fault()) {
        return true;
    }
    /* A finding of the heap parks the program's own threads too, except the one that has to finish exit(). */
    return is_heap_finding(e->v) && rguard__exit_part() != RGUARD__PART_EXITS;
}

/* ---- the steps ------------------------------------------------------------------------------- */

/* A restart, a fault during exit(), an exception and a finding of the heap are always reported,
 * because nothing else would show them. */
static bool is_reported(const struct ending *e)
{
    return to_stderr || e->restarts || e->exits || is_heap_finding(e->v) ||
           e->v->kind == RGUARD_V_EXCEPTION;
}

/* Returns true if the heap is worth searching or checking. An end on purpose has no cause there, and a fault
 * during exit() is only reported. */
static bool may_examine_heap(const struct ending *e)
{
    return e->is_fault && !e->exits;
}

static void take_stack(const struct ending *e)
{
    struct rguard_violation *v = e->v;
    /* An update has the stack of its read already (report.h). */
    if (!rguard__is_update(v)) {
        v->n_frames = rguard__backtrace(v->frames, RGUARD_VIOLATION_FRAMES, v->pc, e->fp, 0);
    }
}

/* Returns true if the fault has been put down to an overrun, which the violation now describes. */
static bool blames_overrun(const struct ending *e, bool everywhere)
{
    rguard__blamer *const blame = __atomic_load_n(&blamer, __ATOMIC_ACQUIRE);
    return blame != NULL && may_examine_heap(e) && blame(e->v, everywhere);
}

/* A leader's fault message about a memory error names the functions that were running, so this takes the stack. */
static void diagnose(struct ending *e)
{
    struct rguard_violation *v = e->v;
    rguard__crash_diagnose(v, &e->diagnosis);
    if (e->diagnosis.by_chance || v->kind == RGUARD_V_VALUE) {
        rguard__thread.query = 0; /* A query that has come across damage is not to blame. */
    }
    /* Only what nobody has seen can be refused. Against any other overrun, padding is the one hope. */
    const struct rguard__entry *entry = rguard__thread.applying;
    if (e->diagnosis.by_chance ||
        (entry != NULL ? !entry->never_applied : !rguard__thread.reading)) {
        e->diagnosis.is_unaffordable = 0;
    }
    rguard__thread.proves_bug = rguard__proves_bug(v, &e->diagnosis);
    if (e->diagnosis.error != RGUARD__NO_DIAGNOSIS) {
        take_stack(e);
    }
}

static void note_stop(int signo)
{
    (void)signo;
    is_stop_deferred = true;
}

/* Returns true if it has deferred SIGTERM. A record without the result of the check costs the database, and a
 * node that is still starting has no handler that would let the check finish. A second SIGTERM ends it at once. */
static bool defer_stop(void)
{
    const struct sigaction once = {.sa_handler = note_stop,
                                   .sa_flags = (int)(SA_RESETHAND | SA_RESTART | SA_ONSTACK)};
    struct sigaction now;
    if (!rguard__crash_asks_if_intact()) {
        return false;
    }
    return sigaction(SIGTERM, NULL, &now) == 0 && now.sa_handler == SIG_DFL &&
           sigaction(SIGTERM, &once, NULL) == 0;
}

static void resume_stop(void)
{
    (void)sigaction(SIGTERM, &(struct sigaction){.sa_handler = SIG_DFL}, NULL);
    if (is_stop_deferred) {
        (void)kill(getpid(), SIGTERM);
    }
}

static void record(const struct ending *e)
{
    struct rguard_violation *v = e->v;
    if (e->restarts) {
        rguard__restart_free_descriptor();
        rguard__history_add_site(&e->diagnosis);
    }
    take_stack(e);
    rguard_trace(RGUARD_TRACE_DIED, v->term, v->index, (uint64_t)e->signo, 0);
    rguard__record(v);
    if (!e->exits) {
        rguard__crash_write(v, e->is_fault);
    }
}

/* Returns the end of the line that announces the fault. */
static const char *outcome_words(const struct ending *e)
{
    if (e->restarts && !rguard__restart_is_futile()) {
        return "; the process restarts";
    }
    return e->exits ? ", during exit()" : "";
}

static void name_functions(const struct ending *e)
{
    char names[RGUARD__SYMBOLS_BYTES];
    if (!is_reported(e) && !rguard__crash_takes_names()) {
        return;
    }
    rguard__symbolize_fault(e->v, names);
    if (!e->exits) {
        rguard__crash_append(e->v, names, &e->diagnosis);
    }
    const char *const words[] = {"fatal fault (", rguard_violation_kind_name(e->v->kind), ") in ",
                                 names, outcome_words(e)};
    if (is_reported(e)) {
        rguard__say_on_stderr(words, sizeof words / sizeof words[0]);
    }
}

static void report(const struct ending *e)
{
    /* AddressSanitizer has written a report of its own. */
    if (is_reported(e) && e->is_fault && e->v->kind != RGUARD_V_ASAN) {
        /* Another process can finish the report only after a restart whose history has the new image wait for
         * the files of the old one (old_image.c). */
        rguard__print_report(e->v, !e->restarts || !rguard__restart_has_history());
    }
}

static void check_if_intact(const struct ending *e)
{
    bool (*const check)(void) = __atomic_load_n(&checker, __ATOMIC_ACQUIRE);
    const struct rguard__thread *t = rguard__self();
    if (check == NULL || !may_examine_heap(e)) {
        return;
    }
    /* The check reads the whole heap, so it runs only if a database depends on it. */
    if (!rguard__crash_asks_if_intact()) {
        return;
    }
    if (rguard__is_evidence(e->v) || !check()) {
        return;
    }
    /* Only a stray write can make the library's own work on an arena fail. */
    if (rguard__may_be_wild_write(e->v) || t->in_library != 0) {
        rguard__crash_mark_intact(RGUARD__CRASH_WILD_WRITE);
    } else if (rguard__call_here().callback == RGUARD__CALLBACK_NONE && t->window == NULL) {
        rguard__crash_mark_intact(RGUARD__CRASH_OUTSIDE);
    } else {
        rguard__crash_mark_intact(RGUARD__CRASH_INTACT);
    }
}

/* Without a restart, a fault in a hook ends the process at once, as guard.h says. */
__attribute__((noinline)) static void run_step(struct ending *e, enum step step)
{
    if (_setjmp(e->next_step) == 0) {
        skippable = step != HOOKS || e->restarts ? e : NULL;
        hooked = step == HOOKS ? e : NULL;
        if (step == DIAGNOSIS) {
            (void)blames_overrun(e, false);
            diagnose(e);
        } else if (step == SEARCH && blames_overrun(e, true)) {
            diagnose(e);
        } else if (step == HOOKS && !e->exits) {
            rguard__detected(e->v);
        } else if (step == DEFERRAL) {
            e->defers_stop = defer_stop();
        } else if (step == RECORD) {
            record(e);
        } else if (step == NAMES) {
            name_functions(e);
        } else if (step == EXPLANATION && rguard__thread.explain != NULL) {
            rguard__thread.explain();
        } else if (step == REPORT) {
            report(e);
        } else if (step == CHECK) {
            check_if_intact(e);
        }
    }
    skippable = NULL;
}
