/* SPDX-License-Identifier: Apache-2.0 */
/* A source is a node's directory from which a backup or an archive is filled. It shows what the node would load
 * after a crash at the moment of its opening. The running node is not involved (wal/repair/live_read.c).
 *
 * A source with operations goes on to later entries, and has only committed ones. It is a cluster's leader
 * (tool/backup/cluster.c), or a directory that is followed (backup_live.c). */
#ifndef RGUARD_RAFTLOG_BACKUP_SOURCE_H
#define RGUARD_RAFTLOG_BACKUP_SOURCE_H

#include "raftlog/storage/backup_file.h"

/* Opening a node's directory is tried this many times, because a race with the running node looks like damage. */
#define RGUARD_SOURCE_ATTEMPTS 8

/* This says how current the log in a directory is. */
struct rguard_contact
{
    /* At this time, in seconds since 1970, the node last had what a quorum had committed. It is 0 for never. */
    uint64_t at;
    bool runs;
    bool is_current; /* True if that time is the present. */
};

struct rguard_source;
struct rguard_offers;

/* These work as the functions of the same names below. They explain an error in the source's field `why`. */
struct rguard_source_ops
{
    /* Brings the source's fields up to date, for a reader that has the entries up to @index. */
    int (*advance)(struct rguard_source *s, uint64_t index);
    uint64_t (*term)(const struct rguard_source *s, uint64_t index);
    int (*read)(const struct rguard_source *s, uint64_t index, struct rguard_wal_record *e);
    int (*offers)(struct rguard_source *s, struct rguard_offers *out);
    void (*close)(struct rguard_source *s);
};

struct rguard_source
{
    const char *dir; /* For a leader, this is its address. */
    rguard_wal *wal;
    struct rguard_disk *disk; /* This has the snapshots, and belongs to the log. */
    struct rguard_wal_member member;
    uint64_t node;
    /* The log has the entries after @base, up to @last. Those up to @committed are known to be committed. */
    uint64_t base, committed, last;
    /* A tie concerns the snapshots from this index on. It is UINT64_MAX without one. */
    uint64_t contested;
    struct rguard_rejection_list rejections;
    struct rguard__mitigations mitigations;
    struct rguard_reading reading;

    /* The remaining fields are zero in a source without operations. */
    const struct rguard_source_ops *ops;
    void *user;
    struct rguard_contact contact;
    /* It has all that was committed at this time, in ms since 1970, or this is 0. */
    uint64_t complete_ms;
    /* A node of the cluster has this directory on the present machine, or this is NULL. */
    const char *neighbour;
    /* An operation has failed with this error and for this reason, so that the source must be opened again. */
    int error;
    char why[1024];
};

/* An origin opens sources with operations. Two threads may use it at once. */
struct rguard_origin
{
    /* Close @s even after an error. Another attempt may succeed, unless that is -EINVAL. */
    int (*open)(void *user, struct rguard_source *s);
    void *user;
};

/* An offer is a snapshot from which the source's log goes on. Its data has not been verified. */
struct rguard_offer
{
    uint64_t index, term;
    bool is_confirmed;
};

struct rguard_offers
{
    struct rguard_offer each[MAX_FILES]; /* The oldest comes first. */
    size_t n;
    /* This is true if the node doubts one of its snapshots, whether that is offered or not. */
    bool has_doubts;
};

/* Finds out how current @dir is. It waits for some seconds if the node runs without a quorum, as in an election.
 * Call it before the source is opened, so that the log is no older than the answer. */
struct rguard_contact rguard__source_contact(const char *dir);
/* Works likewise, but does not wait. */
struct rguard_contact rguard__source_contact_now(const char *dir);
/* Returns RGUARD_EREFUSED, and says why in @errmsg, unless the @contact of @dir is current. */
int rguard__source_check_contact(const char *dir, struct rguard_contact contact, char *errmsg,
                                 size_t cap);

/* Opens the log in @dir. Close @s even after an error. Unless that is RGUARD_EREFUSED, another attempt may succeed. */
int rguard__source_open(struct rguard_source *s, const char *dir, char *errmsg, size_t cap);
/* Works likewise, and makes those further attempts. */
int rguard__source_open_patiently(struct rguard_source *s, const char *dir, char *errmsg,
                                  size_t cap);
/* Implements rguard_origin.open for the directory with the path @dir. */
int rguard__source_follow(void *dir, struct rguard_source *s);
void rguard__source_close(struct rguard_source *s);
/* Reads s->mitigations and s->reading from the directory. */
void rguard__source_find_notes(struct rguard_source *s);

/* Records that an operation of @s has failed with @rv, and returns that. */
__attribute__((format(printf, 3, 4))) int rguard__source_fail(struct rguard_source *s, int rv,
                                                              const char *fmt, ...);

/* Returns the term of the entry @index, from s->base on, or 0 if that is not known. */
uint64_t rguard__source_term(const struct rguard_source *s, uint64_t index);
/* Tells whether the log has or follows the entry of this @index and @term. */
bool rguard__source_continues(const struct rguard_source *s, uint64_t index, uint64_t term);
/* Reads the entry @index into @e, whose data the caller frees even after an error. */
int rguard__source_read(const struct rguard_source *s, uint64_t index, struct rguard_wal_record *e);
/* Returns about how many bytes the backup @info will have. */
uint64_t rguard__source_bytes(const struct rguard_source *s, const struct rguard_backup_info *info);
/* Writes the entries that b->info names to @b. */
int rguard__source_put_entries(const struct rguard_source *s, struct rguard_backup *b);

/* Returns the node's verdict on its snapshot at @index. One that a tie concerns counts as withheld. */
enum rguard_snapshot_verdict rguard__source_verdict(const struct rguard_source *s, uint64_t index);
/* Lists the snapshots with which a restore could begin. */
int rguard__source_offers(struct rguard_source *s, struct rguard_offers *out);
/* Tells whether the node has removed its file @name. The source still has a snapshot open, but not the files
 * that it links, whose absence looks like damage. */
bool rguard__source_has_lost(const struct rguard_source *s, const char *name);
/* Returns how many bytes must stay free for the node, on the file system that holds @path. */
uint64_t rguard__source_reserve(const struct rguard_source *s, const char *path);

#endif
