/* SPDX-License-Identifier: Apache-2.0 */
/* The transport, which implements channel.h with libuv. Each node dials every peer and only sends
 * on those connections; it only receives on the ones that it accepts. Only the replies to queries
 * and probes travel the other way. Handover messages go over UDP. From the top down:
 *
 *     transport.c         opening and closing, timers, background work, reloading keys
 *     transport_peers.c   connections to and from peers, and those for a membership query
 *     handover.c          the sockets and MACs of handover messages
 *     probe.c             finds blocked UDP, wrong clocks, and two processes with one id
 *     stand_in.c          a thread that answers rguard-status while the engine holds the loop
 *     connection_io.c     the TLS handshake and frames, encrypted (tls.h) or in plain text
 *     owner.c             which user is at the other end of a plain-text connection
 *     connection.c        a connection's life: host name lookup, dialling, deadline and end
 *     transport_util.c    logging, the reference count, the check of addresses
 *
 * Invariant: memory is freed only from libuv's close callbacks. Any event may end any connection,
 * or the whole channel, so code that has raised an event checks its connection's
 * state afterwards. */
#ifndef RGUARD_RAFTLOG_NET_TRANSPORT_H
#define RGUARD_RAFTLOG_NET_TRANSPORT_H

#include "raftlog/net/codec.h"
#include "raftlog/net/owner.h"
#include "raftlog/net/probe.h"
#include "raftlog/net/stand_in.h"
#include "raftlog/node/address.h"

#include <uv.h>

/* The rate limit of log messages remembers this many warnings about peers, and as many about
 * incoming connections that have not identified themselves as a peer's. */
#define MAX_WARNINGS 64u
/* One read from a connection takes at most this many bytes. */
#define MAX_READ (128u << 10)
/* These texts follow an address in error messages. */
#define NOT_AN_ADDRESS "is not the HOST:PORT of one machine"
#define NOT_LOOPBACK   "is not a loopback one: that needs a cluster key or certificates"

struct connection;

/* The callbacks that give a connection its purpose. Each may be NULL. */
struct connection_role
{
    void (*ready)(struct connection *conn); /* Reports that frames can be sent now. */
    /* Delivers a frame whose checksum has been verified. */
    void (*frame)(struct connection *conn, const struct rguard_frame *f);
    /* Reports, once, that the connection has ended. */
    void (*ended)(struct connection *conn);
};

/* These are the states of a connection; connection.c shows the transitions. */
enum connection_state { CONN_RESOLVING, CONN_CONNECTING, CONN_HANDSHAKING, CONN_READY, CONN_ENDED };

/* One TCP connection. */
struct connection
{
    uv_tcp_t tcp;
    struct transport *c;
    struct connection *next;
    const struct connection_role *role;
    enum connection_state state;
    /* The peer is NULL on a connection for a query, and on an incoming one before its HELLO
     * frame. */
    struct peer *peer;
    char address[RGUARD_MAX_ADDRESS]; /* This is the address of the other end. */
    /* The connection was created at began_ms. It times out at deadline_ms, unless that is 0. */
    uint64_t began_ms, deadline_ms;
    struct rguard_session session; /* Without TLS, only session.is_client has a meaning. */
    /* While role.ended runs, this is the reason given to rguard__connection_fail(), or NULL. */
    const char *failure;
    /* Once a query has been answered, this number stands for the connection, and the query had this sender. */
    uint64_t caller, caller_id;
    bool replied; /* This side has sent a message of the TLS handshake. */
    /* This process is not root's, and has dialled one in plain text that is, and that has sent nothing yet. */
    bool awaits_root;

    /* The fields from here to `redial` are used only while this node dials the other end. */
    bool accepted; /* The other end has accepted the TCP connection. */
    /* An endpoint has refused the connection; and with `refused`, all have been tried in vain. */
    bool met_refusal, refused;
    struct lookup *lookup;
    struct rguard_endpoints endpoints;
    /* This many of the endpoints have been tried, and the last attempt failed with this error. */
    unsigned tried;
    int dial_error;
    uv_connect_t connect;
    /* Tries the next endpoint with a new socket, once the last socket has been closed. */
    void (*redial)(struct connection *conn);

    /* The read buffer holds `have` bytes of plain text that are not yet a whole frame. */
    uint8_t *buf;
    size_t have, cap;
    /* The reads in a row that have filled their buffer have taken this many ns to handle. */
    uint64_t burst_ns;

    /* These frames, oldest first, have not been passed to libuv in full. */
    struct write_buffer *waiting, **waiting_end;
    /* TLS is writing its records into this buffer right now; otherwise it is NULL. */
    struct write_buffer *encrypting;
    /* This many bytes wait to be written, not counting InstallSnapshot frames. */
    size_t queued;
    /* A write has failed, so nothing more is written and the connection ends soon. */
    bool broken;
};

/* The buffer of one outgoing frame. Of its `cap` bytes, those before offset `wire` are TLS records,
 * and those from `text` to `end` have yet to be encrypted. */
struct write_buffer
{
    uv_write_t req;
    struct connection *connection;
    struct write_buffer *next;
    uint8_t *bytes;
    size_t wire, text, end, cap;
    size_t counts; /* The frame adds this many bytes to connection.queued. */
    /* True while libuv has a write of this buffer in flight. */
    bool writing;
    rguard_channel_sent sent;
    void *user;
};

/* The key for the MACs of handover messages, from the latest connection in one direction. The key
 * outlives that connection, because a handover message may arrive after the connections of the dead
 * sender have ended. */
struct handover_key
{
    bool valid;
    bool is_shared;  /* Both ends have `key`. Otherwise the datagrams have no MAC. */
    uint64_t serial; /* This is the last serial number that was issued or accepted. */
    uint8_t key[RGUARD_KEY_BYTES];
};

/* A peer and the connections to it and from it. */
struct peer
{
    struct transport *c;
    uint64_t id; /* The id is 0 while this slot is free. */
    char address[RGUARD_MAX_ADDRESS];
    struct connection *in, *out;
    bool up; /* The owner has been told that the outgoing connection is up. */
    /* The peer has our cluster id, so frames to it are checksummed with that. */
    bool same_cluster;
    bool heard;    /* A frame has arrived since the outgoing connection came up. */
    bool accepted; /* The other end accepted the last outgoing connection that has ended. */
    /* The last attempt to connect was refused, and the peer has not connected since. */
    bool refused;
    /* The peer's latest HELLO had this nonce, which identifies one run of its process. */
    uint64_t nonce;
    /* The peer has announced this address for its clients; it is empty if there is none. */
    char announced[RGUARD_MAX_ADDRESS];
    /* This timer redials the peer. The next pause is retry_ms, and `attempt` selects the cluster
     * key that is offered. While the connection is up, the timer sends the probes. */
    uv_timer_t retry;
    unsigned retry_ms, attempt;
    /* Handover messages to the peer go out on this UDP socket; -1 until there is one. */
    int handover_fd;
    struct handover_key to, from;
    struct probe probe;
};

/* A warning that has been logged, and is not to be repeated for a while. */
struct warning
{
    /* This is a hash of the warning's subject and text. */
    uint32_t about;
    uint64_t quiet_until_ms;
};

/* The state of the libuv implementation of a channel. */
struct transport
{
    struct rguard_channel base;
    struct rguard_channel_config cfg;
    struct rguard_tls *tls;          /* This is NULL if the channel uses plain text. */
    rguard_credentials *credentials; /* This keeps `tls` up to date with its files. */
    int diag; /* This is the socket for rguard__socket_owner(). It is -1 with TLS. */
    uv_loop_t *loop;
    union rguard_endpoint self;
    /* This is @self as text, if that is a loopback address which the program has not asked for with bind. It
     * @hides the node once a peer is known to be on another machine. */
    char loopback[INET6_ADDRSTRLEN];
    bool hides;
    uv_tcp_t listener;
    struct rguard_stand_in *stand_in; /* This may be NULL. */
    uv_udp_t udp;
    uv_poll_t poll;
    bool polling;
    /* These timers reopen the listener, check the connections' deadlines, and end a pause in the
     * TLS handshakes of incoming connections. */
    uv_timer_t listen_again, deadlines, rest;
    uv_timer_t first_turn; /* This timer starts libuv's thread pool. */
    uv_timer_t timers[RGUARD_TIMER_COUNT];
    struct peer peers[RGUARD_CHANNEL_MAX_PEERS];
    struct own_probe probe;
    struct connection *connections; /* This lists all connections, oldest first. */
    struct write_buffer *free_buffers;
    /* The sockets have taken these frames at once. The handle tells their senders, oldest first.
     * It runs once before each poll, so a sender that sends again cannot keep the loop from polling. */
    struct write_buffer *written, **written_end;
    uv_idle_t tell_senders;
    /* Row 0 has the recent warnings about peers, and row 1 those about unidentified incoming
     * connections. */
    struct warning warnings[2][MAX_WARNINGS];
    /* These nodes have called without being peers, first at that time of the loop. The id of a free
     * slot is 0. */
    struct early_caller
    {
        uint64_t id, since_ms;
    } early_callers[RGUARD_MAX_MEMBERS];
    uint64_t bad_frames, rng, cluster;
    /* The TLS handshakes of incoming connections have taken this many ns of the loop's time since
     * they were last paused to let other work run. */
    uint64_t handshake_ns;
    /* This number selects the cluster key that the next membership query offers. */
    unsigned query_attempt;
    uint64_t callers; /* So many queries have been answered. */
    bool started, closing;
    unsigned refs; /* This counts the open libuv handles and the running background work. */
    void (*closed)(void *user);
    void *closed_user;
    char datagram[1500];
    char ciphertext[MAX_READ]; /* Each read from a TLS connection lands in this buffer. */
};

/* Iterates @p over all peer slots of the transport @c, the free ones included. */
#define FOR_EACH_PEER_SLOT(p, c) \
    for (struct peer *p = (c)->peers; p < (c)->peers + RGUARD_CHANNEL_MAX_PEERS; p++)

/* Returns the transport that implements the channel @c. */
static inline struct transport *transport_of(struct rguard_channel *c)
{
    return (struct transport *)c;
}

/* ---- transport_util.c ------------------------------------------------------------------------ */
/* Passes a log message to the channel's owner, unless the channel is closing. */
__attribute__((format(printf, 3, 4))) void rguard__transport_say(struct transport *c, int level,
                                                                 const char *fmt, ...);
/* Limits the rate of warnings: returns true at most once a minute for the same @who and @what. An
 * empty @who stands for all incoming connections that have not identified themselves as a
 * peer's. */
bool rguard__transport_should_warn(struct transport *c, const char *who, const char *what);
/* Drops the reference of a closed handle or of finished work. The last one frees a
 * closing channel. */
void rguard__transport_unref(struct transport *c);
/* Returns the peer with @id, or NULL if there is none. */
struct peer *rguard__transport_find_peer(struct transport *c, uint64_t id);
/* Tells whether the transport may use the endpoints @e. Without TLS they must all be
 * loopback ones. */
bool rguard__transport_allows(const struct transport *c, const struct rguard_endpoints *e);
/* Implements rguard_channel_ops.check: returns 0 if @address is usable, -EINVAL if it is malformed
 * or a wildcard, and RGUARD_EREFUSED if it would need TLS. */
int rguard__transport_check(struct rguard_channel *base, const char *address);
/* Checks an address like rguard__transport_check(), and logs why it is refused. */
int rguard__transport_check_and_warn(struct transport *c, const char *address);

/* ---- connection.c ---------------------------------------------------------------------------- */
/* Creates a connection whose socket is not connected yet. Returns NULL if memory is short. */
struct connection *rguard__connection_new(struct transport *c, const struct connection_role *role);
/* Makes the connection time out in @ms, unless its deadline is changed or cleared before. */
void rguard__connection_deadline(struct connection *conn, unsigned ms);
/* Ends a connection without logging anything. @conn may be NULL, or may have ended already. */
void rguard__connection_end(struct connection *conn);
/* Ends a connection, and logs @why. */
void rguard__connection_fail(struct connection *conn, const char *why);
/* Ends a connection, logs @why, and counts it in bad_frames. */
void rguard__connection_reject(struct connection *conn, const char *why);
/* Recycles the buffer of an outgoing frame, and reports @status to its sender. */
void rguard__write_buffer_done(struct write_buffer *p, int status);
/* Reports success to the senders of all frames in c->written. */
void rguard__tell_senders(struct transport *c);

/* ---- connection_io.c ------------------------------------------------------------------------- */
/* Queues a frame with the type, receiver and cluster of @f, and the body in @iov. The frame waits
 * until the connection is ready. No event is raised during the call. Returns 0, RGUARD_ETOOBIG,
 * RGUARD_EBUSY or -ENOMEM. */
int rguard__connection_send(struct connection *conn, struct rguard_frame f, const struct iovec *iov,
                            int n, rguard_channel_sent sent, void *user);
/* Queues a frame like rguard__connection_send(), but without a cluster id in its checksum and
 * without a callback for when it has been sent. */
int rguard__connection_send_bytes(struct connection *conn, uint16_t type, uint64_t to,
                                  const void *body, size_t len);

/* Starts the TLS handshake on a socket that has just connected, or makes a plain one ready if
 * its other end belongs to this user or to root. The connection may end during the call. */
void rguard__connection_established(struct connection *conn);
/* Tells whether the other end is authenticated as node @id. If not, the connection is rejected. */
bool rguard__connection_admits(struct connection *conn, uint64_t id);

/* Begins to connect to @address, which the caller has checked. No callback of @role runs before
 * this returns. Returns NULL if memory is short. */
struct connection *rguard__connection_dial(struct transport *c, const struct connection_role *role,
                                           const char *address);

/* ---- handover.c ------------------------------------------------------------------------------ */
/* Binds the UDP port, and starts to receive handover messages. Returns 0 or libuv's error. */
int rguard__transport_handover_listen(struct transport *c);
/* Sets up the key and the socket for handover messages to @p. Call it after the HELLO on p->out.
 * Returns 0, or a negative error after which that connection must end. */
int rguard__transport_handover_to(struct peer *p);
/* Handles a frame that comes back on p->out if it confirms the key, and tells whether it does. */
bool rguard__transport_handover_confirmed(struct peer *p, const struct rguard_frame *f);
/* Sets up the key for handover messages from @p. Call it when p->in is new. */
void rguard__transport_handover_from(struct peer *p);
/* Learns from a frame on p->in whether the datagrams of @p have a key. Returns true if the frame was that key. */
bool rguard__transport_handover_offered(struct peer *p, const struct rguard_frame *f);
/* Drops the key and disconnects the socket, so that no handover message reaches @p any more. */
void rguard__transport_handover_stop(struct peer *p);
/* Implements rguard_channel_ops.handover_fd: returns the UDP socket connected to peer @id, or
 * -1. */
int rguard__transport_handover_fd(struct rguard_channel *base, uint64_t id);
/* Implements rguard_channel_ops.handover_mac: writes the MAC of one handover message for peer @id,
 * and returns its length, or 0 if there is no key. */
size_t rguard__transport_handover_mac(struct rguard_channel *base, uint64_t id, const uint8_t *head,
                                      uint8_t *mac);
/* Implements rguard_channel_ops.handover_is_from: tells whether a handover message is a new one
 * from the run of peer @id that has this @nonce. */
bool rguard__transport_handover_is_from(struct rguard_channel *base, uint64_t id, uint64_t nonce,
                                        const uint8_t *head, const uint8_t *mac);
/* Implements rguard_channel_ops.handover_key. */
bool rguard__transport_handover_key(struct rguard_channel *base, uint64_t id, bool sends,
                                    const uint8_t *mac, uint8_t key[RGUARD_HANDOVER_KEY]);

/* ---- transport_peers.c ----------------------------------------------------------------------- */
/* Implements rguard_channel_ops.query: sends a membership query to @address on a connection of its
 * own. */
void rguard__transport_query(struct rguard_channel *base, const char *address, const void *body,
                             size_t len);

/* These implement rguard_channel_ops.backup_reply and has_caller. */
void rguard__transport_backup_reply(struct rguard_channel *base, uint64_t caller,
                                    const struct iovec *iov, int n);
bool rguard__transport_has_caller(struct rguard_channel *base, uint64_t caller);

/* Implements rguard_channel_ops.peer: adds peer @id or changes its address, and dials it. */
int rguard__transport_peer(struct rguard_channel *base, uint64_t id, const char *address);
/* Implements rguard_channel_ops.forget: removes peer @id and ends its connections. */
void rguard__transport_forget(struct rguard_channel *base, uint64_t id);
/* Dials @p, unless its slot is free, a connection to it exists, or the channel is not running. */
void rguard__transport_dial(struct peer *p);
/* Implements rguard_channel_ops.send: queues a frame on the outgoing connection to peer @to. */
int rguard__transport_send(struct rguard_channel *base, uint64_t to, uint16_t type,
                           const struct iovec *iov, int n, rguard_channel_sent sent, void *user);

/* Binds the TCP port, and starts to accept connections. Returns 0 or libuv's error. */
int rguard__transport_listen(struct transport *c);
/* Gives the stand-in the present listener and credentials. */
void rguard__transport_equip_stand_in(struct transport *c);
/* Takes over the connections that the stand-in has accepted. Call it whenever a timer fires. */
void rguard__transport_adopt(struct transport *c);
/* Closes the listener. Unless the channel is closing, it is opened again after a pause. */
void rguard__transport_unlisten(struct transport *c);

#endif
