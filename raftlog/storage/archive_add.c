/* SPDX-License-Identifier: Apache-2.0 */
/* A run adds to an archive what is new in a source (archive.h). Its steps are:
 *
 *     1. a snapshot, if none of the archive's leads to the source's log
 *     2. the committed entries, as one piece
 *     3. the other entries, as the tail
 *     4. a snapshot, if the log has outgrown the last one
 *     5. deleting what is covered (archive_prune.c)
 *
 * Invariant: an archive that restores to its end does so after each file of a run. So the snapshot that a new rejection
 * calls for is stored before that rejection. */
#include "raftlog/storage/archive_run.h"

#include "guard/support/testing.h"
#include "raftlog/storage/archive_grow.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

#define LOCK_FILE "archive.lock"
/* A source with operations has to fetch what it compares, and does so for this many entries. */
#define COMPARED 256u

#define FAIL(r, rv, ...) rguard__fail((r)->archive.why, sizeof(r)->archive.why, rv, __VA_ARGS__)

/* Tells the user of a step that has ended with the error @rv. Returns true if that is 0. */
static bool passes(struct rguard_archive_run *r, int rv)
{
    if (rv != 0) {
        rguard__archive_note(&r->archive, "%s", r->archive.why);
        r->status = r->status != 0 ? r->status : rv;
    }
    return rv == 0;
}

/* Loads the archive without the files that are known to be damaged, so that a run replaces them if it can. */
static int reload(struct rguard_archive_run *r)
{
    struct rguard_archive *a = &r->archive;
    int rv = rguard__archive_set_aside(a);
    return rv != 0 ? rv : rguard__archive_load(a);
}

/* ---- whether the source continues the archive ------------------------------------------------ */

static int compare_entry(void *run, const struct rguard_wal_record *e)
{
    struct rguard_archive_run *r = run;
    struct rguard_wal_record own;
    if (r->from.ops != NULL &&
        e->index + COMPARED < MIN(r->archive.committed.index, r->from.last)) {
        return 0;
    }
    /* Each founder writes the first entry itself. */
    if (e->index <= MAX(r->from.base, 1) || rguard__source_term(&r->from, e->index) != e->term) {
        return 0;
    }
    /* An entry that cannot be read shows nothing against the archive's file. */
    if (rguard__source_read(&r->from, e->index, &own) == 0) {
        r->has_forked |= own.len != e->len || memcmp(own.data, e->data, e->len) != 0;
    }
    free((void *)own.data);
    return 0;
}

/* Sets r->has_forked. A sole voter that was put back can write other entries in the same term, so the newest entries
 * are compared too. */
static void compare(struct rguard_archive_run *r)
{
    struct rguard_archive *a = &r->archive;
    const struct rguard_backup_sink sink = {.user = r, .entry = compare_entry};
    const struct rguard_log_end end = a->committed;
    const uint64_t index = MIN(MAX(end.index, r->from.base), r->from.committed),
                   term = rguard__source_term(&r->from, index);
    /* Both entries are committed, and terms never fall in a log. */
    const bool term_falls =
        (index <= end.index && term > end.term) || (index >= end.index && term < end.term);
    r->has_forked = term != 0 && end.term != 0 && term_falls;
    FOR_EACH_FILE (f, a) {
        struct rguard_backup b = {.verb = NULL};
        if (f->error == 0 &&
            (f == a->tail || (f->kind == RGUARD_ARCHIVE_PIECE && f->last == end.index))) {
            f->error = rguard__archive_read_file(a, f, &b, &sink);
        }
    }
}

static int enter(struct rguard_archive_run *r)
{
    struct rguard_archive *a = &r->archive;
    const uint64_t cluster = r->from.member.cluster;
    int rv = rguard__archive_enter(a, r->top, cluster, r->has_forked);
    rv = rv != 0 ? rv : rguard__archive_remove_drafts(a);
    rv = rv != 0 ? rv : rguard__archive_load(a);
    if (rv == 0 && a->cluster != 0 && a->cluster != cluster) {
        return FAIL(r, RGUARD_EREFUSED, "%s: has files of cluster %016" PRIx64, a->path,
                    a->cluster);
    }
    return rv;
}

int rguard__run_open_archive(struct rguard_archive_run *r)
{
    r->has_forked = false;
    int rv = enter(r);
    if (rv != 0) {
        return rv;
    }
    compare(r);
    /* A source that has not answered may have another history. */
    if (r->from.error != 0) {
        return FAIL(r, r->from.error, "%s", r->from.why);
    }
    if (r->has_forked) {
        return enter(r);
    }
    rv = rguard__archive_complete_open(&r->archive);
    return rv != 0 ? rv : reload(r);
}

/* As in an election, a log that is less up to date than the tail may lack entries that were acknowledged. */
int rguard__run_check_not_behind(struct rguard_archive_run *r)
{
    const struct rguard_archive *a = &r->archive;
    const struct rguard_source *from = &r->from;
    const struct rguard_log_end own = {rguard__source_term(from, from->last), from->last};
    struct rguard_log_end end = a->committed;
    const bool has_end =
        end.index < from->base || rguard__source_continues(from, end.index, end.term);
    if (a->tail != NULL) {
        end = (struct rguard_log_end){a->tail->info.last_term, a->tail->last};
    }
    if (has_end && rguard__log_reaches(own, end)) {
        return 0;
    }
    return FAIL(r, RGUARD_EREFUSED,
                "%s: its log is behind %s, which has entry %" PRIu64 " of term %" PRIu64
                ". If the cluster has lost that entry, keep the archive, and begin another",
                from->dir, a->path, end.index, end.term);
}

/* ---- snapshots ------------------------------------------------------------------------------- */

const struct rguard_archive_file *rguard__run_last_snapshot(const struct rguard_archive_run *r)
{
    /* The tail is about to be replaced, so neither its entries nor its rejections count. */
    struct rguard_archive a = r->archive;
    const struct rguard_archive_file *best = NULL;
    a.tail = NULL;
    while (a.rejections.n > 0 && a.rejections.each[a.rejections.n - 1].at > a.committed.index) {
        a.rejections.n--;
    }
    FOR_EACH_FILE (f, &a) {
        const bool is_usable =
            rguard__archive_may_begin(&a, f) && rguard__rejected_in(r->rejections, f->last) == 0;
        const bool is_better = best == NULL || best->is_unconfirmed || !f->is_unconfirmed;
        if (is_usable && is_better && rguard__archive_reach(&a, f->last) >= r->joint) {
            best = f;
        }
    }
    return best;
}

static int add_snapshot(struct rguard_archive_run *r, const struct rguard_offer *offer)
{
    const int rv = rguard__archive_write_snapshot(&r->writer, offer);
    if (rv != 0 && r->from.error != 0) {
        return FAIL(r, r->from.error, "%s", r->from.why);
    }
    if (rv == RGUARD_ECORRUPT || rv == -ENOENT) {
        return FAIL(r, RGUARD_ECORRUPT,
                    "%s: its snapshot at %" PRIu64 " is damaged, or was removed while it was read",
                    r->from.dir, offer->index);
    }
    return rv != 0 ? rv : reload(r);
}

/* Stores the oldest snapshot, which leaves the smallest gap. One that nobody has confirmed is the last resort. */
static int begin_anew(struct rguard_archive_run *r)
{
    const uint64_t before = r->archive.committed.index;
    for (size_t i = 0; i < 2 * r->offers.n; i++) {
        const struct rguard_offer *offer = &r->offers.each[i % r->offers.n];
        if (offer->is_confirmed != (i < r->offers.n)) {
            continue;
        }
        const int rv = add_snapshot(r, offer);
        if (rv == RGUARD_ECORRUPT) {
            rguard__archive_note(&r->archive, "%s", r->archive.why);
            continue;
        }
        if (rv == 0 && before != 0 && before < r->joint && before + 1 < offer->index) {
            rguard__archive_note(
                &r->archive,
                "there is a gap: the node has compacted entries since the last run, so "
                "no restore can end at the entries %" PRIu64 " to %" PRIu64,
                before + 1, offer->index - 1);
        }
        return rv;
    }
    return FAIL(
        r, RGUARD_EREFUSED,
        "%s: has no intact snapshot with which a restore could begin; back up another member",
        r->from.dir);
}

/* Returns about how many bytes of the archive's log lie between the entries @after and @last. */
static uint64_t log_bytes(const struct rguard_archive *a, uint64_t after, uint64_t last)
{
    uint64_t bytes = 0;
    FOR_EACH_FILE (f, a) {
        if (f->kind == RGUARD_ARCHIVE_PIECE && f->last > after && f->after < last) {
            bytes += f->bytes / (f->last - f->after) * (MIN(f->last, last) - MAX(f->after, after));
        }
    }
    return bytes;
}

/* Returns the source's newest confirmed snapshot if the archive is to have it, and otherwise NULL. */
static const struct rguard_offer *due_offer(const struct rguard_archive_run *r)
{
    const struct rguard_archive_file *last = rguard__run_last_snapshot(r);
    const struct rguard_offer *offer = NULL;
    RGUARD_ASSERT(last != NULL);
    for (size_t i = 0; i < r->offers.n; i++) {
        offer = r->offers.each[i].is_confirmed ? &r->offers.each[i] : offer;
    }
    if (offer == NULL || last->is_unconfirmed) {
        return offer;
    }
    const bool has_outgrown =
        offer->index > last->last && log_bytes(&r->archive, last->last, offer->index) > last->bytes;
    return has_outgrown ? offer : NULL;
}

/* ---- the log --------------------------------------------------------------------------------- */

static bool is_continued(const struct rguard_archive *a, uint64_t index)
{
    FOR_EACH_FILE (f, a) {
        if (f->kind == RGUARD_ARCHIVE_PIECE && rguard__archive_follows(a, f, index)) {
            return true;
        }
    }
    return false;
}

/* Continues the earliest file that no piece continues, and that the source can. As a rule that is the last piece. So
 * this also fills a hole that damage has left. */
static int add_committed(struct rguard_archive_run *r)
{
    const struct rguard_archive *a = &r->archive;
    FOR_EACH_FILE (f, a) {
        /* The entries before a snapshot may have been deleted on purpose. */
        const bool is_obsolete = f->last == 0 && rguard__run_last_snapshot(r) != f;
        const bool is_in_log = f->last >= r->from.base && f->last < r->from.committed;
        if (f->kind != RGUARD_ARCHIVE_TAIL && is_in_log && !is_obsolete &&
            !is_continued(a, f->last)) {
            const struct rguard_log_end after = {f->info.last_term, f->last};
            const int rv = rguard__archive_write_log(&r->writer, RGUARD_ARCHIVE_PIECE, after,
                                                     r->from.committed);
            return rv != 0 ? rv : reload(r);
        }
    }
    return 0;
}

static int add_tail(struct rguard_archive_run *r)
{
    const int rv = rguard__archive_write_log(&r->writer, RGUARD_ARCHIVE_TAIL, r->archive.committed,
                                             r->from.last);
    return rv != 0 ? rv : reload(r);
}

/* ---- a run ----------------------------------------------------------------------------------- */

static int add(struct rguard_archive_run *r)
{
    int rv = rguard__run_check_not_behind(r);
    if (rv == 0 && rguard__run_last_snapshot(r) == NULL) {
        rv = begin_anew(r);
    }
    rv = rv != 0 ? rv : add_committed(r);
    rv = rv != 0 ? rv : add_tail(r);
    const struct rguard_offer *offer =
        rv == 0 && rguard__run_last_snapshot(r) != NULL ? due_offer(r) : NULL;
    if (offer != NULL) {
        rv = add_snapshot(r, offer);
        rv = rv != 0 ? rv : add_committed(r);
    }
    return rv;
}

static int check_result(struct rguard_archive_run *r, struct rguard_backup_info *info)
{
    struct rguard_archive *a = &r->archive;
    const int rv = rguard__archive_describe(a, info);
    if (rv != 0) {
        return rv;
    }
    if (a->n_set_aside > 0) {
        return FAIL(r, RGUARD_ECHECKSUM,
                    "%s: has damaged files, *" RGUARD_SUFFIX_DAMAGED
                    ". Check its disk, and move them away. Until then nothing is deleted",
                    a->path);
    }
    if (rguard__archive_base(a, info->last_index, false)->is_unconfirmed) {
        return FAIL(r, RGUARD_EREFUSED,
                    "%s: no peer has confirmed the snapshot at %" PRIu64
                    ", which a restore would need; back up another member",
                    a->path, info->snapshot_index);
    }
    if (info->snapshot_index >= r->from.contested) {
        return FAIL(r, RGUARD_EREFUSED,
                    "%s: its node is in a tie, so the archive's snapshot at %" PRIu64
                    " may be wrong. End the tie, and until then restore only with --oldest",
                    r->from.dir, info->snapshot_index);
    }
    return 0;
}

static int open_source(struct rguard_archive_run *r, const char *dir)
{
    struct rguard_archive *a = &r->archive;
    int rv = rguard__source_open_patiently(&r->from, dir, a->why, sizeof a->why);
    rv = rv != 0 ? rv : rguard__run_check_cluster(r);
    r->joint = r->from.base;
    r->rejections = &r->from.rejections;
    return rv != 0 ? rv : rguard__source_offers(&r->from, &r->offers);
}

int rguard__run_check_cluster(struct rguard_archive_run *r)
{
    const char *dir = r->from.dir;
    const uint64_t cluster = r->from.member.cluster;
    if (cluster == 0) {
        return FAIL(r, RGUARD_EREFUSED,
                    "%s: its cluster has no id yet; try again once it has a leader", dir);
    }
    if (r->how.cluster != 0 && r->how.cluster != cluster) {
        return FAIL(r, RGUARD_EREFUSED, "%s: is of cluster %016" PRIx64 ", and not of %016" PRIx64,
                    dir, cluster, r->how.cluster);
    }
    return 0;
}

static int make_top(const char *top)
{
    if (mkdir(top, 0700) == 0) {
        return rguard__sync_name(top);
    }
    if (errno != EEXIST) {
        return -errno;
    }
    /* Whoever has made it may not have synced it. Its parent may be closed to this user. */
    (void)rguard__sync_name(top);
    return 0;
}

int rguard__run_lock(struct rguard_archive_run *r)
{
    char path[PATH_MAX];
    /* A restore of the whole archive would not see what is added there. */
    if (rguard__is_history_folder(r->top)) {
        return FAIL(r, RGUARD_EREFUSED, "%s: is a part of an archive; name the folder above it",
                    r->top);
    }
    int rv = snprintf(path, sizeof path, "%s/" LOCK_FILE, r->top) < PATH_MAX ? 0 : -ENAMETOOLONG;
    if (rv == 0) {
        rv = make_top(r->top);
    }
    const int fd = rv == 0 ? open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600) : -1;
    if (rv == 0 && fd >= 0 && flock(fd, LOCK_EX | LOCK_NB) == 0) {
        return fd;
    }
    rv = rv != 0 ? rv : -errno;
    if (fd >= 0) {
        close(fd);
    }
    if (rv == -EWOULDBLOCK) {
        return FAIL(r, rv, "%s: another run is adding to it; try again when that has ended",
                    r->top);
    }
    return FAIL(r, rv, "%s: cannot be created: %s", path, rguard_strerror(rv));
}

static void run_locked(struct rguard_archive_run *r, struct rguard_contact contact,
                       struct rguard_backup_info *info)
{
    struct rguard_archive *a = &r->archive;
    if (!passes(r, rguard__run_open_archive(r))) {
        return;
    }
    r->writer =
        (struct rguard_archive_writer){.archive = a,
                                       .from = &r->from,
                                       .taken_at = contact.at,
                                       .reserve = rguard__source_reserve(&r->from, a->path)};
    const bool has_added = passes(r, add(r));
    /* This follows a failure too, since it may free the space that the next run needs. But a node's doubt may concern a
     * snapshot that it had given as confirmed. */
    (void)passes(r, rguard__archive_prune(a, r->offers.has_doubts ? 0 : r->how.keep));
    if (passes(r, reload(r)) && has_added) {
        (void)passes(r, check_result(r, info));
    }
    /* A folder that does not restore takes the place of no other. */
    if (r->how.cluster == 0 || has_added) {
        (void)passes(r,
                     rguard__archive_claim(a, r->top, r->from.member.cluster, r->how.cluster != 0));
    }
    (void)passes(r, rguard__source_check_contact(r->from.dir, contact, a->why, sizeof a->why));
}

int rguard__archive_add(const char *dir, const char *top, struct rguard_archive_options how,
                        struct rguard_backup_info *info)
{
    struct rguard_archive_run r = {.top = top, .how = how, .archive.observer = how.observer};
    const struct rguard_contact contact = rguard__source_contact(dir);
    /* The source comes first, or swapped arguments would leave a file in the node's directory. */
    const int rv = open_source(&r, dir), fd = rv != 0 ? rv : rguard__run_lock(&r);
    if (passes(&r, MIN(fd, 0))) {
        run_locked(&r, contact, info);
        close(fd);
    }
    rguard__source_close(&r.from);
    rguard__archive_close(&r.archive);
    return r.status;
}

/* ---- a run without the log ------------------------------------------------------------------- */

/* Leaves the confirmed offers from which the archive's log leads to the joint. If it @has_snapshot, a later one is
 * left out too: a run that began there would never fetch the entries before it. */
static void narrow_offers(struct rguard_archive_run *r, bool has_snapshot)
{
    struct rguard_offers *all = &r->offers;
    size_t n = 0;
    for (size_t i = 0; i < all->n; i++) {
        const struct rguard_offer o = all->each[i];
        const bool fits = rguard__archive_reach(&r->archive, o.index) >= r->joint &&
                          (!has_snapshot || o.index <= r->joint);
        if (fits && o.is_confirmed && rguard__rejected_in(r->rejections, o.index) == 0) {
            all->each[n++] = o;
        }
    }
    all->n = n;
}

int rguard__run_tend(struct rguard_archive_run *r)
{
    struct rguard_archive *a = &r->archive;
    struct rguard_backup_info info;
    RGUARD_ASSERT(a->omits_newest);
    if (!passes(r, rguard__archive_load(a)) || !passes(r, reload(r))) {
        return r->status;
    }
    r->writer =
        (struct rguard_archive_writer){.archive = a,
                                       .from = &r->from,
                                       .taken_at = r->from.contact.at,
                                       .reserve = rguard__source_reserve(&r->from, a->path)};
    const bool has_snapshot = rguard__run_last_snapshot(r) != NULL;
    narrow_offers(r, has_snapshot);
    if (!has_snapshot) {
        (void)passes(r, begin_anew(r));
        return r->status;
    }
    const struct rguard_offer *offer = due_offer(r);
    const bool has_added = offer == NULL || passes(r, add_snapshot(r, offer));
    (void)passes(r, rguard__archive_prune(a, r->offers.has_doubts ? 0 : r->how.keep));
    if (passes(r, reload(r)) && has_added) {
        (void)passes(r, check_result(r, &info));
    }
    return r->status;
}
