/* SPDX-License-Identifier: Apache-2.0 */
/* A snapshot on its way to a follower, in chunks:
 *
 *     leader                                    follower
 *     OFFER  this snapshot; I am at byte s  ->                      at every tick
 *                                           <-  WANT  up to byte u  when it has room for more
 *     PART   bytes from s on                ->
 *
 * Frames arrive in order or not at all. So a follower that is not at the byte which an offer names
 * has missed something, or has more from an earlier connection or leader; it answers with its own
 * place, and the offer's round. The leader goes there and begins another round: older answers move
 * it no more. */
#ifndef RGUARD_RAFTLOG_TRANSFER_H
#define RGUARD_RAFTLOG_TRANSFER_H

#include "raftlog/net/wire.h"

#define RGUARD_TRANSFER_HEAD 56u
#define RGUARD_WINDOW_CHUNKS 8u /* that a follower has room for */

/* A WANT with one of these rounds asks for no bytes: it is a complaint about the snapshots of its
 * receiver (replica/blame.c). A release that knows no complaints at most pauses its transfer. */
#define RGUARD_ROUND_UNLOADABLE (UINT64_MAX - 2) /* the engine could not load the offered one */
#define RGUARD_ROUND_DOUBTED    (UINT64_MAX - 1) /* the last one gave another digest */
#define RGUARD_ROUND_WRONG      UINT64_MAX       /* and another member's has given the right one */

struct rguard_transfer
{
    /* Which data: replicas may serialise one state in different ways. */
    uint64_t index, bytes;
    struct rguard_form form;
    uint32_t crc;

    uint64_t round; /* in a WANT, 0: go on where you are */
    uint64_t at;
    uint64_t upto; /* WANT */
    /* OFFER: an InstallSnapshot without data. PART: the chunk. */
    const uint8_t *rest;
    size_t len;
    uint32_t rest_crc;
};

size_t rguard__chunk_bytes(const struct rguard_node *node);
bool rguard__same_data(const struct rguard_transfer *a, const struct rguard_transfer *b);
int rguard__transfer_send(const struct rguard_node *node, uint64_t peer, uint16_t type,
                          const struct rguard_transfer *t);
/* RGUARD_EPROTO, RGUARD_ECHECKSUM. @t points into @body. */
int rguard__transfer_decode(const uint8_t *body, size_t len, struct rguard_transfer *t);

#endif
