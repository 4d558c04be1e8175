/* SPDX-License-Identifier: Apache-2.0 */
/* A database is in doubt from a fault that may have been a wild write until a load has replaced it (database.c).
 * Its member goes on voting, storing and applying entries, so that a deadly command can be rejected.
 *
 * Invariant: a database in doubt answers no client and is not saved. Its member offers only its older snapshots.
 *
 * So the cluster loses nothing by the rebuild, which waits for no other member to be ready. One command may have put
 * several in doubt, and each would wait for the others. This file decides when it begins:
 *
 *     the member has                                             it rebuilds
 *     a base: an intact snapshot that its log continues, or the  in its turn (quorum_check.c)
 *       whole log
 *     no base                                                    likewise, once a peer is ready and so has a state
 *
 * Tests: tests/integration/test_doubted_database.py, and tests/unit/test_database.c. */
#include "raftlog/replica/replica.h"

/* A search that has found no base is repeated after this many election timeouts, since a read may fail for a while. */
#define SEARCH_TIMEOUTS 30u

static bool is_at_rest(const rguard_replica *rep);
static void seek_base(rguard_replica *rep, uint64_t below);

bool rguard__doubt_tick(rguard_replica *rep)
{
    struct rguard_doubt *d = &rep->recovery.doubt;
    const uint64_t now = rguard__now(&rep->node);
    if (d->base == RGUARD_BASE_UNKNOWN ||
        (d->base == RGUARD_BASE_MISSING && !rguard__timeout_runs(&d->pause, now))) {
        seek_base(rep, rguard__snap_limit(&rep->storage.snaps, RGUARD_USE_LOAD));
    }
    const bool has_source = d->base == RGUARD_BASE_FOUND ||
                            (d->base == RGUARD_BASE_MISSING && rguard__some_peer_is_ready(rep));
    if (!has_source || !is_at_rest(rep)) {
        d->turn = (struct rguard_turn_wait){};
        return false;
    }
    return rguard__await_turn(rep, &d->turn, true, true);
}

const char *rguard__doubt_awaits(const rguard_replica *rep)
{
    const struct rguard_doubt *d = &rep->recovery.doubt;
    if (d->base == RGUARD_BASE_MISSING && d->turn.since_ms == 0) {
        return "a member that is ready, since no intact snapshot of its own fits its log";
    }
    if (!is_at_rest(rep)) {
        return "the end of its recovery from the fault";
    }
    return d->turn.since_ms != 0 ? "its turn" : "the check of its snapshot";
}

/* A leader in doubt takes no request. It stays while no follower could serve, because it can reject an entry. */
void rguard__give_way_in_doubt(rguard_replica *rep)
{
    if (!rguard__state_is_in_doubt(rep) || !rguard__may(&rep->node, RGUARD_MAY_BEGIN)) {
        return;
    }
    /* The successor may be a party to the same tie, and has yet to say so. */
    if (rep->peers.tie.index != 0 &&
        rguard__now(&rep->node) - rep->peers.tie.began_ms < rep->node.opt.election_ms / 2) {
        return;
    }
    const uint64_t next = rguard__ready_successor(&rep->peers);
    if (next == 0 || !rguard__may(&rep->node, RGUARD_MAY_TALK)) {
        return;
    }
    /* Only a voter with the whole log can win the election. */
    if (rguard__progress(rep->raft, next).has >= rguard__last_proposed(&rep->libraft)) {
        rguard__hand_over(rep, RGUARD_HANDOVER_IN_DOUBT, next);
    }
}

/* Tells whether nothing is under way that has to end before a rebuild. */
static bool is_at_rest(const rguard_replica *rep)
{
    const struct rguard_poison *p = &rep->apply.poison;
    if (!rguard__may(&rep->node, RGUARD_MAY_TALK | RGUARD_MAY_CHANGE)) {
        return false;
    }
    /* The log may yet lack entries that only the database has. */
    if (rguard__durable_is_only_copy(&rep->apply)) {
        return false;
    }
    /* An entry that fails again would put the new database in doubt too. It is passed or rejected first. */
    if (rep->blocked.why != RGUARD_BLOCK_NONE ||
        (p->count > 0 && !p->is_untried && p->index > rguard__state_index(&rep->apply))) {
        return false;
    }
    /* A peer's snapshot is about to replace the database. */
    return !rguard__stores_snapshot(rep->raft) && !rguard__installing(rep->raft);
}

/* ---- the search for a base ------------------------------------------------------------------- */

static void verify_work(void *user)
{
    rguard_replica *rep = user;
    struct rguard_doubt *d = &rep->recovery.doubt;
    struct raft_snapshot *s = rguard__snapshot_before(rep->node.disk, &d->own, d->index + 1, true);
    d->is_intact = s != NULL && s->index == d->index;
    rguard__snapshot_free(s);
}

static void verify_done(void *user)
{
    rguard_replica *rep = user;
    struct rguard_doubt *d = &rep->recovery.doubt;
    if (d->is_intact) {
        d->base = RGUARD_BASE_FOUND;
    } else if (rguard__may(&rep->node, RGUARD_MAY_BEGIN)) {
        seek_base(rep, d->index);
    }
}

/* Has a worker verify the newest snapshot before the index @below that the log continues. */
static void seek_base(rguard_replica *rep, uint64_t below)
{
    struct rguard_node *node = &rep->node;
    struct rguard_doubt *d = &rep->recovery.doubt;
    struct raft_snapshot *s = rguard__snapshot_below(&rep->storage, below);
    if (s == NULL) {
        d->base = rguard__log_begins(node) <= 1 ? RGUARD_BASE_FOUND : RGUARD_BASE_MISSING;
        rguard__timeout_start(&d->pause, rguard__now(node),
                              (uint64_t)SEARCH_TIMEOUTS * node->opt.election_ms);
        return;
    }
    d->index = s->index;
    d->own = node->member;
    rguard__snapshot_free(s);
    const int rv = node->net->work(node->channel, verify_work, verify_done, rep);
    d->base = rv == 0 ? RGUARD_BASE_IS_READ : RGUARD_BASE_UNKNOWN;
}
