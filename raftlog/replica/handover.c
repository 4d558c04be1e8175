/* SPDX-License-Identifier: Apache-2.0 */
/* A leader that lives, but cannot do its work. Its heartbeats may go on, so no follower would ever
 * stand: it has to find that out itself.
 *
 *     what stalls   who notices   with options.watch        without
 *     the loop      the watcher   its patience              the followers' timeout
 *     the disk      a tick        twice that                three election timeouts
 *     the path      a tick        ten times, or a timeout   libraft, in one or two timeouts */
#include "raftlog/replica/replica.h"

#include <raftguard/testing.h>

#include <sys/param.h>

#define DISK_ELECTIONS         3u
#define DISK_STALL_TIMEOUTS    2u
#define NETWORK_STALL_TIMEOUTS 10u
#define NETWORK_TICKS          4u /* at least */

const char *rguard__stall_name(enum rguard_stall what)
{
    static const char *const names[RGUARD_STALLS] = {"loop", "disk", "path"};
    return names[what];
}

static void report(rguard_replica *rep, enum rguard_stall what, const char *line)
{
    rep->stall.stalls[what]++;
    rguard__say(&rep->node, RGUARD_LOG_WARN, "%s", line);
    rguard__event(&rep->node, "stall", "\"of\":\"%s\"", rguard__stall_name(what));
}

struct rguard_stall_timeout *rguard__replica_stall_timeout(rguard_replica *rep)
{
    struct rguard_stall_timeout *of_loop = rguard__watchdog_stall_timeout(&rep->node);
    return of_loop != NULL ? of_loop : &rep->stall.timeout;
}

static uint64_t stall_timeout_ms(rguard_replica *rep)
{
    return rep->node.opt.watch ? rguard__stall_timeout_ms(rguard__replica_stall_timeout(rep),
                                                          rguard__now(&rep->node))
                               : RGUARD_ENDLESS;
}

/* ---- the loop -------------------------------------------------------------------------------- */

/* It leads on until it hears of an heir: there may be none. */
void rguard__loop_stalled(void *replica)
{
    rguard_replica *rep = replica;
    report(rep, RGUARD_STALL_LOOP, "the loop has stood still: the watcher has told the followers");
    rep->peers.handover.notices_sent++;
    rguard__handover_renew(&rep->peers); /* a code is good once */
}

/* ---- the disk -------------------------------------------------------------------------------- */

/* libraft commits nothing that the leader itself has not stored. But where the others' disks are no
 * faster, each leader would make room for the next, and nobody commit anything: what counts is the
 * time for which they have been ahead. */
bool rguard__disk_hangs(rguard_replica *rep)
{
    struct rguard_stall_state *f = &rep->stall;
    if (!rguard__leads(rep->raft) || rep->storage.appends_in_flight == 0 ||
        !rguard__handover_helps(&rep->peers) || RGUARD_TEST_OFF("disk_hangs")) {
        f->behind_since_ms = 0;
        return false;
    }
    const uint64_t now = rguard__now(&rep->node), moved = rep->storage.append_moved_ms;
    if (f->behind_since_ms <= moved) {
        f->behind_since_ms = now;
    }
    return now - f->behind_since_ms >= DISK_STALL_TIMEOUTS * stall_timeout_ms(rep) ||
           now - moved >= (uint64_t)DISK_ELECTIONS * rep->node.opt.election_ms;
}

void rguard__disk_stalled(rguard_replica *rep)
{
    const uint64_t now = rguard__now(&rep->node);
    report(rep, RGUARD_STALL_DISK, "the disk has not answered, and the others' have: handing over");
    rguard__stall_timeout_learn(rguard__replica_stall_timeout(rep),
                                (now - rep->stall.behind_since_ms) / DISK_STALL_TIMEOUTS, now);
}

/* ---- the path -------------------------------------------------------------------------------- */

void rguard__network_stall_hear(rguard_replica *rep, uint64_t peer)
{
    const struct raft_configuration *members = rguard__members(rep->raft);
    for (unsigned i = 0; i < MIN(members->n, RGUARD_MAX_MEMBERS); i++) {
        rep->stall.heard |= members->servers[i].id == peer ? 1u << i : 0;
    }
}

static bool has_heard_majority(const rguard_replica *rep)
{
    const struct raft_configuration *members = rguard__members(rep->raft);
    unsigned heard = 0;
    for (unsigned i = 0; i < MIN(members->n, RGUARD_MAX_MEMBERS); i++) {
        const struct raft_server *s = &members->servers[i];
        heard += s->role == RAFT_VOTER &&
                 (s->id == rep->node.opt.id || (rep->stall.heard >> i & 1) != 0);
    }
    return heard > rguard__conf_voters(members) / 2;
}

/* Datagrams may get through where nothing comes back. It counts ticks, so that a pause of its own
 * is not taken for the others' silence; nor is a write that its own disk has not finished either.
 * Stepping down is left to libraft. */
void rguard__network_stall_tick(rguard_replica *rep)
{
    struct rguard_stall_state *f = &rep->stall;
    const struct rguard_replica_options *o = &rep->node.opt;
    if (!o->watch || !rguard__leads(rep->raft) || has_heard_majority(rep) ||
        rguard__conf_voters(rguard__members(rep->raft)) < 3 || RGUARD_TEST_OFF("path_lost")) {
        f->heard = f->silent_ticks = 0;
        f->network_reported = false;
        return;
    }
    f->silent_ticks += rep->storage.appends_in_flight == 0 ||
                       rguard__now(&rep->node) - rep->storage.append_moved_ms < o->heartbeat_ms;
    const uint64_t limit_ms = MIN(NETWORK_STALL_TIMEOUTS * stall_timeout_ms(rep), o->election_ms);
    if (!f->network_reported && f->silent_ticks >= MAX(limit_ms / o->heartbeat_ms, NETWORK_TICKS)) {
        f->network_reported = true;
        rguard__handover_send(&rep->peers);
        rguard__handover_rearm(&rep->peers);
        report(rep, RGUARD_STALL_NETWORK, "no majority answers: handing over");
    }
}
