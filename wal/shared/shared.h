/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_SHARED_SHARED_H
#define RGUARD_WAL_SHARED_SHARED_H

/* The room shared: lanes in a trunk (shared.h). The trunk's records are of three types:
 *
 *     ENTRY    one record of a lane, behind a struct lane_entry
 *     STATE    all else of a lane: term, vote, membership, and where it begins and ends
 *     DELETE   the id of a lane that is no more
 *
 * A lane is its newest STATE, extended by the ENTRYs that follow it. Of several ENTRYs with one
 * index the newest counts. So a truncation is a STATE, and a record that still counts can be
 * written once more at any time without changing anything: that is how sweep.c frees the front.
 *
 * Invariant: the trunk has the newest STATE of each lane, and an ENTRY for each of its indexes. */
#include "wal/log/log.h"

#include <raftguard/shared.h>

#include <sys/queue.h>

enum { LANE_ENTRY = 0x4c01, LANE_STATE, LANE_DELETE };

/* On disk, little endian. */
struct lane_entry
{
    uint64_t lane, index, term;
    uint32_t type, crc; /* of the data that follows */
};

struct lane_state
{
    uint64_t lane, base_index, base_term, last_index;
    uint64_t term, vote, cluster, former, returning, company, proposed;
};

_Static_assert(sizeof(struct lane_entry) == 32 && sizeof(struct lane_state) == 88, "the format");

/* A record of a lane, in memory. */
struct place
{
    uint64_t at; /* index in the trunk */
    uint64_t term;
    uint32_t type, len, crc;
    void *loaded; /* NULL, or its data as found by the open (load.c) */
};

/* Records on their way into the trunk, followed by their bytes. */
struct write
{
    STAILQ_ENTRY(write) link;
    struct lane *lane;
    uint64_t last;   /* of them, in the trunk */
    uint64_t copies; /* not 0: it is a copy of the ENTRY there */
    rguard_wal_append_cb cb;
    void *user;
    int status;
    size_t n;
    uint8_t *end;
    struct rguard_wal_record records[];
};

struct lane
{
    rguard_wal wal; /* first; its base, tail, metadata and poison are in use */
    struct rguard_shared *shared;
    uint64_t id;
    void *owner;
    struct place *places; /* from base_index + 1 to tail_index */
    size_t capacity;
    bool loaded;                           /* some place may be */
    uint64_t state_at, promised, appended; /* in the trunk */
    STAILQ_HEAD(writes, write) done;
};

struct lane_ref
{
    uint64_t id;
    struct lane *lane;
};

struct rguard_shared
{
    rguard_wal *trunk;
    void (*wake)(void *owner);
    struct lane_ref *lanes; /* by id */
    size_t n, capacity;
    uint64_t durable;
    int failed;
    uint64_t unload_ms; /* 0: nothing is loaded */
    uint8_t *buf;       /* the record that was read last */
    size_t buf_bytes;

    /* sweep.c */
    uint64_t live;        /* bytes that count */
    uint64_t swept;       /* nothing up to this record counts */
    uint64_t copied;      /* the last record of the last step */
    uint64_t stepped_lsn; /* the end of the trunk then */
    int stuck;
    uint64_t again_ms;
};

/* What a record of a lane takes in the trunk, about. */
static inline uint64_t cost_of(size_t len)
{
    return len + 2 * sizeof(struct lane_entry);
}

static inline size_t places_of(const struct lane *l)
{
    return (size_t)(l->wal.tail_index - l->wal.base_index);
}

static inline struct place *place_in(const struct lane *l, uint64_t index)
{
    bool has = l != NULL && index > l->wal.base_index && index <= l->wal.tail_index;
    return has ? &l->places[index - l->wal.base_index - 1] : NULL;
}

/* ---- table.c ---- */

struct lane *rguard__lane_find(const struct rguard_shared *s, uint64_t id);
/* Finds or makes it. NULL: no memory. */
struct lane *rguard__lane_get(struct rguard_shared *s, uint64_t id);
void rguard__lane_remove(struct lane *l);
void rguard__lane_unload(struct lane *l);

/* ---- trunk.c ---- */

/* For @n records of @bytes together. add() returns the room for one; begin() takes @w in any case. */
struct write *rguard__write_new(struct lane *l, size_t n, size_t bytes);
void *rguard__write_add(struct write *w, uint32_t type, size_t len);
int rguard__write_begin(struct write *w);
int rguard__write_state(struct lane *l);

struct trunk_record
{
    uint32_t type, len;
    const uint8_t *bytes; /* until the next read */
    union
    {
        uint64_t lane;
        struct lane_entry entry;
        struct lane_state state;
    };
};

int rguard__trunk_read(struct rguard_shared *s, uint64_t at, struct trunk_record *out);

#endif
