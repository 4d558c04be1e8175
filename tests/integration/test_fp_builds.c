/* SPDX-License-Identifier: Apache-2.0 */
/* Sites are found whatever the program was built with: two compilers, optimisation, LTO, sections that
 * are collected, a static archive, AddressSanitizer; in a header, in an archive, in a plug-in that
 * comes and goes. */
#include "fp_util.h"
#include "unit.h"

static char dir[] = "/tmp/rguard-fp-builds-XXXXXX";
static char bin[4096];

static const char header[] =
    "#include <raftguard/failpoint.h>\n"
    "static inline int shared(void) { return RGUARD_FP_IF(\"b/inline\", \"d\"); }\n"
    "int in_archive(void); int in_other(void); int never_called(void);\n";

static const char other[] =
    "#include \"h.h\"\n"
    "int in_other(void) { return shared() + 10 * RGUARD_FP_NEGERR(\"b/other\", \"d\"); }\n"
    "int never_called(void) { return RGUARD_FP_IF(\"b/dead\", \"d\"); }\n";

static const char archive[] =
    "#include \"h.h\"\n"
    "int in_archive(void) { return RGUARD_FP_IF(\"b/archive\", \"d\"); }\n";

static const char plug[] =
    "#include <raftguard/failpoint.h>\n"
    "__attribute__((visibility(\"default\"))) int plugged(void);\n"
    "int plugged(void) { return RGUARD_FP_IF(\"b/plug\", \"d\"); }\n";

static const char program[] =
    "#include \"h.h\"\n"
    "#include <dlfcn.h>\n"
    "#include <stdio.h>\n"
    "#include <string.h>\n"
    "static void see(void *n, const struct rguard_fp_site *s, const char *spec) {\n"
    "    (void)n; if (strncmp(s->name, \"b/\", 2) == 0) printf(\"%s%s \", s->name + 2, *spec ? "
    "\"+\" : \"\");\n"
    "}\n"
    "static void list(void) { rguard_fp_foreach(see, 0); printf(\"\\n\"); }\n"
    "int main(int argc, char **argv) {\n"
    "    RGUARD_FP_POINT(\"b/main\", \"d\");\n"
    "    list();\n"
    "    if "
    "(rguard_fp_configure(\"b/inline=return;b/archive=return;b/other=errno(1);?b/plug=return\", "
    "0)) return 1;\n"
    "    printf(\"%d %d %d\\n\", shared(), in_archive(), in_other());\n"
    "    for (int i = 0; i < 2 && argc > 1; i++) {\n"
    "        void *so = dlopen(argv[1], RTLD_NOW);\n"
    "        if (so == NULL) { printf(\"%s\\n\", dlerror()); return 2; }\n"
    "        int (*fn)(void); *(void **)&fn = dlsym(so, \"plugged\");\n"
    "        printf(\"%d \", fn()); list();\n"
    "        dlclose(so);\n"
    "        list();\n"
    "    }\n"
    "    rguard_fp_off_all();\n"
    "    printf(\"%d %d %d\\n\", shared(), in_archive(), in_other());\n"
    "    return 0;\n"
    "}\n";

/* Sites of the header's function are two: it is in two files. A dead function's site may stay. */
static const char with_dead[] =
    "archive dead inline inline main other \n"
    "1 1 -9\n"
    "1 archive+ dead inline+ inline+ main other+ plug+ \n"
    "archive+ dead inline+ inline+ main other+ \n"
    "1 archive+ dead inline+ inline+ main other+ plug+ \n"
    "archive+ dead inline+ inline+ main other+ \n"
    "0 0 0\n";

static void build_and_run(const char *cc, const char *how)
{
    static const char common[] =
        "-std=c23 -D_GNU_SOURCE -pthread -Wall -Wextra -Wpedantic -Werror -fPIC "
        "-Wno-unused-command-line-argument";
    if (shell("cd %s && %s %s %s -I$I -c archive.c other.c main.c && rm -f ours.a && ar rcs ours.a "
              "archive.o && "
              "%s %s %s -I$I -shared plug.c -o plug.so && "
              "%s %s %s -rdynamic main.o other.o ours.a $A -ldl -o program",
              dir, cc, common, how, cc, common, how, cc, common, how) != 0) {
        fail_msg("%s %s: %s", cc, how, out);
    }
    int code = shell("cd %s && ASAN_OPTIONS=detect_leaks=0 ./program ./plug.so", dir);
    if (code != 0 || strcmp(out, with_dead) != 0) {
        fail_msg("%s %s: exit %d\n%s", cc, how, code, out);
    }
}

TEST(every_build_lists_every_site)
{
    static const char *const hows[] = {"-O0",
                                       "-O2",
                                       "-O2 -flto",
                                       "-O2 -ffunction-sections -fdata-sections -Wl,--gc-sections",
                                       "-O2 -Wl,--gc-sections -Wl,-z,start-stop-gc",
                                       "-O1 -fsanitize=address",
                                       "-O1 -fsanitize=undefined",
                                       "-Os -fvisibility=hidden"};
    static const char *const compilers[] = {"gcc", "clang-22"};
    for (size_t c = 0; c < 2; c++) {
        if (shell("command -v %s", compilers[c]) != 0) {
            continue;
        }
        for (size_t i = 0; i < sizeof hows / sizeof *hows; i++) {
            bool clang_lto = c == 1 && strstr(hows[i], "lto") != NULL;
            if (clang_lto && shell("command -v ld.lld-22") != 0) {
                continue; /* its LTO needs its linker */
            }
            build_and_run(compilers[c], hows[i]);
        }
    }
}

/* A static link takes only the files that are named. They have to be enough. */
TEST(the_least_program_is_served)
{
    write_file(dir, "one.c",
               "#include \"h.h\"\n"
               "int main(void) { return rguard_fp_init_from_env(0) ? 78 : shared(); }\n");
    write_file(dir, "none.c",
               "#include <raftguard/failpoint.h>\n"
               "#include <dlfcn.h>\n"
               "int main(void) {\n"
               "    void *so = dlopen(\"./plug.so\", RTLD_NOW);\n"
               "    if (!so || rguard_fp_set(\"b/plug\", \"return\", 0)) return 2;\n"
               "    return ((int (*)(void))dlsym(so, \"plugged\"))();\n"
               "}\n");
    assert_int_equal(shell("cd %s && gcc -I$I one.c $A -o one && "
                           "gcc -I$I -rdynamic none.c $A -o none && "
                           "gcc -I$I -fPIC -shared plug.c -o plug.so",
                           dir),
                     0);
    assert_int_equal(shell("%s/one", dir), 0);
    assert_int_equal(shell("RGUARD_FAILPOINTS=b/inline=return %s/one", dir), 1);
    assert_int_equal(shell("cd %s && ./none", dir), 1);
}

/* A release has the functions and nothing of the sites; `list` finds none. */
TEST(a_release_has_no_site)
{
    static const char text[] =
        "#include <raftguard/failpoint.h>\n"
        "#include <stdio.h>\n"
        "int main(void) {\n"
        "    size_t n = 8; char b[8] = {0}; struct rguard_fp_io io = {.buf = b, .len = 8};\n"
        "    RGUARD_FP_POINT(\"r/point\", \"d\"); RGUARD_FP_SYNC(\"r/sync\", \"d\");\n"
        "    printf(\"%d %d %d %s %u %u %d\\n\", rguard_fp_compiled(), RGUARD_FP_IF(\"r/if\", "
        "\"d\"),\n"
        "           RGUARD_FP_NEGERR(\"r/errno\", \"d\"), RGUARD_FP_TEXT(\"r/text\", \"d\") ? "
        "\"x\" : \"-\",\n"
        "           RGUARD_FP_MUTATE(\"r/mutate\", \"d\", 0, b, n), RGUARD_FP_CUT(\"r/cut\", "
        "\"d\", 0, b, &n),\n"
        "           RGUARD_FP_IO(\"r/io\", \"d\", RGUARD_FP_CAN_MISDIRECT, &io));\n"
        "    rguard_fp_io_done(&io);\n"
        "    RGUARD_FP_CODE(\"r/code\", \"d\", printf(\"%d\", (int)RGUARD_FP_VALUE););\n"
        "    RGUARD_FP_CONTEXT(RGUARD_FP_KEY_TERM, 1);\n"
        "    int rv = 0; RGUARD_FP_GOTO(\"r/goto\", \"d\", rv, out);\n"
        "    RGUARD_FP_RETURN(\"r/return\", \"d\", int);\n"
        "out: return rv;\n"
        "}\n";
    write_file(dir, "r.c", text);
    for (int with = 1; with >= 0; with--) {
        assert_int_equal(shell("cd %s && gcc -std=c11 -D_GNU_SOURCE -Wall -Wextra -Wpedantic "
                               "-Werror %s -O1 -I$I -c "
                               "r.c && readelf -SW r.o && nm -a r.o && strings -a r.o",
                               dir, with ? "" : "-DRGUARD_NO_FAILPOINTS"),
                         0);
        static const char *const traces[] = {"rguard_fp_sites", "rguard_fp_hot",
                                             "rguard_fp_site_", "rguard_fp_module_init_",
                                             "r/point",         "r/io"};
        for (size_t i = 0; i < sizeof traces / sizeof *traces; i++) {
            assert_int_equal(strstr(out, traces[i]) != NULL, with);
        }
    }
}

static int set_up(void **state)
{
    (void)state;
    if (mkdtemp(dir) == NULL) {
        return -1;
    }
    write_file(dir, "h.h", header);
    write_file(dir, "other.c", other);
    write_file(dir, "archive.c", archive);
    write_file(dir, "plug.c", plug);
    write_file(dir, "main.c", program);
    return 0;
}

static int tear_down(void **state)
{
    (void)state;
    return shell("rm -r %s", dir);
}

int main(void)
{
    const char *env = getenv("RGUARD_BIN");
    char here[2048];
    char path[6300];
    snprintf(bin, sizeof bin, "%s", env != NULL ? env : "build/bin");
    if (getcwd(here, sizeof here) == NULL) {
        return 1;
    }
    const char *root = bin[0] == '/' ? "" : here;
    snprintf(path, sizeof path, "%s/%s/../include", root, bin);
    setenv("I", path, 1);
    snprintf(path, sizeof path, "%s/%s/../libraftguard.a", root, bin);
    setenv("A", path, 1);
    return run_all_tests(set_up, tear_down);
}
