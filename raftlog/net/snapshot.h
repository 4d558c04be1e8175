/* SPDX-License-Identifier: Apache-2.0 */
/* The messages that carry a snapshot from the leader to a follower, in chunks:
 *
 *     leader                                         follower
 *     OFFER  this snapshot; I am at byte s   ->                           at every tick
 *                                            <-      WANT  up to byte u   when it has space
 *     PART   the bytes from s on             ->
 *
 * Frames arrive in order or not at all. So a follower that is not at the byte which an offer names
 * has missed something, or has more from an earlier connection or leader. It replies with its own
 * position and the offer's round number. The leader seeks to that position and begins a new round,
 * so that older replies no longer move it. A WANT that is ahead of the leader needs no round.
 *
 * If the snapshot has linked files (storage/links.h), the
 * list of those files follows the data, at offsets of its own:
 *
 *     0                                                    bytes       bytes + list.bytes
 *     | other files | linked | linked, and held | linked | list of links |
 *       second ...................  skipped  ...........   first
 *
 * The follower asks for the list first, and then for all but the files that it holds already. */
#ifndef RGUARD_RAFTLOG_NET_SNAPSHOT_H
#define RGUARD_RAFTLOG_NET_SNAPSHOT_H

#include "raftlog/net/codec.h"

/* The snapshot messages OFFER, WANT and PART all begin with a head of this many bytes. */
#define RGUARD_TRANSFER_HEAD 56u
#define RGUARD_WINDOW_CHUNKS 8u /* A follower buffers this many chunks of an incoming snapshot. */

/* A decoded snapshot message: the leader's OFFER, the follower's WANT, or a PART of the data. */
struct rguard_transfer
{
    /* The fields index, bytes, form and crc identify the snapshot's data. The index alone does not,
     * because replicas may serialise the same state in different ways. */
    uint64_t index, bytes;
    struct rguard_form form;
    uint32_t crc;

    /* The leader begins a new round whenever it seeks in the snapshot, so that it can ignore
     * replies to older offers. In a WANT, 0 tells the leader not to seek. */
    uint64_t round;
    /* This is the sender's byte offset in the snapshot's data, or in the list after it. */
    uint64_t at;
    uint64_t upto; /* In a WANT, the leader may send the bytes before this offset. */
    /* The payload of a PART is the chunk. That of an OFFER is an InstallSnapshot, which in place of
     * data has the digest that the snapshot records, and a struct rguard_list_offer if there is a
     * list. */
    const uint8_t *rest;
    size_t len;
    uint32_t rest_crc;
};

/* An offer announces the snapshot's list of linked files so. Zeros mean that there is none. */
struct rguard_list_offer
{
    uint32_t bytes, crc; /* These are the length and the CRC32C of the encoded list. */
};
#define RGUARD_LIST_OFFER_BYTES 8u

/* Encodes @list at @p. */
void rguard__list_offer_put(uint8_t p[RGUARD_LIST_OFFER_BYTES], struct rguard_list_offer list);
/* Decodes the @len bytes at @p. If they are too few, or announce more than @most bytes, there is
 * no list. */
struct rguard_list_offer rguard__list_offer_get(const uint8_t *p, size_t len, size_t most);
/* Returns how many bytes of a snapshot one message carries: 256 KiB, unless a test has set another
 * size. */
size_t rguard__chunk_bytes(const struct rguard_node *node);
/* Tells whether two messages are about the same snapshot data, byte for byte. */
bool rguard__same_data(const struct rguard_transfer *a, const struct rguard_transfer *b);
/* Sends @t as a frame of @type. Returns 0 or a negative error, which is -ENOTCONN if this node is
 * muted (cut off from its peers after a fault) or has closed libraft. */
int rguard__transfer_send(const struct rguard_node *node, uint64_t peer, uint16_t type,
                          const struct rguard_transfer *t);
/* Decodes a frame into @t, which then points into @body. Returns 0, RGUARD_EPROTO or
 * RGUARD_ECHECKSUM. */
int rguard__transfer_decode(const uint8_t *body, size_t len, struct rguard_transfer *t);

#endif
