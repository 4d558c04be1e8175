/* SPDX-License-Identifier: Apache-2.0 */
/* Chooses the entry for a time (times.h). It reads the log once, and keeps none of it.
 *
 * Invariant: an entry is kept only if it, or a later one, is known to be from before that time. */
#include "raftlog/tool/backup/times.h"

#include "guard/support/testing.h"
#include "raftlog/storage/archive.h"
#include "raftlog/storage/backup_series.h"

#include <errno.h>
#include <inttypes.h>
#include <sys/param.h>

static bool is_before(const struct bk_candidate *c, struct bk_moment m, uint64_t time_ms)
{
    /* A stamp is more exact than the bounds before it. A bound that falls may come from a clock that was set back. */
    const bool counts = m.clock == BK_STAMP || (m.clock != BK_UNKNOWN && !c->has_doubts);
    return counts && m.by_ms < time_ms;
}

/* Takes the entry of @m into account. If it @follows_gap, the missing entries count as writes. */
static void consider(struct bk_candidate *c, struct bk_moment m, uint64_t time_ms, bool is_write,
                     bool follows_gap)
{
    if (c->has_ended) {
        return;
    }
    if (is_before(c, m, time_ms)) {
        *c = (struct bk_candidate){.kept = m, .has_doubts = c->has_doubts};
        return;
    }
    /* Leaving any other entry out changes no state. */
    if (!is_write && !follows_gap) {
        return;
    }
    if (c->next.index == 0) {
        c->next = m;
        c->is_at_gap = follows_gap;
    }
    if (c->earliest.clock == BK_UNKNOWN || m.clock == BK_STAMP) {
        c->earliest = m;
    }
    c->has_doubts |= m.clock != BK_UNKNOWN;
    c->has_ended = is_write && m.since_ms >= time_ms;
}

void bk_search_add(struct bk_search *s, const struct rguard_wal_record *e,
                   const struct rguard_round *round)
{
    struct rguard_content c = {.time_ms = 0};
    RGUARD_ASSERT(e->index > s->last_index);
    const bool is_write = bk_content(e, &c), follows_gap = e->index > s->last_index + 1;
    s->last_index = e->index;
    consider(&s->without_stamps, bk_moment_of(e->index, 0, round), s->time_ms, is_write,
             follows_gap);
    consider(&s->with_stamps, bk_moment_of(e->index, c.time_ms, round), s->time_ms, is_write,
             follows_gap);
    /* What has looked like a stamp so far was a part of its command. */
    if (is_write && c.time_ms == 0) {
        s->with_stamps = s->without_stamps;
    }
}

/* ---- the result ------------------------------------------------------------------------------ */

/* Returns -ERANGE, and says why, if the log does not cover the time. It has all writes until @complete_ms. */
static int check_range(const struct bk_candidate *c, uint64_t time_ms, uint64_t complete_ms,
                       struct bk_choice *out)
{
    const struct bk_text asked = bk_time_text(time_ms), kept = bk_moment_text(c->kept),
                         earliest = bk_moment_text(c->earliest);
    if (c->kept.index == 0 && c->earliest.clock == BK_UNKNOWN) {
        return rguard__fail(out->says, sizeof out->says, -ERANGE,
                            "no entry is known to be from before %s; use --to-index", asked.text);
    }
    if (c->kept.index == 0) {
        return rguard__fail(out->says, sizeof out->says, -ERANGE,
                            "%s is not after the first known time: entry %" PRIu64
                            " was written %s. Use an earlier backup, or --to-index",
                            asked.text, c->earliest.index, earliest.text);
    }
    if (c->is_at_gap) {
        return rguard__fail(out->says, sizeof out->says, -ERANGE,
                            "%s is in a gap of the archive, after which entry %" PRIu64
                            " was written %s. To stop before the gap, use --to-index %" PRIu64
                            ", which was written %s",
                            asked.text, c->earliest.index, earliest.text, c->kept.index, kept.text);
    }
    if (c->next.index == 0 && time_ms > complete_ms) {
        const struct bk_text last = bk_time_text(MAX(complete_ms, c->kept.by_ms));
        return rguard__fail(out->says, sizeof out->says, -ERANGE,
                            "%s is after the last known time, %s, so writes may be missing. To "
                            "restore all that is there, use --to-index %" PRIu64,
                            asked.text, last.text, c->kept.index);
    }
    return 0;
}

static void explain(const struct bk_candidate *c, uint64_t time_ms, struct bk_choice *out)
{
    static const char *const sources[] = {
        [BK_DATE] =
            "a file's date, which is too early if its node lagged or the run was slow. So "
            "a later write may be kept: look at `rguard-backup list`",
        [BK_ROUND] = "the clock of the archive's machine",
        [BK_STAMP] = "its stamp"};
    const struct bk_text asked = bk_time_text(time_ms), kept = bk_moment_text(c->kept),
                         next = bk_moment_text(c->next);
    const bool has_all = c->next.index == 0 || c->next.since_ms >= time_ms;
    char follows[192] = "no write follows";
    if (c->next.index != 0) {
        snprintf(follows, sizeof follows, "the next write, entry %" PRIu64 ", came %s",
                 c->next.index, next.text);
    }
    out->index = c->kept.index;
    out->is_exact = has_all && c->kept.clock != BK_DATE;
    snprintf(out->says, sizeof out->says,
             "%s is --to-index %" PRIu64 ". That entry was written %s, according to %s. %s: %s",
             asked.text, out->index, kept.text, sources[c->kept.clock],
             out->is_exact ? "The choice is exact"
             : has_all     ? "No earlier write is left out"
                           : "Earlier writes may be left out",
             follows);
}

int bk_search_end(struct bk_search *s, const struct rguard_backup_info *info, struct bk_choice *out)
{
    struct bk_candidate *c = &s->with_stamps;
    /* The log ends with a snapshot, which has only the date. */
    if (info->last_index > s->last_index) {
        const struct rguard_round dated = {.taken_at = info->taken_at};
        consider(c, bk_moment_of(info->last_index, 0, &dated), s->time_ms, true, true);
    }
    const int rv = check_range(c, s->time_ms, info->taken_at * 1000, out);
    if (rv == 0) {
        explain(c, s->time_ms, out);
    }
    return rv;
}

/* ---- reading the files ----------------------------------------------------------------------- */

struct reading
{
    struct bk_search search;
    struct rguard_round round;
    struct rguard_backup_info info;
};

static int add_entry(void *reading, const struct rguard_wal_record *e)
{
    struct reading *r = reading;
    bk_search_add(&r->search, e, &r->round);
    return 0;
}

static int search_archive(struct reading *r, const char *top,
                          const struct rguard_backup_observer *observer, char *errmsg, size_t cap)
{
    struct rguard_archive a = {.observer = observer, .round = &r->round};
    const struct rguard_backup_sink sink = {.user = r, .entry = add_entry};
    int rv = rguard__archive_open(&a, top);
    /* A file that cannot be read is a gap, which the user has been told of. Files that disagree leave no log. */
    if (rv == 0 && rguard__archive_list(&a, &sink) == RGUARD_EREFUSED) {
        rv = RGUARD_EREFUSED;
    }
    /* This fails if the end is damaged. The archive then has no date. */
    if (rv == 0) {
        (void)rguard__archive_describe(&a, &r->info);
    }
    rguard__archive_close(&a);
    return rv == 0 ? 0 : rguard__fail(errmsg, cap, rv, "%s", a.why);
}

static int search_series(struct reading *r, const char *const *files, size_t n,
                         const struct rguard_backup_observer *observer, char *errmsg, size_t cap)
{
    struct rguard_series s = {.whole.observer = observer, .round = &r->round};
    const struct rguard_backup_sink sink = {.user = r, .entry = add_entry};
    int rv = rguard__series_open(&s, files, n, errmsg, cap);
    rv = rv != 0 ? rv : rguard__series_read(&s, &sink, "searched", errmsg, cap);
    r->info = s.whole.info;
    rguard__series_close(&s);
    return rv;
}

int bk_choose(const char *const *files, size_t n, uint64_t time_ms,
              const struct rguard_backup_observer *observer, struct bk_choice *out, char *errmsg,
              size_t cap)
{
    struct reading r = {.search.time_ms = time_ms};
    /* A series has only the part of an archive after its last gap. */
    int rv = n == 1 && rguard__is_archive(files[0])
                 ? search_archive(&r, files[0], observer, errmsg, cap)
                 : search_series(&r, files, n, observer, errmsg, cap);
    if (rv != 0) {
        return rv;
    }
    rv = bk_search_end(&r.search, &r.info, out);
    return rv == 0 ? 0 : rguard__fail(errmsg, cap, rv, "%s", out->says);
}
