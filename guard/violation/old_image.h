/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_OLD_IMAGE_H
#define RGUARD_GUARD_OLD_IMAGE_H

/* A detached child (child.h) keeps the program's address space alive beyond an execve(2). With
 * these functions it releases all of it that it does not need. They are signal-safe. */
#include <stddef.h>
#include <stdint.h>

#pragma GCC visibility push(hidden)

#define RGUARD__MAX_RANGES 4096u

/* These are ranges of whole pages, which may overlap. */
struct rguard__address_ranges
{
    size_t n;
    struct rguard__address_range
    {
        uintptr_t from, to;
    } at[RGUARD__MAX_RANGES];
};

struct rguard__old_image
{
    /* The first pipe ends when the program has left the address space, and the second one when the
     * child has unmapped the program's files. */
    int left[2], unmapped[2];
    /* The child needs the first ranges. The second ones are the program's mapped files. */
    struct rguard__address_ranges kept, files;
};

/* ---- in the program -------------------------------------------------------------------------- */

/* Prepares @image, which is all zero. Returns false if no child could release it. */
bool rguard__old_image_open(struct rguard__old_image *image);

/* Closes the program's copies of the child's descriptors. Call it once the child has started. */
void rguard__old_image_leave(const struct rguard__old_image *image);

/* This pipe ends when no file is held by the old image any more. It is -1 without a child. */
extern int rguard__old_image_fd;

/* ---- in the child ---------------------------------------------------------------------------- */

/* Makes the child's ends of the pipes its descriptors 0 and 1. */
void rguard__old_image_take(const struct rguard__old_image *image);

/* Waits until the program has left the address space. Then unmaps every file but the program and
 * its libraries, and closes the descriptors 0 and 1. */
void rguard__old_image_unmap_files(struct rguard__old_image *image);

/* Exempts the @len bytes at @p from rguard__old_image_unmap_memory(). */
void rguard__old_image_keep(struct rguard__old_image *image, const void *p, size_t len);

/* Unmaps the remaining memory, except under a sanitizer. The loader's tables go too, so all code
 * that runs afterwards must be compiled with -fno-plt. */
void rguard__old_image_unmap_memory(struct rguard__old_image *image);

#pragma GCC visibility pop

#endif
