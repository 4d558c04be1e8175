/* SPDX-License-Identifier: Apache-2.0 */
/* The system under test is a raftguard replica, opened as rguard-kv opens it. Its disk, channel
 * and exit are replaced through struct rguard_seams. */
#include "sim.h"

#include <errno.h>
#include <raftguard/guard.h>
#include <raftguard/raftlog.h>
#include <stdlib.h>
#include <string.h>

#include "guard/support/testing.h"
#include "guard/window/window.h"
#include "raftlog/replica/replica.h"
#include "wal/repair/repair.h"

#define ENTRY_BYTES (24u * 1024u)
#define SLICE_BYTES 1000u
#define CHUNK_BYTES 1500u
#define FRAME_BYTES (4u * 1024u)

struct guarded
{
    struct raft raft;
    struct rguard_engine engine;
    rguard_replica *rep;
    bool checked;                  /* check_diverged() has run since this start. */
    unsigned failed_opens;         /* The disk has returned EIO to so many opens of the log. */
    uint64_t led_term, led_commit; /* These are the term and commit index when it last led. */
    uint64_t assigned_at; /* After the previous event, this entry carried the cluster id. */
    uint64_t held_at; /* This was the commit index when it last had a reason to block changes. */
    struct raft_transfer transfer; /* This is used only with the workaround for D14 switched off. */
};

static rguard_replica *replica_of(const struct node *n)
{
    return n->sut != NULL ? ((struct guarded *)n->sut)->rep : NULL;
}

/* ---- seams ----------------------------------------------------------------------------------- */

static int open_log(void *user, const char *dir, const struct rguard_wal_options *options,
                    rguard_wal **out, struct rguard_wal_report *report)
{
    struct node *n = user;
    struct rguard_wal_options o = *options;
    struct rguard_disk *disk;
    (void)dir;
    o.seed = sim_fork(n->w->schedule->seed, 2000 + n->id * 1000 + n->boot) | 1;
    int rv = node_mount(n, true, &disk);
    if (rv != 0) {
        return rv;
    }
    const bool had_failed = n->failed.io;
    n->failed.io = false;
    rv = rguard__wal_open_disk(disk, &o, out, report);
    ((struct guarded *)n->sut)->failed_opens += n->failed.io;
    n->failed.io = n->failed.io || had_failed;
    return rv;
}

static int open_disk(void *user, const char *dir, struct rguard_disk **out)
{
    (void)dir;
    return node_mount(user, false, out);
}

static int open_unrepairable(void *user, const char *dir, const struct rguard_wal_options *options,
                             rguard_wal **out)
{
    struct rguard_disk *disk;
    int rv = open_disk(user, dir, &disk);
    if (rv == 0) {
        rv = rguard__wal_open_unrepairable(disk, NULL, options, out);
    }
    if (rv == 0 && node_is_repairing(user)) {
        /* A node may have repaired its log since it started, and then found its snapshots
         * damaged. */
        struct node *n = user;
        n->repair.log_is_intact = replica_of(n)->node.damage == RGUARD_DAMAGE_SNAPSHOT;
        repair_discards_log(user, rguard__wal_has_lost_vote(*out));
    }
    return rv;
}

static int open_channel(void *user, const struct rguard_channel_config *config,
                        struct rguard_channel **out)
{
    return channel_open(user, config, out);
}

static int nonce(void *user, uint64_t *out)
{
    struct node *n = user;
    *out = sim_fork(n->w->schedule->seed, 20000 + n->id * 1000 + n->boot);
    return 0;
}

static void die(void *user)
{
    node_die(user);
}

static void on_log(void *user, int level, const char *line)
{
    struct node *n = user;
    struct world *w = n->w;
    if (level >= RGUARD_LOG_ERROR) {
        snprintf(n->why, sizeof n->why, "%s", line);
    }
    n->unjudged_result = n->unjudged_result || strstr(line, "a member has gone beyond it") != NULL;
    w->count.fills += strstr(line, "has a member's state") != NULL;
    if (w->verbose) {
        printf("%*s[%u] %s\n", 12, "", (unsigned)n->id, line);
    }
}

/* ---- start and stop
 * ---------------------------------------------------------------------------- */

/* All nodes share one process, and the engine's callbacks know only their engine. */
static struct world *world;

static int apply(void *engine, uint64_t index, const void *cmd, size_t len, void **result)
{
    struct node *n = world->current;
    RGUARD_ASSERT(engine == n->engine);
    watchdog_apply(n, index);
    const uint64_t double_frees = node_double_frees(n);
    const int rv = bug_apply(n, index, cmd, len, !replica_of(n)->apply.applying, result);
    /* A double free ends the window on the spot, unless it is tolerated. */
    if (node_double_frees(n) != double_frees && rguard__mitigation_count(replica_of(n)) == 0 &&
        !replica_of(n)->warnings.trial.is_in_force) {
        world_fail(n->w, RUN_SAFETY, "node %u overlooks a double free", (unsigned)n->id);
    }
    if (rv == 0) {
        oracle_applied(n, index);
    }
    return rv;
}

/* Does what guard/violation/fatal.c does before a restart in place: the node warns its peers, and the
 * next process gets a record of the fault. The window is left as it is. */
static void on_violation(void *user, const struct rguard_violation *v)
{
    struct node *n = user;
    rguard_replica *rep = replica_of(n);
    if (n->w->current != n || !rep->apply.applying) {
        return;
    }
    rguard__warn(rep, v);
    n->crash = (struct rguard__crash){.magic = RGUARD__CRASH_MAGIC,
                                      .v = *v,
                                      .flags = rguard__crash_flags_in(&rep->apply.guard.entry)};
    rguard__diagnose(v, &n->crash.diagnosis);
    rguard__self()->window = NULL;
    rguard__self()->in_handler = rguard__self()->in_library = 0;
    snprintf(n->why, sizeof n->why, "a fault restarts it in place");
    node_die(n);
}

static int open_engine(struct node *n, struct guarded *g)
{
    static const struct kv_engine_limits limits = {.keys = 64,
                                                   .pages = 256,
                                                   .buckets = 4,
                                                   .samples = KEYS / 2,
                                                   .node_bytes = 1536 << 10,
                                                   .value_bytes = 8 << 20};
    int rv = kv_engine_open(&limits, &n->engine);
    if (rv == 0) {
        g->engine = (struct rguard_engine){.size = sizeof g->engine,
                                           .user = n->engine,
                                           .apply = apply,
                                           .snapshot = kv_engine_snapshot,
                                           .restore = kv_engine_restore,
                                           .digest = kv_engine_digest};
        g->engine.arenas = kv_engine_arenas(n->engine, &g->engine.n_arenas);
    }
    if ((n->w->schedule->seed + n->id) % 2 ==
        0) { /* The other nodes make and restore snapshots in one piece. */
        g->engine.load = kv_engine_load;
        g->engine.flags = RGUARD_ENGINE_LOAD_MEANWHILE;
        g->engine.freeze = kv_engine_freeze;
        g->engine.read_frozen = kv_engine_read_frozen;
        g->engine.thaw = kv_engine_thaw;
        g->engine.digest_snapshot = kv_snapshot_digest;
    }
    return rv;
}

/* Checks and notes what a start with the result @rv has made of the directory. */
static void note_repair(struct node *n, const struct guarded *g, int rv)
{
    struct world *w = n->w;
    /* A disk that fails the second try too cannot be told from a damaged one. */
    n->damaged = n->damaged || g->failed_opens > 1;
    if (rv == 0 && node_is_repairing(n) && g->rep->node.damage != RGUARD_DAMAGE_STATE &&
        !n->damaged) {
        world_fail(w, RUN_SAFETY, "node %u repairs a disk that no fault has damaged",
                   (unsigned)n->id);
    }
    if (rv == 0 && (g->rep->repair.notes.flags & RGUARD_NOTE_DIVERGED) == 0) {
        n->resync_asked = false; /* A request outlives the process only by that note. */
    }
    n->repair.log_is_intact = rv == 0 && g->rep->node.damage == RGUARD_DAMAGE_SNAPSHOT;
    n->repair.no_cluster_id = rv == 0 && w->mixed && g->rep->node.member.cluster == 0 &&
                              g->rep->node.member.proposed == 0;
}

int guarded_boot(struct node *n)
{
    struct world *w = n->w;
    struct guarded *g = world_calloc(1, sizeof *g);
    struct rguard_peer peers[MAX_NODES];
    const bool by_size = w->schedule->threshold == 0;
    n->sut = g;
    world = w;
    int rv = open_engine(n, g);
    if (rv != 0) {
        return rv;
    }
    for (unsigned i = 0; i < w->n; i++) {
        peers[i] = (struct rguard_peer){w->nodes[i].id, w->nodes[i].address};
    }
    const struct rguard_replica_options options = {
        .size = sizeof options,
        .raft = &g->raft,
        .dir = "sim",
        .id = n->id,
        .address = n->address,
        .announce = n->announce,
        .peers = peers,
        .n_peers = w->n,
        .engine = &g->engine,
        .election_ms = ELECTION_MS,
        .heartbeat_ms = HEARTBEAT_MS,
        .snapshot_threshold = w->schedule->threshold,
        .snapshot_trailing = by_size ? 0 : w->schedule->trailing,
        .image_every = w->schedule->images,
        .digest_every = w->schedule->digests,
        .max_entry_bytes = ENTRY_BYTES,
        .wal_segment_bytes = SIM_SEGMENT_BYTES,
        .torn_tail = n->repair.waits ? RGUARD_TORN_WAIT : RGUARD_TORN_VOTE,
        /* Half of the seeds run without the scrubber, because it hides faults. */
        .scrub_bytes_per_second = w->schedule->seed % 2 == 0 ? UINT64_MAX : 0,
        .policy = w->bugs.aborts ? RGUARD_POLICY_ALWAYS_ABORT : RGUARD_POLICY_REWIND,
        .on_repeat = w->bugs.on_repeat,
        .watch = w->watched && !n->old,
        .priority = n->old ? 0 : n->priority,
        .log = on_log,
        .log_user = n,
        .defaults = w->schedule->defaults};
    const struct rguard__crash crash = n->crash;
    n->crash.magic = 0;
    const struct rguard_seams seams = {.user = n,
                                       .crash = crash.magic != 0 ? &crash : NULL,
                                       .open_log = open_log,
                                       .open_disk = open_disk,
                                       .open_unrepairable = open_unrepairable,
                                       .open_channel = open_channel,
                                       .nonce = nonce,
                                       .die = die,
                                       .digest_ring = w->digest_ring,
                                       .frame_chunk = FRAME_BYTES,
                                       .slice_bytes = SLICE_BYTES,
                                       .apply_bytes = by_size ? SLICE_BYTES / 2 : 0,
                                       .chunk_bytes = CHUNK_BYTES,
                                       .always_stages = true,
                                       .log_memory = w->schedule->memory,
                                       .log_budget = by_size ? w->schedule->trailing * 512u : 0};
    rv = rguard__replica_open(&options, &seams, &g->rep, n->why, sizeof n->why);
    if (rv == 0 && w->bugs.restarts) {
        rv = rguard_guard_hook_add(on_violation, n);
    }
    if (rv == 0) {
        rv = rguard_replica_start(g->rep, n->why, sizeof n->why);
    }
    note_repair(n, g, rv);
    n->raft = rv == 0 ? &g->raft : NULL;
    return rv;
}

const rguard_wal *guarded_log(const struct node *n)
{
    return replica_of(n)->node.wal;
}

void guarded_drop(struct node *n)
{
    rguard_replica *rep = replica_of(n);
    rguard_guard_hook_remove(on_violation, n);
    if (rep != NULL) {
        rguard__unhook_violations(rep);
        rguard_window_destroy(rep->apply.window);
        rguard_guard_fini();
    }
    kv_engine_close(n->engine);
}

static void on_closed(void *user)
{
    rguard_guard_hook_remove(on_violation, user);
    node_closed(user);
}

void guarded_close(struct node *n)
{
    rguard_replica_close(replica_of(n), on_closed, n);
}

/* ---- client operations
 * ------------------------------------------------------------------------- */

static void on_applied(void *user, int status, void *result, uint64_t index)
{
    struct op *op = user;
    struct client *c = &op->node->w->clients[op->client];
    if (status == 0 && op->kind == OP_REGISTER && c->session == 0) {
        c->session = *(const uint64_t *)result;
    }
    op_done(op, status, index);
}

int guarded_propose(struct node *n, struct op *op, const void *cmd, size_t len)
{
    const struct rguard_once once = {
        .size = sizeof once, .client = n->w->clients[op->client].session, .number = op->write};
    if (op->kind == OP_REGISTER) {
        return rguard_register_client(replica_of(n), on_applied, op);
    }
    return once.client != 0 ? rguard_propose_once(replica_of(n), &once, cmd, len, on_applied, op)
                            : rguard_propose(replica_of(n), cmd, len, on_applied, op);
}

static void on_read(void *user, int status)
{
    struct op *op = user;
    op_done(op, status, status == 0 ? guarded_applied(op->node) : 0);
}

int guarded_read(struct node *n, struct op *op)
{
    return op->client == READER ? rguard_follower_read_barrier(replica_of(n), on_read, op)
                                : rguard_read_barrier(replica_of(n), on_read, op);
}

/* Starts a planned handover. With the workaround for D14 switched off, libraft is told of it too,
 * and would vote for the successor in any case. */
int guarded_handover(struct node *n)
{
    struct guarded *g = n->sut;
    if (RGUARD_TEST_OFF("d14")) {
        (void)raft_transfer(&g->raft, &g->transfer, 0, NULL);
    }
    return rguard_handover(replica_of(n));
}

static void on_changed(void *user, int status)
{
    struct world *w = user;
    w->count.changes += status == 0;
}

void guarded_change(struct node *n, int kind, uint64_t id, uint64_t by)
{
    const struct rguard_change c = {sizeof c, kind, id, by, world_node(n->w, id)->address};
    (void)rguard_members_change(replica_of(n), &c, kind != RGUARD_CHANGE_LEAD ? on_changed : NULL,
                                n->w, NULL, 0);
}

int guarded_scrub(struct node *n)
{
    return rguard_replica_scrub(replica_of(n), 0);
}

void guarded_resync(struct node *n, void *unused)
{
    (void)unused;
    if (rguard__has_started(&replica_of(n)->node)) {
        (void)rguard__resync(replica_of(n));
    }
}

int guarded_reject(struct node *n, bool force, uint64_t *index, char *answer, size_t cap)
{
    struct rguard_replica_info info = {.size = sizeof info};
    *index = rguard_replica_info(replica_of(n), &info) == 0 ? info.blocked_index : 0;
    return *index != 0 ? rguard_reject(replica_of(n), *index, force, answer, cap) : -ENOENT;
}

uint64_t guarded_leader(const struct node *n)
{
    struct rguard_replica_info info = {.size = sizeof info};
    return rguard_replica_info(replica_of(n), &info) == 0 ? info.leader_id : 0;
}

/* ---- what the oracles ask, and the replica's own invariants
 * ------------------------------------ */

static bool takes_part(const rguard_replica *rep)
{
    return rep->node.state.recovery == RGUARD_LADDER_SERVING ||
           rep->node.state.recovery == RGUARD_LADDER_PROBATION ||
           rep->node.state.recovery == RGUARD_LADDER_BLOCKED;
}

bool guarded_may_ack(const struct node *n)
{
    return !rguard__is_muted(&replica_of(n)->node) && takes_part(replica_of(n));
}

uint64_t guarded_committed(const struct node *n)
{
    return rguard__known_commit(&replica_of(n)->libraft);
}

uint64_t guarded_applied(const struct node *n)
{
    return rguard__engine_index(&replica_of(n)->node, n->raft);
}

bool guarded_provisional(const struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    return rguard__state_is_provisional(rep) || !rguard__may(&rep->node, RGUARD_MAY_INSPECT);
}

bool guarded_votes(const struct node *n)
{
    return !rguard__is_asking(&replica_of(n)->node) && !rguard__has_floor(&replica_of(n)->node);
}

void guarded_promised(const struct node *n, struct promise *p)
{
    const rguard_replica *rep = replica_of(n);
    const struct raft *r = n->raft;
    uint64_t last = rep->node.wal != NULL ? rguard_wal_last_index(rep->node.wal) : 0;
    p->last = r->last_stored < last ? r->last_stored : last;
    p->last_term = rguard__log_term(r, p->last);
    if (rep->node.wal != NULL) {
        rguard_wal_meta_get(rep->node.wal, &p->term, &p->vote);
    }
}

uint64_t guarded_handovers(const struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    return rep != NULL ? rep->peers.handover.notices_sent + rep->warnings.sender.serial : 0;
}

/* Reads the leader and the term at the offsets where protocol/handover.c puts them. */
bool guarded_parse_handover(const uint8_t *bytes, size_t len, uint64_t *leader, uint64_t *term)
{
    if (len < 40 || rguard__is_warning(bytes, len, &(uint64_t){0})) {
        return false;
    }
    *leader = rguard__get64(bytes + 16);
    *term = rguard__get64(bytes + 32);
    return true;
}

const char *guarded_state(const struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    return rep != NULL ? rguard_ladder_state_name(rep->node.state.recovery) : "?";
}

/* A node may campaign on a handover message only if the leader of that term has sent one, or
 * if a majority has had a sign that its process has ended. */
static void check_handover(struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    const struct rguard_handover_state *h = &rep->peers.handover;
    if (rep->peers.handover.elections == n->handover_elections_seen) {
        return;
    }
    n->handover_elections_seen = rep->peers.handover.elections;
    if (!oracle_has_resigned(n->w, h->wanted_leader, h->wanted_term) &&
        !oracle_has_witnesses(n, h->wanted_term)) {
        world_fail(n->w, RUN_SAFETY,
                   "node %u campaigns on a handover that node %llu never sent in term %llu",
                   (unsigned)n->id, (unsigned long long)h->wanted_leader,
                   (unsigned long long)h->wanted_term);
    }
}

/* After a reload, memory must match the model. After a rewind it must too, unless a full check of
 * the arenas would still find the damage. */
static void check_rewind(struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    struct rguard_violation v;
    if (rep->recovery.reloads != n->reloads_seen) {
        n->w->count.reloads += rep->recovery.reloads - n->reloads_seen;
        n->reloads_seen = rep->recovery.reloads;
        n->skipped_to = rguard__snapshot_index(n->raft);
        oracle_memory(n);
    }
    if (rep->recovery.rewinds == n->rewinds_seen) {
        return;
    }
    n->w->count.rewinds += rep->recovery.rewinds - n->rewinds_seen;
    n->rewinds_seen = rep->recovery.rewinds;
    for (size_t i = 0; i < rep->apply.engine.n_arenas; i++) {
        if (rguard_check(rep->apply.engine.arenas[i], RGUARD_CHECK_FULL, &v) != 0 &&
            excused(n->w, EXCUSE_LATENT_DAMAGE)) {
            return;
        }
    }
    oracle_memory(n);
}

/* A leader may commit by counting replicas only an entry of its own term (Raft 5.4.2). This checks
 * the rule itself, because the data loss of the paper's figure 8 needs more bad luck than most
 * seeds have. */
static void check_commit_rule(struct node *n)
{
    struct guarded *g = n->sut;
    const struct raft *r = n->raft;
    if (r->state == RAFT_LEADER) {
        const raft_index commit = guarded_committed(n);
        uint64_t term = rguard__log_term(r, commit);
        if (g->led_term == r->current_term && commit > g->led_commit && term != r->current_term &&
            r->configuration.n > 1) {
            world_fail(n->w, RUN_SAFETY,
                       "node %u leads term %llu and commits entry %llu of term %llu",
                       (unsigned)n->id, r->current_term, commit, (unsigned long long)term);
        }
        g->led_term = r->current_term;
        g->led_commit = commit;
    }
}

/* Returns true if @n leads and a voter may lack its vote, so that it blocks membership changes. It
 * need not notice that such a peer has gone before it commits the next entry. */
static bool holds_changes(const struct node *n)
{
    struct guarded *g = n->sut;
    if (rguard__any_voter_may_lack_vote(&g->rep->peers)) {
        g->held_at = n->raft->commit_index;
    }
    return n->raft->state == RAFT_LEADER && g->held_at == n->raft->commit_index;
}

/* libraft must not take an applied configuration for uncommitted, which would block all changes. */
static void check_changes(struct node *n)
{
    const struct raft *r = n->raft;
    const bool held = holds_changes(n) &&
                      r->configuration_uncommitted_index == replica_of(n)->libraft.change_gate;
    if (r->state == RAFT_UNAVAILABLE) { /* The replica is closing. */
        return;
    }
    if (r->configuration_uncommitted_index > log_last(r)) {
        world_fail(
            n->w, RUN_LIVENESS, "node %u waits for a change at entry %llu, its log ends at %llu",
            (unsigned)n->id, r->configuration_uncommitted_index, (unsigned long long)log_last(r));
    }
    if (r->configuration_uncommitted_index != 0 &&
        r->configuration_uncommitted_index <= r->last_applied && !held) {
        world_fail(n->w, RUN_LIVENESS,
                   "node %u will never change the members: it waits for entry %llu",
                   (unsigned)n->id, r->configuration_uncommitted_index);
    }
}

/* The last entry that libraft takes for stored, and acknowledges, must be on the disk. */
static void check_stored(struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    const struct raft *r = n->raft;
    struct rguard_wal_record rec = {.term = 0};
    if (!rguard__may(&rep->node, RGUARD_MAY_STORE) || rep->node.wal == NULL ||
        RGUARD_RAFT_PUT(r).data != NULL || r->last_stored <= rguard__snapshot_index(r)) {
        return;
    }
    uint64_t term = rguard__log_term(r, r->last_stored);
    if (rguard_wal_stat(rep->node.wal, r->last_stored, &rec) != 0 || rec.term != term) {
        world_fail(n->w, RUN_SAFETY, "node %u calls entry %llu of term %llu stored",
                   (unsigned)n->id, r->last_stored, (unsigned long long)term);
    }
}

/* A leader may give the cluster an id only when all running voters support cluster ids. */
static void check_cluster_id(struct node *n)
{
    struct guarded *g = n->sut;
    const struct rguard_identity *i = &g->rep->peers.identity;
    /* An id that is given at bootstrap, up to entry 2, does not wait for silent nodes. */
    bool new_id = n->raft->state == RAFT_LEADER && i->assigned_at != g->assigned_at &&
                  i->assigned_at > 2 && i->assigned_at == log_last(n->raft) &&
                  g->rep->node.member.cluster == 0;
    g->assigned_at = i->assigned_at;
    for (unsigned k = 0; k < n->w->n && new_id; k++) {
        const struct node *x = &n->w->nodes[k];
        if (x != n && x->old && node_up(x) && !x->booting &&
            rguard__conf_votes(&n->raft->configuration, x->id)) {
            world_fail(n->w, RUN_SAFETY,
                       "node %u sets a cluster id, which node %u does not support", (unsigned)n->id,
                       (unsigned)x->id);
        }
    }
}

/* Returns true if a replay on this node would repeat its error, because the cause lasts. */
static bool errs_again(const struct node *n)
{
    const struct bugs *all = &n->w->bugs;
    bool again = n->always_errs;
    for (const struct bug *b = all->each; b < all->each + all->n; b++) {
        again = again || (b->kind == BUG_DIFFERS && ((b->chosen & b->running) >> n->id & 1) != 0);
    }
    return again;
}

/* Notes when a wrong snapshot of this node may pass for confirmed: the node is the only voter, or
 * has made the same error in a replay. */
static void note_unconfirmed(struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    const struct rguard_confirmation *v = &rep->peers.confirmation;
    struct world *w = n->w;
    const bool wrong = v->own.index != 0 && v->own.index <= w->model.n &&
                       v->own.digest != w->model.v[v->own.index - 1].digest;
    const bool twice =
        wrong && rep->unconfirmed.is_replayed && v->replies.other == 0 && errs_again(n);
    const bool lone = n->wrong_since != 0 && rguard__conf_lone(&n->raft->configuration, n->id);
    const uint64_t index = lone ? n->raft->last_applied : twice ? v->own.index : 0;
    w->unconfirmed = index > w->unconfirmed ? index : w->unconfirmed;
}

/* Returns true if a majority of the voters has really been wrong at the entry @index. */
static bool majority_was_wrong(const struct node *n, uint64_t index)
{
    unsigned wrong = 0;
    for (unsigned i = 0; i < n->w->n; i++) {
        wrong += oracle_was_wrong(&n->w->nodes[i], index);
    }
    return wrong >= 2 && wrong > rguard__conf_voters(&n->raft->configuration) / 2;
}

/* A node may be marked as diverged only at an entry at which it was wrong, and a restart must not
 * clear the mark. */
static void check_diverged(struct node *n)
{
    struct guarded *g = n->sut;
    const uint64_t diverged_at = g->rep->node.divergence.index;
    if (!rguard__has_started(&g->rep->node)) {
        return;
    }
    if (diverged_at != 0 && diverged_at != n->diverged_at && !oracle_was_wrong(n, diverged_at) &&
        !(majority_was_wrong(n, diverged_at) && excused(n->w, EXCUSE_WRONG_MAJORITY))) {
        world_fail(n->w, RUN_SAFETY, "node %u is right, but is marked as diverged",
                   (unsigned)n->id);
    }
    /* The power may have failed in the event that cleared the mark; then the note is gone. */
    const bool noted =
        g->rep->node.divergence.recorded_index != 0 || (n->always_errs && !n->emptied);
    if (!g->checked && n->diverged_at != 0 && diverged_at == 0 && noted &&
        !(n->note_failed && excused(n->w, EXCUSE_NOTE_FAILED))) {
        world_fail(n->w, RUN_SAFETY, "node %u has forgotten that it has diverged", (unsigned)n->id);
    }
    if (g->rep->node.divergence.step == RGUARD_DIVERGENCE_RESYNC_REPORTED &&
        rguard__was_resynced(g->rep)) {
        world_fail(n->w, RUN_LIVENESS, "node %u re-syncs again and again", (unsigned)n->id);
    }
    const bool refused = n->failed.io || n->failed.full || n->failed.lack;
    n->note_failed = n->lied || (refused && g->rep->node.divergence.recorded_index == 0);
    g->checked = true;
    n->diverged_at = diverged_at;
}

/* A node that has a majority's other digest may serve on only while it finishes a snapshot. */
static void check_verdict(struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    const struct rguard_agreement *a = &rep->peers.agreement;
    struct rguard_digest_replies all = {.n = 0};
    if (a->index == 0 || n->on_probation || rguard__stores_snapshot(n->raft) ||
        !rguard__may(&rep->node, RGUARD_MAY_BEGIN) || RGUARD_TEST_OFF("agreement")) {
        return;
    }
    FOR_EACH_PEER (c, &rep->peers) {
        all.each[all.n++] = c->replies[RGUARD_FOR_AGREEMENT];
    }
    const unsigned rivals = rguard__tally(&all, a->digest).rivals;
    if (rivals > 1 && rivals > a->voters / 2 &&
        a->voters == rguard__conf_voters(&n->raft->configuration)) {
        world_fail(n->w, RUN_SAFETY, "node %u serves, and knows that it has diverged",
                   (unsigned)n->id);
    }
}

/* Checks the replica's invariants, above all those of its recovery state, between two events. */
void guarded_check(struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    n->on_probation = rep->node.state.recovery != RGUARD_LADDER_SERVING;
    check_handover(n);
    check_rewind(n);
    check_stored(n);
    note_unconfirmed(n);
    check_diverged(n);
    check_verdict(n);
    if (rguard__is_muted(&rep->node) == takes_part(rep)) {
        world_fail(n->w, RUN_SAFETY, "node %u is %s and %smute", (unsigned)n->id,
                   rguard_ladder_state_name(rep->node.state.recovery),
                   rguard__is_muted(&rep->node) ? "" : "not ");
    }
    if (rep->node.state.recovery == RGUARD_LADDER_POISONED && n->struck < 2) {
        world_fail(n->w, RUN_SAFETY, "node %u is poisoned by a single fault", (unsigned)n->id);
    }
    if (rep->node.state.recovery == RGUARD_LADDER_VIOLATED) {
        world_fail(n->w, RUN_SAFETY, "node %u is violated, and nothing was decided",
                   (unsigned)n->id);
    }
    if (rep->node.state.recovery != RGUARD_LADDER_SERVING &&
        rep->node.state.recovery != RGUARD_LADDER_BLOCKED && n->raft->state == RAFT_LEADER) {
        world_fail(n->w, RUN_SAFETY, "node %u is %s and leads", (unsigned)n->id,
                   rguard_ladder_state_name(rep->node.state.recovery));
    }
    if (!rguard__may(&rep->node, RGUARD_MAY_STORE) || rep->loop.depth != 0) {
        world_fail(n->w, RUN_SAFETY, "node %u goes on after its end", (unsigned)n->id);
    }
    check_commit_rule(n);
    check_changes(n);
    check_cluster_id(n);
}

void guarded_append_staged(struct node *n)
{
    (void)rguard__staged_append(&replica_of(n)->libraft);
}
