/* SPDX-License-Identifier: Apache-2.0 */
/* An engine may keep its state in arenas (guard.h), or have rollback(). Its entries are then applied in
 * a window, which catches a memory fault and can undo the entry. For any other engine the window is
 * NULL and there are no images, so the functions here that check, open or close do nothing.
 *
 *     arenas.c   the window, the checks of the arenas, and writes without rguard_touch()
 *     images.c   in-memory copies of the arenas
 *     reload.c   the replay of the log, when the state is rebuilt within the process
 *
 * replica/rewind/ decides what follows a fault that a window has caught. */
#ifndef RGUARD_RAFTLOG_APPLY_ARENAS_H
#define RGUARD_RAFTLOG_APPLY_ARENAS_H

#include "raftlog/apply/apply.h"

struct rguard__diagnosis;

/* These figures sum up all arenas of an engine. */
struct rguard_memory_use
{
    uint64_t live_bytes;
    /* This is the oldest scrub_age_ns of any arena, or UINT64_MAX if there is no arena. */
    uint64_t scrub_age_ns;
};

/* Returns true if the engine has arenas or rollback(), and so is called inside a window. */
static inline bool rguard__has_window(const struct rguard_apply *ap)
{
    return ap->window != NULL;
}

/* ---- arenas.c -------------------------------------------------------------------------------- */

/* Creates the window, and checks that the engine's flags go with its arenas. After an error @errmsg has
 * the reason, and rguard__arenas_close() is still needed. */
int rguard__arenas_open(struct rguard_apply *ap, char *errmsg, size_t cap);
/* Destroys the window. */
void rguard__arenas_close(struct rguard_apply *ap);
/* Says whether the signal handler may end the window after a fault, so that rguard__apply() returns. If it
 * may not, the fault ends or restarts the process. */
void rguard__window_allow_jumps(struct rguard_apply *ap, bool allows);
/* Returns what the window has found out about the violation @v, or NULL if it has not caught that. */
const struct rguard__diagnosis *rguard__window_diagnosis(const struct rguard_apply *ap,
                                                         const struct rguard_violation *v);
/* Returns true if rebuilding the state (a reload) can cure the violation @v, because the damage is
 * confined to the engine's state. */
bool rguard__reload_helps(const struct rguard_violation *v);
/* Returns false if the engine writes to its arenas without ever calling rguard_touch(), so that neither an
 * undo log nor a copy of an arena is of use. It is true for an engine without arenas. */
bool rguard__declares(const struct rguard_apply *ap);
/* Has @engine apply ap->command inside the window. A retry after a rollback, and an entry that is
 * suspected of undeclared writes, run with every store trapped and checked. */
int rguard__run_window(struct rguard_apply *ap, int (*engine)(struct rguard_apply *ap),
                       struct rguard_violation *v);
/* After a failed apply was undone from the undo log (a rewind), returns a text that says why the
 * state may still differ from that before the entry, or NULL if it can be trusted. @digest is the
 * engine's digest after the rewind. */
const char *rguard__rewind_doubt(struct rguard_apply *ap, uint64_t digest);
/* Suspects the entries up to @last of undeclared writes: only a @few, or else many. */
void rguard__suspect_entries(struct rguard_apply *ap, uint64_t last, bool few);
/* Says whether the next apply is the retry of an entry after a rollback, which runs with every store trapped. */
void rguard__expect_retry(struct rguard_apply *ap, bool is_next);
/* Scrubs the next part of the engine's arena number @i, as rguard_replica_scrub() describes.
 * Returns 0, RGUARD_EVIOLATION, or another error of rguard_scrub_step(). */
int rguard__scrub(struct rguard_apply *ap, size_t i, size_t max_bytes, struct rguard_violation *v);
/* Checks every slot of the engine's arenas. Returns false, and fills @v, if it finds damage. */
bool rguard__arenas_intact(const struct rguard_apply *ap, struct rguard_violation *v);
/* Checks the next part of the arenas for the snapshot in ap->frozen. Returns false, and fills @v, if it
 * finds damage. */
bool rguard__arenas_check_part(struct rguard_apply *ap, struct rguard_violation *v);
/* Sums up the arenas. No worker may be loading a snapshot into them. */
struct rguard_memory_use rguard__arenas_use(const struct rguard_apply *ap);

/* ---- images.c -------------------------------------------------------------------------------- */

/* Creates an image, an in-memory copy, for each arena, if the options ask for images and the engine
 * has no transactions of its own. */
int rguard__images_open(struct rguard_apply *ap, char *errmsg, size_t cap);
/* Destroys the images. It does nothing if there are none. */
void rguard__images_close(struct rguard_apply *ap);
/* Copies some changed pages into the images, if new images are due. Returns 0, or RGUARD_EVIOLATION
 * if it has met damage in the arenas. */
int rguard__images_take(struct rguard_apply *ap, struct rguard_violation *v);
/* Marks the images as unusable, because the state has been replaced or they may share its
 * damage. */
void rguard__images_invalidate(struct rguard_apply *ap);
/* Copies the in-memory copies of the arenas (images) back. Returns 0 if the state is now that as of
 * entry *@index. After an error the arenas may hold anything. */
int rguard__images_restore(struct rguard_apply *ap, uint64_t *index);

/* ---- reload.c -------------------------------------------------------------------------------- */

/* Reads the entry @index from the log, and applies it again. The state must be that before it. */
int rguard__replay_entry(struct rguard_apply *ap, uint64_t index);
/* Forgets how the last replay has failed, because a reload begins at its source. */
void rguard__replay_begins(struct rguard_apply *ap);
/* Begins or ends the pause between two slices of a reload. In it the state is neither used nor replaced, as during
 * any load. */
void rguard__replay_pauses(struct rguard_apply *ap, bool is_paused);

#endif
