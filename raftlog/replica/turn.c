/* SPDX-License-Identifier: Apache-2.0 */
/* What happens at each event of the loop, and after every turn into libraft.
 *
 * Invariant: between turns, the role that libraft has is the role that everybody was told of: the
 * notice of the term is armed exactly on the leader, the barrier of the term is in its log, queued
 * appends are submitted, the metadata on disk is the metadata in memory. settle() restores it. Only
 * proposals may wait for a later turn, to travel together (round.c). */
#include "raftlog/raftlog_internal.h"

#include <raftguard/failpoint.h>
#include <raftguard/testing.h>
#include <raftguard/trace.h>

#define SETTLE_ROUNDS 64
#define DISK_PATIENCE 3u /* election timeouts */
#define BARRIER_ROOM  (64u << 10)

/* D11: the barrier of the new term; also what makes entries of older terms commit without traffic. */
static void on_term_barrier(struct raft_barrier *req, int status)
{
    rguard_replica *rep = req->data;
    (void)status;
    rep->term_barrier_busy = false;
}

static void became_leader(rguard_replica *rep)
{
    struct raft *r = rep->raft;
    rguard_trace(RGUARD_TRACE_LEADER, r->current_term, rguard__log_last(r), 0, 0);
    rguard__replica_log(rep, RGUARD_LOG_INFO, "leader of term %llu", r->current_term);
    RGUARD_FP_POINT("raftlog/lead", "this node has been elected and has told nobody yet");
    rguard__handover_lead(rep);
    RGUARD_ASSERT(!rep->term_barrier_busy);
    rep->term_barrier.data = rep;
    rep->term_barrier_busy = true;
    rep->cures.n_held = 0;
    if (rguard__leads_alone(rep) && rguard__compaction_takes(rep, BARRIER_ROOM) != 0) {
        rep->term_barrier_busy = false; /* the disk is full, and it can be read all the same */
        return;
    }
    rguard__identity_lead(rep);
    int rv = raft_barrier(r, &rep->term_barrier, on_term_barrier);
    rep->identity.saying = false;
    if (rv != 0) {
        rep->term_barrier_busy = false;
        rguard__replica_log(rep, RGUARD_LOG_ERROR, "no barrier in the new term: %s",
                            raft_strerror(rv));
        rguard__step_down(rep);
        return;
    }
    rep->cures.barrier_index = rep->term_barrier.index;
    rguard__cure_changes(rep);
}

/* libraft remembers the old leader over a change of term until the new one speaks: no news. */
static void became_follower(rguard_replica *rep, uint64_t leader, bool news)
{
    const struct raft *r = rep->raft;
    rguard_trace(RGUARD_TRACE_FOLLOWER, r->current_term, rguard__log_last(r), leader, 0);
    if (leader != 0 && news) {
        rguard__replica_log(rep, RGUARD_LOG_INFO, "follower of %llu in term %llu",
                            (unsigned long long)leader, r->current_term);
    }
}

static void observe(rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    int role = r->state;
    uint64_t leader = role == RAFT_FOLLOWER ? r->follower_state.current_leader.id : 0;
    bool changed = role != rep->seen_role || r->current_term != rep->seen_term;
    if (!changed && role == RAFT_LEADER) {
        rguard__handover_members(rep);
    }
    if (!changed && leader == rep->seen_leader) {
        return;
    }
    if (rep->seen_role == RAFT_LEADER && changed) {
        if (r->current_term == rep->seen_term && !RGUARD_TEST_OFF("removed")) {
            rguard__gasp(rep); /* it has been removed, or hears from nobody */
        }
        rguard__handover_follow(rep);
        rep->cures.barrier_index = 0;
    }
    bool news = leader != rep->seen_leader;
    rep->seen_role = role;
    rep->seen_term = r->current_term;
    rep->seen_leader = leader;
    if (role == RAFT_LEADER) {
        became_leader(rep);
    } else if (role == RAFT_FOLLOWER) {
        became_follower(rep, leader, news);
    } else if (role == RAFT_CANDIDATE) {
        rguard_trace(RGUARD_TRACE_CANDIDATE, r->current_term, rguard__log_last(r),
                     rep->handover.campaigning, 0);
    }
    if (role != RAFT_CANDIDATE) {
        rep->handover.campaigning = false;
    }
}

struct fingerprint
{
    uint64_t term, last, stored, applied;
    int role;
    unsigned held;
    bool wanted;
};

static struct fingerprint fingerprint(const rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    return (struct fingerprint){
        r->current_term, rguard__log_last(r), r->last_stored,      r->last_applied,
        r->state,        rep->cures.n_held,   rep->handover.wanted};
}

static bool same(const struct fingerprint *a, const struct fingerprint *b)
{
    return a->term == b->term && a->last == b->last && a->stored == b->stored &&
           a->applied == b->applied && a->role == b->role && a->held == b->held &&
           a->wanted == b->wanted;
}

static void judge(rguard_replica *rep)
{
    if (rep->dead) {
        rguard__replica_die(rep, "its storage failed");
    }
    if (rep->raft->state == RAFT_UNAVAILABLE && rep->ladder != RGUARD_LADDER_POISONED) {
        rguard__replica_log(rep, RGUARD_LOG_ERROR, "libraft became unavailable: %s",
                            rep->raft->errmsg[0] != '\0' ? rep->raft->errmsg : "no message");
        rguard__replica_die(rep, "libraft cannot continue");
    }
}

static void settle(rguard_replica *rep)
{
    rguard__images_take(rep);
    struct fingerprint before, after = fingerprint(rep);
    int rounds = 0;
    do {
        before = after;
        rguard__round_settle(rep);
        rguard__io_wal_turn(rep);
        rguard__heal(rep);
        observe(rep);
        rguard__cure_settle(rep);
        rguard__identity_settle(rep);
        rguard__handover_poll(rep);
        rguard__io_meta_flush(rep);
        after = fingerprint(rep);
    } while ((rep->suspect || !same(&before, &after)) && ++rounds < SETTLE_ROUNDS);
    judge(rep);
    rguard__compaction_settle(rep);
    rguard__digest_note(rep);
    rguard__probation_settle(rep);
    rguard__agreement_settle(rep);
    if (rounds == SETTLE_ROUNDS) { /* go on in the next turn of the loop */
        rep->net->arm(rep->channel, RGUARD_TIMER_SOON, 0);
    }
    rguard__io_wal_arm(rep);
    if (rep->closing && rep->raft->state != RAFT_LEADER) {
        rguard__replica_finish_close(rep);
    }
}

void rguard__turn_begin(rguard_replica *rep)
{
    rep->turn_depth++;
    RGUARD_FP_CONTEXT(RGUARD_FP_KEY_NODE, rep->raft->id);
    RGUARD_FP_CONTEXT(RGUARD_FP_KEY_ROLE, rep->muted ? RGUARD_FP_ROLE_CONTAINED : rep->raft->state);
    RGUARD_FP_CONTEXT(RGUARD_FP_KEY_TERM, rep->raft->current_term);
}

void rguard__turn_end(rguard_replica *rep)
{
    RGUARD_ASSERT(rep->turn_depth > 0);
    if (rep->turn_depth == 1 && rep->started && !rep->ended) {
        settle(rep);
    }
    rep->turn_depth--;
}

/* ---- events of the loop ---------------------------------------------------------------------- */

/* libraft commits nothing that the leader itself has not stored: one whose disk does not answer is in
 * everybody's way, while its heartbeats go on. Not where the others' disks are no faster: each leader would
 * make room for the next, and nobody commit anything. */
static bool disk_hangs(const rguard_replica *rep)
{
    return rep->raft->state == RAFT_LEADER && rep->appends_in_flight > 0 &&
           rguard__handover_helps(rep) &&
           rep->net->now_ms(rep->channel) - rep->append_moved_ms >=
               (uint64_t)DISK_PATIENCE * rep->opt.election_ms &&
           !RGUARD_TEST_OFF("disk_hangs");
}

static void step_aside(rguard_replica *rep)
{
    rguard__gasp(rep);
    rguard__step_down(rep);
}

void rguard__turn_tick(rguard_replica *rep)
{
    rep->net->arm(rep->channel, RGUARD_TIMER_TICK, rep->tick_ms);
    rguard__contacts_tick(rep);
    rguard__identity_tick(rep);
    rguard__io_tell_lack(rep);
    rguard__compaction_tick(rep);
    RGUARD_FP_POINT("raftlog/tick",
                    "the loop's tick: what waits here stops heartbeats and elections");
    if (rep->raft->state == RAFT_LEADER &&
        RGUARD_FP_IF("raftlog/reelect", "the leader hands over and steps down, at its next tick")) {
        step_aside(rep);
    }
    if (disk_hangs(rep)) {
        rguard__io_wal_turn(rep); /* it may have answered while the loop was busy */
    }
    if (disk_hangs(rep)) {
        rguard__replica_log(rep, RGUARD_LOG_WARN,
                            "the disk has not answered for %u election timeouts: handing over",
                            DISK_PATIENCE);
        step_aside(rep);
    }
    /* A follower's tick does nothing but start elections. D23: not while it stores something. */
    bool storing = rep->appends_in_flight > 0 && !RGUARD_TEST_OFF("d23");
    if (!rep->muted &&
        (rep->raft->state == RAFT_LEADER || (rguard__may_campaign(rep) && !storing)) &&
        rguard__cure_lone_tick(rep)) {
        rguard__cure_left_out_tick(rep);
        rguard__cure_candidate_tick(rep);
        rep->tick_cb(&rep->io);
    }
}

void rguard__turn_timer(void *user, enum rguard_timer which)
{
    rguard_replica *rep = user;
    if (rep->asking && which == RGUARD_TIMER_TICK) {
        rguard__founding_tick(rep);
    }
    if (!rep->started || rep->close_cb != NULL) {
        return;
    }
    rguard__turn_begin(rep);
    switch (which) {
        case RGUARD_TIMER_TICK:
            rguard__turn_tick(rep);
            break;
        case RGUARD_TIMER_PROBE:
            rguard__probation_ask(rep);
            break;
        case RGUARD_TIMER_SOON:
            rguard__io_sends_failed(rep);
            rguard__snapshot_refused(rep);
            rguard__reads_issue(rep);
            break;
        case RGUARD_TIMER_HANDOVER: /* settling polls; a close has waited long enough */
            if (rep->closing) {
                rguard__turn_end(rep);
                rguard__replica_finish_close(rep);
                return;
            }
            break;
        case RGUARD_TIMER_WAL: /* settling processes the log */
        case RGUARD_TIMER_COUNT:
        default:
            break;
    }
    rguard__turn_end(rep);
}

void rguard__turn_readable(void *user)
{
    rguard__turn_begin(user);
    rguard__turn_end(user);
}
