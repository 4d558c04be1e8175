/* SPDX-License-Identifier: Apache-2.0 */
/* The raft_uv storage adapter puts raftguard's storage under a program written for raft_uv. The
 * struct raft_io stays raft_uv's, with its connections and its clock; only the methods that
 * touch the disk are replaced. There is no replica. Only with the guarded heap does anything look
 * into the program's struct raft.
 *
 *     raft_io.c    replaces the methods, filters votes, and runs the log on the event loop
 *     load.c       opens the directory; load, bootstrap and recover; discards what is damaged
 *     snapshot.c   stores and reads snapshots, on libuv's workers
 *     raft_fsm.c   guards the program's applies, if it has the guarded heap
 *     preload.c    is librguard-storage.so
 *
 * The raft_io methods return libraft's errors. All other functions return raftguard's. */
#ifndef RGUARD_RAFTLOG_UV_STORAGE_H
#define RGUARD_RAFTLOG_UV_STORAGE_H

#include "guard/fault/apply_guard.h"
#include "raftlog/storage/repair.h"

#include <limits.h>
#include <raft/uv.h>

/* This is the adapter's state for one struct raft_io. */
struct rguard_uv_storage
{
    struct raft_io *io;
    struct raft_io stock; /* These are the methods as raft_uv has set them. */
    uv_loop_t *loop;
    raft_id id;
    char dir[PATH_MAX];
    /* This text explains the error that is being returned, or is empty. */
    char why[RAFT_ERRMSG_BUF_SIZE + 2 * PATH_MAX];
    raft_io_tick_cb tick; /* These three are libraft's callbacks. */
    raft_io_recv_cb recv;
    raft_io_close_cb closed;

    struct rguard_node node; /* Its wal is NULL while the directory is closed. */
    struct rguard_storage storage;

    bool on_loop; /* True once the three handles below drive the log. */
    uv_poll_t readable;
    uv_timer_t later;
    uv_idle_t at_once;
    bool was_full; /* True from when a full disk was logged until the next append completes. */

    /* These changes to the log (appends and truncations) wait while a leader's snapshot is being
     * stored. @held_end is NULL at other times. */
    struct rguard_log_change *held, **held_end;
    unsigned users; /* This counts references: raft_uv, each closing handle, and each worker. */
    struct rguard_uv_storage *next; /* This links all adapters of the process. */

    /* This is the program's struct raft while its applies are guarded, and otherwise NULL. libraft
     * then calls @fsm, which calls @program. */
    struct raft *raft;
    struct raft_fsm fsm, *program;
    struct rguard__apply_guard guard;
};

/* ---- raft_io.c: setting up ------------------------------------------------------------------- */

/* This is the type of raft_uv_init(). */
typedef int rguard_uv_init(struct raft_io *io, struct uv_loop_s *loop, const char *dir,
                           struct raft_uv_transport *transport);
/* Initialises @io with @stock_init, which is the real raft_uv_init(), and replaces its storage
 * methods. Returns 0 or a libraft error. */
int rguard__uv_storage_init(rguard_uv_init *stock_init, struct raft_io *io, uv_loop_t *loop,
                            const char *dir, struct raft_uv_transport *transport);

/* ---- load.c, snapshot.c ---------------------------------------------------------------------- */

/* Sets the methods load, bootstrap and recover of @io. */
void rguard__uv_storage_load_methods(struct raft_io *io);
/* Sets the methods snapshot_put and snapshot_get of @io. */
void rguard__uv_storage_snapshot_methods(struct raft_io *io);

/* Reads and verifies the data of @s, into memory from raft_malloc(). It may run on any thread. */
int rguard__uv_storage_fill(struct rguard_disk *d, struct raft_snapshot *s);

/* ---- raft_fsm.c: these do nothing without the guarded heap ----------------------------------- */

/* Sleeps, if the process has been restarted several times in a row. */
void rguard__uv_storage_back_off(struct rguard_uv_storage *o);
/* Guards the applies from now on, and makes faults restart the process. It fails with
 * RGUARD_EVIOLATION if the last image has ended with an incurable finding (restart.h). */
int rguard__uv_storage_guard(struct rguard_uv_storage *o);
/* Undoes rguard__uv_storage_guard(). The program may have freed a struct raft that did not start,
 * so that gets its raft_fsm back only if @raft_exists. */
void rguard__uv_storage_unguard(struct rguard_uv_storage *o, bool raft_exists);

/* ---- raft_io.c: the log on the event loop ---------------------------------------------------- */

/* Opens the log and puts it on the event loop, unless it is there already. */
int rguard__uv_storage_attach(struct rguard_uv_storage *o);
/* Schedules the log's pending work. Call it after each call that may have given it some. */
void rguard__uv_storage_wake(struct rguard_uv_storage *o);
/* Makes appends and truncations wait, while a leader's snapshot is being stored. */
void rguard__uv_storage_hold(struct rguard_uv_storage *o);
/* Carries out the appends and truncations that have waited since rguard__uv_storage_hold(). */
void rguard__uv_storage_resume(struct rguard_uv_storage *o);
/* Drops one reference. The last one closes the directory, frees @o and calls libraft's close
 * callback. */
void rguard__uv_storage_release(struct rguard_uv_storage *o);

/* ---- load.c: the directory ------------------------------------------------------------------- */

/* Opens the directory, unless it is open. Damage that remains is reported in node.damage. */
int rguard__uv_storage_open(struct rguard_uv_storage *o);
/* Closes the directory, unless it is closed. */
void rguard__uv_storage_close(struct rguard_uv_storage *o);

/* ---- raft_io.c: finding the adapter, and reporting ------------------------------------------- */

/* Returns the adapter of @io, or NULL. It may run on any thread. */
struct rguard_uv_storage *rguard__uv_storage_of(const struct raft_io *io);
/* Returns libraft's error for @rv, or 0 for 0. An error is explained on standard error and in
 * io->errmsg, as "cannot <@doing>" unless o->why has a text. */
int rguard__uv_storage_result(struct rguard_uv_storage *o, int rv, const char *doing);
/* Reports @rv and aborts the process, with no restart, unless @rv is 0. */
void rguard__uv_storage_abort_on(struct rguard_uv_storage *o, int rv, const char *doing);
/* Notes that the log is durable up to @index. A node that has lost entries does not stand for
 * election, and votes only for a log that reaches as far as its own did (the vote floor). That ends
 * here once its log reaches that far again. */
void rguard__uv_storage_stored(struct rguard_uv_storage *o, uint64_t index);

#endif
