/* SPDX-License-Identifier: Apache-2.0 */
/* KV_SPACE() limits how much address space an engine maps under Valgrind. Valgrind refuses a map of
 * 128 GiB, and walks every byte at mprotect() and in its search for leaks. */
#ifndef KV_ADDRESS_SPACE_H
#define KV_ADDRESS_SPACE_H

#if __has_include(<valgrind/valgrind.h>)
#include <valgrind/valgrind.h>
#define KV_SPACE(bytes) (RUNNING_ON_VALGRIND ? (size_t)64 << 20 : (bytes))
#else
#define KV_SPACE(bytes) (bytes)
#endif

#endif
