/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TESTS_ENGINES_BUG_H
#define RGUARD_TESTS_ENGINES_BUG_H

/* These are the accesses of which the planted bugs are made. The compiler can neither remove one
 * nor turn it into another: stores stay stores, and a call of memcpy() stays a call. */
#include <stddef.h>

#ifdef __cplusplus
extern "C" {
#endif

/* No access is longer than this. */
#define BUG_MAX_BYTES (1u << 18)

/* An access reads or writes the @count bytes at @at, whoever they belong to. */
typedef void bug_access(char *at, size_t count);

/* Returns the access called @name, or NULL if there is none:
 *
 *     store, zero, load         single bytes, from the lowest address up; zero stores a NUL
 *     memcpy, memset, strcpy    one call that writes the bytes
 *     memcpy-from               one call that reads them
 *     free                      passes @at to free()
 *     engine-free               passes @at to engine_free() */
bug_access *bug_named(const char *name);

/* Returns a block of @len bytes from C++'s new[]. */
char *bug_new_array(size_t len);

#ifdef __cplusplus
}
#endif
#endif
