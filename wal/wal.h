/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_H
#define RGUARD_WAL_H

#include <raftguard/error.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* A write-ahead log that can prove what it promised. One thread owns it, and one durable write
 * is in flight: whatever is appended meanwhile goes into the next batch. A record is
 * acknowledged when its callback has returned. Each batch notes the address (LSN) up to which
 * that was so, and by this recovery tells a torn tail (never acknowledged, dropped) from
 * corruption (never dropped). A high-water mark outside the segments follows the log within about
 * 100 ms, so a log that has lost its end is corrupt too. So is one whose newest segment is missing
 * or cut short, however recently it was written.
 *
 * What no local log can know: batches above the mark may have been acknowledged although they look
 * torn, or are zeros. They are dropped only if their damaged sectors are zero or stale; otherwise
 * the verdict is SUSPECT_TAIL. The report says which; the voting rule belongs to raftlog.
 *
 * Results are 0 or a negative error. A field `size` is set by the caller to the size of its
 * struct. */

#ifdef __cplusplus
extern "C" {
#endif

typedef struct rguard_wal rguard_wal;

/* What is appended and read. */
struct rguard_wal_record
{
    uint64_t index;
    uint64_t term;
    /* The caller's, 0..65535. */
    uint32_t type;
    /* Bytes of data, from 0 to max_record_bytes. */
    uint32_t len;
    /* CRC32C of the data. Reads fill it in, appends ignore it. */
    uint32_t crc;
    uint32_t reserved;
    const void *data;
};

/* ---- opening and closing --------------------------------------------------------------------- */

/* Fields beyond `size` count as 0. */
struct rguard_wal_options
{
    size_t size;
    /* Stored when the log is made (0 too), and compared at every open that gives one. */
    uint64_t node_id;
    /* A multiple of 4096, from 12 KiB to 1 GiB. 0: 8 MiB. */
    size_t segment_bytes;
    /* At most 256 MiB. 0: 8 MiB. */
    size_t max_record_bytes;
    /* "uring", "thread" or "sync". NULL: what RGUARD_WAL_BACKEND says, else uring, or thread
     * where io_uring is refused. */
    const char *backend;
    /* After so much idle time a MARK batch proves the last one acknowledged. 0: 20.
     * A value above 100 is also the delay of the high-water mark. */
    unsigned mark_idle_ms;
    /* Takes no lock, repairs nothing and writes nothing (-EROFS). */
    bool read_only;
    /* For tests: makes UUID and salts repeatable. 0: random. */
    uint64_t seed;
    /* See "damaged logs" below. */
    bool open_damaged;
};

#define RGUARD_WAL_VERDICTS(X)                                                                   \
    X(RGUARD_WAL_CLEAN_END, 0, "clean_end")       /* nothing wrong */                            \
    X(RGUARD_WAL_TORN_TAIL, 1, "torn_tail")       /* unacknowledged last batch was cut */        \
    X(RGUARD_WAL_SUSPECT_TAIL, 2, "suspect_tail") /* last batch damaged, not a tear; kept */     \
    X(RGUARD_WAL_CORRUPT, 3, "corrupt")           /* damage below an acknowledged LSN; kept */   \
    X(RGUARD_WAL_UNREADABLE, 4, "unreadable")     /* the device returned EIO; nothing changed */ \
    X(RGUARD_WAL_FOREIGN, 5, "foreign")           /* another node's, or not ours at all */       \
    X(RGUARD_WAL_UNSUPPORTED, 6, "unsupported")   /* format version of another release */

enum rguard_wal_verdict {
#define RGUARD_WAL_VERDICT_ENUM(name, value, text) name = value,
    RGUARD_WAL_VERDICTS(RGUARD_WAL_VERDICT_ENUM)
#undef RGUARD_WAL_VERDICT_ENUM
};

/* "clean_end" and so on; "?" for any other number. */
RGUARD_API const char *rguard_wal_verdict_name(uint32_t verdict);

/* What recovery found. Filled by every open that got as far as looking, also when it fails.
 * Nothing is written beyond `size`. */
struct rguard_wal_report
{
    size_t size;
    /* enum rguard_wal_verdict */
    uint32_t verdict;
    /* There was no log in the directory, and one has been made. */
    bool created;
    /* The last user closed it properly. */
    bool clean_close;
    /* The records that it has; first_index 0: none. */
    uint64_t first_index;
    uint64_t last_index;
    uint64_t last_term;
    /* Records up to here were dropped behind a snapshot; base_term 0: not known. */
    uint64_t base_index;
    uint64_t base_term;
    /* The newest that are left: older ones, if the log is refused for their loss. */
    uint64_t term, vote;
    /* The highest LSN that is proven acknowledged. */
    uint64_t acked_lsn;
    /* TORN_TAIL: records in the batch that was cut; 0 if nobody can tell. */
    uint64_t dropped_records;
    /* CORRUPT, SUSPECT_TAIL: the records of the damaged batches, intact ones included
     * (rguard_wal_faults() has those that are missing). Both 0: not known. The last alone 0:
     * nobody knows how many. */
    uint64_t damage_first_index, damage_last_index;
    /* Where the damage is, in bytes from the start of the file. */
    char file[64];
    uint64_t offset;
    /* One sentence: what, where, what to do. */
    char message[256];
    /* Harmless findings: bad padding, one bad copy of the metadata. */
    unsigned warnings;
    /* Of the metadata; 0: the log was made without one. */
    uint64_t node_id;
};

/* Opens the log in the directory @dir, which must exist, or creates one there. @options NULL:
 * the defaults. @report NULL: not wanted. Reads every segment.
 *
 * A writer holds flock() on the directory and on the file `lock` in it; a child of fork() does
 * not. It removes what a killed process has left: `tmp-poison`, `tmp-healing`,
 * `tmp-meta`, `tmp-quarantine` and
 * `tmp-snapshot-<20 digits>-<20 digits>`. If the log is refused, *@out is untouched, no byte of it
 * has changed, and @report says why.
 *
 *   0                    CLEAN_END, or TORN_TAIL and the tail has been cut, durably
 *   RGUARD_ESUSPECT      SUSPECT_TAIL
 *   RGUARD_ECORRUPT      CORRUPT
 *   -EIO                 UNREADABLE
 *   RGUARD_EFOREIGN      FOREIGN
 *   RGUARD_EUNSUPPORTED  UNSUPPORTED
 *   RGUARD_ELOCKED       somebody else writes there
 *   -EINVAL              a `size` or an option is wrong
 *   -errno               of the system */
RGUARD_API int rguard_wal_open(const char *dir, const struct rguard_wal_options *options,
                               rguard_wal **out, struct rguard_wal_report *report);

/* Waits for what is queued, writes CLOSE and the clean flag if all went well, and frees @w,
 * which may be NULL. Callbacks run, with RGUARD_ECANCELED only if the log is poisoned; what they
 * append is refused with RGUARD_ESTATE.
 *
 *   RGUARD_ESTATE        called from a callback; nothing happens
 *   any other error      what made the close unclean */
RGUARD_API int rguard_wal_close(rguard_wal *w);

/* ---- appending ------------------------------------------------------------------------------- */

/* The answer to an append. Called from rguard_wal_process(), _flush() or _close(), never from
 * the append. @status 0: durable. After an error, ask rguard_wal_poisoned(): a poisoned log
 * fails every later append. Otherwise the append was refused, with all that was queued behind
 * it. Nothing of it was written, and the log goes on behind its last durable record.
 *
 *   -ENOSPC, -EDQUOT     refused: no room
 *   -EFBIG               refused: beyond RLIMIT_FSIZE (no SIGXFSZ is raised)
 *   -EMFILE, -ENFILE     refused: waited in vain for descriptors
 *   -ENOMEM              refused: waited in vain for memory */
typedef void (*rguard_wal_append_cb)(void *user, int status);

/* Queues @n records as one unit. The array is copied; the data must stay valid until @cb is
 * called or, if that is NULL, until a flush. Callbacks run in order. Touches no disk, and after
 * the first few calls allocates only to let the index grow.
 *
 *   -EINVAL              no record, a gap in the indexes, a falling term, a type above 65535
 *   RGUARD_ETOOBIG       longer than max_record_bytes
 *   RGUARD_EPOISONED     an earlier write has failed */
RGUARD_API int rguard_wal_append(rguard_wal *w, const struct rguard_wal_record *records, size_t n,
                                 rguard_wal_append_cb cb, void *user);

/* For an event loop: call rguard_wal_process() when the descriptor is readable or the time has
 * passed (-1: never). */
RGUARD_API int rguard_wal_fd(const rguard_wal *w);
RGUARD_API int rguard_wal_timeout_ms(const rguard_wal *w);

/* Begins and completes writes, and runs callbacks. While descriptors or memory are lacking, what
 * is queued is tried again every 20 ms; rguard_wal_stats() tells. Does not wait for the disk,
 * except on the sync back end, where it writes, syncs and makes segments itself.
 *
 *   RGUARD_EPOISONED     a write has failed */
RGUARD_API int rguard_wal_process(rguard_wal *w);

/* Blocks until all that was queued before the call is durable and its callbacks have run. What
 * these append waits for rguard_wal_process(). A lack of descriptors or memory is waited out for
 * 10 s only, because it may be the caller who holds them.
 *
 *   RGUARD_EPOISONED     a write has failed
 *   -ENOSPC and others   an append was refused meanwhile */
RGUARD_API int rguard_wal_flush(rguard_wal *w);

/* For an owner that knows more to be coming: rguard_wal_process() begins no batch with record
 * @index, until this is called with another one or with 0. A batch that begins earlier takes the
 * record along, and a flush writes it. */
RGUARD_API void rguard_wal_hold(rguard_wal *w, uint64_t index);

/* ---- truncating ------------------------------------------------------------------------------ */

/* Removes the records from @from_index on; for the last index + 1 nothing happens. Returns at
 * once, and the last index is @from_index - 1 then. It goes through the queue of the appends, so
 * it is durable when a later append is.
 *
 *   -EINVAL              beyond the last index + 1, or at or below base_index */
RGUARD_API int rguard_wal_truncate_suffix(rguard_wal *w, uint64_t from_index);

/* Forgets the records up to and including @upto_index, durably. Segments that become free are
 * recycled or removed by and by, at the latest by the close; the rest stays on disk unseen.
 * Costs a flush, callbacks included, and about 0.4 ms.
 *
 *   -EINVAL              above the last index
 *   RGUARD_EBUSY         the log waits for descriptors or memory; nothing happens */
RGUARD_API int rguard_wal_truncate_prefix(rguard_wal *w, uint64_t upto_index);

/* A snapshot at (@index, @term) replaces the whole log: the next append has @index + 1. Goes
 * through the queue, and blocks until it is durable. Errors as of a flush. */
RGUARD_API int rguard_wal_reset(rguard_wal *w, uint64_t index, uint64_t term);

/* ---- reading --------------------------------------------------------------------------------- */

/* Queued records count. Of an empty log the first is 0, and the last is base_index. */
RGUARD_API uint64_t rguard_wal_first_index(const rguard_wal *w);
RGUARD_API uint64_t rguard_wal_last_index(const rguard_wal *w);

/* The identity of a durable record, from memory: fills in all of @out but the data.
 *
 *   -ENOENT              no such record */
RGUARD_API int rguard_wal_stat(const rguard_wal *w, uint64_t index, struct rguard_wal_record *out);

/* Reads a durable record into @buf and verifies it. It comes from the disk, not from the page
 * cache, each time. Reading forward takes up to 256 KiB along, so a replay costs few reads.
 *
 *   -ENOENT              no such record
 *   -ENOSPC              @cap is too small; @out->len says how much is needed
 *   RGUARD_ECHECKSUM     damaged since the open: rguard_wal_scrub_step() lists it, and
 *                        rguard_wal_repair_put() mends it
 *   -EIO                 likewise */
RGUARD_API int rguard_wal_read(rguard_wal *w, uint64_t index, struct rguard_wal_record *out,
                               void *buf, size_t cap);

/* ---- term, vote and membership --------------------------------------------------------------- */

/* Term and vote. Setting them writes two checksummed copies, durably: about 0.4 ms.
 *
 *   RGUARD_EVOTED        a second, different vote in one term
 *   -EINVAL              a lower term */
RGUARD_API int rguard_wal_meta_set(rguard_wal *w, uint64_t term, uint64_t vote);
RGUARD_API void rguard_wal_meta_get(const rguard_wal *w, uint64_t *term, uint64_t *vote);

/* What a member of a cluster must not forget either; all 0 in a log that nobody has told. Once
 * any of it is not, releases that know nothing of it refuse the log. */
struct rguard_wal_member
{
    size_t size;
    /* Id of the cluster that the log belongs to. */
    uint64_t cluster;
    /* Id of the cluster that this one was made from. */
    uint64_t former;
    /* Not 0: records that this member has acknowledged may be missing, and nobody has made up
     * for them yet. rguard_wal_drop_tail() sets it where that may be so. */
    uint64_t returning;
    /* Not 0: the cluster has had other members. */
    uint64_t company;
    /* Id that the cluster may be about to get. */
    uint64_t proposed;
};

/* Kept with term and vote, as durably and at the same cost. */
RGUARD_API int rguard_wal_member_set(rguard_wal *w, const struct rguard_wal_member *member);
RGUARD_API void rguard_wal_member_get(const rguard_wal *w, struct rguard_wal_member *member);

/* ---- damaged logs ---------------------------------------------------------------------------- */

/* With options.open_damaged, a log whose verdict is SUSPECT_TAIL, CORRUPT or UNREADABLE is
 * opened as well, unless term and vote are lost or old, or valid batches contradict each other.
 * Intact records can be read, even in a damaged batch, and the metadata works. Damaged records,
 * appends and truncations answer RGUARD_ECORRUPT, and the close leaves everything as it was.
 *
 * Each damaged place is a fault. One that misses no record is repaired by the open; any other
 * when its records have been put back. With no fault left the log takes appends. The report is
 * about the log as it was found, and does not say whether the last batch was torn as well: the
 * voting rule is that of TORN_TAIL, or of SUSPECT_TAIL.
 *
 * With options.read_only too, nothing is repaired, and records can be read in spite of lost or
 * old metadata, another log's metadata (without a node_id), missing files or contradictions.
 * Term and vote say nothing then, and records may be there that had become void. */

enum rguard_wal_fault_kind {
    /* Index, term and CRC of each record are known. */
    RGUARD_WAL_FAULT_PAYLOAD = 1,
    /* Header or record table are damaged; the range is known from the neighbours. */
    RGUARD_WAL_FAULT_TABLE = 2,
    /* Nothing but the place is known. */
    RGUARD_WAL_FAULT_LOST = 3,
    /* The device answers EIO. */
    RGUARD_WAL_FAULT_UNREADABLE = 4,
    /* A valid batch lies in a place that is not its own. */
    RGUARD_WAL_FAULT_MISDIRECTED = 5
};

/* One damaged place. */
struct rguard_wal_fault
{
    size_t size;
    /* enum rguard_wal_fault_kind */
    uint32_t kind;
    /* SUSPECT_TAIL or CORRUPT */
    uint32_t verdict;
    /* The batch that it lies in. */
    uint64_t lsn, bytes;
    /* The records to put back. Both 0: none. The last alone 0: nobody knows how many. */
    uint64_t first_index, last_index;
    /* Of last_index; 0: not known. */
    uint64_t term;
    /* The damaged bytes, narrowed down to sectors of 512. */
    char file[64];
    uint64_t offset;
    uint64_t damaged_bytes;
    /* One sentence. */
    char text[128];
};

/* Copies up to @cap faults into @out, oldest first, and says in *@n how many there are. @out may
 * be NULL if @cap is 0. Includes what the scrubber has found. Touches no disk. */
RGUARD_API int rguard_wal_faults(const rguard_wal *w, struct rguard_wal_fault *out, size_t cap,
                                 size_t *n);

/* The identity of a damaged record: fills in term, type, len and crc.
 *
 *   -ENOENT              it is not damaged, or its identity is lost */
RGUARD_API int rguard_wal_fault_record(const rguard_wal *w, uint64_t index,
                                       struct rguard_wal_record *out);

/* Puts a peer's copy of a damaged record in place. Blocks for a write to the journal `repair`;
 * the last record of a fault also has its batch written and read back. It may be repeated: a
 * crash leaves the damage or the repair, and what was put is still there.
 *
 * Where the identity has survived, only the identical (index, term, type, crc) is taken. Where
 * it is lost, the caller vouches: @committed is the peer's commit index, and @prev_term the
 * peer's term of the record before. If the header of the batch has survived, it judges all
 * records together when the last is put; if they fail, all are asked for again.
 *
 * A tail of which nothing is known (last_index 0) takes records in order, and is whole with the
 * one at @committed. Give a leader's commit index: no other covers what this node may have
 * acknowledged. It is also whole when a record is too large for what is left of the place: that
 * one returns 0 but is not taken, as the last index shows.
 *
 *   RGUARD_ECHECKSUM     not the record, or not the records, that stood here
 *   RGUARD_ETOOBIG       more than fits
 *   RGUARD_EREFUSED      identity lost, and above @committed
 *   RGUARD_ECORRUPT      @prev_term is not ours: a lost truncation has voided records that seem
 *                        intact. Start this member anew in an empty directory
 *   RGUARD_ENOTSUP       a file is missing or the place unknown. Start anew likewise
 *   -ENOENT              no damage at this index
 *   -EINVAL              the tail wants another index first
 *   -EIO                 the device does not give back what was written */
RGUARD_API int rguard_wal_repair_put(rguard_wal *w, const struct rguard_wal_record *record,
                                     uint64_t prev_term, uint64_t committed);

/* For a log that was opened with its damage: a durable snapshot has everything up to record
 * @index, which is of @term. The log forgets those records and mends what was damaged there.
 * Reads every segment.
 *
 *   0                    the log is whole, and takes appends
 *   RGUARD_ECORRUPT      a later record is missing too; nothing has changed, unless mending
 *                        failed
 *   -EINVAL              no record at @index, or one of another term
 *   -EROFS               it would be mended, but was opened only to be read
 *   RGUARD_ESTATE        it is not damaged */
RGUARD_API int rguard_wal_cover(rguard_wal *w, uint64_t index, uint64_t term);

/* Writes new metadata for the log in @dir, which has lost its own and nothing else. Its term is
 * the last record's. Votes and later terms are forgotten, so the node must not go on as the
 * member that it was. @dry_run writes nothing. Reads every segment.
 *
 *   0                    the log can be opened, or could be
 *   RGUARD_ESTATE        it has its metadata
 *   any other error      it is damaged beyond that; @report says how */
RGUARD_API int rguard_wal_renew_meta(const char *dir, bool dry_run,
                                     struct rguard_wal_report *report);

/* Cuts the log in @dir, which must not be in use, behind the last intact batch before the first
 * damage. All that is dropped is copied to `quarantine-<lsn>` first. @dry_run changes nothing.
 * Reads every segment.
 *
 *   0                    cut, or nothing to cut
 *   RGUARD_EREFUSED      CORRUPT or UNREADABLE without @accept_data_loss. @report says what
 *                        would be lost, including intact records, which open_damaged can still
 *                        read */
RGUARD_API int rguard_wal_drop_tail(const char *dir, bool accept_data_loss, bool dry_run,
                                    struct rguard_wal_report *report);

/* Verifies the next @max_bytes of acknowledged batches on the device, round and round; *@done is
 * 1 when a round has just ended. The caller limits the rate. Damage costs the reading of a
 * segment, and the log goes on as it is. A fault that misses no record is repaired at once; for
 * the others rguard_wal_repair_put() takes the records, whose identity is known from memory.
 *
 *   RGUARD_ECORRUPT      a new fault was found; or, at once and with *@done 0, the log was
 *                        opened damaged and is not whole yet */
RGUARD_API int rguard_wal_scrub_step(rguard_wal *w, size_t max_bytes, int *done);

/* ---- a disk that fills up -------------------------------------------------------------------- */

/* Bytes that have their place already, whatever the disk says: in the last segment, and in the
 * next if it is ready. Records take a little more than their length, and a batch at least 4 KiB. */
RGUARD_API uint64_t rguard_wal_room(const rguard_wal *w);

/* Gives the room of spare and freed segments back to the disk for some seconds. */
RGUARD_API void rguard_wal_yield(rguard_wal *w);

/* While @wait is set, an append for which the disk has no room waits for it instead of being refused.
 * Only a flush gives up, after 10 s, and a close. is_full(): one is waiting now. */
RGUARD_API void rguard_wal_wait_for_room(rguard_wal *w, bool wait);
RGUARD_API bool rguard_wal_is_full(const rguard_wal *w);

/* ---- state ----------------------------------------------------------------------------------- */

/* 0, or the error that poisoned the log. */
RGUARD_API int rguard_wal_poisoned(const rguard_wal *w);

/* "uring", "thread" or "sync". */
RGUARD_API const char *rguard_wal_backend(const rguard_wal *w);

/* The -errno with which io_uring was refused, if that is why the log runs on "thread"; else 0.
 * @w NULL: the error with which it is refused to the calling thread now, or 0. */
RGUARD_API int rguard_wal_uring_error(const rguard_wal *w);

/* Counted since the open. */
struct rguard_wal_stats
{
    size_t size;
    /* Durable ones; bytes include padding. */
    uint64_t batches, records, bytes;
    uint64_t marks, segments;
    /* Queued or being written. */
    uint64_t in_flight_records;
    /* Segments that were made of old ones. */
    uint64_t recycled;
    /* Batches that had to wait for their segment to be made. */
    uint64_t segment_waits;
    /* Failed attempts to make or remove a segment, or to begin a write. */
    uint64_t segment_failures;
    /* The error of the last such attempt; 0: it succeeded. */
    int32_t segment_error;
    uint32_t reserved;
};

/* Fills in @stats as far as its size goes. Returns 0. */
RGUARD_API int rguard_wal_stats(const rguard_wal *w, struct rguard_wal_stats *stats);

#ifdef __cplusplus
}
#endif
#endif
