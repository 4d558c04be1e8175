/* SPDX-License-Identifier: Apache-2.0 */
/* Two lists in the environment. RGUARD_FORCE makes a facility look absent, so that its fallback
 * runs. RGUARD_TEST_OFF turns a detector off, in test builds only (testing.h). */
#include "guard/support/support.h"

#include <stdio.h>
#include <stdlib.h>

static const char *const forcible[] = {
    "no-huge-pages", "no-madv-guard", "no-memfd",    "no-pagemap-scan",
    "no-pkeys",      "no-uffd",       "no-vm-readv", NULL};

bool rguard__forced(const char *what)
{
    return rguard__env_lists("RGUARD_FORCE", what);
}

/* A slip of the pen must not pass for a test of the fallback. */
static void check_name(const char *name)
{
    for (size_t i = 0; forcible[i] != NULL; i++) {
        if (strcmp(name, forcible[i]) == 0) {
            return;
        }
    }
    fprintf(stderr, "raftguard: RGUARD_FORCE: '%s' is unknown and ignored; there are:", name);
    for (size_t i = 0; forcible[i] != NULL; i++) {
        fprintf(stderr, " %s", forcible[i]);
    }
    fprintf(stderr, "\n");
}

void rguard__check_forced(void)
{
    const char *env = getenv("RGUARD_FORCE");
    char list[256], *save = NULL;
    snprintf(list, sizeof list, "%s", env != NULL ? env : "");
    for (char *name = strtok_r(list, ",", &save); name != NULL; name = strtok_r(NULL, ",", &save)) {
        check_name(name);
    }
}

#ifdef RGUARD_TESTING
uint32_t rguard__off_flags(void)
{
    static const struct
    {
        const char *name;
        uint32_t bit;
    } table[] = {{"guard_pages", RGUARD__OFF_GUARDS},
                 {"magic", RGUARD__OFF_MAGIC},
                 {"canary", RGUARD__OFF_CANARY},
                 {"double_free", RGUARD__OFF_DOUBLE_FREE},
                 {"trap", RGUARD__OFF_TRAP},
                 {"undo", RGUARD__OFF_UNDO},
                 {"quarantine", RGUARD__OFF_QUARANTINE},
                 {"seal", RGUARD__OFF_SEAL},
                 {"audit", RGUARD__OFF_AUDIT},
                 {"stack", RGUARD__OFF_STACK},
                 {"io", RGUARD__OFF_IO},
                 {"scrub", RGUARD__OFF_SCRUB},
                 {"commit_check", RGUARD__OFF_COMMIT}};
    uint32_t flags = 0;
    for (size_t i = 0; i < sizeof table / sizeof table[0]; i++) {
        flags |= rguard__test_off(table[i].name) ? table[i].bit : 0;
    }
    return flags;
}
#endif
