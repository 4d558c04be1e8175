/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the beginning and the end of each trouble, by looking at the node's own status twice a second.
 *
 * Invariant: within one process, each beginning and each end gives one log line, one event and one
 * record, and an end follows its beginning. */
#include "raftlog/history/history.h"

#include "guard/support/support.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#define LOOK_MS 500u
/* So many ms without a tick are recorded. Only the groups of a host may rest. */
#define STILL_MS 2500u
/* A trouble of the severity info is announced after this many ms, so that a start or an election has none. */
#define PATIENCE_MS 1000u
/* A load is announced after this many ms, and as a warning, since it explains why a start does not end. */
#define LONG_LOAD_MS 5000u

#define FOR_EACH_PLACE(t, w) \
    for (struct rguard_watched *t = (w)->troubles; t < (w)->troubles + RGUARD_WATCHED; t++)

struct look
{
    struct rguard_trouble_watch *watch;
    const struct rguard_node *node;
};

static bool is_load(const struct rguard_trouble *row)
{
    return strcmp(row->code, "loading") == 0;
}

static void announce(const struct rguard_node *node, const struct rguard_trouble *row,
                     enum rguard_record_phase phase, const char *text)
{
    static const int levels[RGUARD_SEVERITIES] = {RGUARD_LOG_INFO, RGUARD_LOG_WARN,
                                                  RGUARD_LOG_ERROR};
    struct rguard_trouble_record r = {
        .member = node->opt.id, .group = node->opt.group, .phase = phase};
    const char *verb = rguard__record_phase_name(phase);
    char quoted[6 * RGUARD_RECORD_TEXT];
    snprintf(r.code, sizeof r.code, "%s", row->code);
    snprintf(r.text, sizeof r.text, "%s", text);
    rguard__recorder_add(node->env.recorder, &r, "");
    /* Whoever has seen the beginning at some level is to see the end too. */
    const int level = is_load(row) ? RGUARD_LOG_WARN : levels[row->severity];
    rguard__say_as(
        node, NULL,
        phase == RGUARD_RECORD_ENDS && level == RGUARD_LOG_ERROR ? RGUARD_LOG_WARN : level,
        "trouble %s %s: %s", row->code, verb, text);
    rguard__text_quote(&(struct rguard_text){quoted, sizeof quoted, 0}, r.text);
    rguard__event(node, "trouble",
                  "\"code\":\"%s\",\"phase\":\"%s\",\"severity\":\"%s\",\"text\":%s", row->code,
                  verb, rguard__severity_name(row->severity), quoted);
}

static const struct rguard_trouble *lasting(const char *code)
{
    const struct rguard_trouble *row = rguard__trouble(code);
    return row != NULL && row->kind == RGUARD_TROUBLE_LASTS ? row : NULL;
}

/* Returns the place of a trouble, which is new if it had none, or NULL if all are taken. */
static struct rguard_watched *place_of(struct rguard_trouble_watch *w,
                                       const struct rguard_trouble *row, uint64_t peer)
{
    struct rguard_watched *vacant = NULL;
    FOR_EACH_PLACE (t, w) {
        if (t->row == row && t->peer == peer) {
            return t;
        }
        vacant = vacant == NULL && t->row == NULL ? t : vacant;
    }
    if (vacant != NULL) {
        *vacant = (struct rguard_watched){.row = row, .peer = peer, .since_ms = w->looked_ms};
    }
    return vacant;
}

/* The groups of a host would each repeat its routine troubles, such as a peer that is away. */
static void see(void *look, const char *code, const char *text)
{
    const struct look *l = look;
    const struct rguard_trouble *row = lasting(code);
    const bool is_routine = row != NULL && row->severity == RGUARD_SEVERITY_INFO;
    if (row == NULL || (is_routine && !l->node->owns_recorder)) {
        return;
    }
    const char *member = strstr(text, "member ");
    struct rguard_watched *t = place_of(
        l->watch, row, member != NULL ? strtoull(member + strlen("member "), NULL, 10) : 0);
    if (t == NULL) {
        return;
    }
    t->is_seen = true;
    snprintf(t->text, sizeof t->text, "%s", text);
    const uint64_t patience_ms = is_load(row) ? LONG_LOAD_MS : is_routine ? PATIENCE_MS : 0;
    if (!t->is_announced && l->watch->looked_ms - t->since_ms >= patience_ms) {
        t->is_announced = true;
        announce(l->node, row, RGUARD_RECORD_BEGINS, text);
    }
}

static void announce_end(const struct rguard_node *node, const struct rguard_watched *t,
                         uint64_t now)
{
    char text[RGUARD_RECORD_TEXT];
    snprintf(text, sizeof text, "over after %" PRIu64 " s; last seen as: %s",
             (now - t->since_ms + 500) / 1000, t->text);
    announce(node, t->row, RGUARD_RECORD_ENDS, text);
}

void rguard__troubles_watch(struct rguard_trouble_watch *w, const struct rguard_node *node,
                            rguard_describer *describe, rguard_replica *replica)
{
    if (node->env.recorder == NULL || rguard__is_closing(node)) {
        return;
    }
    const uint64_t now = rguard__clock_ns(CLOCK_MONOTONIC) / 1000000;
    if (now - w->looked_ms < LOOK_MS) {
        return;
    }
    if (node->owns_recorder && w->looked_ms != 0 &&
        now - w->looked_ms > STILL_MS + node->opt.heartbeat_ms) {
        rguard__incident(node, "stall",
                         "its event loop has stood still for about %" PRIu64
                         " s, in a callback or a paused process",
                         (now - w->looked_ms) / 1000);
    }
    w->looked_ms = now;
    rguard__recorder_start(node->env.recorder);
    rguard__recorder_tick(node->env.recorder);
    describe(replica,
             &(struct rguard_status_reply){
                 .brief = !node->owns_recorder, .see = see, .user = &(struct look){w, node}});
    FOR_EACH_PLACE (t, w) {
        if (t->row != NULL && !t->is_seen && t->is_announced) {
            announce_end(node, t, now);
        }
        t->row = t->is_seen ? t->row : NULL;
        t->is_seen = false;
    }
}

void rguard__contact_watch(struct rguard_trouble_watch *w, const struct rguard_node *node,
                           bool hears, uint64_t stored, uint64_t committed)
{
    /* The groups of a host share one history, which has room for one contact. */
    if (!node->owns_recorder) {
        return;
    }
    const uint64_t now = rguard__clock_ns(CLOCK_MONOTONIC) / 1000000;
    if (now - w->contact_ms >= RGUARD_CONTACT_MS || hears != w->hears) {
        /* What a node knew before it heard a quorum may be of any age. */
        const uint64_t due = w->hears ? w->committed : committed;
        rguard__recorder_contact(node->env.recorder, hears && stored >= due);
        w->contact_ms = now;
        w->committed = committed;
        w->hears = hears;
    }
}

static void mark(void *has, const char *code, const char *text)
{
    size_t n;
    const struct rguard_trouble *row = lasting(code);
    (void)text;
    if (row != NULL) {
        ((bool *)has)[row - rguard__troubles(&n)] = true;
    }
}

void rguard__troubles_now(rguard_describer *describe, rguard_replica *replica,
                          bool has[RGUARD_MAX_TROUBLES])
{
    memset(has, 0, RGUARD_MAX_TROUBLES * sizeof *has);
    describe(replica, &(struct rguard_status_reply){.see = mark, .user = has});
}
