/* SPDX-License-Identifier: Apache-2.0 */
/* The channel on libuv. Each node calls every peer and only sends on those links; it only receives
 * on the ones it accepts. Notices go over UDP. From the top down:
 *
 *     channel_uv.c                    its life, timers, work
 *     channel_in.c, channel_out.c     links from and to peers
 *     channel_enquiry.c               links for one question
 *     channel_notice.c                the sockets and codes of notices
 *     link_dial.c, link_lookup.c      from an address to a connection
 *     link_read.c, link_write.c       the handshake and frames, in TLS (tls.h) or plain text
 *     link.c                          a link's beginning, deadline and end
 *     channel_base.c                  references, peers by id, the log
 *
 * Any event may end any link, or the channel. So nothing is freed but from libuv's close callbacks,
 * and whoever has raised an event looks at the state of its link afterwards. */
#ifndef RGUARD_RAFTLOG_CHANNEL_UV_H
#define RGUARD_RAFTLOG_CHANNEL_UV_H

#include "raftlog/net/tls.h"
#include "raftlog/net/wire.h"
#include "raftlog/util/address.h"

#include <uv.h>

#define MAX_COMPLAINTS 64u
#define NOT_AN_ADDRESS "is not the HOST:PORT of one machine"
#define NOT_LOOPBACK   "is not a loopback one: that needs a cluster key or certificates"

struct link;

/* What a link is for. Each may be NULL. */
struct link_role
{
    void (*ready)(struct link *l); /* frames can be sent */
    void (*frame)(struct link *l, const struct rguard_frame *f);
    void (*ended)(struct link *l);
};

enum link_state { LINK_RESOLVING, LINK_CONNECTING, LINK_SHAKING, LINK_READY, LINK_ENDED };

/* One TCP connection. */
struct link
{
    uv_tcp_t tcp;
    struct uvc *c;
    struct link *next;
    const struct link_role *role;
    enum link_state state;
    struct peer *peer;                /* NULL: an enquiry, or no HELLO yet */
    char address[RGUARD_MAX_ADDRESS]; /* of the other end */
    uint64_t began_ms, deadline_ms;   /* 0: none */
    struct rguard_session session;    /* in plain text only .calls has a meaning */
    bool replied;                     /* to a handshake */

    /* dialling */
    bool accepted; /* The other end has accepted the TCP connection. */
    struct lookup *lookup;
    struct rguard_endpoints endpoints;
    unsigned tried;
    int dial_error;
    uv_connect_t connect;
    void (*redial)(struct link *l); /* with a new socket, when the last one is closed */

    /* reading */
    uint8_t *buf;
    size_t have, cap;

    /* writing */
    struct parcel *waiting, **waiting_end; /* not all of these has been given to libuv */
    struct parcel *encrypting;
    size_t queued;
    bool broken;
};

/* A frame on its way out; link_write.c has the picture. */
struct parcel
{
    uv_write_t req;
    struct link *link;
    struct parcel *next;
    uint8_t *bytes;
    size_t wire, text, end, cap;
    size_t counts; /* towards link.queued */
    bool writing;
    rguard_channel_sent sent;
    void *user;
};

/* Of the latest link in one direction, which it outlives: a notice may arrive after the end of the
 * connections of the process that sent it. */
struct notice_key
{
    bool valid;
    uint64_t serial; /* the last one given out, or taken */
    uint8_t key[RGUARD_KEY_BYTES];
};

struct peer
{
    struct uvc *c;
    uint64_t id; /* 0: this place is free */
    char address[RGUARD_MAX_ADDRESS];
    struct link *in, *out;
    bool up;        /* out has been reported so */
    bool kin;       /* of our cluster: frames name it */
    bool heard;     /* since out came up */
    bool accepted;  /* The last call that has ended was accepted. */
    uint64_t nonce; /* of its latest HELLO */
    char announced[RGUARD_MAX_ADDRESS];
    uv_timer_t retry;
    unsigned retry_ms, attempt;
    int notice_fd;
    struct notice_key to, from;
};

struct complaint
{
    uint32_t about;
    uint64_t quiet_until_ms;
};

struct uvc
{
    struct rguard_channel base;
    struct rguard_channel_config cfg;
    struct rguard_tls *tls; /* NULL: plain text */
    uv_loop_t *loop;
    union rguard_endpoint self;
    uv_tcp_t listener;
    uv_udp_t udp;
    uv_poll_t poll;
    bool polling;
    uv_timer_t listen_again, deadlines, rest;
    uv_timer_t timers[RGUARD_TIMER_COUNT];
    struct peer peers[RGUARD_CHANNEL_MAX_PEERS];
    struct link *links; /* the oldest first */
    struct parcel *free_parcels;
    struct complaint complaints[2][MAX_COMPLAINTS]; /* about peers, about strangers */
    uint64_t bad_frames, rng, cluster;
    uint64_t shaking_ns; /* spent on callers' handshakes since the last rest */
    unsigned enquiry_attempt;
    bool started, closing;
    unsigned refs; /* handles open and work running */
    void (*closed)(void *user);
    void *closed_user;
    char datagram[1500];
    char ciphertext[256 * 1024]; /* of one read */
};

#define FOR_EACH_PLACE(p, c) \
    for (struct peer *p = (c)->peers; p < (c)->peers + RGUARD_CHANNEL_MAX_PEERS; p++)

static inline struct uvc *uvc_of(struct rguard_channel *c)
{
    return (struct uvc *)c;
}

/* channel_base.c */
__attribute__((format(printf, 3, 4))) void rguard__uvc_say(struct uvc *c, int level,
                                                           const char *fmt, ...);
/* True once a minute for the same two texts. @who "": a stranger. */
bool rguard__uvc_is_news(struct uvc *c, const char *who, const char *what);
/* A handle is closed, or work done; the last one frees a channel that is closing. */
void rguard__uvc_unref(struct uvc *c);
struct peer *rguard__uvc_find(struct uvc *c, uint64_t id);
bool rguard__uvc_serves(const struct uvc *c, const struct rguard_endpoints *e);
int rguard__uvc_check(struct rguard_channel *base, const char *address);
int rguard__uvc_check_aloud(struct uvc *c, const char *address);

/* link.c */
struct link *rguard__link_new(struct uvc *c, const struct link_role *role);
void rguard__link_deadline(struct link *l, unsigned ms);
/* In silence (@l may be NULL); with a line in the log; with a line, and counted. */
void rguard__link_end(struct link *l);
void rguard__link_fail(struct link *l, const char *why);
void rguard__link_reject(struct link *l, const char *why);
void rguard__parcel_done(struct parcel *p, int status);

/* link_write.c */
/* Of @f the type, the receiver and the cluster are taken. It raises no event. Until the link is ready frames wait. */
int rguard__link_send(struct link *l, struct rguard_frame f, const struct iovec *iov, int n,
                      rguard_channel_sent sent, void *user);
int rguard__link_tell(struct link *l, uint16_t type, uint64_t to, const void *body, size_t len);

/* link_read.c */
void rguard__link_connected(struct link *l);
/* Rejects the link unless its other end may speak as node @id. */
bool rguard__link_admits(struct link *l, uint64_t id);

/* link_dial.c: @address has been checked. Nothing of @role runs before this returns. */
struct link *rguard__link_dial(struct uvc *c, const struct link_role *role, const char *address);

/* channel_notice.c */
int rguard__uvc_notices_listen(struct uvc *c);
/* p->out, or p->in, is new; nothing is to be sent to @p any more. */
void rguard__uvc_notices_to(struct peer *p);
void rguard__uvc_notices_from(struct peer *p);
void rguard__uvc_notices_stop(struct peer *p);
int rguard__uvc_notice_fd(struct rguard_channel *base, uint64_t id);
size_t rguard__uvc_notice_code(struct rguard_channel *base, uint64_t id, const uint8_t *head,
                               uint8_t *code);
bool rguard__uvc_notice_is_from(struct rguard_channel *base, uint64_t id, uint64_t nonce,
                                const uint8_t *head, const uint8_t *code);

/* channel_enquiry.c */
void rguard__uvc_enquire(struct rguard_channel *base, const char *address, const void *body,
                         size_t len);

/* channel_out.c */
int rguard__uvc_peer(struct rguard_channel *base, uint64_t id, const char *address);
void rguard__uvc_forget(struct rguard_channel *base, uint64_t id);
void rguard__uvc_call(struct peer *p);
int rguard__uvc_send(struct rguard_channel *base, uint64_t to, uint16_t type,
                     const struct iovec *iov, int n, rguard_channel_sent sent, void *user);

/* channel_in.c */
int rguard__uvc_listen(struct uvc *c);
void rguard__uvc_unlisten(struct uvc *c);

#endif
