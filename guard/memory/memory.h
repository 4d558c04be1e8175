/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_MEMORY_H
#define RGUARD_GUARD_MEMORY_H

/* memory: arenas, the slots in them, and all that keeps watch over an arena between windows: magic
 * words, seals, audit, scrub and images.
 *
 * Of a window this room knows only whether one holds an arena. It never looks into one, and never
 * ends one. */
#include "guard/memory/slots.h"
#include "guard/violation/violation.h"

#pragma GCC visibility push(hidden)

/* ---- arena.c --------------------------------------------------------------------------------- */

/* Once a process, rguard__process_init() included. 0 or -errno. */
int rguard__memory_init(void);

/* What no abort takes back may not be done now: to an arena that some window holds, nor to any
 * other by a thread that is in one. */
static inline bool rguard__in_window(const rguard_arena *a)
{
    return a->window != NULL || rguard__thread.window != NULL;
}

/* ---- arena_table.c: which arena has an address ----------------------------------------------- */

/* Alias arenas have a second view of their body, the writable one. */
enum rguard__view { RGUARD__PUBLIC = 0, RGUARD__HIDDEN = 1 };

/* The arena that owns @address, or NULL. Whoever may use the address may ask: no other arena's
 * memory is looked at. Signal-safe. */
rguard_arena *rguard__arena_at(uintptr_t address, enum rguard__view view);

/* The arena with @id, 1 .. RGUARD__ARENAS, or NULL. Only while the process has one thread. */
rguard_arena *rguard__arena_by_id(uint32_t id);

/* 0 or -ENOMEM. */
int rguard__table_init(void);

/* Gives @a its id. 0 or RGUARD_EBUSY. */
int rguard__table_add(rguard_arena *a);
void rguard__table_remove(const rguard_arena *a);
void rguard__table_remove_hidden(const rguard_arena *a);

/* ---- owner.c: what a violation says about an address ----------------------------------------- */

/* Fills @v for something that was found by looking, with the backtrace from @pc on. @a may be
 * NULL. */
void rguard__violation_init(struct rguard_violation *v, uint32_t kind, uint32_t class_,
                            const rguard_arena *a, uintptr_t address, uintptr_t pc);

/* The same for what an audit has @found. */
void rguard__violation_undeclared(struct rguard_violation *v, const rguard_arena *a,
                                  const struct rguard__undeclared *found, uintptr_t pc);

/* Adds the arena of @v->address, and who allocated and freed the slot on @page. Signal-safe. */
void rguard__name_arena(struct rguard_violation *v, const rguard_arena *a);
void rguard__slot_history(const rguard_arena *a, size_t page, struct rguard_violation *v);

/* Remembers who allocates or frees the guarded slot at @obj; nothing to do for other slots. */
void rguard__slot_trace(const rguard_arena *a, const void *obj, int which, uintptr_t pc);

/* ---- check.c: magic words -------------------------------------------------------------------- */

void rguard__write_magic(rguard_arena *a);

/* Are the two that touch the body whole? */
RGUARD__RAW static inline bool rguard__magic_intact(const rguard_arena *a)
{
    return ((*a->header_word ^ a->header_magic) | (*a->footer_word ^ a->footer_magic)) == 0;
}

/* ---- seal.c; an int is 0 or -errno ----------------------------------------------------------- */

/* Where a facility is missing a->seal says what is in effect instead: MPROTECT for ALIAS and PKEY,
 * CANARY for AUDIT. 0 or -ENOMEM. */
int rguard__seal_make(rguard_arena *a, int wanted);
int rguard__seal_first(rguard_arena *a); /* after the magic words were written */
void rguard__seal_free(rguard_arena *a);
void rguard__seal_forked(rguard_arena *a);

/* One bracket in which @a is writable; they nest. */
int rguard__seal_open(rguard_arena *a);
int rguard__seal_close(rguard_arena *a);

/* The bracket of a window. @new_batch: all windows before it have been audited. */
int rguard__seal_open_window(rguard_arena *a, bool new_batch);
void rguard__seal_close_window(rguard_arena *a);

/* Sets the protection of the view that stores go through, inside a bracket. */
int rguard__seal_stores(const rguard_arena *a, int prot);

/* Lets this thread read @a, also when it is older than the arena's protection key. */
void rguard__seal_read(const rguard_arena *a);

/* Whole pages of the body: zero again, no guards. */
int rguard__seal_discard(rguard_arena *a, uint8_t *from, size_t bytes);

/* The same for all spans from page @keep on, hidden ones included. */
int rguard__seal_discard_spans(rguard_arena *a, uint32_t keep);

/* Read-only at the moment? */
static inline bool rguard__sealed(const rguard_arena *a)
{
    return a->unsealed == 0 && (a->seal == RGUARD_SEAL_MPROTECT || a->seal == RGUARD_SEAL_PKEY);
}

/* ---- audit.c; an int is 0 or -errno ---------------------------------------------------------- */

/* Makes @a known to the kernel. */
int rguard__audit_attach(rguard_arena *a);

/* Has it watch every page that is in use. */
int rguard__audit_open(rguard_arena *a);

/* A batch of windows begins: only what they declare explains what they write. 0 or -errno. */
int rguard__audit_begin(rguard_arena *a);

/* Ends the period: what was written in it against what was declared. */
int rguard__audit_scan(rguard_arena *a, struct rguard__undeclared *found);

/* A bracket of the program begins or ends: what it wrote itself was meant, what windows wrote is
 * kept for the next audit. */
int rguard__audit_boundary(rguard_arena *a);

/* Pages were given fresh contents by the kernel. */
void rguard__audit_cleared(rguard_arena *a, const uint8_t *p, size_t len);

/* ---- scrub.c, image.c ------------------------------------------------------------------------ */

void rguard__scrub_free(rguard_arena *a);
uint64_t rguard__scrub_age(const rguard_arena *a);

/* The copied pages, for tests that damage them. */
uint8_t *rguard__image_shadow(const rguard_image *i);

#pragma GCC visibility pop

#endif
