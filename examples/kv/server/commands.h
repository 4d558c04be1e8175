/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_COMMANDS_H
#define KV_COMMANDS_H

#include "examples/kv/backend/backend.h"
#include "examples/kv/support/resp.h"
#include "examples/kv/support/users.h"

/* The commands: names, arity, what they replicate, what they answer. No sockets, no order; those
 * are the server's. */

struct kv_context
{
    const struct kv_store *store;
    const struct kv_backend_ops *ops;
    struct kv_backend *backend;
    unsigned char *room;          /* of KV_MAX_VALUE bytes: a value on its way out of the arena */
    void (*shutdown)(void *user); /* SHUTDOWN was asked for */
    void *user;
    uint64_t acked; /* writes answered with success */
    uint64_t connections, refused, protocol_errors, auth_failures, tls_failures;
    unsigned clients;
};

enum kv_class {
    KV_NOW,    /* answered as soon as everything before it is */
    KV_READ,   /* and when a read barrier that began after it has passed */
    KV_WRITE,  /* and when it is applied */
    KV_AUTH,   /* by auth.c */
    KV_MEMBER, /* by member.c */
};

struct kv_command
{
    const char *name; /* upper case */
    enum kv_class class_;
    enum kv_right needs;
    unsigned min, max; /* arguments, the name included */
    enum kv_op op;     /* KV_WRITE: what is proposed, with argv[1..]; 0: a new client */
    bool closes;       /* the connection ends behind the reply */
    void (*run)(struct kv_context *ctx, const struct kv_slice *argv, unsigned argc,
                struct resp_out *out); /* KV_NOW and KV_READ */
};

/* In any case of letters. */
bool kv_is_word(struct kv_slice arg, const char *word);

/* The command of a request, or NULL when it must not run; then @out has got the error. */
const struct kv_command *kv_command_find(const struct kv_slice *argv, unsigned argc,
                                         struct resp_out *out);

/* Takes "ONCE client number" off the front of a request into @once, whose client is 0 without it.
 * Then as kv_command_find(). */
const struct kv_command *kv_command_find_once(struct kv_slice *argv, unsigned *argc,
                                              struct rguard_once *once, struct resp_out *out);

/* What a write is proposed as. */
enum kv_op kv_command_op(const struct kv_context *ctx, const struct kv_command *command);

/* The reply to a write that was applied: @result is the engine's. */
void kv_reply_applied(struct kv_context *ctx, uint64_t index, const void *result,
                      struct resp_out *out);

/* The reply to a read or write that was not carried out (@status), or whose outcome is not known
 * (RGUARD_ELOST, RGUARD_ECANCELED of a write). */
void kv_reply_failed(struct kv_context *ctx, enum kv_class class_, int status,
                     struct resp_out *out);

#endif
