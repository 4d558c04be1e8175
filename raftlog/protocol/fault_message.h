/* SPDX-License-Identifier: Apache-2.0 */
/* A fault message tells the other members what has made a replica's engine fail, so that they need not fail
 * too. The member that fails sends it as a datagram (fault_message.c), and a leader also in its handover
 * message (handover.c), so that no successor misses it. Members pass some fault messages on as frames.
 * replica/failed_entry/fault_message.c says what follows from one. */
#ifndef RGUARD_RAFTLOG_PROTOCOL_FAULT_MESSAGE_H
#define RGUARD_RAFTLOG_PROTOCOL_FAULT_MESSAGE_H

#include "guard/violation/diagnosis.h"
#include "guard/violation/modules.h"
#include "raftlog/node/channel.h"

#include <raftguard/guard.h>

/* A fault message names this many of the functions that were running. */
#define RGUARD_FAULT_MESSAGE_FRAMES 4u

/* These values are sent to peers, which ignore one that they do not know. */
enum rguard_fault_message_kind {
    /* The entry has failed on the sender. */
    RGUARD_FAULT_MESSAGE_FAILED = 1,
    /* The entry has failed on two members, in a way that no mitigation helps against. */
    RGUARD_FAULT_MESSAGE_FAILED_TWICE = 2,
    /* The sender has applied the entry that it had failed on. */
    RGUARD_FAULT_MESSAGE_PASSED = 3,
    /* A query has ended a member's process. */
    RGUARD_FAULT_MESSAGE_QUERY = 4,
    /* The sender has found a block of its heap misused, and no entry or query is to blame. */
    RGUARD_FAULT_MESSAGE_DAMAGE = 5
};

/* A fault message has these flags. */
enum rguard_fault_message_flag {
    /* The memory error is enough for a mitigation (rguard__proves_bug()). */
    RGUARD_FAULT_MESSAGE_PROVES_BUG = 1,
    /* The entry has failed by a crash or a memory error, and not by an error that the engine returned. */
    RGUARD_FAULT_MESSAGE_IS_DEADLY = 2,
    /* The heap has found the error in a query, or in the check after it. */
    RGUARD_FAULT_MESSAGE_IN_QUERY = 4,
    /* The access was seen, but not at the end of its block, so it may have been meant for a neighbour. */
    RGUARD_FAULT_MESSAGE_DOUBTS_BLOCK = 8
};

/* Messages hold this struct as it is. */
struct rguard_fault_message
{
    /* This is an enum rguard_fault_message_kind. */
    uint64_t kind;
    /* The fault message holds only for this build of the program. */
    uint64_t build;
    union
    {
        /* These identify the entry. */
        struct
        {
            uint64_t term, index;
        };
        /* A member that passes on the fault message of a query names a member that one has ended, or 0. It also says
         * for how many ms it stays wary (deadly_query.c). */
        struct
        {
            uint64_t victim, wary_ms;
        };
    };
    /* This identifies the query. */
    uint64_t fingerprint;
    /* The rest describes a memory error, unless diagnosis.error is RGUARD__NO_DIAGNOSIS. The block lies
     * in the arena of this name, or in the guarded heap. */
    struct rguard__diagnosis diagnosis;
    char arena[23];
    /* These are enum rguard_fault_message_flag values. */
    uint8_t flags;
    /* These are the allocation site, the stack that allocated the block, and the stack that misused it.
     * Modules are named by their paths, and diagnosis.site is 0. */
    struct rguard__code_location site, allocated[RGUARD_SLOT_FRAMES],
        frames[RGUARD_FAULT_MESSAGE_FRAMES];
};
static_assert(sizeof(struct rguard_fault_message) == 304, "the layout of a message");

struct rguard_node;
struct rguard_peers;

/* A replica keeps this list of receivers for its signal handler. It begins as zeros. */
struct rguard_fault_message_sender
{
    uint64_t serial; /* The last fault message had this serial number. */
    /* The checksum covers the list, so that a stray write cannot turn a fault message to another socket. */
    uint32_t check, n;
    struct
    {
        int fd;
        uint8_t key[RGUARD_HANDOVER_KEY];
    } to[RGUARD_CHANNEL_MAX_PEERS];
};

/* Makes the connected peers that take fault messages the receivers of @s. Call it when a connection to a
 * peer has come up, and after its handshake. */
void rguard__fault_message_prepare(struct rguard_fault_message_sender *s,
                                   const struct rguard_peers *ps);
/* Sends @msg from @node to the receivers of @s, twice, since one may be lost. It is async-signal-safe. */
void rguard__fault_message_send(struct rguard_fault_message_sender *s,
                                const struct rguard_node *node,
                                const struct rguard_fault_message *msg);
/* Tells whether a datagram has the form of a fault message, and if so for which *@group of a host. */
bool rguard__is_fault_message(const uint8_t *bytes, size_t len, uint64_t *group);
/* If the datagram is a new and genuine fault message, copies it to *@out and returns its sender's id.
 * Otherwise it returns 0. */
uint64_t rguard__fault_message_receive(struct rguard_peers *ps, const uint8_t *bytes, size_t len,
                                       struct rguard_fault_message *out);

/* Derives the key for the datagrams of one @purpose that @node @sends to @peer, or else gets from it.
 * It is all zeros if they share no key. Returns false if there has been no session with that peer. */
bool rguard__datagram_key(const struct rguard_node *node, uint64_t peer, bool sends,
                          const uint8_t purpose[RGUARD_HANDOVER_MAC],
                          uint8_t key[RGUARD_HANDOVER_KEY]);
/* Writes SHA-256(@key | @bytes) to @digest, and is async-signal-safe. All messages under one key must
 * have the same length, so that nobody can extend one. @key has RGUARD_HANDOVER_KEY bytes. */
void rguard__sign(const uint8_t *key, const void *bytes, size_t len, uint8_t *digest);

#endif
