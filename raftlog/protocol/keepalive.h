/* SPDX-License-Identifier: Apache-2.0 */
/* A node whose loop is held up by a slow apply sends keepalives from another thread. They are
 * datagrams on the sockets of the handover message. replica/slow_entry.h says what follows from one.
 *
 *     datagram = {struct rguard_keepalive, SHA-256(key | that struct)}
 *
 * The key is derived from the TLS session to the receiver, and is all zeros without TLS.
 *
 * Invariant: a keepalive is accepted once, and only from the present process of a member. */
#ifndef RGUARD_RAFTLOG_PROTOCOL_KEEPALIVE_H
#define RGUARD_RAFTLOG_PROTOCOL_KEEPALIVE_H

#include "raftlog/protocol/protocol.h"

#include <pthread.h>

/* This is a keepalive as it is sent. The sender's caller sets the last four fields. */
struct rguard_keepalive
{
    uint64_t magic, from, nonce, serial;
    /* In this term the sender has been applying the entry at this index for so many ms. */
    uint64_t term, index, ms;
    /* This is 1 if the sender leads, and its followers may commit up to that entry. */
    uint64_t commits;
};
static_assert(sizeof(struct rguard_keepalive) == 64, "the layout on the wire");

/* The loop's thread keeps this list of receivers for the thread that sends. It begins as zeros. */
struct rguard_keepalive_sender
{
    pthread_mutex_t lock;
    uint64_t serial;
    unsigned n;
    struct
    {
        int fd;
        uint8_t key[RGUARD_HANDOVER_KEY];
    } to[RGUARD_CHANNEL_MAX_PEERS];
};

/* Makes the connected peers that take keepalives the receivers of @s, or none once the replica has
 * closed. */
void rguard__keepalive_prepare(struct rguard_keepalive_sender *s, const struct rguard_peers *ps);
/* Sends @k from @node to the receivers of @s. Any thread may call it. */
void rguard__keepalive_send(struct rguard_keepalive_sender *s, const struct rguard_node *node,
                            struct rguard_keepalive k);
/* Tells whether the datagram is a new and genuine keepalive, and if so copies it to *@out. */
bool rguard__keepalive_receive(struct rguard_peers *ps, const uint8_t *bytes, size_t len,
                               struct rguard_keepalive *out);

#endif
