/* SPDX-License-Identifier: Apache-2.0 */
/* The replica's life: options, open, start, close, and its last words. */
#include <raftguard/failpoint.h>
#include <raftguard/testing.h>
#include <raftguard/trace.h>

#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "raftlog/raftlog_internal.h"

#define MAX_SNAPSHOT ((size_t)1 << 30)
#define ELECTION_MS  1000u
#define HEARTBEAT_MS 100u

/* ---- log ------------------------------------------------------------------------------------- */

void rguard__replica_log(rguard_replica *rep, int level, const char *fmt, ...)
{
    char line[768];
    va_list args;
    if (rep->opt.log == NULL) {
        return;
    }
    va_start(args, fmt);
    vsnprintf(line, sizeof line, fmt, args);
    va_end(args);
    rep->opt.log(rep->opt.log_user, level, line);
}

static void on_channel_log(void *user, int level, const char *line)
{
    rguard__replica_log(user, level, "%s", line);
}

void rguard__replica_die(rguard_replica *rep, const char *why)
{
    rguard__replica_log(rep, RGUARD_LOG_ERROR, "the process ends: %s", why);
    rguard__gasp(rep);
    if (rguard__ladder_allows(rep->ladder, RGUARD_LADDER_GASPED)) {
        rguard__ladder_move(rep, RGUARD_LADDER_GASPED);
    }
    if (rep->seams.die != NULL) {
        rep->seams.die(rep->seams.user);
    }
    abort();
}

/* ---- open ------------------------------------------------------------------------------------ */

static int fail(char *errmsg, size_t cap, int rv, const char *fmt, ...)
    __attribute__((format(printf, 4, 5)));

static int fail(char *errmsg, size_t cap, int rv, const char *fmt, ...)
{
    va_list args;
    if (errmsg != NULL && cap > 0) {
        va_start(args, fmt);
        vsnprintf(errmsg, cap, fmt, args);
        va_end(args);
    }
    return rv;
}

/* struct raft is read and written here: another layout would be memory corruption by ourselves. */
static int check_libraft(char *errmsg, size_t cap)
{
    Dl_info info;
    if (dlsym(RTLD_DEFAULT, "raft_version_number") != NULL ||
        (dladdr((void *)(uintptr_t)raft_init, &info) != 0 && info.dli_fname != NULL &&
         strstr(info.dli_fname, "libraft.so") != NULL &&
         strstr(info.dli_fname, "libraft.so.2") == NULL)) {
        return fail(errmsg, cap, RGUARD_EUNSUPPORTED,
                    "libraft is not version 0.15 (libraft.so.2), which this build was made for");
    }
    return 0;
}

/* Sizes in the first release. */
#define FIRST_OPTIONS (offsetof(struct rguard_replica_options, log_user) + sizeof(void *))
#define FIRST_ENGINE  (offsetof(struct rguard_engine, n_arenas) + sizeof(size_t))

/* A struct of the caller, who may have been compiled for an older or a newer release: fields that it does not
 * have are 0, fields that this release does not have must be. */
static int take_struct(void *out, size_t size, const void *in, size_t least)
{
    size_t given;
    memcpy(&given, in, sizeof given);
    if (given < least || given > 4096) {
        return -EINVAL;
    }
    memcpy(out, in, given < size ? given : size);
    for (size_t i = size; i < given; i++) {
        if (((const char *)in)[i] != 0) {
            return RGUARD_EUNSUPPORTED;
        }
    }
    return 0;
}

static int take_options(struct rguard_replica_options *o, struct rguard_engine *engine,
                        const struct rguard_replica_options *given, char *errmsg, size_t cap)
{
    int rv = take_struct(o, sizeof *o, given, FIRST_OPTIONS);
    const char *what = "options";
    if (rv == 0 && o->engine != NULL) {
        rv = take_struct(engine, sizeof *engine, o->engine, FIRST_ENGINE);
        o->engine = engine;
        what = "options.engine";
    }
    if (rv != 0) {
        return fail(errmsg, cap, rv,
                    rv == -EINVAL ? "option missing or wrong: %s: size is not that of the struct"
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
#define NEEDED(name, test)                                                   \
    if (!(test)) {                                                           \
        return fail(errmsg, cap, -EINVAL, "option missing or wrong: " name); \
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
    NEEDED("policy", o->policy == RGUARD_POLICY_ABORT || o->policy == RGUARD_POLICY_REWIND)
#undef NEEDED
    if (o->n_peers > RGUARD_CHANNEL_MAX_PEERS || strlen(o->address) >= RGUARD_MAX_ADDRESS ||
        (o->announce != NULL && strlen(o->announce) >= RGUARD_MAX_ADDRESS)) {
        return fail(errmsg, cap, RGUARD_ETOOBIG, "too many peers, or an address that is too long");
    }
    for (size_t i = 0; i < o->n_peers; i++) {
        if (o->peers[i].id == o->id) {
            self = true;
            if (strcmp(o->peers[i].address, o->address) != 0) {
                return fail(errmsg, cap, -EINVAL,
                            "own address %s is not the one among the peers, %s", o->address,
                            o->peers[i].address);
            }
        }
        for (size_t k = 0; k < i; k++) {
            if (o->peers[i].id == o->peers[k].id ||
                strcmp(o->peers[i].address, o->peers[k].address) == 0) {
                return fail(errmsg, cap, -EINVAL, "peer %llu is listed twice",
                            (unsigned long long)o->peers[i].id);
            }
        }
    }
    if (!self) {
        return fail(errmsg, cap, -EINVAL, "own id %llu is not among the peers",
                    (unsigned long long)o->id);
    }
    if ((o->heartbeat_ms != 0 ? o->heartbeat_ms : HEARTBEAT_MS) >=
        (o->election_ms != 0 ? o->election_ms : ELECTION_MS)) {
        return fail(errmsg, cap, -EINVAL, "heartbeat must be shorter than the election timeout");
    }
    return 0;
}

static void copy_options(rguard_replica *rep, const struct rguard_replica_options *o)
{
    rep->opt = *o;
    rep->engine = *o->engine;
    rep->opt.engine = &rep->engine;
    for (size_t i = 0; i < o->n_peers; i++) {
        rep->peers[i] = o->peers[i];
    }
    rep->opt.peers = rep->peers;
#define DEFAULT(field, value) rep->opt.field = o->field != 0 ? o->field : (value)
    DEFAULT(election_ms, ELECTION_MS);
    DEFAULT(heartbeat_ms, HEARTBEAT_MS);
    DEFAULT(snapshot_threshold, UINT_MAX);
    DEFAULT(digest_every, 1024);
    DEFAULT(max_inflight_bytes, (size_t)64 << 20);
    DEFAULT(max_entry_bytes, (size_t)8 << 20);
#undef DEFAULT
    rep->raft = o->raft;
    rep->reads_waiting_tail = &rep->reads_waiting;
    rep->ladder = RGUARD_LADDER_SERVING;
}

static int open_disk(rguard_replica *rep) /* for snapshots */
{
    return rep->disk != NULL ? 0 : rep->seams.open_disk(rep->seams.user, rep->opt.dir, &rep->disk);
}

/* How many places of the log are damaged, and in how many of them records are missing. */
static size_t damaged_places(const rguard_wal *wal, size_t *missing)
{
    size_t n = 0;
    (void)rguard_wal_faults(wal, NULL, 0, &n);
    struct rguard_wal_fault *faults = calloc(n + 1, sizeof *faults);
    *missing = n;
    if (faults != NULL && rguard_wal_faults(wal, faults, n, &n) == 0) {
        *missing = 0;
        for (size_t i = 0; i < n; i++) {
            *missing += faults[i].first_index != 0;
        }
    }
    free(faults);
    return n;
}

/* The newest snapshot has records that the log has lost: the log begins behind it from now on. */
static int cover(rguard_replica *rep, rguard_wal *opened)
{
    struct rguard_snapshot_note note;
    struct rguard_wal_member own = {.size = sizeof own};
    struct raft_snapshot *s = NULL;
    rguard_wal_member_get(opened, &own);
    int rv = open_disk(rep);
    rv = rv == 0 ? rguard__snapshot_newest(rep->disk, &own, &s, &note) : rv;
    if (rv == 0) {
        rv = s != NULL && !RGUARD_TEST_OFF("cover") ? rguard_wal_cover(opened, s->index, s->term)
                                                    : RGUARD_ECORRUPT;
        rguard__snapshot_free(s);
    }
    return rv;
}

/* The log is damaged. Where no record is missing in any place, or only such that a snapshot has, an open can make it
 * whole, durably and read back, before it returns. Anything else stays as it is, and refused. */
static int open_mended(rguard_replica *rep, struct rguard_wal_options wal, int refused)
{
    struct rguard_wal_report look = {.size = sizeof look};
    rguard_wal *opened;
    size_t missing, left, n;
    bool damage = rep->wal_report.verdict == RGUARD_WAL_SUSPECT_TAIL ||
                  rep->wal_report.verdict == RGUARD_WAL_CORRUPT ||
                  rep->wal_report.verdict == RGUARD_WAL_UNREADABLE;
    wal.open_damaged = wal.read_only = true;
    if (!damage || rep->seams.open_log(rep->seams.user, rep->opt.dir, &wal, &opened, &look) != 0) {
        return refused;
    }
    n = damaged_places(opened, &missing);
    bool mendable = n != 0 && (missing == 0 || cover(rep, opened) == -EROFS);
    rguard_wal_close(opened);
    wal.read_only = false;
    if (!mendable ||
        rep->seams.open_log(rep->seams.user, rep->opt.dir, &wal, &opened, &look) != 0) {
        return refused;
    }
    if ((missing != 0 && cover(rep, opened) != 0) || damaged_places(opened, &left) != 0) {
        rguard_wal_close(opened); /* takes no appends */
        return refused;
    }
    rep->wal = opened;
    rep->wal_report.last_index = rguard_wal_last_index(opened);
    rep->wal_report.message[0] = '\0'; /* that is what was refused */
    rguard__replica_log(
        rep, RGUARD_LOG_WARN, "log: %zu damaged place%s mended: %s", n, n == 1 ? "" : "s",
        missing != 0 ? "the snapshot has what was lost there" : "no record was missing there");
    return 0;
}

static void say_backend(rguard_replica *rep)
{
    const char *name = rguard_wal_backend(rep->wal);
    int refused = rguard_wal_uring_error(rep->wal);
    if (refused != 0) {
        rguard__replica_log(rep, RGUARD_LOG_INFO,
                            "log: back end %s, because io_uring is refused: %s", name,
                            rguard_strerror(refused));
    } else {
        rguard__replica_log(rep, RGUARD_LOG_INFO, "log: back end %s%s", name,
                            strcmp(name, "uring") == 0 ? "" : ", as asked for");
    }
}

static int open_storage(rguard_replica *rep, char *errmsg, size_t cap)
{
    struct rguard_wal_options wal = {.size = sizeof wal,
                                     .node_id = rep->opt.id,
                                     .segment_bytes = rep->opt.wal_segment_bytes,
                                     .max_record_bytes = rep->opt.max_entry_bytes,
                                     .backend = rep->opt.wal_backend};
    rep->wal_report.size = sizeof rep->wal_report;
    int rv = rep->seams.open_log(rep->seams.user, rep->opt.dir, &wal, &rep->wal, &rep->wal_report);
    if (rv != 0) {
        rv = open_mended(rep, wal, rv);
    }
    rguard_trace(RGUARD_TRACE_WAL_VERIFIED, rep->wal_report.term, rep->wal_report.last_index,
                 rep->wal_report.verdict, rep->wal_report.last_index);
    if (rv != 0) {
        const char *why = rep->wal_report.message;
        size_t n = strlen(rep->opt.dir);
        if (strncmp(why, rep->opt.dir, n) == 0 && why[n] == ':') {
            return fail(errmsg, cap, rv, "%s", why); /* it names the directory */
        }
        return fail(errmsg, cap, rv, "%s: %s", rep->opt.dir,
                    why[0] != '\0' ? why : rguard_strerror(rv));
    }
    if (rep->wal_report.message[0] != '\0') {
        rguard__replica_log(rep, RGUARD_LOG_WARN, "log: %s: %s",
                            rguard_wal_verdict_name(rep->wal_report.verdict),
                            rep->wal_report.message);
    }
    rguard__identity_open(rep);
    rv = open_disk(rep);
    if (rv != 0) {
        return fail(errmsg, cap, rv, "%s: %s", rep->opt.dir, rguard_strerror(rv));
    }
    return 0;
}

static int open_channel(rguard_replica *rep, char *errmsg, size_t cap)
{
    struct rguard_channel_config config = {
        .id = rep->opt.id,
        .nonce = rep->nonce,
        .address = rep->opt.address,
        .announce = rep->opt.announce,
        .max_frame = rep->opt.max_entry_bytes + RGUARD_FRAME_CHUNK + (1u << 20),
        .max_snapshot = MAX_SNAPSHOT,
        .events = {.user = rep,
                   .frame = rguard__io_frame,
                   .notice = rguard__handover_notice,
                   .stranger = rguard__founding_stranger,
                   .link = rguard__io_link,
                   .timer = rguard__turn_timer,
                   .readable = rguard__turn_readable,
                   .log = on_channel_log}};
    int rv = rep->seams.open_channel(rep->seams.user, &config, &rep->channel);
    if (rv == RGUARD_EREFUSED) {
        return fail(errmsg, cap, rv,
                    "raft address %s is not a loopback one; frames carry no MAC yet",
                    rep->opt.address);
    }
    if (rv != 0) {
        return fail(errmsg, cap, rv, "raft address %s: %s", rep->opt.address, rguard_strerror(rv));
    }
    rep->net = rep->channel->ops;
    rep->net->cluster(rep->channel, rep->identity.member.cluster, 0);
    return 0;
}

static void close_guard(rguard_replica *rep)
{
    rguard__images_close(rep);
    rguard_window_destroy(rep->window);
    rguard_guard_fini();
}

static int open_guard(rguard_replica *rep, char *errmsg, size_t cap)
{
    struct rguard_guard_options guard = {.size = sizeof guard,
                                         .keep_signals = rep->opt.keep_signals};
    int rv = rguard_guard_init(&guard);
    if (rv != 0) {
        return fail(errmsg, cap, rv, "fault trap: %s", rguard_strerror(rv));
    }
    if (rep->engine.n_arenas > 0) {
        struct rguard_window_options window = {
            .size = sizeof window, .arenas = rep->engine.arenas, .n_arenas = rep->engine.n_arenas};
        rv = rguard_window_create(&window, &rep->window);
        if (rv != 0) {
            rguard_guard_fini();
            return fail(errmsg, cap, rv, "window over the engine's arenas: %s",
                        rguard_strerror(rv));
        }
    }
    rv = rguard__images_open(rep);
    if (rv != 0) {
        close_guard(rep);
        return fail(errmsg, cap, rv, "images of the engine's arenas: %s", rguard_strerror(rv));
    }
    return 0;
}

static void configure_raft(rguard_replica *rep)
{
    struct raft *r = rep->raft;
    r->data = rep;
    raft_set_election_timeout(r, rep->opt.election_ms);
    raft_set_heartbeat_timeout(r, rep->opt.heartbeat_ms);
    rguard__compaction_rest(rep);
    raft_set_snapshot_trailing(r, UINT_MAX); /* compaction.c drops entries, a few at a time */
    raft_set_install_snapshot_timeout(r, RGUARD_INSTALL_MS);
    raft_set_pre_vote(r, true);
}

/* ---- the operating system -------------------------------------------------------------------- */

/* May stand in a directory that has no log yet: what the file system puts there, and what a first
 * start that was cut short has left, or a log that somebody took away. */
static bool may_precede_a_log(const char *name)
{
    static const char *const exact[] = {".", "..", "lost+found", "lock", "poison", "repair"};
    static const char *const begin[] = {"tmp-", "snapshot-", "quarantine-"};
    for (size_t i = 0; i < sizeof exact / sizeof exact[0]; i++) {
        if (strcmp(name, exact[i]) == 0) {
            return true;
        }
    }
    for (size_t i = 0; i < sizeof begin / sizeof begin[0]; i++) {
        if (strncmp(name, begin[i], strlen(begin[i])) == 0) {
            return true;
        }
    }
    return false;
}

/* Nobody means to begin a node among other files: the directory was named wrongly. Beside a log that
 * is there they are none of our business. @name: one of them. */
static bool is_somebody_elses(const char *dir, char name[64])
{
    DIR *d = opendir(dir);
    bool log = false;
    name[0] = '\0';
    for (const struct dirent *e; d != NULL && (e = readdir(d)) != NULL;) {
        size_t len = strlen(e->d_name);
        log = log || strcmp(e->d_name, "meta") == 0 ||
              (len > 4 && strcmp(e->d_name + len - 4, ".wal") == 0);
        if (!may_precede_a_log(e->d_name)) {
            snprintf(name, 64, "%.63s", e->d_name);
        }
    }
    if (d != NULL) {
        closedir(d);
    }
    return !log && name[0] != '\0';
}

static int real_log(void *user, const char *dir, const struct rguard_wal_options *options,
                    rguard_wal **out, struct rguard_wal_report *report)
{
    char name[64];
    (void)user;
    if (is_somebody_elses(dir, name)) {
        snprintf(report->message, sizeof report->message,
                 "has no log, but other files (%s): a new node needs an empty directory", name);
        return RGUARD_EFOREIGN;
    }
    return rguard_wal_open(dir, options, out, report);
}

static int real_disk(void *user, const char *dir, struct rguard_disk **out)
{
    (void)user;
    return rguard__disk_open(dir, "sync", out);
}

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

int rguard_replica_open(const struct rguard_replica_options *options, rguard_replica **out,
                        char *errmsg, size_t errmsg_cap)
{
    const struct rguard_seams real = {.user = options->loop,
                                      .open_log = real_log,
                                      .open_disk = real_disk,
                                      .open_channel = real_channel,
                                      .nonce = real_nonce};
    return options->loop == NULL
               ? fail(errmsg, errmsg_cap, -EINVAL, "option missing or wrong: loop")
               : rguard__replica_open(options, &real, out, errmsg, errmsg_cap);
}

static void free_lists(rguard_replica *rep);

int rguard__replica_open(const struct rguard_replica_options *given,
                         const struct rguard_seams *seams, rguard_replica **out, char *errmsg,
                         size_t errmsg_cap)
{
    struct rguard_replica_options o = {0}, *options = &o;
    struct rguard_engine engine = {0};
    int rv = take_options(&o, &engine, given, errmsg, errmsg_cap);
    if (rv == 0) {
        rv = check_options(options, errmsg, errmsg_cap);
    }
    if (rv == 0) {
        rv = check_libraft(errmsg, errmsg_cap);
    }
    if (rv != 0) {
        return rv;
    }
    rguard_replica *rep = calloc(1, sizeof *rep);
    if (rep == NULL) {
        return -ENOMEM;
    }
    copy_options(rep, options);
    rep->seams = *seams;
    rep->digests = calloc(RGUARD_DIGEST_RING, sizeof *rep->digests);
    if (rep->digests == NULL || rep->seams.nonce(rep->seams.user, &rep->nonce) != 0) {
        rv = fail(errmsg, errmsg_cap, -ENOMEM, "out of memory or of randomness");
        goto err;
    }
    rep->nonce &= ~UINT64_C(1); /* odd ones are of the first release (contacts.c) */
    rep->nonce |= 2;            /* 0 means: not connected */
    if (!rep->opt.keep_sigpipe) {
        signal(SIGPIPE, SIG_IGN); /* D7 */
    }
    rv = open_guard(rep, errmsg, errmsg_cap);
    if (rv != 0) {
        goto err;
    }
    rv = open_storage(rep, errmsg, errmsg_cap);
    if (rv != 0) {
        goto err_after_guard;
    }
    rv = rguard__handover_open(rep);
    if (rv != 0) {
        fail(errmsg, errmsg_cap, rv, "notice page: %s", rguard_strerror(rv));
        goto err_after_guard;
    }
    rv = open_channel(rep, errmsg, errmsg_cap);
    if (rv != 0) {
        goto err_after_handover;
    }
    rguard__io_init(rep);
    rguard__fsm_init(rep);
    rv = raft_init(rep->raft, &rep->io, &rep->fsm, rep->opt.id, rep->opt.address);
    if (rv != 0) {
        rv = fail(errmsg, errmsg_cap, -ENOMEM, "raft_init: %s", raft_strerror(rv));
        rep->net->close(rep->channel, NULL, NULL);
        goto err_after_handover;
    }
    configure_raft(rep);
    say_backend(rep);
    rguard_trace(RGUARD_TRACE_START, 0, 0, rep->opt.id, 0);
    *out = rep;
    return 0;

err_after_handover:
    rguard__handover_close(rep);
err_after_guard:
    rguard_wal_close(rep->wal);
    close_guard(rep);
err:
    free_lists(rep);
    return rv;
}

/* ---- start ----------------------------------------------------------------------------------- */

static int by_id(const void *a, const void *b)
{
    const struct rguard_peer *x = a, *y = b;
    return (x->id > y->id) - (x->id < y->id);
}

/* Every founder writes the first entry by itself: in one order, whatever the options say. */
static int bootstrap(rguard_replica *rep)
{
    struct raft_configuration conf;
    struct rguard_peer peers[RGUARD_CHANNEL_MAX_PEERS];
    size_t n = rep->opt.n_peers;
    memcpy(peers, rep->opt.peers, n * sizeof *peers);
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

static const char *address_in(const struct raft_configuration *conf, uint64_t id)
{
    for (unsigned i = 0; i < conf->n; i++) {
        if (conf->servers[i].id == id) {
            return conf->servers[i].address;
        }
    }
    return NULL;
}

/* The configuration in the log decides. A node that listens elsewhere would wait for ever to be called;
 * other differences are worth a line. */
static int compare_addresses(rguard_replica *rep, char *errmsg, size_t cap)
{
    const struct raft_configuration *conf = &rep->raft->configuration;
    const char *own = address_in(conf, rep->opt.id);
    if (conf->n == 0) {
        rguard__replica_log(
            rep, RGUARD_LOG_WARN,
            "%s is empty: this node waits for a leader that knows it, and has no vote until it "
            "has everything",
            rep->opt.dir);
        return 0;
    }
    if (own != NULL && strcmp(own, rep->opt.address) != 0) {
        return fail(errmsg, cap, RGUARD_EREFUSED,
                    "own address is %s, but the cluster in %s knows this node as %s",
                    rep->opt.address, rep->opt.dir, own);
    }
    for (size_t i = 0; i < rep->opt.n_peers; i++) {
        const char *known = address_in(conf, rep->peers[i].id);
        if (known == NULL || strcmp(known, rep->peers[i].address) != 0) {
            rguard__replica_log(rep, RGUARD_LOG_WARN,
                                "peer %llu is given as %s, but the cluster knows %s; that decides",
                                (unsigned long long)rep->peers[i].id, rep->peers[i].address,
                                known != NULL ? known : "no such node");
        }
    }
    return 0;
}

static void log_recovery(rguard_replica *rep, uint64_t began_ms)
{
    const struct raft *r = rep->raft;
    rguard__replica_log(
        rep, RGUARD_LOG_INFO,
        "recovered in %llu ms: term %llu, snapshot at %llu, log %llu..%llu verified",
        (unsigned long long)(rep->net->now_ms(rep->channel) - began_ms), r->current_term,
        r->log.snapshot.last_index, (unsigned long long)rguard_wal_first_index(rep->wal),
        (unsigned long long)rguard_wal_last_index(rep->wal));
}

static int take_part(rguard_replica *rep, bool found, char *errmsg, size_t errmsg_cap)
{
    uint64_t began_ms = rep->net->now_ms(rep->channel);
    int rv = found ? bootstrap(rep) : 0;
    if (rv != 0) {
        return fail(errmsg, errmsg_cap, -EIO, "bootstrap: %s", raft_strerror(rv));
    }
    rep->digest = rep->engine.digest != NULL ? rep->engine.digest(rep->engine.user) : 0;
    rv = raft_start(rep->raft);
    if (rv != 0 && rep->ladder == RGUARD_LADDER_POISONED) {
        return fail(errmsg, errmsg_cap, -EIO,
                    "entry %llu fails in the engine each time; the log is intact; mend the engine, "
                    "then start again",
                    (unsigned long long)rep->retry_index);
    }
    if (rv != 0) {
        return fail(errmsg, errmsg_cap, rv == RAFT_CORRUPT ? RGUARD_ECORRUPT : -EIO,
                    "raft_start: %s: %s", raft_strerror(rv), raft_errmsg(rep->raft));
    }
    rguard__log_unbatch(rep->raft);
    rv = compare_addresses(rep, errmsg, errmsg_cap);
    if (rv != 0) {
        return rv;
    }
    log_recovery(rep, began_ms);
    rguard_trace(RGUARD_TRACE_ROLLED_BACK, rep->raft->current_term, rep->raft->last_applied,
                 rep->digest, 3);
    rep->started = true;
    rep->seen_role = RAFT_UNAVAILABLE;
    rguard__turn_begin(rep);
    if (rguard__cure_lone_start(rep)) {
        rguard__turn_tick(rep); /* a lone voter leads when this function returns */
    }
    rguard__turn_end(rep);
    return 0;
}

void rguard__replica_take_part(rguard_replica *rep, bool found)
{
    char why[256] = "";
    if (take_part(rep, found, why, sizeof why) != 0) {
        rguard__replica_log(rep, RGUARD_LOG_ERROR, "%s", why);
        rguard__replica_die(rep, "it cannot take part");
    }
}

int rguard_replica_start(rguard_replica *rep, char *errmsg, size_t errmsg_cap)
{
    if (rep->started || rep->asking || rep->closing) {
        return fail(errmsg, errmsg_cap, RGUARD_ESTATE, "already started");
    }
    if (!rguard__must_ask(rep)) {
        bool empty = rguard_wal_last_index(rep->wal) == 0 && rguard__is_fresh(rep);
        return take_part(rep, empty, errmsg, errmsg_cap);
    }
    if (rep->opt.n_peers == 0) { /* nobody to ask */
        rguard__identity_lose(rep);
        return take_part(rep, false, errmsg, errmsg_cap);
    }
    int rv = rguard__io_connect(rep);
    if (rv != 0) {
        return fail(errmsg, errmsg_cap, rv, "connections: %s", rguard_strerror(rv));
    }
    rguard__founding_begin(rep);
    return 0;
}

/* ---- close ----------------------------------------------------------------------------------- */

static void free_lists(rguard_replica *rep)
{
#define FREE_LIST(head)              \
    while (rep->head != NULL) {      \
        void *node = rep->head;      \
        rep->head = rep->head->next; \
        free(node);                  \
    }
    FREE_LIST(propose_free)
    FREE_LIST(read_free)
    FREE_LIST(append_free)
    FREE_LIST(sending_free)
#undef FREE_LIST
    if (rep->disk != NULL) {
        rep->disk->ops->destroy(rep->disk);
    }
    raft_configuration_close(&rep->base_conf);
    free(rep->out.bytes);
    free(rep->records);
    free(rep->digests);
    free(rep);
}

static void on_raft_closed(struct raft *r)
{
    rguard_replica *rep = r->data;
    void (*closed)(void *user) = rep->closed;
    void *user = rep->closed_user;
    rguard__reads_cancel(rep);
    if (rep->wal_close_status != 0) {
        rguard__replica_log(rep, RGUARD_LOG_ERROR, "the log was not closed cleanly: %s",
                            rguard_strerror(rep->wal_close_status));
    }
    rguard__handover_close(rep);
    close_guard(rep);
    rguard_trace(RGUARD_TRACE_STOP, 0, 0, 0, 0);
    free_lists(rep);
    if (closed != NULL) {
        closed(user);
    }
}

void rguard__replica_finish_close(rguard_replica *rep)
{
    if (!rep->ended) {
        rep->ended = true; /* before libraft tells the owners of requests, who may begin a turn */
        rguard__handover_follow(rep);
        raft_close(rep->raft, on_raft_closed);
    }
}

/* A leader tells its followers and waits, for half an election timeout at most, until one has taken
 * over: a planned restart then costs the clients milliseconds. */
void rguard_replica_close(rguard_replica *rep, void (*cb)(void *user), void *user)
{
    rguard__round_flush(rep);
    if (rep->closing) {
        return;
    }
    rep->closing = true;
    rep->closed = cb;
    rep->closed_user = user;
    if (rep->started && rep->raft->state == RAFT_LEADER && rguard__gasp(rep) > 0) {
        rep->net->arm(rep->channel, RGUARD_TIMER_HANDOVER, rep->opt.election_ms / 2);
        return;
    }
    if (rep->started) {
        rep->net->arm(rep->channel, RGUARD_TIMER_HANDOVER, 0); /* not from inside a turn */
    } else {
        rguard__replica_finish_close(rep);
    }
}
