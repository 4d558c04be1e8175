/* SPDX-License-Identifier: Apache-2.0 */
/* This file opens, starts and closes a replica, and checks its options.
 *
 * Opening sets up the guards, the data directory, the sockets and libraft, in this order. After a
 * failure nothing is left open. */
#include "raftlog/multiraft/admit.h"
#include "raftlog/replica/replica.h"

#include <raftguard/data_dir.h>
#include <raftguard/testing.h>
#include <raftguard/trace.h>

#include <errno.h>
#include <limits.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/random.h>

static int prepare(rguard_replica *rep, const struct rguard_replica_options *given, char *errmsg,
                   size_t cap);
static int open_channel(rguard_replica *rep, char *errmsg, size_t cap);
static int real_channel(void *user, const struct rguard_channel_config *config,
                        struct rguard_channel **out);
static int real_nonce(void *user, uint64_t *out);
static int take_part(rguard_replica *rep, bool new_cluster, char *errmsg, size_t errmsg_cap);
static int bootstrap(rguard_replica *rep);
static int compare_addresses(rguard_replica *rep, char *errmsg, size_t cap);
static void log_recovery(rguard_replica *rep, uint64_t began_ms);
static void on_raft_closed(struct raft *r);
static void replica_free(rguard_replica *rep);
static int options_take(rguard_replica *rep, const struct rguard_replica_options *given,
                        char *errmsg, size_t cap);

int rguard_replica_open(const struct rguard_replica_options *options, rguard_replica **out,
                        char *errmsg, size_t errmsg_cap)
{
    const bool alone =
        options->size > offsetof(struct rguard_replica_options, n_peers) && options->n_peers == 1;
    const struct rguard_seams real = {
        .user = options->loop,
        .open_log = alone ? rguard__real_log : rguard__real_member_log,
        .open_disk = rguard__real_disk,
        .open_unrepairable = rguard__real_unrepairable,
        .open_channel = real_channel,
        .nonce = real_nonce};
    const bool hosted =
        options->size > offsetof(struct rguard_replica_options, group) && options->host != NULL;
    return options->loop == NULL && !hosted
               ? rguard__fail(errmsg, errmsg_cap, -EINVAL, "option missing or wrong: loop")
               : rguard__replica_open(options, &real, out, errmsg, errmsg_cap);
}

int rguard__replica_open(const struct rguard_replica_options *given,
                         const struct rguard_seams *seams, rguard_replica **out, char *errmsg,
                         size_t errmsg_cap)
{
    rguard_replica *rep = calloc(1, sizeof *rep);
    if (rep == NULL) {
        return -ENOMEM;
    }
    rep->node.seams = *seams;
    int rv = prepare(rep, given, errmsg, errmsg_cap);
    if (rv != 0) {
        goto err;
    }
    rv = rguard__apply_open(&rep->apply, errmsg, errmsg_cap);
    if (rv != 0) {
        goto err;
    }
    rv = rguard__storage_open(&rep->node, errmsg, errmsg_cap);
    if (rv != 0) {
        goto err_after_guard;
    }
    if (seams->open_disk == rguard__real_disk) {
        rguard__expect_faults(&rep->node, rguard__top_dir(&rep->node));
    }
    rv = rguard__moves_load(&rep->peers, errmsg, errmsg_cap);
    if (rv != 0) {
        goto err_after_guard;
    }
    rv = rguard__identity_open(&rep->peers);
    if (rv != 0) {
        rguard__fail(errmsg, errmsg_cap, rv, "%s/" RGUARD_FILE_VOTE_FLOOR ": %s", rep->node.opt.dir,
                     rguard_strerror(rv));
        goto err_after_guard;
    }
    rv = rguard__hook_violations(rep);
    if (rv != 0) {
        rguard__fail(errmsg, errmsg_cap, rv, "%s",
                     rv == RGUARD_EBUSY ? "too many replicas in one process: put them on a host"
                                        : "out of memory");
        goto err_after_guard;
    }
    rv = open_channel(rep, errmsg, errmsg_cap);
    if (rv != 0) {
        goto err_after_handover;
    }
    rguard__io_init(rep);
    rguard__fsm_init(rep);
    rv = rguard__libraft_init(&rep->libraft, &rep->fsm);
    if (rv != 0) {
        rv = rguard__fail(errmsg, errmsg_cap, -ENOMEM, "raft_init: %s", raft_strerror(rv));
        rep->node.net->close(rep->node.channel, NULL, NULL);
        goto err_after_handover;
    }
    rep->raft->data = rep;
    rguard__watchdog_open(&rep->node, rguard__loop_stalled, rep);
    rguard__disk_repair_open(rep);
    /* A damaged log may be opened anew, so its backend is logged later. */
    if (rep->node.damage == RGUARD_DAMAGE_NONE) {
        rguard__say_backend(&rep->node);
    }
    rguard_trace(RGUARD_TRACE_START, 0, 0, rep->node.opt.id, 0);
    *out = rep;
    return 0;

err_after_handover:
    rguard__unhook_violations(rep);
err_after_guard:
    rguard_wal_close(rep->node.wal);
    rguard__apply_close(&rep->apply);
err:
    replica_free(rep);
    return rv;
}

void rguard__replica_wire(rguard_replica *rep)
{
    rep->node.on_fatal = rguard__before_exit;
    rep->node.opt.engine = &rep->apply.engine;
    rep->node.recovery_state = RGUARD_LADDER_SERVING;
    rep->raft = rep->node.opt.raft;
    rep->storage.node = rep->apply.node = rep->peers.node = rep->libraft.node = &rep->node;
    rep->apply.raft = rep->libraft.raft = rep->storage.raft = rep->peers.raft = rep->raft;
    rep->storage.libraft = rep->peers.libraft = &rep->libraft;
    rep->peers.digests = &rep->apply.digests;
    rep->apply.digests.n =
        rep->node.seams.digest_ring != 0 ? rep->node.seams.digest_ring : RGUARD_DIGEST_RING;
    rep->apply.digests.every = rep->node.opt.digest_every;
    rep->stall.timeout = rguard__stall_timeout_of(&rep->node.opt);
    rep->requests.reads_waiting_tail = &rep->requests.reads_waiting;
}

/* Does the part of opening that replica_free() alone can undo. */
static int prepare(rguard_replica *rep, const struct rguard_replica_options *given, char *errmsg,
                   size_t cap)
{
    int rv = options_take(rep, given, errmsg, cap);
    if (rv != 0) {
        return rv;
    }
    rv = rguard__libraft_check(errmsg, cap);
    if (rv != 0) {
        return rv;
    }
    rguard__replica_wire(rep);
    struct rguard_digests *d = &rep->apply.digests;
    d->ring = calloc(RGUARD_DIGEST_SLOTS(d->n), sizeof *d->ring);
    if (d->ring == NULL || rep->node.seams.nonce(rep->node.seams.user, &rep->node.nonce) != 0) {
        return rguard__fail(errmsg, cap, -ENOMEM, "out of memory or of randomness");
    }
    rep->node.nonce &= ~UINT64_C(1); /* An odd nonce marks a node of release 0.1. */
    rep->node.nonce |= 2;            /* A nonce of 0 means "not connected". */
    if (!rep->node.opt.keep_sigpipe) {
        /* A write to a closed connection would end the process (libraft's defect D7). */
        signal(SIGPIPE, SIG_IGN);
    }
    return 0;
}

static int open_channel(rguard_replica *rep, char *errmsg, size_t cap)
{
    const struct rguard_replica_options *o = &rep->node.opt;
    struct rguard_channel_config config = {
        .id = o->id,
        .nonce = rep->node.nonce,
        .address = o->address,
        .announce = o->announce,
        .max_frame = o->max_entry_bytes + RGUARD_FRAME_CHUNK + (1u << 20),
        .max_snapshot = RGUARD_MAX_ONE_PIECE,
        .events = rguard__events(rep),
        .bind = o->bind,
        .tls = {o->key_file, o->cert_file, o->cert_key_file, o->ca_file},
        .timeout_ms = 5 * MAX(o->election_ms, 1000),
        /* Members reconnect often enough for an empty node to notice their cluster before it
         * bootstraps another. */
        .max_retry_ms = MIN(o->election_ms, 1000) / 2,
        .errmsg = errmsg,
        .errmsg_cap = cap};
    int rv = rep->node.seams.open_channel(rep->node.seams.user, &config, &rep->node.channel);
    if (rv != 0) {
        return rv;
    }
    rep->node.net = rep->node.channel->ops;
    rep->node.net->cluster(rep->node.channel, rep->node.member.cluster, 0);
    return 0;
}

int rguard_replica_reload_keys(rguard_replica *rep, char *errmsg, size_t errmsg_cap)
{
    if (rep->node.closing) {
        return rguard__fail(errmsg, errmsg_cap, RGUARD_ESTATE, "the replica is closing");
    }
    return rep->node.net->reload_keys(rep->node.channel, errmsg, errmsg_cap);
}

/* ---- on the operating system ----------------------------------------------------------------- */

static int real_channel(void *user, const struct rguard_channel_config *config,
                        struct rguard_channel **out)
{
    return rguard__channel_uv(user, config, out);
}

static int real_nonce(void *user, uint64_t *out)
{
    (void)user;
    return getrandom(out, sizeof *out, 0) == (ssize_t)sizeof *out ? 0 : -EIO;
}

/* ---- starting -------------------------------------------------------------------------------- */

/* A replica with a log replays it at once. An empty one first asks its peers whether there is a
 * cluster already, and starts when it knows. A damaged one is repaired first (repair.c). */

int rguard_replica_start(rguard_replica *rep, char *errmsg, size_t errmsg_cap)
{
    if (rep->node.started || rep->peers.founding.asking || rguard__is_repairing(&rep->node) ||
        rep->node.closing) {
        return rguard__fail(errmsg, errmsg_cap, RGUARD_ESTATE, "already started");
    }
    if (rep->apply.engine.view_files != NULL) {
        rguard__bundle_remove(rep->node.opt.dir);
    }
    const char *join = rep->node.opt.join;
    if (join != NULL &&
        (rep->node.opt.n_peers != 0 || rep->node.net->check(rep->node.channel, join) != 0)) {
        return rguard__fail(errmsg, errmsg_cap, -EINVAL,
                            "join %s: wants host:port, TLS off loopback, and no list of peers",
                            join);
    }
    int rv = rguard__durable_open(&rep->apply, errmsg, errmsg_cap);
    if (rv != 0) {
        return rv;
    }
    rep->peers.query.joining = join != NULL && rep->node.damage == RGUARD_DAMAGE_NONE &&
                               rep->repair.notes.members.n == 0 &&
                               rguard_wal_last_index(rep->node.wal) == 0;
    if (!rguard__bootstrap_must_ask(&rep->peers)) {
        bool empty = rguard_wal_last_index(rep->node.wal) == 0 && rguard__is_fresh(&rep->peers);
        return take_part(rep, empty, errmsg, errmsg_cap);
    }
    if (rep->node.opt.n_peers == 0) { /* There is nobody to ask. */
        rguard__identity_mark_lost(&rep->peers);
        return take_part(rep, false, errmsg, errmsg_cap);
    }
    rv = rguard__connect(&rep->peers);
    if (rv != 0) {
        return rguard__fail(errmsg, errmsg_cap, rv, "connections: %s", rguard_strerror(rv));
    }
    rguard__bootstrap_begin(&rep->peers);
    rguard__monitor(rep);
    return 0;
}

void rguard__replica_begin(rguard_replica *rep, enum rguard_bootstrap_decision begin)
{
    char why[256];
    if (begin != RGUARD_BOOTSTRAP_UNDECIDED &&
        take_part(rep, begin == RGUARD_BOOTSTRAP_NEW, why, sizeof why) != 0) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR, "%s", why);
        rguard__node_die(&rep->node, "it cannot take part");
    }
}

/* Starts libraft, after bootstrapping a new cluster if @new_cluster is true. If the directory is
 * damaged it begins the repair instead. */
static int take_part(rguard_replica *rep, bool new_cluster, char *errmsg, size_t errmsg_cap)
{
    RGUARD_TEST_ASSERT(!rep->node.started);
    if (rep->node.damage != RGUARD_DAMAGE_NONE) {
        return rguard__disk_repair_begin(rep, errmsg, errmsg_cap);
    }
    uint64_t began_ms = rguard__now(&rep->node);
    int rv = new_cluster ? bootstrap(rep) : 0;
    if (rv != 0) {
        return rguard__fail(errmsg, errmsg_cap, -EIO, "bootstrap: %s", raft_strerror(rv));
    }
    rep->apply.digests.present = rguard__engine_digest(&rep->apply);
    rv = rguard__libraft_start(&rep->libraft);
    if (rv != 0 && rep->storage.lacks_base_snapshot && rguard__repairs_itself(&rep->node) &&
        rguard__knows_a_peer(&rep->node, rep->node.wal)) {
        rep->node.damage = RGUARD_DAMAGE_SNAPSHOT;
        return rguard__disk_repair_begin(rep, errmsg, errmsg_cap);
    }
    if (rv != 0 && rep->node.recovery_state == RGUARD_LADDER_POISONED) {
        return rguard__fail(
            errmsg, errmsg_cap, -EIO,
            "entry %llu fails in the engine each time; the log is intact; fix the engine, "
            "then start again",
            (unsigned long long)rep->apply.poison.index);
    }
    if (rv != 0) {
        return rguard__fail(errmsg, errmsg_cap,
                            rv == RAFT_CORRUPT ? RGUARD_ECORRUPT
                            : rep->full.now    ? -ENOSPC
                                               : -EIO,
                            "raft_start: %s: %s", raft_strerror(rv), raft_errmsg(rep->raft));
    }
    rv = compare_addresses(rep, errmsg, errmsg_cap);
    if (rv != 0) {
        return rv;
    }
    log_recovery(rep, began_ms);
    rguard_trace(RGUARD_TRACE_ROLLED_BACK, rguard__term(rep->raft),
                 MAX(rguard__applied(rep->raft), rep->apply.durable.kept),
                 rep->apply.digests.present, 3);
    rep->node.started = true;
    rep->loop.role = RAFT_UNAVAILABLE;
    rguard__loop_step_begin(rep);
    const bool lone = rguard__libraft_started(&rep->libraft);
    rguard__divergence_resume(rep);
    if (lone) {
        rguard__loop_tick(rep); /* A lone voter is the leader when this function returns. */
    }
    rguard__loop_step_end(rep);
    return 0;
}

static int by_id(const void *a, const void *b)
{
    const struct rguard_peer *x = a, *y = b;
    return (x->id > y->id) - (x->id < y->id);
}

/* Writes the first configuration. Every initial member writes that entry by itself, so the members
 * are sorted by id, whatever their order in the options. */
static int bootstrap(rguard_replica *rep)
{
    struct raft_configuration conf;
    struct rguard_peer peers[RGUARD_CHANNEL_MAX_PEERS];
    size_t n = rep->node.opt.n_peers;
    RGUARD_ASSERT(n <= RGUARD_CHANNEL_MAX_PEERS);
    memcpy(peers, rep->node.opt.peers, n * sizeof *peers);
    qsort(peers, n, sizeof *peers, by_id);
    raft_configuration_init(&conf);
    int rv = 0;
    for (size_t i = 0; i < n && rv == 0; i++) {
        rv = raft_configuration_add(&conf, peers[i].id, peers[i].address, RAFT_VOTER);
    }
    if (rv == 0) {
        rv = raft_bootstrap(rep->raft, &conf);
    }
    raft_configuration_close(&conf);
    return rv;
}

static const char *known_address(const rguard_replica *rep, uint64_t id)
{
    return rguard__moved(&rep->peers, id, rguard__conf_address(rguard__members(rep->raft), id));
}

/* Compares the addresses in the options with the configuration in the log, which decides. A wrong
 * own address is an error, because the node would wait for ever to be called; other differences are
 * logged. A recovering member is exempt, since its log may end before its own change of address. */
static int compare_addresses(rguard_replica *rep, char *errmsg, size_t cap)
{
    const struct raft_configuration *conf = rguard__members(rep->raft);
    const char *own = known_address(rep, rep->node.opt.id);
    if (rep->node.opt.join != NULL) {
        return 0; /* The cluster is asked instead, whose log may be ahead of this one. */
    }
    if (conf->n == 0) {
        rguard__say(&rep->node, RGUARD_LOG_WARN,
                    "%s %s: this node waits for a leader that knows it, and has no vote until it "
                    "has everything",
                    rep->node.opt.dir,
                    rep->repair.notes.resyncs > 0 ? "has a new log" : "is empty");
        return 0;
    }
    if (own != NULL && !rguard__is_recovering(&rep->node) &&
        strcmp(own, rep->node.opt.address) != 0) {
        return rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                            "own address is %s, but the cluster in %s knows this node as %s; a "
                            "member that has been moved starts with an address to join, and if all "
                            "have, see rguard-recover --addresses",
                            rep->node.opt.address, rep->node.opt.dir, own);
    }
    for (size_t i = 0; i < rep->node.opt.n_peers; i++) {
        const char *known = known_address(rep, rep->node.opt.peers[i].id);
        if (known == NULL || strcmp(known, rep->node.opt.peers[i].address) != 0) {
            rguard__say(&rep->node, RGUARD_LOG_WARN,
                        "peer %llu is given as %s, but the cluster knows %s; that decides",
                        (unsigned long long)rep->node.opt.peers[i].id,
                        rep->node.opt.peers[i].address, known != NULL ? known : "no such node");
        }
    }
    return 0;
}

static void log_recovery(rguard_replica *rep, uint64_t began_ms)
{
    const struct raft *r = rep->raft;
    rguard__say(&rep->node, RGUARD_LOG_INFO,
                "recovered in %llu ms: term %llu, snapshot at %llu, log %llu..%llu verified",
                (unsigned long long)(rguard__now(&rep->node) - began_ms), rguard__term(r),
                rguard__snapshot_index(r),
                (unsigned long long)rguard_wal_first_index(rep->node.wal),
                (unsigned long long)rguard_wal_last_index(rep->node.wal));
}

/* ---- closing --------------------------------------------------------------------------------- */

/* A closing replica hands over, then closes libraft, the channel and the log (raft_io.c), and runs
 * the program's callback last. */

/* A closing leader waits at most this many ms for a successor to be elected. If that takes longer,
 * the followers are probably closing too. */
#define SUCCESSOR_WAIT_MS 1000u

/* A leader sends its handover message and waits, for half an election timeout at most, until a
 * follower has taken over. A planned restart then costs the clients milliseconds. */
void rguard_replica_close(rguard_replica *rep, void (*cb)(void *user), void *user)
{
    rguard__batch_flush(rep);
    if (rep->node.closing) {
        return;
    }
    rep->node.closing = true;
    rep->close.raft_closed = on_raft_closed;
    rep->close.closed = cb;
    rep->close.user = user;
    if (rep->node.started && rguard__leads(rep->raft) && rguard__handover_send(&rep->peers) > 0) {
        rguard__arm(&rep->node, RGUARD_TIMER_HANDOVER,
                    MIN(rep->node.opt.election_ms / 2, SUCCESSOR_WAIT_MS));
        return;
    }
    if (rep->node.started) {
        /* The caller may be inside a loop step, so a timer does the rest. */
        rguard__arm(&rep->node, RGUARD_TIMER_HANDOVER, 0);
    } else {
        rguard__replica_finish_close(rep);
    }
}

static void on_raft_closed(struct raft *r)
{
    rguard_replica *rep = r->data;
    void (*closed)(void *user) = rep->close.closed;
    void *user = rep->close.user;
    rguard__reads_cancel(rep);
    rguard__changes_cancel(rep);
    if (rep->close.wal_status != 0) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR, "the log was not closed cleanly: %s",
                    rguard_strerror(rep->close.wal_status));
    }
    rguard__unhook_violations(rep);
    rguard__apply_close(&rep->apply);
    rguard_trace(RGUARD_TRACE_STOP, 0, 0, 0, 0);
    replica_free(rep);
    if (closed != NULL) {
        closed(user);
    }
}

static void replica_free(rguard_replica *rep)
{
    rguard__requests_free(rep);
    rguard__sends_free(rep);
    rguard__senders_free(rep);
    rguard__receiver_free(rep);
    rguard__reader_close(&rep->repair.scrub.snapshot);
    raft_configuration_close(&rep->repair.notes.members);
    rguard__storage_free(&rep->storage);
    if (rep->node.disk != NULL) {
        rep->node.disk->ops->destroy(rep->node.disk);
    }
    raft_configuration_close(&rep->libraft.base_conf);
    raft_configuration_close(&rep->peers.query.newest.members);
    raft_configuration_close(&rep->peers.moves.list);
    free(rep->peers.out.bytes);
    free(rep->apply.digests.ring);
    if (rep->node.seams.release != NULL) {
        rep->node.seams.release(rep->node.seams.user);
    }
    free(rep);
}

/* ---- options --------------------------------------------------------------------------------- */

/* The options are accepted from a program that was compiled for any release. They are checked, and
 * given their defaults. */

/* The options and struct rguard_engine had these sizes in release 0.1, and no valid caller passes
 * less. */
#define FIRST_OPTIONS (offsetof(struct rguard_replica_options, log_user) + sizeof(void *))
#define FIRST_ENGINE  (offsetof(struct rguard_engine, n_arenas) + sizeof(size_t))

static int take_options(struct rguard_replica_options *o, struct rguard_engine *engine,
                        const struct rguard_replica_options *given, char *errmsg, size_t cap)
{
    int rv = rguard__take_struct(o, sizeof *o, given, FIRST_OPTIONS);
    const char *what = "options";
    if (rv == 0 && o->engine != NULL) {
        rv = rguard__take_struct(engine, sizeof *engine, o->engine, FIRST_ENGINE);
        o->engine = engine;
        what = "options.engine";
    }
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv,
                            rv == -EINVAL
                                ? "option missing or wrong: %s: size is not that of the struct"
                                : "%s: a field is set that this release does not have",
                            what);
    }
    o->size = sizeof *o;
    engine->size = sizeof *engine;
    return 0;
}

static int check_options(const struct rguard_replica_options *o, char *errmsg, size_t cap)
{
    bool self = o->n_peers == 0;
#define NEEDED(name, test)                                                           \
    if (!(test)) {                                                                   \
        return rguard__fail(errmsg, cap, -EINVAL, "option missing or wrong: " name); \
    }
    NEEDED("raft", o->raft != NULL)
    NEEDED("dir", o->dir != NULL)
    NEEDED("id", o->id != 0)
    NEEDED("address", o->address != NULL)
    NEEDED("engine", o->engine != NULL)
    NEEDED("engine->apply", o->engine->apply != NULL)
    NEEDED("engine->freeze goes with read_frozen, thaw and snapshot",
           o->engine->freeze == NULL || (o->engine->read_frozen != NULL &&
                                         o->engine->thaw != NULL && o->engine->snapshot != NULL))
    NEEDED("engine->durable goes with commit, and restore or load",
           o->engine->durable == NULL || (o->engine->commit != NULL &&
                                          (o->engine->restore != NULL || o->engine->load != NULL)))
    NEEDED("engine->view_open goes with view_close, and either view_write or view_files",
           (o->engine->view_open != NULL) == (o->engine->view_close != NULL) &&
               (o->engine->view_open != NULL) ==
                   (o->engine->view_write != NULL) + (o->engine->view_files != NULL))
    NEEDED(
        "engine->view_files, load_begin and load_end need load",
        o->engine->load != NULL || (o->engine->view_files == NULL &&
                                    o->engine->load_begin == NULL && o->engine->load_end == NULL))
    NEEDED("repair", o->repair == RGUARD_REPAIR_AUTO || o->repair == RGUARD_REPAIR_OFF)
    NEEDED("torn_tail", o->torn_tail == RGUARD_TORN_VOTE || o->torn_tail == RGUARD_TORN_WAIT)
    NEEDED("torn_tail: not on a host", o->torn_tail == RGUARD_TORN_VOTE || o->host == NULL)
    NEEDED("founding", o->founding == RGUARD_FOUNDING_AUTO || o->founding == RGUARD_FOUNDING_NEVER)
    NEEDED("listen_ms: not on a host", o->listen_ms == 0 || o->host == NULL)
    NEEDED("policy", o->policy == RGUARD_POLICY_ABORT || o->policy == RGUARD_POLICY_REWIND)
    NEEDED("cert_file, cert_key_file and ca_file go together",
           (o->cert_file == NULL) == (o->cert_key_file == NULL) &&
               (o->cert_file == NULL) == (o->ca_file == NULL))
    NEEDED("either key_file or cert_file", o->key_file == NULL || o->cert_file == NULL)
    NEEDED("engine.version", o->engine->version <= UINT16_MAX)
#undef NEEDED
    if (o->n_peers > RGUARD_CHANNEL_MAX_PEERS || strlen(o->address) >= RGUARD_MAX_ADDRESS ||
        (o->announce != NULL && strlen(o->announce) >= RGUARD_MAX_ADDRESS)) {
        return rguard__fail(errmsg, cap, RGUARD_ETOOBIG,
                            "too many peers, or an address that is too long");
    }
    for (size_t i = 0; i < o->n_peers; i++) {
        if (o->peers[i].id == o->id) {
            self = true;
            if (strcmp(o->peers[i].address, o->address) != 0) {
                return rguard__fail(errmsg, cap, -EINVAL,
                                    "own address %s is not the one among the peers, %s", o->address,
                                    o->peers[i].address);
            }
        }
        for (size_t k = 0; k < i; k++) {
            if (o->peers[i].id == o->peers[k].id ||
                strcmp(o->peers[i].address, o->peers[k].address) == 0) {
                return rguard__fail(errmsg, cap, -EINVAL, "peer %llu is listed twice",
                                    (unsigned long long)o->peers[i].id);
            }
        }
    }
    if (!self) {
        return rguard__fail(errmsg, cap, -EINVAL, "own id %llu is not among the peers",
                            (unsigned long long)o->id);
    }
    if ((o->heartbeat_ms != 0 ? o->heartbeat_ms : RGUARD_HEARTBEAT_MS) >=
        (o->election_ms != 0 ? o->election_ms : RGUARD_ELECTION_MS)) {
        return rguard__fail(errmsg, cap, -EINVAL,
                            "heartbeat must be shorter than the election timeout");
    }
    return 0;
}

static void copy_options(rguard_replica *rep, const struct rguard_replica_options *o)
{
    rep->node.opt = *o;
    rep->apply.engine = *o->engine;
    for (size_t i = 0; i < o->n_peers; i++) {
        rep->given_peers[i] = o->peers[i];
    }
    rep->node.opt.peers = rep->given_peers;
#define DEFAULT(field, value) rep->node.opt.field = o->field != 0 ? o->field : (value)
    DEFAULT(election_ms, RGUARD_ELECTION_MS);
    DEFAULT(heartbeat_ms, RGUARD_HEARTBEAT_MS);
    DEFAULT(snapshot_threshold, UINT_MAX);
    DEFAULT(digest_every, 1024);
    DEFAULT(scrub_bytes_per_second, 1u << 20);
    DEFAULT(max_inflight_bytes, (size_t)64 << 20);
    DEFAULT(max_entry_bytes, RGUARD_ENTRY_BYTES);
    DEFAULT(transfer_bytes_per_second, (uint64_t)128 << 20);
#undef DEFAULT
}

static int options_take(rguard_replica *rep, const struct rguard_replica_options *given,
                        char *errmsg, size_t cap)
{
    struct rguard_replica_options o = {0};
    struct rguard_engine engine = {0};
    int rv = take_options(&o, &engine, given, errmsg, cap);
    if (rv == 0 && (o.host != NULL || o.group != 0)) {
        rv = rguard__host_admit(&o, &rep->node.seams, errmsg, cap);
    }
    if (rv != 0) {
        return rv;
    }
    rv = check_options(&o, errmsg, cap);
    if (rv == 0) {
        copy_options(rep, &o);
    }
    return rv;
}
