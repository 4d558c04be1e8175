/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_LOG_H
#define KV_LOG_H

/* The node's log: lines on stderr, each with the time, the node and a level. */

/* Sets the node id that each line shows. */
void kv_log_node(unsigned long long id);

/* Writes one line at @level, an enum rguard_log_level. A signal handler must not call it. */
void kv_log(int level, const char *fmt, ...) __attribute__((format(printf, 2, 3)));

/* Writes one line that begins only with the program's name, as for a wrong option. */
void kv_log_plain(const char *fmt, ...) __attribute__((format(printf, 1, 2)));

#endif
