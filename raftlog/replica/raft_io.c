/* SPDX-License-Identifier: Apache-2.0 */
/* This file implements struct raft_io, through which libraft reaches the storage and the clock.
 * Messages are in raft_rpc.c, and snapshots in snapshot/.
 *
 * Invariant: libraft is never told of a failed write. After two of them, version 0.15 truncates at
 * an index that is gone, and crashes. The process ends instead (state.c), and a full disk is waited
 * for (disk_full.c). */
#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <stdio.h>
#include <string.h>

static int append(rguard_replica *rep, struct rguard_append *a, const struct raft_entry *entries,
                  unsigned n);
static void on_appended(void *user, int status);

static int io_set_term(struct raft_io *io, raft_term term)
{
    rguard_replica *rep = io->impl;
    return rguard__set_term(&rep->storage, term);
}

static int io_set_vote(struct raft_io *io, raft_id id)
{
    rguard_replica *rep = io->impl;
    return rguard__set_vote(&rep->storage, id);
}

/* ---- entries --------------------------------------------------------------------------------- */

/* Returns true in a test that switches off the workaround for libraft's defect D1 or D2
 * (raftlog/libraft/README.md). libraft then hears of a failed append, and the replica goes on. */
static bool goes_on(void)
{
    return RGUARD_TEST_OFF("d1") || RGUARD_TEST_OFF("d2");
}

/* Queues entries for the log on disk, after term and vote are durable and the checksums of the
 * commands are verified. */
static int io_append(struct raft_io *io, struct raft_io_append *req,
                     const struct raft_entry entries[], unsigned n, raft_io_append_cb cb)
{
    rguard_replica *rep = io->impl;
    if (!rguard__may(&rep->node, RGUARD_MAY_TALK) || rguard__store_vote(rep) != 0) {
        return RAFT_IOERR;
    }
    if (rguard__leaves_no_voter(&rep->libraft, entries, n)) {
        return RAFT_BADROLE;
    }
    if (!rguard__entries_intact(entries, n)) {
        rguard__node_end(&rep->node, RGUARD_END_PROPOSAL_DAMAGED);
    }
    RGUARD_FP_POINT("raftlog/append", "before entries go to the log");
    struct rguard_append *a = rguard__append_new(&rep->storage, n);
    if (a == NULL) {
        rguard__note_shortage(&rep->node, -ENOMEM);
        return RAFT_NOMEM;
    }
    uint64_t last = rguard_wal_last_index(rep->node.wal);
    /* libraft has put the entries into its own log already, so the two logs must end together after this. */
    if (last + n != rguard__log_last(rep->raft) && !goes_on()) {
        rguard__node_end(&rep->node, RGUARD_END_LOGS_DIFFER);
    }
    *a = (struct rguard_append){.user = rep, .req = req, .cb = cb};
    int rv = append(rep, a, entries, n);
    if (rv != 0) {
        rguard__append_drop(&rep->storage, a);
        return rv;
    }
    rguard__control_entries_note(&rep->peers, last + 1, entries, n);
    rguard__reading_note(rep, entries, n);
    return 0;
}

/* Submits the entries to the log. A control entry (protocol/cluster_id.c) is appended as a barrier,
 * whose payload is swapped in here, and swapped back if the log does not take it. A leader's other
 * barriers carry eight uninitialised bytes of the heap, which are zeroed so that they reach neither
 * disk nor peers. */
static int append(rguard_replica *rep, struct rguard_append *a, const struct raft_entry *entries,
                  unsigned n)
{
    const struct rguard_identity *identity = &rep->peers.identity;
    struct raft_buffer other = {NULL, RGUARD_CONTROL_ENTRY_BYTES};
    RGUARD_TEST_ASSERT(!rep->storage.vote_dirty);
    if (n == 1 && entries->type == RAFT_BARRIER && entries->buf.len == 8 &&
        rguard__leads(rep->raft)) {
        memset(entries->buf.base, 0, entries->buf.len);
    }
    const bool is_control = identity->control_pending && entries[n - 1].type == RAFT_BARRIER;
    if (is_control) {
        other.base = raft_malloc(other.len);
        if (other.base == NULL) {
            return RAFT_NOMEM;
        }
        memcpy(other.base, identity->control, other.len);
        other = rguard__log_swap_last(rep->raft, &entries[n - 1], other);
    }
    int rv = rguard__append_begin(&rep->storage, a, entries, n, on_appended);
    if (rv != 0 && is_control) {
        other = rguard__log_swap_last(rep->raft, &entries[n - 1], other);
    }
    raft_free(other.base);
    if (rv != 0) {
        rguard__storage_failed(rep, rv, "log append");
        return RAFT_IOERR;
    }
    return 0;
}

/* Tells libraft that entries are durable. Only now does a follower acknowledge them, or a leader
 * count itself among those that have them. */
static void on_appended(void *user, int status)
{
    const struct rguard_append a = *(struct rguard_append *)user;
    rguard_replica *rep = a.user;
    rguard__append_done(&rep->storage, user);
    bool leads = rguard__leads(rep->raft);
    if (status != 0 && !(leads ? RGUARD_TEST_OFF("d1") : RGUARD_TEST_OFF("d2"))) {
        rguard__storage_failed(rep, status, "log append");
        if (!rguard__may(&rep->node, RGUARD_MAY_FINISH)) {
            rguard__append_lost(a.req, a.cb);
        }
        return; /* Unless the replica is closed, the present loop step ends the process. */
    }
    RGUARD_FP_POINT("raftlog/appended", "entries are durable, libraft does not know yet");
    if (rguard__may(&rep->node, RGUARD_MAY_STORE)) {
        rguard__durable_on_stored(&rep->apply);
        rguard__batch_on_stored(rep);
        /* libraft would at once apply the entries that this commits, and the engine has used up its time. */
        if (status == 0 && rguard__must_yield(rep) && rguard__may(&rep->node, RGUARD_MAY_SERVE)) {
            rguard__defer_stored(&rep->libraft, a.req, a.cb);
        } else {
            a.cb(a.req, status == 0 ? 0 : RAFT_IOERR);
        }
        rguard__commit_stored(&rep->libraft);
    }
}

static int io_truncate(struct raft_io *io, raft_index index)
{
    rguard_replica *rep = io->impl;
    RGUARD_FP_POINT("raftlog/truncate", "before entries that a leader has overruled go");
    int rv = !rguard__may(&rep->node, RGUARD_MAY_STORE)
                 ? RGUARD_EPOISONED
                 : rguard_wal_truncate_suffix(rep->node.wal, index);
    if (rv != 0) {
        rguard__storage_failed(rep, rv, "log truncation");
        return RAFT_IOERR;
    }
    rguard__control_entries_truncate(&rep->peers, index);
    rguard__log_truncated(&rep->libraft, index);
    struct rguard_restart restart = rguard__libraft_truncated(rep->raft, index);
    if (restart.index != 0) {
        rguard__start_over(rep, restart.why);
    }
    return 0;
}

/* ---- start and end --------------------------------------------------------------------------- */

int rguard__load_failed(rguard_replica *rep, int rv)
{
    struct raft_io *io = &rep->libraft.io;
    rguard__disk_full_start_failed(rep, rv);
    if (rguard__is_shortage(rv)) {
        rguard__ends_by_error(&rep->apply.guard.ends); /* The next start then pauses. */
    }
    snprintf(io->errmsg, sizeof io->errmsg, "%s", rguard_strerror(rv));
    switch (rv) {
        case RGUARD_ECORRUPT:
        case RGUARD_ECHECKSUM:
            return RAFT_CORRUPT;
        case -ENOMEM:
            return RAFT_NOMEM;
        case -EAGAIN:
            return RAFT_BUSY;
        default:
            return RAFT_IOERR;
    }
}

/* Returns the highest engine.version that one of the @n entries from the index @first on needs, or 0
 * if the engine has it. */
static uint64_t lacking_version(const rguard_replica *rep, uint64_t first,
                                const struct raft_entry *entries, size_t n)
{
    uint64_t needed = 0;
    for (size_t i = 0; i < n; i++) {
        struct rguard_request_id t;
        /* A command that needs a later engine is not evicted. */
        if (entries[i].type != RAFT_COMMAND || rguard__is_evicted(&entries[i])) {
            continue;
        }
        if (!rguard__request_id_read(&entries[i].buf, &t) || t.version <= needed) {
            continue;
        }
        /* A rejected entry never reaches the engine. */
        if (rguard__rejection_of(&rep->node.rejections, first + i) == NULL) {
            needed = t.version;
        }
    }
    return needed > rep->apply.engine.version ? needed : 0;
}

static int io_load(struct raft_io *io, raft_term *term, raft_id *voted_for,
                   struct raft_snapshot **snapshot, raft_index *start_index,
                   struct raft_entry *entries[], size_t *n_entries)
{
    rguard_replica *rep = io->impl;
    struct raft_snapshot *s;
    rguard__history_begin(&rep->apply);
    rguard__rejections_truncate(&rep->node.rejections, 0);
    int rv = rguard__load_first(rep, &s, start_index);
    if (rv != 0) {
        return rguard__load_failed(rep, rv);
    }
    rv = rguard__control_entries_read(&rep->peers, *start_index);
    if (rv != 0) {
        goto err;
    }
    rguard__divergence_load(rep);
    rv = rguard__load_log(&rep->storage, *start_index, entries, n_entries);
    if (rv != 0) {
        goto err;
    }
    rguard__control_entries_note(&rep->peers, *start_index, *entries, *n_entries);
    rguard__version_is_lacking(&rep->apply,
                               lacking_version(rep, *start_index, *entries, *n_entries));
    if (rep->apply.lacks_version != 0) {
        rguard__loaded_free(*entries, *n_entries);
        *entries = NULL;
        *n_entries = 0;
        rv = RGUARD_EUNSUPPORTED;
        goto err;
    }
    *term = rep->storage.term;
    *voted_for = rep->storage.vote;
    *snapshot = s;
    return 0;
err:
    rguard__snapshot_free(s);
    return rguard__load_failed(rep, rv);
}

static int io_bootstrap(struct raft_io *io, const struct raft_configuration *conf)
{
    rguard_replica *rep = io->impl;
    return rguard__bootstrap(&rep->storage, conf);
}

static int io_recover(struct raft_io *io, const struct raft_configuration *conf)
{
    (void)conf;
    snprintf(io->errmsg, sizeof io->errmsg, "forcing a configuration is not supported");
    return RAFT_INVALID;
}

static int io_init(struct raft_io *io, raft_id id, const char *address)
{
    (void)io;
    (void)id;
    (void)address;
    return 0;
}

static int io_start(struct raft_io *io, unsigned msecs, raft_io_tick_cb tick, raft_io_recv_cb recv)
{
    rguard_replica *rep = io->impl;
    rep->io.tick_ms = msecs;
    rguard_wal_wait_for_room(rep->node.wal, !goes_on());
    if (rguard__connect(&rep->peers) != 0) {
        return RAFT_IOERR;
    }
    /* A lone voter has promised its lost entries to nobody else. */
    if (rguard__conf_lone(rguard__members(rep->raft), rep->node.opt.id) &&
        rguard__is_recovering(&rep->node) && rep->node.member.company == 0) {
        rguard__identity_mark_intact(&rep->peers);
    }
    rguard__floor_check(&rep->peers);
    if (rguard__lacks_state(&rep->node) &&
        rguard__conf_lone(rguard__members(rep->raft), rep->node.opt.id)) {
        return RAFT_CANCELED; /* libraft would have a lone voter lead and apply entries at once. */
    }
    rguard__libraft_starting(&rep->libraft, tick, recv);
    rguard__arm(&rep->node, RGUARD_TIMER_TICK, msecs);
    return 0;
}

static void io_channel_closed(void *user)
{
    rguard_replica *rep = user;
    rguard__channel_has_closed(&rep->node);
    rguard__sends_failed(rep);
    rguard__snapshot_refused(rep);
    /* Closing the log completes the writes that are in flight. */
    rep->io.wal_status = rguard__node_close_log(&rep->node);
    rep->io.closed(&rep->libraft.io);
}

static void io_close(struct raft_io *io, raft_io_close_cb cb)
{
    rguard_replica *rep = io->impl;
    rguard__snapshot_resume(rep);
    rep->io.closed = cb;
    rep->node.net->close(rep->node.channel, io_channel_closed, rep);
}

static raft_time io_time(struct raft_io *io)
{
    rguard_replica *rep = io->impl;
    return rguard__now(&rep->node);
}

static int io_random(struct raft_io *io, int min, int max)
{
    rguard_replica *rep = io->impl;
    uint32_t span = max > min ? (uint32_t)(max - min) : 1u;
    return min + (int)(rep->node.net->random(rep->node.channel) % span);
}

void rguard__io_init(rguard_replica *rep)
{
    const struct raft_io io = {.version = 1,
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
    rguard__libraft_use_io(&rep->libraft, &io);
}
