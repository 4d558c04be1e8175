/* SPDX-License-Identifier: Apache-2.0 */
/* The system under test is a raftguard replica, opened as rguard-kv or the setup says. Its disk,
 * channel and exit are replaced through struct rguard_env. */
#include "sim_guarded_internal.h"

#include <errno.h>
#include <raftguard/guard.h>
#include <raftguard/raftlog.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>

#include "guard/arena/window/window.h"
#include "guard/support/testing.h"
#include "raftlog/replica/service/outcomes.h"
#include "wal/repair/repair.h"

#define ENTRY_BYTES (24u * 1024u)
#define SLICE_BYTES 1000u
#define CHUNK_BYTES 1500u
#define FRAME_BYTES (4u * 1024u)

/* ---- the environment --------------------------------------------------------------------------- */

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
    struct node *n = user;
    /* A second call in the same event opens a new log that the disk has damaged at once. */
    if (rv == 0 && node_is_repairing(n) && n->repair.discarded_at != n->w->now) {
        n->repair.discarded_at = n->w->now;
        /* A node may have repaired its log since it started, and then found its snapshots
         * damaged. */
        n->repair.log_is_intact = replica_of(n)->node.damage == RGUARD_DAMAGE_SNAPSHOT;
        remedy_judge_resync(n);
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
    /* Further errors may follow the cause for which the process ends. */
    if (level >= RGUARD_LOG_ERROR && strncmp(n->why, "the process ", 12) != 0) {
        snprintf(n->why, sizeof n->why, "%s", line);
    }
    n->unjudged_result = n->unjudged_result || strstr(line, "a member has gone beyond it") != NULL;
    if (strstr(line, "receiving the snapshot at") != NULL && n->raft != NULL) {
        n->filled_in_term = n->raft->current_term;
        n->filled_at = w->now;
    }
    w->preferences += strstr(line, "has a higher priority") != NULL;
    w->alarms += level >= RGUARD_LOG_ERROR;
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
    struct guarded *g = n->sut;
    RGUARD_ASSERT(engine == g->engine.user);
    g->in_entry = true;
    watchdog_apply(n, index);
    clocks_applying(n, index);
    /* The time is all that such an entry has, and the oracle keeps that. */
    if (cmd == NULL) {
        g->in_entry = false;
        return 0;
    }
    damage_find(n, FINDING_IN_APPLY, 0);
    if (world->schedule->setup.is_drawn) {
        shared_apply(n, index, engine_key_of(cmd));
    }
    oracle_applying(n, index, cmd, len);
    const uint64_t double_frees = node_double_frees(n);
    const int rv = bug_apply(n, index, cmd, len, !replica_of(n)->apply.applying, result);
    g->in_entry = false;
    replica_of(n)->apply.guard.has_lost_write = heap_loses_write(world, index);
    /* A double free ends the window on the spot, unless it is tolerated. */
    if (node_double_frees(n) != double_frees && rguard__mitigation_count(replica_of(n)) == 0 &&
        !replica_of(n)->fault_messages.trial.is_in_force) {
        world_fail(n->w, RUN_SAFETY, "node %u overlooks a double free", (unsigned)n->id);
    }
    if (rv == 0) {
        oracle_applied(n, index);
    }
    return rv;
}

/* A fault in the commit that follows an apply counts against that entry too. */
static int commit(void *engine, const struct rguard_mark *mark)
{
    struct node *n = world->current;
    struct guarded *g = n->sut;
    g->in_entry = n->engine->n_undo > 0;
    const int rv = g->commit(engine, mark);
    if (g->in_entry && rv == 0) {
        bodies_see_commit(n);
    }
    g->in_entry = false;
    return rv;
}

/* Does what guard/violation/fatal.c does before a restart in place: the node warns its peers, and the
 * next process gets a record of the fault, with these @flags. A window is left as it is. */
[[noreturn]] static void end_with_record(struct node *n, const struct rguard_violation *v,
                                         uint32_t flags)
{
    struct rguard__thread *t = rguard__self();
    n->busy = 0; /* The process ends now, and its fault message must not leave later than that. */
    rguard__report_fault(replica_of(n), v);
    n->crash = (struct rguard__crash){.magic = RGUARD__CRASH_MAGIC, .v = *v, .flags = flags};
    n->crash.diagnosis = n->image.diagnosis;
    n->crash.flags |= rguard__proves_bug(v, &n->crash.diagnosis) ? RGUARD__CRASH_PROVES_BUG : 0u;
    n->crash.snapshot = replica_of(n)->apply.guard.entry.snapshot;
    n->crash.sender = replica_of(n)->apply.guard.entry.sender;
    if (v->arena_id != RGUARD_HEAP_ARENA_ID) {
        rguard__diagnose(v, &n->crash.diagnosis);
    }
    t->window = NULL;
    t->in_handler = t->in_library = 0;
    snprintf(n->why, sizeof n->why, "a fault restarts it in place");
    node_die(n);
}

static uint32_t flags_outside_entry(const struct rguard_apply *ap)
{
    return ap->guard.entry.snapshot != 0 ? rguard__crash_flags_loading(&ap->guard.entry)
                                         : RGUARD__CRASH_FAULT;
}

[[noreturn]] static void end_by_fault(struct node *n, const struct rguard_violation *v)
{
    const struct rguard_apply *ap = &replica_of(n)->apply;
    end_with_record(
        n, v, ap->applying ? rguard__crash_flags_in(&ap->guard.entry) : flags_outside_entry(ap));
}

static void on_violation(void *user, const struct rguard_violation *v)
{
    struct node *n = user;
    if (n->w->current == n && replica_of(n)->apply.applying) {
        end_by_fault(n, v);
    }
}

/* Under RGUARD_POLICY_REWIND an engine raises a failed checksum in its window, as the manual says. A
 * query that meets damage is an abort(), which the library cannot tell from a bug. */
void guarded_fault(struct node *n, uint32_t kind)
{
    const struct guarded *g = n->sut;
    rguard_replica *rep = g->rep;
    if (kind != RGUARD_V_WILD && rguard__self()->window != NULL &&
        rep->node.opt.policy == RGUARD_POLICY_REWIND) {
        (void)rguard_window_raise(kind == RGUARD_V_VALUE ? kind : RGUARD_V_INJECTED);
    }
    guarded_finding(
        n, &(struct rguard_violation){.kind = kind == RGUARD_V_VALUE ? RGUARD_V_SIGNAL : kind});
}

/* A query is not blamed for what the heap has found by chance. */
void guarded_finding(struct node *n, struct rguard_violation *v)
{
    const struct guarded *g = n->sut;
    struct rguard_apply *ap = &g->rep->apply;
    ap->applying = g->in_entry;
    v->class_ = RGUARD_CLASS_FATAL;
    v->term = g->in_entry ? ap->command.term : 0;
    v->index = g->in_entry ? ap->command.index : 0;
    rguard__self()->query = n->image.diagnosis.by_chance ? 0 : rguard__self()->query;
    end_by_fault(n, v);
}

void guarded_fault_outside(struct node *n, uint64_t index)
{
    struct rguard_apply *ap = &replica_of(n)->apply;
    const struct rguard_violation v = {.kind = RGUARD_V_SIGNAL,
                                       .class_ = RGUARD_CLASS_FATAL,
                                       .signo = SIGABRT,
                                       .term = index != 0 ? ap->command.term : 0,
                                       .index = index};
    ap->applying = false;
    n->ends_outside = true;
    const uint32_t flags =
        index != 0 ? RGUARD__CRASH_FAULT | RGUARD__CRASH_BESIDE_ENTRY : RGUARD__CRASH_FAULT;
    end_with_record(n, &v, flags | RGUARD__CRASH_OUTSIDE);
}

void guarded_fault_in_load(struct node *n)
{
    const struct rguard_violation v = {
        .kind = RGUARD_V_SIGNAL, .class_ = RGUARD_CLASS_FATAL, .signo = SIGABRT};
    struct rguard_apply *ap = &replica_of(n)->apply;
    ap->applying = false;
    end_with_record(n, &v, flags_outside_entry(ap));
}

static void open_engine(struct node *n, struct guarded *g)
{
    struct world *w = n->w;
    n->engine = engine_open(&w->schedule->setup, n);
    g->engine = engine_callbacks(n->engine);
    g->engine.apply = apply;
    g->commit = g->engine.commit;
    g->engine.commit = g->commit != NULL ? commit : NULL;
    /* The founder's program reads its data at each start, unless its database has a state. */
    if (w->schedule->setup.founding == RGUARD_FOUNDING_FROM_STATE && n->id == 1 && !n->emptied &&
        engine_digest(n->engine) == 0) {
        model_first_state(w, n->engine);
    }
}

/* Checks and notes what a start with the result @rv has made of the directory. */
static void note_repair(struct node *n, const struct guarded *g, int rv)
{
    struct world *w = n->w;
    /* A disk that fails the second try too cannot be told from a damaged one. */
    n->damaged = n->damaged || g->failed_opens > 1;
    if (rv == 0 && rguard__marker(&g->rep->node, RGUARD_MARKER_REFUSED) != 0) {
        n->refused_in = n->boot;
    }
    /* On a small disk, an engine on disk gives its own snapshots up for the load of the leader's, which
     * may have the victim's damage. */
    if (rv == 0 && node_is_repairing(n) && g->rep->node.damage == RGUARD_DAMAGE_SNAPSHOT &&
        w->schedule->setup.on_disk && n->lasting.disk != 0 &&
        rguard__marker(&g->rep->node, RGUARD_MARKER_REFUSED) != 0 && w->damage.n_spoiled > 0 &&
        excused(w, EXCUSE_LATENT_DAMAGE)) {
        n->damaged = true;
        n->lost_snapshots_in = n->boot;
    }
    /* A node whose engine refuses its snapshots may only wait. remedy.c judges what it gives up. */
    const bool has_refused =
        rv == 0 && g->rep->node.damage == RGUARD_DAMAGE_SNAPSHOT && n->sharing.strikes > 0;
    if (rv == 0 && node_is_repairing(n) && g->rep->node.damage != RGUARD_DAMAGE_STATE &&
        !n->damaged && !n->victim.is_chosen && !w->damage.has_spread && !has_refused) {
        world_fail(w, RUN_SAFETY, "node %u repairs a disk that no fault has damaged",
                   (unsigned)n->id);
    }
    if (rv == 0 && (g->rep->repair.notes.flags & RGUARD_NOTE_DIVERGED) == 0) {
        n->resync_asked = false; /* A request outlives the process only by that note. */
    }
    n->repair.log_is_intact = rv == 0 && g->rep->node.damage == RGUARD_DAMAGE_SNAPSHOT;
    n->repair.no_cluster_id = rv == 0 && w->began_without_id && g->rep->node.member.cluster == 0 &&
                              g->rep->node.member.proposed == 0;
}

/* Returns the node's options. Their list of peers is valid until the next call. */
static struct rguard_replica_options options_of(struct node *n, struct guarded *g)
{
    static struct rguard_peer peers[MAX_NODES];
    const struct world *w = n->w;
    const bool by_size = w->schedule->threshold == 0;
    for (unsigned i = 0; i < w->n; i++) {
        peers[i] = (struct rguard_peer){w->nodes[i].id, w->nodes[i].address};
    }
    struct rguard_replica_options options = {
        .size = sizeof options,
        .raft = &g->raft,
        .dir = SIM_DIRECTORY,
        .id = n->id,
        .address = n->address,
        .announce = n->announce,
        .peers = peers,
        .n_peers = w->n,
        .engine = &g->engine,
        .election_ms = ELECTION_MS,
        .heartbeat_ms = ELECTION_MS / 10,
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
        .founding = (int)w->schedule->setup.founding,
        .watch = w->watched,
        .priority = n->priority,
        .log = on_log,
        .log_user = n};
    if (w->schedule->setup.is_drawn) {
        options_of_setup(n, &options);
    }
    if (options.founding == RGUARD_FOUNDING_AUTO && !w->schedule->setup.by_command) {
        options.founding = RGUARD_FOUNDING_ALL_EMPTY;
    }
    return options;
}

/* Does for a replica that has been opened what a real process and rguard_service_open() do. */
static void act_as_program(const struct schedule *s, rguard_replica *rep)
{
    rep->node.restarts = s->setup.policy != POLICY_ABORT;
    rep->submits.session.is_early = !s->setup.proposes;
    /* Only the leader of a service advances the time, and a replica knows its service by these counts. */
    static struct rguard_request_counts none;
    rep->monitor.requests = s->setup.timed != 0 && !s->setup.proposes ? &none : NULL;
    if (!s->setup.proposes) {
        rguard__start_meanwhile(rep);
    }
}

int guarded_boot(struct node *n)
{
    struct world *w = n->w;
    struct guarded *g = world_calloc(1, sizeof *g);
    const bool by_size = w->schedule->threshold == 0, is_drawn = w->schedule->setup.is_drawn;
    n->sut = g;
    world = w;
    open_engine(n, g);
    const struct rguard_replica_options options = options_of(n, g);
    const struct rguard__crash crash = n->crash;
    n->crash.magic = 0;
    const struct rguard_env env = {.user = n,
                                   .crash = crash.magic != 0 ? &crash : NULL,
                                   .heap = is_drawn ? &heap_model : NULL,
                                   .open_log = open_log,
                                   .open_disk = open_disk,
                                   .open_unrepairable = open_unrepairable,
                                   .open_channel = open_channel,
                                   .nonce = nonce,
                                   .die = die,
                                   .end_bodies = bodies_end,
                                   .build = n->build + 1,
                                   .digest_ring = w->digest_ring,
                                   .frame_chunk = FRAME_BYTES,
                                   .slice_bytes = is_drawn ? SETUP_SLICE_BYTES : SLICE_BYTES,
                                   .apply_bytes = by_size ? SLICE_BYTES / 2 : 0,
                                   .chunk_bytes = is_drawn ? SETUP_CHUNK_BYTES : CHUNK_BYTES,
                                   .always_stages = !is_drawn,
                                   .log_memory = w->schedule->memory,
                                   .log_budget = by_size ? w->schedule->trailing * 512u : 0};
    int rv = rguard__replica_open(&options, &env, &g->rep, n->why, sizeof n->why);
    if (rv == 0 && is_drawn) {
        act_as_program(w->schedule, g->rep);
        save_bug_boot(n);
    } else if (is_drawn) {
        n->crash = crash; /* The crash file stays until a process has acted on it. */
    }
    if (rv == 0 && w->bugs.restarts) {
        rv = rguard_guard_hook_add(on_violation, n);
    }
    if (rv == 0) {
        rv = rguard_replica_start(g->rep, n->why, sizeof n->why);
    }
    note_repair(n, g, rv);
    n->raft = rv == 0 ? g->rep->raft : NULL;
    return rv;
}

struct node *guarded_running(void)
{
    return world->current;
}

rguard_wal *guarded_log(const struct node *n)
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
    engine_close(n->engine);
    n->bodies = NULL;
    /* All nodes share the thread, whose state a process may leave in any call. */
    struct rguard__thread *t = rguard__self();
    t->reading = false;
    t->reader = NULL;
    t->query = 0;
    t->calling = NULL;
    t->callback = RGUARD__CALLBACK_NONE;
}

static void on_closed(void *user)
{
    bodies_judge(user, "closes");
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

int guarded_body(void *user)
{
    const struct op *op = user;
    damage_find(op->node, FINDING_IN_QUERY, op->key);
    shared_query(op->node, op->key);
    /* A query in which the engine aborts is refused for a while, whatever has made it abort. */
    struct engine *e = op->node->engine;
    if (engine_is_damaged(e, op->key) && !engine_reports_damage(e)) {
        op->node->w->damage.fatal_queries |= 1u << op->key;
    } else if (engine_is_damaged(e, op->key)) {
        op->node->remedies.reported_keys |= 1u << op->key;
    }
    return engine_read(e, op->key);
}

int guarded_query(struct node *n, const struct op *op)
{
    if (!n->w->schedule->setup.is_drawn) {
        return 0;
    }
    const int rv = rguard_replica_query(replica_of(n), &op->key, sizeof op->key, guarded_body,
                                        (void *)(uintptr_t)op);
    if (rv == RGUARD_EREFUSED) {
        damage_judge_refusal(n, op->key);
    }
    return rv;
}

static void on_read(void *user, int status)
{
    struct op *op = user;
    status = status != 0 ? status : guarded_query(op->node, op);
    op_done(op, status, status == 0 ? guarded_applied(op->node) : 0);
}

int guarded_read(struct node *n, struct op *op)
{
    return op->client >= READER ? rguard_follower_read_barrier(replica_of(n), on_read, op)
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

/* ---- what the oracles ask -------------------------------------------------------------------- */

bool guarded_may_ack(const struct node *n)
{
    return !rguard__is_muted(&replica_of(n)->node) && takes_part(replica_of(n));
}

bool guarded_disk_has_failed(const struct node *n)
{
    return replica_of(n)->node.state.storage == RGUARD_STORAGE_FAILED;
}

uint64_t guarded_committed(const struct node *n)
{
    return rguard__known_commit(&replica_of(n)->libraft);
}

uint64_t guarded_applied(const struct node *n)
{
    return rguard__engine_index(&replica_of(n)->node, replica_of(n)->raft);
}

bool guarded_is_full(const struct node *n)
{
    return replica_of(n)->full.now;
}

bool guarded_receives(const struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    return rep->transfers.receiver != NULL || rguard__installing(rep->raft);
}

bool guarded_saves(const struct node *n)
{
    return n->raft != NULL && rguard__stores_snapshot(n->raft) && !guarded_receives(n);
}

bool guarded_loads_from_member(const struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    return rep->apply.loading.what.reason == RGUARD_LOAD_LEADER &&
           rep->transfers.loader.source == RGUARD_SOURCE_MEMBER;
}

bool guarded_loads_from_leader(const struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    return rep->apply.loading.what.reason == RGUARD_LOAD_LEADER &&
           rep->transfers.loader.source == RGUARD_SOURCE_LEADER;
}

uint64_t guarded_sender(const struct node *n)
{
    return replica_of(n) != NULL ? replica_of(n)->apply.guard.entry.sender : 0;
}

bool guarded_tolerates(const struct node *n)
{
    return replica_of(n)->node.opt.on_repeat != RGUARD_REPEAT_STOP;
}

bool guarded_refuses_join(const struct node *leader, uint64_t id)
{
    return replica_of(leader)->changes.not_admitted == id;
}

bool guarded_provisional(const struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    const bool is_given_up =
        rep->node.state.engine == RGUARD_ENGINE_UNUSABLE && rguard__is_closing(&rep->node);
    return is_given_up || rguard__state_is_provisional(rep) || rguard__durable_ahead(&rep->apply) ||
           !rguard__may(&rep->node, RGUARD_MAY_INSPECT);
}

bool guarded_votes(const struct node *n)
{
    return !rguard__is_asking(&replica_of(n)->node) && !rguard__has_floor(&replica_of(n)->node);
}

bool guarded_has_log(const struct node *n)
{
    return replica_of(n)->node.damage != RGUARD_DAMAGE_LOG;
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
    return rep != NULL ? rep->peers.handover.notices_sent + rep->fault_messages.sender.serial : 0;
}

/* Reads the leader and the term at the offsets where protocol/handover.c puts them. */
bool guarded_parse_handover(const uint8_t *bytes, size_t len, uint64_t *leader, uint64_t *term)
{
    if (len < 40 || rguard__is_fault_message(bytes, len, &(uint64_t){0})) {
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

bool guarded_compares(const struct node *n)
{
    const rguard_replica *rep = replica_of(n);
    return rguard__compares_digests(&rep->peers) && rguard__is_trusted(&rep->node) &&
           rguard__may(&rep->node, RGUARD_MAY_TALK | RGUARD_MAY_SERVE | RGUARD_MAY_READ);
}

bool guarded_has_rebuilt_in_tie(const struct node *n)
{
    return node_up(n) && n->raft != NULL && replica_of(n)->party.step == RGUARD_TIE_HAS_REBUILT;
}

bool guarded_owes_rebuild_in_tie(const struct node *n)
{
    return node_up(n) && n->raft != NULL && replica_of(n)->party.step >= RGUARD_TIE_SAVES;
}

void guarded_append_staged(struct node *n)
{
    (void)rguard__staged_append(&replica_of(n)->libraft);
}
