/* SPDX-License-Identifier: Apache-2.0 */
/* This file decides which entries get a time from their leader, and what that time is. apply/stamp.h has the format.
 *
 * Stamps begin with the first entry that needs engine.stamp_version. Each later command is raised to that version.
 * A query has the time of the last entry, so the idle leader of a service appends entries with only a time.
 *
 * Invariant: a majority of the voters' clocks have reached each time that is stamped, within TOLERANCE_MS. An engine's
 * time never goes back, so one stamp of a clock that is a year ahead would erase all that expires. A stamp that is too
 * early does less harm, so the earlier time counts where the clocks leave a doubt.
 *
 * Nothing helps if a majority of the clocks is wrong, as that of a sole voter is. With one of three voters never
 * measured, or with two voters, one clock that is behind holds the time back. */
#include "guard/support/support.h"
#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"
#include "raftlog/replica/service/outcomes.h"

#include <stdlib.h>
#include <sys/param.h>

/* The leader's own clock counts while it is this close to the majority's. */
#define TOLERANCE_MS 1000
/* This stands for an entry with only a time among the refused commands. No bytes have such a fingerprint. */
#define TIME_FINGERPRINT 1u

static bool have_begun(rguard_replica *rep);
static bool agreed_time(rguard_replica *rep, int64_t *ms);

int rguard__give_time(rguard_replica *rep, struct rguard_content *c)
{
    const struct rguard_engine *e = &rep->apply.engine;
    if (!rguard__wants_time(e, c->version) && !have_begun(rep)) {
        return 0;
    }
    /* The members were checked for this version when the first entry that needs it was proposed. */
    c->version = (uint16_t)MAX(c->version, e->stamp_version);
    return agreed_time(rep, &c->time_ms) ? 0 : RGUARD_EBUSY;
}

void rguard__stamp_proposed(rguard_replica *rep, const struct rguard_content *c)
{
    struct rguard_stamps *s = &rep->stamps;
    RGUARD_TEST_ASSERT(rguard__wants_time(&rep->apply.engine, c->version));
    s->term = rguard__term(rep->raft);
    s->have_begun = true;
    rguard__timeout_start(&s->recent, rguard__now(&rep->node), rep->node.opt.election_ms);
}

/* ---- the beginning of stamps ----------------------------------------------------------------- */

/* Tells whether an entry that the engine has yet to apply needs engine.stamp_version. */
static bool log_has_begun(rguard_replica *rep)
{
    const uint64_t last = rguard__log_last(rep->raft);
    bool is_found = false;
    for (uint64_t i = rguard__engine_index(&rep->node, rep->raft) + 1; i <= last && !is_found;
         i++) {
        void *copy;
        const struct raft_entry e = rguard__log_read(&rep->libraft, i, &copy);
        struct rguard_request_id t;
        is_found = e.type == RAFT_COMMAND && rguard__request_id_read(&e.buf, &t) &&
                   t.version >= rep->apply.engine.stamp_version;
        free(copy);
    }
    return is_found;
}

/* Tells whether every command that this leader proposes gets a time. */
static bool have_begun(rguard_replica *rep)
{
    struct rguard_stamps *s = &rep->stamps;
    if (rguard__wants_time(&rep->apply.engine, rguard__version_in_use(&rep->apply))) {
        return true;
    }
    /* Within its term, only a leader's own proposals add to its log. */
    if (s->term != rguard__term(rep->raft)) {
        s->term = rguard__term(rep->raft);
        s->have_begun = log_has_begun(rep) && !RGUARD_TEST_OFF("stamps_in_log");
    }
    return s->have_begun;
}

/* ---- the clocks ------------------------------------------------------------------------------ */

bool rguard__majority_clock(int64_t *clocks, unsigned n, unsigned voters,
                            struct rguard_clock_range *out)
{
    const unsigned majority = voters / 2 + 1;
    RGUARD_ASSERT(n <= voters);
    if (n < majority) {
        return false;
    }
    for (unsigned i = 1; i < n; i++) { /* The latest clock comes first. */
        for (unsigned k = i; k > 0 && clocks[k] > clocks[k - 1]; k--) {
            const int64_t later = clocks[k];
            clocks[k] = clocks[k - 1];
            clocks[k - 1] = later;
        }
    }
    /* The unknown clocks may all be behind the known ones, or all ahead of them. */
    *out = (struct rguard_clock_range){clocks[majority - 1], clocks[majority - 1 - (voters - n)]};
    return true;
}

/* Tells whether to wait for a further clock. It @would_help if the known ones disagree, and its voter is connected. */
static bool waits_for_clock(rguard_replica *rep, bool would_help)
{
    struct rguard_stamps *s = &rep->stamps;
    if (!would_help) {
        s->doubted_ms = 0;
        return false;
    }
    const uint64_t now = rguard__now(&rep->node);
    s->doubted_ms = s->doubted_ms != 0 ? s->doubted_ms : now;
    /* A voter that is connected and never answers must not stop all writes. */
    return now - s->doubted_ms < rep->node.opt.election_ms;
}

/* Sets *@ms to the time for a stamp. Returns false if the command has to wait for a clock. */
static bool agreed_time(rguard_replica *rep, int64_t *ms)
{
    const struct rguard_node *node = &rep->node;
    const struct raft_configuration *members = rguard__members(rep->raft);
    int64_t own, clocks[RGUARD_MAX_MEMBERS];
    unsigned n = 0, voters = 0;
    bool expects_more = false;
    /* A channel that measures no clocks leaves only this node's. */
    if (node->net->clock == NULL) {
        *ms = MAX((int64_t)(rguard__clock_ns(CLOCK_REALTIME) / 1000000), 1);
        return true;
    }
    (void)node->net->clock(node->channel, node->opt.id, &own);
    for (unsigned i = 0; i < members->n && voters < RGUARD_MAX_MEMBERS; i++) {
        const uint64_t id = members->servers[i].id;
        if (members->servers[i].role != RAFT_VOTER) {
            continue;
        }
        voters++;
        if (id == node->opt.id) {
            clocks[n++] = own;
        } else if (node->net->clock(node->channel, id, &clocks[n])) {
            n++;
        } else {
            expects_more |= node->net->nonce(node->channel, id) != 0;
        }
    }
    struct rguard_clock_range range;
    if (!rguard__majority_clock(clocks, n, voters, &range) ||
        waits_for_clock(rep, expects_more && range.most - range.least > TOLERANCE_MS)) {
        return false;
    }
    const bool is_close =
        llabs(own - range.least) <= TOLERANCE_MS || RGUARD_TEST_OFF("stamp_clocks");
    *ms = MAX(is_close ? own : range.least, 1);
    return true;
}

/* ---- an idle leader -------------------------------------------------------------------------- */

void rguard__time_rejected(rguard_replica *rep, uint64_t index)
{
    rep->stamps.rejected = index;
    rguard__refusal_add(&rep->node, &rep->fault_messages.commands, TIME_FINGERPRINT);
}

bool rguard__advances_time(const rguard_replica *rep)
{
    /* A program without a service decides by itself what it proposes. */
    if (rep->monitor.requests == NULL || rguard__drains(rep->monitor.requests)) {
        return false;
    }
    return rguard__leads(rep->raft) &&
           rguard__wants_time(&rep->apply.engine, rguard__version_in_use(&rep->apply));
}

/* Tells whether the engine may fail on an entry with only a time, as it has on the last one. */
static bool may_fail_again(const rguard_replica *rep)
{
    /* Such entries alone must never make up the row of rejections after which commands stay blocked. */
    if (rep->stamps.rejected > rep->apply.last_run) {
        return true;
    }
    return rguard__refuses(&rep->node, &rep->fault_messages.commands, TIME_FINGERPRINT);
}

bool rguard__time_is_due(const rguard_replica *rep)
{
    if (!rguard__advances_time(rep) || RGUARD_TEST_OFF("idle_time")) {
        return false;
    }
    if (rguard__timeout_runs(&rep->stamps.recent, rguard__now(&rep->node))) {
        return false;
    }
    /* Nothing piles up behind an entry that cannot be committed or applied. */
    if (rguard__engine_index(&rep->node, rep->raft) != rguard__last_proposed(&rep->libraft)) {
        return false;
    }
    return !may_fail_again(rep) || RGUARD_TEST_OFF("idle_time_pause");
}
