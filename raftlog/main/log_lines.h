/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_RAFTLOG_MAIN_LOG_LINES_H
#define RGUARD_RAFTLOG_MAIN_LOG_LINES_H

#include <stdarg.h>

/* The node's log: lines on stderr, each with the time, the node and a level. */

/* Sets the program's name that each line shows, in place of the name by which it was started. */
void log_set_program(const char *name);

/* Returns that name. */
const char *log_program(void);

/* Sets the node id that each line shows. */
void log_set_node(unsigned long long id);

/* Writes one line at @level, an enum rguard_log_level. A signal handler must not call it. */
void log_say(int level, const char *fmt, ...) __attribute__((format(printf, 2, 3)));
void log_vsay(int level, const char *fmt, va_list ap) __attribute__((format(printf, 2, 0)));

/* Writes one line that begins only with the program's name, as for a wrong option. */
void log_plain(const char *fmt, ...) __attribute__((format(printf, 1, 2)));

/* Writes the plain line "@what: @why", and returns @code. */
int log_complain(int code, const char *what, const char *why);

#endif
