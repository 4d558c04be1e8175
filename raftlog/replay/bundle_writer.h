/* SPDX-License-Identifier: Apache-2.0 */
/* bundle.c decides what a bundle holds and when it is made, and bundle_writer.c writes its file. */
#ifndef RGUARD_RAFTLOG_REPLAY_BUNDLE_WRITER_H
#define RGUARD_RAFTLOG_REPLAY_BUNDLE_WRITER_H

#include "raftlog/multiraft/admit.h"
#include "raftlog/replay/bundle.h"
#include "raftlog/storage/bundle.h"

#include <limits.h>

/* An order is a bundle that is not finished. Between rguard_channel_ops.work() and its callback it
 * belongs to the worker. */
struct rguard_bundle_order
{
    struct rguard_bundle_order *next;
    struct rguard_bundles *all;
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
    struct rguard_node *node;
    const struct raft *raft;
    struct rguard_apply *apply;
    struct rguard_storage *storage;
    /* These absolute paths name the directories of unfinished and of finished bundles. */
    char *drafts, *dir;
    uint64_t most_bytes;
    /* This points to the host's shared state, or to `own`. */
    struct rguard_bundle_share *share, own;
    uint64_t needs; /* This is the replica's part of share->needs. */
    struct rguard_bundle_order
        *orders;      /* The first order of this list is the one that is worked on. */
    uint64_t noted;   /* The last violation was at this index. */
    bool busy;        /* True while a worker writes or removes bundles. */
    bool any;         /* True if the directory may have bundles. */
    unsigned removed; /* The worker has removed this many bundles for a full disk. */
};

/* These two write the path of the unfinished or the finished bundle at @index into @path, and return it. */
const char *rguard__bundle_draft_path(const struct rguard_bundles *all, uint64_t index,
                                      char path[PATH_MAX]);
const char *rguard__bundle_final_path(const struct rguard_bundles *all, uint64_t index,
                                      char path[PATH_MAX]);
/* Opens the unfinished file of @b, and writes its record. One that exists begins with the same
 * bytes, so a crash at any moment leaves the order. */
int rguard__bundle_open_draft(const struct rguard_bundles *all, struct rguard_backup *b);
/* Opens the snapshot with which the bundle of @o begins, if it has one that is not open yet. */
int rguard__bundle_open_snapshot(struct rguard_bundle_order *o);
/* Writes the next part of the bundle of an @order, and sets its status. It blocks. */
void rguard__bundle_work(void *order);
/* Closes the bundle of @o and its snapshot. */
void rguard__bundle_close_files(struct rguard_bundle_order *o);

#endif
