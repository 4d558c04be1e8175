/* SPDX-License-Identifier: Apache-2.0 */
/* Lists the files of one history in an archive, and finds out to which entries they lead (archive.h). */
#include "raftlog/storage/archive.h"

#include "wal/log/array.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <inttypes.h>
#include <stdarg.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

/* A sink ends a reading with this result when it has seen the head. */
#define HAS_HEAD 1

/* ---- names ----------------------------------------------------------------------------------- */

void rguard__archive_name(struct rguard_archive_file *f)
{
    if (f->kind == RGUARD_ARCHIVE_SNAPSHOT) {
        snprintf(f->name, sizeof f->name, "snapshot-%020" PRIu64 "%s", f->last,
                 f->is_unconfirmed ? "-unconfirmed" : "");
    } else if (f->is_open) {
        snprintf(f->name, sizeof f->name, "log-%020" PRIu64 "-open", f->after);
    } else if (f->kind == RGUARD_ARCHIVE_PIECE) {
        snprintf(f->name, sizeof f->name, "log-%020" PRIu64 "-%020" PRIu64 "%s", f->after, f->last,
                 f->has_rejections ? "-rejects" : "");
    } else {
        strcpy(f->name, "tail");
    }
}

/* Returns false unless @name is exactly that of a snapshot, a piece or the tail. */
static bool parse_name(const char *name, struct rguard_archive_file *f)
{
    *f = (struct rguard_archive_file){.kind = RGUARD_ARCHIVE_TAIL};
    if (sscanf(name, "snapshot-%20" SCNu64, &f->last) == 1 && f->last != 0) {
        f->kind = RGUARD_ARCHIVE_SNAPSHOT;
        f->after = f->last;
        f->is_unconfirmed = strstr(name, "-unconfirmed") != NULL;
    } else if (sscanf(name, "log-%20" SCNu64 "-%20" SCNu64, &f->after, &f->last) == 2 &&
               f->after < f->last) {
        f->kind = RGUARD_ARCHIVE_PIECE;
        f->has_rejections = strstr(name, "-rejects") != NULL;
    } else if (sscanf(name, "log-%20" SCNu64, &f->after) == 1 && f->after < INT64_MAX) {
        f->kind = RGUARD_ARCHIVE_PIECE;
        f->is_open = true;
        f->last = f->after + 1;
    }
    rguard__archive_name(f);
    return strcmp(f->name, name) == 0 && f->last < INT64_MAX;
}

const char *rguard__archive_path(const struct rguard_archive *a, const char *name,
                                 char path[PATH_MAX])
{
    return snprintf(path, PATH_MAX, "%s/%s", a->path, name) < PATH_MAX ? path : "";
}

int rguard__each_name(const char *path, const char *pattern,
                      int (*fn)(void *user, const char *name), void *user)
{
    struct dirent **names;
    const int n = scandir(path, &names, NULL, versionsort);
    if (n < 0) {
        return -errno;
    }
    int rv = 0;
    for (int i = 0; i < n; i++) {
        if (rv == 0 && fnmatch(pattern, names[i]->d_name, FNM_EXTMATCH) == 0) {
            rv = fn(user, names[i]->d_name);
        }
        free(names[i]);
    }
    free(names);
    return rv;
}

/* ---- reading a file -------------------------------------------------------------------------- */

void rguard__archive_note(const struct rguard_archive *a, const char *fmt, ...)
{
    char text[3 * PATH_MAX];
    va_list args;
    va_start(args, fmt);
    (void)vsnprintf(text, sizeof text, fmt, args);
    va_end(args);
    if (a->observer != NULL && a->observer->note != NULL) {
        a->observer->note(a->observer->user, text);
    }
}

static int copy_name(void *to, const char *name)
{
    snprintf(to, RGUARD_ARCHIVE_NAME_BYTES, "%s", name);
    return 1;
}

/* Finds the @name that the open piece @f has been given. Returns false if it has none yet. */
static bool find_completed(const struct rguard_archive *a, const struct rguard_archive_file *f,
                           char name[RGUARD_ARCHIVE_NAME_BYTES])
{
    char pattern[RGUARD_ARCHIVE_NAME_BYTES];
    snprintf(pattern, sizeof pattern, "log-%020" PRIu64 "-+([0-9])?(-rejects)", f->after);
    return rguard__each_name(a->path, pattern, copy_name, name) == 1;
}

int rguard__archive_read_file(struct rguard_archive *a, const struct rguard_archive_file *f,
                              struct rguard_backup *b, const struct rguard_backup_sink *sink)
{
    char path[PATH_MAX], name[RGUARD_ARCHIVE_NAME_BYTES];
    b->is_piece = f->kind != RGUARD_ARCHIVE_SNAPSHOT;
    b->observer = b->verb != NULL ? a->observer : NULL;
    b->stops_at = f->is_open && b->stops_at == 0 ? f->last : b->stops_at;
    int rv = rguard__backup_read_file(b, rguard__archive_path(a, f->name, path), sink, a->why,
                                      sizeof a->why);
    if (rv == -ENOENT && f->is_open && find_completed(a, f, name)) {
        rv = rguard__backup_read_file(b, rguard__archive_path(a, name, path), sink, a->why,
                                      sizeof a->why);
    }
    b->path = NULL;
    /* A linked file that is missing is damage, unlike a file that a run has just deleted. */
    return b->lacks_links ? RGUARD_ECORRUPT : rv;
}

int rguard__archive_check_file(struct rguard_archive *a, struct rguard_archive_file *f)
{
    struct rguard_backup b = {.verb = "checked"};
    if (f->is_checked || f->error != 0) {
        return f->error;
    }
    f->error = rguard__archive_read_file(a, f, &b, NULL);
    f->is_checked = true;
    if (f->error != 0) {
        rguard__archive_note(a, "%s", a->why);
    }
    return f->error;
}

/* ---- where an open piece ends ---------------------------------------------------------------- */

struct scan
{
    struct rguard_archive_file *file;
    struct rguard_backup read;
    bool has_rejections;
};

static int scan_entry(void *scan, const struct rguard_wal_record *e)
{
    struct scan *s = scan;
    struct rguard_archive_file *f = s->file;
    s->has_rejections |= rguard__rejected_by(e) != 0;
    if (e->index == s->read.round.last) {
        f->info = s->read.info;
        f->info.last_index = f->last = e->index;
        f->info.last_term = e->term;
        f->info.taken_at = s->read.round.taken_at;
        f->is_followed = s->read.is_followed;
        f->bytes = s->read.done;
        f->has_rejections = s->has_rejections;
    }
    return 0;
}

/* Returns the last entry of the rounds that begin after the first one which @f cannot give, or 0 if none does. @size
 * is what the file had when it was read. */
static uint64_t last_beyond(const struct rguard_archive *a, const struct rguard_archive_file *f,
                            uint64_t size)
{
    char path[PATH_MAX];
    const size_t len = size - f->bytes;
    const int fd = open(rguard__archive_path(a, f->name, path), O_RDONLY | O_CLOEXEC);
    uint8_t *rest = fd >= 0 ? malloc(len + 1) : NULL;
    const ssize_t got = rest != NULL ? pread(fd, rest, len, (off_t)f->bytes) : 0;
    uint64_t last = 0;
    for (ssize_t at = 1; at + (ssize_t)RGUARD_ROUND_BYTES <= got; at++) {
        struct rguard_round round;
        if (rest[at] == RGUARD_ROUND_MAGIC[0] &&
            rguard__round_decode(rest + at, f->info.cluster, &round) && round.after >= f->last) {
            last = round.last;
        }
    }
    free(rest);
    if (fd >= 0) {
        close(fd);
    }
    return last;
}

/* Each round is durable before the next is written, and before the head names it. So only the last can be torn. */
static void scan_open(struct rguard_archive *a, struct rguard_archive_file *f)
{
    struct scan s = {.file = f, .read.stops_at = INT64_MAX};
    const struct rguard_backup_sink sink = {.user = &s, .entry = scan_entry};
    f->error = rguard__archive_read_file(a, f, &s.read, &sink);
    if (f->error != RGUARD_ECHECKSUM || f->bytes == 0 || s.read.info.snapshot_index != f->after) {
        f->error = f->error != 0 ? f->error : RGUARD_ECHECKSUM;
        return;
    }
    const uint64_t last =
        MAX(s.read.info.last_index, last_beyond(a, f, MAX(s.read.total, f->bytes)));
    f->error = last > f->last ? RGUARD_ECHECKSUM : 0;
    f->last = MAX(f->last, last);
}

/* ---- loading --------------------------------------------------------------------------------- */

struct loading
{
    struct rguard_archive *archive;
    struct rguard_archive_file *file;
    uint64_t
        joint_term; /* The file has this term at the archive's last committed entry, or this is 0. */
};

static int take_head(void *loading, const struct rguard_backup *b, rguard_stream *in)
{
    struct loading *l = loading;
    struct rguard_archive_file *f = l->file;
    const bool is_tail = f->kind == RGUARD_ARCHIVE_TAIL;
    (void)in;
    if (f->is_open) {
        return f->has_rejections ? 0 : HAS_HEAD;
    }
    if (!is_tail && (b->info.snapshot_index != f->after || b->info.last_index != f->last)) {
        return RGUARD_ECHECKSUM;
    }
    f->info = b->info;
    f->is_followed = b->is_followed;
    f->after = b->info.snapshot_index;
    f->last = b->info.last_index;
    f->bytes = b->total + b->linked_bytes;
    l->joint_term = f->after == l->archive->committed.index ? b->info.snapshot_term : 0;
    return is_tail || f->has_rejections ? 0 : HAS_HEAD;
}

static int take_entry(void *loading, const struct rguard_wal_record *e)
{
    struct loading *l = loading;
    l->joint_term = e->index == l->archive->committed.index ? e->term : l->joint_term;
    return rguard__rejection_list_add(&l->archive->rejections, e);
}

/* Tells whether the tail @f, which has @joint_term at the last committed entry, belongs after that. */
static bool joins(const struct rguard_archive *a, const struct rguard_archive_file *f,
                  uint64_t joint_term)
{
    return f->after <= a->committed.index && a->committed.index <= f->last &&
           joint_term == a->committed.term;
}

/* Call this in the order of the files. */
static void load_file(struct rguard_archive *a, struct rguard_archive_file *f)
{
    struct loading l = {.archive = a, .file = f};
    const struct rguard_backup_sink sink = {&l, take_head, take_entry};
    struct rguard_backup b = {.verb = NULL};
    const size_t before = a->rejections.n;
    const int rv = f->error != 0 ? f->error : rguard__archive_read_file(a, f, &b, &sink);
    const bool is_new_error = f->error == 0 && rv != 0 && rv != HAS_HEAD;
    f->error = rv == HAS_HEAD ? 0 : rv;
    f->is_checked = rv == 0;
    if (is_new_error) {
        rguard__archive_note(a, "%s", a->why);
    }
    if (f->kind == RGUARD_ARCHIVE_TAIL) {
        a->mitigations = b.mitigations;
        a->reading = b.reading;
        a->tail = f->error == 0 && joins(a, f, l.joint_term) ? f : NULL;
        /* The rejections of any other tail may have been replaced. */
        a->rejections.n = a->tail != NULL ? a->rejections.n : before;
    } else if (f->last > a->committed.index || f->error == 0) {
        a->committed = (struct rguard_log_end){f->info.last_term, f->last};
    }
}

static int add_file(struct rguard_archive *a, const struct rguard_archive_file *f)
{
    struct rguard_archive_file *files = grow_array(a->files, a->n, &a->capacity, sizeof *files);
    if (files == NULL) {
        return -ENOMEM;
    }
    a->files = files;
    files[a->n++] = *f;
    return 0;
}

static bool has_piece_after(const struct rguard_archive *a, uint64_t index)
{
    FOR_EACH_FILE (f, a) {
        if (f->kind == RGUARD_ARCHIVE_PIECE && f->after == index) {
            return true;
        }
    }
    return false;
}

static int add_name(void *archive, const char *name)
{
    struct rguard_archive *a = archive;
    struct rguard_archive_file f;
    a->n_set_aside += fnmatch("*" RGUARD_SUFFIX_DAMAGED, name, 0) == 0;
    if (!parse_name(name, &f) ||
        (a->omits_newest && (f.is_open || f.kind == RGUARD_ARCHIVE_TAIL))) {
        return 0;
    }
    /* A copy of the archive keeps the open piece beside the complete one, whose name is listed first. */
    if (f.is_open && has_piece_after(a, f.after)) {
        return 0;
    }
    if (f.is_open) {
        scan_open(a, &f);
    }
    if (f.error != 0) {
        rguard__archive_note(a, "%s", a->why);
    }
    return add_file(a, &f);
}

static int by_last(const void *a, const void *b)
{
    const struct rguard_archive_file *x = a, *y = b;
    const uint64_t own = x->kind == RGUARD_ARCHIVE_TAIL ? UINT64_MAX : x->last,
                   other = y->kind == RGUARD_ARCHIVE_TAIL ? UINT64_MAX : y->last;
    return own != other ? (own < other ? -1 : 1) : strcmp(x->name, y->name);
}

int rguard__archive_load(struct rguard_archive *a)
{
    const struct rguard_archive_file empty = {.kind = RGUARD_ARCHIVE_SNAPSHOT, .is_checked = true};
    a->n = a->rejections.n = a->n_set_aside = 0;
    a->cluster = a->committed.index = a->committed.term = 0;
    a->tail = NULL;
    a->mitigations.n = 0;
    a->reading = (struct rguard_reading){};
    int rv = add_file(a, &empty);
    rv = rv != 0 ? rv : rguard__each_name(a->path, "@(snapshot-|log-|tail)*", add_name, a);
    if (rv != 0) {
        return rguard__fail(a->why, sizeof a->why, rv, "%s: %s", a->path, rguard_strerror(rv));
    }
    qsort(a->files, a->n, sizeof *a->files, by_last);
    for (struct rguard_archive_file *f = a->files + 1; f < a->files + a->n; f++) {
        load_file(a, f);
        a->cluster = a->cluster != 0 ? a->cluster : f->info.cluster;
        if (f->error == 0 && f->info.cluster != a->cluster) {
            return rguard__fail(a->why, sizeof a->why, RGUARD_EREFUSED,
                                "%s: has files of the clusters %016" PRIx64 " and %016" PRIx64
                                ", such as %s of the second",
                                a->path, a->cluster, f->info.cluster, f->name);
        }
    }
    return 0;
}

void rguard__archive_close(struct rguard_archive *a)
{
    free(a->files);
    free(a->rejections.each);
}

/* ---- where the files lead -------------------------------------------------------------------- */

bool rguard__archive_follows(const struct rguard_archive *a, const struct rguard_archive_file *f,
                             uint64_t index)
{
    /* Before the last committed entry, the tail may have entries that were replaced. */
    if (f->kind == RGUARD_ARCHIVE_TAIL && (f != a->tail || index < a->committed.index)) {
        return false;
    }
    return f->error == 0 && f->after <= index && index < f->last;
}

uint64_t rguard__archive_reach(const struct rguard_archive *a, uint64_t index)
{
    FOR_EACH_FILE (f, a) {
        index = rguard__archive_follows(a, f, index) ? f->last : index;
    }
    return index;
}

uint64_t rguard__archive_end(const struct rguard_archive *a)
{
    return a->tail != NULL ? a->tail->last : a->committed.index;
}

bool rguard__archive_may_begin(const struct rguard_archive *a, const struct rguard_archive_file *f)
{
    if (f->kind != RGUARD_ARCHIVE_SNAPSHOT || f->error != 0) {
        return false;
    }
    FOR_EACH_FILE (later, a) {
        /* Nobody knows which entry such a piece rejects. */
        if (later->has_rejections && later->error != 0 && later->last > f->last) {
            return false;
        }
    }
    return rguard__rejected_in(&a->rejections, f->last) == 0;
}

struct rguard_archive_file *rguard__archive_base(const struct rguard_archive *a, uint64_t index,
                                                 bool is_oldest)
{
    struct rguard_archive_file *best = NULL;
    FOR_EACH_FILE (f, a) {
        const bool is_better =
            best == NULL ||
            (f->is_unconfirmed != best->is_unconfirmed ? best->is_unconfirmed : !is_oldest);
        if (is_better && f->last <= index && rguard__archive_may_begin(a, f) &&
            rguard__archive_reach(a, f->last) >= index) {
            best = f;
        }
    }
    return best;
}
