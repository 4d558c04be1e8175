/* SPDX-License-Identifier: Apache-2.0 */
/* Files that others have written: raft_uv, and people. Two scripts do the work. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "sh.h"

static void run(void **script)
{
    if (sh_run("command -v python3 && command -v lz4") != 0) {
        print_message("needs python3 and lz4\n");
        skip();
    }
    sh_unittest("tests/%s", (const char *)*script);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        {"directories_of_raft_uv", run, NULL, NULL, (char[]){"migrate/directories.py"}},
        {"files_that_people_save", run, NULL, NULL, (char[]){"integration/saved_files.py"}},
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
