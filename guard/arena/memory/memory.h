/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_MEMORY_H
#define RGUARD_GUARD_MEMORY_H

/* The memory module implements arenas, their slots, and everything that protects an arena between
 * windows: magic words, seals, the audit, the scrub and images.
 *
 * This module knows only whether a window holds an arena. It never reads a window's fields, and
 * never ends a window. */
#include "guard/arena/memory/slots.h"
#include "guard/violation/violation.h"

#pragma GCC visibility push(hidden)

/* ---- arena.c --------------------------------------------------------------------------------- */

/* Initializes the memory module once per process, after calling rguard__process_init(). Returns 0
 * or -errno. */
int rguard__memory_init(void);

/* Returns true if a window holds @a, or if the calling thread has any window open. Operations that
 * a window's rollback cannot undo are refused then. */
static inline bool rguard__in_window(const rguard_arena *a)
{
    return a->window != NULL || rguard__thread.window != NULL;
}

/* ---- arena_table.c: which arena has an address ----------------------------------------------- */

/* A view is a mapping of an arena's body. ALIAS arenas have a second, hidden one that is
 * writable. */
enum rguard__view { RGUARD__PUBLIC = 0, RGUARD__HIDDEN = 1 };

/* Returns the arena whose @view contains @address, guards included, or NULL. It reads only the
 * table, so other threads may destroy other arenas meanwhile. This is signal-safe. */
rguard_arena *rguard__arena_at(uintptr_t address, enum rguard__view view);

/* Returns the arena with @id, from 1 to RGUARD__ARENAS, or NULL. Call it only while the process has
 * a single thread. */
rguard_arena *rguard__arena_by_id(uint32_t id);

/* Maps the arena table. Returns 0 or -ENOMEM. */
int rguard__table_init(void);

/* Enters @a into the table and sets its id. Returns 0, or RGUARD_EBUSY if the table is full. */
int rguard__table_add(rguard_arena *a);

/* Removes @a from the table. */
void rguard__table_remove(const rguard_arena *a);

/* Removes from the table only the second, writable mapping that @a has under an ALIAS seal. The
 * child of a fork does not inherit it. */
void rguard__table_remove_hidden(const rguard_arena *a);

/* ---- owner.c: what a violation says about an address ----------------------------------------- */

/* Fills @v for a violation at @address in the arena @a that a check has found, without a signal.
 * The backtrace starts at @pc. @a may be NULL. */
void rguard__violation_init(struct rguard_violation *v, uint32_t kind, uint32_t class_,
                            const rguard_arena *a, uintptr_t address, uintptr_t pc);

/* Fills @v as an UNDECLARED_WRITE violation for the pages that an audit has @found. */
void rguard__violation_undeclared(struct rguard_violation *v, const rguard_arena *a,
                                  const struct rguard__undeclared *found, uintptr_t pc);

/* Fills in the id and the name of @a, and the offset of @v->address in it. This is signal-safe. */
void rguard__name_arena(struct rguard_violation *v, const rguard_arena *a);

/* Copies into @v who allocated and freed the slot on @page, if that was recorded. This is
 * signal-safe. */
void rguard__slot_history(const rguard_arena *a, size_t page, struct rguard_violation *v);

/* Records the thread and the backtrace that allocate or free (@which) the guarded slot at @obj. It
 * does nothing for other slots. */
void rguard__slot_trace(const rguard_arena *a, const void *obj, int which, uintptr_t pc);

/* ---- check.c: magic words -------------------------------------------------------------------- */

/* Fills the header page and the footer page of @a with magic words. */
void rguard__write_magic(rguard_arena *a);

/* Returns true if the two magic words that touch the body are intact. */
RGUARD__RAW static inline bool rguard__magic_intact(const rguard_arena *a)
{
    return ((*a->header_word ^ a->header_magic) | (*a->footer_word ^ a->footer_magic)) == 0;
}

/* ---- seal.c; functions of type int return 0 or -errno ---------------------------------------- */

/* Sets up the write protection @wanted (enum rguard_seal) for a new arena. If a facility is
 * missing, a->seal gets the fallback: MPROTECT for ALIAS and PKEY, CANARY for AUDIT. Returns 0 or
 * -ENOMEM. */
int rguard__seal_make(rguard_arena *a, int wanted);

/* Seals a new arena for the first time, after its magic words were written. */
int rguard__seal_first(rguard_arena *a);

/* Releases what the arena's seal holds: the writable mapping and its file, or the protection
 * key. */
void rguard__seal_free(rguard_arena *a);

/* In the child of a fork, seals @a again if a window had made it writable, and replaces an ALIAS
 * seal, whose memory is the parent's. */
void rguard__seal_forked(rguard_arena *a);

/* Makes @a writable until the matching rguard__seal_close(). Calls nest. */
int rguard__seal_open(rguard_arena *a);

/* Undoes one rguard__seal_open(). Undoing the outermost one protects @a from writes again. */
int rguard__seal_close(rguard_arena *a);

/* Makes @a writable for a window, until rguard__seal_close_window(). @new_batch says that all
 * earlier windows have been audited for undeclared writes, so a new audit period begins. */
int rguard__seal_open_window(rguard_arena *a, bool new_batch);

/* Ends the write access to @a that rguard__seal_open_window() gave. */
void rguard__seal_close_window(rguard_arena *a);

/* Sets the protection of the mapping of @a that stores go through to @prot (PROT_*). Call it only
 * between rguard__seal_open() and rguard__seal_close(). */
int rguard__seal_stores(const rguard_arena *a, int prot);

/* Lets this thread read @a, even if the thread is older than the arena's protection key. */
void rguard__seal_read(const rguard_arena *a);

/* Discards the whole pages [from, from + bytes) of the arena's body: afterwards they are zero, and
 * none is a guard page. */
int rguard__seal_discard(rguard_arena *a, uint8_t *from, size_t bytes);

/* Gives the memory of @n pages from page number @first on back to the system. They must be writable
 * and none a guard page; afterwards they are zero. */
void rguard__seal_give_back(rguard_arena *a, uint32_t first, uint32_t n);

/* Discards all pages in use from page number @keep on, including the inaccessible ones of freed
 * slots. */
int rguard__seal_discard_spans(rguard_arena *a, uint32_t keep);

/* Returns true if @a is read-only at the moment. */
static inline bool rguard__sealed(const rguard_arena *a)
{
    return a->unsealed == 0 && (a->seal == RGUARD_SEAL_MPROTECT || a->seal == RGUARD_SEAL_PKEY);
}

/* ---- audit.c; functions of type int return 0 or -errno --------------------------------------- */

/* Registers the body of @a with the process's userfaultfd. */
int rguard__audit_attach(rguard_arena *a);

/* Makes the kernel track writes to every page of @a that is in use. */
int rguard__audit_open(rguard_arena *a);

/* Starts an audit period: the windows from now until the next rguard__audit_scan(). Only what those
 * windows declare with rguard_touch() can justify what they write. */
int rguard__audit_begin(rguard_arena *a);

/* Asks the kernel which pages were written in this audit period, stores in @found those that were
 * not declared with rguard_touch(), and starts a new period. */
int rguard__audit_scan(rguard_arena *a, struct rguard__undeclared *found);

/* Ends the audit period where writes by the program and by windows must be told apart, as in
 * rguard_unseal() and rguard_seal(). Writes by the program count as declared; undeclared writes by
 * windows are kept for the next rguard__audit_scan(). */
int rguard__audit_boundary(rguard_arena *a);

/* Restarts write tracking for pages that were just discarded or mapped anew. */
void rguard__audit_cleared(rguard_arena *a, const uint8_t *p, size_t len);

/* ---- scrub.c, image.c ------------------------------------------------------------------------ */

/* Releases the page checksums of @a, if it was ever scrubbed. */
void rguard__scrub_free(rguard_arena *a);

/* Returns the nanoseconds within which every page was scrubbed, or UINT64_MAX before a full
 * pass. */
uint64_t rguard__scrub_age(const rguard_arena *a);

/* Returns the image's copy of the pages, for tests that damage it. */
uint8_t *rguard__image_shadow(const rguard_image *i);

#pragma GCC visibility pop

#endif
