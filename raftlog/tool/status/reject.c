/* SPDX-License-Identifier: Apache-2.0 */
/* Has the cluster apply an entry as nothing:
 *
 *     ask all members -> the leader calls rguard_reject() -+- refused
 *            ^                                             +- accepted: wait until it has applied
 *            +---------------------------------------------+- busy, no answer, or another leader
 *
 * Invariant: success is reported only once a leader has got past the entry. A request may be
 * repeated, because it names its entry and so cannot reject another. */
#include "raftlog/tool/status/status.h"

#include <errno.h>
#include <inttypes.h>

/* Tells whether the entry blocks a member that follows the leader, and so will hear of a decision. */
static bool blocks_any(const struct st_operation *op)
{
    for (unsigned i = 0; i < op->diagnosis.n_members; i++) {
        const struct st_reply *reply = op->diagnosis.members[i].reply;
        if (reply != NULL && reply->blocked == op->o->index &&
            reply->leader == op->diagnosis.leader->id) {
            return true;
        }
    }
    return false;
}

/* Tells whether a member has restarted for the entry, and so will soon report on it. */
static bool any_returns_to_entry(const struct st_operation *op)
{
    for (unsigned i = 0; i < op->diagnosis.n_members; i++) {
        const struct st_reply *reply = op->diagnosis.members[i].reply;
        if (reply != NULL && reply->failing == op->o->index) {
            return true;
        }
    }
    return false;
}

static int send_request(struct st_operation *op, const struct st_reply *leader)
{
    const struct st_options *o = op->o;
    const struct rguard_status_request request = {
        .kind = RGUARD_STATUS_REJECT, .index = o->index, .force = o->force};
    const char *said;
    const int rv = st_request(op, leader, request, &said);
    /* A new leader may not have come to the entry yet. */
    const bool early = rv == -ENOENT && leader->applied < o->index &&
                       (op->sent || blocks_any(op) || leader->failing == o->index);
    if (rv == 0) {
        st_print_escaped(stdout, said);
        putchar('\n');
        fflush(stdout);
        return st_wait_for(op, "the decision has not been committed yet");
    }
    if (early || rv == RGUARD_EBUSY || (rv == RGUARD_EREFUSED && any_returns_to_entry(op))) {
        const int code = st_wait_for(op, said);
        op->is_refusal = rv == RGUARD_EREFUSED;
        return code;
    }
    st_complain(o, 0, "refused", said);
    if (rv == RGUARD_EREFUSED && !o->force) {
        st_complain(o, 0, "advice",
                    "wait for a member that reloads its state, and start any other that has not "
                    "answered; or fix the engine, or accept the risk with --force, which a crash "
                    "on another thread, an _exit() or a kill always needs");
    }
    return op->sent ? ST_EXIT_UNKNOWN : ST_EXIT_REFUSED;
}

int st_reject(struct st_operation *op)
{
    const struct st_options *o = op->o;
    if (op->diagnosis.leader == NULL) {
        return st_wait_for(op, "the cluster has no leader");
    }
    const struct st_reply *leader = op->diagnosis.leader->reply;
    if (leader == NULL) {
        return st_wait_for(op, "the leader does not answer");
    }
    if (op->sent && leader->applied >= o->index && leader->blocked != o->index) {
        if (blocks_any(op)) {
            return st_wait_for(op, "the leader is past the entry, but another member is not");
        }
        printf("entry %" PRIu64 " no longer blocks the cluster\n", o->index);
        if (leader->blocked != 0) {
            printf("entry %" PRIu64 " blocks it now\n", leader->blocked);
        }
        return 0;
    }
    return op->term == leader->term ? ST_GO_ON : send_request(op, leader);
}
