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
#include "raftlog/replay/bundle.h"

#include "guard/support/environment.h"
#include "guard/support/testing.h"
#include "guard/support/words.h"
#include "raftlog/libraft/libraft.h"
#include "raftlog/multiraft/admit.h"
#include "raftlog/replay/bundle_writer.h"
#include "wal/disk/data_dir.h"

#include <raftguard/failpoint.h>

#include <ctype.h>
#include <dirent.h>
#include <errno.h>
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

/* ---- reports --------------------------------------------------------------------------------- */

bool rguard__last_bundle(const struct rguard_bundles *all, char *path)
{
    uint64_t last = 0;
    DIR *dir = all != NULL ? opendir(all->dir) : NULL;
    if (dir == NULL) {
        return false;
    }
    for (const struct dirent *e; (e = readdir(dir)) != NULL;) {
        const char *dash = strrchr(e->d_name, '-');
        const uint64_t index = dash != NULL ? strtoull(dash + 1, NULL, 10) : 0;
        if (index > last &&
            strcmp(strrchr(rguard__bundle_final_path(all, index, path), '/') + 1, e->d_name) == 0) {
            last = index;
        }
    }
    closedir(dir);
    rguard__bundle_final_path(all, last, path);
    return last != 0;
}

static void say_none(const struct rguard_bundles *all, uint64_t index, int error)
{
    char why[128];
    struct rguard_text t = {why, sizeof why, 0};
    if (error == -EFBIG) {
        rguard__text_add(&t, "it would exceed %" PRIu64 " MiB (RGUARD_BUNDLE_MIB)",
                         all->most_bytes >> 20);
    } else {
        rguard__text_add(&t, "%s",
                         error == -ENOSPC        ? "the disk has too little space to spare"
                         : error == RGUARD_EBUSY ? "too many others are unfinished"
                         : error == -ESTALE      ? "the log does not have its entries"
                                                 : rguard_strerror(error));
    }
    rguard__say(all->node, RGUARD_LOG_WARN,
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

static void say_made(const struct rguard_bundles *all, const struct rguard_bundle_order *o)
{
    const uint64_t index = o->out.record.index;
    char path[PATH_MAX], command[2 * PATH_MAX], members[RGUARD_EVENT_BYTES + 1];
    struct rguard_text t = {command, sizeof command, 0}, json = {members, sizeof members, 0};
    rguard__text_add(&t, "RGUARD_REPLAY=");
    add_word(&t, rguard__bundle_final_path(all, index, path));
    rguard__text_add(&t, " ");
    add_word(&t, program_invocation_name);
    rguard__say_as(all->node, "bundle", RGUARD_LOG_WARN,
                   "the violation at entry %" PRIu64
                   " has left a bundle; to replay it: %s ARGUMENTS",
                   index, command);
    rguard__text_add(&json, "\"index\":%" PRIu64 ",\"bytes\":%" PRIu64 ",\"file\":", index,
                     o->out.done);
    rguard__text_quote(&json, path);
    rguard__text_add(&json, ",\"command\":");
    rguard__text_quote(&json, command);
    rguard__event(all->node, "bundle", "%s", members);
}

/* ---- ordering -------------------------------------------------------------------------------- */

/* Adds an order for @record to the end of the list, unless it has one for that entry. */
static int enqueue(struct rguard_bundles *all, const struct rguard_bundle_record *record)
{
    struct rguard_bundle_order **end = &all->orders;
    unsigned n = 0;
    for (; *end != NULL; end = &(*end)->next, n++) {
        if ((*end)->out.record.index == record->index) {
            return -EEXIST;
        }
    }
    if (n == RGUARD_MOST_BUNDLES || (*end = malloc(sizeof **end)) == NULL) {
        return n == RGUARD_MOST_BUNDLES ? RGUARD_EBUSY : -ENOMEM;
    }
    **end = (struct rguard_bundle_order){.all = all, .out = {.is_bundle = true, .record = *record}};
    return 0;
}

/* Cuts the unfinished file for @record down to that record, or creates it so. After an error the
 * order holds for this process image only. */
static void keep_order(const struct rguard_bundles *all, const struct rguard_bundle_record *record)
{
    struct rguard_backup b = {.record = *record};
    char path[PATH_MAX];
    rguard__bundle_unlink(rguard__bundle_draft_path(all, record->index, path));
    (void)rguard__bundle_open_draft(all, &b);
    if (b.file != NULL) {
        fclose(b.file);
    }
}

static void note(struct rguard_bundles *all, struct rguard_bundle_record record)
{
    char path[PATH_MAX];
    const uint64_t index = record.index;
    if (all == NULL || index == all->noted ||
        eaccess(rguard__bundle_final_path(all, index, path), F_OK) == 0) {
        return;
    }
    all->noted = index;
    record.group = all->node->opt.group;
    const int rv = index == 0 ? -ESTALE : all->most_bytes == 0 ? -EFBIG : enqueue(all, &record);
    if (rv != 0 && rv != -EEXIST) {
        say_none(all, index, rv);
    }
    if (rv == 0) {
        keep_order(all, &record);
    }
}

void rguard__bundle_note(struct rguard_bundles *all, const struct rguard_violation *v)
{
    note(all, (struct rguard_bundle_record){
                  .index = v->index, .term = v->term, .in_apply = true, .v = *v});
}

void rguard__bundle_note_between(struct rguard_bundles *all, const struct rguard_violation *v)
{
    if (all != NULL) {
        note(all, (struct rguard_bundle_record){.index = rguard__state_index(all->apply), .v = *v});
    }
}

void rguard__bundle_note_error(struct rguard_bundles *all, const struct rguard_command *c,
                               int error)
{
    note(all, (struct rguard_bundle_record){.index = c->index,
                                            .term = c->term,
                                            .in_apply = true,
                                            .error = error,
                                            .v = {.term = c->term, .index = c->index}});
}

void rguard__bundle_note_child(struct rguard_bundles *all, int signo)
{
    if (all == NULL) {
        return;
    }
    note(all, (struct rguard_bundle_record){
                  .index = all->apply->view.index,
                  .callback = RGUARD__CALLBACK_SNAPSHOT,
                  .v = {.kind = RGUARD_V_SIGNAL, .class_ = RGUARD_CLASS_FATAL, .signo = signo}});
}

bool rguard__bundle_is_owed(const struct rguard_bundles *all)
{
    return all != NULL && all->orders != NULL;
}

/* ---- on the loop ----------------------------------------------------------------------------- */

/* Sets *@base to the newest snapshot before the end of the bundle for @r, or to index 0 if the log
 * begins at 1. A snapshot at its very end is the last resort for a violation between applies,
 * and the first choice for one in its load. Returns false if the log reaches back to none. */
static bool choose_base(const struct rguard_bundles *all, const struct rguard_bundle_record *r,
                        struct found *base)
{
    const uint64_t first = rguard__log_begins(all->node);
    struct listing l;
    bool at_end = false;
    const bool in_load = rguard__callback_task(r->callback) == RGUARD__TASK_LOAD;
    *base = (struct found){.index = 0};
    (void)rguard__snapshots_list(all->node->disk, &l);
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
static int find_entry(const struct rguard_bundles *all, uint64_t index, struct rguard_wal_record *e)
{
    const struct raft_entry *m =
        rguard__has_started(all->node) ? rguard__log_entry(all->raft, index) : NULL;
    if (m != NULL && !rguard__is_evicted(m) && rguard__entries_intact(m, 1)) {
        *e = (struct rguard_wal_record){.index = index,
                                        .term = m->term,
                                        .type = m->type,
                                        .len = (uint32_t)m->buf.len,
                                        .data = m->buf.base};
        return 0;
    }
    const int rv = rguard_wal_stat(all->node->wal, index, e);
    e->data = NULL;
    return rv == -ENOENT ? -ESTALE : rv;
}

/* Fills the empty slice with about so many @bytes of the next entries. */
static int collect(struct rguard_bundle_order *o, size_t bytes)
{
    struct rguard_bundles *all = o->all;
    struct rguard_wal_record e;
    for (size_t cap = 0; o->used < bytes && o->collected < o->out.info.last_index;) {
        int rv = find_entry(all, ++o->collected, &e);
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
        } else if ((rv = rguard_wal_read(all->node->wal, e.index, &e, data, e.len)) != 0) {
            return rv;
        }
        const bool guilty = o->out.record.in_apply && e.index == o->out.record.index;
        if (e.type == RAFT_COMMAND && !guilty && rguard__is_rejected(all->apply, e.index)) {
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
static void end_turn(const struct rguard_bundles *all)
{
    if (all->share->writer == all) {
        all->share->writer = NULL;
    }
}

static bool is_planned(const struct rguard_bundle_order *o)
{
    return o->out.info.last_index != 0;
}

/* Decides what the bundle holds. Returns -EAGAIN while the log may yet get its last entry, or this
 * node may not know all rejections, which it is sure of once that entry is committed. With @now it
 * does not wait for that. */
static int plan(struct rguard_bundle_order *o, bool now)
{
    const struct rguard_bundles *all = o->all;
    const struct rguard_bundle_record *r = &o->out.record;
    const bool committed =
        rguard__has_started(all->node) && rguard__committed(all->raft) >= r->index;
    struct found base;
    if (!choose_base(all, r, &base)) {
        return -ESTALE;
    }
    struct rguard_wal_record last = {.term = base.term};
    const bool has = base.index == r->index || (find_entry(all, r->index, &last) == 0 &&
                                                (r->term == 0 || r->term == last.term));
    if (!has || !(committed || now)) {
        return committed ? -ESTALE : -EAGAIN;
    }
    o->out.info = (struct rguard_backup_info){.cluster = all->node->member.cluster,
                                              .node = all->node->opt.id,
                                              .taken_at = (uint64_t)time(NULL),
                                              .snapshot_index = base.index,
                                              .snapshot_term = base.term,
                                              .last_index = r->index,
                                              .last_term = last.term};
    o->collected = base.index;
    o->expected = all->storage->compaction.bytes;
    o->others = others_need(all);
    return 0;
}

/* Takes hold of what the order @o, which has not begun, needs, because a snapshot from a peer is
 * about to replace the log and the older snapshots. Entries beyond RESCUE_BYTES are lost. */
static void rescue(struct rguard_bundle_order *o)
{
    if (plan(o, true) == 0) {
        o->status = rguard__bundle_open_snapshot(o);
        o->status = o->status != 0 ? o->status : collect(o, RESCUE_BYTES);
    }
}

void rguard__bundles_retain(struct rguard_bundles *all, struct rguard_put *put)
{
    struct found base;
    for (struct rguard_bundle_order *o = all != NULL ? all->orders : NULL; o != NULL; o = o->next) {
        if (put->installs && !(all->busy && o == all->orders) && !is_planned(o)) {
            rescue(o);
        }
        if (!put->installs && choose_base(all, &o->out.record, &base)) {
            put->retained =
                put->retained != 0 ? MIN(put->retained, base.index + 1) : base.index + 1;
        }
    }
}

/* Reports the outcome of the first order, and removes it from the list. */
static void conclude(struct rguard_bundles *all)
{
    struct rguard_bundle_order *o = all->orders;
    RGUARD_ASSERT(o->finished && o->out.file == NULL);
    if (o->status == 0) {
        all->any = true;
        say_made(all, o);
    } else {
        say_none(all, o->out.record.index, o->status);
    }
    end_turn(all);
    all->orders = o->next;
    free(o->slice);
    free(o);
}

static void next_part(void *order)
{
    struct rguard_bundle_order *o = order;
    struct rguard_bundles *all = o->all;
    all->busy = false;
    if (o->finished) {
        conclude(all);
    } else if (rguard__may(all->node, RGUARD_MAY_BEGIN)) {
        o->status = o->status != 0 || o->used > 0 ? o->status : collect(o, SLICE_BYTES);
        all->busy =
            all->node->net->work(all->node->channel, rguard__bundle_work, next_part, o) == 0;
    }
}

void rguard__bundles_finish(struct rguard_bundles *all)
{
    while (rguard__bundle_is_owed(all) && !all->busy) {
        struct rguard_bundle_order *o = all->orders;
        o->status = is_planned(o) ? o->status : plan(o, true);
        if (o->status == -EAGAIN) {
            o->status = 0;
            return;
        }
        while (!o->finished) {
            o->status = o->status != 0 || o->used > 0 ? o->status : collect(o, SLICE_BYTES);
            rguard__bundle_work(o);
        }
        conclude(all);
    }
}

static void remove_all(void *bundles)
{
    struct rguard_bundles *all = bundles;
    all->removed = rguard__bundles_trim(all->dir, 0, 0);
}

static void removed_all(void *bundles)
{
    struct rguard_bundles *all = bundles;
    all->busy = false;
    if (all->removed > 0) {
        rguard__say(all->node, RGUARD_LOG_WARN,
                    "little space on the disk: all bundles are removed (%u)", all->removed);
    }
}

/* On a host another group may have made the bundles, so a group also looks when it finds the disk
 * full. */
static bool must_make_room(struct rguard_bundles *all, bool is_full)
{
    const struct rguard_storage *st = all->storage;
    const uint64_t needs = rguard__compaction_needs(st, st->compaction.state_bytes);
    /* The segments of the log are in the needs of every group, and must count only once. */
    announce_needs(all, needs - rguard__compaction_needs(st, 0) + all->node->env.log_budget);
    const bool tight = is_full || (all->any && rguard__disk_space(st) < needs + others_need(all));
    all->any = all->any && !tight;
    return tight && rguard__bundles_exist(all->dir);
}

void rguard__bundles_tick(struct rguard_bundles *all, bool is_full)
{
    if (all == NULL || all->busy || !rguard__may(all->node, RGUARD_MAY_BEGIN) ||
        all->node->wal == NULL) {
        return;
    }
    if (must_make_room(all, is_full)) {
        all->busy = all->node->net->work(all->node->channel, remove_all, removed_all, all) == 0;
        return;
    }
    struct rguard_bundle_order *o = all->orders;
    if (o == NULL || RGUARD_FP_IF("raftlog/bundle", "a bundle that is due waits another tick")) {
        return;
    }
    /* The first tick may fall into the failover, whose syncs must have the disk to themselves. So
     * must a replay that is on its way to the bundle's entry. */
    const uint64_t now = rguard__now(all->node);
    const uint64_t applied = rguard__has_started(all->node) ? rguard__applied(all->raft) : 0;
    if (o->since_ms == 0 || (applied > o->applied && applied + 1 < o->out.record.index)) {
        o->since_ms = now;
        o->applied = applied;
        return;
    }
    if (all->share->writer != NULL && all->share->writer != all) {
        return;
    }
    if (!is_planned(o)) {
        const int rv = plan(o, now - o->since_ms > UINT64_C(2) * all->node->opt.election_ms);
        if (rv == -EAGAIN) {
            return;
        }
        o->status = rv;
    }
    all->share->writer = all;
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
static int resume(void *bundles, const char *name)
{
    struct rguard_bundles *all = bundles;
    struct rguard_bundle_record record;
    char path[PATH_MAX], own[PATH_MAX];
    if (fnmatch(RGUARD_PATTERN_DRAFT, name, FNM_EXTMATCH) != 0) {
        return 0;
    }
    snprintf(path, sizeof path, "%s/%s", all->drafts, name);
    if (rguard__bundle_record(path, &record) != 0 ||
        strcmp(path, rguard__bundle_draft_path(all, record.index, own)) != 0 ||
        enqueue(all, &record) != 0) {
        rguard__bundle_unlink(path);
        (void)unlink(path);
    } else {
        keep_order(all, &record);
    }
    return 0;
}

/* Returns the last entry of the bundle for a @crash outside an apply. That of a fault on another thread is
 * the one that was being applied. If nobody knows how far the engine has got, it has the whole log. */
static uint64_t end_of(const struct rguard_bundles *all, const struct rguard__crash *crash)
{
    const enum rguard__task task = rguard__callback_task(crash->callback);
    const uint64_t last = rguard_wal_last_index(all->node->wal);
    if (crash->subject != 0 && (task == RGUARD__TASK_SAVE || task == RGUARD__TASK_ENTRY ||
                                (task == RGUARD__TASK_LOAD && crash->subject <= last))) {
        return crash->subject;
    }
    return (crash->flags & RGUARD__CRASH_BESIDE_ENTRY) != 0 ? crash->v.index : last;
}

/* Orders the bundle for the fault that has ended the last process image. */
static void note_crash(struct rguard_bundles *all)
{
    struct rguard__crash crash;
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/" RGUARD_FILE_CRASH, all->drafts);
    if (rguard__crash_load(path, &crash) != 0) {
        return;
    }
    /* No entry has led to background work, and a replay runs none. */
    if (crash.callback == RGUARD__CALLBACK_BACKGROUND) {
        return;
    }
    if ((crash.flags & RGUARD__CRASH_IN_ENTRY) != 0) {
        rguard__bundle_note(all, &crash.v);
    } else if ((crash.flags & RGUARD__CRASH_FAULT) != 0 &&
               rguard__host_allows(all->node, RGUARD_COUNTS_ALL_FAULTS)) {
        note(all,
             (struct rguard_bundle_record){
                 .index = end_of(all, &crash), .callback = (uint8_t)crash.callback, .v = crash.v});
    }
}

/* A snapshot whose load has crashed may be removed before the bundle is begun. */
static void hold_unloadable(struct rguard_bundles *all)
{
    struct found base;
    for (struct rguard_bundle_order *o = all->orders; o != NULL; o = o->next) {
        const struct rguard_bundle_record *r = &o->out.record;
        if (rguard__callback_task(r->callback) == RGUARD__TASK_LOAD && all->node->wal != NULL &&
            choose_base(all, r, &base) && base.index == r->index) {
            rescue(o);
        }
    }
}

int rguard__bundles_open(struct rguard_apply *ap, struct rguard_storage *st,
                         struct rguard_bundles **out, char *errmsg, size_t cap)
{
    char path[PATH_MAX];
    struct rguard_bundles *all = *out = calloc(1, sizeof *all);
    if (all == NULL) {
        return rguard__fail(errmsg, cap, -ENOMEM, "out of memory");
    }
    *all = (struct rguard_bundles){.node = ap->node, .raft = ap->raft, .apply = ap, .storage = st};
    all->share = rguard__shared_bundles(all->node, &all->own);
    /* The folders of a host may be links, so neither path follows from the other. */
    if ((all->drafts = realpath(all->node->opt.dir, NULL)) == NULL ||
        (all->dir = realpath(rguard__top_dir(all->node, path), NULL)) == NULL) {
        return rguard__fail(errmsg, cap, -errno, "%s: %s", all->node->opt.dir,
                            rguard_strerror(-errno));
    }
    const int rv = take_bound(all, errmsg, cap);
    if (rv == 0) {
        all->noted = UINT64_MAX;
        all->any = rguard__bundles_exist(all->dir);
        (void)all->node->disk->ops->list(all->node->disk, resume, all);
        note_crash(all);
        hold_unloadable(all);
    }
    return rv;
}

void rguard__bundles_free(struct rguard_bundles *all)
{
    if (all == NULL) {
        return;
    }
    RGUARD_ASSERT(!all->busy);
    for (struct rguard_bundle_order *o; (o = all->orders) != NULL; free(o)) {
        const bool has_grown = o->out.file != NULL;
        all->orders = o->next;
        rguard__bundle_close_files(o);
        if (has_grown) {
            keep_order(all, &o->out.record);
        }
        free(o->slice);
    }
    end_turn(all);
    announce_needs(all, 0);
    free(all->drafts);
    free(all->dir);
    free(all);
}
