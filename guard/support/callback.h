/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_CALLBACK_H
#define RGUARD_GUARD_CALLBACK_H

/* These are the callbacks of an engine, and the record of those that are running. The crash file, the
 * count of ends, the timeouts and the supervisor's watchdog all read that record. All functions here
 * are signal-safe. */
#include <stdint.h>

/* Files store these numbers, so a new one comes last. */
enum rguard__callback {
    RGUARD__CALLBACK_NONE,
    RGUARD__CALLBACK_APPLY,
    RGUARD__CALLBACK_COMMIT,
    RGUARD__CALLBACK_ROLLBACK,
    RGUARD__CALLBACK_PUT_SEAT,
    RGUARD__CALLBACK_DIGEST,
    RGUARD__CALLBACK_SNAPSHOT,
    RGUARD__CALLBACK_FREEZE,
    RGUARD__CALLBACK_READ_FROZEN,
    RGUARD__CALLBACK_THAW,
    RGUARD__CALLBACK_VIEW_OPEN,
    RGUARD__CALLBACK_VIEW_WRITE,
    RGUARD__CALLBACK_VIEW_FILES,
    RGUARD__CALLBACK_VIEW_CLOSE,
    RGUARD__CALLBACK_DIGEST_SNAPSHOT,
    RGUARD__CALLBACK_RESTORE,
    RGUARD__CALLBACK_LOAD_BEGIN,
    RGUARD__CALLBACK_LOAD,
    RGUARD__CALLBACK_LOAD_END,
    RGUARD__CALLBACK_DURABLE,
    RGUARD__CALLBACK_QUERY,
    RGUARD__CALLBACK_PREFETCH,
    RGUARD__CALLBACK_VIEW_PREPARE,
    RGUARD__CALLBACK_GET_SEAT,
    RGUARD__CALLBACK_BACKGROUND,
    RGUARD__CALLBACKS
};

/* A callback serves one of these tasks, which decides what follows from its failure. */
enum rguard__task {
    RGUARD__TASK_NONE,
    RGUARD__TASK_ENTRY,
    RGUARD__TASK_SAVE,
    RGUARD__TASK_LOAD,
    RGUARD__TASK_OPEN,
    RGUARD__TASK_QUERY,
    /* The state is right without these callbacks. */
    RGUARD__TASK_HINT,
    /* The state is right without this work too, which the engine begins by itself. */
    RGUARD__TASK_BACKGROUND,
    RGUARD__TASKS
};

/* The subject of a call is the index of its entry or snapshot, the fingerprint of its query, or 0. */
struct rguard__call
{
    uint64_t callback, subject;
};

/* An engine runs no callback twice at a time, so each has one place here. Those of apply(), of queries
 * and of background work stay empty, because these have serials of their own. */
struct rguard__calls
{
    /* This number rises when a call begins and when it ends, so it is odd during one. */
    uint32_t serial[RGUARD__CALLBACKS];
    uint32_t tid[RGUARD__CALLBACKS];
    uint64_t subject[RGUARD__CALLBACKS];
};

/* Returns the name of @callback for a log line, such as "snapshot()" or "a query". */
const char *rguard__callback_name(uint64_t callback);
/* Returns the task that @callback serves. A number that is not known serves none. */
enum rguard__task rguard__callback_task(uint64_t callback);
/* Returns true if @callback may run on a worker thread, where it holds up no loop. */
bool rguard__callback_has_worker(uint64_t callback);

/* Returns the innermost call that the calling thread is in. */
struct rguard__call rguard__call_here(void);
/* Returns a call among @calls that is running on the loop's thread, if there is one. */
struct rguard__call rguard__call_on_loop(const struct rguard__calls *calls);

#endif
