/* SPDX-License-Identifier: Apache-2.0 */
/* The lines of rguard_engine_log() wait here for the loop, because options.log runs only there. */
#ifndef RGUARD_RAFTLOG_ENGINE_LINES_H
#define RGUARD_RAFTLOG_ENGINE_LINES_H

#include <sys/queue.h>

struct rguard_node;

struct rguard_engine_lines
{
    LIST_ENTRY(rguard_engine_lines) link;
    bool is_open;
    const void *user;
    /* This is NULL until the engine logs its first line. */
    struct rguard_line_queue *_Atomic queue;
};

/* Has the lines of @node's engine kept for it from now on. */
void rguard__engine_lines_open(struct rguard_node *node);
/* Logs the lines that wait. It neither allocates nor waits, so a process that is ending may call it. */
void rguard__engine_lines_flush(const struct rguard_node *node);
/* Logs the last lines, and sends later ones to standard error. It may be called again. */
void rguard__engine_lines_close(struct rguard_node *node);

#endif
