/* SPDX-License-Identifier: Apache-2.0 */
/* These helpers leave costly cases to `.ci/run --all`. */
#ifndef RGUARD_TEST_BRIEF_H
#define RGUARD_TEST_BRIEF_H

#include <stdlib.h>

#include "unit.h"

/* Returns true with RGUARD_TEST_BRIEF, unless `make mutants` asks for the cases of one switch. */
static inline bool is_brief(void)
{
    const char *brief = getenv("RGUARD_TEST_BRIEF"), *focus = getenv("RGUARD_TEST_FOCUS");
    return brief != NULL && brief[0] != '\0' && (focus == NULL || focus[0] == '\0');
}

/* Ends the running case as skipped, if the run is brief. */
static inline void skip_if_brief(void)
{
    if (is_brief()) {
        print_message("# runs only with .ci/run --all\n");
        skip();
    }
}

#endif
