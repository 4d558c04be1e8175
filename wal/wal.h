/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_H
#define RGUARD_WAL_H

#include <raftguard/error.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* A write-ahead log (WAL) that detects when it has lost an acknowledged record.
 *
 * One thread owns a log, and one durable write is in flight at a time. Whatever is appended
 * meanwhile goes into the next batch (group commit). A record is acknowledged when its callback has
 * returned. Each batch stores the log sequence number (LSN, a byte address in the log) up to which
 * records were acknowledged. Recovery uses it to tell a torn tail, which was never acknowledged and
 * is dropped, from corruption, which is never dropped. A high-water mark outside the segment files
 * follows the log within about 100 ms, so a log that has lost its end is reported as corrupt too.
 * So is a log whose newest segment is missing or cut short, however recently it was written.
 *
 * What no local log can know: batches above the high-water mark may have been acknowledged although
 * they look torn, or are zeros. They are dropped only if their corrupt sectors are zero or stale;
 * otherwise the verdict is SUSPECT_TAIL. The report says which case applies, and raftlog decides
 * whether the node may vote afterwards.
 *
 * Functions return 0 or a negative error. The caller sets each field `size` to the size of its
 * struct. */

#ifdef __cplusplus
extern "C" {
#endif

/* The handle of an open log. */
typedef struct rguard_wal rguard_wal;

/* A record is one log entry, as it is appended and read. */
struct rguard_wal_record
{
    /* The Raft index and term. Indexes are consecutive, and terms never decrease. */
    uint64_t index;
    uint64_t term;
    /* The log stores this number, from 0 to 65535, with the record and does not interpret it. */
    uint32_t type;
    /* The length of `data` in bytes, from 0 to max_record_bytes. */
    uint32_t len;
    /* The CRC32C of the data. Reads fill it in, and appends ignore it. */
    uint32_t crc;
    uint32_t reserved;
    const void *data;
};

/* ---- opening and closing --------------------------------------------------------------------- */

/* Options for rguard_wal_open(). The caller sets `size` to the size of its struct, and fields
 * beyond that count as 0. */
struct rguard_wal_options
{
    size_t size;
    /* The id of the node. It is stored when the log is created, even if it is 0. Every later open
     * that gives a nonzero id must give the same one. */
    uint64_t node_id;
    /* The size in bytes of one file of the log (a segment). It is a multiple of 4096, at least 12
     * KiB and at most 1 GiB. 0 means 8 MiB. */
    size_t segment_bytes;
    /* The length in bytes of the longest record that may be appended. It may be at most 256 MiB,
     * and 0 means 8 MiB. */
    size_t max_record_bytes;
    /* The I/O back end: "uring", "thread" or "sync". NULL takes the environment variable
     * RGUARD_WAL_BACKEND; without that it is "uring", or "thread" where io_uring is refused. */
    const char *backend;
    /* After this many idle milliseconds the log writes an empty batch (a MARK batch), which proves
     * on disk that the write before it was reported durable. 0 means 20. A value above 100 also
     * replaces the 100 ms within which the file `meta` records the end of the log (the high-water
     * mark). */
    unsigned mark_idle_ms;
    /* A read-only open takes no lock, repairs nothing and writes nothing. Calls that would write
     * return -EROFS. */
    bool read_only;
    /* For tests: a nonzero seed makes the log's UUID and the random salts of its checksums
     * repeatable. With 0 they are random. */
    uint64_t seed;
    /* If true, a corrupt log is opened for reading and repair; see rguard_wal_faults(). */
    bool open_damaged;
};

/* The verdicts that recovery can reach about a log.
 *
 *   CLEAN_END     Nothing is wrong.
 *   TORN_TAIL     The last batch was incomplete and unacknowledged, and has been dropped.
 *   SUSPECT_TAIL  The last batch is corrupt, but not as a torn write would be. It is kept.
 *   CORRUPT       There is corruption below an acknowledged LSN. It is kept.
 *   UNREADABLE    The device returned EIO. Nothing was changed.
 *   FOREIGN       The directory belongs to another node or to another program.
 *   UNSUPPORTED   The log has the format version of another release. */
#define RGUARD_WAL_VERDICTS(X)                    \
    X(RGUARD_WAL_CLEAN_END, 0, "clean_end")       \
    X(RGUARD_WAL_TORN_TAIL, 1, "torn_tail")       \
    X(RGUARD_WAL_SUSPECT_TAIL, 2, "suspect_tail") \
    X(RGUARD_WAL_CORRUPT, 3, "corrupt")           \
    X(RGUARD_WAL_UNREADABLE, 4, "unreadable")     \
    X(RGUARD_WAL_FOREIGN, 5, "foreign")           \
    X(RGUARD_WAL_UNSUPPORTED, 6, "unsupported")

enum rguard_wal_verdict {
#define RGUARD_WAL_VERDICT_ENUM(name, value, text) name = value,
    RGUARD_WAL_VERDICTS(RGUARD_WAL_VERDICT_ENUM)
#undef RGUARD_WAL_VERDICT_ENUM
};

/* Returns the name of @verdict, such as "clean_end", or "?" for an unknown number. */
RGUARD_API const char *rguard_wal_verdict_name(uint32_t verdict);

/* A report says what recovery found. Every open that got as far as scanning the directory fills it
 * in, also when the open fails. Nothing is written beyond `size`. */
struct rguard_wal_report
{
    size_t size;
    /* What the open concluded about the log, as an enum rguard_wal_verdict. */
    uint32_t verdict;
    /* True if the directory had no log, and the open has created one. */
    bool created;
    /* True if the log's previous user closed it cleanly. */
    bool clean_close;
    /* The first and last record of the log, both inclusive. If the log is empty, first_index is 0
     * and last_index is base_index. */
    uint64_t first_index;
    uint64_t last_index;
    uint64_t last_term;
    /* Records up to and including base_index were compacted away, because a snapshot covers them.
     * base_term is the term of the record at base_index, or 0 if it is not known. */
    uint64_t base_index;
    uint64_t base_term;
    /* The newest term and vote that could be read. If the log is refused because the latest ones
     * are lost, these are older ones. */
    uint64_t term, vote;
    /* Every log byte below this offset (LSN) was provably reported durable to the log's user. */
    uint64_t acked_lsn;
    /* With the verdict TORN_TAIL, the number of records in the incomplete last write, which was
     * dropped, or 0 if it is not known. */
    uint64_t dropped_records;
    /* With the verdict CORRUPT or SUSPECT_TAIL, the indexes of the first and last record
     * (inclusive) in the corrupt write batches. That includes intact records; rguard_wal_faults()
     * lists only the missing ones. Both are 0 if the range is not known. Only damage_last_index is
     * 0 if just its end is not known. */
    uint64_t damage_first_index, damage_last_index;
    /* The name of the corrupt file, and the offset of the corruption in it, in bytes. */
    char file[64];
    uint64_t offset;
    /* One sentence for the operator: what was found, where, and what to do. */
    char message[256];
    /* The number of harmless findings, such as bad padding or one bad copy of the metadata. */
    unsigned warnings;
    /* The node id in the metadata, or 0 if the log was created without one. */
    uint64_t node_id;
};

/* Opens the log in the directory @dir, which must exist, or creates one there. @options may be NULL
 * for the defaults, and @report may be NULL. The open reads every segment.
 *
 * A child of fork() lacks the writer's lock. Its first call that may write takes it, as after daemon(), if
 * the parent ends within a second, no write was under way at the fork, and nobody has used the log since.
 * Otherwise each such call, also a close, does nothing and returns RGUARD_ELOCKED.
 *
 * A writer holds flock() on the directory and on the file `lock` in it. It removes the temporary files
 * that a killed process has left: `tmp-poison`, `tmp-healing`, `tmp-owed`, `tmp-durable`, `tmp-addresses`,
 * `tmp-meta`, `tmp-quarantine` and `tmp-snapshot-<20 digits>-<20 digits>`. If the log is refused, *@out is
 * untouched, no byte of it has changed, and @report says why.
 *
 *   0                    CLEAN_END, or TORN_TAIL and the tail has been cut, durably
 *   RGUARD_ESUSPECT      SUSPECT_TAIL
 *   RGUARD_ECORRUPT      CORRUPT
 *   -EIO                 UNREADABLE
 *   RGUARD_EFOREIGN      FOREIGN
 *   RGUARD_EUNSUPPORTED  UNSUPPORTED
 *   RGUARD_ELOCKED       another writer has the directory locked
 *   -EINVAL              a `size` or an option is wrong
 *   -errno               an error of the operating system */
RGUARD_API int rguard_wal_open(const char *dir, const struct rguard_wal_options *options,
                               rguard_wal **out, struct rguard_wal_report *report);

/* Waits for all queued appends, records a clean close on disk if all went well, and frees @w, which
 * may be NULL. Outstanding callbacks run, with RGUARD_ECANCELED only if the log is poisoned.
 * Appends that those callbacks make are refused with RGUARD_ESTATE. The unused part of each reused
 * segment is zeroed, which costs four syncs.
 *
 *   RGUARD_ESTATE        called from a callback; nothing happens
 *   any other error      the reason why the close was not clean */
RGUARD_API int rguard_wal_close(rguard_wal *w);

/* ---- appending ------------------------------------------------------------------------------- */

/* This callback ends an append to the log. It is called from rguard_wal_process(), _flush() or
 * _close(), never from the append itself. @status 0 means that the records are durable. After an
 * error, ask rguard_wal_poisoned(): a poisoned log fails every later append. If the log is not
 * poisoned, the append was refused, together with all that was queued after it. Nothing of it was
 * written, and the log continues after its last durable record.
 *
 *   -ENOSPC, -EDQUOT     refused: the disk or the quota is full
 *   -EFBIG               refused: beyond RLIMIT_FSIZE (no SIGXFSZ is raised)
 *   -EMFILE, -ENFILE     refused: timed out waiting for file descriptors
 *   -ENOMEM              refused: timed out waiting for memory */
typedef void (*rguard_wal_append_cb)(void *user, int status);

/* Queues @n records as one unit. The array is copied; the data must stay valid until @cb is called
 * or, if that is NULL, until a flush. Callbacks run in order. The call does no I/O, and after the
 * first few calls it allocates only to let the index grow.
 *
 *   -EINVAL              no record, a gap in the indexes, a decreasing term, a type above 65535
 *   RGUARD_ETOOBIG       longer than max_record_bytes
 *   RGUARD_EPOISONED     an earlier write has failed
 *   RGUARD_ECORRUPT      the log is corrupt, and not repaired yet
 *   RGUARD_ESTATE        the log is being closed
 *   -EROFS               the log was opened read-only
 *   -ENOMEM              no memory to queue the records */
RGUARD_API int rguard_wal_append(rguard_wal *w, const struct rguard_wal_record *records, size_t n,
                                 rguard_wal_append_cb cb, void *user);

/* Returns the file descriptor that an event loop polls for finished writes. Call
 * rguard_wal_process() when it is readable. */
RGUARD_API int rguard_wal_fd(const rguard_wal *w);
/* Returns the milliseconds after which rguard_wal_process() must be called even if the
 * descriptor is not readable, or -1 if there is no such time. */
RGUARD_API int rguard_wal_timeout_ms(const rguard_wal *w);

/* Starts and completes writes, and runs callbacks. During a shortage of file descriptors or memory,
 * queued appends are retried every 20 ms, and rguard_wal_stats() shows the error. The call does not
 * wait for the disk, except on the sync back end, where it writes, syncs and makes segments itself.
 *
 *   RGUARD_EPOISONED     a write has failed */
RGUARD_API int rguard_wal_process(rguard_wal *w);

/* Blocks until all that was queued before the call is durable and its callbacks have run. Appends
 * made by those callbacks wait for rguard_wal_process(). The flush waits at most 10 s for file
 * descriptors or memory, because it may be the caller who holds them.
 *
 *   RGUARD_EPOISONED     a write has failed
 *   -ENOSPC and others   an append was refused meanwhile */
RGUARD_API int rguard_wal_flush(rguard_wal *w);

/* Delays a batch because the caller knows that more appends are coming (group commit).
 * rguard_wal_process() does not start a batch whose first record is @index, until this function is
 * called with another index or with 0. A batch that starts at an earlier record still includes
 * @index, and a flush writes it. */
RGUARD_API void rguard_wal_hold(rguard_wal *w, uint64_t index);

/* ---- truncating ------------------------------------------------------------------------------ */

/* Removes the records from @from_index on; for the last index + 1 nothing happens. The call returns
 * at once, and the last index is then @from_index - 1. The truncation is queued like an append, so
 * it is durable when a later append is.
 *
 *   -EINVAL              beyond the last index + 1, or at or below base_index */
RGUARD_API int rguard_wal_truncate_suffix(rguard_wal *w, uint64_t from_index);

/* Compacts the log: durably drops the records up to and including @upto_index. Segments that become
 * free are reused or removed in the background. Their bytes stay on disk until they are
 * overwritten, or at the latest until the close; other dropped records stay on disk but cannot be
 * read. The call costs a flush, callbacks included, and about 0.4 ms.
 *
 *   -EINVAL              above the last index
 *   RGUARD_EBUSY         the log waits for descriptors or memory, or a full disk holds up that
 *                        record or a truncation; nothing is dropped */
RGUARD_API int rguard_wal_truncate_prefix(rguard_wal *w, uint64_t upto_index);

/* Replaces the whole log by a snapshot at (@index, @term), so that the next append has @index + 1.
 * The reset is queued like an append, and the call blocks until it is durable. The errors are those
 * of rguard_wal_flush(). */
RGUARD_API int rguard_wal_reset(rguard_wal *w, uint64_t index, uint64_t term);

/* ---- reading --------------------------------------------------------------------------------- */

/* Returns the index of the first record, queued records included, or 0 if the log is empty. */
RGUARD_API uint64_t rguard_wal_first_index(const rguard_wal *w);
/* Returns the index of the last record, queued records included. If the log is empty, it returns
 * the index of the last record that was compacted away, or 0. */
RGUARD_API uint64_t rguard_wal_last_index(const rguard_wal *w);

/* Describes a durable record from memory: fills in every field of @out except the data.
 *
 *   -ENOENT              no such record, or it is not durable yet
 *   RGUARD_ECORRUPT      the record is corrupt, and not repaired yet */
RGUARD_API int rguard_wal_stat(const rguard_wal *w, uint64_t index, struct rguard_wal_record *out);

/* Reads a durable record into @buf and verifies it. Each read goes to the device, not to the page
 * cache. Sequential reads read ahead by up to 256 KiB, so a replay costs few reads.
 *
 *   -ENOENT              no such record
 *   -ENOSPC              @cap is too small; @out->len says how much is needed
 *   RGUARD_ECHECKSUM     corrupted since the open: rguard_wal_scrub_step() lists it, and
 *                        rguard_wal_repair_put() repairs it
 *   -EIO                 likewise */
RGUARD_API int rguard_wal_read(rguard_wal *w, uint64_t index, struct rguard_wal_record *out,
                               void *buf, size_t cap);

/* ---- term, vote and membership --------------------------------------------------------------- */

/* Durably stores the current term and vote. The call blocks to write two checksummed copies, which
 * takes about 0.4 ms.
 *
 *   RGUARD_EVOTED        a second, different vote in one term
 *   -EINVAL              a lower term */
RGUARD_API int rguard_wal_meta_set(rguard_wal *w, uint64_t term, uint64_t vote);
/* Returns the stored term and vote, from memory. */
RGUARD_API void rguard_wal_meta_get(const rguard_wal *w, uint64_t *term, uint64_t *vote);

/* What a cluster member must persist besides term and vote. All fields are 0 until they are set.
 * Once any of them is nonzero, releases that do not know these fields refuse the log. */
struct rguard_wal_member
{
    size_t size;
    /* The id of the cluster that the log belongs to. */
    uint64_t cluster;
    /* The id of the earlier cluster from whose data this cluster was created. */
    uint64_t former;
    /* Nonzero while this is a recovering member: records that it has acknowledged may be missing,
     * and it has not yet got them back. rguard_wal_drop_tail() sets the field when it may have
     * dropped such records. */
    uint64_t returning;
    /* Nonzero if the cluster has, or may have, ever had members other than this one. */
    uint64_t company;
    /* The cluster id that was proposed while bootstrapping and is not confirmed yet, or 0. */
    uint64_t proposed;
};

/* Stores the member state with term and vote, as durably and at the same cost as
 * rguard_wal_meta_set(). */
RGUARD_API int rguard_wal_member_set(rguard_wal *w, const struct rguard_wal_member *member);
/* Fills in @member with the stored member state, as far as its size goes. */
RGUARD_API void rguard_wal_member_get(const rguard_wal *w, struct rguard_wal_member *member);

/* ---- corrupt logs ---------------------------------------------------------------------------- */

/* With options.open_damaged, a log whose verdict is SUSPECT_TAIL, CORRUPT or UNREADABLE is opened
 * as well, unless term and vote are lost or stale, valid batches contradict each other, or a
 * segment file is lost that does not lie between two surviving ones. Intact records can be read,
 * even in a corrupt batch, and term and vote can be set. Reads of corrupt records, appends and
 * truncations return RGUARD_ECORRUPT, and the close leaves everything as it was.
 *
 * Each corrupt extent of the log is called a fault. The open repairs a fault in which no record is
 * missing; any other is repaired when its records have been put back. When no fault is left, the
 * log takes appends. The report describes the log as it was found, and does not say whether the
 * last batch was torn as well. So the caller must restrict voting as after TORN_TAIL, or after
 * SUSPECT_TAIL.
 *
 * With options.read_only too, nothing is repaired, and records can be read in spite of lost or
 * stale metadata, another log's metadata (if no node_id is given), missing files or contradictions.
 * Term and vote mean nothing then, and records that had been truncated may be visible. */

enum rguard_wal_fault_kind {
    /* Only record data is corrupt. The index, term and CRC of each record are known. */
    RGUARD_WAL_FAULT_PAYLOAD = 1,
    /* The batch header or record table is corrupt. The range of indexes is known from the
     * neighbouring batches. */
    RGUARD_WAL_FAULT_TABLE = 2,
    /* No batch header has survived in the corrupt extent, so at most its position and the range of
     * its indexes are known. */
    RGUARD_WAL_FAULT_LOST = 3,
    /* The device returns EIO for a part of the corrupt extent. */
    RGUARD_WAL_FAULT_UNREADABLE = 4,
    /* A misdirected write has put a valid batch into the extent that belongs elsewhere. */
    RGUARD_WAL_FAULT_MISDIRECTED = 5
};

/* A fault is one corrupt extent of the log. */
struct rguard_wal_fault
{
    size_t size;
    /* What is corrupt, as an enum rguard_wal_fault_kind. */
    uint32_t kind;
    /* RGUARD_WAL_SUSPECT_TAIL if the corruption is at the end of the log and may never have been
     * reported durable, and otherwise RGUARD_WAL_CORRUPT. */
    uint32_t verdict;
    /* The byte offset in the log (LSN) and the length in bytes of the corrupt write batch, or run
     * of batches. */
    uint64_t lsn, bytes;
    /* The indexes of the first and last record (inclusive) that rguard_wal_repair_put() must
     * supply. Both are 0 if none is missing. Only last_index is 0 if the end of the range is not
     * known. */
    uint64_t first_index, last_index;
    /* The term of the record at last_index, or 0 if it is not known. */
    uint64_t term;
    /* The file, offset and amount of the corrupt bytes, narrowed down to 512-byte sectors. */
    char file[64];
    uint64_t offset;
    uint64_t damaged_bytes;
    /* One sentence that describes the fault. */
    char text[128];
};

/* Copies up to @cap faults (corrupt extents of the log) into @out, oldest first, and sets *@n to
 * the total number of faults. @out may be NULL if @cap is 0. Faults that the scrubber has found are
 * included. The call does no I/O. */
RGUARD_API int rguard_wal_faults(const rguard_wal *w, struct rguard_wal_fault *out, size_t cap,
                                 size_t *n);

/* Fills in the identity of the corrupt record @index: its term, type, len and crc.
 *
 *   -ENOENT              the record is not corrupt, or its identity is lost */
RGUARD_API int rguard_wal_fault_record(const rguard_wal *w, uint64_t index,
                                       struct rguard_wal_record *out);

/* Replaces a corrupt record by a peer's copy. The call blocks for a write to the repair journal,
 * the file `repair`. For the last missing record of a fault it also rewrites the batch and reads it
 * back. The call may be repeated: a crash leaves either the corruption or the repair, and records that
 * were put are still there.
 *
 * If the identity of the record has survived, only a record with the same index, term, type and CRC
 * is accepted. If it is lost, the log relies on the caller: @committed is the peer's commit index,
 * and @prev_term is the term of the preceding record in the peer's log. If the batch header has
 * survived, its CRCs check all records together when the last one is put; if that fails, all must
 * be put again.
 *
 * A lost tail of unknown length (last_index 0) takes records in order, and is repaired with the
 * record at @committed. Pass a leader's commit index: no other covers all that this node may have
 * acknowledged. The tail is also repaired when a record is too large for the rest of the extent.
 * That call returns 0 but does not store the record, as the last index shows.
 *
 *   RGUARD_ECHECKSUM     not the record, or not the records, that were here
 *   RGUARD_ETOOBIG       the records do not fit into the extent
 *   RGUARD_EREFUSED      the identity is lost, and the record is above @committed
 *   RGUARD_ECORRUPT      @prev_term is not ours: a lost truncation had removed records that seem
 *                        intact. Restart this member with an empty directory
 *   RGUARD_ENOTSUP       a file is missing or the extent is unknown. Restart likewise
 *   -ENOENT              no corruption at this index
 *   -EINVAL              the lost tail needs another index first
 *   -EIO                 the device does not return what was written */
RGUARD_API int rguard_wal_repair_put(rguard_wal *w, const struct rguard_wal_record *record,
                                     uint64_t prev_term, uint64_t committed);

/* Tells a log that was corrupt at the open that a durable snapshot covers everything up to record
 * @index, which has @term. The log drops those records and repairs the extents that held them. The
 * call reads every segment.
 *
 *   0                    the log is intact, and takes appends
 *   RGUARD_ECORRUPT      a later record is missing too; nothing has changed, unless the repair
 *                        itself failed
 *   -EINVAL              no record at @index, or one of another term
 *   -EROFS               the log could be repaired, but was opened read-only
 *   RGUARD_ESTATE        the log is not corrupt */
RGUARD_API int rguard_wal_cover(rguard_wal *w, uint64_t index, uint64_t term);

/* Writes new metadata for the log in @dir, which has lost its metadata and nothing else. The new
 * term is that of the last record. Votes and later terms are forgotten, so the node must not
 * continue as the same member. @dry_run writes nothing. The call reads every segment.
 *
 *   0                    the log can be opened, or could be
 *   RGUARD_ESTATE        the metadata is not lost
 *   any other error      the log has further corruption; @report says how */
RGUARD_API int rguard_wal_renew_meta(const char *dir, bool dry_run,
                                     struct rguard_wal_report *report);

/* Cuts the log in @dir, which must not be in use, after the last intact batch before the first
 * corruption. All that is dropped is copied to `quarantine-<lsn>` first. @dry_run changes nothing. The
 * call reads every segment.
 *
 *   0                    cut, or nothing to cut
 *   RGUARD_EREFUSED      CORRUPT or UNREADABLE without @accept_data_loss. @report says what
 *                        would be lost, including intact records, which open_damaged can still
 *                        read */
RGUARD_API int rguard_wal_drop_tail(const char *dir, bool accept_data_loss, bool dry_run,
                                    struct rguard_wal_report *report);

/* Scrubs the log: verifies the next @max_bytes of durable, acknowledged batches on the device, and
 * starts over after the last one. *@done is set to 1 when a pass has just ended. The caller limits
 * the rate. On corruption the call reads the whole segment, and the log stays in use. A fault in which
 * no record is missing is repaired at once. For other faults, rguard_wal_repair_put() takes the
 * records, whose identity is known from memory.
 *
 *   RGUARD_ECORRUPT      a new fault was found; or, at once and with *@done 0, the log was
 *                        corrupt at the open, and is not repaired yet */
RGUARD_API int rguard_wal_scrub_step(rguard_wal *w, size_t max_bytes, int *done);

/* ---- a disk that fills up -------------------------------------------------------------------- */

/* Returns the preallocated free space, in bytes, which appends can use even on a full disk: the
 * rest of the current segment, and the next segment if it is ready. A record takes a little more
 * than its length, and a batch at least 4 KiB. */
RGUARD_API uint64_t rguard_wal_room(const rguard_wal *w);

/* Releases the disk space of the preallocated next segment file and of old ones that were kept for
 * reuse, and preallocates no segment for 5 s unless an append needs one. */
RGUARD_API void rguard_wal_yield(rguard_wal *w);

/* Makes appends wait for free space on a full disk instead of being refused, while @wait is set.
 * Only a close gives up on such an append, or a flush after 10 s. */
RGUARD_API void rguard_wal_wait_for_room(rguard_wal *w, bool wait);
/* Returns true while an append is waiting for free disk space. */
RGUARD_API bool rguard_wal_is_full(const rguard_wal *w);

/* ---- state ----------------------------------------------------------------------------------- */

/* Returns 0, or the error that poisoned the log. A poisoned log writes nothing any more. */
RGUARD_API int rguard_wal_poisoned(const rguard_wal *w);

/* Returns the name of the I/O back end: "uring", "thread" or "sync". */
RGUARD_API const char *rguard_wal_backend(const rguard_wal *w);

/* Returns the -errno with which io_uring was refused, if that is why the log runs on "thread", and
 * otherwise 0. With @w NULL it tries io_uring now, on the calling thread, and returns the error or
 * 0. */
RGUARD_API int rguard_wal_uring_error(const rguard_wal *w);

/* Statistics of a log, counted since it was opened. */
struct rguard_wal_stats
{
    size_t size;
    /* The write batches, records and bytes that have become durable. The bytes include headers and
     * padding. */
    uint64_t batches, records, bytes;
    /* `marks` counts the empty MARK batches written when idle (see mark_idle_ms), and `segments`
     * the segment files taken into use. */
    uint64_t marks, segments;
    /* The number of records that are queued or being written. */
    uint64_t in_flight_records;
    /* The number of segments that were made by reusing an old file. */
    uint64_t recycled;
    /* The number of batches that had to wait for their segment to be preallocated. */
    uint64_t segment_waits;
    /* The number of failed attempts to create or remove a segment, or to start a write. */
    uint64_t segment_failures;
    /* The error of the latest failure that segment_failures counts, or 0 once that problem has
     * passed. */
    int32_t segment_error;
    uint32_t reserved;
    /* The batches have taken this many ns in all, from their submission until they were durable. */
    uint64_t write_ns;
};

/* Fills in @stats with the statistics of the log, as far as its size goes. Returns 0. */
RGUARD_API int rguard_wal_stats(const rguard_wal *w, struct rguard_wal_stats *stats);

#ifdef __cplusplus
}
#endif
#endif
