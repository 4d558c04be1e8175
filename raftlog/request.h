/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_REQUEST_H
#define RGUARD_REQUEST_H

/* request: commands and queries, from any thread and on any member.
 *
 * The callbacks of this header run on the loop's thread, as the engine's apply() does, so the engine
 * needs no lock; rguard_query() has the one exception. They must not block, nor be left by an
 * exception or a longjmp(). No function here may be called from a signal handler, from the engine,
 * from a query's body, or from the callback that copies a result. */

#include <raftguard/error.h>
#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/* A service is a replica with a queue of requests from other threads. */
typedef struct rguard_service rguard_service;

/* A service holds at most this many unanswered requests. Together they have at most options.max_inflight_bytes. */
#define RGUARD_MAX_REQUESTS 4096u

/* ---- commands -------------------------------------------------------------------------------- */

/* This callback copies what the caller needs of @result, which this member's apply() has just given
 * for the command. It runs at most once, and before the next apply(). THE COPY COUNTS ONLY IF THE
 * COMMAND THEN GETS STATUS 0, so show it to nobody from here. */
typedef void (*rguard_result_cb)(void *user, void *result);

/* This callback ends an asynchronous request, once, with the @status that the blocking call would
 * have returned. It may run before the call that made the request has returned on its thread. */
typedef void (*rguard_done_cb)(void *user, int status);

/* Has the cluster apply the @len bytes at @cmd, never more than once, and waits for the outcome:
 *
 *     0              applied; @copy, unless it is NULL, has run with @user
 *     RGUARD_ELOST   unknown: the command may have been applied, or may still be
 *     other errors   not applied, and it never will be
 *
 * The outcome is unknown if, after the command has left, the deadline passes, the replica stops, or
 * a retry is refused for good, as by a full disk. It is unknown too if this member has no result to
 * trust: it got the entry only as part of a snapshot, it had to rebuild its state, or the guarded heap
 * knows that the command has lost a write.
 *
 * The commands of one service are applied in the order in which it has queued them, although one
 * that fails leaves a gap.
 *
 * @timeout_ms: sets the deadline; with 0 there is none. It also covers a wait for room in the queue.
 * Errors:  -ETIMEDOUT if no leader has taken the command in time; in its place RGUARD_EOLDMEMBER or
 *          RGUARD_EBLOCKED if that was the obstacle. -ETIMEDOUT also before the deadline, if the
 *          commands ahead of this one leave too little time for it. RGUARD_EREJECTED, RGUARD_EREFUSED,
 *          RGUARD_ETOOBIG and -ENOSPC, as for rguard_propose_once(). RGUARD_ECHECKSUM if the
 *          command was corrupted in memory while it waited. RGUARD_EDRAINING if the service
 *          drains, and RGUARD_ECANCELED if it is stopped; RGUARD_ESTATE if the replica is poisoned
 *          or removed; -EDEADLK on the loop's thread; -EINVAL; -ENOMEM.
 * Thread:  any but the loop's.
 * Cost:    on a follower, one round trip more than on the leader. */
RGUARD_API int rguard_submit(rguard_service *svc, const void *cmd, size_t len, uint32_t timeout_ms,
                             rguard_result_cb copy, void *user);

/* Works as rguard_submit(), but returns at once. The command is copied. The commands of one service
 * that succeed get their @done in the order in which they are applied, also across a change of leader.
 * An error may be reported before the outcome of an earlier command.
 *
 * Returns: 0 if @done, which may be NULL, will run with @user. After an error no callback will.
 * Errors:  RGUARD_EBUSY if the queue is full; RGUARD_ETOOBIG; RGUARD_EDRAINING; RGUARD_ECANCELED;
 *          -EINVAL; -ENOMEM.
 * Thread:  any. */
RGUARD_API int rguard_submit_async(rguard_service *svc, const void *cmd, size_t len,
                                   uint32_t timeout_ms, rguard_result_cb copy, rguard_done_cb done,
                                   void *user);

/* Works as rguard_submit(), for a command that needs at least
 * this @version of the engine; 0 means any. Once such a command is in the log, a member with a lower
 * engine.version is sent neither it nor a snapshot, and does not start on a directory that has it.
 *
 * Errors:  RGUARD_EOLDMEMBER, without a wait for the deadline, until the leader has heard that all
 *          members have @version. The caller
 *          may then submit an older form of the command. -EINVAL if @version is above this member's
 *          engine.version.
 * Thread:  any but the loop's. */
RGUARD_API int rguard_submit_versioned(rguard_service *svc, uint64_t version, const void *cmd,
                                       size_t len, uint32_t timeout_ms, rguard_result_cb copy,
                                       void *user);

/* Works as rguard_submit_versioned(), but returns at once, as rguard_submit_async() does.
 *
 * Thread:  any. */
RGUARD_API int rguard_submit_versioned_async(rguard_service *svc, uint64_t version, const void *cmd,
                                             size_t len, uint32_t timeout_ms, rguard_result_cb copy,
                                             rguard_done_cb done, void *user);

/* ---- queries --------------------------------------------------------------------------------- */

/* This callback reads the engine's state to answer the @len bytes at @query, and leaves the answer
 * at @user. It runs under guard, as the body of rguard_replica_query() does. After a memory fault it
 * may run again, and must then replace its first answer. */
typedef int (*rguard_query_cb)(void *user, const void *query, size_t len);

/* Makes a linearizable read: runs @body once this member has applied every command that was
 * acknowledged before the call, on any member, and waits for that. Nothing is written to a disk,
 * except that RGUARD_ENGINE_TIME costs up to one entry for each heartbeat, and fails without room for it.
 *
 * With RGUARD_ENGINE_CONCURRENT_QUERIES, @body runs on the calling thread, while entries are applied. The call returns
 * once all that @body may have seen can be shown. If it cannot, @body RUNS AGAIN, and must replace its first answer. So
 * send nothing from inside it. The deadline does not end a body that runs. A load, a rollback and the close wait for
 * the bodies that run. One that keeps a load or a rollback waiting for options.apply_timeout_ms is a fault. Every fault
 * in such a body ends the process image, and counts against its query.
 *
 * @query:  may be NULL if @len is 0. Otherwise a query that has ended a member's process is refused
 *          for a while, as by rguard_replica_query().
 * Returns: what @body returns.
 * Errors:  RGUARD_EREFUSED and RGUARD_EVIOLATION, as for rguard_replica_query(); those of
 *          rguard_submit() that concern the deadline, the service or the thread.
 * Thread:  any but the loop's.
 * Cost:    that of rguard_follower_read_barrier(), shared by all queries that wait together. */
RGUARD_API int rguard_query(rguard_service *svc, const void *query, size_t len, uint32_t timeout_ms,
                            rguard_query_cb body, void *user);

/* Works as rguard_query(), but returns at once. The query is copied, and @body always runs on the loop.
 *
 * Returns: 0 if @done, which may be NULL, will run with @user. After an error no callback will.
 * Errors:  those of rguard_submit_async().
 * Thread:  any. */
RGUARD_API int rguard_query_async(rguard_service *svc, const void *query, size_t len,
                                  uint32_t timeout_ms, rguard_query_cb body, rguard_done_cb done,
                                  void *user);

#ifdef __cplusplus
}
#endif
#endif
