/* SPDX-License-Identifier: Apache-2.0 */
/* This file turns what happens to a replica into counters, events and USDT probes
 * (docs/operate/monitoring.md).
 *
 * Most changes are found by comparing with the values last seen, once in each pass of a loop step.
 * So the other modules need not report anything, and a handover message that was sent from a signal
 * handler is reported outside that handler. */
#include "raftlog/replica/replica.h"

#include <raftguard/crc32c.h>

#include <inttypes.h>
#include <string.h>

#if __has_include(<sys/sdt.h>)
#include <sys/sdt.h>
#else
#define DTRACE_PROBE5(...) ((void)0)
#endif
#ifdef __clang__
#pragma clang diagnostic ignored "-Wpedantic" /* for the macros of sdt.h */
#endif

const char *rguard__cause_name(enum rguard_cause cause)
{
    static const char *const names[RGUARD_CAUSES] = {"timeout", "notice", "alone"};
    return names[cause];
}

const char *rguard__outcome_name(enum rguard_outcome outcome)
{
    static const char *const names[RGUARD_OUTCOMES] = {"taken", "installed", "failed"};
    return names[outcome];
}

/* ---- what is found by comparing -------------------------------------------------------------- */

/* Stores the value @now in *@seen, and returns true if that is a change. */
static bool changed(uint64_t *seen, uint64_t now)
{
    bool differs = *seen != now;
    *seen = now;
    return differs;
}

static void tell(const rguard_replica *rep, const char *event, const char *key, const char *word)
{
    rguard__event(&rep->node, event, "\"%s\":\"%s\",\"term\":%" PRIu64, key, word,
                  rep->monitor.term);
}

static void watch_word(const rguard_replica *rep, const char *event, const char **seen,
                       const char *now)
{
    if (*seen != now) {
        *seen = now;
        tell(rep, event, event, now);
    }
}

static void watch_handovers(rguard_replica *rep)
{
    if (changed(&rep->monitor.notices_sent, rep->peers.handover.notices_sent)) {
        tell(rep, "handover", "notice", "sent");
    }
    if (changed(&rep->monitor.notices_received, rep->peers.handover.notices_received)) {
        tell(rep, "handover", "notice", "received");
    }
}

/* Counts and reports an election that this node stands for, once a term. A pre-vote does not
 * count. */
static void watch_election(rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    const struct rguard_handover_state *h = &rep->peers.handover;
    struct rguard_monitor *m = &rep->monitor;
    bool stands = rguard__role(r) == RAFT_CANDIDATE && rguard__term_sought(r) == m->term;
    if (!(stands || rguard__leads(r)) || !changed(&m->election_term, m->term)) {
        return;
    }
    enum rguard_cause cause = RGUARD_BY_TIMEOUT;
    if (changed(&m->campaigns, h->elections) && h->campaigning) {
        cause = RGUARD_BY_HANDOVER;
    } else if (rguard__conf_lone(rguard__members(r), rep->node.opt.id)) {
        cause = RGUARD_BY_ITSELF;
    }
    m->elections[cause]++;
    tell(rep, "election", "cause", rguard__cause_name(cause));
}

static void watch_leader(rguard_replica *rep)
{
    struct rguard_monitor *m = &rep->monitor;
    uint64_t leader = rguard__leads(rep->raft) ? rep->node.opt.id : rguard__followed(rep->raft);
    if (changed(&m->leader, leader)) {
        m->leader_changes += leader != 0;
        rguard__event(&rep->node, "leader", "\"leader\":%" PRIu64 ",\"term\":%" PRIu64, leader,
                      m->term);
    }
}

static void tell_members(const rguard_replica *rep, const struct raft_configuration *conf)
{
    char list[RGUARD_EVENT_BYTES] = "";
    struct rguard_text t = {list, sizeof list, 0};
    for (unsigned i = 0; i < conf->n; i++) {
        const struct raft_server *s = &conf->servers[i];
        rguard__text_add(&t, "%s{\"id\":%llu,\"address\":", i > 0 ? "," : "", s->id);
        rguard__text_quote(&t, s->address);
        rguard__text_add(&t, ",\"votes\":%s}", s->role == RAFT_VOTER ? "true" : "false");
    }
    rguard__event(&rep->node, "members", "\"members\":[%s]", list);
}

static void watch_members(rguard_replica *rep)
{
    const struct raft_configuration *conf = rguard__members(rep->raft);
    uint32_t sum = 0;
    for (unsigned i = 0; i < conf->n; i++) {
        const struct raft_server *s = &conf->servers[i];
        const uint64_t who[] = {s->id, s->role == RAFT_VOTER};
        sum = rguard_crc32c(rguard_crc32c(sum, who, sizeof who), s->address, strlen(s->address));
    }
    if (sum != rep->monitor.members) {
        rep->monitor.members = sum;
        tell_members(rep, conf);
    }
}

void rguard__monitor(rguard_replica *rep)
{
    struct rguard_monitor *m = &rep->monitor;
    rguard__symptoms_watch(rep);
    watch_handovers(rep);
    if (changed(&m->term, rguard__term(rep->raft))) {
        rguard__event(&rep->node, "term", "\"term\":%" PRIu64, m->term);
    }
    watch_election(rep);
    watch_leader(rep);
    rguard__readiness_process(rep);
    if (rep->node.opt.event != NULL) {
        watch_word(rep, "role", &m->role, rguard_role_name(rguard__public_role(rep)));
        watch_word(rep, "standing", &m->standing, rguard_standing_name(rguard__standing(rep)));
        watch_members(rep);
    }
}

/* ---- what is reported as it happens ---------------------------------------------------------- */

void rguard__monitor_recovery_state(rguard_replica *rep, uint32_t from, uint32_t to)
{
    const char *left = rguard_ladder_state_name(from), *reached = rguard_ladder_state_name(to);
    const uint64_t term = rguard__term(rep->raft), index = rguard__applied(rep->raft);
    DTRACE_PROBE5(raftguard, ladder, rep->node.opt.id, left, reached, term, index);
    watch_handovers(rep);
    rguard__event(&rep->node, "ladder",
                  "\"from\":\"%s\",\"to\":\"%s\",\"term\":%" PRIu64 ",\"index\":%" PRIu64, left,
                  reached, term, index);
}

void rguard__monitor_snapshot(rguard_replica *rep, const struct rguard_put *put)
{
    enum rguard_outcome outcome = put->status != 0 ? RGUARD_NOT_STORED
                                  : put->installs  ? RGUARD_INSTALLED
                                                   : RGUARD_TAKEN;
    rep->monitor.snapshots[outcome]++;
    rguard__event(&rep->node, "snapshot", "\"outcome\":\"%s\",\"index\":%llu,\"bytes\":%" PRIu64,
                  rguard__outcome_name(outcome), put->snapshot->index,
                  rguard__snapshot_bytes(put->snapshot));
}

void rguard__monitor_end(rguard_replica *rep, const char *why)
{
    char reason[RGUARD_EVENT_BYTES];
    rguard__text_quote(&(struct rguard_text){reason, sizeof reason, 0}, why);
    rguard__event(&rep->node, "fatal", "\"reason\":%s", reason);
}
