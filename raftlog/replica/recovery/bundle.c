/* SPDX-License-Identifier: Apache-2.0 */
/* This file makes bundles, in the format of a backup (storage/backup_file.c), without holding up
 * the recovery:
 *
 *     at the violation     its record is written to tmp-bundle-<index>, which orders the bundle
 *     a heartbeat later    a worker appends the snapshot, a MiB at a time
 *     then                 the loop collects entries, 256 KiB at a time, and a worker appends them
 *     last                 the file is synced, and renamed to bundle-<index>
 *
 * The files that the snapshot links are not copied, but linked into a folder beside the bundle.
 *
 * A fatal violation is ordered by the next process image, from the crash file. That image also
 * starts every unfinished bundle over from its record. Meanwhile compaction keeps the snapshot and
 * the entries. The groups of a host share its directory, and its bounds, for their finished
 * bundles. They write one at a time, so that only one unfinished bundle is more than its record.
 *
 * Invariant: a file with a bundle's final name is complete. Bundles grow only while the disk has
 * twice the space that log and snapshots need, and are removed once it has less than that need. */
#include "raftlog/replica/recovery/bundle.h"

#include "guard/support/environment.h"
#include "guard/support/testing.h"
#include "guard/support/words.h"
#include "raftlog/multiraft/admit.h"
#include "raftlog/storage/bundle.h"
#include "wal/disk/data_dir.h"

#include <raftguard/failpoint.h>

#include <ctype.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <inttypes.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/resource.h>
#include <time.h>
#include <unistd.h>

/* The bundles of a directory take at most this many MiB together, unless RGUARD_BUNDLE_MIB is
 * set. */
#define DEFAULT_MIB 4096u
#define SLICE_BYTES (256u << 10) /* The loop collects about this many bytes of entries at a time. */
/* The loop collects this many at once if the log is about to be replaced. */
#define RESCUE_BYTES (16u << 20)
/* The head of a bundle, or one piece of its snapshot, has fewer bytes than this. */
#define PIECE_BYTES ((1u << 20) + 4096u)

/* An order is a bundle that is not finished. Between rguard_channel_ops.work() and its callback it
 * belongs to the worker. */
struct order
{
    struct order *next;
    rguard_replica *rep;
    struct rguard_backup out;
    struct rguard_snapshot_reader snapshot;
    uint64_t since_ms;  /* The order has been waiting since this time; 0 before its first tick. */
    uint64_t applied;   /* This was the applied index at @since_ms. */
    uint64_t collected; /* The entries up to this index are collected. */
    /* The slice holds @used bytes: each entry as a struct rguard_wal_record and its data. */
    uint8_t *slice;
    size_t used;
    uint64_t expected; /* The entries are expected to take this many bytes. */
    uint64_t others;   /* The other groups of a host need this many bytes of the disk. */
    uint64_t reserve;  /* The disk must keep this many bytes free. */
    int status;
    bool finished;
};

struct rguard_bundles
{
    /* These absolute paths name the directories of unfinished and of finished bundles. */
    char *drafts, *dir;
    uint64_t most_bytes;
    /* This points to the host's shared state, or to `own`. */
    struct rguard_bundle_share *share, own;
    uint64_t needs;       /* This is the replica's part of share->needs. */
    struct order *orders; /* The first order of this list is the one that is worked on. */
    uint64_t noted;       /* The last violation was at this index. */
    bool busy;            /* True while a worker writes or removes bundles. */
    bool any;             /* True if the directory may have bundles. */
    unsigned removed;     /* The worker has removed this many bundles for a full disk. */
};

static const char *draft_path(const rguard_replica *rep, uint64_t index, char path[PATH_MAX])
{
    snprintf(path, PATH_MAX, "%s/" RGUARD_PREFIX_DRAFT "%" PRIu64, rep->bundles->drafts, index);
    return path;
}

static const char *final_path(const rguard_replica *rep, uint64_t index, char path[PATH_MAX])
{
    struct rguard_text t = {path, PATH_MAX, 0};
    rguard__text_add(&t, "%s/" RGUARD_PREFIX_BUNDLE, rep->bundles->dir);
    if (rep->node.opt.host != NULL) {
        rguard__text_add(&t, "%" PRIu64 "-", rep->node.opt.group);
    }
    rguard__text_add(&t, "%" PRIu64, index);
    return path;
}

/* ---- reports --------------------------------------------------------------------------------- */

bool rguard__last_bundle(const rguard_replica *rep, char *path)
{
    uint64_t last = 0;
    DIR *dir = rep->bundles != NULL ? opendir(rep->bundles->dir) : NULL;
    if (dir == NULL) {
        return false;
    }
    for (const struct dirent *e; (e = readdir(dir)) != NULL;) {
        const char *dash = strrchr(e->d_name, '-');
        const uint64_t index = dash != NULL ? strtoull(dash + 1, NULL, 10) : 0;
        if (index > last &&
            strcmp(strrchr(final_path(rep, index, path), '/') + 1, e->d_name) == 0) {
            last = index;
        }
    }
    closedir(dir);
    final_path(rep, last, path);
    return last != 0;
}

static void say_none(const rguard_replica *rep, uint64_t index, int error)
{
    char why[128];
    struct rguard_text t = {why, sizeof why, 0};
    if (error == -EFBIG) {
        rguard__text_add(&t, "it would exceed %" PRIu64 " MiB (RGUARD_BUNDLE_MIB)",
                         rep->bundles->most_bytes >> 20);
    } else {
        rguard__text_add(&t, "%s",
                         error == -ENOSPC        ? "the disk has too little space to spare"
                         : error == RGUARD_EBUSY ? "too many others are unfinished"
                         : error == -ESTALE      ? "the log does not have its entries"
                                                 : rguard_strerror(error));
    }
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "no bundle is made of the violation at entry %" PRIu64 ": %s", index, why);
}

/* Appends @word to @t so that a shell reads it as it is. */
static void add_word(struct rguard_text *t, const char *word)
{
    bool plain = true;
    for (const char *c = word; *c != '\0'; c++) {
        plain = plain && (isalnum((unsigned char)*c) || strchr("/._-", *c) != NULL);
    }
    rguard__text_add(t, "%s", plain ? "" : "'");
    for (const char *c = word; *c != '\0'; c++) {
        rguard__text_add(t, "%.*s", *c == '\'' ? 4 : 1, *c == '\'' ? "'\\''" : c);
    }
    rguard__text_add(t, "%s", plain ? "" : "'");
}

static void say_made(const rguard_replica *rep, const struct order *o)
{
    const uint64_t index = o->out.record.index;
    char path[PATH_MAX], command[2 * PATH_MAX], members[RGUARD_EVENT_BYTES + 1];
    struct rguard_text t = {command, sizeof command, 0}, json = {members, sizeof members, 0};
    rguard__text_add(&t, "RGUARD_REPLAY=");
    add_word(&t, final_path(rep, index, path));
    rguard__text_add(&t, " ");
    add_word(&t, program_invocation_name);
    rguard__say_as(&rep->node, "bundle", RGUARD_LOG_WARN,
                   "the violation at entry %" PRIu64
                   " has left a bundle; to replay it: %s ARGUMENTS",
                   index, command);
    rguard__text_add(&json, "\"index\":%" PRIu64 ",\"bytes\":%" PRIu64 ",\"file\":", index,
                     o->out.done);
    rguard__text_quote(&json, path);
    rguard__text_add(&json, ",\"command\":");
    rguard__text_quote(&json, command);
    rguard__event(&rep->node, "bundle", "%s", members);
}

/* ---- ordering -------------------------------------------------------------------------------- */

/* Adds an order for @record to the end of the list, unless it has one for that entry. */
static int enqueue(rguard_replica *rep, const struct rguard_bundle_record *record)
{
    struct order **end = &rep->bundles->orders;
    unsigned n = 0;
    for (; *end != NULL; end = &(*end)->next, n++) {
        if ((*end)->out.record.index == record->index) {
            return -EEXIST;
        }
    }
    if (n == RGUARD_MOST_BUNDLES || (*end = malloc(sizeof **end)) == NULL) {
        return n == RGUARD_MOST_BUNDLES ? RGUARD_EBUSY : -ENOMEM;
    }
    **end = (struct order){.rep = rep, .out = {.is_bundle = true, .record = *record}};
    return 0;
}

/* Opens the unfinished file of @b, and writes its record. One that exists begins with the same
 * bytes, so a crash at any moment leaves the order. */
static int open_draft(const rguard_replica *rep, struct rguard_backup *b)
{
    char path[PATH_MAX];
    const int fd = open(draft_path(rep, b->record.index, path),
                        O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK, 0600);
    if (fd < 0) {
        return -errno;
    }
    b->file = fdopen(fd, "w");
    if (b->file == NULL) {
        close(fd);
        return -ENOMEM;
    }
    const int rv = rguard__backup_put_record(b);
    return rv == 0 && (fflush(b->file) != 0 || ftruncate(fd, (off_t)b->done) != 0) ? -errno : rv;
}

/* Cuts the unfinished file for @record down to that record, or creates it so. After an error the
 * order holds for this process image only. */
static void keep_order(const rguard_replica *rep, const struct rguard_bundle_record *record)
{
    struct rguard_backup b = {.record = *record};
    char path[PATH_MAX];
    rguard__bundle_unlink(draft_path(rep, record->index, path));
    (void)open_draft(rep, &b);
    if (b.file != NULL) {
        fclose(b.file);
    }
}

static void note(rguard_replica *rep, struct rguard_bundle_record record)
{
    char path[PATH_MAX];
    const uint64_t index = record.index;
    if (rep->bundles == NULL || index == rep->bundles->noted ||
        eaccess(final_path(rep, index, path), F_OK) == 0) {
        return;
    }
    rep->bundles->noted = index;
    record.group = rep->node.opt.group;
    const int rv = index == 0                      ? -ESTALE
                   : rep->bundles->most_bytes == 0 ? -EFBIG
                                                   : enqueue(rep, &record);
    if (rv != 0 && rv != -EEXIST) {
        say_none(rep, index, rv);
    }
    if (rv == 0) {
        keep_order(rep, &record);
    }
}

void rguard__bundle_note(rguard_replica *rep, const struct rguard_violation *v)
{
    note(rep, (struct rguard_bundle_record){
                  .index = v->index, .term = v->term, .in_apply = true, .v = *v});
}

void rguard__bundle_note_between(rguard_replica *rep, const struct rguard_violation *v)
{
    note(rep, (struct rguard_bundle_record){.index = rguard__state_index(&rep->apply), .v = *v});
}

void rguard__bundle_note_error(rguard_replica *rep, const struct rguard_command *c, int error)
{
    note(rep, (struct rguard_bundle_record){.index = c->index,
                                            .term = c->term,
                                            .in_apply = true,
                                            .error = error,
                                            .v = {.term = c->term, .index = c->index}});
}

void rguard__bundle_note_child(rguard_replica *rep, int signo)
{
    note(rep, (struct rguard_bundle_record){
                  .index = rep->apply.view.index,
                  .callback = RGUARD__CALLBACK_SNAPSHOT,
                  .v = {.kind = RGUARD_V_SIGNAL, .class_ = RGUARD_CLASS_FATAL, .signo = signo}});
}

bool rguard__bundle_is_owed(const rguard_replica *rep)
{
    return rep->bundles != NULL && rep->bundles->orders != NULL;
}

/* ---- on the worker --------------------------------------------------------------------------- */

/* Returns an error unless the bundle may grow by @bytes. Its linked files take no space yet, but
 * will when the engine has dropped them. */
static int check_bounds(const struct order *o, uint64_t bytes)
{
    if (o->out.done + o->out.linked_bytes + bytes > o->rep->bundles->most_bytes) {
        return -EFBIG;
    }
    return rguard__disk_space(&o->rep->storage) < o->reserve + bytes ? -ENOSPC : 0;
}

static int open_snapshot(struct order *o)
{
    const struct rguard_backup_info *i = &o->out.info;
    return i->snapshot_index != 0 && o->snapshot.file == NULL
               ? rguard__reader_open(&o->snapshot, o->rep->node.disk, i->snapshot_index,
                                     i->snapshot_term)
               : 0;
}

static int write_head(struct order *o)
{
    const struct rguard_bundles *all = o->rep->bundles;
    struct rguard_backup_info *i = &o->out.info;
    int rv = open_snapshot(o);
    if (rv != 0) {
        return rv;
    }
    i->snapshot_bytes = o->snapshot.head.bytes;
    o->out.form = o->snapshot.head.form;
    o->out.recorded = o->snapshot.head.recorded;
    o->reserve = 2 * (rguard__compaction_needs(&o->rep->storage, i->snapshot_bytes) + o->others);
    if (o->snapshot.links.n > 0) {
        o->out.links = &o->snapshot.links;
        o->out.linked_bytes = i->snapshot_bytes - o->snapshot.links.begin;
    }
    const uint64_t bytes =
        rguard__backup_state_left(&o->out) + MIN(o->expected, all->most_bytes / 2);
    rv = check_bounds(o, bytes);
    if (rv == 0) {
        (void)rguard__bundles_trim(all->dir, RGUARD_MOST_BUNDLES,
                                   all->most_bytes - bytes - o->out.linked_bytes);
        rv = open_draft(o->rep, &o->out);
    }
    if (rv == 0 && o->out.links != NULL) {
        char path[PATH_MAX];
        rv = rguard__bundle_link(draft_path(o->rep, o->out.record.index, path), all->drafts,
                                 &o->snapshot);
    }
    return rv != 0 ? rv : rguard__backup_put_head(&o->out, NULL);
}

static int write_state(struct order *o)
{
    rguard_stream state = {.read = rguard__reader_read, .user = &o->snapshot};
    const int rv = check_bounds(o, MIN(PIECE_BYTES, rguard__backup_state_left(&o->out) + 4));
    return rv != 0 ? rv : rguard__backup_put_state(&o->out, &state);
}

static int write_entries(struct order *o)
{
    int rv = check_bounds(o, o->used);
    struct rguard_wal_record e;
    for (size_t at = 0; at < o->used && rv == 0; at += sizeof e + e.len) {
        memcpy(&e, o->slice + at, sizeof e);
        e.data = o->slice + at + sizeof e;
        rv = rguard__backup_put_entry(&o->out, &e);
    }
    o->used = 0;
    return rv;
}

static int give_name(struct order *o)
{
    const struct rguard_bundles *all = o->rep->bundles;
    char draft[PATH_MAX], path[PATH_MAX];
    if (fdatasync(fileno(o->out.file)) != 0) {
        return -errno;
    }
    (void)posix_fadvise(fileno(o->out.file), 0, 0, POSIX_FADV_DONTNEED);
    (void)rguard__bundles_trim(all->dir, RGUARD_MOST_BUNDLES - 1,
                               all->most_bytes - o->out.done - o->out.linked_bytes);
    draft_path(o->rep, o->out.record.index, draft);
    return rguard__bundle_rename(draft, final_path(o->rep, o->out.record.index, path));
}

/* Writes the next part of the bundle. Each part is sent to the device at once, so that no sync has
 * much to do. */
static int write_part(struct order *o)
{
    const struct rguard_backup *b = &o->out;
    int rv = b->file == NULL                    ? write_head(o)
             : rguard__backup_state_left(b) > 0 ? write_state(o)
                                                : 0;
    const bool has_state = rguard__backup_state_left(b) == 0;
    if (rv == 0 && has_state) {
        rv = write_entries(o);
    }
    if (rv != 0 || fflush(b->file) != 0) {
        return rv != 0 ? rv : -errno;
    }
    (void)sync_file_range(fileno(b->file), 0, 0,
                          SYNC_FILE_RANGE_WAIT_BEFORE | SYNC_FILE_RANGE_WRITE);
    o->finished = has_state && o->collected == b->info.last_index;
    return o->finished ? give_name(o) : 0;
}

static void close_files(struct order *o)
{
    if (o->out.file != NULL) {
        fclose(o->out.file);
        o->out.file = NULL;
    }
    rguard__reader_close(&o->snapshot);
}

/* The files are closed and removed here too, because freeing a large one takes long. */
static void work(void *order)
{
    struct order *o = order;
    char path[PATH_MAX];
    RGUARD_FP_POINT("raftlog/bundle.write", "before a worker writes a part of a bundle");
    o->status = o->status != 0 ? o->status : write_part(o);
    if (o->status != 0) {
        rguard__bundle_unlink(draft_path(o->rep, o->out.record.index, path));
        (void)unlink(path);
        o->finished = true;
    }
    if (o->finished) {
        close_files(o);
    }
}

/* ---- on the loop ----------------------------------------------------------------------------- */

/* Sets *@base to the newest snapshot before the end of the bundle for @r, or to index 0 if the log
 * begins at 1. A snapshot at its very end is the last resort for a violation between applies,
 * and the first choice for one in its load. Returns false if the log reaches back to none. */
static bool choose_base(const rguard_replica *rep, const struct rguard_bundle_record *r,
                        struct found *base)
{
    const uint64_t first = rguard__log_begins(&rep->node);
    struct listing l;
    bool at_end = false;
    const bool in_load = rguard__callback_task(r->callback) == RGUARD__TASK_LOAD;
    *base = (struct found){.index = 0};
    (void)rguard__snapshots_list(rep->node.disk, &l);
    for (int i = 0; i < l.n && l.files[i].index + 1 >= first; i++) {
        if (l.files[i].index < r->index + in_load) {
            *base = l.files[i];
            return true;
        }
        if (l.files[i].index == r->index && !r->in_apply && first > 1) {
            *base = l.files[i];
            at_end = true;
        }
    }
    return first == 1 || at_end;
}

/* Describes entry @index in *@e, with its data if libraft has that intact in memory. A leader may
 * have applied an entry that is not on its own disk yet. */
static int find_entry(const rguard_replica *rep, uint64_t index, struct rguard_wal_record *e)
{
    const struct raft_entry *m =
        rguard__has_started(&rep->node) ? rguard__log_entry(rep->raft, index) : NULL;
    if (m != NULL && !rguard__is_evicted(m) && rguard__entries_intact(m, 1)) {
        *e = (struct rguard_wal_record){.index = index,
                                        .term = m->term,
                                        .type = m->type,
                                        .len = (uint32_t)m->buf.len,
                                        .data = m->buf.base};
        return 0;
    }
    const int rv = rguard_wal_stat(rep->node.wal, index, e);
    e->data = NULL;
    return rv == -ENOENT ? -ESTALE : rv;
}

/* Fills the empty slice with about so many @bytes of the next entries. */
static int collect(struct order *o, size_t bytes)
{
    rguard_replica *rep = o->rep;
    struct rguard_wal_record e;
    for (size_t cap = 0; o->used < bytes && o->collected < o->out.info.last_index;) {
        int rv = find_entry(rep, ++o->collected, &e);
        if (rv != 0 || (e.index == o->out.info.last_index && e.term != o->out.info.last_term)) {
            return rv != 0 ? rv : -ESTALE;
        }
        if (o->used + sizeof e + e.len > cap) {
            cap = o->used + SLICE_BYTES + sizeof e + e.len;
            uint8_t *grown = realloc(o->slice, cap);
            if (grown == NULL) {
                return -ENOMEM;
            }
            o->slice = grown;
        }
        uint8_t *data = o->slice + o->used + sizeof e;
        if (e.data != NULL) {
            memcpy(data, e.data, e.len);
        } else if ((rv = rguard_wal_read(rep->node.wal, e.index, &e, data, e.len)) != 0) {
            return rv;
        }
        const bool guilty = o->out.record.in_apply && e.index == o->out.record.index;
        if (e.type == RAFT_COMMAND && !guilty && rguard__is_rejected(&rep->apply, e.index)) {
            e.type = RGUARD_BUNDLE_REJECTED;
        }
        memcpy(o->slice + o->used, &e, sizeof e);
        o->used += sizeof e + e.len;
    }
    return 0;
}

/* Returns how many bytes of the disk the other groups of a host need. */
static uint64_t others_need(const struct rguard_bundles *all)
{
    return all->share->needs - all->needs;
}

/* Tells the other groups of a host that this one needs @bytes of the disk. */
static void announce_needs(struct rguard_bundles *all, uint64_t bytes)
{
    all->share->needs += bytes - all->needs;
    all->needs = bytes;
}

/* Lets the next group of a host write, if it was this one's turn. */
static void end_turn(const rguard_replica *rep)
{
    if (rep->bundles->share->writer == rep) {
        rep->bundles->share->writer = NULL;
    }
}

static bool is_planned(const struct order *o)
{
    return o->out.info.last_index != 0;
}

/* Decides what the bundle holds. Returns -EAGAIN while the log may yet get its last entry, or this
 * node may not know all rejections, which it is sure of once that entry is committed. With @now it
 * does not wait for that. */
static int plan(struct order *o, bool now)
{
    const rguard_replica *rep = o->rep;
    const struct rguard_bundle_record *r = &o->out.record;
    const bool committed =
        rguard__has_started(&rep->node) && rguard__committed(rep->raft) >= r->index;
    struct found base;
    if (!choose_base(rep, r, &base)) {
        return -ESTALE;
    }
    struct rguard_wal_record last = {.term = base.term};
    const bool has = base.index == r->index || (find_entry(rep, r->index, &last) == 0 &&
                                                (r->term == 0 || r->term == last.term));
    if (!has || !(committed || now)) {
        return committed ? -ESTALE : -EAGAIN;
    }
    o->out.info = (struct rguard_backup_info){.cluster = rep->node.member.cluster,
                                              .node = rep->node.opt.id,
                                              .taken_at = (uint64_t)time(NULL),
                                              .snapshot_index = base.index,
                                              .snapshot_term = base.term,
                                              .last_index = r->index,
                                              .last_term = last.term};
    o->collected = base.index;
    o->expected = rep->storage.compaction.bytes;
    o->others = others_need(rep->bundles);
    return 0;
}

/* Takes hold of what the order @o, which has not begun, needs, because a snapshot from a peer is
 * about to replace the log and the older snapshots. Entries beyond RESCUE_BYTES are lost. */
static void rescue(struct order *o)
{
    if (plan(o, true) == 0) {
        o->status = open_snapshot(o);
        o->status = o->status != 0 ? o->status : collect(o, RESCUE_BYTES);
    }
}

void rguard__bundles_retain(rguard_replica *rep, struct rguard_put *put)
{
    struct rguard_bundles *all = rep->bundles;
    struct found base;
    for (struct order *o = all != NULL ? all->orders : NULL; o != NULL; o = o->next) {
        if (put->installs && !(all->busy && o == all->orders) && !is_planned(o)) {
            rescue(o);
        }
        if (!put->installs && choose_base(rep, &o->out.record, &base)) {
            put->retained =
                put->retained != 0 ? MIN(put->retained, base.index + 1) : base.index + 1;
        }
    }
}

/* Reports the outcome of the first order, and removes it from the list. */
static void conclude(rguard_replica *rep)
{
    struct order *o = rep->bundles->orders;
    RGUARD_ASSERT(o->finished && o->out.file == NULL);
    if (o->status == 0) {
        rep->bundles->any = true;
        say_made(rep, o);
    } else {
        say_none(rep, o->out.record.index, o->status);
    }
    end_turn(rep);
    rep->bundles->orders = o->next;
    free(o->slice);
    free(o);
}

static void next_part(void *order)
{
    struct order *o = order;
    rguard_replica *rep = o->rep;
    rep->bundles->busy = false;
    if (o->finished) {
        conclude(rep);
    } else if (rguard__may(&rep->node, RGUARD_MAY_BEGIN)) {
        o->status = o->status != 0 || o->used > 0 ? o->status : collect(o, SLICE_BYTES);
        rep->bundles->busy = rep->node.net->work(rep->node.channel, work, next_part, o) == 0;
    }
}

void rguard__bundles_finish(rguard_replica *rep)
{
    while (rguard__bundle_is_owed(rep) && !rep->bundles->busy) {
        struct order *o = rep->bundles->orders;
        o->status = is_planned(o) ? o->status : plan(o, true);
        if (o->status == -EAGAIN) {
            o->status = 0;
            return;
        }
        while (!o->finished) {
            o->status = o->status != 0 || o->used > 0 ? o->status : collect(o, SLICE_BYTES);
            work(o);
        }
        conclude(rep);
    }
}

static void remove_all(void *replica)
{
    struct rguard_bundles *all = ((rguard_replica *)replica)->bundles;
    all->removed = rguard__bundles_trim(all->dir, 0, 0);
}

static void removed_all(void *replica)
{
    const rguard_replica *rep = replica;
    rep->bundles->busy = false;
    if (rep->bundles->removed > 0) {
        rguard__say(&rep->node, RGUARD_LOG_WARN,
                    "little space on the disk: all bundles are removed (%u)",
                    rep->bundles->removed);
    }
}

/* On a host another group may have made the bundles, so a group also looks when it finds the disk
 * full. */
static bool must_make_room(rguard_replica *rep)
{
    struct rguard_bundles *all = rep->bundles;
    const struct rguard_storage *st = &rep->storage;
    const uint64_t needs = rguard__compaction_needs(st, st->compaction.state_bytes);
    /* The segments of the log are in the needs of every group, and must count only once. */
    announce_needs(all, needs - rguard__compaction_needs(st, 0) + rep->node.seams.log_budget);
    const bool tight =
        rep->full.now || (all->any && rguard__disk_space(st) < needs + others_need(all));
    all->any = all->any && !tight;
    return tight && rguard__bundles_exist(all->dir);
}

void rguard__bundles_tick(rguard_replica *rep)
{
    struct rguard_bundles *all = rep->bundles;
    if (all == NULL || all->busy || !rguard__may(&rep->node, RGUARD_MAY_BEGIN) ||
        rep->node.wal == NULL) {
        return;
    }
    if (must_make_room(rep)) {
        all->busy = rep->node.net->work(rep->node.channel, remove_all, removed_all, rep) == 0;
        return;
    }
    struct order *o = all->orders;
    if (o == NULL || RGUARD_FP_IF("raftlog/bundle", "a bundle that is due waits another tick")) {
        return;
    }
    /* The first tick may fall into the failover, whose syncs must have the disk to themselves. So
     * must a replay that is on its way to the bundle's entry. */
    const uint64_t now = rguard__now(&rep->node);
    const uint64_t applied = rguard__has_started(&rep->node) ? rguard__applied(rep->raft) : 0;
    if (o->since_ms == 0 || (applied > o->applied && applied + 1 < o->out.record.index)) {
        o->since_ms = now;
        o->applied = applied;
        return;
    }
    if (all->share->writer != NULL && all->share->writer != rep) {
        return;
    }
    if (!is_planned(o)) {
        const int rv = plan(o, now - o->since_ms > UINT64_C(2) * rep->node.opt.election_ms);
        if (rv == -EAGAIN) {
            return;
        }
        o->status = rv;
    }
    all->share->writer = rep;
    next_part(o);
}

/* ---- opening and closing --------------------------------------------------------------------- */

static int take_bound(struct rguard_bundles *all, char *errmsg, size_t cap)
{
    const struct rguard__word given = rguard__word(rguard__getenv("RGUARD_BUNDLE_MIB"));
    uint64_t mib = given.len == 0 ? DEFAULT_MIB : 0;
    struct rlimit limit;
    if (given.len > 0 && rguard__word_choice(given, "none") < 0 &&
        !rguard__word_number(given, UINT32_MAX, &mib)) {
        return rguard__fail(errmsg, cap, -EINVAL, "RGUARD_BUNDLE_MIB=%s: not a number of MiB",
                            given.text);
    }
    /* A write beyond the limit on the size of files would end the process. */
    all->most_bytes =
        getrlimit(RLIMIT_FSIZE, &limit) == 0 ? MIN(mib, limit.rlim_cur >> 20) << 20 : mib << 20;
    return 0;
}

/* Takes up the order in the file @name, if that is an unfinished bundle, or else removes it. */
static int resume(void *replica, const char *name)
{
    rguard_replica *rep = replica;
    struct rguard_bundle_record record;
    char path[PATH_MAX], own[PATH_MAX];
    if (fnmatch(RGUARD_PATTERN_DRAFT, name, FNM_EXTMATCH) != 0) {
        return 0;
    }
    snprintf(path, sizeof path, "%s/%s", rep->bundles->drafts, name);
    if (rguard__bundle_record(path, &record) != 0 ||
        strcmp(path, draft_path(rep, record.index, own)) != 0 || enqueue(rep, &record) != 0) {
        rguard__bundle_unlink(path);
        (void)unlink(path);
    } else {
        keep_order(rep, &record);
    }
    return 0;
}

/* Returns the last entry of the bundle for a @crash outside an apply. That of a fault on another thread is
 * the one that was being applied. If nobody knows how far the engine has got, it has the whole log. */
static uint64_t end_of(const rguard_replica *rep, const struct rguard__crash *crash)
{
    const enum rguard__task task = rguard__callback_task(crash->callback);
    const uint64_t last = rguard_wal_last_index(rep->node.wal);
    if (crash->subject != 0 && (task == RGUARD__TASK_SAVE || task == RGUARD__TASK_ENTRY ||
                                (task == RGUARD__TASK_LOAD && crash->subject <= last))) {
        return crash->subject;
    }
    return (crash->flags & RGUARD__CRASH_BESIDE_ENTRY) != 0 ? crash->v.index : last;
}

/* Orders the bundle for the fault that has ended the last process image. */
static void note_crash(rguard_replica *rep)
{
    struct rguard__crash crash;
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/" RGUARD_FILE_CRASH, rep->bundles->drafts);
    if (rguard__crash_load(path, &crash) != 0) {
        return;
    }
    if ((crash.flags & RGUARD__CRASH_IN_ENTRY) != 0) {
        rguard__bundle_note(rep, &crash.v);
    } else if ((crash.flags & RGUARD__CRASH_FAULT) != 0 &&
               rguard__does(&rep->node, RGUARD_COUNTS_ALL_FAULTS)) {
        note(rep,
             (struct rguard_bundle_record){
                 .index = end_of(rep, &crash), .callback = (uint8_t)crash.callback, .v = crash.v});
    }
}

/* A snapshot whose load has crashed may be removed before the bundle is begun. */
static void hold_unloadable(rguard_replica *rep)
{
    struct found base;
    for (struct order *o = rep->bundles->orders; o != NULL; o = o->next) {
        const struct rguard_bundle_record *r = &o->out.record;
        if (rguard__callback_task(r->callback) == RGUARD__TASK_LOAD && rep->node.wal != NULL &&
            choose_base(rep, r, &base) && base.index == r->index) {
            rescue(o);
        }
    }
}

int rguard__bundles_open(rguard_replica *rep, char *errmsg, size_t cap)
{
    char path[PATH_MAX];
    struct rguard_bundles *all = rep->bundles = calloc(1, sizeof *all);
    if (all == NULL) {
        return rguard__fail(errmsg, cap, -ENOMEM, "out of memory");
    }
    all->share = rguard__shared_bundles(&rep->node, &all->own);
    /* The folders of a host may be links, so neither path follows from the other. */
    if ((all->drafts = realpath(rep->node.opt.dir, NULL)) == NULL ||
        (all->dir = realpath(rguard__top_dir(&rep->node, path), NULL)) == NULL) {
        return rguard__fail(errmsg, cap, -errno, "%s: %s", rep->node.opt.dir,
                            rguard_strerror(-errno));
    }
    const int rv = take_bound(all, errmsg, cap);
    if (rv == 0) {
        all->noted = UINT64_MAX;
        all->any = rguard__bundles_exist(all->dir);
        (void)rep->node.disk->ops->list(rep->node.disk, resume, rep);
        note_crash(rep);
        hold_unloadable(rep);
    }
    return rv;
}

void rguard__bundles_free(rguard_replica *rep)
{
    struct rguard_bundles *all = rep->bundles;
    if (all == NULL) {
        return;
    }
    RGUARD_ASSERT(!all->busy);
    for (struct order *o; (o = all->orders) != NULL; free(o)) {
        const bool has_grown = o->out.file != NULL;
        all->orders = o->next;
        close_files(o);
        if (has_grown) {
            keep_order(rep, &o->out.record);
        }
        free(o->slice);
    }
    end_turn(rep);
    announce_needs(all, 0);
    free(all->drafts);
    free(all->dir);
    free(all);
}
