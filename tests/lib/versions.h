/* SPDX-License-Identifier: Apache-2.0 */
/* For tests that are about libraft 0.15 itself. tests/sim/defects.py examines the other versions. */
#ifndef RGUARD_TEST_VERSIONS_H
#define RGUARD_TEST_VERSIONS_H

#include "raftlog/libraft/version.h"

#define ONLY_WITH_0_15()                                                              \
    do {                                                                              \
        if (RGUARD_LIBRAFT != 15) {                                                   \
            print_message("# about libraft 0.15; this is " RGUARD_LIBRAFT_NAME "\n"); \
            skip();                                                                   \
        }                                                                             \
    } while (0)

#endif
