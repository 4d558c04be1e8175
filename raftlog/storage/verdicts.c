/* SPDX-License-Identifier: Apache-2.0 */
/* This file has the table of what each verdict on a snapshot allows, and keeps the records (verdicts.h).
 *
 * Tests: tests/unit/test_snapshot_verdicts.c. */
#include "raftlog/storage/verdicts.h"

#include "guard/support/testing.h"

#include <errno.h>
#include <stddef.h>
#include <sys/param.h>

#define LOAD        RGUARD_USE_LOAD
#define SEND        RGUARD_USE_SEND
#define BACKUP      (RGUARD_USE_BACKUP | RGUARD_USE_LAST_BACKUP)
#define LAST_BACKUP RGUARD_USE_LAST_BACKUP
#define DELETE      RGUARD_USE_DELETE

/* A snapshot that only fails to load may be backed up, since the bug may be in the load. */
/* clang-format off */
static const unsigned allows[RGUARD_SNAP_VERDICTS] = {
    [RGUARD_SNAP_SOUND]        = LOAD | SEND | BACKUP,
    [RGUARD_SNAP_VERIFIED]     = LOAD | SEND | BACKUP,
    [RGUARD_SNAP_READ_ERROR]   = LOAD | SEND | BACKUP,
    [RGUARD_SNAP_WITHHELD]     = LOAD |        LAST_BACKUP,
    [RGUARD_SNAP_DOUBTED]      =          LAST_BACKUP | DELETE,
    [RGUARD_SNAP_DAMAGED]      =                        DELETE,
    [RGUARD_SNAP_MISMATCHED]   =                        DELETE,
    [RGUARD_SNAP_REFUSED]      =               BACKUP | DELETE,
    [RGUARD_SNAP_CRASHED]      =               BACKUP | DELETE,
    [RGUARD_SNAP_UNSUPPORTED]  =               BACKUP | DELETE,
    [RGUARD_SNAP_DISTRUSTED]   =               BACKUP | DELETE,
    [RGUARD_SNAP_SKIPPED]      =               BACKUP | DELETE,
};
/* clang-format on */

bool rguard__snap_allows(enum rguard_snapshot_verdict v, enum rguard_snapshot_use use)
{
    RGUARD_ASSERT(v < RGUARD_SNAP_VERDICTS);
    return (allows[v] & use) != 0 ||
           (v == RGUARD_SNAP_WITHHELD && use == SEND && RGUARD_TEST_OFF("withheld"));
}

/* ---- giving and withdrawing verdicts --------------------------------------------------------- */

void rguard__snap_judge(struct rguard_snapshot_records *r, uint64_t index,
                        enum rguard_snapshot_verdict v)
{
    size_t place = RGUARD_SNAP_VERDICTS;
    if (v == RGUARD_SNAP_SOUND) {
        return;
    }
    rguard__snap_forget(r, v);
    for (size_t i = 0; i < RGUARD_SNAP_VERDICTS; i++) {
        if (r->each[i].verdicts == 0 ? place == RGUARD_SNAP_VERDICTS : r->each[i].index == index) {
            place = i;
        }
    }
    RGUARD_ASSERT(place < RGUARD_SNAP_VERDICTS);
    r->each[place].index = index;
    r->each[place].verdicts |= 1u << v;
}

void rguard__snap_judge_load(struct rguard_snapshot_records *r, uint64_t index,
                             enum rguard_snapshot_verdict v, int error)
{
    const bool tries_again =
        v != RGUARD_SNAP_SOUND && error == -EIO && !rguard__snap_any(r, RGUARD_SNAP_READ_ERROR);
    rguard__snap_forget(r, RGUARD_SNAP_READ_ERROR);
    rguard__snap_judge(r, index, tries_again ? RGUARD_SNAP_READ_ERROR : v);
}

void rguard__snap_forget(struct rguard_snapshot_records *r, enum rguard_snapshot_verdict v)
{
    for (size_t i = 0; i < RGUARD_SNAP_VERDICTS; i++) {
        r->each[i].verdicts &= ~(1u << v);
    }
}

void rguard__snap_retry_loads(struct rguard_snapshot_records *r)
{
    for (unsigned v = 0; v < RGUARD_SNAP_VERDICTS; v++) {
        if (!rguard__snap_allows(v, LOAD) && v != RGUARD_SNAP_UNSUPPORTED) {
            rguard__snap_forget(r, v);
        }
    }
}

void rguard__snap_forget_loads(struct rguard_snapshot_records *r)
{
    rguard__snap_retry_loads(r);
    rguard__snap_forget(r, RGUARD_SNAP_UNSUPPORTED);
}

/* ---- questions ------------------------------------------------------------------------------- */

/* Returns the index of the snapshot with the verdict @v, or UINT64_MAX. */
static uint64_t index_of(const struct rguard_snapshot_records *r, enum rguard_snapshot_verdict v)
{
    for (size_t i = 0; i < RGUARD_SNAP_VERDICTS; i++) {
        if ((r->each[i].verdicts & 1u << v) != 0) {
            return r->each[i].index;
        }
    }
    return UINT64_MAX;
}

bool rguard__snap_any(const struct rguard_snapshot_records *r, enum rguard_snapshot_verdict v)
{
    return index_of(r, v) != UINT64_MAX;
}

uint64_t rguard__snap_with(const struct rguard_snapshot_records *r, enum rguard_snapshot_verdict v)
{
    return rguard__snap_any(r, v) ? index_of(r, v) : 0;
}

bool rguard__snap_may(const struct rguard_snapshot_records *r, uint64_t index,
                      enum rguard_snapshot_use use)
{
    RGUARD_ASSERT(use != DELETE);
    for (unsigned v = 0; v < RGUARD_SNAP_VERDICTS; v++) {
        if (!rguard__snap_allows(v, use) && rguard__snap_any(r, v) && index >= index_of(r, v)) {
            return false;
        }
    }
    return true;
}

/* Returns the lowest index with a verdict for which @use @is_allowed or is not, or UINT64_MAX. */
static uint64_t lowest(const struct rguard_snapshot_records *r, enum rguard_snapshot_use use,
                       bool is_allowed)
{
    uint64_t index = UINT64_MAX;
    for (unsigned v = 0; v < RGUARD_SNAP_VERDICTS; v++) {
        if (rguard__snap_allows(v, use) == is_allowed) {
            index = MIN(index, index_of(r, v));
        }
    }
    return index;
}

uint64_t rguard__snap_limit(const struct rguard_snapshot_records *r, enum rguard_snapshot_use use)
{
    return lowest(r, use, false);
}

uint64_t rguard__snap_deletable(const struct rguard_snapshot_records *r)
{
    const uint64_t index = lowest(r, DELETE, true);
    return index != UINT64_MAX ? MAX(index, 1) : 0;
}

bool rguard__snap_search_goes_on(const struct rguard_snapshot_records *r, uint64_t index)
{
    return index_of(r, RGUARD_SNAP_READ_ERROR) == index || !rguard__snap_may(r, index, LOAD);
}
