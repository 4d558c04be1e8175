/* SPDX-License-Identifier: Apache-2.0 */
/* The channel of one group. It has no socket and no timer of its own: what the replica asks for
 * is noted, and done in the host's next loop step. */
#include "guard/support/testing.h"
#include "raftlog/multiraft/multiraft.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

/* A message's round trip is allowed this long for a loop step on each of two hosts and a disk
 * write. */
#define STEPS_MS      20u
#define GROUPS_PER_MS 4u /* A loop step serves about this many groups in a millisecond. */

static struct group *group_of(struct rguard_channel *c)
{
    return (struct group *)c;
}

/* Returns the host's own channel. */
static struct rguard_channel *real(struct rguard_channel *c)
{
    return group_of(c)->host->node.channel;
}

/* ---- peers ----------------------------------------------------------------------------------- */

static int group_peer(struct rguard_channel *c, uint64_t id, const char *address)
{
    return rguard__peer_add(group_of(c), id, address);
}

static void group_forget(struct rguard_channel *c, uint64_t id)
{
    struct neighbour *n = rguard__peer_of(group_of(c), id);
    if (n != NULL) {
        rguard__wake(group_of(c));
        rguard__peer_drop(group_of(c), n);
    }
}

/* Tells whether a message batch has arrived from the present process of @n. */
static bool is_heard(const struct neighbour *n)
{
    const struct rguard_node *node = &n->host->node;
    return n->boot != 0 && n->boot == node->net->nonce(node->channel, n->id);
}

static uint64_t group_nonce(struct rguard_channel *c, uint64_t id)
{
    const struct neighbour *n = rguard__peer_of(group_of(c), id);
    return n != NULL && is_heard(n) ? group_of(c)->nonces[n->slot] : 0;
}

static bool group_has_host(struct rguard_channel *c, uint64_t id)
{
    return rguard__nonce_of(&group_of(c)->host->node, id) != 0;
}

/* Asks the host's channel whether peer @id accepts connections, but only while no process of that
 * host is known. Otherwise it returns false: a running host that has not opened this group does not
 * answer for it. */
static bool group_accepts(struct rguard_channel *c, uint64_t id)
{
    const struct rguard_node *node = &group_of(c)->host->node;
    return !group_has_host(c, id) && node->net->accepts != NULL &&
           node->net->accepts(node->channel, id);
}

static unsigned group_connected(struct rguard_channel *c)
{
    unsigned count = 0;
    FOR_EACH_NEIGHBOUR (n, group_of(c)->host) {
        count += n->up && group_nonce(c, n->id) != 0;
    }
    return count;
}

/* Adds queueing time to the network's round trip, because this is asked during a handover, when
 * all groups may be in the queue. */
static unsigned group_round_trip_ms(struct rguard_channel *c)
{
    const rguard_host *h = group_of(c)->host;
    const unsigned queue = STEPS_MS + (unsigned)h->n_groups / GROUPS_PER_MS;
    return h->round_trip_ms + MIN(queue, h->opt.election_ms / 4);
}

/* Does nothing, because a message batch mixes many clusters. Each message carries the nonce of its
 * sender's handshake, and is judged by that (protocol/handshake.c). */
static void group_cluster(struct rguard_channel *c, uint64_t id, uint64_t peer)
{
    (void)c, (void)id, (void)peer;
}

/* ---- sending --------------------------------------------------------------------------------- */

static int post(struct group *g, uint64_t peer, uint32_t type, const struct iovec *iov, int parts,
                rguard_channel_sent sent, void *user)
{
    struct neighbour *n = rguard__peer_of(g, peer);
    if (n == NULL || g->closing) {
        return -ENOTCONN;
    }
    rguard__quiesce_on_send(g, n, type);
    return rguard__post(g, n, type, iov, parts, sent, user);
}

static int group_send(struct rguard_channel *c, uint64_t peer, uint16_t type,
                      const struct iovec *iov, int n, rguard_channel_sent sent, void *user)
{
    return post(group_of(c), peer, type, iov, n, sent, user);
}

static int group_handover(struct rguard_channel *c, uint64_t peer, void *bytes, size_t len)
{
    if (group_nonce(c, peer) == 0) {
        return -ENOTCONN;
    }
    return post(group_of(c), peer, MESSAGE_HANDOVER, &(struct iovec){bytes, len}, 1, NULL, NULL);
}

static void group_query(struct rguard_channel *c, const char *address, const void *body, size_t len)
{
    struct group *g = group_of(c);
    const struct message m = {.group = g->id, .type = MESSAGE_QUERY, .len = len};
    uint8_t bytes[RGUARD_QUERY_BYTES];
    FOR_EACH_NEIGHBOUR (n, g->host) {
        if (n->up && is_heard(n) && strcmp(n->address, address) == 0) {
            rguard__post_to(g, n->bit, m.type, body, len);
            return;
        }
    }
    if (len <= sizeof bytes - MESSAGE_HEAD && rguard__vote_is_durable(g)) {
        memcpy(rguard__message_put(bytes, &m), body, len);
        real(c)->ops->query(real(c), address, bytes, MESSAGE_HEAD + len);
    }
}

/* ---- time ------------------------------------------------------------------------------------ */

/* All groups tick at the host's heartbeat, so that their own heartbeats share a message batch. */
static void group_arm(struct rguard_channel *c, enum rguard_timer which, uint64_t ms)
{
    struct group *g = group_of(c);
    if (which == RGUARD_TIMER_TICK) {
        g->ticks = true;
        return;
    }
    g->due_ms[which] = ms > 0 ? rguard__now(&g->host->node) + ms : 1;
    rguard__wake(g);
    rguard__group_schedule(g);
}

static void group_disarm(struct rguard_channel *c, enum rguard_timer which)
{
    group_of(c)->ticks &= which != RGUARD_TIMER_TICK;
    group_of(c)->due_ms[which] = 0;
}

static uint64_t group_now_ms(struct rguard_channel *c)
{
    return rguard__group_now(group_of(c));
}

/* ---- work ------------------------------------------------------------------------------------ */

static void job_run(void *user)
{
    const struct group_job *job = user;
    job->work(job->user);
}

static void job_done(void *user)
{
    struct group_job *job = user;
    RGUARD_ASSERT(job->group->works > 0);
    job->done(job->user);
    job->group->works--;
    rguard__group_schedule(job->group);
    free(job);
}

/* Term and vote are flushed first, because no file may be of a later term than the log knows. */
int rguard__group_job_new(struct group *g, void (*work)(void *), void (*done)(void *), void *user,
                          struct group_job **out)
{
    const int rv = rguard__vote_is_durable(g) ? 0 : rguard__shared_flush(g->host->shared);
    struct group_job *job = rv == 0 ? malloc(sizeof *job) : NULL;
    if (job == NULL) {
        return rv != 0 ? rv : -ENOMEM;
    }
    *job = (struct group_job){.group = g, .work = work, .done = done, .user = user};
    g->works++;
    rguard__wake(g);
    *out = job;
    return 0;
}

int rguard__group_job_start(struct group_job *job)
{
    const struct rguard_node *node = &job->group->host->node;
    return node->net->work(node->channel, job_run, job_done, job);
}

static int group_work(struct rguard_channel *c, void (*work)(void *), void (*done)(void *),
                      void *user)
{
    struct group_job *job = NULL;
    int rv = rguard__group_job_new(group_of(c), work, done, user, &job);
    if (rv == 0 && (rv = rguard__group_job_start(job)) != 0) {
        group_of(c)->works--;
        free(job);
    }
    return rv;
}

/* ---- passed on to the host's channel --------------------------------------------------------- */

static int group_check(struct rguard_channel *c, const char *address)
{
    return real(c)->ops->check(real(c), address);
}

static void group_backup_reply(struct rguard_channel *c, uint64_t caller, const struct iovec *iov,
                               int n)
{
    real(c)->ops->backup_reply(real(c), caller, iov, n);
}

static bool group_has_caller(struct rguard_channel *c, uint64_t caller)
{
    return real(c)->ops->has_caller(real(c), caller);
}

static const char *group_announced(struct rguard_channel *c, uint64_t peer)
{
    return real(c)->ops->announced(real(c), peer);
}

static void group_probe(struct rguard_channel *c, uint64_t peer)
{
    real(c)->ops->probe(real(c), peer);
}

static struct rguard_peer_health group_health(struct rguard_channel *c, uint64_t id)
{
    return real(c)->ops->health(real(c), id);
}

static int64_t group_time_ms(struct rguard_channel *c)
{
    return real(c)->ops->time_ms(real(c));
}

static bool group_clock(struct rguard_channel *c, uint64_t id, int64_t *ms)
{
    return real(c)->ops->clock(real(c), id, ms);
}

static int64_t group_steady_ms(struct rguard_channel *c)
{
    return real(c)->ops->steady_ms(real(c));
}

static uint64_t group_bad_frames(struct rguard_channel *c)
{
    return real(c)->ops->bad_frames(real(c));
}

static int group_handover_fd(struct rguard_channel *c, uint64_t peer)
{
    return real(c)->ops->handover_fd(real(c), peer);
}

static bool group_handover_key(struct rguard_channel *c, uint64_t peer, bool sends,
                               const uint8_t *mac, uint8_t key[RGUARD_HANDOVER_KEY])
{
    return real(c)->ops->handover_key(real(c), peer, sends, mac, key);
}

static int group_reload_keys(struct rguard_channel *c, char *errmsg, size_t cap)
{
    return real(c)->ops->reload_keys(real(c), errmsg, cap);
}

static bool group_credentials(struct rguard_channel *c, struct rguard_credentials_info *info)
{
    return real(c)->ops->credentials(real(c), info);
}

static uint32_t group_random(struct rguard_channel *c)
{
    return real(c)->ops->random(real(c));
}

static int group_watch(struct rguard_channel *c, int fd)
{
    (void)c, (void)fd; /* The host watches the shared log. */
    return 0;
}

/* ---- start and close ------------------------------------------------------------------------- */

static int group_start(struct rguard_channel *c)
{
    group_of(c)->started = true;
    rguard__group_schedule(group_of(c));
    return 0;
}

static void group_close(struct rguard_channel *c, void (*closed)(void *), void *user)
{
    struct group *g = group_of(c);
    rguard__wake(g);
    rguard__post_to(g, g->peers, MESSAGE_CLOSED, NULL, 0);
    g->closing = true;
    g->closed = closed;
    g->closed_user = user;
    rguard__group_schedule(g);
}

const struct rguard_channel_ops rguard__group_ops = {
    .start = group_start,
    .peer = group_peer,
    .forget = group_forget,
    .check = group_check,
    .query = group_query,
    .backup_reply = group_backup_reply,
    .has_caller = group_has_caller,
    .send = group_send,
    .cluster = group_cluster,
    .nonce = group_nonce,
    .has_host = group_has_host,
    .accepts = group_accepts,
    .announced = group_announced,
    .connected = group_connected,
    .round_trip_ms = group_round_trip_ms,
    .probe = group_probe,
    .health = group_health,
    .time_ms = group_time_ms,
    .clock = group_clock,
    .steady_ms = group_steady_ms,
    .bad_frames = group_bad_frames,
    .handover_fd = group_handover_fd,
    .handover = group_handover,
    .handover_key = group_handover_key,
    .reload_keys = group_reload_keys,
    .credentials = group_credentials,
    .arm = group_arm,
    .disarm = group_disarm,
    .now_ms = group_now_ms,
    .random = group_random,
    .watch = group_watch,
    .work = group_work,
    .close = group_close,
};
