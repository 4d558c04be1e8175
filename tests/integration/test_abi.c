/* SPDX-License-Identifier: Apache-2.0 */
/* The lint of the ABI, on a copy of the headers: it allows growth at the end, and nothing else. */

#include "sh.h"
#include "unit.h"

/* After @edits of sed to all headers, and @renames to the bytes of the library. */
static int lint(const char *edits, const char *renames)
{
    if (sh_run("command -v abidw && command -v python3") != 0) {
        print_message("needs abigail-tools and python3\n");
        skip();
    }
    return sh_run(
        "d=$(mktemp -d); trap 'rm -r $d' EXIT; mkdir $d/raftguard && "
        "cp guard/*.h failpoints/*.h wal/*.h raftlog/*.h $d/raftguard && "
        "sed -i '%s' $d/raftguard/* && "
        "LC_ALL=C sed '%s' \"$RGUARD_BIN\"/../libraftguard.so.0 >$d/library && "
        "python3 tests/lib/abi.py $d $d/library tests/fixtures/*.abi",
        edits, renames);
}

TEST(growth_at_the_end_is_allowed)
{
    sh_exited(lint("/^struct rguard_window_options/,/^}/ s/^}/uint64_t planted; }/;"
                   "s/RGUARD_CHECK_FULL = 1/&, RGUARD_CHECK_PLANTED = 99/",
                   ""),
              0);
}

TEST(all_else_is_found)
{
    sh_exited(lint("s/uint32_t audit_every;/& uint32_t planted;/;"
                   "/^struct rguard_peer/,/^}/ s/^}/uint64_t planted; }/;"
                   "s/live_slots, live_bytes/live_bytes, live_slots/;"
                   "s/uint64_t (.digest)/uint32_t (*digest)/;"
                   "/rguard_alloc(rguard_arena/ s/size_t/int/;"
                   "s/RGUARD_POLICY_REWIND = 1/RGUARD_POLICY_REWIND = 2/;"
                   "/define RGUARD_FP_ASYNC/ s/512/1024/",
                   "s/rguard_handover/rguard_handoveR/g"),
              1);
    sh_printed("field rguard_window_options.planted is new, but lies within the old size");
    sh_printed("struct rguard_peer was 16, and is 24");
    sh_printed("field rguard_arena_stats.live_slots was 8 ");
    sh_printed("field rguard_engine.digest was ");
    sh_printed("function rguard_alloc was ");
    sh_printed("constant RGUARD_POLICY_REWIND was 1, and is 2");
    sh_printed("constant RGUARD_FP_ASYNC was 512u");
    sh_printed("function rguard_handover is gone");
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
