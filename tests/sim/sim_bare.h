/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_BARE_H
#define RGUARD_SIM_BARE_H

/* A bare node runs stock libraft on a raft_io that does no more for it than raft_uv does.
 *
 *     sim_bare.c       start, client operations, exit
 *     sim_bare_disk.c  log, term and vote, snapshots
 *     sim_bare_net.c   messages
 *
 * Of raftlog/ it uses only the encodings of messages and configurations. Whatever the oracles find
 * here is therefore a defect of libraft: the disk keeps its promises, and the network is the one
 * that guarded replicas have. */

#include "raftlog/protocol/protocol.h"
#include "sim.h"
#include "wal/disk/interface.h"

struct bare_job;
struct bare_send;

/* This log behaves like raft_uv's. Entries are counted and carry no index. A failed write is
 * forgotten, and what was queued behind it is written all the same. */
struct bare_disk
{
    struct rguard_disk *log, *snapshots; /* The log and the snapshots each have a mount. */
    struct rguard_file *journal, *meta[2];
    uint64_t end;        /* The journal ends at this offset. */
    uint32_t chain;      /* This is the checksum of the journal's last record. */
    uint64_t next_index; /* This index follows the last entry on disk. */
    uint64_t term, vote, version;
    struct bare_job *queue, **tail, *writing;
    uint8_t *buffer;
    bool busy;
};

struct bare
{
    struct node *n;
    struct raft raft;
    struct raft_io io;
    struct raft_fsm fsm;
    struct bare_disk disk;
    struct rguard_channel *channel;
    struct rguard_rpc_out out;
    struct bare_send *unsent;
    raft_io_tick_cb tick_cb;
    raft_io_recv_cb recv_cb;
    raft_io_close_cb close_cb;
    unsigned tick_ms;
    struct raft_transfer transfer;
    int load_status;
    bool transferring, started, closing;
};

static inline struct bare *bare_of(const struct raft_io *io)
{
    return io->impl;
}

/* Mounts the disk and reads term and vote. *@fresh is true if nothing was ever stored. */
int bare_disk_open(struct bare *b, bool *fresh);
void bare_disk_io(struct raft_io *io); /* Sets the storage functions of @io. */
/* Runs the disk's completions, and then starts the next write. */
void bare_disk_process(struct bare *b);
/* Waits for all queued writes, and unmounts the disk. */
void bare_disk_close(struct bare *b);
void bare_net_io(struct raft_io *io); /* Sets the send function of @io. */
/* Fails the callbacks of the messages that could not be sent. */
void bare_net_flush(struct bare *b);
/* Decodes a frame, and passes the message to libraft. */
void bare_net_frame(void *user, uint64_t peer, uint16_t type, const uint8_t *body, size_t len);

#endif
