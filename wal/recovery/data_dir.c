/* SPDX-License-Identifier: Apache-2.0 */
/* This file has the table of the data directory (data_dir.h), and removes the temporary files that
 * a crash has left there.
 *
 * Invariant: a file is removed or renamed only if its whole name matches a row, so an operator's
 * tmp-notes stays. */

#include <string.h>

#include "wal/disk/data_dir.h"
#include "wal/disk/interface.h"

#define DIGITS               "####################"
#define MARKER(word)         RGUARD_MARKER_##word "-+"
#define BUNDLE_LINKS(number) RGUARD_PREFIX_BUNDLE number ".linked"
#define SEGMENT              DIGITS RGUARD_SUFFIX_SEGMENT
#define SNAPSHOT             RGUARD_PREFIX_SNAPSHOT DIGITS "-" DIGITS

#define ROW(pattern, since, without_log, cleaned, in_resync, in_conversion) \
    {pattern,                                                               \
     since,                                                                 \
     RGUARD_DIR_##without_log,                                              \
     RGUARD_DIR_##cleaned,                                                  \
     RGUARD_DIR_##in_resync,                                                \
     RGUARD_DIR_##in_conversion}

/* The first row that matches a name counts. */
/* clang-format off */
static const struct rguard_dir_row rows[] = {
    /*  name                          since  no log  cleaned  re-sync      conversion */
    ROW(MARKER(TORN),                 "0.2", KEEP,   NOTHING, STAYS,       PENDING),
    ROW(MARKER(OUTVOTED),             "0.2", KEEP,   NOTHING, STAYS,       PENDING),
    ROW(MARKER(WITHHELD),             "0.2", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(ORIGIN),               "0.2", KEEP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(SOURCE),               "0.3", KEEP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(REFUSED),              "0.3", KEEP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(FOUNDER),              "0.3", KEEP,   NOTHING, STAYS,       COPIED),
    ROW(MARKER(COPIED),               "0.3", KEEP,   NOTHING, STAYS,       COPIED),
    ROW(MARKER(RECOMPUTED),           "0.4", DROP,   NOTHING, STAYS,       COPIED),
    ROW(MARKER(DAMAGED),              "0.6", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(UNVERIFIED),           "0.6", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(REPLAY),               "0.5", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(EXPECTED),             "0.5", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(UNSHARED),             "0.6", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(MISMATCHED),           "0.7", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(COMPLAINED),           "0.7", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(KEPT),                 "0.7", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(ROOM),                 "0.7", DROP,   NOTHING, STAYS,       COPIED),
    ROW(MARKER(UNSUPPORTED),          "0.8", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(OVERSIZED),            "0.8", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(LOADED),               "0.8", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(SHORTAGE),             "0.9", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(CONTRADICTED),         "0.9", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(REPLACED),            "0.10", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(RESUMED),             "0.10", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(DOUBTED),             "0.10", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(SUSPECT),             "0.10", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(TIED),                "0.10", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(REBUILT),             "0.10", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(SHARED),              "0.10", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(TIMED),               "0.10", DROP,   NOTHING, STAYS,       LEFT),
    ROW(MARKER(UNTIMED),             "0.10", DROP,   NOTHING, STAYS,       LEFT),
    ROW(SEGMENT,                      "0.1", IS_LOG, NOTHING, QUARANTINED, LEFT),
    ROW(RGUARD_FILE_META,             "0.1", IS_LOG, ITS_TMP, STAYS,       LEFT),
    ROW(RGUARD_FILE_LOCK,             "0.1", KEEP,   NOTHING, STAYS,       LEFT),
    ROW(RGUARD_FILE_JOURNAL,          "0.1", KEEP,   NOTHING, QUARANTINED, LEFT),
    ROW(RGUARD_PREFIX_QUARANTINE "*", "0.1", KEEP,   NOTHING, STAYS,       LEFT),
    ROW(SNAPSHOT,                     "0.1", KEEP,   ITS_TMP, QUARANTINED, LEFT),
    ROW(RGUARD_FILE_POISON,           "0.1", KEEP,   ITS_TMP, STAYS,       LEFT),
    ROW(RGUARD_FILE_CRASH,            "0.2", KEEP,   NOTHING, STAYS,       LEFT),
    ROW(RGUARD_FILE_REPAIR_STATE,     "0.2", KEEP,   ITS_TMP, STAYS,       LEFT),
    ROW(RGUARD_FILE_VOTE_FLOOR,       "0.2", KEEP,   ITS_TMP, STAYS,       PENDING),
    ROW(RGUARD_FILE_DURABLE,          "0.2", KEEP,   ITS_TMP, STAYS,       LEFT),
    ROW(RGUARD_FILE_ADDRESSES,        "0.2", KEEP,   ITS_TMP, STAYS,       PENDING),
    ROW(RGUARD_FILE_RESTORING,        "0.2", REFUSE, NOTHING, STAYS,       PENDING),
    ROW(RGUARD_FILE_FENCE,            "0.2", REFUSE, NOTHING, STAYS,       LEFT),
    ROW(RGUARD_FOLDER_LOG,            "0.2", REFUSE, NOTHING, STAYS,       COPIED),
    ROW(RGUARD_FOLDER_GROUPS,         "0.2", REFUSE, NOTHING, STAYS,       COPIED),
    ROW(RGUARD_FILE_LOADED,           "0.3", KEEP,   ITS_TMP, STAYS,       COPIED),
    ROW(RGUARD_FILE_MITIGATIONS,      "0.3", KEEP,   ITS_TMP, STAYS,       COPIED),
    ROW(RGUARD_PREFIX_REJECTED "+",   "0.3", KEEP,   ITS_TMP, STAYS,       COPIED),
    ROW(RGUARD_PREFIX_BUNDLE "+",     "0.3", KEEP,   NOTHING, STAYS,       LEFT),
    ROW(RGUARD_PREFIX_BUNDLE "+-+",   "0.3", KEEP,   NOTHING, STAYS,       COPIED),
    ROW(RGUARD_FILE_KILLS,            "0.4", KEEP,   NOTHING, STAYS,       COPIED),
    ROW(RGUARD_PREFIX_LINKED "+-+-*", "0.5", KEEP,   NOTHING, QUARANTINED, LEFT),
    ROW(BUNDLE_LINKS("+"),            "0.5", KEEP,   NOTHING, STAYS,       LEFT),
    ROW(BUNDLE_LINKS("+-+"),          "0.5", KEEP,   NOTHING, STAYS,       LEFT),
    ROW(RGUARD_FILE_ENDS,             "0.8", KEEP,   NOTHING, STAYS,       LEFT),
    ROW(RGUARD_FILE_HISTORY,          "0.8", KEEP,   NOTHING, STAYS,       LEFT),
    ROW(RGUARD_FILE_CRASH_SPARE,      "0.9", KEEP,   NOTHING, STAYS,       LEFT),
    ROW(RGUARD_FILE_TMP_QUARANTINE,   "0.1", KEEP,   ITSELF,  STAYS,       LEFT),
    ROW(RGUARD_PREFIX_TMP "*",        "0.1", KEEP,   NOTHING, STAYS,       LEFT),
};
/* clang-format on */

#define ROWS (sizeof rows / sizeof rows[0])
/* The name of a temporary file that is removed has fewer bytes than this. */
#define NAME_BYTES 64

static bool matches(const char *name, const char *pattern)
{
    for (; *pattern != '\0' && *pattern != '*'; pattern++) {
        const size_t digits = strspn(name, "0123456789");
        if (*pattern == '#' || *pattern == '+' ? digits == 0 : *name != *pattern) {
            return false;
        }
        name += *pattern == '+' ? digits : 1;
    }
    return *pattern == '*' || *name == '\0';
}

const struct rguard_dir_row *rguard__dir_rows(size_t *n)
{
    *n = ROWS;
    return rows;
}

const struct rguard_dir_row *rguard__dir_row(const char *name)
{
    for (const struct rguard_dir_row *r = rows; r < rows + ROWS; r++) {
        if (matches(name, r->pattern)) {
            return r;
        }
    }
    return NULL;
}

bool rguard__dir_may_precede_log(const char *name)
{
    for (const struct rguard_dir_row *r = rows; r < rows + ROWS; r++) {
        const size_t fixed = strcspn(r->pattern, "#+*");
        if ((r->without_log == RGUARD_DIR_KEEP || r->without_log == RGUARD_DIR_DROP) &&
            strncmp(name, r->pattern, fixed) == 0 &&
            (r->pattern[fixed] != '\0' || name[fixed] == '\0')) {
            return true;
        }
    }
    return false;
}

/* Copies @name to @found and ends the listing, if it is a temporary file of raftguard. */
static int find_temp_file(void *found, const char *name)
{
    const size_t prefix = strlen(RGUARD_PREFIX_TMP);
    if (strncmp(name, RGUARD_PREFIX_TMP, prefix) != 0 || strlen(name) >= NAME_BYTES) {
        return 0;
    }
    const struct rguard_dir_row *finished = rguard__dir_row(name + prefix);
    if (rguard__dir_row(name)->cleaned != RGUARD_DIR_ITSELF &&
        (finished == NULL || finished->cleaned != RGUARD_DIR_ITS_TMP)) {
        return 0;
    }
    strcpy(found, name);
    return 1;
}

void rguard__remove_temp_files(struct rguard_disk *d)
{
    char name[NAME_BYTES];
    while (d->ops->list(d, find_temp_file, name) == 1 && d->ops->unlink(d, name) == 0) {
        /* Each listing finds one file. */
    }
}
