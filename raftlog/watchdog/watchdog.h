/* SPDX-License-Identifier: Apache-2.0 */
/* The watchdog is a small process that sends a leader's handover message when the leader cannot,
 * because it has been killed or its event loop has stalled. There is one for each loop.
 * options.watch turns it on, and ps shows it as rguard-watch.
 *
 *     watchdog.c      the loop's side, the thread that starts the process, and the stall timeout
 *     process.c       the watchdog process
 *     shared_page.h   the memory that they share
 *
 * The loop shows that it makes progress by a *pulse*: it writes the time to the shared memory.
 *
 * Invariant: the watchdog only ever sends what the node might have sent itself. So if it misjudges
 * a stall, that costs an election, but never a write. */
#ifndef RGUARD_RAFTLOG_WATCHDOG_H
#define RGUARD_RAFTLOG_WATCHDOG_H

#include "raftlog/node/node.h"

/* ---- the stall timeout ----------------------------------------------------------------------- */

/* The state that determines how long a leader's event loop may stall before the watchdog sends its
 * handover message. */
struct rguard_stall_timeout
{
    /* The timeout is never shorter than least_ms. election_ms is the replica's election timeout. */
    uint64_t least_ms, election_ms;
    /* A stall that the loop survived raised the timeout to learnt_ms, at the time learnt_at_ms. The
     * raised value halves every minute. */
    uint64_t learnt_ms, learnt_at_ms;
    /* No stall leads to a handover before this time, which gives a new leader time to work off what
     * it has inherited. */
    uint64_t grace_until_ms;
};

/* A timeout of this many ms stands for one that never expires. */
#define RGUARD_ENDLESS UINT32_MAX

/* Returns the initial stall timeout: stall_ms, or else a sixth of the election timeout, kept
 * between 25 and 100 ms. */
struct rguard_stall_timeout rguard__stall_timeout_of(const struct rguard_replica_options *o);
/* Returns for how many ms a stall that begins @now may last before it leads to a handover. Returns
 * RGUARD_ENDLESS in the grace period after another node's handover. */
uint64_t rguard__stall_timeout_ms(const struct rguard_stall_timeout *p, uint64_t now);
/* Notes that a stall of @ms has ended, so that a stall of that length is tolerated for a while. */
void rguard__stall_timeout_learn(struct rguard_stall_timeout *p, uint64_t ms, uint64_t now);
/* Begins a grace period in which no stall counts. Call it when another node has handed over. */
void rguard__stall_timeout_grace(struct rguard_stall_timeout *p, uint64_t now);

/* ---- the loop's side: these do nothing for a node that has no watchdog ----------------------- */

/* One receiver of a handover message: a UDP socket connected to it, and the MAC that it expects. */
struct rguard_receiver
{
    int fd;
    uint32_t mac_len;
    uint8_t mac[RGUARD_HANDOVER_MAC];
};

/* Gives @node a slot with its loop's watchdog, if its options ask for one, and starts the watchdog
 * if need be. A failure is only logged, because the node can do without. @told runs from the loop
 * after a stall during which the watchdog has sent the node's handover message. */
void rguard__watchdog_open(struct rguard_node *node, void (*told)(void *user), void *user);
/* Frees the slot of @node, and stops the watchdog if no other node uses it. */
void rguard__watchdog_close(struct rguard_node *node);
/* Gives the watchdog the handover message to send for @node: @head, the number of hints (see
 * rguard__watchdog_set_hint()), and each receiver's MAC. With @n of 0 receivers, the message is
 * withdrawn. */
void rguard__watchdog_set_datagram(const struct rguard_node *node, const uint8_t *head,
                                   uint32_t n_hints, const struct rguard_receiver *to, uint32_t n);
/* Sets hint number @i of the node's handover message: voter @id has acknowledged index @acked. */
void rguard__watchdog_set_hint(const struct rguard_node *node, uint32_t i, uint64_t id,
                               uint64_t acked);
/* Says whether the node is to keep the lead through a stall. The message is then sent only if it dies. */
void rguard__watchdog_outlast_stall(const struct rguard_node *node, bool outlasts);
/* Tells the watchdog that the loop is making progress. */
void rguard__watchdog_pulse(const struct rguard_node *node);
/* Is like rguard__watchdog_pulse(), and cheap enough for every command. It may leave a pulse standing
 * that is up to a tenth of the stall timeout old. */
void rguard__watchdog_pulse_coarse(const struct rguard_node *node);
/* Tells the watchdog that the loop is making progress, and that the next such report may come @ms
 * later than usual. Call it before a blocking call that is not worth an election. */
void rguard__watchdog_extend(const struct rguard_node *node, uint64_t ms);
/* Returns the stall timeout that the nodes of this loop share, or NULL if @node is not registered
 * with a watchdog. */
struct rguard_stall_timeout *rguard__watchdog_stall_timeout(const struct rguard_node *node);
/* Tells whether a watchdog process is running for the loop of @node. */
bool rguard__has_watchdog(const struct rguard_node *node);

#endif
