/* SPDX-License-Identifier: Apache-2.0 */
/* The baseline for measurements: the object files of examples/sqlite, on glibc's heap and stock libraft
 * with raft_uv. The linker's --wrap sends their calls of the service here, and these go on to the
 * backend that is the baseline of rguard-kv too. It keeps nobody's data safe. */
#include <errno.h>
#include <raftguard/service.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/uio.h>

#include "raftlog/tool/kv/backend/backend.h"
#include "raftlog/tool/kv/support/log.h"

typeof(rguard_service_open) __wrap_rguard_service_open;
typeof(rguard_service_close) __wrap_rguard_service_close;
typeof(rguard_service_call) __wrap_rguard_service_call;
typeof(rguard_submit_versioned_async) __wrap_rguard_submit_versioned_async;
typeof(rguard_query_async) __wrap_rguard_query_async;
typeof(rguard_replica_info) __wrap_rguard_replica_info;
typeof(rguard_replica_metrics) __wrap_rguard_replica_metrics;
typeof(rguard_replica_read) __wrap_rguard_replica_read;
typeof(rguard_stream_read) __wrap_rguard_stream_read;

/* This is a command or a query that waits for libraft. */
struct order
{
    rguard_result_cb copy;
    rguard_query_cb body;
    rguard_done_cb done;
    void *user;
    size_t len;
    char bytes[];
};

static struct rguard_replica_options given;
static struct kv_store store;
static struct kv_backend *backend;

void kv_log(int level, const char *fmt, ...)
{
    char line[512];
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(line, sizeof line, fmt, ap);
    va_end(ap);
    given.log(given.log_user, level, line);
}

/* raft_uv garbles entries whose length is no multiple of 8. So a command is padded with 1 to 8
 * bytes, each of which holds their number. */
static int apply_padded(void *user, uint64_t index, const void *entry, size_t len, void **result)
{
    const unsigned char *bytes = entry;
    return given.engine->apply(user, index, entry, len - bytes[len - 1], result);
}

/* libraft has a snapshot in one buffer. The engine reads it as a stream, which here is a pointer to
 * the part that is left. */
int __wrap_rguard_stream_read(rguard_stream *in, void *buf, size_t len)
{
    struct iovec *rest = (void *)in;
    if (len > rest->iov_len) {
        return RGUARD_ECORRUPT;
    }
    memcpy(buf, rest->iov_base, len);
    *rest = (struct iovec){(char *)rest->iov_base + len, rest->iov_len - len};
    return 0;
}

static int restore_by_load(void *user, const void *data, size_t len)
{
    struct iovec rest = {(void *)(uintptr_t)data, len};
    const struct rguard_load what = {.size = sizeof what, .bytes = len, .stream = (void *)&rest};
    return given.engine->load(user, &what);
}

int __wrap_rguard_service_open(const struct rguard_replica_options *o, rguard_service **out,
                               char *errmsg, size_t errmsg_cap)
{
    if (o->bind != NULL || o->key_file != NULL || o->repair != 0) {
        snprintf(errmsg, errmsg_cap, "stock libraft has no --bind, --key-file or --repair");
        return -EINVAL;
    }
    signal(SIGPIPE, SIG_IGN);
    given = *o;
    store.engine = *o->engine;
    store.engine.apply = apply_padded;
    store.engine.restore = restore_by_load;
    *out = NULL;
    const struct kv_backend_options options = {
        .loop = given.loop,
        .store = &store,
        .dir = given.dir,
        .id = given.id,
        .address = given.address,
        .announce = given.announce,
        .peers = given.peers,
        .n_peers = given.n_peers,
        .election_ms = given.election_ms != 0 ? given.election_ms : 1000,
        .heartbeat_ms = given.heartbeat_ms != 0 ? given.heartbeat_ms : 100,
        .snapshot_threshold = given.snapshot_threshold};
    return kv_backend_bare.open(&options, &backend, errmsg, errmsg_cap);
}

static void on_closed(void *user)
{
    (void)user;
    exit(0);
}

void __wrap_rguard_service_close(rguard_service *svc)
{
    (void)svc;
    kv_backend_bare.close(backend, on_closed, NULL);
}

int __wrap_rguard_service_call(rguard_service *svc, rguard_call_cb call, void *user)
{
    (void)svc;
    return call(user, NULL);
}

int __wrap_rguard_replica_info(rguard_replica *rep, struct rguard_replica_info *info)
{
    (void)rep;
    struct kv_backend_info i;
    kv_backend_bare.info(backend, &i);
    /* libraft does not tell which peers are connected, so all are taken to be. */
    *info = (struct rguard_replica_info){.size = info->size,
                                         .role = i.role,
                                         .term = i.term,
                                         .applied_index = i.applied_index,
                                         .digest = store.engine.digest(store.engine.user),
                                         .leader_announce = i.leader_announce,
                                         .peers_connected = (unsigned)given.n_peers - 1};
    return 0;
}

int __wrap_rguard_replica_metrics(rguard_replica *rep, char *buf, size_t cap)
{
    (void)rep;
    return snprintf(buf, cap, "\n");
}

int __wrap_rguard_replica_read(rguard_replica *rep, int (*body)(void *user), void *user)
{
    (void)rep;
    return body(user);
}

/* ---- commands and queries -------------------------------------------------------------------- */

/* Returns an order with a copy of the @len bytes at @data, and room for their padding, or NULL. */
static struct order *new_order(const void *data, size_t len, rguard_done_cb done, void *user)
{
    struct order *o = malloc(sizeof *o + len + 8);
    if (o != NULL) {
        *o = (struct order){.done = done, .user = user, .len = len};
        memcpy(o->bytes, data, len);
    }
    return o;
}

static void on_applied(void *order, int status, void *result, uint64_t index)
{
    struct order *o = order;
    (void)index;
    if (status == 0) {
        o->copy(o->user, result);
    }
    o->done(o->user, status);
    free(o);
}

/* All nodes here have the same engine, and there are neither retries nor deadlines. */
int __wrap_rguard_submit_versioned_async(rguard_service *svc, uint64_t version, const void *cmd,
                                         size_t len, uint32_t timeout_ms, rguard_result_cb copy,
                                         rguard_done_cb done, void *user)
{
    (void)svc, (void)version, (void)timeout_ms;
    const size_t padding = 8 - len % 8;
    struct order *o = new_order(cmd, len, done, user);
    if (o == NULL) {
        return -ENOMEM;
    }
    o->copy = copy;
    memset(o->bytes + len, (int)padding, padding);
    const int rc = kv_backend_bare.propose(backend, o->bytes, len + padding, on_applied, o);
    if (rc != 0) {
        free(o);
    }
    return rc;
}

static void on_readable(void *order, int status)
{
    struct order *o = order;
    o->done(o->user, status == 0 ? o->body(o->user, o->bytes, o->len) : status);
    free(o);
}

int __wrap_rguard_query_async(rguard_service *svc, const void *query, size_t len,
                              uint32_t timeout_ms, rguard_query_cb body, rguard_done_cb done,
                              void *user)
{
    (void)svc, (void)timeout_ms;
    struct order *o = new_order(query, len, done, user);
    if (o == NULL) {
        return -ENOMEM;
    }
    o->body = body;
    const int rc = kv_backend_bare.read(backend, on_readable, o);
    if (rc != 0) {
        free(o);
    }
    return rc;
}
