/* SPDX-License-Identifier: Apache-2.0 */
/* Opening a directory that the program has files of its own in.
 *
 * Invariant: neither storage takes the other's data for an empty directory. We refuse raft_uv's
 * files by their names. raft_uv refuses ours by the fence: a `metadata1` that is too long for it. */
#include "raftlog/uv_storage/overlay.h"

#include <raftguard/testing.h>

#include <fcntl.h>
#include <fnmatch.h>
#include <stdlib.h>
#include <string.h>

#define FENCE          "metadata1"
#define METADATA_BYTES 32 /* of raft_uv's own */

struct contents
{
    struct rguard_disk *disk;
    bool log, owed, fence, raft_uv;
};

static bool is_fence(struct rguard_disk *d, const char *name)
{
    struct rguard_file *f;
    if (strcmp(name, FENCE) != 0 || d->ops->open(d, name, O_RDONLY, &f) != 0) {
        return false;
    }
    const int64_t size = d->ops->size(d, f);
    d->ops->close(d, f);
    return size > METADATA_BYTES;
}

static int look_at(void *user, const char *name)
{
    static const char theirs[] =
        "@(metadata[12]|open-+([0-9])|0000+([0-9])-0000+([0-9])|"
        "snapshot-+([0-9])-+([0-9])-+([0-9])?(.meta))";
    struct contents *c = user;
    if (strcmp(name, "meta") == 0) {
        c->log = true;
    } else if (strcmp(name, RGUARD_FLOOR_FILE) == 0) {
        c->owed = true;
    } else if (is_fence(c->disk, name)) {
        c->fence = true;
    } else if (fnmatch(theirs, name, FNM_EXTMATCH) == 0) {
        c->raft_uv = !RGUARD_TEST_OFF("uv_refused");
    }
    return 0;
}

static int open_log(void *user, const char *dir, const struct rguard_wal_options *options,
                    rguard_wal **out, struct rguard_wal_report *report)
{
    (void)user;
    return rguard_wal_open(dir, options, out, report);
}

/* A replica's commands are in envelopes, which the program would take for its own bytes. */
static bool is_a_replicas(rguard_wal *wal)
{
    struct rguard_wal_record r = {.len = 0};
    uint64_t i = rguard_wal_last_index(wal);
    while (rguard_wal_stat(wal, i, &r) == 0 && r.type != RAFT_COMMAND) {
        i--;
    }
    void *data = malloc(r.len + 1);
    const bool wrapped = data != NULL && rguard_wal_read(wal, i, &r, data, r.len) == 0 &&
                         rguard__envelope_check(data, r.len) == 0;
    free(data);
    return wrapped;
}

static int open_ours(struct rguard_overlay *o)
{
    char text[] = "This directory is raftguard's. raft_uv needs `rguard-wal export` first.\n";
    struct rguard_node *node = &o->node;
    struct contents c = {.disk = node->disk};
    int rv = node->disk->ops->list(node->disk, look_at, &c);
    if (rv != 0) {
        return rv;
    }
    if (c.raft_uv) {
        return rguard__fail(o->why, sizeof o->why, RGUARD_EFOREIGN,
                            "raft_uv's data must be replaced by the result of: "
                            "rguard-wal import %s.new --raft-uv %s --id %llu",
                            o->dir, o->dir, o->id);
    }
    if (rguard__half_restored(o->dir)) {
        return rguard__fail(o->why, sizeof o->why, RGUARD_EREFUSED,
                            "%s: an import or a restore has not finished here", o->dir);
    }
    /* The id is not compared: raft_recover() is called under any, and its result is copied. */
    node->opt.id = c.log ? 0 : o->id;
    node->opt.n_peers = c.owed ? 2 : 0; /* it has peers, though what is left may name none */
    rv = rguard__storage_open(node, o->why, sizeof o->why);
    if (rv != 0) {
        return rv;
    }
    if (!c.fence && is_a_replicas(node->wal)) {
        return rguard__fail(o->why, sizeof o->why, RGUARD_EFOREIGN,
                            "%s: a replica's directory, for rguard_replica_open()", o->dir);
    }
    node->member.size = sizeof node->member;
    rguard_wal_member_get(node->wal, &node->member);
    if (!c.fence && !RGUARD_TEST_OFF("uv_fence")) {
        rv = rguard__disk_write_file(node->disk, FENCE, &(struct iovec){text, sizeof text - 1}, 1);
    }
    rv = rv != 0 ? rv : rguard__floor_load(node);
    if (rv == 0 && c.owed && !node->floor.in_file) { /* The file is damaged. */
        rv = rguard__floor_bound_by_term(node);
    }
    return rv;
}

int rguard__overlay_open(struct rguard_overlay *o)
{
    if (o->node.wal != NULL) {
        return 0;
    }
    o->node.seams = (struct rguard_seams){
        .open_log = open_log, .open_disk = rguard__real_disk, .open_ruin = rguard__real_ruin};
    int rv = rguard__real_disk(NULL, o->dir, &o->node.disk);
    if (rv == 0) {
        rv = open_ours(o);
    }
    if (rv != 0) {
        rguard__overlay_close(o);
    }
    return rv;
}

void rguard__overlay_close(struct rguard_overlay *o)
{
    (void)rguard_wal_close(o->node.wal);
    if (o->node.disk != NULL) {
        o->node.disk->ops->destroy(o->node.disk);
    }
    o->node.wal = NULL;
    o->node.disk = NULL;
}
