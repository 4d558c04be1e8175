/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_MITIGATIONS_H
#define RGUARD_GUARD_MITIGATIONS_H

/* A table of mitigations says which allocation sites get padding, or have their frees held back
 * (padding.h). It names the sites by module and offset, so it can be stored and sent to another
 * process of the same build. This file only computes; the table's owner hands the result to the
 * allocators.
 *
 * Invariant: a mitigation is only ever widened, so tables can be merged in any order. */
#include "guard/mitigation/padding.h"
#include "guard/mitigation/scope.h"
#include "guard/violation/diagnosis.h"
#include "guard/violation/modules.h"

#pragma GCC visibility push(hidden)

#define RGUARD__MITIGATIONS 16u
/* A table remembers this many of the log entries that have needed a step. */
#define RGUARD__MITIGATED_ENTRIES 16u
/* One log entry gets at most this many steps. */
#define RGUARD__MITIGATION_STEPS 8u

/* Files and frames hold this struct and the next as they are. */
struct rguard__mitigation
{
    /* This allocation site gets the mitigation. All zeros stand for every site. */
    struct rguard__code_location site;
    /* The blocks lie in the arenas with this name. If they lie in the guarded heap, the name is
     * empty and a scope follows it. */
    union
    {
        char arena[24];
        struct
        {
            char no_name;
            struct rguard__scope scope;
        };
    };
    uint8_t in_heap;
    /* These coarse flags say what is done to the blocks (padding.h). */
    uint8_t flags;
    /* This is the enum rguard__error that led to the last step. */
    uint8_t error;
    /* These are the steps of the padding behind the blocks and, in the high half, before them. A step
     * counts only if it belongs to the level in `flags`, because a table from 0.5 or earlier may have changed that alone. */
    uint8_t steps;
    /* This is 1 if the blocks get room to grow in place. */
    uint8_t room;
    uint8_t reserved[3];
    union
    {
        /* This text says where the bug is, in printable ASCII. With room it ends within `short_place`. */
        char place[208];
        struct
        {
            char short_place[192];
            /* A table from 0.7 has an index here. It is written as 1, and never read. */
            uint64_t room_from;
        };
    };
};

struct rguard__mitigations
{
    uint64_t magic;
    /* This is the CRC32C of all that follows it, up to the end of the last mitigation. */
    uint32_t crc;
    uint32_t n;
    /* The sites are those of this build of the program. */
    uint64_t build;
    /* The log entry `last_entry` was the last to fail here, and has had so many steps. Of those,
     * `retries` have changed nothing, and `new_sites` have added a site. These are never merged. */
    uint64_t last_entry;
    uint16_t steps, retries, new_sites;
    /* The engine's arena number i has no room for padding if bit i % 16 is set. This is never
     * merged either. */
    uint16_t unpadded;
    /* These are the indexes of the log entries that have needed a step, highest first, then 0. */
    uint64_t entries[RGUARD__MITIGATED_ENTRIES];
    struct rguard__mitigation each[RGUARD__MITIGATIONS];
};

enum rguard__step {
    /* No mitigation absorbs the error, or a bound is reached. */
    RGUARD__STEP_NONE,
    /* The table covers the error already, and only the block was allocated without it. */
    RGUARD__STEP_RETRY,
    /* The blocks behind a memory error now get padding or delayed frees, or more than before. */
    RGUARD__STEP_WIDENED
};

/* Returns all flags of @m, and not only the coarse ones. */
uint16_t rguard__flags_in(const struct rguard__mitigation *m);

/* Returns the scope of the one block of the heap that has suffered the error @d. It was allocated by
 * the stack of @n @frames. If that has only the site, the scope has no callers. */
struct rguard__scope rguard__scope_of(const struct rguard__diagnosis *d, const uint64_t *frames,
                                      uint32_t n);

/* Looks up the error @d, which has occurred only once so far, and counts no step. Returns
 * RGUARD__STEP_NONE unless the block lacks a mitigation that its site has. If the block is outside
 * the scope, that is widened. The other arguments are those of rguard__mitigations_step(). */
enum rguard__step rguard__mitigations_recognize(struct rguard__mitigations *t,
                                                const struct rguard__diagnosis *d,
                                                const struct rguard__mitigation *bug,
                                                unsigned *changed);

/* Takes the next step against the error @d in the log entry @index. @bug gives the site, the arena
 * or the scope, and the place. After RGUARD__STEP_WIDENED, *@changed is the mitigation's position.
 * If the error @is_first at its site, a scope without callers stays so, and costs little. */
enum rguard__step rguard__mitigations_step(struct rguard__mitigations *t, uint64_t index,
                                           bool is_first, const struct rguard__diagnosis *d,
                                           const struct rguard__mitigation *bug, unsigned *changed);

/* Widens @t by @m. Returns the position of the mitigation that has changed, or -1 if none has. */
int rguard__mitigations_add(struct rguard__mitigations *t, const struct rguard__mitigation *m);

/* Records that a memory error in the log entry @index has caused a mitigation, such as padding, to
 * be added or widened. Returns true if that was not yet recorded. */
bool rguard__mitigations_note(struct rguard__mitigations *t, uint64_t index);

/* Returns true if a memory error in the log entry @index has caused a mitigation, such as padding,
 * to be added or widened. */
bool rguard__mitigations_noted(const struct rguard__mitigations *t, uint64_t index);

/* Sets the magic number and the checksum of @t. Returns how many of its bytes are to be written. */
size_t rguard__mitigations_seal(struct rguard__mitigations *t);

/* Reads a table from the @len bytes at @bytes. Returns false if they are not one. */
bool rguard__mitigations_read(const void *bytes, size_t len, struct rguard__mitigations *out);

/* Returns the name of an enum rguard__error, such as "use_after_free". */
const char *rguard__error_name(unsigned error);

/* Writes one line that says what the bug behind @m is, and what is done about it. */
void rguard__mitigation_text(const struct rguard__mitigation *m, char *line, size_t cap);

#pragma GCC visibility pop

#endif
