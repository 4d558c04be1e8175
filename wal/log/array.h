/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_ARRAY_H
#define RGUARD_WAL_LOG_ARRAY_H

#include <stdlib.h>

/* Makes space for one more element in the array @v, which holds @n elements of @size bytes. Returns
 * the array, which may have moved. Returns NULL if memory is short, and @v is then unchanged. */
static inline void *grow_array(void *v, size_t n, size_t *capacity, size_t size)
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
