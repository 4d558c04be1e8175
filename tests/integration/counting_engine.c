/* SPDX-License-Identifier: Apache-2.0 */
/* The engine of test_founding_data.py and test_existing_data.py. It is a count in the file "db",
 * together with the applied position, and a snapshot is a copy of that file. Its words are:
 *
 *     source, waits        RGUARD_FOUNDING_FROM_STATE, and RGUARD_FOUNDING_NEVER
 *     majority             RGUARD_FOUNDING_MAJORITY
 *     in_memory            it reads the file at the start, and never writes it
 *     silent               it does not report content that has no applied position
 *     says_empty           it reports a state without content as empty
 *     no_digest            it has no digest()
 *     stored_digest        its digest is N, whatever the content
 *     no_snapshots         it cannot save its state
 *     stamps               each snapshot has a time
 *     noise                each snapshot has 200 random bytes
 *     ages                 each snapshot says how often its database has been opened or loaded
 *     ticks                the first snapshot of the process has another time than all later ones
 *     no_space=N           the Nth snapshot of the process finds the disk full
 *     aborts_in_save=N     the Nth snapshot of the process crashes
 *     needs_commit         a snapshot fails unless a commit has come since the start and the last load
 *     killed_in_load=N     the process is killed after its Nth load
 *     foreign              it reports such content as another program's
 *     forgetful            it loses its commits with the process
 *     spoils_loads         a load at the start fails halfway, and the empty state cannot be loaded
 *     overruns             the end of a view damages the heap
 *     never_campaigns      its election timeout is ten minutes
 *     killed_after_load    the process is killed when it has loaded the leader's snapshot
 *     kill_at=FAILPOINT    the process is killed there
 *     seed=N               the digest of the empty state is N
 *     snapshot_every=N     the entries between two snapshots
 *
 * "now barrier" appends an entry that the engine never sees, and "now fault" is fatal. */
#include "front_end.h"

#include <errno.h>
#include <limits.h>
#include <raft.h>
#include <raftguard/failpoint.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>
#include <uv.h>

static struct database
{
    struct rguard_mark mark;
    uint64_t count;
} db;
static struct raft raft;
static bool has_committed;
static uint64_t age;

static int number(const char *prefix)
{
    return value_of(prefix) != NULL ? atoi(value_of(prefix)) : 0;
}

static struct database read_database(const char *path)
{
    struct database d = {.count = 0};
    FILE *f = fopen(path, "r");
    if (f != NULL && (fread(&d, sizeof d, 1, f) != 1 || fclose(f) != 0)) {
        abort();
    }
    return d;
}

static int write_database(const char *path, struct database d)
{
    char draft[PATH_MAX + 8];
    snprintf(draft, sizeof draft, "%s.new", path);
    FILE *f = fopen(draft, "w");
    const bool written = f != NULL && fwrite(&d, sizeof d, 1, f) == 1;
    return f != NULL && fclose(f) == 0 && written && rename(draft, path) == 0 ? 0 : -EIO;
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)cmd, (void)len, (void)result;
    db.count++;
    return 0;
}

static uint64_t digest_of(struct database d)
{
    return (has("stored_digest") ? 0 : d.count) + (uint64_t)number("seed=");
}

static uint64_t digest(void *user)
{
    (void)user;
    return digest_of(db);
}

static int commit(void *user, const struct rguard_mark *mark)
{
    (void)user;
    db.mark = *mark;
    has_committed = true;
    return has("forgetful") ? 0 : write_database("db", db);
}

static int durable(void *user, struct rguard_mark *mark)
{
    (void)user;
    *mark = db.mark;
    if (has("says_empty") && db.mark.index == 0 && db.count == 0) {
        return RGUARD_EEMPTY;
    }
    const int content = has("foreign") ? RGUARD_ENOTOURS : -ENOTEMPTY;
    return db.mark.index == 0 && db.count != 0 && !has("silent") ? content : 0;
}

static int view_open(void *user, uint64_t index, void **view)
{
    (void)user, (void)index;
    *view = malloc(sizeof db);
    return *view != NULL && memcpy(*view, &db, sizeof db) != NULL ? 0 : -ENOMEM;
}

static int view_files(void *user, void *view, const char *dir)
{
    static int saves;
    char path[PATH_MAX];
    (void)user;
    if (++saves == number("no_space=")) {
        return -ENOSPC;
    }
    if (saves == number("aborts_in_save=")) {
        abort();
    }
    if (has("needs_commit") && !has_committed) {
        return -ENOENT;
    }
    if (has("stamps") || has("ticks")) {
        snprintf(path, sizeof path, "%s/time", dir);
        (void)write_database(path,
                             (struct database){.count = has("ticks") ? saves > 1 : uv_hrtime()});
    }
    if (has("ages")) {
        snprintf(path, sizeof path, "%s/age", dir);
        (void)write_database(path, (struct database){.count = age});
    }
    for (int i = 0; has("noise") && i < 5; i++) {
        struct database noise;
        snprintf(path, sizeof path, "%s/noise%d", dir, i);
        arc4random_buf(&noise, sizeof noise);
        (void)write_database(path, noise);
    }
    snprintf(path, sizeof path, "%s/db", dir);
    return write_database(path, *(struct database *)view);
}

static void view_close(void *user, void *view)
{
    (void)user;
    free(view);
    if (has("overruns")) {
        static volatile char *volatile block;
        static volatile size_t bytes = 53;
        block = malloc(bytes);
        block[bytes] = 1;
    }
}

/* The files take the database's place as they are, with the applied position that they have. */
static int load(void *user, const struct rguard_load *what)
{
    static int loads;
    char path[PATH_MAX];
    (void)user;
    if (has("spoils_loads") && what->reason == RGUARD_LOAD_START) {
        db.count = 5000;
        return what->dir != NULL ? RGUARD_EPROTO : RGUARD_ENOTSUP;
    }
    snprintf(path, sizeof path, "%s/db", what->dir != NULL ? what->dir : "");
    db = what->dir != NULL ? read_database(path) : (struct database){.count = 0};
    snprintf(path, sizeof path, "%s/age", what->dir != NULL ? what->dir : "");
    age = what->dir != NULL ? read_database(path).count + 1 : 0;
    has_committed = false;
    int rv = has("in_memory") ? 0 : write_database("db", db);
    if ((has("killed_after_load") && what->reason == RGUARD_LOAD_LEADER) ||
        ++loads == number("killed_in_load=")) {
        raise(SIGKILL);
    }
    return rv;
}

static int digest_snapshot(void *user, const struct rguard_load *what, uint64_t *result)
{
    char path[PATH_MAX];
    (void)user;
    snprintf(path, sizeof path, "%s/db", what->dir);
    *result = digest_of(read_database(path));
    return 0;
}

static void barrier_applied(struct raft_barrier *request, int status)
{
    (void)request;
    answer(NULL, status == 0 ? 0 : RGUARD_ELOST, NULL, 0);
}

static int strike(const char *bug)
{
    static struct raft_barrier request;
    if (strcmp(bug, "barrier") == 0) {
        return raft_barrier(&raft, &request, barrier_applied) == 0 ? ANSWERS_LATER : RGUARD_ELOST;
    }
    if (strcmp(bug, "fault") == 0) {
        *(volatile char *)mmap(NULL, 1, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0) = 1;
    }
    return 0;
}

static uint64_t counted(void)
{
    return db.count;
}

static void configure(struct rguard_replica_options *o)
{
    static struct rguard_engine engine = {.size = sizeof engine,
                                          .apply = apply,
                                          .digest = digest,
                                          .view_open = view_open,
                                          .view_files = view_files,
                                          .view_close = view_close,
                                          .load = load,
                                          .digest_snapshot = digest_snapshot};
    engine.commit = has("in_memory") ? NULL : commit;
    engine.durable = has("in_memory") ? NULL : durable;
    engine.digest = has("no_digest") ? NULL : digest;
    if (has("no_snapshots")) {
        engine.view_open = NULL;
        engine.view_files = NULL;
        engine.view_close = NULL;
    }
    o->engine = &engine;
    o->raft = &raft;
    o->election_ms = has("never_campaigns") ? 600000 : 80;
    o->heartbeat_ms = 10;
    o->snapshot_threshold = (unsigned)number("snapshot_every=");
    o->snapshot_trailing = 1;
    o->max_entry_bytes = 1 << 16;
    o->founding = has("source")     ? RGUARD_FOUNDING_FROM_STATE
                  : has("majority") ? RGUARD_FOUNDING_MAJORITY
                  : has("waits")    ? RGUARD_FOUNDING_NEVER
                                    : RGUARD_FOUNDING_AUTO;
    o->policy = RGUARD_POLICY_ALWAYS_ABORT;
    db = read_database("db");
    age = access("db", F_OK) == 0;
    if (value_of("kill_at=") != NULL && rguard_fp_set(value_of("kill_at="), "kill", NULL) != 0) {
        exit(1);
    }
}

const struct node_engine node_engine = {.configure = configure, .count = counted, .strike = strike};
