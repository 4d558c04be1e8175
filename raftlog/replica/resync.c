/* SPDX-License-Identifier: Apache-2.0 */
/* Re-sync: a member gives up what cannot be mended, and a leader sends it all again.
 *
 *     1. it waits, the longer the more re-syncs it has had lately;
 *     2. the leader permits it (protocol/permit.c);
 *     3. it notes its vote floor (util/vote_floor.h);
 *     4. the log is cut before its damage, or goes as a whole with the snapshots
 *        (storage/remains.c); term and vote stay;
 *     5. libraft starts, and the node votes by its floor.
 *
 * The floor keeps elections safe; the permit keeps a node from giving up the last copy. A node that
 * lacks only its snapshots may be needed to elect a leader at all. If no permit comes, it is
 * content with a running voter whose log reaches as far as its own.
 *
 * Invariant: a permit counts only in the process that has asked for it, and in which libraft has
 * never run. So the cluster has shown that it works without this member since its last promise. A
 * running replica that gets one ends, and the next process asks again. */
#include "raftlog/replica/replica.h"

#include <raftguard/testing.h>

#include <sys/param.h>

#define MOST_RECENT 7u   /* the pause doubles with each */
#define FORGIVEN    100u /* election timeouts, for one of them */
#define GRANT_WAIT  2u   /* election timeouts, for a permit that a node can do without */
#define HOUR_MS     3600000u

/* ---- what the last process has left ---------------------------------------------------------- */

/* As hearsay, which any log and any card is ahead of (protocol/addresses.c). */
void rguard__recall_members(rguard_replica *rep)
{
    struct rguard_card *newest = &rep->peers.enquiry.newest;
    if (newest->members.n > 0) {
        return;
    }
    raft_configuration_close(&newest->members);
    const uint64_t cluster = rguard__last_members(&rep->node, rep->node.wal, &newest->members);
    newest->last_index = 1;
    if (rep->node.member.cluster == 0 && rguard__wal_is_forgetful(rep->node.wal)) {
        rep->node.member.cluster = cluster;
        rep->node.net->cluster(rep->node.channel, cluster, 0);
    }
}

void rguard__healing_open(rguard_replica *rep)
{
    struct rguard_healing *h = &rep->healing;
    if (rep->node.seams.open_ruin == NULL) {
        return;
    }
    rguard__notes_load(&rep->node, &h->notes);
    h->since_ms = h->forgiven_ms = rguard__now(&rep->node);
    if ((h->notes.flags & RGUARD_NOTE_DIVERGED) != 0 && rguard__heals(&rep->node) &&
        rep->node.damage == RGUARD_DAMAGE_NONE) {
        rep->node.damage = RGUARD_DAMAGE_STATE;
    }
    if (h->notes.members.n > 0 && rguard_wal_last_index(rep->node.wal) == 0) {
        rguard__recall_members(rep);
    }
}

/* ---- asking ---------------------------------------------------------------------------------- */

bool rguard__resync(rguard_replica *rep)
{
    rep->healing.diverged = rguard__heals(&rep->node);
    return rep->healing.diverged;
}

void rguard__resync_cancel(rguard_replica *rep)
{
    struct rguard_healing *h = &rep->healing;
    h->diverged = false;
    if ((h->notes.flags & RGUARD_NOTE_DIVERGED) != 0) {
        h->notes.flags &= ~(uint32_t)RGUARD_NOTE_DIVERGED;
        (void)rguard__notes_store(&rep->node, &h->notes);
    }
}

bool rguard__was_resynced(const rguard_replica *rep)
{
    return (rep->healing.notes.flags & RGUARD_NOTE_RESYNCED) != 0;
}

uint64_t rguard__resync_pause(const rguard_replica *rep)
{
    const uint32_t recent = MIN(rep->healing.notes.resyncs, MOST_RECENT);
    return recent == 0 ? 0 : (uint64_t)rep->node.opt.election_ms << (recent - 1);
}

static uint64_t echo(const rguard_replica *rep)
{
    return rep->node.nonce + rep->healing.resyncs;
}

/* A directory that is about to get an id, or has lost it, follows any leader that counts it as a
 * member. Not one of the first release, which may be all that is left of another cluster. */
bool rguard__is_nameless(const rguard_replica *rep)
{
    const struct rguard_wal_member *m = &rep->node.member;
    return m->cluster == 0 && m->proposed == 0 && m->returning == 0 &&
           !rguard__wal_is_forgetful(rep->node.wal);
}

void rguard__resync_ask(rguard_replica *rep)
{
    if (rguard__is_nameless(rep) || !rguard__has_room_to_heal(rep) ||
        rguard__now(&rep->node) - rep->healing.since_ms < rguard__resync_pause(rep)) {
        return;
    }
    if (rep->node.ladder == RGUARD_LADDER_REPAIRING) {
        rguard__ladder_move(rep, RGUARD_LADDER_RESYNCING);
    }
    if (!rep->node.started) {
        rguard__ends_ask(&rep->peers);
    }
    rguard__aid_send(&rep->peers, 0,
                     (struct rguard_aid){.kind = RGUARD_AID_MAY_I, .echo = echo(rep)});
}

bool rguard__resync_is_permitted(const rguard_replica *rep, const struct rguard_aid *a)
{
    bool asked = rep->node.ladder == RGUARD_LADDER_RESYNCING ||
                 (rep->healing.diverged && !rguard__is_nameless(rep));
    return a->kind == RGUARD_AID_YOU_MAY && asked && a->echo == echo(rep) &&
           (rep->node.member.cluster == 0 || rguard__aid_is_ours(&rep->peers, a));
}

bool rguard__resync_needs_no_grant(const rguard_replica *rep, uint64_t peer,
                                   const struct rguard_aid *a)
{
    const struct rguard_node *node = &rep->node;
    if ((a->kind != RGUARD_AID_ENDS && a->kind != RGUARD_AID_LEADS) || a->echo != node->nonce ||
        node->ladder != RGUARD_LADDER_RESYNCING || node->damage != RGUARD_DAMAGE_SNAPSHOT ||
        !rguard__aid_is_ours(&rep->peers, a) || RGUARD_TEST_OFF("resync_unled")) {
        return false;
    }
    const struct rguard_log_end own = rguard__log_end(node), theirs = {a->term, a->index};
    const uint64_t wait = rguard__resync_pause(rep) + (uint64_t)GRANT_WAIT * node->opt.election_ms;
    return rguard__now(node) - rep->healing.since_ms >= wait && own.term != 0 &&
           rguard__conf_votes(rguard__newest_members(&rep->peers), peer) &&
           rguard__floor_is_reached(node, theirs) &&
           (rguard__log_reaches(theirs, own) || RGUARD_TEST_OFF("resync_last_copy"));
}

void rguard__resync_tick(rguard_replica *rep)
{
    struct rguard_healing *h = &rep->healing;
    const uint64_t now = rguard__now(&rep->node);
    if (h->diverged) {
        rguard__resync_ask(rep);
    } else if (h->notes.resyncs > 0 &&
               now - h->forgiven_ms > (uint64_t)FORGIVEN * rep->node.opt.election_ms) {
        h->forgiven_ms = now;
        h->notes.resyncs--;
        (void)rguard__notes_store(&rep->node, &h->notes);
    } else if (rguard__was_resynced(rep) && now - h->since_ms > HOUR_MS) {
        h->notes.flags &= ~(uint32_t)RGUARD_NOTE_RESYNCED;
        (void)rguard__notes_store(&rep->node, &h->notes);
    }
}

/* ---- permitted ------------------------------------------------------------------------------- */

static int note_attempt(rguard_replica *rep)
{
    struct rguard_notes *notes = &rep->healing.notes;
    struct raft_configuration members;
    if (rguard__conf_copy(rguard__newest_members(&rep->peers), &members) == 0) {
        raft_configuration_close(&notes->members);
        notes->members = members;
    }
    notes->resyncs = MIN(notes->resyncs + 1, MOST_RECENT);
    int rv = rguard__notes_store(&rep->node, notes);
    return rv != 0 ? rv : rguard__floor_raise(&rep->node);
}

static void start_anew(rguard_replica *rep, uint64_t term)
{
    struct rguard_healing *h = &rep->healing;
    const bool diverged = (h->notes.flags & RGUARD_NOTE_DIVERGED) != 0;
    bool all = diverged || rep->node.damage != RGUARD_DAMAGE_LOG || h->resyncs > 0;
    char why[512] = "";
    int rv = rguard__give_up(&rep->node, term, &all);
    if (rv == 0) {
        rv = rguard__storage_open(&rep->node, why, sizeof why);
    }
    if (rv == 0) {
        rv = rguard__identity_open(&rep->peers);
    }
    if (rv != 0) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR, "re-sync: %s %s", rguard_strerror(rv), why);
        rguard__node_die(&rep->node, "its storage failed");
    }
    if (diverged) {
        h->notes.flags = RGUARD_NOTE_RESYNCED;
        (void)rguard__notes_store(&rep->node, &h->notes);
    }
    h->resyncs++;
    h->forgiven_ms = rguard__now(&rep->node);
    const unsigned long long kept = rguard_wal_last_index(rep->node.wal);
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "re-sync: %s given up, the leader sends all behind entry %llu",
                all ? "log and snapshots are" : "the end of the log is", kept);
    rguard__event(&rep->node, "resync", "\"kept\":%llu", kept);
}

bool rguard__resync_now(rguard_replica *rep, uint64_t term)
{
    struct rguard_healing *h = &rep->healing;
    if (rep->node.started) {
        h->notes.flags |= RGUARD_NOTE_DIVERGED;
        if (rguard__notes_store(&rep->node, &h->notes) == 0) {
            rguard__node_die(&rep->node, "its state is wrong, and the next process re-syncs");
        }
        /* It pauses longer each time, or no other member would ever get its turn. */
        h->notes.resyncs = MIN(h->notes.resyncs + 1, MOST_RECENT);
    } else if ((rguard__has_room_to_heal(rep) || RGUARD_TEST_OFF("resync_room")) &&
               note_attempt(rep) == 0) { /* The disk may have filled since the node asked. */
        start_anew(rep, term);
        return true;
    }
    h->since_ms = rguard__now(&rep->node);
    return false;
}
