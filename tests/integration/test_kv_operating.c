/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-kv: the client port, the operator's commands, LMDB. The scripts in kv/ do the work.
 * RGUARD_TEST_KILLS=200 makes lmdb.py the long form. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "sh.h"

#define GROUP(name)                     \
    {                                   \
        name, run, NULL, NULL, (char[]) \
        {                               \
            name                        \
        }                               \
    }

static void run(void **state)
{
    if (sh_run("for t in python3 redis-cli openssl ip; do command -v $t || exit; done") != 0) {
        print_message("needs python3, redis-tools, openssl and iproute2\n");
        skip();
    }
    sh_unittest("tests/integration/kv/%s", (const char *)*state);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        GROUP("port.py Tls"),          GROUP("port.py Users"),       GROUP("port.py Strangers"),
        GROUP("port.py OffLoopback"),  GROUP("members.py Changes"),  GROUP("members.py LeaderDies"),
        GROUP("lmdb.py Kills"),        GROUP("lmdb.py Files"),       GROUP("lmdb.py Trees"),
        GROUP("lmdb.py BesideArenas"), GROUP("watcher.py Handover"), GROUP("watcher.py Process"),
        GROUP("watcher.py Notices"),   GROUP("deleted.py Deleted"),  GROUP("founding.py Founding"),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
