/* SPDX-License-Identifier: Apache-2.0 */
/* Runs a command that acts on a cluster. It asks all members, lets the command take a step, and
 * repeats that until the command has an exit code or the time is up.
 *
 * Invariant: a timeout says that nothing has changed only if no node can have accepted a request. */
#include "raftlog/tool/status/status.h"

#include <string.h>
#include <unistd.h>
#include <uv.h>

#define ASK_MS   1500u /* The members get this long for each answer. */
#define PAUSE_MS 100u

static int look(struct st_operation *op, st_step *step);

int st_operate(const struct st_options *o, st_step *step)
{
    static struct st_operation op; /* It is too large for the stack. */
    int code;
    op.o = o;
    const uint64_t deadline_ms = uv_hrtime() / 1000000 + o->timeout_ms;
    while ((code = look(&op, step)) == ST_GO_ON && uv_hrtime() / 1000000 < deadline_ms) {
        usleep(PAUSE_MS * 1000);
    }
    if (o->json && !op.answered && (code == ST_GO_ON || code == ST_EXIT_FAILED)) {
        st_print_list(stdout, o, &op.diagnosis);
    }
    if (code != ST_GO_ON) {
        return code;
    }
    if (op.is_refusal && !op.sent) {
        return st_complain(o, ST_EXIT_REFUSED, "refused", op.waits_for);
    }
    return op.sent ? st_complain(o, ST_EXIT_UNKNOWN, "the outcome is not known", op.waits_for)
                   : st_complain(o, ST_EXIT_TIMEOUT, "timed out, and nothing has changed",
                                 op.waits_for);
}

int st_wait_for(struct st_operation *op, const char *what)
{
    snprintf(op->waits_for, sizeof op->waits_for, "%s", what);
    op->is_refusal = false;
    return ST_GO_ON;
}

int st_request(struct st_operation *op, const struct st_reply *to,
               struct rguard_status_request request, const char **said)
{
    const struct st_node *asked = op->survey.nodes, *node = &op->answer.nodes[0];
    while (&asked->reply != to) {
        asked++;
    }
    request.group = op->o->group;
    request.cluster = to->cluster;
    request.term = to->term;
    if (!st_ask_one(op->o, ASK_MS, asked->address, &request, &op->answer)) {
        *said = "the key or the certificates cannot be used";
        return RGUARD_EBUSY;
    }
    if (node->outcome != ST_ANSWERED || node->reply.result == UINT64_MAX) {
        const bool was_answered = node->nonce != 0;
        op->sent = op->sent || (node->outcome != ST_DOWN && !was_answered);
        *said = node->outcome != ST_ANSWERED ? node->why : "the member is closing";
        return RGUARD_EBUSY;
    }
    const int rv = node->reply.result <= INT32_MAX ? -(int)node->reply.result : RGUARD_EPROTO;
    *said = node->reply.said[0] != '\0' ? node->reply.said : rguard_strerror(rv);
    if (rv == 0) {
        op->sent = true;
        op->term = to->term;
    }
    return rv == RGUARD_ENOTLEADER || rv == RGUARD_ESTATE ? RGUARD_EBUSY : rv;
}

/* Tells whether the diagnosis is of another cluster than the operator has named, or than before. */
static bool is_ambiguous(const struct st_operation *op)
{
    const uint64_t cluster = op->diagnosis.cluster;
    for (unsigned i = 0; i < op->survey.n; i++) {
        const struct st_node *node = &op->survey.nodes[i];
        if (node->is_given && node->outcome == ST_ANSWERED && node->reply.cluster != 0 &&
            cluster != 0 && node->reply.cluster != cluster) {
            return true;
        }
    }
    return op->cluster != 0 && cluster != 0 && op->cluster != cluster;
}

static bool may_answer_later(const struct st_options *o, const struct st_node *node)
{
    return node->outcome == ST_SILENT || (o->founds && node->outcome == ST_DOWN);
}

static int look(struct st_operation *op, st_step *step)
{
    const struct st_options *o = op->o;
    const struct st_diagnosis *d = &op->diagnosis;
    if (!st_ask_all(o, ASK_MS, &op->survey)) {
        return op->sent ? ST_EXIT_UNKNOWN : ST_EXIT_FAILED;
    }
    if (!st_diagnose(&op->survey, &op->diagnosis)) {
        const bool hopeless = !op->answered && !may_answer_later(o, &op->survey.nodes[0]);
        return hopeless ? st_complain_of_silence(o, &op->survey)
                        : st_wait_for(op, "no member answers");
    }
    if (d->of_hosts && !o->founds) {
        return st_complain(o, ST_EXIT_USAGE, "--group", "is needed for a multi-Raft host");
    }
    if (is_ambiguous(op)) {
        return st_complain(o, op->sent ? ST_EXIT_UNKNOWN : ST_EXIT_REFUSED, "refused",
                           "nodes of two clusters answer; see the status");
    }
    op->answered = true;
    op->cluster = d->cluster != 0 ? d->cluster : op->cluster;
    return step(op);
}
