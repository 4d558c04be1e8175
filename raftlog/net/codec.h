/* SPDX-License-Identifier: Apache-2.0 */
/* The encoding of what goes over a connection: frames, and libraft's messages inside them. The
 * connections themselves are used through channel.h; transport.h implements them. */
#ifndef RGUARD_RAFTLOG_NET_CODEC_H
#define RGUARD_RAFTLOG_NET_CODEC_H

#include "raftlog/libraft/libraft.h"

/* These are the types of frames. The types 1 to 6 are libraft's RAFT_IO_ codes. */
enum {
    /* The channel handles these frames itself. */
    /* This frame opens a connection. Its body is the sender's address for clients. */
    RGUARD_FRAME_HELLO = 16,
    /* This frame carries the messages of many Raft groups from one multi-Raft host to another. */
    RGUARD_FRAME_BATCH = 31,
    /* A membership query opens a connection in place of a HELLO, and is addressed to node 0. */
    RGUARD_FRAME_QUERY = 32,
    /* The reply to a query travels back on the same connection, as that to a probe does. */
    RGUARD_FRAME_ANSWER = 33,
    /* This frame follows a HELLO if the address for clients is too long to fit into that. It also
     * carries the key for datagrams (handover.c). */
    RGUARD_FRAME_ANNOUNCE = 34,
    /* This frame is a probe or its reply (probe.c), or confirms the key for datagrams (handover.c). */
    RGUARD_FRAME_PROBE = 37,
    /* These follow a query and its answer, on the connection of rguard-backup (net/backup.h). */
    RGUARD_FRAME_BACKUP_ASK = 62,
    RGUARD_FRAME_BACKUP_REPLY = 63,

    /* The remaining frames go to the replica. The table in replica/events.c gives the length of
     * each, and the file that is named here has its format. */
    RGUARD_FRAME_DIGEST_ASK = 17, /* protocol/digest.c */
    RGUARD_FRAME_DIGEST = 18,
    /* The handshake has the type of a digest query, but is too long to be one. */
    RGUARD_FRAME_HANDSHAKE = RGUARD_FRAME_DIGEST_ASK, /* protocol/handshake.c */
    RGUARD_FRAME_RECORDS_ASK = 19,
    RGUARD_FRAME_RECORDS = 20,
    RGUARD_FRAME_REPAIR = 23, /* net/repair.h */
    RGUARD_FRAME_OFFER = 24,  /* net/snapshot.h */
    RGUARD_FRAME_WANT = 25,
    RGUARD_FRAME_PART = 26,
    RGUARD_FRAME_DISK_FULL = 29,                      /* protocol/disk_full.c */
    RGUARD_FRAME_READ_ROUND = RGUARD_FRAME_DISK_FULL, /* protocol/read_index.c */
    RGUARD_FRAME_READ_QUERY = 44,
    RGUARD_FRAME_READ_ANSWER = 45,
    RGUARD_FRAME_FORWARD = 47, /* replica/service/forward.c */
    RGUARD_FRAME_REFUSAL = 48,
    RGUARD_FRAME_CONFIRMED = 49,
    RGUARD_FRAME_OUTCOME = 35,       /* protocol/failed_entry.c */
    RGUARD_FRAME_MITIGATIONS = 36,   /* guard/mitigation/mitigations.h */
    RGUARD_FRAME_HANDOVER = 38,      /* protocol/handover.c */
    RGUARD_FRAME_LEADER_GONE = 60,   /* protocol/early_election.c */
    RGUARD_FRAME_FAULT_MESSAGE = 46, /* protocol/fault_message.h */
    RGUARD_FRAME_TURN = 54,          /* replica/snapshot/turn.c */
    RGUARD_FRAME_FETCH_STATE = 61,   /* protocol/state_request.h */
    RGUARD_FRAME_CLOCK = 64,         /* protocol/clock.c */
    RGUARD_FRAME_READY = 43          /* replica/report/readiness.c */
};

/* An AppendEntries is split into frames of about this many bytes. */
#define RGUARD_FRAME_CHUNK (1u << 20)
#define RGUARD_MAX_ENTRIES 65536u /* One frame holds at most this many entries. */
/* A frame has room for the largest entry, behind a full chunk of smaller ones and their headers. */
#define RGUARD_MAX_FRAME (RGUARD_LARGEST_ENTRY + RGUARD_FRAME_CHUNK + (1u << 20))

/* Every frame begins with a header of this many bytes. */
#define RGUARD_FRAME_HEAD 40u
/* The body of an outgoing frame has at most this many parts. */
#define RGUARD_FRAME_PARTS 128

/* A decoded frame. */
struct rguard_frame
{
    uint16_t type;
    /* These are the ids of the sender and the receiver, and the random number that identifies the
     * present run of the sender's process. */
    uint64_t from, to, nonce;
    size_t len;
    const uint8_t *body; /* Only rguard__frame_open() sets this pointer. */
    uint64_t cluster;    /* The checksum is seeded with this cluster id, unless it is 0. */
};

/* Writes the header and checksum of @f to @bytes. The body of f->len bytes must already be at
 * @bytes + RGUARD_FRAME_HEAD. */
void rguard__frame_seal(uint8_t *bytes, const struct rguard_frame *f);
/* Writes only the header and checksum of @f to @bytes, for a @body that lies in @n parts. */
void rguard__frame_head(uint8_t *bytes, const struct rguard_frame *f, const struct iovec *body,
                        int n);
/* Returns how many bytes the body of a frame of @type may have. @known is true once the
 * connection's opening HELLO frame has come. */
size_t rguard__frame_limit(const struct rguard_channel_config *cfg, bool known, uint16_t type);
/* Returns the length, header included, of the frame that begins in the @have bytes at @bytes.
 * Returns 0 if more bytes are needed to tell, and a negative error if this is no acceptable frame.
 * @known is true once the connection's opening HELLO frame has come. */
int64_t rguard__frame_measure(const struct rguard_channel_config *cfg, bool known,
                              const uint8_t *bytes, size_t have);
/* Verifies and decodes a frame that has passed rguard__frame_measure() and has arrived in full.
 * Returns 0 or RGUARD_ECHECKSUM. A frame from a cluster other than @cluster fails its checksum
 * too. */
int rguard__frame_open(const uint8_t *bytes, uint64_t cluster, struct rguard_frame *out);

/* The buffer into which a Raft message is encoded. */
struct rguard_rpc_out
{
    uint8_t *bytes; /* The memory is malloc()ed, and is kept and grown between messages. */
    size_t len, cap;
};

/* Encodes the Raft message @m into @out. Of an AppendEntries it encodes only @n entries from @first
 * on, with the matching previous index and term. Of an InstallSnapshot it leaves out the data,
 * which the caller sends right after. Returns 0, -ENOMEM, or -EINVAL for an unsupported type. */
int rguard__rpc_encode(struct rguard_rpc_out *out, const struct raft_message *m, unsigned first,
                       unsigned n);
/* Appends @len @bytes to the message in @out. Returns 0 or -ENOMEM. */
int rguard__rpc_add(struct rguard_rpc_out *out, const void *bytes, size_t len);
/* Encodes an AppendEntries likewise, but as up to @most @parts, so that large entries need not be
 * copied. The other parts lie in @out, which gets the length of the whole and the capacity for it.
 * Returns the number of parts, or -ENOMEM. */
int rguard__append_encode(struct rguard_rpc_out *out, const struct raft_append_entries *a,
                          unsigned first, unsigned n, struct iovec *parts, int most);

/* Decodes a frame's body into a Raft message. Returns 0, RGUARD_EPROTO or -ENOMEM. The entries, the
 * configuration and the snapshot data are raft_malloc()ed; libraft owns them once the message has
 * been delivered. Until then the data of the entries may still lie in @body. */
int rguard__rpc_decode(uint16_t type, const uint8_t *body, size_t len, struct raft_message *out);
/* Frees what a decoded message owns, if the message is not delivered to libraft. */
void rguard__rpc_discard(struct raft_message *m);
/* Cuts the decoded AppendEntries @m down to its first @n entries. With none it is a heartbeat. */
void rguard__rpc_keep_entries(struct raft_message *m, unsigned n);

/* Returns the shortest round-trip time seen on a TCP socket, in ms, or 0 if that is unknown or
 * below 1 ms. */
unsigned rguard__round_trip_ms(int fd);

#endif
