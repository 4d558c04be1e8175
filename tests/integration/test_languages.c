/* SPDX-License-Identifier: Apache-2.0 */
/* The examples in other languages, built as their users build them: in a folder of their own, against
 * headers and shared library. A language whose tools are missing is skipped. */
#include <limits.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>

#include "lab.h"

/* For the commands below: $LIB has what was built. */
static int tell_where(void **state)
{
    char path[PATH_MAX];
    (void)state;
    if (realpath(getenv("RGUARD_BIN"), path) == NULL) {
        return -1;
    }
    *strrchr(path, '/') = '\0';
    return setenv("LIB", path, 1) != 0 || setenv("LD_LIBRARY_PATH", path, 1) != 0;
}

static void must(const char *command)
{
    lab_expect(&lab, 0, "", command);
}

/* ./map founds its clusters, and finds them again. */
static void must_map(void)
{
    char command[128];
    int ports[3];
    lab_ports(ports, 3);
    must("rm -rf data");
    snprintf(command, sizeof command, "timeout 60 ./map data %d %d %d", ports[0], ports[1],
             ports[2]);
    for (int i = 0; i < 2; i++) {
        lab_expect(&lab, 0,
                   "node 1 of 1: colour green, size small\n"
                   "node 1 of 3: colour green, size small\n"
                   "node 2 of 3: colour green, size small\n"
                   "node 3 of 3: colour green, size small\n",
                   command);
    }
}

#define LIBS     " -L$LIB -lraftguard -luv"
#define CXXFLAGS " -std=c++17 -O2 -Wall -Wextra -Werror -I$LIB/include -I$TREE/examples/cpp "

static void test_cpp(void **state)
{
    (void)state;
    lab_need("g++ clang++");
    lab_make(&lab, "guarded");
    must("clang++" CXXFLAGS "$TREE/examples/cpp/map.cpp -o map " LIBS);
    must_map();
    must("g++" CXXFLAGS "$TREE/examples/cpp/map.cpp -o map " LIBS);
    must_map();
    sh_printed("violation=slot_guard class=precise arena=text");
    sh_printed("undone: yes\n");
}

static void test_cpp_refuses(void **state)
{
    static const char *const why[] = {
        "is_constexpr",    "apply() is called by C",        "non-literal type",    "copy its bytes",
        "body() noexcept", "a violation skips destructors", "captures one pointer"};
    char command[256];
    (void)state;
    lab_need("g++");
    lab_make(&lab, "guarded");
    must("g++" CXXFLAGS "$TREE/tests/integration/wrapper.cpp -o wrapper " LIBS);
    lab_expect(&lab, 0, "as promised\n", "./wrapper");
    for (int i = 0; i < 7; i++) {
        snprintf(command, sizeof command,
                 "! g++ -fsyntax-only -DREFUSE=%d" CXXFLAGS "$TREE/tests/integration/wrapper.cpp",
                 i + 1);
        lab_expect(&lab, 0, why[i], command);
    }
}

static void test_rust(void **state)
{
    (void)state;
    lab_need("rustc bindgen clang");
    lab_make(&lab, "guarded");
    must(
        "cp $TREE/examples/rust/* . && bindgen raftguard.h -o bindings.rs --size_t-is-usize "
        "--no-prepend-enum-name --allowlist-type 'rguard_.*' "
        "--allowlist-function '(rguard|uv)_.*|malloc|free' -- -I$LIB/include");
    must("rustc --edition 2021 -O -D warnings map.rs " LIBS);
    must_map();
    must("rustc --edition 2021 --test -D warnings map.rs -o units " LIBS);
    lab_expect(&lab, 0, "test result: ok", "./units --test-threads 1");
}

/* The cache of Go stays in the build directory: without it this takes a minute. */
static void test_go(void **state)
{
    (void)state;
    lab_need("go");
    lab_make(&lab, "guarded");
    must(
        "here=$PWD; cd $TREE/examples/cgo && GOCACHE=$LIB/go-cache GOFLAGS=-mod=mod "
        "CGO_CFLAGS=-I$LIB/include CGO_LDFLAGS=-L$LIB go build -o $here/cgo .");
    lab_expect(&lab, 0, "1000 C faults recovered, 10 nil dereferences panicked the Go way\n",
               "timeout 60 ./cgo");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(test_cpp, lab_tear_down),
        cmocka_unit_test_teardown(test_cpp_refuses, lab_tear_down),
        cmocka_unit_test_teardown(test_rust, lab_tear_down),
        cmocka_unit_test_teardown(test_go, lab_tear_down),
    };
    return cmocka_run_group_tests_name("languages", tests, tell_where, NULL);
}
