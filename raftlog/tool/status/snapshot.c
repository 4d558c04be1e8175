/* SPDX-License-Identifier: Apache-2.0 */
/* Has the members take a snapshot, in the order of their ids. A request is repeated, under one
 * number, until the member has its result.
 *
 * Invariant: the next member is asked only when the previous one has finished or was down before, so that a
 * majority is not slowed down at once, nor ended by a snapshot that crashes. */
#include "raftlog/tool/status/status.h"

#include <errno.h>
#include <inttypes.h>
#include <string.h>
#include <uv.h>

static struct
{
    uint64_t number; /* Every request of this run has this number. */
    uint64_t
        last_id;    /* The members up to this one have been dealt with; UINT64_MAX ends the run. */
    uint64_t nonce; /* The process with this nonce has been asked for the next snapshot, or 0. */
    int code;       /* This is the exit code so far. */
} run;

static int ask_member(struct st_operation *op, const struct st_member *m);

int st_snapshot(struct st_operation *op)
{
    const struct st_diagnosis *d = &op->diagnosis;
    const uint64_t only = op->o->snapshot_id;
    run.number = run.number != 0 ? run.number : uv_hrtime();
    for (const struct st_member *m = d->members; m < d->members + d->n_members; m++) {
        if (m->id <= run.last_id || (only != 0 && m->id != only) || strcmp(m->role, "none") == 0) {
            continue;
        }
        const int code = ask_member(op, m);
        if (code == ST_GO_ON || run.last_id == UINT64_MAX) {
            return code;
        }
        run.last_id = m->id;
        run.code = code != 0 ? code : run.code;
        op->term = run.nonce = 0;
    }
    return run.last_id != 0
               ? run.code
               : st_complain(op->o, ST_EXIT_REFUSED, "refused", "there is no such member");
}

static uint64_t nonce_of(const struct st_operation *op, const struct st_reply *reply)
{
    const struct st_node *node = op->survey.nodes;
    while (&node->reply != reply) {
        node++;
    }
    return node->nonce;
}

static int ask_member(struct st_operation *op, const struct st_member *m)
{
    const struct rguard_status_request request = {.kind = RGUARD_STATUS_SNAPSHOT,
                                                  .index = run.number};
    const char *said;
    char who[64];
    snprintf(who, sizeof who, "no snapshot of member %" PRIu64, m->id);
    if (strcmp(m->state, "old") == 0) {
        return st_complain(op->o, ST_EXIT_REFUSED, who, "it runs a release before 0.9");
    }
    /* An engine may keep its loop busy for as long as it makes the snapshot. */
    if (op->term != 0 && strcmp(m->state, "hung") == 0) {
        return ST_GO_ON;
    }
    /* A new process would take the request for a new one, and perhaps crash again. */
    const uint64_t nonce = m->reply != NULL ? nonce_of(op, m->reply) : 0;
    if (run.nonce != 0 && nonce != run.nonce) {
        run.last_id = UINT64_MAX;
        return st_complain(op->o, ST_EXIT_REFUSED, who,
                           "it has gone down meanwhile, perhaps by a crash of the snapshot, so no "
                           "further member is asked");
    }
    if (m->reply == NULL) {
        return st_complain(op->o, ST_EXIT_REFUSED, who, m->state);
    }
    run.nonce = nonce;
    const int rv = st_request(op, m->reply, request, &said);
    if (rv == -EINPROGRESS || rv == RGUARD_EBUSY) {
        op->sent = true;
        op->term = m->reply->term;
        return st_wait_for(op, said);
    }
    if (rv != 0) {
        return st_complain(op->o, ST_EXIT_REFUSED, who, said);
    }
    st_print_escaped(stdout, said);
    putchar('\n');
    fflush(stdout);
    return 0;
}
