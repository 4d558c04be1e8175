/* SPDX-License-Identifier: Apache-2.0 */
/* Reading the directory round and round, at a bounded rate, so that rot is found while memory and
 * peers still have what it has hit: the log, the metadata, the newest snapshot. */
#include "raftlog/storage/damage.h"
#include "raftlog/storage/snapshot_file.h"
#include "raftlog/watchdog/watch.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <sys/param.h>

#define STEP_BYTES (256u << 10)
#define STEP_MS    500u /* that a busy disk may need for them */

static void found(const struct rguard_storage *st, const char *file, const char *remedy)
{
    rguard__say(st->node, RGUARD_LOG_WARN, "scrub: the %s is damaged: %s", file, remedy);
    rguard__event(st->node, "damage", "\"in\":\"%s\"", file);
}

static void end_round(struct rguard_storage *st, struct rguard_scrub *s, int rv)
{
    const uint64_t index = rguard__snapshot_index(st->raft);
    const bool deleted = rv == -ENOENT && index > st->dropped && !RGUARD_TEST_OFF("deleted");
    const bool damaged = rv == RGUARD_ECORRUPT || rv == RGUARD_ECHECKSUM || rv == -EIO || deleted;
    rguard__reader_close(&s->snapshot);
    s->rounds++;
    if (!damaged) {
        return;
    }
    if (s->bad_snapshot != index) {
        s->bad_snapshot = index;
        s->snapshots++;
        found(st, "snapshot", "a new one is taken");
    }
    rguard__snapshot_now(st->libraft);
}

static void snapshot_step(struct rguard_storage *st, struct rguard_scrub *s)
{
    struct rguard_snapshot_reader *r = &s->snapshot;
    int rv = rguard__reader_read(r, NULL, MIN(STEP_BYTES, r->head.bytes - r->at));
    if (rv != 0 || r->at == r->head.bytes) {
        end_round(st, s, rv);
    }
}

static void snapshot_begin(struct rguard_storage *st, struct rguard_scrub *s)
{
    const uint64_t index = rguard__snapshot_index(st->raft);
    int rv = index == 0 ? -ENOENT
                        : rguard__reader_open(&s->snapshot, st->node->disk, index,
                                              rguard__log_term(st->raft, index));
    if (rv != 0) {
        end_round(st, s, rv);
    }
}

/* An older segment is not worth the end of the process: somebody may have made room on all nodes at
 * once, and then memory has the only copy. */
static bool goes_on_without_segment(struct rguard_storage *st, struct rguard_scrub *s)
{
    if (rguard__wal_is_unlinked(st->node->wal)) {
        return false;
    }
    const uint64_t segment = rguard__wal_scrub_skip(st->node->wal);
    if (segment > s->gone) {
        s->gone = segment;
        found(st, "log",
              "a segment has been deleted; a snapshot is taken, and the next start may need a "
              "re-sync");
        rguard__snapshot_now(st->libraft);
    }
    return true;
}

static bool log_step(struct rguard_storage *st, struct rguard_scrub *s)
{
    int done;
    const int rv = rguard_wal_scrub_step(st->node->wal, STEP_BYTES, &done);
    if (rv == -ENOENT && !RGUARD_TEST_OFF("deleted")) {
        return goes_on_without_segment(st, s);
    }
    if (rv == RGUARD_ECORRUPT) {
        found(st, "log", "it is mended from memory or from peers");
    }
    if (!done) {
        return true;
    }
    if (rguard__wal_scrub_meta(st->node->wal) == 1) {
        s->metas++;
        found(st, "meta", "it has been written anew");
    }
    snapshot_begin(st, s);
    return true;
}

bool rguard__scrub_tick(struct rguard_storage *st, struct rguard_scrub *s)
{
    const uint64_t now = rguard__now(st->node), rate = st->node->opt.scrub_bytes_per_second;
    const bool busy = rguard__stores_snapshot(st->raft) || rguard__installing(st->raft);
    if (s->snapshot.file != NULL &&
        (busy || s->snapshot.head.index != rguard__snapshot_index(st->raft))) {
        end_round(st, s, 0); /* the file is about to go */
    }
    /* The reads hold up the loop: not on a disk that is slow just now. */
    const bool slow =
        st->appends_in_flight > 0 && now - st->append_moved_ms > st->node->opt.heartbeat_ms / 4;
    if (now < s->next_ms || rate == UINT64_MAX || busy || slow) {
        return true;
    }
    const bool just_started = s->next_ms == 0;
    s->next_ms = now + UINT64_C(1000) * STEP_BYTES / rate + 1;
    rguard__watch_excuse(st->node, STEP_MS);
    bool writable = true;
    if (s->snapshot.file != NULL) {
        snapshot_step(st, s);
    } else if (!just_started) {
        writable = log_step(st, s);
    }
    rguard__watch_pulse(st->node);
    return writable;
}
