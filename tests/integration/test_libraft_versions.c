/* SPDX-License-Identifier: Apache-2.0 */
/* A libraft that is not served is refused by name: by the build, and when a replica opens. The trees
 * here have only what gives a version away. */
#include <setjmp.h>
#include <stdarg.h>
#include <string.h>

#include <cmocka.h>

#include "lab.h"
#include "versions.h"

#define FIND "sh $TREE/raftlog/libraft/find.sh "

static void tree(const char *version, const char *header, int code, const char *says)
{
    sh_exited(lab_run(&lab,
                      "mkdir -p t/include t/.libs; touch t/.libs/libraft.so; "
                      "echo 'Version: %s' >t/raft.pc; echo '%s' >t/include/raft.h",
                      version, header),
              0);
    lab_expect(&lab, code, says, FIND "t");
}

static void test_the_build_knows_a_version(void **state)
{
    (void)state;
    lab_make(&lab, "guarded");
    tree("0.18.1", "", 0, "LIBRAFT_VERSION := 0.18\n");
    tree("0.22.1", "raft_step", 0, "LIBRAFT_VERSION := 0.22\n");
    tree("0.16.0", "", 1, "is Canonical's libraft 0.16.0;");
    tree("0.18.1", "raft_step", 1, "is cowsql's libraft 0.18.1;");
    tree("0.22.1", "#define RAFT__LEGACY_no", 1, "without raft_io");
    lab_expect(&lab, 1, "build libraft first", "rm t/.libs/*; " FIND "t");
    lab_expect(&lab, 1, "has no include/raft.h", FIND ".");
    lab_expect(&lab, 1, "is no folder", FIND "nowhere");
}

static void with_functions(const char *names, const char *says)
{
    int ports[2];
    lab_ports(ports, 2);
    sh_exited(
        lab_run(&lab,
                "printf 'void raft_%%s(void) {}' %s | cc -shared -xc - -o other.so && "
                "! timeout 60 env ASAN_OPTIONS=verify_asan_link_order=0 LD_PRELOAD=./other.so "
                "$RGUARD_TESTING_BIN/rguard-kv --id 1 --dir data --peers 1=127.0.0.1:%d --listen "
                "127.0.0.1:%d",
                names, ports[0], ports[1]),
        0);
    assert_non_null(strstr(sh_output, says));
}

static void test_another_library_is_refused(void **state)
{
    (void)state;
    lab_make(&lab, "guarded");
    with_functions("digest heap_get", "libraft is not version " RGUARD_LIBRAFT_NAME
                                      ", which this build was made for: ./other.so is 0.16");
    with_functions("set_snapshot_threshold", "with other structs");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(test_the_build_knows_a_version, lab_tear_down),
        cmocka_unit_test_teardown(test_another_library_is_refused, lab_tear_down),
    };
    return cmocka_run_group_tests_name("libraft_versions", tests, lab_set_up, NULL);
}
