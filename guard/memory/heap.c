/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the guarded heap, which the program may have linked or preloaded. */
#include "guard/memory/heap.h"

#include <string.h>

#pragma weak rguard_heap_interface

const struct rguard__heap *rguard__heap(const char **other)
{
    const struct rguard__heap *heap =
        rguard_heap_interface != NULL ? rguard_heap_interface() : NULL;
    const bool fits = heap != NULL && strcmp(heap->version, RGUARD_VERSION_STRING) == 0;
    if (other != NULL) {
        *other = heap != NULL && !fits ? heap->version : NULL;
    }
    return fits ? heap : NULL;
}
