/* SPDX-License-Identifier: Apache-2.0 */

/* The order of a connection's commands.
 *
 *     socket -> resp_next() -> command -+- propose --- applied --+
 *                                       +- read ------ barrier --+-> head of the queue -> reply
 *                                       +- at once --------------+
 *
 *     client->head -> op -> op -> op     oldest first; only the head may be answered
 *
 * Invariants:
 *  - Replies leave in the order of the requests, and a connection sees its own commands in order: a
 *    read looks into the engine only when everything before it has been answered, and a write is
 * not proposed while an earlier read of the same connection is unanswered.
 *  - A read is answered after a barrier that began after the read arrived. All reads that wait
 * share one barrier, and there is at most one under way.
 *  - A client that sends faster than it reads, or than the cluster applies, is not read: no more
 * than MAX_OPS commands and about MAX_QUEUED bytes of it wait here.
 *  - AUTH and MEMBER run alone: when all before them is answered, and before more is parsed. */

#include "client.h"

#include <raftguard/testing.h>
#include <stdlib.h>
#include <string.h>

#define MAX_OPS 1024u

/* One command, or one finished reply, that waits for its turn. */
struct op
{
    struct op *next;  /* of the same client */
    struct op *after; /* in the same batch of reads */
    struct client *client;
    const struct kv_command *command; /* NULL: bytes is a reply */
    bool waiting;                     /* for the backend */
    int status;
    void *result;
    uint64_t index;
    uint64_t registered;   /* the id that REGISTER has got */
    size_t len;            /* what it counts for in client->queued */
    unsigned char bytes[]; /* arguments, encoded as a command; empty for a write */
};

bool kv_queue_is_full(const struct client *c)
{
    return c->ops >= MAX_OPS || c->queued + c->out.len + c->sending.len >= MAX_QUEUED;
}

void kv_queue_drop(struct client *c)
{
    for (struct op *op = c->head, *next; op != NULL; op = next) {
        next = op->next;
        if (!op->waiting) {
            free(op); /* the others are freed when the backend gives them back */
        }
    }
    c->head = NULL;
}

static struct op *new_op(struct client *c, const struct kv_command *command, const void *bytes,
                         size_t len)
{
    struct op *op = malloc(sizeof *op + (bytes != NULL ? len : 0));
    if (op == NULL) {
        kv_client_close(c); /* an order with a gap in it is no order */
        return NULL;
    }
    *op = (struct op){.client = c, .command = command, .len = len};
    if (bytes != NULL) {
        memcpy(op->bytes, bytes, len);
    }
    return op;
}

static void enqueue(struct client *c, struct op *op)
{
    if (c->head == NULL) {
        c->head = op;
    } else {
        c->tail->next = op;
    }
    c->tail = op;
    c->ops++;
    c->queued += op->len;
    c->reads += op->command != NULL && op->command->class_ == KV_READ ? 1 : 0;
}

/* A reply that is known already, in its place. */
static void add_reply(struct client *c, struct resp_out *reply)
{
    if (reply->failed) {
        kv_client_close(c);
    } else if (c->head == NULL) {
        resp_raw(&c->out, reply->data, reply->len);
    } else {
        struct op *op = new_op(c, NULL, reply->data, reply->len);
        if (op != NULL) {
            enqueue(c, op);
        }
    }
    resp_out_free(reply);
}

/* The backend is done with @op, successfully or not. */
static void complete(struct op *op, int status)
{
    struct client *c = op->client;
    op->status = status;
    op->waiting = false;
    if (c->closing) {
        free(op);
    }
    kv_client_release(c);
}

static void on_applied(void *user, int status, void *result, uint64_t index)
{
    struct op *op = user;
    op->result = result;
    op->index = index;
    complete(op, status);
}

static void on_registered(void *user, int status, void *id, uint64_t index)
{
    struct op *op = user;
    (void)index;
    op->registered = status == 0 ? *(const uint64_t *)id : 0;
    complete(op, status);
}

static void on_barrier(void *user, int status)
{
    struct kv_server *s = user;
    struct op *op = s->barrier;
    s->barrier = NULL;
    while (op != NULL) {
        struct op *after = op->after;
        complete(op, status);
        op = after;
    }
}

void kv_queue_barrier(struct kv_server *s)
{
    if (s->barrier != NULL || s->reads == NULL) {
        return;
    }
    s->barrier = s->reads;
    s->reads = NULL;
    s->reads_end = &s->reads;
    int rc =
        s->ctx.backend != NULL ? s->ctx.ops->read(s->ctx.backend, on_barrier, s) : RGUARD_ECANCELED;
    if (rc != 0) {
        on_barrier(s, rc);
    }
}

/* Encodes @argv into s->scratch. Its length, or 0 when memory ran out. */
static size_t encode(struct kv_server *s, enum kv_op op, const struct kv_slice *argv, unsigned n)
{
    size_t size = kv_command_size(argv, n);
    if (size > s->scratch_cap) {
        void *grown = realloc(s->scratch, size);
        if (grown == NULL) {
            return 0;
        }
        s->scratch = grown;
        s->scratch_cap = size;
    }
    kv_command_encode(s->scratch, op, argv, n);
    return size;
}

/* An INCR without a client goes the way of ONCE, too: a member that is too old for one would take
 * the other for malformed, and differ. */
static int submit(struct kv_server *s, struct op *op)
{
    const struct kv_backend_ops *ops = s->ctx.ops;
    const bool bare = ops->propose_once == NULL;
    if (op->command->op == 0) {
        return bare ? RGUARD_ENOTSUP : ops->register_client(s->ctx.backend, on_registered, op);
    }
    if (s->once.client == 0 && (bare || op->command->op != KV_OP_INCR)) {
        return ops->propose(s->ctx.backend, s->scratch, op->len, on_applied, op);
    }
    return bare ? RGUARD_ENOTSUP
                : ops->propose_once(s->ctx.backend, &s->once, s->scratch, op->len, on_applied, op);
}

/* While leadership is handed over the backend is busy. The end of that makes every client due. */
static bool propose(struct client *c, struct op *op)
{
    struct kv_server *s = c->server;
    op->waiting = true;
    c->waiting++;
    int rc = submit(s, op);
    if (rc == RGUARD_EBUSY && s->changes > 0 && !RGUARD_TEST_OFF("kv_hold")) {
        c->waiting--;
        free(op);
        return false;
    }
    enqueue(c, op);
    if (rc != 0) {
        complete(op, rc);
    }
    return true;
}

/* Starts a command of which s->argv holds the arguments. False: not yet. */
static bool begin(struct client *c, const struct kv_command *command, unsigned argc)
{
    struct kv_server *s = c->server;
    bool write = command->class_ == KV_WRITE;
    bool alone = command->class_ == KV_AUTH || command->class_ == KV_MEMBER;
    if ((write && c->reads > 0) || (alone && c->head != NULL)) {
        return false;
    }
    if (alone) {
        (command->class_ == KV_AUTH ? kv_auth_begin : kv_member_begin)(c, s->argv, argc);
        return true;
    }
    c->deaf = command->closes;
    if (command->class_ == KV_NOW && c->head == NULL) {
        command->run(&s->ctx, s->argv, argc, &c->out);
        return true;
    }
    size_t len = write ? encode(s, kv_command_op(&s->ctx, command), s->argv + 1, argc - 1)
                       : encode(s, command->op, s->argv, argc);
    struct op *op = len > 0 ? new_op(c, command, write ? NULL : s->scratch, len) : NULL;
    if (op == NULL) {
        kv_client_close(c);
        return true;
    }
    if (write) {
        return propose(c, op);
    }
    enqueue(c, op);
    if (command->class_ == KV_READ) {
        op->waiting = true;
        c->waiting++;
        *s->reads_end = op;
        s->reads_end = &op->after;
    }
    return true;
}

/* The command in s->argv, or NULL when @c may not run it; then @out has got the error. */
static const struct kv_command *permitted(struct client *c, unsigned *argc, struct resp_out *out)
{
    struct kv_slice *argv = c->server->argv;
    if (c->user.right == KV_MAY_NOTHING && !kv_auth_hears(c, argv[0], out)) {
        return NULL;
    }
    const struct kv_command *command = kv_command_find_once(argv, argc, &c->server->once, out);
    if (command != NULL && c->user.right < command->needs && !RGUARD_TEST_OFF("kv_rights")) {
        resp_error(out, "NOPERM %s needs a user who may %s", command->name,
                   kv_right_name(command->needs));
        return NULL;
    }
    return command;
}

void kv_queue_parse(struct client *c)
{
    struct kv_server *s = c->server;
    struct resp_out text = {0};
    c->more = false;
    while (!c->closing && !c->deaf && !c->paused) {
        if (kv_queue_is_full(c)) {
            c->more = true;
            return;
        }
        struct resp_request request = c->held;
        int status = request.argc > 0 ? RESP_REQUEST : resp_next(&c->in, &request);
        c->held.argc = 0;
        if (status == RESP_MORE && c->tls != NULL && kv_client_decrypt(c)) {
            continue;
        }
        if (status == RESP_MORE) {
            c->deaf = c->eof;
            return;
        }
        if (status != RESP_REQUEST) {
            s->ctx.protocol_errors++;
            resp_error(&text, "ERR Protocol error: %s",
                       status == RESP_ERROR ? c->in.error : "out of memory");
            add_reply(c, &text);
            c->deaf = true;
            return;
        }
        for (unsigned i = 0; i < request.argc; i++) {
            s->argv[i] = (struct kv_slice){request.argv[i].data, request.argv[i].len};
        }
        unsigned argc = request.argc;
        const struct kv_command *command = permitted(c, &argc, &text);
        if (command == NULL) {
            add_reply(c, &text);
        } else if (!begin(c, command, argc)) {
            c->held = request;
            return;
        }
    }
}

static void reply(struct kv_server *s, struct op *op, struct resp_out *out)
{
    const struct kv_command *command = op->command;
    if (command == NULL) {
        resp_raw(out, op->bytes, op->len);
    } else if (op->status != 0) {
        kv_reply_failed(&s->ctx, command->class_, op->status, out);
    } else if (op->registered != 0) {
        resp_integer(out, (int64_t)op->registered);
    } else if (command->class_ == KV_WRITE) {
        kv_reply_applied(&s->ctx, op->index, op->result, out);
    } else {
        size_t cursor = KV_COMMAND_HEADER;
        unsigned argc = kv_command_argc(op->bytes);
        for (unsigned i = 0; i < argc; i++) {
            s->argv[i] = kv_command_next(op->bytes, &cursor);
        }
        command->run(&s->ctx, s->argv, argc, out);
    }
}

/* Answers from the head of the queue on, as far as results and the socket allow. */
void kv_queue_answer(struct client *c)
{
    while (!c->closing && c->head != NULL && !c->head->waiting &&
           c->out.len + c->sending.len < MAX_QUEUED) {
        struct op *op = c->head;
        c->head = op->next;
        c->ops--;
        c->queued -= op->len;
        c->reads -= op->command != NULL && op->command->class_ == KV_READ ? 1 : 0;
        reply(c->server, op, &c->out);
        free(op);
    }
}
