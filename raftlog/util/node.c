/* SPDX-License-Identifier: Apache-2.0 */
/* What any part asks of its node: a line in the program's log, the time, a timer, the end. */
#include "raftlog/util/support.h"

#include "guard/violation/crash.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

void rguard__say(const struct rguard_node *node, int level, const char *fmt, ...)
{
    char line[768];
    va_list args;
    if (node->opt.log == NULL) {
        return;
    }
    va_start(args, fmt);
    vsnprintf(line, sizeof line, fmt, args);
    va_end(args);
    node->opt.log(node->opt.log_user, level, line);
}

/* It reads the program's file: not where a rewind is about to take microseconds. */
static void say_where(const struct rguard_node *node, const struct rguard_violation *v)
{
    char names[RGUARD__NAMES_BYTES];
    const bool rewinds = v->class_ == RGUARD_CLASS_PRECISE && v->repeat == 0 &&
                         node->opt.policy == RGUARD_POLICY_REWIND;
    if (v->n_frames > 0 && !rewinds && node->seams.die == NULL) {
        rguard__names(v->frames, v->n_frames, names);
        rguard__say(node, RGUARD_LOG_ERROR, "that was in %s", names);
    }
}

void rguard__say_violation(struct rguard_node *node, const struct rguard_violation *v)
{
    char text[512], json[RGUARD_EVENT_BYTES];
    rguard_violation_text(v, text, sizeof text);
    rguard__say(node, RGUARD_LOG_ERROR, "%s", text);
    if (rguard_violation_advice(v, text, sizeof text) > 0) {
        rguard__say(node, RGUARD_LOG_ERROR, "%s", text);
    }
    say_where(node, v);
    rguard_violation_json(v, json, sizeof json);
    rguard__event(node, "violation", "\"violation\":%s", json);
    node->violations[v->kind < RGUARD_KINDS ? v->kind : RGUARD_V_NONE]++;
}

int rguard__fail(char *errmsg, size_t cap, int rv, const char *fmt, ...)
{
    va_list args;
    if (errmsg != NULL && cap > 0) {
        va_start(args, fmt);
        vsnprintf(errmsg, cap, fmt, args);
        va_end(args);
    }
    return rv;
}

int rguard__take_struct(void *out, size_t size, const void *in, size_t least)
{
    size_t given;
    memcpy(&given, in, sizeof given);
    if (given < least || given > 4096) {
        return -EINVAL;
    }
    memcpy(out, in, given < size ? given : size);
    for (size_t i = size; i < given; i++) {
        if (((const char *)in)[i] != 0) {
            return RGUARD_EUNSUPPORTED;
        }
    }
    return 0;
}

void rguard__node_die(struct rguard_node *node, const char *why)
{
    node->last_words(node, why);
    rguard__crash_aloud(false); /* all has been said */
    abort();
}

uint64_t rguard__now(const struct rguard_node *node)
{
    return node->net->now_ms(node->channel);
}

void rguard__arm(const struct rguard_node *node, enum rguard_timer which, uint64_t ms)
{
    node->net->arm(node->channel, which, ms);
}

void rguard__disarm(const struct rguard_node *node, enum rguard_timer which)
{
    node->net->disarm(node->channel, which);
}

void rguard__tell(const struct rguard_node *node, uint64_t peer, uint16_t type, void *body,
                  size_t len)
{
    (void)node->net->send(node->channel, peer, type, &(struct iovec){body, len}, 1, NULL, NULL);
}

bool rguard__heals(const struct rguard_node *node)
{
    return node->seams.open_ruin != NULL && node->opt.repair == RGUARD_REPAIR_AUTO;
}

bool rguard__is_healing(const struct rguard_node *node)
{
    return node->ladder == RGUARD_LADDER_REPAIRING || node->ladder == RGUARD_LADDER_RESYNCING;
}

bool rguard__is_silent(const struct rguard_node *node)
{
    return node->muted && !rguard__is_healing(node);
}

bool rguard__is_learner(const struct rguard_node *node)
{
    return node->member.returning != 0 && !RGUARD_TEST_OFF("learner");
}

uint64_t rguard__log_begins(const struct rguard_node *node)
{
    uint64_t first = rguard_wal_first_index(node->wal);
    return first != 0 ? first : rguard_wal_last_index(node->wal) + 1;
}
