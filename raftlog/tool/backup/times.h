/* SPDX-License-Identifier: Apache-2.0 */
/* The part of rguard-backup that knows when an entry was written. All times are in ms since 1970.
 *
 *     times.c         reads and writes times, and finds that of an entry
 *     time_search.c   chooses the entry for restore --to-time
 *     list.c          prints the entries with their times
 *
 * A backup does not say whether its engine has RGUARD_ENGINE_TIME, and a command may look like a stamp by chance. But
 * once stamps have begun, every command has one (replica/stamps.c). So only those after the last command without a
 * stamp count.
 *
 * Tests: tests/unit/test_backup_times.c and tests/integration/test_point_in_time.py. */
#ifndef RGUARD_RAFTLOG_TOOL_BACKUP_TIMES_H
#define RGUARD_RAFTLOG_TOOL_BACKUP_TIMES_H

#include "raftlog/node/stamp.h"
#include "raftlog/storage/backup_file.h"

/* ---- times.c --------------------------------------------------------------------------------- */

#define BK_TIME_EXAMPLES "\"2027-01-31 14:05\" in UTC, or 2027-01-31T15:05:30+01:00"

/* A file's date is rounded down to a second, and names a contact with a quorum shortly before the log was read. So
 * its entries count as written up to this many ms later. */
#define BK_DATE_MARGIN_MS 3000u

enum bk_clock { BK_UNKNOWN, BK_DATE, BK_ROUND, BK_STAMP };

/* The entry @index was written from @since_ms on, which may be 0, and by @by_ms. For a stamp, both are the same. */
struct bk_moment
{
    uint64_t index;
    enum bk_clock clock;
    uint64_t since_ms, by_ms;
};

struct bk_text
{
    char text[96];
};

/* Parses a time of ISO 8601, which is in UTC unless it *@has_zone. Returns 0 if @text is none. */
uint64_t bk_time_parse(const char *text, bool *has_zone);
struct bk_text bk_time_text(uint64_t ms);
/* Returns "at TIME", "by TIME" or "between TIME and TIME". */
struct bk_text bk_moment_text(struct bk_moment m);
/* Returns true if @e is for the engine, and sets *@out as if that had RGUARD_ENGINE_TIME. */
bool bk_content(const struct rguard_wal_record *e, struct rguard_content *out);
/* Returns the moment of the entry @index, which has @stamp_ms or 0, and was read in @round. */
struct bk_moment bk_moment_of(uint64_t index, int64_t stamp_ms, const struct rguard_round *round);

/* ---- time_search.c --------------------------------------------------------------------------- */

/* This is the last entry that is known to be from before a time. */
struct bk_choice
{
    uint64_t index;
    bool is_exact;  /* True if it keeps all writes from before that time, and no other. */
    char says[768]; /* This explains both to the user. */
};

/* The caller sets the time and zeroes the rest. It then adds the entries in order, and ends the search. */
struct bk_search
{
    uint64_t time_ms;
    uint64_t last_index;
    struct bk_candidate
    {
        /* These are the last entry to keep, the first write after it, and the earliest moment known after it. */
        struct bk_moment kept, next, earliest;
        bool is_at_gap;  /* True if entries are missing before any write that follows @kept. */
        bool has_doubts; /* True once a write may have been too late. */
        bool has_ended;  /* True once one has been too late for certain. */
    } with_stamps, without_stamps;
};

void bk_search_add(struct bk_search *s, const struct rguard_wal_record *e,
                   const struct rguard_round *round);
/* Makes the choice, for a log that ends as @info says. Returns -ERANGE, and says why, if there is none. */
int bk_search_end(struct bk_search *s, const struct rguard_backup_info *info,
                  struct bk_choice *out);
/* Makes the choice for @time_ms in the series of the @n @files. */
int bk_choose(const char *const *files, size_t n, uint64_t time_ms,
              const struct rguard_backup_observer *observer, struct bk_choice *out, char *errmsg,
              size_t cap);

/* ---- list.c ---------------------------------------------------------------------------------- */

/* Prints the commands and rejections of the archive, backup or bundle @path, which it reads twice. */
int bk_list(const char *path, bool json, const struct rguard_backup_observer *observer,
            char *errmsg, size_t cap);
/* Tells whether the file @path begins as a bundle does. */
bool bk_is_bundle(const char *path);

#endif
