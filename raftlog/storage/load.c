/* SPDX-License-Identifier: Apache-2.0 */
/* What libraft is given at the start: the newest snapshot, the log from a little before it, term
 * and vote.
 *
 * Invariant: no entry is missing between snapshot and log, and every command's envelope is
 * intact. */
#include "raftlog/storage/storage.h"

#include <raftguard/testing.h>

#include <errno.h>

/* A crash between a snapshot that came from the leader and its RESET leaves a log that is older
 * or of another history: it is dropped as a whole. */
int rguard__reconcile(struct rguard_storage *st, const struct raft_snapshot *s)
{
    uint64_t first = rguard_wal_first_index(st->node->wal);
    uint64_t last = rguard_wal_last_index(st->node->wal);
    struct rguard_wal_record at;
    if (s == NULL) {
        if (first > 1 || (first == 0 && last > 0)) {
            return RGUARD_ECORRUPT; /* entries were dropped behind a snapshot that is not there */
        }
        return 0;
    }
    if (first == 0 && last == s->index) {
        return 0;
    }
    if (first != 0 && first <= s->index && last >= s->index) {
        int rv = rguard_wal_stat(st->node->wal, s->index, &at);
        return rv == 0 && at.term != s->term ? rguard_wal_reset(st->node->wal, s->index, s->term)
                                             : rv;
    }
    if (first == s->index + 1) {
        return 0;
    }
    if (last < s->index) {
        return rguard_wal_reset(st->node->wal, s->index, s->term);
    }
    return RGUARD_ECORRUPT; /* a gap between the snapshot and the first entry */
}

int rguard__load_base(struct rguard_storage *st, struct raft_snapshot **out, raft_index *first)
{
    struct raft_snapshot *s;
    int rv = rguard__snapshot_load(st, &s);
    if (rv == -EIO) {
        rv = rguard__snapshot_load(st, &s); /* a bad moment of the device is no damage */
    }
    st->baseless = rv == RGUARD_ECORRUPT || rv == RGUARD_ECHECKSUM || rv == -EIO;
    if (rv != 0) {
        return rv;
    }
    rv = rguard__reconcile(st, s);
    st->baseless = rv == RGUARD_ECORRUPT;
    if (rv != 0) {
        rguard__snapshot_free(s);
        return rv;
    }
    if (s != NULL) {
        rguard__compaction_based(st, s);
        rguard__snapshot_base(st->libraft, s);
    }
    rguard__snapshot_make_room(st, s);
    *first = rguard__log_begins(st->node);
    if (s != NULL && *first <= s->index) {
        *first = rguard__compaction_begin(st, s->index);
    }
    *out = s;
    return 0;
}

static int load_entries(struct rguard_storage *st, uint64_t first, struct raft_entry *entries,
                        size_t n)
{
    for (size_t i = 0; i < n; i++) {
        struct rguard_wal_record rec;
        int rv = rguard_wal_stat(st->node->wal, first + i, &rec);
        if (rv != 0) {
            return rv;
        }
        void *data = raft_malloc(rec.len > 0 ? rec.len : 1);
        if (data == NULL) {
            return -ENOMEM;
        }
        entries[i].batch = data; /* what a start that fails frees */
        entries[i].buf = (struct raft_buffer){data, rec.len};
        rv = rguard_wal_read(st->node->wal, first + i, &rec, data, rec.len);
        if (rv == RGUARD_ECHECKSUM && !RGUARD_TEST_OFF("load_again")) {
            return -EIO; /* it was whole at the open; the next one judges it, and may heal it */
        }
        if (rv != 0) {
            return rv;
        }
        entries[i].term = rec.term;
        entries[i].type = (unsigned short)rec.type;
        if (rec.type == RAFT_COMMAND && rguard__envelope_check(data, rec.len) != 0) {
            return RGUARD_ECORRUPT;
        }
    }
    return 0;
}

static void free_entries(struct raft_entry *entries, size_t n)
{
    for (size_t i = 0; i < n; i++) {
        raft_free(entries[i].batch);
    }
    raft_free(entries);
}

int rguard__load_log(struct rguard_storage *st, raft_index first, struct raft_entry **out,
                     size_t *n_out)
{
    size_t n = (size_t)(rguard_wal_last_index(st->node->wal) + 1 - first);
    struct raft_entry *entries = n > 0 ? raft_calloc(n, sizeof *entries) : NULL;
    if (n > 0 && entries == NULL) {
        return -ENOMEM;
    }
    int rv = load_entries(st, first, entries, n);
    if (rv != 0) {
        free_entries(entries, n);
        return rv;
    }
    rguard_wal_meta_get(st->node->wal, &st->term, &st->vote);
    st->vote = RGUARD_TEST_OFF("keep_vote") ? 0 : st->vote;
    st->vote_dirty = false;
    *out = entries;
    *n_out = n;
    return 0;
}

int rguard__bootstrap(struct rguard_storage *st, const struct raft_configuration *conf)
{
    struct raft_buffer buf;
    uint64_t term, vote;
    rguard_wal_meta_get(st->node->wal, &term, &vote);
    if (rguard_wal_last_index(st->node->wal) != 0 || term > 1 || vote != 0) {
        return RAFT_CANTBOOTSTRAP;
    }
    int rv = rguard__conf_entry(conf, &buf);
    if (rv != 0) {
        return rv;
    }
    struct rguard_wal_record rec = {
        .index = 1, .term = 1, .type = RAFT_CHANGE, .len = (uint32_t)buf.len, .data = buf.base};
    bool stored = rguard_wal_meta_set(st->node->wal, 1, 0) == 0 &&
                  rguard_wal_append(st->node->wal, &rec, 1, NULL, NULL) == 0 &&
                  rguard_wal_flush(st->node->wal) == 0;
    raft_free(buf.base);
    return stored ? 0 : RAFT_IOERR;
}
