/* SPDX-License-Identifier: Apache-2.0 */
/* A worker reads the linked files that a load has left unverified. linked.h has the rules.
 *
 * Tests: tests/integration/test_damage_reports.py. */
#include "raftlog/replica/replica.h"
#include "raftlog/storage/snapshot.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <inttypes.h>
#include <sys/param.h>

/* The worker reads this many bytes at a time, so that a close or other work does not wait long. */
#define PIECE_BYTES (8u << 20)

static void read_work(void *user)
{
    struct rguard_linked *l = &((rguard_replica *)user)->linked;
    struct rguard_snapshot_reader *r = &l->reader;
    l->status =
        RGUARD_FP_NEGERR("raftlog/link.verify", "before linked files are read after a load");
    if (l->status == 0) {
        l->status = rguard__reader_read(r, NULL, MIN(PIECE_BYTES, r->head.bytes - r->at));
    }
}

/* A snapshot that cannot be read to its end leaves files unverified for good, so it counts as damage in
 * them. After a shortage the next tick begins again. */
static void fail(rguard_replica *rep, int error)
{
    rguard__reader_close(&rep->linked.reader);
    if (rguard__blames_snapshot(error)) {
        atomic_store(&rep->node.disk->has_damaged_link, true);
    }
}

static void read_done(void *user)
{
    rguard_replica *rep = user;
    struct rguard_linked *l = &rep->linked;
    l->step = RGUARD_LINKS_DUE;
    if (!rguard__may(&rep->node, RGUARD_MAY_FINISH)) {
        return;
    }
    rguard__loop_step_begin(rep);
    /* A load has meanwhile replaced the state, and has verified its own files. */
    if (l->loads != l->loads_then) {
        rguard__links_verified(rep);
    } else if (l->status != 0) {
        fail(rep, l->status);
    } else if (l->reader.at < l->reader.head.bytes) {
        rguard__links_verify(rep);
    } else {
        rguard__say(&rep->node, RGUARD_LOG_INFO,
                    "the linked files of the snapshot at %" PRIu64 " are verified",
                    l->reader.head.index);
        (void)rguard__snapshot_reclaim_space(&rep->storage, l->reader.head.index,
                                             l->reader.head.term, true);
        rguard__links_verified(rep);
    }
    rguard__loop_step_end(rep);
}

/* No snapshot is made while files are unverified, so the newest is the one that was loaded. */
static int open_newest(rguard_replica *rep)
{
    struct listing l;
    const int rv = rguard__snapshots_list(rep->node.disk, &l);
    if (rv != 0 || l.n == 0) {
        return rv != 0 ? rv : -ENOENT;
    }
    return rguard__reader_open(&rep->linked.reader, rep->node.disk, l.files[0].index,
                               l.files[0].term);
}

void rguard__links_verify(rguard_replica *rep)
{
    struct rguard_linked *l = &rep->linked;
    if (l->step != RGUARD_LINKS_DUE ||
        !rguard__may(&rep->node, RGUARD_MAY_TALK | RGUARD_MAY_BEGIN | RGUARD_MAY_CHANGE)) {
        return;
    }
    if (l->reader.file == NULL) {
        const int rv = open_newest(rep);
        if (rv != 0) {
            fail(rep, rv);
            return;
        }
    }
    l->loads_then = l->loads;
    if (rep->node.net->work(rep->node.channel, read_work, read_done, rep) == 0) {
        l->step = RGUARD_LINKS_READING;
    }
}
