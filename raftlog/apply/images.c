/* SPDX-License-Identifier: Apache-2.0 */
/* Images are copies of the engine's arenas (guard.h), and a reload starts from them if it can. That
 * costs the pages that differ and the entries since, instead of a whole snapshot and all entries
 * after it.
 *
 * Images are taken in steps. Each step is followed by a pause in proportion to the pages copied, so
 * that they take about one percent of the loop's time. If pages change faster than that, there is
 * no image until the load eases, and a reload uses a snapshot.
 *
 * Invariant: images are used only if every arena has one of the same entry, all their pages pass
 * their checksums, and the engine's digest is what it was then. Loading a snapshot invalidates
 * them, because the engine's pointers into its arenas belong to the new state from then on.
 *
 * An image has what the arenas held. So it does not help a replica that has diverged or has read a
 * wrong value, and it shares any damage that no check can see. */
#include "guard/support/testing.h"
#include "raftlog/apply/arenas.h"

#include <errno.h>
#include <stdlib.h>

/* One step of taking images copies at most this many pages of each arena. */
#define STEP_PAGES 1024u
/* After a step of taking images, the next waits one millisecond for every so many pages copied. */
#define PAGES_PER_MS 4u

int rguard__images_open(struct rguard_apply *ap, char *errmsg, size_t cap)
{
    size_t n = ap->engine.n_arenas;
    if (ap->node->opt.image_every == 0 || n == 0) {
        return 0;
    }
    /* An image has only the arenas, so it cannot take back what the engine's own transactions have changed. */
    if (ap->engine.commit != NULL || ap->engine.rollback != NULL) {
        return 0;
    }
    if (!rguard__declares(ap)) {
        rguard__say(ap->node, RGUARD_LOG_WARN,
                    "image_every is ignored: images need an engine that declares its writes");
        return 0;
    }
    ap->images.each = calloc(n, sizeof(rguard_image *));
    int rv = ap->images.each == NULL ? -ENOMEM : 0;
    for (size_t i = 0; i < n && rv == 0; i++) {
        rv = rguard_image_create(ap->engine.arenas[i], &ap->images.each[i]);
    }
    if (rv != 0) {
        rguard__images_close(ap);
        return rguard__fail(errmsg, cap, rv, "images of the engine's arenas: %s",
                            rguard_strerror(rv));
    }
    return 0;
}

void rguard__images_close(struct rguard_apply *ap)
{
    for (size_t i = 0; ap->images.each != NULL && i < ap->engine.n_arenas; i++) {
        rguard_image_destroy(ap->images.each[i]);
    }
    free(ap->images.each);
    ap->images.each = NULL;
    ap->images.index = 0;
}

void rguard__images_invalidate(struct rguard_apply *ap)
{
    ap->images.index = 0;
    ap->images.next = 0;
}

/* Copies changed pages and adds their number to *@pages. Returns -EAGAIN if some arena has more.
 * For an engine that cannot load a snapshot it copies all at once, so that there is always an
 * image. */
static int step(struct rguard_apply *ap, uint64_t *pages)
{
    const size_t most = rguard__can_load(ap) ? STEP_PAGES : SIZE_MAX;
    bool more = false;
    RGUARD_ASSERT(ap->images.each != NULL);
    for (size_t i = 0; i < ap->engine.n_arenas; i++) {
        struct rguard_image_info info = {.size = sizeof info};
        int rv = rguard_image_step(ap->images.each[i], most, rguard__term(ap->raft),
                                   rguard__applied(ap->raft));
        if (rv != 0 && rv != -EAGAIN) {
            return rv;
        }
        (void)rguard_image_info(ap->images.each[i], &info);
        *pages += info.pages_taken;
        more = more || rv == -EAGAIN;
    }
    return more ? -EAGAIN : rguard__sessions_image(ap);
}

/* Tells whether a step towards images of the entry @applied is to be made now. */
static bool step_is_due(const struct rguard_apply *ap, uint64_t applied)
{
    if (!rguard__may(ap->node, RGUARD_MAY_APPLY | RGUARD_MAY_BEGIN | RGUARD_MAY_INSPECT)) {
        return false;
    }
    /* The index 0 stands for images that are not usable. */
    if (applied == 0) {
        return false;
    }
    /* An engine that is behind libraft does not have the state at last_applied. */
    if (ap->node->engine_waits_at != 0) {
        return false;
    }
    if (applied < ap->images.next ||
        rguard__timeout_runs(&ap->images.pause, rguard__now(ap->node))) {
        return false;
    }
    /* An image gets only declared writes, and the engine may have shown since the start that it declares none. */
    return rguard__declares(ap);
}

int rguard__images_take(struct rguard_apply *ap, struct rguard_violation *v)
{
    uint64_t applied = rguard__applied(ap->raft), pages = 0;
    if (ap->images.each == NULL || !step_is_due(ap, applied)) {
        return 0;
    }
    int rv = step(ap, &pages);
    ap->images.index = rv == 0 ? applied : 0;
    rguard__timeout_start(&ap->images.pause, rguard__now(ap->node), pages / PAGES_PER_MS);
    if (rv == -EAGAIN) {
        return 0;
    }
    ap->images.next = applied + ap->node->opt.image_every;
    if (rv == 0) {
        ap->images.digest = rguard__engine_digest(ap);
        return 0;
    }
    *v = (struct rguard_violation){.kind = RGUARD_V_UNDECLARED_WRITE,
                                   .class_ = RGUARD_CLASS_IMPRECISE};
    return rv == RGUARD_EVIOLATION || !rguard__arenas_intact(ap, v) ? RGUARD_EVIOLATION : 0;
}

/* Returns true if the images can be trusted. They have only the writes that were declared with
 * rguard_touch(). If a page has changed in another way, that may have been a real write, which
 * restoring the image would lose. */
static bool complete(const struct rguard_apply *ap)
{
    bool all = !ap->undeclared.caught_in_retry && rguard__declares(ap);
    for (size_t i = 0; i < ap->engine.n_arenas && all; i++) {
        all = rguard_image_agrees(ap->images.each[i]);
    }
    return all || RGUARD_TEST_OFF("image_proof");
}

int rguard__images_restore(struct rguard_apply *ap, uint64_t *index)
{
    uint64_t at = ap->images.index;
    int rv = at == 0 || at > rguard__engine_index(ap->node, ap->raft) || !complete(ap)
                 ? RGUARD_ESTATE
                 : 0;
    for (size_t i = 0; i < ap->engine.n_arenas && rv == 0; i++) {
        rv = rguard_image_restore(ap->images.each[i], RGUARD_IMAGE_ALL);
    }
    if (rv == 0 && rguard__engine_digest(ap) != ap->images.digest) {
        rv = RGUARD_ECHECKSUM;
    }
    if (rv == 0) {
        rv = rguard__sessions_load(ap, ap->sessions.image.base, ap->sessions.image.len);
    }
    if (rv == 0) {
        *index = at;
    }
    return rv;
}
