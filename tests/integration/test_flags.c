/* SPDX-License-Identifier: Apache-2.0 */
/* What the Makefile does with flags, on a copy of it and a library of one file. */
#include <string.h>

#include "sh.h"
#include "unit.h"

static char dir[128];

static int make(const char *environment, const char *arguments)
{
    return sh_run("cd %s && env -i PATH=\"$PATH\" %s make V=1 %s build/libraftguard.so.0", dir,
                  environment, arguments);
}

static bool compiles(const char *environment, const char *arguments)
{
    sh_exited(make(environment, arguments), 0);
    return strstr(sh_output, "-c guard/one.c") != NULL;
}

static int set_up(void **state)
{
    (void)state;
    sh_make_dir(dir, sizeof dir);
    return sh_run(
               "cp -r --parents Makefile guard/version.h tests/lib/deps.sh deploy/link/order.c "
               "raftlog/libraft/find.sh $(find [d-t]* -name '*.mk') %s && "
               "echo 'int one;' >%s/guard/one.c",
               dir, dir) ||
           make("", "");
}

static int tear_down(void **state)
{
    (void)state;
    return sh_remove_dir(dir);
}

TEST_WITH(the_users_flags_follow_ours, set_up, tear_down)
{
    const char *flags = "CFLAGS=\"-O1 -DA='a, %#b'\" CPPFLAGS=-DB";
    assert_true(compiles("", flags));
    sh_printed("-DB -std=c23");
    sh_printed("-pthread -O1 -DA='a, %#b' -MMD");
    assert_false(compiles(flags, ""));
    assert_false(compiles(flags, "--eval 'inner:; $(MAKE) build/libraftguard.so.0' inner"));
    assert_true(compiles("", ""));
    assert_false(compiles("", "LDFLAGS=-Wl,-z,now"));
    sh_printed("-Wl,-z,now -shared");
}

/* The linker takes no code for link-time optimisation from an archive for a name in assembly. */
TEST_WITH(a_routine_that_only_assembly_names_is_machine_code, set_up, tear_down)
{
    sh_exited(
        sh_run("mkdir %s/guard/fault && echo 'int two;' >%s/guard/fault/exception.c", dir, dir), 0);
    sh_exited(make("", "CFLAGS=-flto"), 0);
    sh_exited(sh_run("readelf -S %s/build/obj/guard/one.o | grep lto_", dir), 0);
    sh_exited(sh_run("readelf -S %s/build/obj/guard/fault/exception.o | grep lto_", dir), 1);
}

TEST_WITH(failpoints_can_be_left_out, set_up, tear_down)
{
    assert_false(compiles("", "FAILPOINTS=1"));
    assert_true(compiles("", "FAILPOINTS=0"));
    sh_printed("-DRGUARD_NO_FAILPOINTS");
    sh_exited(make("", "FAILPOINTS=no"), 2);
    sh_printed("FAILPOINTS is 0 or 1");
}

TEST_WITH(a_warning_is_an_error_only_on_request, set_up, tear_down)
{
    assert_false(compiles("WERROR=1", ""));
    sh_exited(sh_run("echo 'static int unused;' >>%s/guard/one.c", dir), 0);
    sh_exited(make("WERROR=1", ""), 2);
    sh_printed("-Werror=unused-variable");
    sh_exited(make("", "-n VARIANT=testing build/testing/obj/guard/one.o"), 0);
    sh_printed("build/testing/obj/guard/one.o");
    assert_null(strstr(sh_output, "-Werror"));
    assert_true(compiles("", ""));
    sh_printed("-Wunused-variable");
}

TEST_WITH(an_edit_rebuilds_only_if_it_changes_a_flag, set_up, tear_down)
{
    sh_exited(sh_run("echo '# nothing' >>%s/Makefile", dir), 0);
    sh_exited(make("", ""), 0);
    sh_printed("is up to date");
    sh_exited(sh_run("echo '$(B)/obj/guard/%%.o: CPPFLAGS += -DA' >>%s/Makefile", dir), 0);
    assert_true(compiles("", ""));
    assert_false(compiles("", ""));
}

/* A default for MANUAL would make a measurement rewrite the user's checkout. */
TEST_WITH(a_table_goes_into_the_manual_only_on_request, set_up, tear_down)
{
    const char *show = "--eval 'show: ; $(info [$(into_manual)])' show";
    sh_exited(make("", show), 0);
    sh_printed("[]");
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
