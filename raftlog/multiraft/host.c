/* SPDX-License-Identifier: Apache-2.0 */
/* A host's life: options, directory, sockets. After a failure nothing is left open. */
#include "raftlog/multiraft/hosting.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/random.h>

#define FIRST_OPTIONS   (offsetof(struct rguard_host_options, log_user) + sizeof(void *))
#define GROUP_LOG_BYTES (256u << 10)
#define LARGEST_RECORD  (256u << 20) /* of any log */

/* ---- options --------------------------------------------------------------------------------- */

static int check_options(const struct rguard_host_options *o, char *errmsg, size_t cap)
{
#define NEEDED(name, test)                                                           \
    if (!(test)) {                                                                   \
        return rguard__fail(errmsg, cap, -EINVAL, "option missing or wrong: " name); \
    }
    NEEDED("loop", o->loop != NULL)
    NEEDED("dir", o->dir != NULL && strlen(o->dir) < PATH_MAX / 2)
    NEEDED("id", o->id != 0)
    NEEDED("address", o->address != NULL && strlen(o->address) < RGUARD_MAX_ADDRESS)
    NEEDED("announce", o->announce == NULL || strlen(o->announce) < RGUARD_MAX_ADDRESS)
    NEEDED("heartbeat_ms must be below election_ms", o->heartbeat_ms < o->election_ms)
    NEEDED("max_entry_bytes", o->max_entry_bytes <= LARGEST_RECORD - RGUARD_LANE_OVERHEAD)
    NEEDED("cert_file, cert_key_file and ca_file go together",
           (o->cert_file == NULL) == (o->cert_key_file == NULL) &&
               (o->cert_file == NULL) == (o->ca_file == NULL))
    NEEDED("either key_file or cert_file", o->key_file == NULL || o->cert_file == NULL)
#undef NEEDED
    return 0;
}

static int take_options(rguard_host *h, const struct rguard_host_options *given, char *errmsg,
                        size_t cap)
{
    struct rguard_host_options *o = &h->opt;
    int rv = rguard__take_struct(o, sizeof *o, given, FIRST_OPTIONS);
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv,
                            "options: a wrong size, or a field of a later release");
    }
    o->election_ms = o->election_ms != 0 ? o->election_ms : RGUARD_ELECTION_MS;
    o->heartbeat_ms = o->heartbeat_ms != 0 ? o->heartbeat_ms : RGUARD_HEARTBEAT_MS;
    o->max_entry_bytes = o->max_entry_bytes != 0 ? o->max_entry_bytes : RGUARD_ENTRY_BYTES;
    o->group_log_bytes = o->group_log_bytes != 0 ? o->group_log_bytes : GROUP_LOG_BYTES;
    /* The trunk takes any length: it copies what was written under other options. */
    h->node.opt = (struct rguard_replica_options){.dir = h->log_dir,
                                                  .loop = o->loop,
                                                  .election_ms = o->election_ms,
                                                  .watch = o->watch,
                                                  .stall_ms = o->stall_ms,
                                                  .id = o->id,
                                                  .max_entry_bytes = LARGEST_RECORD,
                                                  .wal_backend = o->wal_backend,
                                                  .wal_segment_bytes = o->wal_segment_bytes,
                                                  .log = o->log,
                                                  .log_user = o->log_user};
    return check_options(o, errmsg, cap);
}

/* ---- opening --------------------------------------------------------------------------------- */

static void on_readable(void *host)
{
    rguard__pass_soon(host);
}

static void on_log(void *host, int level, const char *line)
{
    const rguard_host *h = host;
    rguard__say(&h->node, level, "%s", line);
}

static int open_channel(rguard_host *h, char *errmsg, size_t cap)
{
    const struct rguard_host_options *o = &h->opt;
    struct rguard_node *node = &h->node;
    if (getrandom(&node->nonce, sizeof node->nonce, 0) != (ssize_t)sizeof node->nonce) {
        return rguard__fail(errmsg, cap, -EIO, "out of randomness");
    }
    node->nonce = (node->nonce & ~UINT64_C(1)) | 2; /* as a replica's */
    struct rguard_channel_config config = {
        .id = o->id,
        .nonce = node->nonce,
        .address = o->address,
        .announce = o->announce,
        .max_frame = rguard__outbox_limit(h),
        .events = rguard__inbox_events(h),
        .bind = o->bind,
        .tls = {o->key_file, o->cert_file, o->cert_key_file, o->ca_file},
        .timeout_ms = 5 * MAX(o->election_ms, 1000),
        .max_retry_ms = MIN(o->election_ms, 1000) / 2,
        .errmsg = errmsg,
        .errmsg_cap = cap};
    config.events.timer = rguard__host_timer;
    config.events.readable = on_readable;
    config.events.log = on_log;
    int rv = rguard__channel_uv(o->loop, &config, &node->channel);
    if (rv != 0) {
        return rv;
    }
    node->net = node->channel->ops;
    rv = node->net->watch(node->channel, rguard_wal_fd(node->wal));
    rv = rv != 0 ? rv : node->net->start(node->channel);
    if (rv != 0) {
        node->net->close(node->channel, NULL, NULL);
        return rguard__fail(errmsg, cap, rv, "connections: %s", rguard_strerror(rv));
    }
    return 0;
}

static int open_parts(rguard_host *h, char *errmsg, size_t cap)
{
    int rv = rguard__host_notice_open(h);
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv, "notice page: %s", rguard_strerror(rv));
    }
    rv = rguard__directory_open(h, errmsg, cap);
    return rv != 0 ? rv : open_channel(h, errmsg, cap);
}

int rguard_host_open(const struct rguard_host_options *options, rguard_host **out, char *errmsg,
                     size_t errmsg_cap)
{
    rguard_host *h = calloc(1, sizeof *h);
    if (h == NULL) {
        return rguard__fail(errmsg, errmsg_cap, -ENOMEM, "out of memory");
    }
    rguard__roster_init(h);
    int rv = take_options(h, options, errmsg, errmsg_cap);
    rv = rv != 0 ? rv : open_parts(h, errmsg, errmsg_cap);
    if (rv != 0) {
        rguard__host_notice_close(h);
        rguard__directory_close(h);
        free(h);
        return rv;
    }
    rguard__watch_open(&h->node, rguard__host_stalled, h);
    uv_idle_init(h->opt.loop, &h->idle);
    h->idle.data = h;
    h->pass = rguard__host_pass;
    rguard__arm(&h->node, RGUARD_TIMER_TICK, h->opt.heartbeat_ms);
    *out = h;
    return 0;
}

/* ---- closing --------------------------------------------------------------------------------- */

static void on_channel_closed(void *host)
{
    rguard_host *h = host;
    void (*closed)(void *user) = h->closed;
    void *user = h->closed_user;
    rguard__directory_close(h);
    free(h);
    if (closed != NULL) {
        closed(user);
    }
}

static void on_idle_closed(uv_handle_t *idle)
{
    rguard_host *h = idle->data;
    FOR_EACH_NEIGHBOUR (n, h) {
        n->up = false;
        rguard__outbox_flush(n);
    }
    rguard__host_notice_close(h); /* before its descriptors go */
    h->node.net->close(h->node.channel, on_channel_closed, h);
}

int rguard_host_close(rguard_host *h, void (*cb)(void *user), void *user)
{
    if (h->node.closing || h->n_groups > 0) {
        return h->node.closing ? RGUARD_ESTATE : RGUARD_EBUSY;
    }
    h->node.closing = true;
    h->closed = cb;
    h->closed_user = user;
    rguard__watch_close(&h->node);
    uv_close((uv_handle_t *)&h->idle, on_idle_closed);
    return 0;
}

/* ---- a look inside --------------------------------------------------------------------------- */

int rguard_host_info(const rguard_host *h, struct rguard_host_info *out)
{
    struct rguard_wal_stats log = {.size = sizeof log};
    if (out->size < sizeof out->size) {
        return -EINVAL;
    }
    (void)rguard_wal_stats(h->node.wal, &log);
    const struct rguard_host_info info = {
        .size = MIN(out->size, sizeof info),
        .groups = h->n_groups,
        .resting = h->n_resting,
        .hosts_connected = h->node.net->connected(h->node.channel),
        .log_syncs = log.batches,
        .log_bytes = log.bytes,
        .notices_ignored = h->notices_ignored,
        .stalls = h->stalls};
    memcpy(out, &info, info.size);
    return 0;
}
