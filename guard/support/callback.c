/* SPDX-License-Identifier: Apache-2.0 */
/* This file has the table of an engine's callbacks (callback.h). */
#include "guard/support/thread.h"

static const struct row
{
    const char *name;
    enum rguard__task task;
    bool has_worker;
} rows[RGUARD__CALLBACKS] = {
    [RGUARD__CALLBACK_NONE] = {"no callback", RGUARD__TASK_NONE, false},
    [RGUARD__CALLBACK_APPLY] = {"apply()", RGUARD__TASK_ENTRY, false},
    [RGUARD__CALLBACK_COMMIT] = {"commit()", RGUARD__TASK_ENTRY, false},
    [RGUARD__CALLBACK_ROLLBACK] = {"rollback()", RGUARD__TASK_ENTRY, false},
    [RGUARD__CALLBACK_PUT_SEAT] = {"put_seat()", RGUARD__TASK_ENTRY, false},
    [RGUARD__CALLBACK_DIGEST] = {"digest()", RGUARD__TASK_ENTRY, false},
    [RGUARD__CALLBACK_SNAPSHOT] = {"snapshot()", RGUARD__TASK_SAVE, false},
    [RGUARD__CALLBACK_FREEZE] = {"freeze()", RGUARD__TASK_SAVE, false},
    [RGUARD__CALLBACK_READ_FROZEN] = {"read_frozen()", RGUARD__TASK_SAVE, false},
    [RGUARD__CALLBACK_THAW] = {"thaw()", RGUARD__TASK_SAVE, false},
    [RGUARD__CALLBACK_VIEW_OPEN] = {"view_open()", RGUARD__TASK_SAVE, false},
    [RGUARD__CALLBACK_VIEW_WRITE] = {"view_write()", RGUARD__TASK_SAVE, true},
    [RGUARD__CALLBACK_VIEW_FILES] = {"view_files()", RGUARD__TASK_SAVE, true},
    [RGUARD__CALLBACK_VIEW_CLOSE] = {"view_close()", RGUARD__TASK_SAVE, false},
    [RGUARD__CALLBACK_DIGEST_SNAPSHOT] = {"digest_snapshot()", RGUARD__TASK_SAVE, true},
    [RGUARD__CALLBACK_RESTORE] = {"restore()", RGUARD__TASK_LOAD, false},
    [RGUARD__CALLBACK_LOAD_BEGIN] = {"load_begin()", RGUARD__TASK_LOAD, false},
    [RGUARD__CALLBACK_LOAD] = {"load()", RGUARD__TASK_LOAD, true},
    [RGUARD__CALLBACK_LOAD_END] = {"load_end()", RGUARD__TASK_LOAD, false},
    [RGUARD__CALLBACK_DURABLE] = {"durable()", RGUARD__TASK_OPEN, false},
    [RGUARD__CALLBACK_QUERY] = {"a query", RGUARD__TASK_QUERY, false},
    [RGUARD__CALLBACK_PREFETCH] = {"prefetch()", RGUARD__TASK_HINT, false},
    [RGUARD__CALLBACK_VIEW_PREPARE] = {"view_prepare()", RGUARD__TASK_HINT, true},
    [RGUARD__CALLBACK_GET_SEAT] = {"get_seat()", RGUARD__TASK_HINT, false},
    [RGUARD__CALLBACK_BACKGROUND] = {"background work", RGUARD__TASK_BACKGROUND, true},
};

static const struct row *row_of(uint64_t callback)
{
    return &rows[callback < RGUARD__CALLBACKS ? callback : RGUARD__CALLBACK_NONE];
}

const char *rguard__callback_name(uint64_t callback)
{
    return row_of(callback)->name;
}

enum rguard__task rguard__callback_task(uint64_t callback)
{
    return row_of(callback)->task;
}

bool rguard__callback_has_worker(uint64_t callback)
{
    return row_of(callback)->has_worker;
}

struct rguard__call rguard__call_here(void)
{
    const struct rguard__thread *t = rguard__self();
    /* Background work has no subject, and may outlast its guard. */
    if (t->callback == RGUARD__CALLBACK_BACKGROUND) {
        return (struct rguard__call){RGUARD__CALLBACK_BACKGROUND, 0};
    }
    if (t->calling != NULL) {
        return (struct rguard__call){t->callback, t->calling->calls.subject[t->callback]};
    }
    if (t->applying != NULL) {
        return (struct rguard__call){RGUARD__CALLBACK_APPLY, t->applying->index};
    }
    return t->reading ? (struct rguard__call){RGUARD__CALLBACK_QUERY, t->query}
                      : (struct rguard__call){0};
}

struct rguard__call rguard__call_on_loop(const struct rguard__calls *calls)
{
    for (unsigned c = 0; c < RGUARD__CALLBACKS; c++) {
        if (!rows[c].has_worker && __atomic_load_n(&calls->serial[c], __ATOMIC_ACQUIRE) % 2 != 0) {
            return (struct rguard__call){c, __atomic_load_n(&calls->subject[c], __ATOMIC_RELAXED)};
        }
    }
    return (struct rguard__call){0};
}
