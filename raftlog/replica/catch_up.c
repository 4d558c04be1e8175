/* SPDX-License-Identifier: Apache-2.0 */
/* libraft applies all that is committed in one call. After a snapshot or a restart that can be
 * hundreds of thousands of entries. So a follower shows it the commit index in slices:
 *
 *     applied | slice | slice | pause | slice | slice | pause | ... | the leader's commit index
 *
 * The loop polls in the pauses, however far behind the engine is. To libraft this is a leader that
 * commits slowly, which Raft allows at any time.
 *
 * Nobody knows beforehand how long an entry takes. So on a leader too, a slice ends early when the
 * engine has used a tenth of the election timeout. That time is not held against the peers. A follower
 * that is far behind polls ten times as often, since each round trip of its log waits for a slice. After
 * a longer entry it gives a quarter of that time to its log, if that is behind too. It applies no slow
 * entry while its leader is being replaced.
 *
 * libraft may also pass entries without the engine, which then waits at node.engine_waits_at. It does
 * so while the replica is blocked or has no state, before a member's snapshot is loaded, and when a
 * leader with a backlog is deposed. The engine catches up in slices (catch_up_backlog.c), and libraft is
 * shown no new commit index meanwhile.
 *
 * A slow engine holds nothing up by itself. Its entries leave memory (libraft/log_memory.c), it takes a
 * member's state (snapshot/fetch_state.h), and a leader admits commands at the pace of a majority (cost.c).
 *
 * Invariant: a commit index is used only if the log has all entries of the message that named it. It
 * does not hold without them, since one may reject an earlier entry (node/failed_entry.h).
 *
 * Invariant: a follower that is not blocked stores no more once its unapplied entries have reached
 * the limit of rguard__backlog_is_full(), except in place of those that it applies. It still polls and votes. */
#include "raftlog/replica/replica.h"

#include <inttypes.h>
#include <stdlib.h>
#include <sys/param.h>

/* A slice ends with the entry that brings it to this many bytes. */
#define SLICE_BYTES (256u << 10)
/* Each entry counts as its data plus this many bytes, for the work that any entry takes. */
#define ENTRY_BYTES 128u
/* A pause follows when slices have taken this many milliseconds, or after this many slices. */
#define PAUSE_AFTER_MS     2u
#define PAUSE_AFTER_SLICES 8u
/* A slow engine waits for the replacement of the leader for at most this many election timeouts. */
#define ELECTION_TIMEOUTS 2u

static void watch_pace(rguard_replica *rep);
static void watch_limit(rguard_replica *rep);
static void yield_if_due(rguard_replica *rep);
static void follow_commit(rguard_replica *rep);
static uint64_t slice_end(const rguard_replica *rep, const struct raft_append_entries *a,
                          uint64_t committed);

static bool hears_leader(const rguard_replica *rep)
{
    const uint64_t leader = rguard__followed(rep->raft);
    return leader != 0 && rguard__peer_is_connected(&rep->peers, leader) &&
           !rep->peers.handover.wanted;
}

/* Tells whether this follower has a leader that needs nothing of it in order to serve, or only what it has
 * to apply entries for. */
static bool leader_is_settled(const rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    return hears_leader(rep) && (rguard__log_term(r, rguard__stored(r)) == rguard__term(r) ||
                                 rep->catch_up.full_at != 0);
}

static void let_election_go_first(rguard_replica *rep)
{
    rguard__timeout_start(&rep->catch_up.elects_first, rguard__now(&rep->node),
                          (uint64_t)ELECTION_TIMEOUTS * rep->node.opt.election_ms);
}

/* Each step of the election would wait for a slow entry, and this follower's own campaign would come out
 * of turn. */
bool rguard__awaits_election(const rguard_replica *rep)
{
    const struct rguard_catch_up *c = &rep->catch_up;
    /* A short backlog, or one of quick entries, does not hold up an election. */
    if (c->pace == RGUARD_PACE_KEEPS_UP ||
        c->cost.entry_us / 1000 <= rep->node.opt.election_ms / 100) {
        return false;
    }
    /* The wait has a limit, because no leader may be elected at all. */
    if (!rguard__timeout_runs(&c->elects_first, rguard__now(&rep->node))) {
        return false;
    }
    return !leader_is_settled(rep);
}

/* Tells whether this follower leaves the time after a slow entry to its log, whose round trips would
 * otherwise each wait for such an entry. */
static bool log_goes_first(const rguard_replica *rep)
{
    const struct rguard_catch_up *c = &rep->catch_up;
    if (c->pace != RGUARD_PACE_FAR_BEHIND ||
        !rguard__timeout_runs(&c->stores_first, rguard__now(&rep->node))) {
        return false;
    }
    /* The time is of use only to a log that has entries to store. */
    return rep->storage.appends_in_flight > 0 || rguard__stored(rep->raft) < rep->libraft.committed;
}

/* Tells whether libraft must not apply further committed entries yet. That is so while the engine catches
 * up with libraft, during an election, and while the log catches up after a slow entry. */
static bool holds_commit(const rguard_replica *rep)
{
    /* An engine that is blocked or has no state cannot catch up, so libraft goes on without it. */
    if (rep->node.engine_waits_at != 0) {
        return rep->blocked.why == RGUARD_BLOCK_NONE && !rguard__awaits_state(rep);
    }
    return rguard__awaits_election(rep) || log_goes_first(rep);
}

/* Lets the engine wait where it is, so that libraft can pass entries without it. */
static void detach_engine(rguard_replica *rep)
{
    rep->node.engine_waits_at = rguard__engine_index(&rep->node, rep->raft) + 1;
}

void rguard__catch_up_limit(rguard_replica *rep, struct raft_message *m)
{
    const struct raft_append_entries *a = &m->append_entries;
    const uint64_t index = rguard__engine_index(&rep->node, rep->raft);
    if (m->type != RAFT_IO_APPEND_ENTRIES || rep->catch_up.full_at == 0) {
        return;
    }
    /* The snapshot that is being received may end after this log, which then has to get there. */
    if (rep->transfers.receiver != NULL) {
        return;
    }
    /* An engine that may apply nothing more frees no room, since a new leader commits only with an entry of
     * its own term. */
    if (index >= MAX(rguard__committed(rep->raft), rep->catch_up.withheld)) {
        return;
    }
    const uint64_t last = index + rep->catch_up.full_at;
    rguard__rpc_keep_entries(m, (unsigned)MIN(a->n_entries, last - MIN(last, a->prev_log_index)));
}

void rguard__catch_up_incoming(rguard_replica *rep, struct raft_message *m)
{
    struct rguard_catch_up *c = &rep->catch_up;
    struct raft_append_entries *a = &m->append_entries;
    if (m->type != RAFT_IO_APPEND_ENTRIES || a->term < rguard__term(rep->raft) ||
        rguard__log_term(rep->raft, a->prev_log_index) != a->prev_log_term) {
        return; /* libraft commits nothing for it. */
    }
    const uint64_t end = holds_commit(rep) || rguard__must_yield(rep)
                             ? MIN(a->leader_commit, rguard__committed(rep->raft))
                             : slice_end(rep, a, a->leader_commit);
    if (end == a->leader_commit) {
        return;
    }
    c->withheld = a->leader_commit;
    c->reaches = a->prev_log_index + a->n_entries;
    a->leader_commit = end;
}

/* Returns the term in @m if a message of its kind can depose a leader, and otherwise 0. */
static uint64_t deposing_term(const struct raft_message *m)
{
    switch (m->type) {
        case RAFT_IO_APPEND_ENTRIES:
            return m->append_entries.term;
        case RAFT_IO_APPEND_ENTRIES_RESULT:
            return m->append_entries_result.term;
        case RAFT_IO_REQUEST_VOTE:
            /* A pre-vote raises nobody's term. */
            return m->request_vote.pre_vote ? 0 : m->request_vote.term;
        default:
            return 0;
    }
}

void rguard__catch_up_if_deposed(rguard_replica *rep, const struct raft_message *m)
{
    struct rguard_libraft *lr = &rep->libraft;
    if (deposing_term(m) > rguard__term(rep->raft) && rguard__has_deferred_commit(lr) &&
        rguard__may(&rep->node, RGUARD_MAY_APPLY)) {
        /* A replica that closes applies what it can now, and leaves the rest to the next start. */
        if (!rguard__is_closing(&rep->node)) {
            detach_engine(rep);
        }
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

/* Tells whether the log lacks entries of the message that named the withheld commit index. That index does
 * not hold without them, since one may reject an earlier entry. */
static bool lacks_entries_of_commit(const rguard_replica *rep)
{
    return rguard__log_last(rep->raft) < rep->catch_up.reaches;
}

void rguard__catch_up_pass(rguard_replica *rep, uint64_t index)
{
    if (index <= rguard__committed(rep->raft)) {
        return;
    }
    /* A rejected entry may be committed only together with its rejection. */
    if (rguard__rejection_across(&rep->node.rejections, index) != NULL) {
        return;
    }
    if (index > rguard__follower_may_commit(&rep->libraft) || lacks_entries_of_commit(rep)) {
        return;
    }
    detach_engine(rep);
    rguard__own_heartbeat_count(&rep->peers);
    rguard__follower_commit(&rep->libraft, index);
}

struct raft_entry rguard__catch_up_read(rguard_replica *rep, uint64_t index)
{
    free(rep->catch_up.command);
    rep->catch_up.command = NULL;
    const struct raft_entry *e = rguard__log_entry(rep->raft, index);
    if (e != NULL && rguard__is_evicted(e)) {
        rguard__disk_entries_ahead(&rep->libraft, index);
    }
    return rguard__log_read(&rep->libraft, index, &rep->catch_up.command);
}

/* A leader that has removed itself is no member, though the configuration may have only one. */
static bool is_only_member(const rguard_replica *rep)
{
    const struct raft_configuration *members = rguard__members(rep->raft);
    return members->n == 1 && members->servers[0].id == rep->node.opt.id;
}

/* Tries to end libraft's run with the entry @index, by putting off the commit of the entries from there up
 * to @committed. Returns true if it has. */
static bool defer_rest(rguard_replica *rep, uint64_t index, uint64_t committed)
{
    /* libraft has no further entry for the engine if it has passed them already, or this was the last. */
    if (rep->node.engine_waits_at != 0 || index >= committed) {
        return false;
    }
    /* A replica that closes has no later step, so it goes on until the time for that is over. */
    if (!rguard__may(&rep->node, RGUARD_MAY_SERVE) && !rguard__close_is_overdue(rep)) {
        return false;
    }
    /* The engine would be blocked between a rejected entry and its rejection. */
    if (rguard__rejection_across(&rep->node.rejections, index) != NULL) {
        return false;
    }
    return rguard__defer_commit(&rep->libraft, index);
}

/* Tells whether no proposer waits for the entry @index. A leader's proposers are of its own term. */
static bool has_no_proposer(const rguard_replica *rep, uint64_t index)
{
    return rguard__leads(rep->raft)
               ? rguard__log_term(rep->raft, index) < rguard__term(rep->raft)
               : rguard__rejection_across(&rep->node.rejections, index) != NULL;
}

/* Tells whether libraft is to pass the entries after @index without the engine, whose time is used up. With
 * @run_goes_on, libraft is about to apply more of them in the present call. */
static bool passes_rest(const rguard_replica *rep, uint64_t index, bool run_goes_on)
{
    if (rep->node.engine_waits_at != 0 || !rguard__may(&rep->node, RGUARD_MAY_SERVE)) {
        return false;
    }
    /* A sole voter cannot put off a commit, and nobody can between a rejected entry and its rejection. */
    if (run_goes_on && has_no_proposer(rep, index) && !is_only_member(rep)) {
        return true;
    }
    /* A leader sends its heartbeats between the entries, and a short delay starts no election. */
    if (rguard__leads(rep->raft) || rep->catch_up.applying_ms <= rep->node.opt.election_ms / 2) {
        return false;
    }
    /* A follower would go on without a poll for each append that is in flight, and for what it has
     * committed as a leader that then left the voters. */
    return rep->storage.appends_in_flight > 0 || run_goes_on;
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
    if (rep->slow.last.ms > rep->node.opt.election_ms / 2 && !hears_leader(rep)) {
        let_election_go_first(rep); /* A candidate gives up before two such entries are over. */
    }
    if (!rguard__must_yield(rep)) {
        return;
    }
    const bool ends = defer_rest(rep, index, committed);
    if (passes_rest(rep, index, !ends && index < committed)) {
        rep->node.engine_waits_at = index + 1;
    }
    /* A leader that closes sends no heartbeats here, because it could not put off what they commit. */
    if (!ends && !rguard__is_closing(&rep->node)) {
        yield_if_due(rep); /* More entries may follow before the pause, so heartbeats go now. */
    } else if (ends && !rguard__leads(rep->raft)) {
        /* libraft has forgotten the commit index that was put off, and is shown it again in slices. */
        rguard__catch_up_to(rep, committed);
    }
}

/* A slow engine delays the ticks by which succession.c would find that it is not ready to lead. */
void rguard__catch_up_process(rguard_replica *rep)
{
    if (rep->catch_up.pace != RGUARD_PACE_KEEPS_UP) {
        rguard__engine_falls_behind(&rep->peers.fitness);
    }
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
    const uint64_t now = rguard__now(&rep->node);
    if (!rguard__must_yield(rep) || now - c->yielded_ms >= rep->io.tick_ms) {
        c->applying_ms = 0;
    }
    c->pauses = c->pauses && now - c->paused_ms < rep->io.tick_ms;
    /* The wait for an election counts from the last tick at which the leader was settled. */
    if (leader_is_settled(rep)) {
        let_election_go_first(rep);
    }
    watch_pace(rep);
    watch_limit(rep);
    rguard__cost_tick(rep);
    rguard__slow_frames_tick(rep);
}

bool rguard__must_yield(const rguard_replica *rep)
{
    const struct rguard_catch_up *c = &rep->catch_up;
    return c->applying_ms >
           rep->node.opt.election_ms / (c->pace == RGUARD_PACE_FAR_BEHIND ? 100 : 10);
}

/* Entries that are not stored yet count too, or the engine could keep the log behind. */
static void watch_pace(rguard_replica *rep)
{
    struct rguard_catch_up *c = &rep->catch_up;
    const uint64_t committed = rep->libraft.committed, timeout_ms = rep->node.opt.election_ms;
    const uint64_t entries =
        rguard__unapplied(rep) + committed - MIN(committed, rguard__stored(rep->raft));
    const uint64_t ms =
        rguard__leads(rep->raft) || entries <= 2 ? 0 : entries * c->cost.entry_us / 1000;
    if (ms > timeout_ms) {
        c->pace = RGUARD_PACE_FAR_BEHIND;
    } else if (ms > timeout_ms / 4) {
        c->pace = RGUARD_PACE_LAGS;
    } else {
        c->pace = RGUARD_PACE_KEEPS_UP;
    }
}

/* A blocked replica may need a later entry, which rejects the one that blocks it. */
static void watch_limit(rguard_replica *rep)
{
    const uint64_t index = rguard__engine_index(&rep->node, rep->raft);
    const bool is_full = rep->blocked.why == RGUARD_BLOCK_NONE && !rguard__leads(rep->raft) &&
                         rguard__backlog_is_full(&rep->storage, index, rguard__unapplied(rep));
    if (is_full) {
        rguard__say_once(&rep->node, &rep->catch_up.said_full,
                         rguard__snapshot_index(rep->raft) + 1, RGUARD_LOG_WARN,
                         "the engine is %" PRIu64
                         " entries behind: this replica stores no more until it has applied some",
                         rguard__unapplied(rep));
    }
    /* A replay may begin far beyond the limit. The backlog must not grow then, but a majority that needs
     * this follower cannot wait until it has shrunk. */
    rep->catch_up.full_at =
        is_full ? MAX(rep->catch_up.full_at, rguard__log_last(rep->raft) - index) : 0;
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
    /* The log has had no round trip during a long entry, so it gets a part of that time. */
    if (c->applying_ms > rep->node.opt.election_ms / 10) {
        rguard__timeout_start(&c->stores_first, now, c->applying_ms / 4);
    }
    /* No peer could be heard while the engine ran, so that time is not held against them. */
    if (rguard__leads(rep->raft) || rguard__followed(rep->raft) != 0) {
        rguard__restart_election_timer(&rep->libraft);
    }
    rguard__libraft_send_all(&rep->libraft);
    if (!c->pauses) {
        rguard__catch_up_pause(rep);
    }
}

/* Shows a follower the next slice of what its leader has committed. */
static void follow_commit(rguard_replica *rep)
{
    struct rguard_catch_up *c = &rep->catch_up;
    const struct rguard_node *node = &rep->node;
    const uint64_t from = rguard__committed(rep->raft);
    const uint64_t to = MIN(c->withheld, rguard__follower_may_commit(&rep->libraft));
    if (to <= from || lacks_entries_of_commit(rep)) {
        return;
    }
    /* The end of a pause runs a loop step, which comes here again. */
    if (c->pauses) {
        return;
    }
    if (holds_commit(rep) || !rguard__may(node, RGUARD_MAY_APPLY)) {
        return;
    }
    const uint64_t began_ms = rguard__now(node);
    rguard__own_heartbeat_count(&rep->peers);
    rguard__follower_commit(&rep->libraft, slice_end(rep, NULL, to));
    c->spent_ms += rguard__now(node) - began_ms;
    if (!c->pauses && (++c->slices >= PAUSE_AFTER_SLICES || c->spent_ms >= PAUSE_AFTER_MS)) {
        rguard__catch_up_pause(rep);
    }
}

/* Returns the last index of the next slice, which is at most @committed. The entries of @a, unless
 * that is NULL, are taken to continue the log. */
static uint64_t slice_end(const rguard_replica *rep, const struct raft_append_entries *a,
                          uint64_t committed)
{
    const size_t most = rep->node.env.apply_bytes != 0 ? rep->node.env.apply_bytes : SLICE_BYTES;
    uint64_t index = rguard__committed(rep->raft);
    /* Appends that complete together each commit their own entries, so each gets no more than a slice. */
    const uint64_t slice_us = UINT64_C(100) * rep->node.opt.election_ms;
    const uint64_t last =
        MIN(committed, index + 1 + slice_us / MAX(rep->catch_up.cost.entry_us, 1));
    for (size_t bytes = 0; bytes < most && index < last;) {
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

/* ---- a pause --------------------------------------------------------------------------------- */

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
    if (rep->node.engine_waits_at != 0 && rguard__may(&rep->node, RGUARD_MAY_STEP)) {
        rguard__arm(&rep->node, RGUARD_TIMER_SOON, 0);
    }
    rguard__loop_step(rep);
}

/* The pause is a round trip through the worker, whose answer the loop has to poll for. libuv would
 * run a timer of 0 ms before it polls, and one of 1 ms would leave the loop idle. */
void rguard__catch_up_pause(rguard_replica *rep)
{
    rep->catch_up.paused_ms = rguard__now(&rep->node);
    rep->catch_up.pauses = rep->node.net->work(rep->node.channel, do_nothing, end_pause, rep) == 0;
}
