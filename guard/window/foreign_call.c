/* SPDX-License-Identifier: Apache-2.0 */
/* rguard_foreign_call(): reports that code in a running window called malloc, took a lock or did
 * I/O, none of which a rewind can take back. The preload library (foreign.c) calls it. */
#include "guard/window/window.h"

#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

void rguard_foreign_call(const char *what, const void *pc)
{
    static RGUARD__PER_THREAD uintptr_t reported_pc;
    const struct rguard__thread *t = rguard__self();
    if (rguard__running_window() == NULL || t->in_library != 0 || t->in_handler != 0 ||
        reported_pc == (uintptr_t)pc || what == NULL) {
        return;
    }
    struct rguard_violation v;
    char line[160];
    reported_pc = (uintptr_t)pc;
    rguard__enter(); /* the calls below may be intercepted too, and must not recurse */
    rguard__violation_init(&v, RGUARD_V_FOREIGN_CALL, RGUARD_CLASS_NONE, NULL, 0, (uintptr_t)pc);
    (void)snprintf(v.what, sizeof v.what, "%s", what);
    rguard__record(&v);
    int n = snprintf(
        line, sizeof line, "raftguard: %s() in a window, called at 0x%llx, term %llu index %llu\n",
        v.what, (unsigned long long)v.pc, (unsigned long long)v.term, (unsigned long long)v.index);
    ssize_t written = write(STDERR_FILENO, line, (size_t)n);
    (void)written;
    const char *policy = getenv("RGUARD_FOREIGN");
    if (policy != NULL && strcmp(policy, "abort") == 0) {
        abort();
    }
    rguard__leave();
}
