/* SPDX-License-Identifier: Apache-2.0 */

/* INFO, ROLE, CONFIG and TIME: the commands with which a node reports on itself. */

#include "client.h"

#include "guard/support/testing.h"

#include <inttypes.h>
#include <string.h>
#include <unistd.h>

/* INFO recomputes the digest from memory if the state is within these limits, which takes a few
 * milliseconds at most. */
#define DIGEST_KEYS  (1u << 14)
#define DIGEST_BYTES (4u << 20)

struct state_summary
{
    const struct kv_store *store;
    struct kv_engine_stats stats;
    uint64_t digest;
    bool garbage;
    bool cheap; /* True if the state is small, so that digest was recomputed from memory. */
};

static int read_state(void *user)
{
    struct state_summary *l = user;
    int rv = l->store->check(l->store->engine.user);
    l->stats = l->store->stats(l->store->engine.user);
    l->garbage = l->store->has_garbage != NULL && l->store->has_garbage(l->store->engine.user);
    l->cheap = l->stats.keys <= DIGEST_KEYS && l->stats.bytes <= DIGEST_BYTES;
    l->digest = l->cheap ? l->store->digest_memory(l->store->engine.user) : 0;
    if (l->cheap && l->digest != l->store->engine.digest(l->store->engine.user) &&
        !RGUARD_TEST_OFF("kv_info")) {
        /* The replica reloads, and then runs this again. */
        return rguard_window_raise(RGUARD_V_VALUE);
    }
    return rv;
}

static void count(struct resp_out *text, const char *name, uint64_t n)
{
    resp_print(text, "%s:%" PRIu64 "\r\n", name, n);
}

static void about_replica(const struct kv_context *ctx, struct state_summary *l,
                          struct resp_out *text)
{
    char counters[1024] = "";
    const bool exists =
        /* A worker may be loading the state. */
        kv_in_read_window(ctx, read_state, l) != RGUARD_ESTATE;
    const struct kv_backend_info info = kv_info(ctx);
    const uint64_t incremental = exists ? ctx->store->engine.digest(ctx->store->engine.user) : 0;
    if (ctx->backend != NULL) {
        ctx->ops->counters(ctx->backend, counters, sizeof counters);
    }
    resp_print(text, "# Replica\r\nrole:%s\r\n",
               rguard_role_name(info.role != 0 ? info.role : RGUARD_ROLE_FOLLOWER));
    count(text, "term", info.term);
    count(text, "applied_index", info.applied_index);
    count(text, "commit_index", info.commit_index);
    count(text, "last_index", info.last_index);
    count(text, "leader_id", info.leader_id);
    resp_print(text, "leader:%s\r\n", info.leader_announce != NULL ? info.leader_announce : "");
    resp_print(text, "digest:%016" PRIx64 "\r\n", l->cheap ? l->digest : incremental);
    resp_print(text, "digest_incremental:%016" PRIx64 "\r\n", incremental);
    resp_print(text, "digest_source:%s\r\n", l->cheap ? "memory" : "incremental");
    resp_print(text, "raft:%s\r\n", ctx->ops->name);
    resp_raw(text, counters, strlen(counters));
}

/* INFO accepts the name of a section, but always replies with all sections. */
void kv_serve_info(struct call *call)
{
    const struct kv_context *ctx = call->ctx;
    struct state_summary l = {.store = ctx->store};
    struct resp_out text = {0};
    about_replica(ctx, &l, &text);
    resp_print(&text, "# Server\r\nprocess_id:%ld\r\n", (long)getpid());
    count(&text, "connected_clients", ctx->clients);
    count(&text, "connections_received", ctx->connections);
    count(&text, "connections_refused", ctx->refused);
    count(&text, "protocol_errors", ctx->protocol_errors);
    count(&text, "writes_acknowledged", ctx->acked);
    count(&text, "reply_bytes", call->client->server->reply_bytes);
    count(&text, "backlog_bytes", call->client->server->backlog_bytes);
    count(&text, "listing", call->client->server->listings.holds_writes);
    count(&text, "auth_failures", ctx->auth_failures);
    count(&text, "tls_failures", ctx->tls_failures);
    resp_print(&text, "redis_version:" KV_REDIS_VERSION "\r\ncluster_enabled:1\r\nloading:0\r\n");
    resp_print(&text, "# Data\r\nengine:%s\r\n", ctx->store->name);
    count(&text, "keys", l.stats.keys);
    count(&text, "bytes", l.stats.bytes);
    count(&text, "value_pages", l.stats.pages);
    count(&text, "expiring", l.stats.expiring);
    count(&text, "garbage", l.garbage);
    resp_text(call->out, call->client->settings.resp3, &text);
}

void kv_serve_role(struct call *call)
{
    const struct kv_backend_info info = kv_info(call->ctx);
    resp_array(call->out, 4);
    resp_string(call->out, info.role == RGUARD_ROLE_LEADER ? "leader" : "follower");
    resp_integer(call->out, (int64_t)info.term);
    resp_integer(call->out, (int64_t)info.applied_index);
    resp_string(call->out, info.leader_announce != NULL ? info.leader_announce : "");
}

void kv_serve_config(struct call *call)
{
    static const char *const known[][2] = {{"SAVE", ""}, {"APPENDONLY", "yes"}, {"MAXMEMORY", "0"}};
    const bool resp3 = call->client->settings.resp3;
    if (call->argc < 3 || !kv_is_word(call->argv[1], "GET")) {
        resp_error(call->out,
                   "ERR only CONFIG GET is supported; options are given on the command line");
        return;
    }
    for (size_t i = 0; i < sizeof known / sizeof known[0]; i++) {
        if (kv_is_word(call->argv[2], known[i][0])) {
            resp_map(call->out, resp3, 1);
            resp_field(call->out, kv_lower(known[i][0]), known[i][1]);
            return;
        }
    }
    resp_map(call->out, resp3, 0);
}

void kv_serve_time(struct call *call)
{
    const int64_t ms = kv_wall_clock(call->ctx);
    char seconds[24], micros[24];
    snprintf(seconds, sizeof seconds, "%" PRId64, ms / 1000);
    snprintf(micros, sizeof micros, "%" PRId64, ms % 1000 * 1000);
    resp_array(call->out, 2);
    resp_string(call->out, seconds);
    resp_string(call->out, micros);
}
