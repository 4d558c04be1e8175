/* SPDX-License-Identifier: Apache-2.0 */
/* What rguard-backup asks a node for, and what the node replies. The tool opens its connection as rguard-status does,
 * with the request RGUARD_STATUS_BACKUP, and is authenticated like a peer. It then asks for one thing at a time:
 *
 *     LOG         the committed entries after an index. The leader first has a quorum confirm its commit index
 *     SNAPSHOTS   the confirmed snapshots from which the node's log goes on
 *     FILE        a part of such a snapshot's file, or of one that it links. The tool verifies the contents
 *
 * replica/backup.c is the node's side, and tool/backup/ the tool's. */
#ifndef RGUARD_RAFTLOG_NET_BACKUP_H
#define RGUARD_RAFTLOG_NET_BACKUP_H

#include "raftlog/node/node.h"

/* A reply has at most this many bytes of a file, or of entries unless it has only one, and at most this many rows. */
#define RGUARD_BACKUP_CHUNK (1u << 20)
#define RGUARD_BACKUP_ROWS  8192u
/* These are the sizes of an encoded request, of the name in it, of a reply's head, and of one of its rows. */
#define RGUARD_BACKUP_ASK_BYTES  120u
#define RGUARD_BACKUP_NAME_BYTES 96u
#define RGUARD_BACKUP_HEAD_BYTES 80u
#define RGUARD_BACKUP_ROW_BYTES  16u

enum rguard_backup_wish { RGUARD_BACKUP_LOG = 1, RGUARD_BACKUP_SNAPSHOTS, RGUARD_BACKUP_FILE };

struct rguard_backup_ask
{
    enum rguard_backup_wish wish;
    uint64_t group; /* This is the group of a multi-Raft host, or 0. */
    uint64_t at;    /* This is the index, or the offset in the file. */
    /* So many bytes of the file are wanted. This and the offset are multiples of 4096. */
    uint32_t len;
    char name[RGUARD_BACKUP_NAME_BYTES];
};

/* The head of a reply is followed by @n rows, and then by data:
 *
 *     LOG         {term u64, type u32, length u32}   the entries' data, and the table of mitigations if there is one
 *     SNAPSHOTS   {index u64, term u64}              none. The oldest snapshot comes first
 *     FILE        none                               the bytes, which are fewer only at the end of the file */
struct rguard_backup_reply
{
    int status; /* Unless this is 0, the other fields say nothing. */
    uint32_t n;
    uint64_t cluster;
    uint64_t reading; /* This is the node's packed struct rguard_reading. */
    uint64_t base;    /* The node's log has the entries after this index. */
    /* For LOG, these are the commit index and its term, and the term at the index that was asked for, or 0. */
    uint64_t committed, committed_term, term;
    /* For SNAPSHOTS, these are the fields of the same names in storage/backup_source.h. */
    uint64_t contested;
    bool has_doubts;
    uint64_t size; /* For FILE, this is the size of the file. */

    /* Decoding sets these. They point into the frame. */
    const uint8_t *rows, *data;
    size_t len;
};

void rguard__backup_ask_encode(const struct rguard_backup_ask *ask,
                               uint8_t bytes[RGUARD_BACKUP_ASK_BYTES]);
/* Returns false if the @len @bytes are no request. */
bool rguard__backup_ask_decode(const uint8_t *bytes, size_t len, struct rguard_backup_ask *out);
/* Returns false unless @name is that of a snapshot's file, or of one that it links. Otherwise it gives that snapshot. */
bool rguard__backup_name_parse(const char *name, uint64_t *index, uint64_t *term);

void rguard__backup_head_encode(const struct rguard_backup_reply *reply,
                                uint8_t bytes[RGUARD_BACKUP_HEAD_BYTES]);
/* Returns false if the @len @bytes are no reply. */
bool rguard__backup_reply_decode(const uint8_t *bytes, size_t len, struct rguard_backup_reply *out);
/* Sends the @caller on @channel a reply that has only the error @status. */
void rguard__backup_refuse(struct rguard_channel *channel, uint64_t caller, int status);

#endif
