/* SPDX-License-Identifier: Apache-2.0 */
/* The storage module keeps a replica's directory: term and vote, the log and snapshots.
 *
 *     log.c             opens the directory, loads it, and writes term, vote and entries
 *     snapshot*.c       read and write snapshot files, and choose the one to load
 *     verdicts.c        says what may be done with each snapshot (verdicts.h)
 *     link_*.c          keep the immutable files of a snapshot as hard links (links.h)
 *     compaction.c      says when the log needs a snapshot, and how much of it is kept
 *     put.c             stores a snapshot, removes older ones, and trims the log
 *     backoff.c         says what precedes the next snapshot after one has failed (backoff.h)
 *     repair.c          scrubs, and salvages a damaged directory (repair.h)
 *     backup*.c         takes and restores backups (backup_file.h)
 *     membership.c      changes members or addresses while the node is down
 *
 * Functions return their errors. Whether a failed write ends the process is decided in replica/.
 * They run on the loop's thread unless their comment allows any thread. */
#ifndef RGUARD_RAFTLOG_STORAGE_H
#define RGUARD_RAFTLOG_STORAGE_H

#include "raftlog/libraft/libraft.h"
#include "raftlog/storage/backoff.h"
#include "raftlog/storage/links.h"
#include "raftlog/storage/verdicts.h"

/* This state decides when the next snapshot is due, and how much of the log is kept. A snapshot is
 * due when the log has grown by its budget: by default 16 MiB plus half the size of the state. */
struct rguard_compaction
{
    /* The applied entries up to and including this index have been counted in @bytes. */
    uint64_t counted;
    /* The entries applied since the last regular snapshot take this many bytes. */
    uint64_t bytes;
    /* True if the newest snapshot is an interim one. The last regular one then has the index @regular,
     * which is 0 if there has been none. */
    bool has_interim;
    uint64_t regular;
    uint64_t state_bytes; /* The data of the last snapshot has this many bytes. */
    /* The last snapshot that was to link its files shares all but this many bytes with the engine. */
    uint64_t copied_bytes;
    bool is_due; /* True once the log has grown enough, until the next attempt has ended. */
    /* The last snapshot was stored at this time. Under heavy load the log may grow by @extra_bytes
     * beyond its budget before the next. */
    uint64_t stored_ms, extra_bytes;
    /* This was the applied index when a snapshot last failed, or 0. On a full disk the next attempt
     * waits until a later entry is applied. */
    uint64_t failed_at;
    /* The node's last snapshot of its own state has ended with this error, or with 0. */
    int error;
    /* True if a snapshot has found no space since the last one was stored. The log then preallocates
     * nothing while space is short. */
    bool yielded;
    /* The last snapshot began when the log ended at @begun_at. The log has to take less than @log_share
     * bytes beside it, unless that is 0. The free space cannot say so later, because what the snapshot has
     * written would count twice. */
    uint64_t begun_at, log_share;
    /* True once a snapshot was stored since the start. The first one comes early, by an amount that
     * depends on the node's id, so that the members do not all take theirs at once. */
    bool staggered;
    /* This says how short disk space is. At 0 there is enough. At 1 the log may grow only half as
     * much as usual before a snapshot is due, and at 2 a quarter. */
    unsigned tight;
};

/* These are the times of the attempts to store a snapshot. */
struct rguard_put_times
{
    uint64_t begun_ms, ended_ms; /* One has last begun, and one has last ended, at these times. */
    uint64_t last_ms, before_last_ms; /* The last two have taken this long. */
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
    /* True while term or vote is newer in memory than on disk. Only a RequestVote may be sent
     * then (protocol/election.h). */
    bool vote_dirty;

    unsigned appends_in_flight;
    /* Appends last made progress at this time: the first was queued, or one completed. */
    uint64_t append_moved_ms;
    /* At the last tick, appends were waiting because the log lacked a resource. This is the -errno
     * that says which, such as -EMFILE, or 0 if they were not waiting. */
    int shortage;
    struct rguard_append *append_free; /* Finished appends wait in this list to be used again. */
    struct rguard_wal_record *records; /* This scratch array passes entries to the log. */
    size_t records_cap;

    struct rguard_compaction compaction;
    struct rguard_put_times put_times;
    struct rguard_backoff backoff;
    /* This many free bytes of the disk are left to an engine with durable(). Any thread may read it. */
    _Atomic uint64_t engine_reserve;
    /* This is 1 once the log has said that the files of a snapshot are copied instead of linked. */
    uint64_t said_copies;
    /* True if the last load found no snapshot that the log continues from. */
    bool lacks_base_snapshot;
    /* This is the index of the newest snapshot that was removed because its state may be wrong, or
     * 0. The scrub does not report such a file as missing. */
    uint64_t dropped;
    struct rguard_snapshot_records snaps;
};

/* ---- log.c: opening the directory ------------------------------------------------------------ */

/* Opens node->wal and node->disk. Damage is repaired here if that loses nothing. Damage that
 * needs the peers is reported in node->damage, and the call still succeeds. */
int rguard__storage_open(struct rguard_node *node, char *errmsg, size_t cap);
/* Logs which I/O back end the log uses, and why. */
void rguard__say_backend(struct rguard_node *node);
/* Opens the log in @dir on the real file system, as the default for env.open_log. It refuses an
 * unfinished restore, and a directory that has foreign files but no log. */
int rguard__real_log(void *user, const char *dir, const struct rguard_wal_options *options,
                     rguard_wal **out, struct rguard_wal_report *report);
/* Opens the log in @dir for a node that has peers. Unlike rguard__real_log(), it reports snapshots
 * without a log as damage instead of starting a new log beside them. */
int rguard__real_member_log(void *user, const char *dir, const struct rguard_wal_options *options,
                            rguard_wal **out, struct rguard_wal_report *report);
/* Opens the log in @dir read-only whatever its damage, and holds its lock. */
int rguard__real_unrepairable(void *user, const char *dir, const struct rguard_wal_options *options,
                              rguard_wal **out);
/* Opens @dir on the real file system for snapshots and small files, as the default for
 * env.open_disk. */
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
/* Returns @a to the free list. Call it if rguard__append_begin() was not called for @a, or has
 * failed. */
void rguard__append_drop(struct rguard_storage *st, struct rguard_append *a);
/* Queues @entries at the end of the log. @done gets @a when they are durable or have failed, and
 * must call rguard__append_done(). */
int rguard__append_begin(struct rguard_storage *st, struct rguard_append *a,
                         const struct raft_entry *entries, unsigned n,
                         void (*done)(void *a, int status));
/* Notes that append @a has completed, and returns it to the free list. */
void rguard__append_done(struct rguard_storage *st, struct rguard_append *a);
/* Logs, once, that appends are waiting for descriptors or memory, or that a write was repeated. Call it at each tick. */
void rguard__say_shortage(struct rguard_storage *st);
/* Frees the buffers of @st. It closes neither the log nor the disk. */
void rguard__storage_free(struct rguard_storage *st);

/* ---- log.c: what libraft starts with --------------------------------------------------------- */

/* Makes the log continue from snapshot @s, which may be NULL. A log that ends before @s, or has
 * another term at its index, is emptied. Returns RGUARD_ECORRUPT if entries are missing before the
 * log's first that @s does not cover. */
int rguard__reconcile(struct rguard_storage *st, const struct raft_snapshot *s);
/* Sets *@out to the newest usable snapshot or NULL, makes the log continue from it, and calls
 * rguard__start_from(). @unread is as for rguard__snapshot_load(). */
int rguard__load_base(struct rguard_storage *st, uint64_t unread, struct raft_snapshot **out);
/* Forgets that rguard__load_base() has found no snapshot, because no repair is to follow from that. */
void rguard__missing_base_forget(struct rguard_storage *st);
/* Takes @s, which the log continues, for the newest snapshot. It may be NULL. */
void rguard__start_from(struct rguard_storage *st, const struct raft_snapshot *s);
/* Returns the first index that libraft is to load at a start from @s, which may be NULL. */
raft_index rguard__first_to_load(struct rguard_storage *st, const struct raft_snapshot *s);
/* Reads and verifies the entries from @first on, in memory from raft_malloc(), and loads term
 * and vote into @st. Commands beyond the budget in memory are evicted (libraft/log_memory.c). */
int rguard__load_log(struct rguard_storage *st, raft_index first, struct raft_entry **out,
                     size_t *n_out);
/* Frees the @n entries of rguard__load_log(), if libraft is not given them. */
void rguard__loaded_free(struct raft_entry *entries, size_t n);
/* Writes @conf as the first entry of a new cluster. Returns 0 or a libraft error. */
int rguard__bootstrap(struct rguard_storage *st, const struct raft_configuration *conf);

/* ---- snapshot.c: one file, on any thread ----------------------------------------------------- */

/* A snapshot may record this about the state that it was taken from. */
struct rguard_recorded
{
    uint64_t digest, version; /* These are engine.digest() and engine.version of its maker. */
    bool is_known;            /* False if the snapshot records nothing. */
};

#define RGUARD_RECORDED_BYTES RGUARD_NOTE_BYTES
/* These two encode and decode a record. Zeros mean that nothing is recorded. */
void rguard__recorded_put(uint8_t p[RGUARD_RECORDED_BYTES], const struct rguard_recorded *r);
struct rguard_recorded rguard__recorded_get(const uint8_t p[RGUARD_RECORDED_BYTES]);

/* This is the decoded header of a snapshot file. */
struct rguard_snapshot_head
{
    uint64_t index, term, cluster;
    /* These give the configuration's log index and its encoded size. */
    uint64_t conf_index, conf_bytes;
    uint64_t bytes;         /* The data, which follows the configuration, has this many bytes. */
    uint32_t conf_crc, crc; /* These are the CRC32Cs of the configuration and of the data. */
    struct rguard_form form;
    struct rguard_recorded
        recorded; /* A writer's caller may set this before the file is complete. */
    /* The list of linked files has this many bytes, or 0 if there is none. With a list, @own_crc
     * covers the data that lies in the snapshot's own file. */
    uint32_t list_bytes, own_crc;
};

/* A writer produces one snapshot file. It writes the header last, because that holds the length
 * and the checksum of the data. */
struct rguard_snapshot_writer
{
    struct rguard_draft *draft; /* This is the temporary file, or NULL if none is begun. */
    struct rguard_snapshot_head head;
    bool complete; /* True once rguard__writer_reread() has written the header. */
    struct rguard_disk *disk;
    struct rguard_links links;
    struct rguard_linker *linker; /* This is NULL unless the snapshot may have linked files. */
    /* Of the linked files from the engine's checkpoint, so many bytes have another name too, and so
     * many have none. */
    uint64_t shared_bytes, unshared_bytes;
};

/* Begins the file for snapshot @s of cluster @cluster under a temporary name. Returns -ENOSPC
 * unless the disk has space for the lengths in s->bufs. */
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
    /* The snapshot's data before this offset has been added to @crc, the running checksum. */
    uint64_t checked;
    uint32_t crc;
    struct rguard_read_ahead *ahead; /* This is NULL unless the reader reads ahead. */
    struct rguard_links links;
    struct rguard_link_reader *link; /* This is NULL until a linked file is read. */
};

/* Opens the snapshot at @index and @term, and verifies its header and configuration. Close the
 * reader even after an error. */
int rguard__reader_open(struct rguard_snapshot_reader *r, struct rguard_disk *d, uint64_t index,
                        uint64_t term);
/* Completes the file of @w under its temporary name, and opens it in @r like rguard__reader_open(),
 * so that it can be checked before it counts as a snapshot. */
int rguard__writer_reread(struct rguard_snapshot_writer *w, struct rguard_disk *d,
                          struct rguard_snapshot_reader *r);
/* Reads the next @len bytes of the snapshot's data into @buf, or only verifies them if @buf is
 * NULL. One checksum covers all the data. So damage shows as RGUARD_ECORRUPT at the latest in the
 * read that reaches the end, and only if no data was skipped. A linked file has a checksum of its
 * own, which is verified if that file is read from its start. Damage in it also sets the
 * disk's has_damaged_link. */
int rguard__reader_read(void *reader, void *buf, size_t len);
/* Reads and verifies the part of the snapshot that holds raftguard's own state and not the
 * engine's, which may be empty. Call it before any other read. The caller frees out->base. */
int rguard__reader_section(struct rguard_snapshot_reader *r, struct raft_buffer *out);
/* Has a thread read the next part of a large file while the caller works on the present one. That
 * takes another buffer of 1 MiB. Without the memory or the thread, the reader works as before. */
void rguard__reader_read_ahead(struct rguard_snapshot_reader *r);
/* Releases the reader. It may be zeroed, or closed already. */
void rguard__reader_close(struct rguard_snapshot_reader *r);

/* ---- snapshot_choice.c: choosing a snapshot -------------------------------------------------- */

/* A struct raft_snapshot from these functions has the length of the data, but the data stays on
 * disk. @own is this node's membership record, by which another cluster's snapshots are refused. */

/* The note says what a search for the newest snapshot came across. */
struct rguard_snapshot_note
{
    char bad[64]; /* This is the name of the newest snapshot, if that is not valid. */
    /* This error says why the newest snapshot file is not valid. It is 0 if that file is valid. */
    int why;
    uint64_t cluster; /* This is the cluster id in the snapshot that was chosen, or 0. */
};

/* Returns the engine's immutable_files, or NULL if nothing is linked because @node is the sole voter
 * of @conf and has not asked for links. It may run on any thread. */
const char *rguard__linked_patterns(const struct rguard_node *node,
                                    const struct raft_configuration *conf);
/* Tells whether this replica's next snapshot links. */
bool rguard__snapshots_link(const struct rguard_storage *st);
/* Returns how many bytes of data snapshot @s has. */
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
 * begins at index 1, it succeeds with NULL. The data of snapshots up to the index @unread is not verified,
 * because the engine's own files hold that state, or it is verified later. */
int rguard__snapshot_load(struct rguard_storage *st, uint64_t unread, struct raft_snapshot **out);
/* Returns the index of the newest snapshot if its header is valid and the log continues it, and
 * otherwise 0. Choosing that snapshot changes nothing on disk, so its data may be verified
 * later. */
uint64_t rguard__snapshot_in_log(const struct rguard_storage *st);
/* Returns the newest snapshot before the index @below that the log continues, or NULL. Only its header
 * is verified. */
struct raft_snapshot *rguard__snapshot_below(const struct rguard_storage *st, uint64_t below);
/* Removes the snapshots before @index. */
void rguard__snapshot_drop_before(struct rguard_storage *st, uint64_t index);
/* Tells whether the @n entries after @index take more of the log than may wait for the engine. */
bool rguard__backlog_is_full(const struct rguard_storage *st, uint64_t index, uint64_t n);
/* Returns the index of the oldest intact snapshot that the log can be replayed from. That is 0 if the log
 * begins at index 1, and UINT64_MAX if there is no such starting point. */
uint64_t rguard__oldest_base(const struct rguard_storage *st);
/* Returns the newest valid snapshot whose index is below @index, or NULL. It may run on any thread.
 * Its data is verified only if @verified is set. */
struct raft_snapshot *rguard__snapshot_before(struct rguard_disk *d,
                                              const struct rguard_wal_member *own, uint64_t index,
                                              bool verified);
/* Durably removes all snapshots whose index is above @index. A failure is logged. */
void rguard__snapshot_drop_after(struct rguard_storage *st, uint64_t index);
/* Removes all snapshots of a node that starts anew as an empty one. */
void rguard__snapshot_drop_all(struct rguard_storage *st);
/* Notes that the snapshot at @index is gone on purpose, so that the scrub does not miss it. */
void rguard__snapshot_was_dropped(struct rguard_storage *st, uint64_t index);
/* Durably removes the file of snapshot @s. Call it only while the log has not been trimmed or reset
 * for @s. */
int rguard__snapshot_remove(struct rguard_storage *st, const struct raft_snapshot *s);

/* ---- snapshot_marks.c: verdicts that outlast the process ------------------------------------- */

/* Works as rguard__marker(), for a directory @dir that this process has not opened. */
uint64_t rguard__marker_in(const char *dir, const char *word);
/* Takes over the verdicts that the last process has left. */
void rguard__marks_load(struct rguard_storage *st);
/* Returns the index of the first snapshot whose digest nobody has confirmed, or 0. */
uint64_t rguard__first_withheld(const struct rguard_storage *st);
/* Withholds the snapshot at @index, which is about to be stored. Returns false if it must not be: the disk
 * takes no marker, or the snapshot lies before the first withheld one, and would count as confirmed. */
bool rguard__mark_withheld(struct rguard_storage *st, uint64_t index);
/* Records that the directory no longer has a withheld snapshot. */
void rguard__withheld_clear(struct rguard_storage *st);
/* Has loads pass over the snapshots from @index on. Returns false if the next process will not know that. */
bool rguard__mark_doubted(struct rguard_storage *st, uint64_t index);
/* Ends that doubt. */
void rguard__doubt_clear(struct rguard_storage *st);
/* Deletes the doubted snapshots, and any after the one @in_use, once a state that was computed anew has matched. */
void rguard__drop_doubted_snapshots(struct rguard_storage *st, uint64_t in_use);
/* Returns the index of the newest snapshot before @entry that the log continues, or 0. */
uint64_t rguard__base_before(const struct rguard_storage *st, uint64_t entry);
/* Tells whether there is such a snapshot, or the whole log. */
bool rguard__has_base(const struct rguard_storage *st, uint64_t entry);
/* Removes the snapshots that were passed over, now that the one at the index @loaded has loaded and matched.
 * A suspect keeps them until its replay is over, and a party to a tie until that is decided. */
void rguard__drop_passed_snapshots(struct rguard_storage *st, uint64_t loaded);
/* Records that the snapshot at @index loads with a wrong digest. */
void rguard__mark_mismatched(struct rguard_storage *st, uint64_t index);
/* Removes the files that mark snapshots as loading with a wrong digest, now that the snapshot at @index is
 * known to be good. They all stay if one of them marks a newer snapshot. */
void rguard__mismatches_forget(struct rguard_storage *st, uint64_t index);
/* Returns the verdict that the markers in @dir give on the snapshot at @index. Any process may call it. */
enum rguard_snapshot_verdict rguard__marked_verdict(const char *dir, uint64_t index);

/* ---- put.c: storing a snapshot --------------------------------------------------------------- */

/* A put is one snapshot on its way to the disk. */
struct rguard_put
{
    const struct raft_snapshot *snapshot;
    bool installs; /* True if the snapshot came from the leader, and replaces the log. */
    /* True if it only shortens a replay, and leaves the regular snapshots and the log as they are. */
    bool is_interim;
    /* The older snapshots after this index are interim ones, which this one replaces. */
    uint64_t regular;
    /* The next rguard__put_write() writes these buffers: all of the snapshot's data, or the next
     * part of it. */
    const struct raft_buffer *bufs;
    bool last; /* True if no data follows these buffers. */
    int status;
    /* This is raftguard's own state, which precedes the engine's data in the snapshot file. */
    struct raft_buffer section;
    struct rguard_recorded recorded;
    bool files;       /* True if the engine's data is a bundle of files. */
    uint64_t reserve; /* The file leaves this many bytes of the disk free. */
    /* The older snapshot at this index is being sent to a peer, so it is kept if disk space allows.
     * It is UINT64_MAX if there is none. */
    uint64_t spared;
    /* The log from this index on is kept, with the snapshot before it, if space allows; 0 asks
     * for nothing. */
    uint64_t retained;
    bool retains_if_tight; /* True if they are kept even on a disk that is short of space. */
    /* The engine could not load the snapshots from this index on, so they are removed once this one
     * is stored; 0 if there are none. It is the worker thread's copy of rguard__snap_deletable(). */
    uint64_t unloadable;
    /* True if all older snapshots are to be removed once this one is stored. Afterwards @tight is
     * nonzero if they were. */
    bool alone;
    /* True if the caller gives the file its name, once it has loaded. The older snapshots stay until then. */
    bool awaits_load;
    /* If set, this function reads the complete file before it gets its name. If it fails, the
     * file is deleted. It may free the data in @bufs, so the file is not written again after it. */
    int (*check)(void *user, struct rguard_snapshot_reader *r);
    void *user;
    bool has_checked; /* True once @check has been called. */

    struct rguard_disk *disk;
    struct rguard_wal_member own;
    struct rguard_snapshot_writer writer;
    const struct rguard_storage *storage;
    /* This says how short disk space is after the write, from 0 (enough) to 2, and becomes
     * compaction.tight. If it is not 0, all older snapshots were removed. */
    unsigned tight;
    /* If the write ran out of disk space, the snapshots before the newest valid one were removed.
     * This is the index of that one, or 0. */
    uint64_t kept_snapshot;
    bool log_reset; /* True if the put has discarded the entries in the log. */
};

/* Has @p keep the snapshot at @base and the log after it for a replay, even on a short disk. */
static inline void rguard__put_retains_base(struct rguard_put *p, uint64_t base)
{
    p->retained = p->retained != 0 && p->retained <= base ? p->retained : base + 1;
    p->retains_if_tight = true;
}

/* This list says what a leader has heard from its followers, and sent them. */
struct rguard_followers
{
    struct rguard_follower
    {
        uint64_t peer, heard_ms; /* The peer was last heard at heard_ms; 0 means never. */
        uint64_t
            snapshot_sent; /* The snapshot that the peer was sent ends at this index; 0 if none. */
    } each[RGUARD_CHANNEL_MAX_PEERS];
    unsigned n;
};

/* Returns a request to store snapshot @s, with all of s->bufs in one write. @installs is true if @s
 * came from the leader and replaces the log. The caller may adjust its fields. */
struct rguard_put rguard__put_begin(const struct rguard_storage *st, const struct raft_snapshot *s,
                                    bool installs);
/* Appends p->bufs to the snapshot file, on any thread. After the last buffers it gives the file its
 * final name and removes older snapshots. If p->status is or becomes an error, the partial file is
 * deleted. */
void rguard__put_write(struct rguard_put *p);
/* Removes all snapshots before the newest valid one, and returns that one's index, or 0 if there
 * is none. Unless @unloadable is 0, it prefers one before that index. It syncs the directory, and may run on
 * any thread. */
uint64_t rguard__snapshot_keep_one(struct rguard_disk *d, const struct rguard_wal_member *own,
                                   uint64_t unloadable);
/* Finishes storing a snapshot, after the last rguard__put_write(). On success it trims the log, but
 * keeps what the followers @f still need. On failure it schedules the next attempt. */
void rguard__put_end(struct rguard_storage *st, struct rguard_put *p,
                     const struct rguard_followers *f);
/* Frees space after a snapshot has found none: the log's next segment, the snapshots before the one at
 * @good, and most of the log that this one covers. It must have been verified, or @good must be 0. */
void rguard__snapshot_make_room(struct rguard_storage *st, uint64_t good);
/* Makes snapshots due sooner. Unless @good is 0, it also removes the snapshots and most of the log before
 * the verified snapshot at that index. */
void rguard__snapshot_keep_least(struct rguard_storage *st, uint64_t good);
/* Makes the interim snapshot of @p, which is the newest and is stored already, a regular one. The oldest snapshot and
 * its log are removed as after a put. */
void rguard__put_promote(struct rguard_storage *st, const struct rguard_put *p,
                         const struct rguard_followers *f);
/* If disk space is short, removes the snapshots before the one at @index and @term, and most of the log
 * that it covers. That snapshot is read first, unless it @is_verified. Returns true if anything was
 * removed, which it never is for the @index 0. */
bool rguard__snapshot_reclaim_space(struct rguard_storage *st, uint64_t index, uint64_t term,
                                    bool is_verified);

/* ---- compaction.c: when a snapshot is due, and what is kept ---------------------------------- */

/* Counts newly applied entries, drops a few old ones from memory, and returns true if the log has
 * grown enough for a snapshot. Call it in each loop step. */
bool rguard__compaction_step(struct rguard_storage *st);
/* Tells whether the log has grown enough if its padding is counted. */
bool rguard__log_fills_budget(const struct rguard_storage *st);
/* Tells whether a snapshot with linked files may be being read, as by a backup. */
bool rguard__snapshot_is_pinned(const struct rguard_storage *st);
/* Tells whether a new snapshot may free more space than it takes, even if none is due. */
bool rguard__snapshot_may_free_space(const struct rguard_storage *st);
/* Tells whether a snapshot would free the log and still fits, but may not once the log has another segment. */
bool rguard__log_crowds_out_snapshot(const struct rguard_storage *st);
/* Restarts the count of log bytes that makes the next snapshot due, from snapshot @s, which was
 * just stored or loaded. */
void rguard__compaction_restart(struct rguard_storage *st, const struct raft_snapshot *s);
/* Finds out whether the snapshot @s, from which the node starts, is an interim one. */
void rguard__compaction_resume(struct rguard_storage *st, const struct raft_snapshot *s);
/* Notes that the interim snapshot @s has been stored. */
void rguard__compaction_interim(struct rguard_storage *st, const struct raft_snapshot *s);
/* Makes the snapshot at @index count as a regular one, if it is an interim one. */
void rguard__compaction_promote(struct rguard_storage *st, uint64_t index);
/* Returns the index of the last regular snapshot, or 0 if there has been none. */
uint64_t rguard__last_regular(const struct rguard_storage *st);
/* Tells whether the next snapshot can be an interim one. */
bool rguard__interim_is_possible(const struct rguard_storage *st);
/* Tells whether one is due, if the entries since the newest snapshot have taken @replay_ms to apply. */
bool rguard__interim_is_due(const struct rguard_storage *st, uint64_t replay_ms);
/* Forgets what was measured for a snapshot that has then failed to load. */
void rguard__compaction_forget(struct rguard_storage *st);
/* Notes that a snapshot has been stored, and the log trimmed for it. */
void rguard__compaction_stored(struct rguard_storage *st);
/* Keeps the log from preparing its next segment, if a snapshot needs that space. */
void rguard__compaction_protect(struct rguard_storage *st);
/* Notes how much disk space the log may take while the snapshot that now begins is stored. */
void rguard__compaction_begins(struct rguard_storage *st);
/* Notes that this attempt has ended, with or without success. */
void rguard__compaction_ends(struct rguard_storage *st);
/* Returns how short disk space is, from 0 (enough) to 2, after a snapshot of @state bytes. One that
 * @links its files has had to copy only @copied of them. It may run on any thread. */
unsigned rguard__compaction_tightness(const struct rguard_storage *st, uint64_t state, bool links,
                                      uint64_t copied);
/* Notes how short disk space is for a node that starts from the snapshot @s, which may be NULL. */
void rguard__compaction_measure_disk(struct rguard_storage *st, const struct raft_snapshot *s);
/* Tells whether the log has grown, since the last snapshot, by four times the amount that makes a
 * snapshot due, and by at least 4 MiB. */
bool rguard__compaction_overdue(const struct rguard_storage *st);
/* Returns true if a snapshot is due and the disk is too full for another entry. Call it at every tick,
 * since it also makes one due for a disk that is short of space, and keeps that space from the log. */
bool rguard__compaction_tick(struct rguard_storage *st);
/* Returns how many of the entries that a snapshot at @index covers are sent in its place, counting
 * back from @index and including it. They are more if one of the followers @all needs them. */
raft_index rguard__compaction_keep(struct rguard_storage *st, raft_index index,
                                   const struct rguard_followers *all);
/* Returns how many of the entries up to a new snapshot at @index stay on the disk, for a replay from
 * the snapshot at @base, for members that are away, and for the followers @all. */
raft_index rguard__compaction_staying(struct rguard_storage *st, raft_index base, raft_index index,
                                      const struct rguard_followers *all);
/* Returns how many of the entries up to the only snapshot, at @index, stay if space has run out. */
raft_index rguard__compaction_least(const struct rguard_storage *st, raft_index index);
/* Returns the index of the first entry to load when the node starts from a snapshot at @index, which
 * is at most @index. It also decides which entries before that are sent from the disk. */
uint64_t rguard__compaction_load(struct rguard_storage *st, uint64_t index);
/* Returns the index from which on a start that loads the log from @first keeps the data in memory.
 * That is all of it if it fits into the budget, and else a small part of the budget. */
uint64_t rguard__compaction_resident(const struct rguard_storage *st, uint64_t first);
/* Returns how many bytes of disk space are needed for the log to grow after a snapshot of @state
 * bytes, and for the next snapshot. */
uint64_t rguard__compaction_needs(const struct rguard_storage *st, uint64_t state);
/* Returns the size of a segment of the log, in bytes. */
uint64_t rguard__segment_bytes(const struct rguard_storage *st);
/* Returns the free bytes on the disk beyond the engine's reserve, on any thread. That is nearly UINT64_MAX if
 * it is unknown. */
uint64_t rguard__disk_space(const struct rguard_storage *st);
/* Returns how many more bytes the log can take, up to @most. */
uint64_t rguard__log_space(const struct rguard_storage *st, uint64_t most);
/* Returns how many of the log's last free bytes are kept for small commands, which may delete data,
 * and for what Raft itself must write. Other commands are refused sooner. */
uint64_t rguard__log_reserve(const struct rguard_storage *st);
/* The budget says how many of the disk's free bytes each use may take. The uses compete for the same bytes. */
struct rguard_disk_budget
{
    /* The record of a repair may take all but the log's next segment. */
    uint64_t repair;
    /* A snapshot or another file also leaves the engine's reserve. */
    uint64_t snapshot;
    /* The log also leaves the space of a snapshot that is expected, and then grows by this much. */
    uint64_t log;
};
struct rguard_disk_budget rguard__disk_budget(const struct rguard_storage *st);
/* Returns how many bytes the next snapshot of this replica has to leave free. That is nothing if it links
 * its files, since it then takes next to nothing, and may free those that the engine has dropped. */
uint64_t rguard__snapshot_leaves(const struct rguard_storage *st);
/* Returns the size in bytes of the largest snapshot file in the directory, damaged or not. */
uint64_t rguard__largest_snapshot_file(const struct rguard_storage *st);
/* Returns 0 if the log has space for @bytes more, RGUARD_EBUSY if a snapshot or the log's
 * background work may soon make some, and otherwise -ENOSPC. */
int rguard__log_admit(const struct rguard_storage *st, uint64_t bytes);

/* ---- backup_restore.c ------------------------------------------------------------------------ */

/* Parses "ID=ADDRESS,..." by cutting up @list, into which @peers then point. As a node's --peers does, it
 * adds to the @before peers of earlier lists. If it contradicts those, it replaces them. Returns the
 * number of all, or 0 if the list is malformed. */
size_t rguard__peers_parse(char *list, struct rguard_peer peers[RGUARD_MAX_MEMBERS], size_t before);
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
    /* This is its own address: the one in conf, or else the last that it had as a member. It is
     * NULL if the directory no longer has that, and must be set before a new cluster is made. */
    const char *address;
    /* True if conf leaves the member out. Then `former` is the last configuration that does not, or
     * empty if none is left. */
    bool removed;
    struct raft_configuration former;
    /* These are the index and the cluster id of the member's newest snapshot, or 0 if it has
     * none. */
    uint64_t snapshot_index, snapshot_cluster;
    /* True if an earlier rguard__survivor_new_cluster() on this directory was interrupted. */
    bool half_done;
    bool vote_lost; /* True if the log's metadata, with term and vote, was lost. */
};

/* Opens the member's directory @dir, read-only if @look is set. After an error nothing is left
 * open, and @why explains. */
int rguard__survivor_open(struct rguard_survivor *s, const char *dir, bool look, char *why,
                          size_t cap);
/* Makes the member the only voter of a new cluster with id @cluster. If an earlier attempt was
 * interrupted, it is finished under that attempt's id. */
int rguard__survivor_new_cluster(struct rguard_survivor *s, uint64_t cluster);
/* Gives up the database that belongs to the directory @dir, so that the next start replaces it. */
int rguard__survivor_drop_database(const char *dir);
/* Closes the directory, and returns the result of closing its log. */
int rguard__survivor_close(struct rguard_survivor *s);

#endif
