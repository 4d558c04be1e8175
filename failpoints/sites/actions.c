/* SPDX-License-Identifier: Apache-2.0 */
/* The actions that the library carries out itself: sleep, pause, print, call back, or end the
 * process. They run on the thread that hit the site, without a lock. */
#include "failpoints/sites/actions.h"
#include "failpoints/sites/sleep.h"
#include "guard/support/output.h"

#include "guard/support/testing.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <sched.h>
#include <signal.h>
#include <stdlib.h>
#include <unistd.h>

/* Prints @text, or a word for the action if it is empty, to stderr. */
static void print_line(const struct fp_point *point, const char *text, bool panics)
{
    text = text != NULL && *text != '\0' ? text : panics ? "panic" : "hit";
    const char *const words[] = {"raftguard: failpoint ", point->name, ": ", text};
    rguard__output_line(words, sizeof words / sizeof words[0], panics);
}

static void call_back(struct fp_point *point)
{
    const struct fp_callback *cb = __atomic_load_n(&point->callback, __ATOMIC_SEQ_CST);
    if (cb != NULL) {
        cb->fn(cb->arg);
    }
}

static void spin(const struct fp_program *program, int64_t ns)
{
    int64_t end = rguard__fp_now_ns() + ns;
    while (rguard__fp_now_ns() < end && __atomic_load_n(&program->revoked, __ATOMIC_RELAXED) == 0) {
    }
}

void rguard__fp_act(struct fp_point *point, struct fp_program *program, uint32_t i)
{
    RGUARD_TEST_ASSERT(i < program->nsteps);
    const struct fp_step *step = &program->steps[i];
    switch (step->action) {
        case RGUARD_FP_SLEEP:
            rguard__fp_sleep(program, step->value);
            break;
        case RGUARD_FP_DELAY:
            spin(program, step->value);
            break;
        case RGUARD_FP_YIELD:
            sched_yield();
            break;
        case RGUARD_FP_PAUSE:
        case RGUARD_FP_HANG:
            rguard__fp_notify(point);
            rguard__fp_pause(point, program, step->value, step->action == RGUARD_FP_HANG);
            break;
        case RGUARD_FP_PRINT:
        case RGUARD_FP_PANIC:
            print_line(point, program->texts[i], step->action == RGUARD_FP_PANIC);
            break;
        case RGUARD_FP_BREAK:
            raise(SIGTRAP);
            break;
        case RGUARD_FP_CALLBACK:
            call_back(point);
            break;
        default:
            break;
    }
}

void rguard__fp_end(uint32_t action, int status)
{
    RGUARD_TEST_ASSERT(fp_action_is(action, FP_ENDS));
    if (action == RGUARD_FP_KILL && getpid() == 1) {
        _exit(128 + SIGKILL); /* The kernel drops a SIGKILL that process 1 sends itself. */
    }
    if (action == RGUARD_FP_KILL) {
        kill(getpid(), SIGKILL);
        for (;;) {
            pause(); /* wait, in case the signal is delivered to another thread */
        }
    }
    if (action == RGUARD_FP_EXIT) {
        _exit(status);
    }
    abort();
}

#endif
