/* SPDX-License-Identifier: Apache-2.0 */

/* The queue that keeps a connection's commands in order.
 *
 *     socket -> dispatch.c --> command -+- propose --- applied --+
 *                                       +- read ------ barrier --+-> head of the queue -> reply
 *                                       +- at once --------------+
 *
 *     client->head -> op -> op -> op     oldest first; only the head may be answered
 *
 * Invariants:
 *  - Replies leave in the order of the requests, and a connection sees its own commands in order. A
 *    read runs only when everything before it has been answered, and a write is not proposed while
 *    an earlier read of the same connection is unanswered.
 *  - A read is answered after a read barrier that began after the read arrived. All waiting reads
 *    share one barrier, and at most one is under way. The reads that a follower may serve, after
 *    READONLY, do the same with barriers of their own.
 *  - A client that sends faster than it reads, or than the cluster applies, is not parsed. No more
 *    than MAX_OPS of its commands and about MAX_QUEUED bytes wait here. backlog.c keeps the rest.
 *  - A read that meets expired keys waits for an entry that removes them, and then runs again.
 *  - When a connection's reads have had the loop for SHARE_NS, the next waits for another
 *    barrier. */

#include "client.h"

#include <errno.h>
#include <raftguard/trace.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#define MAX_OPS       1024u
#define MAX_SPARE_OPS 4096u
#define SHARE_NS      10000000u
/* A write whose reply may hold a value counts for this many bytes more. */
#define LARGE_REPLY (MAX_QUEUED / 8)
/* A new leader's time is at most this far behind the last one's, even before it has applied its log. */
#define SKEW_MS 2000
/* A follower waits this long for the leader to remove an expired key, and then redirects. */
#define REMOVAL_MS (2 * SKEW_MS)

enum kind { REPLY, SERVER_COMMAND, READ, WRITE };

/* One command, or one finished reply, that waits for its turn. */
struct op
{
    struct op *next; /* This is the next command of the same client. */
    struct client *client;
    enum kind kind;
    bool waiting;  /* True while the backend has yet to call back. */
    bool confirms; /* True for the read of a WATCH. */
    int status;
    uint32_t len;    /* The command counts for this many bytes in client->queued. */
    size_t reserved; /* The reply of a write counts for this many bytes in server->reply_bytes. */
    /* For a write, this is the index of its entry. For a WATCH, it is the last index that was
     * proposed before it. */
    uint64_t index;
    uint64_t failing; /* This is kv_failure.entry, if the command has failed. */
    union
    {
        const struct server_command *server_command;
        struct
        {
            struct op *after;    /* This is the next read that waits for the same barrier. */
            struct watch *watch; /* A read-only EXEC keeps its watch here. */
            int64_t now;         /* This is the clock at the read's first run. */
            int64_t ahead;       /* This is kv_clock_ahead() at that time. */
            uint64_t until_ms;   /* A follower waits for a removal until this time of the loop. */
            uint32_t needs;      /* The reply of the last run had this many bytes. */
            bool lists;          /* True if the read has KEYS or SCAN. */
            bool anywhere;       /* True if a follower may serve the read. */
            bool retried;        /* True if the state could not be read at some run. */
            bool stale;          /* True if the read needs a new barrier before it runs again. */
        } read;
        struct
        {
            void *result; /* A short command has a packed result. */
            char *reply;  /* Any other write has an encoded reply. */
            size_t reply_len;
        } write;
    };
    char bytes[]; /* These hold the reply, a server command's words, or a read's transaction. */
};

bool kv_queue_is_full(const struct client *c)
{
    return c->ops >= MAX_OPS ||
           c->queued + c->out.len + c->sending.len >= kv_replies_share(c->server);
}

static void reserve(struct op *op, size_t bytes)
{
    op->client->server->reply_bytes += bytes - op->reserved;
    op->reserved = bytes;
}

static void free_op(struct op *op)
{
    reserve(op, 0);
    if (op->kind == READ) {
        kv_watch_free(op->read.watch);
    } else if (op->kind == WRITE) {
        free(op->write.reply);
    }
    free(op);
}

/* Works like free_op(), but keeps a plain write for new_op(). */
static void recycle_op(struct kv_server *s, struct op *op)
{
    if (op->kind != WRITE || op->write.reply != NULL || s->n_spare_ops == MAX_SPARE_OPS) {
        free_op(op);
        return;
    }
    reserve(op, 0);
    op->next = s->spare_ops;
    s->spare_ops = op;
    s->n_spare_ops++;
}

static struct op *take_spare(struct kv_server *s)
{
    struct op *op = s->spare_ops;
    s->spare_ops = op->next;
    s->n_spare_ops--;
    return op;
}

void kv_queue_free_spares(struct kv_server *s)
{
    while (s->spare_ops != NULL) {
        free(take_spare(s));
    }
}

void kv_queue_drop(struct client *c)
{
    for (struct op *op = c->head, *next; op != NULL; op = next) {
        next = op->next;
        if (!op->waiting) {
            free_op(op); /* complete() frees those that the backend still holds. */
        }
    }
    c->head = NULL;
}

static struct op *new_op(struct client *c, enum kind kind, const struct resp_out *bytes)
{
    struct op *op = bytes->failed ? NULL
                    : bytes->len == 0 && c->server->spare_ops != NULL
                        ? take_spare(c->server)
                        : malloc(sizeof *op + bytes->len);
    if (op == NULL) {
        kv_client_close(c); /* Skipping a reply would mismatch all later ones. */
        return NULL;
    }
    *op = (struct op){.client = c, .kind = kind, .len = (uint32_t)bytes->len, .read = {0}};
    if (bytes->len > 0) {
        memcpy(op->bytes, bytes->data, bytes->len);
    }
    return op;
}

static void enqueue(struct client *c, struct op *op)
{
    if (op == NULL) {
        return;
    }
    if (c->head == NULL) {
        c->head = op;
    } else {
        c->tail->next = op;
    }
    c->tail = op;
    c->ops++;
    c->queued += op->len;
    c->reads += op->kind == READ;
}

static void await(struct op *op)
{
    op->waiting = true;
    op->client->waiting++;
}

/* The backend is done with @op, successfully or not. */
static void complete(struct op *op, int status)
{
    struct client *c = op->client;
    op->status = status;
    op->waiting = false;
    if (status != 0) {
        op->failing =
            status == RGUARD_EREJECTED ? op->index : kv_info(&c->server->ctx).blocked_index;
    }
    if (c->closing) {
        free_op(op);
    }
    kv_client_release(c);
}

void kv_queue_reply(struct client *c, struct resp_out *reply)
{
    if (c->head == NULL) {
        c->out.failed |= reply->failed;
        resp_raw(&c->out, reply->data, reply->len);
    } else {
        enqueue(c, new_op(c, REPLY, reply));
    }
    resp_out_free(reply);
}

void kv_queue_server_command(struct call *call)
{
    struct client *c = call->client;
    kv_encode(&c->server->scratch, 0, call->argv, call->argc);
    struct op *op = new_op(c, SERVER_COMMAND, &c->server->scratch);
    if (op != NULL) {
        op->server_command = call->server_command;
    }
    enqueue(c, op);
}

static void answer_server_command(struct client *c, const struct op *op)
{
    const char *words = op->bytes;
    struct kv_server *s = c->server;
    struct call call = {.client = c, .ctx = &s->ctx, .argv = s->argv, .out = &c->out};
    call.argc = kv_step_read(&words, call.argv);
    call.server_command = op->server_command;
    kv_run_server_command(&call);
}

/* ---- writes ---------------------------------------------------------------------------------- */

/* Writes the reply to a transaction. After a first attempt, the whole reply is in the workspace. A
 * retried ONCE gets what the client session has kept, which may be in the other version of RESP. */
static void reply_answer(const struct op *op, const struct kv_answer *answer,
                         struct resp_out *reply)
{
    struct client *c = op->client;
    const struct kv_workspace *workspace = c->server->ctx.store->workspace;
    if (answer->len > op->reserved && !kv_replies_fit(c, answer->len - op->reserved)) {
        resp_error(reply, "NOANSWER it was carried out, but there was no memory for the reply");
    } else if (answer == &workspace->answer) {
        resp_raw(reply, workspace->reply, answer->len);
    } else if (answer->len > sizeof answer->bytes) {
        resp_error(reply, "NOANSWER it was carried out, but the reply was too long to keep");
    } else if (answer->bytes[0] == '_' || memcmp(answer->bytes, "$-", 2) == 0) {
        resp_nothing(reply, c->settings.resp3, '$');
    } else {
        resp_raw(reply, answer->bytes, answer->len);
    }
}

static void keep_reply(struct op *op, struct resp_out reply)
{
    op->client->out.failed |= reply.failed;
    op->write.reply = reply.data;
    op->write.reply_len = reply.len;
    reserve(op, reply.len);
}

static void on_applied(void *user, int status, void *result, uint64_t index)
{
    struct op *op = user;
    op->write.result = result;
    op->index = index;
    kv_throttle_note(op->client, status, index);
    if (status == 0 && kv_result_answer(result) != NULL && !op->client->closing) {
        struct resp_out reply = {0};
        reply_answer(op, result, &reply);
        keep_reply(op, reply);
    }
    complete(op, status);
}

static void on_registered(void *user, int status, void *id, uint64_t index)
{
    struct op *op = user;
    (void)index;
    if (status == 0) {
        struct resp_out reply = {0};
        resp_integer(&reply, *(const int64_t *)id);
        keep_reply(op, reply);
    }
    complete(op, status);
}

struct weighing
{
    const struct kv_context *ctx;
    const void *entry;
    size_t bytes, enough;
    int rc;
};

static void weigh_key(void *user, const struct kv_command *command, const struct kv_slice *key)
{
    struct weighing *w = user;
    const struct kv_store *store = w->ctx->store;
    struct kv_lookup at;
    (void)command;
    if (key != NULL && w->rc == 0 && w->bytes < w->enough &&
        (w->rc = store->find(store->engine.user, *key, &at)) == 0) {
        w->bytes += at.pair.value.len;
    }
}

static int weigh(void *user)
{
    struct weighing *w = user;
    w->rc = w->ctx->store->check(w->ctx->store->engine.user);
    kv_each_key(w->entry, w->ctx->workspace->argv, weigh_key, w);
    return w->rc;
}

/* Returns the size of the stored values that @entry names, up to about @enough bytes. */
static size_t values_of(const struct client *c, const struct resp_out *entry, size_t enough)
{
    struct weighing w = {.ctx = &c->server->ctx, .entry = entry->data, .enough = enough};
    if (!entry->failed && entry->data[0] == KV_OP_TRANSACTION) {
        (void)kv_in_read_window(w.ctx, weigh, &w);
    }
    return w.bytes;
}

/* Sets how many bytes a write counts for in the queue, and reserves memory for its reply. Returns
 * false if there is none. In a pipeline, a write counts with the values that it touches: a small
 * APPEND copies a large value, and all entries that commit together are applied without a pause. */
static bool weigh_write(struct op *op, const struct resp_out *entry, unsigned traits)
{
    struct client *c = op->client;
    const bool gives = (traits & KV_GIVES_VALUES) != 0, pipelined = c->head != NULL;
    const size_t values =
        gives || pipelined ? values_of(c, entry, gives ? KV_MAX_REPLY : MAX_QUEUED) : 0;
    op->len = (uint32_t)(entry->len + (pipelined ? values : 0) + (gives ? LARGE_REPLY : 0));
    if (gives && !kv_replies_fit(c, values)) {
        return false;
    }
    reserve(op, gives ? values : 0);
    return true;
}

/* A NULL @entry registers a client session. The backend is busy while MEMBER hands leadership over,
 * so the write is deferred then. The end of the change schedules every client again. */
static int propose(struct call *call, const struct resp_out *entry, unsigned traits)
{
    struct client *c = call->client;
    struct kv_context *ctx = call->ctx;
    call->deferred =
        c->reads > 0 || c->server->listings.holds_writes || kv_throttle_delays_write(c);
    struct op *op = call->deferred ? NULL : new_op(c, WRITE, &(struct resp_out){0});
    if (op == NULL) {
        return 0;
    }
    if (entry != NULL && !weigh_write(op, entry, traits)) {
        free_op(op);
        call->deferred = kv_throttle_retry(c);
        return call->deferred ? 0 : -ENOBUFS;
    }
    await(op);
    int rc = entry != NULL ? kv_propose(ctx, call->once, entry, on_applied, op)
                           : ctx->ops->register_client(ctx->backend, on_registered, op);
    if (rc != 0) {
        c->waiting--;
        free_op(op);
        kv_throttle_note(c, rc, 0);
        call->deferred = rc == RGUARD_EBUSY && c->server->changes > 0;
        return call->deferred ? 0 : rc;
    }
    if (entry != NULL) {
        kv_watch_proposed(c->server, entry->data);
    }
    enqueue(c, op);
    return 0;
}

void kv_queue_write(struct call *call, const struct resp_out *entry, unsigned traits)
{
    const int status = propose(call, entry, traits);
    if (status != 0) {
        const unsigned slot =
            entry != NULL && !entry->failed ? kv_slot_of_entry(call->client, entry->data) : 0;
        kv_reply_failure(call->ctx,
                         (struct kv_failure){.status = status, .writes = true, .slot = slot},
                         call->out);
    }
}

void kv_serve_register(struct call *call)
{
    if (call->ctx->ops->register_client == NULL) {
        kv_reply_failure(call->ctx, (struct kv_failure){.status = RGUARD_ENOTSUP}, call->out);
    } else {
        kv_queue_write(call, NULL, 0);
    }
}

/* *@term is 0, or the node's term, which an earlier call for this client has looked up. */
static void answer_write(struct client *c, const struct op *op, uint64_t *term)
{
    struct kv_context *ctx = &c->server->ctx;
    const size_t at = c->out.len;
    if (op->status != 0) {
        const struct kv_failure f = {.status = op->status, .writes = true, .entry = op->failing};
        kv_reply_failure(ctx, f, &c->out);
    } else if (op->write.reply != NULL) {
        resp_raw(&c->out, op->write.reply, op->write.reply_len);
    } else {
        kv_reply_result(op->write.result, &c->out);
    }
    if (op->index != 0 && !c->out.failed && c->out.data[at] != '-') {
        *term = *term != 0 ? *term : kv_info(ctx).term;
        rguard_trace(RGUARD_TRACE_ACK, *term, op->index, ++ctx->acked, 0);
    }
}

/* ---- reads ----------------------------------------------------------------------------------- */

bool kv_follower_serves(const struct client *c, unsigned traits)
{
    return c->readonly && (traits & KV_WRITES) == 0 && c->server->ctx.ops->follower_read != NULL;
}

static void await_barrier(struct op *op)
{
    struct kv_server *s = op->client->server;
    struct barrier *b = op->read.anywhere ? &s->follower_reads : &s->leader_reads;
    await(op);
    op->read.after = NULL;
    *(b->waiting == NULL ? &b->waiting : &b->last->read.after) = op;
    b->last = op;
}

void kv_queue_read(struct client *c, const struct resp_out *transaction, unsigned traits,
                   struct watch *watch)
{
    struct kv_server *s = c->server;
    const bool confirms = watch != NULL && watch == c->watch;
    struct op *op = new_op(c, READ, transaction);
    if (op == NULL) {
        kv_watch_free(confirms ? NULL : watch);
        return;
    }
    op->confirms = confirms;
    op->read.lists = (traits & KV_ALL_KEYS) != 0;
    op->read.anywhere = watch == NULL && kv_follower_serves(c, traits);
    op->index = confirms ? kv_info(&s->ctx).last_index : 0;
    op->read.watch = confirms ? NULL : watch;
    enqueue(c, op);
    await_barrier(op);
}

static void on_barrier(void *user, int status)
{
    struct barrier *b = user;
    struct op *op = b->running;
    b->running = NULL;
    while (op != NULL) {
        struct op *after = op->read.after;
        complete(op, status);
        op = after;
    }
}

static void start_barrier(const struct kv_context *ctx, struct barrier *b, bool anywhere)
{
    if (b->running != NULL || b->waiting == NULL) {
        return;
    }
    b->running = b->waiting;
    b->waiting = NULL;
    int rc = ctx->backend == NULL ? RGUARD_ECANCELED
             : anywhere           ? ctx->ops->follower_read(ctx->backend, on_barrier, b)
                                  : ctx->ops->read(ctx->backend, on_barrier, b);
    if (rc != 0) {
        on_barrier(b, rc);
    }
}

void kv_queue_barrier(struct kv_server *s)
{
    start_barrier(&s->ctx, &s->leader_reads, false);
    start_barrier(&s->ctx, &s->follower_reads, true);
}

/* Returns where the read leaves its results. */
static struct kv_workspace *workspace_of(const struct op *op)
{
    const struct kv_server *s = op->client->server;
    return op->read.lists ? s->listings.workspace : s->ctx.workspace;
}

static bool is_on_follower(const struct op *op)
{
    return op->read.anywhere && kv_info(&op->client->server->ctx).role != RGUARD_ROLE_LEADER;
}

/* Runs a read or a slice of it, inside a read window. A repeated run keeps the clock of the first,
 * or ever more keys could expire and the read would never finish. */
static int read_body(void *user)
{
    struct op *op = user;
    struct kv_context *ctx = &op->client->server->ctx;
    if (op->read.now == 0 && ctx->store->stats(ctx->store->engine.user).expiring > 0) {
        op->read.now = kv_clock(ctx);
        kv_stamp(ctx, op->bytes, op->read.now);
        op->read.ahead = kv_clock_ahead(ctx);
    }
    workspace_of(op)->ahead = op->read.now != 0 ? op->read.ahead : 0;
    workspace_of(op)->removed_before =
        op->read.now != 0 && is_on_follower(op) ? ctx->store->stamp - SKEW_MS : INT64_MIN;
    return (op->read.lists ? kv_read_slice : kv_read)(ctx->store, workspace_of(op), op->bytes);
}

static void on_reaped(void *user, int status, void *result, uint64_t index)
{
    (void)result;
    (void)index;
    /* A rejected REAP is no command of the client's, and the read may be sent again. */
    complete(user, status == RGUARD_EREJECTED || status == RGUARD_EREFUSED ? RGUARD_EBUSY : status);
}

/* Returns whether the read has to wait for a REAP entry. That is so if it has met expired keys. A
 * WATCH also needs one if earlier entries are not applied yet, because a barrier does not wait for
 * those that are not committed. */
static bool needs_entry(const struct kv_context *ctx, const struct op *op)
{
    return workspace_of(op)->expired.n > 0 ||
           (op->confirms && kv_info(ctx).applied_index < op->index);
}

static void await_entry(struct op *op)
{
    struct kv_server *s = op->client->server;
    if (s->listings.holds_writes) {
        return; /* The end of the listing schedules every client. */
    }
    await(op);
    int rc = kv_propose_reap(&s->ctx, workspace_of(op), MAX(op->read.now, 1), on_reaped, op);
    if (rc != 0) {
        complete(op, rc);
    }
}

/* A follower cannot propose a REAP. It repeats the read until the leader's sweep has removed the
 * keys, or the time in the log is so far past their deadlines that no leader can bring them back. */
static int await_removal(struct op *op)
{
    const uint64_t now = uv_now(op->client->server->loop);
    op->read.until_ms = op->read.until_ms != 0 ? op->read.until_ms : now + REMOVAL_MS;
    if (now > op->read.until_ms) {
        return RGUARD_ENOTLEADER;
    }
    op->read.stale = true;
    kv_throttle_yield(op->client);
    return -EINPROGRESS;
}

static int lacks_memory(struct client *c)
{
    return kv_throttle_retry(c) ? -EINPROGRESS : -ENOBUFS;
}

/* Runs a read whose barrier has succeeded. Returns 0 if its reply is ready and may be sent,
 * -EINPROGRESS if the client will be served again for it, or an error. */
static int run_read(struct client *c, struct op *op)
{
    struct kv_context *ctx = &c->server->ctx;
    if (op->read.stale) {
        if (c->throttle.wake_ms == 0) {
            op->read.stale = false;
            await_barrier(op);
        }
        return -EINPROGRESS;
    }
    if (!c->lists && !kv_replies_fit(c, op->read.needs)) {
        return lacks_memory(c);
    }
    const int rc =
        op->read.lists ? kv_listing_run(c, read_body, op) : kv_in_read_window(ctx, read_body, op);
    /* The state cannot be read while the result of an entry awaits the majority's verdict. */
    if (rc == RGUARD_ESTATE && kv_throttle_retry(c)) {
        op->read.stale = op->read.retried = true;
        return -EINPROGRESS;
    }
    if (rc != 0) {
        return rc;
    }
    if (op->read.retried) {
        c->throttle.retrying_ms = 0;
    }
    if (needs_entry(ctx, op)) {
        if (is_on_follower(op)) {
            return await_removal(op);
        }
        await_entry(op);
        return -EINPROGRESS;
    }
    op->read.needs = workspace_of(op)->answer.len;
    return kv_replies_fit(c, op->read.needs) ? 0 : lacks_memory(c);
}

/* Runs a read and writes its reply. Returns false if it has to wait. */
static bool answer_read(struct client *c, struct op *op)
{
    const int rc = op->status != 0 ? op->status : run_read(c, op);
    const struct kv_workspace *workspace = workspace_of(op);
    if (rc == -EINPROGRESS) {
        return false;
    }
    if (op->confirms) {
        kv_watch_confirm(c->watch, rc == 0 ? workspace : NULL);
    }
    if (rc != 0) {
        const struct kv_failure f = {
            .status = rc, .entry = op->failing, .slot = kv_slot_of_entry(c, op->bytes)};
        kv_reply_failure(&c->server->ctx, f, &c->out);
    } else if (kv_watch_holds(op->read.watch)) {
        resp_raw(&c->out, workspace->reply, workspace->answer.len);
    } else {
        resp_nothing(&c->out, c->settings.resp3, '*');
    }
    return true;
}

/* ---- the head -------------------------------------------------------------------------------- */

/* Returns whether SHARE_NS have passed since the first call with this *@since_ns, which starts as
 * 0. */
static bool has_had_share(uint64_t *since_ns)
{
    const uint64_t now = uv_hrtime();
    *since_ns = *since_ns != 0 ? *since_ns : now;
    return now - *since_ns > SHARE_NS;
}

void kv_queue_answer(struct client *c)
{
    uint64_t since_ns = 0, term = 0;
    while (!c->closing && c->head != NULL && !c->head->waiting &&
           (c->lists || c->out.len + c->sending.len < kv_replies_share(c->server))) {
        struct op *op = c->head;
        if (op->kind == READ && op->status == 0 && c->reads > 1 && has_had_share(&since_ns)) {
            await_barrier(op);
            return;
        }
        if (op->kind == READ && !answer_read(c, op)) {
            return;
        }
        c->head = op->next;
        c->ops--;
        c->queued -= op->len;
        c->reads -= op->kind == READ;
        if (op->kind == WRITE) {
            answer_write(c, op, &term);
        } else if (op->kind == SERVER_COMMAND) {
            answer_server_command(c, op);
        } else if (op->kind == REPLY) {
            resp_raw(&c->out, op->bytes, op->len);
        }
        recycle_op(c->server, op);
    }
}
