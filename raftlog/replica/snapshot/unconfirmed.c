/* SPDX-License-Identifier: Apache-2.0 */
/* This file decides whether a new snapshot may ever leave the replica.
 *
 * Invariant: where digests are compared, a snapshot is sent only if its digest was computed twice at
 * its entry: here, and either by a peer (protocol/confirmation.c) or by a replay from a confirmed
 * snapshot. A snapshot of a founding, a restore, a sole voter or a directory from 0.1 counts as
 * confirmed unless it is withheld. So does that of the only member with a usable state, since nobody else could
 * ever compute it, and a reload here could destroy it.
 *
 *     nobody confirms a snapshot, and      what follows
 *     as a rule                            it is given up, and the log stays
 *     the peers have forgotten its entry   another is taken at an entry that they remember for longer
 *     the log may not grow any more        it is stored, but withheld from followers
 *     a follower waits for it              that one gets an older snapshot and the log (send.c), and
 *                                          so computes the state itself
 *     a blocked member waits for it        this replica computes its state anew (state_source.c)
 *
 * For example, entry 17 blocks nodes 2 and 3, and node 1 has applied 40 entries. Node 1 keeps its
 * digest at 40, loads its snapshot at 10 and replays the log. At 40 it takes a snapshot. If the digest
 * is the same again, the others get that snapshot. If not, one of the two computations was wrong, and
 * a third one follows. */
#include "guard/support/hash.h"
#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"
#include "wal/disk/data_dir.h"

#include <inttypes.h>

static uint64_t checksum(uint64_t index, uint64_t digest);

/* ---- the decision ---------------------------------------------------------------------------- */

void rguard__snapshot_confirm(rguard_replica *rep, uint64_t index)
{
    struct rguard_unconfirmed *c = &rep->unconfirmed;
    const uint64_t digest = rguard__engine_digest(&rep->apply);
    const bool is_second =
        c->first.checksum != 0 && index >= c->first.index && index <= c->first.last;
    c->is_replayed = is_second && (c->first.checksum == checksum(c->first.index, digest) ||
                                   RGUARD_TEST_OFF("replay_digest"));
    if (is_second && !c->is_replayed) {
        rguard__say(
            &rep->node, RGUARD_LOG_ERROR,
            "the state at entry %" PRIu64
            " has another digest than before it was computed anew: one of the two was wrong",
            c->first.index);
        rguard__first_result_drop(rep);
    }
    c->discard_waiting = false;
    rguard__confirmation_begin(&rep->peers, (struct rguard_digest_at){index, digest});
}

/* Returns a follower whose state is of no use, or 0. The log no longer continues that state, and each snapshot that
 * could replace it is withheld. */
static uint64_t stranded_follower(const rguard_replica *rep)
{
    const uint64_t id = rep->transfers.awaited, withheld = rguard__first_withheld(&rep->storage);
    if (withheld == 0 || id == 0) {
        return 0;
    }
    /* Only a leader knows how far a follower's log reaches, and only while they are connected. */
    if (!rguard__leads(rep->raft) || !rguard__peer_is_connected(&rep->peers, id)) {
        return 0;
    }
    /* The log still has all that the follower lacks. */
    if (rguard__progress(rep->raft, id).next >= rguard__log_begins(&rep->node)) {
        return 0;
    }
    /* A confirmed snapshot that the log continues could be sent instead. */
    return rguard__log_outlives_snapshots(&rep->storage, withheld) ? id : 0;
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
    const struct rguard_confirmation *v = &rep->peers.confirmation;
    /* A peer of this build would confirm a regression too. */
    if (rep->node.divergence.other_build != 0) {
        return false;
    }
    const bool is_awaited = rguard__snapshot_is_awaited(&rep->transfers);
    const bool is_replayed =
        rep->unconfirmed.is_replayed || (is_awaited && RGUARD_TEST_OFF("computed_twice"));
    /* A peer that is gone by now may have shown this digest while the cluster was idle. */
    if (was_shown(rep) || v->state == RGUARD_CONFIRMATION_GIVEN) {
        return true;
    }
    /* Without a peer, a state counts if it was computed twice here, or if nobody else could ever compute it. */
    if (!is_replayed && !rguard__has_only_state(&rep->peers, stranded_follower(rep))) {
        return false;
    }
    /* A replay repeats an error that has a lasting cause, so it does not outweigh a peer that differs. Nor does
     * it help a disputed state that it is the only one. */
    return v->replies.other == 0 && !rguard__state_is_disputed(&rep->peers);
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
    const struct rguard_unconfirmed *c = &rep->unconfirmed;
    if (rguard__compaction_overdue(&rep->storage)) {
        return true;
    }
    /* While digests are disputed, the log is what decides the dispute. */
    if (v->replies.other != 0) {
        return false;
    }
    /* A replica with a full disk cannot advance to an entry whose digest the peers still remember. */
    if (rep->full.now && (v->replies.unknown > 0 || leader_is_behind(rep))) {
        return true;
    }
    /* If a follower waits although it may have an older snapshot, this replica has none from which it could start
     * itself. */
    return c->sends_older && rep->transfers.awaited != 0 &&
           rguard__first_withheld(&rep->storage) == 0;
}

/* Arranges another way for whoever needs the snapshot that nobody has confirmed. */
static void plan_another_way(rguard_replica *rep, bool is_interim)
{
    struct rguard_unconfirmed *c = &rep->unconfirmed;
    const struct rguard_digests *d = &rep->apply.digests;
    c->plans_interim = is_interim && (c->planned == 0 || c->plans_interim);
    /* The peers have forgotten the entry, but they remember the next multiple of digest_every for longer. */
    if (rguard__confirmation_is_too_late(&rep->peers) && c->planned == 0) {
        c->planned = rguard__last_milestone(d, rguard__applied(rep->raft)) + d->every;
    } else if (rep->transfers.fetch_awaited) {
        c->refused_ms = c->refused != 0 ? c->refused_ms : rguard__now(&rep->node);
        c->refused = rep->peers.confirmation.own.index;
    }
    c->sends_older = c->sends_older || rep->transfers.awaited != 0;
}

enum rguard_snapshot_decision rguard__snapshot_decide(rguard_replica *rep, bool is_interim)
{
    struct rguard_unconfirmed *c = &rep->unconfirmed;
    const struct rguard_confirmation *v = &rep->peers.confirmation;
    if (is_confirmed(rep)) {
        c->refused = 0;
        c->sends_older = false;
        if (v->own.index >= c->first.index) {
            rguard__first_result_drop(rep);
        }
        return RGUARD_SNAPSHOT_TRUST;
    }
    const bool is_stored = must_be_stored(rep);
    rguard__say(&rep->node,
                rguard__confirmation_is_too_late(&rep->peers) ? RGUARD_LOG_INFO : RGUARD_LOG_WARN,
                "no peer confirms the snapshot at %" PRIu64 ": %s", v->own.index,
                v->replies.other > 0 ? "a peer has another digest" : "no peer has the entry");
    plan_another_way(rep, is_interim);
    if (!is_stored || !rguard__mark_withheld(&rep->storage, v->own.index)) {
        return RGUARD_SNAPSHOT_DISCARD;
    }
    c->agreed = rep->peers.agreement.agreed;
    rguard__say(&rep->node, RGUARD_LOG_ERROR,
                "it is stored for the log's sake, and sent to nobody");
    return RGUARD_SNAPSHOT_WITHHOLD;
}

void rguard__dispute_pause_review(rguard_replica *rep)
{
    if (rguard__backoff_pause(&rep->storage) != RGUARD_PAUSE_AFTER_DISPUTE) {
        return;
    }
    const bool is_disputed =
        rguard__state_is_disputed(&rep->peers) || rep->node.divergence.index != 0;
    /* The next snapshot would be stored: either as confirmed, or for the log's sake. */
    if (!is_disputed || rguard__compaction_overdue(&rep->storage)) {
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

/* ---- confirmation by a replay ---------------------------------------------------------------- */

/* A withheld snapshot will do if a peer has since shown the digest of a state that follows from it.
 * The replay then passes through that state. */
bool rguard__is_confirmed_base(const rguard_replica *rep, uint64_t index)
{
    const uint64_t withheld = rguard__first_withheld(&rep->storage);
    return withheld == 0 || index < withheld || index <= rep->peers.agreement.shared_at;
}

/* The two markers are not made at once, so the second one names the index too. It is never 0. */
static uint64_t checksum(uint64_t index, uint64_t digest)
{
    return rguard__mix64(rguard__mix64(index) ^ digest) | 1;
}

static void expect(struct rguard_unconfirmed *c, uint64_t index, uint64_t result)
{
    c->first = (struct rguard_first_result){result, index, UINT64_MAX};
    c->planned = index;
    c->plans_interim = false;
}

void rguard__first_result_drop(rguard_replica *rep)
{
    struct rguard_unconfirmed *c = &rep->unconfirmed;
    c->planned = c->planned != c->first.index ? c->planned : 0;
    c->first = (struct rguard_first_result){.checksum = 0};
    if (rguard__marker(&rep->node, RGUARD_MARKER_EXPECTED) != 0) {
        rguard__marker_drop(&rep->node, RGUARD_MARKER_REPLAY);
        rguard__marker_drop(&rep->node, RGUARD_MARKER_EXPECTED);
    }
}

/* If the disk refuses a marker, the next process confirms nothing, and has to replay once more. */
void rguard__first_result_keep(rguard_replica *rep)
{
    struct rguard_unconfirmed *c = &rep->unconfirmed;
    const uint64_t index = rguard__engine_index(&rep->node, rep->raft);
    rguard__first_result_drop(rep);
    expect(c, index, checksum(index, rguard__engine_digest(&rep->apply)));
    if (rguard__marker_make(&rep->node, RGUARD_MARKER_EXPECTED, c->first.checksum) == 0) {
        (void)rguard__marker_make(&rep->node, RGUARD_MARKER_REPLAY, index);
    }
}

/* A state that has outlived the last process, or that begins after the entry, is no second
 * computation of it. The markers stay until a snapshot is confirmed, because the next entry may end
 * this process before that. */
void rguard__first_result_resume(rguard_replica *rep)
{
    struct rguard_unconfirmed *c = &rep->unconfirmed;
    const uint64_t index = rguard__marker(&rep->node, RGUARD_MARKER_REPLAY);
    const uint64_t result = rguard__marker(&rep->node, RGUARD_MARKER_EXPECTED);
    if (result != 0 && rep->apply.durable.kept == 0 &&
        rguard__engine_index(&rep->node, rep->raft) < index) {
        expect(c, index, result);
    }
}

bool rguard__replays_for_snapshot(const rguard_replica *rep)
{
    const struct rguard_unconfirmed *c = &rep->unconfirmed;
    return rep->blocked.why == RGUARD_BLOCK_NONE &&
           rguard__engine_index(&rep->node, rep->raft) < c->first.index;
}

bool rguard__planned_is_due(rguard_replica *rep, uint64_t index)
{
    struct rguard_unconfirmed *c = &rep->unconfirmed;
    if (c->planned == 0 || index <= c->planned) {
        return false;
    }
    if (c->planned == c->first.index) {
        c->first.last = index - 1;
    }
    return true;
}

void rguard__planned_drop(rguard_replica *rep)
{
    rep->unconfirmed.planned = 0;
}
