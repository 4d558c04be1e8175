/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_LOG_H
#define KV_LOG_H

#include "raftlog/main/log_lines.h"

/* Works as log_say(). A program that borrows a backend of rguard-kv may define it otherwise. */
void kv_log(int level, const char *fmt, ...) __attribute__((format(printf, 2, 3)));

#endif
