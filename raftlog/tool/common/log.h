/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_COMMON_LOG_H
#define KV_COMMON_LOG_H

#include <stdarg.h>

/* The node's log: lines on stderr, each with the time, the node and a level. */

/* Sets the program's name that each line shows, in place of the name by which it was started. */
void kv_log_name(const char *name);

/* Returns that name. */
const char *kv_log_program(void);

/* Sets the node id that each line shows. */
void kv_log_node(unsigned long long id);

/* Writes one line at @level, an enum rguard_log_level. A signal handler must not call it. */
void kv_say(int level, const char *fmt, ...) __attribute__((format(printf, 2, 3)));
void kv_vsay(int level, const char *fmt, va_list ap) __attribute__((format(printf, 2, 0)));

/* Writes one line that begins only with the program's name, as for a wrong option. */
void kv_log_plain(const char *fmt, ...) __attribute__((format(printf, 1, 2)));

/* Writes the plain line "@what: @why", and returns @code. */
int kv_complain(int code, const char *what, const char *why);

#endif
