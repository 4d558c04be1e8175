/* SPDX-License-Identifier: Apache-2.0 */
/* Founds a cluster, or its multi-Raft hosts. One node is asked, and judges its peers by itself. The request is
 * repeated, because it lapses if a first member restarts.
 *
 * Invariant: no request is sent once any node has shown a cluster. */
#include "raftlog/tool/status/status.h"

#include <errno.h>
#include <inttypes.h>
#include <string.h>

static int found_hosts(struct st_operation *op);

/* Waits for @what, and says so once, because a member may be down or its address mistyped. */
static int await(struct st_operation *op, const char *what)
{
    if (!op->sent && strcmp(what, op->waits_for) != 0) {
        st_complain(op->o, 0, "waiting", what);
    }
    return st_wait_for(op, what);
}

static int send_request(struct st_operation *op)
{
    const struct st_node *node = op->survey.nodes;
    const char *said;
    /* The operator's addresses come first, and some node has answered. */
    while (node->outcome != ST_ANSWERED) {
        node++;
    }
    const int rv = st_request(op, &node->reply,
                              (struct rguard_status_request){.kind = RGUARD_STATUS_FOUND}, &said);
    if (rv == 0) {
        return st_wait_for(op, "not all first members have founded it yet; see their logs");
    }
    /* A node that has a cluster without an id is in its first election, which the next look may show. */
    if (rv == RGUARD_EBUSY || rv == -EEXIST) {
        return await(op, said);
    }
    return st_complain(op->o, op->sent ? ST_EXIT_UNKNOWN : ST_EXIT_REFUSED, "refused", said);
}

int st_found(struct st_operation *op)
{
    char what[80];
    if (op->diagnosis.of_hosts) {
        return found_hosts(op);
    }
    if (op->cluster == 0) {
        return send_request(op);
    }
    if (!op->sent) {
        snprintf(what, sizeof what, "cluster %016" PRIx64 " exists already; nothing has changed",
                 op->cluster);
        return st_complain(op->o, ST_EXIT_REFUSED, "refused", what);
    }
    /* A follower's word will do, since the operator may reach only one node, as through a tunnel. */
    for (const struct st_node *n = op->survey.nodes; n < op->survey.nodes + op->survey.n; n++) {
        if (n->outcome == ST_ANSWERED && n->reply.cluster == op->cluster && n->reply.leader != 0) {
            printf("found: done; member %" PRIu64 " leads cluster %016" PRIx64 "\n",
                   n->reply.leader, op->cluster);
            return 0;
        }
    }
    return st_wait_for(op, "the cluster has no leader");
}

/* A host knows only those with which it shares a group. The survey has all, so they are judged here too. */
static int found_hosts(struct st_operation *op)
{
    const struct st_diagnosis *d = &op->diagnosis;
    const struct st_member *absent = NULL, *founded = NULL, *waiting = NULL;
    char what[RGUARD_MAX_ADDRESS + 80];
    for (const struct st_member *m = d->members; m < d->members + d->n_members; m++) {
        *(m->reply == NULL ? &absent : m->reply->unfounded != 0 ? &waiting : &founded) = m;
    }
    if (founded != NULL && !op->sent) {
        snprintf(what, sizeof what, "host %" PRIu64 " is founded already; nothing has changed",
                 founded->id);
        return st_complain(op->o, ST_EXIT_REFUSED, "refused", what);
    }
    if (absent != NULL) {
        snprintf(what, sizeof what, "host %" PRIu64 " at %s has not answered", absent->id,
                 absent->address);
        return await(op, what);
    }
    if (waiting != NULL) {
        return founded == NULL ? send_request(op) : st_wait_for(op, "not all hosts have met yet");
    }
    printf("found: done; hosts: %u\n", d->n_members);
    return 0;
}
