/* SPDX-License-Identifier: Apache-2.0 */
/* Reads a part of an archive as if it were one backup: a snapshot, and the log after it up to the next gap. So a series
 * and a restore need not know of archives.
 *
 * Invariant: a sink gets nothing before all files of the part have been verified. So an older snapshot can take the
 * place of a damaged one. */
#include "raftlog/storage/archive.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <inttypes.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>

bool rguard__is_archive(const char *path)
{
    struct stat st;
    return stat(path, &st) == 0 && S_ISDIR(st.st_mode);
}

int rguard__archive_open(struct rguard_archive *a, const char *top)
{
    int rv = rguard__archive_find(a, top);
    rv = rv != 0 ? rv : rguard__archive_load(a);
    if (rv == 0 && a->n == 1) {
        return rguard__fail(a->why, sizeof a->why, RGUARD_EFOREIGN,
                            "%s: not an archive; if it has backups, name those", a->path);
    }
    return rv;
}

bool rguard__archive_next_span(const struct rguard_archive *a, uint64_t *first, uint64_t *last)
{
    FOR_EACH_FILE (f, a) {
        if (rguard__archive_may_begin(a, f) && rguard__archive_reach(a, f->last) > *last) {
            *first = MAX(f->last, 1);
            *last = rguard__archive_reach(a, f->last);
            return true;
        }
    }
    return false;
}

/* ---- choosing the part ----------------------------------------------------------------------- */

static int refuse(struct rguard_archive *a, uint64_t index)
{
    uint64_t first = 0, last = 0;
    while (rguard__archive_next_span(a, &first, &last)) {
        /* Only the last span is named. */
    }
    if (last == 0) {
        return rguard__fail(a->why, sizeof a->why, RGUARD_ECHECKSUM,
                            "%s: has no snapshot with which a restore can begin", a->path);
    }
    if (index != 0) {
        return rguard__fail(a->why, sizeof a->why, -ERANGE,
                            "%s: cannot be restored to entry %" PRIu64
                            ". Its last span is from %" PRIu64 " to %" PRIu64
                            ", and `rguard-backup check` lists the others",
                            a->path, index, first, last);
    }
    return rguard__fail(a->why, sizeof a->why, RGUARD_ECHECKSUM,
                        "%s: cannot be restored to its end. To give up the later entries, use "
                        "--to-index %" PRIu64,
                        a->path, last);
}

/* Sets *@out to the snapshot for @choice, judging by what has been read so far. */
static int choose(struct rguard_archive *a, const struct rguard_archive_choice *choice,
                  struct rguard_archive_file **out)
{
    const struct rguard_archive_file *newest = &a->files[a->n - 1];
    const uint64_t index = choice->last_index != 0 ? choice->last_index : rguard__archive_end(a);
    /* A damaged tail may have had acknowledged entries. */
    const bool hides_end = newest->kind == RGUARD_ARCHIVE_TAIL && newest->error != 0;
    const bool is_known = choice->last_index != 0 || (index != 0 && !hides_end);
    *out = is_known ? rguard__archive_base(a, index, choice->is_oldest) : NULL;
    return *out != NULL ? 0 : refuse(a, choice->last_index);
}

/* Describes the part from @base to the entry @end. Only a file with entries shows how current the source was. */
static struct rguard_backup_info info_of(const struct rguard_archive *a,
                                         const struct rguard_archive_file *base, uint64_t end)
{
    struct rguard_backup_info info = base->info;
    uint64_t taken_at = 0;
    FOR_EACH_FILE (f, a) {
        const bool is_log = f->kind == RGUARD_ARCHIVE_PIECE || f == a->tail;
        if (is_log && f->error == 0 && f->last <= end) {
            info.node = f->info.node;
            info.last_term = f->last == end ? f->info.last_term : info.last_term;
            taken_at = MAX(taken_at, f->info.taken_at);
        }
    }
    info.cluster = a->cluster;
    info.taken_at = taken_at != 0 ? taken_at : info.taken_at;
    info.last_index = end;
    return info;
}

int rguard__archive_describe(struct rguard_archive *a, struct rguard_backup_info *info)
{
    const struct rguard_archive_choice newest = {.last_index = 0};
    struct rguard_archive_file *base;
    const int rv = choose(a, &newest, &base);
    if (rv == 0) {
        *info = info_of(a, base, rguard__archive_end(a));
    }
    return rv;
}

/* ---- reading it ------------------------------------------------------------------------------ */

struct reading
{
    struct rguard_archive *archive;
    const struct rguard_backup_sink *sink; /* This may be NULL. */
    struct rguard_backup *whole;
    struct rguard_backup file; /* This is the file that is being read. */
    bool has_snapshot;
    bool has_failed;          /* True if a file could not be read. */
    struct rguard_log_end at; /* The entries up to this one have been passed on. */
    uint64_t end;             /* The part ends with this entry, unless this is 0. */
};

/* The sink follows the file's progress through the state, and so is given that file, with the info of the whole. */
static int pass_state(void *reading, const struct rguard_backup *b, rguard_stream *in)
{
    struct reading *r = reading;
    const struct rguard_backup_info own = b->info;
    if (own.snapshot_index == r->at.index && own.snapshot_term != r->at.term) {
        return RGUARD_EREFUSED;
    }
    if (r->has_snapshot) {
        return 0;
    }
    r->has_snapshot = true;
    r->whole->form = b->form;
    r->whole->recorded = b->recorded;
    if (own.snapshot_bytes != r->whole->info.snapshot_bytes) {
        return -ESTALE;
    }
    r->file.info = r->whole->info;
    const int rv =
        r->sink != NULL && r->sink->state != NULL ? r->sink->state(r->sink->user, b, in) : 0;
    r->file.info = own;
    return rv;
}

static int pass_entry(void *reading, const struct rguard_wal_record *e)
{
    struct reading *r = reading;
    if (e->index <= r->at.index) {
        return e->index < r->at.index || e->term == r->at.term ? 0 : RGUARD_EREFUSED;
    }
    r->at = (struct rguard_log_end){e->term, e->index};
    if (r->archive->round != NULL) {
        const struct rguard_round dated = {.taken_at = r->file.info.taken_at};
        *r->archive->round = r->file.has_rounds ? r->file.round : dated;
    }
    return r->sink != NULL ? r->sink->entry(r->sink->user, e) : 0;
}

static int read_file(struct reading *r, struct rguard_archive_file *f)
{
    const struct rguard_backup_sink sink = {r, pass_state, pass_entry};
    struct rguard_archive *a = r->archive;
    uint8_t crc[4];
    r->file = (struct rguard_backup){.verb = r->whole->observer != NULL ? r->whole->verb : NULL};
    /* A piece may have grown since the part was chosen. */
    r->file.stops_at = f->kind == RGUARD_ARCHIVE_PIECE && f->last > r->end ? r->end : 0;
    const int rv = rguard__archive_read_file(a, f, &r->file, &sink);
    if (rv == RGUARD_EREFUSED) {
        return rguard__fail(a->why, sizeof a->why, rv,
                            "%s/%s disagrees with the files before it on entry %" PRIu64, a->path,
                            f->name, r->at.index);
    }
    f->is_checked = true;
    f->error = rv;
    r->has_failed = rv != 0;
    rguard__put32(crc, r->file.crc);
    r->whole->crc = rguard_crc32c(r->whole->crc, crc, sizeof crc);
    r->whole->total += f->bytes;
    return rv;
}

/* Tells whether @listed comes after a gap at @end, and rejects an entry before that. */
static bool reaches_back(const struct rguard_listed_rejection *listed, uint64_t end)
{
    return listed->index <= end && end < listed->at;
}

/* Appends those rejections to the part. That changes no index that a restore keeps. */
static int pass_later_rejections(struct reading *r, uint64_t end)
{
    const struct rguard_rejection_list *all = &r->archive->rejections;
    int rv = 0;
    for (size_t i = 0; i < all->n && rv == 0; i++) {
        const struct rguard_wal_record e = {.index = r->at.index + 1,
                                            .term = r->at.term,
                                            .type = RAFT_BARRIER,
                                            .len = RGUARD_REJECTION_BYTES,
                                            .data = all->each[i].data};
        if (reaches_back(&all->each[i], end)) {
            r->whole->crc = rguard_crc32c(r->whole->crc, e.data, e.len);
            rv = pass_entry(r, &e);
        }
    }
    return rv;
}

/* Reads the part from the snapshot @base to the entry @end. */
static int read_part(struct reading *r, struct rguard_archive_file *base, uint64_t end)
{
    struct rguard_archive *a = r->archive;
    r->at = (struct rguard_log_end){base->info.last_term, base->last};
    r->end = end;
    r->whole->info = info_of(a, base, end);
    r->whole->mitigations = a->mitigations;
    r->whole->reading = a->reading;
    r->whole->total = r->whole->crc = 0;
    /* The first piece stands for the empty state. */
    int rv = base->last != 0 ? read_file(r, base) : 0;
    FOR_EACH_FILE (f, a) {
        if (rv == 0 && r->at.index < end && rguard__archive_follows(a, f, r->at.index)) {
            rv = read_file(r, f);
        }
    }
    rv = rv != 0 ? rv : pass_later_rejections(r, end);
    r->whole->info.last_index = r->at.index;
    return rv;
}

static void note_flaws(const struct rguard_archive *a, const struct rguard_archive_file *base)
{
    if (base->is_unconfirmed) {
        rguard__archive_note(a, "%s/%s is used, although no peer had confirmed it", a->path,
                             base->name);
    }
    if (a->n_set_aside > 0) {
        rguard__archive_note(
            a, "%s has files *" RGUARD_SUFFIX_DAMAGED ", so it may lack entries or rejections",
            a->path);
    }
    if (a->files[a->n - 1].after > a->committed.index) {
        rguard__archive_note(a,
                             "%s lacks the entries between %" PRIu64
                             " and its tail, as a copy may that was made during a run",
                             a->path, a->committed.index);
    }
}

/* Finds an intact part for whole->choice, and describes it in @whole. Each failure rules one file out. */
static int verify(struct rguard_archive *a, struct rguard_backup *whole)
{
    struct rguard_archive_choice *choice = &whole->choice;
    for (;;) {
        struct reading r = {.archive = a, .whole = whole};
        struct rguard_archive_file *base;
        int rv = choose(a, choice, &base);
        if (rv != 0) {
            return rv;
        }
        choice->end = rguard__archive_reach(a, base->last);
        rv = read_part(&r, base, choice->end);
        if (!r.has_failed) {
            choice->is_verified = rv == 0;
            strcpy(choice->snapshot, base->name);
            note_flaws(a, base);
            return rv;
        }
        rguard__archive_note(a, "%s", a->why);
    }
}

static int read_verified(struct rguard_archive *a, struct rguard_backup *whole,
                         const struct rguard_backup_sink *sink)
{
    struct reading r = {.archive = a, .sink = sink, .whole = whole};
    const uint64_t end = whole->choice.end;
    FOR_EACH_FILE (f, a) {
        if (strcmp(f->name, whole->choice.snapshot) == 0 &&
            rguard__archive_reach(a, f->last) >= end) {
            return read_part(&r, f, end);
        }
    }
    return rguard__fail(a->why, sizeof a->why, -ESTALE, "%s: has changed", a->path);
}

int rguard__backup_read_any(struct rguard_backup *b, const char *path,
                            const struct rguard_backup_sink *sink, char *errmsg, size_t cap)
{
    if (b->is_bundle || !rguard__is_archive(path)) {
        return rguard__backup_read_file(b, path, sink, errmsg, cap);
    }
    struct rguard_archive a = {.observer = b->observer, .round = &b->round};
    b->path = path;
    int rv = rguard__archive_open(&a, path);
    if (rv == 0 && !b->choice.is_verified) {
        rv = verify(&a, b);
    }
    if (rv == 0 && sink != NULL) {
        rv = read_verified(&a, b, sink);
    }
    rguard__archive_close(&a);
    return rv == 0 ? 0 : rguard__fail(errmsg, cap, rv, "%s", a.why);
}

/* ---- reading all ----------------------------------------------------------------------------- */

int rguard__archive_check(struct rguard_archive *a)
{
    struct rguard_backup whole = {.observer = a->observer, .verb = "checked"};
    size_t damaged = 0;
    /* The part for a restore is read last, so that its refusal knows of all damage. */
    FOR_EACH_FILE (f, a) {
        damaged += rguard__archive_check_file(a, f) != 0;
    }
    const int rv = verify(a, &whole);
    if (rv != 0 || damaged == 0) {
        return rv;
    }
    return rguard__fail(a->why, sizeof a->why, RGUARD_ECHECKSUM,
                        "%s: %zu of its files cannot be read, but it can be restored to its end",
                        a->path, damaged);
}

/* Returns the readable part of the log that has the earliest entries after @index, or NULL. */
static struct rguard_archive_file *next_log(const struct rguard_archive *a, uint64_t index)
{
    struct rguard_archive_file *next = NULL;
    FOR_EACH_FILE (f, a) {
        const bool is_log = f->kind == RGUARD_ARCHIVE_PIECE || (f == a->tail && next == NULL);
        const bool is_earlier = next == NULL || f->after < next->after;
        if (is_log && f->error == 0 && f->last > index && is_earlier) {
            next = f;
        }
    }
    return next;
}

int rguard__archive_list(struct rguard_archive *a, const struct rguard_backup_sink *sink)
{
    struct rguard_backup whole = {.verb = NULL};
    struct reading r = {.archive = a, .sink = sink, .whole = &whole, .has_snapshot = true};
    for (struct rguard_archive_file *f; (f = next_log(a, r.at.index)) != NULL;) {
        /* After a gap, the entries go on where this file begins. */
        if (f->after > r.at.index) {
            r.at = (struct rguard_log_end){f->info.snapshot_term, f->after};
        }
        const int rv = read_file(&r, f);
        /* Of two files that disagree, neither is known to be the wrong one. */
        if (rv == RGUARD_EREFUSED) {
            return rv;
        }
        if (rv != 0) {
            rguard__archive_note(a, "%s", a->why);
        }
    }
    FOR_EACH_FILE (f, a) {
        if (f->kind != RGUARD_ARCHIVE_SNAPSHOT && f->error != 0) {
            return rguard__fail(a->why, sizeof a->why, f->error, "%s/%s: not listed", a->path,
                                f->name);
        }
    }
    return 0;
}
