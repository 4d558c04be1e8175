/* SPDX-License-Identifier: Apache-2.0 */
/* Finds out from a node's files whether it has saved a snapshot, and from its trace whether it has
 * loaded one. A program may filter its log, which is therefore searched only for failures. */
#include <err.h>
#include <stdio.h>
#include <string.h>

#include "supervisor.h"

#define NOT_MADE   "engine made no snapshot: "
#define NOT_STORED " not stored: "
/* An engine may answer "not now", so a node cannot save only when it has failed this often. */
#define SAVE_TRIES 3u
/* RGUARD_TRACE_ROLLED_BACK has this in its field b when a start has loaded the state. */
#define BY_A_START 3u
/* A start from the empty state has applied only the first configuration, which has this index. */
#define EMPTY_INDEX 1u

/* A snapshot that the replica itself has given up is no failure. */
static unsigned failed_saves(const struct cv_cluster *c, unsigned id)
{
    const unsigned given_up = cv_cluster_count(c, id, NOT_STORED "given up");
    return cv_cluster_count(c, id, NOT_MADE) + cv_cluster_count(c, id, NOT_STORED) - given_up;
}

void cv_await_snapshots(struct cv_supervisor *s)
{
    const struct cv_cluster *c = s->cluster;
    for (unsigned id = 1; id <= c->n; id++) {
        CV_AWAIT(
            s, s->exits != 0 || cv_snapshot_bytes(c, id) != 0 || failed_saves(c, id) >= SAVE_TRIES,
            cv_recovery_timeout_ms(s));
        if (s->error != 0 || s->exits != 0 || cv_snapshot_bytes(c, id) != 0) {
            continue;
        }
        char why[200] = "it must heed --snapshot-threshold";
        s->cannot_save = failed_saves(c, id) != 0;
        if (s->cannot_save && !cv_cluster_said(c, id, NOT_MADE, false, why, sizeof why)) {
            (void)cv_cluster_said(c, id, "snapshot at index ", false, why, sizeof why);
        }
        if (!s->cannot_save && cv_cluster_count(c, id, "no peer has the entry") != 0) {
            snprintf(why, sizeof why,
                     "its peers lag too far to confirm one; lower --rate, or raise --election");
        }
        warnx("%s: node %u has stored no snapshot: %s", s->fault->name, id, why);
        s->error = -1;
    }
}

/* Returns the record of the first load in the last start among @e, or NULL. */
static const struct rguard_trace_record *load_at_start(const struct cv_events *e)
{
    const struct rguard_trace_record *load = NULL;
    for (size_t i = e->n; i > 0 && e->v[i - 1].event != RGUARD_TRACE_START; i--) {
        if (e->v[i - 1].event == RGUARD_TRACE_ROLLED_BACK && e->v[i - 1].b == BY_A_START) {
            load = &e->v[i - 1];
        }
    }
    return load;
}

/* Returns true if node @id has not loaded its snapshot, and copies the reason to @why. */
static bool has_not_loaded(const struct cv_supervisor *s, unsigned id, char *why, size_t cap)
{
    static const char *const signs[] = {"engine refused the snapshot", "is loaded with ",
                                        "snapshot at 0, log "};
    const struct cv_cluster *c = s->cluster;
    for (size_t i = 0; i < sizeof signs / sizeof *signs; i++) {
        if (cv_cluster_said(c, id, signs[i], false, why, cap)) {
            return true;
        }
    }
    if (cv_cluster_said(c, id, "the engine's state at entry ", false, why, cap) &&
        strstr(why, " is kept") != NULL) {
        return true;
    }
    const struct rguard_trace_record *load = load_at_start(&s->t->ev[id - 1]);
    snprintf(why, cap, "its trace shows %s",
             load != NULL ? "a start from the empty state" : "no load");
    return load == NULL || load->index <= EMPTY_INDEX;
}

void cv_evidence_loads(struct cv_supervisor *s)
{
    char why[140];
    for (unsigned id = 1; id <= s->t->nodes && s->t->load_error[0] == '\0'; id++) {
        if (has_not_loaded(s, id, why, sizeof why)) {
            snprintf(s->t->load_error, sizeof s->t->load_error,
                     "node %u has not loaded its snapshot: %s", id, why);
        }
    }
}
