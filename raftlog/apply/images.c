/* SPDX-License-Identifier: Apache-2.0 */
/* Images of the engine's arenas (guard.h): where rung R2 begins if it can. That costs the pages that
 * differ and the entries since, instead of a whole snapshot and all that followed it.
 *
 * They are taken in steps, each followed by a pause that goes by the pages it has copied: about one percent of the loop's
 * time. Where pages change faster than that there is no image until the load eases, and a snapshot takes its place.
 *
 * Invariant: an image is used only when every arena has one of the same entry, all their pages pass
 * their checksums, and the engine's digest is what it was then. A state that comes from anywhere else (a
 * snapshot) makes them void: the engine's pointers into its arenas are of that state from then on.
 *
 * An image has what the arenas held, so it does not help a replica that differs from the others, nor one that
 * has read a wrong value (reload.c), and no more against what no check can see than the state itself. */
#include "raftlog/raftlog_internal.h"

#include <errno.h>
#include <stdlib.h>

#define STEP_PAGES   1024u /* of an arena */
#define PAGES_PER_MS 4u    /* of the pause */

int rguard__images_open(rguard_replica *rep)
{
    size_t n = rep->engine.n_arenas;
    if (rep->opt.image_every == 0 || n == 0) {
        return 0;
    }
    rep->images = calloc(n, sizeof(rguard_image *));
    int rv = rep->images == NULL ? -ENOMEM : 0;
    for (size_t i = 0; i < n && rv == 0; i++) {
        rv = rguard_image_create(rep->engine.arenas[i], &rep->images[i]);
    }
    if (rv != 0) {
        rguard__images_close(rep);
    }
    return rv;
}

void rguard__images_close(rguard_replica *rep)
{
    for (size_t i = 0; rep->images != NULL && i < rep->engine.n_arenas; i++) {
        rguard_image_destroy(rep->images[i]);
    }
    free(rep->images);
    rep->images = NULL;
    rep->image_index = 0;
}

void rguard__images_void(rguard_replica *rep)
{
    rep->image_index = 0;
    rep->image_next = 0;
}

static uint64_t digest(const rguard_replica *rep)
{
    return rep->engine.digest != NULL ? rep->engine.digest(rep->engine.user) : 0;
}

/* -EAGAIN: some arena has more. An engine that cannot restore a snapshot is never left without an image. */
static int step(rguard_replica *rep, uint64_t *pages)
{
    const size_t most = rep->engine.restore != NULL ? STEP_PAGES : SIZE_MAX;
    bool more = false;
    for (size_t i = 0; i < rep->engine.n_arenas; i++) {
        struct rguard_image_info info = {.size = sizeof info};
        int rv = rguard_image_step(rep->images[i], most, rep->raft->current_term,
                                   rep->raft->last_applied);
        if (rv != 0 && rv != -EAGAIN) {
            return rv;
        }
        (void)rguard_image_info(rep->images[i], &info);
        *pages += info.pages_taken;
        more = more || rv == -EAGAIN;
    }
    return more ? -EAGAIN : 0;
}

void rguard__images_take(rguard_replica *rep)
{
    uint64_t applied = rep->raft->last_applied, pages = 0;
    if (rep->images == NULL || rep->muted || rep->closing || applied == 0 ||
        applied < rep->image_next || rep->net->now_ms(rep->channel) < rep->image_pause_ms) {
        return;
    }
    int rv = step(rep, &pages);
    rep->image_index = rv == 0 ? applied : 0;
    rep->image_pause_ms = rep->net->now_ms(rep->channel) + pages / PAGES_PER_MS;
    if (rv == -EAGAIN) {
        return;
    }
    struct rguard_violation v = {.kind = RGUARD_V_UNDECLARED_WRITE,
                                 .class_ = RGUARD_CLASS_IMPRECISE};
    rep->image_next = applied + rep->opt.image_every;
    if (rv == 0) {
        rep->image_digest = digest(rep);
    } else if (rv == RGUARD_EVIOLATION || !rguard__arenas_intact(rep, &v)) {
        rguard__suspect(rep, &v);
    }
}

int rguard__images_restore(rguard_replica *rep, uint64_t *index)
{
    uint64_t at = rep->image_index;
    int rv = at == 0 || at > rep->raft->last_applied ? RGUARD_ESTATE : 0;
    for (size_t i = 0; i < rep->engine.n_arenas && rv == 0; i++) {
        rv = rguard_image_restore(rep->images[i], RGUARD_IMAGE_ALL);
    }
    if (rv == 0 && digest(rep) != rep->image_digest) {
        rv = RGUARD_ECHECKSUM;
    }
    if (rv == 0) {
        *index = at;
    }
    return rv;
}
