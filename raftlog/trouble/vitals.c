/* SPDX-License-Identifier: Apache-2.0 */
/* This file judges a replica's samples (vitals.h).
 *
 * Invariant: a leader that is busy, a pause of this process and a link that is full of requests are not
 * taken for a partition. So only the ticks count at which the leader is heard and has answered nothing. */
#include "raftlog/trouble/vitals.h"

/* A reply or an entry is overdue after this many election timeouts. */
#define OVERDUE_TIMEOUTS 2u
/* A leader whose loop turns is heard within this many heartbeat intervals. */
#define HEARD_BEATS 3u
/* In an overload at least one request in LATE_SHARE is late, in at least LATE_SECONDS different seconds. */
#define LATE_SHARE   10u
#define LATE_SECONDS 3u

/* Requests that fail during an election, or while nothing at all gets done, have another cause. */
static void end_second(struct rguard_vitals *v, const struct rguard_vital_sample *now)
{
    const struct rguard_work *from = &v->second.total, *to = &now->total;
    const bool works = now->term == v->second.term &&
                       (now->applied > v->second.applied || to->served > from->served);
    v->seconds[v->next++ % RGUARD_LOAD_SECONDS] =
        works ? (struct rguard_work){to->ms - from->ms, to->served - from->served,
                                     to->late - from->late, to->engine_ms - from->engine_ms}
              : (struct rguard_work){0};
    v->second = *now;
}

void rguard__vitals_add(struct rguard_vitals *v, const struct rguard_vital_sample *now)
{
    if (now->unanswered_ms == 0 || now->total.served > v->last.total.served) {
        v->ignored_ms = 0;
    } else if (now->unheard_ms <= HEARD_BEATS * now->heartbeat_ms) {
        v->ignored_ms += now->heartbeat_ms;
    }
    if (!v->last.has_backlog || now->applied != v->last.applied || now->term != v->last.term) {
        v->waiting_ms = now->total.ms;
    }
    if (now->total.ms - v->second.total.ms >= 1000) {
        end_second(v, now);
    }
    v->last = *now;
}

void rguard__vitals_answered(struct rguard_vitals *v)
{
    v->ignored_ms = 0;
}

bool rguard__vitals_cut_off(const struct rguard_vitals *v, uint64_t unanswered_ms)
{
    return unanswered_ms > 0 && v->ignored_ms > OVERDUE_TIMEOUTS * v->last.election_ms;
}

uint64_t rguard__vitals_overdue_ms(const struct rguard_vitals *v, uint64_t applied, uint64_t now_ms)
{
    const uint64_t ms =
        v->last.has_backlog && applied == v->last.applied ? now_ms - v->waiting_ms : 0;
    return ms > OVERDUE_TIMEOUTS * v->last.election_ms ? ms : 0;
}

bool rguard__vitals_overloaded(const struct rguard_vitals *v, uint64_t now_ms,
                               struct rguard_work *sum)
{
    unsigned late_seconds = 0;
    *sum = (struct rguard_work){0};
    for (const struct rguard_work *s = v->seconds; s < v->seconds + RGUARD_LOAD_SECONDS; s++) {
        sum->ms += s->ms;
        sum->served += s->served;
        sum->late += s->late;
        sum->engine_ms += s->engine_ms;
        late_seconds += s->late > 0;
    }
    /* An idle group of a multi-Raft host has no ticks, so its samples may be old. */
    return late_seconds >= LATE_SECONDS && sum->late * LATE_SHARE >= sum->late + sum->served &&
           now_ms - v->last.total.ms < 1000 * RGUARD_LOAD_SECONDS;
}
