/* SPDX-License-Identifier: Apache-2.0 */
/* Reads switches from the environment. RGUARD_FORCE makes a kernel facility look absent, so that
 * its fallback runs. RGUARD_TEST_OFF turns a detector off, in test builds only (testing.h). */
#include "guard/support/support.h"

#include <raftguard/words.h>

#include <stdlib.h>

bool rguard__forced(const char *what)
{
    return rguard__lists(getenv("RGUARD_FORCE"), what);
}

void rguard__check_environment(void)
{
    rguard__warn_of_unknown("RGUARD_FORCE",
                            "no-huge-pages no-madv-guard no-memfd no-pagemap-scan no-pkeys no-uffd "
                            "no-vm-readv none");
    rguard__warn_of_unknown("RGUARD_STRICT", "on off");
    rguard__warn_of_unknown("RGUARD_FOREIGN", "report abort");
}

#ifdef RGUARD_TESTING
uint32_t rguard__off_flags(void)
{
    uint32_t flags = 0;
    flags |= RGUARD_TEST_OFF("guard_pages") ? RGUARD__OFF_GUARDS : 0;
    flags |= RGUARD_TEST_OFF("magic") ? RGUARD__OFF_MAGIC : 0;
    flags |= RGUARD_TEST_OFF("canary") ? RGUARD__OFF_CANARY : 0;
    flags |= RGUARD_TEST_OFF("double_free") ? RGUARD__OFF_DOUBLE_FREE : 0;
    flags |= RGUARD_TEST_OFF("trap") ? RGUARD__OFF_TRAP : 0;
    flags |= RGUARD_TEST_OFF("undo") ? RGUARD__OFF_UNDO : 0;
    flags |= RGUARD_TEST_OFF("quarantine") ? RGUARD__OFF_QUARANTINE : 0;
    flags |= RGUARD_TEST_OFF("seal") ? RGUARD__OFF_SEAL : 0;
    flags |= RGUARD_TEST_OFF("audit") ? RGUARD__OFF_AUDIT : 0;
    flags |= RGUARD_TEST_OFF("stack") ? RGUARD__OFF_STACK : 0;
    flags |= RGUARD_TEST_OFF("io") ? RGUARD__OFF_IO : 0;
    flags |= RGUARD_TEST_OFF("scrub") ? RGUARD__OFF_SCRUB : 0;
    flags |= RGUARD_TEST_OFF("commit_check") ? RGUARD__OFF_COMMIT : 0;
    return flags;
}
#endif
