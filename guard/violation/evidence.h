/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_EVIDENCE_H
#define RGUARD_GUARD_EVIDENCE_H

/* What a fatal violation says about the program's data. These functions list what speaks against the data.
 * Any other violation is a bug, after which the check of the heap decides. They are signal-safe. */
#include "guard/violation/crash.h"
#include "guard/violation/report.h"

#include <signal.h>

/* An access within so many bytes of address 0, on either side, has gone through a null pointer. */
#define RGUARD__NULL_BYTES 65536u

/* Returns true if @v shows that data is corrupt. */
static inline bool rguard__is_evidence(const struct rguard_violation *v)
{
    switch (v->kind) {
        /* A checksum or a digest has failed. */
        case RGUARD_V_ENVELOPE:
        case RGUARD_V_UNDO:
        case RGUARD_V_DIGEST:
        case RGUARD_V_PAGE_DIGEST:
        case RGUARD_V_VALUE:
        /* A check has found a bad write that is done. */
        case RGUARD_V_MAGIC:
        case RGUARD_V_CANARY:
        case RGUARD_V_IO:
        case RGUARD_V_UNDECLARED_WRITE:
        /* The engine or a failpoint has reported corruption. */
        case RGUARD_V_INJECTED:
            return true;
        /* Only a sample of the blocks traps a write. In any other block, the same write is done. */
        case RGUARD_V_SLOT_GUARD:
        case RGUARD_V_USE_AFTER_FREE:
            return v->signo != 0 ? v->access == RGUARD_ACCESS_WRITE
                                 : rguard__was_found_later(v) || rguard__is_update(v);
        /* A mapped file, or the memory itself, could not be read. */
        default:
            return v->signo == SIGBUS;
    }
}

/* Returns true if @v may be a write through a bad pointer. That write was stopped, but others may have gone
 * before it, to memory that no check covers. */
static inline bool rguard__may_be_wild_write(const struct rguard_violation *v)
{
    /* For a non-canonical address the processor does not say whether it read or wrote, so that counts as a write. */
    if (v->signo != SIGSEGV || v->access == RGUARD_ACCESS_READ) {
        return false;
    }
    /* The writes before an overflow have gone to the thread's own stack. */
    if (v->kind == RGUARD_V_STACK_OVERFLOW) {
        return false;
    }
    /* The first access through a null pointer fails. */
    return v->si_code != SEGV_MAPERR || v->address + RGUARD__NULL_BYTES >= 2 * RGUARD__NULL_BYTES;
}

#endif
