/* SPDX-License-Identifier: Apache-2.0 */
/* libuv starts its thread pool for the first job, and aborts if it cannot. By then a program's clients may have
 * used up the limit on tasks, so the library starts the pool early. */
#ifndef RGUARD_RAFTLOG_NET_POOL_H
#define RGUARD_RAFTLOG_NET_POOL_H

#include <uv.h>

/* Starts the pool, unless this process has done so. Call it on the thread of @loop, which has to run afterwards.
 * The pool inherits that thread's signal mask. Returns 0, or -EAGAIN if its threads cannot be made now. */
int rguard__pool_start(uv_loop_t *loop);
/* Call this before a job is queued. It returns -EAGAIN only if the pool is certainly not running, and cannot start. */
int rguard__pool_admit(uv_loop_t *loop);

#endif
