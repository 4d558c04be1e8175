/* SPDX-License-Identifier: Apache-2.0 */
/* Records the start and the end of each process. One that crashes or is killed records nothing, so
 * the next one does that for it:
 *
 *     started ... stopped                  a clean stop
 *     started ... ended                    the library has ended or restarted the process
 *     started ... crash, started           the last process has left a crash file
 *     started ... unclean_end, started     it has left none */
#include "raftlog/history/history.h"

#include "guard/violation/report.h"
#include "guard/violation/restart.h"

#include <inttypes.h>
#include <signal.h>
#include <time.h>

void rguard__life_open(struct rguard_node *node, const char *dir)
{
    node->env.recorder = rguard__recorder_open(dir);
    node->owns_recorder = true;
    if (node->env.recorder == NULL) {
        rguard__say(node, RGUARD_LOG_WARN,
                    "this process keeps no history, for lack of memory or a thread");
    }
}

static void add_call(struct rguard_text *t, struct rguard__call call)
{
    if (call.callback != RGUARD__CALLBACK_NONE) {
        rguard__text_add(t, " in %s", rguard__callback_name(call.callback));
    }
    if (rguard__callback_task(call.callback) == RGUARD__TASK_ENTRY && call.subject != 0) {
        rguard__text_add(t, " of entry %" PRIu64, call.subject);
    }
}

static void describe_crash(const struct rguard_node *node, const struct rguard__crash *crash,
                           struct rguard__call call, struct rguard_text *t)
{
    const struct rguard_violation *v = &crash->v;
    const int64_t ago = crash->magic != 0 ? time(NULL) - node->last_violation.time : 0;
    rguard__text_add(t, "its process has crashed");
    add_call(t, call);
    if (ago > 2) {
        rguard__text_add(t, ", %" PRId64 " s before this start", ago);
    }
    if (rguard__is_null_dereference(v)) {
        rguard__text_add(t, ": a null pointer dereference");
    } else if (v->kind == RGUARD_V_TIMEOUT) {
        rguard__text_add(t, ": the call has not returned in time");
    } else if (v->kind == RGUARD_V_SIGNAL && v->signo == SIGABRT) {
        rguard__text_add(t, ": an abort");
    } else if (v->kind == RGUARD_V_SIGNAL) {
        rguard__text_add(t, ": %s", rguard__signal_words(v->signo));
    } else if (v->kind != RGUARD_V_NONE) {
        rguard__text_add(t, ": a violation of the kind %s", rguard_violation_kind_name(v->kind));
    }
    if (crash->names[0] != '\0') {
        rguard__text_add(t, ", in %s", crash->names);
    }
}

/* A process that has written no entry leaves its log clean, so only the history shows that it was killed. */
static bool has_vanished(const struct rguard_node *node)
{
    struct rguard_recorder *h = node->env.recorder;
    const uint64_t started = rguard__recorder_newest(h, "started");
    return node->owns_recorder && started > rguard__recorder_newest(h, "stopped") &&
           started > rguard__recorder_newest(h, "ended") &&
           started > rguard__recorder_newest(h, "start_failed") &&
           (rguard__recorder_was_intact(h) || !node->follows_clean_close);
}

/* Returns true if the last process has ended in a way that this one may repeat at once. Of a host's groups, only the one at fault says so. */
static bool record_last_end(const struct rguard_node *node, const struct rguard__crash *crash,
                            struct rguard__end end)
{
    const struct rguard__call call = end.count > 0
                                         ? (struct rguard__call){end.callback, end.subject}
                                         : (struct rguard__call){crash->callback, crash->subject};
    char text[RGUARD_RECORD_TEXT], quoted[6 * RGUARD_RECORD_TEXT];
    struct rguard_text t = {text, sizeof text, 0};
    const bool has_crashed =
        crash->flags != 0 && (node->owns_recorder || call.callback != RGUARD__CALLBACK_NONE);
    if (has_crashed) {
        describe_crash(node, crash, call, &t);
    } else if (end.count > 0 || has_vanished(node)) {
        rguard__text_add(&t, "its process has ended");
        add_call(&t, call);
        rguard__text_add(
            &t, crash->magic != 0
                    ? " by a signal from outside: it was killed, as by a supervisor's watchdog"
                    : " without a stop: it was killed, has called exit(), or has lost its machine");
    } else {
        return false;
    }
    const char *code = has_crashed ? "crash" : "unclean_end";
    if (has_crashed || end.count > 0) { /* The log has these already. */
        rguard__incident(node, code, "%s", text);
    } else {
        rguard__say_as(node, code, RGUARD_LOG_WARN, "%s", text);
    }
    rguard__text_quote(&(struct rguard_text){quoted, sizeof quoted, 0}, text);
    rguard__event(node, "last_end", "\"code\":\"%s\",\"text\":%s", code, quoted);
    return has_crashed || end.count > 0;
}

void rguard__life_was_stopped(const struct rguard_node *node, struct rguard__call call)
{
    if (call.callback == RGUARD__CALLBACK_NONE) {
        return;
    }
    rguard__say_as(node, "stopped", RGUARD_LOG_WARN,
                   "its last process was stopped in %s; if a supervisor has done that, the load "
                   "hangs or needs a longer timeout",
                   rguard__callback_name(call.callback));
    /* This process may hang in the same call. */
    if (node->env.recorder != NULL) {
        rguard__recorder_start(node->env.recorder);
        rguard__recorder_flush(node->env.recorder);
    }
}

void rguard__life_begins(const struct rguard_node *node, const struct rguard__crash *crash,
                         struct rguard__end end)
{
    if (node->env.recorder == NULL) {
        return;
    }
    const bool may_recur = record_last_end(node, crash, end);
    if (node->owns_recorder) {
        rguard__incident(
            node, "started",
            "it starts%s, with release %s and engine version %" PRIu64 ", in build %016" PRIx64,
            rguard__history()->restarts > 0 ? " again in place" : "", rguard_version(),
            node->opt.engine != NULL ? (uint64_t)node->opt.engine->version : 0, node->build);
    }
    if (may_recur) {
        rguard__recorder_start(node->env.recorder);
        rguard__recorder_flush(node->env.recorder);
    }
}

int rguard__life_fails(const struct rguard_node *node, int error, const char *why)
{
    rguard__engine_lines_flush(node);
    rguard__incident(node, "start_failed", "its start has failed: %s",
                     why != NULL ? why : rguard_strerror(error));
    rguard__recorder_start(node->env.recorder);
    rguard__recorder_flush(node->env.recorder);
    return error;
}

static bool has_failed_to_start(const struct rguard_node *node)
{
    struct rguard_recorder *h = node->env.recorder;
    struct rguard_trouble_record r;
    const uint64_t failed = rguard__recorder_newest(h, "start_failed");
    return failed > rguard__recorder_newest(h, "started") &&
           rguard__recorder_next(h, failed - 1, &r) && r.group == node->opt.group;
}

void rguard__life_close(struct rguard_node *node)
{
    rguard__engine_lines_close(node);
    if (node->owns_recorder) {
        if (!has_failed_to_start(node)) {
            rguard__incident(node, "stopped", "it has been shut down");
        }
        rguard__recorder_close(node->env.recorder);
    }
    node->env.recorder = NULL;
}
