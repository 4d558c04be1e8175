/* SPDX-License-Identifier: Apache-2.0 */
/* A backup or a bundle is written and read from front to back. backup_file.c shows the format. */
#ifndef RGUARD_RAFTLOG_BACKUP_FILE_H
#define RGUARD_RAFTLOG_BACKUP_FILE_H

#include "guard/mitigation/mitigations.h"
#include "raftlog/node/reading.h"
#include "raftlog/storage/snapshot.h"

#include <raftguard/backup.h>

#include <limits.h>
#include <stdio.h>

/* An entry takes this many bytes of the file beside its data. */
#define RGUARD_BACKUP_ENTRY_OVERHEAD 24u

/* In a bundle, a command that the cluster has rejected has this type instead of RAFT_COMMAND. */
#define RGUARD_BUNDLE_REJECTED 0x101u

/* The files that a bundle links lie in a folder with the bundle's name and this suffix. */
#define RGUARD_SUFFIX_LINKED ".linked"

/* The files that the snapshots of an archive link lie beside those, with this prefix. */
#define RGUARD_PREFIX_SHARED "linked-"
/* An unfinished file has this text and six random characters after its name. */
#define RGUARD_INFIX_DRAFT ".part-"
/* The name of a file in an archive has fewer bytes than this. */
#define RGUARD_ARCHIVE_NAME_BYTES 64u

/* A bundle begins with the record of the violation that it was made for. */
struct rguard_bundle_record
{
    uint64_t group; /* This is the replica's group on a multi-Raft host, or 0. */
    /* The bundle ends with this entry. The term is 0 if the violation does not tell it. */
    uint64_t index, term;
    /* True if the violation arose in the apply of that entry, and false if it was found later. */
    bool in_apply;
    /* One that was found later arose in this enum rguard__callback, if that is known. */
    uint8_t callback;
    /* Unless this is 0, there was no violation, and the apply has returned this error. */
    int32_t error;
    struct rguard_violation v;
};

/* An observer follows a long save, check or restore. */
struct rguard_backup_observer
{
    void *user;
    /* Reports that @done of about @total bytes are "saved", "checked" or "restored" (@verb). */
    void (*progress)(void *user, const char *verb, uint64_t done, uint64_t total);
    /* Tells the user something about an archive, in one line. This may be NULL. */
    void (*note)(void *user, const char *text);
};

/* A choice says which part of an archive is read as a backup. */
struct rguard_archive_choice
{
    uint64_t last_index; /* The part must have this entry, or for 0 the archive's last. */
    bool is_oldest; /* True for the oldest snapshot that leads there, and false for the newest. */
    /* A reading sets these, so that a second one need not verify the part before it begins. */
    bool is_verified;
    char snapshot[RGUARD_ARCHIVE_NAME_BYTES];
    uint64_t end;
};

/* A piece of an archive's log may consist of rounds, each with the entries that were fetched together. */
struct rguard_round
{
    uint64_t after, last; /* It has the entries after @after, up to @last. */
    /* By the tool's clock, in ms since 1970, they were committed after @since_ms, and by @by_ms. The first is 0 if it
     * is not known. */
    uint64_t since_ms, by_ms;
    uint64_t taken_at; /* The archive has this date once it has the round. */
};

/* A round begins with this magic number, in a head that takes so many bytes of the file. */
#define RGUARD_ROUND_MAGIC "RGROUND1"
#define RGUARD_ROUND_BYTES 60u

/* This is a backup or a bundle that is being written or read. Each use begins with a struct that is
 * zero except for what the caller chooses: the first six fields, and for writing the content. */
struct rguard_backup
{
    bool is_bundle;
    /* True for a piece of an archive's log. It has no state, and its info names the entry before it as the snapshot. */
    bool is_piece;
    /* Unless this is 0, a reading ends after this entry, whatever the head says, and whatever follows. */
    uint64_t stops_at;
    struct rguard_archive_choice choice;
    /* The observer may be NULL. It is given the verb. */
    const struct rguard_backup_observer *observer;
    const char *verb;

    FILE *file;
    uint64_t left;  /* This many bytes have not been read yet. */
    bool is_stream; /* True if the file's size is not known, so that @left is only a limit. */
    /* So many bytes of the file's total, and of the snapshot's data, are written or read. */
    uint64_t done, total, state_done;
    /* This is the running CRC32C of the file's content so far, without the checksums stored in
     * it. */
    uint32_t crc;
    struct rguard_backup_info info;
    struct rguard_form form;         /* This is the layout of the snapshot's data. */
    struct rguard_recorded recorded; /* This is what the snapshot records. */
    struct rguard_bundle_record record;
    /* True if the node had stopped, so that it has acknowledged no later entry. It then knew of these voters,
     * whose list ends with a 0 unless it is full. */
    bool is_stopped;
    uint64_t voters[RGUARD_MAX_MEMBERS];
    /* These are true if the node ran without a quorum, and if no peer had confirmed its snapshot. */
    bool is_cut_off, is_unconfirmed;
    /* True for a piece that consists of rounds. A sink finds that of its entry in @round. */
    bool has_rounds;
    bool is_followed; /* True if the run that has written them went on. */
    struct rguard_round round;
    struct rguard__mitigations mitigations; /* These are the node's. A zeroed table has none. */
    struct rguard_reading reading;
    /* These files of the snapshot lie beside the file, or this is NULL. A reading sets it only for its sink. */
    const struct rguard_links *links;
    uint64_t linked_bytes; /* So many bytes at the end of the snapshot's data are in such files. */
    const char *path;      /* This is the file that is being read, or NULL. */
    bool lacks_links;      /* True if reading has failed because of a linked file. */
};

/* Writes b->record, with which a bundle begins. */
int rguard__backup_put_record(struct rguard_backup *b);
/* Writes b->info, and then the snapshot's data, which it reads from @state. If @state is NULL, the
 * caller writes that data with rguard__backup_put_state(). */
int rguard__backup_put_head(struct rguard_backup *b, rguard_stream *state);
/* Returns how many bytes of the snapshot's data have yet to be written into the file. */
uint64_t rguard__backup_state_left(const struct rguard_backup *b);
/* Writes the next MiB of the snapshot's data, or its rest, which must not be empty. */
int rguard__backup_put_state(struct rguard_backup *b, rguard_stream *state);
/* Writes one log entry to the backup. Call it after rguard__backup_put_head(), for each entry in
 * order. */
int rguard__backup_put_entry(struct rguard_backup *b, const struct rguard_wal_record *entry);

/* Writes the head of a round, which its entries are to follow. */
int rguard__backup_put_round(struct rguard_backup *b, const struct rguard_round *round);
/* Returns false unless @bytes are the intact head of a round of @cluster. */
bool rguard__round_decode(const uint8_t bytes[RGUARD_ROUND_BYTES], uint64_t cluster,
                          struct rguard_round *out);

/* A sink receives the content of a backup as it is read and verified: a stream of the snapshot's
 * data, which is empty if there is none, then each log entry. The data is valid only during the
 * call. An error from the sink ends the reading. A sink that needs no state has NULL for it. */
struct rguard_backup_sink
{
    void *user;
    int (*state)(void *user, const struct rguard_backup *b, rguard_stream *in);
    int (*entry)(void *user, const struct rguard_wal_record *entry);
};

/* Opens the regular file @path as b->file, which the caller closes, for reading. */
int rguard__backup_open(struct rguard_backup *b, const char *path);
/* Reads and verifies only the record with which the bundle b->file begins. */
int rguard__backup_get_record(struct rguard_backup *b);
/* Reads and verifies all of b->file, which has b->left bytes. @sink may be NULL. */
int rguard__backup_read(struct rguard_backup *b, const struct rguard_backup_sink *sink);
/* Opens @path, reads it like rguard__backup_read(), and fills @b. */
int rguard__backup_read_file(struct rguard_backup *b, const char *path,
                             const struct rguard_backup_sink *sink, char *errmsg, size_t cap);

/* Works likewise on a backup that comes from the pipe @in, which @errmsg calls @name. */
int rguard__backup_read_stream(struct rguard_backup *b, FILE *in, const char *name,
                               const struct rguard_backup_sink *sink, char *errmsg, size_t cap);

/* A filler writes the content of a file. */
struct rguard_backup_filler
{
    int (*fill)(void *user, FILE *file);
    void *user;
    bool replaces; /* True if the file may take the place of another. */
};

/* Has @filler write @file, which gets its name only once it is durable, and has been read back into @again. That is
 * NULL for a file of another format. */
int rguard__backup_write(const char *file, const struct rguard_backup_filler *filler,
                         struct rguard_backup *again);
/* Creates a file with an unfinished name for @file, which it writes to @draft. Returns a descriptor, or -errno. */
int rguard__backup_draft(const char *file, char draft[PATH_MAX]);
/* Durably renames @draft to @file. Unless it @replaces, it fails if that exists. */
int rguard__backup_give_name(const char *draft, const char *file, bool replaces);
/* Returns 0. This is a failpoint, which precedes each change of the names in an archive. */
int rguard__backup_before_change(void);

/* A backup begins at the newest or at the oldest state from which the node's log goes on. */
enum rguard_backup_start { RGUARD_FROM_NEWEST, RGUARD_FROM_OLDEST };

/* Returns the lowest index at which a restore of the backup @info can stop. */
static inline uint64_t rguard__backup_earliest(const struct rguard_backup_info *info)
{
    return info->snapshot_index != 0 ? info->snapshot_index : 1;
}

/* These options of rguard__backup_save() say at which snapshot a backup begins, and whether the node may run. */
struct rguard_saving_options
{
    enum rguard_backup_start start;
    /* True if the node must have stopped, which the backup then records. */
    bool is_stopped;
    const struct rguard_backup_observer *observer; /* This may be NULL. */
    /* Unless this is NULL, the backup is written here, and the file's name serves only for messages. */
    FILE *stream;
};

/* Works as rguard_backup_save(). It also returns RGUARD_ELOCKED if the node should have stopped, and runs. */
int rguard__backup_save(const char *dir, const char *file, struct rguard_saving_options how,
                        struct rguard_backup_info *info, char *errmsg, size_t errmsg_cap);
/* Has @filler write the backup @file, or how->stream. */
int rguard__backup_store(const char *file, const struct rguard_saving_options *how,
                         const struct rguard_backup_filler *filler);
/* Returns what is wrong with a backup that has these flags, or NULL. */
const char *rguard__backup_flaw(bool is_cut_off, bool is_unconfirmed);
/* Returns the index of the entry that the log entry @e rejects, or 0 if it is no rejection. */
uint64_t rguard__rejected_by(const struct rguard_wal_record *e);

#define RGUARD_REJECTION_BYTES 32u

/* This list has the rejections of a log. A zeroed one is empty, and its owner frees @each. */
struct rguard_rejection_list
{
    struct rguard_listed_rejection
    {
        uint64_t at, index; /* The entry @at rejects the entry @index. */
        uint8_t data[RGUARD_REJECTION_BYTES];
    } *each;
    size_t n, capacity;
};

/* Adds the entry @e to @all if it is a rejection. Returns 0 or -ENOMEM. */
int rguard__rejection_list_add(struct rguard_rejection_list *all,
                               const struct rguard_wal_record *e);
/* Returns the index of an entry that a snapshot at @snapshot contains although a later one rejects it, or 0. No member
 * of a restored cluster would have a state without that entry. */
uint64_t rguard__rejected_in(const struct rguard_rejection_list *all, uint64_t snapshot);

/* Returns the @bytes of a command as one line of printable ASCII, which the caller frees, or NULL. Any other byte
 * becomes \xNN, and so does a backslash. */
char *rguard__command_text(struct iovec bytes);
/* Copies as much of @info into @out as out->size allows. @out may be NULL. */
void rguard__backup_copy_info(struct rguard_backup_info info, struct rguard_backup_info *out);
/* Makes the name of @path durable, by syncing the directory that holds it. */
int rguard__sync_name(const char *path);

#endif
