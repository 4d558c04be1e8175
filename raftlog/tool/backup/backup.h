/* SPDX-License-Identifier: Apache-2.0 */
/* The part of rguard-backup that fetches from a cluster (net/backup.h), and that uses pipes.
 *
 *     link.c      one connection to a node, with one request at a time
 *     leader.c    finds the leader, as rguard-status does
 *     cluster.c   makes a source of it (storage/backup_source.h)
 *     replies.c   checks the entries and the snapshots that a reply lists
 *     save.c      writes a backup of such a source
 *     pipes.c     keeps what comes from a pipe, or has to wait for one
 *
 * Invariant: a reply is bad input. */
#ifndef RGUARD_RAFTLOG_TOOL_BACKUP_H
#define RGUARD_RAFTLOG_TOOL_BACKUP_H

#include "raftlog/net/backup.h"
#include "raftlog/storage/backup_source.h"
#include "raftlog/tool/status/status.h"

#include <pthread.h>

/* ---- link.c ---------------------------------------------------------------------------------- */

struct bk_link;

/* Returns a link to the node at @address, which is not connected yet, or NULL without memory. */
struct bk_link *bk_link_new(const struct st_options *o, const char *address);
/* Sends @ask, and waits for the reply, which is valid until the next call. It connects if need be, but always to the same
 * node. After an error, which is never the reply's status, bk_link_why() explains it. */
int bk_link_ask(struct bk_link *l, struct rguard_backup_ask ask, struct rguard_backup_reply *out);
const char *bk_link_why(const struct bk_link *l);
/* @l may be NULL. */
void bk_link_free(struct bk_link *l);

/* ---- leader.c -------------------------------------------------------------------------------- */

/* This is what the tool knows of a cluster. The caller sets the options and the mutex, and zeroes the rest. */
struct bk_cluster
{
    const struct st_options *options;
    pthread_mutex_t mutex;
    struct st_survey survey;
    uint64_t id;     /* The last leader was of this cluster. */
    unsigned misses; /* So many surveys in a row have found no leader. */
};

struct bk_leader
{
    char address[RGUARD_MAX_ADDRESS];
    uint64_t id, cluster;
    char neighbour
        [PATH_MAX]; /* A member has this directory on the present machine, or this is empty. */
};

/* Finds the leader. It explains an error in @s, and returns -EINVAL if no further attempt would help. */
int bk_find_leader(struct bk_cluster *c, struct bk_leader *out, struct rguard_source *s);

/* ---- cluster.c ------------------------------------------------------------------------------- */

/* Implements rguard_origin.open for a struct bk_cluster. */
int bk_source_open(void *cluster, struct rguard_source *s);

/* ---- replies.c ------------------------------------------------------------------------------- */

/* Checks the @reply to a request for the entries after @index, and describes them in @entries, whose data stays in
 * the reply. Returns false if a restore would refuse one. */
bool bk_entries_parse(const struct rguard_backup_reply *reply, uint64_t index,
                      struct rguard_wal_record entries[RGUARD_BACKUP_ROWS],
                      struct rguard__mitigations *mitigations);
/* Does the same for a list of snapshots. */
bool bk_offers_parse(const struct rguard_backup_reply *reply, struct rguard_offers *out);

/* ---- save.c ---------------------------------------------------------------------------------- */

/* Works as rguard__backup_save(), with all that @origin has committed. It tries for @patience_ms. */
int bk_save(const struct rguard_origin *origin, const char *file, struct rguard_saving_options how,
            uint64_t patience_ms, struct rguard_backup_info *info, char *errmsg, size_t cap);

/* ---- pipes.c --------------------------------------------------------------------------------- */

/* Returns the descriptor of a file without a name, or -errno. It lies in the folder @near or beside that path. Without
 * one, or if that fails, it lies in $TMPDIR or /var/tmp. */
int bk_scratch_file(const char *near);
#define BK_INPUT "/dev/stdin"
/* Makes BK_INPUT a regular file, which can be read twice. A pipe is copied into a scratch file @near a path. */
int bk_hold_input(const char *near, const struct rguard_backup_observer *observer);
/* Returns a stream for standard output, and has what is printed go to standard error from now on. NULL is an error. */
FILE *bk_take_output(void);

#endif
