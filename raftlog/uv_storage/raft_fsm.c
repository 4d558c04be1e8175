/* SPDX-License-Identifier: Apache-2.0 */
/* Guards the applies of a program that has the guarded heap. libraft is given a raft_fsm of the
 * adapter's, which calls the program's:
 *
 *     libraft --> apply() here --> the program's apply() --> the heap's check --> libraft answers
 *
 * A fault or a finding replaces the process (guard/fault/apply_guard.h). The new image starts as
 * after any crash, and libraft replays the log. The adapter has no mitigations, so the start fails
 * if the replay keeps damaging other blocks.
 *
 * Invariant: without the guarded heap nothing is changed, in the struct raft or in the process. */
#include "guard/support/testing.h"
#include "guard/violation/restart.h"
#include "raftlog/libraft/access.h"
#include "raftlog/uv_storage/uv_storage.h"

#include <pthread.h>

/* The adapters of a process may start on several threads at once, and take turns by this lock. */
static pthread_mutex_t starting = PTHREAD_MUTEX_INITIALIZER;

static void wrap_fsm(struct rguard_uv_storage *o, struct raft *r);

/* ---- opening and closing --------------------------------------------------------------------- */

/* The lock is held during the pause, because the adapter whose entry fails need not be the first
 * one that starts. */
void rguard__uv_storage_back_off(struct rguard_uv_storage *o)
{
    if (rguard__heap(NULL) == NULL) {
        return;
    }
    pthread_mutex_lock(&starting);
    const unsigned ms = rguard__restart_pause_ms();
    if (ms > 0) {
        rguard__say(&o->node, RGUARD_LOG_WARN,
                    "the process has restarted %u times in a row, and waits %u ms",
                    rguard__history()->in_a_row, ms);
        uv_sleep(ms);
    }
    pthread_mutex_unlock(&starting);
}

int rguard__uv_storage_guard(struct rguard_uv_storage *o)
{
    struct raft *r = rguard__heap(NULL) != NULL ? rguard__raft_of(o->io) : NULL;
    if (r == NULL || o->raft != NULL) {
        return 0;
    }
    if (rguard__history()->incurable.has_spread) {
        char damage[RGUARD__INCURABLE_LINE];
        rguard__describe_incurable(&rguard__history()->incurable, damage);
        return rguard__fail(o->why, sizeof o->why, RGUARD_EVIOLATION,
                            "%s; the log in %s is intact; fix the program, then start it again",
                            damage, o->dir);
    }
    o->guard = (struct rguard__apply_guard){.dir = o->dir, .every_fault = true, .restarts = true};
    pthread_mutex_lock(&starting);
    int rv = rguard_guard_init(NULL);
    if (rv == 0 && (rv = rguard__apply_guard_open(&o->guard)) != 0) {
        rguard_guard_fini();
    }
    pthread_mutex_unlock(&starting);
    if (rv != 0) {
        return rguard__fail(o->why, sizeof o->why, rv, "%s: cannot guard the applies: %s", o->dir,
                            rguard_strerror(rv));
    }
    const char *obstacle = rguard__restart_obstacle();
    if (obstacle != NULL) {
        rguard__say(&o->node, RGUARD_LOG_WARN, RGUARD__RESTART_IN_DOUBT "%s", obstacle);
    }
    wrap_fsm(o, r);
    return 0;
}

void rguard__uv_storage_unguard(struct rguard_uv_storage *o, bool raft_exists)
{
    if (o->raft == NULL) {
        return;
    }
    if (raft_exists) {
        rguard__set_fsm(o->raft, o->program);
    }
    o->raft = NULL;
    pthread_mutex_lock(&starting);
    rguard__apply_guard_close(&o->guard);
    rguard_guard_fini();
    pthread_mutex_unlock(&starting);
}

/* ---- what libraft calls ---------------------------------------------------------------------- */

static struct rguard_uv_storage *adapter_of(struct raft_fsm *fsm)
{
    return (void *)((char *)fsm - offsetof(struct rguard_uv_storage, fsm));
}

/* Every version of libraft counts an entry as applied only after this call. */
__attribute__((noinline)) static int apply(struct raft_fsm *fsm, const struct raft_buffer *buf,
                                           void **result)
{
    struct rguard_uv_storage *o = adapter_of(fsm);
    const raft_index index = rguard__applied(o->raft) + 1;
    RGUARD__STOP_EXCEPTIONS();
    rguard__entry_begin(&o->guard, rguard__log_term(o->raft, index), index);
    const int rv = o->program->apply(o->program, buf, result);
    rguard__entry_end(&o->guard);
    return rv;
}

/* The program's functions get the program's own struct, which may be part of a larger one. */
static int snapshot(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n)
{
    struct raft_fsm *program = adapter_of(fsm)->program;
    return program->snapshot(program, bufs, n);
}

static int snapshot_async(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n)
{
    struct raft_fsm *program = adapter_of(fsm)->program;
    return program->snapshot_async(program, bufs, n);
}

static int snapshot_finalize(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n)
{
    struct raft_fsm *program = adapter_of(fsm)->program;
    return program->snapshot_finalize(program, bufs, n);
}

static int restore(struct raft_fsm *fsm, struct raft_buffer *buf)
{
    struct raft_fsm *program = adapter_of(fsm)->program;
    return program->restore(program, buf);
}

static void wrap_fsm(struct rguard_uv_storage *o, struct raft *r)
{
    struct raft_fsm *p = rguard__fsm(r);
    RGUARD_ASSERT(p != &o->fsm);
    o->raft = r;
    o->program = p;
    o->fsm = (struct raft_fsm){
        .version = p->version,
        .data = p->data,
        .apply = apply,
        .snapshot = snapshot,
        .restore = restore,
        .snapshot_finalize =
            p->version >= 2 && p->snapshot_finalize != NULL ? snapshot_finalize : NULL,
        .snapshot_async = p->version >= 3 && p->snapshot_async != NULL ? snapshot_async : NULL};
    if (!RGUARD_TEST_OFF("uv_apply")) {
        rguard__set_fsm(r, &o->fsm);
    }
}
