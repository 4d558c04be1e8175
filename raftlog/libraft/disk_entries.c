/* SPDX-License-Identifier: Apache-2.0 */
/* Reads the entries that a follower lacks from the log on disk, when their data has left memory.
 * A worker reads and verifies one piece for each follower, and replication.c sends it in a later
 * loop step:
 *
 *     none  --->  READING  --->  READY   --->  none, once it is sent
 *                          --->  FAILED  --->  none, after an election timeout
 *
 * After a failure the scrub is pointed at the record, which is then repaired like any other. The
 * follower need not wait for that: it gets a snapshot, and one is taken if none covers the entry.
 *
 * Invariant: a piece is used only in the term in which its read began. A leader never replaces its
 * own entries, so the piece is still what the log has.
 *
 * A replay has its evicted entries read in such pieces too, while the engine applies earlier ones.
 *
 * Tests: tests/unit/test_log_on_disk.c. */
#include "guard/support/testing.h"
#include "raftlog/libraft/workarounds.h"
#include "wal/log/read.h"
#include "wal/repair/member.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

/* A piece for a replay costs at most this many bytes. */
#define REPLAY_PIECE (1u << 20)
/* The loop reads this many bytes of a replay itself, while the first piece is on its way. */
#define REPLAY_LEAD (256u << 10)
/* A piece lies in the cache of the worker's processor. The loop asks for the entry this far ahead. */
#define PREFETCH_ENTRIES 2u

enum read_state { READING, READY, FAILED };

/* This is one piece of the log, with the @n entries from the index @first on. */
struct rguard_disk_read
{
    struct rguard_libraft *lr;
    enum read_state state;
    uint64_t ended_ms; /* The read has ended at this time. */
    raft_term term;
    raft_index first;
    raft_index end; /* The read was asked for the entries before this index. */

    /* The remaining fields belong to the worker in the state READING. */
    unsigned n;
    struct rguard_disk *disk;
    uint8_t *data;
    struct rguard_wal_place *places;
    struct raft_entry entries[];
};

static struct rguard_disk_read *begin_read(struct rguard_libraft *lr, raft_index first,
                                           size_t limit, void (*done)(void *user));
static void drop_replayed(struct rguard_libraft *lr);
static void read_work(void *user);
static void make_ready(void *user);
static void read_done(void *user);

static struct rguard_disk_read **read_of(struct rguard_libraft *lr, const struct rguard_flow *f)
{
    return &lr->replication.reads[f - lr->replication.flows];
}

static void forget(struct rguard_disk_read **slot)
{
    if (*slot != NULL) {
        free((*slot)->data);
        free(*slot);
        *slot = NULL;
    }
}

/* Tells whether @d is the read that has, or was to have, the next entry of the flow @f. */
static bool is_for(const struct rguard_disk_read *d, const struct rguard_flow *f)
{
    return d->term == f->term &&
           (d->state == FAILED ? f->next == d->first : f->next - d->first < d->n);
}

unsigned rguard__disk_entries(struct rguard_libraft *lr, const struct rguard_flow *f, size_t limit,
                              const struct raft_entry **entries)
{
    rguard__disk_entries_sent(lr, f);
    struct rguard_disk_read **slot = read_of(lr, f);
    if (*slot == NULL && !RGUARD_TEST_OFF("from_disk")) {
        *slot = begin_read(lr, f->next, limit, read_done);
    }
    const struct rguard_disk_read *d = *slot;
    if (d == NULL || d->state != READY) {
        return 0;
    }
    RGUARD_ASSERT(d->term == lr->raft->current_term && f->next >= d->first);
    *entries = &d->entries[f->next - d->first];
    return (unsigned)(d->first + d->n - f->next);
}

void rguard__disk_entries_sent(struct rguard_libraft *lr, const struct rguard_flow *f)
{
    struct rguard_disk_read **slot = read_of(lr, f);
    if (*slot != NULL && (*slot)->state != READING && !is_for(*slot, f)) {
        forget(slot);
    }
}

bool rguard__disk_entries_failed(struct rguard_libraft *lr, const struct rguard_flow *f)
{
    const struct rguard_disk_read *d = *read_of(lr, f);
    return d != NULL && d->state == FAILED && is_for(d, f);
}

bool rguard__disk_entries_tick(struct rguard_libraft *lr)
{
    const struct raft *r = lr->raft;
    bool needs_snapshot = false;
    drop_replayed(lr);
    for (unsigned i = 0; i < RGUARD_MAX_MEMBERS; i++) {
        struct rguard_disk_read **slot = &lr->replication.reads[i];
        const struct rguard_disk_read *d = *slot;
        if (d == NULL || d->state == READING) {
            continue;
        }
        needs_snapshot |= d->state == FAILED && d->first > rguard__snapshot_index(r) &&
                          d->first <= rguard__engine_index(lr->node, r);
        if (rguard__now(lr->node) - d->ended_ms >= r->election_timeout) {
            forget(slot);
        }
    }
    return needs_snapshot && rguard__leads(r);
}

void rguard__disk_entries_free(struct rguard_libraft *lr)
{
    for (unsigned i = 0; i < RGUARD_MAX_MEMBERS; i++) {
        forget(&lr->replication.reads[i]);
    }
    while (lr->replay.n > 0) {
        forget(&lr->replay.pieces[--lr->replay.n]);
    }
}

/* ---- a replay -------------------------------------------------------------------------------- */

/* The loop never waits for a piece. It reads an entry itself if that is late or has failed, and so
 * it alone judges damage (log_memory.c). */

static void drop_replayed(struct rguard_libraft *lr)
{
    struct rguard_replay_reads *p = &lr->replay;
    while (p->n > 0 && p->pieces[0]->state != READING &&
           p->pieces[0]->end <= rguard__engine_index(lr->node, lr->raft) + 1) {
        forget(&p->pieces[0]);
        p->n--;
        for (unsigned i = 0; i < p->n; i++) {
            p->pieces[i] = p->pieces[i + 1];
        }
    }
}

/* Returns the index that follows @index after REPLAY_LEAD bytes, or after the end of the log. */
static raft_index after_lead(const struct raft *r, raft_index index)
{
    for (size_t bytes = 0; bytes < REPLAY_LEAD && index <= rguard__log_last(r); index++) {
        bytes += rguard__log_entry(r, index)->buf.len;
    }
    return index;
}

void rguard__disk_entries_ahead(struct rguard_libraft *lr, raft_index index)
{
    struct rguard_replay_reads *p = &lr->replay;
    drop_replayed(lr);
    if (p->next <= index) {
        p->next = after_lead(lr->raft, index);
    }
    while (p->n < sizeof p->pieces / sizeof p->pieces[0]) {
        const struct raft_entry *e = rguard__log_entry(lr->raft, p->next);
        if (e == NULL || (e->type == RAFT_COMMAND && !rguard__is_evicted(e)) ||
            !rguard__may(lr->node, RGUARD_MAY_BEGIN)) {
            return;
        }
        struct rguard_disk_read *d =
            e->buf.len <= REPLAY_PIECE ? begin_read(lr, p->next, REPLAY_PIECE, make_ready) : NULL;
        p->next = MAX(p->next + 1, d != NULL ? d->end : 0);
        if (d == NULL) {
            return;
        }
        p->pieces[p->n++] = d;
    }
}

static void prefetch(const struct rguard_disk_read *d, raft_index index)
{
    if (index - d->first < d->n) {
        const struct raft_buffer *buf = &d->entries[index - d->first].buf;
        for (size_t at = 0; at < MIN(buf->len, 512); at += 64) {
            __builtin_prefetch((const uint8_t *)buf->base + at);
        }
    }
}

/* A leader may have replaced the entry since the read. Its term is then another. */
bool rguard__disk_entry_copy(const struct rguard_libraft *lr, raft_index index,
                             const struct raft_entry *e)
{
    for (unsigned i = 0; i < lr->replay.n; i++) {
        const struct rguard_disk_read *d = lr->replay.pieces[i];
        const struct raft_entry *read =
            d->state == READY && index - d->first < d->n ? &d->entries[index - d->first] : NULL;
        if (read != NULL && read->term == e->term && read->buf.len == e->buf.len) {
            memcpy(e->buf.base, read->buf.base, e->buf.len);
            prefetch(d, index + PREFETCH_ENTRIES);
            return true;
        }
    }
    return false;
}

/* ---- one read -------------------------------------------------------------------------------- */

/* Looks up the entries from d->first on that cost at most @limit, or a single one. Returns the size
 * of their data. */
static size_t locate(struct rguard_disk_read *d, size_t limit)
{
    struct rguard_wal_record rec;
    size_t bytes = 0;
    while (d->n < RGUARD_BACKLOG_ENTRIES &&
           rguard__wal_locate(d->lr->node->wal, d->first + d->n, &rec, &d->places[d->n]) == 0 &&
           (d->n == 0 || bytes + rec.len + (size_t)(d->n + 1) * RGUARD_ENTRY_COST <= limit)) {
        d->entries[d->n++] = (struct raft_entry){
            .term = rec.term, .type = (unsigned short)rec.type, .buf = {NULL, rec.len}};
        bytes += rec.len;
    }
    return bytes;
}

/* Has the worker read a piece, which @done then gets on the loop. Returns NULL if memory is short. */
static struct rguard_disk_read *begin_read(struct rguard_libraft *lr, raft_index first,
                                           size_t limit, void (*done)(void *user))
{
    const struct rguard_node *node = lr->node;
    struct rguard_disk_read *d =
        malloc(sizeof *d + RGUARD_BACKLOG_ENTRIES * (sizeof *d->entries + sizeof *d->places));
    if (d == NULL) {
        return NULL;
    }
    *d = (struct rguard_disk_read){.lr = lr,
                                   .state = READING,
                                   .term = lr->raft->current_term,
                                   .first = first,
                                   .disk = rguard__wal_files(node->wal),
                                   .places = (void *)&d->entries[RGUARD_BACKLOG_ENTRIES]};
    d->data = malloc(locate(d, limit) + 1);
    d->end = first + d->n;
    if (d->data == NULL || node->net->work(node->channel, read_work, done, d) != 0) {
        forget(&d);
    }
    return d;
}

static void read_work(void *user)
{
    struct rguard_disk_read *d = user;
    d->n = (unsigned)rguard__wal_read_places(d->disk, d->places, d->n, d->data);
}

/* Gives the entries that have been read their data. */
static void make_ready(void *user)
{
    struct rguard_disk_read *d = user;
    uint8_t *data = d->data;
    RGUARD_ASSERT(d->state == READING);
    d->state = READY;
    for (unsigned i = 0; i < d->n; i++) {
        d->entries[i].buf.base = data;
        data += d->entries[i].buf.len;
    }
}

/* Reads the first entry of @d through the log itself, which knows where the record is by now, and
 * gets past bad sectors beside it. */
static int read_again(struct rguard_disk_read *d)
{
    rguard_wal *wal = d->lr->node->wal;
    struct rguard_wal_record rec;
    int rv = rguard_wal_stat(wal, d->first, &rec);
    if (rv != 0) {
        return rv;
    }
    free(d->data);
    d->data = malloc((size_t)rec.len + 1);
    rv = d->data != NULL ? rguard_wal_read(wal, d->first, &rec, d->data, rec.len) : -ENOMEM;
    d->entries[0] = (struct raft_entry){
        .term = rec.term, .type = (unsigned short)rec.type, .buf = {NULL, rec.len}};
    d->n = rv == 0;
    if (rv == RGUARD_ECHECKSUM || rv == -EIO) {
        rguard__say(d->lr->node, RGUARD_LOG_WARN,
                    "entry %llu cannot be read from the log for a follower: %s", d->first,
                    rguard_strerror(rv));
        rguard__wal_scrub_at(wal, d->first);
    }
    return rv;
}

static void read_done(void *user)
{
    struct rguard_disk_read *d = user;
    const struct rguard_node *node = d->lr->node;
    RGUARD_ASSERT(d->state == READING);
    const bool is_wanted = rguard__may(node, RGUARD_MAY_TALK);
    if (is_wanted && (d->n > 0 || read_again(d) == 0)) {
        make_ready(d);
    } else {
        d->state = FAILED;
    }
    if (!is_wanted) {
        d->term = d->first = 0; /* No flow takes this for its own read. */
        return;
    }
    d->ended_ms = rguard__now(node);
    d->lr->replication.continues = true;
    rguard__arm(node, RGUARD_TIMER_SOON, 0);
}
