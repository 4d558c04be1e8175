/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_LOG_H
#define RGUARD_LOG_H

/* log: the node's log, for the messages of an engine or a program. */

#include <raftguard/options.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Logs @line as a message of the replica whose engine.user is @user. The loop passes it to options.log
 * at its next tick, and a warning or an error also goes into the history. Up to 32 lines of 700 bytes
 * wait for that, and further ones are only counted. Without such a replica, the line goes to standard
 * error.
 *
 * @level:  an enum rguard_log_level.
 * Thread:  any, but not in a signal handler or a forked snapshot. */
RGUARD_API void rguard_engine_log(const void *user, int level, const char *line);

/* Passes @text to the callback @log as one line, escaped as by rguard_log_stderr(). Call options.log
 * through it, with options.log_user as @user. If @log is NULL, the line goes to standard error.
 *
 * Thread:  any on which @log may run. */
RGUARD_API void rguard_log_to(void (*log)(void *user, int level, const char *line), void *user,
                              int level, const char *text);

#ifdef __cplusplus
}
#endif
#endif
