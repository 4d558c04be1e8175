/* SPDX-License-Identifier: Apache-2.0 */

/* The cluster as a Redis Cluster of one shard: the leader has all slots, and the other members that
 * are up are its replicas. From these a client learns of the next leader. */

#include "client.h"

#include <inttypes.h>
#include <string.h>

#define SLOTS  16384u
#define ID     "%040" PRIx64
#define ID_CAP 41

/* The slot is the CRC-16/XMODEM of the key, or of the hash tag in its first braces. */
unsigned kv_slot(struct kv_slice key)
{
    const unsigned char *from = key.data, *to = from + key.len;
    const unsigned char *left = memchr(from, '{', key.len);
    const unsigned char *right = left != NULL ? memchr(left, '}', (size_t)(to - left)) : NULL;
    unsigned crc = 0;
    if (right != NULL && right > left + 1) {
        from = left + 1;
        to = right;
    }
    for (; from < to; from++) {
        crc ^= (unsigned)*from << 8;
        for (int bit = 0; bit < 8; bit++) {
            crc = crc << 1 ^ (crc & 0x8000 ? 0x1021 : 0);
        }
    }
    return crc % SLOTS;
}

static void note_first(void *user, const struct kv_command *command, const struct kv_slice *key)
{
    unsigned *slot = user;
    (void)command;
    if (*slot == SLOTS && key != NULL) {
        *slot = kv_slot(*key);
    }
}

unsigned kv_slot_of_entry(const struct client *c, const void *entry)
{
    unsigned slot = SLOTS;
    kv_each_key(entry, c->server->ctx.workspace->argv, note_first, &slot);
    return slot % SLOTS;
}

/* ---- the shard ------------------------------------------------------------------------------- */

struct node
{
    uint64_t id;
    char name[ID_CAP], host[HOST_CAP];
    uint16_t port;
};

struct shard
{
    struct kv_backend_info info;
    unsigned n; /* This is the number of nodes, or 0 if no leader is known. */
    struct node nodes[1 + RGUARD_MAX_MEMBERS]; /* The leader comes first. */
};

static void add_node(struct shard *shard, uint64_t id, const char *announce)
{
    struct node *node = &shard->nodes[shard->n];
    if (shard->n <= RGUARD_MAX_MEMBERS && announce != NULL &&
        address_split(announce, node->host, &node->port)) {
        node->id = id;
        snprintf(node->name, sizeof node->name, ID, id);
        shard->n++;
    }
}

static void add_replica(void *user, const struct rguard_member *m)
{
    struct shard *shard = user;
    if (m->alive && m->id != shard->info.leader_id) {
        add_node(shard, m->id, m->announce);
    }
}

/* Fills @shard with the leader and the other members that are up. */
static void survey(const struct kv_context *ctx, struct shard *shard)
{
    *shard = (struct shard){.info = kv_info(ctx)};
    add_node(shard, shard->info.leader_id, shard->info.leader_announce);
    if (shard->n > 0 && ctx->ops->members != NULL) {
        (void)ctx->ops->members(ctx->backend, add_replica, shard);
    }
}

static void reply_slots(const struct call *call, const struct shard *shard)
{
    struct resp_out *out = call->out;
    resp_array(out, 1);
    resp_array(out, 2 + shard->n);
    resp_integer(out, 0);
    resp_integer(out, SLOTS - 1);
    for (const struct node *node = shard->nodes; node < shard->nodes + shard->n; node++) {
        resp_array(out, 4);
        resp_string(out, node->host);
        resp_integer(out, node->port);
        resp_string(out, node->name);
        resp_map(out, call->client->settings.resp3, 0);
    }
}

static void reply_shards(const struct call *call, const struct shard *shard)
{
    const struct client *c = call->client;
    struct resp_out *out = call->out;
    resp_array(out, 1);
    resp_map(out, c->settings.resp3, 2);
    resp_string(out, "slots");
    resp_array(out, 2);
    resp_integer(out, 0);
    resp_integer(out, SLOTS - 1);
    resp_string(out, "nodes");
    resp_array(out, shard->n);
    for (const struct node *node = shard->nodes; node < shard->nodes + shard->n; node++) {
        resp_map(out, c->settings.resp3, 7);
        resp_field(out, "id", node->name);
        resp_number_field(out, c->tls != NULL ? "tls-port" : "port", node->port);
        resp_field(out, "ip", node->host);
        resp_field(out, "endpoint", node->host);
        resp_field(out, "role", node == shard->nodes ? "master" : "replica");
        resp_number_field(out, "replication-offset",
                          node->id == call->ctx->id ? (int64_t)shard->info.applied_index : 0);
        resp_field(out, "health", "online");
    }
}

static void reply_nodes(const struct call *call, const struct shard *shard)
{
    struct resp_out text = {0};
    for (const struct node *node = shard->nodes; node < shard->nodes + shard->n; node++) {
        const bool leads = node == shard->nodes;
        resp_print(&text, "%s %s:%u@0 %s%s %s 0 0 %" PRIu64 " connected%s\n", node->name,
                   node->host, node->port, node->id == call->ctx->id ? "myself," : "",
                   leads ? "master" : "slave", leads ? "-" : shard->nodes[0].name, shard->info.term,
                   leads ? " 0-16383" : "");
    }
    resp_text(call->out, call->client->settings.resp3, &text);
}

static void reply_info(const struct call *call, const struct shard *shard)
{
    const unsigned served = shard->n > 0 ? SLOTS : 0;
    struct resp_out text = {0};
    resp_print(&text,
               "cluster_state:%s\r\ncluster_slots_assigned:%u\r\ncluster_slots_ok:%u\r\n"
               "cluster_slots_pfail:0\r\ncluster_slots_fail:%u\r\ncluster_known_nodes:%u\r\n"
               "cluster_size:1\r\ncluster_current_epoch:%" PRIu64 "\r\n",
               served > 0 ? "ok" : "fail", SLOTS, served, SLOTS - served, shard->n,
               shard->info.term);
    resp_text(call->out, call->client->settings.resp3, &text);
}

void kv_serve_cluster(struct call *call)
{
    struct shard shard;
    survey(call->ctx, &shard);
    if (kv_is_subcommand(call, "KEYSLOT", 3)) {
        resp_integer(call->out, kv_slot(call->argv[2]));
    } else if (kv_is_subcommand(call, "MYID", 2)) {
        char name[ID_CAP];
        snprintf(name, sizeof name, ID, call->ctx->id);
        resp_string(call->out, name);
    } else if (kv_is_subcommand(call, "INFO", 2)) {
        reply_info(call, &shard);
    } else if (shard.n == 0) {
        resp_error(call->out, "CLUSTERDOWN no leader is known");
    } else if (kv_is_subcommand(call, "SLOTS", 2)) {
        reply_slots(call, &shard);
    } else if (kv_is_subcommand(call, "SHARDS", 2)) {
        reply_shards(call, &shard);
    } else if (kv_is_subcommand(call, "NODES", 2)) {
        reply_nodes(call, &shard);
    } else {
        kv_reply_no_subcommand(call);
    }
}
