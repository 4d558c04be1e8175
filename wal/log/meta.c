/* SPDX-License-Identifier: Apache-2.0 */
/* The file `meta`: term and vote, the member state, and the few facts about the log that are not in
 * its segments.
 *
 *     slot 0   slot 1   slot 2   slot 3
 *     [ generation 2k ] [ generation 2k+1 ] [ two high-water marks (high_water.c) ]
 *
 * Invariant: the two slots of the newest generation were written by two durable writes before that
 * generation was reported complete. So one write that the device loses or misdirects loses nothing.
 * A pair in which both slots are damaged is corruption. The older pair is no substitute then,
 * because it may hold an older vote.
 *
 * As a rule the two writes follow each other, so that a crash cannot touch both slots. A vote that
 * an election waits for has both in flight at once. That relies on a slot's contents being one
 * sector, which a crash leaves old or new; a crash that destroys both is taken for corruption. */
#include "wal/log/meta.h"
#include "guard/support/testing.h"
#include "wal/disk/data_dir.h"
#include "wal/log/log.h"

#include <raftguard/failpoint.h>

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
        w->high_water.committed = w->meta.commit.index;
    } else if (f != NULL) {
        ops->close(w->disk, f);
        (void)ops->unlink(w->disk, RGUARD_FILE_TMP_META);
    }
    free(slots);
    return rc;
}

/* Writes the sealed @block to the slot that it names. This may run on the worker thread. */
static int write_slot(const rguard_wal *w, uint8_t *block)
{
    uint32_t slot;
    memcpy(&slot, block + offsetof(struct wal_meta, slot), sizeof slot);
    struct rguard_fp_io io = INJECT_IO(block, WAL_BLOCK, (uint64_t)slot * WAL_BLOCK);
    int fired = RGUARD_FP_IO("wal/meta.slot", "one copy of term, vote and the clean flag",
                             RGUARD_FP_CAN_MISDIRECT, rguard__inject_copy(&io));
    return rguard__inject_write(w->disk, w->meta_file, &io, block, fired);
}

static int write_second_copy(void *user)
{
    const rguard_wal *w = user;
    return write_slot(w, w->high_water.block);
}

static void on_second_copy(void *user, int status)
{
    rguard_wal *w = user;
    RGUARD_ASSERT(w->meta_copy_status > 0 && status <= 0);
    w->meta_copy_status = status;
}

/* Starts to write @m to @slot in the background, and returns false if that cannot be done now. The
 * write takes the place of a high-water mark or of a batch, and borrows that one's buffer. */
static bool start_second_copy(rguard_wal *w, const struct wal_meta *m, uint32_t slot)
{
    const struct rguard_disk_ops *ops = w->disk->ops;
    w->meta_copy_status = 1;
    if (!worker_is_busy(w) && ops->background != NULL) {
        seal_slot(w->high_water.block, m, slot);
        return ops->background(w->disk, write_second_copy, on_second_copy, w) == 0;
    }
    if (w->in_flight) {
        return false;
    }
    RGUARD_ASSERT(w->buf_bytes >= WAL_BLOCK);
    seal_slot(w->buf, m, slot);
    return ops->write_start(w->disk, w->meta_file, w->buf, WAL_BLOCK, (uint64_t)slot * WAL_BLOCK,
                            on_second_copy, w) == 0;
}

static int await_second_copy(rguard_wal *w)
{
    while (w->meta_copy_status > 0) {
        const int n = w->disk->ops->process(w->disk, 1);
        if (n < 0) {
            return n;
        }
    }
    return w->meta_copy_status;
}

static int write_copies(rguard_wal *w, const struct wal_meta *m, bool parallel)
{
    const uint32_t first = (uint32_t)(2 * m->generation % WAL_META_SLOTS);
    parallel = parallel && start_second_copy(w, m, first + 1);
    seal_slot(w->meta_block, m, first);
    const int rc = write_slot(w, w->meta_block);
    if (parallel) {
        const int second = await_second_copy(w);
        return rc != 0 ? rc : second;
    }
    seal_slot(w->meta_block, m, first + 1);
    return rc != 0 ? rc : write_slot(w, w->meta_block);
}

static int write_generation(rguard_wal *w, const struct wal_meta *next, bool parallel)
{
    RGUARD_TEST_ASSERT(!w->options.read_only);
    RGUARD_TEST_ASSERT(next->term >= w->meta.term);
    if (w->group_ops != NULL) {
        return w->group_ops->meta_write(w, next);
    }
    if (w->meta_writing) {
        /* A high-water mark has failed while a vote waits for its second copy. The older vote must
         * not be written over that one. */
        return RGUARD_EBUSY;
    }
    struct wal_meta m = *next;
    m.generation = w->meta.generation + 1;
    /* The new generation invalidates the older high-water marks, so it must prove as much. */
    m.acked_lsn = MAX(w->acked_lsn, w->high_water.wanted);
    int rc = RGUARD_FP_NEGERR("wal/meta", "before term, vote or the clean flag are written");
    if (rc == 0) {
        w->meta_writing = true;
        rc = write_copies(w, &m, parallel);
        w->meta_writing = false;
    }
    if (rc != 0) {
        rguard__wal_poison(w, rc);
        return rc;
    }
    w->meta = m;
    w->high_water.durable = m.acked_lsn;
    w->high_water.committed = m.commit.index;
    return 0;
}

int rguard__wal_meta_write(rguard_wal *w, const struct wal_meta *next)
{
    return write_generation(w, next, false);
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

static int set_vote(rguard_wal *w, uint64_t term, uint64_t vote, bool parallel)
{
    const int unclaimed = rguard__wal_claim(w);
    if (unclaimed != 0) {
        return unclaimed;
    }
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
    if (vote != 0 && RGUARD_TEST_OFF("store_vote")) {
        w->meta = next;
        return 0;
    }
    return write_generation(w, &next, parallel);
}

int rguard_wal_meta_set(rguard_wal *w, uint64_t term, uint64_t vote)
{
    return set_vote(w, term, vote, false);
}

int rguard__wal_meta_set_parallel(rguard_wal *w, uint64_t term, uint64_t vote)
{
    return set_vote(w, term, vote, true);
}

void rguard_wal_meta_get(const rguard_wal *w, uint64_t *term, uint64_t *vote)
{
    *term = w->meta.term;
    *vote = w->meta.vote;
}

int rguard_wal_member_set(rguard_wal *w, const struct rguard_wal_member *member)
{
    struct rguard_wal_member m = {0};
    const int unclaimed = rguard__wal_claim(w);
    if (unclaimed != 0) {
        return unclaimed;
    }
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
