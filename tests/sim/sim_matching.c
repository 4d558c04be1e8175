/* SPDX-License-Identifier: Apache-2.0 */
/* This oracle checks log matching (Raft, figure 3): an index and a term identify one entry on all
 * nodes, and all entries before it are the same. It includes uncommitted entries, so it finds a
 * conflict long before any node applies it.
 *
 *     logs[index] -> {term, contents, term of the one before} -> of another term -> ...
 *
 * After an event only the changed part of a log is read, from its end back to the first entry whose
 * term is as before. By induction nothing earlier can be new. The whole log is read when a node
 * starts and at the end of a run. */
#include "sim.h"
#include "sim_guarded.h"

#include <raftguard/crc32c.h>
#include <stdlib.h>
#include <string.h>

struct named_entry
{
    struct named_entry *next;
    uint64_t term, term_before; /* term_before is 0 while it is unknown. */
    uint32_t crc;
    unsigned short type;
    uint64_t node;           /* This node was the first to have the entry. */
    struct raft_entry whole; /* This copy of the entry has its data in @data. */
    uint8_t data[];
};

static uint64_t term_at(const struct raft *r, uint64_t index)
{
    const struct raft_entry *e = log_entry(r, index);
    return e != NULL                            ? e->term
           : index == rguard__snapshot_index(r) ? RGUARD_RAFT_LOG(r)->snapshot.last_term
                                                : 0;
}

static void *longer(void *v, size_t *n, uint64_t index, size_t size)
{
    size_t wanted = index < 512 ? 1024 : (size_t)index * 2;
    if (index < *n) {
        return v;
    }
    v = realloc(v, wanted * size);
    if (v == NULL) {
        abort();
    }
    memset((char *)v + *n * size, 0, (wanted - *n) * size);
    *n = wanted;
    return v;
}

static struct named_entry *named(const struct model *m, uint64_t index, uint64_t term)
{
    struct named_entry *x = index < m->n_logs ? m->logs[index] : NULL;
    while (x != NULL && x->term != term) {
        x = x->next;
    }
    return x;
}

const struct raft_entry *whole_entry(const struct node *n, uint64_t index)
{
    const struct raft_entry *e = log_entry(n->raft, index);
    if (e == NULL || !rguard__is_evicted(e)) {
        return e;
    }
    const struct named_entry *x = named(&n->w->model, index, e->term);
    return x != NULL ? &x->whole : NULL;
}

const struct raft_entry *stored_entry(const struct node *n, uint64_t index)
{
    static uint8_t bytes[2 * VALUE_BYTES];
    static struct raft_entry whole;
    struct rguard_wal_record record;
    const struct raft_entry *e = log_entry(n->raft, index);
    if (e == NULL || rguard_wal_read(guarded_log(n), index, &record, bytes, sizeof bytes) != 0) {
        return NULL;
    }
    whole = (struct raft_entry){.term = e->term, .type = e->type, .buf = {bytes, record.len}};
    return &whole;
}

/* An evicted entry is judged by the checksum that the log on disk has for it. */
static void check_name(struct node *n, uint64_t index, const struct raft_entry *e)
{
    struct model *m = &n->w->model;
    uint64_t before = term_at(n->raft, index - 1);
    struct named_entry *x = named(m, index, e->term);
    struct rguard_wal_record stored;
    const bool is_evicted = rguard__is_evicted(e);
    if (is_evicted && (x == NULL || rguard_wal_stat(guarded_log(n), index, &stored) != 0)) {
        return;
    }
    uint32_t crc = is_evicted ? stored.crc : model_crc(n->w, e);
    m->logs = longer(m->logs, &m->n_logs, index, sizeof(struct named_entry *));
    if (x == NULL) {
        x = world_calloc(1, sizeof *x + e->buf.len);
        *x = (struct named_entry){m->logs[index],          e->term, before, crc,
                                  (unsigned short)e->type, n->id,   *e};
        x->whole.buf.base = memcpy(x->data, e->buf.base, e->buf.len);
        m->logs[index] = x;
    } else if (x->crc != crc || x->type != e->type) {
        world_fail(n->w, RUN_SAFETY,
                   "entry %llu of term %llu is at node %u not what it was at node %u",
                   (unsigned long long)index, (unsigned long long)e->term, (unsigned)n->id,
                   (unsigned)x->node);
    } else if (x->term_before != 0 && before != 0 && x->term_before != before) {
        world_fail(n->w, RUN_SAFETY,
                   "the logs of nodes %u and %u match at entry %llu, and not before it",
                   (unsigned)x->node, (unsigned)n->id, (unsigned long long)index);
    } else if (x->term_before == 0) {
        x->term_before = before;
    }
}

void oracle_log(struct node *n, bool all)
{
    const struct raft *r = n->raft;
    uint64_t last = log_last(r);
    n->log_terms = longer(n->log_terms, &n->n_log_terms, last, sizeof *n->log_terms);
    for (uint64_t i = last; i > rguard__log_offset(r) && !n->w->over; i--) {
        const struct raft_entry *e = log_entry(r, i);
        if (!all && i <= n->seen_last && n->log_terms[i] == e->term) {
            break;
        }
        n->log_terms[i] = e->term;
        check_name(n, i, e);
    }
    n->seen_last = last;
}
