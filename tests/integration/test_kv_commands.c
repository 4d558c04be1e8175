/* SPDX-License-Identifier: Apache-2.0 */
/* The commands of rguard-kv. The scripts in kv/ do the work.
 * RGUARD_TEST_SEEDS=1000 makes like_redis.py the long form. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "sh.h"

static void run(void **state)
{
    if (sh_run("command -v python3") != 0) {
        print_message("needs python3\n");
        skip();
    }
    sh_exited(sh_run("ulimit -c 0; python3 -B tests/integration/kv/%s -v", (const char *)*state),
              0);
    if (strstr(sh_output, "Ran 0 tests") != NULL) {
        print_message("%s", sh_output);
        skip();
    }
}

int main(void)
{
#define GROUP(name) ((struct CMUnitTest){name, run, NULL, NULL, (char[]){name}})
    const struct CMUnitTest tests[] = {GROUP("like_redis.py"), GROUP("commands.py Alone"),
                                       GROUP("commands.py Cluster")};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
