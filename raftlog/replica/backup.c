/* SPDX-License-Identifier: Apache-2.0 */
/* Answers the requests of rguard-backup (net/backup.h). A worker does all reading, and the engine has no part in it.
 *
 *     IDLE --> CONFIRMING (a read index, for LOG) or PACED (the rate, for FILE) --> WORKING --> IDLE
 *
 * Invariant: the tool is no peer. No log is kept for it, and no decision waits for it. It holds at most one snapshot
 * open, until its connection ends or the disk runs short.
 *
 * Tests: tests/integration/test_backup_network.py. */
#include "raftlog/net/backup.h"
#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"
#include "raftlog/storage/snapshot.h"
#include "wal/disk/data_dir.h"
#include "wal/log/read.h"
#include "wal/repair/member.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#define MOST_CALLS 8u

struct rguard_backup_call
{
    rguard_replica *rep;
    struct rguard_backup_call *next;
    uint64_t caller;
    enum { IDLE, CONFIRMING, PACED, WORKING } step;
    struct rguard_read_request read;
    /* So many bytes of files may be sent until the next tick. This entry had been applied at the last one. */
    int64_t budget;
    uint64_t applied;

    /* The remaining fields belong to the worker in the step WORKING. */
    struct rguard_backup_ask ask;
    struct rguard_backup_reply reply;
    struct rguard_wal_member own;
    struct rguard_disk *log_files;
    /* These are the sound snapshots, the newest first, and all of them. */
    struct listing sound, all;
    /* The tool reads this snapshot, whose file is @held unless that is NULL. */
    struct found snapshot;
    struct rguard_file *held;
    uint8_t *data; /* This has the reply's reply.len bytes of data. */
    uint8_t rows[RGUARD_BACKUP_ROWS][RGUARD_BACKUP_ROW_BYTES];
    struct rguard_wal_place places[RGUARD_BACKUP_ROWS];
};

static void let_go(struct rguard_backup_call *call)
{
    struct rguard_disk *disk = call->rep->node.disk;
    if (call->held != NULL) {
        disk->ops->close(disk, call->held);
    }
    call->held = NULL;
}

static bool may_answer(const rguard_replica *rep)
{
    return rguard__may(&rep->node, RGUARD_MAY_SERVE | RGUARD_MAY_TALK);
}

/* Ends the request of @call with @status. */
static void answer(struct rguard_backup_call *call, int status)
{
    const struct rguard_node *node = &call->rep->node;
    struct rguard__mitigations *table = call->rep->tolerance.table;
    struct rguard_backup_reply *r = &call->reply;
    if (status == 0) {
        uint8_t head[RGUARD_BACKUP_HEAD_BYTES];
        const bool has_table = call->ask.wish == RGUARD_BACKUP_LOG && table != NULL && table->n > 0;
        const struct iovec parts[] = {{head, sizeof head},
                                      {call->rows, r->n * sizeof call->rows[0]},
                                      {call->data, r->len},
                                      {table, has_table ? rguard__mitigations_seal(table) : 0}};
        r->cluster = node->member.cluster;
        r->reading = rguard__reading_pack(rguard__reading_of(call->rep));
        rguard__backup_head_encode(r, head);
        node->net->backup_reply(node->channel, call->caller, parts, 4);
    } else {
        rguard__backup_refuse(node->channel, call->caller, status);
        let_go(call);
    }
    rguard__blocks_free(call->data);
    call->data = NULL;
    call->step = IDLE;
}

/* Has the worker run @work, with a buffer of @bytes. */
static void begin_work(struct rguard_backup_call *call, size_t bytes, void (*work)(void *call),
                       void (*done)(void *call))
{
    const struct rguard_node *node = &call->rep->node;
    call->step = WORKING;
    call->own = node->member;
    call->data = rguard__blocks_alloc(bytes + 1);
    const int rv = call->data != NULL ? node->net->work(node->channel, work, done, call) : -ENOMEM;
    if (rv != 0) {
        answer(call, rv);
    }
}

/* ---- the log --------------------------------------------------------------------------------- */

static void read_entries(void *user)
{
    struct rguard_backup_call *call = user;
    struct rguard_backup_reply *r = &call->reply;
    r->n = (uint32_t)rguard__wal_read_places(call->log_files, call->places, r->n, call->data);
    for (uint32_t i = 0; i < r->n; i++) {
        r->len += call->places[i].len;
    }
}

/* The entries are committed, so it does not matter who leads by now. */
static void entries_read(void *user)
{
    struct rguard_backup_call *call = user;
    const struct rguard_node *node = &call->rep->node;
    if (!may_answer(call->rep)) {
        answer(call, RGUARD_ESTATE);
        return;
    }
    call->reply.base = rguard__log_begins(node) - 1;
    /* An entry that is still in the log, and cannot be read, may be damaged. */
    const bool is_unreadable = call->reply.n == 0 && call->ask.at >= call->reply.base;
    if (is_unreadable) {
        rguard__wal_scrub_at(node->wal, call->ask.at + 1);
    }
    answer(call, is_unreadable ? RGUARD_ECHECKSUM : 0);
}

/* The entries come from the disk, where a fault of the engine cannot have reached them. A leader may have committed
 * some that are not there yet, and the tool then asks again. */
static void give_entries(struct rguard_backup_call *call, uint64_t committed)
{
    const struct rguard_node *node = &call->rep->node;
    struct rguard_backup_reply *r = &call->reply;
    struct rguard_wal_record e;
    size_t bytes = 0;
    r->base = rguard__log_begins(node) - 1;
    r->committed = committed;
    r->committed_term = rguard__log_term(call->rep->raft, committed);
    /* Beyond what libraft knows to be stored, the disk may still have entries of an earlier leader. */
    const uint64_t last = MIN(committed, rguard__stored(call->rep->raft));
    r->term = call->ask.at <= last ? rguard__wal_term(node->wal, call->ask.at) : 0;
    for (uint64_t index = call->ask.at + 1; index <= last && r->n < RGUARD_BACKUP_ROWS; index++) {
        if (rguard__wal_locate(node->wal, index, &e, &call->places[r->n]) != 0 ||
            (r->n > 0 && bytes + e.len > RGUARD_BACKUP_CHUNK)) {
            break;
        }
        rguard__put32(rguard__put32(rguard__put64(call->rows[r->n++], e.term), e.type), e.len);
        bytes += e.len;
    }
    if (r->n == 0) {
        answer(call, 0);
        return;
    }
    call->log_files = rguard__wal_files(node->wal);
    begin_work(call, bytes, read_entries, entries_read);
}

void rguard__backup_calls_process(rguard_replica *rep)
{
    for (struct rguard_backup_call *call = rep->backup_calls; call != NULL; call = call->next) {
        uint64_t committed = 0;
        if (call->step != CONFIRMING) {
            continue;
        }
        const int rv = may_answer(rep)
                           ? rguard__read_index_result(&rep->peers, &call->read, &committed)
                           : RGUARD_ESTATE;
        if (rv == 0) {
            give_entries(call, committed);
        } else if (rv != RGUARD_EBUSY) {
            answer(call, rv);
        }
    }
}

/* ---- which snapshots may travel -------------------------------------------------------------- */

static void list_snapshots(void *user)
{
    struct rguard_backup_call *call = user;
    const struct rguard_node *node = &call->rep->node;
    call->all.n = call->sound.n = 0;
    call->reply.status = rguard__snapshots_list(node->disk, &call->all);
    for (struct found *f = call->all.files; f < call->all.files + call->all.n; f++) {
        /* The verdict comes first, because a node withdraws it when it has removed the snapshot. */
        if (!rguard__snap_allows(rguard__marked_verdict(node->opt.dir, f->index),
                                 RGUARD_USE_BACKUP)) {
            call->reply.has_doubts = true;
        } else if (rguard__snapshot_read(node->disk, f, &call->own, false, NULL) == 0) {
            call->sound.files[call->sound.n++] = *f;
        }
    }
}

static bool log_continues(const struct rguard_node *node, const struct found *f)
{
    return rguard__wal_term(node->wal, f->index) == f->term;
}

/* In a tie only the oldest state counts, as for a directory (storage/backup_source.c). */
static uint64_t contested_from(const struct rguard_backup_call *call)
{
    const struct rguard_node *node = &call->rep->node;
    const uint64_t tied = rguard__marker(node, RGUARD_MARKER_TIED);
    uint64_t from = tied == 0 ? UINT64_MAX : rguard__log_begins(node) == 1 ? 1 : tied;
    for (int i = 0; tied != 0 && i < call->all.n; i++) {
        if (log_continues(node, &call->all.files[i])) {
            from = MIN(from, call->all.files[i].index + 1);
        }
    }
    return from;
}

/* Tells whether the replica knows nothing against the snapshot at @index. That can change while it travels. */
static bool is_undoubted(const struct rguard_backup_call *call, uint64_t index)
{
    const rguard_replica *rep = call->rep;
    return rguard__snap_may(&rep->storage.snaps, index, RGUARD_USE_BACKUP) &&
           index < contested_from(call) &&
           rguard__rejection_across(&rep->node.rejections, index) == NULL;
}

static void snapshots_listed(void *user)
{
    struct rguard_backup_call *call = user;
    const struct rguard_node *node = &call->rep->node;
    struct rguard_backup_reply *r = &call->reply;
    if (!may_answer(call->rep)) {
        answer(call, RGUARD_ESTATE);
        return;
    }
    r->base = rguard__log_begins(node) - 1;
    r->contested = contested_from(call);
    r->has_doubts |=
        r->contested != UINT64_MAX || rguard__marker(node, RGUARD_MARKER_CONTRADICTED) != 0;
    for (int i = call->sound.n - 1; i >= 0; i--) {
        const struct found *f = &call->sound.files[i];
        if (!is_undoubted(call, f->index)) {
            r->has_doubts = true;
        } else if (log_continues(node, f)) {
            rguard__put64(rguard__put64(call->rows[r->n++], f->index), f->term);
        }
    }
    answer(call, r->status);
}

/* ---- their files ----------------------------------------------------------------------------- */

/* Opens call->snapshot if it is sound. The pin keeps the files that it links. */
static int hold(struct rguard_backup_call *call)
{
    struct rguard_disk *disk = call->rep->node.disk;
    char name[64];
    list_snapshots(call);
    rguard__snapshot_name(name, call->snapshot.index, call->snapshot.term);
    int rv = call->reply.status != 0 ? call->reply.status : -ENOENT;
    for (int i = 0; i < call->sound.n && rv == -ENOENT; i++) {
        if (call->sound.files[i].index == call->snapshot.index) {
            rv = disk->ops->open(disk, name, O_RDONLY, &call->held);
        }
    }
    call->held = rv == 0 ? call->held : NULL;
    if (rv == 0 && disk->ops->pin != NULL) {
        disk->ops->pin(call->held);
    }
    return rv;
}

static int read_part(struct rguard_backup_call *call, struct rguard_file *file)
{
    struct rguard_disk *disk = call->rep->node.disk;
    const int64_t size = disk->ops->size(disk, file);
    const int64_t got = size < 0 || call->ask.len == 0
                            ? MIN(size, 0)
                            : disk->ops->read(disk, file, call->data, call->ask.len, call->ask.at);
    call->reply.size = (uint64_t)size;
    call->reply.len = (size_t)MAX(got, 0);
    return (int)MIN(got, 0);
}

static void read_file(void *user)
{
    struct rguard_backup_call *call = user;
    struct rguard_disk *disk = call->rep->node.disk;
    struct rguard_file *linked;
    int rv = RGUARD_FP_NEGERR("raftlog/backup.file", "on the worker, before a read for a backup");
    if (rv == 0 && call->held == NULL) {
        rv = hold(call);
    }
    if (rv == 0 &&
        strncmp(call->ask.name, RGUARD_PREFIX_LINKED, strlen(RGUARD_PREFIX_LINKED)) != 0) {
        rv = read_part(call, call->held);
    } else if (rv == 0 && (rv = disk->ops->open(disk, call->ask.name, O_RDONLY, &linked)) == 0) {
        rv = read_part(call, linked);
        disk->ops->close(disk, linked);
    }
    call->reply.status = rv;
}

static void file_read(void *user)
{
    struct rguard_backup_call *call = user;
    call->budget -= (int64_t)call->reply.len;
    if (!may_answer(call->rep)) {
        answer(call, RGUARD_ESTATE);
    } else {
        answer(call, is_undoubted(call, call->snapshot.index) ? call->reply.status : -ENOENT);
    }
}

static bool lacks_space(const rguard_replica *rep)
{
    return rep->full.now || rep->storage.compaction.tight != 0;
}

static void give_file(struct rguard_backup_call *call)
{
    struct found f = {.index = 0};
    if (!rguard__backup_name_parse(call->ask.name, &f.index, &f.term)) {
        answer(call, -ENOENT);
        return;
    }
    /* On a short disk, a snapshot that has been removed must give its space back. */
    if (f.index != call->snapshot.index || f.term != call->snapshot.term ||
        lacks_space(call->rep)) {
        let_go(call);
    }
    call->snapshot = f;
    call->step = PACED;
    if (call->budget > 0) {
        begin_work(call, call->ask.len, read_file, file_read);
    }
}

/* As for a follower, the rate has no limit while no entries are applied (snapshot/send.c). */
static void renew_budget(struct rguard_backup_call *call)
{
    const struct rguard_replica_options *o = &call->rep->node.opt;
    const uint64_t applied = rguard__applied(call->rep->raft);
    const uint64_t per_ms = MIN(o->transfer_bytes_per_second / 1000 + 1, INT32_MAX);
    call->budget = applied == call->applied
                       ? INT64_MAX
                       : MIN(call->budget, 0) + (int64_t)(per_ms * o->heartbeat_ms);
    call->applied = applied;
}

/* ---- calls ----------------------------------------------------------------------------------- */

static void remove_call(struct rguard_backup_call **link)
{
    struct rguard_backup_call *call = *link;
    RGUARD_ASSERT(call->step != WORKING);
    *link = call->next;
    let_go(call);
    free(call);
}

/* Returns the call of @caller, which may be a new one, or NULL if there is no room for that. */
static struct rguard_backup_call *call_of(rguard_replica *rep, uint64_t caller)
{
    unsigned n = 0;
    for (struct rguard_backup_call *call = rep->backup_calls; call != NULL;
         call = call->next, n++) {
        if (call->caller == caller) {
            return call;
        }
    }
    struct rguard_backup_call *call = n < MOST_CALLS ? calloc(1, sizeof *call) : NULL;
    if (call != NULL) {
        call->rep = rep;
        call->caller = caller;
        call->next = rep->backup_calls;
        rep->backup_calls = call;
        renew_budget(call);
    }
    return call;
}

static void begin(struct rguard_backup_call *call)
{
    rguard_replica *rep = call->rep;
    call->reply = (struct rguard_backup_reply){.status = 0};
    if (call->ask.wish == RGUARD_BACKUP_FILE) {
        give_file(call);
    } else if (call->ask.wish == RGUARD_BACKUP_SNAPSHOTS) {
        begin_work(call, 0, list_snapshots, snapshots_listed);
    } else if (rguard__leads(rep->raft)) {
        call->read = rguard__read_index_request(&rep->peers);
        call->step = CONFIRMING;
    } else {
        answer(call, RGUARD_ENOTLEADER);
    }
}

void rguard__backup_on_ask(rguard_replica *rep, uint64_t caller, const uint8_t *body, size_t len)
{
    struct rguard_channel *channel = rep->node.channel;
    struct rguard_backup_ask ask;
    if (!rguard__backup_ask_decode(body, len, &ask) || ask.group != rep->node.opt.group) {
        rguard__backup_refuse(channel, caller, RGUARD_EPROTO);
        return;
    }
    if (!may_answer(rep)) {
        rguard__backup_refuse(channel, caller, RGUARD_ESTATE);
        return;
    }
    struct rguard_backup_call *call = call_of(rep, caller);
    if (call == NULL || call->step != IDLE) {
        rguard__backup_refuse(channel, caller, RGUARD_EBUSY);
        return;
    }
    call->ask = ask;
    begin(call);
}

void rguard__backup_calls_tick(rguard_replica *rep)
{
    const struct rguard_node *node = &rep->node;
    for (struct rguard_backup_call **link = &rep->backup_calls, *call; (call = *link) != NULL;) {
        if (call->step != WORKING && !node->net->has_caller(node->channel, call->caller)) {
            remove_call(link);
            continue;
        }
        renew_budget(call);
        if (call->step == PACED && !may_answer(rep)) {
            answer(call, RGUARD_ESTATE);
        } else if (call->step == PACED) {
            give_file(call);
        } else if (call->step == IDLE && lacks_space(rep)) {
            let_go(call);
        }
        link = &call->next;
    }
}

void rguard__backup_calls_free(rguard_replica *rep)
{
    while (rep->backup_calls != NULL) {
        remove_call(&rep->backup_calls);
    }
}
