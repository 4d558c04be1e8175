/* SPDX-License-Identifier: Apache-2.0 */
/* This file writes a replica's metrics in Prometheus's text format, version 0.0.4.
 * docs/operate/monitoring.md lists the names.
 *
 * Every counter is there from the start, so that its first step shows as an increase. What is not
 * known has no sample. Labels hold only numbers and fixed words, so nothing needs escaping. */
#include "raftlog/protocol/health.h"
#include "raftlog/replica/replica.h"

#include "guard/support/output.h"
#include "guard/violation/restart.h"

#include <raftguard/credentials.h>
#include <raftguard/data_dir.h>
#include <raftguard/testing.h>

#include <dirent.h>
#include <errno.h>
#include <fnmatch.h>
#include <inttypes.h>
#include <stdio.h>
#include <sys/stat.h>
#include <time.h>

struct page
{
    struct rguard_text text;
    const char *name; /* This is the name of the metric family that is being written. */
    bool omits_help;
};

struct member_list
{
    struct rguard_member each[RGUARD_MAX_MEMBERS];
    unsigned n;
};

static uint64_t bucket_ns(unsigned i);

/* ---- the format ------------------------------------------------------------------------------ */

static void family(struct page *p, const char *type, const char *name, const char *help)
{
    p->name = name;
    if (!p->omits_help) {
        rguard__text_add(&p->text, "# HELP raftguard_%s %s\n", name, help);
    }
    rguard__text_add(&p->text, "# TYPE raftguard_%s %s\n", name, type);
}

static void sample(struct page *p, const char *suffix, uint64_t value)
{
    rguard__text_add(&p->text, "raftguard_%s%s %" PRIu64 "\n", p->name, suffix, value);
}

static void labelled(struct page *p, const char *label, const char *word, uint64_t value)
{
    rguard__text_add(&p->text, "raftguard_%s{%s=\"%s\"} %" PRIu64 "\n", p->name, label, word,
                     value);
}

static void of_member(struct page *p, const struct rguard_member *m, uint64_t value)
{
    char id[24];
    snprintf(id, sizeof id, "%" PRIu64, m->id);
    labelled(p, "member", id, value);
}

static void gauge(struct page *p, const char *name, uint64_t value, const char *help)
{
    family(p, "gauge", name, help);
    sample(p, "", value);
}

static void counter(struct page *p, const char *name, uint64_t value, const char *help)
{
    family(p, "counter", name, help);
    sample(p, "", value);
}

/* Formats @us microseconds as seconds. It avoids %g, which writes a comma in some locales. */
static const char *seconds(char out[32], uint64_t us)
{
    int n = snprintf(out, 32, "%" PRIu64 ".%06" PRIu64, us / 1000000, us % 1000000);
    while (out[n - 1] == '0') {
        n--;
    }
    out[out[n - 1] == '.' ? n - 1 : n] = '\0';
    return out;
}

static void duration(struct page *p, const char *suffix, uint64_t us)
{
    char s[32];
    rguard__text_add(&p->text, "raftguard_%s%s %s\n", p->name, suffix, seconds(s, us));
}

static void histogram(struct page *p, const char *name, const struct rguard_histogram *h,
                      const char *help)
{
    char s[32];
    uint64_t count = 0;
    family(p, "histogram", name, help);
    for (unsigned i = 0; i <= RGUARD_BUCKETS; i++) {
        count += h->counts[i];
        rguard__text_add(&p->text, "raftguard_%s_bucket{le=\"%s\"} %" PRIu64 "\n", name,
                         i < RGUARD_BUCKETS ? seconds(s, bucket_ns(i) / 1000) : "+Inf", count);
    }
    duration(p, "_sum", (uint64_t)(h->sum_ns / 1000));
    sample(p, "_count", count);
}

/* ---- the metrics ----------------------------------------------------------------------------- */

static void identity(struct page *p, rguard_replica *rep, const struct rguard_replica_info *info)
{
    family(p, "gauge", "info", "Which node this is; always 1.");
    rguard__text_add(&p->text,
                     "raftguard_info{id=\"%" PRIu64 "\",cluster_id=\"%016" PRIx64
                     "\",version=\"%s\"} 1\n",
                     rep->node.opt.id, info->cluster, rguard_version());
    family(p, "gauge", "role", "1 for the role that this node has.");
    for (int role = RGUARD_ROLE_FOLLOWER; role <= RGUARD_ROLE_CONTAINED; role++) {
        labelled(p, "role", rguard_role_name(role), role == info->role);
    }
    family(p, "gauge", "standing", "1 for its standing in the cluster.");
    for (uint64_t s = 0; s <= RGUARD_STANDING_REMOVED; s++) {
        labelled(p, "standing", rguard_standing_name(s), s == info->standing);
    }
    gauge(p, "ready", rguard_replica_not_ready(rep) == NULL, "1 if it serves and has caught up.");
    gauge(p, "start_time_seconds", rguard__started_s(), "When the process began, as Unix time.");
    counter(p, "dropped_log_lines_total", rguard__output_dropped(),
            "Lines that standard error did not take.");
}

static void leadership(struct page *p, const rguard_replica *rep,
                       const struct rguard_replica_info *info)
{
    gauge(p, "term", info->term, "The current term.");
    gauge(p, "has_leader", info->leader_id != 0, "1 if a leader is known.");
    counter(p, "leader_changes_total", rep->monitor.leader_changes, "Times a leader became known.");
    family(p, "counter", "elections_total", "Elections that this node stood for.");
    for (enum rguard_cause c = 0; c < RGUARD_CAUSES; c++) {
        labelled(p, "cause", rguard__cause_name(c), rep->monitor.elections[c]);
    }
    family(p, "counter", "handovers_total", "Handover messages.");
    labelled(p, "notice", "sent", info->notices_sent);
    labelled(p, "notice", "received", info->notices_received);
    counter(p, "notices_ignored_total", rep->peers.handover.notices_ignored,
            "Datagrams that were malformed, forged, out of date or repeated.");
    family(p, "counter", "stalls_total", "Stalls for which this node handed over.");
    for (enum rguard_stall s = 0; s < RGUARD_STALLS; s++) {
        labelled(p, "of", rguard__stall_name(s), rep->stall.stalls[s]);
    }
    gauge(p, "watched", rguard__has_watchdog(&rep->node), "1 while its watchdog runs.");
}

static void entries(struct page *p, const rguard_replica *rep,
                    const struct rguard_replica_info *info)
{
    gauge(p, "last_index", info->last_index, "The last entry in the log.");
    gauge(p, "commit_index", info->commit_index, "The last entry known to be committed.");
    gauge(p, "applied_index", info->applied_index, "The last entry applied.");
    gauge(p, "inflight_bytes", info->inflight_bytes, "Proposed and not yet answered.");
    histogram(p, "commit_duration_seconds", &rep->latency.commit,
              "From a proposal on this node to its commit.");
    histogram(p, "apply_duration_seconds", &rep->latency.apply,
              "From a command's commit until all that were committed with it are applied.");
}

static uint64_t size_of_files(DIR *dir, const char *pattern)
{
    uint64_t bytes = 0;
    struct stat st;
    rewinddir(dir);
    for (const struct dirent *e; (e = readdir(dir)) != NULL;) {
        if (fnmatch(pattern, e->d_name, 0) == 0 && fstatat(dirfd(dir), e->d_name, &st, 0) == 0) {
            bytes += (uint64_t)st.st_size;
        }
    }
    return bytes;
}

static void storage(struct page *p, const rguard_replica *rep)
{
    struct rguard_wal_stats wal = {.size = sizeof wal};
    (void)rguard_wal_stats(rep->node.wal, &wal);
    counter(p, "log_written_bytes_total", wal.bytes, "Written to the log, with padding.");
    counter(p, "log_batches_total", wal.batches, "Durable writes to the log.");
    gauge(p, "disk_full", rep->full.now, "1 while this node takes only what fits.");
    counter(p, "disk_filled_total", rep->full.times, "Times the disk became full.");
    counter(p, "no_space_total", rep->full.refused, "Calls to propose refused for lack of space.");
    gauge(p, "snapshot_index", rguard__snapshot_index(rep->raft), "The last entry in a snapshot.");
    family(p, "counter", "snapshots_total", "Snapshots that were to be stored.");
    for (enum rguard_outcome o = 0; o < RGUARD_OUTCOMES; o++) {
        labelled(p, "outcome", rguard__outcome_name(o), rep->monitor.snapshots[o]);
    }
    DIR *dir = opendir(rep->node.opt.dir);
    if (dir != NULL) {
        gauge(p, "log_bytes", size_of_files(dir, "*" RGUARD_SUFFIX_SEGMENT),
              "Size of the log's segments.");
        gauge(p, "snapshot_bytes", size_of_files(dir, RGUARD_PREFIX_SNAPSHOT "*"),
              "Size of the snapshot files.");
        closedir(dir);
    }
}

static void recovery(struct page *p, const rguard_replica *rep,
                     const struct rguard_replica_info *info)
{
    family(p, "gauge", "ladder", "1 for the state of recovery that this node is in.");
    for (uint32_t state = 0; state <= RGUARD_LADDER_BLOCKED; state++) {
        labelled(p, "state", rguard_ladder_state_name(state), state == info->ladder);
    }
    gauge(p, "blocked_index", info->blocked_index, "The entry that keeps failing here, or 0.");
    counter(p, "rejected_entries_total", info->rejected, "Entries that were applied as nothing.");
    family(p, "counter", "violations_total", "Memory errors that the replica has dealt with.");
    for (uint32_t kind = RGUARD_V_NONE + 1; kind < RGUARD_KINDS; kind++) {
        labelled(p, "kind", rguard_violation_kind_name(kind), rep->node.violations[kind]);
    }
    gauge(p, "mitigations", info->mitigations, "Mitigations in force against bugs of the engine.");
    family(p, "counter", "tolerated_total", "Memory errors that a mitigation has made harmless.");
    for (unsigned error = RGUARD__OVERRUN; error < RGUARD__ERRORS; error++) {
        labelled(p, "error", rguard__error_name(error), rguard__tolerated(rep, error));
    }
    counter(p, "restarts_total", rguard__history()->restarts, "Restarts of the process in place.");
    family(p, "counter", "repairs_total", "Rollbacks, and repairs of the directory.");
    labelled(p, "kind", "rewind", info->rewinds);
    labelled(p, "kind", "reload", info->reloads);
    labelled(p, "kind", "log", rep->node.repaired);
    const struct rguard_disk_repair *h = &rep->repair;
    labelled(p, "kind", "meta", h->scrub.metas);
    labelled(p, "kind", "snapshot", h->scrub.snapshots);
    labelled(p, "kind", "resync", h->resyncs);
    family(p, "counter", "repair_records_total", "Records that were exchanged to repair a log.");
    labelled(p, "direction", "fetched", h->fetch.fetched);
    labelled(p, "direction", "served", h->fetch.served);
    counter(p, "repair_refused_total", h->refused,
            "Frames about a repair: damaged, wrong or late.");
    counter(p, "disk_scrub_rounds_total", h->scrub.rounds, "Times that the directory was read.");
    gauge(p, "log_damaged_places",
          rguard__repairs_itself(&rep->node) ? rguard__wal_damage(rep->node.wal).extents : 0,
          "Damaged extents of the log that wait for a repair.");
}

static void content(struct page *p, const rguard_replica *rep)
{
    const struct rguard_agreement *a = &rep->peers.agreement;
    family(p, "counter", "comparisons_total", "Of the digest with those of the other voters.");
    labelled(p, "outcome", "agreed", a->agreed);
    labelled(p, "outcome", "outvoted", a->diverged);
    labelled(p, "outcome", "tie", a->ties);
    family(p, "gauge", "content_doubt", "1 for each reason to doubt this node's content.");
    labelled(p, "reason", "outvoted", rep->peers.probation.diverged_at != 0);
    labelled(p, "reason", "tie", a->tie != 0);
    labelled(p, "reason", "withheld", rep->divergence.withheld != 0);
    labelled(p, "reason", "not_deterministic", rep->divergence.stopped);
}

static void scrub(struct page *p, const struct rguard_engine *engine)
{
    uint64_t age_ns = 0, bytes = 0;
    for (size_t i = 0; i < engine->n_arenas; i++) {
        struct rguard_arena_stats s = {.size = sizeof s};
        (void)rguard_arena_stats(engine->arenas[i], &s);
        age_ns = s.scrub_age_ns > age_ns ? s.scrub_age_ns : age_ns;
        bytes += s.live_bytes;
    }
    gauge(p, "arena_bytes", bytes, "Allocated in the engine's arenas.");
    if (engine->n_arenas > 0 && age_ns != UINT64_MAX) {
        family(p, "gauge", "scrub_age_seconds", "Every page in use was checked within this time.");
        duration(p, "", age_ns / 1000);
    }
}

static void heap(struct page *p, const struct rguard__heap *h)
{
    struct rguard__heap_stats s = {.bytes = 0};
    if (h == NULL) {
        return;
    }
    h->stats(&s);
    gauge(p, "heap_bytes", s.bytes, "Held by the guarded heap.");
    gauge(p, "heap_guarded_blocks", s.guarded_blocks, "Its live blocks that end at a guard page.");
    family(p, "counter", "heap_survived_total", "Bad accesses after which the program went on.");
    labelled(p, "access", "read", h->n_survived(RGUARD_ACCESS_READ));
    labelled(p, "access", "write", h->n_survived(RGUARD_ACCESS_WRITE));
    counter(p, "heap_sweeps_total", s.sweeps, "Times that all of it was checked.");
    if (s.sweeps > 0) {
        family(p, "gauge", "heap_sweep_age_seconds", "Every block was checked within this time.");
        duration(p, "", s.sweep_age_ns / 1000);
    }
}

static void add_to_list(void *user, const struct rguard_member *member)
{
    struct member_list *all = user;
    if (all->n < RGUARD_MAX_MEMBERS) {
        all->each[all->n++] = *member;
    }
}

static void offset(struct page *p, const char *labels, int64_t ms)
{
    char s[32];
    rguard__text_add(&p->text, "raftguard_%s%s %s%s\n", p->name, labels, ms < 0 ? "-" : "",
                     seconds(s, (uint64_t)(ms < 0 ? -ms : ms) * 1000));
}

static void probes(struct page *p, const struct rguard_node *node, const struct member_list *all)
{
    struct rguard_peer_health h[RGUARD_MAX_MEMBERS];
    char labels[40];
    family(p, "gauge", "member_duplicate", "1 while two processes use the member's id.");
    for (unsigned i = 0; i < all->n; i++) {
        h[i] = rguard__peer_health(node, all->each[i].id);
        of_member(p, &all->each[i], h[i].duplicate);
    }
    family(p, "gauge", "member_udp_ok", "1 if this node's datagrams reach the member.");
    for (unsigned i = 0; i < all->n; i++) {
        if (h[i].udp_known) {
            of_member(p, &all->each[i], !h[i].udp_blocked);
        }
    }
    family(p, "gauge", "member_clock_offset_seconds", "The member's clock minus this node's.");
    for (unsigned i = 0; i < all->n; i++) {
        if (h[i].clock_known && all->each[i].id != node->opt.id) {
            snprintf(labels, sizeof labels, "{member=\"%" PRIu64 "\"}", all->each[i].id);
            offset(p, labels, h[i].clock_offset_ms);
        }
    }
    family(p, "gauge", "clock_offset_seconds", "This node's clock minus the majority's, if far.");
    offset(p, "", rguard__peer_health(node, node->opt.id).clock_offset_ms);
}

static void members(struct page *p, rguard_replica *rep)
{
    struct member_list all = {.n = 0};
    bool changing = rguard_members(rep, add_to_list, &all) == RGUARD_EBUSY;
    gauge(p, "members_changing", changing, "1 while a change of members is under way.");
    family(p, "gauge", "member_up", "1 if this node is in touch with the member.");
    for (unsigned i = 0; i < all.n; i++) {
        of_member(p, &all.each[i], all.each[i].alive);
    }
    family(p, "gauge", "member_voter", "1 for a voter, 0 for a non-voter.");
    for (unsigned i = 0; i < all.n; i++) {
        of_member(p, &all.each[i], all.each[i].votes);
    }
    probes(p, &rep->node, &all);
    if (!rguard__leads(rep->raft)) {
        return;
    }
    family(p, "gauge", "member_lag_entries", "Committed, and not acknowledged by the member.");
    for (unsigned i = 0; i < all.n; i++) {
        of_member(p, &all.each[i], all.each[i].lag);
    }
}

static void wire(struct page *p, const struct rguard_replica_info *info)
{
    gauge(p, "peers_connected", info->peers_connected, "Peers that this node can send to.");
    counter(p, "bad_frames_total", info->bad_frames, "Frames that were refused.");
    counter(p, "bad_envelopes_total", info->bad_envelopes, "Commands with a wrong checksum.");
    counter(p, "dropped_messages_total", info->send_dropped, "Messages that could not be sent.");
    counter(p, "strangers_total", info->strangers, "Refusals of nodes of other clusters.");
}

static void credentials(struct page *p, const struct rguard_node *node)
{
    char text[1024];
    struct rguard_credentials_info info = {.size = sizeof info};
    if (node->net->credentials != NULL && node->net->credentials(node->channel, &info)) {
        (void)rguard_credentials_metrics(&info, "raftguard_", text, sizeof text);
        rguard__text_add(&p->text, "%s", text);
    }
}

/* Writes all metrics, and returns the length that they need. */
static size_t write_page(rguard_replica *rep, struct page p)
{
    struct rguard_replica_info info = {.size = sizeof info};
    (void)rguard_replica_info(rep, &info);
    identity(&p, rep, &info);
    leadership(&p, rep, &info);
    entries(&p, rep, &info);
    storage(&p, rep);
    recovery(&p, rep, &info);
    content(&p, rep);
    /* During a load a worker may be using the arenas. */
    if (rep->apply.loading.what.reason == 0) {
        scrub(&p, &rep->apply.engine);
    }
    heap(&p, rep->apply.guard.heap);
    members(&p, rep);
    credentials(&p, &rep->node);
    wire(&p, &info);
    return p.text.len;
}

/* A program for release 0.2 may have a buffer of this many bytes, which was promised to be enough. */
#define EARLIER_PAGE_BYTES (16u << 10)

int rguard_replica_metrics(rguard_replica *rep, char *buf, size_t cap)
{
    if (buf == NULL && cap > 0) {
        return -EINVAL;
    }
    if (rep->node.closing) {
        return RGUARD_ESTATE;
    }
    const size_t len = write_page(rep, (struct page){.text = {buf, cap, 0}});
    if (len < cap || cap < EARLIER_PAGE_BYTES) {
        return (int)len;
    }
    const size_t brief = write_page(rep, (struct page){.text = {buf, cap, 0}, .omits_help = true});
    return (int)(brief < cap ? brief : len);
}

/* ---- latency histograms ---------------------------------------------------------------------- */

/* Two histograms measure how long commands take. Every command is counted, but those that travel
 * together share a reading of the clock.
 *
 *     proposed ---- commit ----> libraft applies the first ---- apply ----> it has applied them all
 *
 * They use the system's clock, because the channel's has only milliseconds, and a simulator counts
 * how often that one is read. */

/* At most this many proposals share one reading of the clock. */
#define PROPOSALS_A_READING 16u

static uint64_t now_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * 1000000000u + (uint64_t)now.tv_nsec;
}

/* Returns the upper bound of histogram bucket @i, in nanoseconds. */
static uint64_t bucket_ns(unsigned i)
{
    RGUARD_ASSERT(i < RGUARD_BUCKETS);
    static const uint64_t us[RGUARD_BUCKETS] = {
        10,    25,    50,     100,    250,    500,     1000,    2500,    5000,    10000,
        25000, 50000, 100000, 250000, 500000, 1000000, 2500000, 5000000, 10000000};
    return us[i] * 1000;
}

static void observe(struct rguard_histogram *h, uint64_t from_ns, uint64_t to_ns, uint64_t times)
{
    uint64_t ns = to_ns > from_ns ? to_ns - from_ns : 0;
    unsigned i = 0;
    while (i < RGUARD_BUCKETS && ns > bucket_ns(i)) {
        i++;
    }
    h->counts[i] += times;
    h->sum_ns += (double)ns * (double)times;
}

uint64_t rguard__latency_proposed(struct rguard_latency *l)
{
    if (l->proposals++ % PROPOSALS_A_READING == 0) {
        l->proposed_ns = now_ns();
    }
    return l->proposed_ns;
}

void rguard__latency_applying(struct rguard_latency *l)
{
    if (l->commands++ == 0) {
        l->committed_ns = now_ns();
    }
}

void rguard__latency_acknowledged(struct rguard_latency *l, uint64_t proposed_ns)
{
    observe(&l->commit, proposed_ns, l->committed_ns, 1);
}

void rguard__latency_record(struct rguard_latency *l)
{
    if (l->commands > 0) {
        observe(&l->apply, l->committed_ns, now_ns(), l->commands);
    }
    l->proposals = l->commands = 0;
}
