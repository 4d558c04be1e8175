/* SPDX-License-Identifier: Apache-2.0 */
/* A replica comes onto the host, and goes: its options and its seams. */
#include "raftlog/multiraft/admit.h"
#include "raftlog/multiraft/hosting.h"

#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <sys/stat.h>

#define DIGEST_RING 512u
#define MOST_FEEDS  8u

static int open_log(void *user, const char *dir, const struct rguard_wal_options *options,
                    rguard_wal **out, struct rguard_wal_report *report)
{
    struct group *g = user;
    (void)options;
    int rv = rguard__finish_deletion(g->host, g->id);
    if (rv != 0) {
        return rv;
    }
    if (mkdir(dir, 0700) != 0 && errno != EEXIST) {
        return -errno;
    }
    rv = rguard__lane_open(g->host->shared, g->id, g, &g->lane);
    if (rv == 0) {
        report->last_index = rguard_wal_last_index(g->lane);
        *out = g->lane;
    }
    return rv;
}

static int open_disk(void *user, const char *dir, struct rguard_disk **out)
{
    (void)user;
    int rv = rguard__disk_folder(dir, out);
    if (rv == 0) {
        rguard__disk_remove_leftovers(*out);
    }
    return rv;
}

static int open_channel(void *user, const struct rguard_channel_config *config,
                        struct rguard_channel **out)
{
    struct group *g = user;
    g->nonce = config->nonce;
    g->events = config->events;
    *out = &g->base;
    return 0;
}

static void die(void *user)
{
    const struct group *g = user;
    rguard__host_notice_send(g->host);
}

static void release(void *user)
{
    struct group *g = user;
    FOR_EACH_NEIGHBOUR (n, g->host) {
        rguard__peer_drop(g, n);
    }
    rguard__unlist(g);
    TAILQ_REMOVE(&g->host->groups, g, all);
    g->host->n_groups--;
    free(g->dir);
    free(g);
}

static void impose(const struct group *g, struct rguard_replica_options *o)
{
    const struct rguard_host_options *host = &g->host->opt;
    o->loop = host->loop;
    o->dir = g->dir;
    o->id = host->id;
    o->address = host->address;
    o->announce = host->announce;
    o->election_ms = host->election_ms;
    o->heartbeat_ms = host->heartbeat_ms;
    o->watch = false;
    o->max_entry_bytes = host->max_entry_bytes;
    o->wal_segment_bytes = host->wal_segment_bytes;
}

static int check(const struct rguard_replica_options *o, char *errmsg, size_t cap)
{
    if (o->host == NULL || o->group == 0) {
        return rguard__fail(errmsg, cap, -EINVAL,
                            "option missing or wrong: host and group go together");
    }
    if (o->dir != NULL || o->key_file != NULL || o->cert_file != NULL) {
        return rguard__fail(errmsg, cap, -EINVAL,
                            "option missing or wrong: directory and keys are the host's");
    }
    if (o->torn_tail == RGUARD_TORN_WAIT) {
        return rguard__fail(errmsg, cap, RGUARD_ENOTSUP, "RGUARD_TORN_WAIT needs a log of its own");
    }
    if (o->watch && !o->host->opt.watch) {
        return rguard__fail(errmsg, cap, -EINVAL, "option missing or wrong: watch is the host's");
    }
    if (o->host->node.closing) {
        return rguard__fail(errmsg, cap, RGUARD_ESTATE, "the host is closing");
    }
    if (rguard__lane_owner(o->host->shared, o->group) != NULL) {
        return rguard__fail(errmsg, cap, RGUARD_ELOCKED, "group %" PRIu64 " is open already",
                            o->group);
    }
    return 0;
}

int rguard__host_admit(struct rguard_replica_options *o, struct rguard_seams *seams, char *errmsg,
                       size_t cap)
{
    int rv = check(o, errmsg, cap);
    if (rv != 0) {
        return rv;
    }
    char *dir = rguard__group_dir(o->host, o->group);
    struct group *g = dir != NULL ? malloc(sizeof *g) : NULL;
    if (g == NULL) {
        free(dir);
        return rguard__fail(errmsg, cap, -ENOMEM, "out of memory");
    }
    *g = (struct group){.base = {&rguard__group_ops}, .host = o->host, .id = o->group, .dir = dir};
    TAILQ_INSERT_TAIL(&g->host->groups, g, all);
    g->host->n_groups++;
    impose(g, o);
    seams->user = g;
    seams->open_log = open_log;
    seams->open_ruin = NULL;
    seams->open_disk = open_disk;
    seams->open_channel = open_channel;
    seams->die = die;
    seams->release = release;
    seams->watcher = g->host->node.seams.watcher;
    seams->log_room = g->host->opt.group_log_bytes;
    seams->digest_ring = DIGEST_RING;
    return 0;
}

/* ---- what it has to share -------------------------------------------------------------------- */

const char *rguard__top_dir(const struct rguard_node *node)
{
    return node->opt.host != NULL ? node->opt.host->opt.dir : node->opt.dir;
}

static struct neighbour *neighbour_of(const struct rguard_node *node, uint64_t peer)
{
    return node->opt.host != NULL ? rguard__peer_of(node->seams.user, peer) : NULL;
}

bool rguard__may_feed(const struct rguard_node *node, uint64_t peer)
{
    const struct neighbour *n = neighbour_of(node, peer);
    return n == NULL || n->feeds < MOST_FEEDS;
}

void rguard__count_feed(const struct rguard_node *node, uint64_t peer, bool begins)
{
    struct neighbour *n = neighbour_of(node, peer);
    if (n != NULL) {
        rguard__peer_fed(node->seams.user, n, begins);
    }
}
