/* SPDX-License-Identifier: Apache-2.0 */
/* The lint of the modules, on a copy of the tree: it is silent, and finds what is planted. */

#include "sh.h"
#include "unit.h"

static char dir[128];

static int set_up(void **state)
{
    (void)state;
    sh_make_dir(dir, sizeof dir);
    return sh_run(
        "cp -r guard failpoints wal raftlog examples tests/lib/arrows.py %s && cd %s && "
        "mkdir build && cp -rs \"$RGUARD_BIN\"/../obj \"$RGUARD_BIN\"/../include build",
        dir, dir);
}

static int tear_down(void **state)
{
    (void)state;
    return sh_remove_dir(dir);
}

static int lint(void)
{
    return sh_run("cd %s && python3 arrows.py", dir);
}

static void plant_call(const char *module, const char *name, const char *callee)
{
    sh_exited(sh_run("cd %s && f=%s/%s && echo 'void %s(void); void %s(void) { %s(); }' >$f.c && "
                     "gcc -c $f.c -o build/obj/$f.o",
                     dir, module, name, callee, name, callee),
              0);
}

TEST_WITH(an_include_upwards_in_each_module, set_up, tear_down)
{
    sh_exited(sh_run("cd %s && for top in guard/heap failpoints/tool wal/shared raftlog/tool "
                     "raftlog/tool/converge raftlog/tool/kv/server; do "
                     "touch $top/top.h; for module in ${top%%/*}/*/; do "
                     "case $module in $top/|*/chaos/|*/bindings/) continue;; "
                     "guard/arena/) module=${module}window/; esac; "
                     "echo \"#include <$top/top.h>\" >${module}planted.h; done; done; "
                     "find * -name planted.h | sort >planted && test -s planted && "
                     "python3 arrows.py 2>&1 | sed 's/^lint: //; s/: must not know.*//' | sort "
                     "| diff planted -",
                     dir),
              0);
}

static void plant(const char *file, const char *line)
{
    sh_exited(sh_run("cd %s && mkdir -p $(dirname %s) && echo '%s' >%s", dir, file, line, file), 0);
}

TEST_WITH(examples_and_bindings_know_only_installed_headers, set_up, tear_down)
{
    plant("examples/new/a.c", "#include \"guard/support/words.h\"");
    plant("raftlog/bindings/rust/a.h", "#include \"wal/log/log.h\"");
    plant("examples/a.cpp", "#include <raftguard/words.h>");
    sh_exited(lint(), 1);
    sh_printed("examples/new/a.c: must not know guard/");
    sh_printed("rust/a.h: must not know wal/");
    sh_printed("words.h>, which is not installed");
}

TEST_WITH(a_file_in_the_wrong_place, set_up, tear_down)
{
    plant("wal/a.c", "");
    plant("wal/a.h", "void rguard__a(void);");
    plant("raftlog/tool/kv/new/a.h", "");
    plant("wal/log/new/a.h", "");
    plant("new/a.rs", "");
    sh_exited(lint(), 1);
    sh_printed("wal/a.c: lies at the top of a layer");
    sh_printed("wal/a.h: is installed, and uses a private name");
    sh_printed("kv/new/a.h: lies in no module");
    sh_printed("log/new/a.h: lies in no module");
    sh_printed("new/a.rs: lies in no module");
}

TEST_WITH(a_call_sideways_without_a_header, set_up, tear_down)
{
    plant_call("raftlog/protocol", "planted", "rguard__images_invalidate");
    sh_exited(lint(), 1);
    sh_printed("raftlog/protocol/planted.c: must not know raftlog/apply/images.c");
}

TEST_WITH(a_circle_of_four, set_up, tear_down)
{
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
    return run_all_tests(NULL, NULL);
}
