/* SPDX-License-Identifier: Apache-2.0 */
/* The host's share of disk repair. The host makes the shared log intact, and so turns its damage
 * into missing entries of single groups. Each group then repairs itself as a lone replica does
 * (replica/recovery/repair.c).
 *
 *     at the start   what is left of a damaged shared log is copied into a new one (a salvage)
 *     while it runs  the scrub finds damage, and compaction copies the log past it
 *
 * Invariant: the host deletes nothing that it gives up. That goes into a folder "quarantine-N". */
#include "guard/support/testing.h"
#include "guard/violation/crash.h"
#include "raftlog/multiraft/admit.h"
#include "raftlog/multiraft/multiraft.h"
#include "raftlog/storage/group.h"
#include "raftlog/storage/snapshot.h"
#include "wal/disk/data_dir.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define COPY_SEGMENT (64u << 10) /* The copy of one group's log has segments of this size. */

static const char *join(char path[PATH_MAX], const char *dir, const char *name)
{
    return snprintf(path, PATH_MAX, "%s/%s", dir, name) < PATH_MAX ? path : "";
}

static int remove_one(const char *path, const struct stat *st, int kind, struct FTW *where)
{
    (void)st, (void)kind, (void)where;
    return remove(path);
}

int rguard__remove_tree(const char *path)
{
    return nftw(path, remove_one, 8, FTW_DEPTH | FTW_PHYS | FTW_MOUNT) == 0 ? 0 : -errno;
}

/* Sets @path to the first unused "quarantine-N" in @dir, and returns N. */
static unsigned next_quarantine(const char *dir, char path[PATH_MAX])
{
    unsigned n = 0;
    do {
        snprintf(path, PATH_MAX, "%s/" RGUARD_PREFIX_QUARANTINE "%u", dir, ++n);
    } while (eaccess(path, F_OK) == 0);
    return n;
}

/* Makes the new folder @path a shared log with the log of group @id in @s, or with all if @id is
 * 0. After an error the folder is gone. */
static int copy_to(const char *path, struct rguard_wal_options options, struct rguard_shared *s,
                   uint64_t id)
{
    rguard_wal *to = NULL;
    if (mkdir(path, 0700) != 0) {
        return -errno;
    }
    options.backend = "sync";
    int rv = rguard_wal_open(path, &options, &to, NULL);
    rv = rv != 0 ? rv : rguard__shared_copy(s, id, to);
    const int closed = rguard_wal_close(to);
    rv = rv != 0 ? rv : closed;
    if (rv != 0) {
        (void)rguard__remove_tree(path);
    }
    return rv;
}

/* ---- the salvage ----------------------------------------------------------------------------- */

/* Each step is durable before the next:
 *
 *     1. the new log is written to tmp-log/
 *     2. log/ is renamed to quarantine-N/
 *     3. tmp-log/ is renamed to log/
 *
 * Invariant: tmp-log/ is complete if there is no log/, and otherwise counts for nothing. */

struct salvage
{
    rguard_host *host;
    struct rguard_shared *left;
    size_t in_doubt;
};

static int expect_group(void *user, uint64_t id)
{
    const struct salvage *v = user;
    const int in_doubt = rguard__shared_expect(v->left, id);
    return in_doubt < 0 ? in_doubt : 0;
}

/* A group's folder is durable before its first record, and goes before its DELETE is written. So
 * the folders tell which of the groups in doubt exist. */
static int settle_groups(struct salvage *v)
{
    const int rv = rguard__host_each_folder(v->host->log_dir, expect_group, v);
    for (uint64_t id = 0; rv == 0 && (id = rguard__shared_drop_deleted(v->left, id)) != 0;) {
        rguard__say(&v->host->node, RGUARD_LOG_WARN,
                    "log: group %" PRIu64 " has no folder, so it counts as deleted", id);
    }
    return rv;
}

/* A group that is in doubt loses its vote floor, which would promise too little. */
static int forget_floor(void *user, uint64_t id)
{
    struct salvage *v = user;
    char dir[PATH_MAX], path[PATH_MAX];
    const int in_doubt = rguard__shared_expect(v->left, id);
    if (in_doubt <= 0) {
        return in_doubt;
    }
    v->in_doubt++;
    snprintf(dir, sizeof dir, "%s/" RGUARD_FOLDER_GROUPS "/%" PRIu64, v->host->opt.dir, id);
    if (unlink(join(path, dir, RGUARD_FILE_VOTE_FLOOR)) != 0) {
        return errno == ENOENT || errno == ENOTDIR ? 0 : -errno;
    }
    return rguard__sync_dir_at(AT_FDCWD, dir);
}

static int rename_durably(const rguard_host *h, const char *from, const char *to)
{
    return rename(from, to) == 0 ? rguard__sync_dir_at(AT_FDCWD, h->opt.dir) : -errno;
}

static int replace_log(struct salvage *v, char aside[PATH_MAX])
{
    rguard_host *h = v->host;
    char fresh[PATH_MAX];
    join(fresh, h->opt.dir, RGUARD_FOLDER_TMP_LOG);
    (void)next_quarantine(h->opt.dir, aside);
    int rv = settle_groups(v);
    rv = rv != 0 ? rv : copy_to(fresh, rguard__log_options(&h->node), v->left, 0);
    rv = rv != 0 ? rv : rguard__host_each_folder(h->log_dir, forget_floor, v);
    rv = rv != 0 ? rv : rguard__sync_dir_at(AT_FDCWD, h->opt.dir);
    if (rv != 0) {
        return rv;
    }
    RGUARD_FP_POINT("raftlog/salvage.copied", "a damaged shared log is copied, and still in place");
    rv = rename_durably(h, h->log_dir, aside);
    if (rv != 0) {
        return rv;
    }
    RGUARD_FP_POINT("raftlog/salvage.moved",
                    "a damaged shared log is moved, and the host has none");
    return rename_durably(h, fresh, h->log_dir);
}

int rguard__host_salvage(rguard_host *h, char *errmsg, size_t cap)
{
    const struct rguard_wal_options options = rguard__log_options(&h->node);
    struct salvage v = {.host = h};
    char aside[PATH_MAX];
    rguard_wal *damaged = NULL;
    int rv = rguard__real_unrepairable(NULL, h->log_dir, &options, &damaged);
    rv = rv != 0 ? rv : rguard__shared_salvage(damaged, &v.left);
    const bool unreadable = rv == -EIO && damaged != NULL;
    rv = rv != 0 ? rv : replace_log(&v, aside);
    rguard__shared_close(v.left);
    (void)rguard_wal_close(damaged);
    if (rv != 0) {
        return rguard__fail(
            errmsg, cap, rv, "%s is damaged, and cannot be salvaged: %s; it is kept%s", h->log_dir,
            rguard_strerror(rv), unreadable ? ". If a segment stays unreadable, move it away" : "");
    }
    rguard__say(&h->node, RGUARD_LOG_WARN,
                "log: salvaged; the damaged one is kept as %s. Groups that may have lost their "
                "last entries or a vote, and are recovering members now: %zu",
                aside, v.in_doubt);
    return 0;
}

int rguard__host_salvage_resume(const rguard_host *h)
{
    char fresh[PATH_MAX];
    if (eaccess(join(fresh, h->opt.dir, RGUARD_FOLDER_TMP_LOG), F_OK) != 0) {
        return 0;
    }
    if (eaccess(h->log_dir, F_OK) == 0) {
        return rguard__remove_tree(fresh);
    }
    return errno == ENOENT ? rename_durably(h, fresh, h->log_dir) : -errno;
}

/* ---- a group's re-sync ----------------------------------------------------------------------- */

int rguard__quarantine_prepare(const struct rguard_node *node)
{
    if (node->opt.host == NULL) {
        return 0;
    }
    struct group *g = node->env.user;
    struct rguard_wal_options options = rguard__log_options(&g->host->node);
    char aside[PATH_MAX];
    options.segment_bytes = COPY_SEGMENT;
    g->quarantine = next_quarantine(g->dir, aside);
    const int rv = copy_to(aside, options, g->host->shared, g->id);
    rguard__host_schedule(g->host); /* Message batches may be waiting for what was flushed. */
    return rv != 0 ? rv : node->disk->ops->sync_dir(node->disk);
}

static int move_snapshots(const struct rguard_node *node, const struct group *g)
{
    struct rguard_disk *d = node->disk;
    struct listing l;
    char name[64], to[PATH_MAX];
    int rv = rguard__snapshots_list(d, &l);
    for (int i = 0; rv == 0 && i < l.n; i++) {
        rguard__snapshot_name(name, l.files[i].index, l.files[i].term);
        snprintf(to, sizeof to, RGUARD_PREFIX_QUARANTINE "%u/%s", g->quarantine, name);
        rv = d->ops->rename(d, name, to);
    }
    snprintf(to, sizeof to, RGUARD_PREFIX_QUARANTINE "%u/", g->quarantine);
    rv = rv != 0 || !l.has_links ? rv : rguard__links_move(d, to);
    snprintf(to, sizeof to, "%s/" RGUARD_PREFIX_QUARANTINE "%u", g->dir, g->quarantine);
    rv = rv != 0 ? rv : rguard__sync_dir_at(AT_FDCWD, to);
    return rv != 0 ? rv : d->ops->sync_dir(d);
}

/* The snapshots go first. A crash then leaves a group that lacks them, and asks again. */
int rguard__group_discard(struct rguard_node *node, bool all)
{
    const struct group *g = node->env.user;
    RGUARD_ASSERT(g->quarantine != 0);
    int rv = all ? move_snapshots(node, g) : 0;
    RGUARD_FP_POINT("raftlog/group_discard",
                    "a group has a copy of its log, and still has the log");
    rv = rv != 0 ? rv : rguard__group_log_give_up(node->wal, all, 0);
    (void)rguard_wal_close(node->wal);
    node->wal = NULL;
    return rv;
}

/* ---- the scrub ------------------------------------------------------------------------------- */

/* A pass reads the shared log, and then the newest snapshot of each open group. The host's
 * heartbeat drives it, so it reaches groups that are quiesced, and leaves them so. */

void rguard__group_scrubs_with(const struct rguard_node *node,
                               bool (*step)(void *user, size_t *budget), const uint64_t *bytes)
{
    struct group *g = node->env.user;
    g->scrub_bytes = bytes;
    g->scrub = step;
}

static void scrub_log(rguard_host *h)
{
    const enum rguard_scrubbed found = rguard__scrub_log(&h->node, &h->scrub);
    if (found == RGUARD_SCRUBBED_UNLINKED) {
        rguard__say(&h->node, RGUARD_LOG_ERROR, "the log's file has been deleted: the host ends");
        rguard__host_handover_send(h);
        rguard__abort_on_purpose();
    } else if (found == RGUARD_SCRUBBED_DELETED) {
        rguard__shared_purge(h->shared, UINT64_MAX);
    } else if (found == RGUARD_SCRUBBED_ALL) {
        h->scrub.rounds++;
        h->scrub_group = rguard__shared_next(h->shared, 0);
    }
    rguard__shared_purge(h->shared, rguard__wal_damage(h->node.wal).last);
}

static void scrub_snapshots(rguard_host *h)
{
    for (size_t budget = RGUARD_SCRUB_STEP_BYTES; h->scrub_group != 0 && budget > 0;) {
        struct group *g = rguard__group_log_owner(h->shared, h->scrub_group);
        if (!takes_events(g) || g->scrub == NULL || g->scrub(g->events.user, &budget)) {
            h->scrub_group = rguard__shared_next(h->shared, h->scrub_group);
        }
    }
}

static void scrub_step(rguard_host *h)
{
    const bool had_left_log = h->scrub_group != 0;
    const uint64_t rounds = h->scrub.rounds;
    rguard__watchdog_extend(&h->node, RGUARD_SCRUB_STEP_MS);
    (had_left_log ? scrub_snapshots : scrub_log)(h);
    rguard__watchdog_pulse(&h->node);
    if (h->scrub_group == 0 && (had_left_log || h->scrub.rounds != rounds)) {
        h->scrub.steps = 0; /* The pass has ended. */
    }
}

void rguard__host_scrub(rguard_host *h)
{
    uint64_t snapshot_bytes = 0;
    FOR_EACH_GROUP (g, h) {
        snapshot_bytes += takes_events(g) && g->scrub != NULL ? *g->scrub_bytes : 0;
        if (takes_events(g) && rguard__wal_damage(g->log).records > 0) {
            rguard__wake(g); /* The group puts the records back at its next tick. */
        }
    }
    /* The reads block the loop, so they are put off while a write lasts from beat to beat. */
    const uint64_t durable = rguard__shared_durable(h->shared);
    const bool slow = durable < h->queued_at_beat;
    h->queued_at_beat = rguard_wal_last_index(h->node.wal);
    if (slow || h->opt.repair != RGUARD_REPAIR_AUTO || RGUARD_TEST_OFF("host_scrub")) {
        return;
    }
    for (uint64_t left = rguard__scrub_steps_due(&h->node, &h->scrub, snapshot_bytes);
         left > 0 && h->scrub.steps > 0; left--) {
        scrub_step(h);
    }
}
