/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_NAMES_H
#define RGUARD_GUARD_HEAP_NAMES_H

/* These are the functions that allocate or free, and that no header of the C library declares.
 *
 * Invariant: the heap defines every such function of C, C++ and glibc. One that it left out would be
 * taken from a later allocator, such as jemalloc, whose block would then reach this heap's free().
 * tests/integration/test_allocators.py compares the names. */
#include "guard/heap/base.h"

/* C++'s operators have mangled names. An alignment is a std::align_val_t, and @tag is std::nothrow. */
/* clang-format off */
RGUARD__WRAPPER void *operator_new(size_t len) __asm__("_Znwm");
RGUARD__WRAPPER void *operator_new_nothrow(size_t len, const void *tag) __asm__("_ZnwmRKSt9nothrow_t");
RGUARD__WRAPPER void *operator_new_aligned(size_t len, size_t align) __asm__("_ZnwmSt11align_val_t");
RGUARD__WRAPPER void *operator_new_aligned_nothrow(size_t len, size_t align, const void *tag)
    __asm__("_ZnwmSt11align_val_tRKSt9nothrow_t");

RGUARD__WRAPPER void *operator_new_array(size_t len) __asm__("_Znam");
RGUARD__WRAPPER void *operator_new_array_nothrow(size_t len, const void *tag) __asm__("_ZnamRKSt9nothrow_t");
RGUARD__WRAPPER void *operator_new_array_aligned(size_t len, size_t align) __asm__("_ZnamSt11align_val_t");
RGUARD__WRAPPER void *operator_new_array_aligned_nothrow(size_t len, size_t align, const void *tag)
    __asm__("_ZnamSt11align_val_tRKSt9nothrow_t");

RGUARD__WRAPPER void operator_delete(void *p) __asm__("_ZdlPv");
RGUARD__WRAPPER void operator_delete_sized(void *p, size_t len) __asm__("_ZdlPvm");
RGUARD__WRAPPER void operator_delete_nothrow(void *p, const void *tag) __asm__("_ZdlPvRKSt9nothrow_t");
RGUARD__WRAPPER void operator_delete_aligned(void *p, size_t align) __asm__("_ZdlPvSt11align_val_t");
RGUARD__WRAPPER void operator_delete_aligned_sized(void *p, size_t len, size_t align)
    __asm__("_ZdlPvmSt11align_val_t");
RGUARD__WRAPPER void operator_delete_aligned_nothrow(void *p, size_t align, const void *tag)
    __asm__("_ZdlPvSt11align_val_tRKSt9nothrow_t");

RGUARD__WRAPPER void operator_delete_array(void *p) __asm__("_ZdaPv");
RGUARD__WRAPPER void operator_delete_array_sized(void *p, size_t len) __asm__("_ZdaPvm");
RGUARD__WRAPPER void operator_delete_array_nothrow(void *p, const void *tag) __asm__("_ZdaPvRKSt9nothrow_t");
RGUARD__WRAPPER void operator_delete_array_aligned(void *p, size_t align) __asm__("_ZdaPvSt11align_val_t");
RGUARD__WRAPPER void operator_delete_array_aligned_sized(void *p, size_t len, size_t align)
    __asm__("_ZdaPvmSt11align_val_t");
RGUARD__WRAPPER void operator_delete_array_aligned_nothrow(void *p, size_t align, const void *tag)
    __asm__("_ZdaPvSt11align_val_tRKSt9nothrow_t");
/* clang-format on */

/* These are of C23. */
RGUARD__WRAPPER void free_sized(void *p, size_t len);
RGUARD__WRAPPER void free_aligned_sized(void *p, size_t align, size_t len);

/* These are of the BSDs and of older versions of glibc. */
RGUARD__WRAPPER void *reallocf(void *p, size_t len);
RGUARD__WRAPPER int reallocarr(void *address_of_p, size_t n, size_t each);
RGUARD__WRAPPER void cfree(void *p);
RGUARD__WRAPPER void __libc_cfree(void *p);
RGUARD__WRAPPER int __posix_memalign(void **out, size_t align, size_t len);

/* By these, glibc offers its allocator to a program that has replaced malloc(). */
RGUARD__WRAPPER void *__libc_malloc(size_t len);
RGUARD__WRAPPER void *__libc_calloc(size_t n, size_t each);
RGUARD__WRAPPER void *__libc_realloc(void *p, size_t len);
RGUARD__WRAPPER void *__libc_memalign(size_t align, size_t len);
RGUARD__WRAPPER void *__libc_valloc(size_t len);
RGUARD__WRAPPER void *__libc_pvalloc(size_t len);
RGUARD__WRAPPER void __libc_free(void *p);

#pragma GCC visibility push(hidden)

/* These are the functions of malloc.c, whichever others the process uses under their names. */
void *rguard__own_malloc(size_t len);
void *rguard__own_calloc(size_t n, size_t each);
void *rguard__own_realloc(void *p, size_t len);
void *rguard__own_memalign(size_t align, size_t len);
void *rguard__own_valloc(size_t len);
void *rguard__own_pvalloc(size_t len);
void rguard__own_free(void *p);
void *rguard__own_new_aligned_nothrow(size_t len, size_t align, const void *tag);

/* Returns true if the process's malloc() has the address of the heap's. It calls neither. */
bool rguard__has_own_malloc(void);

#pragma GCC visibility pop

#endif
