/* SPDX-License-Identifier: Apache-2.0 */
/* How much address space an engine maps. Under Valgrind it is not free: a map of 128 GiB is
 * refused, and every byte is walked at mprotect() and in the search for leaks. */
#ifndef KV_ADDRESS_SPACE_H
#define KV_ADDRESS_SPACE_H

#if __has_include(<valgrind/valgrind.h>)
#include <valgrind/valgrind.h>
#define KV_SPACE(bytes) (RUNNING_ON_VALGRIND ? (size_t)64 << 20 : (bytes))
#else
#define KV_SPACE(bytes) (bytes)
#endif

#endif
