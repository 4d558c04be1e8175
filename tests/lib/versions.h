/* SPDX-License-Identifier: Apache-2.0 */
/* These helpers skip tests that are about libraft 0.15 itself. test_libraft_stock.c covers all
 * versions. */
#ifndef RGUARD_TEST_VERSIONS_H
#define RGUARD_TEST_VERSIONS_H

#include "raftlog/libraft/version.h"

#include <ctype.h>
#include <string.h>

#define ONLY_WITH_0_15()                                                              \
    do {                                                                              \
        if (RGUARD_LIBRAFT != 15) {                                                   \
            print_message("# about libraft 0.15; this is " RGUARD_LIBRAFT_NAME "\n"); \
            skip();                                                                   \
        }                                                                             \
    } while (0)

/* Returns true if a simulator run needs a defect of 0.15 to fail, and this is another version. */
static inline bool shows_0_15_only(const char *off)
{
    return RGUARD_LIBRAFT != 15 &&
           ((off[0] == 'd' && isdigit(off[1])) || strcmp(off, "try_the_log") == 0);
}

#endif
