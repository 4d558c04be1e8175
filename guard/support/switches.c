/* SPDX-License-Identifier: Apache-2.0 */
/* Reads switches from the environment. RGUARD_FORCE makes a kernel facility look absent, so that
 * its fallback runs. RGUARD_TEST_OFF turns a detector off, in test builds only (testing.h). */
#include "guard/support/output.h"
#include "guard/support/support.h"

#include <raftguard/words.h>

#include <stdlib.h>

/* A warning shows at most this many bytes of a word. */
#define SHOWN_BYTES 64u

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

void rguard__warn_of_unknown(const char *variable, const char *choices)
{
    const char *list = getenv(variable);
    for (struct rguard__word item; rguard__next_item(&list, RGUARD__COMMA_OR_BLANK, &item);) {
        if (rguard__word_choice(item, choices) >= 0) {
            continue;
        }
        char shown[SHOWN_BYTES + 1] = "";
        for (size_t i = 0; i < item.len && i < SHOWN_BYTES; i++) {
            shown[i] = (unsigned char)item.text[i] < ' ' ? '?' : item.text[i];
        }
        const char *const line[] = {
            "raftguard: ", variable, ": '", shown, "' is unknown and ignored; there are: ",
            choices,       "\n"};
        rguard__output(line, sizeof line / sizeof line[0], false);
    }
}
