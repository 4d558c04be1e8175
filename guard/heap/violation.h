/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_VIOLATION_H
#define RGUARD_GUARD_HEAP_VIOLATION_H

/* What becomes of a finding (violation.c, survived.c, signals.c). */
#include "guard/heap/base.h"

#pragma GCC visibility push(hidden)

/* Reports that the byte at @p has been overwritten, or the freed block that begins there. @caller
 * may be 0. It returns only if the block's site is excused (rguard__heap.excuse()). */
__attribute__((cold)) void rguard__heap_damaged(const uint8_t *p, uintptr_t caller);
/* Works in the same way for a write to the held block at @start, which realloc() has moved. */
void rguard__heap_written_after_move(const uint8_t *start);
/* Reports that @what() was given @p, which is not the start of a live block of its family. */
__attribute__((noreturn, cold)) void rguard__heap_bad_free(const void *p, const char *what,
                                                           uintptr_t caller);
/* Reports that @what() is about to read @len bytes from @p on, which leave a live block. If it
 * returns, the read may go ahead. Its result is how many bytes the block has from @p on, be it freed,
 * or SIZE_MAX if @p lies in none. */
__attribute__((cold)) size_t rguard__heap_bad_read(const void *p, size_t len, const char *what,
                                                   uintptr_t caller);
/* Reports a write of @len bytes from @p on, which leave a live block. @what() is about to make it,
 * or has made it if @kind is RGUARD_V_IO and not RGUARD_V_BOUNDS. It returns only if the block has
 * grown over those bytes (grow.c), and the write may then go ahead. */
__attribute__((cold)) void rguard__heap_bad_write(const void *p, size_t len, uint32_t kind,
                                                  const char *what, uintptr_t caller);

/* Returns true if the instruction that has raised the SIGSEGV @s may be tried again. */
struct rguard__signal;
bool rguard__heap_survives_fault(const struct rguard__signal *s);
/* Reports the SIGSEGV @s, which the program cannot go on after, if it has hit a guard of the heap. */
void rguard__heap_report_fault(const struct rguard__signal *s);

/* This function gets the heap's fatal findings. If it is NULL, they are printed and the process
 * aborts. */
extern rguard__heap_fatal rguard__heap_on_fatal;
/* True while this thread verifies blocks that it has not come to by way of the program's own use of
 * them. Damage that it finds then may be the work of any thread, and of any earlier entry. */
extern RGUARD__PER_THREAD bool rguard__heap_sweeping;
/* These implement rguard__heap.attribute(), blame_overrun(), diagnose() and excuse(). */
bool rguard__heap_attribute(struct rguard_violation *v);
bool rguard__heap_blame_overrun(struct rguard_violation *v, bool everywhere);
void rguard__heap_diagnose(const struct rguard_violation *v, struct rguard__diagnosis *out);
void rguard__heap_excuse(uintptr_t site);

/* This function, unless it is NULL, fills in the log entry of a finding that is survived. */
extern void (*rguard__heap_stamp)(struct rguard_violation *v);
/* Counts the finding @v, after which the program goes on, and records it if it is the first of its
 * kind. The handler of SIGSEGV calls it, although it takes the locks of the unwinder and of printing. */
void rguard__survived_add(struct rguard_violation *v);
/* Tells the thread that prints the reports, if there is one, that a report is due. */
void rguard__survived_wake(void);
/* Prints the reports of the recorded findings that have had none. */
void rguard__survived_print(void);
/* Prints the report of the fault @v, in a signal handler whose stack may be small. */
void rguard__print_in_handler(struct rguard_violation *v);
/* Waits for @ns, and meanwhile prints each report that falls due. From the first call on, all reports
 * of this process are left to the calling thread. */
void rguard__survived_serve(uint64_t ns);
/* Leaves the reports that are still due to the parent, in the child of a fork. */
void rguard__survived_forked(void);
/* These implement rguard__heap.survived() and n_survived(). */
uint64_t rguard__survived(unsigned i, struct rguard_violation *out);
uint64_t rguard__survived_total(uint32_t access);

/* Installs the heap's handler of SIGSEGV. The child of a fork calls it again. */
void rguard__heap_catch_faults(void);

#pragma GCC visibility pop

#endif
