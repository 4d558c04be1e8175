/* SPDX-License-Identifier: Apache-2.0 */
/* struct raft_io on our log; messages.c has what goes over the channel.
 *
 * Happy path
 *   append      one rguard_wal_append() per call; the log batches what arrives during a write
 *   term, vote  kept in memory until something could leave the node, then written as one
 *               generation: a vote costs one durable write, no message and no entry overtakes it
 *
 * Failure modes
 *   append fails     the log is poisoned. Contained, notice sent; the process then ends and a
 *                    supervisor restarts it (D1, D2, rung R3). libraft 0.15 is never told: its answer
 *                    to the second of two failed appends is to truncate its log at an index that is
 *                    already gone, and to crash
 *   metadata fails   the same, before anything has left */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include <raftguard/failpoint.h>
#include <raftguard/testing.h>
#include <raftguard/trace.h>

#include "raftlog/raftlog_internal.h"

static rguard_replica *replica_of(struct raft_io *io)
{
    return io->impl;
}

/* ---- libraft's log in memory ----------------------------------------------------------------- */

raft_index rguard__log_last(const struct raft *r)
{
    const struct raft_log *l = &r->log;
    size_t n = l->front <= l->back ? l->back - l->front : l->size - l->front + l->back;
    return l->offset + n;
}

const struct raft_entry *rguard__log_entry(const struct raft *r, raft_index index)
{
    const struct raft_log *l = &r->log;
    if (index <= l->offset || index > rguard__log_last(r)) {
        return NULL;
    }
    size_t at = l->front + (size_t)(index - l->offset - 1);
    return &l->entries[at < l->size ? at : at - l->size];
}

raft_term rguard__log_term(const struct raft *r, raft_index index)
{
    if (index != 0 && index == r->log.snapshot.last_index) {
        return r->log.snapshot.last_term;
    }
    const struct raft_entry *e = rguard__log_entry(r, index);
    return e != NULL ? e->term : 0;
}

/* For each entry with a batch that it drops, libraft searches the whole log for others of that batch. */
void rguard__log_unbatch(struct raft *r)
{
    struct raft_log *l = &r->log;
    for (size_t i = l->front; i != l->back; i = (i + 1) % l->size) {
        l->entries[i].batch = NULL;
    }
}

/* The oldest entry goes, as it would at a snapshot. False: not yet, another one of its index is still in use. */
bool rguard__log_drop_first(struct raft *r)
{
    struct raft_log *l = &r->log;
    struct raft_entry *e = &l->entries[l->front];
    struct raft_entry_ref *ref = &l->refs[l->offset % l->refs_size];
    if (ref->next != NULL) {
        return false;
    }
    RGUARD_ASSERT(ref->index == l->offset + 1 && ref->term == e->term && e->batch == NULL);
    if (--ref->count == 0) {
        raft_free(e->buf.base);
    }
    l->front = l->front + 1 < l->size ? l->front + 1 : 0;
    l->offset++;
    return true;
}

/* ---- term and vote --------------------------------------------------------------------------- */

static void storage_failed(rguard_replica *rep, int status, const char *what);

int rguard__io_meta_flush(rguard_replica *rep)
{
    if (!rep->meta_dirty) {
        return 0;
    }
    RGUARD_FP_POINT("raftlog/vote", "before a new term or vote becomes durable");
    int rv = rguard_wal_meta_set(rep->wal, rep->meta_term, rep->meta_vote);
    if (rv != 0) {
        storage_failed(rep, rv, "term and vote");
        return rv;
    }
    rep->meta_dirty = false;
    return 0;
}

static int io_set_term(struct raft_io *io, raft_term term)
{
    rguard_replica *rep = replica_of(io);
    if (term < rep->meta_term) {
        return RAFT_INVALID;
    }
    if (term > rep->meta_term) {
        rep->meta_term = term;
        rep->meta_vote = 0;
        rep->meta_dirty = true;
    }
    return 0;
}

/* D5, D14: one vote a term, whatever libraft thinks. */
static int io_set_vote(struct raft_io *io, raft_id id)
{
    rguard_replica *rep = replica_of(io);
    if (rep->meta_vote != 0 && rep->meta_vote != id && !RGUARD_TEST_OFF("second_vote")) {
        rguard__replica_log(rep, RGUARD_LOG_ERROR,
                            "second vote in term %llu refused: %llu, had %llu",
                            (unsigned long long)rep->meta_term, (unsigned long long)id,
                            (unsigned long long)rep->meta_vote);
        return RAFT_INVALID;
    }
    rep->meta_dirty = rep->meta_dirty || rep->meta_vote != id;
    rep->meta_vote = id;
    return 0;
}

/* ---- appends --------------------------------------------------------------------------------- */

/* The log on disk can no longer be extended. Everything that follows happens in this order because
 * a leader that reports a failed append while it still leads lets the replicas diverge (D1). */
static void storage_failed(rguard_replica *rep, int status, const char *what)
{
    if (rep->dead) {
        return;
    }
    rep->dead = true;
    rguard__replica_log(rep, RGUARD_LOG_ERROR, "storage failed: %s: %s; %s", what,
                        rguard_strerror(status), "nothing more is accepted");
    rguard__gasp(rep);
    if (rep->ladder == RGUARD_LADDER_SERVING || rep->ladder == RGUARD_LADDER_PROBATION) {
        rguard__ladder_move(rep, RGUARD_LADDER_VIOLATED);
        rguard__ladder_move(rep, RGUARD_LADDER_CONTAINED);
    }
}

/* D1, D2 without their cure: libraft hears of a failed append, and everybody goes on. */
static bool goes_on(void)
{
    return RGUARD_TEST_OFF("d1") || RGUARD_TEST_OFF("d2");
}

static void append_done(void *user, int status)
{
    struct rguard_append_req *a = user;
    rguard_replica *rep = a->rep;
    struct raft_io_append *req = a->req;
    raft_io_append_cb cb = a->cb;
    a->next = rep->append_free;
    rep->append_free = a;
    rep->appends_in_flight--;
    rep->append_moved_ms = rep->channel != NULL ? rep->net->now_ms(rep->channel) : 0;
    bool leads = rep->raft->state == RAFT_LEADER;
    if (status != 0 && !(leads ? RGUARD_TEST_OFF("d1") : RGUARD_TEST_OFF("d2"))) {
        storage_failed(rep, status, "log append");
        return; /* the turn that this is part of ends the process */
    }
    RGUARD_FP_POINT("raftlog/appended", "entries are durable, libraft does not know yet");
    if (!rep->dead) {
        rguard__round_stored(rep);
        cb(req, status == 0 ? 0 : RAFT_IOERR);
    }
}

static struct rguard_append_req *append_get(rguard_replica *rep)
{
    struct rguard_append_req *a = rep->append_free;
    if (a != NULL) {
        rep->append_free = a->next;
        return a;
    }
    return malloc(sizeof *a);
}

static int reserve_records(rguard_replica *rep, unsigned n)
{
    if (n > rep->records_cap) {
        struct rguard_wal_record *records = realloc(rep->records, n * sizeof *records);
        if (records == NULL) {
            return -ENOMEM;
        }
        rep->records = records;
        rep->records_cap = n;
    }
    return 0;
}

/* A command whose envelope is damaged before it ever reached the disk: this node's memory is bad. */
bool rguard__entries_intact(rguard_replica *rep, const struct raft_entry *entries, unsigned n)
{
    for (unsigned i = 0; i < n; i++) {
        if (entries[i].type == RAFT_COMMAND &&
            rguard__envelope_check(entries[i].buf.base, entries[i].buf.len) != 0) {
            rep->bad_envelopes++;
            return false;
        }
    }
    return true;
}

/* raft_assign() takes the last voter its vote, and nobody commits anything, or leads, ever again. libraft
 * takes back the role that it has given when it is refused here, but would remember the request. */
static bool leaves_no_voter(rguard_replica *rep, const struct raft_entry *entries, unsigned n)
{
    struct raft *r = rep->raft;
    struct raft_configuration conf;
    unsigned voters;
    if (r->state != RAFT_LEADER || n != 1 || entries[0].type != RAFT_CHANGE ||
        r->leader_state.change == NULL || RGUARD_TEST_OFF("last_voter") ||
        rguard__conf_of_entry(&entries[0].buf, &conf) != 0) {
        return false;
    }
    voters = rguard__conf_voters(&conf);
    raft_configuration_close(&conf);
    if (voters == 0) {
        r->leader_state.change = NULL;
    }
    return voters == 0;
}

static int io_append(struct raft_io *io, struct raft_io_append *req,
                     const struct raft_entry entries[], unsigned n, raft_io_append_cb cb)
{
    rguard_replica *rep = replica_of(io);
    if (rep->muted || rep->dead || rguard__io_meta_flush(rep) != 0) {
        return RAFT_IOERR;
    }
    if (leaves_no_voter(rep, entries, n)) {
        return RAFT_BADROLE;
    }
    if (!rguard__entries_intact(rep, entries, n)) {
        rguard__replica_die(rep, "a command was damaged in memory before it was appended");
    }
    RGUARD_FP_POINT("raftlog/append", "before entries go to the log");
    struct rguard_append_req *a = append_get(rep);
    if (a == NULL || reserve_records(rep, n) != 0) {
        free(a);
        return RAFT_NOMEM;
    }
    uint64_t last = rguard_wal_last_index(rep->wal);
    if (last + n != rguard__log_last(rep->raft) && !goes_on()) {
        rguard__replica_die(rep, "the log in memory and the log on disk have come apart");
    }
    void *had = NULL;
    if (rep->identity.saying) {
        had = rguard__says_put(rep, last + n, (struct raft_entry *)(uintptr_t)&entries[n - 1]);
        if (had == NULL) {
            a->next = rep->append_free;
            rep->append_free = a;
            return RAFT_NOMEM;
        }
    }
    for (unsigned i = 0; i < n; i++) {
        rep->records[i] = (struct rguard_wal_record){.index = last + 1 + i,
                                                     .term = entries[i].term,
                                                     .type = entries[i].type,
                                                     .len = (uint32_t)entries[i].buf.len,
                                                     .data = entries[i].buf.base};
    }
    *a = (struct rguard_append_req){.rep = rep, .req = req, .cb = cb};
    int rv = rguard_wal_append(rep->wal, rep->records, n, append_done, a);
    if (rv != 0) {
        if (had != NULL) {
            rguard__says_take_back(rep, last + n, had);
        }
        a->next = rep->append_free;
        rep->append_free = a;
        storage_failed(rep, rv, "log append");
        return RAFT_IOERR;
    }
    raft_free(had);
    for (unsigned i = 0; i < n; i++) {
        if (entries[i].type == RAFT_BARRIER) {
            rguard__says_note(rep, last + 1 + i, &entries[i].buf);
        }
    }
    if (rep->appends_in_flight++ == 0) {
        rep->append_moved_ms = rep->net->now_ms(rep->channel);
    }
    return 0;
}

static int io_truncate(struct raft_io *io, raft_index index)
{
    rguard_replica *rep = replica_of(io);
    RGUARD_FP_POINT("raftlog/truncate", "before entries that a leader has overruled go");
    int rv = rep->dead ? RGUARD_EPOISONED : rguard_wal_truncate_suffix(rep->wal, index);
    if (rv != 0) {
        storage_failed(rep, rv, "log truncation");
        return RAFT_IOERR;
    }
    rguard__says_cut(rep, index);
    if (index <= rep->raft->configuration_index && !RGUARD_TEST_OFF("d15")) {
        rguard__cure_lost_configuration(rep);
    }
    return 0;
}

void rguard__io_wal_arm(rguard_replica *rep)
{
    int ms = rguard_wal_timeout_ms(rep->wal);
    if (rep->round.first != 0 && ms != 0) {
        ms = 1; /* is it time for the round that waits? */
    }
    if (ms < 0) {
        rep->net->disarm(rep->channel, RGUARD_TIMER_WAL);
    } else {
        rep->net->arm(rep->channel, RGUARD_TIMER_WAL, (uint64_t)ms);
    }
}

/* Submits what is queued and runs completions: each is a turn into libraft. */
void rguard__io_wal_turn(rguard_replica *rep)
{
    if (rep->wal != NULL && rguard_wal_process(rep->wal) != 0 && !rep->dead) {
        storage_failed(rep, rguard_wal_poisoned(rep->wal), "log");
    }
}

/* The log waits for a while when descriptors or memory are lacking: said once, when a tick finds it so. */
void rguard__io_tell_lack(rguard_replica *rep)
{
    struct rguard_wal_stats s = {.size = sizeof s};
    int lack =
        rep->appends_in_flight > 0 && rguard_wal_stats(rep->wal, &s) == 0 ? s.segment_error : 0;
    if (lack != 0 && lack != rep->lack) {
        rguard__replica_log(rep, RGUARD_LOG_WARN, "the log waits, it cannot write yet: %s",
                            rguard_strerror(lack));
    }
    rep->lack = lack;
}

/* ---- load and bootstrap ---------------------------------------------------------------------- */

static int load_entries(rguard_replica *rep, uint64_t first, struct raft_entry *entries, size_t n)
{
    for (size_t i = 0; i < n; i++) {
        struct rguard_wal_record rec;
        int rv = rguard_wal_stat(rep->wal, first + i, &rec);
        if (rv != 0) {
            return rv;
        }
        void *data = raft_malloc(rec.len > 0 ? rec.len : 1);
        if (data == NULL) {
            return -ENOMEM;
        }
        entries[i].batch = data; /* what a start that fails frees */
        entries[i].buf = (struct raft_buffer){data, rec.len};
        rv = rguard_wal_read(rep->wal, first + i, &rec, data, rec.len);
        if (rv != 0) {
            return rv;
        }
        entries[i].term = rec.term;
        entries[i].type = (unsigned short)rec.type;
        if (rec.type == RAFT_COMMAND && rguard__envelope_check(data, rec.len) != 0) {
            return RGUARD_ECORRUPT;
        }
        if (rec.type == RAFT_BARRIER) {
            rguard__says_note(rep, first + i, &entries[i].buf);
        }
    }
    return 0;
}

/* Makes log and snapshot fit each other. A crash between a snapshot that came from the leader and
 * its RESET leaves a log that is older or of another history: it is dropped as a whole. */
static int reconcile(rguard_replica *rep, const struct raft_snapshot *s)
{
    uint64_t first = rguard_wal_first_index(rep->wal);
    uint64_t last = rguard_wal_last_index(rep->wal);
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
        int rv = rguard_wal_stat(rep->wal, s->index, &at);
        return rv == 0 && at.term != s->term ? rguard_wal_reset(rep->wal, s->index, s->term) : rv;
    }
    if (first == s->index + 1) {
        return 0;
    }
    if (last < s->index) {
        return rguard_wal_reset(rep->wal, s->index, s->term);
    }
    return RGUARD_ECORRUPT; /* a gap between the snapshot and the first entry */
}

/* What the entries that libraft is not given say of this member: it may not be in the metadata yet. */
static int note_what_is_said(rguard_replica *rep, uint64_t from, uint64_t to)
{
    uint8_t bytes[RGUARD_SAYS_BYTES];
    const struct raft_buffer buf = {bytes, sizeof bytes};
    struct rguard_wal_record rec;
    int rv = 0;
    for (uint64_t i = from; i < to && rv == 0; i++) {
        rv = rguard_wal_stat(rep->wal, i, &rec);
        if (rv == 0 && rec.type == RAFT_BARRIER && rec.len == sizeof bytes) {
            rv = rguard_wal_read(rep->wal, i, &rec, bytes, sizeof bytes);
            rguard__says_note(rep, i, &buf);
        }
    }
    return rv;
}

static void free_entries(struct raft_entry *entries, size_t n)
{
    for (size_t i = 0; i < n; i++) {
        raft_free(entries[i].batch);
    }
    raft_free(entries);
}

static int load_failed(struct raft_io *io, int rv)
{
    snprintf(io->errmsg, sizeof io->errmsg, "%s", rguard_strerror(rv));
    return rv == RGUARD_ECORRUPT || rv == RGUARD_ECHECKSUM ? RAFT_CORRUPT
           : rv == -ENOMEM                                 ? RAFT_NOMEM
                                                           : RAFT_IOERR;
}

static int io_load(struct raft_io *io, raft_term *term, raft_id *voted_for,
                   struct raft_snapshot **snapshot, raft_index *start_index,
                   struct raft_entry *entries[], size_t *n_entries)
{
    rguard_replica *rep = replica_of(io);
    struct raft_snapshot *s;
    int rv = rguard__snapshot_load(rep, &s);
    if (rv != 0) {
        return load_failed(io, rv);
    }
    rv = reconcile(rep, s);
    if (rv != 0) {
        goto err;
    }
    if (s != NULL) {
        rguard__compaction_based(rep, s);
    }
    rguard__snapshot_make_room(rep, s);
    uint64_t first = rguard_wal_first_index(rep->wal);
    if (first != 0 && s != NULL && first <= s->index) {
        uint64_t kept = rguard__compaction_begin(rep, s->index);
        rv = note_what_is_said(rep, first, kept);
        first = kept;
    }
    size_t n = first == 0 ? 0 : (size_t)(rguard_wal_last_index(rep->wal) - first + 1);
    *entries = NULL;
    if (rv != 0) {
        goto err;
    }
    if (n > 0) {
        *entries = raft_calloc(n, sizeof **entries);
        rv = *entries == NULL ? -ENOMEM : load_entries(rep, first, *entries, n);
        if (rv != 0) {
            goto err_after_entries;
        }
    }
    rguard_wal_meta_get(rep->wal, &rep->meta_term, &rep->meta_vote);
    rep->meta_vote = RGUARD_TEST_OFF("keep_vote") ? 0 : rep->meta_vote;
    rep->meta_dirty = false;
    if (s != NULL) {
        rguard__snapshot_base(rep, s);
    }
    *term = rep->meta_term;
    *voted_for = rep->meta_vote;
    *snapshot = s;
    *start_index = first != 0 ? first : s != NULL ? s->index + 1 : 1;
    *n_entries = n;
    return 0;
err_after_entries:
    if (*entries != NULL) {
        free_entries(*entries, n);
    }
err:
    rguard__snapshot_free(s);
    return load_failed(io, rv);
}

static int io_bootstrap(struct raft_io *io, const struct raft_configuration *conf)
{
    rguard_replica *rep = replica_of(io);
    struct raft_buffer buf;
    uint64_t term, vote;
    rguard_wal_meta_get(rep->wal, &term, &vote);
    if (rguard_wal_last_index(rep->wal) != 0 || term > 1 || vote != 0) {
        return RAFT_CANTBOOTSTRAP;
    }
    int rv = rguard__conf_entry(conf, &buf);
    if (rv != 0) {
        return rv;
    }
    struct rguard_wal_record rec = {
        .index = 1, .term = 1, .type = RAFT_CHANGE, .len = (uint32_t)buf.len, .data = buf.base};
    rv = rguard_wal_meta_set(rep->wal, 1, 0);
    if (rv == 0) {
        rv = rguard_wal_append(rep->wal, &rec, 1, NULL, NULL);
    }
    if (rv == 0) {
        rv = rguard_wal_flush(rep->wal);
    }
    raft_free(buf.base);
    return rv == 0 ? 0 : RAFT_IOERR;
}

static int io_recover(struct raft_io *io, const struct raft_configuration *conf)
{
    (void)conf;
    snprintf(io->errmsg, sizeof io->errmsg, "forcing a configuration is not supported");
    return RAFT_INVALID;
}

/* ---- life ------------------------------------------------------------------------------------ */

static int io_init(struct raft_io *io, raft_id id, const char *address)
{
    (void)io;
    (void)id;
    (void)address;
    return 0;
}

int rguard__io_connect(rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    /* Those whom the last configuration in the log has left out may lead all the same: it need not be
     * committed. */
    for (size_t i = 0; i < rep->opt.n_peers; i++) {
        rep->net->peer(rep->channel, rep->opt.peers[i].id, rep->opt.peers[i].address);
    }
    for (unsigned i = 0; i < r->configuration.n; i++) {
        rep->net->peer(rep->channel, r->configuration.servers[i].id,
                       r->configuration.servers[i].address);
    }
    if (rep->connected) {
        return 0;
    }
    rep->connected = true;
    int rv = rep->net->watch(rep->channel, rguard_wal_fd(rep->wal));
    return rv == 0 ? rep->net->start(rep->channel) : rv;
}

static int io_start(struct raft_io *io, unsigned msecs, raft_io_tick_cb tick, raft_io_recv_cb recv)
{
    rguard_replica *rep = replica_of(io);
    rep->tick_ms = msecs;
    rep->tick_cb = tick;
    rep->recv_cb = recv;
    if (rguard__io_connect(rep) != 0) {
        return RAFT_IOERR;
    }
    rguard__cure_lone_learner(rep);
    rep->net->arm(rep->channel, RGUARD_TIMER_TICK, msecs);
    return 0;
}

static void io_channel_closed(void *user)
{
    rguard_replica *rep = user;
    rep->channel = NULL;
    rguard__io_sends_failed(rep);
    rguard__snapshot_refused(rep);
    rep->wal_close_status = rguard_wal_close(rep->wal); /* runs what is in flight to its end */
    rep->wal = NULL;
    rep->close_cb(&rep->io);
}

static void io_close(struct raft_io *io, raft_io_close_cb cb)
{
    rguard_replica *rep = replica_of(io);
    rep->close_cb = cb;
    rep->net->close(rep->channel, io_channel_closed, rep);
}

static raft_time io_time(struct raft_io *io)
{
    rguard_replica *rep = replica_of(io);
    return rep->net->now_ms(rep->channel);
}

static int io_random(struct raft_io *io, int min, int max)
{
    rguard_replica *rep = replica_of(io);
    uint32_t span = max > min ? (uint32_t)(max - min) : 1u;
    return min + (int)(rep->net->random(rep->channel) % span);
}

void rguard__io_init(rguard_replica *rep)
{
    rep->io = (struct raft_io){.version = 1,
                               .impl = rep,
                               .init = io_init,
                               .close = io_close,
                               .load = io_load,
                               .start = io_start,
                               .bootstrap = io_bootstrap,
                               .recover = io_recover,
                               .set_term = io_set_term,
                               .set_vote = io_set_vote,
                               .send = rguard__io_send,
                               .append = io_append,
                               .truncate = io_truncate,
                               .snapshot_put = rguard__snapshot_put,
                               .snapshot_get = rguard__snapshot_get,
                               .time = io_time,
                               .random = io_random};
}
