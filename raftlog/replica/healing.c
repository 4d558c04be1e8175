/* SPDX-License-Identifier: Apache-2.0 */
/* A replica whose directory is damaged does not start libraft. So it votes for nobody and
 * acknowledges nothing, but it talks to its peers:
 *
 *     REPAIRING   it fetches the records that it misses, and gives others those that it has
 *     RESYNCING   nobody has them, or records would not help: it asks the leader too (resync.c)
 *
 * For example, record 8 has rotted on node 1 and record 9 on node 2, and node 3 is gone. Each gets
 * its record from the other. Both logs are what they were, so both start as voters.
 *
 * A replica that runs has in memory all that it has promised. What the scrub finds on its disk is
 * mended beside its work. */
#include "raftlog/replica/replica.h"

#include <raftguard/testing.h>

#include <errno.h>

#define LEAST_ROOM  (64u << 10)
#define REMINDER_MS 10000u
#define SERVING_MS  500u /* that a busy disk may need for the records of one answer */
#define PATIENCE    10u  /* election timeouts */

bool rguard__has_room_to_heal(const rguard_replica *rep)
{
    return rguard__disk_room(&rep->storage) >= LEAST_ROOM || RGUARD_TEST_OFF("healing_room");
}

/* Each attempt that the disk spoils makes the journal longer. */
static bool rests(const rguard_replica *rep)
{
    return rguard__now(&rep->node) - rep->healing.tried_ms < rep->healing.rest_ms;
}

/* Mends what has been offered to the log, which lacked @before until then. */
static void mend(rguard_replica *rep, struct rguard_lack before)
{
    struct rguard_healing *h = &rep->healing;
    if (rests(rep) || (h->rest_ms != 0 && !rguard__has_room_to_heal(rep))) {
        return;
    }
    int rv = rguard__wal_mend_offered(rep->node.wal);
    h->rest_ms = rv == 0 ? 0 : 2 * h->rest_ms + rep->node.opt.heartbeat_ms;
    h->tried_ms = rguard__now(&rep->node);
    if (rv != 0) {
        rguard__say(&rep->node, RGUARD_LOG_WARN, "log: a repair has failed: %s",
                    rguard_strerror(rv));
    }
    const struct rguard_lack now = rguard__wal_lack(rep->node.wal);
    if (rv == 0 && now.records < before.records) {
        rguard__fetch_gained(&h->fetch);
    }
    if (now.places < before.places) {
        rep->node.mended += before.places - now.places;
    }
    if (before.places > 0 && now.places == 0 && !now.hopeless) {
        rguard__say(&rep->node, RGUARD_LOG_WARN, "log: whole again");
        rguard__event(&rep->node, "repaired", "\"places\":%llu",
                      (unsigned long long)rep->node.mended);
    }
}

/* ---- before libraft starts ------------------------------------------------------------------- */

int rguard__healing_begin(rguard_replica *rep, char *errmsg, size_t cap)
{
    static const char *const names[] = {"", "log", "snapshot", "state"};
    struct rguard_healing *h = &rep->healing;
    h->since_ms = h->said_ms = rguard__now(&rep->node);
    h->uncovered = rguard__wal_lack(rep->node.wal).records;
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "the %s is damaged: this node heals from its peers, and has no vote until then",
                names[rep->node.damage]);
    rguard__event(&rep->node, "damage", "\"in\":\"%s\"", names[rep->node.damage]);
    rguard__ladder_move(rep, RGUARD_LADDER_REPAIRING);
    rguard__recall_members(rep);
    int rv = rguard__connect(&rep->peers);
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv, "connections: %s", rguard_strerror(rv));
    }
    rguard__arm(&rep->node, RGUARD_TIMER_TICK, rep->node.opt.heartbeat_ms);
    rguard__monitor(rep);
    return 0;
}

static bool end_healing(rguard_replica *rep)
{
    rguard__ladder_move(rep, RGUARD_LADDER_SERVING);
    rguard__say_backend(&rep->node);
    rep->peers.identity.changed = true;
    return true;
}

static bool is_whole(const rguard_replica *rep)
{
    const struct rguard_lack lack = rguard__wal_lack(rep->node.wal);
    return rep->node.damage == RGUARD_DAMAGE_LOG && lack.places == 0 && !lack.hopeless;
}

/* Its log is whole, and the others may need its vote to get a leader at all. */
static bool has_waited_enough(const rguard_replica *rep)
{
    return rep->node.damage == RGUARD_DAMAGE_STATE &&
           rguard__now(&rep->node) - rep->healing.since_ms >
               rguard__resync_pause(rep) + (uint64_t)PATIENCE * rep->node.opt.election_ms;
}

static void keep_in_touch(rguard_replica *rep, struct rguard_lack lack)
{
    rguard__arm(&rep->node, RGUARD_TIMER_TICK, rep->node.opt.heartbeat_ms);
    rguard__contact_introduce(&rep->peers, 0, true);
    rguard__enquiry_tick(&rep->peers);
    if (rguard__now(&rep->node) - rep->healing.said_ms >= REMINDER_MS) {
        rep->healing.said_ms = rguard__now(&rep->node);
        rguard__say(&rep->node, RGUARD_LOG_ERROR,
                    "not healed yet: waiting for %s%s%s; nothing has been given up",
                    rguard__has_room_to_heal(rep) ? "" : "room on the disk, and for ",
                    lack.records > 0 && !lack.hopeless ? "a peer that has the records, or " : "",
                    rguard__is_nameless(rep)
                        ? "a person: a directory of release 0.1 is not re-synced, so move it away "
                          "and start again"
                        : "a leader with a majority of the others");
    }
}

bool rguard__healing_step(rguard_replica *rep, bool tick)
{
    struct rguard_healing *h = &rep->healing;
    if (!rguard__is_healing(&rep->node) || rep->node.closing) {
        return false;
    }
    const struct rguard_lack lack = rguard__wal_lack(rep->node.wal);
    const bool vain = rguard__fetch_is_vain(&rep->peers, &h->fetch);
    if (tick) {
        keep_in_touch(rep, lack);
    }
    if (vain && lack.places > 0 && lack.records != h->uncovered) {
        h->uncovered = lack.records;
        (void)rguard__cover(&rep->node, rep->node.wal);
    }
    if (tick && lack.places > 0 && (lack.records == 0 || h->rest_ms != 0) && !lack.hopeless) {
        mend(rep, lack); /* the disk has refused it before */
    }
    if (is_whole(rep) || has_waited_enough(rep)) {
        h->diverged = rep->node.damage == RGUARD_DAMAGE_STATE;
        rep->node.damage = RGUARD_DAMAGE_NONE;
        return end_healing(rep);
    }
    rguard__fetch_ask(&rep->peers, &h->fetch);
    if (tick && (vain || lack.hopeless || rep->node.damage != RGUARD_DAMAGE_LOG)) {
        rguard__resync_ask(rep);
    }
    return false;
}

/* ---- while it runs --------------------------------------------------------------------------- */

static void mend_in_use(rguard_replica *rep)
{
    const struct rguard_lack lack = rguard__wal_lack(rep->node.wal);
    if (lack.places == 0) {
        return;
    }
    bool helped = rguard__fetch_from_memory(&rep->peers);
    mend(rep, lack);
    if (!helped) {
        rguard__fetch_ask(&rep->peers, &rep->healing.fetch);
    }
}

void rguard__healing_tick(rguard_replica *rep)
{
    if (rep->node.muted || rep->node.closing) {
        return;
    }
    if (rguard__heals(&rep->node) && !rests(rep)) {
        if (!rguard__scrub_tick(&rep->storage, &rep->healing.scrub)) {
            rguard__storage_failed(rep, -ENOENT, "the log's file has been deleted");
            return;
        }
        mend_in_use(rep);
    }
    rguard__resync_tick(rep);
}

/* ---- from peers ------------------------------------------------------------------------------ */

static bool take_copies(rguard_replica *rep, uint64_t peer, const struct rguard_aid *a)
{
    const struct rguard_lack lack = rguard__wal_lack(rep->node.wal);
    const uint64_t had = rep->healing.fetch.fetched;
    bool good = rguard__fetch_hear(&rep->peers, &rep->healing.fetch, peer, *a);
    if (rep->healing.fetch.fetched != had) {
        mend(rep, lack);
    }
    return good;
}

/* False: it is refused. */
static bool hear(rguard_replica *rep, uint64_t peer, const struct rguard_aid *a)
{
    struct rguard_healing *h = &rep->healing;
    switch (a->kind) {
        case RGUARD_AID_WANTS:
            rguard__watch_excuse(&rep->node, SERVING_MS);
            rguard__fetch_serve(&rep->peers, &h->fetch, peer, *a);
            rguard__watch_pulse(&rep->node);
            return true;
        case RGUARD_AID_COPIES:
            return take_copies(rep, peer, a);
        case RGUARD_AID_MAY_I:
            if (!rguard__awaits_heir(rep)) {
                rguard__permit_consider(&rep->peers, &h->permit, peer, a->echo);
            }
            return true;
        case RGUARD_AID_ENDS_ASK:
            rguard__ends_answer(&rep->peers, peer, a);
            return true;
        case RGUARD_AID_ENDS:
        case RGUARD_AID_LEADS:
        case RGUARD_AID_LOST:
            return rguard__ends_hear(&rep->peers, peer, a);
        default:
            return false;
    }
}

bool rguard__healing_frame(rguard_replica *rep, uint64_t peer, const uint8_t *body, size_t len)
{
    struct rguard_aid a;
    if (rguard__is_silent(&rep->node) || rep->node.closing || rep->node.seams.open_ruin == NULL) {
        return false;
    }
    if (!rguard__may_aid(&rep->peers, rguard__contact(&rep->peers, peer)) ||
        !rguard__aid_read(body, len, &a)) {
        rep->healing.refused++;
        return false;
    }
    if (rguard__resync_is_permitted(rep, &a)) {
        return rguard__resync_now(rep, a.term) && end_healing(rep);
    }
    rep->healing.refused += !hear(rep, peer, &a);
    if (rguard__resync_needs_no_grant(rep, peer, &a)) {
        return rguard__resync_now(rep, 0) && end_healing(rep);
    }
    return a.kind == RGUARD_AID_COPIES && rguard__healing_step(rep, false);
}
