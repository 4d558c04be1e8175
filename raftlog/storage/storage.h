/* SPDX-License-Identifier: Apache-2.0 */
/* The storage module keeps a replica's directory: term and vote, the log and snapshots.
 *
 *     log.c             opens the directory, loads it, and writes term, vote and entries
 *     snapshot.c        reads and writes snapshot files, and chooses the one to load
 *     compaction.c      decides when a snapshot is due, stores it, and trims the log
 *     repair.c          scrubs, and salvages a damaged directory (repair.h)
 *     backup*.c         takes and restores backups (backup_file.h)
 *     membership.c      changes members or addresses while the node is down
 *
 * Functions return their errors. Whether a failed write ends the process is decided in replica/.
 * They run on the loop's thread unless their comment allows any thread. */
#ifndef RGUARD_RAFTLOG_STORAGE_H
#define RGUARD_RAFTLOG_STORAGE_H

#include "raftlog/libraft/libraft.h"

/* This state decides when the next snapshot is due, and how much of the log is kept. */
struct rguard_compaction
{
    uint64_t counted;     /* The entries up to this applied index are included in bytes. */
    uint64_t bytes;       /* The entries applied since the last snapshot take this many bytes. */
    uint64_t state_bytes; /* The last snapshot has this size. */
    uint64_t shed_to;     /* The entries up to this index are to be dropped from memory. */
    uint64_t retry_ms;    /* After a failed snapshot, none is tried before this time. */
    uint64_t failed_at;   /* This was the applied index when a snapshot last failed. */
    bool yielded;         /* True if the log has given disk space back since the last snapshot. */
    /* True if a snapshot was stored since the start, so that the next needs no staggering. */
    bool phased;
    unsigned pause_ms; /* The pause after a failed snapshot has grown to this length. */
    /* This is 0 if the disk has enough space. At 1 the log's budget is halved, at 2 quartered. */
    unsigned tight;
};

/* An append is one request of libraft whose entries are on their way to the disk. */
struct rguard_append
{
    void *user;
    struct raft_io_append *req;
    raft_io_append_cb cb;
    struct rguard_append *next;
};

/* This is the storage state of one replica. */
struct rguard_storage
{
    const struct rguard_node *node;
    struct raft *raft;
    struct rguard_libraft *libraft;

    uint64_t term, vote;
    /* True while term or vote is newer in memory than on disk. No message may be sent then. */
    bool vote_dirty;

    unsigned appends_in_flight;
    /* Appends last made progress at this time: the first was queued, or one completed. */
    uint64_t append_moved_ms;
    /* The log was last seen waiting because of this resource shortage, a -errno, or 0. */
    int shortage;
    struct rguard_append *append_free; /* Finished appends wait in this list to be used again. */
    struct rguard_wal_record *records; /* This scratch array passes entries to the log. */
    size_t records_cap;

    struct rguard_compaction compaction;
    bool baseless; /* True if the last load found no snapshot that the log continues from. */
    /* This is the index of the newest snapshot that was removed as possibly wrong. */
    uint64_t dropped;
    /* The data of snapshots up to this index is not needed, and so not verified. */
    uint64_t unread;
    /* This is the index of the oldest snapshot that the engine could not load, or 0. It and
     * newer ones count as damaged until another has replaced them. */
    uint64_t unloadable;
};

/* ---- log.c: opening the directory ------------------------------------------------------------ */

/* Opens node->wal and node->disk. Damage is repaired here if that loses nothing. Damage that
 * needs the peers is reported in node->damage, and the call still succeeds. */
int rguard__storage_open(struct rguard_node *node, char *errmsg, size_t cap);
/* Logs which I/O back end the log uses, and why. */
void rguard__say_backend(struct rguard_node *node);
/* Implements seams.open_log on the file system. It refuses an unfinished restore, and a
 * directory that has foreign files but no log. */
int rguard__real_log(void *user, const char *dir, const struct rguard_wal_options *options,
                     rguard_wal **out, struct rguard_wal_report *report);
/* Implements seams.open_log for a node with peers. Unlike rguard__real_log(), it reports
 * snapshots without a log as damage instead of starting a new log beside them. */
int rguard__real_member_log(void *user, const char *dir, const struct rguard_wal_options *options,
                            rguard_wal **out, struct rguard_wal_report *report);
/* Opens the log in @dir read-only whatever its damage, and holds its lock. */
int rguard__real_unrepairable(void *user, const char *dir, const struct rguard_wal_options *options,
                              rguard_wal **out);
/* Implements seams.open_disk on the file system. */
int rguard__real_disk(void *user, const char *dir, struct rguard_disk **out);

/* ---- log.c: term, vote and appends ----------------------------------------------------------- */

/* Sets the term in memory; a higher term clears the vote. Returns RAFT_INVALID for a lower one. */
int rguard__set_term(struct rguard_storage *st, raft_term term);
/* Sets the vote in memory. Returns RAFT_INVALID for a second candidate in the same term. */
int rguard__set_vote(struct rguard_storage *st, raft_id id);
/* Makes term and vote durable in one write, if they have changed. */
int rguard__vote_flush(struct rguard_storage *st);
/* Allocates an append for @n entries, or returns NULL if memory is short. */
struct rguard_append *rguard__append_new(struct rguard_storage *st, unsigned n);
/* Gives back an append that was not begun, or whose beginning failed. */
void rguard__append_drop(struct rguard_storage *st, struct rguard_append *a);
/* Queues @entries at the end of the log. @done gets @a when they are durable or have failed, and
 * must call rguard__append_done(). */
int rguard__append_begin(struct rguard_storage *st, struct rguard_append *a,
                         const struct raft_entry *entries, unsigned n,
                         void (*done)(void *a, int status));
/* Notes that append @a has completed, and gives it back. */
void rguard__append_done(struct rguard_storage *st, struct rguard_append *a);
/* Logs, once, that appends are waiting for descriptors or memory. Call it at each tick. */
void rguard__say_shortage(struct rguard_storage *st);
/* Frees the buffers of @st. It closes neither the log nor the disk. */
void rguard__storage_free(struct rguard_storage *st);

/* ---- log.c: what libraft starts with --------------------------------------------------------- */

/* Makes the log continue from snapshot @s, which may be NULL, by resetting a log that is older
 * or conflicts with it. Returns RGUARD_ECORRUPT if entries are missing between the two. */
int rguard__reconcile(struct rguard_storage *st, const struct raft_snapshot *s);
/* Sets *@out to the newest usable snapshot or NULL, reconciles the log with it, and sets *@first
 * to the first index that libraft is to load. */
int rguard__load_base(struct rguard_storage *st, struct raft_snapshot **out, raft_index *first);
/* Reads and verifies the entries from @first on, in memory from raft_malloc(), and loads term
 * and vote into @st. */
int rguard__load_log(struct rguard_storage *st, raft_index first, struct raft_entry **out,
                     size_t *n_out);
/* Writes @conf as the first entry of a new cluster. Returns 0 or a libraft error. */
int rguard__bootstrap(struct rguard_storage *st, const struct raft_configuration *conf);

/* ---- snapshot.c: one file, on any thread ----------------------------------------------------- */

/* This is the decoded header of a snapshot file. */
struct rguard_snapshot_head
{
    uint64_t index, term, cluster;
    /* These give the configuration's log index and its encoded size. */
    uint64_t conf_index, conf_bytes;
    uint64_t bytes;         /* The data, which follows the configuration, has this size. */
    uint32_t conf_crc, crc; /* These are the CRC32Cs of the configuration and of the data. */
    struct rguard_form form;
};

/* A writer produces one snapshot file. It writes the header last, because that holds the length
 * and the checksum of the data. */
struct rguard_snapshot_writer
{
    struct rguard_draft *draft; /* This is the temporary file, or NULL if none is begun. */
    struct rguard_snapshot_head head;
    bool complete; /* True once rguard__writer_reread() has written the header. */
};

/* Begins the file for @s under a temporary name. Returns -ENOSPC unless the disk has space for
 * the lengths in s->bufs. */
int rguard__writer_begin(struct rguard_snapshot_writer *w, struct rguard_disk *d,
                         const struct raft_snapshot *s, uint64_t cluster, struct rguard_form form);
/* Appends snapshot data to the file of @writer, a struct rguard_snapshot_writer. */
int rguard__writer_add(void *writer, const void *data, size_t len);
/* Ends the writer, and must be called even after an error. With @status 0 the file becomes
 * durable under its final name. Otherwise it is deleted, and @status is returned. */
int rguard__writer_end(struct rguard_snapshot_writer *w, int status);

/* A reader reads one snapshot file, and verifies its data on the way. */
struct rguard_snapshot_reader
{
    struct rguard_snapshot_head head;
    struct raft_configuration conf;
    uint64_t at; /* The next read begins at this offset in the data. The caller may set it. */

    struct rguard_disk *disk;
    struct rguard_file *file;
    uint8_t *blocks; /* This buffer holds the file's bytes from offset @from up to @to. */
    size_t cap;
    uint64_t from, to;
    uint64_t checked; /* The data before this offset is included in @crc. */
    uint32_t crc;
};

/* Opens the snapshot at @index and @term, and verifies its header and configuration. Close the
 * reader even after an error. */
int rguard__reader_open(struct rguard_snapshot_reader *r, struct rguard_disk *d, uint64_t index,
                        uint64_t term);
/* Completes the file of @w without naming it, and opens it like rguard__reader_open(). */
int rguard__writer_reread(struct rguard_snapshot_writer *w, struct rguard_disk *d,
                          struct rguard_snapshot_reader *r);
/* Reads the next @len bytes of data into @buf, or only verifies them if @buf is NULL. If nothing
 * was skipped and the data is damaged, the read that reaches its end fails with RGUARD_ECORRUPT,
 * if an earlier one has not. */
int rguard__reader_read(void *reader, void *buf, size_t len);
/* Reads and verifies the library's own state, which may be empty. Call it before any other read.
 * The caller frees out->base. */
int rguard__reader_section(struct rguard_snapshot_reader *r, struct raft_buffer *out);
/* Releases the reader. It may be zeroed, or closed already. */
void rguard__reader_close(struct rguard_snapshot_reader *r);

/* ---- snapshot.c: choosing a snapshot --------------------------------------------------------- */

/* A struct raft_snapshot from these functions has the length of the data, but the data stays on
 * disk. @own is this node's membership record, by which another cluster's snapshots are refused. */

/* The note says what a search for the newest snapshot came across. */
struct rguard_snapshot_note
{
    char bad[64];     /* This is the name of the newest snapshot, if that is not valid. */
    int why;          /* This error says why it is not valid; 0 if it is. */
    uint64_t cluster; /* The snapshot that was chosen names this cluster. */
};

/* Returns the size of the data of @s. */
uint64_t rguard__snapshot_bytes(const struct raft_snapshot *s);
/* Allocates an empty snapshot with one buffer, or returns NULL. */
struct raft_snapshot *rguard__snapshot_new(void);
/* Frees @s, which may be NULL, but not the data that its buffers point to. */
void rguard__snapshot_free(struct raft_snapshot *s);
/* Sets *@out to the newest valid snapshot, on any thread. If there are no snapshot files, it
 * returns 0 and sets NULL. If none of them is valid, it returns an error. */
int rguard__snapshot_newest(struct rguard_disk *d, const struct rguard_wal_member *own,
                            struct raft_snapshot **out, struct rguard_snapshot_note *note);
/* Works like rguard__snapshot_newest(), but does not verify the data of snapshots up to index
 * @unread. */
int rguard__snapshot_find(struct rguard_disk *d, const struct rguard_wal_member *own,
                          uint64_t unread, struct raft_snapshot **out,
                          struct rguard_snapshot_note *note);
/* Sets *@out to the newest valid snapshot, and logs a damaged one. If none is valid but the log
 * begins at index 1, it succeeds with NULL. */
int rguard__snapshot_load(struct rguard_storage *st, struct raft_snapshot **out);
/* Sets *@out to the oldest snapshot that the log can be replayed from, or to NULL if the log
 * begins at index 1. Returns RGUARD_ECORRUPT if there is no such starting point. */
int rguard__snapshot_load_oldest(struct rguard_storage *st, struct raft_snapshot **out);
/* Returns the newest valid snapshot before entry @index, or NULL, on any thread. Its data is
 * verified only if @verified is set. */
struct raft_snapshot *rguard__snapshot_before(struct rguard_disk *d,
                                              const struct rguard_wal_member *own, uint64_t index,
                                              bool verified);
/* Durably removes all snapshots after entry @index. A failure is logged. */
void rguard__snapshot_drop_after(struct rguard_storage *st, uint64_t index);
/* Removes the file of @s, which has been stored but has not replaced the log yet. */
int rguard__snapshot_remove(struct rguard_storage *st, const struct raft_snapshot *s);
/* Removes all snapshots newer than the oldest starting point for a replay. Call it when the
 * state has diverged, because they may hold the same error. */
void rguard__snapshot_distrust(struct rguard_storage *st);

/* ---- compaction.c: storing a snapshot -------------------------------------------------------- */

/* A put is one snapshot on its way to the disk. */
struct rguard_put
{
    const struct raft_snapshot *snapshot;
    bool installs; /* True if the snapshot came from the leader, and replaces the log. */
    /* These buffers are written next: the snapshot's own, or one slice. */
    const struct raft_buffer *bufs;
    bool last; /* True if no data follows these buffers. */
    int status;
    struct raft_buffer section; /* This is the library's own state, which precedes the engine's. */
    bool files;                 /* True if the engine's data is a bundle of files. */
    /* The snapshot at this index is being sent to a peer, and is kept if space allows. */
    uint64_t spared;
    /* The log from this index on is kept, with the snapshot before it, if space allows; 0 asks
     * for nothing. */
    uint64_t retained;
    uint64_t unloadable; /* This is a copy of storage.unloadable, for the worker. */
    /* True if all older snapshots are to be removed. A nonzero @tight then says that they were. */
    bool alone;
    /* If set, this function reads the complete file before it gets its name. If it fails, the
     * file is deleted. */
    int (*check)(void *user, struct rguard_snapshot_reader *r);
    void *user;

    struct rguard_disk *disk;
    struct rguard_wal_member own;
    struct rguard_snapshot_writer writer;
    const struct rguard_storage *storage;
    unsigned tight; /* The worker found this new value for compaction.tight. */
    /* If the disk was full, this is the index of the one older snapshot that was kept, or 0. */
    uint64_t instead;
    bool log_reset; /* True if the put has discarded the entries in the log. */
};

/* This list says what a leader has heard from its followers, and sent them. */
struct rguard_followers
{
    struct rguard_follower
    {
        uint64_t peer, heard_ms; /* The peer was last heard at heard_ms; 0 means never. */
        uint64_t given; /* The snapshot that the peer was sent ends at this index; 0 if none. */
    } each[RGUARD_CHANNEL_MAX_PEERS];
    unsigned n;
};

/* Returns a put for @s that writes all of s->bufs at once. The caller may adjust its fields. */
struct rguard_put rguard__put_begin(const struct rguard_storage *st, const struct raft_snapshot *s,
                                    bool installs);
/* Writes p->bufs, on any thread. After the last buffers it names the file and removes older
 * snapshots. If p->status is or becomes an error, the partial file is deleted. */
void rguard__put_write(struct rguard_put *p);
/* Removes all snapshots before the newest valid one, and returns that one's index, or 0 if there
 * is none. It may run on any thread. */
uint64_t rguard__snapshot_keep_one(struct rguard_disk *d, const struct rguard_wal_member *own);
/* Finishes a put after its last write. On success it trims the log; on failure it schedules the
 * next attempt. */
void rguard__put_end(struct rguard_storage *st, struct rguard_put *p,
                     const struct rguard_followers *f);
/* Frees disk space at the start, if that is short, by keeping only @s, the newest snapshot, and
 * little of the log before it. @s may be NULL. */
void rguard__snapshot_reclaim_space(struct rguard_storage *st, const struct raft_snapshot *s);

/* ---- compaction.c: when a snapshot is due, and what is kept ---------------------------------- */

/* Counts newly applied entries, drops a few old ones from memory, and makes a snapshot due once
 * the log has used up its budget. Call it in each loop step. */
void rguard__compaction_step(struct rguard_storage *st);
/* Restores libraft's snapshot threshold to the program's option, so that no snapshot is due by
 * size. */
void rguard__compaction_not_due(struct rguard_storage *st);
/* Starts counting anew from snapshot @s, which was just stored or loaded. */
void rguard__compaction_restart(struct rguard_storage *st, const struct raft_snapshot *s);
/* Notes a failed snapshot, and doubles the pause before the next attempt, up to a minute. */
void rguard__compaction_failed(struct rguard_storage *st);
/* Allows the next attempt after one election timeout. Call it if the disk was not to blame for a
 * failure, so that the pause does not grow. */
void rguard__compaction_retry_soon(struct rguard_storage *st);
/* Tells whether the log has grown to four times its budget since the last snapshot. */
bool rguard__compaction_overdue(const struct rguard_storage *st);
/* Takes a snapshot that is due if the disk is too full for the entry that would trigger it. */
void rguard__compaction_tick(struct rguard_storage *st);
/* Tells whether the pause after a failed snapshot is still running. */
bool rguard__compaction_pauses(const struct rguard_storage *st);
/* Returns how many trailing entries, the one at @index included, the log keeps of those that a
 * snapshot at @index covers. */
unsigned rguard__compaction_keep(struct rguard_storage *st, raft_index index,
                                 const struct rguard_followers *all);
/* Returns the first index that libraft is given at the start, if its snapshot ends at @index. */
uint64_t rguard__compaction_begin(const struct rguard_storage *st, uint64_t index);
/* Returns the disk space that is needed for the log to grow after a snapshot of @state bytes,
 * and for the next snapshot. */
uint64_t rguard__compaction_needs(const struct rguard_storage *st, uint64_t state);
/* Returns the free bytes on the disk, or UINT64_MAX if that is unknown. */
uint64_t rguard__disk_space(const struct rguard_storage *st);
/* Returns how many more bytes the log can take, up to @most. */
uint64_t rguard__log_space(const struct rguard_storage *st, uint64_t most);
/* Returns how many bytes of the log's free space are held back from ordinary commands. */
uint64_t rguard__log_reserve(const struct rguard_storage *st);
/* Returns the free bytes that remain if the log preallocates its next segment, as it may at any
 * time. */
uint64_t rguard__space_beside_log(const struct rguard_storage *st);
/* Returns 0 if the log has space for @bytes more, RGUARD_EBUSY if a snapshot may soon free some,
 * and otherwise -ENOSPC. */
int rguard__log_admit(const struct rguard_storage *st, uint64_t bytes);

/* ---- backup_restore.c ------------------------------------------------------------------------ */

/* Parses "ID=ADDRESS,..." by cutting up @list, into which @peers then point. Returns their
 * number, or 0 if the list is malformed. */
size_t rguard__peers_parse(char *list, struct rguard_peer peers[RGUARD_MAX_MEMBERS]);
/* Checks @peers, which must include @own, and makes them the voters of @conf, sorted by id.
 * Close @conf even after an error. */
int rguard__conf_of_peers(const struct rguard_peer *peers, size_t n, uint64_t own,
                          struct raft_configuration *conf, char *errmsg, size_t cap);

/* This error text refuses a directory whose restore was interrupted. */
#define RGUARD_HALF_RESTORED \
    "a restore has not finished here: empty the directory and restore again"
/* Tells whether a restore has begun in @dir and has not finished. */
bool rguard__half_restored(const char *dir);

/* ---- membership.c: one member goes on alone after a majority is lost for good ---------------- */

/* A survivor is the opened directory of a member that is not running. */
struct rguard_survivor
{
    rguard_wal *wal;
    struct rguard_wal_report report;
    struct rguard_wal_member member;
    struct raft_configuration conf; /* This is the last configuration that the member knows. */
    const char *address; /* This is its own address in conf, or NULL if it is not in it. */
    /* These are the newest snapshot's index and cluster id; each is 0 if there is none. */
    uint64_t snapshot_index, snapshot_cluster;
    bool half_done; /* True if the change to a new cluster was begun, and not finished. */
    bool forgetful; /* True if the log's metadata, with term and vote, was lost. */
};

/* Opens the member's directory @dir, read-only if @look is set. After an error nothing is left
 * open, and @why explains. */
int rguard__survivor_open(struct rguard_survivor *s, const char *dir, bool look, char *why,
                          size_t cap);
/* Makes the member the only voter of a new cluster with id @cluster. If an earlier attempt was
 * interrupted, it is finished under that attempt's id. */
int rguard__survivor_new_cluster(struct rguard_survivor *s, uint64_t cluster);
/* Closes the directory, and returns the result of closing its log. */
int rguard__survivor_close(struct rguard_survivor *s);

#endif
