/* SPDX-License-Identifier: Apache-2.0 */
/* The file `meta`: term and vote, the member state, and the few facts about the log that are not in
 * its segments.
 *
 *     slot 0   slot 1   slot 2   slot 3
 *     [ generation 2k ] [ generation 2k+1 ] [ two high-water marks (high_water.c) ]
 *
 * Invariant: the two slots of the newest generation were written one after the other, each durably,
 * before the write was reported complete. So a crash damages at most one slot, and a pair in which
 * both are damaged is corruption. The older pair is no substitute then, because it may hold an
 * older vote. */
#include "wal/log/log.h"

#include <raftguard/data_dir.h>
#include <raftguard/failpoint.h>
#include <raftguard/testing.h>

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

static void seal_slot(uint8_t *block, const struct wal_meta *m, uint32_t slot)
{
    RGUARD_ASSERT(slot < WAL_META_SLOTS && m->generation % 2 == slot / 2);
    struct wal_meta copy = *m;
    copy.slot = slot;
    rguard__wal_meta_seal(&copy);
    memset(block, 0, WAL_BLOCK);
    memcpy(block, &copy, sizeof copy);
}

static int fill_and_name(rguard_wal *w, struct rguard_file *f, const uint8_t *slots)
{
    struct rguard_disk *disk = w->disk;
    /* This turns copy-on-write off: a vote must not fail on a full disk. */
    int rc = disk->ops->zero(disk, f, 0, 0);
    if (rc != 0) {
        return rc;
    }
    rc = disk->ops->write(disk, f, slots, WAL_META_FILE_BYTES, 0);
    if (rc != 0) {
        return rc;
    }
    rc = disk->ops->sync(disk, f);
    if (rc != 0) {
        return rc;
    }
    rc = disk->ops->rename(disk, RGUARD_FILE_TMP_META, RGUARD_FILE_META);
    if (rc == 0) {
        rc = disk->ops->sync_dir(disk);
    }
    if (rc != 0 && w->meta_file != NULL) {
        rguard__wal_poison(w, rc); /* It is not known which of the two files has the name now. */
    }
    return rc;
}

int rguard__wal_meta_create(rguard_wal *w)
{
    const struct rguard_disk_ops *ops = w->disk->ops;
    uint8_t *slots = aligned_alloc(WAL_BLOCK, WAL_META_FILE_BYTES);
    if (slots == NULL) {
        return -ENOMEM;
    }
    RGUARD_ASSERT(!w->high_water.running);
    memset(slots + WAL_META_BYTES, 0, WAL_HIGH_WATER_BYTES);
    w->meta.acked_lsn = MAX(w->meta.acked_lsn, w->high_water.wanted);
    /* Slots 0 and 1 hold an even generation. */
    const uint64_t first = (w->meta.generation + 1) & ~(uint64_t)1;
    for (uint32_t i = 0; i < WAL_META_SLOTS; i++) {
        w->meta.generation = first + i / 2;
        seal_slot(slots + i * WAL_BLOCK, &w->meta, i);
    }
    struct rguard_file *f = NULL;
    int rc = ops->open(w->disk, RGUARD_FILE_TMP_META, O_RDWR | O_CREAT | O_TRUNC, &f);
    if (rc == 0) {
        rc = fill_and_name(w, f, slots);
    }
    if (rc == 0) {
        w->meta_file = f;
        w->high_water.durable = w->meta.acked_lsn;
    } else if (f != NULL) {
        ops->close(w->disk, f);
        (void)ops->unlink(w->disk, RGUARD_FILE_TMP_META);
    }
    free(slots);
    return rc;
}

static int write_slot(rguard_wal *w, uint64_t offset)
{
    struct rguard_fp_io io = INJECT_IO(w->meta_block, WAL_BLOCK, offset);
    int fired = RGUARD_FP_IO("wal/meta.slot", "one copy of term, vote and the clean flag",
                             RGUARD_FP_CAN_MISDIRECT, rguard__inject_copy(&io));
    return rguard__inject_write(w->disk, w->meta_file, &io, w->meta_block, fired);
}

int rguard__wal_meta_write(rguard_wal *w, const struct wal_meta *next)
{
    RGUARD_TEST_ASSERT(!w->options.read_only);
    RGUARD_TEST_ASSERT(next->term >= w->meta.term);
    if (w->group_ops != NULL) {
        return w->group_ops->meta_write(w, next);
    }
    struct wal_meta m = *next;
    m.generation = w->meta.generation + 1;
    /* The new generation invalidates the older high-water marks, so it must prove as much. */
    m.acked_lsn = MAX(w->acked_lsn, w->high_water.wanted);
    int rc = RGUARD_FP_NEGERR("wal/meta", "before term, vote or the clean flag are written");
    for (uint32_t i = 0; rc == 0 && i < 2; i++) {
        uint32_t slot = (uint32_t)((2 * m.generation + i) % WAL_META_SLOTS);
        seal_slot(w->meta_block, &m, slot);
        rc = write_slot(w, (uint64_t)slot * WAL_BLOCK);
    }
    if (rc != 0) {
        rguard__wal_poison(w, rc);
        return rc;
    }
    w->meta = m;
    w->high_water.durable = m.acked_lsn;
    return 0;
}

int rguard__wal_meta_clean(rguard_wal *w, bool clean)
{
    if ((w->meta.clean != 0) == clean) {
        return 0;
    }
    struct wal_meta next = w->meta;
    next.clean = clean;
    return rguard__wal_meta_write(w, &next);
}

int rguard_wal_meta_set(rguard_wal *w, uint64_t term, uint64_t vote)
{
    if (w->poisoned != 0) {
        return RGUARD_EPOISONED;
    }
    if (w->options.read_only) {
        return -EROFS;
    }
    if (term < w->meta.term) {
        return -EINVAL;
    }
    if (term == w->meta.term) {
        if (vote == w->meta.vote) {
            return 0;
        }
        if (w->meta.vote != 0 && !RGUARD_TEST_OFF("second_vote")) {
            return RGUARD_EVOTED;
        }
    }
    struct wal_meta next = w->meta;
    next.term = term;
    next.vote = vote;
    return rguard__wal_meta_write(w, &next);
}

void rguard_wal_meta_get(const rguard_wal *w, uint64_t *term, uint64_t *vote)
{
    *term = w->meta.term;
    *vote = w->meta.vote;
}

int rguard_wal_member_set(rguard_wal *w, const struct rguard_wal_member *member)
{
    struct rguard_wal_member m = {0};
    if (w->poisoned != 0) {
        return RGUARD_EPOISONED;
    }
    if (w->options.read_only) {
        return -EROFS;
    }
    memcpy(&m, member, member->size < sizeof m ? member->size : sizeof m);
    if (m.cluster == w->meta.cluster && m.former == w->meta.former &&
        m.returning == w->meta.returning && m.company == w->meta.company &&
        m.proposed == w->meta.proposed) {
        return 0;
    }
    struct wal_meta next = w->meta;
    next.cluster = m.cluster;
    next.former = m.former;
    next.returning = m.returning;
    next.company = m.company;
    next.proposed = m.proposed;
    return rguard__wal_meta_write(w, &next);
}

void rguard_wal_member_get(const rguard_wal *w, struct rguard_wal_member *member)
{
    size_t size = member->size < sizeof *member ? member->size : sizeof *member;
    const struct rguard_wal_member m = {.size = size,
                                        .cluster = w->meta.cluster,
                                        .former = w->meta.former,
                                        .returning = w->meta.returning,
                                        .company = w->meta.company,
                                        .proposed = w->meta.proposed};
    memcpy(member, &m, size);
}
