/* SPDX-License-Identifier: Apache-2.0 */
/* This file reads the state of a replica's modules, and fills a report with it (report.h). */
#include "raftlog/replica/report/report.h"
#include "raftlog/protocol/health.h"

#include "guard/support/support.h"
#include "guard/violation/restart.h"

#include <errno.h>
#include <string.h>
#include <sys/param.h>

/* ---- the summary, which is cheap ------------------------------------------------------------- */

const char *rguard__no_state_word(const rguard_replica *rep)
{
    return rep->bad_snapshots.mismatch != 0 ? "wrong_load" : "no_state";
}

const char *rguard__state_word(const rguard_replica *rep)
{
    const struct rguard_node *node = &rep->node;
    if (rguard__is_replaced(node) && !rguard__is_closing(node)) {
        return "replaced";
    }
    if (!rguard__is_trusted(node)) {
        return rguard_ladder_state_name(node->state.recovery);
    }
    if (rguard__is_closing(node) || rep->full.now) {
        return rguard__is_closing(node) ? "closing" : "full";
    }
    if (rguard__awaits_state(rep)) {
        return rguard__no_state_word(rep);
    }
    if (rguard__state_is_in_doubt(rep)) {
        return "in_doubt";
    }
    if (rguard__standing(rep) != RGUARD_STANDING_MEMBER) {
        return rguard_standing_name(rguard__standing(rep));
    }
    if (!rguard__has_started(node)) {
        return "starting";
    }
    if (rguard__disk_stalled_ms(rep) != 0) {
        return "stalled";
    }
    if (rep->transfers.receiver != NULL) {
        return "receiving";
    }
    if (rguard__loads_own_state(rep)) {
        return "loading";
    }
    return rguard__behind_ms(rep) != 0 ? "behind" : "up";
}

int rguard_replica_info(rguard_replica *rep, struct rguard_replica_info *out)
{
    const struct raft *r = rep->raft;
    const struct rguard_replica_options *opt = &rep->node.opt;
    if (out->size < sizeof *out) {
        return -EINVAL;
    }
    uint64_t leader = rguard__known_leader(rep);
    struct rguard_replica_info info = {
        .size = sizeof info,
        .role = rguard__public_role(rep),
        .ladder = rep->node.state.recovery,
        .term = rguard__term(r),
        .last_index = rguard__last_proposed(&rep->libraft),
        .commit_index = MAX(rguard__known_commit(&rep->libraft), rep->apply.durable.kept),
        .applied_index = rguard__lacks_state(&rep->node) ? 0 : rguard__state_index(&rep->apply),
        .digest = rep->apply.digests.present,
        .leader_id = leader,
        .violations = rep->recovery.violations,
        .rewinds = rep->rewind.rewinds,
        .reloads = rep->rewind.reloads,
        .mitigations = rguard__mitigation_count(rep),
        .tolerated = rguard__tolerated(rep, RGUARD__ERRORS),
        .notices_sent = rep->peers.handover.notices_sent,
        .notices_received = rep->peers.handover.notices_received,
        .elections_by_notice = rep->peers.handover.elections,
        .bad_envelopes = rep->apply.bad_envelopes + rep->peers.bad_envelopes,
        .send_dropped = rep->pending.send_dropped,
        .inflight_bytes = rep->requests.inflight_bytes,
        .cluster = rep->node.member.cluster,
        .standing = rguard__standing(rep),
        .state = rguard__state_word(rep),
        .defaults = RGUARD_DEFAULTS_0_9,
        .strangers = rep->peers.refusals,
        .blocked_index = rep->blocked.why != RGUARD_BLOCK_NONE ? rep->blocked.index : 0,
        .rejected = rep->blocked.rejected,
        .restarts = rguard__history()->restarts};
    if (rep->node.channel != NULL) {
        info.bad_frames = rep->node.net->bad_frames(rep->node.channel);
        info.peers_connected = rep->node.net->connected(rep->node.channel);
        if (leader == opt->id) {
            info.leader_announce = opt->announce;
        } else if (leader != 0) {
            info.leader_announce = rep->node.net->announced(rep->node.channel, leader);
        }
    }
    *out = info;
    return 0;
}

int64_t rguard_replica_time_ms(rguard_replica *rep)
{
    const struct rguard_node *node = &rep->node;
    if (node->channel != NULL && node->net->time_ms != NULL) {
        return node->net->time_ms(node->channel);
    }
    return (int64_t)(rguard__clock_ns(CLOCK_REALTIME) / 1000000);
}

/* ---- the whole report ------------------------------------------------------------------------ */

static void add_member(void *report, const struct rguard_member *member)
{
    struct rguard_report *r = report;
    if (r->n_members < sizeof r->members / sizeof r->members[0]) {
        r->members[r->n_members++].member = *member;
    }
}

static void add_newest_members(rguard_replica *rep, struct rguard_report *r)
{
    const struct raft_configuration *newest = rguard__newest_members(&rep->peers);
    const struct rguard_peer *given = r->options->peers;
    r->members_from_options = newest->n == 0;
    for (size_t i = 0; i < (newest->n > 0 ? newest->n : r->options->n_peers); i++) {
        const struct raft_server s =
            newest->n > 0 ? newest->servers[i]
                          : (struct raft_server){given[i].id, (char *)(uintptr_t)given[i].address,
                                                 RAFT_VOTER};
        struct rguard_member member = rguard__member(rep, &s);
        member.address = rguard__moved(&rep->peers, s.id, s.address);
        add_member(r, &member);
    }
}

static void fill_for_status(rguard_replica *rep, struct rguard_report *r)
{
    static const char *const parts[] = {"directory", "log", "snapshot", "state"};
    r->blocked = rep->blocked.why;
    r->damaged_part = parts[rep->node.damage];
    r->unlisted = rep->peers.query.unlisted;
    r->joining = rep->peers.query.joining &&
                 rguard__conf_find(rguard__newest_members(&rep->peers), rep->node.opt.id) == NULL;
    r->failing_index =
        rep->apply.poison.count > 0 && !rep->apply.poison.is_untried ? rep->apply.poison.index : 0;
    rguard__incurable_text(rep, r->incurable);
    r->lacks_version = rep->apply.lacks_version;
    r->engine_version = rep->apply.engine.version;
    r->disk_stalled_ms = rguard__disk_stalled_ms(rep);
    r->receiving = rep->transfers.receiver != NULL;
    r->received_bytes = r->receiving ? rguard__receiver_progress(rep, &r->expected_bytes) : 0;
    for (unsigned i = 0; i < RGUARD_NAMED_BUGS; i++) {
        (void)rguard__tolerated_bug(rep, i, r->tolerated_bugs[i], RGUARD_BUG_LINE);
    }
    add_newest_members(rep, r);
    for (struct rguard_member_report *m = r->members; m < r->members + r->n_members; m++) {
        const struct rguard_peer_state *c = rguard__peer_find(&rep->peers, m->member.id);
        m->answers_percent = c != NULL && r->leads ? c->exchange.percent : 0;
        m->health = rguard__peer_health(&rep->node, m->member.id);
        m->status = rguard__peer_status(&rep->peers, m->member.id);
    }
}

static void fill_memory(const struct rguard_apply *ap, struct rguard_report *r)
{
    /* During a load a worker may be using the arenas. UINT64_MAX stands for an unknown age. */
    r->has_arena_stats = rguard__may(ap->node, RGUARD_MAY_CHANGE);
    r->scrub_age_ns = UINT64_MAX;
    if (r->has_arena_stats) {
        const struct rguard_memory_use use = rguard__arenas_use(ap);
        r->scrub_age_ns = use.scrub_age_ns;
        r->arena_bytes = use.live_bytes;
    }
    r->has_heap = ap->guard.heap != NULL;
    if (r->has_heap) {
        ap->guard.heap->stats(&r->heap);
        r->survived_reads = ap->guard.heap->n_survived(RGUARD_ACCESS_READ);
        r->survived_writes = ap->guard.heap->n_survived(RGUARD_ACCESS_WRITE);
        r->lost_writes = ap->guard.heap->lost_writes();
    }
}

static void fill_for_metrics(rguard_replica *rep, struct rguard_report *r)
{
    const struct rguard_node *node = &rep->node;
    r->ready = rguard_replica_not_ready(rep) == NULL;
    r->follows_clean_close = node->follows_clean_close;
    r->watched = rguard__has_watchdog(node);
    r->stalls = rep->stall.stalls;
    r->violations = node->violations;
    for (unsigned error = 0; error < RGUARD__ERRORS; error++) {
        r->tolerated[error] = rguard__tolerated(rep, error);
    }
    r->notices_ignored = rep->peers.handover.notices_ignored;
    r->digests_agreed = rep->peers.agreement.agreed;
    r->digests_outvoted = rep->peers.agreement.diverged;
    r->digests_tied = rep->peers.agreement.ties;
    r->snapshot_withheld = rguard__first_withheld(&rep->storage) != 0;
    r->snapshot_crashes = rguard__save_crashes(rep);
    r->snapshot_index = rguard__snapshot_index(rep->raft);
    r->snapshot_state_bytes = rep->storage.compaction.state_bytes;
    r->disk = rguard__recorder_space(node->env.recorder);
    r->disk_filled = rep->full.times;
    r->refused_for_space = rep->full.refused;
    r->records_served = rep->repair.fetch.served;
    r->repair_refused = rep->repair.refused;
    r->log_repairs = node->repaired;
    r->meta_repairs = rep->repair.scrub.metas;
    r->snapshot_repairs = rep->repair.scrub.snapshots;
    r->resyncs = rep->repair.resyncs;
    r->disk_scrub_rounds = rep->repair.scrub.rounds;
    r->disk_scrub_age_ms = rguard__now(node) - rep->repair.scrub.ended_ms;
    r->log_stats.size = sizeof r->log_stats;
    (void)rguard_wal_stats(node->wal, &r->log_stats);
    r->credentials.size = sizeof r->credentials;
    r->has_credentials =
        node->net->credentials != NULL && node->net->credentials(node->channel, &r->credentials);
    fill_memory(&rep->apply, r);
    r->members_changing = rguard_members(rep, add_member, r) == RGUARD_EBUSY;
    r->clock_offset_ms = rguard__peer_health(node, node->opt.id).clock_offset_ms;
    for (struct rguard_member_report *m = r->members; m < r->members + r->n_members; m++) {
        m->health = rguard__peer_health(node, m->member.id);
    }
}

void rguard__report_fill(rguard_replica *rep, enum rguard_report_kind kind,
                         struct rguard_report *out)
{
    const struct rguard_node *node = &rep->node;
    RGUARD_ASSERT(!rguard__is_closing(node));
    *out = (struct rguard_report){
        .info.size = sizeof out->info,
        .options = &node->opt,
        .notes_slowness = rguard__host_allows(node, RGUARD_NOTES_SLOWNESS),
        .monitor = &rep->monitor,
        .slow = &rep->slow,
        .leads = rguard__leads(rep->raft),
        .muted = rguard__is_muted(node),
        .repairing = rguard__is_repairing(node),
        .disk_full = rep->full.now,
        .other_build_tolerates = rep->tolerance.ignored_build != 0,
        .not_deterministic = node->divergence.step == RGUARD_DIVERGENCE_STOPPED,
        .diverged_index = node->divergence.index,
        .mismatch_index = rep->bad_snapshots.mismatch != 0 ? rep->bad_snapshots.mismatch
                                                           : rep->bad_snapshots.ended_for,
        .is_stateless = rguard__lacks_state(node),
        .asks_peers = rguard__awaits_state(rep),
        .stores_no_more = rep->catch_up.full_at != 0,
        .behind_ms = rguard__behind_ms(rep),
        .tie_index = rep->peers.tie.index,
        .records_fetched = rep->repair.fetch.fetched};
    (void)rguard_replica_info(rep, &out->info);
    if (out->repairing || rguard__repairs_itself(node)) {
        out->log_damage = rguard__wal_damage(node->wal);
    }
    if (kind == RGUARD_REPORT_STATUS) {
        fill_for_status(rep, out);
    } else {
        fill_for_metrics(rep, out);
    }
}
