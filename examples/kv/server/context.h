/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_CONTEXT_H
#define KV_CONTEXT_H

#include "examples/kv/backend/backend.h"
#include "examples/kv/data/data.h"

/* The node behind the port: its store and its backend. No sockets, no order. */

struct kv_context
{
    struct kv_store *store;
    const struct kv_backend_ops *ops;
    struct kv_backend *backend;
    struct kv_workspace *workspace; /* for reads */
    void (*shutdown)(void *user);   /* SHUTDOWN was asked for */
    void *user;
    uint64_t id;
    int64_t latest; /* time that a transaction was given */
    uint64_t acked; /* writes answered with success */
    uint64_t connections, refused, protocol_errors, auth_failures, tls_failures;
    unsigned clients;
};

/* All zero once the backend has closed: the last replies leave after it. */
struct kv_backend_info kv_info(const struct kv_context *ctx);

/* Runs @body in a read window, where nothing may be allocated. */
int kv_in_read_window(const struct kv_context *ctx, int (*body)(void *user), void *user);

/* This machine's, in ms since 1970. */
int64_t kv_clock(void);

/* A command, in place of what @to has held. */
void kv_encode(struct resp_out *to, enum kv_op op, const struct kv_slice *argv, unsigned argc);

/* A transaction is begun in @to, gets its steps, and at last the time. */
void kv_begin(struct resp_out *to, unsigned flags);
void kv_add_step(struct resp_out *to, const struct kv_slice *argv, unsigned argc);
void kv_stamp(struct kv_context *ctx, void *transaction, int64_t now);

/* What a plain SET is proposed as. */
enum kv_op kv_set_op(const struct kv_context *ctx);

/* Proposes @entry so that no member gets it that is too old for it. once.client may be 0. */
int kv_propose(struct kv_context *ctx, struct rguard_once once, const struct resp_out *entry,
               rguard_propose_cb cb, void *user);

/* Proposes to remove the keys in desk->expired, as far as they are still due at @now then. */
int kv_propose_reap(struct kv_context *ctx, int64_t now, rguard_propose_cb cb, void *user);

/* The reply to what was not carried out (@status), or to a write whose outcome is not known
 * (RGUARD_ELOST, RGUARD_ECANCELED). @slot is for -MOVED. */
void kv_reply_failed(const struct kv_context *ctx, unsigned traits, int status, unsigned slot,
                     struct resp_out *out);

#endif
