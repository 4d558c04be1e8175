/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_CONTEXT_H
#define KV_CONTEXT_H

#include "raftlog/tool/kv/backend/backend.h"
#include "raftlog/tool/kv/data/data.h"

/* The server's access to its store and its backend. Nothing here knows of sockets or of the order
 * of replies. */

/* The unsent replies of all connections may have this many bytes. A request whose reply does not
 * fit fails with -ENOBUFS. */
#define KV_MAX_REPLIES (256u << 20)

struct kv_context
{
    struct kv_store *store;
    const struct kv_backend_ops *ops;
    struct kv_backend *backend;
    struct kv_workspace *workspace; /* Reads work here. */
    /* This is called when a client sends SHUTDOWN. */
    void (*shutdown)(void *user);
    void *user;
    uint64_t id;
    /* This is the latest time that a transaction was stamped with. WATCH compares deadlines with
     * it. */
    int64_t latest;
    uint64_t acked; /* This many writes were answered with success. */
    uint64_t connections, refused, protocol_errors, auth_failures, tls_failures;
    unsigned clients;
};

/* Returns the backend's state. It is all zero once the backend has closed, which happens before the
 * last replies leave. */
struct kv_backend_info kv_info(const struct kv_context *ctx);

/* Runs @body in a read window, where nothing may be allocated. */
int kv_in_read_window(const struct kv_context *ctx, int (*body)(void *user), void *user);

/* These five are in clock.c. The first returns the cluster's time for deadlines, in ms since 1970. */
int64_t kv_clock(const struct kv_context *ctx);
/* Tells whether this node leads, and has yet to find the cluster's time, as after a start of all members. */
bool kv_lacks_time(const struct kv_context *ctx);
/* Returns this machine's wall clock, or the majority's if that is far from it. */
int64_t kv_wall_clock(const struct kv_context *ctx);
/* Returns by how many ms the first is ahead of the second, in whole seconds, or 0 unless that is far. */
int64_t kv_clock_ahead(const struct kv_context *ctx);
/* Does kv_add_step() with a client's words, whose deadline since 1970 it turns into the cluster's time. */
void kv_add_request(const struct kv_context *ctx, struct resp_out *to, const struct kv_slice *argv,
                    unsigned argc);

/* Replaces the contents of @to by an encoded short command. */
void kv_encode(struct resp_out *to, enum kv_op op, const struct kv_slice *argv, unsigned argc);

/* Replaces the contents of @to by an empty transaction with @flags and KV_REVISED. */
void kv_begin(struct resp_out *to, unsigned flags);

/* Appends a command to the transaction in @to. */
void kv_add_step(struct resp_out *to, const struct kv_slice *argv, unsigned argc);

/* Sets the clock of a finished @transaction to @now. */
void kv_stamp(struct kv_context *ctx, void *transaction, int64_t now);

/* Proposes @entry. once.client is 0 for a write outside a client session. */
int kv_propose(struct kv_context *ctx, struct rguard_once once, const struct resp_out *entry,
               rguard_propose_cb cb, void *user);

/* Proposes an entry that removes the keys in workspace->expired. It spares a key that, when the
 * entry is applied, no longer has a deadline before @now. */
int kv_propose_reap(struct kv_context *ctx, struct kv_workspace *workspace, int64_t now,
                    rguard_propose_cb cb, void *user);

/* A request that has failed. */
struct kv_failure
{
    /* For a write, RGUARD_ELOST and RGUARD_ECANCELED mean that the outcome is unknown. */
    int status;
    bool writes;
    /* This is the index of the entry that was rejected, or that blocked the replica when the
     * request failed. It may be 0. */
    uint64_t entry;
    unsigned slot; /* -MOVED names this slot. */
    bool brackets; /* True if -MOVED puts an IPv6 host in brackets, which Redis does not. */
};

/* Writes the error reply for @failure. */
void kv_reply_failure(const struct kv_context *ctx, struct kv_failure failure,
                      struct resp_out *out);

/* Writes the error reply for a MEMBER command that failed with @status. Its -MOVED has the spelling
 * that "rguard-kv member" follows. */
void kv_reply_failed(const struct kv_context *ctx, unsigned traits, int status, unsigned slot,
                     struct resp_out *out);

#endif
