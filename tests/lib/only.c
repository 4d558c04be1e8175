/* SPDX-License-Identifier: Apache-2.0 */
/* RGUARD_TEST_ONLY=name makes a test program run only the tests whose names begin so. A
 * function that runs once for each back end has a test for each. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

/* The clusters of the tests are throwaway ones, so they found themselves. */
__attribute__((constructor)) static void found_all_empty(void)
{
    (void)setenv("RGUARD_FOUNDING", "all-empty", 1);
}

/* The variable is removed, so that the programs which a test starts run all of their own tests. */
__attribute__((constructor)) static void pick_one_test(void)
{
    static char name[128];
    const char *only = getenv("RGUARD_TEST_ONLY");
    if (only != NULL && only[0] != '\0') {
        (void)snprintf(name, sizeof name, "%s*", only);
        cmocka_set_test_filter(name);
    }
    (void)unsetenv("RGUARD_TEST_ONLY");
}
