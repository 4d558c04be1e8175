/* SPDX-License-Identifier: Apache-2.0 */
/* This file implements the rules of commit_mark.h.
 *
 * Tests: tests/unit/test_commit_mark.c, tests/integration/test_old_copies.py, and tests/sim/schedules/old_*.sched. */
#include "raftlog/replica/commit_mark.h"

#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"
#include "wal/repair/member.h"

#include <inttypes.h>
#include <sys/param.h>

/* The founders write the entries of this term, and may abandon them. Only later terms have a leader. */
#define FOUNDING_TERM RGUARD_FIRST_STATE_TERM

static struct rguard_log_end mark_of(const rguard_replica *rep)
{
    const struct rguard_commit_mark mark = rguard__wal_commit_mark(rep->node.wal);
    return (struct rguard_log_end){mark.term, mark.index};
}

/* Returns the id of the leader of @term if the mark has it, and otherwise 0. */
static uint64_t leader_in_mark(const rguard_replica *rep, uint64_t term)
{
    const struct rguard_commit_mark mark = rguard__wal_commit_mark(rep->node.wal);
    return term == mark.term ? mark.leader : 0;
}

bool rguard__entries_conflict(struct rguard_log_end a, struct rguard_log_end b)
{
    return (a.index <= b.index && a.term > b.term) || (b.index <= a.index && b.term > a.term);
}

/* ---- at the start ---------------------------------------------------------------------------- */

/* Tells whether the log on disk has the entry @e, or a snapshot has taken its place. */
static bool directory_has(const rguard_replica *rep, struct rguard_log_end e)
{
    if (e.index < rguard__log_begins(&rep->node) ||
        rguard__wal_term(rep->node.wal, e.index) == e.term) {
        return true;
    }
    struct raft_snapshot *s = rguard__snapshot_below(&rep->storage, UINT64_MAX);
    const bool is_covered = s != NULL && s->index >= e.index;
    rguard__snapshot_free(s);
    return is_covered;
}

/* Tells whether some leader can send this node the entries that it lacks. */
static bool can_get_entries(const rguard_replica *rep)
{
    /* The entries that a recovering member has lost may have named the other voters. */
    if (rguard__is_recovering(&rep->node) && rep->node.member.company != 0) {
        return true;
    }
    struct raft_configuration members;
    (void)rguard__last_members(&rep->node, rep->node.wal, &members);
    const bool is_sole_voter = rguard__conf_lone(&members, rep->node.opt.id);
    raft_configuration_close(&members);
    return !is_sole_voter;
}

static int refuse_database(const rguard_replica *rep, uint64_t index, char *errmsg, size_t cap)
{
    const char *dir = rep->node.opt.dir;
    return rguard__fail(
        errmsg, cap, RGUARD_EREFUSED,
        "the engine's database has entry %" PRIu64
        ", which the log in %s lacks, and there is no other voter; "
        "both are left as they are. To keep those writes, start with --founding from-state "
        "and a new directory, into which you copy only the database, if it lies there. To give "
        "them up: rguard-recover %s --new-cluster "
        "--accept-data-loss --drop-database",
        index, dir, dir);
}

static int refuse_log(const rguard_replica *rep, uint64_t index, char *errmsg, size_t cap)
{
    const char *dir = rep->node.opt.dir;
    return rguard__fail(
        errmsg, cap, RGUARD_EREFUSED,
        "the log in %s lacks entry %" PRIu64
        ", which was committed, and there is no other voter. Restore a "
        "backup, or give that entry up: rguard-recover %s --new-cluster --accept-data-loss",
        dir, index, dir);
}

/* Makes the position of a database that the log lacks the commit mark, before anything else can happen to either. */
static int await_log(rguard_replica *rep, struct rguard_log_end database, char *errmsg, size_t cap)
{
    if (!can_get_entries(rep)) {
        return refuse_database(rep, database.index, errmsg, cap);
    }
    struct rguard_commit_mark mark = rguard__wal_commit_mark(rep->node.wal);
    if (database.index > mark.index) {
        mark = (struct rguard_commit_mark){database.index, database.term, 0, mark.contradicted_in};
        const int rv = rguard__wal_commit_mark_store(rep->node.wal, mark);
        if (rv != 0) {
            return rguard__fail(errmsg, cap, rv, "%s: %s", rep->node.opt.dir, rguard_strerror(rv));
        }
    }
    rguard__durable_is_unlogged(&rep->apply);
    return 0;
}

int rguard__commit_mark_start(rguard_replica *rep, char *errmsg, size_t cap)
{
    const struct rguard_log_end mark = mark_of(rep),
                                database = rguard__durable_position(&rep->apply);
    const bool has_database = database.term > FOUNDING_TERM;
    if (RGUARD_TEST_OFF("commit_mark")) {
        return 0;
    }
    if (has_database && !directory_has(rep, database)) {
        return await_log(rep, database, errmsg, cap);
    }
    /* The mark on disk lags, and a directory of 0.9 has none. */
    if (has_database && database.index > mark.index) {
        rguard__wal_commit_mark_raise(rep->node.wal, database.index, database.term,
                                      leader_in_mark(rep, database.term));
    }
    if (!directory_has(rep, mark_of(rep)) && !can_get_entries(rep)) {
        return refuse_log(rep, mark.index, errmsg, cap);
    }
    return 0;
}

void rguard__commit_mark_resume(rguard_replica *rep)
{
    const struct rguard_commit_mark mark = rguard__wal_commit_mark(rep->node.wal);
    char why[160];
    if (mark.contradicted_in == 0 || rep->node.state.recovery == RGUARD_LADDER_POISONED) {
        return;
    }
    snprintf(why, sizeof why,
             "entry %" PRIu64 " was committed, but the leader of term %" PRIu64
             " lacks it, so some disk has lost writes",
             mark.index, mark.contradicted_in);
    rguard__poison_replica(rep, why, "keep this directory, and follow the advice of rguard-status");
}

/* ---- while the replica runs ------------------------------------------------------------------ */

/* Returns the id of the leader of @term, from which this node has a committed entry, or 0 if that is not known. */
static uint64_t leader_of(const rguard_replica *rep, uint64_t term)
{
    if (leader_in_mark(rep, term) != 0) {
        return leader_in_mark(rep, term);
    }
    if (term != rguard__term(rep->raft)) {
        return 0;
    }
    return rguard__leads(rep->raft) ? rep->node.opt.id : rguard__followed(rep->raft);
}

void rguard__commit_mark_step(rguard_replica *rep)
{
    rguard_wal *wal = rep->node.wal;
    const uint64_t index = MIN(rguard__committed(rep->raft), rguard__stored(rep->raft));
    if (index <= mark_of(rep).index || RGUARD_TEST_OFF("commit_mark")) {
        return;
    }
    RGUARD_TEST_ASSERT(!rep->storage.vote_dirty);
    const uint64_t term = rguard__log_term(rep->raft, index);
    if (term > FOUNDING_TERM) {
        rguard__wal_commit_mark_raise(wal, index, term, leader_of(rep, term));
    }
    /* A host can go back to 0.9 until one of its groups has been upgraded on all members. A failure poisons the log. */
    if (rguard__wal_commit_mark_is_volatile(wal) && rguard__members_have_release(&rep->peers, 10)) {
        (void)rguard__wal_commit_mark_persist(wal);
    }
}

/* Tells whether a leader that has the entry @e lacks a committed one. */
static bool contradicts(const rguard_replica *rep, struct rguard_log_end e)
{
    const struct rguard_log_end mark = mark_of(rep);
    if (rguard__entries_conflict(e, mark)) {
        return true;
    }
    const uint64_t own = rguard__log_term(rep->raft, e.index);
    /* All entries before a committed one are committed too. */
    if (e.index < mark.index) {
        return own != 0 && own != e.term && rguard__log_has_commit_mark(&rep->libraft);
    }
    /* The leader has all of this log up to @e, and this log is older than the database. */
    return own == e.term && !rguard__log_has_commit_mark(&rep->libraft);
}

static bool entries_contradict(const rguard_replica *rep, const struct raft_append_entries *a)
{
    struct rguard_log_end e = {a->prev_log_term, a->prev_log_index};
    const uint64_t last = MIN(a->prev_log_index + a->n_entries, mark_of(rep).index);
    /* Whether the leader has the mark is settled at its index, so no later entry needs a look. */
    while (!contradicts(rep, e)) {
        if (e.index >= last) {
            return false;
        }
        e = (struct rguard_log_end){a->entries[e.index - a->prev_log_index].term, e.index + 1};
    }
    return true;
}

/* Returns the term of the leader that has sent @m, if @m shows that it lacks a committed entry, and otherwise 0. */
static uint64_t contradicting_term(const rguard_replica *rep, const struct raft_message *m)
{
    if (m->type == RAFT_IO_APPEND_ENTRIES) {
        const uint64_t term = m->append_entries.term, leader = leader_in_mark(rep, term);
        /* A member that has forgotten its vote can elect a second leader, whose entries look like the first one's. */
        const bool is_second = leader != 0 && m->server_id != leader;
        return is_second || entries_contradict(rep, &m->append_entries) ? term : 0;
    }
    const struct raft_install_snapshot *s = &m->install_snapshot;
    if (m->type == RAFT_IO_INSTALL_SNAPSHOT) {
        return contradicts(rep, (struct rguard_log_end){s->last_term, s->last_index}) ? s->term : 0;
    }
    return 0;
}

static void halt(rguard_replica *rep, uint64_t term)
{
    struct rguard_commit_mark mark = rguard__wal_commit_mark(rep->node.wal);
    mark.contradicted_in = term;
    int rv = rguard__wal_commit_mark_persist(rep->node.wal);
    rv = rv != 0 ? rv : rguard__wal_commit_mark_store(rep->node.wal, mark);
    if (rv != 0) {
        rguard__storage_failed(rep, rv, "commit mark");
        return;
    }
    rguard__commit_mark_resume(rep);
}

/* Tells whether the candidate of @v lacks the entry of the mark, and libraft would not refuse it by itself. */
static bool could_get_wrong_vote(const rguard_replica *rep, const struct raft_request_vote *v)
{
    const struct rguard_log_end mark = mark_of(rep),
                                candidate = {v->last_log_term, v->last_log_index};
    const uint64_t last = rguard__log_last(rep->raft);
    if (candidate.index >= mark.index && candidate.term >= mark.term) {
        return false;
    }
    return rguard__log_reaches(candidate,
                               (struct rguard_log_end){rguard__log_term(rep->raft, last), last});
}

bool rguard__commit_mark_admits(rguard_replica *rep, const struct raft_message *m)
{
    const struct rguard_log_end mark = mark_of(rep);
    if (mark.index == 0) {
        return true;
    }
    if (m->type == RAFT_IO_REQUEST_VOTE) {
        return !could_get_wrong_vote(rep, &m->request_vote);
    }
    const uint64_t term = contradicting_term(rep, m);
    /* libraft refuses a leader of an earlier term by itself. */
    if (term == 0 || term < rguard__term(rep->raft)) {
        return true;
    }
    halt(rep, term);
    return false;
}

/* Told where the log ends, the leader might send a snapshot from before the mark, which would replace the database
 * unchecked. So it is first led to the mark, where its term shows whether it has that entry. */
void rguard__commit_mark_outgoing(const rguard_replica *rep, struct raft_message *m)
{
    struct raft_append_entries_result *a = &m->append_entries_result;
    if (m->type != RAFT_IO_APPEND_ENTRIES_RESULT || !rguard__durable_is_only_copy(&rep->apply)) {
        return;
    }
    if (a->rejected > mark_of(rep).index) {
        a->last_log_index = MAX(a->last_log_index, mark_of(rep).index);
    }
}
