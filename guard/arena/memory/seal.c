/* SPDX-License-Identifier: Apache-2.0 */
/* A seal keeps an arena from being written outside windows, or detects such writes.
 *
 *     seal      between windows                in a window                       cost of a pair
 *     canary    writable, two magic words      the same, checked on both sides   4 ns
 *     mprotect  read-only                      writable, for all threads         2 us a huge page
 *     alias     read-only, always; a second    the same: stores go through       nothing
 *               view of the same memory is     rguard_writable()
 *               writable
 *     pkey      no thread may write; one that  this thread may                   a register
 *               is older than the arena gets
 *               the right to read when it
 *               first does (the trap)
 *     audit     writable, tracked              tracked; the written pages are    1 us for each
 *                                              compared with the declared ones
 *
 * Each window unseals its arenas while it is open. With rguard_unseal() and rguard_seal() the
 * program does so itself, around several windows or around set-up.
 *
 * Invariant: a->unsealed counts the nested unseals that are in effect; memory is writable only
 * while it is not 0. PROT_NONE guards have to be skipped, because an mprotect() of the whole arena
 * would open them. Lightweight guards survive mprotect(), so with those one call is enough. */
#include "guard/arena/memory/memory.h"

#include <errno.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

/* Sets the protection of the whole arena except its guard pages and quarantined slots. */
static int protect_around(const rguard_arena *a, int prot)
{
    uint8_t *from = a->body - rguard__page;
    for (uint32_t page = 0, step; page < a->used_pages; page += step) {
        const struct rguard__page *span = &a->pages[page];
        /* After a restore that failed half way, the walk may arrive in the middle of a span. */
        step = span->pages > 0 ? span->pages : 1;
        if (span->pages == 0 || !span->guarded ||
            a->pages[page + span->pages - 1].state == RGUARD__NO_GUARD) {
            continue;
        }
        uint8_t *end = rguard__page_at(a, page + span->pages);
        uint8_t *stop = span->state == RGUARD__HELD ? rguard__page_at(a, page) : end - rguard__page;
        if (stop > from && mprotect(from, (size_t)(stop - from), prot) != 0) {
            return -errno;
        }
        from = end;
    }
    size_t rest = (size_t)(a->body_end + rguard__page - from);
    return mprotect(from, rest, prot) == 0 ? 0 : -errno;
}

static int protect(const rguard_arena *a, int prot)
{
    if (rguard__hard_guards()) {
        return protect_around(a, prot);
    }
    return mprotect(a->map, a->map_bytes, prot) == 0 ? 0 : -errno;
}

int rguard__seal_stores(const rguard_arena *a, int prot)
{
    if (a->alias == 0) {
        return protect(a, prot);
    }
    return mprotect(a->hidden, a->hidden_bytes, prot) == 0 ? 0 : -errno;
}

/* ---- unseal, seal ---------------------------------------------------------------------------- */

static int open_seal(rguard_arena *a)
{
    switch (a->seal) {
        case RGUARD_SEAL_MPROTECT:
            return protect(a, PROT_READ | PROT_WRITE);
        case RGUARD_SEAL_PKEY:
            return pkey_set(a->pkey, 0) == 0 ? 0 : -errno;
        case RGUARD_SEAL_AUDIT:
            return rguard__audit_open(a);
        default:
            return 0;
    }
}

static int close_seal(rguard_arena *a)
{
    switch (a->seal) {
        case RGUARD_SEAL_MPROTECT:
            return protect(a, PROT_READ);
        case RGUARD_SEAL_PKEY:
            return pkey_set(a->pkey, PKEY_DISABLE_WRITE) == 0 ? 0 : -errno;
        default:
            return 0;
    }
}

int rguard__seal_open(rguard_arena *a)
{
    /* Count first, so that the child of a fork in between still seals the arena again. */
    a->unsealed++;
    int rv = a->unsealed > 1 || RGUARD__IS_OFF(a->off, RGUARD__OFF_SEAL) ? 0 : open_seal(a);
    a->unsealed -= rv != 0;
    return rv;
}

int rguard__seal_close(rguard_arena *a)
{
    RGUARD_ASSERT(a->unsealed > 0);
    int rv = a->unsealed > 1 || RGUARD__IS_OFF(a->off, RGUARD__OFF_SEAL) ? 0 : close_seal(a);
    a->unsealed--;
    return rv;
}

void rguard__seal_read(const rguard_arena *a)
{
    if (a->seal == RGUARD_SEAL_PKEY && (pkey_get(a->pkey) & PKEY_DISABLE_ACCESS) != 0) {
        (void)pkey_set(a->pkey, PKEY_DISABLE_WRITE);
    }
}

int rguard__seal_open_window(rguard_arena *a, bool new_batch)
{
    a->unsealed_by_window = true; /* set first and cleared last, for the child of a fork */
    int rv = rguard__seal_open(a);
    if (rv != 0) {
        a->unsealed_by_window = false;
        return rv;
    }
    if (a->seal != RGUARD_SEAL_AUDIT || (!new_batch && a->audit.pending)) {
        return 0;
    }
    rv = rguard__audit_begin(a);
    if (rv != 0) {
        rguard__seal_close_window(a);
    }
    return rv;
}

void rguard__seal_close_window(rguard_arena *a)
{
    (void)rguard__seal_close(a); /* on ENOMEM the arena just stays writable */
    a->unsealed_by_window = false;
}

int rguard_unseal(rguard_arena *a)
{
    if (a == NULL) {
        return -EINVAL;
    }
    if (a->audit.pending && a->unsealed == 0) {
        (void)rguard__audit_boundary(a); /* if this fails, so will the next audit */
    }
    return rguard__seal_open(a);
}

int rguard_seal(rguard_arena *a)
{
    if (a == NULL) {
        return -EINVAL;
    }
    if (a->unsealed == (a->unsealed_by_window ? 1 : 0)) {
        return RGUARD_ESTATE;
    }
    if (a->seal == RGUARD_SEAL_AUDIT && a->unsealed == 1) {
        (void)rguard__audit_boundary(a);
    }
    return rguard__seal_close(a);
}

void *rguard_writable(const rguard_arena *a, void *p)
{
    return a == NULL || p == NULL ? p : (uint8_t *)p + a->alias;
}

/* ---- create, destroy ------------------------------------------------------------------------- */

/* Maps the body twice from a memory file: read-only at its public address, and writable elsewhere.
 * The file is shared memory, so the child of a fork does not inherit the writable view, and
 * rguard__seal_forked() replaces the other. */
static int make_alias(rguard_arena *a)
{
    size_t body = rguard__body_bytes(a);
    size_t len = body + 2 * rguard__page;
    size_t lead = (size_t)(a->body - a->map) - rguard__page;
    int fd = rguard__memfd_open();
    if (fd < 0) {
        return -ENOSYS;
    }
    uint8_t *hidden = rguard__control_map(len);
    if (hidden == NULL || ftruncate(fd, (off_t)len) != 0 ||
        mmap(hidden, len, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_FIXED, fd, 0) == MAP_FAILED ||
        mmap(a->map + lead, len, PROT_READ, MAP_SHARED | MAP_FIXED, fd, 0) == MAP_FAILED) {
        rguard__control_unmap(hidden, len);
        close(fd);
        return -ENOMEM;
    }
    (void)madvise(hidden, len, MADV_DONTFORK);
    rguard__spare_core(hidden, len);
    a->hidden = hidden;
    a->hidden_bytes = len;
    a->alias = hidden + rguard__page - a->body;
    a->memfd = fd;
    return 0;
}

/* Revokes this thread's access to @key, then frees it. Rights outlive a key, and the next arena may
 * get the same one. */
static void free_pkey(int key)
{
    (void)pkey_set(key, PKEY_DISABLE_ACCESS);
    (void)pkey_free(key);
}

static int make_pkey(rguard_arena *a)
{
    a->pkey = rguard__pkey_alloc(0);
    if (a->pkey < 0) {
        return -ENOSYS;
    }
    if (pkey_mprotect(a->body - rguard__page, rguard__body_bytes(a) + 2 * rguard__page,
                      PROT_READ | PROT_WRITE, a->pkey) != 0) {
        int rv = -errno;
        free_pkey(a->pkey);
        return rv;
    }
    return 0;
}

int rguard__seal_make(rguard_arena *a, int wanted)
{
    a->seal = wanted;
    a->memfd = -1;
    a->audit.from = 1;
    if (wanted == RGUARD_SEAL_ALIAS) {
        int rv = make_alias(a);
        if (rv == -ENOMEM) {
            return rv;
        }
        a->seal = rv == 0 ? wanted : RGUARD_SEAL_MPROTECT;
    } else if (wanted == RGUARD_SEAL_PKEY) {
        a->seal = make_pkey(a) == 0 ? wanted : RGUARD_SEAL_MPROTECT;
    } else if (wanted == RGUARD_SEAL_AUDIT) {
        (void)madvise(a->body, rguard__body_bytes(a), MADV_NOHUGEPAGE);
        a->seal = rguard__audit_attach(a) == 0 ? wanted : RGUARD_SEAL_CANARY;
    }
    return 0;
}

int rguard__seal_first(rguard_arena *a)
{
    return RGUARD__IS_OFF(a->off, RGUARD__OFF_SEAL) ? 0 : close_seal(a);
}

int rguard__seal_discard(rguard_arena *a, uint8_t *from, size_t bytes)
{
    RGUARD_ASSERT((uintptr_t)from % rguard__page == 0 && bytes % rguard__page == 0);
    if (a->memfd >= 0) {
        off_t at = (off_t)rguard__page + (from - a->body);
        int mode = FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE;
        return fallocate(a->memfd, mode, at, (off_t)bytes) == 0 ? 0 : -errno;
    }
    int rv = rguard__guard_clear(from, bytes);
    if (rv == 0 && a->seal == RGUARD_SEAL_PKEY) { /* a new mapping has lost the key */
        rv = pkey_mprotect(from, bytes, PROT_READ | PROT_WRITE, a->pkey) == 0 ? 0 : -errno;
    }
    return rv;
}

/* Pages that the kernel does not take back are zeroed all the same, because an old header would pass
 * its check. */
void rguard__seal_give_back(rguard_arena *a, uint32_t first, uint32_t n)
{
    uint8_t *from = rguard__page_at(a, first);
    const size_t bytes = (size_t)n << rguard__page_shift;
    if (a->memfd >= 0 ? rguard__seal_discard(a, from, bytes) != 0 : !rguard__discard(from, bytes)) {
        rguard__raw_fill(from + a->alias, 0, bytes);
    }
    rguard__audit_cleared(a, from, bytes);
}

int rguard__seal_discard_spans(rguard_arena *a, uint32_t keep)
{
    RGUARD_ASSERT(keep <= a->used_pages);
    uint8_t *from = rguard__page_at(a, keep);
    size_t bytes = (size_t)(a->used_pages - keep) << rguard__page_shift;
    int rv = a->quarantine_cap != 0 ? rguard__show(from, bytes) : 0;
    return rv != 0 ? rv : rguard__seal_discard(a, from, bytes);
}

/* In the child of a fork, replaces an ALIAS arena's view of the parent's memory with empty pages.
 * The addresses stay reserved, so that no other mapping lands there, and the seal falls back to
 * MPROTECT. */
static void drop_alias(rguard_arena *a)
{
    size_t len = rguard__body_bytes(a) + 2 * rguard__page;
    int prot = a->unsealed > 0 ? PROT_READ | PROT_WRITE : PROT_READ;
    void *p = mmap(a->body - rguard__page, len, prot,
                   MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE | MAP_FIXED, -1, 0);
    RGUARD_ASSERT(p != MAP_FAILED);
    close(a->memfd);
    rguard__unpoison(a->hidden, a->hidden_bytes);
    a->memfd = -1;
    a->alias = 0;
    a->hidden = NULL;
    a->seal = RGUARD_SEAL_MPROTECT;
}

void rguard__seal_forked(rguard_arena *a)
{
    if (a->unsealed_by_window && a->unsealed > 0) {
        (void)rguard__seal_close(a);
    }
    a->unsealed_by_window = false;
    if (a->memfd >= 0) {
        drop_alias(a);
    }
}

void rguard__seal_free(rguard_arena *a)
{
    if (a->memfd >= 0) {
        rguard__unpoison(a->hidden, a->hidden_bytes);
        rguard__control_unmap(a->hidden, a->hidden_bytes);
        close(a->memfd);
    }
    if (a->seal == RGUARD_SEAL_PKEY) {
        free_pkey(a->pkey);
    }
}
