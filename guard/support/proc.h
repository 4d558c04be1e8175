/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_PROC_H
#define RGUARD_GUARD_PROC_H

/* What /proc says about this process. All functions here are signal-safe. */
#include <stdint.h>

#pragma GCC visibility push(hidden)

/* Returns a path of the program's file. That is /proc/self/exe, unless the loader was run as a
 * command, because that link then names the loader. */
const char *rguard__program_file(void);

/* Calls @fn with the descriptor of the folder @path, and with each name in it but "." and "..". */
void rguard__proc_list(const char *path, void (*fn)(void *arg, int folder, const char *name),
                       void *arg);

/* Returns the number at *@text, whose @base is 10 or 16, and advances *@text past it. */
uint64_t rguard__proc_number(const char **text, unsigned base);

#pragma GCC visibility pop

#endif
