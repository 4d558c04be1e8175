/* SPDX-License-Identifier: Apache-2.0 */

/* Parses a connection's requests, checks whether each may run, and starts it as a write, a read or
 * a server command.
 *
 * Invariant: every request passes admit(), also one that MULTI only collects. */

#include "client.h"

#include "guard/support/testing.h"

#define MAX_CHUNKS 32u /* After so many chunks of a backlog, the loop goes on first. */

/* Moves a leading "ONCE client number" from the request into call->once. Returns false, with an
 * error reply, if it is malformed. */
static bool take_once(struct call *call)
{
    int64_t client, number;
    if (!kv_is_word(call->argv[0], "ONCE")) {
        return true;
    }
    if (call->argc < 4 || !kv_integer(call->argv[1], &client) ||
        !kv_integer(call->argv[2], &number) || client < 1 || number < 1) {
        resp_error(call->out,
                   "ERR ONCE takes an id from REGISTER, a number from 1 on, and a write");
        return false;
    }
    call->once = (struct rguard_once){.client = (uint64_t)client, .number = (uint64_t)number};
    call->argv += 3;
    call->argc -= 3;
    return true;
}

/* Checks the arguments, the use of ONCE and the user's rights. On failure it writes the error
 * reply. */
static bool permits(struct call *call, const struct kv_command *command, enum kv_right needs)
{
    if (!kv_arity_fits(command, call->argc)) {
        kv_reply_arity(command->name, call->out);
        return false;
    }
    if (!kv_command_takes(command, call->argv, call->argc, call->out)) {
        return false;
    }
    if (call->once.client != 0 && call->client->multi.open) {
        resp_error(call->out, "ERR ONCE cannot be in a transaction");
        return false;
    }
    if (call->once.client != 0 && !(command->traits & KV_WRITES)) {
        resp_error(call->out, "ERR ONCE is for writes, and %s is none", command->name);
        return false;
    }
    if (call->client->user.right < needs && !RGUARD_TEST_OFF("kv_rights")) {
        resp_error(call->out, "NOPERM %s needs a user who may %s", command->name,
                   kv_right_name(needs));
        return false;
    }
    return true;
}

static enum kv_right right_for(unsigned traits)
{
    return !(traits & KV_WRITES)  ? KV_MAY_READ
           : traits & KV_ALL_KEYS ? KV_MAY_OPERATE
                                  : KV_MAY_WRITE;
}

/* Finds and checks the request's command. Returns false after writing an error reply. */
static bool admit(struct call *call)
{
    struct client *c = call->client;
    if ((c->user.right == KV_MAY_NOTHING && !kv_auth_allows(c, call->argv[0], call->out)) ||
        !take_once(call)) {
        return false;
    }
    call->command = kv_public_command(call->argv[0]);
    if (call->command != NULL) {
        return permits(call, call->command, right_for(call->command->traits));
    }
    const struct server_command *s = call->server_command = kv_server_command_find(call->argv[0]);
    if (s == NULL) {
        resp_error(call->out, "ERR unknown command '%.*s'", KV_QUOTED(call->argv[0]));
        return false;
    }
    return permits(call, &(struct kv_command){.name = s->name, .arity = s->arity}, s->needs);
}

/* ---- commands on keys ------------------------------------------------------------------------ */

/* Returns whether this node leads and no key has a deadline. Otherwise a short DEL, which
 * ignores deadlines, could count an expired key. */
static bool nothing_expires(const struct kv_context *ctx)
{
    return kv_info(ctx).role == RGUARD_ROLE_LEADER &&
           ctx->store->stats(ctx->store->engine.user).expiring == 0;
}

/* Chooses the kind of entry for a write. Short commands are preferred, because they are faster. */
static enum kv_op op_of(const struct call *call)
{
    if (call->argc == 3 && kv_is_word(call->argv[0], "SET") &&
        call->argv[2].len <= KV_SHORT_VALUE) {
        return KV_OP_SET_WIDE;
    }
    if (call->argc <= KV_SHORT_KEYS && kv_is_word(call->argv[0], "DEL")) {
        return nothing_expires(call->ctx) ? KV_OP_DEL : KV_OP_TRANSACTION;
    }
    return call->argc == 1 && (call->command->traits & KV_ALL_KEYS) ? KV_OP_FLUSH
                                                                    : KV_OP_TRANSACTION;
}

static const struct resp_out *encode(const struct call *call, enum kv_op op)
{
    struct resp_out *entry = &call->client->server->scratch;
    if (op == KV_OP_TRANSACTION) {
        kv_begin(entry, call->client->settings.resp3 ? KV_RESP3 : 0);
        kv_add_request(call->ctx, entry, call->argv, call->argc);
    } else {
        kv_encode(entry, op, call->argv + 1, call->argc - 1);
    }
    return entry;
}

static void begin_write(struct call *call)
{
    if (call->client->reads > 0 || call->client->server->listings.holds_writes) {
        call->deferred = true; /* The queue would defer it too, but only after it was encoded. */
        return;
    }
    const enum kv_op op = op_of(call);
    if (op == KV_OP_TRANSACTION && kv_awaits_time(call)) {
        return;
    }
    const struct resp_out *entry = encode(call, op);
    if (op == KV_OP_TRANSACTION) {
        kv_stamp(call->ctx, entry->data, kv_clock(call->ctx));
    }
    kv_queue_write(call, entry, kv_traits(call->command, call->argv, call->argc));
}

/* ---- requests -------------------------------------------------------------------------------- */

static void begin_server_command(struct call *call)
{
    struct client *c = call->client;
    const enum timing timing = call->server_command->timing;
    c->ignores_input = timing == LAST;
    if (timing == AT_ONCE) {
        call->server_command->run(call);
    } else if (c->head == NULL) {
        call->out = &c->out;
        kv_run_server_command(call);
    } else if (timing == ALONE || timing == MODE) {
        call->deferred = true;
    } else {
        kv_queue_server_command(call);
    }
}

/* Starts one request. Returns false if it was deferred, and has to be passed again. */
static bool begin(struct client *c, struct resp_request request, struct resp_out *reply)
{
    struct kv_server *s = c->server;
    struct call call = {
        .client = c, .ctx = &s->ctx, .argv = s->argv, .argc = request.argc, .out = reply};
    for (unsigned i = 0; i < request.argc; i++) {
        s->argv[i] = (struct kv_slice){request.argv[i].data, request.argv[i].len};
    }
    if (!admit(&call)) {
        c->multi.aborted = true;
    } else if (c->multi.open && kv_multi_takes(&call)) {
        call.deferred = false;
    } else if (call.server_command != NULL) {
        begin_server_command(&call);
    } else if (call.command->traits & KV_WRITES) {
        begin_write(&call);
    } else {
        kv_queue_read(c, encode(&call, KV_OP_TRANSACTION), call.command->traits, NULL);
    }
    return !call.deferred;
}

/* Writes the error for a request that could not be parsed. Only one that was too big leaves the
 * connection open. */
static void refuse(struct client *c, int status, struct resp_out *reply)
{
    if (status == RESP_TOO_BIG) {
        resp_error(reply, "ERR a request may have %u MiB and %u words, a value %u bytes",
                   RESP_MAX_REQUEST >> 20, RESP_MAX_ARGS, KV_MAX_VALUE);
        c->multi.aborted = true;
        return;
    }
    c->server->ctx.protocol_errors++;
    resp_error(reply, "ERR Protocol error: %s",
               status == RESP_ERROR ? c->in.error : "out of memory");
    c->ignores_input = true;
}

void kv_dispatch(struct client *c)
{
    struct resp_out reply = {0};
    unsigned chunks = 0;
    c->more = false;
    while (!c->closing && !c->ignores_input && !c->paused) {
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
        if (status == RESP_MORE && c->backlog.first != NULL) {
            if (chunks++ == MAX_CHUNKS) {
                kv_throttle_yield(c);
                return;
            }
            kv_backlog_feed(c);
            continue;
        }
        if (status == RESP_MORE) {
            c->ignores_input = c->eof;
            return;
        }
        if (status != RESP_REQUEST) {
            refuse(c, status, &reply);
        } else if (!begin(c, request, &reply)) {
            c->held = request;
            return;
        }
        if (reply.len > 0 || reply.failed) {
            kv_queue_reply(c, &reply);
        }
    }
}
