/* SPDX-License-Identifier: Apache-2.0 */
/* An old member stops serving when it meets the cluster that replaces its own. replaced.h has the rules.
 *
 * Tests: tests/unit/test_handshake.c, tests/integration/test_two_clusters.py. */
#include "raftlog/protocol/replaced.h"
#include "guard/support/hash.h"
#include "guard/support/testing.h"
#include "raftlog/protocol/protocol.h"

#include <inttypes.h>

/* An id names the clusters of this many recoveries before it. An unrelated id does so by a chance of 2^-27. */
#define GENERATIONS 16u

/* ---- the ids --------------------------------------------------------------------------------- */

/* Stored ids depend on this function, so it never changes. Like every cluster id, the result is odd. */
static uint32_t next_lower_half(uint32_t half)
{
    return (uint32_t)rguard__mix64(half + RGUARD__GOLDEN) | 1;
}

uint64_t rguard__successor_id(uint64_t old, uint64_t random)
{
    return old != 0 ? random << 32 | next_lower_half((uint32_t)old) : random | 1;
}

bool rguard__replaces(uint64_t cluster, uint64_t old)
{
    uint32_t half = (uint32_t)old;
    for (unsigned i = 0; i < GENERATIONS && old != 0 && cluster != old; i++) {
        half = next_lower_half(half);
        if (half == (uint32_t)cluster) {
            return true;
        }
    }
    return false;
}

/* ---- stopping and resuming ------------------------------------------------------------------- */

/* Only the highest marker of a kind is read, so an earlier one has to go. It stays if the disk takes no new file. */
static int mark(const struct rguard_node *node, const char *word, uint64_t cluster)
{
    const bool has_earlier = rguard__marker(node, word) != 0;
    const int rv = rguard__marker_make(node, word, cluster);
    if (rv != 0 || !has_earlier) {
        return rv;
    }
    rguard__marker_drop(node, word);
    return rguard__marker_make(node, word, cluster);
}

static bool is_ignored(const struct rguard_node *node, uint64_t cluster)
{
    return cluster == rguard__marker(node, RGUARD_MARKER_RESUMED) || RGUARD_TEST_OFF("replaced");
}

/* Sets who replaces this member, which each tick tells the other members until they have acknowledged it. */
static void announce(struct rguard_peers *ps, uint64_t successor)
{
    rguard__set_replaced_by(ps->node, successor);
    ps->changed_in = ps->handshakes_sent + 1;
}

/* Stops serving if @cluster, of which @witness has told, replaces this member's. */
static void meet(struct rguard_peers *ps, uint64_t cluster, uint64_t witness)
{
    const struct rguard_node *node = ps->node;
    if (rguard__is_replaced(node) || is_ignored(node, cluster) ||
        !rguard__replaces(cluster, node->member.cluster)) {
        return;
    }
    announce(ps, cluster);
    rguard__replaced_tick(ps);
    rguard__say(node, RGUARD_LOG_ERROR,
                "replaced: rguard-recover has made cluster %016" PRIx64
                " in place of this one, says node %" PRIu64
                ". This member serves nobody, and keeps its files: see rguard-status",
                cluster, witness);
}

void rguard__replaced_load(struct rguard_peers *ps)
{
    const struct rguard_node *node = ps->node;
    const uint64_t successor = rguard__marker(node, RGUARD_MARKER_REPLACED);
    /* The directory may have been recovered itself since. One that has lost its id stays replaced. */
    const bool applies =
        node->member.cluster == 0 || rguard__replaces(successor, node->member.cluster);
    if (successor != 0 && applies && !is_ignored(node, successor)) {
        rguard__set_replaced_by(ps->node, successor);
        rguard__say(node, RGUARD_LOG_ERROR,
                    "replaced: this member has met cluster %016" PRIx64
                    ", which replaces its own, and so serves nobody: see rguard-status",
                    successor);
    }
}

void rguard__replaced_on_reply(struct rguard_peers *ps, uint64_t from,
                               const struct rguard_membership_msg *msg)
{
    const struct raft_configuration *members = rguard__newest_members(ps);
    const char *configured = rguard__conf_address(&msg->members, from);
    /* The log of a node that is moving still has its old address. */
    if (configured == NULL || msg->moving) {
        return;
    }
    for (const struct raft_server *s = members->servers; s != members->servers + members->n; s++) {
        if (s->id != ps->node->opt.id &&
            strcmp(rguard__moved(ps, s->id, s->address), configured) == 0) {
            meet(ps, msg->cluster, from);
        }
    }
}

void rguard__replaced_on_handshake(struct rguard_peers *ps, const struct rguard_peer_state *c)
{
    if (c->boot.status == RGUARD_PEER_SAME_CLUSTER &&
        rguard__conf_find(rguard__newest_members(ps), c->peer) != NULL) {
        meet(ps, c->handshake.replaced_by, c->peer);
    }
}

void rguard__replaced_tick(struct rguard_peers *ps)
{
    const struct rguard_node *node = ps->node;
    const uint64_t successor = node->state.replaced_by;
    if (successor != 0 && rguard__marker(node, RGUARD_MARKER_REPLACED) != successor &&
        rguard__may(node, RGUARD_MAY_STORE)) {
        (void)mark(node, RGUARD_MARKER_REPLACED, successor); /* The next tick tries again. */
    }
}

int rguard__replaced_resume(struct rguard_peers *ps, char *said, size_t cap)
{
    const struct rguard_node *node = ps->node;
    const uint64_t successor = node->state.replaced_by;
    /* The tool repeats a request whose reply it has missed. */
    if (successor == 0) {
        return rguard__fail(said, cap, 0, "member %" PRIu64 " is not replaced", node->opt.id);
    }
    const int rv = mark(node, RGUARD_MARKER_RESUMED, successor);
    if (rv != 0) {
        return rguard__fail(said, cap, RGUARD_EREFUSED, "it cannot store that in %s: %s",
                            node->opt.dir, rguard_strerror(rv));
    }
    rguard__marker_drop(node, RGUARD_MARKER_REPLACED);
    announce(ps, 0);
    return rguard__fail(said, cap, 0, "member %" PRIu64 " resumes, and ignores cluster %016" PRIx64,
                        node->opt.id, successor);
}
