/* SPDX-License-Identifier: Apache-2.0 */

/* MULTI collects commands as the steps of one transaction. EXEC makes that one entry, or one read
 * if no step writes.
 *
 * Invariant: after a command that was refused, or at a limit, EXEC carries out nothing. */

#include "client.h"

/* A transaction may go over all keys only this often, because other writes wait for each pass. */
#define MAX_PASSES 16u

void kv_serve_multi(struct call *call)
{
    struct client *c = call->client;
    if (c->multi.open) {
        resp_error(call->out, "ERR MULTI calls can not be nested");
        return;
    }
    c->multi = (struct multi){.open = true};
    kv_begin(&c->multi.transaction, KV_EXEC | KV_ATOMIC | (c->settings.resp3 ? KV_RESP3 : 0));
    resp_simple(call->out, "OK");
}

void kv_multi_end(struct client *c)
{
    resp_out_free(&c->multi.transaction);
    c->multi.open = false;
    kv_watch_free(c->watch);
    c->watch = NULL;
}

static bool add_step(struct call *call, const struct kv_slice *argv, unsigned argc)
{
    struct multi *m = &call->client->multi;
    if (m->steps == KV_MAX_WORDS ||
        m->transaction.len + kv_command_size(argv, argc) > KV_MAX_TRANSACTION) {
        resp_error(call->out, "ERR a transaction may have 8 MiB and %u commands", KV_MAX_WORDS);
        return false;
    }
    m->steps++;
    kv_add_request(call->ctx, &m->transaction, argv, argc);
    resp_simple(call->out, "QUEUED");
    return true;
}

/* Runs a server command that has no effect now, and adds its reply to the transaction as a SAY
 * step. */
static bool add_server_command(struct call *call)
{
    const struct server_command *s = call->server_command;
    const bool unwatches = s->run == kv_serve_unwatch; /* EXEC unwatches anyway. */
    struct resp_out reply = {0};
    struct call now = *call;
    if (s->timing != NO_EFFECT && s->timing != MODE && !unwatches) {
        resp_error(call->out, "ERR Command not allowed inside a transaction");
        return false;
    }
    now.out = &reply;
    (unwatches ? kv_serve_ok : s->run)(&now);
    const bool added =
        add_step(call, (struct kv_slice[]){KV_WORD("SAY"), {reply.data, reply.len}}, 2) &&
        !reply.failed;
    resp_out_free(&reply);
    return added;
}

static bool add_command(struct call *call)
{
    struct multi *m = &call->client->multi;
    const unsigned traits = kv_traits(call->command, call->argv, call->argc);
    /* Cluster clients expect the redirection now, not at EXEC. */
    if (kv_info(call->ctx).role != RGUARD_ROLE_LEADER &&
        !kv_follower_serves(call->client, traits)) {
        const unsigned slot = call->command->last_key != 0 ? kv_slot(call->argv[1]) : 0;
        kv_reply_failure(call->ctx, (struct kv_failure){.status = RGUARD_ENOTLEADER, .slot = slot},
                         call->out);
        return false;
    }
    m->traits |= traits;
    m->lists |= traits == (KV_READS | KV_ALL_KEYS);
    if (m->lists && (m->traits & KV_WRITES)) {
        resp_error(call->out, "ERR KEYS and SCAN cannot be in one transaction with writes");
        return false;
    }
    if ((traits & KV_ALL_KEYS) && ++m->passes > MAX_PASSES) {
        resp_error(call->out, "ERR a transaction may have %u commands on all keys", MAX_PASSES);
        return false;
    }
    return add_step(call, call->argv, call->argc);
}

bool kv_multi_takes(struct call *call)
{
    static const char *const run_now[] = {"EXEC", "DISCARD", "MULTI", "WATCH", "QUIT"};
    for (size_t i = 0; i < sizeof run_now / sizeof *run_now; i++) {
        if (kv_is_word(call->argv[0], run_now[i])) {
            return false;
        }
    }
    call->client->multi.aborted |=
        !(call->server_command != NULL ? add_server_command(call) : add_command(call));
    return true;
}

void kv_serve_discard(struct call *call)
{
    if (!call->client->multi.open) {
        resp_error(call->out, "ERR DISCARD without MULTI");
    } else if (!kv_watch_defers(call)) {
        kv_multi_end(call->client);
        resp_simple(call->out, "OK");
    }
}

void kv_serve_exec(struct call *call)
{
    struct client *c = call->client;
    const struct multi *m = &c->multi;
    struct watch *watch = c->watch;
    if (!m->open) {
        resp_error(call->out, "ERR EXEC without MULTI");
        return;
    }
    if (kv_watch_defers(call)) {
        return;
    }
    if (kv_awaits_time(call)) {
        /* A refused EXEC ends its transaction, as any other does. */
        if (!call->deferred) {
            kv_multi_end(c);
        }
        return;
    }
    kv_stamp(call->ctx, m->transaction.data, kv_clock(call->ctx));
    if (m->aborted) {
        resp_error(call->out, "EXECABORT Transaction discarded because of previous errors.");
    } else if (!kv_watch_holds(watch)) {
        resp_nothing(call->out, c->settings.resp3, '*');
    } else if (m->traits & KV_WRITES) {
        kv_queue_write(call, &m->transaction, m->traits);
    } else {
        c->watch = NULL;
        kv_queue_read(c, &m->transaction, m->traits, watch);
    }
    if (!call->deferred) {
        kv_multi_end(c);
    }
}
