/* SPDX-License-Identifier: Apache-2.0 */
/* What goes over a connection: frames, and libraft's messages in them. The connections
 * themselves stand behind channel.h; channel_uv.h has their map. */
#ifndef RGUARD_RAFTLOG_WIRE_H
#define RGUARD_RAFTLOG_WIRE_H

#include "raftlog/libraft/libraft.h"

enum {
    /* 1..6 are libraft's RAFT_IO_ codes. */
    RGUARD_FRAME_HELLO = 16,      /* opens a connection; body: the announced address */
    RGUARD_FRAME_DIGEST_ASK = 17, /* u64 index */
    RGUARD_FRAME_DIGEST = 18,     /* u64 index, u64 digest, u64 known */
    /* contacts.c. The first of them is a question about a digest that is too long to be one: the
     * first release passes over it in silence. It is never sent the others. */
    RGUARD_FRAME_ABOUT = RGUARD_FRAME_DIGEST_ASK,
    RGUARD_FRAME_RECORDS_ASK = 19,
    RGUARD_FRAME_RECORDS = 20,
    RGUARD_FRAME_AID = 23, /* aid.h */
    /* transfer.c; only to a peer with RGUARD_CAN_CHUNKS. */
    RGUARD_FRAME_OFFER = 24,
    RGUARD_FRAME_WANT = 25,
    RGUARD_FRAME_PART = 26,
    RGUARD_FRAME_ROOM = 29,   /* protocol/room.c; only to a peer with RGUARD_CAN_ROOM */
    RGUARD_FRAME_CONVOY = 31, /* between hosts: multiraft/convoy.c */
    /* Instead of a HELLO, to node 0; and the only frame that ever goes back. */
    RGUARD_FRAME_ENQUIRY = 32,
    RGUARD_FRAME_ANSWER = 33,
    RGUARD_FRAME_ANNOUNCE = 34 /* after a HELLO for which the address is too long */
};

#define RGUARD_FRAME_CHUNK (1u << 20) /* usual size of the frames of one AppendEntries */
#define RGUARD_MAX_ENTRIES 65536u     /* in one frame */

#define RGUARD_MAX_ONE_PIECE \
    ((size_t)1 << 30) /* an InstallSnapshot, for a peer that knows no chunks */

#define RGUARD_FRAME_HEAD 40u

struct rguard_frame
{
    uint16_t type;
    uint64_t from, to, nonce; /* of the sender's boot */
    size_t len;
    const uint8_t *body; /* output of open() */
    uint64_t cluster;    /* that it names; 0: none */
};

/* Writes the header before the body of f->len bytes that stands at @bytes + RGUARD_FRAME_HEAD. */
void rguard__frame_seal(uint8_t *bytes, const struct rguard_frame *f);
/* The longest body of that type. */
size_t rguard__frame_limit(const struct rguard_channel_config *cfg, bool known, uint16_t type);
/* Bytes of the frame at @bytes with its header, 0 when more must arrive to know, or a negative
 * error: this is no frame for us. @known: a HELLO has come. */
int64_t rguard__frame_measure(const struct rguard_channel_config *cfg, bool known,
                              const uint8_t *bytes, size_t have);
/* 0, or RGUARD_ECHECKSUM, also when it names another cluster than @cluster. @bytes has been
 * measured, and all of it is there. */
int rguard__frame_open(const uint8_t *bytes, uint64_t cluster, struct rguard_frame *out);

struct rguard_rpc_out
{
    uint8_t *bytes; /* malloc()ed, kept and grown between messages */
    size_t len, cap;
};

/* Encodes everything of @m but, for AppendEntries, only entries [first, first + n) with the
 * matching prev index and term, and, for InstallSnapshot, all but the data, which follows as it is.
 */
int rguard__rpc_encode(struct rguard_rpc_out *out, const struct raft_message *m, unsigned first,
                       unsigned n);

/* Decodes a frame. Entries, configuration and snapshot data are raft_malloc()ed and belong to
 * libraft once the message is delivered, else to rguard__rpc_discard(). RGUARD_EPROTO, -ENOMEM. */
int rguard__rpc_decode(uint16_t type, const uint8_t *body, size_t len, struct raft_message *out);
void rguard__rpc_discard(struct raft_message *m);

/* Of a TCP socket; 0: under a millisecond, or not known. */
unsigned rguard__round_trip_ms(int fd);

#endif
