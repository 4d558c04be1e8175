/* SPDX-License-Identifier: Apache-2.0 */
/* Reads switches from the environment. RGUARD_FORCE makes a kernel facility look absent, so that
 * its fallback runs. RGUARD_TEST_OFF turns a detector off, in test builds only (testing.h). */
#include "guard/support/environment.h"
#include "guard/support/output.h"
#include "guard/support/support.h"
#include "guard/support/words.h"

#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <unistd.h>

/* A warning shows at most this many bytes of a word. */
#define SHOWN_BYTES 64u
/* A name counts as a misspelling of another if their difference() is at most this. */
#define MISSPELT_BYTES 4u

bool rguard__forced(const char *what)
{
    return rguard__lists(rguard__getenv("RGUARD_FORCE"), what);
}

/* Copies the @len bytes at @text for a warning, shortened and without control characters. */
static void make_printable(char shown[SHOWN_BYTES + 1], const char *text, size_t len)
{
    len = len < SHOWN_BYTES ? len : SHOWN_BYTES;
    for (size_t i = 0; i < len; i++) {
        shown[i] = (unsigned char)text[i] < ' ' ? '?' : text[i];
    }
    shown[len] = '\0';
}

/* Returns how many bytes of both names are left without their common beginning and end, in any
 * case. A letter that is missing leaves 1, and two that are swapped leave 4. */
static size_t difference(const char *a, size_t a_len, const char *b)
{
    size_t b_len = strlen(b);
    for (; a_len > 0 && b_len > 0 && strncasecmp(a, b, 1) == 0; a++, b++) {
        a_len--, b_len--;
    }
    while (a_len > 0 && b_len > 0 && strncasecmp(a + a_len - 1, b + b_len - 1, 1) == 0) {
        a_len--, b_len--;
    }
    return a_len + b_len;
}

/* Warns if the name in @assignment is almost that of a variable of raftguard's, or is one that a
 * program with raised privileges ignores. Other names with the same prefix are left alone, because
 * programs and Kubernetes set such variables too. */
static void warn_if_ignored(const char *assignment)
{
    static const char *const known[] = {"RGUARD_BUNDLE_MIB",
                                        "RGUARD_FAILPOINTS",
                                        "RGUARD_FAILPOINTS_ALLOW",
                                        "RGUARD_FAILPOINTS_FILE",
                                        "RGUARD_FAILPOINTS_JOURNAL",
                                        "RGUARD_FAILPOINTS_NODE",
                                        "RGUARD_FAILPOINTS_SEED",
                                        "RGUARD_FAILPOINTS_SOCK",
                                        "RGUARD_FORCE",
                                        "RGUARD_FOREIGN",
                                        "RGUARD_FOUNDING",
                                        "RGUARD_HEAP",
                                        "RGUARD_KV_DETECT",
                                        "RGUARD_KV_STRETCH",
                                        "RGUARD_ON_REPEAT",
                                        "RGUARD_PADDING_MIB",
                                        "RGUARD_REPLAY",
                                        "RGUARD_REPLAY_QUERY",
                                        "RGUARD_STRICT",
                                        "RGUARD_WAL_BACKEND"};
    const size_t len = strcspn(assignment, "=");
    const char *meant = NULL;
    size_t least = MISSPELT_BYTES + 1;
    for (size_t i = 0; i < sizeof known / sizeof *known; i++) {
        const size_t differing = difference(assignment, len, known[i]);
        meant = differing < least ? known[i] : meant;
        least = differing < least ? differing : least;
    }
    if (meant == NULL) {
        return;
    }
    if (least == 0 && memcmp(assignment, meant, len) == 0) {
        const char *const line[] = {"raftguard: ", meant,
                                    " is ignored, because the program has raised privileges\n"};
        if (assignment[len] == '=' && rguard__getenv(meant) == NULL) {
            rguard__output(line, sizeof line / sizeof line[0], false);
        }
        return;
    }
    char shown[SHOWN_BYTES + 1];
    make_printable(shown, assignment, len);
    const char *const line[] = {"raftguard: ", shown, " is unknown and ignored; did you mean ",
                                meant, "?\n"};
    rguard__output(line, sizeof line / sizeof line[0], false);
}

void rguard__check_environment(void)
{
    for (char **each = environ; each != NULL && *each != NULL; each++) {
        warn_if_ignored(*each);
    }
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
    const char *list = rguard__getenv(variable);
    for (struct rguard__word item; rguard__next_item(&list, RGUARD__COMMA_OR_BLANK, &item);) {
        if (rguard__word_choice(item, choices) >= 0) {
            continue;
        }
        char shown[SHOWN_BYTES + 1];
        make_printable(shown, item.text, item.len);
        const char *const line[] = {
            "raftguard: ", variable, ": '", shown, "' is unknown and ignored; there are: ",
            choices,       "\n"};
        rguard__output(line, sizeof line / sizeof line[0], false);
    }
}
