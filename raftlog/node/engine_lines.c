/* SPDX-License-Identifier: Apache-2.0 */
/* An engine's threads add lines to a ring, and its replica's loop takes them out and logs them.
 *
 * Invariant: only the loop advances "taken", and only a holder of the mutex "added". So the loop needs no
 * lock, and cannot be held up by a thread that has crashed. */
#include "raftlog/node/engine_lines.h"

#include "raftlog/node/node.h"

#include <raftguard/log.h>

#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>

#define LINES      32u
#define LINE_BYTES 700u

struct rguard_line_queue
{
    atomic_uint added, taken, dropped;
    struct line
    {
        int level;
        char text[LINE_BYTES + 1];
    } ring[LINES];
};

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static LIST_HEAD(list, rguard_engine_lines) all = LIST_HEAD_INITIALIZER(all);

static struct rguard_line_queue *queue_of(const void *user);
static void add(struct rguard_line_queue *q, int level, const char *text);

void rguard_engine_log(const void *user, int level, const char *line)
{
    pthread_mutex_lock(&mutex);
    struct rguard_line_queue *q = queue_of(user);
    if (q != NULL) {
        add(q, level, line != NULL ? line : "");
    }
    pthread_mutex_unlock(&mutex);
    if (q == NULL) {
        rguard_log_stderr(NULL, level, line);
    }
}

void rguard__engine_lines_open(struct rguard_node *node)
{
    struct rguard_engine_lines *lines = &node->engine_lines;
    lines->user = node->opt.engine->user;
    lines->is_open = true;
    pthread_mutex_lock(&mutex);
    LIST_INSERT_HEAD(&all, lines, link);
    pthread_mutex_unlock(&mutex);
}

void rguard__engine_lines_flush(const struct rguard_node *node)
{
    struct rguard_line_queue *q = node->engine_lines.queue;
    if (q == NULL) {
        return;
    }
    /* Lines that come meanwhile wait for the next call, so that a flood cannot keep the loop here. */
    for (const unsigned end = q->added; q->taken != end; q->taken++) {
        const struct line *line = &q->ring[q->taken % LINES];
        rguard__say(node, line->level, "%s", line->text);
    }
    const unsigned dropped = atomic_exchange(&q->dropped, 0);
    if (dropped > 0) {
        rguard__say(node, RGUARD_LOG_WARN, "%u further lines of the engine are left out", dropped);
    }
}

void rguard__engine_lines_close(struct rguard_node *node)
{
    struct rguard_engine_lines *lines = &node->engine_lines;
    if (!lines->is_open) {
        return;
    }
    pthread_mutex_lock(&mutex);
    LIST_REMOVE(lines, link);
    pthread_mutex_unlock(&mutex);
    lines->is_open = false;
    rguard__engine_lines_flush(node);
    free(atomic_exchange(&lines->queue, NULL));
}

/* Returns the queue of the engine with this @user, or NULL if it has no replica or memory is short. */
static struct rguard_line_queue *queue_of(const void *user)
{
    struct rguard_engine_lines *lines = LIST_FIRST(&all);
    while (lines != NULL && lines->user != user) {
        lines = LIST_NEXT(lines, link);
    }
    if (lines == NULL) {
        return NULL;
    }
    if (lines->queue == NULL) {
        lines->queue = calloc(1, sizeof(struct rguard_line_queue));
    }
    return lines->queue;
}

static void add(struct rguard_line_queue *q, int level, const char *text)
{
    if (q->added - q->taken == LINES) {
        q->dropped++;
        return;
    }
    struct line *line = &q->ring[q->added % LINES];
    line->level = MIN(MAX(level, RGUARD_LOG_DEBUG), RGUARD_LOG_ERROR);
    snprintf(line->text, sizeof line->text, "%s", text);
    q->added++;
}
