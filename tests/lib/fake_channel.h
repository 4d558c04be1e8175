/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_FAKE_CHANNEL_H
#define RGUARD_TEST_FAKE_CHANNEL_H

#include "raftlog/node/channel.h"

/* The fake channel sends nothing. Its clock is a field, timers are recorded instead of fired,
 * frames are kept for the test to inspect, and background jobs wait until the test runs them.
 *
 * Only handover messages are real, because their tests are about send(2) from a sealed page. Each
 * peer has a connected UDP socket on loopback, and the socket at its other end.
 *
 * As with the real channel, no callback runs inside send(), arm() or work(). */

struct fake_frame
{
    uint64_t to;
    uint16_t type;
    uint8_t *body;
    size_t len;
    rguard_channel_sent sent;
    void *user;
};

struct fake_peer
{
    uint64_t id;
    uint64_t nonce;
    int out; /* handover_fd() returns this socket. It is -1 for a peer without sockets. */
    int in;  /* The peer's datagrams arrive at this socket. */
};

struct fake_work
{
    void (*work)(void *user);
    void (*done)(void *user);
    void *user;
};

#define FAKE_FRAMES 256
#define FAKE_WORK   16

struct fake_channel
{
    struct rguard_channel base;
    uint64_t now_ms;
    struct fake_peer peers[RGUARD_CHANNEL_MAX_PEERS];
    unsigned n_peers;
    bool armed[RGUARD_TIMER_COUNT];
    uint64_t due_ms[RGUARD_TIMER_COUNT]; /* Each armed timer would fire at this time. */
    struct fake_frame frames[FAKE_FRAMES];
    unsigned n_frames;
    struct fake_work work[FAKE_WORK];
    unsigned n_work;
    uint32_t random;
    uint64_t cluster; /* This is the cluster id that the replica has set. */
};

extern const struct rguard_channel_ops fake_channel_ops;

/* Makes @f a channel without peers. */
void fake_channel_init(struct fake_channel *f);
/* Cancels the recorded frames, and closes the peers' sockets. */
void fake_channel_fini(struct fake_channel *f);

/* Adds a peer with a boot nonce and with sockets for handover messages. */
struct fake_peer *fake_channel_add(struct fake_channel *f, uint64_t id, uint64_t nonce);

/* Reads one datagram that was sent to the peer @id. Returns its length, or 0 if there is none. */
size_t fake_channel_datagram(struct fake_channel *f, uint64_t id, uint8_t *buf, size_t cap);

/* Completes the recorded frames with @status, and forgets them. */
void fake_channel_drain(struct fake_channel *f, int status);

/* Runs the background jobs in order, including those that they add. */
void fake_channel_run(struct fake_channel *f);

#endif
