/* SPDX-License-Identifier: Apache-2.0 */
/* Debian's dqlite on our storage. tests/dqlite does the work; `make dqlite` is the long form. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "sh.h"

static void run(void **scenario)
{
    if (sh_run("command -v python3 && test -x '%s/dqlite-changed'", sh_testing_bin()) != 0) {
        print_message("needs python3, and a build on Debian's libraft\n");
        skip();
    }
    sh_exited(sh_run("python3 -B tests/dqlite %s", (const char *)*scenario), 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        {"a_mixed_cluster_survives_kills", run, NULL, NULL, (char[]){"kills"}},
        {"a_flipped_bit_is_mended", run, NULL, NULL, (char[]){"flip"}},
        {"raft_uv_loses_rows_by_it", run, NULL, NULL, (char[]){"flip-stock"}},
        {"data_goes_there_and_back", run, NULL, NULL, (char[]){"move"}},
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
