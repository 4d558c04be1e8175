/* SPDX-License-Identifier: Apache-2.0 */
/* libraft applies all that is committed in one call. After a snapshot or a restart that can be
 * hundreds of thousands of entries. So a follower shows it the commit index in slices:
 *
 *     applied | slice | slice | pause | slice | slice | pause | ... | the leader's commit index
 *
 * The loop does its other work in the pauses. To libraft this is a leader that commits slowly, which
 * Raft allows at any time, so nothing else has to know of it. While the snapshot of the start is
 * still loading, libraft is shown no new commit index at all.
 *
 * Nobody knows beforehand how long an entry takes. So on a leader too, a slice ends early when the
 * engine has used a tenth of the election timeout. That time is not held against the peers.
 *
 * Invariant: a commit index is used only if the log has all entries of the message that named it. It
 * does not hold without them, since one may reject an earlier entry (node/failed_entry.h).
 *
 * Invariant: once a follower has been behind for an election timeout, the number of entries that
 * wait no longer grows. A slow engine then holds up replication, instead of filling the memory. */
#include "raftlog/replica/replica.h"

#include <sys/param.h>

/* A slice ends with the entry that brings it to this many bytes. */
#define SLICE_BYTES (256u << 10)
/* Each entry counts as its data plus this many bytes, for the work that any entry takes. */
#define ENTRY_BYTES 128u
/* A pause follows when slices have taken this many milliseconds, or after this many slices. */
#define PAUSE_AFTER_MS     2u
#define PAUSE_AFTER_SLICES 8u

static void yield_if_due(rguard_replica *rep);
static void follow_commit(rguard_replica *rep);
static uint64_t slice_end(const rguard_replica *rep, const struct raft_append_entries *a,
                          uint64_t committed);
static void begin_pause(rguard_replica *rep);

void rguard__catch_up_incoming(rguard_replica *rep, struct raft_message *m)
{
    struct rguard_catch_up *c = &rep->catch_up;
    struct raft_append_entries *a = &m->append_entries;
    if (m->type != RAFT_IO_APPEND_ENTRIES || a->term < rguard__term(rep->raft) ||
        rguard__log_term(rep->raft, a->prev_log_index) != a->prev_log_term) {
        return; /* libraft commits nothing for it. */
    }
    const uint64_t end = rguard__lacks_state(&rep->node) || rguard__must_yield(rep)
                             ? MIN(a->leader_commit, rguard__committed(rep->raft))
                             : slice_end(rep, a, a->leader_commit);
    if (end == a->leader_commit) {
        return;
    }
    c->withheld = a->leader_commit;
    c->reaches = a->prev_log_index + a->n_entries;
    a->leader_commit = end;
}

void rguard__catch_up_if_deposed(rguard_replica *rep, const struct raft_message *m)
{
    struct rguard_libraft *lr = &rep->libraft;
    const uint64_t term = m->type == RAFT_IO_APPEND_ENTRIES          ? m->append_entries.term
                          : m->type == RAFT_IO_APPEND_ENTRIES_RESULT ? m->append_entries_result.term
                          : m->type == RAFT_IO_REQUEST_VOTE && !m->request_vote.pre_vote
                              ? m->request_vote.term
                              : 0;
    if (term > rguard__term(rep->raft) && rguard__has_deferred_commit(lr) &&
        rguard__may(&rep->node, RGUARD_MAY_APPLY)) {
        /* These entries cannot be put off again, except for the next start. */
        lr->commit_sent = rguard__is_closing(&rep->node) ? lr->commit_sent : lr->commit_deferred;
        rguard__leader_commit(lr);
    }
}

void rguard__catch_up_to(rguard_replica *rep, uint64_t index)
{
    struct rguard_catch_up *c = &rep->catch_up;
    if (index > c->withheld) {
        c->withheld = c->reaches = index;
    }
}

void rguard__catch_up_applied(rguard_replica *rep, uint64_t index)
{
    const uint64_t committed = rguard__committed(rep->raft);
    if (rep->slow.last.index != index) {
        return; /* The entry was skipped, or has needed a rollback. */
    }
    rguard__cost_count(&rep->catch_up.cost);
    rguard__cost_spent(rep, rep->slow.last.ms);
    rep->catch_up.applying_ms += rep->slow.last.ms;
    if (!rguard__must_yield(rep)) {
        return;
    }
    const bool ends =
        rep->node.engine_waits_at == 0 && index < committed &&
        (rguard__may(&rep->node, RGUARD_MAY_SERVE) || rguard__close_is_overdue(rep)) &&
        rguard__rejection_across(&rep->node.rejections, index) == NULL &&
        rguard__defer_commit(&rep->libraft, index);
    /* A leader that closes sends no heartbeats here, because it could not put off what they commit. */
    if (!ends && !rguard__is_closing(&rep->node)) {
        yield_if_due(rep); /* More entries may follow before the pause, so heartbeats go now. */
    } else if (ends && !rguard__leads(rep->raft)) {
        rguard__catch_up_to(rep, committed);
    }
}

void rguard__catch_up_process(rguard_replica *rep)
{
    yield_if_due(rep);
    if (rguard__has_deferred_commit(&rep->libraft) && !rguard__must_yield(rep) &&
        rguard__may(&rep->node, RGUARD_MAY_APPLY)) {
        rguard__leader_commit(&rep->libraft);
    } else {
        follow_commit(rep);
    }
    yield_if_due(rep);
}

/* A tick that was overdue comes before the loop has polled. A later one ends the wait, because the
 * worker that would end the pause may have other jobs. */
void rguard__catch_up_tick(rguard_replica *rep)
{
    struct rguard_catch_up *c = &rep->catch_up;
    if (!rguard__must_yield(rep) || rguard__now(&rep->node) - c->yielded_ms >= rep->loop.tick_ms) {
        c->applying_ms = 0;
    }
    rguard__cost_tick(rep);
    rguard__slow_frames_tick(rep);
}

bool rguard__must_yield(const rguard_replica *rep)
{
    return rep->catch_up.applying_ms > rep->node.opt.election_ms / 10;
}

/* Begins a pause if the applies that have just ended have used up the engine's time. A leader does not
 * leave its heartbeats to the tick, because the next event may bring another apply. */
static void yield_if_due(rguard_replica *rep)
{
    struct rguard_catch_up *c = &rep->catch_up;
    const uint64_t now = c->applied_ms;
    c->applied_ms = 0;
    if (now == 0 || !rguard__must_yield(rep) || !rguard__may(&rep->node, RGUARD_MAY_TALK)) {
        return;
    }
    c->yielded_ms = now;
    if (rguard__leads(rep->raft) || rguard__followed(rep->raft) != 0) {
        rguard__restart_election_timer(&rep->libraft);
    }
    rguard__libraft_send_all(&rep->libraft);
    if (!c->pauses) {
        begin_pause(rep);
    }
}

/* Shows a follower the next slice of what its leader has committed. */
static void follow_commit(rguard_replica *rep)
{
    struct rguard_catch_up *c = &rep->catch_up;
    const struct rguard_node *node = &rep->node;
    const uint64_t from = rguard__committed(rep->raft);
    const uint64_t to = MIN(c->withheld, rguard__follower_may_commit(&rep->libraft));
    if (to <= from || rguard__log_last(rep->raft) < c->reaches ||
        !rguard__may(node, RGUARD_MAY_APPLY)) {
        c->grows_until_ms = 0;
        return;
    }
    const uint64_t began_ms = rguard__now(node);
    if (c->grows_until_ms == 0) {
        c->grows_until_ms = began_ms + node->opt.election_ms;
    }
    if (began_ms <= c->grows_until_ms) {
        c->allowed = to - from;
    }
    if (c->pauses && to - from <= c->allowed) {
        return;
    }
    rep->peers.fitness.own_heartbeats++;
    rguard__follower_commit(&rep->libraft, slice_end(rep, NULL, to));
    c->spent_ms += rguard__now(node) - began_ms;
    if (!c->pauses && (++c->slices >= PAUSE_AFTER_SLICES || c->spent_ms >= PAUSE_AFTER_MS)) {
        begin_pause(rep);
    }
}

/* Returns the last index of the next slice, which is at most @committed. The entries of @a, unless
 * that is NULL, are taken to continue the log. */
static uint64_t slice_end(const rguard_replica *rep, const struct raft_append_entries *a,
                          uint64_t committed)
{
    const size_t most =
        rep->node.seams.apply_bytes != 0 ? rep->node.seams.apply_bytes : SLICE_BYTES;
    uint64_t index = rguard__committed(rep->raft);
    for (size_t bytes = 0; bytes < most && index < committed;) {
        index++;
        const struct raft_entry *e =
            a != NULL && index > a->prev_log_index && index - a->prev_log_index <= a->n_entries
                ? &a->entries[index - a->prev_log_index - 1]
                : rguard__log_entry(rep->raft, index);
        bytes += ENTRY_BYTES + (e != NULL ? e->buf.len : 0);
    }
    /* The engine would be blocked between a rejected entry and its rejection. */
    for (size_t i = 0; i < rep->node.rejections.n; i++) {
        const struct rguard_rejection *r = &rep->node.rejections.each[i];
        index = r->index <= index ? MAX(index, r->at) : index;
    }
    return MIN(index, committed);
}

static void do_nothing(void *user)
{
    (void)user;
}

static void end_pause(void *user)
{
    rguard_replica *rep = user;
    rep->catch_up.pauses = false;
    rep->catch_up.slices = rep->catch_up.spent_ms = 0;
    rep->catch_up.applying_ms = 0;
    rguard__loop_step(rep);
}

/* The pause is a round trip through the worker, whose answer the loop has to poll for. libuv would
 * run a timer of 0 ms before it polls, and one of 1 ms would leave the loop idle. */
static void begin_pause(rguard_replica *rep)
{
    rep->catch_up.pauses = rep->node.net->work(rep->node.channel, do_nothing, end_pause, rep) == 0;
}
