/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_DEFAULTS_H
#define RGUARD_TEST_DEFAULTS_H

/* A replica of a test has the newest defaults, unless its test names others. */
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

/* This is the highest RGUARD_DEFAULTS_*. It is spelled as a number, because cluster.py reads it, and
 * because some engines are also compiled against the headers of earlier releases. */
#define NEWEST_DEFAULTS 900

/* Returns options.defaults for a test that names none: $RGUARD_TEST_DEFAULTS, or else the newest. */
static inline uint64_t fixture_defaults(void)
{
    const char *number = getenv("RGUARD_TEST_DEFAULTS");
    return number != NULL && number[0] != '\0' ? strtoull(number, NULL, 10) : NEWEST_DEFAULTS;
}

/* Returns the N of the first "defaults=N" in the arguments @argv, or else fixture_defaults(). */
static inline uint64_t defaults_among(char *const *argv)
{
    for (; *argv != NULL; argv++) {
        const char *word = strstr(*argv, "defaults=");
        if (word != NULL) {
            return strtoull(word + strlen("defaults="), NULL, 10);
        }
    }
    return fixture_defaults();
}

#endif
