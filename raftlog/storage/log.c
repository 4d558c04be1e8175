/* SPDX-License-Identifier: Apache-2.0 */
/* Term, vote and entries on their way into the wal.
 *
 * Term and vote stay in memory until something could leave the node, and are then written together:
 * a vote costs one durable write, and no message or entry overtakes it. Each append is one
 * rguard_wal_append(); the wal batches what arrives during a write. */
#include "raftlog/storage/storage.h"

#include <raftguard/failpoint.h>
#include <raftguard/testing.h>

#include <errno.h>
#include <stdlib.h>

/* ---- term and vote --------------------------------------------------------------------------- */

int rguard__set_term(struct rguard_storage *st, raft_term term)
{
    if (term < st->term) {
        return RAFT_INVALID;
    }
    if (term > st->term) {
        st->term = term;
        st->vote = 0;
        st->vote_dirty = true;
    }
    return 0;
}

/* D5, D14: one vote a term, whatever libraft thinks. */
int rguard__set_vote(struct rguard_storage *st, raft_id id)
{
    if (st->vote != 0 && st->vote != id && !RGUARD_TEST_OFF("second_vote")) {
        rguard__say(st->node, RGUARD_LOG_ERROR, "second vote in term %llu refused: %llu, had %llu",
                    (unsigned long long)st->term, (unsigned long long)id,
                    (unsigned long long)st->vote);
        return RAFT_INVALID;
    }
    st->vote_dirty = st->vote_dirty || st->vote != id;
    st->vote = id;
    return 0;
}

int rguard__vote_flush(struct rguard_storage *st)
{
    if (!st->vote_dirty) {
        return 0;
    }
    RGUARD_FP_POINT("raftlog/vote", "before a new term or vote becomes durable");
    int rv = rguard_wal_meta_set(st->node->wal, st->term, st->vote);
    st->vote_dirty = rv != 0;
    return rv;
}

/* ---- entries --------------------------------------------------------------------------------- */

static int reserve_records(struct rguard_storage *st, unsigned n)
{
    if (n > st->records_cap) {
        struct rguard_wal_record *records = realloc(st->records, n * sizeof *records);
        if (records == NULL) {
            return -ENOMEM;
        }
        st->records = records;
        st->records_cap = n;
    }
    return 0;
}

struct rguard_append *rguard__append_new(struct rguard_storage *st, unsigned n)
{
    struct rguard_append *a = st->append_free;
    if (reserve_records(st, n) != 0) {
        return NULL;
    }
    if (a == NULL) {
        return malloc(sizeof *a);
    }
    st->append_free = a->next;
    return a;
}

void rguard__append_drop(struct rguard_storage *st, struct rguard_append *a)
{
    a->next = st->append_free;
    st->append_free = a;
}

int rguard__append_begin(struct rguard_storage *st, struct rguard_append *a,
                         const struct raft_entry *entries, unsigned n,
                         void (*done)(void *a, int status))
{
    uint64_t first = rguard_wal_last_index(st->node->wal) + 1;
    for (unsigned i = 0; i < n; i++) {
        st->records[i] = (struct rguard_wal_record){.index = first + i,
                                                    .term = entries[i].term,
                                                    .type = entries[i].type,
                                                    .len = (uint32_t)entries[i].buf.len,
                                                    .data = entries[i].buf.base};
    }
    int rv = rguard_wal_append(st->node->wal, st->records, n, done, a);
    if (rv == 0 && st->appends_in_flight++ == 0) {
        st->append_moved_ms = rguard__now(st->node);
    }
    return rv;
}

void rguard__append_done(struct rguard_storage *st, struct rguard_append *a)
{
    rguard__append_drop(st, a);
    st->appends_in_flight--;
    st->append_moved_ms = st->node->channel != NULL ? rguard__now(st->node) : 0;
}

/* The log waits for a while when descriptors or memory are lacking: said once, when a tick finds it
 * so. */
void rguard__say_lack(struct rguard_storage *st)
{
    struct rguard_wal_stats s = {.size = sizeof s};
    int lack =
        st->appends_in_flight > 0 && rguard_wal_stats(st->node->wal, &s) == 0 ? s.segment_error : 0;
    if (lack != 0 && lack != -ENOSPC && lack != st->lack) { /* that is for replica/full.c */
        rguard__say(st->node, RGUARD_LOG_WARN, "the log waits, it cannot write yet: %s",
                    rguard_strerror(lack));
    }
    st->lack = lack;
}

void rguard__storage_free(struct rguard_storage *st)
{
    RGUARD_FREE_LIST(st->append_free)
    free(st->records);
}
