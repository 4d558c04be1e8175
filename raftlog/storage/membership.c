/* SPDX-License-Identifier: Apache-2.0 */
/* Changes the membership in a directory whose node is not running: a new cluster from one
 * survivor, or new addresses for all members.
 *
 * When a majority is lost for good, one member becomes a new cluster in four durable steps:
 *
 *     1. the new cluster id, together with a flag that the change is unfinished
 *     2. a new term, and no commit mark
 *     3. the mark of a restore (node/restore_mark.h), and a configuration with this member as the only voter
 *     4. the flag is cleared
 *
 * Invariant: at every moment the directory is a member of the old cluster, or of the new one, or
 * of the new one without a vote. After a crash the next attempt finishes the change.
 *
 * The new cluster has another id, so a member of the old one that comes back is refused, and its
 * data is left alone. That also makes it safe to begin from the directory of a removed member,
 * which may be the last copy. */
#include "guard/support/testing.h"
#include "raftlog/node/restore_mark.h"
#include "raftlog/storage/group.h"
#include "wal/disk/data_dir.h"
#include "wal/log/commit_mark.h"

#include <raftguard/backup.h>

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* The log's metadata has this value in member.returning while a survivor is being made a new
 * cluster. A member that is recovering lost data has a random number there. */
#define HALF_DONE 1u

static int explain(char *why, size_t cap, int rv, const char *what)
{
    snprintf(why, cap, "%s", what[0] != '\0' ? what : rguard_strerror(rv));
    return rv;
}

static int read_configuration(rguard_wal *wal, struct rguard_wal_record rec,
                              struct raft_configuration *out)
{
    struct raft_buffer buf = {.base = malloc(rec.len > 0 ? rec.len : 1), .len = rec.len};
    int rv = buf.base == NULL ? -ENOMEM : rguard_wal_read(wal, rec.index, &rec, buf.base, buf.len);
    if (rv == 0) {
        rv = rguard__conf_of_entry(&buf, out);
    }
    free(buf.base);
    return rv;
}

/* Sets the empty @out to the last configuration in the log or, failing that, in @snapshot. Unless
 * @member is 0, only one that has that member counts. @out stays empty if there is none. */
static int find_configuration(rguard_wal *wal, const struct raft_snapshot *snapshot,
                              uint64_t member, struct raft_configuration *out)
{
    struct rguard_wal_record rec = {.type = 0};
    const uint64_t first = rguard_wal_first_index(wal);
    for (uint64_t i = rguard_wal_last_index(wal); first != 0 && i >= first; i--) {
        int rv = rguard_wal_stat(wal, i, &rec);
        if (rv == 0 && rec.type != RAFT_CHANGE) {
            continue;
        }
        rec.index = i;
        rv = rv != 0 ? rv : read_configuration(wal, rec, out);
        if (rv != 0 || member == 0 || rguard__conf_find(out, member) != NULL) {
            return rv;
        }
        raft_configuration_close(out);
        raft_configuration_init(out);
    }
    if (snapshot == NULL ||
        (member != 0 && rguard__conf_find(&snapshot->configuration, member) == NULL)) {
        return 0;
    }
    return rguard__conf_copy(&snapshot->configuration, out);
}

/* Finds the last configuration, and the member's own address. */
static int find_member(struct rguard_survivor *s, const struct raft_snapshot *snapshot)
{
    const uint64_t id = s->report.node_id;
    int rv = find_configuration(s->wal, snapshot, 0, &s->conf);
    s->removed = id != 0 && s->conf.n > 0 && rguard__conf_find(&s->conf, id) == NULL;
    if (rv == 0 && s->removed) {
        rv = find_configuration(s->wal, snapshot, id, &s->former);
    }
    s->address = rv == 0 ? rguard__conf_address(s->removed ? &s->former : &s->conf, id) : NULL;
    return rv;
}

/* Finds the newest snapshot and the last configuration, and checks that the log does not end before
 * that snapshot. */
static int look_around(struct rguard_survivor *s, const char *dir, char *why, size_t cap)
{
    struct raft_snapshot *snapshot = NULL;
    struct rguard_disk *disk;
    struct rguard_snapshot_note note = {.why = 0};
    int rv = rguard__disk_open(dir, "sync", &disk);
    if (rv == 0) {
        rv = rguard__snapshot_newest(disk, &s->member, &snapshot, &note);
        disk->ops->destroy(disk);
    }
    if (rv != 0 && rguard_wal_first_index(s->wal) == 1) {
        rv = 0; /* The log begins at index 1, so it needs no snapshot. */
    }
    if (rv != 0) {
        return explain(why, cap, rv, note.why != 0 ? "its only snapshot is damaged" : "");
    }
    s->snapshot_index = snapshot != NULL ? snapshot->index : 0;
    s->snapshot_cluster = note.cluster;
    rv = find_member(s, snapshot);
    rguard__snapshot_free(snapshot);
    if (rv == 0 && s->snapshot_index > rguard_wal_last_index(s->wal)) {
        return explain(
            why, cap, RGUARD_ESTATE,
            "a snapshot has not taken the place of the log yet: start the node once, and stop it");
    }
    return rv == 0 ? 0 : explain(why, cap, rv, "");
}

/* Opens the log. Lost metadata is made anew, which is safe because no vote of the old cluster
 * counts in the new one. */
static int open_log(struct rguard_survivor *s, const char *dir, bool look)
{
    struct rguard_wal_options options = {
        .size = sizeof options, .backend = "sync", .read_only = look};
    int rv = rguard__group_log_survivor(dir, look, &s->wal, &s->report);
    if (rv != RGUARD_NO_GROUP) {
        return rv;
    }
    rv = rguard_wal_open(dir, &options, &s->wal, &s->report);
    if (rv == RGUARD_ECORRUPT && rguard_wal_renew_meta(dir, look, NULL) == 0) {
        s->vote_lost = true;
        options.open_damaged = look;
        rv = rguard_wal_open(dir, &options, &s->wal, &s->report);
    }
    return rv;
}

int rguard__survivor_open(struct rguard_survivor *s, const char *dir, bool look, char *why,
                          size_t cap)
{
    if (rguard__half_restored(dir)) {
        return explain(why, cap, RGUARD_EREFUSED, RGUARD_HALF_RESTORED);
    }
    int rv = look ? 0 : rguard__survivor_open(s, dir, true, why, cap);
    if (rv != 0) {
        return rv; /* Opening for writing would create a log where there is none. */
    }
    if (!look) {
        (void)rguard__survivor_close(s);
    }
    *s = (struct rguard_survivor){.report.size = sizeof s->report, .member.size = sizeof s->member};
    rv = open_log(s, dir, look);
    if (rv != 0) {
        size_t n = strlen(dir); /* The message may begin with the directory, which is cut off. */
        const char *what = s->report.message;
        what += strncmp(what, dir, n) == 0 && strncmp(what + n, ": ", 2) == 0 ? n + 2 : 0;
        return explain(why, cap, rv, what);
    }
    rguard_wal_member_get(s->wal, &s->member);
    s->half_done = s->member.returning == HALF_DONE;
    rv = look_around(s, dir, why, cap);
    if (rv == 0 && s->address == NULL && !s->removed) {
        rv = explain(why, cap, RGUARD_EREFUSED, "this is not the directory of a cluster's member");
    }
    if (rv != 0) {
        (void)rguard__survivor_close(s);
    }
    return rv;
}

static int append_mark_and_members(struct rguard_survivor *s, uint64_t term)
{
    struct raft_server self = {s->report.node_id, (char *)(uintptr_t)s->address, RAFT_VOTER};
    struct raft_buffer buf;
    if (rguard__conf_entry(&(struct raft_configuration){&self, 1}, &buf) != 0) {
        return -ENOMEM;
    }
    const uint64_t last = rguard_wal_last_index(s->wal);
    const struct rguard_wal_record both[] = {rguard__restore_mark(last + 1, term),
                                             {.index = last + 2,
                                              .term = term,
                                              .type = RAFT_CHANGE,
                                              .len = (uint32_t)buf.len,
                                              .data = buf.base}};
    int rv = rguard_wal_append(s->wal, both, 2, NULL, NULL);
    if (rv == 0) {
        rv = rguard_wal_flush(s->wal);
    }
    raft_free(buf.base);
    return rv;
}

int rguard__survivor_new_cluster(struct rguard_survivor *s, uint64_t cluster)
{
    RGUARD_ASSERT(s->wal != NULL && s->address != NULL);
    struct rguard_wal_member m = s->member;
    uint64_t term, vote;
    int rv = 0;
    if (!s->half_done) {
        /* The old snapshots must stay loadable. The newest may name an even earlier cluster. */
        m.former = s->snapshot_cluster != 0 ? s->snapshot_cluster : m.cluster;
        m.company = m.proposed = 0;
        m.cluster = cluster;
        m.returning = HALF_DONE;
        rv = rguard_wal_member_set(s->wal, &m);
    }
    if (rv != 0) {
        return rv;
    }
    rguard_wal_meta_get(s->wal, &term, &vote);
    rv = rguard_wal_meta_set(s->wal, term + 1, s->report.node_id);
    rv = rv != 0 ? rv : rguard__wal_commit_mark_store(s->wal, (struct rguard_commit_mark){});
    if (rv != 0) {
        return rv;
    }
    rv = append_mark_and_members(s, term + 1);
    if (rv != 0) {
        return rv;
    }
    m.returning = 0;
    rv = rguard_wal_member_set(s->wal, &m);
    if (rv == 0) {
        s->member = m;
    }
    return rv;
}

int rguard__survivor_drop_database(const char *dir)
{
    struct rguard_disk *disk;
    int rv = rguard__disk_open(dir, "sync", &disk);
    if (rv != 0) {
        return rv;
    }
    rv = disk->ops->unlink(disk, RGUARD_FILE_DURABLE);
    if (rv == 0 || rv == -ENOENT) {
        rv = disk->ops->sync_dir(disk);
    }
    disk->ops->destroy(disk);
    return rv;
}

int rguard__survivor_close(struct rguard_survivor *s)
{
    int rv = rguard_wal_close(s->wal);
    raft_configuration_close(&s->conf);
    raft_configuration_close(&s->former);
    s->wal = NULL;
    return rv;
}

/* ---- new addresses --------------------------------------------------------------------------- */

/* New addresses go into a file of their own, and a leader puts them into the log later
 * (protocol/membership.c). Members have logs of different lengths, so entries that each wrote
 * for itself would contradict each other. */

static int store_addresses(const char *dir, const struct raft_configuration *list)
{
    uint8_t bytes[RGUARD_MAX_CONF_BYTES];
    const struct iovec all = {bytes, (size_t)(rguard__conf_encode(bytes, list) - bytes)};
    struct rguard_disk *disk;
    int rv = rguard__disk_open(dir, "sync", &disk);
    if (rv == 0) {
        rv = rguard__disk_write_file(disk, RGUARD_FILE_ADDRESSES, &all, 1);
        disk->ops->destroy(disk);
    }
    return rv;
}

static int check_addresses(const struct rguard_survivor *s, const struct raft_configuration *list,
                           char *errmsg, size_t cap)
{
    if (s->removed) {
        return rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                            "this node is no longer a member: leave it out, or let it join again");
    }
    if (s->member.cluster == 0 || s->vote_lost) {
        return rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                            s->vote_lost ? "term and vote are lost" : "its cluster has no id yet");
    }
    for (unsigned i = 0; i < s->conf.n; i++) {
        if (rguard__conf_find(list, s->conf.servers[i].id) == NULL) {
            return rguard__fail(errmsg, cap, -EINVAL, "member %llu, at %s, is not in the list",
                                s->conf.servers[i].id, s->conf.servers[i].address);
        }
    }
    return 0;
}

/* Stores the addresses while holding the log's lock. The log is opened read-only, because a
 * clean close would hide an earlier crash. */
static int store_locked(const char *dir, const struct raft_configuration *list)
{
    const struct rguard_wal_options options = {.size = sizeof options, .backend = "sync"};
    rguard_wal *wal;
    int rv = rguard__real_unrepairable(NULL, dir, &options, &wal);
    if (rv != 0) {
        return rv;
    }
    rv = store_addresses(dir, list);
    int closed = rguard_wal_close(wal);
    return rv != 0 ? rv : closed;
}

int rguard_readdress(const char *dir, const struct rguard_peer *peers, size_t n_peers, char *errmsg,
                     size_t errmsg_cap)
{
    struct rguard_survivor s;
    struct raft_configuration list;
    int rv = rguard__survivor_open(&s, dir, true, errmsg, errmsg != NULL ? errmsg_cap : 0);
    if (rv != 0) {
        return rv;
    }
    rv = rguard__conf_of_peers(peers, n_peers, s.report.node_id, &list, errmsg, errmsg_cap);
    if (rv == 0) {
        rv = check_addresses(&s, &list, errmsg, errmsg_cap);
    }
    (void)rguard__survivor_close(&s);
    if (rv == 0 && (rv = store_locked(dir, &list)) != 0) {
        rguard__fail(errmsg, errmsg_cap, rv, "%s", rguard_strerror(rv));
    }
    raft_configuration_close(&list);
    return rv;
}
