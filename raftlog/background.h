/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_BACKGROUND_H
#define RGUARD_BACKGROUND_H

/* background: optional work on an engine's own threads, such as a compaction filter. */

#include <raftguard/error.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Runs @body as optional background work of the engine whose engine.user is @engine.
 *
 * A fault in @body ends or restarts the process like any other, but counts against no entry and no query.
 * So does a C++ exception, a call of exit(), and a @body that outlasts options.apply_timeout_ms. The replica
 * then pauses this work for about 60 election timeouts. Each further fault doubles that, up to about a day.
 * The pause outlasts a restart, but not a new build of the program.
 *
 * Entries are applied meanwhile, and neither a load nor a close waits for @body. A call is cheap enough to
 * be made for each pair of a database.
 *
 * Returns: 0 after @body has run.
 * Errors:  RGUARD_ENOTNOW while the work is paused, before the replica has started, once it closes, and if there
 *          is none. On a host, only an engine with durable() gets such work. RGUARD_ESTATE inside apply().
 *          -EINVAL if @body is NULL.
 * Thread:  any but the loop's, and several at once; not in a signal handler. */
RGUARD_API int rguard_engine_background(const void *engine, void (*body)(void *user), void *user);

#ifdef __cplusplus
}
#endif
#endif
