/* SPDX-License-Identifier: Apache-2.0 */
/* The lanes in memory: by id, and where their records are. */
#include "wal/log/array.h"
#include "wal/shared/lanes.h"

#include <string.h>

/* Of the first lane whose id is at least @id. */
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
    rguard__lane_keep(l, 0, 0);
    free(l->places);
    free(l);
}

void rguard__lane_keep(struct lane *l, uint64_t base, uint64_t last)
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
