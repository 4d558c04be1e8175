/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_CALL_H
#define RGUARD_GUARD_CALL_H

/* RGUARD__CALL() surrounds each call of an engine, so that the record of callback.h is true. apply() and
 * queries do without, since the apply guard surrounds them. */
#include "guard/fault/apply_guard.h"

/* This is what the end of a call has to undo. */
struct rguard__call_scope
{
    struct rguard__apply_guard *guard;
    enum rguard__callback callback, outer_callback;
    const struct rguard__entry *outer;
    bool is_written;
};

/* Writes down that @callback has returned. The apply that surrounds it, if any, goes on. */
void rguard__call_write_end(struct rguard__apply_guard *g, enum rguard__callback callback);

/* Notes which thread runs @callback, and prepares that thread for a stack overflow. */
void rguard__call_prepare_thread(struct rguard__apply_guard *g, enum rguard__callback callback);

/* A callback that runs for each entry costs only a few stores here. */
static inline struct rguard__call_scope rguard__call_begin(struct rguard__apply_guard *g,
                                                           enum rguard__callback c,
                                                           uint64_t subject)
{
    struct rguard__thread *t = rguard__self();
    struct rguard__calls *calls = &g->entry.calls;
    struct rguard__call_scope scope = {g, c, t->callback, t->calling, false};
    const bool is_frequent = c <= RGUARD__CALLBACK_DIGEST || c == RGUARD__CALLBACK_PREFETCH;
    /* An apply has prepared its own thread. */
    if (!is_frequent || t->applying == NULL) {
        rguard__call_prepare_thread(g, c);
    }
    if (!is_frequent || rguard__writes_ahead(g, RGUARD__TASK_ENTRY)) {
        scope.is_written = rguard__ends_call_begins(&g->ends, (struct rguard__call){c, subject});
    }
    __atomic_store_n(&calls->subject[c], subject, __ATOMIC_RELAXED);
    __atomic_store_n(&calls->serial[c], (calls->serial[c] + 2) | 1, __ATOMIC_RELEASE);
    t->callback = c;
    t->calling = &g->entry;
    return scope;
}

static inline void rguard__call_end(const struct rguard__call_scope *scope)
{
    struct rguard__thread *t = rguard__self();
    uint32_t *serial = &scope->guard->entry.calls.serial[scope->callback];
    t->calling = scope->outer;
    t->callback = scope->outer_callback;
    __atomic_store_n(serial, (*serial | 1) + 1, __ATOMIC_RELEASE);
    if (scope->is_written) {
        rguard__call_write_end(scope->guard, scope->callback);
    }
}

/* Evaluates @expression as the callback RGUARD__CALLBACK_@name for @subject, under the apply guard @g. */
#define RGUARD__CALL(g, name, subject, expression)                                                 \
    __extension__({                                                                                \
        __attribute__((cleanup(rguard__call_end), unused)) const struct rguard__call_scope call_ = \
            rguard__call_begin(g, RGUARD__CALLBACK_##name, subject);                               \
        expression;                                                                                \
    })

#endif
