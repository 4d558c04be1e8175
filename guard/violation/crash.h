/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_CRASH_H
#define RGUARD_GUARD_CRASH_H

/* Function names for backtraces, and the parts of the crash file's interface that a replica
 * uses. */
#include <raftguard/guard.h>

/* A line of function names has at most this many bytes, with its NUL. */
#define RGUARD__SYMBOLS_BYTES 400u

/* Writes the function names of the innermost @frames to @out, as in "store < apply < ...". Frames
 * without a symbol are skipped. This is signal-safe. */
void rguard__symbolize(const uint64_t *frames, uint32_t n, char out[RGUARD__SYMBOLS_BYTES]);
/* Writes the function names for @v, a fault that this thread is handling now. For a fault inside a
 * shared library it unwinds the stack, since such code may lack frame pointers. */
void rguard__symbolize_fault(const struct rguard_violation *v, char out[RGUARD__SYMBOLS_BYTES]);
/* Returns the name of the function at the address @offset in the ELF file of @len bytes at @file,
 * or NULL. The string points into @file. */
const char *rguard__elf_function(const void *file, size_t len, uint64_t offset);

/* Makes @path the crash file, to which a dying process writes its fatal violation. Returns false,
 * and changes nothing, if the program has chosen a crash file of its own or if @path is too
 * long. */
bool rguard__crash_default_path(const char *path);
/* Sets whether a fatal fault is also reported on standard error. */
void rguard__crash_to_stderr(bool on);
/* Reads the function names from the crash file at @path into @out, which is "" if it has none. */
void rguard__crash_symbols(const char *path, char out[RGUARD__SYMBOLS_BYTES]);

#endif
