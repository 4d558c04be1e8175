/* SPDX-License-Identifier: Apache-2.0 */
/* Three troubles show only over time: a follower whose messages do not reach its leader, an entry that
 * is overdue, and an overload. A replica takes a sample at each tick, and this file judges the series.
 * It does no I/O and reads no clock. */
#ifndef RGUARD_RAFTLOG_TROUBLE_VITALS_H
#define RGUARD_RAFTLOG_TROUBLE_VITALS_H

#include <stdint.h>

/* An overload is judged over this many seconds. */
#define RGUARD_LOAD_SECONDS 8u

/* In @ms, so many requests have succeeded and have run out of time, and commands have taken @engine_ms. */
struct rguard_work
{
    uint64_t ms, served, late, engine_ms;
};

struct rguard_vital_sample
{
    uint64_t election_ms, heartbeat_ms;
    /* These counts only rise. Their @ms is the replica's clock. */
    struct rguard_work total;
    /* The leader's loop was last heard so many ms ago. */
    uint64_t unheard_ms;
    /* This is the field of the same name in the leader's struct rguard_peer_health. */
    uint64_t unanswered_ms;
    uint64_t term, applied;
    bool has_backlog; /* True if the log has entries after @applied. */
};

/* This struct begins as zeros. */
struct rguard_vitals
{
    struct rguard_vital_sample last;
    /* The leader has been heard for so many ms, while it has answered nothing. */
    uint64_t ignored_ms;
    /* The entry after last.applied has been waiting since this time, if there is one. */
    uint64_t waiting_ms;
    /* The present second has begun with this sample. The ring has the seconds before it. */
    struct rguard_vital_sample second;
    struct rguard_work seconds[RGUARD_LOAD_SECONDS];
    unsigned next;
};

/* Adds the sample of a tick. */
void rguard__vitals_add(struct rguard_vitals *v, const struct rguard_vital_sample *now);
/* Notes that the leader has answered a request, however late. */
void rguard__vitals_answered(struct rguard_vitals *v);
/* Returns true if the leader, whose reply is late by @unanswered_ms, does not hear this follower. */
bool rguard__vitals_cut_off(const struct rguard_vitals *v, uint64_t unanswered_ms);
/* Returns for how many ms the entry after @applied has waited at the time @now_ms, or 0 unless it is overdue. */
uint64_t rguard__vitals_overdue_ms(const struct rguard_vitals *v, uint64_t applied,
                                   uint64_t now_ms);
/* Returns true if requests keep running out of time although work gets done. Sets *@sum to the last seconds. */
bool rguard__vitals_overloaded(const struct rguard_vitals *v, uint64_t now_ms,
                               struct rguard_work *sum);

#endif
