/* SPDX-License-Identifier: Apache-2.0 */
/* Takes a backup. A backup holds the newest snapshot of its source (backup_source.h), and the entries
 * after it. On request it begins at an older snapshot. */
#include "raftlog/storage/archive.h"
#include "raftlog/storage/backup_series.h"
#include "raftlog/storage/backup_source.h"
#include "raftlog/storage/group.h"
#include "raftlog/storage/repair.h"
#include "raftlog/storage/snapshot.h"
#include "wal/disk/data_dir.h"
#include "wal/disk/disk.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* This is a backup that is being taken. */
struct saving
{
    struct rguard_source from;
    struct raft_snapshot *snapshot; /* This is NULL if the log begins at index 1 and needs none. */
    struct rguard_snapshot_reader reader;
    struct rguard_backup_info info;
    struct rguard_saving_options how;
    bool is_cut_off, is_unconfirmed;
    uint64_t voters[RGUARD_MAX_MEMBERS];
};

static void saving_close(struct saving *s)
{
    rguard__reader_close(&s->reader);
    rguard__snapshot_free(s->snapshot);
    rguard__source_close(&s->from);
}

/* Makes the backup begin at the chosen snapshot. If that came from the leader and has not
 * replaced the log yet, the log is left out. */
static void begin_at_snapshot(struct saving *s)
{
    struct rguard_backup_info *i = &s->info;
    i->snapshot_index = s->snapshot->index;
    i->snapshot_term = s->snapshot->term;
    i->snapshot_bytes = rguard__snapshot_bytes(s->snapshot);
    if (i->last_index <= i->snapshot_index ||
        (i->snapshot_index > s->from.base &&
         !rguard__source_continues(&s->from, i->snapshot_index, i->snapshot_term))) {
        i->last_index = i->snapshot_index;
        i->last_term = i->snapshot_term;
    }
}

static int fail_as_removed(const char *dir, char *errmsg, size_t cap)
{
    return rguard__fail(errmsg, cap, -ESTALE,
                        "%s: the node has removed the snapshot that was being read, as it does "
                        "when its disk is full or its state is replaced; take the backup again",
                        dir);
}

/* Goes back to the newest snapshot whose verdict allows @use, or to the empty state. Returns false, and changes
 * nothing, if the log does not reach back so far. */
static bool go_back(struct saving *s, enum rguard_snapshot_use use)
{
    const struct rguard_source *from = &s->from;
    struct raft_snapshot *fit = s->snapshot;
    while (fit != NULL && !rguard__snap_allows(rguard__source_verdict(from, fit->index), use)) {
        const uint64_t index = fit->index;
        rguard__snapshot_free(fit != s->snapshot ? fit : NULL);
        fit = rguard__snapshot_before(from->disk, &from->member, index, true);
    }
    if (fit == s->snapshot) {
        return true;
    }
    const bool reaches = (fit != NULL ? fit->index : 0) >= from->base;
    rguard__snapshot_free(reaches ? s->snapshot : fit);
    s->snapshot = reaches ? fit : s->snapshot;
    return reaches;
}

/* Goes back to a snapshot with which a backup may begin. Returns NULL, or what is wrong with the newest one. */
static const char *go_to_usable(struct saving *s)
{
    if (go_back(s, RGUARD_USE_BACKUP)) {
        return NULL;
    }
    /* Such a member takes few snapshots, so a series would begin with its state, and give that to all. */
    if (rguard__marker_in(s->from.dir, RGUARD_MARKER_CONTRADICTED) != 0) {
        return "has a state that the majority contradicts";
    }
    return go_back(s, RGUARD_USE_LAST_BACKUP) ? NULL
                                              : "loads with another digest than it was saved with";
}

static bool log_continues(const struct saving *s, const struct raft_snapshot *snapshot)
{
    return rguard__source_continues(&s->from, snapshot->index, snapshot->term);
}

/* Goes back for as long as the log leads from an older sound state to the chosen snapshot. */
static void go_to_oldest(struct saving *s)
{
    const struct rguard_source *from = &s->from;
    for (bool fits = true; fits && s->snapshot != NULL && log_continues(s, s->snapshot);) {
        struct raft_snapshot *older =
            from->base != 0
                ? rguard__snapshot_before(from->disk, &from->member, s->snapshot->index, true)
                : NULL;
        fits = from->base == 0 ||
               (older != NULL && log_continues(s, older) &&
                rguard__snap_allows(rguard__source_verdict(from, older->index), RGUARD_USE_BACKUP));
        rguard__snapshot_free(fits ? s->snapshot : older);
        s->snapshot = fits ? older : s->snapshot;
    }
}

static void find_voters(struct saving *s)
{
    struct raft_configuration members;
    (void)rguard__last_members(&(struct rguard_node){.disk = s->from.disk}, s->from.wal, &members);
    for (unsigned i = 0, n = 0; i < members.n && n < RGUARD_MAX_MEMBERS; i++) {
        if (members.servers[i].role == RAFT_VOTER) {
            s->voters[n++] = members.servers[i].id;
        }
    }
    raft_configuration_close(&members);
}

/* Opens the log in @dir, and the snapshot for @how, which it first reads whole if it @verifies. Close @s even after an
 * error. */
static int saving_open(struct saving *s, const char *dir, struct rguard_saving_options how,
                       bool verifies, char *errmsg, size_t cap)
{
    const struct rguard_source *from = &s->from;
    struct rguard_snapshot_note note;
    *s = (struct saving){.how = how};
    int rv = rguard__source_open(&s->from, dir, errmsg, cap);
    if (rv != 0) {
        return rv;
    }
    s->info.cluster = from->member.cluster;
    s->info.node = from->node;
    s->info.last_index = from->last;
    s->info.last_term = rguard__source_term(from, from->last);
    rv = rguard__snapshot_find(from->disk, &from->member, verifies ? 0 : UINT64_MAX, &s->snapshot,
                               &note);
    if (note.why != 0 && rguard__source_has_lost(from, note.bad)) {
        return fail_as_removed(dir, errmsg, cap);
    }
    if (note.why != 0) {
        s->info.damaged_snapshot = strtoull(note.bad + strlen(RGUARD_PREFIX_SNAPSHOT), NULL, 10);
    }
    const char *flaw = go_to_usable(s);
    if (flaw != NULL) {
        return rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                            "%s: its snapshot at %llu %s; back up another member", dir,
                            s->snapshot->index, flaw);
    }
    if (how.is_stopped) {
        find_voters(s);
    }
    if (how.start == RGUARD_FROM_OLDEST) {
        go_to_oldest(s);
    }
    if (s->snapshot != NULL) {
        rv = rguard__reader_open(&s->reader, from->disk, s->snapshot->index, s->snapshot->term);
    }
    if (s->snapshot != NULL && rv == 0) {
        rguard__reader_read_ahead(&s->reader);
        begin_at_snapshot(s);
        s->is_unconfirmed = !rguard__snap_allows(rguard__source_verdict(from, s->snapshot->index),
                                                 RGUARD_USE_BACKUP);
    }
    const unsigned long long rejected =
        s->info.last_index > s->info.snapshot_index
            ? rguard__rejected_in(&from->rejections, s->info.snapshot_index)
            : 0;
    if (rejected != 0) {
        return rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                            "%s: its snapshot contains entry %llu, which has been rejected since; "
                            "back up another member",
                            dir, rejected);
    }
    if (s->info.snapshot_index >= from->base) {
        return 0;
    }
    if (rv == -ENOMEM) {
        return rguard__fail(errmsg, cap, rv, "%s: no memory for its snapshot", dir);
    }
    return rguard__fail(errmsg, cap, RGUARD_ECORRUPT,
                        "%s: the snapshot that its log needs is damaged or missing", dir);
}

static int copy_all(void *saving, FILE *file)
{
    struct saving *s = saving;
    struct rguard_backup b = {.observer = s->how.observer,
                              .is_stopped = s->how.is_stopped,
                              .is_cut_off = s->is_cut_off,
                              .is_unconfirmed = s->is_unconfirmed,
                              .mitigations = s->from.mitigations,
                              .reading = s->from.reading,
                              .verb = "saved",
                              .total = rguard__source_bytes(&s->from, &s->info),
                              .file = file,
                              .info = s->info,
                              .form = s->reader.head.form,
                              .recorded = s->reader.head.recorded};
    memcpy(b.voters, s->voters, sizeof b.voters);
    rguard_stream state = {.read = rguard__reader_read, .user = &s->reader};
    int rv = RGUARD_FP_NEGERR("raftlog/backup", "a directory is held, and nothing copied yet");
    if (rv == 0) {
        rv = rguard__backup_put_head(&b, &state);
    }
    return rv != 0 ? rv : rguard__source_put_entries(&s->from, &b);
}

const char *rguard__backup_flaw(bool is_cut_off, bool is_unconfirmed)
{
    if (is_unconfirmed) {
        return is_cut_off
                   ? "its node had no contact with a quorum, and no peer had confirmed its snapshot"
                   : "no peer had confirmed its snapshot, so its state may be wrong";
    }
    return is_cut_off ? "its node had no contact with a quorum, so the newest writes may be missing"
                      : NULL;
}

int rguard_backup_save(const char *dir, const char *file, struct rguard_backup_info *info,
                       char *errmsg, size_t errmsg_cap)
{
    const struct rguard_saving_options how = {.start = RGUARD_FROM_NEWEST};
    return rguard__backup_save(dir, file, how, info, errmsg, errmsg_cap);
}

int rguard_backup_save_oldest(const char *dir, const char *file, struct rguard_backup_info *info,
                              char *errmsg, size_t errmsg_cap)
{
    const struct rguard_saving_options how = {.start = RGUARD_FROM_OLDEST};
    return rguard__backup_save(dir, file, how, info, errmsg, errmsg_cap);
}

static int save(const char *dir, const char *file, struct rguard_saving_options how, bool verifies,
                struct rguard_backup_info *info, char *errmsg, size_t errmsg_cap)
{
    struct saving s;
    const struct rguard_contact contact = rguard__source_contact(dir);
    int rv = saving_open(&s, dir, how, verifies, errmsg, errmsg_cap);
    for (int i = 1; i < RGUARD_SOURCE_ATTEMPTS && rv != 0 && rv != RGUARD_EREFUSED; i++) {
        saving_close(&s);
        rv = saving_open(&s, dir, how, verifies, errmsg, errmsg_cap);
    }
    if (rv != 0) {
        saving_close(&s);
        return rv;
    }
    s.info.taken_at = contact.at;
    s.is_cut_off = contact.runs && !contact.is_current;
    const struct rguard_backup_filler filler = {.fill = copy_all, .user = &s};
    rv = rguard__backup_store(file, &how, &filler);
    char snapshot[64];
    rguard__snapshot_name(snapshot, s.info.snapshot_index, s.info.snapshot_term);
    const bool is_lost =
        rv == RGUARD_ECORRUPT && s.reader.links.n > 0 && rguard__source_has_lost(&s.from, snapshot);
    saving_close(&s);
    if (is_lost) {
        return fail_as_removed(dir, errmsg, errmsg_cap);
    }
    if (rv != 0) {
        return rguard__fail(errmsg, errmsg_cap, rv, "%s: not written: %s", file,
                            rguard_strerror(rv));
    }
    rguard__backup_copy_info(s.info, info);
    const char *flaw = rguard__backup_flaw(s.is_cut_off, s.is_unconfirmed);
    return flaw == NULL
               ? 0
               : rguard__fail(errmsg, errmsg_cap, -ENODATA,
                              "%s: is written, but %s; back up another member", file, flaw);
}

int rguard__backup_save(const char *dir, const char *file, struct rguard_saving_options how,
                        struct rguard_backup_info *info, char *errmsg, size_t errmsg_cap)
{
    if (how.stream == NULL && eaccess(file, F_OK) == 0) {
        return rguard__fail(errmsg, errmsg_cap, -EEXIST, "%s: exists, and is left alone", file);
    }
    if (how.is_stopped && rguard__member_runs(dir, rguard__wal_is_locked)) {
        return rguard__fail(errmsg, errmsg_cap, RGUARD_ELOCKED,
                            "%s: its node still runs, and may acknowledge further writes", dir);
    }
    /* Such a member's vote does not count as usual either (node/vote_floor.h). */
    if (how.is_stopped && rguard__marker_in(dir, RGUARD_MARKER_TORN) != 0) {
        return rguard__fail(errmsg, errmsg_cap, RGUARD_EREFUSED,
                            "%s: this member may have lost its last writes in a crash", dir);
    }
    /* The copy verifies the snapshot too. But a stream cannot begin again with an older one. */
    const int rv = save(dir, file, how, how.stream != NULL, info, errmsg, errmsg_cap);
    const bool may_be_snapshot = rv == RGUARD_ECORRUPT || rv == -EIO;
    return may_be_snapshot && how.stream == NULL
               ? save(dir, file, how, true, info, errmsg, errmsg_cap)
               : rv;
}

/* ---- exporting a bundle ---------------------------------------------------------------------- */

struct copy
{
    const struct rguard_series *from;
    struct rguard_backup out;
    char why[2 * PATH_MAX]; /* This says why the copy has failed. */
    int status;             /* This is the first error of a write, or 0. */
};

static int export_state(void *copy, const struct rguard_backup *b, rguard_stream *in)
{
    struct copy *e = copy;
    (void)b;
    int rv = rguard__backup_put_record(&e->out);
    rv = rv != 0 ? rv : rguard__backup_put_head(&e->out, in);
    e->status = in->status == 0 ? rv : 0;
    return rv;
}

static int export_entry(void *copy, const struct rguard_wal_record *entry)
{
    struct copy *e = copy;
    return e->status = rguard__backup_put_entry(&e->out, entry);
}

static int export_all(void *copy, FILE *file)
{
    struct copy *e = copy;
    const struct rguard_backup_sink sink = {e, export_state, export_entry};
    e->out.file = file;
    return rguard__series_read(e->from, &sink, NULL, e->why, sizeof e->why);
}

int rguard__bundle_export(const struct rguard_series *s, const char *file, struct rguard_backup *b,
                          char *errmsg, size_t errmsg_cap)
{
    struct copy e = {.from = s, .out = s->whole};
    e.out.verb = "saved";
    e.out.crc = 0;
    if (eaccess(file, F_OK) == 0) {
        return rguard__fail(errmsg, errmsg_cap, -EEXIST, "%s: exists, and is left alone", file);
    }
    b->is_bundle = true;
    const struct rguard_backup_filler filler = {.fill = export_all, .user = &e};
    const int rv = rguard__backup_write(file, &filler, b);
    if (rv != 0 && e.status == 0 && e.why[0] != '\0') {
        return rguard__fail(errmsg, errmsg_cap, rv, "%s", e.why);
    }
    return rv == 0 ? 0
                   : rguard__fail(errmsg, errmsg_cap, rv, "%s: not written: %s", file,
                                  rguard_strerror(rv));
}

/* ---- what backups and bundles share ---------------------------------------------------------- */

char *rguard__command_text(struct iovec bytes)
{
    const uint8_t *from = bytes.iov_base;
    char *text = calloc(bytes.iov_len + 1, 4);
    for (size_t i = 0, at = 0; text != NULL && i < bytes.iov_len; i++) {
        if (from[i] >= ' ' && from[i] <= '~' && from[i] != '\\') {
            text[at++] = (char)from[i];
        } else {
            at += (size_t)sprintf(text + at, "\\x%02x", from[i]);
        }
    }
    return text;
}

void rguard__backup_copy_info(struct rguard_backup_info info, struct rguard_backup_info *out)
{
    if (out != NULL) {
        info.size = out->size;
        memcpy(out, &info, info.size < sizeof info ? info.size : sizeof info);
    }
}

int rguard_backup_check(const char *file, struct rguard_backup_info *info, char *errmsg,
                        size_t errmsg_cap)
{
    struct rguard_backup b = {.is_bundle = false};
    int rv = rguard__backup_read_any(&b, file, NULL, errmsg, errmsg_cap);
    if (rv == 0) {
        rguard__backup_copy_info(b.info, info);
    }
    return rv;
}
