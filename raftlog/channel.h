/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_CHANNEL_H
#define RGUARD_CHANNEL_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/uio.h>

/* The seam between raftlog and the world: frames, notices, timers, clocks, readiness of the log's
 * descriptor and background work. Not installed. channel_uv.c is libuv on real sockets; a simulator
 * supplies another one. Everything runs on one thread.
 *
 * Delivery: frames of one peer arrive in order or not at all, each at most once per connection, and
 * only after their checksum has been verified; notices arrive any number of times in any order. */

#define RGUARD_CHANNEL_MAX_PEERS 16
#define RGUARD_ENQUIRY_BYTES     8192u /* at most, and so has its answer */
#define RGUARD_NOTICE_HEAD       40u   /* the bytes of a notice that its code is about */
#define RGUARD_NOTICE_CODE       40u

/* Timers are numbered, one-shot and restartable; each has one meaning. */
enum rguard_timer {
    RGUARD_TIMER_TICK,     /* libraft's tick, every heartbeat */
    RGUARD_TIMER_WAL,      /* rguard_wal_timeout_ms() */
    RGUARD_TIMER_HANDOVER, /* rank k waits k steps; a close waits for its successor */
    RGUARD_TIMER_PROBE,    /* digests are asked for again */
    RGUARD_TIMER_SOON,     /* as soon as the present callback has returned to the loop */
    RGUARD_TIMER_COUNT
};

struct rguard_channel_events
{
    void *user;
    /* @body is valid during the call. */
    void (*frame)(void *user, uint64_t peer, uint16_t type, const uint8_t *body, size_t len);
    void (*notice)(void *user, const uint8_t *bytes, size_t len);
    /* What notice_fd() and notice_code() have given holds no longer. Also from within peer() and
     * forget(). May be NULL. */
    void (*notice_stale)(void *user);
    /* A node that is no peer wants to talk; it is refused. May be NULL. */
    void (*stranger)(void *user, uint64_t id);
    /* Shows a frame of such a node, beginning with its HELLO. If this returns true, the refusal
     * waits for the next frame, which is shown as well. May be NULL. */
    bool (*overhear)(void *user, uint64_t id, uint16_t type, const uint8_t *body, size_t len);
    /* A connection in the sending direction came up or went down. */
    void (*link)(void *user, uint64_t peer, bool up);
    void (*timer)(void *user, enum rguard_timer which);
    void (*readable)(void *user); /* the descriptor given to watch() */
    /* Node @from, peer or not, has called enquire(). Returns the length of @answer; 0: none. May be
     * NULL. */
    size_t (*enquiry)(void *user, uint64_t from, const uint8_t *body, size_t len, uint8_t *answer);
    void (*answer)(void *user, uint64_t from, const uint8_t *body, size_t len);
    void (*log)(void *user, int level, const char *line);
    /* Only on a host. The process of @peer has said that it ends. */
    void (*gone)(void *user, uint64_t peer);
    /* Only on a host. The leader, if there is nothing to do but heartbeats; else 0. */
    uint64_t (*calm)(void *user);
};

typedef void (*rguard_channel_sent)(void *user, int status); /* 0 or a negative error */

struct rguard_channel;

struct rguard_channel_ops
{
    /* Starts to listen and to connect to the peers. */
    int (*start)(struct rguard_channel *c);
    /* Adds or updates a peer; connecting is the channel's business. */
    int (*peer)(struct rguard_channel *c, uint64_t id, const char *address);
    /* @id is a peer no more: its connections end, without a link event, and its place is free. */
    void (*forget)(struct rguard_channel *c, uint64_t id);
    /* Would peer() take @address? 0, -EINVAL, RGUARD_EREFUSED. A name is not looked up. */
    int (*check)(struct rguard_channel *c, const char *address);
    /* One question to whoever listens at @address, on a connection of its own that is authenticated
     * like any other. There may be no answer. While one to that address is open, the next is
     * dropped. */
    void (*enquire)(struct rguard_channel *c, const char *address, const void *body, size_t len);
    /* Copies the frame and returns; @sent runs later, from the loop. -ENOTCONN, RGUARD_EBUSY,
     * RGUARD_ETOOBIG: @sent does not run. */
    int (*send)(struct rguard_channel *c, uint64_t peer, uint16_t type, const struct iovec *iov,
                int n, rguard_channel_sent sent, void *user);
    /* This node is of cluster @id. So is @peer (0: nobody yet): frames to it name the cluster, as
     * long as the present connection lives. */
    void (*cluster)(struct rguard_channel *c, uint64_t id, uint64_t peer);
    /* Boot nonce that @peer announced on its present connection, 0 when there is none. */
    uint64_t (*nonce)(struct rguard_channel *c, uint64_t peer);
    /* True if something at the address of @peer has accepted the present or the latest connection,
     * whatever became of the handshake. May be NULL. */
    bool (*accepts)(struct rguard_channel *c, uint64_t peer);
    /* The application address that @peer announced, NULL when not known. */
    const char *(*announced)(struct rguard_channel *c, uint64_t peer);
    unsigned (*connected)(struct rguard_channel *c);
    /* To the farthest peer that is connected. May be NULL. */
    unsigned (*round_trip_ms)(struct rguard_channel *c);
    uint64_t (*bad_frames)(struct rguard_channel *c);
    /* A connected datagram descriptor for send(2) from a signal handler, -1 when there is none. */
    int (*notice_fd)(struct rguard_channel *c, uint64_t peer);
    /* On a host instead of that, and not from a signal handler: the notice goes as a frame does. */
    int (*notice)(struct rguard_channel *c, uint64_t peer, void *bytes, size_t len);
    /* The next three are NULL in a channel that knows no TLS.
     * The @code with which @peer takes one notice that begins with @head. Returns its length: 0 in
     * plain text. */
    size_t (*notice_code)(struct rguard_channel *c, uint64_t peer, const uint8_t *head,
                          uint8_t *code);
    /* Is it from that boot of @peer, whose connection may have ended since? True only once for a
     * @code (NULL: it has none). */
    bool (*notice_is_from)(struct rguard_channel *c, uint64_t peer, uint64_t nonce,
                           const uint8_t *head, const uint8_t *code);
    /* See rguard_replica_reload_keys(). */
    int (*reload_keys)(struct rguard_channel *c, char *errmsg, size_t cap);
    void (*arm)(struct rguard_channel *c, enum rguard_timer which, uint64_t ms);
    void (*disarm)(struct rguard_channel *c, enum rguard_timer which);
    uint64_t (*now_ms)(struct rguard_channel *c);
    uint32_t (*random)(struct rguard_channel *c);
    int (*watch)(struct rguard_channel *c, int fd);
    /* @work on another thread, then @done on this one. */
    int (*work)(struct rguard_channel *c, void (*work)(void *user), void (*done)(void *user),
                void *user);
    /* Ends everything: pending sends report an error, no event follows; @closed runs from the loop
     * when all work is done and every handle is gone, and the channel with it. */
    void (*close)(struct rguard_channel *c, void (*closed)(void *user), void *user);
};

struct rguard_channel
{
    const struct rguard_channel_ops *ops;
};

/* Either @key, or the other three, or none. */
struct rguard_tls_files
{
    const char *key, *cert, *cert_key, *ca;
};

struct rguard_channel_config
{
    uint64_t id;          /* own */
    uint64_t nonce;       /* of this boot */
    const char *address;  /* own "host:port" */
    const char *announce; /* NULL or what peers are told */
    size_t max_frame;     /* largest body accepted or sent, snapshots excepted */
    size_t max_snapshot;
    struct rguard_channel_events events;
    const char *bind; /* NULL: address */
    struct rguard_tls_files tls;
    unsigned timeout_ms;   /* for a handshake, and for a path that is dead; 0 = 5000 */
    unsigned max_retry_ms; /* longest pause between two calls to a peer */
    char *errmsg;          /* NULL, or for the reason why it cannot be opened */
    size_t errmsg_cap;
};

struct uv_loop_s;

/* Reads the keys, and binds TCP and UDP. RGUARD_EREFUSED: no keys, and not a loopback address. */
int rguard__channel_uv(struct uv_loop_s *loop, const struct rguard_channel_config *config,
                       struct rguard_channel **out);

#endif
