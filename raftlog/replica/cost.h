/* SPDX-License-Identifier: Apache-2.0 */
/* A replica keeps one measure of the time that its engine spends on commands. It decides
 *
 *     which commands are admitted         client.c, service/submit.c, service/forward.c
 *     how long queries may run in a row   service/query.c
 *     when a replay would take too long, so that a snapshot is due
 *     when a backlog costs more than a load   snapshot/fetch_state.c */
#ifndef RGUARD_RAFTLOG_REPLICA_COST_H
#define RGUARD_RAFTLOG_REPLICA_COST_H

#include "raftlog/libraft/libraft.h"

/* A snapshot is due when the entries since the last regular one have taken this many ms to apply. */
#define RGUARD_REPLAY_MS 30000u

/* A sample is a row of entries that have taken this many ms together. */
struct rguard_cost_sample
{
    uint64_t entries, ms;
};

struct rguard_cost
{
    /* The next command is expected to take this many microseconds. It is 0 until two samples are
     * complete, and idle time does not change it. */
    uint64_t entry_us;
    /* The sample @open is still growing. @last was completed at the time @sampled_ms. */
    struct rguard_cost_sample before_last, last, open;
    uint64_t sampled_ms;
    /* All complete samples have this many entries together. */
    uint64_t sampled;
    /* The complete samples have this many entries since the cost last rose by more than double. */
    uint64_t held_for;
    /* The engine counts as short of time until this time (ms). With 0 no clock has to be read. */
    uint64_t short_until_ms;
    /* These count the applied entries, and those of them that this member has submitted. Both are
     * halved for each second up to the time @halved_ms. */
    uint64_t recent, recent_own, halved_ms;

    /* The engine has spent this many ms on commands since the start. */
    uint64_t total_ms;
    /* It has spent this many of them since the replica began to close. */
    uint64_t closing_ms;
    /* The snapshot with the index @snapshot contains the work of @saved_ms of them, and the one
     * that is being stored that of @saving_ms. */
    uint64_t snapshot, saved_ms, saving_ms;
    /* The last regular snapshot has the index @regular, and contains the work of @regular_ms. */
    uint64_t regular, regular_ms;

    /* A leader's log may grow up to this index before the followers' backlogs are looked at again. */
    uint64_t pace_limit;
    /* A majority has been too far behind since it had applied @paced_from, and the log ended at
     * @paced_last. That is 0 if no majority is. */
    uint64_t paced_from, paced_last;
};

/* Counts an applied entry. Its time is part of a later call of rguard__cost_spent(). */
static inline void rguard__cost_count(struct rguard_cost *c)
{
    c->open.entries++;
    c->recent++;
}
/* Notes that this member has submitted the entry that was applied last. */
static inline void rguard__cost_count_own(struct rguard_cost *c)
{
    c->recent_own++;
}

/* Notes that the entries counted since the last call have taken @ms, which may make a snapshot due. */
void rguard__cost_spent(rguard_replica *rep, uint64_t ms);
/* Returns how many ms this process has spent on the entries that the newest snapshot lacks. */
uint64_t rguard__replay_ms(const rguard_replica *rep);
/* Notes that queries have had @ms of the loop in return for the time of commands. A backlog then
 * takes that much longer. */
void rguard__cost_shared(struct rguard_cost *c, uint64_t ms);
/* Lets the count of recent entries fade. Call it at every tick. */
void rguard__cost_tick(rguard_replica *rep);

/* Returns how many entries of this replica's log have yet to be applied. */
uint64_t rguard__backlog(const rguard_replica *rep);
/* Tells whether this leader, or a majority, has as much work as it may have waiting. */
bool rguard__is_overloaded(rguard_replica *rep);
/* Returns how many entries are stored and known to be committed, but not applied by the engine. */
uint64_t rguard__unapplied(const rguard_replica *rep);
/* Returns for how many ms those entries are expected to keep the engine busy after the next one, if that
 * is longer than a backlog may take, and otherwise 0. */
uint64_t rguard__behind_ms(const rguard_replica *rep);
/* Returns how many entries take longer to apply than a member's snapshot takes to get and to load, or
 * UINT64_MAX if there is no estimate. */
uint64_t rguard__worth_a_load(const rguard_replica *rep);
/* Returns what a follower tells its leader as fitness.backlog_bits. */
uint8_t rguard__backlog_bits(const struct rguard_cost *c);
/* Tells whether a replica that closes has applied for long enough, and is to leave the rest. */
bool rguard__close_is_overdue(const rguard_replica *rep);
/* Notes that a command has been found to be too late, here or on the leader. */
void rguard__cost_shortage(rguard_replica *rep);
/* Returns how many entries will have been counted once the backlog, or @own commands that this member
 * has under way, are applied. A command notes this when it arrives. */
uint64_t rguard__cost_mark(const rguard_replica *rep, uint64_t own);
/* Judges a command that came at the time @since_ms with this @mark, and has @left_ms left.
 * It follows the backlog, and @own commands that this member has under way; @own is 0 for a command
 * of another member. Returns 0 if it is admitted, -ETIMEDOUT if it is given up, and RGUARD_EBUSY if
 * it has to wait for a surer estimate. */
int rguard__cost_admit(rguard_replica *rep, uint64_t own, uint64_t left_ms, uint64_t since_ms,
                       uint64_t mark);
/* Returns how many commands a service may have under way. */
uint64_t rguard__cost_window(const struct rguard_cost *c);

#endif
