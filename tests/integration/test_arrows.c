/* SPDX-License-Identifier: Apache-2.0 */
/* The lint of the modules, on a copy of the tree: it is silent, and finds what is planted. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#include "sh.h"

static char dir[128];

static int set_up(void **state)
{
    (void)state;
    sh_make_dir(dir, sizeof dir);
    return sh_run(
        "cp -r guard failpoints wal raftlog tests/lib/arrows.py %s && cp -rs "
        "\"$RGUARD_BIN\"/../obj %s",
        dir, dir);
}

static int tear_down(void **state)
{
    (void)state;
    return sh_remove_dir(dir);
}

static int lint(void)
{
    return sh_run("cd %s && python3 arrows.py obj", dir);
}

static void plant_call(const char *module, const char *name, const char *callee)
{
    sh_exited(sh_run("cd %s && f=%s/%s && echo 'void %s(void); void %s(void) { %s(); }' >$f.c && "
                     "gcc -c $f.c -o obj/$f.o",
                     dir, module, name, callee, name, callee),
              0);
}

static void an_include_upwards_in_each_module(void **state)
{
    (void)state;
    sh_exited(lint(), 0);
    sh_exited(sh_run("cd %s && for top in guard/heap failpoints/tool wal/shared raftlog/tool; do "
                     "touch $top/top.h; for module in ${top%%/*}/*/; do "
                     "case $module in $top/|*/chaos/) continue; esac; "
                     "echo \"#include <$top/top.h>\" >${module}planted.h; done; done; "
                     "ls */*/planted.h | sort >planted && test -s planted && "
                     "python3 arrows.py obj 2>&1 | sed 's/^lint: //; s/: must not know.*//' | sort "
                     "| diff planted -",
                     dir),
              0);
}

static void a_call_sideways_without_a_header(void **state)
{
    (void)state;
    plant_call("raftlog/protocol", "planted", "rguard__images_invalidate");
    sh_exited(lint(), 1);
    sh_printed("raftlog/protocol/planted.c: must not know raftlog/apply/rollback.c");
}

static void a_circle_of_four(void **state)
{
    (void)state;
    plant_call("wal/log", "a", "b");
    plant_call("wal/log", "b", "c");
    plant_call("wal/log", "c", "a");
    sh_exited(lint(), 0);
    plant_call("wal/log", "c", "d");
    plant_call("wal/log", "d", "a");
    sh_exited(lint(), 1);
    sh_printed("wal/log/a.c: in a circle with");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(an_include_upwards_in_each_module, set_up, tear_down),
        cmocka_unit_test_setup_teardown(a_call_sideways_without_a_header, set_up, tear_down),
        cmocka_unit_test_setup_teardown(a_circle_of_four, set_up, tear_down),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
