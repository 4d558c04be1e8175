/* SPDX-License-Identifier: Apache-2.0 */
/* What the manual names exists, and its commands do what it says. manual.py does the work. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

static void check(const char *command)
{
    if (system("for t in python3 redis-cli curl dqlite-demo; do command -v $t || exit; done "
               ">/dev/null") != 0) {
        print_message("needs python3, redis-tools, curl and go-dqlite\n");
        skip();
    }
    assert_int_equal(system(command), 0);
}

static void test_links_paths_and_names_exist(void **state)
{
    (void)state;
    check("python3 tests/integration/manual.py names");
}

static void test_commands_print_what_is_shown(void **state)
{
    (void)state;
    check("python3 tests/integration/manual.py commands");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_links_paths_and_names_exist),
        cmocka_unit_test(test_commands_print_what_is_shown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
