/* SPDX-License-Identifier: Apache-2.0 */
/* This file decides which entries get a time from their leader. node/stamp.h has the format.
 *
 * Stamps begin with the first entry of a new cluster, and in any other with the first that needs engine.stamp_version.
 * Each later command is raised to that version. A query has the time of the last entry, so the leader of a service
 * appends entries with only a time: when a read needs one (protocol/read_index.h), and when it is idle.
 *
 * Invariant: a stamp is never earlier than the last one in its leader's log. */
#include "guard/support/testing.h"
#include "raftlog/node/restore_mark.h"
#include "raftlog/replica/replica.h"
#include "raftlog/replica/service/outcomes.h"
#include "raftlog/replica/time/cluster_time.h"
#include "wal/disk/data_dir.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/param.h>

/* This stands for an entry with only a time among the refused commands. No bytes have such a fingerprint. */
#define TIME_FINGERPRINT 1u

void rguard__keep_cluster_time(rguard_replica *rep)
{
    rguard__clock_keep(&rep->peers, true);
}

int64_t rguard__cluster_time_ms(rguard_replica *rep, int64_t floor_ms)
{
    return rguard__has_started(&rep->node) ? rguard__clock_read(&rep->peers, floor_ms) : 0;
}

static bool leads_with_time(const rguard_replica *rep)
{
    return (rep->apply.engine.flags & RGUARD_ENGINE_TIME) != 0 && rguard__leads(rep->raft);
}

/* ---- the beginning of stamps ----------------------------------------------------------------- */

/* Notes the time of the last command for the engine in the log, and any restore since. Returns false if there is none. */
static bool find_last_command(rguard_replica *rep)
{
    struct rguard_stamps *s = &rep->stamps;
    const uint64_t first = rguard__log_begins(&rep->node);
    bool is_found = false;
    for (uint64_t i = rguard__log_last(rep->raft); i >= first && !is_found; i--) {
        void *copy;
        const struct raft_entry e = rguard__log_read(&rep->libraft, i, &copy);
        struct rguard_request_id t;
        is_found = e.type == RAFT_COMMAND && !(rguard__request_id_read(&e.buf, &t) && t.registers);
        s->is_restored |= rguard__is_restore_mark(&e);
        s->floor_ms = is_found ? rguard__content(&rep->apply.engine, &e.buf).time_ms : 0;
        free(copy);
    }
    return is_found;
}

/* Within its term, only a leader's own proposals add to its log. So it searches that once. */
static void search_log(rguard_replica *rep)
{
    struct rguard_stamps *s = &rep->stamps;
    if (s->term == rguard__term(rep->raft)) {
        return;
    }
    *s = (struct rguard_stamps){.term = rguard__term(rep->raft), .rejected = s->rejected};
    s->inherited = rguard__log_last(rep->raft);
    const bool has_state = rguard__snapshot_index(rep->raft) != 0 ||
                           rguard__marker(&rep->node, RGUARD_MARKER_FOUNDER) != 0;
    s->is_new = !find_last_command(rep) && !has_state;
    /* A directory of 0.9 has no record. */
    if (s->floor_ms != 0) {
        rguard__reading_has_time(rep);
    }
}

/* Tells whether the cluster has asked for stamps, apart from the command at hand. */
static bool are_asked_for(const rguard_replica *rep)
{
    return rep->stamps.is_new ||
           rguard__wants_time(&rep->apply.engine, rguard__version_in_use(&rep->apply));
}

/* A new or a restored cluster must work with a quorum, and its absent members have run no other program on this log. */
static uint64_t other_reader(const rguard_replica *rep)
{
    return rguard__other_reader(rep, !rep->stamps.is_new && !rep->stamps.is_restored);
}

/* Tells whether every command that this leader proposes gets a time. */
static bool have_begun(const rguard_replica *rep)
{
    return rep->node.has_stamps || (are_asked_for(rep) && other_reader(rep) == 0);
}

uint64_t rguard__stamps_await(const rguard_replica *rep)
{
    return are_asked_for(rep) ? other_reader(rep) : 0;
}

/* Returns 0 if @c may go without a time, although stamps are asked for or it asks for them. */
static int may_go_untimed(const rguard_replica *rep, const struct rguard_content *c)
{
    /* The command that turns the time on must have one. */
    if (!are_asked_for(rep)) {
        return RGUARD_EOLDMEMBER;
    }
    /* This leader would itself take the command's first bytes for a time. */
    const struct iovec bytes = {(void *)(uintptr_t)c->cmd, c->len};
    return rguard__has_time_tag(bytes) ? RGUARD_EOLDMEMBER : 0;
}

/* Returns the highest engine.version that all members are known to have. */
static uint64_t common_version(const rguard_replica *rep)
{
    const struct raft_configuration *members = rguard__members(rep->raft);
    uint64_t version = rep->apply.engine.version;
    for (const struct raft_server *s = members->servers; s < members->servers + members->n; s++) {
        if (s->id != rep->node.opt.id) {
            version = MIN(version, rguard__peer_engine_version(&rep->peers, s->id));
        }
    }
    return version;
}

int rguard__give_time(rguard_replica *rep, struct rguard_content *c)
{
    const struct rguard_engine *e = &rep->apply.engine;
    search_log(rep);
    if (!have_begun(rep)) {
        if (!rguard__wants_time(e, c->version)) {
            return 0;
        }
        if (other_reader(rep) != 0) {
            return may_go_untimed(rep, c);
        }
    }
    /* A member with the same settings has this version. */
    c->version = (uint16_t)MAX(c->version, e->stamp_version);
    /* Stamps begin without a command that asks for them. Only a version keeps the earlier program from this log on 0.9. */
    if (!rep->node.has_stamps && !rep->stamps.is_new && are_asked_for(rep) &&
        c->len + rguard__head_bytes(e, true) <= rep->node.opt.max_entry_bytes) {
        c->version = (uint16_t)MAX(c->version, common_version(rep));
    }
    c->time_ms = rguard__clock_read(&rep->peers, rep->stamps.floor_ms);
    return c->time_ms != 0 ? 0 : RGUARD_EBUSY;
}

void rguard__stamp_proposed(rguard_replica *rep, const struct rguard_content *c)
{
    struct rguard_stamps *s = &rep->stamps;
    s->is_new = s->is_restored = false;
    if (c->time_ms != 0) {
        RGUARD_TEST_ASSERT(rguard__wants_time(&rep->apply.engine, c->version));
        rep->node.has_stamps = true; /* The entry may be staged, and is recorded only later. */
        s->last = rguard__last_proposed(&rep->libraft);
        rguard__timeout_start(&s->recent, rguard__now(&rep->node), rep->node.opt.election_ms);
    }
}

/* ---- entries with only a time ---------------------------------------------------------------- */

void rguard__time_rejected(rguard_replica *rep, uint64_t index)
{
    rep->stamps.rejected = index;
    rguard__refusal_add(&rep->node, &rep->fault_messages.commands, TIME_FINGERPRINT);
}

bool rguard__advances_time(const rguard_replica *rep)
{
    /* A program without a service decides by itself what it proposes. */
    return leads_with_time(rep) && rep->monitor.requests != NULL && have_begun(rep);
}

/* Tells whether the engine may fail on an entry with only a time, as it has on the last one. */
static bool may_fail_again(const rguard_replica *rep)
{
    if (RGUARD_TEST_OFF("idle_time_pause")) {
        return false;
    }
    /* Such entries alone must never make up the row of rejections after which commands stay blocked. */
    if (rep->stamps.rejected > rep->apply.last_run) {
        return true;
    }
    return rguard__refuses(&rep->node, &rep->fault_messages.commands, TIME_FINGERPRINT);
}

int rguard__time_obstacle(rguard_replica *rep)
{
    if (!rguard__advances_time(rep)) {
        return 0;
    }
    return may_fail_again(rep) ? RGUARD_EBLOCKED : rguard__disk_takes_time(rep) ? 0 : -ENOSPC;
}

void rguard__stamps_process(rguard_replica *rep)
{
    if (leads_with_time(rep)) {
        search_log(rep);
        const bool is_needed = rguard__advances_time(rep) && !RGUARD_TEST_OFF("read_time");
        rguard__reads_need_time(&rep->peers, is_needed, rep->stamps.inherited);
    }
}

static bool is_due_for_read(rguard_replica *rep)
{
    /* An entry that is under way may do, and nothing piles up behind one that cannot be committed. */
    return rguard__read_lacks_time(&rep->peers) &&
           rguard__engine_index(&rep->node, rep->raft) >= rep->stamps.last &&
           rguard__time_obstacle(rep) == 0;
}

static bool is_due_when_idle(rguard_replica *rep)
{
    if (rguard__timeout_runs(&rep->stamps.recent, rguard__now(&rep->node)) ||
        rguard__drains(rep->monitor.requests) || RGUARD_TEST_OFF("idle_time")) {
        return false;
    }
    /* Nothing piles up behind an entry that cannot be committed or applied. */
    if (rguard__engine_index(&rep->node, rep->raft) != rguard__last_proposed(&rep->libraft)) {
        return false;
    }
    /* The last space of a disk is for commands, which may free some, and for reads. */
    return !may_fail_again(rep) && rguard__disk_is_ample(rep);
}

bool rguard__time_is_due(rguard_replica *rep)
{
    /* This replica may have been elected since its log was searched. */
    if (!leads_with_time(rep) || rep->stamps.term != rguard__term(rep->raft)) {
        return false;
    }
    return rguard__advances_time(rep) && (is_due_for_read(rep) || is_due_when_idle(rep));
}
