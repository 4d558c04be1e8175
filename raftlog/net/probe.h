/* SPDX-License-Identifier: Apache-2.0 */
/* The state and the messages of probes, by which the transport finds out whether its datagrams
 * reach a peer, how the peer's clock stands, and which process is at the peer's address. */
#ifndef RGUARD_RAFTLOG_NET_PROBE_H
#define RGUARD_RAFTLOG_NET_PROBE_H

#include "raftlog/net/codec.h"

struct connection;
struct peer;
struct transport;

#define RGUARD_PROBE_BYTES 16u /* The body of a probe frame has at least this many bytes. */

/* This further kind of a probe frame confirms the key for datagrams (handover.c). */
enum { RGUARD_PROBE_KEY_TAKEN = 5 };

/* The body of a probe frame. */
struct rguard_probe_msg
{
    /* A refusal tells a caller that another process with its id is at the member's address. */
    enum { RGUARD_PROBE_REQUEST = 1, RGUARD_PROBE_REPLY, RGUARD_PROBE_REFUSAL } kind;
    bool duplicate;  /* The sender of a request refuses another process with the receiver's id. */
    bool datagram;   /* The sender of a reply has got a datagram since its previous reply. */
    int64_t time_ms; /* A reply has its sender's wall clock, in ms since 1970. */
};

/* What probes have shown about one peer. Points in time are on the clock CLOCK_BOOTTIME, in ms. */
struct probe
{
    /* The run of the peer's process with this nonce has shown that it answers probes. */
    uint64_t understood_by;
    /* The process with this nonce has replied on the present outgoing connection, last at
     * replied_ms. The nonce is 0 if none has. */
    uint64_t replied_by;
    int64_t replied_ms;
    bool awaits_reply; /* A request was sent at asked_ms, and has no reply yet. */
    int64_t asked_ms;

    bool datagram_arrived; /* A datagram has come from the peer since this node's last reply. */
    bool udp_known;
    unsigned missed; /* This many replies in a row have reported no datagram from this node. */

    /* The peer's wall clock is CLOCK_BOOTTIME plus epoch_ms. So the measurement stays true when
     * this node's wall clock is set. */
    bool clock_known;
    int64_t epoch_ms;
    /* Once the peer has replied, however slowly, its wall clock is at least CLOCK_BOOTTIME plus least_epoch_ms. */
    bool has_replied;
    int64_t least_epoch_ms;

    /* Another process with the peer's id has been refused since the last request was sent, and
     * between the last two requests. */
    bool refused_since, refused_before;
    int64_t duplicate_until_ms; /* Until this time, two processes count as using the peer's id. */

    /* So many processes of the peer have followed each other closely, the last at this time. */
    unsigned restarts;
    int64_t restarted_ms;

    struct rguard_peer_health reported; /* The log and the channel's owner were last told this. */
};

/* What probes have shown about this node itself. The fields mean the same as in struct probe. */
struct own_probe
{
    int64_t duplicate_until_ms;
    struct rguard_peer_health reported;
};

/* Writes @m to @bytes, a buffer of RGUARD_PROBE_BYTES. */
void rguard__probe_encode(const struct rguard_probe_msg *m, uint8_t *bytes);
/* Decodes the body of a probe frame. Returns false if it is malformed or of an unknown kind. */
bool rguard__probe_decode(const uint8_t *bytes, size_t len, struct rguard_probe_msg *out);

/* Implements rguard_channel_ops.probe: notes that peer @id answers probes, and begins them. */
void rguard__transport_probe(struct rguard_channel *base, uint64_t id);
/* Implements rguard_channel_ops.health: returns what probes have shown about node @id. */
struct rguard_peer_health rguard__transport_health(struct rguard_channel *base, uint64_t id);
/* Implements rguard_channel_ops.time_ms: returns the wall clock, or the majority's. */
int64_t rguard__transport_time_ms(struct rguard_channel *base);
/* Implements rguard_channel_ops.clock: gives a time that the clock of node @id has reached. */
bool rguard__transport_clock(struct rguard_channel *base, uint64_t id, int64_t *ms);
/* Implements rguard_channel_ops.steady_ms. */
int64_t rguard__transport_steady_ms(struct rguard_channel *base);

/* Begins to probe @p if it is known to answer. Call it when p->out has come up. */
void rguard__probe_begin(struct peer *p);
/* Counts that a new process has taken the place of peer @p. */
void rguard__probe_restarted(struct peer *p);
/* Forgets which process is at the address of @p. Call it when p->out has ended. */
void rguard__probe_end(struct peer *p);
/* Handles a frame that comes back on an outgoing connection to a peer. */
void rguard__probe_on_reply(struct connection *conn, const struct rguard_frame *f);
/* Handles a probe frame on the incoming connection of a peer. */
void rguard__probe_on_request(struct connection *conn, const struct rguard_frame *f);
/* Handles a datagram if it is a probe, and tells whether it was one. */
bool rguard__probe_on_datagram(struct transport *c, const uint8_t *bytes, size_t len);
/* Tells whether the process with @nonce, which calls on @conn with the id of @p, may become that
 * peer. If not, the connection has been ended. */
bool rguard__probe_admits(struct connection *conn, struct peer *p, uint64_t nonce);

#endif
