/* SPDX-License-Identifier: Apache-2.0 */
/* Opens one group of a multi-Raft host as if its folder were a lone replica's directory. The other
 * groups' records in the shared log are read, and never changed. */
#include "raftlog/storage/group.h"
#include "wal/disk/data_dir.h"
#include "wal/disk/disk.h"
#include "wal/repair/member.h"
#include "wal/shared/interface.h"

#include <dirent.h>
#include <errno.h>
#include <inttypes.h>
#include <libgen.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* ---- telling a group's folder from a lone replica's directory -------------------------------- */

static bool has(const char *dir, const char *name)
{
    char path[PATH_MAX];
    return snprintf(path, sizeof path, "%s/%s", dir, name) < PATH_MAX && eaccess(path, F_OK) == 0;
}

/* Returns the group id that the file name @name spells, or 0. */
static uint64_t group_of_name(const char *name)
{
    char spelled[24];
    const uint64_t id = strtoull(name, NULL, 10);
    snprintf(spelled, sizeof spelled, "%" PRIu64, id);
    return strcmp(name, spelled) == 0 ? id : 0;
}

static bool is_empty_folder(const char *path)
{
    size_t names = 0;
    DIR *d = opendir(path);
    if (d == NULL) {
        return false;
    }
    while (names <= 2 && readdir(d) != NULL) {
        names++;
    }
    closedir(d);
    return names <= 2;
}

static bool has_log(const char *dir)
{
    return has(dir, RGUARD_FILE_META) || has(dir, RGUARD_FILE_LOCK);
}

/* Works on the name alone, because a restore names a folder that does not exist yet. */
static uint64_t group_of_path(const char *dir, char log_dir[PATH_MAX])
{
    char path[PATH_MAX], parent[PATH_MAX];
    if (snprintf(path, sizeof path, "%s", dir) >= PATH_MAX) {
        return 0;
    }
    const char *groups = dirname(strcpy(parent, path));
    const uint64_t id = group_of_name(basename(path));
    const bool named =
        realpath(groups, path) != NULL &&
        strcmp(strrchr(path, '/'), "/" RGUARD_FOLDER_GROUPS) == 0 &&
        snprintf(log_dir, PATH_MAX, "%s/" RGUARD_FOLDER_LOG, dirname(path)) < PATH_MAX;
    return named && (has_log(log_dir) || is_empty_folder(log_dir)) ? id : 0;
}

uint64_t rguard__group_of_folder(const char *dir, char log_dir[PATH_MAX])
{
    char real[PATH_MAX];
    if (has_log(dir)) {
        return 0;
    }
    const uint64_t id = group_of_path(dir, log_dir);
    return id == 0 && realpath(dir, real) != NULL ? group_of_path(real, log_dir) : id;
}

static int refuse(struct rguard_wal_report *report, int rv, const char *why)
{
    return rguard__fail(report->message, sizeof report->message, rv, "%s", why);
}

/* Sets @id to the group whose folder @dir is, and @log_dir to its host's shared log. Returns
 * RGUARD_NO_GROUP if @dir is no group's folder, and an error if it is that of a whole host. */
static int find_group(const char *dir, uint64_t *id, char log_dir[PATH_MAX],
                      struct rguard_wal_report *report)
{
    *id = rguard__group_of_folder(dir, log_dir);
    if (*id != 0) {
        return 0;
    }
    return has(dir, RGUARD_FOLDER_GROUPS) && has(dir, RGUARD_FOLDER_LOG) && !has_log(dir)
               ? refuse(report, RGUARD_EREFUSED,
                        "this is a multi-Raft host: name one of its folders " RGUARD_FOLDER_GROUPS
                        "/ID")
               : RGUARD_NO_GROUP;
}

/* ---- opening --------------------------------------------------------------------------------- */

/* Makes @report, which describes the shared log, describe the group's log @wal. */
static void describe(const rguard_wal *wal, struct rguard_wal_report *report)
{
    report->first_index = rguard_wal_first_index(wal);
    report->last_index = rguard_wal_last_index(wal);
    report->last_term = rguard__wal_term(wal, report->last_index);
    report->base_index = report->first_index != 0 ? report->first_index - 1 : report->last_index;
    report->base_term = rguard__wal_term(wal, report->base_index);
    rguard_wal_meta_get(wal, &report->term, &report->vote);
}

/* Opens group @id in @shared_log, whose open has returned @rv. It takes ownership of the shared log
 * and of @also. */
static int open_group(int rv, rguard_wal *shared_log, struct rguard_disk *also, uint64_t id,
                      rguard_wal **out, struct rguard_wal_report *report)
{
    bool found = false;
    if (rv == RGUARD_ECORRUPT || rv == RGUARD_ESUSPECT) {
        return refuse(report, rv, "the shared log is damaged: start the host, which salvages it");
    }
    if (rv != 0) {
        return rv;
    }
    report->message[0] = '\0';
    rv = rguard__group_log_open_alone(shared_log, also, id, out, &found);
    if (rv == 0 && !found) {
        (void)rguard_wal_close(*out);
        *out = NULL;
        return refuse(report, RGUARD_EREFUSED, "the host has no such group");
    }
    return rv;
}

bool rguard__member_runs(const char *dir, bool (*test)(const char *log_dir))
{
    struct rguard_wal_report report = {.size = sizeof report};
    char log_dir[PATH_MAX];
    uint64_t id;
    return test(find_group(dir, &id, log_dir, &report) == 0 ? log_dir : dir);
}

/* The snapshots are listed after the log's view is taken. So the newest reaches the log, even if
 * the group has compacted it meanwhile. */
int rguard__member_log_live(const char *dir, rguard_wal **out, struct rguard_disk **disk,
                            struct rguard_wal_report *report)
{
    char log_dir[PATH_MAX];
    uint64_t id;
    int rv = find_group(dir, &id, log_dir, report);
    if (rv != 0) {
        return rv != RGUARD_NO_GROUP
                   ? rv
                   : rguard__wal_open_live(dir, RGUARD_PREFIX_SNAPSHOT, out, disk, report);
    }
    rguard_wal *shared_log = NULL;
    rv = rguard__wal_open_live(log_dir, RGUARD_PREFIX_SNAPSHOT, &shared_log, disk, report);
    if (rv == 0 && (rv = rguard__disk_live(dir, RGUARD_PREFIX_SNAPSHOT, disk)) != 0) {
        (void)rguard_wal_close(shared_log);
        return rv;
    }
    rv = open_group(rv, shared_log, rv == 0 ? *disk : NULL, id, out, report);
    if (rv != 0) {
        return rv;
    }
    describe(*out, report);
    if (rguard__wal_damage(*out).records == 0) {
        return 0;
    }
    (void)rguard_wal_close(*out);
    *out = NULL;
    return refuse(report, RGUARD_ECORRUPT, "this group lacks entries, and is not repaired yet");
}

int rguard__group_follow_snapshot(struct rguard_disk *disk, rguard_wal *wal)
{
    struct rguard_wal_member m = {.size = sizeof m};
    struct rguard_snapshot_note note;
    struct raft_snapshot *s = NULL;
    uint64_t term, vote;
    rguard_wal_member_get(wal, &m);
    if (m.returning == 0 || rguard__snapshot_find(disk, &m, UINT64_MAX, &s, &note) != 0 ||
        s == NULL) {
        rguard__snapshot_free(s);
        return 0;
    }
    rguard_wal_meta_get(wal, &term, &vote);
    int rv = s->term > term ? rguard_wal_meta_set(wal, s->term, 0) : 0;
    rguard__snapshot_free(s);
    m.cluster = m.cluster != 0 ? m.cluster : note.cluster;
    return rv != 0 ? rv : rguard_wal_member_set(wal, &m);
}

/* Makes @wal a log without missing entries that continues from the newest snapshot in @dir. */
static int keep_what_is_whole(const char *dir, rguard_wal *wal)
{
    struct rguard_wal_member m = {.size = sizeof m};
    struct rguard_snapshot_note note;
    struct raft_snapshot *s = NULL;
    struct rguard_disk *disk;
    int rv = rguard__disk_folder(dir, &disk);
    if (rv != 0) {
        return rv;
    }
    rv = rguard__group_follow_snapshot(disk, wal);
    rguard_wal_member_get(wal, &m);
    (void)rguard__snapshot_newest(disk, &m, &s, &note); /* The caller reports a damaged one. */
    disk->ops->destroy(disk);
    const uint64_t covered = s != NULL ? s->index : 0;
    if (rv == 0 && rguard__wal_damage(wal).last > covered) {
        rv = rguard__group_log_give_up(wal, false, covered);
    }
    if (rv == 0 && s != NULL && rguard__wal_damage(wal).records > 0) {
        rv = rguard_wal_cover(wal, s->index, s->term);
    }
    if (rv == 0 && s != NULL && m.returning != 0 && rguard__wal_term(wal, s->index) != s->term) {
        rv = rguard_wal_reset(wal, s->index, s->term);
    }
    rguard__snapshot_free(s);
    return rv;
}

static int open_shared(const char *log_dir, struct rguard_wal_options options, rguard_wal **out,
                       struct rguard_wal_report *report)
{
    options.size = sizeof options;
    options.backend = "sync";
    options.max_record_bytes = RGUARD_LARGEST_ENTRY;
    return rguard_wal_open(log_dir, &options, out, report);
}

int rguard__group_log_survivor(const char *dir, bool look, rguard_wal **out,
                               struct rguard_wal_report *report)
{
    char log_dir[PATH_MAX];
    uint64_t id;
    int rv = find_group(dir, &id, log_dir, report);
    if (rv != 0) {
        return rv;
    }
    rguard_wal *shared_log = NULL;
    rv = open_shared(log_dir, (struct rguard_wal_options){.read_only = look}, &shared_log, report);
    rv = open_group(rv, shared_log, NULL, id, out, report);
    if (rv != 0) {
        return rv;
    }
    rv = keep_what_is_whole(dir, *out);
    describe(*out, report);
    if (rv != 0) {
        (void)rguard_wal_close(*out);
        *out = NULL;
    }
    return rv;
}

/* ---- restoring ------------------------------------------------------------------------------- */

/* Deletes the log of group @id if a restore has left it unfinished. Returns -EEXIST if the group
 * has any other. */
static int delete_unfinished(struct rguard_shared *s, uint64_t id)
{
    struct rguard_wal_member m = {.size = sizeof m};
    rguard_wal *wal;
    if (rguard__shared_next(s, id - 1) != id) {
        return 0;
    }
    int rv = rguard__group_log_open(s, id, s, &wal);
    if (rv != 0) {
        return rv;
    }
    rguard_wal_member_get(wal, &m);
    uint64_t term, vote;
    rguard_wal_meta_get(wal, &term, &vote);
    const bool unfinished = m.returning == RGUARD_RETURNING_RESTORE ||
                            (term == 0 && m.returning == 0 && rguard_wal_last_index(wal) == 0);
    rv = rguard_wal_close(wal);
    return rv != 0 ? rv : unfinished ? rguard__group_log_delete(s, id) : -EEXIST;
}

static void wake_nobody(void *owner)
{
    (void)owner;
}

int rguard__group_make_way(const char *dir, uint64_t node_id, char *errmsg, size_t cap)
{
    struct rguard_wal_report report = {.size = sizeof report};
    char log_dir[PATH_MAX];
    const uint64_t id = rguard__group_of_folder(dir, log_dir);
    struct rguard_shared *s = NULL;
    rguard_wal *shared_log = NULL;
    if (id == 0) {
        return 0;
    }
    if (rguard__host_has_lost_log(log_dir)) {
        return rguard__fail(errmsg, cap, RGUARD_ECORRUPT,
                            "%s: the shared log is lost: start the host, which salvages it",
                            log_dir);
    }
    int rv =
        open_shared(log_dir, (struct rguard_wal_options){.node_id = node_id}, &shared_log, &report);
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv, "%s: %s", dir, report.message);
    }
    rv = rguard__shared_open(shared_log, wake_nobody, &s);
    rv = rv != 0 ? rv : delete_unfinished(s, id);
    rguard__shared_close(s);
    const int closed = rguard_wal_close(shared_log);
    if (rv == -EEXIST) {
        return rguard__fail(errmsg, cap, -ENOTEMPTY,
                            "%s: the host has this group already, and it is left alone", dir);
    }
    rv = rv != 0 ? rv : closed;
    return rv != 0 ? rguard__fail(errmsg, cap, rv, "%s: %s", log_dir, rguard_strerror(rv)) : 0;
}

int rguard__member_log_create(const char *dir, const struct rguard_wal_options *options,
                              rguard_wal **out)
{
    char log_dir[PATH_MAX];
    const uint64_t id = rguard__group_of_folder(dir, log_dir);
    rguard_wal *shared_log;
    bool found = false;
    if (id == 0) {
        return rguard_wal_open(dir, options, out, NULL);
    }
    int rv = open_shared(log_dir, *options, &shared_log, NULL);
    rv = rv != 0 ? rv : rguard__group_log_open_alone(shared_log, NULL, id, out, &found);
    return rv == 0 && found ? -EEXIST : rv;
}

/* ---- the folders of a host ------------------------------------------------------------------- */

int rguard__host_each_folder(const char *log_dir, int (*fn)(void *user, uint64_t id), void *user)
{
    char host[PATH_MAX], path[PATH_MAX];
    snprintf(host, sizeof host, "%s", log_dir);
    snprintf(path, sizeof path, "%s/" RGUARD_FOLDER_GROUPS, dirname(host));
    DIR *d = opendir(path);
    int rv = d != NULL || errno == ENOENT ? 0 : -errno;
    for (const struct dirent *e; d != NULL && rv == 0 && (e = readdir(d)) != NULL;) {
        const uint64_t id = group_of_name(e->d_name);
        rv = id != 0 ? fn(user, id) : 0;
    }
    if (d != NULL) {
        closedir(d);
    }
    return rv;
}

static int stop_at_first(void *user, uint64_t id)
{
    (void)user, (void)id;
    return 1;
}

bool rguard__host_has_lost_log(const char *log_dir)
{
    return !has(log_dir, RGUARD_FILE_META) &&
           rguard__host_each_folder(log_dir, stop_at_first, NULL) == 1;
}
