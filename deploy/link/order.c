/* SPDX-License-Identifier: Apache-2.0 */
/* Only the shared library has this file. It refuses a program that has a second copy of the guard or
 * of the log, which it gets if it names librguard-guard.a or librguard-wal.a before -lraftguard. The
 * library's calls of public functions would go to that copy, and its other calls to its own. */
#include <stdio.h>
#include <sysexits.h>
#include <unistd.h>

/* deploy/parts.mk adds one of these symbols to the code in each archive. */
extern const char rguard__part_guard __attribute__((weak, visibility("default")));
extern const char rguard__part_wal __attribute__((weak, visibility("default")));

__attribute__((constructor(101))) static void refuse_a_second_copy(void)
{
    const char *part = &rguard__part_guard != NULL ? "guard"
                       : &rguard__part_wal != NULL ? "wal"
                                                   : NULL;
    if (part != NULL) {
        dprintf(STDERR_FILENO,
                "raftguard: this program has both librguard-%s.a and libraftguard.so; "
                "link it with -lraftguard before -lrguard-%s\n",
                part, part);
        _exit(EX_CONFIG);
    }
}
