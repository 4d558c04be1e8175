/* SPDX-License-Identifier: Apache-2.0 */

/* The backend on raftguard. This is all the glue that an engine's author writes, so read it first.
 *
 *     guarded_open()    fills in the options, then opens and starts the replica
 *     on_scrub()        checks a little idle memory every SCRUB_MS
 *     guarded_*()       each pass one request of the server on to the replica
 *
 * The rollback policy is REWIND, because both engines declare every write to their arenas. */

#include "backend.h"
#include "raftlog/replica/time/cluster_time.h"
#include "raftlog/tool/kv/support/log.h"

#include <errno.h>
#include <inttypes.h>
#include <raftguard/main.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>

/* The scrubber runs this often. The arenas' rates say how much it checks. */
#define SCRUB_MS    10u
#define SCRUB_BYTES (4u << 20) /* One run checks at most this much, however late the timer is. */

/* The load is heavy if the log has grown by HEAVY_LOAD entries a millisecond for LOAD_MS. Only
 * SAMPLED small values in each SCRUB_MS then pass a guard page. */
#define HEAVY_LOAD 40u
#define LOAD_MS    100u
#define SAMPLED    16u

struct kv_backend
{
    int role; /* This is the last enum rguard_role that the replica has told. */
    const struct kv_store *store;
    struct rguard_engine engine;
    rguard_replica *replica;
    uv_timer_t scrub;
    /* This is the number of passes at the last call of store->after_scrub. */
    uint64_t scrub_passes;
    /* The load was last judged at this time of the loop, when the log ended at this index. */
    uint64_t load_ms, load_index;
    bool heavy_load;
    unsigned open; /* This many of the replica and the timer are not closed yet. */
    void (*closed)(void *user);
    void *user;
};

static void on_role(void *backend, int role, uint64_t leader_id)
{
    (void)leader_id;
    ((struct kv_backend *)backend)->role = role;
}

static void to_log(void *user, int level, const char *line)
{
    (void)user;
    kv_log(level, "%s", line);
}

static void on_closed(void *user)
{
    struct kv_backend *b = user;
    void (*closed)(void *) = b->closed;
    void *closed_user = b->user;
    if (--b->open == 0) {
        free(b);
        closed(closed_user);
    }
}

static void on_timer_closed(uv_handle_t *timer)
{
    on_closed(timer->data);
}

static void guarded_close(struct kv_backend *b, void (*cb)(void *user), void *user)
{
    rguard_port_show(NULL, NULL);
    b->closed = cb;
    b->user = user;
    uv_close((uv_handle_t *)&b->scrub, on_timer_closed);
    rguard_replica_close(b->replica, on_closed, b);
}

static int nothing(void *user)
{
    (void)user;
    return 0;
}

/* Reports over all arenas: the scrubber's complete passes, the longest time since a page was
 * checked (UINT64_MAX if not known yet), and the mismatches that it has found. */
static void scrub_stats(const struct kv_backend *b, uint64_t *passes, uint64_t *age_ns,
                        uint64_t *findings)
{
    if (rguard_replica_read(b->replica, nothing, NULL) == RGUARD_ESTATE) {
        *passes = b->scrub_passes; /* A worker may be loading the arenas. */
        *age_ns = UINT64_MAX;
        *findings = 0;
        return;
    }
    *passes = b->engine.n_arenas > 0 ? UINT64_MAX : 0;
    *age_ns = *findings = 0;
    for (size_t i = 0; i < b->engine.n_arenas; i++) {
        struct rguard_arena_stats s = {.size = sizeof s};
        (void)rguard_arena_stats(b->engine.arenas[i], &s);
        *passes = s.scrub_passes < *passes ? s.scrub_passes : *passes;
        *age_ns = s.scrub_age_ns > *age_ns ? s.scrub_age_ns : *age_ns;
        *findings += s.scrub_mismatches;
    }
}

/* Tells the store how many values pass a guard page. On a node that has met a bug, all do. */
static void set_sample(struct kv_backend *b)
{
    struct rguard_replica_info i = {.size = sizeof i};
    const uint64_t passed_ms = uv_now(b->scrub.loop) - b->load_ms;
    (void)rguard_replica_info(b->replica, &i);
    if (passed_ms >= LOAD_MS) {
        b->heavy_load = b->load_ms != 0 && i.last_index > b->load_index + HEAVY_LOAD * passed_ms;
        b->load_ms += passed_ms;
        b->load_index = i.last_index;
    }
    const bool met_bug = i.violations > 0 || i.restarts > 0 || i.mitigations > 0;
    b->store->sample(b->engine.user, b->heavy_load && !met_bug ? SAMPLED : UINT64_MAX);
}

static void on_scrub(uv_timer_t *timer)
{
    struct kv_backend *b = timer->data;
    uint64_t passes, age_ns, findings;
    (void)rguard_replica_scrub(b->replica, SCRUB_BYTES); /* The replica handles any damage. */
    if (b->store->sample != NULL) {
        set_sample(b);
    }
    if (b->store->scrub != NULL) {
        (void)rguard_replica_read(b->replica, b->store->scrub, b->engine.user);
    }
    scrub_stats(b, &passes, &age_ns, &findings);
    if (passes != b->scrub_passes && b->store->after_scrub != NULL) {
        b->scrub_passes = passes;
        b->store->after_scrub(b->engine.user);
    }
}

static void flag_closed(void *user)
{
    *(bool *)user = true;
}

/* Returns the store's callbacks, with what both stores share and without what --guards off
 * removes. */
static struct rguard_engine engine_of(const struct kv_backend_options *o)
{
    struct rguard_engine engine = o->store->engine;
    engine.version = KV_VERSION;
    engine.digest_snapshot = o->unguarded ? NULL : kv_snapshot_digest;
    if (o->unguarded) {
        engine.digest = NULL;
        engine.n_arenas = 0;
    }
    return engine;
}

static struct rguard_replica_options options_of(const struct kv_backend_options *o,
                                                struct kv_backend *b)
{
    const struct rguard_replica_options options = {
        .size = sizeof options,
        .role_changed = on_role,
        .role_user = b,
        .loop = o->loop,
        .dir = o->dir,
        .id = o->id,
        .address = o->address,
        .announce = o->announce,
        .peers = o->peers,
        .n_peers = o->n_peers,
        .engine = &b->engine,
        .election_ms = o->election_ms,
        .heartbeat_ms = o->heartbeat_ms,
        .snapshot_threshold = o->snapshot_threshold,
        .digest_every = o->digest_every,
        .image_every = o->image_every,
        .policy = RGUARD_POLICY_REWIND,
        .on_repeat = (uint64_t)o->on_repeat,
        .no_notice = o->no_notice,
        .repair = o->no_repair ? RGUARD_REPAIR_OFF : RGUARD_REPAIR_AUTO,
        .torn_tail = o->torn_waits ? RGUARD_TORN_WAIT : RGUARD_TORN_VOTE,
        .watch = !o->unwatched && !o->no_notice,
        .stall_ms = o->stall_ms,
        .priority = o->priority,
        .founding = o->founding,
        .listen_ms = o->listen_ms,
        .bind = o->bind,
        .join = o->join,
        .key_file = o->key_file,
        .cert_file = o->cert,
        .cert_key_file = o->cert_key,
        .ca_file = o->ca,
        .removed = o->removed,
        .log_user = o->user,
        .event = o->event,
        .log = to_log};
    return options;
}

/* Opens the store's own files, now that the replica has locked @dir, and starts the replica. */
static int start(struct kv_backend *b, const char *dir, char *errmsg, size_t cap)
{
    int rc = b->store->attach != NULL ? b->store->attach(b->engine.user, dir) : 0;
    if (rc != 0) {
        snprintf(errmsg, cap, "%s/%s: %s", dir, b->store->name, rguard_strerror(rc));
        return rc;
    }
    return rguard_replica_start(b->replica, errmsg, cap);
}

static int guarded_open(const struct kv_backend_options *o, struct kv_backend **out, char *errmsg,
                        size_t cap)
{
    char metadata[512];
    struct stat st;
    bool closed = false;
    struct kv_backend *b = calloc(1, sizeof *b);
    if (b == NULL) {
        snprintf(errmsg, cap, "out of memory");
        return -ENOMEM;
    }
    /* Only raft_uv writes this file. */
    snprintf(metadata, sizeof metadata, "%s/metadata1", o->dir);
    if (stat(metadata, &st) == 0) {
        snprintf(errmsg, cap, "%s: belongs to a bare node, or was imported without --replica",
                 o->dir);
        free(b);
        return RGUARD_EFOREIGN;
    }
    b->store = o->store;
    b->engine = engine_of(o);
    const struct rguard_replica_options options = options_of(o, b);
    int rc = rguard_replica_open(&options, &b->replica, errmsg, cap);
    if (rc != 0) {
        free(b);
        return rc;
    }
    rguard__keep_cluster_time(b->replica);
    b->open = 2;
    uv_timer_init(o->loop, &b->scrub);
    b->scrub.data = b;
    rc = start(b, o->dir, errmsg, cap);
    if (rc != 0) {
        guarded_close(b, flag_closed, &closed);
        while (!closed) {
            uv_run(o->loop, UV_RUN_ONCE);
        }
        return rc;
    }
    rguard_port_show(NULL, b->replica);
    *out = b;
    return uv_timer_start(&b->scrub, on_scrub, SCRUB_MS, SCRUB_MS);
}

static int guarded_propose(struct kv_backend *b, const void *cmd, size_t len, rguard_propose_cb cb,
                           void *user)
{
    return rguard_propose(b->replica, cmd, len, cb, user);
}

static int guarded_register_client(struct kv_backend *b, rguard_propose_cb cb, void *user)
{
    return rguard_register_client(b->replica, cb, user);
}

static int guarded_propose_once(struct kv_backend *b, const struct rguard_once *once,
                                const void *cmd, size_t len, rguard_propose_cb cb, void *user)
{
    return rguard_propose_once(b->replica, once, cmd, len, cb, user);
}

/* The server keeps each connection's commands in order, so a read need not wait for the writes of
 * other connections, as it would with rguard_read_barrier(). */
static int guarded_read(struct kv_backend *b, rguard_read_cb cb, void *user)
{
    return b->role == RGUARD_ROLE_LEADER ? rguard_follower_read_barrier(b->replica, cb, user)
                                         : rguard_read_barrier(b->replica, cb, user);
}

static int guarded_follower_read(struct kv_backend *b, rguard_read_cb cb, void *user)
{
    return rguard_follower_read_barrier(b->replica, cb, user);
}

static int guarded_read_window(struct kv_backend *b, int (*body)(void *user), void *user)
{
    return rguard_replica_read(b->replica, body, user);
}

static void guarded_info(struct kv_backend *b, struct kv_backend_info *info)
{
    struct rguard_replica_info i = {.size = sizeof i};
    (void)rguard_replica_info(b->replica, &i);
    *info = (struct kv_backend_info){.role = i.role,
                                     .term = i.term,
                                     .last_index = i.last_index,
                                     .commit_index = i.commit_index,
                                     .applied_index = i.applied_index,
                                     .leader_id = i.leader_id,
                                     .leader_announce = i.leader_announce,
                                     .state = i.state,
                                     .blocked_index = i.blocked_index,
                                     .rejected = i.rejected,
                                     .reloads = i.reloads};
}

static void guarded_counters(struct kv_backend *b, char *buf, size_t cap)
{
    struct rguard_replica_info i = {.size = sizeof i};
    uint64_t passes, age_ns, findings;
    (void)rguard_replica_info(b->replica, &i);
    scrub_stats(b, &passes, &age_ns, &findings);
    int n =
        snprintf(buf, cap,
                 "scrub_age_ms:%" PRId64 "\r\nscrub_passes:%" PRIu64 "\r\nscrub_findings:%" PRIu64
                 "\r\nreloads:%" PRIu64 "\r\nrestarts:%" PRIu64 "\r\nblocked_index:%" PRIu64
                 "\r\nrejected:%" PRIu64 "\r\nmitigations:%" PRIu64 "\r\ntolerated:%" PRIu64 "\r\n",
                 age_ns != UINT64_MAX ? (int64_t)(age_ns / 1000000) : -1, passes, findings,
                 i.reloads, i.restarts, i.blocked_index, i.rejected, i.mitigations, i.tolerated);
    buf += n;
    cap -= (size_t)n;
    snprintf(buf, cap,
             "ladder:%s\r\nviolations:%llu\r\nrewinds:%llu\r\nnotices_sent:%llu\r\n"
             "notices_received:%llu\r\nelections_by_notice:%llu\r\nbad_frames:%llu\r\n"
             "bad_envelopes:%llu\r\nsend_dropped:%llu\r\ninflight_bytes:%zu\r\n"
             "peers_connected:%u\r\ncluster:%016llx\r\nstanding:%s\r\nstrangers:%llu\r\n",
             rguard_ladder_state_name(i.ladder), (unsigned long long)i.violations,
             (unsigned long long)i.rewinds, (unsigned long long)i.notices_sent,
             (unsigned long long)i.notices_received, (unsigned long long)i.elections_by_notice,
             (unsigned long long)i.bad_frames, (unsigned long long)i.bad_envelopes,
             (unsigned long long)i.send_dropped, i.inflight_bytes, i.peers_connected,
             (unsigned long long)i.cluster, rguard_standing_name(i.standing),
             (unsigned long long)i.strangers);
}

static int guarded_members(struct kv_backend *b, rguard_member_cb each, void *user)
{
    return rguard_members(b->replica, each, user);
}

static int guarded_change(struct kv_backend *b, const struct rguard_change *change,
                          rguard_change_cb cb, void *user, char *errmsg, size_t cap)
{
    return rguard_members_change(b->replica, change, cb, user, errmsg, cap);
}

static const char *guarded_change_cause(struct kv_backend *b)
{
    return rguard_members_change_cause(b->replica);
}

static int64_t guarded_time_ms(struct kv_backend *b)
{
    return rguard_replica_time_ms(b->replica);
}

static int64_t guarded_cluster_time_ms(struct kv_backend *b, int64_t floor_ms)
{
    return rguard__cluster_time_ms(b->replica, floor_ms);
}

static int guarded_reload_keys(struct kv_backend *b, char *errmsg, size_t cap)
{
    return rguard_replica_reload_keys(b->replica, errmsg, cap);
}

const struct kv_backend_ops kv_backend_guarded = {
    .name = "guarded",
    .open = guarded_open,
    .close = guarded_close,
    .propose = guarded_propose,
    .register_client = guarded_register_client,
    .propose_once = guarded_propose_once,
    .read = guarded_read,
    .follower_read = guarded_follower_read,
    .read_window = guarded_read_window,
    .info = guarded_info,
    .counters = guarded_counters,
    .members = guarded_members,
    .change = guarded_change,
    .change_cause = guarded_change_cause,
    .time_ms = guarded_time_ms,
    .cluster_time_ms = guarded_cluster_time_ms,
    .reload_keys = guarded_reload_keys,
};
