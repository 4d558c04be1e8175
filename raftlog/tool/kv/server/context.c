/* SPDX-License-Identifier: Apache-2.0 */

/* Encodes and proposes entries, and turns the backend's errors into replies.
 *
 * Errors tell a client what it may conclude:
 *     -MOVED SLOT HOST:PORT not carried out; that node leads
 *     -CLUSTERDOWN ...      not carried out; no leader is known, or this replica cannot serve
 *     -REJECTED entry N ... not carried out; it made the engine fail, and the cluster skipped it
 *     -BUSY ...             not carried out; try again
 *     -ERR, -OOM ...        not carried out, and will not be
 *     -EVICTED, -NOANSWER   ONCE: not carried out now; an earlier try may have been
 *     -UNKNOWN outcome ...  a write that may or may not take effect */

#include "context.h"

#include "raftlog/main/address.h"

#include <errno.h>
#include <inttypes.h>
#include <string.h>
#include <sys/param.h>

struct kv_backend_info kv_info(const struct kv_context *ctx)
{
    struct kv_backend_info info = {0};
    if (ctx->backend != NULL) {
        ctx->ops->info(ctx->backend, &info);
    }
    return info;
}

/* Replies may still be due after the backend has closed, and then there is no window. */
int kv_in_read_window(const struct kv_context *ctx, int (*body)(void *user), void *user)
{
    return ctx->backend != NULL ? ctx->ops->read_window(ctx->backend, body, user) : body(user);
}

/* ---- entries --------------------------------------------------------------------------------- */

static bool append(struct resp_out *to, enum kv_op op, const struct kv_slice *argv, unsigned argc)
{
    char *room = resp_room(to, kv_command_size(argv, argc));
    if (room != NULL) {
        kv_command_encode(room, op, argv, argc);
    }
    return room != NULL;
}

void kv_encode(struct resp_out *to, enum kv_op op, const struct kv_slice *argv, unsigned argc)
{
    to->len = 0;
    to->failed = 0;
    (void)append(to, op, argv, argc);
}

void kv_begin(struct resp_out *to, unsigned flags)
{
    const struct kv_transaction head = {.op = KV_OP_TRANSACTION,
                                        .flags = (uint8_t)(flags | KV_REVISED)};
    to->len = 0;
    to->failed = 0;
    resp_raw(to, &head, sizeof head);
}

void kv_add_step(struct resp_out *to, const struct kv_slice *argv, unsigned argc)
{
    if (append(to, 0, argv, argc)) {
        ((struct kv_transaction *)to->data)->steps++;
    }
}

void kv_stamp(struct kv_context *ctx, void *transaction, int64_t now)
{
    if (transaction != NULL) {
        ((struct kv_transaction *)transaction)->now = now;
    }
    ctx->latest = MAX(ctx->latest, now);
}

/* Every member can apply all entries up to KV_VERSION 3, so no proposal names a version. A new kind
 * of entry would have to, in rguard_once.version. */
int kv_propose(struct kv_context *ctx, struct rguard_once once, const struct resp_out *entry,
               rguard_propose_cb cb, void *user)
{
    if (entry->failed || ctx->backend == NULL) {
        return entry->failed ? -ENOMEM : RGUARD_ENOTLEADER;
    }
    if (entry->len > KV_MAX_TRANSACTION) {
        return RGUARD_ETOOBIG;
    }
    if (once.client == 0) {
        return ctx->ops->propose(ctx->backend, entry->data, entry->len, cb, user);
    }
    if (ctx->ops->propose_once == NULL) {
        return RGUARD_ENOTSUP;
    }
    once.size = sizeof once;
    once.answer_bytes = entry->data[0] == KV_OP_TRANSACTION ? sizeof(struct kv_answer) : 0;
    return ctx->ops->propose_once(ctx->backend, &once, entry->data, entry->len, cb, user);
}

int kv_propose_reap(struct kv_context *ctx, struct kv_workspace *workspace, int64_t now,
                    rguard_propose_cb cb, void *user)
{
    struct resp_out entry = {0};
    workspace->argv[0] = KV_WORD("REAP");
    memcpy(workspace->argv + 1, workspace->expired.keys,
           workspace->expired.n * sizeof *workspace->argv);
    kv_begin(&entry, 0);
    kv_add_step(&entry, workspace->argv, 1 + workspace->expired.n);
    kv_stamp(ctx, entry.data, now);
    int rc = kv_propose(ctx, (struct rguard_once){0}, &entry, cb, user);
    resp_out_free(&entry);
    return rc;
}

/* ---- failures -------------------------------------------------------------------------------- */

#define KEEPS_FAILING "entry %" PRIu64 " keeps failing in the engine; see rguard-status"

static void reply_moved(const char *leader, struct kv_failure f, struct resp_out *out)
{
    char host[HOST_CAP];
    uint16_t port;
    if (!f.brackets && address_split(leader, host, &port)) {
        resp_error(out, "MOVED %u %s:%u", f.slot, host, port);
    } else {
        resp_error(out, "MOVED %u %s", f.slot, leader);
    }
}

void kv_reply_failure(const struct kv_context *ctx, struct kv_failure f, struct resp_out *out)
{
    const struct kv_backend_info info = kv_info(ctx);
    const int status = f.status;
    const uint64_t entry = f.entry != 0 ? f.entry : info.blocked_index;
    const bool lost = status == RGUARD_ELOST || status == RGUARD_ECANCELED;
    const bool elsewhere = lost || status == RGUARD_ENOTLEADER || status == RGUARD_EVIOLATION;
    const bool contained = status == RGUARD_ESTATE || status == RGUARD_EPOISONED;
    if (status == RGUARD_EREJECTED) {
        resp_error(out, "REJECTED entry %" PRIu64 " kept failing in the engine; nothing was done",
                   entry);
    } else if (status == RGUARD_EREFUSED && f.writes) {
        resp_error(out, "REJECTED the same command has kept failing lately; nothing was done");
    } else if (lost && f.writes && entry != 0) {
        resp_error(out, "UNKNOWN outcome: " KEEPS_FAILING, entry);
    } else if (lost && f.writes) {
        resp_error(out, "UNKNOWN outcome: leadership was lost before the write was confirmed");
    } else if (elsewhere && info.role == RGUARD_ROLE_FOLLOWER && info.leader_announce != NULL) {
        /* Only a follower redirects. A node that has just refused must not name itself. */
        reply_moved(info.leader_announce, f, out);
    } else if (status == RGUARD_EBLOCKED || ((elsewhere || contained) && entry != 0)) {
        resp_error(out, "CLUSTERDOWN " KEEPS_FAILING, entry);
    } else if (elsewhere) {
        resp_error(out, "CLUSTERDOWN no leader is known");
    } else if (status == RGUARD_EEVICTED || status == RGUARD_ENOANSWER) {
        resp_error(out, "%s %s", status == RGUARD_EEVICTED ? "EVICTED" : "NOANSWER",
                   rguard_strerror(status));
    } else if (status == RGUARD_EOLDMEMBER) {
        resp_error(out, "CLUSTERDOWN %s", rguard_strerror(status));
    } else if (status == RGUARD_EBUSY) {
        resp_error(out, "BUSY too much is in flight, try again%s",
                   info.rejected > 0 ? "; the session of a rejected command waits longer" : "");
    } else if (status == -ENOBUFS) {
        resp_error(out, "OOM %u MiB of replies are waiting for clients to read them",
                   KV_MAX_REPLIES >> 20);
    } else if (contained) {
        resp_error(out, "CLUSTERDOWN this replica is contained: %s", rguard_strerror(status));
    } else {
        resp_error(out, "ERR %s", rguard_strerror(status));
    }
}

void kv_reply_failed(const struct kv_context *ctx, unsigned traits, int status, unsigned slot,
                     struct resp_out *out)
{
    const struct kv_failure f = {
        .status = status, .writes = (traits & KV_WRITES) != 0, .slot = slot, .brackets = true};
    kv_reply_failure(ctx, f, out);
}
