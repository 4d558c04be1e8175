/* SPDX-License-Identifier: Apache-2.0 */
/* Only this file removes anything from an archive (archive.h).
 *
 *     snapshots     S1      S2         floor       S4
 *     log           [--][-----][---][----][--][---][--][tail]
 *                   |<--- deleted -->|        |<- kept runs
 *
 * The floor is a snapshot that is older than the kept runs, and that has a newer one. The tool has no engine, and so
 * cannot know that either loads.
 *
 * Invariant: nothing is deleted before those two snapshots and all of the log after the floor have been read again.
 *
 * Invariant: a rejection outlives the snapshots and the entries before it, also after a power cut.
 *
 * Invariant: a file is deleted only if it has one of the archive's names. A snapshot or a piece must have the head that
 * its name says. */
#include "raftlog/storage/archive.h"

#include "guard/support/testing.h"
#include "wal/log/array.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <string.h>
#include <unistd.h>

#define LINKED RGUARD_PREFIX_SHARED RGUARD_HEX16 RGUARD_HEX16
#define DRAFT                                                                                  \
    "@(snapshot-+([0-9])?(-unconfirmed)|log-+([0-9])-@(+([0-9])?(-rejects)|open)|tail|" LINKED \
    ")" RGUARD_INFIX_DRAFT "??????"

static int fail(struct rguard_archive *a, int rv)
{
    return rv == 0 ? 0
                   : rguard__fail(a->why, sizeof a->why, rv, "%s: not tidied: %s", a->path,
                                  rguard_strerror(rv));
}

static int remove_file(void *archive, const char *name)
{
    char path[PATH_MAX];
    const int rv = rguard__backup_before_change();
    if (rv != 0) {
        return rv;
    }
    return unlink(rguard__archive_path(archive, name, path)) == 0 ? rguard__sync_name(path)
                                                                  : -errno;
}

int rguard__archive_remove_drafts(struct rguard_archive *a)
{
    return fail(a, rguard__each_name(a->path, DRAFT, remove_file, a));
}

/* ---- damaged files --------------------------------------------------------------------------- */

static int rename_damaged(struct rguard_archive *a, const struct rguard_archive_file *f)
{
    char name[2 * RGUARD_ARCHIVE_NAME_BYTES], from[PATH_MAX], to[PATH_MAX];
    /* The name may have been given again, and damaged again. */
    for (unsigned i = 1; i == 1 || eaccess(to, F_OK) == 0; i++) {
        snprintf(name, sizeof name, "%s.%u" RGUARD_SUFFIX_DAMAGED, f->name, i);
        strcpy(to, rguard__archive_path(a, name, from));
    }
    return rename(rguard__archive_path(a, f->name, from), to) == 0 ? rguard__sync_name(to) : -errno;
}

int rguard__archive_set_aside(struct rguard_archive *a)
{
    FOR_EACH_FILE (f, a) {
        const bool is_damaged = f->error == RGUARD_ECHECKSUM || f->error == RGUARD_ECORRUPT ||
                                f->error == RGUARD_EFOREIGN;
        /* Any other error may pass, and says nothing against the file. */
        const int rv = is_damaged ? rename_damaged(a, f) : f->error;
        if (rv != 0) {
            return rguard__fail(a->why, sizeof a->why, rv, "%s/%s: %s", a->path, f->name,
                                rguard_strerror(rv));
        }
    }
    return 0;
}

/* ---- snapshots and pieces -------------------------------------------------------------------- */

/* Tells whether the piece @f counts as written by the same run as the @next one. */
static bool is_of_same_run(const struct rguard_archive_file *f,
                           const struct rguard_archive_file *next)
{
    if (f->is_followed && next->is_followed &&
        !RGUARD_FP_IF("raftlog/backup.period",
                      "a period of an archive has ended between two pieces")) {
        return f->info.taken_at / RGUARD_ARCHIVE_PERIOD ==
               next->info.taken_at / RGUARD_ARCHIVE_PERIOD;
    }
    return f->last == next->last;
}

/* Returns the first piece of the oldest among the last @keep runs that have added entries, or NULL. */
static const struct rguard_archive_file *oldest_kept(const struct rguard_archive *a, uint64_t keep)
{
    const struct rguard_archive_file *kept = NULL;
    uint64_t runs = 0;
    for (size_t i = a->n; i-- > 0;) {
        const struct rguard_archive_file *f = &a->files[i];
        if (f->kind != RGUARD_ARCHIVE_PIECE) {
            continue;
        }
        const bool is_new_run = kept == NULL || !is_of_same_run(f, kept);
        if (is_new_run && runs == keep) {
            break;
        }
        /* The last period may only just have begun. */
        runs += kept == NULL ? !f->is_followed : is_new_run;
        kept = f;
    }
    return runs == keep ? kept : NULL;
}

static bool covers(const struct rguard_archive *a, const struct rguard_archive_file *f)
{
    return !f->is_unconfirmed && rguard__archive_may_begin(a, f);
}

/* Returns the floor below the snapshot @newest, or NULL. It was stored no later than the oldest kept run, so a copy
 * that is under way has had time to see it. */
static struct rguard_archive_file *floor_of(const struct rguard_archive *a,
                                            const struct rguard_archive_file *newest,
                                            const struct rguard_archive_file *kept)
{
    struct rguard_archive_file *floor = NULL;
    FOR_EACH_FILE (f, a) {
        if (f->last < newest->last && f->last <= kept->after &&
            f->info.taken_at <= kept->info.taken_at && covers(a, f)) {
            floor = f;
        }
    }
    return floor;
}

static bool is_intact_from(struct rguard_archive *a, struct rguard_archive_file *floor,
                           struct rguard_archive_file *newest)
{
    bool is_intact = true;
    FOR_EACH_FILE (f, a) {
        if (f == floor || f == newest || (f > floor && f->kind == RGUARD_ARCHIVE_PIECE)) {
            is_intact &= rguard__archive_check_file(a, f) == 0;
        }
    }
    return is_intact;
}

static int remove_covered(struct rguard_archive *a, uint64_t keep)
{
    const struct rguard_archive_file *kept = oldest_kept(a, keep);
    struct rguard_archive_file *newest = rguard__archive_base(a, rguard__archive_end(a), false);
    if (kept == NULL || newest == NULL || !covers(a, newest)) {
        return 0;
    }
    struct rguard_archive_file *floor = floor_of(a, newest, kept);
    /* The first of the files is the empty state. */
    if (floor == NULL || floor <= a->files + 1) {
        return 0;
    }
    if (!is_intact_from(a, floor, newest)) {
        return rguard__fail(a->why, sizeof a->why, RGUARD_ECHECKSUM,
                            "%s: nothing is deleted, because a newer file cannot be read", a->path);
    }
    int rv = 0;
    for (const struct rguard_archive_file *f = a->files + 1; f < floor && rv == 0; f++) {
        RGUARD_ASSERT(f->kind != RGUARD_ARCHIVE_TAIL && f->last <= floor->last && f->error == 0);
        rv = remove_file(a, f->name);
    }
    return fail(a, rv);
}

/* ---- linked files ---------------------------------------------------------------------------- */

/* A sink ends a reading with this result when it has seen the list of linked files. */
#define HAS_LIST 1

struct sweep
{
    struct rguard_archive *archive;
    char (*wanted)[RGUARD_LINK_NAME_BYTES];
    size_t n, capacity;
};

static int want_links(void *sweep, const struct rguard_backup *b, rguard_stream *in)
{
    struct sweep *s = sweep;
    (void)in;
    for (size_t i = 0; b->links != NULL && i < b->links->n; i++) {
        void *grown = grow_array(s->wanted, s->n, &s->capacity, sizeof *s->wanted);
        if (grown == NULL) {
            return -ENOMEM;
        }
        s->wanted = grown;
        rguard__link_name(s->wanted[s->n++], RGUARD_PREFIX_SHARED, &b->links->each[i]);
    }
    return HAS_LIST;
}

static int by_name(const void *a, const void *b)
{
    return strcmp(a, b);
}

static int remove_unless_wanted(void *sweep, const char *name)
{
    struct sweep *s = sweep;
    const bool is_wanted =
        s->n > 0 && bsearch(name, s->wanted, s->n, sizeof *s->wanted, by_name) != NULL;
    return is_wanted ? 0 : remove_file(s->archive, name);
}

static int remove_unlinked(struct rguard_archive *a)
{
    struct sweep s = {.archive = a};
    const struct rguard_backup_sink sink = {.user = &s, .state = want_links};
    int rv = HAS_LIST;
    FOR_EACH_FILE (f, a) {
        struct rguard_backup b = {.verb = NULL};
        if (rv == HAS_LIST && f->kind == RGUARD_ARCHIVE_SNAPSHOT && f->last != 0) {
            rv = rguard__archive_read_file(a, f, &b, &sink);
        }
    }
    if (rv == HAS_LIST && s.n > 0) {
        qsort(s.wanted, s.n, sizeof *s.wanted, by_name);
    }
    if (rv == HAS_LIST) {
        rv = fail(a, rguard__each_name(a->path, LINKED, remove_unless_wanted, &s));
    }
    free(s.wanted);
    return rv;
}

/* A damaged file may hide a rejection or a link, and somebody may yet mend it. */
static bool has_damage(const struct rguard_archive *a)
{
    FOR_EACH_FILE (f, a) {
        if (f->error != 0) {
            return true;
        }
    }
    return a->n_set_aside > 0;
}

/* Each step begins with a listing of its own, since a failed write may have left a file that the last one lacks. */
int rguard__archive_prune(struct rguard_archive *a, uint64_t keep)
{
    RGUARD_ASSERT(keep != 1);
    int rv = rguard__archive_load(a);
    if (rv == 0 && keep != 0 && !has_damage(a)) {
        rv = remove_covered(a, keep);
        rv = rv != 0 ? rv : rguard__archive_load(a);
    }
    return rv != 0 || has_damage(a) ? rv : remove_unlinked(a);
}
