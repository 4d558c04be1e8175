/* SPDX-License-Identifier: Apache-2.0 */
/* The commands of rguard-kv. The scripts in kv/ do the work.
 * RGUARD_TEST_SEEDS=1000 makes like_redis.py the long form. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "sh.h"

static void run(void **state)
{
    sh_unittest("tests/integration/kv/%s", (const char *)*state);
}

int main(void)
{
#define GROUP(name) ((struct CMUnitTest){name, run, NULL, NULL, (char[]){name}})
    const struct CMUnitTest tests[] = {GROUP("like_redis.py"), GROUP("commands.py Alone"),
                                       GROUP("commands.py Cluster")};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
