/* SPDX-License-Identifier: Apache-2.0 */
/* libraft's log in memory: a ring of entries, and a table that counts who uses each. */
#include "raftlog/libraft/cures.h"

#include <raftguard/testing.h>

raft_index rguard__log_last(const struct raft *r)
{
    const struct raft_log *l = RGUARD_RAFT_LOG(r);
    size_t n = l->front <= l->back ? l->back - l->front : l->size - l->front + l->back;
    return l->offset + n;
}

const struct raft_entry *rguard__log_entry(const struct raft *r, raft_index index)
{
    const struct raft_log *l = RGUARD_RAFT_LOG(r);
    if (index <= l->offset || index > rguard__log_last(r)) {
        return NULL;
    }
    size_t at = l->front + (size_t)(index - l->offset - 1);
    return &l->entries[at < l->size ? at : at - l->size];
}

raft_term rguard__log_term(const struct raft *r, raft_index index)
{
    if (index != 0 && index == rguard__snapshot_index(r)) {
        return RGUARD_RAFT_LOG(r)->snapshot.last_term;
    }
    const struct raft_entry *e = rguard__log_entry(r, index);
    return e != NULL ? e->term : 0;
}

bool rguard__log_matches(const struct raft *r, raft_index index, raft_term term)
{
    return index == 0 || rguard__log_term(r, index) == term;
}

static bool is_configuration(const struct raft *r, raft_index index)
{
    const struct raft_entry *e = rguard__log_entry(r, index);
    return e != NULL && e->type == RAFT_CHANGE;
}

raft_index rguard__log_configuration(const struct raft *r, raft_index from, raft_index to)
{
    from = from > rguard__log_offset(r) ? from : rguard__log_offset(r) + 1;
    while (to >= from && !is_configuration(r, to)) {
        to--;
    }
    return to >= from ? to : 0;
}

/* libraft gives a barrier eight bytes, and whatever they held. @copy is what it has handed to
 * raft_io. */
struct raft_buffer rguard__log_swap_last(struct raft *r, const struct raft_entry *copy,
                                         struct raft_buffer buf)
{
    struct raft_entry *own = (void *)(uintptr_t)rguard__log_entry(r, rguard__log_last(r));
    struct raft_buffer had = own->buf;
    own->buf = ((struct raft_entry *)(uintptr_t)copy)->buf = buf;
    return had;
}

/* ---- the loop stalls after a snapshot -------------------------------------------------------- */

/* For each entry with a batch that it drops, libraft searches the whole log for others of that
 * batch. */
void rguard__log_unbatch(struct raft *r)
{
    struct raft_log *l = RGUARD_RAFT_LOG(r);
    for (size_t i = l->front; i != l->back; i = (i + 1) % l->size) {
        l->entries[i].batch = NULL;
    }
}

/* The oldest entry goes, as it would at a snapshot. False: not yet, another one of its index is
 * still in use. */
bool rguard__log_drop_first(struct raft *r)
{
    struct raft_log *l = RGUARD_RAFT_LOG(r);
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
    rguard__note_dropped(r);
    return true;
}

/* ---- D27: an entry is freed while it is in use ----------------------------------------------- */

/* An entry that is truncated while it is being written or sent, and comes back from a later leader,
 * has the name of the old copy: the end of the old write counts for the new entry, and frees it.
 * Such a message is dropped until the old copy is in nobody's hands; the leader asks again. */

/* libraft counts who uses an entry by its index and term, in log or not. */
static bool is_referenced(const struct raft_log *l, raft_index index, raft_term term)
{
    const struct raft_entry_ref *s = l->refs != NULL ? &l->refs[(index - 1) % l->refs_size] : NULL;
    while (s != NULL && (s->index != index || s->term != term || s->count == 0)) {
        s = s->next;
    }
    return s != NULL;
}

bool rguard__comes_back(const struct raft *r, const struct raft_append_entries *a)
{
    if (a->term < r->current_term || RGUARD_TEST_OFF("d27")) {
        return false;
    }
    for (unsigned i = 0; i < a->n_entries; i++) {
        raft_index index = a->prev_log_index + 1 + i;
        if (index > rguard__log_offset(r) && rguard__log_term(r, index) != a->entries[i].term &&
            is_referenced(RGUARD_RAFT_LOG(r), index, a->entries[i].term)) {
            return true;
        }
    }
    return false;
}
