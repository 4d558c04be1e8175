/* SPDX-License-Identifier: Apache-2.0 */
/* Every input that a fuzz target has been given in the tree's corpus, without libFuzzer. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>

#include "sh.h"

static void replay(void **state)
{
    const char *target = *state;
    (void)sh_run("timeout 60 %s/../replay/fuzz_%s tests/fuzz/corpus/%s 2>&1 | tail -n 5",
                 sh_testing_bin(), target, target);
    unsigned inputs = 0;
    const char *last = sh_output;
    for (const char *p = sh_output; *p != '\0'; p++) {
        last = *p == '\n' && p[1] != '\0' ? p + 1 : last;
    }
    /* The last line of one that has come to the end; else the input that it died of. */
    if (sscanf(last, "%u inputs", &inputs) != 1 || inputs < 4) {
        fail_msg("fuzz_%s: %s", target, sh_output);
    }
}

int main(void)
{
#define TARGET(name) ((struct CMUnitTest){name, replay, NULL, NULL, (char[]){name}})
    const struct CMUnitTest tests[] = {
        TARGET("backup"),   TARGET("contacts"),    TARGET("failpoint"),   TARGET("frame"),
        TARGET("groups"),   TARGET("handshake"),   TARGET("kv_text"),     TARGET("resp"),
        TARGET("rpc"),      TARGET("settings"),    TARGET("wal_dir"),     TARGET("elf"),
        TARGET("clients"),  TARGET("forward"),     TARGET("kv_commands"), TARGET("import"),
        TARGET("transfer"), TARGET("mitigations"), TARGET("status"),      TARGET("test_node"),
        TARGET("warning"),  TARGET("receive"),     TARGET("links"),       TARGET("history"),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
