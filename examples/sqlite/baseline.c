/* SPDX-License-Identifier: Apache-2.0 */
/* The baseline for measurements: the same object files of engine and test library, on glibc's heap and
 * stock libraft with raft_uv. The linker's --wrap sends their calls of the replica here, and these
 * go on to the backend that is the baseline of rguard-kv too. It keeps nobody's data safe. */
#include <errno.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/uio.h>

#include "raftlog/tool/kv/backend/backend.h"
#include "raftlog/tool/kv/support/log.h"

__typeof__(rguard_replica_open) __wrap_rguard_replica_open;
__typeof__(rguard_replica_start) __wrap_rguard_replica_start;
__typeof__(rguard_replica_close) __wrap_rguard_replica_close;
__typeof__(rguard_replica_info) __wrap_rguard_replica_info;
__typeof__(rguard_replica_query) __wrap_rguard_replica_query;
__typeof__(rguard_read_barrier) __wrap_rguard_read_barrier;
__typeof__(rguard_propose) __wrap_rguard_propose;
__typeof__(rguard_propose_once) __wrap_rguard_propose_once;
__typeof__(rguard_stream_read) __wrap_rguard_stream_read;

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

int __wrap_rguard_replica_open(const struct rguard_replica_options *options, rguard_replica **out,
                               char *errmsg, size_t errmsg_cap)
{
    if (options->bind != NULL || options->key_file != NULL || options->repair != 0) {
        snprintf(errmsg, errmsg_cap, "stock libraft has no --bind, --key-file or --repair");
        return -EINVAL;
    }
    signal(SIGPIPE, SIG_IGN);
    given = *options;
    store.engine = *options->engine;
    store.engine.apply = apply_padded;
    store.engine.restore = restore_by_load;
    *out = NULL;
    return 0;
}

int __wrap_rguard_replica_start(rguard_replica *rep, char *errmsg, size_t errmsg_cap)
{
    (void)rep;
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

void __wrap_rguard_replica_close(rguard_replica *rep, void (*cb)(void *user), void *user)
{
    (void)rep;
    kv_backend_bare.close(backend, cb, user);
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

int __wrap_rguard_replica_query(rguard_replica *rep, const void *query, size_t len,
                                int (*body)(void *user), void *user)
{
    (void)rep, (void)query, (void)len;
    return body(user);
}

int __wrap_rguard_read_barrier(rguard_replica *rep, rguard_read_cb cb, void *user)
{
    (void)rep;
    return kv_backend_bare.read(backend, cb, user);
}

int __wrap_rguard_propose(rguard_replica *rep, const void *cmd, size_t len, rguard_propose_cb cb,
                          void *user)
{
    (void)rep;
    const size_t padding = 8 - len % 8;
    char *entry = malloc(len + padding);
    if (entry == NULL) {
        return -ENOMEM;
    }
    memcpy(entry, cmd, len);
    memset(entry + len, (int)padding, padding);
    int rc = kv_backend_bare.propose(backend, entry, len + padding, cb, user);
    free(entry);
    return rc;
}

/* The test library calls this only to name the engine's version, which all nodes here share. */
int __wrap_rguard_propose_once(rguard_replica *rep, const struct rguard_once *once, const void *cmd,
                               size_t len, rguard_propose_cb cb, void *user)
{
    (void)once;
    return __wrap_rguard_propose(rep, cmd, len, cb, user);
}
