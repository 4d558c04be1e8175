/* SPDX-License-Identifier: Apache-2.0 */
/* Whether the command to found a cluster can be obeyed. cluster_id_bootstrap.c carries it out.
 *
 * Invariant: nothing here changes the node, so a command that is refused leaves no trace. */
#include "raftlog/protocol/protocol.h"

#include <errno.h>
#include <inttypes.h>
#include <sys/param.h>

uint64_t rguard__left_to_listen_ms(const struct rguard_peers *ps)
{
    const uint64_t end = ps->founding.since_ms + ps->node->opt.listen_ms;
    return end - MIN(end, rguard__now(ps->node));
}

static int check_own(const struct rguard_peers *ps, char *errmsg, size_t cap)
{
    const struct rguard_node *node = ps->node;
    const uint64_t id = node->opt.id;
    if (node->member.cluster != 0) {
        return rguard__fail(errmsg, cap, -EEXIST, "cluster %016" PRIx64 " exists already",
                            node->member.cluster);
    }
    if (node->opt.n_peers == 0) {
        return rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                            "node %" PRIu64 " has no list of peers, and can only join a cluster",
                            id);
    }
    if (!rguard__is_fresh(ps)) {
        return rguard__fail(errmsg, cap, -EEXIST, "node %" PRIu64 " has a cluster already", id);
    }
    if (node->opt.founding == RGUARD_FOUNDING_NEVER) {
        return rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                            "node %" PRIu64 " has founding set to never", id);
    }
    if (ps->founding.called_by_cluster) {
        return rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                            "a cluster has called node %" PRIu64
                            " before: give it all members as peers, or an address to join",
                            id);
    }
    if (ps->founding.from_state) {
        return rguard__fail(errmsg, cap, RGUARD_EBUSY,
                            "node %" PRIu64 " founds the cluster from its state by itself", id);
    }
    if (rguard__is_asking(node) && rguard__left_to_listen_ms(ps) > 0) {
        return rguard__fail(errmsg, cap, RGUARD_EBUSY,
                            "node %" PRIu64 " still listens for a cluster that exists", id);
    }
    return 0;
}

/* Returns why a first member whose state is @c stands in the way, and sets *@error; or returns NULL. */
static const char *obstacle(const struct rguard_peers *ps, const struct rguard_peer_state *c,
                            int *error)
{
    *error = RGUARD_EBUSY;
    if (c == NULL) {
        return "has not answered";
    }
    if (c->handshake.offers_state) {
        return "founds the cluster from its state by itself";
    }
    *error = RGUARD_EREFUSED;
    if (c->handshake.cluster == 0 && c->handshake.first.n == 0) {
        return "has no list of peers";
    }
    if (!c->handshake.fresh) {
        *error = -EEXIST;
        return "has a cluster already";
    }
    if (c->handshake.first.never_founds) {
        return "has founding set to never";
    }
    return rguard__first_members_are_own(ps, c)
               ? NULL
               : "was given another list of peers; start all with the same one";
}

int rguard__command_check(const struct rguard_peers *ps, char *errmsg, size_t cap)
{
    const struct rguard_replica_options *o = &ps->node->opt;
    int rv = check_own(ps, errmsg, cap);
    if (rv != 0) {
        return rv;
    }
    for (const struct rguard_peer *p = o->peers; p < o->peers + o->n_peers; p++) {
        int error;
        const char *why =
            p->id != o->id ? obstacle(ps, rguard__peer_state(ps, p->id), &error) : NULL;
        /* A reason that waiting will not end goes before one that it may. */
        if (why != NULL && (rv == 0 || (rv == RGUARD_EBUSY && error != RGUARD_EBUSY))) {
            rv = rguard__fail(errmsg, cap, error, "node %" PRIu64 " at %s %s", p->id, p->address,
                              why);
        }
    }
    return rv;
}
