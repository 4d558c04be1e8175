/* SPDX-License-Identifier: Apache-2.0 */
/* Implements the calls of wal.h for a group log, by writing ENTRY and STATE records to the shared
 * log. The module log has already checked their arguments.
 *
 * Invariant: a group log has an entry_ref for each index from its base to its tail, and the shared
 * log's `live` counts every one of them. */
#include "guard/support/testing.h"
#include "wal/log/array.h"
#include "wal/repair/member.h"
#include "wal/shared/shared.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

static struct group_log *group_of(rguard_wal *w)
{
    return (struct group_log *)w;
}

static int reserve(struct group_log *l, size_t n)
{
    if (n <= l->capacity) {
        return 0;
    }
    struct entry_ref *entries = reallocarray(l->entries, n + n / 2, sizeof *entries);
    if (entries == NULL) {
        return -ENOMEM;
    }
    l->entries = entries;
    l->capacity = n + n / 2;
    return 0;
}

static void add_entry(struct shared_write *w, const struct rguard_wal_record *r)
{
    struct group_log *l = w->group;
    RGUARD_ASSERT(count_of(l) < l->capacity && r->index == l->wal.tail_index + 1);
    l->entries[count_of(l)] = rguard__shared_write_entry(w, r);
    l->wal.tail_index = r->index;
    l->wal.tail_term = r->term;
    l->shared->live += cost_of(r->len);
}

static int group_append(rguard_wal *wal, const struct rguard_wal_record *records, size_t n,
                        rguard_wal_append_cb cb, void *user)
{
    struct group_log *l = group_of(wal);
    size_t bytes = n * sizeof(struct group_entry);
    for (size_t i = 0; i < n; i++) {
        bytes += records[i].len;
    }
    struct shared_write *w =
        reserve(l, count_of(l) + n) == 0 ? rguard__shared_write_new(l, n, bytes) : NULL;
    if (w == NULL) {
        return -ENOMEM;
    }
    for (size_t i = 0; i < n; i++) {
        add_entry(w, &records[i]);
    }
    w->cb = cb;
    w->user = user;
    l->appended = w->last;
    return rguard__shared_write_begin(w);
}

static int group_process(rguard_wal *wal)
{
    struct group_log *l = group_of(wal);
    rguard__group_log_unload(l);
    for (struct shared_write *w; (w = STAILQ_FIRST(&l->done)) != NULL; free(w)) {
        STAILQ_REMOVE_HEAD(&l->done, link);
        wal->delivering++;
        w->cb(w->user, w->status);
        wal->delivering--;
    }
    return wal->poisoned != 0 ? RGUARD_EPOISONED : 0;
}

static int group_flush(rguard_wal *wal)
{
    struct group_log *l = group_of(wal);
    if (l->appended > l->shared->durable || l->state_at > l->shared->durable) {
        (void)rguard__shared_flush(l->shared); /* A failure poisons the group log. */
    }
    return group_process(wal);
}

static int group_keep(rguard_wal *wal, uint64_t base, uint64_t last)
{
    const struct entry_ref *p = entry_in(group_of(wal), base);
    wal->base_term = p != NULL ? p->term : wal->base_term;
    rguard__group_log_keep(group_of(wal), base, last);
    return rguard__shared_write_state(group_of(wal));
}

static int group_reset(rguard_wal *wal, uint64_t index, uint64_t term)
{
    wal->base_term = term;
    rguard__group_log_keep(group_of(wal), index, index);
    int rc = rguard__shared_write_state(group_of(wal));
    return rc != 0 ? rc : group_flush(wal);
}

static int group_identify(const rguard_wal *wal, uint64_t index, struct rguard_wal_record *out)
{
    const struct entry_ref *p = entry_in((const struct group_log *)wal, index);
    if (p == NULL || p->at == 0) {
        return -ENOENT;
    }
    *out = (struct rguard_wal_record){
        .index = index, .term = p->term, .type = p->type, .len = p->len, .crc = p->crc};
    return 0;
}

static int group_stat(const rguard_wal *wal, uint64_t index, struct rguard_wal_record *out)
{
    const struct group_log *l = (const struct group_log *)wal;
    const struct entry_ref *p = entry_in(l, index);
    if (p == NULL || (p->at > l->shared->durable && !p->put_back)) {
        return -ENOENT;
    }
    return group_identify(wal, index, out) == 0 ? 0 : RGUARD_ECORRUPT;
}

static int group_read(rguard_wal *wal, uint64_t index, void *buf)
{
    const struct entry_ref *p = entry_in(group_of(wal), index);
    RGUARD_ASSERT(p != NULL);
    struct shared_record r;
    if (p->loaded != NULL) {
        memcpy(buf, p->loaded, p->len);
        return 0;
    }
    struct rguard_shared *s = group_of(wal)->shared;
    int rc = p->at > s->durable ? rguard__shared_flush(s) : 0; /* It has just been put back. */
    rc = rc != 0 ? rc : rguard__shared_read(s, p->at, &r);
    if (rc == 0) {
        memcpy(buf, r.bytes + sizeof r.entry, p->len);
    }
    return rc;
}

static uint64_t group_holder(const rguard_wal *wal, uint64_t index)
{
    const struct entry_ref *p = entry_in((const struct group_log *)wal, index);
    return p != NULL ? p->at : 0;
}

/* A new cluster id is flushed at once. Replies to clients depend on it, and unlike messages to
 * peers they are not held back until the write is durable. */
static int group_meta_write(rguard_wal *wal, const struct wal_meta *next)
{
    struct group_log *l = group_of(wal);
    bool new_cluster = next->cluster != wal->meta.cluster;
    wal->meta = *next;
    int rc = rguard__shared_write_state(l);
    l->vote_at = l->state_at;
    return rc == 0 && new_cluster ? rguard__shared_flush(l->shared) : rc;
}

static int group_close(rguard_wal *wal)
{
    struct group_log *l = group_of(wal);
    int rc = group_flush(wal);
    l->owner = NULL;
    int released = l->shared->release != NULL ? l->shared->release(l) : 0;
    return rc != 0 ? rc : released;
}

/* ==== lost records =========================================================================== */

/* A record is put back as a new ENTRY, which counts because it is the newest. */

static uint64_t group_next_lost(const rguard_wal *wal, uint64_t from)
{
    const struct group_log *l = (const struct group_log *)wal;
    for (uint64_t i = MAX(from, wal->base_index + 1); l->n_lost > 0 && i <= wal->tail_index; i++) {
        if (entry_in(l, i)->lost) {
            return i;
        }
    }
    return 0;
}

static uint64_t group_term(const rguard_wal *wal, uint64_t index)
{
    const struct entry_ref *p = entry_in((const struct group_log *)wal, index);
    return p != NULL ? p->term : index == wal->base_index ? wal->base_term : 0;
}

/* Tells whether @r can be the lost record @p. If its checksum is lost too, the peer's log has
 * matched at a later record, and only the terms can be compared. A peer that does not know the term
 * of the record before passes 0. */
static bool fits(const rguard_wal *wal, const struct entry_ref *p,
                 const struct rguard_wal_record *r, uint64_t prev_term)
{
    if (p->at != 0) {
        return r->term == p->term && r->type == p->type && r->len == p->len &&
               rguard_crc32c(0, r->data, r->len) == p->crc;
    }
    const uint64_t before = group_term(wal, r->index - 1);
    uint64_t after = 0;
    for (uint64_t i = r->index; after == 0 && i <= wal->tail_index; i++) {
        after = group_term(wal, i);
    }
    return (before == 0 || prev_term == 0 || before == prev_term) && r->term >= p->term &&
           r->term >= before && r->term <= after;
}

/* A STATE comes first, so that no salvage takes the ENTRY for the group's last append. */
static int group_offer(rguard_wal *wal, const struct rguard_wal_record *r, uint64_t prev_term)
{
    struct group_log *l = group_of(wal);
    struct entry_ref *p = entry_in(l, r->index);
    if (p == NULL || !p->lost || r->data == NULL || r->type > UINT16_MAX) {
        return -EINVAL;
    }
    if (!fits(wal, p, r, prev_term)) {
        return RGUARD_ECHECKSUM;
    }
    int rc = rguard_wal_is_full(wal) ? -ENOSPC : rguard__shared_write_state(l);
    if (rc != 0) {
        return rc;
    }
    struct shared_write *w = rguard__shared_write_new(l, 1, sizeof(struct group_entry) + r->len);
    if (w == NULL) {
        return -ENOMEM;
    }
    l->shared->live += r->len - (uint64_t)p->len;
    free(p->loaded);
    *p = rguard__shared_write_entry(w, r);
    p->put_back = true;
    l->n_lost--;
    l->appended = w->last;
    return rguard__shared_write_begin(w);
}

/* A log that was opened damaged waits until the repair is durable, and takes appends again if no
 * record is lost. One that is in use does not block the loop, so that the repairs of many groups
 * share a write. Only compaction waits for that. */
static int group_repair_offered(rguard_wal *wal)
{
    struct group_log *l = group_of(wal);
    const uint64_t written = MAX(l->appended, l->state_at);
    const bool waits = written > l->shared->durable && wal->damaged;
    if (rguard_wal_is_full(wal)) {
        return -ENOSPC;
    }
    l->shared->copied = MAX(l->shared->copied, written);
    int rc = waits ? rguard__shared_flush(l->shared) : l->shared->failed;
    if (rc == 0 && l->n_lost == 0) {
        wal->damaged = false;
        l->shared->again_ms = 0; /* Compaction may have been waiting for these records. */
    }
    return rc;
}

/* Tells whether record @index may have the term @term. If its own term is lost, those of its
 * neighbours can still rule that out, because terms never fall. */
static bool may_have_term(const rguard_wal *wal, uint64_t index, uint64_t term)
{
    uint64_t before = group_term(wal, index), after = before;
    for (uint64_t i = index; before == 0 && i > wal->base_index;) {
        before = group_term(wal, --i);
    }
    for (uint64_t i = index; after == 0 && i < wal->tail_index;) {
        after = group_term(wal, ++i);
    }
    return before <= term && (after == 0 || term <= after);
}

/* Only the records up to the last lost one are dropped, because followers may need the others. */
static int group_cover(rguard_wal *wal, uint64_t index, uint64_t term)
{
    struct group_log *l = group_of(wal);
    const struct entry_ref *p = entry_in(l, index);
    const uint64_t last_lost = rguard__wal_damage(wal).last;
    if (last_lost == 0 || last_lost > index) {
        return last_lost == 0 ? RGUARD_ESTATE : RGUARD_ECORRUPT;
    }
    if (wal->options.read_only) {
        return -EROFS;
    }
    const bool continues = p != NULL && may_have_term(wal, index, term);
    uint64_t base = continues ? last_lost : index;
    while (base < index && group_term(wal, base) == 0) {
        base++;
    }
    wal->base_term = base < index ? entry_in(l, base)->term : term;
    rguard__group_log_keep(l, base, continues ? wal->tail_index : index);
    int rc = rguard__shared_write_state(l);
    return rc != 0 ? rc : group_repair_offered(wal);
}

void rguard__group_log_mark_recovering(struct group_log *l)
{
    struct wal_meta *m = &l->wal.meta;
    rguard__wal_random(l->shared->shared_log, &m->returning, sizeof m->returning);
    m->returning |= 1;
    m->company = 1; /* The records that are lost may have named other members. */
}

int rguard__group_log_give_up(rguard_wal *log, bool all, uint64_t covered)
{
    struct group_log *l = group_of(log);
    const uint64_t lost = group_next_lost(log, covered + 1);
    if (all) {
        log->base_term = 0;
        rguard__group_log_keep(l, 0, 0);
    } else if (lost != 0) {
        rguard__group_log_keep(l, log->base_index, lost - 1);
    }
    rguard__group_log_mark_recovering(l);
    log->damaged = l->n_lost > 0;
    int rc = rguard__shared_write_state(l);
    return rc != 0 ? rc : rguard__shared_flush(l->shared);
}

/* ==== opening and deleting =================================================================== */

static const struct wal_group_ops ops = {.append = group_append,
                                         .process = group_process,
                                         .flush = group_flush,
                                         .keep = group_keep,
                                         .reset = group_reset,
                                         .stat = group_stat,
                                         .read = group_read,
                                         .holder = group_holder,
                                         .meta_write = group_meta_write,
                                         .close = group_close,
                                         .next_lost = group_next_lost,
                                         .identify = group_identify,
                                         .term = group_term,
                                         .offer = group_offer,
                                         .repair_offered = group_repair_offered,
                                         .cover = group_cover};

int rguard__group_log_open(struct rguard_shared *s, uint64_t id, void *owner, rguard_wal **out)
{
    RGUARD_ASSERT(owner != NULL);
    struct group_log *l = rguard__group_log_get(s, id);
    if (l == NULL || l->owner != NULL) {
        return l == NULL ? -ENOMEM : RGUARD_ELOCKED;
    }
    int rc = l->state_at == 0 ? rguard__shared_write_state(l) : s->failed;
    if (rc != 0) {
        return rc;
    }
    l->owner = owner;
    l->wal.damaged = l->n_lost > 0;
    l->wal.closing = l->wal.options.read_only = false;
    l->wal.options.max_record_bytes =
        s->shared_log->options.max_record_bytes - RGUARD_GROUP_LOG_OVERHEAD;
    *out = &l->wal;
    return 0;
}

void rguard__group_log_set_read_only(rguard_wal *log, bool read_only)
{
    log->options.read_only = read_only;
}

uint64_t rguard__group_log_vote_index(const rguard_wal *group)
{
    return ((const struct group_log *)group)->vote_at;
}

int rguard__group_log_delete(struct rguard_shared *s, uint64_t id)
{
    struct group_log *l = rguard__group_log_find(s, id);
    if (l == NULL || l->owner != NULL) {
        return l == NULL ? 0 : RGUARD_ELOCKED;
    }
    struct shared_write *w = rguard__shared_write_new(l, 1, sizeof id);
    if (w == NULL) {
        return -ENOMEM;
    }
    memcpy(rguard__shared_write_add(w, GROUP_DELETE, sizeof id), &id, sizeof id);
    int rc = rguard__shared_write_begin(w);
    rc = rc != 0 ? rc : rguard__shared_flush(s);
    if (rc == 0) {
        rguard__group_log_remove(l);
    }
    return rc;
}

/* ==== the table of group logs ================================================================ */

/* Returns the position in the table of the first group whose id is at least @id. */
static size_t position(const struct rguard_shared *s, uint64_t id)
{
    size_t low = 0, high = s->n;
    while (low < high) {
        size_t middle = (low + high) / 2;
        if (s->groups[middle].id < id) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

struct group_log *rguard__group_log_find(const struct rguard_shared *s, uint64_t id)
{
    size_t i = position(s, id);
    return i < s->n && s->groups[i].id == id ? s->groups[i].group : NULL;
}

bool rguard__shared_has_entries(const struct rguard_shared *s)
{
    for (size_t i = 0; i < s->n; i++) {
        if (s->groups[i].group->wal.tail_index != 0) {
            return true;
        }
    }
    return false;
}

uint64_t rguard__shared_next(const struct rguard_shared *s, uint64_t after)
{
    size_t i = after < UINT64_MAX ? position(s, after + 1) : s->n;
    return i < s->n ? s->groups[i].id : 0;
}

void *rguard__group_log_owner(const struct rguard_shared *s, uint64_t id)
{
    const struct group_log *l = rguard__group_log_find(s, id);
    return l != NULL ? l->owner : NULL;
}

struct group_log *rguard__group_log_get(struct rguard_shared *s, uint64_t id)
{
    struct group_log *l = rguard__group_log_find(s, id);
    if (l != NULL) {
        return l;
    }
    struct group_ref *groups = grow_array(s->groups, s->n, &s->capacity, sizeof *groups);
    if (groups == NULL) {
        return NULL;
    }
    s->groups = groups;
    l = malloc(sizeof *l);
    if (l == NULL) {
        return NULL;
    }
    *l = (struct group_log){.wal = {.group_ops = &ops,
                                    .disk = s->shared_log->disk,
                                    .shared_log = s->shared_log,
                                    .damage = &s->no_faults},
                            .shared = s,
                            .id = id};
    STAILQ_INIT(&l->done);
    size_t i = position(s, id);
    memmove(&groups[i + 1], &groups[i], (s->n++ - i) * sizeof *groups);
    groups[i] = (struct group_ref){id, l};
    s->live += cost_of(sizeof(struct group_state));
    return l;
}

void rguard__group_log_remove(struct group_log *l)
{
    struct rguard_shared *s = l->shared;
    size_t i = position(s, l->id);
    RGUARD_TEST_ASSERT(STAILQ_EMPTY(&l->done));
    RGUARD_ASSERT(i < s->n && s->groups[i].group == l);
    memmove(&s->groups[i], &s->groups[i + 1], (--s->n - i) * sizeof *s->groups);
    s->live -= cost_of(sizeof(struct group_state));
    rguard__group_log_keep(l, 0, 0);
    free(l->entries);
    free(l);
}

void rguard__group_log_keep(struct group_log *l, uint64_t base, uint64_t last)
{
    RGUARD_ASSERT(base <= last);
    size_t kept = 0;
    for (size_t i = 0; l->entries != NULL && i < count_of(l); i++) {
        uint64_t index = l->wal.base_index + 1 + i;
        if (index > base && index <= last) {
            l->entries[kept++] = l->entries[i];
        } else {
            l->shared->live -= cost_of(l->entries[i].len);
            l->n_lost -= l->entries[i].lost;
            free(l->entries[i].loaded);
        }
    }
    l->wal.base_index = base;
    l->wal.tail_index = last;
    l->wal.tail_term = kept > 0 ? l->entries[kept - 1].term : l->wal.base_term;
}

void rguard__group_log_unload(struct group_log *l)
{
    for (size_t i = 0; l->loaded && i < count_of(l); i++) {
        free(l->entries[i].loaded);
        l->entries[i].loaded = NULL;
    }
    l->loaded = false;
}
