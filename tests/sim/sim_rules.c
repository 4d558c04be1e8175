/* SPDX-License-Identifier: Apache-2.0 */
/* This oracle checks each safety rule of Raft where it applies. A broken rule seldom loses a write, since
 * that takes further faults at the right moments.
 *
 *     a vote               is in the file `meta` before it leaves
 *     an election          follows the votes of a majority
 *     an acknowledgement   leaves after the disk has completed that write, or has a snapshot with the entry
 *     a commit             follows the acknowledgements of a majority
 *     a read               is answered after a majority has confirmed a leader, since the request
 *     a deletion           of the log's oldest entries follows a snapshot that has them
 *     a transfer           is of a snapshot that ends at a committed entry
 *
 * Invariant: the evidence is what the simulated disks hold and what the links have delivered, and never a
 * replica's count of either. A majority is one of the voters. */
#include "sim_guarded_internal.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "raftlog/net/snapshot.h"
#include "raftlog/protocol/election.h"
#include "wal/disk/data_dir.h"
#include "wal/log/format.h"
#include "wal/log/log.h"

#define UINT(x) ((unsigned long long)(x))

/* A frame that confirms a round of reads begins with this word (raftlog/protocol/read_index.c). */
constexpr uint64_t CONFIRMS_ROUND = 2;

/* A peer has told a node this in one @term. */
struct told
{
    uint64_t term;
    bool has_voted;
    uint64_t acknowledged; /* It has stored the entries up to this index. */
    vtime confirmed_at;    /* Its last word as a follower has left it at this time. */
};

struct evidence
{
    uint64_t written; /* The completed writes to the log end at this entry. */
    uint64_t lsn;     /* The newest of them begins at this offset. */
    uint64_t first;   /* After the last event the log began at this entry, */
    uint32_t voters;  /* the node knew this bit set of voters, */
    uint64_t led;     /* and it had last led this term. */
    struct told by[MAX_NODES + 1];
};

/* Each run has a process of its own, so these begin empty. */
static struct evidence evidence[MAX_NODES + 1];
/* A majority has confirmed its leader at this time or later. */
static vtime confirmed_at;

/* ---- the disks ------------------------------------------------------------------------------- */

/* A step may have changed or removed what the node has written. */
static bool has_honest_disk(const struct node *n)
{
    return !n->damaged && !n->lied;
}

/* Returns the newest valid metadata on the disk of @n, or zeros. */
static struct wal_meta stored_meta(const struct node *n)
{
    struct wal_meta newest = {}, m;
    size_t size = 0;
    const uint8_t *file = sim_file(n->disk, RGUARD_FILE_META, &size);
    for (size_t slot = 0; file != NULL && slot < MIN(WAL_META_SLOTS, size / WAL_BLOCK); slot++) {
        if (rguard__wal_meta_check(file + slot * WAL_BLOCK, (uint32_t)slot, &m) == WAL_HEADER_OK &&
            m.generation >= newest.generation) {
            newest = m;
        }
    }
    return newest;
}

/* Returns the index of the newest snapshot on the disk of @n, or 0. */
static uint64_t stored_snapshot(const struct node *n)
{
    const char *name;
    uint64_t newest = 0;
    for (size_t i = 0; (name = sim_file_name(n->disk, i)) != NULL; i++) {
        const uint64_t index =
            strncmp(name, "snapshot-", 9) == 0 ? strtoull(name + 9, NULL, 10) : 0;
        newest = MAX(newest, index);
    }
    return newest;
}

void rules_log_opened(struct node *n)
{
    const rguard_wal *log = guarded_log(n);
    evidence[n->id] = (struct evidence){.written = log != NULL ? rguard_wal_last_index(log) : 0,
                                        .lsn = log != NULL ? log->end : 0,
                                        .led = evidence[n->id].led};
}

void rules_disk(struct node *n, const struct sim_event *e)
{
    struct wal_batch_header h;
    if (e->op != SIM_WRITE || !e->done || e->status != 0 || e->len < sizeof h) {
        return;
    }
    memcpy(&h, e->buf, sizeof h);
    struct evidence *ev = &evidence[n->id];
    /* A repair writes old batches again, so only a new batch that cuts the log can move its end back. */
    if (h.magic == WAL_BATCH_MAGIC && changes_the_log(&h)) {
        const bool cuts = h.type != WAL_DATA && h.lsn >= ev->lsn;
        ev->written = cuts ? h.tail_index : MAX(ev->written, h.tail_index);
        ev->lsn = MAX(ev->lsn, h.lsn);
    }
}

static void check_vote(struct node *n, uint64_t candidate, uint64_t term)
{
    const struct wal_meta m = stored_meta(n);
    if (m.term < term || (m.term == term && m.vote != candidate)) {
        world_fail(n->w, RUN_SAFETY,
                   "node %u votes for node %u in term %llu; its disk has term %llu and vote %llu",
                   (unsigned)n->id, (unsigned)candidate, UINT(term), UINT(m.term), UINT(m.vote));
    }
}

static void check_acknowledgement(struct node *n, uint64_t index)
{
    const uint64_t written = evidence[n->id].written;
    if (index > written && index > stored_snapshot(n)) {
        world_fail(n->w, RUN_SAFETY, "node %u acknowledges entry %llu, and has written up to %llu",
                   (unsigned)n->id, UINT(index), UINT(written));
    }
}

static void check_deletion(struct node *n)
{
    struct evidence *e = &evidence[n->id];
    const uint64_t first = guarded_log(n) != NULL ? rguard_wal_first_index(guarded_log(n)) : 0;
    if (e->first != 0 && first > e->first && has_honest_disk(n) && first - 1 > stored_snapshot(n)) {
        world_fail(n->w, RUN_SAFETY, "node %u deletes entry %llu, which no snapshot of its own has",
                   (unsigned)n->id, UINT(first - 1));
    }
    e->first = first;
}

/* ---- what leaves a node ---------------------------------------------------------------------- */

/* The payload of an offer begins with the sender's term, and the snapshot's index and term. */
static void check_transfer(struct node *n, const uint8_t *payload)
{
    const uint64_t index = rguard__get64(payload + 8), term = rguard__get64(payload + 16);
    const struct model_entry *x = model_at(n->w, index);
    /* The founders' first entry needs no leader to commit it. */
    if (index > 1 && (x == NULL || x->term != term)) {
        world_fail(n->w, RUN_SAFETY,
                   "node %u offers a snapshot at entry %llu of term %llu, which is not committed",
                   (unsigned)n->id, UINT(index), UINT(term));
    }
}

/* Returns the term of the vote that a frame grants, or 0. The answer to a pre-vote grants none. */
static uint64_t vote_in(uint16_t type, const uint8_t *body, size_t len)
{
    struct raft_message m;
    if (type != RAFT_IO_REQUEST_VOTE_RESULT) {
        return 0;
    }
    /* A boot nonce may follow the result (raftlog/protocol/election.h). */
    if (rguard__rpc_decode(type, body, len, &m) != 0 &&
        rguard__rpc_decode(type, body, len - RGUARD_VOTE_NONCE_BYTES, &m) != 0) {
        return 0;
    }
    const struct raft_request_vote_result *v = &m.request_vote_result;
    return v->vote_granted && rguard__vote_kind(v) != 1 ? v->term : 0;
}

/* Returns the last entry that a frame acknowledges, or 0. A result is {term, rejected, index}. */
static uint64_t acknowledged_in(uint16_t type, const uint8_t *body)
{
    const bool accepts = type == RAFT_IO_APPEND_ENTRIES_RESULT && rguard__get64(body + 8) == 0;
    return accepts ? rguard__get64(body + 16) : 0;
}

void rules_sending(struct node *n, uint64_t to, uint16_t type, const uint8_t *body, size_t len)
{
    const uint64_t term = vote_in(type, body, len);
    if (term != 0 && has_honest_disk(n)) {
        check_vote(n, to, term);
    }
    check_acknowledgement(n, acknowledged_in(type, body));
    if (type == RGUARD_FRAME_OFFER) {
        check_transfer(n, body + RGUARD_TRANSFER_HEAD);
    }
}

/* ---- majorities ------------------------------------------------------------------------------ */

static uint32_t voters_of(const struct node *n)
{
    uint32_t voters = 0;
    FOR_EACH_NODE (x, n->w) {
        voters |= (uint32_t)rguard__conf_votes(&n->raft->configuration, x->id) << x->id;
    }
    return voters;
}

static bool outnumber(uint32_t nodes, uint32_t voters)
{
    return 2 * __builtin_popcount(nodes & voters) > __builtin_popcount(voters);
}

/* Tells whether the bit set of @nodes is a majority for @n. The present event may have changed its voters. */
static bool is_majority(const struct node *n, uint32_t nodes)
{
    return outnumber(nodes, voters_of(n)) || outnumber(nodes, evidence[n->id].voters);
}

/* Returns what @peer has told @n in the present term of @n. */
static struct told told_by(const struct node *n, const struct node *peer)
{
    const struct told t = evidence[n->id].by[peer->id];
    return t.term == n->raft->current_term ? t : (struct told){};
}

static void check_election(struct node *n)
{
    const uint64_t term = n->raft->current_term;
    uint32_t votes = 1u << n->id;
    FOR_EACH_NODE (x, n->w) {
        votes |= (uint32_t)told_by(n, x).has_voted << x->id;
    }
    if (!is_majority(n, votes)) {
        world_fail(n->w, RUN_SAFETY, "node %u leads term %llu without the votes of a majority",
                   (unsigned)n->id, UINT(term));
    }
    evidence[n->id].led = term;
}

void rules_commit(struct node *n, uint64_t index)
{
    uint32_t holders = (uint32_t)(evidence[n->id].written >= index) << n->id;
    FOR_EACH_NODE (x, n->w) {
        holders |= (uint32_t)(told_by(n, x).acknowledged >= index) << x->id;
    }
    if (!is_majority(n, holders)) {
        world_fail(n->w, RUN_SAFETY,
                   "node %u commits entry %llu, which no majority has acknowledged",
                   (unsigned)n->id, UINT(index));
    }
}

/* Returns when @x has last confirmed the leader @n. */
static vtime confirmation_by(const struct node *n, const struct node *x)
{
    return x == n ? n->w->now : told_by(n, x).confirmed_at;
}

static void count_confirmations(const struct node *n)
{
    if (n->raft->state != RAFT_LEADER) {
        return;
    }
    FOR_EACH_NODE (x, n->w) {
        const vtime at = confirmation_by(n, x);
        uint32_t since = 0;
        if (at <= confirmed_at) {
            continue;
        }
        FOR_EACH_NODE (y, n->w) {
            since |= (uint32_t)(confirmation_by(n, y) >= at) << y->id;
        }
        confirmed_at = is_majority(n, since) ? at : confirmed_at;
    }
}

void rules_read(const struct op *op)
{
    count_confirmations(op->node);
    if (confirmed_at < op->invoked) {
        world_fail(
            op->node->w, RUN_SAFETY,
            "node %u answers op %llu, and no majority has confirmed a leader since the request",
            (unsigned)op->node->id, UINT(op->id));
    }
}

/* Returns the term in which the sender of @f votes for its receiver or follows it, or 0 if @f says neither. */
static uint64_t term_of(const struct rguard_frame *f)
{
    switch (f->type) {
        case RAFT_IO_APPEND_ENTRIES_RESULT:
        case RGUARD_FRAME_READ_QUERY:
            return rguard__get64(f->body);
        case RGUARD_FRAME_READ_ROUND:
            return rguard__get64(f->body) == CONFIRMS_ROUND ? rguard__get64(f->body + 8) : 0;
        default:
            return vote_in(f->type, f->body, f->len);
    }
}

void rules_delivering(struct node *n, const struct rguard_frame *f, vtime sent)
{
    struct told *t = &evidence[n->id].by[f->from];
    const uint64_t term = term_of(f);
    if (term == 0 || term < t->term || n->raft == NULL) {
        return;
    }
    /* Only libraft's messages move their receiver to a later term. Until then it rightly counts what it was told. */
    if (term > n->raft->current_term && f->type > RAFT_IO_TIMEOUT_NOW) {
        return;
    }
    if (term > t->term) {
        *t = (struct told){.term = term};
    }
    if (f->type == RAFT_IO_REQUEST_VOTE_RESULT) {
        t->has_voted = true;
        return;
    }
    t->acknowledged = MAX(t->acknowledged, acknowledged_in(f->type, f->body));
    t->confirmed_at = MAX(t->confirmed_at, sent);
    count_confirmations(n);
}

void rules_node(struct node *n)
{
    if (n->raft->state == RAFT_LEADER && evidence[n->id].led != n->raft->current_term) {
        check_election(n);
    }
    count_confirmations(n);
    check_deletion(n);
    evidence[n->id].voters = voters_of(n);
}
