/* SPDX-License-Identifier: Apache-2.0 */
/* This file aims damage at each way in which a replica repairs its disk, and checks these rules:
 *
 *     - A repairing node sends no Raft messages.
 *     - It discards nothing before the others have committed an entry without it, unless it lacks
 *       only snapshots and a running peer has a log that reaches as far.
 *     - A leader does not grant a re-sync to two nodes at once.
 *     - Afterwards the node has all its durable state, or has its term and vote and is recovering.
 *
 * The power fails in every third repair and re-sync, at a random disk operation. */
#include "sim.h"

#include <raftguard/wal.h>
#include <string.h>

#include "raftlog/libraft/libraft.h"
#include "raftlog/net/repair.h"
#include "wal/log/segment.h"

#define MOST_BATCHES 4096

/* ---- damage ---------------------------------------------------------------------------------- */

struct batch
{
    uint8_t *at;
    struct wal_batch_header h;
    const char *file;
};

/* Lists the node's batches in log order, without leftovers from a segment file's earlier use. */
static size_t find_batches(const struct node *n, struct batch *all)
{
    size_t count = 0, size;
    const char *file;
    for (size_t i = 0; (file = sim_file_name(n->disk, i)) != NULL; i++) {
        uint8_t *data = sim_file(n->disk, file, &size);
        const uint64_t sequence = rguard__wal_segment_parse(file);
        for (size_t at = 0; at + WAL_BLOCK <= size && count < MOST_BATCHES; at += WAL_BLOCK) {
            struct batch b = {.at = data + at, .file = file};
            memcpy(&b.h, b.at, sizeof b.h);
            if (sequence == 0 || b.h.magic != WAL_BATCH_MAGIC || b.h.segment != sequence ||
                !rguard__wal_header_sane(&b.h, size - at)) {
                continue;
            }
            size_t k = count++;
            for (; k > 0 && all[k - 1].h.lsn > b.h.lsn; k--) {
                all[k] = all[k - 1];
            }
            all[k] = b;
        }
    }
    return count;
}

/* Corrupts each record of the batch, up to @last, whose index is @rest modulo @every. */
static void flip_records(const struct batch *b, uint64_t every, uint64_t rest, uint64_t last)
{
    const struct wal_table_row *t = rguard__wal_batch_table(b->at, &b->h);
    for (uint32_t i = 0; i < b->h.n_records; i++) {
        if (t[i].index % every == rest && t[i].index <= last && t[i].offset < b->h.length) {
            b->at[t[i].offset] += 1;
        }
    }
}

static void spoil_files(struct node *n, const char *prefix, size_t offset)
{
    const char *file;
    for (size_t i = 0, size; (file = sim_file_name(n->disk, i)) != NULL; i++) {
        uint8_t *data = sim_file(n->disk, file, &size);
        for (size_t at = offset; at < size && strstr(file, prefix) == file; at += WAL_BLOCK) {
            data[at] += 1;
        }
    }
}

/* Returns the highest index that every node knows to be committed. */
static uint64_t everywhere(const struct world *w)
{
    uint64_t last = w->model.n;
    for (unsigned i = 0; i < w->n; i++) {
        last = w->nodes[i].seen_commit < last ? w->nodes[i].seen_commit : last;
    }
    return last;
}

static void remove_segment(struct node *n, const struct batch *b)
{
    n->unlinked = true;
    sim_file_remove(n->disk, b->file);
}

/* The log loses its end, from the batch @from on, or the whole of its newest segment. */
static void lose_end(struct node *n, const struct batch *from, const struct batch *last,
                     uint64_t how)
{
    while (from->h.segment != last->h.segment) {
        from++;
    }
    if (how == 0) {
        remove_segment(n, last);
    } else if (how == 1) {
        size_t size;
        const uint8_t *data = sim_file(n->disk, from->file, &size);
        sim_file_resize(n->disk, from->file, (size_t)(from->at - data));
    } else {
        memset(from->at, 0, (size_t)(last->at - from->at) + last->h.length);
        n->lied = true; /* Only the high-water mark can show this. */
    }
}

/* Damages the node's files. Damage that starts at a random batch starts at least six before the
 * end, so that it fits. */
static void damage(struct node *n, enum damage what, uint64_t chance)
{
    static struct batch all[MOST_BATCHES];
    const size_t count = find_batches(n, all);
    if (count < 8) {
        return;
    }
    const struct batch *last = &all[count - 1], *some = &all[count - 6 - chance % (count - 6)];
    n->damaged = true;
    n->repair.by_records = what == DAMAGE_OWN_SHARE;
    switch (what) {
        case DAMAGE_RECORDS:
        case DAMAGE_OWN_SHARE:
            for (const struct batch *b = some; b <= last; b++) {
                flip_records(b, n->w->n, n->id - 1,
                             n->repair.by_records ? everywhere(n->w) : UINT64_MAX);
            }
            break;
        case DAMAGE_HEADER:
            memset(some->at, 0, WAL_SECTOR);
            break;
        case DAMAGE_STRETCH:
            while (chance % 2 == 0 && some > all &&
                   (some[-1].h.n_records == 0 || some[-1].h.last_term == n->promise.last_term)) {
                some--; /* Move to the start of the term, where peers may have other records. */
            }
            for (size_t i = 0; i < 4; i++) {
                memset(some[i].at, 0, some[i].h.length);
            }
            break;
        case DAMAGE_TAIL:
            memset(last->at, 0x5a, WAL_SECTOR);
            break;
        case DAMAGE_META:
            spoil_files(n, "meta", 64);
            break;
        case DAMAGE_SEGMENT:
            remove_segment(n, some);
            break;
        case DAMAGE_SNAPSHOTS:
            spoil_files(n, "snapshot-", 100);
            n->lost_snapshots_in = n->boot;
            break;
        case DAMAGE_END:
            lose_end(n, some, last, chance % 3);
            break;
        case DAMAGE_TEAR:
            while (last > all && last->h.n_records == 0) {
                memset(last->at, 0, last->h.length);
                last--;
            }
            memset(last->at + WAL_SECTOR, 0, last->h.length - WAL_SECTOR);
            n->repair.waits = n->repair.discarded = true;
            break;
    }
}

void step_damage(struct node *n, const struct step *s)
{
    if (n->state == NODE_BROKEN || (n->foreign != 0 && s->arg[1] != DAMAGE_META)) {
        return;
    }
    if (s->arg[3] != 0) {
        node_crash(n, DEATH_END, SIM_CRASH_ALL, s->arg[3] * MS);
    }
    damage(n, (enum damage)s->arg[1], s->arg[2]);
}

/* ---- what must hold -------------------------------------------------------------------------- */

bool node_is_repairing(const struct node *n)
{
    const char *state = node_up(n) ? guarded_state(n) : "";
    return strcmp(state, "repairing") == 0 || strcmp(state, "resyncing") == 0;
}

static void perhaps_crash(struct node *n)
{
    if (!n->w->liveness_phase && sim_below(&n->supervisor_random, 3) == 0) {
        n->crash_ops = 1 + sim_below(&n->supervisor_random, 48);
        n->crash_how = (enum sim_crash)sim_below(&n->supervisor_random, 4);
        n->restart_after = 10 * MS;
    }
}

void repair_begins(struct node *n)
{
    n->repair.unjudged = true;
    n->repair.committed = n->w->model.n;
    perhaps_crash(n);
}

bool repair_may_send(struct node *n, uint64_t to, uint16_t type, const struct iovec *iov)
{
    if (type == RGUARD_FRAME_REPAIR &&
        rguard__get32((const uint8_t *)iov->iov_base + 4) == RGUARD_REPAIR_MSG_RESYNC_GRANT) {
        if (n->repair.permitted != to && node_clock(n) < n->repair.permitted_until &&
            n->repair.permitted_in == n->boot) {
            world_fail(n->w, RUN_SAFETY, "node %u lets nodes %u and %u re-sync at once",
                       (unsigned)n->id, (unsigned)n->repair.permitted, (unsigned)to);
        }
        n->repair.permitted = to;
        n->repair.permitted_in = n->boot;
        n->repair.permitted_until = node_clock(n) + n->w->election;
    }
    const bool asks_if_spared = type == RGUARD_FRAME_READY && rguard__get64(iov->iov_base) == 0;
    return (type == RGUARD_FRAME_REPAIR || type == RGUARD_FRAME_HANDSHAKE || asks_if_spared) &&
           node_is_repairing(n);
}

/* Tells whether a running peer of @n has a log that is as up to date as one that ends at @own. */
static bool another_reaches(const struct node *n, struct rguard_log_end own)
{
    for (const struct node *x = n->w->nodes; x < n->w->nodes + n->w->n; x++) {
        const struct raft *r = x != n && node_up(x) && !node_is_repairing(x) ? x->raft : NULL;
        const uint64_t last = r != NULL ? log_last(r) : 0;
        if (r != NULL &&
            rguard__log_reaches((struct rguard_log_end){rguard__log_term(r, last), last}, own)) {
            return true;
        }
    }
    return false;
}

bool repair_needs_no_leader(const struct node *n)
{
    return n->repair.log_is_intact &&
           another_reaches(n, (struct rguard_log_end){n->promise.last_term, n->promise.last});
}

bool repair_has_longest_log(const struct node *n)
{
    const uint64_t last = node_is_repairing(n) ? rguard_wal_last_index(guarded_log(n)) : 0;
    return last != 0 && !another_reaches(n, (struct rguard_log_end){
                                                rguard__wal_term(guarded_log(n), last), last});
}

void repair_discards_log(struct node *n, bool lost_vote)
{
    /* Without its metadata and some records, a directory cannot show that it never had a cluster id. */
    const struct schedule *all = n->w->schedule;
    const bool may_lack_records = schedule_has(all, STEP_UNREADABLE) || schedule_has(all, STEP_ROT);
    if (n->foreign != 0 && lost_vote && may_lack_records && excused(n->w, EXCUSE_OLD_DIRECTORY)) {
        n->w->over = true;
        return;
    }
    if ((n->w->model.n == n->repair.committed && !repair_needs_no_leader(n)) || n->foreign != 0) {
        world_fail(n->w, RUN_SAFETY, "node %u gives up its log, and nobody is known to have it all",
                   (unsigned)n->id);
    }
    if (lost_vote) {
        n->promise.term = n->promise.vote = 0;
    }
    /* A crash from here on leaves an unrepairable log. */
    n->repair.discarded = n->emptied = n->damaged = true;
    n->fork = NULL;
    perhaps_crash(n);
}

void repair_adjust_promise(struct node *n)
{
    if (n->repair.discarded && !guarded_votes(n)) {
        n->had = n->promise.last > n->had ? n->promise.last : n->had;
        n->promise.last = 0;
    }
    n->repair.discarded = n->repair.unjudged = false;
}
