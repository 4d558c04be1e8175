/* SPDX-License-Identifier: Apache-2.0 */
/* The overlays of this process, and how they report. A struct raft_io has no room for a pointer of
 * ours: `impl` is raft_uv's, and `data` is libraft's. */
#include "raftlog/uv_storage/overlay.h"

#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define LARGEST_ENTRY ((size_t)256 << 20) /* that the log can take */

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct rguard_overlay *all;

static void print(void *user, int level, const char *line)
{
    (void)user, (void)level;
    fprintf(stderr, "raftguard: %s\n", line);
}

static struct rguard_overlay **place_of(const struct raft_io *io)
{
    struct rguard_overlay **at = &all;
    while (*at != NULL && (*at)->io != io) {
        at = &(*at)->next;
    }
    return at;
}

struct rguard_overlay *rguard__overlay_new(struct raft_io *io, uv_loop_t *loop, const char *dir)
{
    /* A program need not close what it has never started. */
    struct rguard_overlay *o = rguard__overlay_of(io);
    if (o != NULL && !o->on_loop) {
        rguard__overlay_free(o);
    }
    o = malloc(sizeof *o);
    if (o == NULL) {
        return NULL;
    }
    *o = (struct rguard_overlay){
        .io = io,
        .stock = *io,
        .loop = loop,
        .node.opt = {.dir = o->dir, .max_entry_bytes = LARGEST_ENTRY, .log = print},
        .storage.node = &o->node,
        .users = 1};
    snprintf(o->dir, sizeof o->dir, "%s", dir);
    for (size_t n = strlen(o->dir); n > 1 && o->dir[n - 1] == '/'; n--) {
        o->dir[n - 1] = '\0';
    }
    pthread_mutex_lock(&lock);
    o->next = all;
    all = o;
    pthread_mutex_unlock(&lock);
    return o;
}

struct rguard_overlay *rguard__overlay_of(const struct raft_io *io)
{
    pthread_mutex_lock(&lock);
    struct rguard_overlay *o = *place_of(io);
    pthread_mutex_unlock(&lock);
    return o;
}

void rguard__overlay_free(struct rguard_overlay *o)
{
    pthread_mutex_lock(&lock);
    *place_of(o->io) = o->next;
    pthread_mutex_unlock(&lock);
    free(o);
}

static int in_librafts_terms(int rv)
{
    switch (rv) {
        case -ENOMEM:
            return RAFT_NOMEM;
        case -ENOSPC:
            return RAFT_NOSPACE;
        case -ENOENT:
            return RAFT_NOTFOUND;
        case -EACCES:
            return RAFT_UNAUTHORIZED;
        case -EINVAL:
        case -ENOTDIR:
            return RAFT_INVALID;
        case RGUARD_ETOOBIG:
            return RAFT_TOOBIG;
        case RGUARD_ECANCELED:
            return RAFT_CANCELED;
        case RGUARD_ECORRUPT:
        case RGUARD_ECHECKSUM:
        case RGUARD_ESUSPECT:
            return RAFT_CORRUPT;
        default:
            return RAFT_IOERR;
    }
}

int rguard__overlay_result(struct rguard_overlay *o, int rv, const char *doing)
{
    if (rv == 0) {
        return 0;
    }
    if (o->why[0] == '\0') {
        rguard__fail(o->why, sizeof o->why, rv, "%s: cannot %s: %s", o->dir, doing,
                     rguard_strerror(rv));
    }
    print(NULL, RGUARD_LOG_ERROR, o->why);
    rguard__fail(o->io->errmsg, sizeof o->io->errmsg, rv, "%s", o->why);
    o->why[0] = '\0';
    return in_librafts_terms(rv);
}

void rguard__overlay_insist(struct rguard_overlay *o, int rv, const char *doing)
{
    if (rguard__overlay_result(o, rv, doing) != 0) {
        abort();
    }
}

void rguard__overlay_stored(struct rguard_overlay *o, uint64_t index)
{
    const struct rguard_log_end end = {rguard__wal_term(o->node.wal, index), index};
    if (rguard__has_floor(&o->node) && rguard__floor_is_reached(&o->node, end)) {
        rguard__overlay_insist(o, rguard__floor_lift(&o->node), "note that the log is whole");
        rguard__say(&o->node, RGUARD_LOG_WARN, "log: whole again at entry %llu",
                    (unsigned long long)index);
    }
}
