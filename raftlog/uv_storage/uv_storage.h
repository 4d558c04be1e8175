/* SPDX-License-Identifier: Apache-2.0 */
/* Our storage, laid over a raft_uv. The struct raft_io stays raft_uv's, with its connections and
 * its clock; the methods that touch the disk are replaced. There is no replica, and nobody looks
 * into the program's struct raft.
 *
 *     io.c         which methods are replaced; what passes between libraft and the network
 *     load.c       load, bootstrap, recover; giving up what is damaged
 *     snapshots.c  snapshots, on libuv's workers
 *     log.c        votes and entries; the log on the event loop
 *     directory.c  whose directory it is
 *     state.c      from a struct raft_io to its overlay; errors
 *     preload.c    librguard-storage.so
 *
 * The methods return libraft's errors, all else ours. */
#ifndef RGUARD_RAFTLOG_UV_STORAGE_H
#define RGUARD_RAFTLOG_UV_STORAGE_H

#include "raftlog/storage/repair.h"

#include <limits.h>
#include <raft/uv.h>

struct rguard_overlay
{
    struct raft_io *io;
    struct raft_io stock; /* as raft_uv has made it */
    uv_loop_t *loop;
    raft_id id;
    char dir[PATH_MAX];
    char why[RAFT_ERRMSG_BUF_SIZE + 2 * PATH_MAX]; /* of the error that is on its way up */
    raft_io_tick_cb tick;
    raft_io_recv_cb recv;
    raft_io_close_cb closed;

    struct rguard_node node; /* its wal is NULL while the directory is closed */
    struct rguard_storage storage;

    bool on_loop; /* these three are */
    uv_poll_t readable;
    uv_timer_t later;
    uv_idle_t at_once;
    bool was_full;

    /* While a leader's snapshot is being stored, changes of the log wait. NULL: they do not. */
    struct rguard_log_change *held, **held_end;
    unsigned users; /* raft_uv, each handle, each worker */
    struct rguard_overlay *next;
};

/* ---- io.c ---- */

typedef int rguard_uv_init(struct raft_io *io, struct uv_loop_s *loop, const char *dir,
                           struct raft_uv_transport *transport);
int rguard__overlay_init(rguard_uv_init *stock_init, struct raft_io *io, uv_loop_t *loop,
                         const char *dir, struct raft_uv_transport *transport);

/* ---- load.c, snapshots.c, log.c: each puts its methods into @io ---- */

void rguard__overlay_load_methods(struct raft_io *io);
void rguard__overlay_snapshot_methods(struct raft_io *io);

/* ---- snapshots.c ---- */

/* Gives @s its data, verified. Any thread. */
int rguard__overlay_fill(struct rguard_disk *d, struct raft_snapshot *s);

/* ---- log.c ---- */

/* Opens the log and puts it on the loop, unless it is there. */
int rguard__overlay_attach(struct rguard_overlay *o);
/* After each call that may have given the log something to do. */
void rguard__overlay_wake(struct rguard_overlay *o);
void rguard__overlay_hold(struct rguard_overlay *o);
void rguard__overlay_resume(struct rguard_overlay *o);
/* The last user closes the directory, frees @o and tells libraft. */
void rguard__overlay_release(struct rguard_overlay *o);

/* ---- directory.c ---- */

/* Nothing happens if it is open, or closed, already. Damage may be left in node.damage. */
int rguard__overlay_open(struct rguard_overlay *o);
void rguard__overlay_close(struct rguard_overlay *o);

/* ---- state.c ---- */

struct rguard_overlay *rguard__overlay_of(const struct raft_io *io);
/* libraft's error for @rv, which may be 0. It is explained on standard error and in io->errmsg. */
int rguard__overlay_result(struct rguard_overlay *o, int rv, const char *doing);
/* Ends the process unless @rv is 0. */
void rguard__overlay_insist(struct rguard_overlay *o, int rv, const char *doing);
/* Ends the vote floor if the log, which is durable up to @index, has reached it. */
void rguard__overlay_stored(struct rguard_overlay *o, uint64_t index);

#endif
