/* SPDX-License-Identifier: Apache-2.0 */
/* A replica whose directory is damaged does not start libraft. So it votes for nobody and
 * acknowledges nothing, but it talks to its peers:
 *
 *     REPAIRING   it fetches the records that it misses, and gives others those that it has
 *     RESYNCING   nobody has them, or records would not help: it asks the leader for a re-sync
 *
 * For example, record 8 has rotted on node 1 and record 9 on node 2, and node 3 is gone. Each gets
 * its record from the other. Both logs are what they were, so both start as voters.
 *
 * What the scrub finds on the disk of a running replica is repaired while it works, from memory if
 * the entry is still there, and otherwise from a peer.
 *
 * A group on a multi-Raft host does the same with its share of the shared log. The host runs its
 * scrub, and keeps what it gives up (multiraft/repair.c). */
#include "guard/support/testing.h"
#include "raftlog/multiraft/admit.h"
#include "raftlog/replica/replica.h"

#include <errno.h>
#include <sys/param.h>

/* A repair needs at least this many free bytes on the disk, or half a segment if that is less. */
#define LEAST_SPACE (64u << 10)
/* A replica that waits to be repaired repeats a log message about that every so many ms. */
#define REMINDER_MS 10000u
/* While records are read for a damaged peer, the watchdog lets the loop block for this many ms,
 * which a busy disk may need. */
#define SERVING_MS 500u
/* A diverged replica waits this many election timeouts for a re-sync, and then starts as it is. */
#define RESYNC_WAIT 10u
/* A group on a host only queues the records that it puts back from memory. So it takes this many
 * portions of them in one tick, where a lone replica takes one. */
#define GROUP_ROUNDS 16u

static void recall_members(rguard_replica *rep);
static bool has_no_cluster_id(const rguard_replica *rep);
static void resync_ask(rguard_replica *rep);
static bool resync_is_granted(const rguard_replica *rep, const struct rguard_repair_msg *a);
static bool resync_needs_no_grant(const rguard_replica *rep, uint64_t peer,
                                  const struct rguard_repair_msg *a);
static void resync_tick(rguard_replica *rep);
static bool resync_now(rguard_replica *rep, uint64_t term);

/* Returns true if the disk has space for the record of the re-sync and the new metadata, which are
 * written before anything is freed. */
static bool has_space_to_repair(const rguard_replica *rep)
{
    const struct rguard_storage *st = &rep->storage;
    return rguard__disk_budget(st).repair >= MIN(LEAST_SPACE, rguard__segment_bytes(st) / 2);
}

/* Returns true while the pause after a failed repair lasts. Each attempt that the disk spoils makes
 * the repair journal longer. */
static bool backs_off(const rguard_replica *rep)
{
    return rguard__timeout_runs(&rep->repair.pause, rguard__now(&rep->node));
}

/* Writes the records that peers or libraft's memory have supplied into the damaged log. @before is
 * what the log lacked until then. */
static void repair_offered(rguard_replica *rep, struct rguard_damage_summary before)
{
    struct rguard_disk_repair *h = &rep->repair;
    /* The last repair may have failed for lack of space, and another try would use up more of it. */
    if (backs_off(rep) || (h->failures != 0 && !has_space_to_repair(rep))) {
        return;
    }
    int rv = rguard__wal_repair_offered(rep->node.wal);
    h->failures = rv == 0 ? 0 : h->failures + 1;
    /* The first length is taken off, so that a success is followed by no pause. */
    rguard__timeout_start(&h->pause, rguard__now(&rep->node),
                          rguard__delay_ms(&rep->node, RGUARD_DELAY_LOG_REPAIR, h->failures) -
                              rguard__delay_ms(&rep->node, RGUARD_DELAY_LOG_REPAIR, 0));
    if (rv != 0) {
        rguard__say(&rep->node, RGUARD_LOG_WARN, "log: a repair has failed: %s",
                    rguard_strerror(rv));
    }
    const struct rguard_damage_summary now = rguard__wal_damage(rep->node.wal);
    if (rv == 0 && now.records < before.records) {
        rguard__fetch_restart_sweeps(&rep->peers);
    }
    if (now.extents < before.extents) {
        rep->node.repaired += before.extents - now.extents;
    }
    if (before.extents > 0 && now.extents == 0 && !now.unrepairable) {
        rguard__say_as(&rep->node, "repaired", RGUARD_LOG_WARN, "log: intact again");
        rguard__event(&rep->node, "repaired", "\"places\":%llu",
                      (unsigned long long)rep->node.repaired);
    }
}

/* ---- before libraft starts ------------------------------------------------------------------- */

/* Tells whether the damage is in the log, or is a failed checksum in the snapshots that a start needs. */
static bool has_evidence(const rguard_replica *rep)
{
    if (rep->node.damage != RGUARD_DAMAGE_SNAPSHOT) {
        return rep->node.damage == RGUARD_DAMAGE_LOG;
    }
    /* The last process has asked for a re-sync because it could fetch no state, which is a ground of its own. */
    if (rep->repair.grounds != 0) {
        return false;
    }
    /* An engine that refuses intact bytes may itself be wrong. That does not explain a newest snapshot that has
     * no valid header, or that the log does not continue. */
    return rep->apply.load_refusal == 0 || rguard__snapshot_in_log(&rep->storage) == 0;
}

int rguard__disk_repair_begin(rguard_replica *rep, char *errmsg, size_t cap)
{
    RGUARD_ASSERT(rep->node.damage != RGUARD_DAMAGE_NONE && !rguard__has_started(&rep->node));
    static const char *const names[] = {"", "log", "snapshot", "state"};
    struct rguard_disk_repair *h = &rep->repair;
    h->since_ms = h->reminded_ms = rguard__now(&rep->node);
    h->grounds |= has_evidence(rep) ? RGUARD_HAS_EVIDENCE : 0;
    h->uncovered = rguard__wal_damage(rep->node.wal).records;
    rguard__say_as(
        &rep->node, "corruption", RGUARD_LOG_WARN,
        "the %s is damaged: this node repairs it from its peers, and has no vote until then",
        names[rep->node.damage]);
    rguard__event(&rep->node, "damage", "\"in\":\"%s\"", names[rep->node.damage]);
    rguard__set_recovery_state(rep, RGUARD_LADDER_REPAIRING);
    recall_members(rep);
    int rv = rguard__connect(&rep->peers);
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv, "connections: %s", rguard_strerror(rv));
    }
    rguard__arm(&rep->node, RGUARD_TIMER_TICK, rep->node.opt.heartbeat_ms);
    rguard__monitor(rep);
    return 0;
}

int rguard__disk_repair_snapshot(rguard_replica *rep, char *errmsg, size_t cap)
{
    rep->node.damage = RGUARD_DAMAGE_SNAPSHOT;
    return rguard__disk_repair_begin(rep, errmsg, cap);
}

static bool end_repair(rguard_replica *rep)
{
    rep->repair.grounds = 0;
    rguard__set_recovery_state(rep, RGUARD_LADDER_SERVING);
    rguard__say_backend(&rep->node);
    rguard__identity_repaired(&rep->peers);
    return true;
}

static bool log_is_intact(const rguard_replica *rep)
{
    const struct rguard_damage_summary lack = rguard__wal_damage(rep->node.wal);
    return rep->node.damage == RGUARD_DAMAGE_LOG && lack.extents == 0 && !lack.unrepairable;
}

/* Returns true if a replica without a right state is to start without the re-sync that it asked for. Its
 * log is intact, and the others may need its vote to elect a leader at all. */
static bool has_waited_enough(const rguard_replica *rep)
{
    return (rep->repair.grounds & RGUARD_HAS_EVIDENCE) == 0 &&
           rguard__now(&rep->node) - rep->repair.since_ms >
               rguard__remedy_pause(rep) + (uint64_t)RESYNC_WAIT * rep->node.opt.election_ms;
}

/* A re-sync without a grant keeps the old log and snapshots, so new ones must fit beside them. */
static bool fits_beside_quarantine(const rguard_replica *rep)
{
    const struct rguard_storage *st = &rep->storage;
    return rguard__disk_space(st) >=
           rguard__compaction_needs(st, rguard__largest_snapshot_file(st));
}

/* Does the periodic work of a replica whose libraft is not running: handshakes, membership queries,
 * and a log message that it is still waiting. */
static void keep_in_touch(rguard_replica *rep, struct rguard_damage_summary lack)
{
    rguard__arm(&rep->node, RGUARD_TIMER_TICK, rep->node.opt.heartbeat_ms);
    rguard__handshake_send(&rep->peers, 0, true);
    rguard__membership_query_tick(&rep->peers);
    if (rguard__now(&rep->node) - rep->repair.reminded_ms >= REMINDER_MS) {
        const bool has_space =
            has_space_to_repair(rep) &&
            (rep->node.damage != RGUARD_DAMAGE_SNAPSHOT || fits_beside_quarantine(rep));
        rep->repair.reminded_ms = rguard__now(&rep->node);
        rguard__say(
            &rep->node, RGUARD_LOG_ERROR,
            "not repaired yet: waiting for %s%s%s; nothing has been given up",
            has_space ? "" : "free space on the disk, and for ",
            lack.records > 0 && !lack.unrepairable ? "a peer that has the records, or " : "",
            has_no_cluster_id(rep) ? "a person: a directory of release 0.1 is not re-synced, so "
                                     "move it away, keep it, "
                                     "and start again"
                                   : "a leader with a majority of the others");
        if (lack.records > 0) {
            rguard__say(&rep->node, RGUARD_LOG_INFO, "repair: %llu records fetched, %zu missing",
                        (unsigned long long)rep->repair.fetch.fetched, lack.records);
        }
    }
}

/* Tells whether a repair of the log, which has the damage @lack, is to be tried although no record has arrived. */
static bool retries_repair(const rguard_replica *rep, struct rguard_damage_summary lack)
{
    if (lack.extents == 0 || lack.unrepairable) {
        return false;
    }
    /* Otherwise only the arrival of a record begins a repair. None may come if all are here already, or if the
     * disk has refused those that have come. */
    return lack.records == 0 || rep->repair.failures != 0;
}

/* Tells whether records from the peers cannot cure the damage, so that a re-sync is needed. */
static bool needs_resync(const rguard_replica *rep, struct rguard_damage_summary lack,
                         bool fetch_failed)
{
    /* Records mend only a log, and neither a snapshot nor a diverged state. */
    if (rep->node.damage != RGUARD_DAMAGE_LOG) {
        return true;
    }
    return fetch_failed || lack.unrepairable;
}

bool rguard__disk_repair_step(rguard_replica *rep, bool tick)
{
    struct rguard_disk_repair *h = &rep->repair;
    if (!rguard__is_repairing(&rep->node) || !rguard__may(&rep->node, RGUARD_MAY_BEGIN)) {
        return false;
    }
    const struct rguard_damage_summary lack = rguard__wal_damage(rep->node.wal);
    const bool fetch_failed = rguard__fetch_has_failed(&rep->peers);
    if (tick) {
        keep_in_touch(rep, lack);
    }
    /* No peer has the missing records, but they are not needed if a snapshot covers them all. */
    if (fetch_failed && lack.extents > 0 && lack.records != h->uncovered) {
        h->uncovered = lack.records;
        (void)rguard__cover_by_snapshot(&rep->node, rep->node.wal);
    }
    if (tick && retries_repair(rep, lack)) {
        repair_offered(rep, lack);
    }
    if (log_is_intact(rep) || has_waited_enough(rep)) {
        /* A diverged replica that starts without its re-sync goes on asking for one while it runs. */
        if (rep->node.damage == RGUARD_DAMAGE_STATE) {
            rep->node.divergence.step = RGUARD_DIVERGENCE_RESYNC;
        }
        /* The start repeats a load that has failed, so the pause before the next try grows. */
        if (rep->apply.load_refusal != 0) {
            rguard__remedy_count(rep);
        }
        rep->node.damage = RGUARD_DAMAGE_NONE;
        return end_repair(rep);
    }
    rguard__fetch_ask(&rep->peers, &h->fetch);
    if (tick && needs_resync(rep, lack, fetch_failed)) {
        resync_ask(rep);
    }
    return false;
}

/* ---- while the replica runs ------------------------------------------------------------------ */

/* Tells whether only a new snapshot can make up for the lost records, which memory does not have. */
static bool needs_new_snapshot(rguard_replica *rep, struct rguard_damage_summary lack)
{
    /* The present snapshot covers them already. */
    if (lack.last <= rguard__snapshot_index(rep->raft)) {
        return false;
    }
    /* A snapshot covers only the entries that the engine has applied. */
    if (lack.last > rguard__engine_index(&rep->node, rep->raft)) {
        return false;
    }
    /* If no peer has the entries either, only the state still has their effect. */
    return rguard__members(rep->raft)->n == 1 || rguard__fetch_has_failed(&rep->peers);
}

static void repair_while_running(rguard_replica *rep)
{
    const struct rguard_damage_summary lack = rguard__wal_damage(rep->node.wal);
    if (lack.extents == 0) {
        return;
    }
    const bool helped = rguard__fetch_from_memory(&rep->peers);
    const bool is_group = rep->node.opt.host != NULL;
    for (unsigned i = 1; helped && is_group && i < GROUP_ROUNDS; i++) {
        if (!rguard__fetch_from_memory(&rep->peers)) {
            break;
        }
    }
    repair_offered(rep, lack);
    /* A group may stay idle for ever, so it does not wait for compaction to drop the records. */
    if (!helped && (!is_group || rguard__cover_by_snapshot(&rep->node, rep->node.wal) != 0)) {
        rguard__fetch_ask(&rep->peers, &rep->repair.fetch);
    }
    if (!helped && needs_new_snapshot(rep, lack)) {
        rep->repair.scrub.needs_snapshot = true;
    }
}

static bool scrubs_snapshot(const struct rguard_node *node)
{
    if (!rguard__may(node, RGUARD_MAY_SERVE)) {
        return false;
    }
    /* Without a state, the snapshots are being read anyway, or are known to be bad. */
    if (rguard__lacks_state(node)) {
        return false;
    }
    /* The options turn the scrub off together with the repair, or by the rate UINT64_MAX. */
    return rguard__repairs_itself(node) && node->opt.scrub_bytes_per_second != UINT64_MAX;
}

/* Scrubs a group's snapshot when its host asks for that. Returns true when the group is done. */
static bool scrub_for_host(void *user, size_t *budget)
{
    rguard_replica *rep = user;
    const struct rguard_node *node = &rep->node;
    if (!scrubs_snapshot(node)) {
        rguard__reader_close(&rep->repair.scrub.snapshot);
        return true;
    }
    const bool done = rguard__scrub_snapshot(&rep->storage, &rep->repair.scrub, budget);
    if (rep->repair.scrub.needs_snapshot) {
        rguard__arm(node, RGUARD_TIMER_SOON, 0); /* This wakes the group, so that it gets a tick. */
    }
    return done;
}

void rguard__disk_repair_tick(rguard_replica *rep)
{
    if (!rguard__may(&rep->node, RGUARD_MAY_TALK | RGUARD_MAY_BEGIN)) {
        return;
    }
    rguard__end_if_link_is_damaged(rep);
    if (rguard__repairs_itself(&rep->node) && !backs_off(rep)) {
        /* Without a state, the snapshots are being read anyway, or are known to be bad. */
        if (rguard__host_allows(&rep->node, RGUARD_SCRUBS_ITSELF) &&
            !rguard__lacks_state(&rep->node) &&
            !rguard__scrub_tick(&rep->storage, &rep->repair.scrub)) {
            rguard__storage_failed(rep, -ENOENT, "the log's file has been deleted");
            return;
        }
        if (rep->repair.scrub.needs_snapshot) {
            rep->repair.scrub.needs_snapshot = false;
            rguard__snapshot_want(&rep->schedule, &rep->node, RGUARD_SNAPSHOT_DAMAGE);
        }
        repair_while_running(rep);
    }
    resync_tick(rep);
}

/* ---- from peers ------------------------------------------------------------------------------ */

static bool take_copies(rguard_replica *rep, uint64_t peer, const struct rguard_repair_msg *a)
{
    const struct rguard_damage_summary lack = rguard__wal_damage(rep->node.wal);
    const uint64_t had = rep->repair.fetch.fetched;
    bool good = rguard__fetch_on_reply(&rep->peers, &rep->repair.fetch, peer, *a);
    if (rep->repair.fetch.fetched != had) {
        repair_offered(rep, lack);
    }
    return good;
}

/* Handles a repair frame by its kind. Returns false if the frame is refused. */
static bool hear(rguard_replica *rep, uint64_t peer, const struct rguard_repair_msg *a)
{
    struct rguard_disk_repair *h = &rep->repair;
    switch (a->kind) {
        case RGUARD_REPAIR_MSG_WANTS:
            rguard__watchdog_extend(&rep->node, SERVING_MS);
            rguard__fetch_serve(&rep->peers, &h->fetch, peer, *a);
            rguard__watchdog_pulse(&rep->node);
            return true;
        case RGUARD_REPAIR_MSG_COPIES:
            return take_copies(rep, peer, a);
        case RGUARD_REPAIR_MSG_RESYNC_REQUEST:
            /* A grant needs a new entry, and the log must not grow during a leadership transfer. */
            if (!rguard__awaits_successor(rep)) {
                rguard__resync_grant_consider(&rep->peers, &h->grant, peer, a->echo);
            }
            return true;
        case RGUARD_REPAIR_MSG_ENDS_ASK:
            rguard__log_ends_answer(&rep->peers, peer, a);
            return true;
        case RGUARD_REPAIR_MSG_ENDS:
        case RGUARD_REPAIR_MSG_LEADS:
        case RGUARD_REPAIR_MSG_LOST:
            return rguard__log_ends_on_reply(&rep->peers, peer, a);
        default:
            return false;
    }
}

bool rguard__disk_repair_frame(rguard_replica *rep, uint64_t peer, const uint8_t *body, size_t len)
{
    struct rguard_repair_msg a;
    if (rep->node.env.open_unrepairable == NULL) {
        return false;
    }
    if (!rguard__can_repair_with(&rep->peers, rguard__peer_state(&rep->peers, peer)) ||
        !rguard__repair_msg_decode(body, len, &a)) {
        rep->repair.refused++;
        return false;
    }
    if (resync_is_granted(rep, &a)) {
        return resync_now(rep, a.term) && end_repair(rep);
    }
    rep->repair.refused += !hear(rep, peer, &a);
    if (resync_needs_no_grant(rep, peer, &a)) {
        return resync_now(rep, 0) && end_repair(rep);
    }
    return a.kind == RGUARD_REPAIR_MSG_COPIES && rguard__disk_repair_step(rep, false);
}

/* ---- re-sync --------------------------------------------------------------------------------- */

/* In a re-sync a member discards what cannot be repaired, and a leader sends it all again.
 *
 *     1. it waits, the longer the more re-syncs it has had lately;
 *     2. the leader grants it (protocol/repair.c), and an intact log must also be spared (remedy.h);
 *     3. it notes its vote floor (node/vote_floor.h);
 *     4. the log is cut before its damage, or goes as a whole with the snapshots
 *        (storage/repair.c); term and vote stay;
 *     5. libraft starts, and the node votes by its floor.
 *
 * The floor keeps elections safe; the grant keeps a node from giving up the last copy. A node that
 * lacks only its snapshots may be needed to elect a leader at all. If no grant comes, it is
 * content with a running voter whose log reaches as far as its own.
 *
 * Invariant: a grant counts only in the process that has asked for it, and in which libraft has
 * never run. So the cluster has shown that it works without this member since it last voted or
 * acknowledged an entry. A running replica that gets one ends, and the next process asks again. */

/* The count of recent re-syncs stops at this number, at which RGUARD_DELAY_REMEDY is longest. */
#define MOST_RECENT 7u
/* The count of recent re-syncs drops by one after this many election timeouts without one. */
#define COUNT_DECAY 100u
/* A node that lacks only its snapshots waits this many election timeouts for the leader's
 * permission to re-sync, and may then do without it. */
#define GRANT_WAIT 2u
#define HOUR_MS    3600000u

/* ---- what the last process has left ---------------------------------------------------------- */

/* Finds out from the directory who the peers are, without libraft. That list is provisional: any
 * log, and any reply to a membership query, overrides it. If the metadata is lost, a snapshot or
 * the log says which cluster the directory belongs to. */
static void recall_members(rguard_replica *rep)
{
    struct rguard_shown_log *newest = &rep->peers.query.newest;
    if (newest->members.n > 0) {
        return;
    }
    raft_configuration_close(&newest->members);
    const uint64_t cluster = rguard__last_members(&rep->node, rep->node.wal, &newest->members);
    /* A re-sync that a crash has interrupted may have left a snapshot whose members are all gone. */
    const struct raft_configuration *noted = &rep->repair.notes.members;
    for (unsigned i = 0; i < noted->n && newest->members.n < RGUARD_MAX_MEMBERS; i++) {
        const struct raft_server *s = &noted->servers[i];
        (void)raft_configuration_add(&newest->members, s->id, s->address, RAFT_STANDBY);
    }
    rguard__members_recalled(&rep->peers);
    if (rep->node.member.cluster == 0 && rguard__wal_has_lost_vote(rep->node.wal)) {
        bool has_none;
        rguard__cluster_is_recalled(
            &rep->node, cluster != 0 ? cluster : rguard__cluster_id_in_log(&rep->peers, &has_none));
    }
}

void rguard__disk_repair_open(rguard_replica *rep)
{
    struct rguard_disk_repair *h = &rep->repair;
    if (rep->node.env.open_unrepairable == NULL) {
        return;
    }
    if (!rguard__host_allows(&rep->node, RGUARD_SCRUBS_ITSELF)) {
        rguard__group_scrubs_with(&rep->node, scrub_for_host, &rep->storage.compaction.state_bytes);
    }
    h->since_ms = h->count_changed_ms = rguard__now(&rep->node);
    /* The last process has ended in order to re-sync. Damage that this start has found itself goes first. */
    if ((h->notes.flags & RGUARD_NOTE_DIVERGED) != 0 && rguard__repairs_itself(&rep->node) &&
        rep->node.damage == RGUARD_DAMAGE_NONE) {
        rep->node.damage = RGUARD_DAMAGE_STATE;
    }
    /* This note counts for one start only, so it is followed only once it is off the disk. */
    if ((h->notes.flags & RGUARD_NOTE_NO_STATE) != 0) {
        h->notes.flags &= ~(uint32_t)RGUARD_NOTE_NO_STATE;
        if (rguard__notes_store(&rep->node, &h->notes) == 0 && rguard__repairs_itself(&rep->node) &&
            rep->node.damage == RGUARD_DAMAGE_NONE) {
            rep->node.damage = RGUARD_DAMAGE_SNAPSHOT;
            h->grounds = RGUARD_CANNOT_FETCH;
        }
    }
    /* A re-sync has left the log empty, so the notes have to tell who the peers are. */
    if (h->notes.members.n > 0 && rguard_wal_last_index(rep->node.wal) == 0) {
        recall_members(rep);
    }
}

/* ---- asking for a re-sync -------------------------------------------------------------------- */

/* Tells whether a running replica is set up to end its process for a re-sync. */
static bool can_resync(const rguard_replica *rep)
{
    return rguard__repairs_itself(&rep->node) &&
           rguard__host_allows(&rep->node, RGUARD_RESYNCS_WHILE_RUNNING);
}

/* Tells whether the directory is one that may be given up, and has the space for that. */
static bool may_ask_for_resync(const rguard_replica *rep)
{
    /* The leader is known to lack entries that this directory has. */
    if (rguard__wal_commit_mark(rep->node.wal).contradicted_in != 0) {
        return false;
    }
    return !has_no_cluster_id(rep) && has_space_to_repair(rep);
}

bool rguard__resync(rguard_replica *rep)
{
    const bool can = can_resync(rep);
    if (can && rep->node.divergence.step == RGUARD_DIVERGENCE_RELOAD) {
        rep->node.divergence.step = RGUARD_DIVERGENCE_RESYNC;
    }
    return can;
}

void rguard__resync_at_next_start(rguard_replica *rep, bool expects_grant)
{
    struct rguard_notes *notes = &rep->repair.notes;
    if (!can_resync(rep)) {
        return;
    }
    /* The next process would not ask either, so this one would end for nothing. */
    if (!may_ask_for_resync(rep)) {
        return;
    }
    /* Without a majority of the others there is no grant, and the old files have to fit beside the new. */
    if (!expects_grant && !fits_beside_quarantine(rep)) {
        return;
    }
    notes->flags |= RGUARD_NOTE_NO_STATE;
    if (rguard__notes_store(&rep->node, notes) == 0) {
        rguard__node_end(&rep->node, RGUARD_END_RESYNC);
    }
    notes->flags &= ~(uint32_t)RGUARD_NOTE_NO_STATE;
}

static bool wants_resync(const rguard_replica *rep)
{
    return rep->node.divergence.step == RGUARD_DIVERGENCE_RESYNC ||
           rep->node.divergence.step == RGUARD_DIVERGENCE_RESYNC_REPORTED;
}

void rguard__resync_cancel(rguard_replica *rep)
{
    struct rguard_disk_repair *h = &rep->repair;
    if ((h->notes.flags & RGUARD_NOTE_DIVERGED) != 0) {
        h->notes.flags &= ~(uint32_t)RGUARD_NOTE_DIVERGED;
        (void)rguard__notes_store(&rep->node, &h->notes);
    }
}

bool rguard__was_resynced(const rguard_replica *rep)
{
    return (rep->repair.notes.flags & RGUARD_NOTE_RESYNCED) != 0;
}

uint64_t rguard__remedy_pause(const rguard_replica *rep)
{
    const uint32_t recent = rep->repair.notes.resyncs;
    return recent == 0 ? 0 : rguard__delay_ms(&rep->node, RGUARD_DELAY_REMEDY, recent - 1);
}

void rguard__remedy_count(rguard_replica *rep)
{
    struct rguard_notes *notes = &rep->repair.notes;
    notes->resyncs = MIN(notes->resyncs + 1, MOST_RECENT);
    (void)rguard__notes_store(&rep->node, notes);
}

/* Returns the number by which this process recognises the answer to its present request. */
static uint64_t echo(const rguard_replica *rep)
{
    return rep->node.nonce + rep->repair.resyncs;
}

/* Returns true for a directory of release 0.1, which has no cluster id and gets no re-sync: it may
 * be all that is left of another cluster. Without the metadata, the log must show that there was no
 * id. A directory that is about to get an id, or has lost every trace of it, follows any leader
 * that counts it as a member. */
static bool has_no_cluster_id(const rguard_replica *rep)
{
    const struct rguard_wal_member *m = &rep->node.member;
    bool has_none = m->cluster == 0 && m->proposed == 0 && m->returning == 0;
    if (has_none && rguard__wal_has_lost_vote(rep->node.wal)) {
        (void)rguard__cluster_id_in_log(&rep->peers, &has_none);
    } else if (has_none) {
        uint64_t term, vote;
        rguard_wal_meta_get(rep->node.wal, &term, &vote);
        /* A directory that has never had more than the first entry has nothing to lose. */
        has_none = term > 1 || rguard_wal_last_index(rep->node.wal) > 1 ||
                   rguard__wal_damage(rep->node.wal).last > 1;
    }
    return has_none;
}

/* Asks the leader to grant a re-sync, if this node may have one and its pause is over. */
static void resync_ask(rguard_replica *rep)
{
    /* A leader has nobody to ask, and its claim to the next turn would keep the others from their rebuilds. */
    if (rguard__leads(rep->raft)) {
        return;
    }
    if (!may_ask_for_resync(rep) ||
        rguard__now(&rep->node) - rep->repair.since_ms < rguard__remedy_pause(rep)) {
        return;
    }
    if (rep->node.state.recovery == RGUARD_LADDER_REPAIRING) {
        rguard__set_recovery_state(rep, RGUARD_LADDER_RESYNCING);
    }
    if (!rguard__may_remedy(rep, RGUARD_REMEDY_RESYNC, rep->repair.grounds)) {
        return;
    }
    /* The ends of the peers' logs may let a node do without the grant, but only before libraft has run. */
    if (!rguard__has_started(&rep->node)) {
        rguard__log_ends_ask(&rep->peers);
    }
    rguard__repair_msg_send(
        &rep->peers, 0,
        (struct rguard_repair_msg){.kind = RGUARD_REPAIR_MSG_RESYNC_REQUEST, .echo = echo(rep)});
}

/* Returns true if @a is the leader's grant for this process's request. */
static bool resync_is_granted(const rguard_replica *rep, const struct rguard_repair_msg *a)
{
    bool asked = rep->node.state.recovery == RGUARD_LADDER_RESYNCING ||
                 (wants_resync(rep) && !has_no_cluster_id(rep));
    if (a->kind != RGUARD_REPAIR_MSG_RESYNC_GRANT || !asked) {
        return false;
    }
    /* A grant for an earlier request does not show that the cluster works without this member now. */
    if (a->echo != echo(rep)) {
        return false;
    }
    /* A directory that has lost its cluster id follows any leader that counts it as a member. */
    return rep->node.member.cluster == 0 || rguard__repair_msg_is_ours(&rep->peers, a);
}

/* Tells whether the log of @peer, which ends at @theirs, has all that this node would give up. */
static bool has_all_entries(const rguard_replica *rep, uint64_t peer, struct rguard_log_end theirs,
                            struct rguard_log_end own)
{
    /* Damage hides where this node's log ends, so no other log is known to reach as far. */
    if (own.term == 0) {
        return false;
    }
    /* Only a voter can be elected, and send the entries back. */
    if (!rguard__conf_votes(rguard__newest_members(&rep->peers), peer)) {
        return false;
    }
    /* The vote floor stands for the entries that this node has lost earlier. */
    return rguard__floor_is_reached(&rep->node, theirs) && rguard__log_reaches(theirs, own);
}

/* Tells whether the answer @a shows that this node, which has no usable snapshot, may give up its
 * log without a leader's grant. */
static bool resync_needs_no_grant(const rguard_replica *rep, uint64_t peer,
                                  const struct rguard_repair_msg *a)
{
    const struct rguard_node *node = &rep->node;
    /* Only these answers say where the peer's log ends. */
    if (a->kind != RGUARD_REPAIR_MSG_ENDS && a->kind != RGUARD_REPAIR_MSG_LEADS) {
        return false;
    }
    /* An answer to an earlier process may be out of date. */
    if (a->echo != node->nonce) {
        return false;
    }
    /* Only a node that has asked for a re-sync, and lacks nothing but its snapshots, may do without the grant. */
    if (node->state.recovery != RGUARD_LADDER_RESYNCING || node->damage != RGUARD_DAMAGE_SNAPSHOT) {
        return false;
    }
    if (!rguard__repair_msg_is_ours(&rep->peers, a)) {
        return false;
    }
    const struct rguard_log_end own = rguard__log_end(node), theirs = {a->term, a->index};
    const uint64_t wait = rguard__remedy_pause(rep) + (uint64_t)GRANT_WAIT * node->opt.election_ms;
    /* A grant proves more than one peer's answer, so the leader gets its time first. */
    if (rguard__now(node) - rep->repair.since_ms < wait) {
        return false;
    }
    return has_all_entries(rep, peer, theirs, own) && fits_beside_quarantine(rep);
}

static void resync_tick(rguard_replica *rep)
{
    struct rguard_disk_repair *h = &rep->repair;
    const uint64_t now = rguard__now(&rep->node);
    if (wants_resync(rep)) {
        resync_ask(rep);
    } else if (h->notes.resyncs > 0 &&
               now - h->count_changed_ms > (uint64_t)COUNT_DECAY * rep->node.opt.election_ms) {
        h->count_changed_ms = now;
        h->notes.resyncs--;
        (void)rguard__notes_store(&rep->node, &h->notes);
    } else if (rguard__was_resynced(rep) && now - h->since_ms > HOUR_MS) {
        h->notes.flags &= ~(uint32_t)RGUARD_NOTE_RESYNCED;
        (void)rguard__notes_store(&rep->node, &h->notes);
    }
}

/* ---- carrying out a re-sync ------------------------------------------------------------------ */

/* Stores the members, the count of re-syncs and the vote floor, before anything is discarded. */
static int note_attempt(rguard_replica *rep)
{
    struct rguard_notes *notes = &rep->repair.notes;
    struct raft_configuration members;
    if (rguard__conf_copy(rguard__newest_members(&rep->peers), &members) == 0) {
        raft_configuration_close(&notes->members);
        notes->members = members;
    }
    notes->resyncs = MIN(notes->resyncs + 1, MOST_RECENT);
    int rv = rguard__notes_store(&rep->node, notes);
    rv = rv != 0 ? rv : rguard__quarantine_prepare(&rep->node);
    return rv != 0 ? rv : rguard__floor_raise(&rep->node);
}

/* Drops the first entry if it is all that is left. First entries may differ in spite of their equal terms. One that
 * this node has dropped for a corrected list of peers comes back if the truncation is lost, so the leader sends its
 * own. */
static int drop_lone_first_entry(rguard_wal *wal)
{
    if (rguard_wal_last_index(wal) != 1 || rguard_wal_first_index(wal) != 1) {
        return 0;
    }
    const int rv = rguard_wal_truncate_suffix(wal, 1);
    return rv != 0 ? rv : rguard_wal_flush(wal);
}

/* Discards the damaged end of the log, or all of it with the snapshots, and opens the storage
 * again. */
static void discard_and_reopen(rguard_replica *rep, uint64_t term)
{
    struct rguard_disk_repair *h = &rep->repair;
    const bool diverged = (h->notes.flags & RGUARD_NOTE_DIVERGED) != 0;
    /* A truncation cures only damage in the log. If this process has re-synced before, that was not enough. */
    bool all = diverged || rep->node.damage != RGUARD_DAMAGE_LOG || h->resyncs > 0;
    char why[512] = "";
    RGUARD_ASSERT(!rguard__has_started(&rep->node));
    int rv = rep->node.opt.host != NULL ? rguard__group_discard(&rep->node, all)
                                        : rguard__discard_log(&rep->node, term, &all);
    if (rv == 0) {
        rv = rguard__storage_open(&rep->node, why, sizeof why);
    }
    if (rv == 0 && !all && rep->node.opt.host == NULL) {
        rv = drop_lone_first_entry(rep->node.wal);
    }
    if (rv == 0) {
        rv = rguard__identity_open(&rep->peers);
    }
    if (rv != 0) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR, "re-sync: %s %s", rguard_strerror(rv), why);
        rguard__node_end(&rep->node, RGUARD_END_STORAGE);
    }
    if (diverged) {
        h->notes.flags = RGUARD_NOTE_RESYNCED;
        (void)rguard__notes_store(&rep->node, &h->notes);
    }
    h->resyncs++;
    h->count_changed_ms = rguard__now(&rep->node);
    const unsigned long long kept = rguard_wal_last_index(rep->node.wal);
    rguard__say_as(&rep->node, "resync", RGUARD_LOG_WARN,
                   "re-sync: %s given up, the leader sends all after entry %llu",
                   all ? "log and snapshots are" : "the end of the log is", kept);
    rguard__event(&rep->node, "resync", "\"kept\":%llu", kept);
}

/* Carries out the re-sync. @term is the leader's, or 0 without a grant. A running replica records
 * the decision and ends its process. Returns false if the cluster can no longer spare it, or the disk
 * takes no record, and nothing has happened. */
static bool resync_now(rguard_replica *rep, uint64_t term)
{
    struct rguard_disk_repair *h = &rep->repair;
    if (!rguard__may_remedy(rep, RGUARD_REMEDY_RESYNC, h->grounds)) {
        return false;
    }
    if (rguard__has_started(&rep->node)) {
        h->notes.flags |= RGUARD_NOTE_DIVERGED;
        if (rguard__notes_store(&rep->node, &h->notes) == 0) {
            rguard__node_end(&rep->node, RGUARD_END_RESYNC);
        }
        /* The record was not stored. The pause grows each time, or no other member would get a
         * grant. */
        h->notes.resyncs = MIN(h->notes.resyncs + 1, MOST_RECENT);
    } else if (has_space_to_repair(rep) &&
               note_attempt(rep) == 0) { /* The disk may have filled since the node asked. */
        discard_and_reopen(rep, term);
        return true;
    }
    h->since_ms = rguard__now(&rep->node);
    return false;
}
