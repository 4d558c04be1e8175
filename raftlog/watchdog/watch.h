/* SPDX-License-Identifier: Apache-2.0 */
/* The watcher: a small process that sends a leader's notice when the leader cannot, because it has
 * been killed or its loop stands still. There is one for each loop.
 *
 *     watch.c      on the loop: its pulse, and a seat with a letter for each node
 *     keeper.c     a thread that holds the mutex, and starts the process
 *     vigil.c      the process
 *     board.h      the memory that they share
 *     patience.c   how long a stall may last
 *
 * Invariant: the watcher only ever sends what the node might have sent itself. So a mistake of its
 * judgement costs an election, and never a write. */
#ifndef RGUARD_RAFTLOG_WATCH_H
#define RGUARD_RAFTLOG_WATCH_H

#include "raftlog/util/util.h"

/* ---- patience.c ------------------------------------------------------------------------------ */

struct rguard_patience
{
    uint64_t least_ms, election_ms;
    uint64_t learnt_ms, learnt_at_ms;
    uint64_t grace_until_ms;
};

#define RGUARD_ENDLESS UINT32_MAX /* ms */

struct rguard_patience rguard__patience_of(const struct rguard_replica_options *o);
/* For a stall that begins @now. */
uint64_t rguard__patience_ms(const struct rguard_patience *p, uint64_t now);
/* A stall of @ms has ended. */
void rguard__patience_learn(struct rguard_patience *p, uint64_t ms, uint64_t now);
/* Another node has handed over. */
void rguard__patience_grace(struct rguard_patience *p, uint64_t now);

/* ---- watch.c: all but the first do nothing for a node without a watcher ----------------------- */

struct rguard_receiver
{
    int fd;
    uint32_t code_len;
    uint8_t code[RGUARD_NOTICE_CODE];
};

/* Gives @node a seat, if its options ask for that. What fails is logged: the node can do without.
 * @told runs from the loop after a stall in which the letter was sent. */
void rguard__watch_open(struct rguard_node *node, void (*told)(void *user), void *user);
void rguard__watch_close(struct rguard_node *node);
/* The letter: @head, @n_hints hints and the receiver's code. With no receivers there is none. */
void rguard__watch_entrust(const struct rguard_node *node, const uint8_t *head, uint32_t n_hints,
                           const struct rguard_receiver *to, uint32_t n);
void rguard__watch_hint(const struct rguard_node *node, uint32_t i, uint64_t id, uint64_t acked);
/* The loop gets on with its work. */
void rguard__watch_pulse(const struct rguard_node *node);
/* The same, before a blocking call that is not worth an election: it may take @ms more. */
void rguard__watch_excuse(const struct rguard_node *node, uint64_t ms);
/* That of the loop, or NULL. */
struct rguard_patience *rguard__watch_patience(const struct rguard_node *node);
bool rguard__is_watched(const struct rguard_node *node);

#endif
