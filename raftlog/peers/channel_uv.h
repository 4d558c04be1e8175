/* SPDX-License-Identifier: Apache-2.0 */
/* The channel on libuv. Each node connects to every peer and only sends on those connections
 * (channel_out.c); it only receives on the ones it accepts (channel_in.c). Notices go over UDP. */
#ifndef RGUARD_RAFTLOG_CHANNEL_UV_H
#define RGUARD_RAFTLOG_CHANNEL_UV_H

#include "raftlog/peers/wire.h"

#include <uv.h>

#define MAX_ENQUIRIES 32u

struct outgoing_frame
{
    uv_write_t req;
    struct peer *peer;
    uint8_t *bytes;
    size_t len, cap, counts;
    rguard_channel_sent sent;
    void *user;
    struct outgoing_frame *next;
};

struct peer
{
    struct uvc *c;
    uint64_t id;
    char address[RGUARD_MAX_ADDRESS];
    struct sockaddr_in sa;
    uv_timer_t retry;
    uv_tcp_t *out; /* NULL, or connecting, or up */
    bool up;
    bool kin; /* of our cluster: frames name it */
    size_t queued;
    int notice_fd;
    struct incoming *in;
    uint64_t nonce;
    char announced[RGUARD_MAX_ADDRESS];
};

struct incoming
{
    uv_tcp_t tcp;
    struct uvc *c;
    struct peer *peer; /* NULL until HELLO */
    uint64_t nonce;
    uint8_t *buf;
    size_t have, cap;
    struct incoming *next;
    bool closing;
};

struct uvc
{
    struct rguard_channel base;
    struct rguard_channel_config cfg;
    uv_loop_t *loop;
    struct sockaddr_in self;
    uv_tcp_t listener;
    uv_timer_t listen_again;
    uv_udp_t udp;
    uv_poll_t poll;
    bool polling;
    uv_timer_t timers[RGUARD_TIMER_COUNT];
    struct peer *peers[RGUARD_CHANNEL_MAX_PEERS];
    unsigned n_peers;
    struct incoming *incoming;
    unsigned n_incoming;
    struct enquiry *enquiries[MAX_ENQUIRIES];
    struct outgoing_frame *free_frames;
    uint64_t bad_frames, rng, cluster;
    bool started, closing;
    unsigned refs; /* handles open and work running */
    void (*closed)(void *user);
    void *closed_user;
    char datagram[1500];
};

static inline struct uvc *uvc_of(struct rguard_channel *c)
{
    return (struct uvc *)c;
}

/* channel_uv.c */
__attribute__((format(printf, 3, 4))) void rguard__uvc_say(struct uvc *c, int level,
                                                           const char *fmt, ...);
/* A handle is closed, or work done; the last one frees a channel that is closing. */
void rguard__uvc_unref(struct uvc *c);
struct peer *rguard__uvc_find(struct uvc *c, uint64_t id);
int rguard__uvc_address(const char *text, struct sockaddr_in *sa);

/* channel_out.c */
int rguard__uvc_peer(struct rguard_channel *base, uint64_t id, const char *address);
void rguard__uvc_connect(struct peer *p);
void rguard__uvc_drop(struct peer *p);
int rguard__uvc_send(struct rguard_channel *base, uint64_t to, uint16_t type,
                     const struct iovec *iov, int n, rguard_channel_sent sent, void *user);

void rguard__uvc_forget(struct rguard_channel *base, uint64_t id);

/* channel_enquiry.c */
void rguard__uvc_enquire(struct rguard_channel *base, const char *address, const void *body,
                         size_t len);
void rguard__uvc_enquiry_end(struct enquiry *e);
void rguard__uvc_answer(struct incoming *in, const struct rguard_frame *asked);

/* channel_in.c */
int rguard__uvc_listen(struct uvc *c);
void rguard__uvc_unlisten(struct uvc *c);
void rguard__uvc_hang_up(struct incoming *in);

#endif
