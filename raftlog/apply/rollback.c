/* SPDX-License-Identifier: Apache-2.0 */
/* A reload rebuilds the engine's state, and uses nothing of what is in the arenas:
 *
 *     an image (below)           ->  the entries up to last_applied  ->  the state of last_applied
 *     or else a snapshot             (read from disk, checked, each in a window)
 *
 * It cures damage that the undo log knows nothing of (class IMPRECISE). It does not rebuild
 * libraft's memory or the library's, so a fault that may have hit those ends the process.
 *
 * Invariant: a state goes into use only when every entry up to last_applied was applied to a valid
 * image or snapshot. */
#include "guard/support/testing.h"
#include "raftlog/apply/apply.h"

#include <errno.h>
#include <stdlib.h>

struct entry
{
    struct rguard_wal_record rec;
    void *buf;
};

/* After a wild address, a stack overflow, a signal or a report by ASan, the engine may have written
 * anywhere in the process. */
bool rguard__reload_helps(const struct rguard_violation *v)
{
    return v->class_ <= RGUARD_CLASS_IMPRECISE && v->kind != RGUARD_V_WILD &&
           v->kind != RGUARD_V_SIGNAL && v->kind != RGUARD_V_STACK_OVERFLOW &&
           v->kind != RGUARD_V_ASAN;
}

/* Reads entry @index from the log on disk. A leader may have applied an entry that only the others
 * have stored so far. Such an entry is taken from libraft's memory, where its checksum protects
 * it. */
static int read_entry(struct rguard_apply *ap, uint64_t index, struct entry *e)
{
    int rv = rguard_wal_stat(ap->node->wal, index, &e->rec);
    const struct raft_entry *m = rguard__log_entry(ap->raft, index);
    if (rv == -ENOENT && m != NULL && index > rguard__stored(ap->raft)) {
        e->rec = (struct rguard_wal_record){.index = index,
                                            .term = m->term,
                                            .type = m->type,
                                            .len = (uint32_t)m->buf.len,
                                            .data = m->buf.base};
        return 0;
    }
    if (rv != 0 || e->rec.type != RAFT_COMMAND) {
        return rv;
    }
    e->buf = malloc(e->rec.len);
    if (e->buf == NULL && e->rec.len > 0) {
        return -ENOMEM;
    }
    rv = rguard_wal_read(ap->node->wal, index, &e->rec, e->buf, e->rec.len);
    e->rec.data = e->buf;
    return rv;
}

int rguard__replay_entry(struct rguard_apply *ap, uint64_t index)
{
    struct entry e = {.buf = NULL};
    int rv = read_entry(ap, index, &e);
    if (rv == 0 && e.rec.type == RAFT_COMMAND && !RGUARD_TEST_OFF("replay")) {
        struct rguard_command c = {e.rec.term, index, {(void *)(uintptr_t)e.rec.data, e.rec.len}};
        rv = rguard__apply_again(ap, &c);
    }
    free(e.buf);
    return rv;
}

/* ---- images ---------------------------------------------------------------------------------- */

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

/* One step of taking images copies at most this many pages of each arena. */
#define STEP_PAGES 1024u
/* After a step of taking images, the next waits one millisecond for every so many pages copied. */
#define PAGES_PER_MS 4u

int rguard__images_open(struct rguard_apply *ap)
{
    size_t n = ap->engine.n_arenas;
    if (ap->node->opt.image_every == 0 || n == 0 || ap->engine.commit != NULL ||
        ap->engine.rollback != NULL) {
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
    }
    return rv;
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

int rguard__images_take(struct rguard_apply *ap, struct rguard_violation *v)
{
    uint64_t applied = rguard__applied(ap->raft), pages = 0;
    if (ap->images.each == NULL ||
        !rguard__may(ap->node, RGUARD_MAY_APPLY | RGUARD_MAY_BEGIN | RGUARD_MAY_INSPECT) ||
        applied == 0 || ap->node->engine_waits_at != 0 || applied < ap->images.next ||
        rguard__timeout_runs(&ap->images.pause, rguard__now(ap->node)) || !rguard__declares(ap)) {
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
