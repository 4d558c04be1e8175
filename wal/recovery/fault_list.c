/* SPDX-License-Identifier: Apache-2.0 */
/* The list of faults, and what the owner of the log is told of it.
 *
 * Invariant: a fault keeps its number, by which the index knows it. One that is mended stays in
 * the list, unseen, until all are. */
#include "wal/recovery/recovery.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

int rguard_wal_faults(const rguard_wal *w, struct rguard_wal_fault *out, size_t cap, size_t *n)
{
    size_t found = 0;
    for (size_t i = 0; i < w->damage->faults.n; i++) {
        const struct wal_fault *f = &w->damage->faults.v[i];
        if (f->whole) {
            continue;
        }
        if (found < cap && out != NULL) {
            /* The caller's structs may be of another release: all are as long as the first says. */
            size_t stride = out[0].size == 0 ? sizeof f->pub : out[0].size;
            size_t size = stride < sizeof f->pub ? stride : sizeof f->pub;
            char *to = (char *)out + found * stride;
            memcpy(to, &f->pub, size);
            memcpy(to, &size, sizeof size);
        }
        found++;
    }
    *n = found;
    return 0;
}

int rguard_wal_fault_record(const rguard_wal *w, uint64_t index, struct rguard_wal_record *out)
{
    struct wal_fault *f;
    const struct wal_lost_record *r = rguard__wal_fault_find(&w->damage->faults, index, &f);
    if (r == NULL || !r->known) {
        return -ENOENT;
    }
    *out = r->id;
    out->data = NULL;
    return 0;
}

uint32_t rguard__wal_fault_push(struct wal_fault_list *l, const struct wal_fault *f)
{
    struct wal_fault *v = room_for_one(l->v, l->n, &l->capacity, sizeof *v);
    if (v == NULL) {
        return 0;
    }
    l->v = v;
    l->v[l->n] = *f;
    struct rguard_wal_fault *pub = &l->v[l->n].pub;
    pub->size = sizeof *pub;
    if (f->segment.sequence != 0) {
        rguard__wal_segment_name(f->segment.sequence, pub->file);
    }
    return (uint32_t)++l->n;
}

struct wal_lost_record *rguard__wal_fault_find(const struct wal_fault_list *l, uint64_t index,
                                               struct wal_fault **fault)
{
    for (size_t i = 0; i < l->n; i++) {
        struct wal_fault *f = &l->v[i];
        for (size_t k = 0; k < f->n && !f->whole; k++) {
            if (f->records[k].id.index == index && f->records[k].needed) {
                *fault = f;
                return &f->records[k];
            }
        }
    }
    return NULL;
}

void rguard__wal_fault_narrow(struct wal_fault *f)
{
    if (f->tail) {
        return; /* nobody knows how far it went */
    }
    f->pub.first_index = f->pub.last_index = 0;
    for (size_t i = 0; i < f->n; i++) {
        const struct wal_lost_record *r = &f->records[i];
        if (r->needed) {
            f->pub.first_index = f->pub.first_index == 0 ? r->id.index : f->pub.first_index;
            f->pub.last_index = r->id.index;
            f->pub.term = r->id.term;
        }
    }
}

void rguard__wal_fault_text(struct wal_fault *f)
{
    static const char *const kinds[] = {"?",
                                        "payload damaged",
                                        "header or record table damaged",
                                        "nothing is left of the batches that were here",
                                        "the device cannot read it",
                                        "a batch of another place lies here"};
    char range[64] = "no record is missing";
    if (f->pub.first_index != 0) {
        rguard__wal_range(f->pub.first_index, f->pub.last_index, range, sizeof range);
    }
    (void)snprintf(f->pub.text, sizeof f->pub.text, "%s: %s%s", kinds[f->pub.kind], range,
                   is_beyond_repair(f) ? "; its file or place is gone" : "");
}

void rguard__wal_faults_free(struct wal_fault_list *l)
{
    for (size_t i = 0; i < l->n; i++) {
        for (size_t k = 0; k < l->v[i].n; k++) {
            free((void *)(uintptr_t)l->v[i].records[k].id.data);
        }
        free(l->v[i].records);
    }
    free(l->v);
    memset(l, 0, sizeof *l);
}
