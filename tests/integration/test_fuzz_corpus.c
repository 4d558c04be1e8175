/* SPDX-License-Identifier: Apache-2.0 */
/* Every input that a fuzz target has been given in the tree's corpus, without libFuzzer. */
#include <stdint.h>

#include <stdio.h>

#include "sh.h"
#include "unit.h"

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
    static char *const targets[] = {
        "backup",      "contacts", "failpoint", "frame",       "groups",     "handshake", "kv_text",
        "resp",        "rpc",      "settings",  "wal_dir",     "elf",        "clients",   "forward",
        "kv_commands", "import",   "transfer",  "mitigations", "status",     "test_node", "warning",
        "receive",     "links",    "history",   "archive",     "backup_wire"};
    for (size_t i = 0; i < sizeof targets / sizeof *targets; i++) {
        ADD_TEST(targets[i], replay, NULL, NULL, targets[i]);
    }
    return run_all_tests(NULL, NULL);
}
