/* SPDX-License-Identifier: Apache-2.0 */
/* This file turns what happens to a replica into counters, events and USDT probes
 * (docs/operate/monitoring.md).
 *
 * Most changes are found by comparing with the values last seen, once in each pass of a loop step.
 * So the other modules need not report anything, and a handover message that was sent from a signal
 * handler is reported outside that handler. */
#include "raftlog/replica/replica.h"

#include "guard/support/support.h"
#include "wal/repair/member.h"

#include <raftguard/crc32c.h>

#include <inttypes.h>
#include <string.h>
#include <sys/param.h>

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

const char *rguard_role_name(int role)
{
    static const char *const names[] = {"unknown", "follower", "candidate", "leader", "contained"};
    return role >= RGUARD_ROLE_FOLLOWER && role <= RGUARD_ROLE_CONTAINED ? names[role] : names[0];
}

const char *rguard_standing_name(uint64_t standing)
{
    static const char *const names[] = {"member", "asking", "learner", "removed"};
    return standing <= RGUARD_STANDING_REMOVED ? names[standing] : "unknown";
}

int rguard__public_role(const rguard_replica *rep)
{
    if (rguard__is_muted(&rep->node) ||
        (rguard__role(rep->raft) == RAFT_UNAVAILABLE && !rguard__is_asking(&rep->node))) {
        return RGUARD_ROLE_CONTAINED;
    }
    if (rep->peers.query.removed) {
        return RGUARD_ROLE_FOLLOWER;
    }
    if (rguard__leads(rep->raft)) {
        return RGUARD_ROLE_LEADER;
    }
    return rguard__role(rep->raft) == RAFT_CANDIDATE ? RGUARD_ROLE_CANDIDATE : RGUARD_ROLE_FOLLOWER;
}

uint64_t rguard__standing(const rguard_replica *rep)
{
    if (rguard__is_asking(&rep->node)) {
        return RGUARD_STANDING_ASKING;
    }
    if (rep->peers.query.removed) {
        return RGUARD_STANDING_REMOVED;
    }
    return rguard__is_recovering(&rep->node) ? RGUARD_STANDING_LEARNER : RGUARD_STANDING_MEMBER;
}

/* ---- a slow disk and an unreliable network --------------------------------------------------- */

/* A write of the log is slow if it takes this many ms. */
#define SLOW_WRITE_MS 15u
/* The answers of a follower are counted over this many AppendEntries. */
#define SAMPLE 50u

uint64_t rguard__system_ms(void)
{
    return rguard__clock_ns(CLOCK_MONOTONIC) / 1000000;
}

static void watch_disk(struct rguard_monitor *m, const rguard_wal *wal)
{
    struct rguard_symptoms *s = &m->symptoms;
    struct rguard_wal_stats stats = {.size = sizeof stats};
    (void)rguard_wal_stats(wal, &stats);
    /* A log that was opened anew counts from 0 again. */
    if (stats.batches > s->batches && stats.write_ns >= m->write_ns) {
        const uint64_t writes = stats.batches - s->batches;
        const uint64_t ns = (stats.write_ns - m->write_ns) / writes;
        rguard__observe(&m->writes, 0, ns, writes);
        s->write_ms = ns / 1000000;
        s->slow_writes = s->write_ms >= SLOW_WRITE_MS ? s->slow_writes + 1 : 0;
    }
    if (stats.batches != s->batches) {
        m->write_ns = stats.write_ns;
        s->writing_ms = 0;
    }
    s->batches = stats.batches;
    if (stats.in_flight_records == 0) {
        s->writing_ms = 0;
    } else if (s->writing_ms == 0) {
        s->writing_ms = rguard__system_ms();
    }
}

void rguard__excuse_disk(rguard_replica *rep, uint64_t ms)
{
    struct rguard_symptoms *s = &rep->monitor.symptoms;
    if (ms > 0 && rep->node.wal != NULL) {
        rguard__wal_excuse(rep->node.wal, ms * 1000000);
        s->writing_ms = s->writing_ms != 0 ? MIN(s->writing_ms + ms, rguard__system_ms()) : 0;
    }
}

static void watch_symptoms(rguard_replica *rep)
{
    struct rguard_symptoms *s = &rep->monitor.symptoms;
    const struct rguard_node *node = &rep->node;
    if (rguard__is_closing(node) || node->wal == NULL) {
        return;
    }
    watch_disk(&rep->monitor, node->wal);
    const uint64_t bad_frames = node->net->bad_frames(node->channel);
    if (bad_frames != s->bad_frames) {
        s->bad_frames = bad_frames;
        s->bad_frame_ms = rguard__system_ms();
    }
}

/* A follower also answers the heartbeats that it shows to its own libraft, as for each slice that it
 * applies (catch_up.c). Those answers say nothing about the network. Until it has said how
 * many there were, none of its further answers counts. */
static void end_sample(struct rguard_peer_state *c)
{
    const struct rguard_exchange *e = &c->exchange;
    const uint16_t count = c->boot.fitness.own_heartbeats;
    const uint32_t further = e->answered - MIN(e->answered, SAMPLE);
    const uint32_t own = c->boot.has_fitness ? (uint16_t)(count - e->own_heartbeats) : further;
    const uint32_t percent = 100 * (e->answered - MIN(own, further)) / SAMPLE;
    c->exchange = (struct rguard_exchange){.own_heartbeats = count, .percent = percent};
}

void rguard__symptoms_count(rguard_replica *rep, const struct raft_message *m, bool sent)
{
    if (m->type != (sent ? RAFT_IO_APPEND_ENTRIES : RAFT_IO_APPEND_ENTRIES_RESULT)) {
        return;
    }
    struct rguard_peer_state *c = rguard__peer_find(&rep->peers, m->server_id);
    if (c == NULL) {
        return;
    }
    struct rguard_exchange *e = &c->exchange;
    if (sent && e->sent == SAMPLE) {
        end_sample(c);
    }
    e->sent += sent;
    e->answered += !sent;
}

uint64_t rguard__disk_stalled_ms(const rguard_replica *rep)
{
    const struct rguard_symptoms *s = &rep->monitor.symptoms;
    struct rguard_wal_stats stats = {.size = sizeof stats};
    const uint64_t ms =
        s->writing_ms != 0 && !rep->full.now ? rguard__system_ms() - s->writing_ms : 0;
    if (ms < rep->node.opt.election_ms || rep->node.wal == NULL) {
        return 0;
    }
    /* On a multi-Raft host the write may have been another group's, whose end this one missed. */
    (void)rguard_wal_stats(rep->node.wal, &stats);
    return stats.batches == s->batches && stats.in_flight_records > 0 ? ms : 0;
}

/* ---- what is found by comparing -------------------------------------------------------------- */

/* A handover message counts if it comes within so many ms of the new leader. */
#define LATE_MESSAGE_MS 100u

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
    m->cause = cause;
    tell(rep, "election", "cause", rguard__cause_name(cause));
}

/* The new leader's first message may overtake the old one's handover message, so a change is judged a little
 * later, or at the next one. */
static void judge_change(rguard_replica *rep, bool is_due)
{
    struct rguard_monitor *m = &rep->monitor;
    if (m->changed_in != 0 && (is_due || rguard__system_ms() - m->changed_ms >= LATE_MESSAGE_MS)) {
        m->unplanned_changes += rep->peers.handover.planned_term + 1 < m->changed_in;
        m->changed_in = 0;
    }
}

/* Only voters get handover messages, so no other member can tell whether a change was planned. */
static void count_change(rguard_replica *rep)
{
    struct rguard_monitor *m = &rep->monitor;
    judge_change(rep, true);
    if (m->leader_changes++ > 0 &&
        rguard__conf_votes(rguard__members(rep->raft), rep->node.opt.id)) {
        m->changed_in = m->term;
        m->changed_ms = rguard__system_ms();
    }
}

/* Returns why this node has become the leader. */
static const char *why_it_leads(const rguard_replica *rep)
{
    const struct rguard_monitor *m = &rep->monitor;
    const uint64_t planned_term = rep->peers.handover.planned_term;
    if (m->cause == RGUARD_BY_ITSELF) {
        return "it is the only voter";
    }
    /* A planned handover explains only the term that follows it. */
    if (planned_term != 0 && planned_term + 1 >= m->term) {
        return "the last leader has handed over as planned";
    }
    return m->cause == RGUARD_BY_HANDOVER ? "the last leader has failed or given up"
                                          : "no leader was heard";
}

static void record_leader(const rguard_replica *rep)
{
    const struct rguard_monitor *m = &rep->monitor;
    if (rguard__leads(rep->raft)) {
        rguard__incident(&rep->node, "leader", "it leads in term %" PRIu64 ", because %s", m->term,
                         why_it_leads(rep));
    } else {
        rguard__incident(&rep->node, "leader", "it follows member %" PRIu64 " in term %" PRIu64,
                         m->leader, m->term);
    }
}

static void watch_leader(rguard_replica *rep)
{
    struct rguard_monitor *m = &rep->monitor;
    uint64_t leader = rguard__leads(rep->raft) ? rep->node.opt.id : rguard__followed(rep->raft);
    judge_change(rep, false);
    if (changed(&m->leader, leader)) {
        if (leader != 0) {
            count_change(rep);
            record_leader(rep);
        }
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

uint32_t rguard__members_sum(const struct raft_configuration *conf)
{
    uint32_t sum = 0;
    for (unsigned i = 0; i < conf->n; i++) {
        const struct raft_server *s = &conf->servers[i];
        const uint64_t who[] = {s->id, s->role == RAFT_VOTER};
        sum = rguard_crc32c(rguard_crc32c(sum, who, sizeof who), s->address, strlen(s->address));
    }
    return sum;
}

static void watch_members(rguard_replica *rep)
{
    const struct raft_configuration *conf = rguard__members(rep->raft);
    const uint32_t sum = rguard__members_sum(conf);
    if (sum != rep->monitor.members) {
        rep->monitor.members = sum;
        tell_members(rep, conf);
    }
}

/* Notes what a follower must have applied to be ready. Under load it is always a few entries
 * behind, so it is held to a commit index that is one to two election timeouts old. After a start
 * or a silence it is held to the first that it hears. */
static void watch_commit_index(rguard_replica *rep)
{
    struct rguard_readiness *p = &rep->monitor.readiness;
    const uint64_t heard_ms = rep->libraft.leader_heard_ms, period = rep->node.opt.election_ms;
    const bool first = p->noted_ms == 0 || heard_ms - p->noted_ms >= 2 * period;
    if (first || heard_ms - p->noted_ms >= period) {
        p->due = first ? rep->libraft.committed : p->noted;
        p->noted = rep->libraft.committed;
        p->noted_ms = heard_ms;
    }
}

void rguard__monitor(rguard_replica *rep)
{
    struct rguard_monitor *m = &rep->monitor;
    watch_symptoms(rep);
    watch_handovers(rep);
    if (changed(&m->term, rguard__term(rep->raft))) {
        rguard__event(&rep->node, "term", "\"term\":%" PRIu64, m->term);
    }
    watch_election(rep);
    watch_leader(rep);
    watch_commit_index(rep);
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

void rguard__monitor_snapshot(rguard_replica *rep, enum rguard_outcome outcome, uint64_t index,
                              uint64_t bytes)
{
    rep->monitor.snapshots[outcome]++;
    rguard__event(&rep->node, "snapshot",
                  "\"outcome\":\"%s\",\"index\":%" PRIu64 ",\"bytes\":%" PRIu64,
                  rguard__outcome_name(outcome), index, bytes);
}

void rguard__monitor_end(rguard_replica *rep, const char *why)
{
    char reason[RGUARD_EVENT_BYTES];
    rguard__text_quote(&(struct rguard_text){reason, sizeof reason, 0}, why);
    rguard__event(&rep->node, "fatal", "\"reason\":%s", reason);
}

void rguard__on_health(void *replica, uint64_t id, const struct rguard_peer_health *h)
{
    const rguard_replica *rep = replica;
    rguard__event(&rep->node, "peer",
                  "\"member\":%" PRIu64
                  ",\"udp_blocked\":%s,\"clock_off\":%s,"
                  "\"clock_offset_ms\":%" PRId64 ",\"duplicate\":%s",
                  id, h->udp_blocked ? "true" : "false", h->clock_off ? "true" : "false",
                  h->clock_offset_ms, h->duplicate ? "true" : "false");
}

/* ---- latency histograms ---------------------------------------------------------------------- */

/* Two histograms measure how long commands take. Every command is counted, but those that travel
 * together share a reading of the clock.
 *
 *     proposed ---- commit ----> libraft applies the first ---- apply ----> it has applied them all */

/* At most this many proposals share one reading of the clock. */
#define PROPOSALS_A_READING 16u

const uint64_t rguard__bucket_us[RGUARD_BUCKETS] = {
    10,    25,    50,     100,    250,    500,     1000,    2500,    5000,    10000,
    25000, 50000, 100000, 250000, 500000, 1000000, 2500000, 5000000, 10000000};

void rguard__observe(struct rguard_histogram *h, uint64_t from_ns, uint64_t to_ns, uint64_t times)
{
    uint64_t ns = to_ns > from_ns ? to_ns - from_ns : 0;
    unsigned i = 0;
    while (i < RGUARD_BUCKETS && ns > rguard__bucket_us[i] * 1000) {
        i++;
    }
    h->counts[i] += times;
    h->sum_ns += (double)ns * (double)times;
}

uint64_t rguard__latency_proposed(struct rguard_latency *l)
{
    if (l->proposals++ % PROPOSALS_A_READING == 0) {
        l->proposed_ns = rguard__clock_ns(CLOCK_MONOTONIC);
    }
    return l->proposed_ns;
}

void rguard__latency_applying(struct rguard_latency *l)
{
    if (l->commands++ == 0) {
        l->committed_ns = rguard__clock_ns(CLOCK_MONOTONIC);
    }
}

void rguard__latency_acknowledged(struct rguard_latency *l, uint64_t proposed_ns)
{
    rguard__observe(&l->commit, proposed_ns, l->committed_ns, 1);
}

void rguard__latency_record(struct rguard_latency *l)
{
    if (l->commands > 0) {
        rguard__observe(&l->apply, l->committed_ns, rguard__clock_ns(CLOCK_MONOTONIC), l->commands);
    }
    l->proposals = l->commands = 0;
}
