/* SPDX-License-Identifier: Apache-2.0 */
/* A selection of the cases in tests/hosts; `make hosts` runs them all. */
#include "sh.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdint.h>

#include <cmocka.h>

enum { SKIPPED = 77, NO_PYTHON = 127 };

static void run(void **name)
{
    int code = sh_run("python3 -B tests/hosts %s", (const char *)*name);
    if (code == SKIPPED || code == NO_PYTHON) {
        print_message("%s", sh_output);
        skip();
    }
    sh_exited(code, 0);
}

#define CASE(name) ((struct CMUnitTest){name, run, NULL, NULL, (char[]){name}})

int main(void)
{
    const struct CMUnitTest tests[] = {
        CASE("backup_under_load"),
        CASE("backup_refusals"),
        CASE("restored_clusters_are_new"),
        CASE("addresses_with_unequal_logs"),
        CASE("addresses_of_a_latecomer"),
        CASE("address_of_a_lone_member"),
        CASE("3-name-key-1ms-one_way-changes-renumbering"),
        CASE("5-ipv6-certificates-10ms-partition-partial-replacement"),
        CASE("3-ipv4-key-50ms-loss"),
        CASE("manual"),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
