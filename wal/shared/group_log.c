/* SPDX-License-Identifier: Apache-2.0 */
/* Implements the calls of wal.h for a group log, by writing ENTRY and STATE records to the shared
 * log. The module log has already checked their arguments.
 *
 * Invariant: a group log has an entry_ref for each index from its base to its tail, and the shared
 * log's `live` counts every one of them. */
#include "wal/log/array.h"
#include "wal/shared/shared.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>

static struct lane *lane_of(rguard_wal *w)
{
    return (struct lane *)w;
}

static int reserve(struct lane *l, size_t n)
{
    if (n <= l->capacity) {
        return 0;
    }
    struct place *places = reallocarray(l->places, n + n / 2, sizeof *places);
    if (places == NULL) {
        return -ENOMEM;
    }
    l->places = places;
    l->capacity = n + n / 2;
    return 0;
}

static void add_entry(struct write *w, const struct rguard_wal_record *r)
{
    struct lane *l = w->lane;
    const struct lane_entry e = {l->id, r->index, r->term, r->type,
                                 rguard_crc32c(0, r->data, r->len)};
    void *data = mempcpy(rguard__write_add(w, LANE_ENTRY, sizeof e + r->len), &e, sizeof e);
    if (r->len > 0) {
        memcpy(data, r->data, r->len);
    }
    l->places[places_of(l)] = (struct place){w->last, r->term, r->type, r->len, e.crc, NULL};
    l->wal.tail_index = r->index;
    l->wal.tail_term = r->term;
    l->shared->live += cost_of(r->len);
}

static int lane_append(rguard_wal *wal, const struct rguard_wal_record *records, size_t n,
                       rguard_wal_append_cb cb, void *user)
{
    struct lane *l = lane_of(wal);
    size_t bytes = n * sizeof(struct lane_entry);
    for (size_t i = 0; i < n; i++) {
        bytes += records[i].len;
    }
    struct write *w = reserve(l, places_of(l) + n) == 0 ? rguard__write_new(l, n, bytes) : NULL;
    if (w == NULL) {
        return -ENOMEM;
    }
    for (size_t i = 0; i < n; i++) {
        add_entry(w, &records[i]);
    }
    w->cb = cb;
    w->user = user;
    l->appended = w->last;
    return rguard__write_begin(w);
}

static int lane_process(rguard_wal *wal)
{
    struct lane *l = lane_of(wal);
    rguard__lane_unload(l);
    for (struct write *w; (w = STAILQ_FIRST(&l->done)) != NULL; free(w)) {
        STAILQ_REMOVE_HEAD(&l->done, link);
        wal->delivering++;
        w->cb(w->user, w->status);
        wal->delivering--;
    }
    return wal->poisoned != 0 ? RGUARD_EPOISONED : 0;
}

static int lane_flush(rguard_wal *wal)
{
    struct lane *l = lane_of(wal);
    if (l->appended > l->shared->durable || l->state_at > l->shared->durable) {
        (void)rguard__shared_flush(l->shared); /* A failure poisons the group log. */
    }
    return lane_process(wal);
}

static void keep_range(struct lane *l, uint64_t base, uint64_t last);

static int lane_keep(rguard_wal *wal, uint64_t base, uint64_t last)
{
    const struct place *p = place_in(lane_of(wal), base);
    wal->base_term = p != NULL ? p->term : wal->base_term;
    keep_range(lane_of(wal), base, last);
    return rguard__write_state(lane_of(wal));
}

static int lane_reset(rguard_wal *wal, uint64_t index, uint64_t term)
{
    wal->base_term = term;
    keep_range(lane_of(wal), index, index);
    int rc = rguard__write_state(lane_of(wal));
    return rc != 0 ? rc : lane_flush(wal);
}

static int lane_stat(const rguard_wal *wal, uint64_t index, struct rguard_wal_record *out)
{
    const struct lane *l = (const struct lane *)wal;
    const struct place *p = place_in(l, index);
    if (p == NULL || p->at > l->shared->durable) {
        return -ENOENT;
    }
    *out = (struct rguard_wal_record){
        .index = index, .term = p->term, .type = p->type, .len = p->len, .crc = p->crc};
    return 0;
}

static int lane_read(rguard_wal *wal, uint64_t index, void *buf)
{
    const struct place *p = place_in(lane_of(wal), index);
    struct trunk_record r;
    if (p->loaded != NULL) {
        memcpy(buf, p->loaded, p->len);
        return 0;
    }
    int rc = rguard__trunk_read(lane_of(wal)->shared, p->at, &r);
    if (rc == 0) {
        memcpy(buf, r.bytes + sizeof r.entry, p->len);
    }
    return rc;
}

/* A new cluster id is flushed at once. Replies to clients depend on it, and unlike messages to
 * peers they are not held back until the write is durable. */
static int lane_meta_write(rguard_wal *wal, const struct wal_meta *next)
{
    struct lane *l = lane_of(wal);
    bool named = next->cluster != wal->meta.cluster;
    wal->meta = *next;
    int rc = rguard__write_state(l);
    l->promised = l->state_at;
    return rc == 0 && named ? rguard__shared_flush(l->shared) : rc;
}

static int lane_close(rguard_wal *wal)
{
    int rc = lane_flush(wal);
    lane_of(wal)->owner = NULL;
    return rc;
}

int rguard__lane_open(struct rguard_shared *s, uint64_t id, void *owner, rguard_wal **out)
{
    static const struct wal_lane_ops ops = {.append = lane_append,
                                            .process = lane_process,
                                            .flush = lane_flush,
                                            .keep = lane_keep,
                                            .reset = lane_reset,
                                            .stat = lane_stat,
                                            .read = lane_read,
                                            .meta_write = lane_meta_write,
                                            .close = lane_close};
    struct lane *l = rguard__lane_get(s, id);
    if (l == NULL || l->owner != NULL) {
        return l == NULL ? -ENOMEM : RGUARD_ELOCKED;
    }
    int rc = l->state_at == 0 ? rguard__write_state(l) : s->failed;
    if (rc != 0) {
        return rc;
    }
    l->owner = owner;
    l->wal.lane = &ops;
    l->wal.closing = false;
    l->wal.options.max_record_bytes = s->trunk->options.max_record_bytes - RGUARD_LANE_OVERHEAD;
    *out = &l->wal;
    return 0;
}

uint64_t rguard__lane_promised(const rguard_wal *lane)
{
    return ((const struct lane *)lane)->promised;
}

int rguard__lane_delete(struct rguard_shared *s, uint64_t id)
{
    struct lane *l = rguard__lane_find(s, id);
    if (l == NULL || l->owner != NULL) {
        return l == NULL ? 0 : RGUARD_ELOCKED;
    }
    struct write *w = rguard__write_new(l, 1, sizeof id);
    if (w == NULL) {
        return -ENOMEM;
    }
    memcpy(rguard__write_add(w, LANE_DELETE, sizeof id), &id, sizeof id);
    int rc = rguard__write_begin(w);
    rc = rc != 0 ? rc : rguard__shared_flush(s);
    if (rc == 0) {
        rguard__lane_remove(l);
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
        if (s->lanes[middle].id < id) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

struct lane *rguard__lane_find(const struct rguard_shared *s, uint64_t id)
{
    size_t i = position(s, id);
    return i < s->n && s->lanes[i].id == id ? s->lanes[i].lane : NULL;
}

uint64_t rguard__shared_next(const struct rguard_shared *s, uint64_t after)
{
    size_t i = after < UINT64_MAX ? position(s, after + 1) : s->n;
    return i < s->n ? s->lanes[i].id : 0;
}

void *rguard__lane_owner(const struct rguard_shared *s, uint64_t id)
{
    const struct lane *l = rguard__lane_find(s, id);
    return l != NULL ? l->owner : NULL;
}

struct lane *rguard__lane_get(struct rguard_shared *s, uint64_t id)
{
    struct lane *l = rguard__lane_find(s, id);
    if (l != NULL) {
        return l;
    }
    struct lane_ref *lanes = room_for_one(s->lanes, s->n, &s->capacity, sizeof *lanes);
    if (lanes == NULL) {
        return NULL;
    }
    s->lanes = lanes;
    l = malloc(sizeof *l);
    if (l == NULL) {
        return NULL;
    }
    *l = (struct lane){.wal = {.disk = s->trunk->disk, .trunk = s->trunk}, .shared = s, .id = id};
    STAILQ_INIT(&l->done);
    size_t i = position(s, id);
    memmove(&lanes[i + 1], &lanes[i], (s->n++ - i) * sizeof *lanes);
    lanes[i] = (struct lane_ref){id, l};
    s->live += cost_of(sizeof(struct lane_state));
    return l;
}

void rguard__lane_remove(struct lane *l)
{
    struct rguard_shared *s = l->shared;
    size_t i = position(s, l->id);
    memmove(&s->lanes[i], &s->lanes[i + 1], (--s->n - i) * sizeof *s->lanes);
    s->live -= cost_of(sizeof(struct lane_state));
    keep_range(l, 0, 0);
    free(l->places);
    free(l);
}

/* Makes @l hold the records from @base + 1 to @last, in memory. They must be among those that it
 * has, or none. */
static void keep_range(struct lane *l, uint64_t base, uint64_t last)
{
    size_t kept = 0;
    for (size_t i = 0; l->places != NULL && i < places_of(l); i++) {
        uint64_t index = l->wal.base_index + 1 + i;
        if (index > base && index <= last) {
            l->places[kept++] = l->places[i];
        } else {
            l->shared->live -= cost_of(l->places[i].len);
            free(l->places[i].loaded);
        }
    }
    l->wal.base_index = base;
    l->wal.tail_index = last;
    l->wal.tail_term = kept > 0 ? l->places[kept - 1].term : l->wal.base_term;
}

void rguard__lane_unload(struct lane *l)
{
    for (size_t i = 0; l->loaded && i < places_of(l); i++) {
        free(l->places[i].loaded);
        l->places[i].loaded = NULL;
    }
    l->loaded = false;
}
