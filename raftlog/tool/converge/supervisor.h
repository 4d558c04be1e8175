/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_SUPERVISOR_H
#define CV_SUPERVISOR_H

#include "cluster.h"
#include "load.h"

/* A cluster under load, as the script of a fault sees it. Whatever waits here keeps the load going,
 * follows the traces and starts dead nodes again. After an error nothing waits any more, so a script
 * need not look for one. */

struct cv_session
{
    struct cv_cluster *cluster;
    const struct cv_fault *fault;
    struct cv_load *load;
    struct cv_trial *t;
    unsigned number;
    unsigned turn;         /* how many runs its row has had before */
    struct cv_times times; /* so far, as of @measured */
    uint64_t measured;
    unsigned may_die[CV_MAX_NODES]; /* how often still */
    bool kept_down[CV_MAX_NODES];
    bool given_up; /* a node died at every start */
    bool missed;   /* the fault was not carried out as it is meant */
    int error;     /* CV_INTERRUPTED or -1 */
};

/* One turn of everything; sleeps until something is due. false: stop, or @deadline has passed. */
bool cv_turn(struct cv_session *s, uint64_t deadline);
void cv_reap(struct cv_session *s);

#define CV_AWAIT(s, condition, ms)                                                    \
    for (uint64_t deadline_ = cv_in_ms(ms); !(condition) && cv_turn(s, deadline_);) { \
    }

uint64_t cv_in_ms(unsigned ms);
/* After this long, what has not recovered is taken not to. */
unsigned cv_patience_ms(const struct cv_session *s);

/* Waits for @n more acknowledged writes. */
bool cv_await_acks(struct cv_session *s, unsigned n);

/* Returns when @program is in effect at node @id, or that has died. NULL disarms. */
void cv_arm(struct cv_session *s, unsigned id, const char *site, const char *program);

/* ---- damage.c: to the files of a node that is down */
enum cv_damage { CV_ONE_RECORD, CV_MANY_RECORDS, CV_SECTOR, CV_META, CV_SNAPSHOTS, CV_DIRECTORY };
#define CV_MANY 1000u

/* Of records, those are hit that hold this run's writes from number @from on. false: there was
 * nothing to hit. */
bool cv_damage(const struct cv_session *s, unsigned id, int what, size_t from);
bool cv_has_snapshot(const struct cv_session *s, unsigned id);

#endif
