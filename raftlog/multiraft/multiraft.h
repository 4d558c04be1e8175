/* SPDX-License-Identifier: Apache-2.0 */
/* The host of many groups. It stands behind the seams of each replica: for a log it hands out a lane
 * of its own (shared.h), for a channel a struct group. It knows no replica. From the top down:
 *
 *     host.c, admit.c      its life; a replica comes and goes
 *     pass.c               once in each pass of the loop, and at each heartbeat: begin here
 *     group.c, inbox.c     what a replica calls; what other hosts send
 *     last_words.c         one notice for all groups
 *     rest.c               idle groups
 *     outbox.c, convoy.c   messages wait, and leave together; their bytes
 *     roster.c             the other hosts, and the groups that have something to do
 *     directory.c          the files
 *
 * Invariant: no replica is entered from a call that a replica has made. */
#ifndef RGUARD_RAFTLOG_MULTIRAFT_H
#define RGUARD_RAFTLOG_MULTIRAFT_H

#include "raftlog/net/wire.h"
#include "raftlog/watchdog/watch.h"

#include <raftguard/host.h>
#include <raftguard/shared.h>

#include <limits.h>
#include <sys/queue.h>
#include <uv.h>

#define NEIGHBOURS RGUARD_CHANNEL_MAX_PEERS

/* Another host, on which a group of this one has a member. */
struct neighbour
{
    rguard_host *host;
    uint64_t id; /* 0: this place is free */
    unsigned place, bit;
    unsigned groups; /* that have it for a peer */
    unsigned feeds;  /* those that are sending it a snapshot */
    char address[RGUARD_MAX_ADDRESS];
    uint64_t addressed_ms;
    bool up; /* the link to it */
    bool said_plain;

    uint64_t boot, serial_in; /* of its last convoy */
    unsigned silent_beats;

    TAILQ_HEAD(convoys, convoy) waiting, leaving;
    size_t queued; /* bytes in both */
    uint64_t serial_out;
};

/* Sets of neighbours are made of their bits. */
struct group
{
    struct rguard_channel base;
    rguard_host *host;
    uint64_t id, nonce;
    struct rguard_channel_events events;
    rguard_wal *lane;
    char *dir;
    TAILQ_ENTRY(group) all, agenda;
    bool started, closing;
    unsigned works;
    void (*closed)(void *user);
    void *closed_user;

    unsigned peers, fed;
    uint64_t nonces[NEIGHBOURS]; /* of its replicas there; 0: not heard */

    /* What it has to do. */
    bool listed, ticks, stored;
    unsigned to_greet;
    uint64_t due_ms[RGUARD_TIMER_COUNT]; /* by the host's clock; 0: not armed */

    /* rest.c */
    unsigned calm_beats;
    unsigned company, answered; /* its followers, or its leader */
    uint64_t rests_since_ms;    /* 0: it is awake */
    uint64_t rested_ms;
};

struct rguard_host
{
    struct rguard_node node; /* with the real channel and the trunk */
    struct rguard_host_options opt;
    char log_dir[PATH_MAX];
    struct rguard_shared *shared;
    int stuck; /* as it was said last */
    bool said_full;
    struct neighbour neighbours[NEIGHBOURS];
    TAILQ_HEAD(groups, group) groups, agenda;
    size_t n_groups, n_listed, n_resting;
    uint64_t beats;
    unsigned round_trip_ms; /* at the last one */
    uv_idle_t idle;
    uv_idle_cb pass;
    struct last_words *last_words;
    uint64_t notices_ignored, stalls;
    void (*closed)(void *user);
    void *closed_user;
};

#define FOR_EACH_NEIGHBOUR(n, h) \
    for (struct neighbour *n = (h)->neighbours; n < (h)->neighbours + NEIGHBOURS; n++)
#define FOR_EACH_GROUP(g, h) \
    for (struct group *g = TAILQ_FIRST(&(h)->groups); g != NULL; g = TAILQ_NEXT(g, all))

static inline bool takes_events(const struct group *g)
{
    return g != NULL && g->started && !g->closing;
}

/* ---- directory.c ----------------------------------------------------------------------------- */

/* ---- roster.c -------------------------------------------------------------------------------- */

void rguard__roster_init(rguard_host *h);
/* NULL: it is no peer of @g. */
struct neighbour *rguard__peer_of(const struct group *g, uint64_t id);
int rguard__peer_add(struct group *g, uint64_t id, const char *address);
void rguard__peer_fed(struct group *g, struct neighbour *n, bool fed);
void rguard__peer_drop(struct group *g, struct neighbour *n);
void rguard__neighbour_drop_if_unused(struct neighbour *n);
void rguard__pass_soon(rguard_host *h);
/* The next pass looks at it; the second call also sees to it that there is one. */
void rguard__keep_listed(struct group *g);
void rguard__enlist(struct group *g);
void rguard__unlist(struct group *g);

/* ---- convoy.c -------------------------------------------------------------------------------- */

#define CONVOY_HEAD  8u
#define MESSAGE_HEAD 24u

/* Beside the types of frames. */
enum {
    MESSAGE_ENQUIRY = 0x10000,
    MESSAGE_ANSWER,
    MESSAGE_NOTICE,
    MESSAGE_STRANGER, /* you are no peer of this group */
    MESSAGE_CLOSED,
    MESSAGE_REST,
    MESSAGE_WAKE
};

struct message
{
    uint64_t group, nonce;
    uint32_t type;
    size_t len;
    const uint8_t *body;
};

/* Returns where the body goes. */
uint8_t *rguard__convoy_put(uint8_t *at, const struct message *m);
/* Takes the message at *@at. False: there is no whole one before @end. */
bool rguard__convoy_next(const uint8_t **at, const uint8_t *end, struct message *out);

/* ---- outbox.c -------------------------------------------------------------------------------- */

/* Of a convoy. */
size_t rguard__outbox_limit(const rguard_host *h);
/* Its term and vote are durable. */
bool rguard__may_speak(const struct group *g);
/* As send() of a channel. */
int rguard__post(struct group *g, struct neighbour *n, uint32_t type, const struct iovec *iov,
                 int parts, rguard_channel_sent sent, void *user);
/* To a set of neighbours; nobody hears whether it has left. */
void rguard__post_to(struct group *g, unsigned set, uint32_t type, const void *body, size_t len);
/* A convoy leaves, even an empty one. */
void rguard__outbox_beat(struct neighbour *n);
void rguard__outbox_flush(struct neighbour *n);
/* What it has posted may still leave, but it is told now that it has not. */
void rguard__outbox_cancel(struct group *g);

/* ---- rest.c ---------------------------------------------------------------------------------- */

uint64_t rguard__group_now(const struct group *g);
void rguard__wake(struct group *g);
/* All that rest with @n, as if they had been awake for @ago_ms. */
void rguard__wake_all(struct neighbour *n, uint64_t ago_ms);
/* At a heartbeat. True: it needs no tick. */
bool rguard__rests(struct group *g);
void rguard__rest_count_silence(struct neighbour *n);
void rguard__rest_asked(struct group *g, const struct neighbour *by);
void rguard__rest_sends(struct group *g, const struct neighbour *to, uint32_t type);
/* False: the frame is not worth waking for. */
bool rguard__rest_receives(struct group *g, const struct neighbour *from, uint32_t type);

/* ---- last_words.c ---------------------------------------------------------------------------- */

int rguard__host_notice_open(rguard_host *h);
void rguard__host_notice_close(rguard_host *h);
void rguard__host_notice_renew(void *host);
/* The watcher has sent it. */
void rguard__host_stalled(void *host);
/* Async-signal-safe. */
void rguard__host_notice_send(const rguard_host *h);
void rguard__host_notice_receive(void *host, const uint8_t *bytes, size_t len);

/* ---- group.c, inbox.c, pass.c ---------------------------------------------------------------- */

extern const struct rguard_channel_ops rguard__group_ops;
/* Those that come from other hosts. */
struct rguard_channel_events rguard__inbox_events(rguard_host *h);
void rguard__host_pass(uv_idle_t *idle);
void rguard__host_timer(void *host, enum rguard_timer which);

#endif
