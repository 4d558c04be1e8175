/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_MITIGATE_H
#define RGUARD_GUARD_HEAP_MITIGATE_H

/* The blocks that are padded or held back, so that a known bug spares the others (mitigate.c). */
#include "guard/heap/grow.h"

#pragma GCC visibility push(hidden)

/* These implement the functions of rguard__heap with those names. Flags of 0 end all mitigations. */
void rguard__heap_mitigate(uintptr_t site, uint16_t flags, const struct rguard__scope *scope);
void rguard__heap_record_callers(uintptr_t site, uint64_t len);
void rguard__heap_set_traps(uint64_t len, unsigned n);
void rguard__heap_forget(uintptr_t site);
/* Returns true if an allocation of @len bytes by @caller may get padding or a delayed free, or must record
 * its call stack. */
bool rguard__may_mitigate(size_t len, uintptr_t caller);
/* Allocates such a block for @caller, which has the frame @f. It also gets the flags in @caller. */
struct rguard__frame;
void *rguard__mitigated_alloc(size_t len, size_t align, bool grows, struct rguard__frame f,
                              uintptr_t caller);
/* Returns the flags of the block at @p. Unless they are 0, *@len gets its length without padding. */
uint16_t rguard__mitigated_len(const void *p, size_t *len);
/* Gives the block at @p, which has a mitigation, the length @len. Returns false if it has to move. Then
 * *@inherited gets the flags that its successor is to have, and all its padding can be read. */
bool rguard__mitigated_resize(void *p, size_t len, uint16_t *inherited, uintptr_t caller);
/* Frees or holds the block at @p. If realloc() has moved it, its successor has @moved_len bytes, and otherwise
 * that is 0. Returns false, and does nothing, if it has no mitigation. */
bool rguard__mitigated_free(void *p, size_t moved_len, const char *what, uintptr_t caller);

#pragma GCC visibility pop

#endif
