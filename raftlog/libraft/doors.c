/* SPDX-License-Identifier: Apache-2.0 */
/* What stock libraft 0.15 gets wrong on the wire, put right by looking at each message before libraft
 * sees it or after it wrote it. The numbers are those of the project's list of defects.
 *
 * D1   A leader whose append failed, or whose memory is hurt, would go on leading. It is made to step
 *      down by a result that carries a higher term (a failed disk is contained in io.c first).
 * D8   A vote is refused for as long as an old leader is remembered. When that leader has been silent
 *      for a full election timeout, the request is marked as allowed to disrupt it. Never on a
 *      leader.
 * D11  A new leader commits entries of older terms by counting replicas (Raft 5.4.2, figure 8).
 *      Successful results are held back until the leader's own-term barrier is durable: from then on
 *      libraft counts at an index of its own term. Results are cumulative, so the latest of each peer
 *      is enough; libraft is shown one that acknowledges nothing, because a leader that hears from
 *      nobody for an election timeout steps down. Rejections always pass.
 * D13  A follower acknowledges everything it has stored, leftovers of an older term included. Its
 *      results are clamped to what the leader of this term has really matched.
 * D15  A configuration that is truncated away after a restart stays in force, because libraft forgets
 *      over a restart that it was uncommitted; and where it does remember, it reads the one before
 *      from the log even if a snapshot has taken its place. Where either would happen, the truncation
 *      is made durable and the process starts over (R3): loading derives the configuration anew. What
 *      libraft calls the index of its configuration is no help, as an older one may have been applied
 *      since: the entries that go are looked at.
 * D16  A server that is its cluster's only voter takes the lead without an election: in the term it is
 *      in, which may have had another leader, and in the same term again after a restart, although
 *      standbys may hold entries of that term that it has not got any more. It is given a new term
 *      and its own vote first.
 *
 * D17  A server stands for election only if its newest configuration makes it a voter. Where it alone has the
 *      entry that leaves it out, the others need its vote, its log is the longest, and nobody leads, for ever. It
 *      stands until it knows that entry to be committed, and does not count itself (4.2.2). A libraft that was
 *      built with assertions aborts there; Debian's is not.
 *
 * D18  A pre-vote is refused with the term of the request. A node with the longest log and an old term
 *      never hears of the new one, is refused for it, and refuses everybody else: nobody leads, for
 *      ever. A refusal carries the own term where that is higher.
 * D19  A follower whose log begins behind its snapshot refuses what begins before it; a leader that was
 *      once unable to reach it asks from further and further back, and sends its own, older snapshot,
 *      for ever. Entries from 1 on are even appended at the end of such a log. What a snapshot covers
 *      is committed, so every leader has it: the message is made to begin there.
 * D20  A new leader changes the configuration before it has committed anything in its term. Majorities
 *      of its new configuration and of one that another leader has left behind need not meet then: two
 *      leaders in a term, committed entries lost. Until the barrier is committed libraft is told that
 *      a change is under way, and refuses another (RAFT_CANTCHANGE).
 * D22  A server votes only if its own configuration makes it a voter. One that was made a voter by an
 *      entry which it has not got yet is needed for that entry's majority, and refuses. Who counts is
 *      the candidate's affair (4.1.1): the server is lent the role while it looks at the request.
 * D23  A follower takes over a configuration when the entry is stored, and forgets to when it has become
 *      a candidate meanwhile: it leads with members that its own log has replaced. It is no candidate
 *      while it stores something.
 * D24  A snapshot takes along the configuration in force, which may never be committed, and then is in
 *      nobody's log. There is none while a configuration lies behind the last applied entry.
 * D25  A snapshot from the leader leaves the mark of an uncommitted configuration standing, though it is
 *      behind that: once a leader, this server refuses every change for ever. The mark is taken away.
 * D26  A follower whose entry at the last index of a snapshot has a newer term answers that it has got
 *      everything, and the leader sends the snapshot for ever. That entry is a leftover: it is truncated,
 *      and the process starts over without it.
 * D27  An entry that is truncated while it is being written or sent, and comes back from a later leader, has the
 *      name of the old copy: the end of the old write counts for the new entry, and frees it. Such a
 *      message is dropped until the old copy is in nobody's hands; the leader asks again.
 * D28  A candidate whose election has failed goes on without a pre-vote, one by notice also with the right to
 *      disrupt a leader: alone, or removed without knowing, it deposes every leader. It begins again
 *      with a pre-vote.
 * D29  While a snapshot is on its way, the leader's heartbeats name its last entry, which the follower refuses. If
 *      the snapshot ends there, too, the leader takes that for the answer to it, and reads and sends another
 *      copy, at each heartbeat. Such a refusal is a sign of life and nothing else: who cannot store a
 *      snapshot ends, here. Nor is there a second copy while the first has not left.
 * D30  A leader asks only whether a majority has the last entry that it has stored itself. While proposals keep
 *      coming and its disk is faster than the way to the others and back, it commits nothing. It is asked of
 *      each entry that a peer acknowledges.
 *
 * @source Ongaro 2014, sections 3.6.2, 4.2.3; Ongaro 2015, bug in single-server membership changes; canonical/raft 0.15.0 recv_append_entries.c,
 * recv_request_vote.c, recv_request_vote_result.c, replication.c, progress.c, convert.c. */
#include "raftlog/raftlog_internal.h"

#include <stdlib.h>
#include <string.h>

#include <raftguard/testing.h>

static bool log_matches(const struct raft *r, raft_index index, raft_term term)
{
    return index == 0 || rguard__log_term(r, index) == term;
}

static void matched_up_to(struct rguard_cures *c, uint64_t term, uint64_t index)
{
    if (c->matched_term != term) {
        c->matched_term = term;
        c->matched_index = 0;
    }
    if (c->matched_index < index) {
        c->matched_index = index;
    }
}

/* A planted bug: entries are taken whatever they follow. */
static void match_blindly(const struct raft *r, struct raft_append_entries *a)
{
    raft_term term = rguard__log_term(r, a->prev_log_index);
    a->prev_log_term = term != 0 ? term : a->prev_log_term;
}

/* Its own or the leader's: libraft ignores others meanwhile. */
static bool has_snapshot_to_store(const struct raft *r)
{
    return r->snapshot.put.data != NULL || r->snapshot.pending.term != 0;
}

static void leader_spoke(rguard_replica *rep, const struct raft_message *m)
{
    struct rguard_cures *c = &rep->cures;
    struct raft *r = rep->raft;
    if (m->type == RAFT_IO_APPEND_ENTRIES) {
        const struct raft_append_entries *a = &m->append_entries;
        if (a->term < r->current_term) {
            return;
        }
        c->leader_heard_ms = rep->net->now_ms(rep->channel);
        matched_up_to(c, a->term, 0);
        if (log_matches(r, a->prev_log_index, a->prev_log_term)) {
            matched_up_to(c, a->term, a->prev_log_index + a->n_entries);
        }
    } else {
        const struct raft_install_snapshot *s = &m->install_snapshot;
        if (s->term < r->current_term) {
            return;
        }
        c->leader_heard_ms = rep->net->now_ms(rep->channel);
        c->committed = c->committed < s->last_index ? s->last_index : c->committed;
        raft_term local = rguard__log_term(r, s->last_index);
        /* It is there, or libraft is about to install it. */
        if (local == s->last_term || s->last_index <= r->log.snapshot.last_index ||
            (local < s->last_term && !has_snapshot_to_store(r))) {
            matched_up_to(c, s->term, s->last_index);
        }
    }
}

/* Figure 3.1: commitIndex = min(leaderCommit, index of last new entry). libraft 0.15 takes everything
 * it has stored for new, which is only true of a message that reaches to the end of the leader's
 * log; the frames that a large one is split into do not. */
static void clamp_commit(rguard_replica *rep, struct raft_append_entries *a)
{
    raft_index last_new = a->prev_log_index + a->n_entries;
    if (a->term >= rep->raft->current_term && a->leader_commit > rep->cures.committed) {
        rep->cures.committed = a->leader_commit;
    }
    if (a->leader_commit > last_new) {
        a->leader_commit = last_new;
    }
}

static bool leader_is_silent(const rguard_replica *rep)
{
    return rep->net->now_ms(rep->channel) - rep->cures.leader_heard_ms >= rep->opt.election_ms;
}

static bool must_hold(const rguard_replica *rep, const struct raft_message *m)
{
    const struct raft *r = rep->raft;
    return r->state == RAFT_LEADER && m->append_entries_result.rejected == 0 &&
           m->append_entries_result.term == r->current_term &&
           (rep->cures.barrier_index == 0 || r->last_stored < rep->cures.barrier_index) &&
           !RGUARD_TEST_OFF("d11");
}

static void hold(rguard_replica *rep, const struct raft_message *m)
{
    struct rguard_cures *c = &rep->cures;
    unsigned i = 0;
    while (i < c->n_held && c->held[i].server_id != m->server_id) {
        i++;
    }
    if (i == RGUARD_CHANNEL_MAX_PEERS || strlen(m->server_address) >= RGUARD_MAX_ADDRESS) {
        return; /* as if it had been lost; the next heartbeat asks again */
    }
    if (i < c->n_held &&
        c->held[i].append_entries_result.last_log_index > m->append_entries_result.last_log_index) {
        return;
    }
    c->held[i] = *m;
    strcpy(c->held_address[i], m->server_address);
    c->held[i].server_address = c->held_address[i];
    c->n_held += i == c->n_held;
}

/* The first entry of @a that contradicts the log, or 0. */
static raft_index conflict(const struct raft *r, const struct raft_append_entries *a)
{
    if (a->entries == NULL || a->prev_log_index >= rguard__log_last(r)) {
        return 0;
    }
    for (unsigned i = 0; i < a->n_entries; i++) {
        raft_index index = a->prev_log_index + 1 + i;
        raft_term term = rguard__log_term(r, index);
        if (term != 0 && term != a->entries[i].term) {
            return index;
        }
    }
    return 0;
}

/* ---- D27 ------------------------------------------------------------------------------------- */

/* libraft counts who uses an entry by its index and term, in log or not. */
static bool is_referenced(const struct raft_log *l, raft_index index, raft_term term)
{
    const struct raft_entry_ref *s = l->refs != NULL ? &l->refs[(index - 1) % l->refs_size] : NULL;
    while (s != NULL && (s->index != index || s->term != term || s->count == 0)) {
        s = s->next;
    }
    return s != NULL;
}

bool rguard__cure_comes_back(rguard_replica *rep, const struct raft_message *m)
{
    const struct raft_append_entries *a = &m->append_entries;
    struct raft *r = rep->raft;
    if (m->type != RAFT_IO_APPEND_ENTRIES || a->term < r->current_term || RGUARD_TEST_OFF("d27")) {
        return false;
    }
    for (unsigned i = 0; i < a->n_entries; i++) {
        raft_index index = a->prev_log_index + 1 + i;
        if (index > r->log.offset && rguard__log_term(r, index) != a->entries[i].term &&
            is_referenced(&r->log, index, a->entries[i].term)) {
            rep->cures.leader_heard_ms = rep->net->now_ms(rep->channel);
            return true;
        }
    }
    return false;
}

/* ---- D20 ------------------------------------------------------------------------------------- */

/* A learner votes in no majority. A voter less could leave one in which it is needed, and a voter more would have to
 * wait for it; so the members stay as they are while there is one. */
static bool a_voter_learns(rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    for (unsigned i = 0; i < rep->n_contacts; i++) {
        const struct rguard_contact *c = &rep->contacts[i];
        if (c->about.returning != 0 && rguard__contact(rep, c->peer) == c &&
            rguard__conf_votes(&r->configuration, c->peer)) {
            return !RGUARD_TEST_OFF("learner_gate");
        }
    }
    return false;
}

static void hold_changes(rguard_replica *rep)
{
    struct raft *r = rep->raft;
    if (r->configuration_uncommitted_index == 0 && a_voter_learns(rep)) {
        r->configuration_uncommitted_index = rguard__log_last(r);
        rep->cures.change_gate = r->configuration_uncommitted_index;
    }
}

void rguard__cure_changes(rguard_replica *rep)
{
    struct raft *r = rep->raft;
    if (r->configuration_uncommitted_index == 0 && !RGUARD_TEST_OFF("d20")) {
        r->configuration_uncommitted_index = rep->cures.barrier_index;
        rep->cures.change_gate = rep->cures.barrier_index;
    }
}

static void allow_changes(rguard_replica *rep)
{
    struct raft *r = rep->raft;
    if (rep->cures.change_gate != 0 &&
        r->configuration_uncommitted_index == rep->cures.change_gate) {
        r->configuration_uncommitted_index = 0;
    }
    rep->cures.change_gate = 0;
}

/* ---- D15 ------------------------------------------------------------------------------------- */

static bool is_configuration(const struct raft *r, raft_index index)
{
    const struct raft_log *l = &r->log;
    return index > l->offset &&
           l->entries[(l->front + (size_t)(index - l->offset - 1)) % l->size].type == RAFT_CHANGE;
}

raft_index rguard__log_configuration(const struct raft *r, raft_index from, raft_index to)
{
    from = from > r->log.offset ? from : r->log.offset + 1;
    while (to >= from && !is_configuration(r, to)) {
        to--;
    }
    return to >= from ? to : 0;
}

/* Of what goes from @index on, is one a configuration that libraft would not take back, or for which
 * it would take another one than the last before @index? It takes the last that it knows to be
 * committed: there may be a later one, or that one is in a snapshot and not in the log. */
static bool stays_in_force(const struct raft *r, raft_index index)
{
    if (r->configuration_uncommitted_index >= index) {
        return r->configuration_index != rguard__log_configuration(r, 1, index - 1) ||
               r->configuration_index == 0;
    }
    return rguard__log_configuration(r, index, rguard__log_last(r)) != 0;
}

static void spare_rollback(rguard_replica *rep, const struct raft_append_entries *a)
{
    const struct raft *r = rep->raft;
    if (a->term < r->current_term || RGUARD_TEST_OFF("d15") ||
        !log_matches(r, a->prev_log_index, a->prev_log_term)) {
        return;
    }
    raft_index index = conflict(r, a);
    if (index > r->commit_index && stays_in_force(r, index) &&
        rguard_wal_truncate_suffix(rep->wal, index) == 0) {
        rguard__cure_lost_configuration(rep);
    }
}

static void __attribute__((noreturn)) start_over(rguard_replica *rep, const char *why)
{
    rep->dead = true; /* completions of older appends do not enter libraft any more */
    (void)rguard_wal_flush(rep->wal);
    rguard__replica_die(rep, why);
}

void rguard__cure_lost_configuration(rguard_replica *rep)
{
    start_over(rep,
               "a configuration that was not committed is truncated; "
               "the one before it is read from the log");
}

/* ---- D26 ------------------------------------------------------------------------------------- */

static void drop_leftovers(rguard_replica *rep, const struct raft_install_snapshot *s)
{
    const struct raft *r = rep->raft;
    if (s->term >= r->current_term && s->last_index > r->commit_index &&
        rguard__log_term(r, s->last_index) > s->last_term && !has_snapshot_to_store(r) &&
        !RGUARD_TEST_OFF("d26") && rguard_wal_truncate_suffix(rep->wal, s->last_index) == 0) {
        start_over(rep, "entries that were not committed are in the way of a snapshot");
    }
}

/* ---- D29 ------------------------------------------------------------------------------------- */

static struct rguard_install *find_install(rguard_replica *rep, uint64_t peer)
{
    for (unsigned i = 0; i < RGUARD_CHANNEL_MAX_PEERS; i++) {
        if (rep->cures.installs[i].peer == peer) {
            return &rep->cures.installs[i];
        }
    }
    return NULL;
}

static bool is_over(const rguard_replica *rep, const struct rguard_install *i)
{
    return !i->queued && rep->net->now_ms(rep->channel) - i->sent_ms >= RGUARD_INSTALL_MS;
}

/* Peers that have left never answer: their places are taken again. */
static struct rguard_install *free_install(rguard_replica *rep)
{
    struct rguard_install *i = find_install(rep, 0);
    for (unsigned k = 0; i == NULL && k < RGUARD_CHANNEL_MAX_PEERS; k++) {
        i = is_over(rep, &rep->cures.installs[k]) ? &rep->cures.installs[k] : NULL;
    }
    return i;
}

struct rguard_install *rguard__cure_install(rguard_replica *rep, uint64_t peer)
{
    struct rguard_install *i = find_install(rep, peer);
    i = i != NULL ? i : free_install(rep);
    if (i == NULL || (i->queued && !RGUARD_TEST_OFF("d29"))) {
        return NULL;
    }
    *i = (struct rguard_install){.peer = peer, .queued = true};
    return i;
}

void rguard__cure_installed(rguard_replica *rep, struct rguard_install *i, int status)
{
    i->queued = false;
    i->peer = status == 0 ? i->peer : 0;
    i->sent_ms = rep->channel != NULL ? rep->net->now_ms(rep->channel) : 0;
}

static void spare_install(rguard_replica *rep, struct raft_message *m)
{
    struct rguard_install *i = find_install(rep, m->server_id);
    if (i == NULL || RGUARD_TEST_OFF("d29")) {
        return;
    }
    if (m->append_entries_result.rejected == 0 || is_over(rep, i)) {
        i->peer = i->queued ? i->peer : 0;
    } else {
        m->append_entries_result.rejected = UINT64_MAX; /* of nothing that was sent */
    }
}

/* ---- D24, D25 -------------------------------------------------------------------------------- */

bool rguard__cure_may_snapshot(const rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    return rguard__log_configuration(r, r->last_applied + 1, rguard__log_last(r)) == 0 ||
           RGUARD_TEST_OFF("d24");
}

static void forget_applied_change(struct raft *r)
{
    if ((r->configuration_uncommitted_index <= r->last_applied ||
         r->configuration_uncommitted_index > rguard__log_last(r)) &&
        !RGUARD_TEST_OFF("d25")) {
        r->configuration_uncommitted_index = 0;
    }
}

/* ---- D19 ------------------------------------------------------------------------------------- */

static void begin_at_snapshot(const struct raft *r, struct raft_append_entries *a)
{
    raft_index base = r->log.snapshot.last_index;
    bool known =
        a->prev_log_index == 0 ? r->log.offset == 0 : rguard__log_term(r, a->prev_log_index) != 0;
    if (a->term < r->current_term || a->prev_log_index >= base || known || rguard__installing(r) ||
        RGUARD_TEST_OFF("d19")) {
        return;
    }
    raft_index covered = base - a->prev_log_index;
    if (a->n_entries > covered) {
        a->n_entries -= (unsigned)covered;
        memmove(a->entries, a->entries + covered, a->n_entries * sizeof *a->entries);
    } else if (a->entries != NULL) {
        raft_free(a->entries[0].batch);
        raft_free(a->entries);
        a->entries = NULL;
        a->n_entries = 0;
    }
    a->prev_log_index = base;
    a->prev_log_term = r->log.snapshot.last_term;
}

/* libraft makes a server a voter in the middle of its answer, when it has caught up: not while it is a learner, who
 * would be needed for the entry that says it is none. */
static void not_caught_up(rguard_replica *rep, struct raft_append_entries_result *a, uint64_t peer)
{
    const struct raft *r = rep->raft;
    const struct rguard_contact *c = rguard__contact(rep, peer);
    if (r->state != RAFT_LEADER || a->rejected != 0 || c == NULL || c->about.returning == 0 ||
        rguard__conf_votes(&r->configuration, peer) || RGUARD_TEST_OFF("learner_promoted")) {
        return;
    }
    bool promoted = r->leader_state.promotee_id == peer;
    raft_index cap = promoted ? r->leader_state.round_index : rguard__log_last(r);
    if (cap > 0 && a->last_log_index >= cap) {
        a->last_log_index = cap - 1;
    }
}

/* ---- D30 ------------------------------------------------------------------------------------- */

/* libraft applies what is committed here when it is given @m, which is news to it. */
static void commit_acknowledged(struct raft *r, const struct raft_message *m)
{
    const struct raft_append_entries_result *a = &m->append_entries_result;
    const raft_index index = a->last_log_index;
    unsigned holders = 0;
    bool news = false;
    if (r->state != RAFT_LEADER || a->term != r->current_term || a->rejected != 0 ||
        index <= r->commit_index || index >= r->last_stored ||
        rguard__log_term(r, index) != r->current_term || RGUARD_TEST_OFF("d30")) {
        return;
    }
    for (unsigned i = 0; i < r->configuration.n; i++) {
        const struct raft_server *s = &r->configuration.servers[i];
        bool known = r->leader_state.progress[i].match_index >= index;
        news = news || (s->id == m->server_id && !known);
        holders += s->role == RAFT_VOTER && (known || s->id == m->server_id);
    }
    if (news && holders > rguard__conf_voters(&r->configuration) / 2) {
        r->commit_index = index;
    }
}

/* ---- each message ---------------------------------------------------------------------------- */

void rguard__cure_forget(rguard_replica *rep, uint64_t peer)
{
    struct rguard_cures *c = &rep->cures;
    for (unsigned i = 0; i < c->n_held; i++) {
        if (c->held[i].server_id == peer) {
            c->held[i].append_entries_result.last_log_index = 0;
        }
    }
}

void rguard__cure_incoming(rguard_replica *rep, struct raft_message *m)
{
    switch (m->type) {
        case RAFT_IO_APPEND_ENTRIES:
            begin_at_snapshot(rep->raft, &m->append_entries);
            if (RGUARD_TEST_OFF("log_match")) {
                match_blindly(rep->raft, &m->append_entries);
            }
            if (m->append_entries.term >= rep->raft->current_term) {
                allow_changes(rep); /* a follower would go back behind it with its log */
            }
            clamp_commit(rep, &m->append_entries);
            leader_spoke(rep, m);
            spare_rollback(rep, &m->append_entries);
            break;
        case RAFT_IO_INSTALL_SNAPSHOT:
            leader_spoke(rep, m);
            drop_leftovers(rep, &m->install_snapshot);
            break;
        case RAFT_IO_REQUEST_VOTE:
            if (rep->raft->state == RAFT_FOLLOWER && leader_is_silent(rep) &&
                !RGUARD_TEST_OFF("d8")) {
                m->request_vote.disrupt_leader = true;
            }
            break;
        case RAFT_IO_APPEND_ENTRIES_RESULT:
            if (rep->raft->state == RAFT_LEADER && m->append_entries_result.rejected == 0) {
                rguard__handover_acked(rep, m->server_id, m->append_entries_result.last_log_index);
            }
            spare_install(rep, m);
            not_caught_up(rep, &m->append_entries_result, m->server_id);
            if (must_hold(rep, m)) {
                hold(rep, m);
                m->append_entries_result.last_log_index = 0; /* contact, and nothing else */
            }
            commit_acknowledged(rep->raft, m);
            break;
        default:
            break;
    }
}

void rguard__cure_outgoing(rguard_replica *rep, struct raft_message *m)
{
    const struct rguard_cures *c = &rep->cures;
    if (m->type == RAFT_IO_REQUEST_VOTE_RESULT && !m->request_vote_result.vote_granted &&
        m->request_vote_result.term < rep->raft->current_term && !RGUARD_TEST_OFF("d18")) {
        m->request_vote_result.term = rep->raft->current_term;
    }
    if (m->type != RAFT_IO_APPEND_ENTRIES_RESULT || m->append_entries_result.rejected != 0 ||
        RGUARD_TEST_OFF("d13")) {
        return;
    }
    uint64_t matched = c->matched_term == m->append_entries_result.term ? c->matched_index : 0;
    if (m->append_entries_result.last_log_index > matched) {
        m->append_entries_result.last_log_index = matched;
    }
    /* Who has forgotten something counts for no commit (identity.c). */
    if (m->append_entries_result.last_log_index > c->committed && rguard__is_learner(rep) &&
        !RGUARD_TEST_OFF("learner_acks")) {
        m->append_entries_result.last_log_index = c->committed;
    }
}

/* D11: the barrier has become durable, or this node no longer leads. */
void rguard__cure_settle(rguard_replica *rep)
{
    struct rguard_cures *c = &rep->cures;
    struct raft *r = rep->raft;
    forget_applied_change(r);
    if (r->state != RAFT_LEADER || (c->change_gate != 0 && r->commit_index >= c->change_gate)) {
        allow_changes(rep);
    }
    if (r->state != RAFT_LEADER) {
        c->n_held = 0;
        c->barrier_index = 0;
        return;
    }
    hold_changes(rep);
    if (c->barrier_index == 0 || r->last_stored < c->barrier_index) {
        return;
    }
    while (c->n_held > 0 && !rep->muted) {
        struct raft_message m = c->held[--c->n_held];
        char address[RGUARD_MAX_ADDRESS];
        strcpy(address, c->held_address[c->n_held]);
        m.server_address = address;
        rep->recv_cb(&rep->io, &m);
    }
}

void rguard__step_down(rguard_replica *rep)
{
    struct raft *r = rep->raft;
    if (r->state != RAFT_LEADER) {
        return;
    }
    struct raft_message m = {.type = RAFT_IO_APPEND_ENTRIES_RESULT,
                             .server_id = r->id,
                             .server_address = r->address,
                             .append_entries_result = {.term = r->current_term + 1}};
    rep->recv_cb(&rep->io, &m);
}

static void set_own_role(struct raft *r, int role)
{
    for (unsigned i = 0; i < r->configuration.n; i++) {
        if (r->configuration.servers[i].id == r->id) {
            r->configuration.servers[i].role = role;
        }
    }
}

/* ---- D16 ------------------------------------------------------------------------------------- */

static bool lone_voter(const struct raft *r)
{
    return rguard__conf_lone(&r->configuration, r->id);
}

/* Is libraft about to make itself the leader, at this tick? False: it is too early, and libraft, which looks at
 * the clock later, must not find that it is time. */
bool rguard__cure_lone_tick(rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    if (r->state != RAFT_FOLLOWER || !lone_voter(r) || RGUARD_TEST_OFF("d16")) {
        return true;
    }
    if (rep->net->now_ms(rep->channel) - r->election_timer_start <
        r->follower_state.randomized_election_timeout) {
        return false;
    }
    rguard__cure_lone_candidate(rep);
    return true;
}

/* The same by a notice. */
void rguard__cure_lone_candidate(rguard_replica *rep)
{
    struct raft *r = rep->raft;
    if (r->state != RAFT_FOLLOWER || !lone_voter(r) || RGUARD_TEST_OFF("d16")) {
        return;
    }
    if (rep->io.set_term(&rep->io, r->current_term + 1) == 0 &&
        rep->io.set_vote(&rep->io, r->id) == 0) {
        r->current_term++;
        r->voted_for = r->id;
    }
}

/* raft_start() is about to make the only voter a leader, who takes all that it has stored for committed. Alone it may
 * be because it is a learner, with an old configuration so far. */
void rguard__cure_lone_learner(rguard_replica *rep)
{
    struct raft *r = rep->raft;
    if (!lone_voter(r) || !rguard__is_learner(rep)) {
        return;
    }
    if (rep->identity.member.company == 0) {
        rguard__identity_whole(rep); /* what it has forgotten it had promised to itself */
    } else {
        set_own_role(r, RAFT_STANDBY);
        rep->cures.lone_learner = true;
    }
}

/* raft_start() has done it already. True: the tick that does it again, properly, is due now. */
bool rguard__cure_lone_start(rguard_replica *rep)
{
    if (rep->cures.lone_learner) {
        set_own_role(rep->raft, RAFT_VOTER);
    }
    if (rep->raft->state != RAFT_LEADER || RGUARD_TEST_OFF("d16")) {
        return false;
    }
    rguard__step_down(rep);
    rep->raft->election_timer_start =
        rep->net->now_ms(rep->channel) - UINT64_C(2) * rep->opt.election_ms;
    return true;
}

/* ---- D17 ------------------------------------------------------------------------------------- */

/* By a configuration that may never be committed, where the one before it made it a voter. */
static bool is_left_out(const rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    struct raft_configuration before;
    raft_index last = rguard__log_configuration(r, r->commit_index + 1, rguard__log_last(r));
    if (last == 0 || rguard__conf_votes(&r->configuration, r->id) ||
        rguard__conf_voters(&r->configuration) == 0) {
        return false;
    }
    last = rguard__log_configuration(r, 1, last - 1);
    if (last == 0) {
        return rguard__conf_votes(&rep->base_conf, r->id);
    }
    if (rguard__conf_of_entry(&rguard__log_entry(r, last)->buf, &before) != 0) {
        return false;
    }
    bool voted = rguard__conf_votes(&before, r->id);
    raft_configuration_close(&before);
    return voted;
}

/* libraft makes itself a candidate at this tick, as a voter that it is for so long only. */
void rguard__cure_left_out_tick(rguard_replica *rep)
{
    struct raft *r = rep->raft;
    const struct raft_configuration own = r->configuration;
    if (r->state != RAFT_FOLLOWER || RGUARD_TEST_OFF("d17") ||
        rep->net->now_ms(rep->channel) - r->election_timer_start <
            r->follower_state.randomized_election_timeout ||
        !is_left_out(rep)) {
        return;
    }
    struct raft_server *servers = calloc(own.n + 1u, sizeof *servers);
    if (servers == NULL) {
        return;
    }
    unsigned self = 0;
    memcpy(servers, own.servers, own.n * sizeof *servers);
    while (self < own.n && servers[self].id != r->id) {
        self++;
    }
    servers[self] = (struct raft_server){.id = r->id, .address = r->address, .role = RAFT_VOTER};
    r->configuration.servers = servers;
    r->configuration.n = self == own.n ? own.n + 1 : own.n;
    rep->tick_cb(&rep->io);
    r->configuration = own;
    free(servers);
    if (r->state == RAFT_CANDIDATE) { /* its own vote does not count */
        memset(r->candidate_state.votes, 0,
               rguard__conf_voters(&own) * sizeof *r->candidate_state.votes);
    }
}

/* A new leader with one voter takes itself for that one, and everything it has stored for committed. What it
 * has stored is to be given back after @m. */
raft_index rguard__cure_hide_stored(rguard_replica *rep, const struct raft_message *m)
{
    struct raft *r = rep->raft;
    raft_index stored = r->last_stored;
    if (m->type == RAFT_IO_REQUEST_VOTE_RESULT && r->state == RAFT_CANDIDATE &&
        !rguard__conf_votes(&r->configuration, r->id)) {
        r->last_stored = 0;
        return stored;
    }
    return 0;
}

/* ---- D28 ------------------------------------------------------------------------------------- */

void rguard__cure_candidate_tick(rguard_replica *rep)
{
    struct raft *r = rep->raft;
    if (r->state == RAFT_CANDIDATE && !RGUARD_TEST_OFF("d28") &&
        rep->net->now_ms(rep->channel) - r->election_timer_start >=
            r->candidate_state.randomized_election_timeout) {
        r->candidate_state.disrupt_leader = false;
        r->candidate_state.in_pre_vote = r->pre_vote;
    }
}

/* ---- D22 ------------------------------------------------------------------------------------- */

int rguard__cure_lend_vote(rguard_replica *rep, const struct raft_message *m)
{
    struct raft *r = rep->raft;
    for (unsigned i = 0; i < r->configuration.n; i++) {
        const struct raft_server *s = &r->configuration.servers[i];
        if (m->type == RAFT_IO_REQUEST_VOTE && s->id == r->id && s->role != RAFT_VOTER &&
            !RGUARD_TEST_OFF("d22")) {
            int role = s->role;
            set_own_role(r, RAFT_VOTER);
            return role;
        }
    }
    return -1;
}

void rguard__cure_return_vote(rguard_replica *rep, int role)
{
    if (role >= 0) {
        set_own_role(rep->raft, role);
    }
}
