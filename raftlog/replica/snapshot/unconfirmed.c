/* SPDX-License-Identifier: Apache-2.0 */
/* This file decides whether a new snapshot may ever leave the replica.
 *
 * Invariant: where digests are compared, a snapshot is sent only if a peer has the same digest at its entry
 * (protocol/confirmation.c), or if a member has found no confirmed one, and nothing speaks against this state. A
 * snapshot of a founding, a restore, a sole voter or a directory from 0.1 counts as confirmed unless it is withheld.
 *
 *     nobody confirms a snapshot, and      what follows
 *     as a rule                            it is given up, and the log stays
 *     the peers have forgotten its entry   another is taken at an entry that they remember for longer
 *     the log may not grow any more        it is stored, but withheld from followers
 *     a party to a tie is to rebuild       it is stored, but withheld, even if a peer confirms it
 *     a member will take it unconfirmed    it counts as confirmed, unless this replica is contradicted or
 *                                          suspect (failed_entry/suspect.h) */
#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"

#include <inttypes.h>

void rguard__snapshot_confirm(rguard_replica *rep, uint64_t index)
{
    rep->unconfirmed.discard_waiting = false;
    rguard__confirmation_begin(
        &rep->peers, (struct rguard_digest_at){index, rguard__engine_digest(&rep->apply)});
}

/* Tells whether a peer has shown the digest of the snapshot that waits, in a comparison at the same entry. */
static bool was_shown(const rguard_replica *rep)
{
    const struct rguard_digest_at own = rep->peers.confirmation.own;
    const struct rguard_digest_at *d = rguard__digest_at(&rep->apply.digests, own.index);
    if (rep->peers.agreement.shared_at != own.index && !RGUARD_TEST_OFF("same_entry")) {
        return false;
    }
    /* The digest that was compared then must be the one that the snapshot has now. */
    return d != NULL && d->digest == own.digest;
}

static bool is_confirmed(const rguard_replica *rep)
{
    /* A peer of this build would confirm a regression too. */
    if (rep->node.divergence.other_build != 0) {
        return false;
    }
    /* A peer that is gone by now may have shown this digest while the cluster was idle. */
    return was_shown(rep) || rep->peers.confirmation.state == RGUARD_CONFIRMATION_GIVEN;
}

/* Tells whether the snapshot is for a member that has found no confirmed one, and no peer contradicts it. */
static bool is_last_source(const rguard_replica *rep)
{
    const uint64_t asked_ms = rep->unconfirmed.asked_ms;
    if (asked_ms == 0 || asked_ms + rep->node.opt.election_ms < rep->saving.began_ms ||
        RGUARD_TEST_OFF("last_source")) {
        return false;
    }
    /* A peer applies entries, and will confirm the snapshot that is planned instead. */
    if (rguard__confirmation_is_too_late(&rep->peers)) {
        return false;
    }
    return rep->peers.confirmation.replies.other == 0 && !rguard__is_contradicted(&rep->peers) &&
           rep->node.divergence.other_build == 0;
}

/* A new leader learns that the snapshot's entry is committed only once a majority has stored a further
 * one, for which it may need this replica. */
static bool leader_is_behind(const rguard_replica *rep)
{
    return rguard__followed(rep->raft) != 0 && rep->full.leader_commit != 0 &&
           rep->full.leader_commit < rep->peers.confirmation.own.index;
}

/* Returns true if a snapshot must be stored although it is not confirmed. */
static bool must_be_stored(const rguard_replica *rep)
{
    const struct rguard_confirmation *v = &rep->peers.confirmation;
    if (rguard__compaction_overdue(&rep->storage)) {
        return true;
    }
    /* While digests are disputed, the log is what decides the dispute. */
    if (v->replies.other != 0) {
        return false;
    }
    /* A replica with a full disk cannot advance to an entry whose digest the peers still remember. */
    return rep->full.now && (v->replies.unknown > 0 || leader_is_behind(rep));
}

/* The peers may have forgotten the snapshot's entry, but they remember the next multiple of digest_every for longer. */
static void plan_another(rguard_replica *rep, bool is_interim)
{
    struct rguard_unconfirmed *c = &rep->unconfirmed;
    const struct rguard_digests *d = &rep->apply.digests;
    c->plans_interim = is_interim && (c->planned == 0 || c->plans_interim);
    if (rguard__confirmation_is_too_late(&rep->peers) && c->planned == 0) {
        c->planned = rguard__last_milestone(d, rguard__applied(rep->raft)) + d->every;
    }
}

static enum rguard_snapshot_decision withhold(rguard_replica *rep, const char *purpose)
{
    const uint64_t index = rep->peers.confirmation.own.index;
    /* Without the mark, the next process would take the snapshot for confirmed. */
    if (!rguard__mark_withheld(&rep->storage, index)) {
        return RGUARD_SNAPSHOT_DISCARD;
    }
    rep->unconfirmed.agreed = rep->peers.agreement.agreed;
    rguard__say(&rep->node, RGUARD_LOG_ERROR,
                "the snapshot at %" PRIu64 " is stored %s, and sent to nobody", index, purpose);
    return RGUARD_SNAPSHOT_WITHHOLD;
}

enum rguard_snapshot_decision rguard__snapshot_decide(rguard_replica *rep, bool is_interim)
{
    const struct rguard_confirmation *v = &rep->peers.confirmation;
    if (rep->party.step == RGUARD_TIE_SAVES) {
        return withhold(rep, "to outlast a rebuild");
    }
    if (is_confirmed(rep)) {
        return RGUARD_SNAPSHOT_TRUST;
    }
    const bool is_last = is_last_source(rep);
    if (is_last && rguard__suspect_entry(rep) == 0) {
        rguard__say(&rep->node, RGUARD_LOG_WARN,
                    "no peer confirms the snapshot at %" PRIu64
                    ", but a member needs it and none contradicts it: it is sent as it is",
                    v->own.index);
        return RGUARD_SNAPSHOT_TRUST;
    }
    const bool is_stored = is_last || must_be_stored(rep);
    rguard__say(&rep->node,
                rguard__confirmation_is_too_late(&rep->peers) ? RGUARD_LOG_INFO : RGUARD_LOG_WARN,
                "no peer confirms the snapshot at %" PRIu64 ": %s", v->own.index,
                v->replies.other > 0 ? "a peer has another digest" : "no peer has the entry");
    plan_another(rep, is_interim);
    if (!is_stored) {
        return RGUARD_SNAPSHOT_DISCARD;
    }
    const enum rguard_snapshot_decision decision =
        withhold(rep, is_last ? "to outlast a replay" : "for the log's sake");
    if (is_last && decision == RGUARD_SNAPSHOT_WITHHOLD) {
        rguard__suspect_saves(&rep->suspect, v->own.index);
    }
    return decision;
}

void rguard__dispute_pause_review(rguard_replica *rep)
{
    if (rguard__backoff_pause(&rep->storage) != RGUARD_PAUSE_AFTER_DISPUTE) {
        return;
    }
    const bool is_disputed =
        rguard__state_is_disputed(&rep->peers) || rep->node.divergence.index != 0;
    /* The next snapshot would be stored: either as confirmed, for the log's sake, or for a rebuild. */
    if (!is_disputed || rguard__compaction_overdue(&rep->storage) ||
        rep->party.step == RGUARD_TIE_SAVES) {
        rguard__compaction_retry_soon(&rep->storage);
    }
}

/* A majority that has just agreed can confirm a snapshot. Later, the follower that needs it may be
 * the only peer that is up. */
void rguard__withheld_renew(rguard_replica *rep)
{
    struct rguard_unconfirmed *c = &rep->unconfirmed;
    if (rguard__first_withheld(&rep->storage) == 0 || c->agreed == rep->peers.agreement.agreed ||
        rguard__compaction_pauses(&rep->storage)) {
        return;
    }
    c->agreed = rep->peers.agreement.agreed;
    rguard__snapshot_want(&rep->schedule, &rep->node, RGUARD_SNAPSHOT_UNUSABLE);
}

bool rguard__planned_is_due(const rguard_replica *rep, uint64_t index)
{
    return rep->unconfirmed.planned != 0 && index > rep->unconfirmed.planned;
}

void rguard__planned_drop(rguard_replica *rep)
{
    rep->unconfirmed.planned = 0;
}
