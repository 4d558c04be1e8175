/* SPDX-License-Identifier: Apache-2.0 */
/* What a replica keeps in its directory: term and vote, the log, snapshots, and how much of each.
 *
 * Errors are returned. That a failed write ends the process is the conductor's decision. */
#ifndef RGUARD_RAFTLOG_STORAGE_H
#define RGUARD_RAFTLOG_STORAGE_H

#include "raftlog/libraft/libraft.h"

struct rguard_compaction
{
    uint64_t counted;     /* applied entry */
    uint64_t bytes;       /* that the entries up to it take since the last snapshot */
    uint64_t state_bytes; /* size of that snapshot */
    uint64_t shed_to;     /* entries up to this one are to leave memory */
    uint64_t retry_ms;    /* after a failure */
    uint64_t failed_at;   /* when this was the last entry applied */
    bool yielded;         /* the log has given room back since the last snapshot */
    bool phased;          /* a snapshot was taken since the start */
    unsigned pause_ms;
    unsigned tight; /* the disk is: 1, 2: the log gets half of its room, a quarter */
};

/* Entries on their way to the disk. */
struct rguard_append
{
    void *user;
    struct raft_io_append *req;
    raft_io_append_cb cb;
    struct rguard_append *next;
};

struct rguard_storage
{
    const struct rguard_node *node;
    struct raft *raft;
    struct rguard_libraft *libraft;

    uint64_t term, vote;
    bool vote_dirty; /* they are newer in memory than on disk: nothing may leave */

    unsigned appends_in_flight;
    uint64_t append_moved_ms; /* when the first was queued, or the one before it done */
    int lack;                 /* that the log waits for, as it was last said */
    struct rguard_append *append_free;
    struct rguard_wal_record *records;
    size_t records_cap;

    struct rguard_compaction compaction;
    bool baseless;    /* the last load has found no snapshot that the log can stand on */
    uint64_t dropped; /* the newest snapshot that was removed as wrong */
    uint64_t unread;  /* the data of snapshots up to this entry is not needed, and not verified */
    /* The oldest snapshot that the engine could not load, or 0. It and newer ones count as damaged
     * until another has replaced them. */
    uint64_t unloadable;
};

/* ---- open.c ---------------------------------------------------------------------------------- */

/* Gives @node its wal and its disk. Damage is mended where nothing is lost by it; what is left to
 * the peers is in node->damage. */
int rguard__storage_open(struct rguard_node *node, char *errmsg, size_t cap);
void rguard__say_backend(struct rguard_node *node);
/* The seams of a real directory. */
int rguard__real_log(void *user, const char *dir, const struct rguard_wal_options *options,
                     rguard_wal **out, struct rguard_wal_report *report);
/* For a node with peers: snapshots without a log are damage, and no place to begin a new one. */
int rguard__real_member_log(void *user, const char *dir, const struct rguard_wal_options *options,
                            rguard_wal **out, struct rguard_wal_report *report);
int rguard__real_ruin(void *user, const char *dir, const struct rguard_wal_options *options,
                      rguard_wal **out);
int rguard__real_disk(void *user, const char *dir, struct rguard_disk **out);

/* ---- log.c ----------------------------------------------------------------------------------- */

/* In memory; a libraft error. flush() makes both durable in one write. */
int rguard__set_term(struct rguard_storage *st, raft_term term);
int rguard__set_vote(struct rguard_storage *st, raft_id id);
int rguard__vote_flush(struct rguard_storage *st);
/* Room for an append of @n entries, or NULL. It goes back by drop(), or by done() once it was
 * begun. */
struct rguard_append *rguard__append_new(struct rguard_storage *st, unsigned n);
void rguard__append_drop(struct rguard_storage *st, struct rguard_append *a);
int rguard__append_begin(struct rguard_storage *st, struct rguard_append *a,
                         const struct raft_entry *entries, unsigned n,
                         void (*done)(void *a, int status));
void rguard__append_done(struct rguard_storage *st, struct rguard_append *a);
void rguard__say_lack(struct rguard_storage *st);
void rguard__storage_free(struct rguard_storage *st);

/* ---- load.c ---------------------------------------------------------------------------------- */

/* Makes the log fit @s, which may be NULL. RGUARD_ECORRUPT: entries are missing between them. */
int rguard__reconcile(struct rguard_storage *st, const struct raft_snapshot *s);
/* The newest snapshot or NULL, with the log made to fit it, and the *@first entry that libraft is
 * to get. */
int rguard__load_base(struct rguard_storage *st, struct raft_snapshot **out, raft_index *first);
int rguard__load_log(struct rguard_storage *st, raft_index first, struct raft_entry **out,
                     size_t *n_out);
/* The first entry of a new cluster; a libraft error. */
int rguard__bootstrap(struct rguard_storage *st, const struct raft_configuration *conf);

/* ---- snapshot_file.c: any thread ------------------------------------------------------------- */

struct rguard_snapshot_head
{
    uint64_t index, term, cluster;
    uint64_t conf_index, conf_bytes;
    uint64_t bytes; /* of the data */
    uint32_t conf_crc, crc;
    struct rguard_form form;
};

/* A file that is being written. Its head comes last: it has length and checksum of the data. */
struct rguard_snapshot_writer
{
    struct rguard_draft *draft; /* NULL: not begun */
    struct rguard_snapshot_head head;
    bool complete; /* the head has been written */
};

/* -ENOSPC unless there is room for as much data as @s tells of. */
int rguard__writer_begin(struct rguard_snapshot_writer *w, struct rguard_disk *d,
                         const struct raft_snapshot *s, uint64_t cluster, struct rguard_form form);
int rguard__writer_add(void *writer, const void *data, size_t len);
/* In any case. With @status 0 the file gets its name; with an error, which is returned, it goes. */
int rguard__writer_end(struct rguard_snapshot_writer *w, int status);

struct rguard_snapshot_reader
{
    struct rguard_snapshot_head head;
    struct raft_configuration conf;
    uint64_t at; /* in the data: what is read next; may be set */

    struct rguard_disk *disk;
    struct rguard_file *file;
    uint8_t *blocks; /* of the file, from..to */
    size_t cap;
    uint64_t from, to;
    uint64_t checked; /* the data before it is in @crc */
    uint32_t crc;
};

/* Verifies head and configuration. It is to be closed in any case. */
int rguard__reader_open(struct rguard_snapshot_reader *r, struct rguard_disk *d, uint64_t index,
                        uint64_t term);
/* Completes the file of @w without naming it, and opens it like rguard__reader_open(). */
int rguard__writer_reread(struct rguard_snapshot_writer *w, struct rguard_disk *d,
                          struct rguard_snapshot_reader *r);
/* Who has left nothing out gets RGUARD_ECORRUPT instead of the last bytes of damaged data. @buf may
 * be NULL. */
int rguard__reader_read(void *reader, void *buf, size_t len);
/* Read first: the library's own state, verified, from malloc(); it may be empty. */
int rguard__reader_section(struct rguard_snapshot_reader *r, struct raft_buffer *out);
void rguard__reader_close(struct rguard_snapshot_reader *r);

/* ---- snapshots.c ----------------------------------------------------------------------------- */

/* A struct raft_snapshot from here has the length of the data, but no data: that stays on disk. */

struct rguard_snapshot_note
{
    char bad[64];     /* name of the newest one, if it is not valid */
    int why;          /* 0: it is */
    uint64_t cluster; /* that the one which was loaded names */
};

/* Of the state in it. */
uint64_t rguard__snapshot_bytes(const struct raft_snapshot *s);
/* An empty one, or NULL. */
struct raft_snapshot *rguard__snapshot_new(void);
/* NULL: nothing. */
void rguard__snapshot_free(struct raft_snapshot *s);
/* The newest valid one of @own, or 0 and NULL when there is none at all. Any thread. */
int rguard__snapshot_newest(struct rguard_disk *d, const struct rguard_wal_member *own,
                            struct raft_snapshot **out, struct rguard_snapshot_note *note);
/* The same, but the data of those up to entry @unread is not verified. */
int rguard__snapshot_find(struct rguard_disk *d, const struct rguard_wal_member *own,
                          uint64_t unread, struct raft_snapshot **out,
                          struct rguard_snapshot_note *note);
/* The same, where the log can be replayed from it. */
int rguard__snapshot_load(struct rguard_storage *st, struct raft_snapshot **out);
/* The oldest state that the log can be replayed from; NULL: the empty one. */
int rguard__snapshot_load_oldest(struct rguard_storage *st, struct raft_snapshot **out);
/* Returns the newest valid snapshot in front of entry @index, without its data, or NULL. With
 * @verified all of the file is read. Any thread. */
struct raft_snapshot *rguard__snapshot_before(struct rguard_disk *d,
                                              const struct rguard_wal_member *own, uint64_t index,
                                              bool verified);
void rguard__snapshot_drop_after(struct rguard_storage *st, uint64_t index);
/* Removes the file of @s, which has been stored but has not replaced the log yet. */
int rguard__snapshot_remove(struct rguard_storage *st, const struct raft_snapshot *s);
/* The state is wrong, and the newest ones may hold it: the next process starts from the oldest. */
void rguard__snapshot_distrust(struct rguard_storage *st);

/* ---- snapshot_put.c -------------------------------------------------------------------------- */

/* A snapshot on its way to the disk. */
struct rguard_put
{
    const struct raft_snapshot *snapshot;
    bool installs;                  /* it has come from the leader, and replaces the log */
    const struct raft_buffer *bufs; /* to be written next: the snapshot's own, or a slice */
    bool last;                      /* nothing follows them */
    int status;
    struct raft_buffer section; /* the library's own state */
    bool files;                 /* the engine's is a bundle */
    uint64_t spared;            /* the snapshot at this entry is being sent */
    uint64_t retained;          /* the log stays from here on, with its snapshot; 0: no need */
    uint64_t unloadable;        /* This is a copy of storage.unloadable, for the worker. */
    bool alone;                 /* older ones are to go; .tight says that they have */
    /* If set, reads the complete file before it gets its name. After an error the file goes. */
    int (*check)(void *user, struct rguard_snapshot_reader *r);
    void *user;

    struct rguard_disk *disk;
    struct rguard_wal_member own;
    struct rguard_snapshot_writer writer;
    const struct rguard_storage *storage;
    unsigned tight;
    uint64_t instead; /* there was no room: the snapshot that is good enough; 0: none */
    bool log_reset;   /* the entries in the log have gone */
};

/* What a leader has heard from its peers, and sent them. */
struct rguard_followers
{
    struct rguard_follower
    {
        uint64_t peer, heard_ms;
        uint64_t given; /* last entry of the snapshot that it was sent; 0: none */
    } each[RGUARD_CHANNEL_MAX_PEERS];
    unsigned n;
};

struct rguard_put rguard__put_begin(const struct rguard_storage *st, const struct raft_snapshot *s,
                                    bool installs);
/* Writes p->bufs, on any thread. After an error in p->status, what there is of the file goes. */
void rguard__put_write(struct rguard_put *p);
/* Removes those before the newest that is ours and can be read, and returns its index; 0: there is
 * none. Any thread. */
uint64_t rguard__snapshot_keep_one(struct rguard_disk *d, const struct rguard_wal_member *own);
/* After the last write: the log is trimmed, or the next attempt prepared. */
void rguard__put_end(struct rguard_storage *st, struct rguard_put *p,
                     const struct rguard_followers *f);
/* At the start, which may find the disk full; @s: the newest one, or NULL. */
void rguard__snapshot_make_room(struct rguard_storage *st, const struct raft_snapshot *s);

/* ---- compaction.c ---------------------------------------------------------------------------- */

/* Is a snapshot due? */
void rguard__compaction_settle(struct rguard_storage *st);
/* None is. */
void rguard__compaction_rest(struct rguard_storage *st);
/* There is one. */
void rguard__compaction_based(struct rguard_storage *st, const struct raft_snapshot *s);
void rguard__compaction_failed(struct rguard_storage *st);
/* That was not the disk's fault: the pause does not grow. */
void rguard__compaction_soon(struct rguard_storage *st);
/* The log has grown as far as it may. */
bool rguard__compaction_overdue(const struct rguard_storage *st);
void rguard__compaction_tick(struct rguard_storage *st);
bool rguard__compaction_pauses(const struct rguard_storage *st);
/* How many entries, the one at @index included, stay in front of a snapshot that ends there. */
unsigned rguard__compaction_keep(struct rguard_storage *st, raft_index index,
                                 const struct rguard_followers *all);
/* The first entry that libraft is given at the start, when its snapshot ends at @index. */
uint64_t rguard__compaction_begin(const struct rguard_storage *st, uint64_t index);
/* Bytes that the disk needs for the log as it grows behind a snapshot of @state bytes, and for the
 * next one. */
uint64_t rguard__compaction_needs(const struct rguard_storage *st, uint64_t state);
/* Free bytes; how many of @most more the log can take; how many of those are not for everybody. */
uint64_t rguard__disk_room(const struct rguard_storage *st);
uint64_t rguard__log_room(const struct rguard_storage *st, uint64_t most);
uint64_t rguard__log_reserve(const struct rguard_storage *st);
/* Is there room for @bytes more in the log? 0, RGUARD_EBUSY (not yet) or -ENOSPC. */
int rguard__compaction_takes(const struct rguard_storage *st, uint64_t bytes);

/* ---- peer_list.c, restore.c ------------------------------------------------------------------ */

/* Cuts up @list, into which @peers point then. Returns how many they are; 0: it is no list. */
size_t rguard__peers_parse(char *list, struct rguard_peer peers[RGUARD_MAX_MEMBERS]);
/* Checked, as voters, by id. @conf is to be closed in any case. */
int rguard__conf_of_peers(const struct rguard_peer *peers, size_t n, uint64_t own,
                          struct raft_configuration *conf, char *errmsg, size_t cap);

#define RGUARD_HALF_RESTORED \
    "a restore has not finished here: empty the directory and restore again"
bool rguard__half_restored(const char *dir);

/* ---- survivor.c: a majority is gone for good, and this member goes on alone ------------------ */

struct rguard_survivor
{
    rguard_wal *wal;
    struct rguard_wal_report report;
    struct rguard_wal_member member;
    struct raft_configuration conf;            /* the last one that it knows */
    const char *address;                       /* its own in there; NULL: it is no member */
    uint64_t snapshot_index, snapshot_cluster; /* 0: none; 0: it names none */
    bool half_done;                            /* a new cluster was begun, and not finished */
    bool forgetful;                            /* the metadata is lost */
};

int rguard__survivor_open(struct rguard_survivor *s, const char *dir, bool look, char *why,
                          size_t cap);
int rguard__survivor_found(struct rguard_survivor *s, uint64_t cluster);
int rguard__survivor_close(struct rguard_survivor *s);

#endif
