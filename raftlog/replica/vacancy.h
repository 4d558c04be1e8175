/* SPDX-License-Identifier: Apache-2.0 */
/* These functions of vacancy.c find out whether a durable engine's state is empty, before it is first replaced. */
#ifndef RGUARD_RAFTLOG_VACANCY_H
#define RGUARD_RAFTLOG_VACANCY_H

#include "raftlog/replica/replica.h"

/* The safety copy of a database is a snapshot with this term, which no entry has. */
#define RGUARD_COPY_TERM 0u

/* A directory has these copies. @newest_waiting is a number, or 0 for none. */
struct rguard_copies
{
    bool has_kept, has_refused;
    unsigned newest_waiting;
};

/* Tells whether an earlier start copied the database, and ended before it knew whether that was empty. */
static inline bool rguard__is_interrupted(struct rguard_copies c)
{
    return c.has_kept || c.newest_waiting != 0;
}

/* Lists the copies in the replica's directory. */
int rguard__copies_find(const rguard_replica *rep, struct rguard_copies *out);
/* Returns 0 if a directory's first start with a database may go on. It judges the engine's state if that @is_unknown, and then
 * each of the copies @c, until one has content. That is refused with RGUARD_EFOREIGN, unless it is to found a cluster. */
int rguard__check_vacancy(rguard_replica *rep, struct rguard_copies c, bool is_unknown,
                          char *errmsg, size_t cap);

#endif
