/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_CRASH_H
#define RGUARD_GUARD_CRASH_H

/* Where a fault was, by name, and what a replica wants of the crash file. */
#include <raftguard/guard.h>

#define RGUARD__NAMES_BYTES 400u

/* "store < apply < ...": the innermost of @frames, as far as there are symbols. Signal-safe. */
void rguard__names(const uint64_t *frames, uint32_t n, char out[RGUARD__NAMES_BYTES]);
/* The same for a fault that this thread is handling. */
void rguard__names_of_fault(const struct rguard_violation *v, char out[RGUARD__NAMES_BYTES]);
/* The function at @offset of an ELF file's addresses: a string inside @file, or NULL. */
const char *rguard__elf_function(const void *file, size_t len, uint64_t offset);

/* Makes @path the crash file, unless the program has named one: false then. */
bool rguard__crash_offer(const char *path);
/* Is a fatal fault also told on standard error? */
void rguard__crash_aloud(bool aloud);
/* The names in a crash file; empty if it has none. */
void rguard__crash_names(const char *path, char out[RGUARD__NAMES_BYTES]);

#endif
