/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_ARRAY_H
#define RGUARD_WAL_LOG_ARRAY_H

#include <stdlib.h>

/* The array @v, which holds @n elements of @size bytes, with room for one more. NULL: no memory,
 * and @v is as it was. */
static inline void *room_for_one(void *v, size_t n, size_t *capacity, size_t size)
{
    if (n < *capacity) {
        return v;
    }
    size_t more = n == 0 ? 16 : 2 * n;
    void *larger = realloc(v, more * size);
    if (larger != NULL) {
        *capacity = more;
    }
    return larger;
}

#endif
