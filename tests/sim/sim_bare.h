/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_BARE_H
#define RGUARD_SIM_BARE_H

/* Stock libraft in a node, and a raft_io that does no more for it than raft_uv does.
 *
 *     sim_bare.c       the node: boots, serves, dies
 *     sim_bare_disk.c  log, term and vote, snapshots
 *     sim_bare_net.c   messages
 *
 * None of raftlog/ is between libraft and these but the bytes of messages and configurations. What
 * the oracle finds here is libraft's: the disk keeps what it has promised, the network is the one
 * that the guarded replicas have. */

#include <raftguard/disk.h>

#include "raftlog/protocol/protocol.h"
#include "sim.h"

struct bare_job;
struct bare_send;

/* The log as raft_uv keeps it: entries are counted, not numbered; a write that failed is forgotten,
 * and what was queued behind it is written all the same. */
struct bare_disk
{
    struct rguard_disk *log, *snapshots; /* two mounts */
    struct rguard_file *journal, *meta[2];
    uint64_t end;        /* of the journal */
    uint32_t chain;      /* checksum of its last record */
    uint64_t next_index; /* on disk */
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

int bare_disk_open(struct bare *b, bool *fresh);
void bare_disk_io(struct raft_io *io); /* fills in what is stored */
void bare_disk_turn(struct bare *b);   /* completions, then the next write */
void bare_disk_close(struct bare *b);
void bare_net_io(struct raft_io *io); /* fills in what is sent */
void bare_net_flush(struct bare *b);  /* answers what could not be sent */
void bare_net_frame(void *user, uint64_t peer, uint16_t type, const uint8_t *body, size_t len);

#endif
