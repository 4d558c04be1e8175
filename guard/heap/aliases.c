/* SPDX-License-Identifier: Apache-2.0 */
/* The functions and operators that are defined by another one, as reallocarray() is by realloc().
 *
 * Invariant: each calls the function that the process uses, which need not be the heap's. So they stay
 * right if the program replaces some, or if the heap has stepped aside. Only glibc's __libc_ names
 * differ, because a replacement of malloc() may call them.
 *
 * Invariant: that call is a tail call unless its result must be tested, so reports and mitigations name
 * the program's call. heap.mk has the compiler's flags for that.
 *
 * @source C++17, [new.delete]: the default behaviour of each operator. */
#include "guard/heap/heap.h"
#include "guard/heap/names.h"

#include <errno.h>
#include <stdckdint.h>
#include <stdlib.h>
#include <string.h>

/* ---- C --------------------------------------------------------------------------------------- */

void free_sized(void *p, size_t len)
{
    (void)len;
    free(p);
}

void free_aligned_sized(void *p, size_t align, size_t len)
{
    (void)align, (void)len;
    free(p);
}

void cfree(void *p)
{
    free(p);
}

RGUARD__WRAPPER void *reallocarray(void *p, size_t n, size_t each)
{
    size_t len;
    if (ckd_mul(&len, n, each)) {
        errno = ENOMEM;
        return NULL;
    }
    return realloc(p, len);
}

/* Frees the block if it cannot be resized. With a length of 0, realloc() has done that. */
void *reallocf(void *p, size_t len)
{
    void *resized = realloc(p, len);
    if (resized == NULL && len > 0) {
        free(p);
    }
    return resized;
}

/* Returns 0 or an error number, and keeps errno. */
int reallocarr(void *address_of_p, size_t n, size_t each)
{
    const int saved_errno = errno;
    void **p = address_of_p;
    size_t len;
    if (ckd_mul(&len, n, each)) {
        return EOVERFLOW;
    }
    void *resized = realloc(*p, len);
    errno = saved_errno;
    if (resized == NULL && len > 0) {
        return ENOMEM;
    }
    *p = resized;
    return 0;
}

int __posix_memalign(void **out, size_t align, size_t len)
{
    return posix_memalign(out, align, len);
}

/* glibc's copies of strings call the process's malloc(), but those of mimalloc take its own blocks.
 * Under these two names no allocator replaces them. */
#pragma GCC visibility push(default)
char *__strdup(const char *text);
char *__strndup(const char *text, size_t most);
#pragma GCC visibility pop

RGUARD__WRAPPER char *strdup(const char *text)
{
    return __strdup(text);
}

RGUARD__WRAPPER char *strndup(const char *text, size_t most)
{
    return __strndup(text, most);
}

/* ---- glibc's own names ----------------------------------------------------------------------- */

/* Returns true if blocks from these names may reach the heap's free(). Otherwise they are the next
 * library's, so that a malloc() which is built on them still gets the allocator that it expects. */
static bool heap_serves(void)
{
    return rguard__has_own_malloc() || rguard_heap_interface() != NULL;
}

static bool heap_owns(const void *p)
{
    return p != NULL ? rguard__room_at(p) != SIZE_MAX : heap_serves();
}

void *__libc_malloc(size_t len)
{
    return heap_serves() ? rguard__own_malloc(len) : RGUARD__NEXT(__libc_malloc)(len);
}

void *__libc_calloc(size_t n, size_t each)
{
    return heap_serves() ? rguard__own_calloc(n, each) : RGUARD__NEXT(__libc_calloc)(n, each);
}

void *__libc_memalign(size_t align, size_t len)
{
    return heap_serves() ? rguard__own_memalign(align, len)
                         : RGUARD__NEXT(__libc_memalign)(align, len);
}

void *__libc_valloc(size_t len)
{
    return heap_serves() ? rguard__own_valloc(len) : RGUARD__NEXT(__libc_valloc)(len);
}

void *__libc_pvalloc(size_t len)
{
    return heap_serves() ? rguard__own_pvalloc(len) : RGUARD__NEXT(__libc_pvalloc)(len);
}

void *__libc_realloc(void *p, size_t len)
{
    return heap_owns(p) ? rguard__own_realloc(p, len) : RGUARD__NEXT(__libc_realloc)(p, len);
}

void __libc_free(void *p)
{
    heap_owns(p) ? rguard__own_free(p) : RGUARD__NEXT(__libc_free)(p);
}

void __libc_cfree(void *p)
{
    __libc_free(p);
}

/* ---- C++ ------------------------------------------------------------------------------------- */

void *operator_new_array_aligned(size_t len, size_t align)
{
    return operator_new_aligned(len, align);
}

static void *own_new_array_aligned(size_t len, size_t align)
    __attribute__((alias("_ZnamSt11align_val_t")));

void *operator_new_array_aligned_nothrow(size_t len, size_t align, const void *tag)
{
    rguard__operator_new *volatile in_use = operator_new_array_aligned;
    if (in_use != own_new_array_aligned) {
        return rguard__new_or_null(in_use, len, align, RGUARD__CALLER);
    }
    return rguard__own_new_aligned_nothrow(len, align, tag);
}

void operator_delete_nothrow(void *p, const void *tag)
{
    (void)tag;
    operator_delete(p);
}

void operator_delete_array_nothrow(void *p, const void *tag)
{
    (void)tag;
    operator_delete_array(p);
}

void operator_delete_aligned(void *p, size_t align)
{
    (void)align;
    free(p);
}

void operator_delete_aligned_sized(void *p, size_t len, size_t align)
{
    (void)len;
    operator_delete_aligned(p, align);
}

void operator_delete_aligned_nothrow(void *p, size_t align, const void *tag)
{
    (void)tag;
    operator_delete_aligned(p, align);
}

void operator_delete_array_aligned(void *p, size_t align)
{
    operator_delete_aligned(p, align);
}

void operator_delete_array_aligned_sized(void *p, size_t len, size_t align)
{
    (void)len;
    operator_delete_array_aligned(p, align);
}

void operator_delete_array_aligned_nothrow(void *p, size_t align, const void *tag)
{
    (void)tag;
    operator_delete_array_aligned(p, align);
}
