/* SPDX-License-Identifier: Apache-2.0 */
/* The installed library for ASan has this file in place of guard/support/testing.c, so that nothing
 * in a user's environment can turn off a detector. */

#include "guard/support/testing.h"

int rguard__test_off(const char *name)
{
    (void)name;
    return 0;
}
