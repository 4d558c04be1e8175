/* SPDX-License-Identifier: Apache-2.0 */
/* Removes the temporary files that a crash has left in the data directory.
 *
 * Invariant: only names from <raftguard/data_dir.h> are removed; an operator's tmp-notes stays. */
#include <raftguard/data_dir.h>
#include <raftguard/disk.h>

#include <string.h>

#define NUMBER "####################"

/* These are the temporary files that are removed. A '#' stands for any digit, and a final '*' for
 * any further ones. */
static const char *const patterns[] = {
    RGUARD_FILE_TMP_META,
    RGUARD_FILE_TMP_QUARANTINE,
    RGUARD_PREFIX_TMP RGUARD_FILE_POISON,
    RGUARD_PREFIX_TMP RGUARD_FILE_MITIGATIONS,
    RGUARD_PREFIX_TMP RGUARD_FILE_REPAIR_STATE,
    RGUARD_PREFIX_TMP RGUARD_FILE_VOTE_FLOOR,
    RGUARD_PREFIX_TMP RGUARD_FILE_DURABLE,
    RGUARD_PREFIX_TMP RGUARD_FILE_LOADED,
    RGUARD_PREFIX_TMP RGUARD_FILE_ADDRESSES,
    RGUARD_PREFIX_TMP RGUARD_PREFIX_SNAPSHOT NUMBER "-" NUMBER,
    RGUARD_PREFIX_TMP RGUARD_PREFIX_REJECTED "#*",
};

static bool matches(const char *name, const char *pattern)
{
    while (*pattern != '\0' &&
           (*pattern == '#' ? *name >= '0' && *name <= '9' : *name == *pattern)) {
        name++;
        pattern++;
    }
    if (*pattern == '*') {
        return name[strspn(name, "0123456789")] == '\0';
    }
    return *pattern == '\0' && *name == '\0';
}

/* Copies @name to @found and ends the listing, if it matches one of the patterns. */
static int find_temp_file(void *found, const char *name)
{
    for (size_t i = 0; i < sizeof patterns / sizeof patterns[0]; i++) {
        if (matches(name, patterns[i])) {
            strcpy(found, name);
            return 1;
        }
    }
    return 0;
}

void rguard__remove_temp_files(struct rguard_disk *d)
{
    char name[64];
    while (d->ops->list(d, find_temp_file, name) == 1 && d->ops->unlink(d, name) == 0) {
        /* Each listing finds one file. */
    }
}
