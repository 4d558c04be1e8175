/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_STORAGE_H
#define RGUARD_STORAGE_H

#include <raftguard/error.h>

/* This adapter puts raftguard's log under a program that was written for libraft and raft_uv
 * (docs/guide/raft-uv.md). */

#ifdef __cplusplus
extern "C" {
#endif

struct raft_io;
struct raft_uv_transport;
struct uv_loop_s;

/* Initialises @io with raftguard's log, in place of raft_uv_init(). It takes the same arguments,
 * and returns 0, or a libraft error that io->errmsg explains. The network stays raft_uv's, so
 * raft_uv_set_*() and raft_uv_close() are called as before, and the other members may use either
 * storage.
 *
 * @dir may hold the program's own files, too. It is read and locked during raft_bootstrap() and
 * raft_recover(), and from raft_start() to the end of raft_close(). These calls fail if it has
 * raft_uv's data, or corruption that no peer can make up for. Findings also go to standard error.
 *
 * A failed write to the log ends the process by abort().
 *
 * An entry may have 256 MiB. The cluster may have 64 members, and each address 263 bytes. With more
 * members or a longer address, no snapshot can be stored.
 *
 * If the program has the guarded heap, raft_start() installs the signal handlers of
 * rguard_guard_init(), and points raft.fsm at a struct that calls the program's. The heap then
 * checks each apply before libraft answers, and a fault on any thread replaces the process in place.
 * Without that heap no signal handler is installed. */
RGUARD_API int rguard_storage_init(struct raft_io *io, struct uv_loop_s *loop, const char *dir,
                                   struct raft_uv_transport *transport);

#ifdef __cplusplus
}
#endif
#endif
